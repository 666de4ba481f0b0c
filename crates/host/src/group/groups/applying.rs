//! When the state machines get their tasks, and what follows from their results.
//!
//! Each job wakes two threads, and can be a transaction on a disk. So a busy host postpones and
//! batches the tasks for which none of its callers waits.
//!
//! While several groups are busy, the short jobs of a round share more. The thread of the engine
//! can run them in a row, and the next round answers all their callers together. Each job still has
//! the queue of its group, and reports at once. So one that hangs keeps back no other group.

use std::collections::BTreeSet;
use std::mem;
use std::sync::Arc;
use std::time::Instant;

use almadia::Entries;
use bytes::Bytes;
use metrics::counter;

use super::{GroupDone, Groups, current};
use crate::event_log::LogLine;
use crate::group::proposals::{WriteNumber, WriteResult};
use crate::group::running::RunningGroup;
use crate::jobs::{Jobs, Queue, TypedJob};
use crate::log::GroupId;
use crate::machine::{
    Answerer, Applied, Applier, ApplyScope, Caller, CheckKind, MachineReport, StateSummary, Task,
    answer,
};
use crate::membership::ReplicaKey;
use crate::storage::Storage;
use crate::transport::Transport;
use crate::tuning::APPLY_PERIOD;

#[derive(Default)]
pub(super) struct Applying {
    /// The groups with tasks that have no job yet, and the earliest time for these jobs.
    postponed: BTreeSet<GroupId>,
    not_before: Option<Instant>,
    /// The callers that the next round answers, with their results.
    answers: Vec<(Caller, Option<Bytes>)>,
}

/// What a task of a state machine means for other parts.
pub(crate) struct FinishedTask {
    pub(crate) id: GroupId,
    pub(crate) summary: StateSummary,
    pub(crate) results: Vec<WriteResult>,
    /// The number of these results that do not wait for [`Groups::answer_callers`].
    pub(crate) answered: usize,
    /// Whether a split has reached another stage.
    pub(crate) has_split_changed: bool,
}

/// Creates the job that runs the queued tasks of a state machine. Returns `None` if a pending job
/// will do that.
fn apply_job(applier: &Arc<Applier>, scope: ApplyScope) -> Option<TypedJob<GroupDone>> {
    job_answered_by(Answerer::Job, applier, scope)
}

fn job_answered_by(
    answerer: Answerer,
    applier: &Arc<Applier>,
    scope: ApplyScope,
) -> Option<TypedJob<GroupDone>> {
    if scope == ApplyScope::Slice && !applier.takes_job() {
        return None;
    }
    let applier = Arc::clone(applier);
    let queue = Queue::Apply(applier.key.group.0);
    Some(TypedJob::new(queue, move |worker| {
        let report = |it| (worker.report)(GroupDone::Machine(applier.key, it));
        applier.run(scope, answerer, worker.now, &report);
    }))
}

/// Like `apply_job`, for entries. If the state machine is fast, the thread of the engine may run
/// this job itself, which saves waking two threads. `is_shared` means that other groups are busy.
fn entries_job(applier: &Arc<Applier>, is_shared: bool) -> Option<TypedJob<GroupDone>> {
    let is_inline = applier.is_fast();
    let answerer = if is_inline && is_shared {
        Answerer::Engine
    } else {
        Answerer::Job
    };
    let job = job_answered_by(answerer, applier, ApplyScope::Slice)?;
    Some(TypedJob { is_inline, ..job })
}

/// Passes the entries that have waited for a tick to the state machine. Returns whether there were
/// any, which then need a job.
fn queue_late_entries(group: &mut RunningGroup) -> bool {
    let has_entries = !group.machine.late_entries.is_empty();
    if has_entries {
        let runs = mem::take(&mut group.machine.late_entries);
        group.applier.add([Task::Apply(runs)]);
    }
    has_entries
}

/// Starts the jobs that have waited for a tick of a group: that of a follower that coalesces its
/// ticks, and the retry of a failed task after its backoff.
pub(super) fn start_tasks_of_tick(group: &mut RunningGroup, jobs: &mut Jobs<GroupDone>) {
    if queue_late_entries(group) {
        jobs.extend(entries_job(&group.applier, true));
    }
    if group.takes_retry() {
        jobs.extend(apply_job(&group.applier, ApplyScope::Retry));
    }
}

impl Applying {
    /// Takes the tasks for the state machine of a group, and adds a job for them. A follower on
    /// which no caller waits postpones that job to batch more entries, unless it restores a
    /// snapshot, has fallen asleep, or has a command of the engine.
    /// `is_shared` means that other groups are busy too.
    pub(super) fn queue_tasks(
        &mut self,
        group: &mut RunningGroup,
        tasks: &mut Vec<Task>,
        is_shared: bool,
        jobs: &mut Jobs<GroupDone>,
    ) {
        let last = tasks.last().and_then(|task| match task {
            Task::Apply(runs) => runs.last().and_then(Entries::last_id),
            Task::Restore(snapshot) => Some(snapshot.last_included),
        });
        group.handed = last.map_or(group.handed, |it| it.index);
        let restores = tasks.iter().any(|it| matches!(it, Task::Restore(_)));
        // No further task follows those of a group that has fallen asleep.
        let is_urgent = mem::take(&mut group.raft.has_urgent_entry) || restores;
        let can_wait = group.is_passive_follower() && !is_urgent && !group.raft.is_asleep();
        if can_wait && (tasks.is_empty() || group.can_apply_late()) {
            for task in tasks.drain(..) {
                if let Task::Apply(mut runs) = task {
                    group.machine.late_entries.append(&mut runs);
                }
            }
            return;
        }
        let has_tasks = queue_late_entries(group) || !tasks.is_empty();
        if !tasks.is_empty() {
            group.applier.add(tasks.drain(..));
        }
        if can_wait {
            self.postponed.insert(group.id());
        } else if self.postponed.remove(&group.id()) || has_tasks {
            jobs.extend(if restores {
                apply_job(&group.applier, ApplyScope::Slice)
            } else {
                entries_job(&group.applier, is_shared)
            });
        }
    }
}

impl Groups {
    /// Returns when the postponed tasks have to begin.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        let has_tasks = !self.applying.postponed.is_empty();
        self.applying.not_before.filter(|_| has_tasks)
    }

    pub(crate) fn has_due_tasks(&self) -> bool {
        !self.applying.postponed.is_empty() && self.applying.not_before <= Some(self.view.instant)
    }

    /// Starts the jobs for all postponed tasks, at most once in each `APPLY_PERIOD`.
    pub(crate) fn start_postponed_tasks(&mut self) {
        if self.has_due_tasks() {
            self.applying.not_before = Some(self.view.instant + APPLY_PERIOD);
            let due = mem::take(&mut self.applying.postponed);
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
        if let Some(group) = self.view.running.get_mut(&id) {
            queue_late_entries(group);
            self.jobs.extend(apply_job(&group.applier, ApplyScope::All));
        }
    }

    /// Sends the results that jobs have left to the engine, and returns their number. A thread with
    /// many callers so wakes only once.
    pub(crate) fn answer_callers(&mut self) -> usize {
        let answers = mem::take(&mut self.applying.answers);
        let count = answers.len();
        answer(answers, Caller::deliver);
        count
    }

    /// Processes the result of a job. Returns the outcome if a state machine has finished a task.
    /// The caller must then touch the group, or [review its output](Self::review_output).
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
            GroupDone::Checksum(key, index, checksum, took) => {
                self.checksum_jobs.running -= 1;
                self.checksum_jobs.took += took;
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
        let group = current(&mut self.view.running, key.group, self.view.now);
        let group = group.filter(|it| it.key() == key)?;
        let earlier_answers = self.applying.answers.len();
        if group.raft.has_writes() {
            let callers = &group.applier.callers;
            callers.take_into(&writes, &mut self.applying.answers);
        }
        let unanswered = self.applying.answers.len() - earlier_answers;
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
            group.saving.has_bad_snapshot = false;
        }
        group.take_internal_results(&results);
        let directed = summary.directed.take();
        let has_split_changed = directed.is_some_and(|it| group.raft.set_directed(it));
        self.applied_entries += count;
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
            answered: results.len().saturating_sub(unanswered),
            results,
            has_split_changed,
        })
    }
}
