//! A [`Storage`] in memory, for tests and examples, and as a model for your own storage.
//!
//! Owns the log in memory, and the snapshot before it. A wrong call never panics: it returns an
//! error and changes nothing. The storage does not create snapshots. It returns only snapshots that
//! it has received.

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::fmt;
use core::hash::{Hash, Hasher};
use core::mem::take;

use thiserror::Error;

use super::{Acknowledged, EntriesRequest, InitialState, Storage, StorageError};
use crate::duties::LogWrite;
use crate::entry::{Entries, Entry, Snapshot};
use crate::membership::ConfState;
use crate::runs::Runs;
use crate::types::{HardState, LogId, LogIndex, NodeId, Term};

/// A log, a hard state and a snapshot in memory.
///
/// All written data counts as durable immediately. To simulate a slow disk, delay the writes. To
/// simulate a crash, keep a clone, and start again from it.
///
/// The entries of each write stay together in memory, and reads share this memory. Entries are
/// copied only if a request needs the entries of several small writes.
#[derive(Clone)]
pub struct MemStorage {
    hard_state: HardState,
    /// The first members, or those of the snapshot that has replaced the log.
    conf_state: CompactConfState,
    /// The position before the first entry of the log. The entry at this position and all earlier
    /// entries were removed.
    before_first: LogId,
    entries: Runs,
    /// Boxed, because the storage of an idle group usually has no snapshot.
    snapshot: Option<Box<Snapshot>>,
}

/// A [`ConfState`] in a sixth of its size. Most groups have only voters, and so need one list.
#[derive(Clone, PartialEq, Eq, Hash)]
enum CompactConfState {
    Voters(Box<[NodeId]>),
    Other(Box<ConfState>),
}

impl From<ConfState> for CompactConfState {
    fn from(mut conf_state: ConfState) -> Self {
        let voters = take(&mut conf_state.voters);
        if conf_state == ConfState::default() {
            return Self::Voters(voters.into());
        }
        conf_state.voters = voters;
        Self::Other(Box::new(conf_state))
    }
}

impl CompactConfState {
    #[inline]
    fn expanded(&self) -> ConfState {
        match self {
            Self::Voters(voters) => ConfState {
                voters: voters.to_vec(),
                ..ConfState::default()
            },
            Self::Other(conf_state) => ConfState::clone(conf_state),
        }
    }
}

/// Usually, an answer can contain entries from several writes. But if the first of these writes has
/// at least this number of entries, the answer contains only entries from this write. Entries
/// before the first requested one do not count.
///
/// Such an answer shares memory with the storage. To add entries from other writes, the storage
/// would have to copy all entries. This would cost more than a second request for the remaining
/// entries.
const WORTH_SHARING: u64 = 32;

/// The approximate maximum number of entries in an answer that joins several small writes. These
/// entries must be copied. A larger copy would need more than a hundred kilobytes of memory. To
/// allocate and free this memory would cost more than another request.
const MAX_JOINED: u64 = 1024;

/// The reason why a call of [`MemStorage`] failed. The call has changed nothing. Correct its
/// arguments.
#[derive(Clone, Copy, Debug, Error, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum MemStorageError {
    /// The entries leave a gap after the log, begin before the start of the log, or are not
    /// consecutive.
    #[error("entries from {first} do not continue a log that ends at {last}")]
    NotContiguous {
        /// The first index of the entries.
        first: LogIndex,
        /// The last index of the log.
        last: LogIndex,
    },
    /// The index is not in the log.
    #[error("index {0} is not in the log")]
    NoSuchIndex(LogIndex),
    /// The snapshot ends before the start of the log.
    #[error("the snapshot at {0} is older than the start of the log")]
    SnapshotOutOfDate(LogId),
}

impl MemStorage {
    /// Creates an empty log for a node that joins an existing group and does not know its members.
    /// The node requests a snapshot from the leader. This snapshot contains the members.
    ///
    /// If the group still has its whole log, a new node can also start with
    /// [`with_voters`](Self::with_voters). In this case, pass the voters with which the group was
    /// created. A group that has begun with a snapshot never has its whole log.
    #[must_use]
    pub fn new() -> Self {
        Self {
            hard_state: HardState::default(),
            conf_state: ConfState::default().into(),
            before_first: LogId::ZERO,
            entries: Runs::starting_at(LogIndex::ZERO.next()),
            snapshot: None,
        }
    }

    /// Creates an empty log for a node of a new group with these voters. Every node of the group
    /// must start with the same list.
    #[must_use]
    pub fn with_voters(voters: impl IntoIterator<Item = NodeId>) -> Self {
        Self {
            conf_state: ConfState::of_voters(voters).into(),
            ..Self::new()
        }
    }

    /// Creates a log that begins directly after this snapshot. It contains no entries yet. Restore
    /// the snapshot, and start the node with [`Snapshot::applied`].
    ///
    /// To found a group with existing data, give each first member the same snapshot, or let the
    /// others join with [`new`](Self::new). Never combine it with
    /// [`with_voters`](Self::with_voters): those nodes could commit other entries in place of the
    /// snapshot, and would have another state.
    #[must_use]
    pub fn with_snapshot(snapshot: Snapshot) -> Self {
        Self {
            hard_state: HardState {
                current_term: snapshot.last_included.term,
                voted_for: None,
                commit_index: snapshot.last_included.index,
            },
            conf_state: snapshot.conf_state.clone().into(),
            before_first: snapshot.last_included,
            entries: Runs::starting_at(snapshot.last_included.index.next()),
            snapshot: Some(Box::new(snapshot)),
        }
    }

    /// Returns the hard state.
    #[must_use]
    pub const fn hard_state(&self) -> HardState {
        self.hard_state
    }

    /// Replaces the hard state.
    pub const fn set_hard_state(&mut self, hard_state: HardState) {
        self.hard_state = hard_state;
    }

    /// Sets the members with which a new group begins, for example if some of them are learners.
    ///
    /// Later membership changes belong to the state machine: see [`Applied`](crate::Applied).
    pub fn set_first_members(&mut self, conf_state: ConfState) {
        self.conf_state = conf_state.into();
    }

    /// Returns the last snapshot that was saved or installed, if there is one.
    #[must_use]
    pub fn saved_snapshot(&self) -> Option<&Snapshot> {
        self.snapshot.as_deref()
    }

    /// Writes entries to the log. They replace the existing entries from their first index on.
    ///
    /// # Errors
    ///
    /// Returns [`MemStorageError::NotContiguous`] if the entries do not continue the log.
    pub fn append(&mut self, entries: impl Into<Entries>) -> Result<(), MemStorageError> {
        let entries = entries.into();
        let [Entry { id, .. }, ..] = &*entries else {
            return Ok(());
        };
        let first = id.index;
        let contiguous = first > self.before_first.index
            && first + entries.count() <= LogIndex::MAX.next()
            && first <= self.last_index_or_snapshot().next()
            && entries
                .iter()
                .zip(first.0..)
                .all(|(entry, index)| entry.id.index.0 == index);
        if !contiguous {
            let last = self.last_index_or_snapshot();
            return Err(MemStorageError::NotContiguous { first, last });
        }
        if first <= self.last_index_or_snapshot() {
            self.entries.truncate_from(first);
        }
        self.entries.push_run(first, entries);
        Ok(())
    }

    /// Executes a write that the node has passed to [`Duties::persist`](crate::Duties::persist).
    ///
    /// # Errors
    ///
    /// Returns the errors of [`install_snapshot`](Self::install_snapshot) and
    /// [`append`](Self::append). These cannot occur if only the node's own writes change the
    /// storage.
    #[inline]
    pub fn write(&mut self, write: LogWrite<'_>) -> Result<(), StorageError> {
        let LogWrite {
            snapshot,
            entries,
            hard_state,
            must_sync: _,
        } = write;
        if let Some(snapshot) = snapshot {
            let installed = self.install_snapshot(snapshot.clone());
            installed.map_err(StorageError::other)?;
        }
        for run in entries {
            self.append(take(run)).map_err(StorageError::other)?;
        }
        if let Some(hard_state) = hard_state {
            self.set_hard_state(hard_state);
        }
        Ok(())
    }

    /// Replaces the whole log with a snapshot. This also removes the entries after the snapshot.
    ///
    /// The node does not need the removed entries. A node installs a snapshot only in two cases:
    ///
    /// * Its log does not contain the last entry of the snapshot. So the entries after the snapshot
    ///   are not part of the group's log.
    /// * The node has requested the snapshot. Its log does not grow until the snapshot arrives, and
    ///   the snapshot covers the whole log. So there are no entries after the snapshot.
    ///
    /// # Errors
    ///
    /// Returns [`MemStorageError::SnapshotOutOfDate`] if the log begins after the snapshot.
    pub fn install_snapshot(&mut self, snapshot: Snapshot) -> Result<(), MemStorageError> {
        let last = snapshot.last_included;
        let is_entry = last.is_position() && last != LogId::ZERO;
        if last.index < self.before_first.index || !is_entry {
            return Err(MemStorageError::SnapshotOutOfDate(last));
        }
        self.entries.restart_at(last.index.next());
        self.before_first = last;
        self.hard_state.commit_index = self.hard_state.commit_index.max(last.index);
        self.conf_state = snapshot.conf_state.clone().into();
        self.snapshot = Some(Box::new(snapshot));
        Ok(())
    }

    /// Saves a snapshot of this node's state machine, so that the node can send it to peers that
    /// are far behind. Does not shorten the log: use [`compact`](Self::compact) for that.
    ///
    /// # Errors
    ///
    /// Returns [`MemStorageError::NoSuchIndex`] if the last entry of the snapshot is not in the
    /// log.
    pub fn save_snapshot(&mut self, snapshot: Snapshot) -> Result<(), MemStorageError> {
        let last = snapshot.last_included;
        if last == LogId::ZERO || self.term(last.index) != Ok(last.term) {
            return Err(MemStorageError::NoSuchIndex(last.index));
        }
        self.snapshot = Some(Box::new(snapshot));
        Ok(())
    }

    /// Removes the entries up to and including `index`. The saved snapshot must contain them. Keeps
    /// a part of the freed memory for new entries. Raises the stored commit index to `index`.
    ///
    /// # Errors
    ///
    /// Returns [`MemStorageError::NoSuchIndex`] if the index is after the saved snapshot, or not in
    /// the log.
    pub fn compact(&mut self, index: LogIndex) -> Result<(), MemStorageError> {
        let covered = self
            .snapshot
            .as_ref()
            .is_some_and(|snapshot| index <= snapshot.last_included.index);
        let term = self
            .term(index)
            .map_err(|_| MemStorageError::NoSuchIndex(index))?;
        if !covered {
            return Err(MemStorageError::NoSuchIndex(index));
        }
        self.entries.cut_through(index);
        self.before_first = LogId { term, index };
        self.hard_state.commit_index = self.hard_state.commit_index.max(index);
        Ok(())
    }

    fn last_index_or_snapshot(&self) -> LogIndex {
        self.entries.next().previous()
    }
}

impl Default for MemStorage {
    fn default() -> Self {
        Self::new()
    }
}

/// Shows the entries, but not the runs in which they were written.
impl fmt::Debug for MemStorage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MemStorage")
            .field("hard_state", &self.hard_state)
            .field("conf_state", &self.conf_state.expanded())
            .field("before_first", &self.before_first)
            .field("entries", &self.entries.iter().collect::<Vec<_>>())
            .field("snapshot", &self.snapshot)
            .finish()
    }
}

/// Compares the content, but not the runs in which it was written.
impl PartialEq for MemStorage {
    fn eq(&self, other: &Self) -> bool {
        let Self {
            hard_state,
            conf_state,
            before_first,
            entries,
            snapshot,
        } = self;
        *hard_state == other.hard_state
            && *conf_state == other.conf_state
            && *before_first == other.before_first
            && entries.iter().eq(other.entries.iter())
            && *snapshot == other.snapshot
    }
}

impl Eq for MemStorage {}

impl Hash for MemStorage {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.hard_state.hash(state);
        self.conf_state.hash(state);
        self.before_first.hash(state);
        self.entries.iter().for_each(|entry| entry.hash(state));
        self.snapshot.hash(state);
    }
}

impl Storage for MemStorage {
    #[inline]
    fn initial_state(&self) -> Result<InitialState, StorageError> {
        Ok(InitialState {
            hard_state: self.hard_state,
            conf_state: self.conf_state.expanded(),
        })
    }

    fn entries(&self, request: &EntriesRequest) -> Result<Entries, StorageError> {
        let &EntriesRequest {
            first,
            last,
            max_bytes,
            ..
        } = request;
        if first.min(last) <= self.before_first.index {
            return Err(StorageError::Compacted);
        }
        if first > last || last > self.last_index_or_snapshot() {
            return Err(StorageError::Unavailable);
        }
        let end_of_run = self.entries.end_of_run(first).unwrap_or(last);
        let end = if end_of_run.next() >= first + WORTH_SHARING {
            end_of_run
        } else {
            first + MAX_JOINED
        };
        let last = last.min(end);
        let mut runs = Vec::new();
        self.entries.read(first, last, max_bytes, &mut runs);
        Ok(Entries::joined(&runs))
    }

    #[inline]
    fn term(&self, index: LogIndex) -> Result<Term, StorageError> {
        if index == self.before_first.index {
            return Ok(self.before_first.term);
        }
        if index < self.before_first.index {
            return Err(StorageError::Compacted);
        }
        self.entries.term(index).ok_or(StorageError::Unavailable)
    }

    fn first_index(&self) -> Result<LogIndex, StorageError> {
        Ok(self.before_first.index.next())
    }

    fn last_index(&self) -> Result<LogIndex, StorageError> {
        Ok(self.last_index_or_snapshot())
    }

    fn snapshot(&self, request_index: LogIndex, _to: NodeId) -> Result<Snapshot, StorageError> {
        match &self.snapshot {
            Some(snapshot) if snapshot.last_included.index >= request_index => {
                Ok(Snapshot::clone(snapshot))
            }
            // The embedder saves a suitable snapshot later.
            Some(_) | None => Err(StorageError::TemporarilyUnavailable),
        }
    }

    /// Also checks the vote, which the default cannot read.
    #[inline]
    fn acknowledged(&self, acknowledged: &Acknowledged) -> Result<(), StorageError> {
        let HardState {
            current_term,
            voted_for,
            ..
        } = self.hard_state;
        // A later write can have a later term, or the first vote of the same one.
        if (current_term, voted_for) < (acknowledged.current_term, acknowledged.voted_for) {
            return Err(StorageError::RunLoop(
                "a write was reported as done, but the storage lacks its vote; store the hard state \
                 of a Ready before you call advance or persisted",
            ));
        }
        acknowledged.check_sample(self)
    }
}
