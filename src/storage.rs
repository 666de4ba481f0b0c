//! The interface to the embedder's disk: how the node reads the log.
//!
//! Owns the [`Storage`] trait, its contract and its errors. Knows nothing of roles or messages. The
//! node only reads. The embedder writes, when a [`Ready`](crate::Ready) requests it.

mod memory;

use alloc::boxed::Box;
use alloc::string::ToString;
use alloc::sync::Arc;
use core::error::Error as StdError;
use core::hash::{Hash, Hasher};

use thiserror::Error;

pub use self::memory::{MemStorage, MemStorageError};
use crate::entry::{Entries, Snapshot};
use crate::membership::ConfState;
use crate::types::{HardState, LogId, LogIndex, NodeId, Term};

/// The state that a node reads when it starts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct InitialState {
    /// The last hard state that was persisted, or the default value if no hard state was persisted
    /// yet.
    pub hard_state: HardState,
    /// The members with which this node has first started, or those of the snapshot that has
    /// replaced its log. Empty if the node has begun without members, to join a group.
    ///
    /// Later membership changes belong to the state machine: see [`Applied`](crate::Applied).
    pub conf_state: ConfState,
}

/// The purpose for which the node reads entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Purpose {
    /// The node sends the entries to this peer, which must catch up.
    Send(NodeId),
    /// The node applies the entries.
    Apply,
    /// The node looks for unapplied membership changes, or adds up the size of uncommitted entries.
    Scan,
}

/// A request for entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct EntriesRequest {
    /// The first requested index.
    pub first: LogIndex,
    /// The last requested index.
    pub last: LogIndex,
    /// The maximum size of the answer, in bytes.
    ///
    /// The answer stops before the total [`Entry::size_bytes`](crate::Entry::size_bytes) of its
    /// entries exceeds this limit, but contains at least one entry. The answer is also allowed to
    /// stop earlier. If an answer exceeds the limit, the node ignores the additional entries, but
    /// reading them has already used memory.
    pub max_bytes: u64,
    /// The purpose of the request.
    pub purpose: Purpose,
}

impl EntriesRequest {
    /// Creates a request for the entries from `first` to `last`.
    #[must_use]
    pub const fn new(first: LogIndex, last: LogIndex, max_bytes: u64, purpose: Purpose) -> Self {
        Self {
            first,
            last,
            max_bytes,
            purpose,
        }
    }
}

/// The data that the embedder has acknowledged as durable: see [`Storage::acknowledged`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct Acknowledged {
    /// The last durable entry of the log.
    pub last_log: LogId,
    /// The durable term.
    pub current_term: Term,
    /// The durable vote in that term.
    pub voted_for: Option<NodeId>,
    /// Whether the default of [`Storage::acknowledged`] looks for `last_log`.
    pub(crate) is_sampled: bool,
}

/// Reads the data that the embedder has persisted.
///
/// # Contract
///
/// * The log is a run of entries from [`first_index`](Self::first_index) to
///   [`last_index`](Self::last_index) without a hole. If there is a snapshot before the log, it
///   ends at `first_index - 1`. An empty log has `last_index == first_index - 1`.
/// * An answer reflects every write that was acknowledged through
///   [`RawNode::persisted`](crate::RawNode::persisted),
///   [`RawNode::advance`](crate::RawNode::advance) or [`RawNode::drive`](crate::RawNode::drive). It
///   may also reflect later writes.
/// * All data returned at startup is durable, also the commit index. The node relies on this when
///   it answers its peers, and when it applies membership changes. If the previous process wrote
///   data without an fsync, the operating system can still lose this data. So sync existing files
///   when you open the store.
/// * Only the embedder changes the storage. The embedder appends the entries of a `Ready`: they
///   replace the existing entries from the first new index on. The embedder also installs the
///   snapshot of a `Ready`, and compacts the log.
/// * You may compact the log up to an entry if three conditions are met: the entry is applied, a
///   durable snapshot contains it, and the durable commit index is not before it. You need not tell
///   the node about the compaction.
/// * Methods return errors; they do not panic.
///
/// A node stops if its `Storage` fails or breaks this contract, and reports the reason: see
/// [`Halted`](crate::Halted). Two errors do not count as failures: [`StorageError::Compacted`] for
/// positions that compaction has removed, and [`StorageError::TemporarilyUnavailable`] from methods
/// that allow it.
pub trait Storage {
    /// Returns the state from which the node starts. Called only before and at the start.
    ///
    /// # Errors
    ///
    /// Returns an error if the state cannot be read. The node does not start.
    fn initial_state(&self) -> Result<InitialState, StorageError>;

    /// Returns the requested entries, or at least the first of them.
    ///
    /// # Errors
    ///
    /// * [`StorageError::Compacted`] if `first` is below [`first_index`](Self::first_index).
    /// * [`StorageError::TemporarilyUnavailable`] if the entries must be fetched first. The node
    ///   asks again later.
    /// * Any other error if the entries cannot be read. The node stops.
    fn entries(&self, request: &EntriesRequest) -> Result<Entries, StorageError>;

    /// Returns the term of the entry at `index`, which is between `first_index - 1` and
    /// `last_index`.
    ///
    /// # Errors
    ///
    /// * [`StorageError::Compacted`] for an index below `first_index - 1`.
    /// * [`StorageError::Unavailable`] for an index beyond `last_index`.
    /// * Any other error if the term cannot be read.
    fn term(&self, index: LogIndex) -> Result<Term, StorageError>;

    /// Returns the index of the first entry in the log. If the log is empty, returns the index that
    /// its next entry will have.
    ///
    /// # Errors
    ///
    /// Returns an error if the index cannot be read.
    fn first_index(&self) -> Result<LogIndex, StorageError>;

    /// Returns the index of the last entry, or `first_index - 1` if the log is empty.
    ///
    /// # Errors
    ///
    /// Returns an error if the index cannot be read.
    fn last_index(&self) -> Result<LogIndex, StorageError>;

    /// Returns a snapshot of an applied state, for the peer `to`. The snapshot contains at least
    /// the entry at `request_index`.
    ///
    /// The snapshot contains the membership as of its last entry. If this membership does not
    /// contain `to`, the node asks again with a higher `request_index`.
    ///
    /// If no existing snapshot contains the entry at `request_index`, create a new one. Until it is
    /// available, return [`StorageError::TemporarilyUnavailable`]. The node then requests a
    /// snapshot from the run loop: see [`Ready::snapshot_wanted`](crate::Ready::snapshot_wanted)
    /// and [`Duties::create_snapshot`](crate::Duties::create_snapshot).
    ///
    /// After a restart, [`RawNode::drive`](crate::RawNode::drive) may ask for the snapshot with
    /// which the log begins, to restore the state machine. In this case, `to` is the id of this
    /// node, and you must return the snapshot immediately.
    ///
    /// # Errors
    ///
    /// * [`StorageError::TemporarilyUnavailable`] while the snapshot is being created. The node
    ///   asks again later.
    /// * Any other error if it is impossible to create a snapshot. The node stops.
    fn snapshot(&self, request_index: LogIndex, to: NodeId) -> Result<Snapshot, StorageError>;

    /// Receives the last entry, the term and the vote that the embedder has acknowledged as
    /// durable. The node calls this method after each acknowledgement.
    ///
    /// It detects a run loop that acknowledges a write without storing it. Such a mistake is
    /// systematic, so the default checks only snapshots and the first entries after a start, with
    /// [`term`](Self::term). Your own version can check all three values at each call. If the
    /// embedder has already written more, the storage can contain later values instead.
    ///
    /// # Errors
    ///
    /// Return [`StorageError::Contract`] if acknowledged data is missing. The node then stops
    /// before it counts its own vote or commits entries. Messages that depend on the missing data
    /// may already have been sent.
    fn acknowledged(&self, acknowledged: &Acknowledged) -> Result<(), StorageError> {
        acknowledged.check_sample(self)
    }

    /// Returns whether a snapshot has other members than its position on purpose. Only
    /// `almadia-host` does this: it replaces placeholders before it sends them.
    #[doc(hidden)]
    fn amends_snapshot_members(&self) -> bool {
        false
    }
}

impl Acknowledged {
    #[inline]
    fn check_sample(&self, storage: &(impl Storage + ?Sized)) -> Result<(), StorageError> {
        match self.is_sampled {
            true => check_contains(storage, self.last_log),
            false => Ok(()),
        }
    }
}

#[cold]
fn check_contains(storage: &(impl Storage + ?Sized), entry: LogId) -> Result<(), StorageError> {
    match storage.term(entry.index) {
        Ok(term) if term == entry.term => Ok(()),
        Err(StorageError::Compacted) => Ok(()),
        Ok(_) | Err(StorageError::Unavailable) => Err(StorageError::RunLoop(
            "a write was reported as done, but the storage lacks it; store the snapshot and the \
             entries of a Ready before you call advance or persisted",
        )),
        Err(error) => Err(error),
    }
}

macro_rules! forward_storage {
    ($($pointer:ty),*) => {$(
        impl<T: Storage + ?Sized> Storage for $pointer {
            fn initial_state(&self) -> Result<InitialState, StorageError> {
                (**self).initial_state()
            }

            fn entries(&self, request: &EntriesRequest) -> Result<Entries, StorageError> {
                (**self).entries(request)
            }

            fn term(&self, index: LogIndex) -> Result<Term, StorageError> {
                (**self).term(index)
            }

            fn first_index(&self) -> Result<LogIndex, StorageError> {
                (**self).first_index()
            }

            fn last_index(&self) -> Result<LogIndex, StorageError> {
                (**self).last_index()
            }

            fn snapshot(&self, request_index: LogIndex, to: NodeId) -> Result<Snapshot, StorageError> {
                (**self).snapshot(request_index, to)
            }

            fn acknowledged(&self, acknowledged: &Acknowledged) -> Result<(), StorageError> {
                (**self).acknowledged(acknowledged)
            }

            fn amends_snapshot_members(&self) -> bool {
                (**self).amends_snapshot_members()
            }
        }
    )*};
}

// A node can own its storage through a pointer. So the type of the storage can be chosen at run
// time.
forward_storage!(Box<T>, Arc<T>, &T);

/// The reason why a [`Storage`] did not return the requested data.
///
/// Any such error of your [`Duties`](crate::Duties) stops the node, even
/// `TemporarilyUnavailable`. An error of [`RawNode::term`](crate::RawNode::term) does not.
#[derive(Clone, Debug, Error)]
#[non_exhaustive]
pub enum StorageError {
    /// Return this if the position was removed by compaction. A leader then sends a snapshot to the
    /// peer that needs it.
    #[error("the position asked for has been compacted")]
    Compacted,
    /// Return this if the position is beyond the end of the log. The node stops, because it
    /// requests only entries that the log must contain.
    #[error("the position asked for is beyond the end of the log")]
    Unavailable,
    /// Return this if the data must be fetched first. The node asks again later.
    #[error("temporarily unavailable")]
    TemporarilyUnavailable,
    /// The returned data violates the contract of [`Storage`]. The node detects this, and stops.
    /// Correct the storage. `almadia-harness` has tests that find such faults.
    #[error("the Storage broke its contract: {0}")]
    Contract(&'static str),
    /// Return this if the disk or another part of your program has failed. The node stops.
    #[error("the Storage failed: {0}")]
    Other(Arc<dyn StdError + Send + Sync>),
    /// The run loop has left out a step, or has made a wrong one. The text names it. Correct the
    /// loop, and start the node again.
    #[error("the run loop is faulty: {0}")]
    RunLoop(&'static str),
}

impl StorageError {
    /// Wraps an error of the embedder. This can also be a boxed error, an error of `anyhow`, or a
    /// text.
    pub fn other(error: impl Into<Box<dyn StdError + Send + Sync>>) -> Self {
        Self::Other(Arc::from(error.into()))
    }
}

/// Compares errors of the embedder by their text.
impl PartialEq for StorageError {
    fn eq(&self, other: &Self) -> bool {
        core::mem::discriminant(self) == core::mem::discriminant(other)
            && self.to_string() == other.to_string()
    }
}

impl Eq for StorageError {}

impl Hash for StorageError {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.to_string().hash(state);
    }
}
