//! Requests and reports of the embedder: proposals, reads, transfers, campaigns.
//!
//! Decides whether this node processes a request itself or sends it to the leader. Changes of the
//! role are in `raft.rs`.

use bytes::Bytes;

use super::{Next, Raft, Role, SnapshotRequest};
use crate::entry::Payload;
use crate::error::{
    CampaignError, Halted, ProposeError, ReadError, RequestSnapshotError, TransferError,
};
use crate::message::Body;
use crate::progress::UNLIMITED;
use crate::progress::{Progress, Window};
use crate::quorum::CommitGroups;
use crate::raw_node::ElectionKind;
use crate::storage::{Purpose, Storage};
use crate::types::{LogId, LogIndex, NodeId};

impl<S: Storage> Raft<S> {
    /// Appends a proposal to the log if this node leads. On success, moves the payload and the
    /// context out of the arguments.
    pub(crate) fn propose(
        &mut self,
        payload: &mut Payload,
        context: &mut Bytes,
    ) -> Result<LogId, ProposeError> {
        self.core.check_running()?;
        let Role::Leader(role) = &mut self.role else {
            let leader = self.leader();
            return Err(ProposeError::NotLeader { leader });
        };
        role.propose(&mut self.core, payload, context)
    }

    pub(crate) fn campaign_as(&mut self, kind: ElectionKind) -> Result<(), CampaignError> {
        self.core.check_running()?;
        let result = self.try_campaign(kind);
        if let Err(CampaignError::Halted(halted)) = &result {
            self.core.halt(halted.error.clone());
        }
        result
    }

    /// Notes whether the snapshot that was sent to this peer has arrived.
    pub(crate) fn report_snapshot(&mut self, peer: NodeId, delivered: bool) {
        if let Some(progress) = self.progress_mut(peer) {
            progress.snapshot_reported(delivered);
        }
    }

    pub(crate) fn report_unreachable(&mut self, peer: NodeId) {
        if let Some(progress) = self.progress_mut(peer) {
            progress.unreachable();
        }
    }

    pub(crate) fn probe(&mut self, peer: NodeId, next_index: LogIndex) {
        let after_log = self.core.log.last_index().next();
        if let Some(progress) = self.progress_mut(peer) {
            progress.become_probe(next_index.min(after_log));
            progress.fetching = false;
        }
    }

    /// Requests the index that the state machine must have applied before it serves a read. A
    /// follower forwards the request to the leader.
    pub(crate) fn read_index(&mut self, context: Bytes) -> Result<(), ReadError> {
        self.core.check_running()?;
        if self.core.config.witness {
            return Err(ReadError::Witness);
        }
        if self.core.unapplied.lacks_state() {
            return Err(ReadError::StateDiscarded);
        }
        match &self.role {
            // The next round of heartbeats confirms the read.
            Role::Leader(_) => {
                self.core.accept_read(context)?;
            }
            Role::Follower(follower) => {
                let leader = follower.leader.ok_or(ReadError::NoLeader)?;
                if self.core.config.incarnation.is_none() {
                    return Err(ReadError::NoIncarnation);
                }
                let number = self.core.accept_read(context)?;
                self.core.forward_read(leader, number);
            }
            Role::PreCandidate(_) | Role::Candidate(_) => return Err(ReadError::NoLeader),
        }
        Ok(())
    }

    /// If this node is the leader and has a valid lease, answers the read at once. Otherwise calls
    /// `read_index`. The leader then answers the read only after a quorum has answered its
    /// heartbeats.
    pub(crate) fn lease_read(&mut self, context: Bytes) -> Result<(), ReadError> {
        self.core.check_running()?;
        match &self.role {
            Role::Leader(leader) if leader.holds_lease(&self.core) => {
                if self.core.unapplied.reads() >= self.core.config.max_pending_reads.max(1) {
                    return Err(ReadError::TooManyPending);
                }
                let read_index = self.core.log.commit_index();
                self.core.end_read(context, Ok(read_index));
                Ok(())
            }
            Role::Follower(_) | Role::PreCandidate(_) | Role::Candidate(_) | Role::Leader(_) => {
                self.read_index(context)
            }
        }
    }

    pub(crate) fn transfer_leader(&mut self, transferee: NodeId) -> Result<(), TransferError> {
        self.core.check_running()?;
        match &mut self.role {
            Role::Leader(leader) => {
                leader.start_transfer(&mut self.core, transferee)?;
                self.core.await_transfer(transferee);
                let next = leader.hand_over_if_ready(&mut self.core);
                let result = next.and_then(|next| self.transition(next));
                Ok(self.finish(result)?)
            }
            Role::Follower(follower) => {
                let leader = follower.leader.ok_or(TransferError::NoLeader)?;
                if leader == transferee {
                    return Err(TransferError::AlreadyLeader(transferee));
                }
                if !self.core.membership.is_voter(transferee) {
                    return Err(TransferError::NotAVoter(transferee));
                }
                if self.core.is_witness(transferee) {
                    return Err(TransferError::Witness(transferee));
                }
                self.core.await_transfer(transferee);
                self.core
                    .send(leader, || Body::TransferLeader { transferee });
                Ok(())
            }
            Role::PreCandidate(_) | Role::Candidate(_) => Err(TransferError::NoLeader),
        }
    }

    pub(crate) fn cancel_transfer(&mut self) -> bool {
        match &mut self.role {
            Role::Leader(leader) if self.core.halted.is_none() => {
                leader.cancel_transfer(&mut self.core)
            }
            Role::Follower(_) | Role::PreCandidate(_) | Role::Candidate(_) | Role::Leader(_) => {
                false
            }
        }
    }

    /// Returns the node to which this leader is transferring its leadership, if there is one.
    pub(crate) fn transferee(&self) -> Option<NodeId> {
        match &self.role {
            Role::Leader(leader) => leader.transferee(),
            Role::Follower(_) | Role::PreCandidate(_) | Role::Candidate(_) => None,
        }
    }

    /// Forgets the leader, because the embedder knows that it has failed. Does nothing while a
    /// lease of the leader may be valid. Returns whether there was a leader to forget.
    pub(crate) fn forget_leader(&mut self) -> bool {
        let is_bound = self.core.lease_ticks_left() > 0;
        match &mut self.role {
            Role::Follower(follower) if !is_bound => follower.leader.take().is_some(),
            Role::Follower(_) | Role::PreCandidate(_) | Role::Candidate(_) | Role::Leader(_) => {
                false
            }
        }
    }

    pub(crate) fn ping(&mut self) {
        if let Role::Leader(leader) = &mut self.role {
            leader.heartbeat_due |= !leader.peers.is_empty();
        }
    }

    /// Requests a snapshot in place of a state that the embedder has discarded. The state is gone in
    /// every role, so only a node that has stopped refuses this.
    pub(crate) fn replace_state(&mut self) -> Result<(), Halted> {
        self.core.check_running()?;
        self.core.discard_state();
        if self.core.log.has_waiting_snapshot() {
            return Ok(());
        }
        if self.core.snapshot_request == SnapshotRequest::None {
            self.core.snapshot_request = SnapshotRequest::Waiting;
        }
        let next = match &mut self.role {
            Role::Leader(leader) => {
                leader.adapt_transfer(&mut self.core);
                leader.hand_over_if_ready(&mut self.core)
            }
            Role::Follower(follower) => {
                let leader = follower.leader.into_iter();
                leader.for_each(|it| self.core.ask_for_snapshot(it));
                Ok(Next::Stay)
            }
            Role::PreCandidate(_) | Role::Candidate(_) => Ok(Next::StepDown),
        };
        let result = next.and_then(|next| self.transition(next));
        self.finish(result)
    }

    pub(crate) fn request_snapshot(&mut self) -> Result<(), RequestSnapshotError> {
        self.core.check_running()?;
        if self.core.log.is_installing_snapshot() {
            return Err(RequestSnapshotError::InstallingSnapshot);
        }
        let leader = match &self.role {
            Role::Follower(follower) => follower.leader,
            Role::PreCandidate(_) | Role::Candidate(_) | Role::Leader(_) => None,
        };
        let leader = leader.ok_or(RequestSnapshotError::NoLeader)?;
        if self.core.snapshot_request == SnapshotRequest::None {
            self.core.snapshot_request = SnapshotRequest::Waiting;
        }
        self.core.ask_for_snapshot(leader);
        Ok(())
    }

    /// Notes that `Storage` can now return entries that were unavailable before.
    pub(crate) fn entries_fetched(&mut self, purpose: Purpose) {
        match purpose {
            Purpose::Apply => self.core.log.ask_again(),
            Purpose::Send(peer) => {
                if let Some(progress) = self.progress_mut(peer) {
                    progress.fetching = false;
                }
            }
            Purpose::Scan if self.core.halted.is_none() => {
                let result = match self.leader() {
                    None => self.core.resume_search(),
                    Some(leader) if leader == self.core.id() => {
                        self.core.resume_search_for_removal()
                    }
                    Some(_) => Ok(()),
                };
                if let Err(error) = result {
                    self.core.halt(error);
                }
            }
            Purpose::Scan => {}
        }
    }

    pub(crate) fn set_window(&mut self, peer: NodeId, window: Option<Window>) -> bool {
        let Some(progress) = self.progress_mut(peer) else {
            return false;
        };
        progress.set_window(window);
        true
    }

    pub(crate) fn set_budget(&mut self, peer: NodeId, bytes: Option<u64>) -> bool {
        let progress = self.progress_mut(peer);
        progress
            .map(|it| it.budget = bytes.unwrap_or(UNLIMITED))
            .is_some()
    }

    /// Changes the commit groups. If a leader can commit more entries with the new groups, it does
    /// so immediately.
    pub(crate) fn change_groups(&mut self, change: impl FnOnce(&mut CommitGroups)) {
        let attributes = self.core.attributes.get_or_insert_default();
        change(&mut attributes.groups);
        match &mut self.role {
            Role::Leader(leader) if self.core.halted.is_none() => leader.commit(&mut self.core),
            Role::Follower(_) | Role::PreCandidate(_) | Role::Candidate(_) | Role::Leader(_) => {}
        }
    }

    pub(crate) fn is_commit_grouped(&self) -> Option<bool> {
        match &self.role {
            Role::Leader(leader) => leader.is_commit_grouped(&self.core),
            Role::Follower(_) | Role::PreCandidate(_) | Role::Candidate(_) => None,
        }
    }

    fn progress_mut(&mut self, peer: NodeId) -> Option<&mut Progress> {
        match &mut self.role {
            Role::Leader(leader) => leader.progress_mut(peer),
            Role::Follower(_) | Role::PreCandidate(_) | Role::Candidate(_) => None,
        }
    }
}
