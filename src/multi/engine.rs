//! The interface to the state machines of all groups.
//!
//! Owns [`Engine`], its contract, and the ways in which a call can fail.

use alloc::vec::Vec;

use bytes::Bytes;
use thiserror::Error;

use super::ids::{GroupId, MachineId};
use crate::applied::Applied;
use crate::entry::Snapshot;
use crate::error::{Halted, ProposeError, ReadError, TransferError};
use crate::storage::StorageError;

/// The state machines of the groups of one set, for example the key ranges in an embedded database.
///
/// # Contract
///
/// * Each group has its data and an [`Applied`]. Each method changes both in one atomic write.
/// * Only [`flush`](Self::flush) needs an fsync. A crash may undo the latest calls, but it must not
///   keep a call and undo an earlier one, of any group. The set repeats them from the log.
/// * All replicas must compute the same state from the same commands. A command that is not allowed
///   gets a reply that says so, and no error.
///
/// An error stops the replica of that group until the next start, and the others continue. Wrap
/// your own errors in [`StorageError::other`].
pub trait Engine {
    /// What waits for a call, such as the key of a read and the channel for its reply. Each value
    /// comes back exactly once, to one of the methods.
    type Caller;

    /// Returns each group that has a state, with its position. The set calls this once, at its
    /// start, and ignores the groups of other threads.
    ///
    /// # Errors
    ///
    /// If the engine cannot be read. The set does not start.
    fn groups(&mut self) -> Result<Vec<(GroupId, Applied)>, StorageError>;

    /// Applies the next entry of a group, and stores `applied` with the result. Some entries have
    /// no command. If the command was proposed here, reply to its `caller`.
    ///
    /// A split can have come first, so check here that the group still owns the command's keys.
    ///
    /// # Errors
    ///
    /// If the engine fails.
    fn apply(
        &mut self,
        group: GroupId,
        command: Option<&Bytes>,
        applied: &Applied,
        caller: Option<Self::Caller>,
    ) -> Result<(), StorageError>;

    /// Answers a linearizable read from the current state. Check that the group still owns its keys.
    fn read(&mut self, group: GroupId, caller: Self::Caller);

    /// Ends a call that neither `apply`, `split` nor `read` gets. Only a change of the replicas ends
    /// with `Ok`.
    fn finish(&mut self, caller: Self::Caller, result: Result<(), Failure>);

    /// Applies a split, and returns whether it has taken place. If it has not, for example because
    /// its key is outside the range, only store the position of the parent.
    ///
    /// The parent gives up a part of its state. With [`Split::creates_child`], this part becomes
    /// the state of the child, at the same position. Otherwise leave the child alone.
    ///
    /// # Errors
    ///
    /// If the engine fails.
    fn split(
        &mut self,
        split: &Split<'_>,
        caller: Option<Self::Caller>,
    ) -> Result<bool, StorageError>;

    /// Returns the data of a snapshot of the current state of a group, for another machine.
    ///
    /// These bytes travel in one parcel, and stay in the receiver's log until they are restored. For
    /// a state of more than about a megabyte, keep a view of it, and return only its range and a
    /// name. The receiver then fetches the rest in [`admit`](Self::admit). Drop a view that no one
    /// has fetched after a while.
    ///
    /// # Errors
    ///
    /// If the engine fails.
    fn snapshot(&mut self, group: GroupId) -> Result<Bytes, StorageError>;

    /// Decides whether a snapshot from the machine `from` can be restored.
    ///
    /// **If your groups share one space of keys, refuse a snapshot whose range overlaps that of
    /// another group in this engine.** That group has yet to apply its split or to be removed, and
    /// would overwrite the newer data. The set restores an accepted snapshot before it asks for
    /// another one, so you need not reserve ranges.
    fn admit(&mut self, group: GroupId, snapshot: &Snapshot, from: MachineId) -> Admission;

    /// Replaces the whole state of a group, which may have none yet, with an accepted snapshot, and
    /// stores [`Snapshot::applied`]. Also drop the keys that the group no longer owns. After a crash,
    /// the set admits and restores the same snapshot again, unless the engine has kept it.
    ///
    /// # Errors
    ///
    /// If the engine fails. If the group has no state yet, its range stays reserved: no other new
    /// replica of this set gets a state from a snapshot until a restart, or until this one is removed.
    fn restore(&mut self, group: GroupId, snapshot: &Snapshot) -> Result<(), StorageError>;

    /// Deletes the data and the position of a group, which may have none.
    ///
    /// # Errors
    ///
    /// If the engine fails. The whole set stops.
    fn remove(&mut self, group: GroupId) -> Result<(), StorageError>;

    /// Makes all earlier calls durable. The set calls this before it compacts the log, and when
    /// replicas appear or disappear.
    ///
    /// # Errors
    ///
    /// If the engine fails. The whole set stops.
    fn flush(&mut self) -> Result<(), StorageError>;

    /// Learns that the replica of a group has stopped. Report this: it needs a restart of the
    /// process, or a move to another machine.
    fn halted(&mut self, group: GroupId, reason: &Halted);

    /// Returns whether a message may create an empty replica of a group that this machine does not
    /// have. The replica votes, and waits for a snapshot. Default: true, which moves and splits need.
    fn may_create(&mut self, group: GroupId) -> bool {
        let _ = group;
        true
    }
}

/// A committed split: see [`Engine::split`].
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Split<'a> {
    /// The group that splits.
    pub parent: GroupId,
    /// The new group. It has replicas on the same machines.
    pub child: GroupId,
    /// The command that was passed to [`Groups::split`](super::Groups::split).
    pub command: &'a Bytes,
    /// The new position of the parent, and the first one of the child.
    pub applied: &'a Applied,
    /// False if the child has left this machine, or has already got a later state from a snapshot.
    /// The part that the parent gives up is then only deleted.
    pub creates_child: bool,
}

/// The decision about a snapshot: see [`Engine::admit`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Admission {
    /// All its data is here, and stays through a crash until it is restored.
    Accept,
    /// Its data is being fetched. The set asks again at each tick, until another snapshot or another
    /// leader replaces it.
    Later,
    /// The leader sends a new one after two election timeouts.
    Refuse,
}

/// The reason why a call has no result.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
#[non_exhaustive]
pub enum Failure {
    /// The call needs the leader, or a read needs to know it. The value is its machine, if this
    /// replica knows it.
    #[error(
        "the call has not reached the leader of its group; try the leader, or wait for an election"
    )]
    NotLeader(Option<MachineId>),
    /// No replica of the group with a state runs here.
    #[error("no replica of the group runs on this machine; try another machine")]
    NoReplica,
    /// The log has returned no batch for five election timeouts.
    #[error("the log of this machine stores nothing; try another machine, and check the disk")]
    LogHangs,
    /// The call had no effect, for example because of a change of the leader.
    #[error("the call had no effect; try again")]
    Dropped,
    /// The call may have had its effect, or may still have it.
    #[error("the outcome of the call is unknown; repeat it only if that is harmless")]
    Unknown,
    /// The move would change the number of voters.
    #[error(
        "the first machine has no replica of the group, or the second one has a voter; see Groups::machines"
    )]
    Misplaced,
    /// The leader has rejected the proposal.
    #[error(transparent)]
    Propose(ProposeError),
    /// The node has rejected the read.
    #[error(transparent)]
    Read(ReadError),
    /// The node has rejected the transfer.
    #[error(transparent)]
    Transfer(TransferError),
}

impl Failure {
    /// Returns whether the call may have had an effect. After any other failure, it is safe to repeat.
    #[must_use]
    pub const fn may_be_applied(&self) -> bool {
        matches!(self, Self::Unknown)
    }
}
