//! Calls for `almadia-raft`, which offers the API of raft-rs on this node. They are no part of the
//! API.
//!
//! Owns only the calls. The rules are in `raft/adapter.rs`.

use alloc::vec::Vec;

use bytes::Bytes;

use super::RawNode;
use crate::entry::Snapshot;
use crate::error::ReadError;
use crate::membership::Membership;
use crate::progress::ProgressState;
use crate::ready::ReadState;
use crate::storage::Storage;
use crate::types::{LogIndex, NodeId};

#[doc(hidden)]
impl<S: Storage> RawNode<S> {
    /// Starts a read on a leader, for the node `from`, which need not be a member. The answer to
    /// that node has `token`. If `from` is this node, the result is a [`ReadState`] with `token` as
    /// its context.
    ///
    /// The read has no time limit, and ends without a result when the node stops leading.
    ///
    /// # Errors
    ///
    /// Returns the reason if the read was rejected.
    pub fn read_index_for(&mut self, from: NodeId, token: Bytes) -> Result<(), ReadError> {
        self.active().read_index_for(from, token)
    }

    /// Returns whether [`take_completed_reads`](Self::take_completed_reads) may return anything.
    #[inline]
    #[must_use]
    pub fn may_complete_reads(&self) -> bool {
        self.raft.may_complete_reads()
    }

    /// Removes the results of reads from the next [`Ready`](crate::Ready), and returns them.
    pub fn take_completed_reads(&mut self) -> Vec<ReadState> {
        self.active().take_completed_reads()
    }

    /// Returns the snapshot that the next [`Ready`](crate::Ready) contains, if there is one.
    #[must_use]
    pub fn next_snapshot(&self) -> Option<&Snapshot> {
        self.raft.core.log.next_snapshot()
    }

    /// Returns an index in the snapshot that this peer has requested, until that snapshot has
    /// arrived.
    #[must_use]
    pub fn snapshot_requested_by(&self, peer: NodeId) -> Option<LogIndex> {
        let progress = self.progress(peer)?;
        let sent = match *progress.state() {
            ProgressState::Snapshot { pending, requested } => requested.then_some(pending),
            ProgressState::Probe { .. } | ProgressState::Replicate { .. } => None,
        };
        progress.requested_snapshot().or(sent)
    }

    /// Returns whether the node has to read the next committed entry from its storage.
    #[inline]
    #[must_use]
    pub fn applies_from_storage(&self) -> bool {
        self.raft.core.log.applies_from_storage()
    }

    /// Counts the committed entries up to `index` as returned, because the embedder has read them
    /// itself. It must have applied their membership changes. Returns the index that it must now
    /// report as applied, if any.
    pub fn skip_committed(&mut self, index: LogIndex) -> Option<LogIndex> {
        self.active().core.log.skip_committed(index)
    }

    /// Replaces the membership. Unlike [`apply_conf_change`](Self::apply_conf_change), this ends
    /// the wait for no entry.
    pub fn set_membership(&mut self, membership: Membership) {
        self.active().set_membership(membership);
    }

    /// Ends the wait for calls of [`apply_conf_change`](Self::apply_conf_change) for the entries up
    /// to `index`. The membership of a snapshot up to this index takes effect now.
    pub fn finish_changes(&mut self, index: LogIndex) {
        self.active().finish_changes(index);
    }

    /// Lets a follower commit the entries up to `index`, which the embedder has applied and removed
    /// from its storage.
    #[doc(hidden)]
    pub fn commit_removed(&mut self, index: LogIndex) {
        self.active().commit_removed(index);
    }

    /// Makes a leader commit its durable entries up to `index`, without a quorum. This breaks the
    /// rules of Raft: another leader can commit other entries at these indexes.
    pub fn commit_without_quorum(&mut self, index: LogIndex) {
        self.active().commit_without_quorum(index);
    }

    /// Changes
    /// [`Config::max_apply_unpersisted_entries`](crate::Config::max_apply_unpersisted_entries)
    /// until the next start.
    pub fn set_max_apply_unpersisted_entries(&mut self, entries: u64) {
        self.active().core.config.max_apply_unpersisted_entries = entries;
    }
}
