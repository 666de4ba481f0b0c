//! Confirmed reads that wait until the state machine can answer them (Thesis 6.4).
//!
//! Owns the rule that the embedder receives a read only when it has applied the index of the read,
//! and has not discarded its state. `read_index.rs` confirms reads, and `unapplied.rs` keeps them.

use alloc::vec::Vec;
use core::mem::take;

use bytes::Bytes;

use super::core::Core;
use crate::error::ReadDropped;
use crate::ready::ReadState;
use crate::storage::Storage;
use crate::types::LogIndex;

impl<S: Storage> Core<S> {
    /// Returns a test for the reads that the embedder can answer now.
    fn answerable(&self) -> impl Fn(&ReadState) -> bool + use<S> {
        let applied = Some(self.log.last_applied()).filter(|_| !self.unapplied.lacks_state());
        move |read| read.outcome.map_or(true, |index| Some(index) <= applied)
    }

    /// Reports the result of a read that was requested on this node, as soon as it is due.
    pub(super) fn end_read(&mut self, context: Bytes, outcome: Result<LogIndex, ReadDropped>) {
        let read = ReadState { context, outcome };
        if self.answerable()(&read) || !self.config.reads_wait_for_apply {
            self.next_ready().read_states.push(read);
        } else {
            self.unapplied.keep_read(read, self.max_read_ticks());
        }
    }

    /// Removes the reads that the embedder cannot answer yet, and keeps them.
    pub(super) fn withhold_early_reads(&mut self, reads: &mut Vec<ReadState>) {
        let (is_answerable, max_ticks) = (self.answerable(), self.max_read_ticks());
        reads.retain(|read| {
            let is_due = is_answerable(read);
            if !is_due {
                self.unapplied.keep_read(read.clone(), max_ticks);
            }
            is_due
        });
    }

    /// Moves the kept reads that are due to the front of the next `Ready`.
    #[cold]
    pub(super) fn release_reads(&mut self) {
        let is_answerable = self.answerable();
        let mut reads = self.unapplied.take_reads(|read, _| is_answerable(read));
        if !reads.is_empty() {
            let later = &mut self.next_ready().read_states;
            reads.append(later);
            *later = reads;
        }
    }

    /// Keeps the reads of the next `Ready` that the embedder cannot answer yet.
    pub(super) fn withhold_next_reads(&mut self) {
        let mut reads = take(&mut self.next_ready().read_states);
        self.withhold_early_reads(&mut reads);
        self.next_ready().read_states = reads;
    }

    /// Notes that the embedder has discarded its state. Takes back all work that depends on it.
    ///
    /// A snapshot that the embedder has already received is no replacement, because its restore may
    /// be what has failed.
    pub(super) fn discard_state(&mut self) {
        let index = self.log.begins_after();
        let replacement = self.log.has_waiting_snapshot().then_some(index);
        if replacement.is_none() && self.unapplied.awaits_restore() && !self.log.awaits_from(index)
        {
            // Its report can still arrive, and must not count for the next snapshot.
            self.log.await_applied(index, 0);
        }
        self.unapplied.discard_state(replacement);
        self.withhold_next_reads();
        self.next_ready().snapshot_wanted = None;
    }
}
