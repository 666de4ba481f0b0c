//! The log of a node, with the fields and methods of raft 0.7.

use std::fmt;
use std::ops::Range;

use almadia::LogIndex;

use crate::convert;
use crate::disk::Place;
use crate::eraftpb::{Entry, Snapshot};
use crate::errors::{Error, Result, StorageError};
use crate::storage::{GetEntriesContext, Storage};
use crate::util::limit_size;

/// The log of a node.
pub struct RaftLog<T: Storage> {
    /// The storage of the application. You can use this field like a value of type `T`.
    pub store: Place<T>,
    /// The index of the last entry that is known to be committed.
    ///
    /// If you raise it on a leader, the leader commits its durable entries up to this index, and
    /// logs a warning. Unless a majority has them, another leader can commit other entries. So use
    /// this only if the other voters are lost forever.
    pub committed: u64,
    /// The index of the last entry that the application has reported as applied. Raising it counts
    /// as such a report.
    pub applied: u64,
    /// The value of `applied` without such changes.
    pub(crate) reported: u64,
    /// The index of the last entry that the application has reported as durable.
    pub persisted: u64,
    /// The number of committed entries after `persisted` that a leader returns to apply. You can
    /// change this field. It becomes 0 whenever the node becomes a follower.
    ///
    /// After a crash, the log can lack such entries. Start the node with their index in
    /// [`Config::applied`](crate::Config::applied).
    #[cfg(feature = "master")]
    pub max_apply_unpersisted_log_limit: u64,
    /// The underlying `almadia` node, which contains all other state. It has the storage only
    /// during a call.
    pub(crate) node: almadia::RawNode<Place<T>>,
    /// The number of accepted entries that the `almadia` node has not appended to its log yet. It
    /// appends them when it is the leader. [`last_index`](Self::last_index) already counts them.
    pub(crate) queued: u64,
    pub(crate) queued_term: u64,
    /// The last snapshot in the output of the `almadia` node, until the application has stored it.
    pub(crate) taken_snapshot: Option<Box<almadia::Snapshot>>,
}

impl<T: Storage> fmt::Display for RaftLog<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            committed,
            persisted,
            applied,
            ..
        } = self;
        let last = self.last_index();
        write!(
            f,
            "committed={committed}, persisted={persisted}, applied={applied}, last_index={last}"
        )
    }
}

impl<T: Storage> RaftLog<T> {
    pub(crate) fn new(mut node: almadia::RawNode<Place<T>>) -> Self {
        let mut store = Place::<T>::empty();
        store.swap(node.storage_mut());
        Self {
            store,
            committed: node.commit_index().0,
            applied: node.last_applied().0,
            reported: 0,
            persisted: node.persisted_index().0,
            #[cfg(feature = "master")]
            max_apply_unpersisted_log_limit: 0,
            node,
            queued: 0,
            queued_term: 0,
            taken_snapshot: None,
        }
    }

    /// Returns the storage.
    #[must_use]
    pub fn store(&self) -> &T {
        &self.store
    }

    /// Returns the storage, to change it.
    pub fn mut_store(&mut self) -> &mut T {
        &mut self.store
    }

    /// Returns the index of the last entry, even if the application has not stored this entry yet.
    #[must_use]
    pub fn last_index(&self) -> u64 {
        self.node.last_log().index.0 + self.queued
    }

    /// Returns the term of the last entry.
    #[must_use]
    pub fn last_term(&self) -> u64 {
        match self.queued {
            0 => self.node.last_log().term.0,
            _ => self.queued_term,
        }
    }

    /// Returns the index of the first entry that is still in the log. A received snapshot replaces
    /// the earlier entries at once, even if the application has not stored it yet.
    ///
    /// # Panics
    ///
    /// If the storage fails.
    #[must_use]
    pub fn first_index(&self) -> u64 {
        self.after_snapshot()
            .unwrap_or_else(|| self.first_stored_index())
    }

    /// Like [`first_index`](Self::first_index), but ignores a snapshot that is not stored yet.
    pub(crate) fn first_stored_index(&self) -> u64 {
        let first = self.store.first_index();
        first.unwrap_or_else(|error| panic!("the storage has failed: {error}"))
    }

    fn try_first_index(&self) -> Result<u64> {
        self.after_snapshot()
            .map_or_else(|| self.store.first_index(), Ok)
    }

    fn after_snapshot(&self) -> Option<u64> {
        Some(self.unstored_snapshot()?.last_included.index.0 + 1)
    }

    /// Returns the received snapshot that the application has not stored yet, if there is one.
    pub(crate) fn unstored_snapshot(&self) -> Option<&almadia::Snapshot> {
        self.node.next_snapshot().or(self.taken_snapshot.as_deref())
    }

    /// Returns the index of the last entry that the application has reported as applied.
    #[must_use]
    pub const fn applied(&self) -> u64 {
        self.applied
    }

    /// Returns the term of the entry at `idx`, or 0 if the log does not contain this entry.
    ///
    /// # Errors
    ///
    /// If the storage fails.
    pub fn term(&self, idx: u64) -> Result<u64> {
        let last = self.node.last_log().index.0;
        if idx > last {
            let is_queued = idx <= last + self.queued;
            return Ok(if is_queued { self.last_term() } else { 0 });
        }
        if idx + 1 < self.try_first_index()? {
            return Ok(0);
        }
        match self.node.term(LogIndex(idx)) {
            Ok(term) => Ok(term.map_or(0, |term| term.0)),
            // The term is not in memory, and the node cannot ask the storage now.
            Err(_) => match self.store.term(idx) {
                Err(Error::Store(StorageError::Compacted)) => Ok(0),
                term => term,
            },
        }
    }

    /// Returns whether the entry at `idx` has this term.
    #[must_use]
    pub fn match_term(&self, idx: u64, term: u64) -> bool {
        self.term(idx).is_ok_and(|it| it == term)
    }

    /// Returns whether a log that ends with this entry is at least as up-to-date as this log.
    #[must_use]
    pub fn is_up_to_date(&self, last_index: u64, term: u64) -> bool {
        (term, last_index) >= (self.last_term(), self.last_index())
    }

    /// Returns the commit index, and the term of this entry. The term is 0 if the storage does not
    /// know it.
    #[must_use]
    pub fn commit_info(&self) -> (u64, u64) {
        (self.committed, self.term(self.committed).unwrap_or(0))
    }

    /// Returns the entries from `idx` on, even if the application has not stored them yet. If they
    /// are larger than `max_size` bytes in total, returns only the first ones that fit, but at
    /// least one entry.
    ///
    /// # Errors
    ///
    /// Returns the errors of [`Storage::entries`].
    pub fn entries(
        &self,
        idx: u64,
        max_size: impl Into<Option<u64>>,
        context: GetEntriesContext,
    ) -> Result<Vec<Entry>> {
        self.slice(idx, self.node.last_log().index.0 + 1, max_size, context)
    }

    /// Like [`entries`](Self::entries), but only from `low` up to but not including `high`.
    ///
    /// # Errors
    ///
    /// Returns the errors of [`Storage::entries`].
    pub fn slice(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        context: GetEntriesContext,
    ) -> Result<Vec<Entry>> {
        if low < self.try_first_index()? {
            return Err(StorageError::Compacted.into());
        }
        let (max_size, mut recent) = (max_size.into(), self.node.entries_in_memory().peekable());
        let first_recent = recent
            .peek()
            .map_or(self.node.last_log().index.0 + 1, |it| it.id.index.0);
        let stored = high.min(first_recent).saturating_sub(low);
        if stored > 0 && low + stored > self.store.last_index()? + 1 {
            // A snapshot that is not stored yet has replaced these entries.
            return Err(StorageError::Compacted.into());
        }
        let mut entries = match stored {
            0 => Vec::new(),
            _ => self.store.entries(low, low + stored, max_size, context)?,
        };
        if entries.len() as u64 == stored {
            entries.extend(
                recent
                    .filter(|it| (low..high).contains(&it.id.index.0))
                    .map(convert::entry),
            );
        }
        limit_size(&mut entries, max_size);
        Ok(entries)
    }

    /// Returns whether there are committed and stored entries after [`applied`](Self::applied).
    #[must_use]
    pub fn has_next_entries(&self) -> bool {
        self.has_next_entries_since(self.applied)
    }

    /// Like [`has_next_entries`](Self::has_next_entries), for the entries after `since_idx`.
    #[must_use]
    pub fn has_next_entries_since(&self, since_idx: u64) -> bool {
        !self.to_apply(since_idx).is_empty()
    }

    /// Returns the committed and stored entries after [`applied`](Self::applied), if there are any.
    /// `max_size` limits them as in [`entries`](Self::entries).
    #[must_use]
    pub fn next_entries(&self, max_size: Option<u64>) -> Option<Vec<Entry>> {
        self.next_entries_since(self.applied, max_size)
    }

    /// Like [`next_entries`](Self::next_entries), for the entries after `since_idx`.
    ///
    /// # Panics
    ///
    /// If the storage fails.
    #[must_use]
    pub fn next_entries_since(&self, since_idx: u64, max_size: Option<u64>) -> Option<Vec<Entry>> {
        let range = Some(self.to_apply(since_idx)).filter(|it| !it.is_empty())?;
        match self.slice(
            range.start,
            range.end,
            max_size,
            GetEntriesContext::empty(false),
        ) {
            // A snapshot that is not stored yet has replaced them.
            Err(Error::Store(StorageError::Compacted)) => None,
            entries => {
                Some(entries.unwrap_or_else(|error| panic!("the storage has failed: {error}")))
            }
        }
    }

    fn to_apply(&self, since: u64) -> Range<u64> {
        let early = self.node.config().max_apply_unpersisted_entries();
        let last = self.committed.min(self.persisted.saturating_add(early));
        self.first_index().max(since + 1)..last + 1
    }

    /// Returns all entries of the log.
    ///
    /// # Panics
    ///
    /// If the storage fails.
    #[must_use]
    pub fn all_entries(&self) -> Vec<Entry> {
        let entries = self.entries(self.first_index(), None, GetEntriesContext::empty(false));
        entries.unwrap_or_else(|error| panic!("the storage has failed: {error}"))
    }

    /// Returns a snapshot for the node `to`: a received one that is not stored yet, if it reaches
    /// `request_index`, and otherwise one of the storage.
    ///
    /// # Errors
    ///
    /// Returns the errors of [`Storage::snapshot`].
    pub fn snapshot(&self, request_index: u64, to: u64) -> Result<Snapshot> {
        match self.unstored_snapshot() {
            Some(it) if it.last_included.index.0 >= request_index => {
                Ok(convert::snapshot(it.clone()))
            }
            Some(_) | None => self.store.snapshot(request_index, to),
        }
    }
}
