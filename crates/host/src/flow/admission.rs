//! When the writes of the callers on this host are sent.
//!
//! Two windows limit the writes without a result. That of a flow is for one group, whose state
//! machine can be slow. That of a pool is for all groups with the same leading host, which share
//! its links, its disk and its threads. The pool has a higher target, so it only closes if many
//! flows are already at their minimum. Its flows then take turns.
//!
//! **Invariant:** the writes of a group are sent in the order of their arrival. A write that is
//! shed was never sent.

use std::collections::{BTreeMap, VecDeque};
use std::num::NonZeroU32;
use std::time::{Duration, Instant};

use super::window::{LatencySample, Window};
use crate::error::WriteError;
use crate::membership::HostId;
use crate::small::grow_queue;

/// While a pool has fewer flows with writes in flight, each further flow can send a write. Writes
/// can be larger than the window.
const FEW_FLOWS: usize = 4;
/// An idle flow or pool keeps its window for this number of election timeouts.
const IDLE_TIMEOUTS: u32 = 10;

/// What a write does if its group is overloaded.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum OnOverload {
    #[default]
    Wait,
    /// Fail with `Busy`.
    Reject,
}

/// How long the caller of a write waits for its result.
#[derive(Clone, Copy, Default)]
pub(crate) struct Deadline {
    /// `None` if the host knows no timeout.
    pub(crate) timeout_millis: Option<NonZeroU32>,
    /// The part of it that has passed before the engine got the write.
    pub(crate) waited_millis: u32,
    pub(crate) on_overload: OnOverload,
}

impl Deadline {
    fn timeout(self) -> Option<Duration> {
        self.timeout_millis
            .map(|millis| Duration::from_millis(millis.get().into()))
    }
}

pub(crate) trait QueuedWrite {
    /// Returns the bytes that this write counts against the windows. They include a constant part,
    /// because even an empty command takes time.
    fn cost_bytes(&self) -> u64;
    fn deadline(&self) -> Deadline;
    /// Returns whether the caller no longer waits for the result.
    fn is_abandoned(&self) -> bool;
    fn refuse(self, error: WriteError);
}

#[derive(Clone, Copy)]
pub(crate) struct GroupState {
    /// The host of the leader.
    pub(crate) leader: Option<HostId>,
    /// All writes with lower numbers have ended.
    pub(crate) oldest: u64,
}

/// The groups that take admitted writes, by their keys.
pub(crate) trait WriteSink<K, W> {
    /// Returns whether a group needs no turn while it has no write in flight.
    fn goes_first(&self, key: K) -> bool;
    /// Returns the leader of a group and the number of its oldest unfinished write. Returns `None`
    /// if the group refuses writes. They then bypass the queue, so that their callers get the error
    /// at once.
    fn state(&self, key: K) -> Option<GroupState>;
    /// Passes a write to its group. Returns the number that the next write will get.
    fn send(&mut self, key: K, write: W) -> u64;
}

/// A window for the bytes of unfinished writes, with the measurements that adapt it.
struct InFlightLimit {
    window: Window,
    in_flight: u64,
    /// The latency of the slower recent writes.
    latency: Duration,
    /// The time of the last result, or of the first write after a pause.
    progressed: Instant,
}

impl InFlightLimit {
    const fn new(window: Window, now: Instant) -> Self {
        Self {
            window,
            in_flight: 0,
            latency: Duration::ZERO,
            progressed: now,
        }
    }

    const fn is_open(&self) -> bool {
        self.in_flight < self.window.bytes
    }

    /// Adapts the window to the latency of a finished batch. The latency estimate rises at once,
    /// but falls only slowly.
    fn observe(&mut self, sample: LatencySample, target: Duration, now: Instant) {
        self.window.adjust(sample, target);
        self.latency = sample.took.max(self.latency - self.latency / 16);
        self.progressed = now;
    }

    /// Returns the expected latency of a further write, with a margin of one half. Returns zero
    /// while no write is in flight. Otherwise an old, high measurement could shed all writes, and
    /// no new one would replace it.
    fn needed_time(&self) -> Duration {
        if self.in_flight > 0 {
            self.latency * 3 / 2
        } else {
            Duration::ZERO
        }
    }
}

/// Writes that were sent together.
struct SentBatch {
    /// The number after that of the last write.
    end: u64,
    sent: Instant,
    bytes: u64,
    /// The bytes that were in flight in the flow and in the pool, including this batch.
    in_flow: u64,
    in_pool: u64,
    timeout: Option<Duration>,
}

/// The writes of this host to one group.
struct Flow<W> {
    limit: InFlightLimit,
    leader: Option<HostId>,
    batches: VecDeque<SentBatch>,
    /// The writes that were not sent, with the times of their arrival.
    waiting: VecDeque<(Instant, W)>,
    /// The bytes that count in the pool.
    pooled: u64,
    /// The bytes of the oldest batches, which have stopped to count there because they are late.
    overdue: u64,
    /// Whether the pool has progress, but this flow has none. It then leaves the pool, so that it
    /// cannot stop other groups. If all flows could do so after an outage, nothing would limit
    /// their sum.
    is_stalled: bool,
    goes_first: bool,
    /// Whether a waiting write can be due before the one in front of it.
    is_unordered: bool,
    /// The number of the writes that were shed since the last report.
    shed_writes: u32,
    /// Whether the flow waits in the `queue` of its pool.
    is_queued: bool,
}

/// The window that all flows to one leading host share.
struct LeaderPool<K> {
    limit: InFlightLimit,
    /// The number of flows with bytes in this pool.
    flows: usize,
    /// The flows that wait for room in this pool, in order. In its turn, a flow sends one write.
    queue: VecDeque<K>,
    /// The lowest latency since the last write that had no queue in front of it.
    fastest: Duration,
    /// The time at which the newest write with a result was sent.
    answered: Option<Instant>,
}

impl<K> LeaderPool<K> {
    /// Returns whether a write that was sent more than `target` after `batch` has its result. The
    /// pool then works, and only that flow is stuck.
    fn has_overtaken(&self, batch: &SentBatch, target: Duration) -> bool {
        self.answered > Some(batch.sent + target)
    }

    /// Records a batch that has its results. If no queue can have delayed the batch, its latency
    /// replaces `fastest` even if it is higher.
    fn observe(&mut self, batch: &SentBatch, target: Duration, now: Instant) {
        let bytes = batch.bytes;
        let took = now.saturating_duration_since(batch.sent);
        if took < self.fastest || batch.in_pool == bytes || self.limit.window.is_smallest() {
            self.fastest = took;
        }
        self.answered = self.answered.max(Some(batch.sent));
        self.limit.observe(
            LatencySample {
                bytes,
                in_flight: batch.in_pool.max(bytes),
                took,
            },
            target * 4 / 3,
            now,
        );
    }
}

#[derive(Clone, Copy)]
struct AdmissionRules {
    /// The size from which the initial and the smallest windows are derived. It is the smallest
    /// window of a link.
    unit_bytes: u64,
    election_timeout: Duration,
    /// The latency of a write that waits in no queue, but needs the most distant host and the
    /// slowest disk.
    base_latency: Duration,
}

impl AdmissionRules {
    /// Returns the target latency without a timeout. Reads wait for the same queues, so it is
    /// short.
    fn longest_target(&self) -> Duration {
        self.usual_target().max(self.base_latency * 3 / 2)
    }

    /// Returns the target latency if no distant host or slow disk raises it: three quarters of the
    /// election timeout, but at least 750 ms.
    fn usual_target(&self) -> Duration {
        self.election_timeout.max(Duration::from_secs(1)) * 3 / 4
    }

    /// Returns the target latency of a flow. A slow host that the quorum does not need must not
    /// raise it to the timeout.
    fn target<K>(&self, timeout: Option<Duration>, pool: &LeaderPool<K>) -> Duration {
        timeout.map_or(self.longest_target(), |it| {
            let base = self.base_latency.min(pool.fastest.max(it / 4));
            self.usual_target().min(it / 5).max(base * 3 / 2)
        })
    }

    /// Returns the pool of a leading host, and creates it if necessary. The groups without a known
    /// leader share the pool of `None`.
    fn pool<'a, K>(
        &self,
        pools: &'a mut Pools<K>,
        leader: Option<HostId>,
        now: Instant,
    ) -> &'a mut LeaderPool<K> {
        let limit = || InFlightLimit::new(Window::new(8 * self.unit_bytes, self.unit_bytes), now);
        pools.entry(leader).or_insert_with(|| LeaderPool {
            limit: limit(),
            flows: 0,
            queue: VecDeque::new(),
            fastest: Duration::MAX,
            answered: None,
        })
    }

    const fn flow<W>(&self, goes_first: bool, now: Instant) -> Flow<W> {
        let limit = InFlightLimit::new(Window::new(2 * self.unit_bytes, self.unit_bytes / 16), now);
        Flow {
            limit,
            leader: None,
            batches: VecDeque::new(),
            waiting: VecDeque::new(),
            pooled: 0,
            overdue: 0,
            is_stalled: false,
            goes_first,
            is_unordered: false,
            shed_writes: 0,
            is_queued: false,
        }
    }
}

type Pools<K> = BTreeMap<Option<HostId>, LeaderPool<K>>;

impl<W: QueuedWrite> Flow<W> {
    /// Replaces the share of this flow in the bytes in flight of the pool, and updates the number
    /// of flows that have a share.
    fn set_pooled<K>(&mut self, bytes: u64, pool: &mut LeaderPool<K>) {
        pool.limit.in_flight = pool.limit.in_flight + bytes - self.pooled;
        pool.flows = pool.flows + usize::from(bytes > 0) - usize::from(self.pooled > 0);
        self.pooled = bytes;
    }

    /// Updates the bytes of this flow that count against the window of its pool. Overdue bytes and
    /// stalled flows do not count.
    fn update<K>(&mut self, pool: &mut LeaderPool<K>) {
        let bytes = if self.is_stalled {
            0
        } else {
            self.limit.in_flight - self.overdue
        };
        self.set_pooled(bytes, pool);
    }

    /// Records the host that now leads the group of this flow. After a change, the bytes in flight
    /// leave the pool of the old leader, and the flow no longer waits for a turn there. The next
    /// `update` adds them to the new pool.
    fn follow<K>(&mut self, leader: Option<HostId>, pools: &mut Pools<K>) {
        if leader != self.leader {
            if let Some(old_pool) = pools.get_mut(&self.leader) {
                self.set_pooled(0, old_pool);
            }
            self.leader = leader;
            self.is_queued = false;
        }
    }

    /// Returns whether the next write can be sent without queueing for the pool. The window of the
    /// flow must be open. A stalled flow ignores the pool, and so does the first write of a flow
    /// that has priority or few competitors.
    fn may_send<K>(&self, pool: &LeaderPool<K>) -> bool {
        let is_exempt = self.is_stalled
            || self.batches.is_empty()
                && (self.goes_first || pool.flows < FEW_FLOWS && !self.is_queued);
        self.limit.is_open() && (is_exempt || pool.limit.is_open() && pool.queue.is_empty())
    }

    /// Sends a write, and counts it in both windows. Small writes of the same instant share one
    /// batch, and so one latency sample.
    fn send<K>(
        &mut self,
        (key, write): (K, W),
        pool: &mut LeaderPool<K>,
        sink: &mut impl WriteSink<K, W>,
        now: Instant,
    ) {
        let mut bytes = write.cost_bytes();
        let timeout = write.deadline().timeout();
        let end = sink.send(key, write);
        self.limit.in_flight += bytes;
        self.update(pool);
        match self.batches.back() {
            None => self.limit.progressed = now,
            Some(last) if last.sent == now && last.bytes + bytes <= self.limit.window.bytes / 8 => {
                bytes += last.bytes;
                self.batches.pop_back();
            }
            Some(_) => {}
        }
        let in_flow = self.limit.in_flight;
        let in_pool = pool.limit.in_flight;
        grow_queue(&mut self.batches).push_back(SentBatch {
            end,
            sent: now,
            bytes,
            in_flow,
            in_pool,
            timeout,
        });
    }

    /// Frees the bytes of the batches whose writes have all ended, and adapts the windows to their
    /// latency. `oldest` is the number of the oldest unfinished write.
    ///
    /// `has_results` is true if these writes have got results. Otherwise they have failed, or their
    /// callers have given up.
    fn finish<K>(
        &mut self,
        (oldest, has_results): (u64, bool),
        pool: &mut LeaderPool<K>,
        rules: &AdmissionRules,
        now: Instant,
    ) {
        while let Some(batch) = self.batches.front().filter(|it| it.end <= oldest) {
            let bytes = batch.bytes;
            let took = now.saturating_duration_since(batch.sent);
            let target = rules.target(batch.timeout, pool);
            self.limit.in_flight -= bytes;
            self.overdue = self.overdue.saturating_sub(bytes);
            // A batch without results is a sample only if it was late. It says nothing about the
            // pool.
            if has_results || took > target {
                self.limit.observe(
                    LatencySample {
                        bytes,
                        in_flight: batch.in_flow,
                        took,
                    },
                    target,
                    now,
                );
            }
            if has_results {
                pool.observe(batch, target, now);
            }
            self.is_stalled =
                !has_results && (self.is_stalled || pool.has_overtaken(batch, target));
            self.batches.pop_front();
        }
        self.update(pool);
    }

    /// Marks the writes in flight as overdue if none has ended for three times the `target`
    /// latency. They then no longer count against the pool, so that a stuck group cannot block the
    /// other groups of its leader. The flow counts as stalled if later writes of the pool have got
    /// results.
    fn check_progress<K>(&mut self, pool: &LeaderPool<K>, target: Duration, now: Instant) {
        let Some(oldest) = self.batches.front() else {
            return;
        };
        if now > self.limit.progressed + 3 * target {
            self.is_stalled |= pool.has_overtaken(oldest, target);
            // The next `update` removes these bytes from the pool.
            self.overdue = self.limit.in_flight;
            self.limit.progressed = now;
        }
    }

    /// Returns the error for a waiting write, if its result would come too late.
    fn refusal<K>(
        &self,
        arrival: Instant,
        write: &W,
        pool: &LeaderPool<K>,
        rules: &AdmissionRules,
        now: Instant,
    ) -> Option<WriteError> {
        let shared = if self.is_queued {
            pool.limit.needed_time()
        } else {
            Duration::ZERO
        };
        let waited = now.saturating_duration_since(arrival)
            + Duration::from_millis(write.deadline().waited_millis.into());
        match write.deadline().timeout() {
            // The rest of the timeout is shorter than the expected latency, which counts as at most
            // three quarters of the timeout.
            Some(timeout)
                if self.leader.is_some()
                    && waited + shared.max(self.limit.needed_time()).min(timeout * 3 / 4)
                        >= timeout =>
            {
                Some(WriteError::Busy)
            }
            // This is no overload, so another host may help.
            Some(timeout) if waited >= timeout => Some(WriteError::TimedOut),
            Some(_) | None => (waited >= rules.election_timeout && write.is_abandoned())
                .then_some(WriteError::TimedOut),
        }
    }

    /// Sheds writes until the first one can still succeed.
    fn shed<K>(&mut self, pool: &LeaderPool<K>, rules: &AdmissionRules, now: Instant) {
        while let Some(error) = self
            .waiting
            .front()
            .and_then(|(arrival, write)| self.refusal(*arrival, write, pool, rules, now))
        {
            if let Some((_, write)) = self.waiting.pop_front() {
                self.refuse(write, error);
            }
        }
    }

    /// Sheds all waiting writes that can no longer succeed, not only those at the front of the
    /// queue. This is needed only if a later write can time out before an earlier one, which
    /// `enqueue` records.
    fn shed_all<K>(&mut self, pool: &LeaderPool<K>, rules: &AdmissionRules, now: Instant) {
        if !std::mem::take(&mut self.is_unordered) {
            return;
        }
        for (arrival, write) in std::mem::take(&mut self.waiting) {
            match self.refusal(arrival, &write, pool, rules, now) {
                Some(error) => self.refuse(write, error),
                None => self.enqueue(arrival, write),
            }
        }
    }

    fn refuse(&mut self, write: W, error: WriteError) {
        metrics::counter!("almadia_shed_writes").increment(1);
        self.shed_writes = self.shed_writes.saturating_add(1);
        write.refuse(error);
    }

    /// Adds a write to the queue. If it can time out before its predecessor, `shed_all` later
    /// checks the whole queue.
    fn enqueue(&mut self, arrival: Instant, write: W) {
        let new = write.deadline();
        self.is_unordered |= new.timeout().is_some()
            && self.waiting.back().is_some_and(|(_, last)| {
                let last = last.deadline();
                last.timeout_millis != new.timeout_millis || last.waited_millis < new.waited_millis
            });
        grow_queue(&mut self.waiting).push_back((arrival, write));
    }

    /// Sheds the late writes of this flow, and sends the waiting ones while the windows have room.
    /// If writes remain although the window of this flow is open, the flow queues for a turn in the
    /// pool of its leader.
    fn drain<K: Copy>(
        &mut self,
        key: K,
        pool: &mut LeaderPool<K>,
        sink: &mut impl WriteSink<K, W>,
        (rules, now): (&AdmissionRules, Instant),
    ) {
        self.shed(pool, rules, now);
        while self.may_send(pool) {
            let Some((_, write)) = self.waiting.pop_front() else {
                break;
            };
            self.send((key, write), pool, sink, now);
            self.shed(pool, rules, now);
        }
        if !self.waiting.is_empty()
            && self.limit.is_open()
            && !std::mem::replace(&mut self.is_queued, true)
        {
            pool.queue.push_back(key);
        }
    }
}

/// A group whose writes have waited for long, or were shed.
pub(crate) struct Delay<K> {
    pub(crate) key: K,
    pub(crate) leader: Option<HostId>,
    pub(crate) waiting_writes: usize,
    pub(crate) shed_writes: u32,
}

pub(crate) struct AdmissionControl<K, W> {
    rules: AdmissionRules,
    flows: BTreeMap<K, Box<Flow<W>>>,
    pools: Pools<K>,
}

impl<K: Copy + Ord, W: QueuedWrite> AdmissionControl<K, W> {
    pub(crate) const fn new(unit_bytes: u64, election_timeout: Duration) -> Self {
        Self {
            rules: AdmissionRules {
                unit_bytes,
                election_timeout,
                base_latency: Duration::ZERO,
            },
            flows: BTreeMap::new(),
            pools: BTreeMap::new(),
        }
    }

    /// Sends a new write if the windows have room, and otherwise queues it. If its caller prefers
    /// an error to waiting, and the queue is older than the target latency, the write fails with
    /// `Busy`.
    pub(crate) fn add(&mut self, key: K, write: W, sink: &mut impl WriteSink<K, W>, now: Instant) {
        let rules = &self.rules;
        let deadline = write.deadline();
        let flow = self
            .flows
            .entry(key)
            .or_insert_with(|| Box::new(rules.flow(sink.goes_first(key), now)));
        if flow.batches.is_empty() && flow.waiting.is_empty() {
            let Some(state) = sink.state(key) else {
                sink.send(key, write);
                return;
            };
            flow.follow(state.leader, &mut self.pools);
        }
        let pool = rules.pool(&mut self.pools, flow.leader, now);
        match flow.waiting.front() {
            // A write that has already waited goes through the queue, where it can be shed.
            None if flow.may_send(pool) && deadline.waited_millis == 0 => {
                flow.send((key, write), pool, sink, now)
            }
            Some(&(first, _))
                if deadline.on_overload == OnOverload::Reject
                    && flow.leader.is_some()
                    && now > first + rules.target(deadline.timeout(), pool) =>
            {
                flow.refuse(write, WriteError::Busy)
            }
            Some(_) | None => {
                flow.enqueue(now, write);
                flow.drain(key, pool, sink, (rules, now));
            }
        }
    }

    /// Call this when writes of a group have got their results. Frees their bytes and adapts the
    /// windows. Then sends the waiting writes of this group, and of the others in its pool.
    pub(crate) fn finished(&mut self, key: K, sink: &mut impl WriteSink<K, W>, now: Instant) {
        if let Some((flow, state)) = self.flows.get_mut(&key).zip(sink.state(key)) {
            let leader = flow.leader;
            let pool = self.rules.pool(&mut self.pools, flow.leader, now);
            flow.finish((state.oldest, true), pool, &self.rules, now);
            flow.drain(key, pool, sink, (&self.rules, now));
            Self::give_turns((leader, pool), &mut self.flows, sink, (&self.rules, now));
        }
    }

    /// Lets the flows that wait for a pool send in round-robin order, while its window has room.
    fn give_turns(
        (leader, pool): (Option<HostId>, &mut LeaderPool<K>),
        flows: &mut BTreeMap<K, Box<Flow<W>>>,
        sink: &mut impl WriteSink<K, W>,
        (rules, now): (&AdmissionRules, Instant),
    ) {
        while pool.limit.is_open() {
            let Some(key) = pool.queue.pop_front() else {
                break;
            };
            if let Some(flow) = flows
                .get_mut(&key)
                .filter(|it| it.is_queued && it.leader == leader)
            {
                flow.shed(pool, rules, now);
                if let Some((_, write)) = flow.waiting.pop_front() {
                    flow.send((key, write), pool, sink, now);
                }
                flow.is_queued = false;
                flow.drain(key, pool, sink, (rules, now));
            }
        }
    }

    /// Updates all flows at a tick: follows changes of the leaders, frees the bytes of failed
    /// writes, sheds late writes, and sends waiting ones. `base_latency` is the estimated latency
    /// of a write without load.
    ///
    /// Returns the hosts whose leaders complete writes, but for which further writes wait. These
    /// are possible bottlenecks.
    pub(crate) fn tick(
        &mut self,
        base_latency: Duration,
        sink: &mut impl WriteSink<K, W>,
        now: Instant,
    ) -> Vec<HostId> {
        self.rules.base_latency = base_latency;
        let rules = &self.rules;
        let mut busy = Vec::new();
        let is_recent =
            |limit: &InFlightLimit| now < limit.progressed + IDLE_TIMEOUTS * rules.election_timeout;
        self.flows.retain(|&key, flow| {
            if flow.batches.is_empty() && flow.waiting.is_empty() {
                // An idle flow is kept only for a while, and only if it differs from a new one.
                return is_recent(&flow.limit)
                    && (flow.is_stalled
                        || flow.shed_writes > 0
                        || flow.is_queued
                        || flow.limit.window.bytes != 2 * rules.unit_bytes);
            }
            // The group ends all writes with an error, so the waiting ones are passed on at once.
            let Some(state) = sink.state(key) else {
                flow.set_pooled(0, rules.pool(&mut self.pools, flow.leader, now));
                flow.waiting
                    .drain(..)
                    .for_each(|(_, write)| _ = sink.send(key, write));
                return false;
            };
            flow.follow(state.leader, &mut self.pools);

            let pool = rules.pool(&mut self.pools, flow.leader, now);
            flow.check_progress(pool, rules.longest_target(), now);
            flow.finish((state.oldest, false), pool, rules, now);
            flow.shed_all(pool, rules, now);
            flow.drain(key, pool, sink, (rules, now));
            if !flow.waiting.is_empty()
                && !flow.is_stalled
                && flow.overdue == 0
                && now < pool.limit.progressed + rules.longest_target()
            {
                busy.extend(flow.leader.filter(|it| !busy.contains(it)));
            }
            true
        });
        self.pools.retain(|&leader, pool| {
            Self::give_turns((leader, pool), &mut self.flows, sink, (rules, now));
            pool.flows > 0 || is_recent(&pool.limit)
        });
        busy
    }

    /// Returns the groups whose oldest queued write is late, or that have shed writes since the
    /// last call.
    pub(crate) fn take_delays(&mut self, now: Instant) -> impl Iterator<Item = Delay<K>> {
        let target = self.rules.longest_target();
        self.flows.iter_mut().filter_map(move |(&key, flow)| {
            let is_late = flow
                .waiting
                .front()
                .is_some_and(|&(arrival, _)| now > arrival + target);
            (is_late || flow.shed_writes > 0).then(|| Delay {
                key,
                leader: flow.leader,
                waiting_writes: flow.waiting.len(),
                shed_writes: std::mem::take(&mut flow.shed_writes),
            })
        })
    }

    pub(crate) fn waiting_writes(&self) -> usize {
        self.flows.values().map(|it| it.waiting.len()).sum()
    }

    /// Asserts that each pool counts exactly the bytes of its flows, and that a result or a turn
    /// will follow for each waiting write.
    pub(crate) fn check_invariants(&self) {
        for (leader, pool) in &self.pools {
            let pooled = self
                .flows
                .values()
                .filter(|it| it.leader == *leader)
                .map(|it| it.pooled);
            assert_eq!(
                pool.limit.in_flight,
                pooled.sum::<u64>(),
                "a part of a window never returns"
            );
        }
        for flow in self.flows.values() {
            assert!(
                flow.waiting.is_empty() || flow.is_queued || !flow.batches.is_empty(),
                "a write waits for nothing"
            );
        }
    }
}

#[cfg(test)]
mod tests;
