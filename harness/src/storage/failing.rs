//! A wrapper that makes the reads of a `Storage` fail.
//!
//! Owns the count of reads, and the decision which of them fail.

use std::io;
use std::sync::atomic::{AtomicU64, Ordering};

use almadia::{
    Acknowledged, Entries, EntriesRequest, InitialState, LogIndex, NodeId, Snapshot, Storage,
    StorageError, Term,
};

/// A [`Storage`] whose reads fail after a given number of reads. Use it to test that a node stops
/// after a failed read, and that your code handles this correctly.
#[derive(Debug)]
pub struct FailingReads<S> {
    storage: S,
    reads: AtomicU64,
    fails_after: u64,
}

impl<S> FailingReads<S> {
    /// Wraps a storage. The first `reads` reads succeed. Every later read fails with
    /// [`StorageError::Other`]. If `reads` is [`u64::MAX`], no read fails.
    #[must_use]
    pub const fn after(reads: u64, storage: S) -> Self {
        Self {
            storage,
            reads: AtomicU64::new(0),
            fails_after: reads,
        }
    }

    /// Returns the number of reads until now, including failed reads.
    #[must_use]
    pub fn reads(&self) -> u64 {
        self.reads.load(Ordering::Relaxed)
    }

    /// Returns the underlying storage.
    #[must_use]
    pub const fn inner(&self) -> &S {
        &self.storage
    }

    /// Returns the underlying storage for writes.
    pub const fn inner_mut(&mut self) -> &mut S {
        &mut self.storage
    }

    /// Returns the underlying storage.
    #[must_use]
    pub fn into_inner(self) -> S {
        self.storage
    }

    /// Returns the error that all failed reads return.
    #[must_use]
    pub fn error() -> StorageError {
        StorageError::other(io::Error::other("simulated read failure"))
    }

    fn count(&self) -> Result<&S, StorageError> {
        if self.reads.fetch_add(1, Ordering::Relaxed) < self.fails_after {
            Ok(&self.storage)
        } else {
            Err(Self::error())
        }
    }
}

impl<S: Storage> Storage for FailingReads<S> {
    fn initial_state(&self) -> Result<InitialState, StorageError> {
        self.count()?.initial_state()
    }

    fn entries(&self, request: &EntriesRequest) -> Result<Entries, StorageError> {
        self.count()?.entries(request)
    }

    fn term(&self, index: LogIndex) -> Result<Term, StorageError> {
        self.count()?.term(index)
    }

    fn first_index(&self) -> Result<LogIndex, StorageError> {
        self.count()?.first_index()
    }

    fn last_index(&self) -> Result<LogIndex, StorageError> {
        self.count()?.last_index()
    }

    fn snapshot(&self, request_index: LogIndex, to: NodeId) -> Result<Snapshot, StorageError> {
        self.count()?.snapshot(request_index, to)
    }

    /// Passes the call to the underlying storage. The call is not a read, so the wrapper does not
    /// count it and never makes it fail.
    fn acknowledged(&self, acknowledged: &Acknowledged) -> Result<(), StorageError> {
        self.storage.acknowledged(acknowledged)
    }
}
