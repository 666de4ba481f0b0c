//! The replica of a group, which the jobs of the engine change and the handles read.
//!
//! All calls of the user's state machine go through this file, which turns their panics into errors.

use std::collections::BTreeSet;
use std::io::{self, Read};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use almadia::{LogIndex, Snapshot};
use bytes::Bytes;

use super::opening::Opening;
use crate::error::OpenError;
use crate::files::AnyFiles;
use crate::lock::StateLock;
use crate::log::GroupId;
use crate::machine::{Machine, panic_message};
use crate::parts::group::Group;
use crate::parts::members::Members;
use crate::parts::pipeline::Task;
use crate::parts::replica::{Applied, Replica, ReplicaError, is_permanent};
use crate::parts::requests::Origin;
use crate::snapshots::Snapshots;

/// A copy of a state: its position, and a reader for its content.
pub(crate) type StateCopy = (Snapshot, Box<dyn Read + Send>);

/// What the engine needs to know about a state after a change.
pub(crate) struct Summary {
    pub(super) last_applied: LogIndex,
    pub(super) members: Arc<Members>,
    /// The lists of groups, if they have changed since the last summary. Only the first group has such lists.
    pub(super) groups: Option<GroupLists>,
}

#[derive(Default)]
pub(super) struct GroupLists {
    pub(super) existing: BTreeSet<u64>,
    /// The existing groups that were created before this replica has joined.
    pub(super) earlier: BTreeSet<u64>,
    pub(super) deleted: BTreeSet<u64>,
}

/// The operations on a replica that do not depend on the type of its state machine.
pub(crate) trait AnyReplica: Send + Sync {
    /// Returns whether the state machine stores its state on a disk itself.
    fn has_disk(&self) -> bool;
    /// Restores the state from the directory, and returns the Raft node.
    fn open(&self, opening: Opening) -> Result<(Group<AnyFiles>, Summary), OpenError>;
    /// Carries out a task. After [`ReplicaError::Disk`], pass `None` to continue a [`Task::Apply`].
    fn perform(
        &self,
        task: Option<&Task>,
        snapshots: (GroupId, &Snapshots<AnyFiles>),
        writes: &mut Vec<Applied>,
    ) -> Result<Summary, ReplicaError>;
    /// Returns the writes of one run of a host whose results the state still contains.
    fn results_of(&self, origin: Origin) -> Vec<Applied>;
    /// Makes the state durable on the disk of the state machine, and returns its position. Returns `None` without such a disk.
    fn flush(&self) -> io::Result<Option<Snapshot>>;
    /// Returns a copy of the state.
    fn copy(&self) -> io::Result<StateCopy>;
    /// Returns the first voters of another group, if this state lists it and is not being changed.
    fn first_voters(&self, group: GroupId) -> Option<Bytes>;
    /// Drops the state machine, so that the user can open its data again.
    fn release(&self);
}

/// The replica of a group on this host.
pub struct SharedReplica<M>(StateLock<Slot<M>>);

struct Slot<M> {
    /// `None` after the state machine was dropped.
    replica: Option<Replica<M>>,
    /// False after a change has failed in the middle, because the state may be incomplete.
    is_intact: bool,
    /// The value of [`Replica::group_changes`] in the last summary.
    summarized: u64,
    /// The id of this replica, as soon as it is opened.
    id: u64,
}

impl<M: Machine> Slot<M> {
    fn get(&self) -> Option<&Replica<M>> {
        self.replica.as_ref().filter(|_| self.is_intact)
    }

    fn summary(&mut self) -> Result<Summary, ReplicaError> {
        let replica = self.replica.as_ref().ok_or_else(stopped)?;
        let has_changed = std::mem::replace(&mut self.summarized, replica.group_changes())
            != replica.group_changes();
        Ok(Summary {
            last_applied: replica.last_applied().index,
            members: Arc::clone(replica.members()),
            groups: has_changed.then(|| GroupLists {
                existing: replica.groups().collect(),
                earlier: replica.groups_without(self.id).collect(),
                deleted: replica.deleted_groups().clone(),
            }),
        })
    }

    fn change(
        &mut self,
        change: impl FnOnce(&mut Replica<M>) -> Result<(), ReplicaError>,
    ) -> Result<(), ReplicaError> {
        let replica = self
            .replica
            .as_mut()
            .filter(|_| self.is_intact)
            .ok_or_else(stopped)?;
        let changed = catch_unwind(AssertUnwindSafe(|| change(replica))).unwrap_or_else(|panic| {
            let place = match replica.pending_commands() {
                Some((first, last)) if M::HAS_DISK => {
                    format!("at the commands with the indexes {} to {}", first.0, last.0)
                }
                Some(_) => "in `apply`".to_owned(),
                None => "while it stored a snapshot or a position".to_owned(),
            };
            Err(ReplicaError::Panicked {
                place,
                message: panic_message(&*panic).to_owned(),
            })
        });
        // If only the disk has failed, the state has not changed.
        self.is_intact = matches!(changed, Ok(()) | Err(ReplicaError::Disk(_)));
        changed
    }
}

fn stopped() -> io::Error {
    io::Error::other("the group has stopped on this host")
}

/// Runs code of the state machine that does not change the state. Returns its panic as an error.
pub(super) fn guarded<T>(work: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
    catch_unwind(AssertUnwindSafe(work)).unwrap_or_else(|panic| {
        let message = panic_message(&*panic);
        Err(io::Error::other(format!(
            "the state machine has panicked: {message}"
        )))
    })
}

fn copy_of<M: Machine>(slot: &Slot<M>) -> io::Result<StateCopy> {
    let (snapshot, content) = slot.get().ok_or_else(stopped)?.snapshot()?;
    Ok((snapshot, Box::new(Guarded(content))))
}

/// A reader of a state machine, whose panic becomes an error.
struct Guarded<R>(R);

impl<R: Read> Read for Guarded<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        guarded(|| self.0.read(buffer))
    }
}

impl<M: Machine> SharedReplica<M> {
    pub(crate) fn new(machine: M) -> Self {
        Self(StateLock::new(Slot {
            replica: Some(Replica::new(machine)),
            is_intact: true,
            summarized: 0,
            id: 0,
        }))
    }

    /// Calls `read` with the state machine, after waiting for a change in progress. Returns `None` if the group has stopped.
    pub(crate) fn read<R>(&self, read: impl FnOnce(&M) -> R) -> Option<R> {
        self.0.read().get().map(|replica| read(replica.machine()))
    }

    /// Returns the number of entries that were not applied, because they repeat an earlier request.
    pub fn repeated_writes(&self) -> u64 {
        self.0.read().get().map_or(0, Replica::repeated)
    }

    /// Like [`read`](Self::read), but does not block the thread.
    pub(crate) async fn read_async<R>(&self, read: impl FnOnce(&M) -> R) -> Option<R> {
        self.0
            .read_async(|slot| slot.get().map(|replica| read(replica.machine())))
            .await
    }
}

impl<M: Machine> AnyReplica for SharedReplica<M> {
    fn has_disk(&self) -> bool {
        M::HAS_DISK
    }

    fn open(&self, opening: Opening) -> Result<(Group<AnyFiles>, Summary), OpenError> {
        self.0.change(|slot| {
            let machine = slot
                .replica
                .take()
                .ok_or(OpenError::Stopped)?
                .into_machine();
            slot.id = opening.origin.replica;
            let opened = catch_unwind(AssertUnwindSafe(|| opening.open(machine)));
            let (replica, group) = opened.map_err(|panic| {
                let (place, message) = (
                    "while the group was opened".to_owned(),
                    panic_message(&*panic).to_owned(),
                );
                OpenError::State(ReplicaError::Panicked { place, message })
            })??;
            slot.replica = Some(replica);
            Ok((group, slot.summary().map_err(OpenError::State)?))
        })
    }

    fn perform(
        &self,
        task: Option<&Task>,
        snapshots: (GroupId, &Snapshots<AnyFiles>),
        writes: &mut Vec<Applied>,
    ) -> Result<Summary, ReplicaError> {
        let report = |write| writes.push(write);
        self.0.change(|slot| {
            // A snapshot replaces the whole state, even an incomplete one.
            let is_restore = matches!(task, Some(Task::Restore(_)));
            let was_intact = slot.is_intact;
            slot.is_intact |= is_restore;
            let changed = slot.change(|replica| match task {
                Some(task) => replica.perform(task, snapshots, report),
                None => replica.complete(report),
            });
            slot.is_intact &= was_intact || changed.is_ok();
            match changed {
                Err(ReplicaError::Io(error)) if is_restore && !is_permanent(&error) => {
                    Err(ReplicaError::Disk(error))
                }
                changed => changed,
            }?;
            slot.summary()
        })
    }

    fn results_of(&self, origin: Origin) -> Vec<Applied> {
        let slot = self.0.read();
        slot.get().map_or_else(Vec::new, |it| it.results_of(origin))
    }

    fn flush(&self) -> io::Result<Option<Snapshot>> {
        let is_old = |slot: &Slot<M>| slot.get().is_some_and(Replica::is_position_old);
        if is_old(&self.0.read()) {
            let store =
                |slot: &mut Slot<M>| is_old(slot).then(|| slot.change(Replica::store_position));
            self.0.change(store).transpose().map_err(io::Error::other)?;
        }
        guarded(|| {
            self.0
                .read_long(|slot| slot.get().ok_or_else(stopped)?.flush())
        })
    }

    fn copy(&self) -> io::Result<StateCopy> {
        guarded(|| copy_of(&self.0.read()))
    }

    fn first_voters(&self, group: GroupId) -> Option<Bytes> {
        self.0.try_read()?.get()?.first_voters_of(group)
    }

    fn release(&self) {
        let replica = self.0.change(|slot| slot.replica.take());
        drop(catch_unwind(AssertUnwindSafe(|| drop(replica))));
    }
}
