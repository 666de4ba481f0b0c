//! The interface to the log that all groups share.
//!
//! Owns [`SharedLog`], its contract, and the batches that a set writes.

use alloc::boxed::Box;
use alloc::vec::Vec;

use super::ids::GroupId;
use crate::buffer::give_back_large;
use crate::entry::{Entries, Snapshot};
use crate::ready::Origin;
use crate::storage::{Storage, StorageError};
use crate::ticket::Ticket;
use crate::types::{HardState, LogId, LogIndex, NodeId};

/// Reads the log of the groups of one set. `almadia-wal` implements this.
///
/// The set writes nothing itself. It returns [`Writes`], which you store in the background. All that
/// the log returns at the start is durable.
pub trait SharedLog {
    /// Reads the log of one group, by the contract of [`Storage`]. The set uses neither its snapshots
    /// nor its members.
    type Storage: Storage;

    /// Returns a number that is higher than at each earlier start, also after a crash. Peers ignore
    /// a machine whose number has fallen.
    fn start(&self) -> u32;

    /// Returns whether a group belongs to this set. If several sets share a log, each group belongs
    /// to one of them, by [`GroupId::shard`]. Default: true.
    fn owns(&self, group: GroupId) -> bool {
        let _ = group;
        true
    }

    /// Returns the last [`Change::Record`] of each group of this set.
    ///
    /// # Errors
    ///
    /// If the log cannot be read. The set does not start.
    fn records(&self) -> Result<Vec<(GroupId, Record)>, StorageError>;

    /// Returns a reader for the log of a group. It is empty if the group has none.
    fn storage(&self, group: GroupId) -> Self::Storage;

    /// Returns the groups whose old entries keep the log large, each with the last such index. The
    /// set asks at each tick, and compacts no log without this request.
    fn take_crowded(&mut self) -> Vec<(GroupId, LogIndex)>;
}

/// What the log stores about a replica, apart from its entries and its hard state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    /// The id of the replica.
    pub id: NodeId,
    /// How far its life has come.
    pub phase: Phase,
}

/// A step in the life of a replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Phase {
    /// The replica votes, but has no state yet.
    Empty,
    /// The log begins after this snapshot, which the engine may still lack.
    Restoring(Box<Snapshot>),
    /// The engine has a state, from which the log continues.
    Running,
    /// The tombstone of a replica that has left its group.
    Removed,
}

/// One change of the log of a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// Appends entries. They replace the existing entries from the first new index on.
    Append(Entries),
    /// Replaces the hard state.
    HardState(HardState),
    /// Removes all entries, and lets the log continue after this one.
    BeginAfter(LogId),
    /// Removes the entries up to and including this one. An earlier change can have removed them.
    Compact(LogId),
    /// Replaces the record.
    Record(Record),
    /// Removes the entries, the hard state and the record. The log is then like a new one.
    Clear,
}

/// One batch for the log, with the changes of many groups. You can send it to another thread.
///
/// Store the changes in their order, as one atomic write with an fsync, after all earlier batches
/// of the set. Then return the batch with [`Groups::written`](super::Groups::written).
#[derive(Debug)]
#[must_use = "store the batch, and return it; otherwise its groups wait forever"]
pub struct Writes {
    pub(super) changes: Vec<(GroupId, Change)>,
    pub(super) tickets: Vec<(GroupId, Ticket)>,
    /// The absent replicas that wait for this batch.
    pub(super) absent: Vec<GroupId>,
    /// Identifies the run of the set.
    pub(super) origin: Origin,
    /// The first batch has the number 1.
    pub(super) number: u64,
}

impl Writes {
    pub(super) const fn new(origin: Origin) -> Self {
        Self {
            changes: Vec::new(),
            tickets: Vec::new(),
            absent: Vec::new(),
            origin,
            number: 1,
        }
    }

    /// Returns the changes to store.
    #[must_use]
    pub fn changes(&self) -> &[(GroupId, Change)] {
        &self.changes
    }

    pub(super) fn add(&mut self, group: GroupId, change: Change) {
        self.changes.push((group, change));
    }

    pub(super) fn record(&mut self, group: GroupId, id: NodeId, phase: Phase) {
        self.add(group, Change::Record(Record { id, phase }));
    }

    /// Empties the batch. Keeps its memory, unless a burst has made it large.
    pub(super) fn clear(&mut self) {
        give_back_large(&mut self.changes);
        give_back_large(&mut self.tickets);
        give_back_large(&mut self.absent);
    }
}
