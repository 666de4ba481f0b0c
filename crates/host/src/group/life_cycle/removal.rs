//! The removal of the data of deleted groups, and of placed replicas that have left this host.
//!
//! A deleted group first leaves the log, and then loses its snapshots: after a crash, the first group reports the deletion again.
//! A placed replica loses its files first, because only its mark in the log names them.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

use super::{LifeCycle, LifeDone, LifeEvent};
use crate::jobs::{TypedJob, reply};
use crate::machine::Waiter;
use crate::storage::Storage;
use crate::storage::log::GroupId;
use crate::transport::Transport;

/// Removes the data that the state machine of a placed replica keeps by itself.
pub(crate) type RemoveData = Box<dyn FnOnce() -> io::Result<()> + Send>;

#[derive(Default)]
pub(super) struct Removals {
    deleted: BTreeSet<GroupId>,
    /// The deleted groups whose data may still be in the directory, and the callers that wait for its removal.
    callers: BTreeMap<GroupId, Vec<Waiter>>,
    /// The groups whose files have to be removed. Only placed replicas have a function.
    waiting: Vec<(GroupId, Option<RemoveData>)>,
    /// Whether a job calls such functions. If one of them hangs, it occupies only one thread.
    is_calling: bool,
}

impl Removals {
    pub(super) fn contains(&self, id: GroupId) -> bool {
        self.callers.contains_key(&id)
    }
}

impl LifeCycle {
    pub(crate) fn is_deleted(&self, id: GroupId) -> bool {
        self.removals.deleted.contains(&id)
    }

    pub(super) fn learn_deleted(&mut self, id: GroupId) {
        if self.removals.deleted.insert(id) {
            self.earlier.remove(&id);
            self.removals.callers.entry(id).or_default();
            if self.listed().contains(&id.0) || self.attempts.contains(id) {
                self.due.insert(id);
            } else {
                // A crash may have left snapshots behind.
                self.remove_files(id, None);
            }
        }
    }

    pub(crate) fn answer_when_removed(&mut self, id: GroupId, caller: Waiter) {
        match self.removals.callers.get_mut(&id) {
            Some(callers) => callers.push(caller),
            None => reply(caller, Ok(())),
        }
    }

    /// Removes the snapshots of a closed group. With `remove`, [`LifeEvent::FilesRemoved`] follows.
    pub(crate) fn remove_files(&mut self, id: GroupId, remove: Option<RemoveData>) {
        self.removals.waiting.push((id, remove));
    }

    pub(super) fn start_removals(&mut self, storage: &Storage, transport: &Transport) {
        if self.removals.waiting.is_empty() {
            return;
        }
        // A snapshot that is arriving could get its name after the removal.
        let arriving: BTreeSet<u64> = transport.transfers().map(|it| it.group).collect();
        for are_placed in [false, true] {
            let may_begin = !(are_placed && self.removals.is_calling);
            let is_due = |it: &(GroupId, Option<_>)| {
                may_begin && it.1.is_some() == are_placed && !arriving.contains(&it.0.0)
            };
            let (due, later): (Vec<_>, _) = self.removals.waiting.drain(..).partition(is_due);
            self.removals.waiting = later;
            if due.is_empty() {
                continue;
            }
            self.removals.is_calling |= are_placed;
            let snapshots = Arc::clone(&storage.snapshots);
            self.jobs.push(TypedJob::background(move || {
                let ids: BTreeSet<GroupId> = due.iter().map(|it| it.0).collect();
                let removed = snapshots
                    .remove_groups(|id| ids.contains(&id))
                    .map_err(|it| it.to_string());
                let results = due.into_iter().map(|(id, remove)| {
                    let data = remove.map_or(Ok(()), |it| it().map_err(|it| it.to_string()));
                    (id, data.and(removed.clone()))
                });
                Some(LifeDone::Removed(results.collect(), are_placed))
            }));
        }
    }

    pub(super) fn files_removed(
        &mut self,
        results: Vec<(GroupId, Result<(), String>)>,
        are_placed: bool,
    ) {
        self.removals.is_calling &= !are_placed;
        for (id, result) in results {
            if are_placed {
                self.events.push_back(LifeEvent::FilesRemoved(id, result));
            } else if result.is_err() {
                self.remove_files(id, None);
            } else {
                let callers = self.removals.callers.remove(&id).into_iter().flatten();
                callers.for_each(|it| reply(it, Ok(())));
            }
        }
    }
}
