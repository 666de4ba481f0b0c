//! The interface through which a node reads the data that the application has stored.
//!
//! The node only reads. The application writes the data that each [`Ready`](crate::Ready) contains.

mod memory;

use almadia::Purpose;

pub use self::memory::{MemStorage, MemStorageCore};
use crate::eraftpb::{ConfState, Entry, HardState, Snapshot};
use crate::errors::Result;

/// The state that a node reads when it starts.
#[derive(Clone, Debug, Default)]
pub struct RaftState {
    /// The term, the vote and the commit index that were stored last.
    pub hard_state: HardState,
    /// The members of the cluster after the last applied entry.
    pub conf_state: ConfState,
}

impl RaftState {
    /// Combines a hard state and the members.
    #[must_use]
    pub const fn new(hard_state: HardState, conf_state: ConfState) -> Self {
        Self {
            hard_state,
            conf_state,
        }
    }

    /// Returns whether the state contains the members of the cluster.
    #[must_use]
    pub fn initialized(&self) -> bool {
        self.conf_state != ConfState::default()
    }
}

/// The purpose for which the node requests entries.
///
/// If the storage has to fetch the entries first, keep this value. When the entries are available,
/// pass it to [`RawNode::on_entries_fetched`](crate::RawNode::on_entries_fetched).
#[derive(Debug)]
#[cfg_attr(feature = "master", derive(Clone, Copy))]
pub struct GetEntriesContext(pub(crate) Option<Purpose>, pub(crate) bool);

impl GetEntriesContext {
    /// Creates a context for an application that calls [`Storage::entries`] itself. `can_async`
    /// says whether the storage is allowed to fetch the entries in the background: see
    /// [`can_async`](Self::can_async).
    #[must_use]
    pub const fn empty(can_async: bool) -> Self {
        Self(None, can_async)
    }

    /// Returns whether the storage is allowed to fetch the entries in the background. If so,
    /// [`Storage::entries`] can return
    /// [`LogTemporarilyUnavailable`](crate::StorageError::LogTemporarilyUnavailable) until the
    /// entries are available.
    #[must_use]
    pub const fn can_async(&self) -> bool {
        self.1
    }
}

/// The log, the hard state and the snapshots of a node, from which the node reads.
///
/// The node expects only the errors that the methods below mention by name, for example
/// [`Compacted`](crate::StorageError::Compacted). After any other error, a running node panics,
/// because it cannot continue without its storage.
pub trait Storage {
    /// Returns the state from which the node starts.
    ///
    /// # Errors
    ///
    /// If the state cannot be read. In this case, the node does not start.
    fn initial_state(&self) -> Result<RaftState>;

    /// Returns the entries from `low` up to but not including `high`. If they are larger than
    /// `max_size` bytes in total, returns only the first ones that fit, but at least one entry.
    ///
    /// # Errors
    ///
    /// Returns [`Compacted`](crate::StorageError::Compacted) if the entry at `low` was removed.
    /// Returns [`LogTemporarilyUnavailable`](crate::StorageError::LogTemporarilyUnavailable) while
    /// the storage fetches the entries in the background.
    /// [`can_async`](GetEntriesContext::can_async) says whether `context` allows this.
    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        context: GetEntriesContext,
    ) -> Result<Vec<Entry>>;

    /// Returns the term of the entry at `idx`.
    ///
    /// `idx` is from `first_index() - 1` to `last_index()`, inclusive. So the storage should also
    /// know the term of the last entry that was removed.
    ///
    /// # Errors
    ///
    /// If there is no such entry, or its term cannot be read.
    fn term(&self, idx: u64) -> Result<u64>;

    /// Returns the index of the first entry that is still in the log. If the log is empty, returns
    /// the index that the next entry will have.
    ///
    /// # Errors
    ///
    /// If the index cannot be read.
    fn first_index(&self) -> Result<u64>;

    /// Returns the index of the last entry.
    ///
    /// # Errors
    ///
    /// If the index cannot be read.
    fn last_index(&self) -> Result<u64>;

    /// Returns a snapshot for the node `to` that contains at least the entry at `request_index`.
    ///
    /// The node first passes 0. Only if this snapshot is too old for the receiver, it asks again
    /// with the index that it needs.
    ///
    /// # Errors
    ///
    /// Returns
    /// [`SnapshotTemporarilyUnavailable`](crate::StorageError::SnapshotTemporarilyUnavailable)
    /// while the snapshot is being created. The node asks again later.
    fn snapshot(&self, request_index: u64, to: u64) -> Result<Snapshot>;
}
