//! The adapter through which the `almadia` node reads the storage of the application.
//!
//! Either the `almadia` node or the application has the storage. The node has it during a call, and
//! the application has it between two calls.

use std::ops::{Deref, DerefMut};

use almadia::{
    Entries, EntriesRequest, InitialState, LogIndex, NodeId, Purpose, Snapshot, StorageError, Term,
};

use crate::convert::{
    conf_state_to_native, entry_to_native, hard_state_to_native, snapshot_to_native, term_to_native,
};
use crate::eraftpb::{self, Entry, HardState};
use crate::errors;
use crate::storage::{GetEntriesContext, RaftState, Storage};

/// A container that holds the storage, or is empty.
///
/// The application and the `almadia` node have one container each. At the beginning of a call, the
/// storage moves to the container of the node. At the end of the call, it moves back.
#[derive(Debug)]
pub struct Place<T> {
    storage: Option<Box<T>>,
}

impl<T> Place<T> {
    pub(crate) fn new(storage: T) -> Self {
        Self {
            storage: Some(Box::new(storage)),
        }
    }

    pub(crate) const fn empty() -> Self {
        Self { storage: None }
    }

    /// Returns the storage.
    ///
    /// # Panics
    ///
    /// If a call of the node has panicked.
    #[must_use]
    pub fn into_inner(self) -> T {
        *self.storage.expect("no call of the node is running")
    }

    /// Exchanges the contents of two containers.
    pub(crate) const fn swap(&mut self, other: &mut Self) {
        std::mem::swap(&mut self.storage, &mut other.storage);
    }

    fn get(&self) -> Result<&T, StorageError> {
        let storage = self.storage.as_deref();
        storage.ok_or(StorageError::Contract(
            "the node can use the storage only during a call",
        ))
    }
}

impl<T> Deref for Place<T> {
    type Target = T;

    fn deref(&self) -> &T {
        self.storage
            .as_deref()
            .expect("no call of the node is running")
    }
}

impl<T> DerefMut for Place<T> {
    fn deref_mut(&mut self) -> &mut T {
        self.storage
            .as_deref_mut()
            .expect("no call of the node is running")
    }
}

/// Forwards all calls to the storage. So the field `store` of a [`RaftLog`](crate::RaftLog) can be
/// used like the storage itself.
impl<T: Storage> Storage for Place<T> {
    fn initial_state(&self) -> errors::Result<RaftState> {
        (**self).initial_state()
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        context: GetEntriesContext,
    ) -> errors::Result<Vec<Entry>> {
        (**self).entries(low, high, max_size, context)
    }

    fn term(&self, idx: u64) -> errors::Result<u64> {
        (**self).term(idx)
    }

    fn first_index(&self) -> errors::Result<u64> {
        (**self).first_index()
    }

    fn last_index(&self) -> errors::Result<u64> {
        (**self).last_index()
    }

    fn snapshot(&self, request_index: u64, to: u64) -> errors::Result<eraftpb::Snapshot> {
        (**self).snapshot(request_index, to)
    }
}

fn error(error: errors::Error) -> StorageError {
    let errors::Error::Store(cause) = &error else {
        return StorageError::other(error);
    };
    match cause {
        errors::StorageError::Compacted => StorageError::Compacted,
        errors::StorageError::Unavailable => StorageError::Unavailable,
        errors::StorageError::LogTemporarilyUnavailable
        | errors::StorageError::SnapshotTemporarilyUnavailable => {
            StorageError::TemporarilyUnavailable
        }
        errors::StorageError::SnapshotOutOfDate | errors::StorageError::Other(_) => {
            StorageError::other(error)
        }
    }
}

/// Returns the index of the first entry that the `almadia` node can use. The node can use an entry
/// only if the storage knows the term of the previous entry.
///
/// Usually, this is the first entry in the storage. But some storages forget the term of an entry
/// when they remove the entry. For example, a storage has removed all entries up to 5, and does not
/// know the term of entry 5. Then the node cannot use entry 6, but it can use entry 7, because the
/// storage knows the term of entry 6. So this function returns 7. This is safe because the
/// application has applied entry 6, or receives it separately: see `start.rs`.
pub(crate) fn first_known<T: Storage>(storage: &T) -> errors::Result<u64> {
    let first = storage.first_index()?;
    Ok(first + u64::from(first > 1 && term(storage, first - 1)?.is_none()))
}

/// Returns the term of an entry, or `None` if the storage has removed the entry and has forgotten
/// its term.
pub(crate) fn term<T: Storage>(storage: &T, index: u64) -> errors::Result<Option<u64>> {
    use errors::StorageError::{Compacted, Unavailable};

    let first = storage.first_index()?;
    if index == 0 || index + 1 < first {
        return Ok((first <= 1).then_some(0));
    }
    match storage.term(index) {
        Err(errors::Error::Store(Compacted)) => Ok(None),
        Err(errors::Error::Store(Unavailable)) if index < first => Ok(None),
        // The first snapshot of a cluster has the index 1, or no entries after it.
        Ok(0) if 1 < index && index < first && first <= storage.last_index()? => Ok(None),
        term => Ok(Some(term_to_native(term?, index))),
    }
}

// raft 0.7 never asks for a removed entry or its term. So a storage may answer such requests in any
// way.
impl<T: Storage> almadia::Storage for Place<T> {
    fn initial_state(&self) -> Result<InitialState, StorageError> {
        let storage = self.get()?;
        let mut state = storage.initial_state().map_err(error)?;
        repair(&mut state.hard_state, storage).map_err(error)?;
        Ok(InitialState {
            hard_state: hard_state_to_native(&state.hard_state),
            conf_state: conf_state_to_native(&state.conf_state),
        })
    }

    fn entries(&self, request: &EntriesRequest) -> Result<Entries, StorageError> {
        let (low, high) = (request.first.0, request.last.next().0);
        let storage = self.get()?;
        if low < storage.first_index().map_err(error)? {
            return Err(StorageError::Compacted);
        }
        let context = GetEntriesContext::new(request.purpose);
        let entries = storage.entries(low, high, request.max_bytes, context);
        // Some storages ignore the end of the range.
        let entries = entries
            .map_err(error)?
            .into_iter()
            .take((high - low) as usize)
            .map(entry_to_native);
        entries.collect::<errors::Result<Entries>>().map_err(error)
    }

    fn term(&self, index: LogIndex) -> Result<Term, StorageError> {
        let term = term(self.get()?, index.0).map_err(error)?;
        term.map(Term).ok_or(StorageError::Compacted)
    }

    fn first_index(&self) -> Result<LogIndex, StorageError> {
        first_known(self.get()?).map(LogIndex).map_err(error)
    }

    fn last_index(&self) -> Result<LogIndex, StorageError> {
        self.get()?.last_index().map(LogIndex).map_err(error)
    }

    fn snapshot(&self, request_index: LogIndex, to: NodeId) -> Result<Snapshot, StorageError> {
        let storage = self.get()?;
        let mut snapshot = snapshot_with(storage, request_index.0, to.get()).map_err(error)?;
        let index = snapshot.get_metadata().index;
        if index > storage.last_index().map_err(error)? {
            return Err(StorageError::TemporarilyUnavailable);
        }
        // Some storages write their current term into the snapshot.
        if let Ok(term) = almadia::Storage::term(self, LogIndex(index)) {
            snapshot.mut_metadata().term = term.0;
        }
        Ok(snapshot_to_native(snapshot))
    }

    /// raft 0.7 does not stop here. `raft/writes.rs` has its rule for missing entries.
    fn acknowledged(&self, _: &almadia::Acknowledged) -> Result<(), StorageError> {
        Ok(())
    }
}

/// Returns a snapshot that really contains the entry at `index`.
///
/// raft 0.7 usually passes 0 as the index. Many storages answer a higher index with their old
/// snapshot, and only replace its index. A follower that restores such a snapshot lacks commands.
/// So this function passes the index only if the first answer is too old, and accepts the second
/// answer only if its content differs.
fn snapshot_with<T: Storage>(
    storage: &T,
    index: u64,
    to: u64,
) -> errors::Result<eraftpb::Snapshot> {
    let is_recent = |it: &eraftpb::Snapshot| it.get_metadata().index >= index.max(1);
    let last = storage.snapshot(0, to)?;
    if is_recent(&last) {
        return Ok(last);
    }
    let is_other = |it: &eraftpb::Snapshot| {
        it.data != last.data
            || it.get_metadata().get_conf_state() != last.get_metadata().get_conf_state()
            || it.get_metadata().index > index
    };
    let requested = storage
        .snapshot(index, to)
        .ok()
        .filter(|it| is_recent(it) && is_other(it));
    requested.ok_or(errors::StorageError::SnapshotTemporarilyUnavailable.into())
}

/// Makes a stored hard state fit the log.
///
/// Applications write the log and the hard state separately, so a crash can leave either of them
/// behind. The node has then sent nothing that depends on these writes. Some applications also
/// create their first snapshot or their first entries without a hard state.
pub(crate) fn repair<T: Storage>(state: &mut HardState, storage: &T) -> errors::Result<()> {
    let (start, last) = (
        first_known(storage)?.saturating_sub(1),
        storage.last_index()?,
    );
    let term = term(storage, last)?.unwrap_or(0);
    if state.commit > last {
        // The missing write may have replaced entries, unless they come from the same leader.
        state.commit = if term == state.term { last } else { start };
    }
    if state.term < term {
        (state.term, state.vote) = (term, 0);
    }
    state.commit = state.commit.max(start);
    Ok(())
}

impl GetEntriesContext {
    const fn new(purpose: Purpose) -> Self {
        Self(Some(purpose), matches!(purpose, Purpose::Send(_)))
    }
}

/// A storage that the `almadia` node may only look at. It creates no snapshots, and fetches no
/// entries in the background.
pub(crate) struct Borrowed<'a, T>(&'a T);

impl<'a, T> Borrowed<'a, T> {
    pub(crate) fn of(storage: &'a T) -> Place<Self> {
        Place::new(Self(storage))
    }
}

impl<T: Storage> Storage for Borrowed<'_, T> {
    fn initial_state(&self) -> errors::Result<RaftState> {
        self.0.initial_state()
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        _: GetEntriesContext,
    ) -> errors::Result<Vec<Entry>> {
        self.0
            .entries(low, high, max_size, GetEntriesContext::empty(false))
    }

    fn term(&self, idx: u64) -> errors::Result<u64> {
        self.0.term(idx)
    }

    fn first_index(&self) -> errors::Result<u64> {
        self.0.first_index()
    }

    fn last_index(&self) -> errors::Result<u64> {
        self.0.last_index()
    }

    fn snapshot(&self, _: u64, _: u64) -> errors::Result<eraftpb::Snapshot> {
        Err(errors::StorageError::SnapshotTemporarilyUnavailable.into())
    }
}
