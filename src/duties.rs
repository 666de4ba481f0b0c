//! The trait for the work that a run loop does for a node.
//!
//! Owns [`Duties`], whose methods [`RawNode::drive`](crate::RawNode::drive) calls, and the types of
//! their arguments. `raft/drive.rs` decides the order of the calls.

use alloc::vec::Vec;

use bytes::Bytes;

use crate::entry::{Entries, Entry, Payload, Snapshot};
use crate::error::TransferOutcome;
use crate::membership::ConfState;
use crate::message::Message;
use crate::ready::ReadState;
use crate::storage::StorageError;
use crate::types::{HardState, LogId, LogIndex};

/// The work that your program does for a node, such as sending messages and writing to the disk.
/// [`RawNode::drive`](crate::RawNode::drive) calls these methods in the right order. Each call
/// begins only when all work that it depends on is finished. For example, a vote is sent only after
/// `persist` has stored it. So `drive` waits for your disk.
///
/// `S` is the node's [`Storage`](crate::Storage). The methods without a default implementation are
/// required for correctness. The other methods are optional.
///
/// If a method returns an error, the node stops, because it no longer knows what is durable or
/// applied. Start a new node from the same storage. Wrap your own errors in
/// [`StorageError::other`].
pub trait Duties<S> {
    /// Sends these messages to their receivers, in this order. Must not block. Take the messages
    /// out of the vector: the node drops all messages that remain in it.
    ///
    /// If a peer is slow or unreachable, drop its messages. After `drive` has returned, report the
    /// lost messages with [`RawNode::report_unreachable`](crate::RawNode::report_unreachable).
    ///
    /// Some messages contain a snapshot. For each of them, call
    /// [`RawNode::report_snapshot`](crate::RawNode::report_snapshot) when you know whether the
    /// snapshot has arrived. Also call this method for snapshots that you have dropped. The leader
    /// sends no entries to the peer until this call, or until the peer acknowledges the snapshot.
    /// If the call is missing for long, the observer receives an
    /// [`Event::SnapshotNotReported`](crate::Event).
    fn send(&mut self, messages: &mut Vec<Message>);

    /// Stores all parts of `write` in the log, as one atomic write. After a crash, the log must
    /// contain either the whole write or nothing of it. If [`must_sync`](LogWrite::must_sync) is
    /// set, returns only when this write and all earlier ones are durable.
    ///
    /// # Errors
    ///
    /// Returns an error if the write could not be stored. The node then stops.
    fn persist(&mut self, storage: &mut S, write: LogWrite<'_>) -> Result<(), StorageError>;

    /// Replaces the content of the state machine with this snapshot. The snapshot is already
    /// durable in the log, because `persist` has stored it there. Store [`Snapshot::applied`]
    /// together with the state.
    ///
    /// If the node stops before the snapshot is restored, `drive` calls this method again after the
    /// restart. `drive` knows from [`Config::applied`](crate::Config::applied) that the state
    /// machine is older than the snapshot.
    ///
    /// # Errors
    ///
    /// Returns an error if the snapshot could not be restored. The node then stops.
    fn restore(&mut self, storage: &mut S, snapshot: &Snapshot) -> Result<(), StorageError>;

    /// Applies committed entries to the state machine. Pass them to
    /// [`Applied::advance_all`](crate::Applied::advance_all) first, and store that value together
    /// with the state.
    ///
    /// If these entries change the membership, `membership` contains the new one, for example for
    /// the connections of your transport.
    ///
    /// # Errors
    ///
    /// Returns an error if the entries could not be applied. The node then stops.
    fn apply(
        &mut self,
        storage: &mut S,
        committed: &Committed<'_>,
        membership: Option<&ConfState>,
    ) -> Result<(), StorageError>;

    /// Receives the result of a read that was requested by
    /// [`RawNode::read_index`](crate::RawNode::read_index) or
    /// [`RawNode::lease_read`](crate::RawNode::lease_read).
    ///
    /// If the outcome is an index, the state machine has already applied the entry at this index:
    /// read from the state machine now. If the outcome is an error, you can request the read again.
    fn answer_read(&mut self, read: ReadState);

    /// Creates a snapshot of the state machine for a peer that needs one.
    ///
    /// `snapshot` already contains the membership, and the position of the last applied entry. Add
    /// the current data of the state machine, and make the result available through
    /// [`Storage::snapshot`](crate::Storage::snapshot). The data must contain exactly the entries
    /// up to this position.
    ///
    /// You can create the snapshot in the background, from a consistent view of the state. Until
    /// the snapshot is available, the node calls this method again after each heartbeat that the
    /// peer answers. Ignore these calls while you are creating the snapshot.
    fn create_snapshot(&mut self, storage: &mut S, snapshot: Snapshot);

    /// Receives the result of a leader transfer that was requested by
    /// [`RawNode::transfer_leader`](crate::RawNode::transfer_leader). The default implementation
    /// ignores the result.
    fn end_transfer(&mut self, outcome: TransferOutcome) {
        let _ = outcome;
    }

    /// Receives the index of the first log entry that this node or a peer still needs. `drive`
    /// calls this method each time after entries were applied. The default implementation does
    /// nothing. See [`RawNode::needed_log_start`](crate::RawNode::needed_log_start).
    ///
    /// You can use this call to remove old entries from the log:
    ///
    /// * Remove only entries that a durable snapshot covers.
    /// * Usually, remove only entries before `first_needed`. If the log exceeds your own size
    ///   limit, you can also remove later entries. Peers that still need them then receive a
    ///   snapshot.
    /// * Never remove entries after the commit index in the durable hard state, because the node
    ///   cannot start without them.
    fn keep_log_from(&mut self, storage: &mut S, first_needed: LogIndex) {
        let _ = (storage, first_needed);
    }
}

/// The data for one atomic write to the log. After a crash, the log must contain either all of this
/// data or none of it: see [`Duties::persist`].
#[derive(Debug)]
pub struct LogWrite<'a> {
    /// A snapshot that replaces the whole log.
    pub snapshot: Option<&'a Snapshot>,
    /// Consecutive entries to append, divided into runs. Before you append them, remove all old log
    /// entries whose index is at least the index of the first new entry. You can move the runs out
    /// of the slice, so that your log can keep them without a copy.
    pub entries: &'a mut [Entries],
    /// The hard state, or `None` if it need not be stored. The old hard state must remain durable
    /// until the new one is durable. Otherwise a crash could erase the node's vote, and the node
    /// could vote a second time in the same term.
    pub hard_state: Option<HardState>,
    /// Whether the write must be durable when [`Duties::persist`] returns. If `false`, the write
    /// contains only a new commit index, and a crash is allowed to undo the whole write, unless a
    /// later write is durable.
    pub must_sync: bool,
}

/// Committed entries that must be applied in order: see [`Duties::apply`].
#[derive(Clone, Debug)]
pub struct Committed<'a> {
    pub(crate) runs: &'a [Entries],
    pub(crate) last: LogId,
}

/// One command for the state machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Command<'a> {
    /// The term and index of the entry that contains the command.
    pub id: LogId,
    /// The data that was passed to [`RawNode::propose`](crate::RawNode::propose).
    pub data: &'a Bytes,
    /// The context that was passed to [`RawNode::propose`](crate::RawNode::propose).
    pub context: &'a Bytes,
}

impl<'a> Committed<'a> {
    /// Creates a batch of these entries, for tests of your own [`Duties::apply`].
    #[must_use]
    #[inline]
    pub fn new(runs: &'a [Entries]) -> Self {
        let last = runs.iter().rev().find_map(Entries::last_id);
        Self {
            runs,
            last: last.unwrap_or(LogId::ZERO),
        }
    }

    /// Returns the commands for the state machine, in order. Skips entries that contain no command:
    /// membership changes, and the empty entry that each new leader appends.
    pub fn commands(&self) -> impl Iterator<Item = Command<'a>> + use<'a> {
        self.entries().filter_map(|entry| match &entry.payload {
            Payload::Data(data) if !data.is_empty() => Some(Command {
                id: entry.id,
                data,
                context: &entry.context,
            }),
            Payload::Data(_) | Payload::Change(_) => None,
        })
    }

    /// Returns all entries, in order.
    pub fn entries(&self) -> impl Iterator<Item = &'a Entry> + use<'a> {
        self.runs.iter().flatten()
    }

    /// Returns the log id of the last entry.
    #[must_use]
    pub const fn last_id(&self) -> LogId {
        self.last
    }
}
