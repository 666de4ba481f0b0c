//! Reads entries of the log: from memory if they are there, otherwise from `Storage`.
//!
//! Owns the calls of `Storage::entries`, and checks the entries that it returns. Does not know
//! which entries are committed, or for what the caller needs them.

use alloc::vec::Vec;

use super::Log;
use crate::entry::{Entries, Entry, Snapshot};
use crate::storage::{EntriesRequest, Purpose, Storage, StorageError};
use crate::types::{LogId, LogIndex, Term};

/// The number of bytes that a search reads at once.
pub(crate) const SCAN_STRIDE_BYTES: u64 = 1 << 20;

/// The error for a data node whose storage returns an entry without its payload. Only a witness,
/// which stores no data, may have such entries.
const PAYLOAD_MISSING: StorageError =
    StorageError::Contract("the log of a data node contains an entry without its payload");

/// The result of an attempt to read entries.
#[derive(Debug)]
pub(crate) enum Fetched {
    /// The entries. There is at least one.
    Entries(Entries),
    /// The first entry was compacted.
    Compacted,
    /// `Storage` cannot return the entries now. The node has to request them again later.
    NotYet,
}

impl<S: Storage> Log<S> {
    /// Returns a copy that reads from another storage, and returns no entries to apply.
    pub(crate) fn for_preview<U>(&self, storage: U) -> Log<U> {
        Log {
            storage,
            tail: self.tail.clone(),
            before_first: self.before_first,
            last: self.last,
            incoming: self.incoming.clone(),
            commit_index: self.commit_index,
            handed_out: self.handed_out,
            applying: self.applying,
            outstanding: self.outstanding.clone(),
            last_applied: self.last_applied,
            apply_waits: true,
            reports: self.reports,
            is_of_witness: self.is_of_witness,
        }
    }

    /// Returns the entries at the end of the log that are in memory.
    pub(crate) fn in_memory(&self) -> impl Iterator<Item = &Entry> {
        self.tail.iter()
    }

    /// Returns the snapshot that the embedder has not received yet, if there is one.
    pub(crate) fn next_snapshot(&self) -> Option<&Snapshot> {
        self.incoming.as_ref()?.waiting()
    }

    /// Returns whether the next entry to apply is committed, and only in `Storage`.
    #[inline]
    pub(crate) fn applies_from_storage(&self) -> bool {
        self.applying.next() < self.tail.first() && self.applying < self.may_apply_to(LogIndex::MAX)
    }

    /// Notes that the embedder has read the committed entries up to `index` itself. Returns the
    /// last of them, if the embedder had not received it.
    pub(crate) fn skip_committed(&mut self, index: LogIndex) -> Option<LogIndex> {
        let index = self.may_apply_to(index);
        (index > self.applying).then(|| {
            self.applying = index;
            index
        })
    }

    /// Reads the entries after `prev_log`, to send them to a peer. The result is limited to
    /// `max_bytes`, but contains at least one entry.
    pub(crate) fn fetch(
        &mut self,
        prev_log: LogId,
        max_bytes: u64,
        purpose: Purpose,
    ) -> Result<Fetched, StorageError> {
        self.tail.seal();
        let fetched = self.fetch_sealed(prev_log.index.next(), max_bytes, purpose)?;
        let falls = matches!(&fetched, Fetched::Entries(entries)
            if entries.first_id().is_some_and(|first| first.term < prev_log.term));
        if falls {
            return Err(StorageError::Contract("the terms of the log fall"));
        }
        Ok(fetched)
    }

    /// Reads entries from `first` on, so that the node can examine them, for example to find a
    /// membership change. The caller must have called [`seal`](Self::seal) after the last proposal.
    pub(super) fn scan(&self, first: LogIndex) -> Result<Fetched, StorageError> {
        self.fetch_sealed(first, SCAN_STRIDE_BYTES, Purpose::Scan)
    }

    /// Returns whether the next entry to apply is in memory, and has this term.
    #[cold]
    #[inline(never)]
    pub(crate) fn applies_next_from(&self, term: Term) -> bool {
        self.tail.term(self.applying.next()) == Some(term)
    }

    fn fetch_sealed(
        &self,
        first: LogIndex,
        max_bytes: u64,
        purpose: Purpose,
    ) -> Result<Fetched, StorageError> {
        if first <= self.before_first.index {
            return Ok(Fetched::Compacted);
        }
        if first >= self.tail.first() {
            return Ok(Fetched::Entries(
                self.tail.sealed().read_one_run(first, max_bytes),
            ));
        }
        self.fetch_stored(first, max_bytes, purpose)
    }

    /// Reads entries that are not in memory from `Storage`. If they reach the first entry in
    /// memory, also adds entries from memory.
    fn fetch_stored(
        &self,
        first: LogIndex,
        max_bytes: u64,
        purpose: Purpose,
    ) -> Result<Fetched, StorageError> {
        let before_tail = self.tail.first().previous();
        match self.fetch_from_storage(first, before_tail, max_bytes, purpose)? {
            // The answer reaches the last entry before the tail, so the tail continues it.
            Fetched::Entries(stored)
                if stored.last_id().map(|id| id.index) == Some(before_tail) =>
            {
                let room = max_bytes.saturating_sub(stored.size_bytes());
                let mut chunks = Vec::from([stored]);
                self.tail
                    .sealed()
                    .read(self.tail.first(), self.last.index, room, &mut chunks);
                Ok(Fetched::Entries(Entries::joined(&chunks)))
            }
            fetched @ (Fetched::Entries(_) | Fetched::Compacted | Fetched::NotYet) => Ok(fetched),
        }
    }

    pub(super) fn fetch_from_storage(
        &self,
        first: LogIndex,
        last: LogIndex,
        max_bytes: u64,
        purpose: Purpose,
    ) -> Result<Fetched, StorageError> {
        // `Storage` may not contain the entries of the tail yet, or may contain older entries at
        // the same indexes.
        let last = last.min(self.tail.first().previous());
        let request = EntriesRequest::new(first, last, max_bytes, purpose);
        let entries = match self.storage.entries(&request) {
            Ok(entries) => entries,
            Err(StorageError::Compacted) => return Ok(Fetched::Compacted),
            Err(StorageError::TemporarilyUnavailable) => return Ok(Fetched::NotYet),
            Err(StorageError::Unavailable) => {
                return Err(StorageError::Contract(
                    "entries inside the log are not there",
                ));
            }
            Err(error) => return Err(error),
        };
        let before = LogId {
            term: entries.first_id().map_or(Term::ZERO, |id| id.term),
            index: first.previous(),
        };
        let fits = |id: LogId| id.index <= last && id.term <= self.last.term;
        let is_in_place = entries.last_id().is_some_and(fits);
        if !is_in_place || !entries.follow_in_full(before) {
            if !is_in_place || !entries.follow(before) {
                return Err(StorageError::Contract(
                    "entries() did not return the entries asked for",
                ));
            }
            if !self.is_of_witness {
                return Err(PAYLOAD_MISSING);
            }
        }
        Ok(Fetched::Entries(entries.prefix_within(max_bytes)))
    }
}
