//! The busiest groups of this host, and the time that its leaders need to commit. Idle groups cost
//! nothing here.

use std::mem;
use std::time::{Duration, Instant};

use almadia::LogIndex;
use metrics::{counter, gauge, histogram};

use super::Groups;
use crate::clock::Tick;
use crate::event_log::LogLine;
use crate::group::pipeline::Work;
use crate::group::running::RunningGroup;
use crate::log::GroupId;
use crate::membership::CATALOG;
use crate::status::BusyGroup;

const PERIOD: Duration = Duration::from_secs(10);
/// A group without a quorum must not prevent the samples of the others.
const MAX_COMMIT_TIME: Duration = Duration::from_secs(5);
const LISTED_GROUPS: usize = 5;
/// A group with fewer calls in a second is not logged as hot.
const HOT_RATE: u64 = 20;

/// An entry whose commit is being measured.
struct CommitSample {
    group: GroupId,
    index: LogIndex,
    appended: Instant,
}

#[derive(Default)]
pub(super) struct Usage {
    period_start: Option<Instant>,
    /// The groups with calls in this period.
    called: Vec<GroupId>,
    busiest: Vec<BusyGroup>,
    hot: Option<u64>,
    sample: Option<CommitSample>,
    /// There is at most one sample in a tick.
    sampled_tick: Tick,
}

impl Usage {
    /// Adds applied entries or reads to the calls of a group in this period. The catalog is not
    /// ranked.
    pub(super) fn count(&mut self, group: &mut RunningGroup, calls: u64) {
        if calls > 0 && group.id() != CATALOG {
            if group.recent_calls == 0 {
                self.called.push(group.id());
            }
            group.recent_calls = group
                .recent_calls
                .saturating_add(calls.try_into().unwrap_or(u32::MAX));
        }
    }

    /// Counts the reads in the output of a group, and measures the commit latency of one sampled
    /// entry at a time.
    pub(super) fn note(&mut self, group: &mut RunningGroup, work: &Work, tick: Tick, now: Instant) {
        self.count(group, work.reads.len() as u64);
        let has_ended = |it: &mut CommitSample| {
            it.group == group.id() && (group.committed() >= it.index || !group.is_leader())
        };
        if let Some(sample) = self.sample.take_if(has_ended) {
            // The entry of a former leader may never be committed.
            if group.is_leader() {
                histogram!("almadia_commit_seconds").record(now - sample.appended);
            }
        }
        // `written` is set if this output waits for a write to the log.
        if work.written.is_some()
            && self.sampled_tick != tick
            && self.sample.is_none()
            && group.is_leader()
            && group.last_entry().index > group.committed()
        {
            self.sampled_tick = tick;
            self.sample = Some(CommitSample {
                group: group.id(),
                index: group.last_entry().index,
                appended: now,
            });
        }
    }
}

impl Groups {
    /// Returns the result of the last period, without names.
    pub(crate) fn busiest(&self) -> &[BusyGroup] {
        &self.usage.busiest
    }

    /// Ranks the groups by their calls at the end of each period, and logs a group that gets most
    /// of them. Also ends a commit sample that has taken too long.
    pub(crate) fn rank_busiest(&mut self) {
        let usage = &mut self.usage;
        let now = self.view.instant;
        usage.sample.take_if(|it| !self.view.contains(it.group));
        if let Some(sample) = usage
            .sample
            .take_if(|it| now - it.appended > MAX_COMMIT_TIME)
        {
            histogram!("almadia_commit_seconds").record(now - sample.appended);
        }
        let elapsed = now - *usage.period_start.get_or_insert(now);
        if elapsed < PERIOD {
            return;
        }
        usage.period_start = Some(now);

        let mut top = Vec::<BusyGroup>::new();
        let mut total = 0;
        let rate = |calls| (calls as f64 / elapsed.as_secs_f64()) as u64;
        for id in mem::take(&mut usage.called) {
            let calls = self
                .view
                .running
                .get_mut(&id)
                .map_or(0, |it| mem::take(&mut it.recent_calls).into());
            total += calls;
            if let calls_per_second @ 1.. = rate(calls) {
                let at = top.partition_point(|it| it.calls_per_second >= calls_per_second);
                top.insert(
                    at,
                    BusyGroup {
                        group: id.0,
                        name: None,
                        calls_per_second,
                    },
                );
                top.truncate(LISTED_GROUPS);
            }
        }
        counter!("almadia_replica_calls").increment(total);
        gauge!("almadia_busiest_group_calls_per_second")
            .set(top.first().map_or(0, |it| it.calls_per_second) as f64);
        // A hot group gets at least two thirds of all calls, on a host with more than three groups.
        // It is logged only when it becomes hot.
        let hot = top.first().filter(|it| {
            it.calls_per_second >= HOT_RATE.max(rate(total) * 2 / 3) && self.view.len() > 3
        });
        let earlier = mem::replace(&mut usage.hot, hot.map(|it| it.group));
        if let Some(it) = hot.filter(|it| Some(it.group) != earlier) {
            let line = LogLine::info("one group gets most of the calls").group(GroupId(it.group));
            self.view.settings.event_log.record_with(
                line,
                &format_args!("{} of {} in a second", it.calls_per_second, rate(total)),
            );
        }
        usage.busiest = top;
    }
}
