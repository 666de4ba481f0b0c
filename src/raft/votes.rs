//! Vote requests and their answers.
//!
//! Owns the rule for votes (Raft 5.4.1, Thesis 9.6), and the requests of a candidate.
//! `candidate.rs` counts the answers.

use alloc::boxed::Box;
use alloc::vec::Vec;

use super::core::Core;
use super::pending_changes::CampaignRetry;
use crate::message::{Body, Message, RequestVote, VoteResponse};
use crate::storage::{Storage, StorageError};
use crate::types::{LogId, LogIndex, NodeId, Term};

impl<S: Storage> Core<S> {
    /// Processes RequestVote in the current term (Figure 2).
    pub(crate) fn on_request_vote(
        &mut self,
        from: NodeId,
        request: &RequestVote,
        leader: Option<NodeId>,
    ) -> Result<(), StorageError> {
        let free = self.voted_for == Some(from) || (self.voted_for.is_none() && leader.is_none());
        let granted = free && self.would_elect(request, leader);
        if granted {
            if self.voted_for.replace(from).is_none() {
                self.adaptive_timeout.grant_vote();
            }
            self.retry = CampaignRetry::Cancelled;
            // Only a leader needs the result of this call. A leader has voted for itself, so it
            // never grants a vote here.
            self.restart_clock();
        }
        let answer = self.vote_response(granted)?;
        let term = self.current_term;
        self.send_once_durable(
            from,
            term,
            || Body::RequestVoteResponse(answer),
            LogIndex::ZERO,
        );
        Ok(())
    }

    /// Processes PreVote for the current term or a later one (Thesis 9.6). Changes no state, not
    /// even the election timeout. Otherwise a node that asks again and again could keep this node
    /// from campaigning.
    pub(crate) fn on_pre_vote(
        &mut self,
        from: NodeId,
        term: Term,
        request: &RequestVote,
        leader: Option<NodeId>,
    ) -> Result<(), StorageError> {
        let free = term > self.current_term
            || self.voted_for == Some(from)
            || (self.voted_for.is_none() && leader.is_none());
        let granted = free && self.would_elect(request, leader);
        let answer = self.vote_response(granted)?;
        // A granted pre-vote contains the requested term, and a refusal contains the voter's term.
        let term = if granted { term } else { self.current_term };
        self.send_once_durable(from, term, || Body::PreVoteResponse(answer), LogIndex::ZERO);
        Ok(())
    }

    /// Returns whether this node would vote for a candidate, if it has not voted in the candidate's
    /// term. The candidate's log must be at least as up-to-date as the log of this node
    /// (Raft 5.4.1), including the entries that this node is known to have lost.
    ///
    /// Two more rules can delay a vote, but not for a successor that the leader has chosen
    /// (Deviation D7):
    ///
    /// * If both logs are equal, the node refuses a candidate of lower priority for some time,
    ///   because the node can campaign itself. Witnesses and nodes that hear from a leader do not
    ///   campaign, so they ignore priorities. To replace a leader that has lost its quorum, their
    ///   votes may be necessary.
    /// * The node does not vote until every lease that it may have confirmed has expired.
    fn would_elect(&self, request: &RequestVote, leader: Option<NodeId>) -> bool {
        let own_last = self.log.last();
        let has_live_leader =
            leader.is_some() && self.election_elapsed < self.config.election_timeout_ticks;
        let is_outranked = !self.config.witness
            && request.last_log == own_last
            && request.priority < self.config.priority
            && self.priority_ticks_left() > 0
            && !has_live_leader;
        let is_barred = is_outranked || self.lease_ticks_left() > 0;
        request.last_log >= own_last.max(self.lost_through())
            && (request.leadership_transfer || !is_barred)
    }

    /// Notes that this node has lost committed entries, which every log that reaches `through`
    /// contains. Its vote for a shorter log could elect a leader without them (Deviation D5).
    pub(crate) fn note_lost_entries(&mut self, through: LogId) {
        self.lost_through = Some(Box::new(self.lost_through().max(through)));
    }

    fn lost_through(&self) -> LogId {
        self.lost_through.as_deref().copied().unwrap_or_default()
    }

    pub(super) fn lacks_lost_entries(&self) -> bool {
        self.log.last() < self.lost_through()
    }

    fn vote_response(&self, granted: bool) -> Result<VoteResponse, StorageError> {
        if granted {
            return Ok(VoteResponse::Granted);
        }
        let commit = self.log.id_or_zero(self.log.commit_index())?;
        Ok(VoteResponse::Refused { commit })
    }

    /// Answers a vote request from an earlier term, so that its sender learns the current term.
    pub(crate) fn refuse_vote(
        &mut self,
        to: NodeId,
        body: fn(VoteResponse) -> Body,
    ) -> Result<(), StorageError> {
        let answer = self.vote_response(false)?;
        self.send_once_durable(to, self.current_term, || body(answer), LogIndex::ZERO);
        Ok(())
    }

    /// Builds the request that this node sends as a candidate.
    pub(super) fn vote_request(
        &self,
        leadership_transfer: bool,
    ) -> Result<RequestVote, StorageError> {
        Ok(RequestVote {
            last_log: self.log.last(),
            commit: self.log.id_or_zero(self.log.commit_index())?,
            priority: self.config.priority,
            leadership_transfer,
        })
    }

    /// Asks every other voter for a pre-vote. The request depends on no write, so it is sent at
    /// once.
    pub(crate) fn broadcast_pre_vote(&mut self) -> Result<(), StorageError> {
        let body = Body::PreVote(self.vote_request(false)?);
        let messages = self.to_peers(self.electors(), self.current_term.next(), &body);
        self.next_ready().withdraw_vote_requests();
        self.next_ready().messages.extend(messages);
        self.query_commit_if_stuck()
    }

    /// Asks every other voter for its vote, once the new term and the log are durable
    /// (Deviation D1). Otherwise a crash could undo the term. The node could then campaign in it
    /// again, with another log or membership, and count the votes for its first campaign.
    pub(crate) fn broadcast_request_vote(
        &mut self,
        leadership_transfer: bool,
    ) -> Result<(), StorageError> {
        let body = Body::RequestVote(self.vote_request(leadership_transfer)?);
        let messages = self.to_peers(self.electors(), self.current_term, &body);
        self.next_ready().withdraw_vote_requests();
        self.next_ready().messages_after_persist.extend(messages);
        self.query_commit_if_stuck()
    }

    pub(super) fn to_peers(&self, nodes: Vec<NodeId>, term: Term, body: &Body) -> Vec<Message> {
        let from = self.id();
        let peers = nodes.into_iter().filter(|&to| to != from);
        peers
            .map(|to| Message {
                to,
                from,
                term,
                body: body.clone(),
            })
            .collect()
    }
}
