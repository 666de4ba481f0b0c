//! Committed entries on their way to the state machine.
//!
//! Owns which entries the embedder receives next to apply, and the limit of those that it has not
//! reported as applied.

use alloc::vec::Vec;

use super::{Fetched, Log};
use crate::entry::Entries;
use crate::storage::{Purpose, Storage, StorageError};
use crate::types::LogIndex;

impl<S: Storage> Log<S> {
    /// Returns the last index that can be applied now: the commit index, but at most `persisted`.
    /// Returns zero while a snapshot must still be persisted or restored, because all later entries
    /// depend on it.
    pub(super) fn may_apply_to(&self, persisted: LogIndex) -> LogIndex {
        if self.incoming.is_some() || self.last_applied < self.before_first.index {
            return LogIndex::ZERO;
        }
        self.commit_index.min(persisted)
    }

    /// Returns whether the embedder can receive more entries to apply. The total size of the
    /// entries that it has received, but not reported as applied, is limited to about `max_bytes`.
    pub(crate) fn has_unapplied(&self, persisted: LogIndex, max_bytes: u64) -> bool {
        let has_room = self.outstanding.is_empty()
            || self.outstanding.bytes() < max_bytes && !self.reports.advances_entries();
        has_room && !self.apply_waits && self.applying < self.may_apply_to(persisted)
    }

    /// Adds to `out` the next entries to apply, and returns their last index and total size. There
    /// must be at least one. Returns `None` if `Storage` cannot return them now. Moves entries up
    /// to `unneeded` out of the log's memory if possible. Later entries also stay in this memory,
    /// which `out` shares.
    #[inline(always)]
    pub(crate) fn take_unapplied(
        &mut self,
        may_apply: LogIndex,
        unneeded: LogIndex,
        max_bytes: u64,
        out: &mut Vec<Entries>,
    ) -> Result<Option<(LogIndex, u64)>, StorageError> {
        let last = self.may_apply_to(may_apply);
        let first = self.applying.next();
        assert!(first <= last, "there must be an entry to apply");
        let room = max_bytes.saturating_sub(self.outstanding.bytes());
        let (next, bytes) = if first >= self.tail.first() {
            let runs = self.tail.sealed_mut();
            let (next, given) = runs.give_away(first, last.min(unneeded), room, out);
            if next <= last {
                let (next, shared) = runs.read(next, last, room - given, out);
                (next, given.saturating_add(shared))
            } else {
                (next, given)
            }
        } else {
            match self.fetch_from_storage(first, last, room, Purpose::Apply)? {
                Fetched::Entries(entries) => {
                    let fetched = (first + entries.count(), entries.size_bytes());
                    out.push(entries);
                    fetched
                }
                Fetched::NotYet => {
                    self.apply_waits = true;
                    return Ok(None);
                }
                Fetched::Compacted => {
                    return Err(StorageError::Contract(
                        "entries were compacted before they were applied",
                    ));
                }
            }
        };
        self.applying = next.previous();
        Ok(Some((self.applying, bytes)))
    }

    /// Returns whether the node must ask `Storage` again for the next entries to apply.
    pub(crate) const fn waits_to_ask(&self) -> bool {
        self.apply_waits
    }

    /// Lets the node ask `Storage` again for the next entries to apply, because they may be
    /// available now.
    pub(crate) const fn ask_again(&mut self) {
        self.apply_waits = false;
    }

    pub(crate) fn applied_to(&mut self, index: LogIndex) {
        self.last_applied = self.last_applied.max(index);
    }

    /// Notes that the embedder has received entries up to `last` to apply. `bytes` is their size.
    pub(crate) fn await_applied(&mut self, last: LogIndex, bytes: u64) {
        self.outstanding.add(last, bytes);
    }

    /// Returns whether the embedder has received entries to apply, but has not reported them as
    /// applied.
    pub(crate) fn is_applying(&self) -> bool {
        !self.outstanding.is_empty()
    }

    /// Returns whether the embedder has persisted a snapshot, but has not reported it as restored.
    pub(crate) fn awaits_restored(&self) -> bool {
        self.incoming.is_none() && self.last_applied < self.before_first.index
    }

    /// Returns whether the embedder has received a batch of entries that ends before `index`, but
    /// has not reported this batch as applied.
    pub(crate) fn awaits_earlier(&self, index: LogIndex) -> bool {
        self.outstanding.oldest().is_some_and(|last| last < index)
    }

    /// Returns whether the embedder has received the entry at `index` or a later one to apply, and
    /// has not reported it.
    pub(crate) fn awaits_from(&self, index: LogIndex) -> bool {
        self.outstanding.newest() >= Some(index)
    }

    /// Notes that the entries up to `index` are applied. This makes room for more: see
    /// `has_unapplied`.
    pub(crate) fn free_outstanding(&mut self, index: LogIndex) {
        self.outstanding.free_through(index);
    }
}
