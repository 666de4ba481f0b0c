//! The Raft protocol of one node: the state that all roles share, the current role, and every
//! change of role.
//!
//! Owns the order in which a message is processed. First, `validation.rs` validates it. Then its
//! term is compared with the node's term (Raft 5.1). Then the code of the current role handles it.
//! Finally, the role may change. Each role handles its messages in its own file, in one `match`.
//! Only this file assigns the role.

mod acknowledge;
mod adapter;
mod adaptive_timeout;
mod candidate;
mod clock;
mod commands;
mod commit_query;
mod core;
mod drive;
mod durability;
mod explain;
mod fast_path;
mod follower;
mod invariants;
mod leader;
mod output;
mod past_members;
mod pending_changes;
mod preview;
mod read_index;
mod reads_due;
mod reconfigure;
mod replication;
mod start;
mod tickets;
mod transfer;
mod unapplied;
mod validation;
mod votes;
mod witness;

use ::core::cmp::Ordering;
use alloc::boxed::Box;

pub(crate) use self::candidate::{Candidate, PreCandidate};
pub(crate) use self::core::{Core, SnapshotRequest};
pub(crate) use self::fast_path::FastPath;
pub(crate) use self::follower::Follower;
pub(crate) use self::leader::Leader;
use self::pending_changes::PendingChanges;
use crate::config::Config;
use crate::error::{CampaignError, Halted, StartError, StepError};
use crate::event::{Event, ObserverHandle};
use crate::message::{AppendEntriesResponse, Body, Message, RequestVote, VoteResponse};
use crate::quorum::Tally;
use crate::raw_node::ElectionKind;
use crate::status::RoleKind;
use crate::storage::{Storage, StorageError};
use crate::types::{LogId, LogIndex, NodeId, Term};

/// The state of one node. [`RawNode`](crate::RawNode) adds the public API.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Raft<S> {
    pub(crate) core: Core<S>,
    pub(crate) role: Role,
}

/// The role of the node, and the state that only this role needs. When the role changes, this state
/// is dropped.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Role {
    Follower(Follower),
    PreCandidate(PreCandidate),
    Candidate(Candidate),
    Leader(Box<Leader>),
}

impl Role {
    pub(crate) const fn kind(&self) -> RoleKind {
        match self {
            Self::Follower(_) => RoleKind::Follower,
            Self::PreCandidate(_) => RoleKind::PreCandidate,
            Self::Candidate(_) => RoleKind::Candidate,
            Self::Leader(_) => RoleKind::Leader,
        }
    }
}

/// The change of role that follows from a message or a tick. The code of a role returns it, and
/// `raft.rs` carries it out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Next {
    Stay,
    /// Follow this leader of the current term, and process its message as a follower.
    Follow {
        leader: NodeId,
    },
    /// Become a follower without a leader, in the same term.
    StepDown,
    /// Start an election, because the election timeout has passed.
    Campaign,
    /// Start an election at once, because the leader has chosen this node as its successor
    /// (Thesis 3.10).
    TakeOver,
    /// Start the election, because this node has won the pre-vote.
    StandForElection,
    /// Become the leader, because this node has won the election and its own vote is durable.
    Lead,
}

impl<S: Storage> Raft<S> {
    #[inline(always)]
    pub(crate) fn open(
        config: Config,
        storage: S,
        observer: ObserverHandle,
    ) -> Result<Self, StartError> {
        let core = Core::open(config, storage, observer)?;
        Ok(Self {
            core,
            role: Role::Follower(Follower::of(None)),
        })
    }

    pub(crate) fn leader(&self) -> Option<NodeId> {
        match &self.role {
            Role::Follower(follower) => follower.leader,
            Role::PreCandidate(_) | Role::Candidate(_) => None,
            Role::Leader(_) => Some(self.core.id()),
        }
    }

    // --- Inputs ---

    /// Processes a message from a peer. Takes entries, proposals and tokens out of the message
    /// instead of copying them.
    pub(crate) fn step(&mut self, message: &mut Message) -> Result<FastPath, StepError> {
        self.core.check_running()?;
        match self.step_fast_path(message) {
            Ok(FastPath::NotTaken) => self.step_slow_path(message).map(|()| FastPath::NotTaken),
            Ok(outcome) => Ok(outcome),
            Err(error) => Err(self.core.halt(error).into()),
        }
    }

    /// Processes a message that the fast path in `fast_path.rs` does not handle.
    pub(crate) fn step_slow_path(&mut self, message: &mut Message) -> Result<(), StepError> {
        let result = self.validate_and_receive(message);
        if let Err(error) = &result {
            self.report_refusal(message, error);
        }
        result
    }

    fn report_refusal(&mut self, message: &Message, error: &StepError) {
        let (from, kind) = (message.from, message.body.kind());
        if let &StepError::CommitBeyondLog { leader_commit, .. } = error {
            let (term, index) = (message.term, leader_commit);
            self.core.note_lost_entries(LogId { term, index });
        }
        if let StepError::Halted(halted) = error {
            self.core.halt(halted.error.clone());
        } else {
            self.core.emit(&Event::MessageRefused { from, kind, error });
        }
    }

    fn validate_and_receive(&mut self, message: &mut Message) -> Result<(), StepError> {
        validation::check(&self.core, message)?;
        self.learn_commit(message)?;
        self.core.note_delay(message);
        self.receive(message)
    }

    /// Processes a valid message: compares the terms (Raft 5.1), then calls the role's handler.
    fn receive(&mut self, message: &mut Message) -> Result<(), StepError> {
        let &mut Message {
            from,
            term,
            ref mut body,
            ..
        } = message;
        // The term of a request to the leader does not matter. (raft-rs forwards a transfer request
        // with a term.)
        let is_request_to_leader = matches!(
            body,
            Body::Propose(_) | Body::ReadIndex(_) | Body::TransferLeader { .. }
        );
        let is_for_role = is_request_to_leader
            || match term.cmp(&self.core.current_term) {
                Ordering::Less => {
                    self.answer_outdated(from, body)?;
                    false
                }
                // A granted pre-vote contains the term of the planned election. This node is
                // already in that term, so the pre-vote is outdated.
                Ordering::Equal => !matches!(body, Body::PreVoteResponse(VoteResponse::Granted)),
                Ordering::Greater => self.receive_later_term(from, term, body)?,
            };
        if is_for_role {
            self.dispatch(from, body)
        } else {
            Ok(())
        }
    }

    /// Processes a message of a later term. Most kinds of message make this node enter that term
    /// (Raft 5.1). Returns whether the role must handle the message.
    fn receive_later_term(
        &mut self,
        from: NodeId,
        term: Term,
        body: &Body,
    ) -> Result<bool, StorageError> {
        match body {
            // Leader stickiness: a node that has a live leader ignores candidates (Thesis 4.2.3).
            Body::RequestVote(request) | Body::PreVote(request) if self.ignores(from, request) => {
                Ok(false)
            }
            // A pre-vote request does not make this node enter the term.
            Body::PreVote(request) => {
                let leader = self.leader();
                self.core.on_pre_vote(from, term, request, leader)?;
                Ok(false)
            }
            // A granted pre-vote contains the term that this node requested.
            Body::PreVoteResponse(VoteResponse::Granted) => {
                let is_candidate = matches!(self.role, Role::PreCandidate(_));
                Ok(is_candidate && term == self.core.current_term.next())
            }
            Body::AppendEntries(_) | Body::Heartbeat(_) | Body::InstallSnapshot(_) => {
                self.become_follower(term, Some(from));
                Ok(true)
            }
            Body::RequestVote(_)
            | Body::RequestVoteResponse(_)
            | Body::PreVoteResponse(VoteResponse::Refused { .. })
            | Body::AppendEntriesResponse(_)
            | Body::HeartbeatResponse(_)
            | Body::TimeoutNow
            | Body::Propose(_)
            | Body::ReadIndex(_)
            | Body::ReadIndexResponse(_)
            | Body::TransferLeader { .. } => {
                self.become_follower(term, None);
                Ok(true)
            }
        }
    }

    /// Returns whether this node ignores a request for a later term.
    fn ignores(&self, candidate: NodeId, request: &RequestVote) -> bool {
        !request.leadership_transfer
            && (self.protects_leader_from(candidate) || self.is_busy_voting())
    }

    /// Returns whether this node ignores a vote request from `candidate`, because it has a live
    /// leader or is the leader itself.
    ///
    /// This rule requires `check_quorum`. Without `check_quorum`, a leader that has lost its quorum
    /// never steps down. A single follower that still hears from this leader could then prevent the
    /// election of a new one.
    ///
    /// If `candidate` is the leader that this node follows, it no longer leads. So this node does
    /// not ignore its request (Deviation D8). But while a lease of any leader may be valid, this
    /// node ignores all candidates, even its own leader.
    fn protects_leader_from(&self, candidate: NodeId) -> bool {
        if self.core.lease_ticks_left() > 0 {
            return true;
        }
        let Config {
            check_quorum,
            election_timeout_ticks,
            ..
        } = self.core.config;
        check_quorum
            && match &self.role {
                Role::Follower(follower) => {
                    follower.leader.is_some_and(|leader| leader != candidate)
                        && self.core.election_elapsed < election_timeout_ticks
                }
                Role::PreCandidate(_) | Role::Candidate(_) => false,
                // A leader that has lost its quorum steps down by itself.
                Role::Leader(_) => true,
            }
    }

    /// Answers a request of an earlier term with the current term, so that its sender can catch up
    /// (Raft 5.1). Ignores all other messages of earlier terms.
    fn answer_outdated(&mut self, from: NodeId, body: &Body) -> Result<(), StorageError> {
        match body {
            Body::AppendEntries(_) | Body::Heartbeat(_) | Body::InstallSnapshot(_) => {
                let outdated = AppendEntriesResponse::TermOutdated;
                self.core
                    .send(from, || Body::AppendEntriesResponse(outdated));
                Ok(())
            }
            Body::RequestVote(_) => self.core.refuse_vote(from, Body::RequestVoteResponse),
            Body::PreVote(_) => self.core.refuse_vote(from, Body::PreVoteResponse),
            Body::RequestVoteResponse(_)
            | Body::PreVoteResponse(_)
            | Body::AppendEntriesResponse(_)
            | Body::HeartbeatResponse(_)
            | Body::TimeoutNow
            | Body::Propose(_)
            | Body::ReadIndex(_)
            | Body::ReadIndexResponse(_)
            | Body::TransferLeader { .. } => Ok(()),
        }
    }

    fn dispatch(&mut self, from: NodeId, body: &mut Body) -> Result<(), StepError> {
        let next = match &mut self.role {
            Role::Follower(follower) => follower.step(&mut self.core, from, body),
            Role::PreCandidate(candidate) => candidate.step(&mut self.core, from, body),
            Role::Candidate(candidate) => candidate.step(&mut self.core, from, body),
            Role::Leader(leader) => leader.step(&mut self.core, from, body),
        }?;
        if let Next::Follow { leader } = next {
            return self.follow(leader, body);
        }
        Ok(self.transition(next)?)
    }

    /// Makes this node a follower of the leader that has sent this message. Then processes the
    /// message.
    fn follow(&mut self, leader: NodeId, body: &mut Body) -> Result<(), StepError> {
        self.become_follower(self.core.current_term, Some(leader));
        self.dispatch(leader, body)
    }

    // --- Output ---

    /// Frees unused buffer memory.
    pub(crate) fn give_back_buffers(&mut self) {
        self.core.give_back_buffers();
        if let Role::Leader(leader) = &mut self.role {
            leader.give_back_buffers();
        }
    }

    /// Stops the node if `result` is a storage error. Also checks the node's invariants.
    fn finish<T>(&mut self, result: Result<T, StorageError>) -> Result<T, Halted> {
        let result = result.map_err(|error| self.core.halt(error));
        self.check_invariants();
        result
    }

    // --- Changes of role ---

    fn transition(&mut self, next: Next) -> Result<(), StorageError> {
        if matches!(next, Next::Stay) {
            return Ok(());
        }
        self.change_role(next)
    }

    #[inline(never)]
    fn change_role(&mut self, next: Next) -> Result<(), StorageError> {
        match next {
            Next::Stay => Ok(()),
            Next::Follow { leader } => {
                self.become_follower(self.core.current_term, Some(leader));
                Ok(())
            }
            Next::StepDown => {
                self.keeping_retry(|it| it.become_follower(it.core.current_term, None));
                Ok(())
            }
            Next::Campaign => match self.campaign_after_timeout() {
                Ok(()) => Ok(()),
                Err(CampaignError::Halted(halted)) => Err(halted.error),
                // This node must not campaign now, and tries again after the next timeout. It also
                // forgets its leader, which was silent for an election timeout: candidates may need
                // this node's vote.
                Err(refusal) => {
                    self.core.emit(&Event::CampaignRefused(&refusal));
                    self.become_follower(self.core.current_term, None);
                    self.core.query_commit_without_campaign(&refusal)
                }
            },
            Next::TakeOver => self.take_over(),
            // The node has learned of the loss during its pre-vote, and must not vote for itself.
            Next::StandForElection if self.core.lacks_lost_entries() => {
                self.change_role(Next::StepDown)
            }
            Next::StandForElection => self.become_candidate(false),
            Next::Lead => self.become_leader(),
        }
    }

    /// Returns the kind of election that the settings choose.
    pub(crate) const fn usual_election(&self) -> ElectionKind {
        if self.core.config.pre_vote {
            ElectionKind::PreVote
        } else {
            ElectionKind::Vote
        }
    }

    /// Starts an election if this node is allowed to campaign (Raft 5.2).
    fn try_campaign(&mut self, kind: ElectionKind) -> Result<(), CampaignError> {
        let pending_changes = self.plan_campaign()?;
        self.start_campaign(kind, pending_changes)
    }

    fn start_campaign(
        &mut self,
        kind: ElectionKind,
        pending_changes: Option<Box<PendingChanges>>,
    ) -> Result<(), CampaignError> {
        // The voters would ignore a lease that they have confirmed, even if this node has confirmed
        // none.
        if kind == ElectionKind::Forced && self.core.config.lease_reads {
            return Err(CampaignError::ForcedWithLeases);
        }
        let ticks = self.core.lease_ticks_left();
        if ticks > 0 {
            return Err(CampaignError::BoundByLease { ticks });
        }
        self.core.pending_changes = pending_changes;
        let result = match kind {
            ElectionKind::PreVote => self.become_pre_candidate(),
            ElectionKind::Vote => self.become_candidate(false),
            ElectionKind::Forced => self.become_candidate(true),
        };
        result.map_err(|error| CampaignError::Halted(Halted { error }))
    }

    /// Starts an election at once, because the leader has chosen this node as its successor
    /// (Thesis 3.10). No pre-votes are necessary. Ignores the lease of the old leader, because that
    /// leader has already ended its lease.
    ///
    /// If this node must first apply a membership change or restore a snapshot, it campaigns
    /// afterwards. A node without a state would only hand over again, so it ignores the request.
    fn take_over(&mut self) -> Result<(), StorageError> {
        if self.core.unapplied.awaits_new_state() {
            return Ok(());
        }
        match self.plan_campaign() {
            Ok(pending_changes) => {
                self.core.pending_changes = pending_changes;
                self.become_candidate(true)
            }
            Err(CampaignError::Halted(halted)) => Err(halted.error),
            Err(error) => {
                if let Role::Follower(follower) = &mut self.role {
                    let has_to_wait = matches!(
                        error,
                        CampaignError::UnappliedChange | CampaignError::InstallingSnapshot
                    );
                    follower.chosen_at = has_to_wait.then(|| self.core.log.last_index());
                }
                Ok(())
            }
        }
    }

    /// Returns an error if this node must not start an election now.
    ///
    /// For example, a node must have applied the latest committed membership change. Otherwise it
    /// does not know the current voters (Thesis 4.1).
    fn check_may_campaign(&self) -> Result<(), CampaignError> {
        if matches!(self.role, Role::Leader(_)) {
            return Err(CampaignError::AlreadyLeader);
        }
        self.check_stores_data()?;
        // A discarded state behind the log has no members until the snapshot of a leader arrives.
        let unapplied = &self.core.unapplied;
        let lacks_members = unapplied.awaits_snapshot_of_log() && unapplied.awaits_new_state();
        if self.core.log.is_installing_snapshot() || lacks_members {
            return Err(CampaignError::InstallingSnapshot);
        }
        if self.core.current_term >= Term::MAX || self.core.log.last_index() >= LogIndex::MAX {
            return Err(CampaignError::NothingLeft);
        }
        if self.core.lacks_lost_entries() {
            return Err(CampaignError::LostEntries);
        }
        if self.core.lacks_voter && self.core.membership.has_quorum(|it| it == self.core.id()) {
            return Err(CampaignError::NotAVoter);
        }
        let halted = |error: StorageError| CampaignError::Halted(Halted { error });
        if self.core.log.has_unapplied_change().map_err(halted)? {
            return Err(CampaignError::UnappliedChange);
        }
        if !self.core.membership.is_voter(self.core.id()) {
            return Err(CampaignError::NotAVoter);
        }
        Ok(())
    }

    /// Becomes a follower without a leader, in `term` if this is later than the current term.
    pub(crate) fn step_down(&mut self, term: Term) {
        if self.core.halted.is_none() {
            self.become_follower(term.clamp(self.core.current_term, Term::MAX), None);
        }
    }

    /// Becomes a follower. A vote is valid for a whole term, so the node keeps its vote if the term
    /// does not change (Raft 5.2).
    ///
    /// A message of a later term restarts the election timeout only if it comes from the new leader
    /// (Raft 5.2). Otherwise a node with a short timeout and a short log could start new terms
    /// again and again. It would never win, and the timeouts of the other nodes would never expire.
    fn become_follower(&mut self, term: Term, leader: Option<NodeId>) {
        assert!(term >= self.core.current_term, "the term must not decrease");
        let in_new_term = term > self.core.current_term;
        let still_waits = in_new_term && leader.is_none() && !matches!(self.role, Role::Leader(_));
        if in_new_term {
            self.core.current_term = term;
            self.core.voted_for = None;
            self.core.snapshot_request.ask_again();
        }
        self.core.log.seal();
        self.core.pending_changes = None;
        if !still_waits {
            self.core.restart_election_clock();
        }
        self.set_role(Role::Follower(Follower::of(leader)), in_new_term);
        if let Some(leader) = leader {
            self.core.leader_found(leader);
        }
    }

    fn become_pre_candidate(&mut self) -> Result<(), StorageError> {
        self.core.restart_election_clock();
        let pre_candidate = PreCandidate::start(&mut self.core)?;
        let next = pre_candidate.outcome(&self.core);
        self.set_role(Role::PreCandidate(pre_candidate), false);
        self.transition(next)
    }

    fn become_candidate(&mut self, leadership_transfer: bool) -> Result<(), StorageError> {
        self.core.current_term = self.core.current_term.next();
        self.core.voted_for = Some(self.core.id());
        self.core.snapshot_request.ask_again();
        self.core.restart_election_clock();
        self.core.adaptive_timeout.begin_wait();
        let candidate = Candidate::start(&mut self.core, leadership_transfer)?;
        self.set_role(Role::Candidate(candidate), true);
        Ok(())
    }

    /// Becomes the leader of the current term, after a quorum has voted for this node (Raft 5.2).
    fn become_leader(&mut self) -> Result<(), StorageError> {
        // Otherwise the node could forget its vote in a crash, and elect a second leader of this
        // term.
        assert!(
            self.core.vote_is_durable(),
            "a leader's own vote must be durable"
        );
        // Prompt votes show that the disks are fast, so the timeouts return to their usual length
        // (Deviation D14).
        let election_ticks = self.core.election_elapsed;
        self.core
            .adaptive_timeout
            .begin_to_lead(election_ticks, &self.core.config);
        // The group has a leader now. From here on, the clock measures the time until the first
        // quorum check.
        self.core.heard_from_leader();
        // Only a campaign needs the search for uncommitted membership changes. Its result stays in
        // `pending_changes`, and limits what this leader commits.
        self.core.change_search = None;
        // Only a leader sends snapshots. A node without a state asks its successor.
        if !self.core.unapplied.awaits_new_state() {
            self.core.snapshot_request = SnapshotRequest::None;
        }
        let votes = match &self.role {
            Role::Candidate(candidate) => candidate.tally().clone(),
            Role::Follower(_) | Role::PreCandidate(_) | Role::Leader(_) => Tally::default(),
        };
        let leader = Leader::start(&mut self.core, &votes)?;
        // The node has already entered this term as a candidate.
        let in_new_term = false;
        self.set_role(Role::Leader(Box::new(leader)), in_new_term);
        // A caller may wait on this node for the result of a leadership transfer, which any new
        // leader decides.
        let id = self.core.id();
        self.core.settle_transfer(id);
        Ok(())
    }

    /// Replaces the role. Emits an event if the kind of the role or the term has changed.
    fn set_role(&mut self, role: Role, in_new_term: bool) {
        let before = self.role.kind();
        self.role = role;
        let role = self.role.kind();
        if in_new_term || role != before {
            let term = self.core.current_term;
            self.core.emit(&Event::RoleChanged { role, term });
        }
    }
}
