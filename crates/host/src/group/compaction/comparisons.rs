//! The comparisons of states in the background. They find states that differ behind equal replies.
//!
//! Some time after a change, the leader appends the command of `verify`. A pause follows that is much
//! longer than the work of all replicas. For a service, a trial encoding has shown that the state
//! fits into the memory, and what it costs. For data to verify, each host measures its own jobs.
//!
//! A sleeping group has to wake for this. So only a few of them are compared promptly, and many
//! take turns at a rate that an idle host does not notice.

use std::collections::VecDeque;
use std::mem;
use std::time::Duration;

use crate::clock::Tick;
use crate::group::groups::Groups;
use crate::group::running::RunningGroup;
use crate::membership::ReplicaKey;
use crate::tuning::{
    CHECKSUM_PAUSE_FACTOR, COMPARISON_DELAY_TICKS, COMPARISON_PAUSE_FACTOR, ELECTION_TICKS,
    PROMPT_SLEEPERS, SLEEPER_TICKS,
};

#[derive(Clone, Copy)]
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
    /// The leaders that were due while they slept, each at most once. A new change plans them again.
    sleeping: VecDeque<Planned>,
    /// The end of the pause.
    next: Tick,
    /// Each sleeping group that is compared moves this tick ahead by `SLEEPER_TICKS`.
    sleepers_paid_until: Tick,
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
    /// Until the upgrade `is_finalized`, only services are compared.
    pub(super) fn tick(&mut self, groups: &mut Groups, tick: Duration, is_finalized: bool) {
        let now = groups.now();
        let took = mem::take(&mut groups.checksum_jobs.took).div_duration_f64(tick);
        self.next = self.next.max(now) + (CHECKSUM_PAUSE_FACTOR * took).ceil() as u64;
        if groups.checksum_jobs.running > 0 {
            return;
        }
        while self.next <= now {
            // The sleepers go first. Their rate is limited, and busy groups are always due.
            let may_wake = self.sleepers_paid_until <= now + PROMPT_SLEEPERS * SLEEPER_TICKS;
            let has_slept = may_wake && !self.sleeping.is_empty();
            let queue = match self.planned.front() {
                _ if has_slept => &mut self.sleeping,
                Some(first) if first.due <= now => &mut self.planned,
                Some(_) | None => break,
            };
            let Some(planned) = queue.pop_front() else {
                break;
            };
            if queue.is_empty() {
                queue.shrink_to_fit();
            }
            let key = planned.key;
            if let Some(group) = groups.get_mut(key.group).filter(|it| it.key() == key) {
                match has_slept {
                    true => group.saving.awaits_waking = false,
                    false => group.saving.awaits_comparison = false,
                }
                self.begin(planned, groups, may_wake, is_finalized);
            }
        }
    }

    /// Begins a comparison that is due, postpones it, or drops it.
    fn begin(&mut self, planned: Planned, groups: &mut Groups, may_wake: bool, is_finalized: bool) {
        let (Planned { key, ticks, .. }, now) = (planned, groups.now());
        let is_needed = |it: &&mut RunningGroup| it.saving.is_uncompared && it.leads_comparisons();
        let Some(group) = groups.get_mut(key.group).filter(is_needed) else {
            return;
        };
        let is_asleep = group.raft.is_asleep();
        if is_asleep && !may_wake {
            let is_new = !mem::replace(&mut group.saving.awaits_waking, true);
            return self.sleeping.extend(is_new.then_some(planned));
        }
        if !group.may_compare_states() || !(group.is_service || is_finalized) {
            // A replica is behind or has another version, which usually passes.
            return self.plan(group, ticks, now);
        }
        groups.touch(key.group).and_then(|it| it.raft.compare());
        let mut least_ticks = ELECTION_TICKS;
        if is_asleep {
            self.sleepers_paid_until = self.sleepers_paid_until.max(now) + SLEEPER_TICKS;
            least_ticks /= 5;
        }
        self.next = now + least_ticks.max((COMPARISON_PAUSE_FACTOR * ticks) as u64);
    }
}
