//! When the state machines get their tasks.
//!
//! Each job wakes two threads, and can be a transaction on a disk. So a busy host collects the tasks for which none of its callers waits.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::event::{Job, Outcome};
use super::{Engine, job};
use crate::group::running::RunningGroup;
use crate::jobs::Queue;
use crate::machine::applier::Applier;
use crate::machine::replica::Task;
use crate::storage::log::GroupId;

/// The shortest time between two starts of collected tasks.
const PERIOD: Duration = Duration::from_millis(16);

#[derive(Default)]
pub(super) struct Collected {
    /// The groups with tasks that have no job yet.
    groups: BTreeSet<GroupId>,
    not_before: Option<Instant>,
}

pub(super) fn apply_job(applier: &Arc<Applier>, is_retry: bool) -> Job {
    let applier = Arc::clone(applier);
    job(Queue::Apply(applier.key.group.0), move |context| {
        let report = |report| context.send(Outcome::machine(applier.key, report).into());
        applier.run(is_retry, &|| context.now(), &report);
    })
}

impl Collected {
    /// Passes tasks to the state machine of a group. Returns a job if it has to begin now.
    pub(super) fn hand_out(&mut self, hosted: &mut RunningGroup, tasks: Vec<Task>) -> Option<Job> {
        let (id, has_new) = (hosted.key().group, !tasks.is_empty());
        let restores = tasks.iter().any(|it| matches!(it, Task::Restore(_)));
        if let Some(task) = tasks.last() {
            let last = match task {
                Task::Apply(runs) => runs.last().and_then(almadia::Entries::last_id),
                Task::Restore(snapshot) => Some(snapshot.last_included),
            };
            hosted.handed = last.map_or(hosted.handed, |it| it.index);
            hosted.applier.add(tasks);
        }
        if hosted.has_time() && !restores {
            self.groups.extend(has_new.then_some(id));
            return None;
        }
        (self.groups.remove(&id) || has_new).then(|| Job {
            is_brief: !restores && hosted.applier.is_fast(),
            ..apply_job(&hosted.applier, false)
        })
    }

    pub(super) fn deadline(&self) -> Option<Instant> {
        self.not_before.filter(|_| !self.groups.is_empty())
    }

    pub(super) fn is_due(&self, now: Instant) -> bool {
        !self.groups.is_empty() && self.not_before <= Some(now)
    }
}

impl Engine {
    pub(super) fn start_collected(&mut self) {
        if self.collected.is_due(self.now) {
            self.collected.not_before = Some(self.now + PERIOD);
            let due = std::mem::take(&mut self.collected.groups);
            let running = due.iter().filter_map(|id| self.groups.get(id));
            self.jobs
                .extend(running.map(|it| apply_job(&it.applier, false)));
        }
    }
}
