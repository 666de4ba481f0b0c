//! A storage in memory, for tests and examples.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

use super::{GetEntriesContext, RaftState, Storage};
use crate::eraftpb::{ConfState, Entry, HardState, Snapshot, SnapshotMetadata};
use crate::errors::{Result, StorageError};
use crate::util::limit_size;

/// The content of a [`MemStorage`].
#[derive(Debug, Default)]
pub struct MemStorageCore {
    state: RaftState,
    entries: Vec<Entry>,
    /// The index and the term of the entry directly before the log. This entry was removed, or a
    /// snapshot has replaced it. In a new storage, both numbers are 0.
    start: SnapshotMetadata,
    /// Whether the next request for a snapshot fails.
    is_snapshot_unavailable: AtomicBool,
    /// Whether requests for entries fail if they may wait, and the context of the last such
    /// request.
    is_log_unavailable: bool,
    context: Mutex<Option<GetEntriesContext>>,
}

impl MemStorageCore {
    /// Stores a hard state.
    pub fn set_hardstate(&mut self, hs: HardState) {
        self.state.hard_state = hs;
    }

    /// Returns the hard state.
    #[must_use]
    pub const fn hard_state(&self) -> &HardState {
        &self.state.hard_state
    }

    /// Returns the hard state, to change it.
    pub const fn mut_hard_state(&mut self) -> &mut HardState {
        &mut self.state.hard_state
    }

    /// Stores the current members.
    pub fn set_conf_state(&mut self, cs: ConfState) {
        self.state.conf_state = cs;
    }

    /// Sets the commit index to `index`, and the current term to the term of the entry at this
    /// index.
    ///
    /// # Errors
    ///
    /// Never returns an error. The method has this return type because raft 0.7 has it.
    ///
    /// # Panics
    ///
    /// If the log does not contain the entry at `index`.
    pub fn commit_to(&mut self, index: u64) -> Result<()> {
        let entry = index
            .checked_sub(self.first_index())
            .and_then(|at| self.entries.get(at as usize));
        let entry = entry.unwrap_or_else(|| {
            panic!("the log does not contain entry {index}, so it cannot be committed")
        });
        self.state.hard_state.term = entry.term;
        self.state.hard_state.commit = index;
        Ok(())
    }

    /// Does the same as [`commit_to`](Self::commit_to). If `cs` is not `None`, also stores these
    /// members.
    ///
    /// # Errors
    ///
    /// Never returns an error. The method has this return type because raft 0.7 has it.
    ///
    /// # Panics
    ///
    /// If the log does not contain the entry at `idx`.
    pub fn commit_to_and_set_conf_states(&mut self, idx: u64, cs: Option<ConfState>) -> Result<()> {
        self.commit_to(idx)?;
        if let Some(cs) = cs {
            self.state.conf_state = cs;
        }
        Ok(())
    }

    /// Makes the next call of [`Storage::snapshot`] return
    /// [`StorageError::SnapshotTemporarilyUnavailable`].
    pub fn trigger_snap_unavailable(&mut self) {
        *self.is_snapshot_unavailable.get_mut() = true;
    }

    /// Sets whether [`Storage::entries`] returns [`StorageError::LogTemporarilyUnavailable`] if its
    /// context allows this.
    pub const fn trigger_log_unavailable(&mut self, v: bool) {
        self.is_log_unavailable = v;
    }

    /// Removes and returns the context of the last request that has received this error.
    pub fn take_get_entries_context(&mut self) -> Option<GetEntriesContext> {
        self.context
            .get_mut()
            .unwrap_or_else(PoisonError::into_inner)
            .take()
    }

    fn first_index(&self) -> u64 {
        self.start.index + 1
    }

    fn last_index(&self) -> u64 {
        self.start.index + self.entries.len() as u64
    }

    fn term(&self, index: u64) -> Result<u64> {
        if index == self.start.index {
            return Ok(self.start.term);
        }
        let at = index.checked_sub(self.first_index());
        let at = at.ok_or(StorageError::Compacted)?;
        let entry = self.entries.get(at as usize);
        Ok(entry.ok_or(StorageError::Unavailable)?.term)
    }

    /// Removes all entries, and continues the log after this snapshot. Also stores the members from
    /// the snapshot, but not its data.
    ///
    /// # Errors
    ///
    /// [`StorageError::SnapshotOutOfDate`] if the log already begins after the last entry in this
    /// snapshot.
    pub fn apply_snapshot(&mut self, mut snapshot: Snapshot) -> Result<()> {
        let metadata = snapshot.take_metadata();
        if metadata.index < self.first_index() {
            return Err(StorageError::SnapshotOutOfDate.into());
        }
        let hard_state = &mut self.state.hard_state;
        hard_state.term = hard_state.term.max(metadata.term);
        hard_state.commit = metadata.index;
        self.entries.clear();
        self.state.conf_state = metadata.get_conf_state().clone();
        self.start = metadata;
        Ok(())
    }

    /// Returns a snapshot at the commit index. It contains the members, but no data.
    fn snapshot(&self) -> Result<Snapshot> {
        if self.is_snapshot_unavailable.swap(false, Ordering::Relaxed) {
            return Err(StorageError::SnapshotTemporarilyUnavailable.into());
        }
        let commit = self.state.hard_state.commit.max(self.start.index);
        let mut metadata = SnapshotMetadata {
            index: commit,
            term: self.term(commit)?,
            ..SnapshotMetadata::default()
        };
        metadata.set_conf_state(self.state.conf_state.clone());
        let mut snapshot = Snapshot::default();
        snapshot.set_metadata(metadata);
        Ok(snapshot)
    }

    /// Removes all entries before `compact_index`. The application must have applied these entries.
    ///
    /// # Errors
    ///
    /// Never returns an error. The method has this return type because raft 0.7 has it.
    ///
    /// # Panics
    ///
    /// If the log ends before the entry at `compact_index - 1`.
    pub fn compact(&mut self, compact_index: u64) -> Result<()> {
        let Some(last) = compact_index
            .checked_sub(1)
            .filter(|&last| last > self.start.index)
        else {
            return Ok(());
        };
        assert!(
            last <= self.last_index(),
            "the log ends at index {}, so it cannot be compacted to begin at {compact_index}",
            self.last_index()
        );
        let term = self.term(last)?;
        self.entries.drain(..(last - self.start.index) as usize);
        self.start.index = last;
        self.start.term = term;
        Ok(())
    }

    /// Adds entries to the log. They replace all existing entries from the index of the first new
    /// entry on.
    ///
    /// # Errors
    ///
    /// Never returns an error. The method has this return type because raft 0.7 has it.
    ///
    /// # Panics
    ///
    /// If there is a gap between the log and the new entries, or if the new entries begin before
    /// the first index of the log.
    pub fn append(&mut self, ents: &[Entry]) -> Result<()> {
        let Some(first) = ents.first() else {
            return Ok(());
        };
        assert!(
            (self.first_index()..=self.last_index() + 1).contains(&first.index),
            "entry {} does not continue the log, which contains the entries {} to {}",
            first.index,
            self.first_index(),
            self.last_index()
        );
        self.entries
            .truncate((first.index - self.first_index()) as usize);
        self.entries.extend_from_slice(ents);
        Ok(())
    }
}

/// A storage in memory, for tests and examples. All clones share the same content.
#[derive(Clone, Debug, Default)]
pub struct MemStorage {
    core: Arc<RwLock<MemStorageCore>>,
}

impl MemStorage {
    /// Creates an empty storage.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Creates the storage for a node of a new cluster with these members. All nodes of the cluster
    /// must begin with the same members.
    pub fn new_with_conf_state<T>(conf_state: T) -> Self
    where
        ConfState: From<T>,
    {
        let storage = Self::new();
        storage.initialize_with_conf_state(conf_state);
        storage
    }

    /// Stores the first members of a new cluster.
    ///
    /// # Panics
    ///
    /// If the storage already contains members.
    pub fn initialize_with_conf_state<T>(&self, conf_state: T)
    where
        ConfState: From<T>,
    {
        let mut core = self.wl();
        assert!(
            !core.state.initialized(),
            "the storage already contains the members of a cluster"
        );
        core.state.conf_state = ConfState::from(conf_state);
    }

    /// Locks the content for reading, and returns it.
    pub fn rl(&self) -> RwLockReadGuard<'_, MemStorageCore> {
        self.core.read().unwrap_or_else(PoisonError::into_inner)
    }

    /// Locks the content for writing, and returns it.
    pub fn wl(&self) -> RwLockWriteGuard<'_, MemStorageCore> {
        self.core.write().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Storage for MemStorage {
    fn initial_state(&self) -> Result<RaftState> {
        Ok(self.rl().state.clone())
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        context: GetEntriesContext,
    ) -> Result<Vec<Entry>> {
        let core = self.rl();
        let first = core.first_index();
        let from = low.checked_sub(first).ok_or(StorageError::Compacted)?;
        if core.is_log_unavailable && context.can_async() {
            *core.context.lock().unwrap_or_else(PoisonError::into_inner) = Some(context);
            return Err(StorageError::LogTemporarilyUnavailable.into());
        }
        let part = core
            .entries
            .get(from as usize..high.saturating_sub(first) as usize);
        let mut entries = part.ok_or(StorageError::Unavailable)?.to_vec();
        limit_size(&mut entries, max_size.into());
        Ok(entries)
    }

    fn term(&self, idx: u64) -> Result<u64> {
        self.rl().term(idx)
    }

    fn first_index(&self) -> Result<u64> {
        Ok(self.rl().first_index())
    }

    fn last_index(&self) -> Result<u64> {
        Ok(self.rl().last_index())
    }

    fn snapshot(&self, request_index: u64, _: u64) -> Result<Snapshot> {
        let snapshot = self.rl().snapshot()?;
        if snapshot.get_metadata().index < request_index {
            return Err(StorageError::SnapshotTemporarilyUnavailable.into());
        }
        Ok(snapshot)
    }
}
