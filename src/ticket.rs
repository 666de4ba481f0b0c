//! Writes that run in the background, and the tickets that report them.
//!
//! Owns [`PendingWrite`] and [`Ticket`]. `raft/tickets.rs` creates and redeems them.

use alloc::boxed::Box;
use alloc::vec::Vec;

use crate::duties::LogWrite;
use crate::entry::{Entries, Snapshot};
use crate::ready::Origin;
use crate::types::HardState;

/// The data of one atomic write to the log, which ends with an fsync. You can send it to another
/// thread. See [`RawNode::take_write`](crate::RawNode::take_write).
///
/// The writes of a node must reach the disk in their order.
#[derive(Debug)]
#[must_use = "store the write, and return its ticket; otherwise the node waits forever"]
pub struct PendingWrite {
    /// Entries to append, as runs of consecutive entries. They replace the existing entries from
    /// the first new index on.
    pub entries: Vec<Entries>,
    /// The hard state, or `None` if it has not changed.
    pub hard_state: Option<HardState>,
    /// Pass this to [`RawNode::written`](crate::RawNode::written) when the write is durable.
    pub ticket: Ticket,
}

impl PendingWrite {
    /// Returns the snapshot that replaces the whole log, before the entries are appended.
    #[must_use]
    pub fn snapshot(&self) -> Option<&Snapshot> {
        self.ticket.snapshot()
    }

    /// Returns the data in the form of [`Duties::persist`](crate::Duties::persist), so that one
    /// function can store both.
    pub fn as_log_write(&mut self) -> LogWrite<'_> {
        LogWrite {
            snapshot: self.ticket.snapshot.as_deref(),
            entries: &mut self.entries,
            hard_state: self.hard_state,
            must_sync: true,
        }
    }
}

/// The report that one [`PendingWrite`] is durable. It is valid only for the node that has made it,
/// and not after a restart of that node.
#[derive(Debug)]
#[must_use = "return the ticket with `RawNode::written`; otherwise the node waits forever"]
pub struct Ticket {
    pub(crate) origin: Origin,
    /// The number of the `Ready`.
    pub(crate) number: u64,
    pub(crate) snapshot: Option<Box<Snapshot>>,
}

impl Ticket {
    /// Returns the snapshot that is restored after this write.
    #[must_use]
    pub fn snapshot(&self) -> Option<&Snapshot> {
        self.snapshot.as_deref()
    }
}
