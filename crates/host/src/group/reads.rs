//! The unfinished linearizable reads of one group on one host.
//!
//! All new reads share one request to the leader. The leader answers with a log index. The reads
//! then wait until the state machine has applied the entry at this index.
//!
//! This code accesses neither the Raft node nor the callers.

use std::collections::BTreeMap;

use almadia::LogIndex;

use crate::small::LazyBox;

/// Reads that cannot be answered yet.
#[derive(Debug, Default)]
pub(crate) struct Reads {
    next_read: u64,
    next_request: u64,
    /// Reads that are not part of a request to the leader yet.
    new: LazyBox<Vec<u64>>,
    /// Whether at least one of the new reads needs the confirmation of a majority, even if the
    /// leader has a lease.
    needs_majority: bool,
    /// Reads that wait for the answer of the leader, by the number of their request.
    requested: LazyBox<BTreeMap<u64, Vec<u64>>>,
    /// Reads that wait until an entry is applied, by the index of this entry.
    waiting: LazyBox<BTreeMap<LogIndex, Vec<u64>>>,
}

impl Reads {
    /// Adds a read. Returns its number.
    pub(crate) fn add(&mut self) -> u64 {
        self.next_read += 1;
        planted!(LateRead => if let Some(mut under_way) = self.requested.last_entry() {
            under_way.get_mut().push(self.next_read);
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
            (self.new, self.requested, self.waiting) = Default::default();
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
        self.requested
            .reduce(|all| all.retain(|_, reads| retain(reads)));
        self.waiting
            .reduce(|all| all.retain(|_, reads| retain(reads)));
    }

    /// Sends one request for all new reads, if there are any.
    ///
    /// The function `send` receives the number of the request, and whether a majority has to
    /// confirm it. `send` returns whether the request was sent. If it was not sent, the reads wait
    /// for the next call.
    pub(crate) fn request(&mut self, send: impl FnOnce(u64, bool) -> bool) {
        if !self.new.is_empty() && send(self.next_request, self.needs_majority) {
            self.needs_majority = false;
            let reads = std::mem::take(&mut *self.new);
            self.requested.insert(self.next_request, reads);
            self.next_request += 1;
        }
    }

    /// Processes the answer to a request.
    ///
    /// `index` is the entry that must be applied before the reads are answered. If it is `None`,
    /// the request has failed, and the next request contains its reads again.
    pub(crate) fn answered(&mut self, request: u64, index: Option<LogIndex>) {
        let mut reads = self.requested.remove(&request).unwrap_or_default();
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
