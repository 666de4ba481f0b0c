//! The removal of the data of deleted groups, and of placed replicas that have left this host.
//!
//! A deleted group first leaves the log, and then loses its snapshots: after a crash, the first
//! group reports the deletion again. A placed replica loses its files first, because only its
//! metadata in the log names them.

use std::collections::{BTreeSet, VecDeque};
use std::io;
use std::sync::Arc;

use super::{LifeCycle, LifeDone, LifeEvent};
use crate::clock::Tick;
use crate::jobs::{TypedJob, reply};
use crate::log::GroupId;
use crate::machine::Waiter;
use crate::small::SortedMap;
use crate::storage::Storage;
use crate::transport::Transport;
use crate::tuning::{LOADING_TICKS, MAX_HANGING_CALLS, REMOVAL_TICKS};

/// Removes the data that the state machine of a placed replica keeps by itself.
pub(crate) type RemoveData = Box<dyn FnOnce() -> io::Result<()> + Send>;

#[derive(Default)]
pub(super) struct Removals {
    deleted: BTreeSet<GroupId>,
    /// The deleted groups whose data may still be in the directory, and the callers that wait for
    /// its removal.
    callers: SortedMap<GroupId, Vec<Waiter>>,
    /// The groups whose files have to be removed. Only placed replicas have a function.
    waiting: Vec<(GroupId, Option<RemoveData>)>,
    is_removing_files: bool,
    /// The functions that have to be called, each with the result for the files. The tick at which
    /// each running call has begun.
    uncalled: VecDeque<(GroupId, RemoveData, Result<(), String>)>,
    calls: SortedMap<GroupId, Tick>,
}

impl Removals {
    /// Returns whether the removal of the data of a deleted group is unfinished.
    pub(super) fn contains(&self, id: GroupId) -> bool {
        self.callers.contains_key(&id)
    }

    /// Returns the groups whose `RemoveData` function has been running for more than
    /// `LOADING_TICKS`.
    pub(super) fn hanging(&self, now: Tick) -> impl Iterator<Item = GroupId> {
        let calls = self
            .calls
            .iter()
            .filter(move |(_, since)| now - *since > LOADING_TICKS);
        calls.map(|(&id, _)| id)
    }
}

impl LifeCycle {
    pub(crate) fn is_deleted(&self, id: GroupId) -> bool {
        self.removals.deleted.contains(&id)
    }

    /// Records that the cluster has deleted a group, and begins to remove its data from this host.
    pub(super) fn learn_deleted(&mut self, id: GroupId) {
        if self.removals.deleted.insert(id) {
            self.earlier.remove(&id);
            self.removals.callers.entry(id).or_default();
            if self.listed().contains(&id) || self.attempts.contains(id) {
                // `settle` closes the group and removes it from the log. Its files follow
                // afterwards.
                self.due.insert(id);
            } else {
                // A crash may have left snapshots behind.
                self.remove_files(id, None);
            }
        }
    }

    /// Answers a caller when the data of a deleted group is gone from this host, or at once if no
    /// removal is pending.
    pub(crate) fn answer_when_removed(&mut self, id: GroupId, caller: Waiter) {
        match self.removals.callers.get_mut(&id) {
            Some(callers) => callers.push(caller),
            None => reply(caller, Ok(())),
        }
    }

    /// Queues the removal of the snapshot files of a closed group. For a placed replica, `remove`
    /// is the function that then removes the data of its state machine, and
    /// `LifeEvent::FilesRemoved` reports the result. Pass `None` for a deleted group on all hosts.
    pub(crate) fn remove_files(&mut self, id: GroupId, remove: Option<RemoveData>) {
        self.removals.waiting.push((id, remove));
    }

    /// Runs work that has to precede the removal of a placed replica, and that can hang like it.
    /// [`LifeEvent::FilesRemoved`] has its result.
    pub(crate) fn prepare_removal(&mut self, id: GroupId, work: RemoveData, now: Tick) {
        self.removals.uncalled.push_back((id, work, Ok(())));
        self.call_next_removal(now);
    }

    /// Starts one job that deletes the snapshot files of the waiting groups, unless such a job
    /// runs. Groups with a transfer wait longer.
    pub(super) fn start_removals(&mut self, storage: &Storage, transport: &Transport) {
        if self.removals.waiting.is_empty() || self.removals.is_removing_files {
            return;
        }
        // A snapshot that is arriving could get its name after the removal.
        let arriving: BTreeSet<u64> = transport.transfers().map(|it| it.group).collect();
        let waiting = self.removals.waiting.drain(..);
        let (due, later): (Vec<_>, _) = waiting.partition(|(id, _)| !arriving.contains(&id.0));
        self.removals.waiting = later;
        if due.is_empty() {
            return;
        }
        self.removals.is_removing_files = true;
        let snapshots = Arc::clone(&storage.snapshots);
        self.jobs.push(TypedJob::background(move || {
            let ids: BTreeSet<GroupId> = due.iter().map(|&(id, _)| id).collect();
            let removed = snapshots.remove_groups(|id| ids.contains(&id));
            Some(LifeDone::FilesRemoved(
                due,
                removed.map_err(|it| it.to_string()),
            ))
        }));
    }

    /// Continues after the job that deletes snapshot files. A placed replica removes its own data
    /// next. For a deleted group, this answers the callers, or retries after an error.
    pub(super) fn files_removed(
        &mut self,
        groups: Vec<(GroupId, Option<RemoveData>)>,
        result: &Result<(), String>,
        now: Tick,
    ) {
        self.removals.is_removing_files = false;
        for (id, remove) in groups {
            match (remove, result) {
                // On a full disk, this can make the room that the next attempt needs.
                (Some(remove), _) => self
                    .removals
                    .uncalled
                    .push_back((id, remove, result.clone())),
                (None, Err(_)) => self.remove_files(id, None),
                (None, Ok(())) => {
                    let callers = self.removals.callers.remove(&id).into_iter().flatten();
                    callers.for_each(|it| reply(it, Ok(())));
                }
            }
        }
        self.call_next_removal(now);
    }

    /// Starts the next function of the user that removes the data of a replica. These run one at a
    /// time, but a slow one lets the next begin.
    pub(super) fn call_next_removal(&mut self, now: Tick) {
        let Removals {
            uncalled, calls, ..
        } = &mut self.removals;
        if calls.len() > MAX_HANGING_CALLS || calls.values().any(|it| now - it <= REMOVAL_TICKS) {
            return;
        }
        if let Some((id, remove, files)) = uncalled.pop_front() {
            calls.insert(id, now);
            self.jobs.push(TypedJob::background(move || {
                let data = remove().map_err(|it| it.to_string());
                Some(LifeDone::DataRemoved(id, data.and(files)))
            }));
        }
    }

    /// Reports the result of a `RemoveData` function as an event, and starts the next such
    /// function.
    pub(super) fn data_removed(&mut self, id: GroupId, result: Result<(), String>, now: Tick) {
        self.removals.calls.remove(&id);
        self.events.push_back(LifeEvent::FilesRemoved(id, result));
        self.call_next_removal(now);
    }
}
