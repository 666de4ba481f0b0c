//! Read access to the log of one group.
//!
//! Finds the position of an entry in the index, and reads the entry from the log files. This code
//! never writes.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use almadia::{Entries, EntriesRequest, HardState, LogId, LogIndex, StorageError, Term};
use bytes::Bytes;
use parking_lot::RwLock;

use super::index::{EntryRun, GroupIndex};
use super::record::decode_entry;
use super::{Directory, FileId, GroupId, LogError, SharedIndex, io_error};
use crate::files::{File, Files};

/// A reader for the log of one group. Clones are cheap. The reader sees a change as soon as the
/// change is durable.
pub struct GroupLog<F: Files = Directory> {
    id: GroupId,
    shared: Arc<SharedIndex<F::File>>,
    index: Arc<RwLock<GroupIndex>>,
}

impl<F: Files> Clone for GroupLog<F> {
    fn clone(&self) -> Self {
        Self {
            id: self.id,
            shared: Arc::clone(&self.shared),
            index: Arc::clone(&self.index),
        }
    }
}

impl<F: Files> fmt::Debug for GroupLog<F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("GroupLog")
            .field("id", &self.id)
            .field("first_index", &self.first_index())
            .field("last_index", &self.last_index())
            .finish_non_exhaustive()
    }
}

impl<F: Files> GroupLog<F> {
    /// Creates a reader. Adds an empty index for the group if the log has none yet.
    pub(super) fn new(id: GroupId, shared: Arc<SharedIndex<F::File>>) -> Self {
        let index = shared.group(id);
        Self { id, shared, index }
    }

    /// Returns the id of the group.
    #[must_use]
    pub const fn id(&self) -> GroupId {
        self.id
    }

    /// Returns a reader for another group in the same log.
    #[must_use]
    pub fn other(&self, id: GroupId) -> Self {
        Self::new(id, Arc::clone(&self.shared))
    }

    /// Returns a reader for the group that follows this id. Its log can be empty.
    #[doc(hidden)]
    pub fn after(&self, id: GroupId) -> Option<Self> {
        let groups = self.shared.groups.read();
        let (&id, index) = groups.iter_from(GroupId(id.0.checked_add(1)?)).next()?;
        let shared = Arc::clone(&self.shared);
        let index = Arc::clone(index);
        Some(Self { id, shared, index })
    }

    /// Returns the number of groups for which the log keeps an index in memory.
    #[doc(hidden)]
    pub fn indexed_groups(&self) -> usize {
        self.shared.groups.read().len()
    }

    /// Returns whether the log still uses a file.
    #[doc(hidden)]
    pub fn has_file(&self, id: FileId) -> bool {
        self.shared.segments.read().contains_key(&id.0)
    }

    /// Returns the ids of all groups that have data in the log.
    #[must_use]
    pub fn groups(&self) -> Vec<GroupId> {
        self.shared.groups()
    }

    /// Returns the sequence number of the last durable write to the log, which all groups
    /// share. The number increases with each write of any group, also after a restart.
    #[must_use]
    pub fn last_write(&self) -> u64 {
        self.shared.last_write.load(Ordering::Relaxed)
    }

    /// Returns the position directly before the first entry of the log. This is the last entry that
    /// was removed from the log, or zero if none was removed.
    #[must_use]
    pub fn begins_after(&self) -> LogId {
        self.index.read().begins_after
    }

    /// Returns the index of the first entry in the log. If the log is empty, returns the index that
    /// the next entry will have.
    #[must_use]
    pub fn first_index(&self) -> LogIndex {
        LogIndex(self.begins_after().index.0 + 1)
    }

    /// Returns the index of the last entry. If the log is empty, returns the index before
    /// [`first_index`](Self::first_index).
    #[must_use]
    pub fn last_index(&self) -> LogIndex {
        self.index.read().last_index()
    }

    /// Returns the last stored hard state of the group.
    #[must_use]
    pub fn hard_state(&self) -> HardState {
        self.index.read().hard_state
    }

    /// Returns the value that [`Batch::put`](super::Batch::put) has stored under this key, if there
    /// is one.
    #[must_use]
    pub fn value(&self, key: u8) -> Option<Bytes> {
        self.index.read().values.get(&key).cloned()
    }

    /// Returns the size of the entries of this group on the disk, in bytes.
    #[must_use]
    pub fn size_bytes(&self) -> u64 {
        let index = self.index.read();
        index.runs.iter().map(|run| u64::from(run.length)).sum()
    }

    /// Returns the index of an entry that is about `bytes` bytes after the entry `first`. Returns
    /// `None` if the log ends earlier.
    #[doc(hidden)]
    pub fn index_after(&self, first: LogIndex, bytes: u64) -> Option<LogIndex> {
        let group = self.index.read();
        let mut sum = 0;
        let mut runs = group.runs.range(group.position(first)?..);
        let last = runs.find(|run| {
            sum += u64::from(run.length);
            sum >= bytes
        });
        last.map(|run| run.last().next())
    }

    /// Returns about the size of the entries that follow `after`, up to and including `last`. Only
    /// those that the log contains count.
    #[doc(hidden)]
    pub fn bytes_between(&self, after: LogIndex, last: LogIndex) -> u64 {
        let group = self.index.read();
        let start = group.runs.partition_point(|run| run.last() <= after);
        let runs = group.runs.range(start..);
        runs.take_while(|run| run.first <= last)
            .map(|run| {
                let count =
                    (run.last().min(last).next().0).saturating_sub(run.first.max(after.next()).0);
                u64::from(run.length) * count / (run.skipped + run.count)
            })
            .sum()
    }

    /// Returns about the size of the entries that a request reads, without reading them. Ignores
    /// `request.last`. At the size limit, returns at least the average size of an entry in the last
    /// run, because a read returns at least one entry.
    #[doc(hidden)]
    pub fn size_of(&self, request: &EntriesRequest) -> u64 {
        let group = self.index.read();
        let mut sum = 0;
        for run in group
            .runs
            .range(group.position(request.first).unwrap_or(group.runs.len())..)
        {
            sum += u64::from(run.length);
            if sum >= request.max_bytes {
                return request
                    .max_bytes
                    .max(u64::from(run.length) / (run.skipped + run.count));
            }
        }
        sum
    }

    /// Returns the term of the entry at `index`, as [`Storage::term`](almadia::Storage::term)
    /// requires it.
    ///
    /// # Errors
    ///
    /// [`StorageError::Compacted`] if the entry was removed, or [`StorageError::Unavailable`] if
    /// the log ends before it.
    pub fn term(&self, index: LogIndex) -> Result<Term, StorageError> {
        let group = self.index.read();
        if index == group.begins_after.index {
            return Ok(group.begins_after.term);
        }
        if index < group.begins_after.index {
            return Err(StorageError::Compacted);
        }
        group.term(index).ok_or(StorageError::Unavailable)
    }

    /// Returns the requested entries, as [`Storage::entries`](almadia::Storage::entries) requires
    /// them.
    ///
    /// # Errors
    ///
    /// If the log does not contain the first requested entry, or if an entry cannot be read.
    pub fn entries(&self, request: &EntriesRequest) -> Result<Entries, StorageError> {
        if request.first <= self.begins_after().index {
            return Err(StorageError::Compacted);
        }
        let entries = self.read(request).map_err(StorageError::other)?;
        if entries.is_empty() {
            // Another thread may have compacted the log meanwhile.
            return Err(if request.first <= self.begins_after().index {
                StorageError::Compacted
            } else {
                StorageError::Unavailable
            });
        }
        Ok(entries)
    }

    /// Reads the requested entries up to the size limit, but at least one. Stops without an error
    /// at the first entry that the log lacks.
    pub(super) fn read(&self, request: &EntriesRequest) -> Result<Entries, LogError> {
        let mut entries = Vec::new();
        let mut next = request.first;
        let mut room = request.max_bytes;
        while next <= request.last {
            let Some((run, file)) = self.run_with(next) else {
                break;
            };
            let mut bytes = read_run(&run, &*file)?;
            // Entries have no fixed size, so decoding begins with the first stored one, even if
            // that was compacted.
            let first = run.first.0 - run.skipped;
            for number in 0..run.skipped + run.count {
                let id = LogId::new(run.term.0, first + number);
                let entry = decode_entry(&mut bytes, id).ok_or_else(|| damaged(&run))?;
                if id.index < next {
                    continue;
                }
                let size = entry.size_bytes();
                let is_wanted = id.index <= request.last && (size <= room || entries.is_empty());
                if !is_wanted {
                    return Ok(entries.into());
                }
                room = room.saturating_sub(size);
                entries.push(entry);
            }
            next = LogIndex(run.last().0 + 1);
        }
        Ok(entries.into())
    }

    /// Returns the run of entries that contains the entry at `index`, and the log file with this
    /// run.
    fn run_with(&self, index: LogIndex) -> Option<(EntryRun, Arc<F::File>)> {
        loop {
            let group = self.index.read();
            let run = *group.runs.get(group.position(index)?)?;
            drop(group);
            // If the file was removed meanwhile, its entries were moved to another file.
            if let Some(file) = self.shared.segments.read().get(&run.place.segment) {
                return Some((run, Arc::clone(file)));
            }
        }
    }
}

/// Reads all stored bytes of a run, and verifies their checksum.
fn read_run(run: &EntryRun, file: &impl File) -> Result<Bytes, LogError> {
    let mut bytes = vec![0; run.length as usize];
    file.read_at(&mut bytes, run.place.offset)
        .map_err(io_error(run.place.segment))?;
    if crc32fast::hash(&bytes) != run.checksum {
        return Err(damaged(run));
    }
    Ok(bytes.into())
}

fn damaged(run: &EntryRun) -> LogError {
    LogError::damaged(run.place.segment, run.place.offset)
}
