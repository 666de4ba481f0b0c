//! A storage that can delay its results, or fail, to test how nodes handle this.
//!
//! Owns the choice between a correct result and an error. Must not know the stored data.

use std::cell::Cell;

use almadia::{
    Acknowledged, Entries, EntriesRequest, InitialState, LogIndex, NodeId, Snapshot, Storage,
    StorageError, Term,
};

use crate::storage::check_acknowledged;

/// The way in which a storage responds to a read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Answers {
    /// The storage returns correct results.
    #[default]
    Sound,
    /// Entries and snapshots are temporarily unavailable. All other results are correct.
    Later,
    /// Every read fails.
    Failing,
}

/// A storage that can return errors instead of its data.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Unreliable<S> {
    inner: S,
    answers: Cell<Answers>,
    /// Whether only the underlying storage checks the writes that were reported as durable.
    is_trusting: Cell<bool>,
}

impl<S> Unreliable<S> {
    /// Creates a storage that returns correct results.
    pub(crate) const fn new(inner: S) -> Self {
        Self {
            inner,
            answers: Cell::new(Answers::Sound),
            is_trusting: Cell::new(false),
        }
    }

    /// Returns the underlying storage.
    #[must_use]
    pub const fn inner(&self) -> &S {
        &self.inner
    }

    pub(crate) const fn inner_mut(&mut self) -> &mut S {
        &mut self.inner
    }

    /// Sets how the storage answers reads. Returns the previous value.
    pub(crate) fn set_answers(&self, answers: Answers) -> Answers {
        self.answers.replace(answers)
    }

    /// Leaves [`Storage::acknowledged`] to the underlying storage.
    pub(crate) fn trust_writes(&self) {
        self.is_trusting.set(true);
    }

    /// Returns how the storage answers reads.
    #[cfg(feature = "raft-rs")]
    pub(crate) fn answers(&self) -> Answers {
        self.answers.get()
    }

    /// Returns the underlying storage, or an error if the storage is set to [`Answers::Failing`].
    fn readable(&self) -> Result<&S, StorageError> {
        match self.answers.get() {
            Answers::Sound | Answers::Later => Ok(&self.inner),
            Answers::Failing => Err(StorageError::other(std::io::Error::other("a bad sector"))),
        }
    }

    /// Returns the underlying storage for a read of entries or a snapshot. Returns an error if
    /// these are unavailable.
    fn at_hand(&self) -> Result<&S, StorageError> {
        match self.answers.get() {
            Answers::Later => Err(StorageError::TemporarilyUnavailable),
            Answers::Sound | Answers::Failing => self.readable(),
        }
    }
}

impl<S: Storage> Storage for Unreliable<S> {
    fn initial_state(&self) -> Result<InitialState, StorageError> {
        self.readable()?.initial_state()
    }

    fn entries(&self, request: &EntriesRequest) -> Result<Entries, StorageError> {
        self.at_hand()?.entries(request)
    }

    fn term(&self, index: LogIndex) -> Result<Term, StorageError> {
        self.readable()?.term(index)
    }

    fn first_index(&self) -> Result<LogIndex, StorageError> {
        self.readable()?.first_index()
    }

    fn last_index(&self) -> Result<LogIndex, StorageError> {
        self.readable()?.last_index()
    }

    fn snapshot(&self, request_index: LogIndex, to: NodeId) -> Result<Snapshot, StorageError> {
        self.at_hand()?.snapshot(request_index, to)
    }

    /// Checks that the storage contains all data that the run loop has reported as durable. So if
    /// the run loop has omitted a write, the check finds this before data is lost.
    fn acknowledged(&self, acknowledged: &Acknowledged) -> Result<(), StorageError> {
        let inner = self.readable()?;
        inner.acknowledged(acknowledged)?;
        if self.is_trusting.get() {
            return Ok(());
        }
        check_acknowledged(inner, acknowledged)
            .map_err(|breach| StorageError::Contract(breach.clause.words()))
    }
}
