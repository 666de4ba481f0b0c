//! Changes of the membership: when a change may be proposed, and what happens when it is applied.
//!
//! Owns the rules of Raft 6 and Thesis 4 about the order of membership changes. `membership.rs`
//! computes the membership after a change.

use alloc::sync::Arc;

use bytes::Bytes;

use super::core::Core;
use super::leader::Leader;
use super::past_members::PastMembers;
use super::unapplied::Call;
use super::{Next, Raft, Role};
use crate::applied::Applied;
use crate::entry::Payload;
use crate::error::{ChangeError, ProposeError};
use crate::event::Event;
use crate::membership::{Membership, MembershipChange};
use crate::progress::Progress;
use crate::storage::{Storage, StorageError};
use crate::types::{LogIndex, NodeId};

impl<S: Storage> Core<S> {
    /// Returns whether this node has no membership, and only a snapshot can supply it
    /// (Deviation D10).
    #[inline]
    pub(super) fn awaits_membership(&self) -> bool {
        self.membership.is_empty() && !self.config.membership_from_log
    }

    /// Checks the membership after a change. A node that builds its members from the log must first
    /// find the founder there, and not itself (Deviation D10).
    pub(super) fn check_knows_founder(&self, after: &Membership) -> Result<(), StorageError> {
        match self.membership.is_empty() && after.is_voter(self.id()) {
            true => Err(StorageError::RunLoop(
                "a node without members has found itself as the first voter in the log, so it would \
                 lead alone; discard its state, and start it with the first members of the group, \
                 in its storage and in Applied::empty",
            )),
            false => Ok(()),
        }
    }

    /// Returns whether this node knows that the entry at `index` leads to another membership.
    pub(super) fn contradicts(&self, index: LogIndex, membership: &Membership) -> bool {
        // Storages for raft-rs return their latest members with any snapshot.
        if !self.config.checks_conf_changes {
            return false;
        }
        let is_settled = self.unapplied.first_change().is_none_or(|it| index < it);
        let known = self.past_members.at(index, &self.membership);
        is_settled && index <= self.log.applying() && known.is_some_and(|it| it != membership)
    }
}

impl<S: Storage> Raft<S> {
    /// Puts the next committed change into effect (Thesis 4.1). Returns its position, and the
    /// membership after it.
    pub(crate) fn apply_change(
        &mut self,
        change: &MembershipChange,
    ) -> Result<Applied, ChangeError> {
        self.check_has_members()?;
        let core = &mut self.core;
        let (id, membership) = match core.unapplied.take_call(change, &core.membership)? {
            // The change would undo later ones that the snapshot contains too (Deviation D9).
            Call::Superseded(latest) => return Ok(latest),
            Call::Next(id, membership) => (id, membership),
        };
        if let Err(error) = core.check_knows_founder(&membership) {
            return Err(core.halt(error).into());
        }
        let applied = Applied::from_parts_unchecked(id, membership.to_conf_state());
        let applied_late = core.unapplied.change_applied(&membership);
        let result = self
            .change_membership(id.index, membership)
            .and_then(|()| applied_late.map_or(Ok(()), |index| self.count_as_applied(index)));
        self.finish(result)?;
        Ok(applied)
    }

    /// Puts a change into effect that no quorum has committed. This is outside the proof.
    pub(crate) fn force_change(&mut self, change: &MembershipChange) -> Result<(), ChangeError> {
        self.check_has_members()?;
        let result = self.force_membership(self.core.membership.changed(change)?);
        Ok(self.finish(result)?)
    }

    fn check_has_members(&self) -> Result<(), ChangeError> {
        self.core.check_running()?;
        match self.core.awaits_membership() {
            true => Err(ChangeError::NoMembership),
            false => Ok(()),
        }
    }

    /// Uses the membership that results from the change at `index`.
    pub(super) fn change_membership(
        &mut self,
        index: LogIndex,
        membership: Membership,
    ) -> Result<(), StorageError> {
        let core = &mut self.core;
        core.past_members.note_change(index, &core.membership);
        self.use_membership(membership)
    }

    /// Uses a membership that no entry explains.
    pub(super) fn force_membership(&mut self, membership: Membership) -> Result<(), StorageError> {
        self.core.past_members = PastMembers::UNKNOWN;
        self.use_membership(membership)
    }

    /// Replaces the membership, and adapts the role to it.
    pub(super) fn use_membership(&mut self, membership: Membership) -> Result<(), StorageError> {
        let earlier = ::core::mem::replace(&mut self.core.membership, membership);
        let keeps_voters = earlier.incoming() == self.core.membership.incoming()
            && earlier.outgoing() == self.core.membership.outgoing();
        self.core
            .emit(&Event::MembershipChanged(&self.core.membership));
        let is_voter = self.core.membership.is_voter(self.core.id());
        let next = match &mut self.role {
            Role::Leader(leader) => leader.membership_changed(&mut self.core)?,
            // A node without a vote must end its campaign (Thesis 4.2.2, Deviation D6). The quorums
            // for pending changes are valid only for the voters with which the campaign began.
            Role::PreCandidate(_) | Role::Candidate(_)
                if !is_voter || self.core.pending_changes.is_some() && !keeps_voters =>
            {
                Next::StepDown
            }
            Role::Follower(_) | Role::PreCandidate(_) | Role::Candidate(_) => Next::Stay,
        };
        self.transition(next)
    }
}

impl Leader {
    /// Adapts the leader to a new membership. The answers that the leader already has can form a
    /// quorum of the new membership. In this case, commits entries and answers reads. If this
    /// leader has lost its vote, starts to hand over the leadership.
    pub(super) fn membership_changed<S: Storage>(
        &mut self,
        core: &mut Core<S>,
    ) -> Result<Next, StorageError> {
        self.sync_peers(core, |_| true);
        self.commit(core);
        self.confirm_rounds(core);
        self.adapt_transfer(core);
        self.hand_over_if_ready(core)
    }

    /// Checks a proposed change. If the log contains an earlier change, this node must have applied
    /// it first (Thesis 4.1). This includes changes from earlier terms.
    pub(super) fn check_change<S: Storage>(
        &self,
        core: &Core<S>,
        change: &MembershipChange,
    ) -> Result<(), ProposeError> {
        if !core.config.checks_conf_changes {
            return Ok(());
        }
        if self.change_is_pending(core) {
            return Err(ProposeError::ChangePending);
        }
        let membership = core.membership.changed(change)?;
        if core.lacks_data_voter(&membership) {
            return Err(ProposeError::OnlyWitnesses);
        }
        Ok(())
    }

    /// After a restart, the state machine can be ahead of the commit index. The next change must
    /// also wait for that index, because the peers learn only from it that they must apply the
    /// previous change.
    pub(super) fn change_is_pending<S: Storage>(&self, core: &Core<S>) -> bool {
        self.pending_change > core.log.last_applied().min(core.log.commit_index())
    }

    /// Proposes to leave the joint configuration, if the group is in one that the leader must leave
    /// automatically. Called after every apply, so that a new leader also leaves a joint
    /// configuration that an earlier leader has entered (Thesis 4.3).
    #[inline(always)]
    pub(super) fn leave_joint_if_due<S: Storage>(&mut self, core: &mut Core<S>) {
        if core.membership.is_joint() {
            self.leave_joint(core);
        }
    }

    #[cold]
    fn leave_joint<S: Storage>(&mut self, core: &mut Core<S>) {
        if core.membership.auto_leave()
            && !self.change_is_pending(core)
            && self.transfer.is_none()
            && core.log.last_index() < LogIndex::MAX
        {
            let payload = Payload::Change(Arc::new(MembershipChange::leave_joint()));
            let id = core
                .log
                .append_proposal(core.current_term, || (payload, Bytes::new()));
            self.pending_change = id.index;
        }
    }

    /// Adds and removes peers, so that they match the membership. A new peer for which `is_active`
    /// returns true counts as active until the next quorum check. So it has time to answer.
    pub(super) fn sync_peers<S: Storage>(
        &mut self,
        core: &Core<S>,
        is_active: impl Fn(NodeId) -> bool,
    ) {
        let next_index = core.log.last_index().next();
        let mut members = core.membership.members();
        members.retain(|&id| id != core.id());
        self.peers
            .retain(|(id, _)| members.binary_search(id).is_ok());
        // Reserves no more than necessary, because the progress of the peers uses most of a
        // leader's memory.
        let come = members.len().saturating_sub(self.peers.len());
        self.peers.reserve_exact(come);
        for id in members {
            if let Err(position) = self.peers.binary_search_by_key(&id, |(id, _)| *id) {
                let mut progress = Progress::new(next_index);
                progress.recently_active = is_active(id);
                // A new member has to catch up, so witnesses do not wait for it.
                progress.is_behind = true;
                self.peers.insert(position, (id, progress));
            }
        }
    }
}
