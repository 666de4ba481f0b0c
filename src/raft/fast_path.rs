//! A fast path for the most frequent messages: new entries from the known leader, and their
//! acknowledgements.
//!
//! Owns the conditions for the fast path. The most important ones are:
//!
//! * The message is from the current term.
//! * New entries come from the known leader, and begin directly after the end of the log.
//! * An acknowledgement comes from a known peer that is in the state `Replicate`.
//!
//! All other messages take the slow path through `validation.rs` and the roles. For a message on
//! the fast path, the slow path would have the same result.

use super::core::{Core, SnapshotRequest};
use super::leader::Leader;
use super::{Raft, Role};
use crate::message::{AppendEntries, AppendEntriesResponse, Body, Message};
use crate::progress::ProgressState;
use crate::storage::{Storage, StorageError};
use crate::types::{LogIndex, NodeId};

/// Whether the fast path has processed a message, and whether the node may have work now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FastPath {
    /// The fast path does not handle this message, and has changed nothing.
    NotTaken,
    /// The fast path has processed the message, which contained nothing new. So the node has no new
    /// work.
    NoNewWork,
    /// The fast path has processed the message, and the node may have new work. The node has taken
    /// out the entries, if there were any. So the message owns no memory any more, and the caller
    /// can skip its destructor.
    MayHaveWork,
}

impl<S: Storage> Raft<S> {
    /// Processes the message if the fast path can handle it.
    pub(super) fn step_fast_path(
        &mut self,
        message: &mut Message,
    ) -> Result<FastPath, StorageError> {
        let core = &mut self.core;
        if message.to != core.id() || message.term != core.current_term {
            return Ok(FastPath::NotTaken);
        }
        if let Body::AppendEntries(append) = &mut message.body {
            return match &self.role {
                Role::Follower(follower) if follower.leader == Some(message.from) => {
                    core.continue_log(message.from, append)
                }
                Role::Follower(_)
                | Role::PreCandidate(_)
                | Role::Candidate(_)
                | Role::Leader(_) => Ok(FastPath::NotTaken),
            };
        }
        let Body::AppendEntriesResponse(AppendEntriesResponse::Accepted {
            match_index,
            commit_index,
        }) = message.body
        else {
            return Ok(FastPath::NotTaken);
        };
        Ok(match &mut self.role {
            Role::Leader(leader) => {
                leader.count_acknowledgement(core, message.from, match_index, commit_index)
            }
            Role::Follower(_) | Role::PreCandidate(_) | Role::Candidate(_) => FastPath::NotTaken,
        })
    }
}

impl<S: Storage> Core<S> {
    /// Appends entries from the known leader if they begin directly after the end of the log
    /// (Raft 5.3).
    fn continue_log(
        &mut self,
        leader: NodeId,
        append: &mut AppendEntries,
    ) -> Result<FastPath, StorageError> {
        let end = self.log.last();
        let last_new = append.entries.last_id().unwrap_or(end);
        let continues_log = append.prev_log == end
            && append.entries.follow_in_full(end)
            && last_new.term <= self.current_term
            && append.leader_commit <= LogIndex::MAX
            && self.snapshot_request == SnapshotRequest::None
            && !self.config.witness;
        if !continues_log {
            return Ok(FastPath::NotTaken);
        }
        self.heard_from_leader();
        self.take_entries(leader, &mut append.entries, last_new, append.leader_commit)?;
        debug_assert!(append.entries.is_empty(), "all entries must be new");
        Ok(FastPath::MayHaveWork)
    }
}

impl Leader {
    /// Processes an acknowledgement from a peer (Figure 2). Leaves it to the slow path if the peer
    /// is not in the state `Replicate`, or if a leader transfer is in progress.
    fn count_acknowledgement<S: Storage>(
        &mut self,
        core: &mut Core<S>,
        from: NodeId,
        match_index: LogIndex,
        commit_index: LogIndex,
    ) -> FastPath {
        let is_in_log = match_index.max(commit_index) <= core.log.last_index();
        if !is_in_log || self.transfer.is_some() {
            return FastPath::NotTaken;
        }
        let Some(progress) = self.progress_mut(from) else {
            return FastPath::NotTaken;
        };
        if !matches!(progress.state, ProgressState::Replicate { .. }) {
            return FastPath::NotTaken;
        }
        progress.heard_of_commit(commit_index);
        // If witnesses are known, an acknowledgement without news also matters: a witness may wait
        // for a peer that was silent.
        if match_index <= progress.match_index && !core.knows_witnesses() {
            return FastPath::NoNewWork;
        }
        progress.accepted(match_index, true);
        if match_index > core.log.commit_index() {
            self.commit(core);
        }
        FastPath::MayHaveWork
    }
}
