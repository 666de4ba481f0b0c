//! Direct access to single parts of a node, called layers, for the benchmarks of this workspace.
//! Not part of the API. (Feature `layers`.)
//!
//! Owns the operations that the benchmarks measure. Each operation calls one layer. It makes the
//! same calls as a node, in the same order, and then releases the data. So memory use does not
//! grow. This module contains no decisions, and may change at any time.

use alloc::vec::Vec;

use crate::entry::{Entries, Entry};
use crate::error::StartError;
use crate::log::Log;
use crate::progress::{Inflight, Progress};
use crate::storage::{MemStorage, Storage, StorageError};
use crate::types::{LogId, LogIndex};

/// A log on a `MemStorage`, with two buffers that are used again for each operation. One receives
/// the entries to persist, and the other receives the entries to apply.
#[derive(Debug)]
pub struct LogLayer {
    log: Log<MemStorage>,
    to_persist: Vec<Entries>,
    to_apply: Vec<Entries>,
}

impl LogLayer {
    /// Opens the log of this storage. The entries up to `applied` count as applied.
    ///
    /// # Errors
    ///
    /// Returns an error if the storage contains no valid log, or if `applied` does not belong to
    /// this log.
    pub fn new(storage: MemStorage, applied: LogId) -> Result<Self, StartError> {
        let hard_state = storage.initial_state()?.hard_state;
        Ok(Self {
            log: Log::open(storage, &hard_state, applied, false, false)?,
            to_persist: Vec::new(),
            to_apply: Vec::new(),
        })
    }

    /// Does the work of a leader for one batch of proposals: appends these entries, stores, commits
    /// and applies them, and releases them from memory. The entries must continue the log.
    ///
    /// # Errors
    ///
    /// Returns an error if the storage fails.
    pub fn propose(&mut self, batch: impl IntoIterator<Item = Entry>) -> Result<(), StorageError> {
        for entry in batch {
            self.log
                .append_proposal(entry.id.term, || (entry.payload, entry.context));
        }
        self.commit()
    }

    /// Does the work of a follower for one run of entries that the leader has sent.
    ///
    /// # Errors
    ///
    /// Returns the same errors as [`propose`](Self::propose).
    pub fn receive(&mut self, mut run: Entries) -> Result<(), StorageError> {
        self.log.append_from_leader(&mut run)?;
        self.commit()
    }

    fn commit(&mut self) -> Result<(), StorageError> {
        if let Some(persisted) = self.log.take_unpersisted(&mut self.to_persist) {
            for run in self.to_persist.drain(..) {
                let stored = self.log.storage_mut().append(&run);
                stored.map_err(|_| StorageError::Contract("entries continue the log"))?;
            }
            self.log.commit_to(persisted);
            let applied =
                self.log
                    .take_unapplied(persisted, persisted, u64::MAX, &mut self.to_apply)?;
            self.log
                .applied_to(applied.map(|(last, _)| last).unwrap_or_default());
            self.log.release(persisted, persisted.next(), u64::MAX);
            self.to_apply.clear();
        }
        Ok(())
    }

    /// Returns the highest index that was reported as applied.
    #[must_use]
    pub const fn last_applied(&self) -> LogIndex {
        self.log.last_applied()
    }

    /// Returns the storage, so that the caller can compact it.
    pub const fn storage_mut(&mut self) -> &mut MemStorage {
        self.log.storage_mut()
    }
}

/// The leader's information about a peer whose log matches the leader's log.
#[derive(Debug)]
pub struct ProgressLayer(Progress);

impl ProgressLayer {
    /// Creates the information about a peer that has acknowledged the log up to `match_index`.
    #[must_use]
    pub fn replicating(match_index: LogIndex) -> Self {
        let mut progress = Progress::new(match_index.next());
        progress.accepted(match_index, true);
        Self(progress)
    }

    /// See `Progress::sent`.
    pub fn sent(&mut self, last: LogIndex, bytes: u64) {
        self.0.sent(last, bytes);
    }

    /// See `Progress::accepted`.
    pub fn accepted(&mut self, index: LogIndex) {
        self.0.accepted(index, true);
    }

    /// See [`Progress::match_index`].
    #[must_use]
    pub const fn match_index(&self) -> LogIndex {
        self.0.match_index()
    }
}

/// The append messages that were sent to one peer and are not acknowledged.
#[derive(Debug, Default)]
pub struct InflightLayer(Inflight);

impl InflightLayer {
    /// See `Inflight::add`.
    pub fn add(&mut self, last: LogIndex, bytes: u64) {
        self.0.add(last, bytes);
    }

    /// See `Inflight::free_through`.
    pub fn free_through(&mut self, index: LogIndex) {
        self.0.free_through(index);
    }

    /// See [`Inflight::is_full`].
    #[must_use]
    pub fn is_full(&self, max_messages: usize) -> bool {
        self.0.is_full(max_messages, u64::MAX)
    }
}
