//! Requests that only `almadia-raft` makes, because programs for raft-rs rely on them.
//!
//! Owns empty proposals, reads that end with the leadership, memberships that the caller computes, and commits
//! without a quorum. The last two are outside the proof.

use alloc::vec::Vec;
use core::mem::take;

use bytes::Bytes;

use super::{Raft, Role};
use crate::entry::Payload;
use crate::error::{ProposeError, ReadError};
use crate::membership::Membership;
use crate::message::{Proposal, Token};
use crate::ready::ReadState;
use crate::storage::Storage;
use crate::types::{LogId, LogIndex, NodeId};

impl<S: Storage> Raft<S> {
    /// Appends an empty command in the way of a forwarded one, which raft-rs allows.
    #[cold]
    pub(crate) fn propose_empty(&mut self, context: Bytes) -> Result<LogId, ProposeError> {
        self.core.check_running()?;
        let leader = self.leader();
        let Role::Leader(role) = &mut self.role else {
            return Err(ProposeError::NotLeader { leader });
        };
        let payload = Payload::Data(Bytes::new());
        role.propose_all(&mut self.core, Vec::from([Proposal { payload, context }]))?;
        Ok(self.core.log.last())
    }

    pub(crate) fn read_index_for(&mut self, from: NodeId, token: Bytes) -> Result<(), ReadError> {
        self.core.check_running()?;
        let leader = self.leader();
        match &mut self.role {
            Role::Leader(role) => role.take_read(&self.core, from, Token::Bytes(token)),
            Role::Follower(_) | Role::PreCandidate(_) | Role::Candidate(_) => {
                Err(ReadError::NotLeader { leader })
            }
        }
    }

    #[inline]
    pub(crate) fn may_complete_reads(&self) -> bool {
        !self.core.next_ready.read_states().is_empty()
            || matches!(&self.role, Role::Leader(leader) if leader.rounds.are_waiting())
    }

    pub(crate) fn take_completed_reads(&mut self) -> Vec<ReadState> {
        let core = &mut self.core;
        if let Role::Leader(leader) = &mut self.role {
            // The round of a leader that is a quorum by itself needs no heartbeats (Thesis 6.4).
            let is_quorum = core.membership.has_quorum(|voter| voter == core.id());
            if is_quorum && leader.start_round(core).is_some() {
                leader.confirm_rounds(core);
            }
        }
        take(&mut core.next_ready().read_states)
    }

    pub(crate) fn set_membership(&mut self, membership: Membership) {
        let result = self.force_membership(membership);
        drop(self.finish(result));
    }

    pub(crate) fn finish_changes(&mut self, index: LogIndex) {
        let core = &mut self.core;
        core.restored_through(index);
        if let Some(applied) = core.unapplied.finish_changes(index, &core.membership) {
            let result = self.count_as_applied(applied);
            drop(self.finish(result));
        }
    }

    pub(crate) fn commit_removed(&mut self, index: LogIndex) {
        let log = &mut self.core.log;
        // Entries in memory can differ from those that the storage has replaced.
        let is_stored = index <= self.core.durability.log()
            && log.in_memory().next().is_none_or(|it| index < it.index());
        if is_stored && matches!(self.role, Role::Follower(_)) {
            log.commit_to(index);
        }
    }

    pub(crate) fn commit_without_quorum(&mut self, index: LogIndex) {
        if let Role::Leader(leader) = &mut self.role {
            let index = index.min(self.core.durability.log());
            self.core.log.commit_to(index);
            leader.uncommitted.free_through(index);
        }
    }
}
