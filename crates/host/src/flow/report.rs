//! What the leader of a group reports to the hosts that call it.
//!
//! A caller sees only the total latency. It cannot measure the part without a queue, because the
//! queue never empties under overload. So a flow whose calls are late asks the leader, which
//! measures each step. The flows of a group share one log, and so one queue. So the leader also
//! passes on what the other flows have told it: their shortest timeout, and their shares.

use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};

use super::window::ByteTime;
use super::work_times::{MachineWork, WorkTimes};
use crate::clock::Tick;
use crate::log::GroupId;
use crate::membership::HostId;
use crate::small::SortedMap;
use crate::tuning::ELECTION_TICKS;

/// A leader remembers a request for this number of ticks, and the shares in it for that one.
const MEMORY_TICKS: u64 = 10 * ELECTION_TICKS;
const SHARE_TICKS: u64 = 3 * ELECTION_TICKS;
/// A group with many callers gets at most this many shares of a link.
const MAX_WEIGHT: f64 = 8.0;

/// The sorts of calls. Each host has a flow for each of them and for each group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum CallKind {
    #[default]
    Write,
    /// A write that finishes earlier work, such as an effect.
    Completion,
    Transaction,
    Query,
    Watch,
}

impl CallKind {
    /// In the order of their numbers in frames.
    const ALL: [Self; 5] = [
        Self::Write,
        Self::Completion,
        Self::Transaction,
        Self::Query,
        Self::Watch,
    ];

    pub(crate) const fn is_read(self) -> bool {
        matches!(self, Self::Query | Self::Watch)
    }
}

/// Names a flow among those of one host to one group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct FlowId {
    pub(crate) kind: CallKind,
    /// The key of transactions that wait for each other. They would otherwise delay other keys.
    pub(crate) hot_key: Option<u64>,
}

impl FlowId {
    fn encode(self, out: &mut BytesMut) {
        out.put_slice(&[self.kind as u8, self.hot_key.is_some().into()]);
        out.put_u64_le(self.hot_key.unwrap_or(0));
    }

    fn decode(content: &mut Bytes) -> Option<Self> {
        let kind = *CallKind::ALL.get(usize::from(content.try_get_u8().ok()?))?;
        let has_key = content.try_get_u8().ok()? != 0;
        let hot_key = Some(content.try_get_u64_le().ok()?).filter(|_| has_key);
        Some(Self { kind, hot_key })
    }
}

/// The time for which calls occupy a resource in one second.
pub(crate) type Share = Duration;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ReportRequest {
    pub(crate) flow: FlowId,
    /// Whether calls wait for admission.
    pub(crate) is_waiting: bool,
    /// Whether the calls that were sent miss their timeout.
    pub(crate) is_starving: bool,
    /// The time that the calls of the flow can spend in a queue before they miss their timeout.
    pub(crate) slack: Duration,
    /// The shares of the flow in the resource that it needs most, in the latch of its hot key, and
    /// in the link that it needs most.
    pub(crate) share: Share,
    pub(crate) latch_share: Share,
    pub(crate) link_share: Share,
}

/// The other flows that wait in the same queue: those of the group, or those with the same hot key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Rivals {
    pub(crate) exist: bool,
    /// The number of those whose calls wait for admission.
    pub(crate) waiting: u8,
    pub(crate) shortest_slack: Duration,
    pub(crate) largest_share: Share,
    pub(crate) total_share: Share,
    /// The smallest share of a flow whose calls wait for admission.
    pub(crate) smallest_waiting_share: Share,
    /// The smallest share of a flow of the group whose calls miss their timeout. For a hot key,
    /// only the flows without such a key count.
    pub(crate) smallest_starving_share: Share,
}

impl Rivals {
    /// Returns whether a flow misses its timeouts. No flow has a share of a whole second.
    pub(super) const fn has_starving(&self) -> bool {
        self.smallest_starving_share.as_secs() == 0
    }
}

/// The shares that the flows to all groups of one leading host have in its links.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct LinkShares {
    pub(crate) largest: Share,
    pub(crate) total: Share,
}

/// The times of a leader for the calls of one flow, without any queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct FlowReport {
    pub(crate) flow: FlowId,
    pub(crate) rivals: Rivals,
    /// The time from the arrival of a small call to its result.
    pub(crate) latency: Duration,
    /// The further mean wait for messages and jobs that have begun before, and cannot be
    /// interrupted.
    pub(crate) residual_time: Duration,
    /// The time for which the call occupies the state machine.
    pub(crate) machine_time: Duration,
    /// The time for which a transaction holds its latches. It includes the queue of the log.
    pub(crate) latch_time: Duration,
    /// The time to store the bytes of a command on a quorum.
    pub(crate) command_time: ByteTime,
    /// The time to send the bytes of a result or an answer to the caller.
    pub(crate) reply_time: ByteTime,
    /// The shares of all calls in the state machine, and in the paths of commands and of replies.
    pub(crate) loads: [Share; 3],
    /// The load of the path of commands without the followers that the quorum does not need.
    pub(crate) quorum_load: Share,
    pub(crate) on_links: LinkShares,
}

/// Writes a time as 4 bytes of microseconds. All bits are set for any longer time.
fn put_time(out: &mut BytesMut, time: Duration) {
    out.put_u32_le(time.as_micros().try_into().unwrap_or(u32::MAX));
}

fn get_time(content: &mut Bytes) -> Option<Duration> {
    Some(Duration::from_micros(content.try_get_u32_le().ok()?.into()))
}

impl ReportRequest {
    pub(crate) fn encode(&self, out: &mut BytesMut) {
        self.flow.encode(out);
        out.put_slice(&[self.is_waiting.into(), self.is_starving.into()]);
        for time in [self.slack, self.share, self.latch_share, self.link_share] {
            put_time(out, time);
        }
    }

    /// Ignores further bytes, which later releases can add.
    pub(crate) fn decode(mut content: Bytes) -> Option<Self> {
        Some(Self {
            flow: FlowId::decode(&mut content)?,
            is_waiting: content.try_get_u8().ok()? != 0,
            is_starving: content.try_get_u8().ok()? != 0,
            slack: get_time(&mut content)?,
            share: get_time(&mut content)?,
            latch_share: get_time(&mut content)?,
            link_share: get_time(&mut content)?,
        })
    }
}

impl FlowReport {
    pub(crate) fn encode(&self, out: &mut BytesMut) {
        self.flow.encode(out);
        out.put_slice(&[self.rivals.exist.into(), self.rivals.waiting]);
        for time in [
            self.rivals.shortest_slack,
            self.rivals.largest_share,
            self.rivals.total_share,
            self.rivals.smallest_waiting_share,
            self.rivals.smallest_starving_share,
            self.latency,
            self.residual_time,
            self.machine_time,
            self.latch_time,
            self.command_time.per_mebibyte,
            self.reply_time.per_mebibyte,
        ]
        .into_iter()
        .chain(self.loads)
        .chain([self.quorum_load, self.on_links.largest, self.on_links.total])
        {
            put_time(out, time);
        }
    }

    /// Ignores further bytes, which later releases can add.
    pub(crate) fn decode(mut content: Bytes) -> Option<Self> {
        let content = &mut content;
        let byte_time = |per_mebibyte| ByteTime { per_mebibyte };
        Some(Self {
            flow: FlowId::decode(content)?,
            rivals: Rivals {
                exist: content.try_get_u8().ok()? != 0,
                waiting: content.try_get_u8().ok()?,
                shortest_slack: get_time(content)?,
                largest_share: get_time(content)?,
                total_share: get_time(content)?,
                smallest_waiting_share: get_time(content)?,
                smallest_starving_share: get_time(content)?,
            },
            latency: get_time(content)?,
            residual_time: get_time(content)?,
            machine_time: get_time(content)?,
            latch_time: get_time(content)?,
            command_time: byte_time(get_time(content)?),
            reply_time: byte_time(get_time(content)?),
            loads: [get_time(content)?, get_time(content)?, get_time(content)?],
            quorum_load: get_time(content)?,
            on_links: LinkShares {
                largest: get_time(content)?,
                total: get_time(content)?,
            },
        })
    }
}

/// The time of a link or a disk without a queue.
#[derive(Clone, Copy, Default)]
pub(crate) struct PathTimes {
    /// A round trip, or a sync.
    pub(crate) latency: Duration,
    /// The mean wait for a large message that has begun before.
    pub(crate) residual_time: Duration,
    /// The time for which it was busy in a recent second.
    pub(crate) load: Share,
    pub(crate) byte_time: ByteTime,
}

/// The measurements of a leader from which it computes a report.
pub(crate) struct LeaderTimes<'a> {
    /// The times in which each reachable voter stores an entry.
    pub(crate) voters: Vec<PathTimes>,
    pub(crate) quorum: usize,
    /// The link to the caller, in this direction.
    pub(crate) reply: PathTimes,
    pub(crate) work: &'a WorkTimes,
    /// The replica id in the origin of the calls.
    pub(crate) origin: u64,
    /// Whether the state machine has a disk, and so applies its commands in commits.
    pub(crate) has_commits: bool,
}

impl LeaderTimes<'_> {
    /// Returns a time of the slowest voter that the fastest quorum needs.
    fn of_quorum(&self, time: impl Fn(&PathTimes) -> Duration) -> Duration {
        let mut all = Vec::from_iter(self.voters.iter().map(time));
        all.sort_unstable();
        all.truncate(self.quorum);
        all.pop().unwrap_or_default()
    }

    /// Returns the time for which a call occupies the state machine, its least latency there, and
    /// its further wait for the running work.
    fn in_machine(&self, kind: CallKind) -> (Duration, Duration, Duration) {
        let time = |work| self.work.of((self.origin, work));
        let (read, write) = match kind {
            CallKind::Write => (None, Some(time(MachineWork::Command))),
            CallKind::Completion => (None, Some(time(MachineWork::Completion))),
            CallKind::Transaction => (
                Some(time(MachineWork::Evaluation)),
                Some(time(MachineWork::Transaction)),
            ),
            CallKind::Query => (Some(time(MachineWork::Query)), None),
            CallKind::Watch => (Some(time(MachineWork::Watch)), None),
        };
        let own = read.unwrap_or_default() + write.unwrap_or_default();
        // Each step waits for the running work. In a busy database, that is at least a commit.
        let steps = u32::from(read.is_some()) + u32::from(write.is_some());
        let commit = if self.has_commits {
            self.work.shortest_batch()
        } else {
            Duration::ZERO
        };
        let latency = steps * commit
            + read.unwrap_or_default()
            + write.map_or(Duration::ZERO, |it| it.max(commit));
        let residual = self.work.residual_time().saturating_sub(commit);
        (own, latency, steps * residual)
    }
}

/// The order keeps the flows of one hot key together.
type AskerId = (Option<u64>, HostId, CallKind);

struct Asker {
    request: ReportRequest,
    asked: Tick,
    /// The last time at which its calls have missed their timeout.
    starved: Option<Tick>,
}

impl Asker {
    fn has_current_share(&self, now: Tick) -> bool {
        now - self.asked < SHARE_TICKS
    }
}

/// Sums up the other flows in the queue of one flow.
fn rivals_of(id: AskerId, askers: &SortedMap<AskerId, Asker>, now: Tick) -> Rivals {
    let (hot_key, ..) = id;
    let mut rivals = Rivals {
        exist: false,
        waiting: 0,
        shortest_slack: Duration::MAX,
        largest_share: Share::ZERO,
        total_share: Share::ZERO,
        smallest_waiting_share: Share::MAX,
        smallest_starving_share: Share::MAX,
    };
    // The calls of another hot key mostly wait for their own latch.
    let in_log = askers.iter();
    let in_log = in_log.take_while(|((key, ..), _)| key.is_none() || hot_key.is_none());
    let starving = in_log
        .filter(|(other, it)| **other != id && it.starved.is_some_and(|at| now - at < SHARE_TICKS));
    let shares = starving.map(|(_, it)| it.request.share);
    rivals.smallest_starving_share = shares.min().unwrap_or(Share::MAX);
    let others = askers.iter_from(&(hot_key, HostId::NONE, CallKind::Write));
    let others = others.take_while(|((key, ..), _)| hot_key.is_none() || *key == hot_key);
    for (_, asker) in others.filter(|(other, _)| **other != id) {
        let Asker { request, asked, .. } = asker;
        rivals.exist = true;
        rivals.shortest_slack = rivals.shortest_slack.min(request.slack);
        let is_waiting = request.is_waiting && now - *asked < MEMORY_TICKS;
        rivals.waiting = rivals.waiting.saturating_add(is_waiting.into());
        if asker.has_current_share(now) {
            let share = hot_key.map_or(request.share, |_| request.latch_share);
            rivals.largest_share = rivals.largest_share.max(share);
            rivals.total_share += share;
            if request.is_waiting {
                rivals.smallest_waiting_share = rivals.smallest_waiting_share.min(share);
            }
        }
    }
    rivals
}

/// The flows that have recently asked the leaders on this host for reports.
#[derive(Default)]
pub(crate) struct ReportTable {
    groups: SortedMap<GroupId, SortedMap<AskerId, Asker>>,
    /// As of the last review. Summing them up for each report would take quadratic time.
    shares: LinkShares,
}

impl ReportTable {
    /// Answers the request of a flow on `host`.
    pub(crate) fn report(
        &mut self,
        (group, host): (GroupId, HostId),
        request: ReportRequest,
        times: &LeaderTimes<'_>,
        now: Tick,
    ) -> FlowReport {
        let FlowId { kind, hot_key } = request.flow;
        let askers = self.groups.entry(group).or_default();
        let id = (hot_key, host, kind);
        let earlier = askers.get(&id).and_then(|it| it.starved);
        askers.insert(
            id,
            Asker {
                request,
                asked: now,
                starved: request.is_starving.then_some(now).or(earlier),
            },
        );
        let rivals = rivals_of(id, askers, now);
        let (machine_time, machine_latency, machine_wait) = times.in_machine(kind);
        // A read needs only heartbeats, which wait for no entries.
        let of_entries = |time: fn(&PathTimes) -> Duration| {
            if kind.is_read() {
                Duration::ZERO
            } else {
                times.of_quorum(time)
            }
        };
        let per_mebibyte = of_entries(|voter| voter.byte_time.per_mebibyte);
        FlowReport {
            flow: request.flow,
            rivals,
            latency: times.of_quorum(|voter| voter.latency) + machine_latency,
            residual_time: of_entries(|voter| voter.residual_time)
                + machine_wait
                + times.reply.residual_time,
            machine_time,
            latch_time: times.work.of((times.origin, MachineWork::Latch)),
            command_time: ByteTime { per_mebibyte },
            reply_time: times.reply.byte_time,
            loads: [
                times.work.load(),
                // A follower outside of the quorum needs each command too.
                times
                    .voters
                    .iter()
                    .map(|it| it.load)
                    .max()
                    .unwrap_or_default(),
                times.reply.load,
            ],
            quorum_load: times.of_quorum(|voter| voter.load),
            on_links: self.shares,
        }
    }

    /// Returns the number of equally large flows that write to a group, from 1 to `MAX_WEIGHT`. Its
    /// entries get this many shares of a link.
    pub(crate) fn weight(&self, group: GroupId, now: Tick) -> f64 {
        let askers = self
            .groups
            .get(&group)
            .into_iter()
            .flat_map(SortedMap::values);
        let writers =
            askers.filter(|it| !it.request.flow.kind.is_read() && it.has_current_share(now));
        let shares = writers.map(|it| it.request.share.as_secs_f64());
        let (total, largest) = shares.fold((0.0, 1e-6), |(total, largest), share| {
            (total + share, share.max(largest))
        });
        (total / largest).clamp(1.0, MAX_WEIGHT)
    }

    /// Returns the groups for which reads have waited for admission within an election timeout.
    pub(crate) fn with_waiting_reads(&self, now: Tick) -> impl Iterator<Item = GroupId> {
        let waits = move |Asker { request, asked, .. }: &Asker| {
            request.is_waiting && request.flow.kind.is_read() && now - *asked < ELECTION_TICKS
        };
        let groups = self.groups.iter();
        groups.filter_map(move |(&id, askers)| askers.values().any(waits).then_some(id))
    }

    /// Forgets the old requests, and sums up the shares in the others. Call this regularly.
    pub(crate) fn review(&mut self, now: Tick) {
        self.groups.retain(|_, askers| {
            askers.retain(|_, asker| now - asker.asked < MEMORY_TICKS);
            !askers.is_empty()
        });
        let askers = self.groups.values().flat_map(SortedMap::values);
        let current = askers.filter(|it| it.has_current_share(now));
        let shares = current.map(|it| it.request.link_share);
        self.shares = shares.fold(LinkShares::default(), |sum, share| LinkShares {
            largest: sum.largest.max(share),
            total: sum.total.saturating_add(share),
        });
    }
}

#[cfg(test)]
impl ReportRequest {
    /// Returns a value whose fields all differ, for the tests of the format.
    pub(crate) fn sample() -> Self {
        let [slack, share, latch_share, link_share] = [1, 2, 3, 4].map(Duration::from_micros);
        Self {
            flow: FlowId {
                kind: CallKind::Transaction,
                hot_key: Some(7),
            },
            is_waiting: true,
            is_starving: false,
            slack,
            share,
            latch_share,
            link_share,
        }
    }
}

#[cfg(test)]
impl FlowReport {
    /// Like [`ReportRequest::sample`].
    pub(crate) fn sample() -> Self {
        let time = Duration::from_micros;
        let byte_time = |micros| ByteTime {
            per_mebibyte: time(micros),
        };
        Self {
            flow: FlowId {
                kind: CallKind::Watch,
                hot_key: None,
            },
            rivals: Rivals {
                exist: true,
                waiting: 2,
                shortest_slack: time(1),
                largest_share: time(2),
                total_share: time(3),
                smallest_waiting_share: time(4),
                smallest_starving_share: time(14),
            },
            latency: time(5),
            residual_time: time(6),
            machine_time: time(7),
            latch_time: time(8),
            command_time: byte_time(9),
            reply_time: byte_time(10),
            loads: [11, 12, 13].map(time),
            quorum_load: time(15),
            on_links: LinkShares {
                largest: time(16),
                total: time(17),
            },
        }
    }
}
