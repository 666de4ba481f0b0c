//! The trial encodings of services. They find a state that cannot be saved, or that changes in its
//! encoding, long before the log is full.
//!
//! A job tries the groups that have applied commands, one after the other. A pause follows that is
//! much longer than the job. A large state can be decoded only from a file, so it gets a snapshot
//! instead.

use std::sync::Arc;
use std::time::Duration;

use super::{Compaction, CompactionDone};
use crate::clock::Tick;
use crate::group::groups::Groups;
use crate::jobs::{Queue, TypedJob};
use crate::log::GroupId;
use crate::machine::{EncodingFlaw, SaveReason, TrialEncoding};
use crate::membership::ReplicaKey;
use crate::small::SortedMap;
use crate::status::problem::{Operation, Problem};
use crate::storage::Storage;
use crate::tuning::{
    BUSY_ENTRIES, BUSY_TRIAL_PAUSE_FACTOR, HANGING_TICKS, LOST_TRIAL_TICKS, MAX_GROUP_PROBLEMS,
    MAX_TRIALS, TRIAL_PAUSE_FACTOR, TRIAL_TICKS,
};

#[derive(Default)]
pub(super) struct Trials {
    /// The tick of the next job.
    next: Tick,
    /// The busy ticks that have to pass before a job may begin in such a tick. Idle ones do not
    /// count, so a burst of writes ends first.
    busy_ticks_left: u64,
    /// The tick since which a job occupies [`Queue::Save`].
    pub(super) thread_since: Option<Tick>,
    /// The replicas whose last encoding has changed their state, with the description.
    mismatches: SortedMap<GroupId, (ReplicaKey, String)>,
}

impl Trials {
    /// Returns whether a job that does not hang occupies [`Queue::Save`].
    pub(super) fn uses_thread(&self, now: Tick) -> bool {
        self.thread_since
            .is_some_and(|since| now - since <= HANGING_TICKS)
    }

    pub(super) fn problems(&self) -> impl Iterator<Item = Problem> {
        let first = self.mismatches.iter().take(MAX_GROUP_PROBLEMS);
        first.map(|(id, (_, description))| Problem::Encoding {
            group: id.0,
            error: description.clone(),
            group_name: None,
        })
    }

    /// Records whether encoding and decoding has changed the state of a replica, after an encoding
    /// that has succeeded.
    pub(super) fn note(
        &mut self,
        key: ReplicaKey,
        flaw: Option<EncodingFlaw>,
        groups: &mut Groups,
    ) {
        let earlier = self.mismatches.remove(&key.group);
        if let Some(EncodingFlaw::Changes(mismatch)) = flaw {
            // The engine publishes a new problem at once.
            groups.has_new_problem |= earlier.is_none();
            self.mismatches.insert(key.group, (key, mismatch.text));
        }
    }
}

impl Compaction {
    /// Starts a job that test-encodes the services that have applied commands, unless the pause
    /// after the last job still lasts.
    pub(super) fn tick_trials(&mut self, groups: &mut Groups) {
        // A tick is busy if all groups together have applied many entries since the last one.
        let is_busy = std::mem::take(&mut groups.applied_entries) > BUSY_ENTRIES;
        if is_busy && self.trials.busy_ticks_left > 0 {
            self.trials.busy_ticks_left -= 1;
            return;
        }
        let now = groups.now();
        if now < self.trials.next.max(Tick::after_start(TRIAL_TICKS)) || self.saves.uses_thread(now)
        {
            return;
        }
        self.trials.next = groups.now() + TRIAL_TICKS;
        self.trials
            .mismatches
            .retain(|&id, (key, _)| groups.get(id).is_some_and(|group| group.key() == *key));
        let count = groups.untried.len().min(MAX_TRIALS);
        let mut appliers = Vec::new();
        for id in Vec::from_iter(groups.untried.drain(..count)) {
            let Some(group) = groups.get_mut(id) else {
                continue;
            };
            let is_untried = std::mem::take(&mut group.saving.is_untried);
            if !group.is_service {
                // Its data to verify needs no trial.
                self.comparisons.plan(group, 0.0, now);
            } else if is_untried && group.unsaved().is_none() {
                // Otherwise a snapshot was the trial, or is retried after its failure.
                if self.is_large(id) {
                    self.try_large(group, now)
                } else {
                    appliers.push(Arc::clone(&group.applier))
                }
            }
        }
        if appliers.is_empty() {
            return;
        }
        // The code of a user may never return.
        self.trials.next = groups.now() + LOST_TRIAL_TICKS;
        let queue = self.queue_for_copy();
        if queue == Queue::Save {
            self.trials.thread_since = Some(now);
        }
        self.jobs.push(TypedJob::new(queue, move |worker| {
            let start = (worker.now)();
            let results = appliers
                .into_iter()
                .filter_map(|it| it.try_to_encode())
                .collect();
            (worker.report)(CompactionDone::Tried(
                results,
                queue,
                (worker.now)() - start,
            ));
        }));
    }

    /// Processes the results of trial encodings, and plans a pause in proportion to their duration
    /// `took`. `Ok(true)` means that the state is too large for a trial in memory, so it gets a
    /// real snapshot.
    pub(super) fn tried(
        &mut self,
        results: Vec<TrialEncoding>,
        took: Duration,
        groups: &mut Groups,
        storage: &Storage,
    ) {
        let now = groups.now();
        let ticks = took.div_duration_f64(self.settings.tick());
        let pause = |factor: f64| TRIAL_TICKS.max((factor * ticks) as u64);
        self.trials.next = groups.now() + pause(TRIAL_PAUSE_FACTOR);
        self.trials.busy_ticks_left = pause(BUSY_TRIAL_PAUSE_FACTOR);
        let mean_ticks = ticks / results.len() as f64;
        for TrialEncoding { key, result, flaw } in results {
            let Some(group) = groups.get_mut(key.group).filter(|it| it.key() == key) else {
                continue;
            };
            match result {
                Ok(false) => {
                    self.comparisons.plan(group, mean_ticks, now);
                    self.trials.note(key, flaw, groups);
                }
                Ok(true) => {
                    self.note_size(
                        key.group,
                        self.settings.limits.large_state_bytes + 1,
                        None,
                        storage,
                    );
                    self.try_large(group, now);
                }
                Err(error) if matches!(flaw, Some(EncodingFlaw::Unsavable)) => {
                    group.save_failed(SaveReason::Log, Operation::Snapshot, error.to_string());
                    group.saving.is_unsavable = true;
                    groups.wake(key.group);
                    groups.has_new_problem = true;
                }
                Err(_) => {}
            }
        }
    }
}
