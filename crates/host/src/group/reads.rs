//! The unfinished linearizable reads of one group on one host.
//!
//! All new reads share one request to the leader. The leader answers with a log index. The reads
//! then wait until the state machine has applied the entry at this index.
//!
//! This code accesses neither the Raft node nor the callers.

use std::collections::BTreeMap;

use almadia::{Bytes, LogIndex, ReadError, ReadState, Replies};

use crate::small::LazyBox;

/// Reads that cannot be answered yet.
#[derive(Debug, Default)]
pub(crate) struct Reads {
    next_read: u64,
    /// Reads that are not part of a request to the leader yet.
    new: LazyBox<Vec<u64>>,
    /// Whether at least one of the new reads needs the confirmation of a majority, even if the
    /// leader has a lease.
    needs_majority: bool,
    /// Reads that wait for the answer of the leader, one list for each request.
    requested: Replies<(), Vec<u64>>,
    /// Reads that wait until an entry is applied, by the index of this entry.
    waiting: LazyBox<BTreeMap<LogIndex, Vec<u64>>>,
}

impl Reads {
    /// Adds a read. Returns its number.
    pub(crate) fn add(&mut self) -> u64 {
        self.next_read += 1;
        planted!(LateRead => if !self.requested.is_empty() {
            let mut late = Some(self.next_read);
            self.requested.retain(|()| true, |under_way| {
                under_way.extend(late.take());
                true
            });
            return self.next_read;
        });
        self.new.push(self.next_read);
        self.next_read
    }

    /// Adds a read that a majority has to confirm, even if the leader has a lease. Returns the
    /// number of the read.
    pub(super) fn add_confirmed(&mut self) -> u64 {
        self.needs_majority = true;
        self.add()
    }

    /// Returns whether there are no unfinished reads.
    pub(crate) fn is_empty(&self) -> bool {
        self.new.is_empty() && self.requested.is_empty() && self.waiting.is_empty()
    }

    pub(crate) fn shrink_to_fit(&mut self) {
        if self.is_empty() {
            (self.new, self.waiting) = Default::default();
            self.requested.shrink_to_fit();
        }
    }

    /// Drops the reads for which `has_caller` returns false, because no caller waits for them any
    /// more.
    pub(crate) fn retain(&mut self, has_caller: impl Fn(u64) -> bool) {
        let retain = |reads: &mut Vec<u64>| {
            reads.retain(|&read| has_caller(read));
            !reads.is_empty()
        };
        retain(&mut self.new);
        self.requested.retain(|()| true, retain);
        self.waiting
            .reduce(|all| all.retain(|_, reads| retain(reads)));
    }

    /// Sends one request for all new reads, if there are any.
    ///
    /// The function `send` receives the context of the request, and whether a majority has to
    /// confirm it. If it fails, the reads wait for the next call.
    pub(crate) fn request(&mut self, send: impl FnOnce(Bytes, bool) -> Result<(), ReadError>) {
        if !self.new.is_empty() {
            let reads = std::mem::take(&mut *self.new);
            match self
                .requested
                .add_read(reads, |context| send(context, self.needs_majority))
            {
                Ok(()) => self.needs_majority = false,
                Err((reads, _)) => *self.new = reads,
            }
        }
    }

    /// Processes the answer to a request. Its reads wait until its index is applied. If it has
    /// failed, the next request contains them again.
    pub(crate) fn answered(&mut self, answer: &ReadState) {
        let mut reads = self
            .requested
            .take_read(&answer.context)
            .unwrap_or_default();
        let index = answer.outcome.as_ref().ok().copied();
        planted!(EarlyRead => let index = index.map(|_| LogIndex(0)));
        match index {
            Some(index) => self.waiting.entry(index).or_default().append(&mut reads),
            None => {
                // It is no longer known which of the reads need a majority.
                self.needs_majority |= !reads.is_empty();
                self.new.append(&mut reads);
            }
        }
    }

    /// Removes and returns the reads that can be answered, because all entries up to `applied` are
    /// applied.
    pub(super) fn take_ready(&mut self, applied: LogIndex) -> Vec<u64> {
        if self.waiting.is_empty() {
            return Vec::new();
        }
        let later = self.waiting.split_off(&applied.next());
        let ready = std::mem::replace(&mut *self.waiting, later);
        ready.into_values().flatten().collect()
    }
}
