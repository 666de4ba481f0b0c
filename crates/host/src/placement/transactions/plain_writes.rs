//! The latch that all plain writes of a group share, and that excludes its transactions.
//!
//! The keys of a plain write are unknown. So plain writes and transactions take turns, in the order
//! of their arrival:
//!
//! ```text
//! transactions are logged --> waiting writes are logged --> all are applied --> later transactions
//! ```
//!
//! The writes need not wait for a commit, because the log keeps them behind the transactions.
//! A group without an open transaction has no such latch, and appends its writes at once.

use std::mem;

use almadia::LogIndex;
use bytes::Bytes;

use crate::group::RunningGroup;
use crate::machine::RequestId;
use crate::placement::transactional::Keys;
use crate::tuning::MAX_FORWARDED_BYTES;

/// How far the writes have come that have the latch.
#[derive(Clone, Copy, PartialEq)]
enum Progress {
    Appending,
    Applying(LogIndex),
    Done,
}

pub(super) struct PlainWrites {
    progress: Progress,
    /// The writes that wait for the entries of earlier transactions.
    waiting: Vec<Bytes>,
    waiting_bytes: usize,
    /// The transactions that have arrived after the first of these writes. They have not asked for
    /// their latches yet.
    pub(super) later: Vec<(RequestId, Keys)>,
}

impl PlainWrites {
    /// Before the first transaction, any number of writes can be on their way.
    pub(super) const fn new() -> Self {
        Self {
            progress: Progress::Appending,
            waiting: Vec::new(),
            waiting_bytes: 0,
            later: Vec::new(),
        }
    }

    pub(super) fn are_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Lets a write wait. Like the queue of the group, this drops it if too many wait, and its host
    /// then sends it again.
    pub(super) fn add(&mut self, write: Bytes) {
        if self.waiting_bytes < MAX_FORWARDED_BYTES {
            self.waiting_bytes += write.len();
            self.waiting.push(write);
        }
    }

    /// Gives the waiting writes the latch, and passes them to the group. Returns the transactions
    /// whose turn is next.
    pub(super) fn take_turn(&mut self, group: &mut RunningGroup) -> Vec<(RequestId, Keys)> {
        let turn = mem::replace(self, Self::new());
        group.forward(turn.waiting);
        turn.later
    }

    /// Returns whether a write that has the latch may not be applied yet. The group can drop a write
    /// as a duplicate, so this follows its queue and its log, and not the ids.
    pub(super) fn have_latch(&mut self, group: &RunningGroup) -> bool {
        planted!(PlainWriteUnlatched => return false);
        if self.progress == Progress::Appending && !group.has_forwarded_writes() {
            self.progress = Progress::Applying(group.last_entry().index);
        }
        if matches!(self.progress, Progress::Applying(last) if last <= group.applied) {
            self.progress = Progress::Done;
        }
        self.progress != Progress::Done
    }
}
