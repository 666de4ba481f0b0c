//! The latest entries of the log, which are still in memory.
//!
//! Owns these entries in runs, which are immutable sequences that can be shared without a copy. New
//! proposals are collected after the last run, until they are combined into a run too. Does not
//! know which entries are committed or persisted, or when an entry can be removed from memory.

use alloc::sync::Arc;
use alloc::vec::Vec;

use crate::buffer::{empty, push_made};
use crate::entry::{Entries, Entry};
use crate::runs::Runs;
use crate::types::{LogIndex, Term};

/// The end of the log that is in memory: all entries from the index [`first`](Self::first) on.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Tail {
    runs: Runs,
    /// The entries that were proposed since the last call of [`seal`](Self::seal). They follow the
    /// last run.
    open: Vec<Entry>,
}

impl Tail {
    pub(super) const fn starting_at(first: LogIndex) -> Self {
        Self {
            runs: Runs::starting_at(first),
            open: Vec::new(),
        }
    }

    /// Returns the index of the first entry in memory. If there is none, returns the index of the
    /// next new entry.
    pub(super) const fn first(&self) -> LogIndex {
        self.runs.first()
    }

    /// Appends a proposed entry. Its `index` must directly follow the last index of the log. The
    /// next call of [`seal`](Self::seal) combines all entries that were added in this way into one
    /// run.
    pub(super) fn push(&mut self, index: LogIndex, entry: impl FnOnce() -> Entry) {
        let next = self.runs.next() + self.open.len() as u64;
        assert!(index == next, "a proposed entry must have the next index");
        push_made(&mut self.open, entry);
    }

    /// Appends a run of entries from the leader. `first` is the index of its first entry.
    #[inline]
    pub(super) fn push_run(&mut self, first: LogIndex, entries: Entries) {
        self.seal();
        self.runs.push_run(first, entries);
    }

    /// Combines all entries that were proposed since the last call into one run.
    #[inline]
    pub(super) fn seal(&mut self) {
        if !self.open.is_empty() {
            self.seal_open();
        }
    }

    fn seal_open(&mut self) {
        // Usually there is only one entry. It is faster to move a single entry than to drain the
        // vector.
        let only = match self.open.len() {
            1 => self.open.pop(),
            _ => None,
        };
        let batch = match only {
            Some(entry) => Arc::new([entry]) as Arc<[Entry]>,
            None => self.open.drain(..).collect(),
        };
        let first = self.runs.next();
        self.runs.push_run(first, Entries::of_batch(batch));
        empty(&mut self.open);
    }

    /// Returns all entries in memory as runs. The caller must have called [`seal`](Self::seal)
    /// after the last proposal.
    #[inline]
    pub(super) fn sealed(&self) -> &Runs {
        assert!(
            self.open.is_empty(),
            "proposed entries must be sealed before reads"
        );
        &self.runs
    }

    /// Combines the latest proposals into a run, and returns all runs, so that the caller can
    /// change them.
    #[inline]
    pub(super) fn sealed_mut(&mut self) -> &mut Runs {
        self.seal();
        &mut self.runs
    }

    /// Returns the size of the runs in bytes.
    pub(super) const fn bytes(&self) -> u64 {
        self.runs.bytes()
    }

    /// Drops the runs that end at or before `index`.
    pub(super) fn release_through(&mut self, index: LogIndex) {
        self.runs.release_through(index);
    }

    /// Frees unused buffer memory.
    pub(super) fn give_back_buffers(&mut self) {
        self.runs.give_back_buffers();
        self.open.shrink_to_fit();
    }

    /// Returns all entries in memory, including the latest proposals.
    pub(super) fn iter(&self) -> impl Iterator<Item = &Entry> {
        self.runs.iter().chain(&self.open)
    }

    /// Returns the term of the entry at `index`, or `None` if this entry is not in memory.
    pub(super) fn term(&self, index: LogIndex) -> Option<Term> {
        if index < self.runs.next() {
            return self.runs.term(index);
        }
        let position = usize::try_from(index.since(self.runs.next())).ok()?;
        self.open.get(position).map(|entry| entry.id.term)
    }
}
