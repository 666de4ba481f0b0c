//! An adapter that gives an almadia log store the storage interface of raft-rs.
//!
//! Owns the conversion of requests, results and errors. Must not depend on the node that reads the
//! data. Only reads data: `raft_rs.rs` writes it.

use std::cell::RefCell;

use almadia::{
    Applied, EntriesRequest, HardState, LogIndex, Membership, NodeId, Purpose, Snapshot,
    Storage as _, StorageError,
};
use raft::eraftpb;
use raft::{GetEntriesContext, RaftState, StorageError as TheirError};

use super::common::to_raft_rs;
use crate::embedder::Store;
use crate::unreliable::{Answers, Unreliable};

/// The log store of a raft-rs node, and the requests that it could not answer immediately.
pub(super) struct Adapter<S> {
    pub(super) store: Unreliable<S>,
    /// The position and the membership of the state machine when the node started. The stored commit
    /// index can be lower, because it is written without an fsync. raft-rs would panic if it
    /// started with a commit index below `applied`. So the adapter returns a commit index of at
    /// least `applied`.
    applied: Applied,
    /// The requests for entries that the store could not return yet. raft-rs repeats them later.
    pub(super) to_fetch: RefCell<Vec<GetEntriesContext>>,
}

impl<S> Adapter<S> {
    pub(super) const fn new(store: Unreliable<S>, applied: Applied) -> Self {
        Self {
            store,
            applied,
            to_fetch: RefCell::new(Vec::new()),
        }
    }
}

/// Converts an error of the storage. Most errors have no equivalent in raft-rs, and become `Other`.
#[allow(
    clippy::wildcard_enum_match_arm,
    reason = "future versions can add errors, and raft-rs has no variants for them"
)]
fn error(error: StorageError) -> raft::Error {
    match error {
        StorageError::Compacted => raft::Error::Store(TheirError::Compacted),
        StorageError::Unavailable => raft::Error::Store(TheirError::Unavailable),
        error => raft::Error::Store(TheirError::Other(Box::new(error))),
    }
}

fn is_for(snapshot: &Snapshot, to: NodeId) -> bool {
    let members = Membership::try_from(&snapshot.conf_state);
    members.is_ok_and(|members| members.contains(to))
}

impl<S: Store> raft::Storage for Adapter<S> {
    fn initial_state(&self) -> raft::Result<RaftState> {
        let state = self.store.initial_state().map_err(error)?;
        let hard_state = HardState {
            commit_index: state.hard_state.commit_index.max(self.applied.index()),
            ..state.hard_state
        };
        Ok(RaftState::new(
            to_raft_rs(&hard_state),
            to_raft_rs(self.applied.conf_state()),
        ))
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        context: GetEntriesContext,
    ) -> raft::Result<Vec<eraftpb::Entry>> {
        let max_bytes = max_size.into().unwrap_or(u64::MAX);
        let [first, last] = [LogIndex(low), LogIndex(high).previous()];
        let request = EntriesRequest::new(first, last, max_bytes, Purpose::Scan);
        // raft-rs can wait only for entries that it wants to send to a peer. All other requests
        // must be answered immediately.
        let is_late = self.store.answers() == Answers::Later;
        let result = if is_late && !context.can_async() {
            self.store.inner().entries(&request)
        } else {
            self.store.entries(&request)
        };
        match result {
            Ok(entries) => Ok(entries.iter().map(to_raft_rs).collect()),
            Err(StorageError::TemporarilyUnavailable) => {
                self.to_fetch.borrow_mut().push(context);
                Err(raft::Error::Store(TheirError::LogTemporarilyUnavailable))
            }
            Err(failure) => Err(error(failure)),
        }
    }

    fn term(&self, index: u64) -> raft::Result<u64> {
        let term = self.store.term(LogIndex(index)).map_err(error)?;
        Ok(term.0)
    }

    fn first_index(&self) -> raft::Result<u64> {
        Ok(self.store.first_index().map_err(error)?.0)
    }

    fn last_index(&self) -> raft::Result<u64> {
        Ok(self.store.last_index().map_err(error)?.0)
    }

    fn snapshot(&self, request_index: u64, to: u64) -> raft::Result<eraftpb::Snapshot> {
        let late = || raft::Error::Store(TheirError::SnapshotTemporarilyUnavailable);
        let to = NodeId::new(to).ok_or_else(late)?;
        match self.store.snapshot(LogIndex(request_index), to) {
            // A snapshot that was made before the peer became a member cannot be used for that
            // peer.
            Ok(snapshot) if !is_for(&snapshot, to) => Err(late()),
            Ok(snapshot) => Ok(to_raft_rs(&snapshot)),
            Err(StorageError::TemporarilyUnavailable) => Err(late()),
            Err(failure) => Err(error(failure)),
        }
    }
}
