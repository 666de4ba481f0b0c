//! The candidate roles: first the pre-vote (Thesis 9.6), then the election (Raft 5.2).
//!
//! Owns the count of pre-votes and votes, and the order of rivals after a split vote. Returns the
//! result as a [`Next`]. Does not know how a node follows or leads.

use super::Next;
use super::core::Core;
use crate::error::{ProposeError, ReadError, StepError, TransferError};
use crate::message::{Body, RequestVote, VoteResponse};
use crate::quorum::{Tally, VoteResult};
use crate::storage::{Storage, StorageError};
use crate::types::NodeId;

/// A node that asks for pre-votes. Its term does not change.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct PreCandidate {
    tally: Tally,
}

/// A node that asks for votes in a new term.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Candidate {
    tally: Tally,
    tie: Tie,
}

/// Whether a candidate repeats its election early, because another node campaigns in the same term.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Tie {
    /// The node knows no rival.
    Open,
    /// The node outranks all its rivals, and campaigns again when its clock has this value.
    RetryAt(u32),
    /// The node waits for its election timeout.
    Closed,
}

impl PreCandidate {
    pub(super) const fn tally(&self) -> &Tally {
        &self.tally
    }

    /// Starts a round of pre-votes.
    pub(super) fn start<S: Storage>(core: &mut Core<S>) -> Result<Self, StorageError> {
        core.broadcast_pre_vote()?;
        Ok(Self {
            tally: own_vote(core),
        })
    }

    pub(super) fn tick<S: Storage>(&self, core: &mut Core<S>) -> Next {
        if core.ticks_until_pre_vote() > 0 {
            return Next::Stay;
        }
        try_again(core)
    }

    /// Returns the change of role that follows from the pre-votes that have arrived.
    pub(super) fn outcome<S: Storage>(&self, core: &Core<S>) -> Next {
        match core.vote_result(&self.tally) {
            VoteResult::Won => Next::StandForElection,
            VoteResult::Lost => Next::StepDown,
            VoteResult::Pending => Next::Stay,
        }
    }

    /// Processes a message of the current term, or a granted pre-vote, which contains the next
    /// term.
    pub(super) fn step<S: Storage>(
        &mut self,
        core: &mut Core<S>,
        from: NodeId,
        body: &mut Body,
    ) -> Result<Next, StepError> {
        if let Body::PreVoteResponse(response) = *body {
            core.forget_lost_leader(|leader| leader == from);
            self.tally.record(from, response == VoteResponse::Granted);
            return Ok(self.outcome(core));
        }
        // The leader has chosen this node as its successor, so it needs no pre-votes (Thesis 3.10).
        if *body == Body::TimeoutNow && core.membership.contains(from) {
            return Ok(Next::TakeOver);
        }
        step(core, from, body)
    }
}

impl Candidate {
    pub(super) const fn tally(&self) -> &Tally {
        &self.tally
    }

    /// Returns whether the election waits for the write of the own vote.
    pub(super) fn awaits_disk<S: Storage>(&self, core: &Core<S>) -> bool {
        let is_writing = !core.vote_is_news() && !core.vote_is_durable();
        is_writing || core.vote_result(&self.tally) == VoteResult::Won
    }

    /// Starts an election in the current term. The node has just entered this term, and has voted
    /// for itself.
    pub(super) fn start<S: Storage>(
        core: &mut Core<S>,
        leadership_transfer: bool,
    ) -> Result<Self, StorageError> {
        core.broadcast_request_vote(leadership_transfer)?;
        let breaks_ties = core.config.campaigns_at_random();
        Ok(Self {
            tally: own_vote(core),
            tie: if breaks_ties { Tie::Open } else { Tie::Closed },
        })
    }

    /// Notes the request of another candidate of this term (Deviation D16). All rivals compute the
    /// same order. It begins with the log, so that they can vote for the first one.
    fn note_rival<S: Storage>(&mut self, core: &Core<S>, from: NodeId, request: &RequestVote) {
        let own = (core.log.last(), core.config.priority, core.id());
        if own < (request.last_log, request.priority, from) {
            self.tie = Tie::Closed;
        } else if self.tie == Tie::Open {
            let wait = core.adaptive_timeout.wait_for_rival(&core.config);
            self.tie = Tie::RetryAt(core.election_elapsed.saturating_add(wait));
        }
    }

    /// Lets the election last for its whole timeout.
    pub(super) const fn cancel_retry(&mut self) {
        self.tie = Tie::Closed;
    }

    /// Returns the value of the clock at which this node repeats its election early.
    pub(super) const fn retry_at(&self) -> Option<u32> {
        match self.tie {
            Tie::RetryAt(time) => Some(time),
            Tie::Open | Tie::Closed => None,
        }
    }

    pub(super) fn tick<S: Storage>(&self, core: &mut Core<S>) -> Next {
        if core.ticks_until_election(self.retry_at()) > 0 {
            return Next::Stay;
        }
        core.adaptive_timeout
            .time_out(core.current_term, &core.config);
        try_again(core)
    }

    /// Returns the change of role that follows from the votes that have arrived.
    ///
    /// Deviation D1: a node leads only after its own term and vote are durable, even if it needs no
    /// other vote. Otherwise it could lead, lose its vote in a crash, and lead the same term again
    /// with a different log.
    pub(super) fn outcome<S: Storage>(&self, core: &Core<S>) -> Next {
        match core.vote_result(&self.tally) {
            VoteResult::Won if core.vote_is_durable() => Next::Lead,
            VoteResult::Won | VoteResult::Pending => Next::Stay,
            VoteResult::Lost => Next::StepDown,
        }
    }

    /// Processes a message of the current term.
    pub(super) fn step<S: Storage>(
        &mut self,
        core: &mut Core<S>,
        from: NodeId,
        body: &mut Body,
    ) -> Result<Next, StepError> {
        if let Body::RequestVoteResponse(response) = *body {
            core.forget_lost_leader(|leader| leader == from);
            self.tally.record(from, response == VoteResponse::Granted);
            return Ok(self.outcome(core));
        }
        if let Body::RequestVote(request) = body {
            self.note_rival(core, from, request);
        }
        step(core, from, body)
    }
}

fn own_vote<S: Storage>(core: &Core<S>) -> Tally {
    let mut tally = Tally::default();
    tally.record(core.id(), true);
    tally
}

const fn try_again<S: Storage>(core: &mut Core<S>) -> Next {
    core.failed_rounds = core.failed_rounds.saturating_add(1);
    Next::Campaign
}

/// Processes a message of the current term that both candidate roles handle in the same way.
fn step<S: Storage>(core: &mut Core<S>, from: NodeId, body: &Body) -> Result<Next, StepError> {
    match body {
        // Another node has won this term (Raft 5.2).
        Body::AppendEntries(_) | Body::Heartbeat(_) | Body::InstallSnapshot(_) => {
            Ok(Next::Follow { leader: from })
        }
        Body::RequestVote(request) => {
            core.on_request_vote(from, request, None)?;
            Ok(Next::Stay)
        }
        Body::PreVote(request) => {
            core.on_pre_vote(from, core.current_term, request, None)?;
            Ok(Next::Stay)
        }
        Body::Propose(_) => Err(StepError::Propose(ProposeError::NotLeader { leader: None })),
        Body::ReadIndex(_) => Err(StepError::Read(ReadError::NotLeader { leader: None })),
        Body::TransferLeader { .. } => Err(StepError::Transfer(TransferError::NotLeader {
            leader: None,
        })),
        // Votes from an earlier round, answers to requests from an earlier role, and a request to
        // campaign, although this node already campaigns.
        Body::RequestVoteResponse(_)
        | Body::PreVoteResponse(_)
        | Body::AppendEntriesResponse(_)
        | Body::HeartbeatResponse(_)
        | Body::ReadIndexResponse(_)
        | Body::TimeoutNow => Ok(Next::Stay),
    }
}
