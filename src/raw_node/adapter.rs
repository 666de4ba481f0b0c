//! Calls for `almadia-raft`, which offers the API of raft-rs on this node, and for the harness.
//! They are no part of the API.
//!
//! Owns only the calls. The rules are in `raft/adapter.rs`.

use alloc::boxed::Box;
use alloc::vec::Vec;

use bytes::Bytes;

use super::RawNode;
use crate::entry::{Entry, Payload, Snapshot};
use crate::error::{AcknowledgeError, Halted, ProposeError, ReadError, RequestSnapshotError};
use crate::membership::Membership;
use crate::progress::ProgressState;
use crate::raft::{Role, SnapshotRequest};
use crate::ready::{ReadState, Ready};
use crate::status::Timers;
use crate::storage::Storage;
use crate::types::{LogId, LogIndex, NodeId};

#[doc(hidden)]
impl<S: Storage> RawNode<S> {
    /// Returns the number of reads that wait for their read index (Thesis 6.4). On a leader, this
    /// number includes the reads that peers have forwarded to it.
    #[must_use]
    pub fn pending_reads(&self) -> usize {
        self.raft.pending_reads()
    }

    /// Returns the number of the last [`Ready`] that the node has returned, or 0.
    #[must_use]
    pub fn last_ready_number(&self) -> u64 {
        self.raft.core.durability.last_ready()
    }

    /// Returns the results of reads that the next [`Ready`] will contain.
    #[must_use]
    pub fn completed_reads(&self) -> &[ReadState] {
        self.raft.core.next_ready.read_states()
    }

    /// Returns a copy of the [`Ready`] that [`ready`](Self::ready) would return now, without
    /// committed entries. Use it only to look at the work: the node returns this work again.
    ///
    /// The call copies the node's state, and reads older entries from `storage`. So `storage` must
    /// have the same content as the node's own storage.
    ///
    /// # Errors
    ///
    /// Returns [`Halted`] if the node has stopped, or if `storage` fails. This does not stop the
    /// node.
    pub fn preview(&self, storage: impl Storage) -> Result<Option<Box<Ready>>, Halted> {
        self.raft.preview(storage)
    }

    /// Returns the index that a snapshot must contain, while this node waits for one that it has
    /// [requested](Self::request_snapshot) or needs to join its group.
    #[must_use]
    pub fn requested_snapshot(&self) -> Option<LogIndex> {
        match self.raft.core.snapshot_request {
            SnapshotRequest::None => None,
            SnapshotRequest::Waiting => Some(self.last_log().index),
            SnapshotRequest::Asked(index) => Some(index),
        }
    }

    /// Returns the index that this leader must have applied before it accepts a membership change.
    /// Returns `None` on other nodes.
    #[must_use]
    pub fn pending_change_index(&self) -> Option<LogIndex> {
        match &self.raft.role {
            Role::Leader(leader) => Some(leader.pending_change),
            Role::Follower(_) | Role::PreCandidate(_) | Role::Candidate(_) => None,
        }
    }

    /// Returns the entries at the end of the log that the node has in memory. They include all
    /// entries that are not durable yet. The `Storage` contains the earlier ones.
    pub fn entries_in_memory(&self) -> impl Iterator<Item = &Entry> {
        self.raft.core.log.in_memory()
    }

    /// Returns the timers for elections and heartbeats.
    #[must_use]
    #[inline]
    pub fn timers(&self) -> Timers {
        let core = &self.raft.core;
        Timers {
            election_elapsed_ticks: core.election_elapsed,
            election_timeout_ticks: core.randomized_election_timeout,
            heartbeat_elapsed_ticks: match &self.raft.role {
                Role::Leader(leader) => leader.ticks_since_heartbeat(core),
                Role::Follower(_) | Role::PreCandidate(_) | Role::Candidate(_) => 0,
            },
        }
    }

    /// Like [`propose`](Self::propose), but also accepts a command without bytes.
    ///
    /// # Errors
    ///
    /// Returns the reason if the proposal was rejected.
    #[inline]
    pub fn propose_any(&mut self, mut context: Bytes, data: Bytes) -> Result<LogId, ProposeError> {
        if data.is_empty() {
            return self.active().propose_empty(context);
        }
        self.active()
            .propose(&mut Payload::Data(data), &mut context)
    }

    /// Like [`request_snapshot`](Self::request_snapshot), but the node continues to use its state.
    /// If it becomes the leader, it drops the request.
    ///
    /// # Errors
    ///
    /// Returns the reason if no snapshot was requested.
    pub fn request_snapshot_keeping_state(&mut self) -> Result<(), RequestSnapshotError> {
        self.active().request_snapshot()
    }

    /// Like [`advance`](Self::advance), for a replay that lacks the `Ready`. It does not check that
    /// the earlier ones were returned.
    ///
    /// # Errors
    ///
    /// Returns the errors of `advance`.
    pub fn advance_by_number(
        &mut self,
        number: u64,
        applies_to: Option<LogIndex>,
    ) -> Result<(), AcknowledgeError> {
        let mut ready = Box::new(Ready::empty(self.raft.core.origin));
        (ready.number, ready.applies_to) = (number, applies_to);
        self.advance(ready)
    }

    /// Reports that the program never passes a write to `advance`. The node then holds back no
    /// message, even before the first call of `persisted`.
    pub fn expect_persisted(&mut self) {
        self.active().core.log.reports.has_separate_writes = true;
    }

    /// Reports that the log has lost committed entries. The node does not campaign until its log is
    /// as up-to-date as `through`, and votes only for such a log.
    pub fn note_lost_entries(&mut self, through: LogId) {
        self.active().core.note_lost_entries(through);
    }

    /// Reports whether the group has a voter that the membership lacks. If so, the node does not
    /// campaign as the only voter.
    pub fn set_lacks_voter(&mut self, lacks_voter: bool) {
        self.active().core.lacks_voter = lacks_voter;
    }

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

    /// Removes the results of reads from the next [`Ready`], and returns them.
    pub fn take_completed_reads(&mut self) -> Vec<ReadState> {
        self.active().take_completed_reads()
    }

    /// Returns the snapshot that the next [`Ready`] contains, if there is one.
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
