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

use std::{iter, mem};

use almadia::LogIndex;
use bytes::Bytes;

use crate::group::{RunningGroup, WriteQueue};
use crate::machine::{RequestId, request_id};
use crate::placement::transactional::Keys;

/// How far the writes have come that have the latch.
#[derive(Clone, Copy, PartialEq)]
enum WriteProgress {
    Appending,
    Applying(LogIndex),
    Done,
}

pub(super) struct PlainWrites {
    progress: WriteProgress,
    /// The writes that wait for the entries of earlier transactions.
    waiting: WriteQueue,
    /// The transactions that have arrived after the first of these writes. They have not asked for
    /// their latches yet.
    pub(super) later: Vec<(RequestId, Keys)>,
}

impl PlainWrites {
    /// Before the first transaction, any number of writes can be on their way.
    pub(super) fn new() -> Self {
        Self {
            progress: WriteProgress::Appending,
            waiting: WriteQueue::default(),
            later: Vec::new(),
        }
    }

    pub(super) fn are_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Lets a write wait.
    pub(super) fn add(&mut self, write: Bytes) {
        if let Some(id) = request_id(&write) {
            self.waiting.push(id, write);
        }
    }

    /// Gives the waiting writes the latch, and passes them to the group. Returns the transactions
    /// whose turn is next.
    pub(super) fn take_turn(&mut self, group: &mut RunningGroup) -> Vec<(RequestId, Keys)> {
        let mut turn = mem::replace(self, Self::new());
        group.forward(iter::from_fn(|| turn.waiting.pop()).collect());
        turn.later
    }

    /// Returns whether a write that has the latch may not be applied yet. The group can drop a write
    /// as a duplicate, so this follows its queue and its log, and not the ids.
    pub(super) fn have_latch(&mut self, group: &RunningGroup) -> bool {
        planted!(PlainWriteUnlatched => return false);
        if self.progress == WriteProgress::Appending && !group.has_forwarded_writes() {
            self.progress = WriteProgress::Applying(group.last_entry().index);
        }
        if matches!(self.progress, WriteProgress::Applying(last) if last <= group.applied) {
            self.progress = WriteProgress::Done;
        }
        self.progress != WriteProgress::Done
    }
}
