//! The read-only methods of a node, which return its state.
//!
//! Owns the read-only part of the public API. No query changes the node.

use alloc::vec::Vec;

use super::RawNode;
use crate::config::Config;
use crate::error::Halted;
use crate::explain::{NoLeader, NotCommitting, Paused};
use crate::membership::Membership;
use crate::progress::Progress;
use crate::raft::Role;
use crate::status::{BasicStatus, RoleKind, Status};
use crate::storage::{Storage, StorageError};
use crate::types::{HardState, LogId, LogIndex, NodeId, Term};

impl<S: Storage> RawNode<S> {
    /// Returns the id of the node.
    #[must_use]
    pub fn id(&self) -> NodeId {
        self.raft.core.id()
    }

    /// Returns the settings of the node, without [`Config::applied`].
    #[must_use]
    pub fn config(&self) -> &Config {
        &self.raft.core.config
    }

    /// Returns the role of the node.
    #[must_use]
    pub fn role(&self) -> RoleKind {
        self.raft.role.kind()
    }

    /// Returns the leader of the current term, if this node knows it.
    #[must_use]
    pub fn leader(&self) -> Option<NodeId> {
        self.raft.leader()
    }

    /// Returns the current term.
    #[must_use]
    pub fn current_term(&self) -> Term {
        self.raft.core.current_term
    }

    /// Returns the term, vote and commit index that the node has in memory. Do not persist this
    /// value yourself: a [`Ready`](crate::Ready) contains the hard state when you must persist it.
    ///
    /// On a witness, the highest bit of the commit index is set: see [`HardState::is_of_witness`].
    #[must_use]
    pub fn hard_state(&self) -> HardState {
        self.raft.core.hard_state_to_store()
    }

    /// Returns the highest index that is known to be committed.
    #[must_use]
    pub fn commit_index(&self) -> LogIndex {
        self.raft.core.log.commit_index()
    }

    /// Returns the highest index that was reported as applied.
    #[must_use]
    pub fn last_applied(&self) -> LogIndex {
        self.raft.core.log.last_applied()
    }

    /// Returns the last entry of the log, which may not be persisted yet.
    #[must_use]
    pub fn last_log(&self) -> LogId {
        self.raft.core.log.last()
    }

    /// Returns the membership that this node has applied.
    #[must_use]
    pub fn membership(&self) -> &Membership {
        &self.raft.core.membership
    }

    /// Returns the leader's information about the log of this peer. Returns `None` if this node is
    /// not the leader, or has no such peer.
    #[must_use]
    pub fn progress(&self, peer: NodeId) -> Option<&Progress> {
        if let Role::Leader(leader) = &self.raft.role {
            leader.progress(peer)
        } else {
            None
        }
    }

    /// Returns the reason why the node has stopped, or `None` if it is running.
    #[must_use]
    pub fn halted(&self) -> Option<&Halted> {
        self.raft.core.halted.as_deref()
    }

    /// Returns the most important values of the node's state. This method allocates no memory.
    #[must_use]
    pub fn basic_status(&self) -> BasicStatus {
        let core = &self.raft.core;
        BasicStatus {
            id: core.id(),
            role: self.role(),
            leader: self.leader(),
            current_term: core.current_term,
            voted_for: core.voted_for,
            commit_index: core.log.commit_index(),
            last_applied: core.log.last_applied(),
            last_log: core.log.last(),
            persisted_index: core.durability.log(),
            transferee: self.raft.transferee(),
            single_copy: self.raft.has_single_copy(),
        }
    }

    /// Returns all values of the node's state.
    #[must_use]
    pub fn status(&self) -> Status {
        let progress = match &self.raft.role {
            Role::Leader(leader) => leader.peers.clone(),
            Role::Follower(_) | Role::PreCandidate(_) | Role::Candidate(_) => Vec::new(),
        };
        Status {
            basic: self.basic_status(),
            membership: self.membership().clone(),
            progress,
        }
    }

    /// Returns the term of the entry at `index`, which may not be persisted yet. Returns `None` if
    /// the log does not contain this entry.
    ///
    /// Compaction removes old entries from the log. This method also returns the term of the last
    /// removed entry.
    ///
    /// # Errors
    ///
    /// Returns an error if the storage fails. This does not stop the node.
    pub fn term(&self, index: LogIndex) -> Result<Option<Term>, StorageError> {
        self.raft.core.log.term(index)
    }

    /// Returns whether a membership change is in progress. If so, the leader rejects other changes.
    ///
    /// On a node that is not the leader, returns whether a committed change waits for a call of
    /// [`apply_conf_change`](Self::apply_conf_change).
    #[must_use]
    pub fn has_pending_conf_change(&self) -> bool {
        self.raft.has_pending_change()
    }

    /// Returns the index up to which the log is durable.
    #[must_use]
    pub fn persisted_index(&self) -> LogIndex {
        self.raft.core.durability.log()
    }

    /// Returns the index of the first log entry that this node still needs. On a leader, this is
    /// the first entry that the leader or one of its peers needs.
    ///
    /// When you compact the log, usually remove only the entries before this index. A durable
    /// snapshot must cover all removed entries.
    ///
    /// While a peer is down, it still needs the entries that it has not received. So this index
    /// does not advance, and the log grows. Set a size limit for the log. If the log exceeds this
    /// limit, also remove later entries. The peers that need the removed entries must then receive
    /// a snapshot. If an older snapshot is already on its way to such a peer, the peer needs a
    /// second one.
    ///
    /// A new leader does not know yet which entries its peers need. So this index ignores each peer
    /// until the peer has answered the leader.
    #[must_use]
    pub fn needed_log_start(&self) -> LogIndex {
        self.raft.needed_log_start()
    }

    /// Returns whether the ticks of the whole group can stop until the group has new work, as far
    /// as this node knows.
    ///
    /// This requires that the node has applied its whole log. On a leader, a majority must have
    /// reported that they have committed it, and the other members too, unless they have been silent
    /// for an election timeout. The result is always `false` with
    /// [`Config::lease_reads`](crate::Config::lease_reads), because leases need running clocks.
    ///
    /// Stop the ticks only when all running nodes of the group return `true`. Without ticks, the
    /// nodes notice neither that their leader has failed nor that a member has returned. So resume
    /// the ticks on all nodes then, and for new work. Begin with one [`tick`](Self::tick), and do
    /// not pass the time of the sleep to `tick_many`. [`Groups`](crate::multi::Groups) lets groups
    /// sleep for you.
    #[must_use]
    pub fn is_quiescent(&self) -> bool {
        self.raft.is_quiescent()
    }

    /// Returns the reason why this node knows no leader, or `None` if it knows the leader.
    #[must_use]
    pub fn why_no_leader(&self) -> Option<NoLeader> {
        self.raft.why_no_leader()
    }

    /// Returns the reason why the entry at `index` is not committed, or `None` if it is committed.
    #[must_use]
    pub fn why_not_committing(&self, index: LogIndex) -> Option<NotCommitting> {
        self.raft.why_not_committing(index)
    }

    /// Returns the reason why a leader sends no entries to this peer. Returns `None` if the leader
    /// can send entries, or if there is no such peer.
    #[must_use]
    pub fn why_paused(&self, peer: NodeId) -> Option<Paused> {
        self.raft.why_paused(peer)
    }

    /// Returns the storage.
    #[must_use]
    pub fn storage(&self) -> &S {
        self.raft.core.log.storage()
    }
}
