//! How raft-rs is given votes: by which priorities, with which commit points, and what they do to
//! the wait for an election.
//!
//! Owns the rules on votes that apply when raft-rs gets one.

use almadia::{Body, LogId, Message, NodeId, RequestVote, RoleKind, VoteResponse};
use raft::StateRole;

use crate::lockstep::ours::Output;
use crate::lockstep::pair::{Before, Pair, Stop};
use crate::lockstep::rules::Rule;

impl Pair {
    /// The commit point of a vote message, which raft-rs takes from some. Returns whether a
    /// candidate steps down for it, which begins a new wait.
    pub(crate) fn learn_commit(&mut self, message: &Message) -> bool {
        let (Body::RequestVote(RequestVote { commit, .. })
        | Body::PreVote(RequestVote { commit, .. })
        | Body::RequestVoteResponse(VoteResponse::Refused { commit })
        | Body::PreVoteResponse(VoteResponse::Refused { commit })) = message.body
        else {
            return false;
        };
        let raft = &self.theirs.node.raft;
        let is_for_us = raft.state != StateRole::Leader
            && commit.index.0 > raft.raft_log.committed
            && raft.prs().get(message.from.get()).is_some();
        if !is_for_us || !raft.raft_log.match_term(commit.index.0, commit.term.0) {
            return false;
        }
        let commits_change = self.theirs.would_commit_change(commit.index);
        if !self.enter_term_of_sender(message, commits_change) {
            return false;
        }
        self.rules.apply(Rule::CommitLearnt);
        let raft = &mut self.theirs.node.raft;
        raft.raft_log.commit_to(commit.index.0);
        // As `maybe_commit_by_vote` does.
        let steps_down = commits_change && raft.state != StateRole::Follower;
        if steps_down {
            raft.become_follower(raft.term, raft::INVALID_ID);
        }
        steps_down
    }

    /// Returns false if the node must stay in an earlier term than the sender (Deviation D13).
    fn enter_term_of_sender(&mut self, message: &Message, commits_change: bool) -> bool {
        let raft = &mut self.theirs.node.raft;
        let (term, elapsed) = (term_of_sender(message), raft.election_elapsed);
        if term <= raft.term {
            return true;
        }
        let protects_leader = raft.check_quorum
            && ![raft::INVALID_ID, message.from.get()].contains(&raft.leader_id)
            && elapsed < raft.election_timeout();
        let may_be_ignored = matches!(message.body,
            Body::RequestVote(request) | Body::PreVote(request) if !request.leadership_transfer);
        if protects_leader && may_be_ignored {
            return false;
        }
        if matches!(message.body, Body::PreVote(_)) && !commits_change {
            self.rules.apply(Rule::CommitOfLaterTerm);
            return false;
        }
        self.rules.apply(Rule::TermOfCommit);
        raft.become_follower(term, raft::INVALID_ID);
        raft.election_elapsed = elapsed;
        true
    }

    /// RequestVote or PreVote, which raft-rs is brought to judge as almadia does.
    pub(crate) fn give_request(
        &mut self,
        before: &Before,
        message: &Message,
        request: RequestVote,
        ours: &Output,
    ) -> Result<(), Stop> {
        let raft = &self.theirs.node.raft;
        let (own, commit) = (raft.priority, raft.raft_log.committed);
        if self.passes_by_priority(before, message, request) {
            if is_granted(message, ours) {
                self.rules.apply(Rule::Priority);
            }
            self.theirs.node.raft.set_priority(i64::MIN);
        }
        // A leader learns no commit index from others, also if it steps down for what they say.
        let request = if before.role == RoleKind::Leader && request.commit.index.0 > commit {
            self.rules.apply(Rule::CommitLearnt);
            RequestVote {
                commit: LogId::ZERO,
                ..request
            }
        } else {
            request
        };
        let body = if matches!(message.body, Body::PreVote(_)) {
            // raft-rs would use the commit index of a later term when it refuses (L50).
            let is_later = term_of_sender(message) > self.theirs.node.raft.term;
            let commit = if is_later {
                LogId::ZERO
            } else {
                request.commit
            };
            Body::PreVote(RequestVote { commit, ..request })
        } else {
            Body::RequestVote(request)
        };
        let checks_quorum = self.theirs.node.raft.check_quorum;
        if self.is_of_own_leader(before, message) {
            self.rules.apply(Rule::LeaderCampaigns);
            self.theirs.node.raft.check_quorum = false;
        }
        let result = self.step_theirs(&Message {
            body,
            ..message.clone()
        });
        self.theirs.node.raft.check_quorum = checks_quorum;
        self.theirs.node.raft.set_priority(own);
        result
    }

    /// Whether the leader that raft-rs protects asks for a vote itself.
    fn is_of_own_leader(&self, before: &Before, message: &Message) -> bool {
        let raft = &self.theirs.node.raft;
        raft.check_quorum
            && raft.state == StateRole::Follower
            && raft.leader_id == message.from.get()
            && raft.election_elapsed < raft.election_timeout()
            && message.term.0 > before.term
    }

    /// Whether raft-rs would refuse for its priority what nothing else stands against.
    fn passes_by_priority(&self, before: &Before, message: &Message, request: RequestVote) -> bool {
        let raft = &self.theirs.node.raft;
        let last = LogId::new(raft.raft_log.last_term(), raft.raft_log.last_index());
        let is_outranked = raft.priority > request.priority && request.last_log.index <= last.index;
        let limit = self
            .ours
            .node
            .config()
            .max_election_timeout_ticks()
            .saturating_mul(3);
        // A vote ends the leader's term, and then this node may stand itself.
        let has_live_leader = matches!(message.body, Body::PreVote(_))
            && self.theirs.leader().is_some()
            && before.election_elapsed < raft.election_timeout();
        let may_pass = request.last_log > last
            || request.leadership_transfer
            || has_live_leader
            || self.quiet_ticks >= limit;
        is_outranked && may_pass && message.term.0 >= before.term
    }

    /// A later term that nobody leads yet has restarted the clock.
    pub(crate) fn keep_election_clock(&mut self, before: &Before, message: &Message) {
        let raft = &mut self.theirs.node.raft;
        let is_new = raft.term > before.term && message.term.0 == raft.term;
        let waited = before.role != RoleKind::Leader && raft.state == StateRole::Follower;
        let is_without = NodeId::new(raft.leader_id).is_none();
        if !is_new || !waited || !is_without || raft.election_elapsed > 0 {
            return;
        }
        // A vote begins a new wait on both sides.
        let has_voted = raft.vote != raft::INVALID_ID;
        if before.election_elapsed > 0 && !has_voted {
            self.rules.apply(Rule::TermKeepsClock);
            raft.election_elapsed = before.election_elapsed;
        }
    }
}

/// A pre-vote request contains the term after that of its sender.
fn term_of_sender(message: &Message) -> u64 {
    message.term.0 - u64::from(matches!(message.body, Body::PreVote(_)))
}

fn is_granted(request: &Message, ours: &Output) -> bool {
    ours.messages.iter().any(|answer| {
        answer.to == request.from
            && matches!(
                answer.body,
                Body::RequestVoteResponse(VoteResponse::Granted)
                    | Body::PreVoteResponse(VoteResponse::Granted)
            )
    })
}
