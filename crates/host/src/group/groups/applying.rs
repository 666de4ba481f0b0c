//! When the state machines get their tasks, and what follows from their results.
//!
//! Each job wakes two threads, and can be a transaction on a disk. So a busy host postpones and
//! batches the tasks for which none of its callers waits.

use std::collections::BTreeSet;
use std::mem;
use std::sync::Arc;
use std::time::Instant;

use almadia::Entries;

use metrics::counter;

use super::{GroupDone, Groups};
use crate::event_log::LogLine;
use crate::group::proposals::{WriteNumber, WriteResult};
use crate::group::running::RunningGroup;
use crate::jobs::{Jobs, Queue, TypedJob};
use crate::log::GroupId;
use crate::machine::{Applied, Applier, ApplyScope, CheckKind, MachineReport, StateSummary, Task};
use crate::membership::ReplicaKey;
use crate::storage::Storage;
use crate::transport::Transport;
use crate::tuning::APPLY_PERIOD;

#[derive(Default)]
pub(super) struct PostponedTasks {
    /// The groups with tasks that have no job yet.
    groups: BTreeSet<GroupId>,
    not_before: Option<Instant>,
}

/// What a task of a state machine means for other parts.
pub(crate) struct FinishedTask {
    pub(crate) id: GroupId,
    pub(crate) summary: StateSummary,
    pub(crate) results: Vec<WriteResult>,
    /// Whether a split has reached another stage.
    pub(crate) has_split_changed: bool,
}

/// Creates the job that runs the queued tasks of a state machine. Returns `None` if a pending job
/// will do that.
pub(super) fn apply_job(applier: &Arc<Applier>, scope: ApplyScope) -> Option<TypedJob<GroupDone>> {
    if scope == ApplyScope::Slice && !applier.takes_job() {
        return None;
    }
    let applier = Arc::clone(applier);
    let queue = Queue::Apply(applier.key.group.0);
    Some(TypedJob::new(queue, move |worker| {
        let report = |it| (worker.report)(GroupDone::Machine(applier.key, it));
        applier.run(scope, worker.now, &report);
    }))
}

impl PostponedTasks {
    /// Queues tasks for the state machine of a group, and adds a job for them. A follower on which
    /// no caller waits postpones that job to batch more entries, unless it restores a snapshot or
    /// has fallen asleep.
    pub(super) fn queue_tasks(
        &mut self,
        group: &mut RunningGroup,
        tasks: Vec<Task>,
        jobs: &mut Jobs<GroupDone>,
    ) {
        let id = group.id();
        let has_new = !tasks.is_empty();
        let restores = tasks.iter().any(|it| matches!(it, Task::Restore(_)));
        if let Some(task) = tasks.last() {
            let last = match task {
                Task::Apply(runs) => runs.last().and_then(Entries::last_id),
                Task::Restore(snapshot) => Some(snapshot.last_included),
            };
            group.handed = last.map_or(group.handed, |it| it.index);
            group.applier.add(tasks);
        }
        // No further task follows those of a group that has fallen asleep. A busy follower that
        // skips ticks starts the job at its next tick (`has_late_tasks`). Any other one waits for
        // `start_postponed_tasks`.
        if group.is_passive_follower() && !restores && !group.raft.is_asleep() {
            if has_new {
                group.has_late_tasks = group.can_apply_late();
                if !group.has_late_tasks {
                    self.groups.insert(id);
                }
            }
        } else if mem::take(&mut group.has_late_tasks) | self.groups.remove(&id) || has_new {
            let Some(mut job) = apply_job(&group.applier, ApplyScope::Slice) else {
                return;
            };
            // The thread of the engine may run an inline job itself, which saves waking two
            // threads.
            job.is_inline = !restores && group.applier.is_fast();
            jobs.push(job);
        }
    }
}

impl Groups {
    /// Returns when the postponed tasks have to begin.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        let PostponedTasks { groups, not_before } = &self.postponed;
        if groups.is_empty() { None } else { *not_before }
    }

    pub(crate) fn has_due_tasks(&self) -> bool {
        !self.postponed.groups.is_empty() && self.postponed.not_before <= Some(self.view.instant)
    }

    /// Starts the jobs for all postponed tasks, at most once in each `APPLY_PERIOD`.
    pub(crate) fn start_postponed_tasks(&mut self) {
        if self.has_due_tasks() {
            self.postponed.not_before = Some(self.view.instant + APPLY_PERIOD);
            let due = mem::take(&mut self.postponed.groups);
            for group in due.iter().filter_map(|id| self.view.running.get(id)) {
                self.jobs
                    .extend(apply_job(&group.applier, ApplyScope::Slice));
            }
        }
    }

    /// Lets the replica of a parent complete the split with this child.
    pub(crate) fn release_child(&mut self, id: GroupId, child: GroupId) {
        let applier = self.view.running.get(&id).map(|it| &it.applier);
        if let Some(applier) = applier.filter(|it| it.release_child(child)) {
            self.jobs.extend(apply_job(applier, ApplyScope::Slice));
        }
    }

    /// Lets the state machine of a group finish its queued tasks before any later job uses it.
    pub(crate) fn apply_all(&mut self, id: GroupId) {
        if let Some(group) = self.view.running.get(&id) {
            self.jobs.extend(apply_job(&group.applier, ApplyScope::All));
        }
    }

    /// Processes the result of a job. Returns the outcome if a state machine has finished a task.
    pub(crate) fn done(
        &mut self,
        done: GroupDone,
        storage: &mut Storage,
        transport: &mut Transport,
    ) -> Option<FinishedTask> {
        match done {
            GroupDone::Machine(key, MachineReport::Applied(writes, summary, is_restored)) => {
                let mut finished = self.applied(key, writes, summary, is_restored)?;
                self.update_checks(key, &mut finished.summary, storage);
                self.offer_results(key.group, transport);
                return Some(finished);
            }
            GroupDone::Machine(key, MachineReport::Unfinished) => {
                let job = apply_job(&self.touch_run(key)?.applier, ApplyScope::Slice);
                self.jobs.extend(job);
            }
            GroupDone::Machine(key, MachineReport::Stuck(operation, error)) => self
                .touch_run(key)?
                .apply_failed(operation, error.to_string()),
            GroupDone::Machine(key, MachineReport::Failed(error)) => {
                self.touch_run(key)?;
                self.fail(key.group, &error);
            }
            GroupDone::Checked(key, result) => {
                let group = self.touch_run(key)?;
                group
                    .checks
                    .as_mut()?
                    .checked(result, group.raft.current_tick());
                self.act_on_checks(key.group, storage, transport);
            }
            GroupDone::Fetched(key, request, result) => {
                self.fetched((key, request), result, storage, transport)
            }
            // The jobs of `Checksum` and `State` have read the state for `verify`. Their pin has
            // kept the state machine meanwhile.
            GroupDone::Checksum(key, index, checksum) => {
                self.unpin(key.group);
                self.touch_run(key)?.end_checksum(index, checksum);
                self.act_on_checks(key.group, storage, transport);
            }
            GroupDone::State(key, index, state) => {
                self.unpin(key.group);
                let group = self.touch_run(key)?;
                group.end_encoding(index);
                group.add_to_checks(CheckKind::States, state, index);
            }
        }
        None
    }

    /// Passes the progress of a state machine to its Raft node, and returns the results of the
    /// writes of this host. Returns `None` if this run of the group has ended or fails.
    fn applied(
        &mut self,
        key: ReplicaKey,
        writes: Vec<Applied>,
        mut summary: StateSummary,
        is_restored: bool,
    ) -> Option<FinishedTask> {
        let group = self.touch_run(key)?;
        let index = summary.last_applied.index;
        let results = match group.raft.applied(index, writes, &summary.members) {
            Ok(results) => {
                Vec::from_iter(results.into_iter().map(|(number, result)| WriteResult {
                    number: WriteNumber(number),
                    result,
                }))
            }
            Err(error) => return self.check(key.group, Err(error)),
        };
        let count = index.0.saturating_sub(group.applied.0);
        group.applied(index);
        if is_restored {
            counter!("almadia_snapshots_restored").increment(1);
            group.has_bad_snapshot = false;
        }
        group.take_internal_results(&results);
        let directed = summary.directed.take();
        let has_split_changed = directed.is_some_and(|it| group.raft.set_directed(it));
        self.applied_entries += count;
        let group = self.view.running.get_mut(&key.group)?;
        if is_restored {
            let line = LogLine::info("this replica has installed a snapshot")
                .group(key.group)
                .peer(group.leader());
            self.view
                .settings
                .event_log
                .record_with(line, &format_args!("it replaces {count} entries"));
        } else {
            // Applied entries count as calls, by which the groups are ranked.
            self.usage.count(group, count);
        }
        Some(FinishedTask {
            id: key.group,
            summary,
            results,
            has_split_changed,
        })
    }
}
