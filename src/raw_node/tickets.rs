//! The calls for writes in the background.
//!
//! Owns only the calls. The rules are in `raft/tickets.rs`.

use alloc::boxed::Box;
use alloc::vec::Vec;

use super::RawNode;
use crate::entry::Snapshot;
use crate::error::AcknowledgeError;
use crate::message::Message;
use crate::ready::Ready;
use crate::storage::Storage;
use crate::ticket::{PendingWrite, Ticket};
use crate::types::HardState;

impl<S: Storage> RawNode<S> {
    /// Removes the write from the latest `Ready`, with all that has to wait for the disk. You can do
    /// all its remaining work at once. [`Ready`] shows such a loop.
    ///
    /// Call this for each `Ready`, before you send its messages. It returns `None` if nothing needs an
    /// fsync. A new commit index then becomes a part of the next write.
    ///
    /// Do not call [`advance`](Self::advance) or [`persisted`](Self::persisted) for this `Ready`.
    ///
    /// # Errors
    ///
    /// Returns an error if the `Ready` is not the latest one of this node. It is then unchanged.
    pub fn take_write(
        &mut self,
        ready: &mut Ready,
    ) -> Result<Option<PendingWrite>, AcknowledgeError> {
        self.raft.take_write(ready)
    }

    /// Returns the hard state with the commit index that [`take_write`](Self::take_write) has kept
    /// back. To compact beyond [`needed_log_start`](Self::needed_log_start), store it together with
    /// the compaction, after all earlier writes. It covers all applied entries.
    #[must_use]
    pub fn hard_state_for_compaction(&self) -> HardState {
        self.raft.hard_state_for_compaction()
    }

    /// Reports that a [`PendingWrite`] is durable, and that the storage returns it. Return the tickets in
    /// the order of their writes.
    ///
    /// Adds the messages that have waited for the write to `messages`. If it returns a snapshot,
    /// restore this after all earlier entries, and report it with [`applied`](Self::applied).
    ///
    /// # Errors
    ///
    /// Returns an error and changes nothing if the ticket belongs to another node or to an earlier
    /// start, or if an earlier one is missing. Also returns an error if the node has stopped.
    ///
    /// A rejected ticket is used up. So after [`AcknowledgeError::TicketSkipped`], start the node
    /// again.
    pub fn written(
        &mut self,
        ticket: Ticket,
        messages: &mut Vec<Message>,
    ) -> Result<Option<Box<Snapshot>>, AcknowledgeError> {
        self.active().written(ticket, messages)
    }
}
