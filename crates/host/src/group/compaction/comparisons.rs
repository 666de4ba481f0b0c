//! The comparisons of states in the background. They find states that differ behind equal replies.
//!
//! Some time after a change, the leader appends the command of `verify`. A pause follows that is much
//! longer than the work of all replicas. For a service, a trial encoding has shown that the state
//! fits into the memory, and what it costs. For data to verify, each host measures its own jobs.

use std::collections::VecDeque;
use std::mem;
use std::time::Duration;

use crate::clock::Tick;
use crate::group::groups::Groups;
use crate::group::running::RunningGroup;
use crate::membership::ReplicaKey;
use crate::tuning::{
    CHECKSUM_PAUSE_FACTOR, COMPARISON_DELAY_TICKS, COMPARISON_PAUSE_FACTOR, ELECTION_TICKS,
};

/// The jobs of this host that read data to verify, for any caller.
#[derive(Default)]
pub(in crate::group) struct ChecksumJobs {
    pub(in crate::group) running: usize,
    /// The time of those that have ended since the last tick.
    pub(in crate::group) took: Duration,
}

struct Planned {
    key: ReplicaKey,
    due: Tick,
    /// The duration of its trial encoding.
    ticks: f64,
}

#[derive(Default)]
pub(super) struct Comparisons {
    /// Has each replica at most once. Followers are listed too, because they can lead by then.
    planned: VecDeque<Planned>,
    /// The end of the pause.
    next: Tick,
}

impl Comparisons {
    /// Plans the comparison of a state whose trial encoding has taken this number of ticks.
    pub(super) fn plan(&mut self, group: &mut RunningGroup, ticks: f64, now: Tick) {
        let saving = &mut group.saving;
        if saving.is_uncompared && !mem::replace(&mut saving.awaits_comparison, true) {
            let (key, due) = (group.key(), now + COMPARISON_DELAY_TICKS);
            self.planned.push_back(Planned { key, due, ticks });
        }
    }

    /// Begins the next comparison that is due, unless the pause after the last one still lasts.
    pub(super) fn tick(&mut self, groups: &mut Groups, tick: Duration) {
        let now = groups.now();
        let took = mem::take(&mut groups.checksum_jobs.took).div_duration_f64(tick);
        self.next = self.next.max(now) + (CHECKSUM_PAUSE_FACTOR * took).ceil() as u64;
        if groups.checksum_jobs.running > 0 {
            return;
        }
        while self
            .planned
            .front()
            .is_some_and(|it| it.due.max(self.next) <= now)
        {
            let Some(Planned { key, ticks, .. }) = self.planned.pop_front() else {
                break;
            };
            let Some(group) = groups.get_mut(key.group).filter(|it| it.key() == key) else {
                continue;
            };
            group.saving.awaits_comparison = false;
            if !group.saving.is_uncompared || !group.is_leader() {
                continue;
            }
            if !group.may_compare_states() {
                // A replica is behind or has another version, which usually passes.
                self.plan(group, ticks, now);
            } else {
                groups.touch(key.group).and_then(|it| it.raft.verify());
                self.next = now + ELECTION_TICKS.max((COMPARISON_PAUSE_FACTOR * ticks) as u64);
            }
        }
    }
}
