//! The rules for elections that fail: longer waits (Deviation D14), and the commit query
//! (Deviation D13).
//!
//! Owns a model of both, which predicts each tick and each message. It reads only the inputs and
//! the state of raft-rs, and must not depend on what almadia has done. The compared node has no
//! slow writes of its own.

use std::mem::take;

use almadia::{AppendEntriesResponse, Body, LogId, LogIndex, Message, RequestVote, RoleKind, Term};
use raft::StateRole;

use crate::lockstep::pair::{Before, Pair};
use crate::lockstep::rules::Rule;

/// The number of timeouts for which evidence counts.
const TIMEOUTS: u32 = 4;
/// The number of split votes in a row that are evidence.
const SPLITS: u32 = 6;
/// The longest estimate, in election timeouts.
const MAX_ESTIMATE: usize = 128;
const ELECTIONS_BEFORE_QUERY: u32 = 2;

#[derive(Default)]
pub(crate) struct Waits {
    evidence: Evidence,
    /// The campaigns that have timed out since there was a leader.
    failed_elections: u32,
    /// The quorum checks in a row that this leader has failed.
    failed_checks: usize,
    /// The term and the vote before the current message.
    vote: (u64, u64),
    /// Whether the current tick would have begun a campaign of a voter.
    pub(crate) has_timed_out_without_vote: bool,
}

#[derive(Default)]
struct Evidence {
    /// The duration of a write, in election timeouts.
    estimate: usize,
    /// Whether there was a first sign, which has no effect yet.
    is_suspected: bool,
    timeouts_left: u32,
    /// The next answer up to this term is late.
    late_term: Option<u64>,
    has_rival: bool,
    splits: u32,
}

impl Evidence {
    fn valid_estimate(&self) -> usize {
        if self.timeouts_left > 0 {
            self.estimate
        } else {
            0
        }
    }

    fn double(&mut self) {
        if !std::mem::replace(&mut self.is_suspected, true) {
            return;
        }
        self.estimate = (2 * self.estimate).clamp(1, MAX_ESTIMATE);
        self.timeouts_left = TIMEOUTS;
    }

    fn time_out(&mut self, term: u64) {
        self.late_term = Some(term);
        self.timeouts_left = self.timeouts_left.saturating_sub(1);
        self.splits = if take(&mut self.has_rival) {
            self.splits + 1
        } else {
            0
        };
        if self.splits == SPLITS && self.timeouts_left == 0 {
            (self.estimate, self.is_suspected) = (0, false);
        }
        if self.splits >= SPLITS {
            self.double();
        }
    }
}

impl Pair {
    /// Returns the ticks until the next election. Pinned timeouts grow by exactly one estimate.
    pub(crate) fn expected_ticks_left(&self) -> u64 {
        let raft = &self.theirs.node.raft;
        let mut timeout = raft.randomized_election_timeout();
        if raft.state != StateRole::PreCandidate {
            timeout += self.waits.evidence.valid_estimate() * raft.election_timeout();
        }
        timeout.saturating_sub(raft.election_elapsed).max(1) as u64
    }

    /// Prepares a tick of raft-rs. Returns true if the tick must only advance its clock.
    pub(crate) fn waits_longer(&mut self, before: &Before) -> bool {
        if before.election_elapsed + 1 < self.theirs.node.raft.election_timeout() {
            return false;
        }
        if before.role != RoleKind::Leader && self.expected_ticks_left() > 1 {
            self.rules.apply(Rule::LongerTimeout);
            return true;
        }
        match before.role {
            RoleKind::Follower => self.waits.evidence.time_out(before.term),
            RoleKind::PreCandidate => self.waits.failed_elections += 1,
            RoleKind::Candidate => {
                self.waits.evidence.time_out(before.term);
                self.waits.failed_elections += 1;
            }
            RoleKind::Leader => self.prepare_quorum_check(before),
        }
        false
    }

    fn prepare_quorum_check(&mut self, before: &Before) {
        let has_quorum = self.had_active_quorum(before);
        let (raft, waits) = (&mut self.theirs.node.raft, &mut self.waits);
        if has_quorum || !raft.check_quorum {
            waits.evidence.timeouts_left = match take(&mut waits.failed_checks) {
                0 => waits.evidence.timeouts_left.saturating_sub(1),
                _ => TIMEOUTS,
            };
            return;
        }
        waits.failed_checks += 1;
        if waits.failed_checks > 2 * waits.evidence.valid_estimate() {
            waits.evidence.time_out(before.term);
            return;
        }
        self.rules.apply(Rule::LongerQuorumCheck);
        // The check of raft-rs clears these marks again.
        for (_, progress) in raft.mut_prs().iter_mut() {
            progress.recent_active = true;
        }
    }

    /// Looks for a late answer or a split vote, before raft-rs gets the message.
    pub(crate) fn note_evidence(&mut self, message: &Message) {
        let (raft, evidence) = (&self.theirs.node.raft, &mut self.waits.evidence);
        self.waits.vote = (raft.term, raft.vote);
        let term = message.term.0;
        let needed_write = matches!(message.body, Body::RequestVoteResponse(_))
            || matches!(message.body,
                Body::AppendEntriesResponse(AppendEntriesResponse::Accepted { match_index, .. })
                    if match_index.0 > raft.raft_log.committed);
        if needed_write && evidence.late_term.take_if(|late| term <= *late).is_some() {
            evidence.double();
        }
        let is_recent = term == raft.term || term + 1 == raft.term;
        if matches!(message.body, Body::RequestVote(_)) && is_recent && raft.vote == raft.id {
            evidence.has_rival = evidence.late_term.is_some() || evidence.is_suspected;
        }
    }

    /// Notes whether a message that raft-rs has processed has won its vote, or came from its
    /// leader.
    pub(crate) fn note_leader(&mut self, before: &Before, message: &Message) {
        let (raft, evidence) = (&self.theirs.node.raft, &mut self.waits.evidence);
        if raft.vote == message.from.get() && (raft.term, raft.vote) != self.waits.vote {
            evidence.timeouts_left = evidence.timeouts_left.saturating_sub(1);
        }
        let is_later = message.term.0 > before.term;
        let follows = is_later || before.role == RoleKind::Follower;
        let is_of_leader = matches!(
            message.body,
            Body::AppendEntries(_) | Body::Heartbeat(_) | Body::InstallSnapshot(_)
        ) || (message.body == Body::TimeoutNow && follows);
        if !is_of_leader || message.term.0 < before.term {
            return;
        }
        self.waits.failed_elections = 0;
        let is_over = if self.waits.evidence.timeouts_left > 0 {
            matches!(message.body, Body::Heartbeat(_))
                && self.theirs.node.raft.commit_to_current_term()
        } else {
            is_later || before.leader.is_none()
        };
        if is_over {
            self.waits.evidence = Evidence::default();
        }
    }

    /// Adds the expected commit query to the vote requests of raft-rs, or notes that it has won.
    pub(crate) fn follow_campaign(&mut self, before: &Before, theirs: &mut Vec<Message>) {
        let raft = &self.theirs.node.raft;
        if raft.state == StateRole::Leader && before.role != RoleKind::Leader {
            self.waits.failed_elections = 0;
            self.waits.failed_checks = 0;
            if before.role != RoleKind::Candidate
                || before.election_elapsed <= raft.election_timeout() / 2
            {
                self.waits.evidence = Evidence::default();
            }
        }
        if take(&mut self.waits.has_timed_out_without_vote)
            && self.theirs.awaits_promotion(self.id())
        {
            let (index, term) = raft.raft_log.commit_info();
            let commit = LogId {
                index: LogIndex(index),
                term: Term(term),
            };
            let request = RequestVote {
                last_log: commit,
                commit,
                priority: raft.priority,
                leadership_transfer: false,
            };
            return self.query_commit(before, request, theirs);
        }
        let request = theirs.iter().find_map(|message| {
            let (Body::RequestVote(request) | Body::PreVote(request)) = message.body else {
                return None;
            };
            Some(request)
        });
        let Some(request) = request else { return };
        if self.waits.failed_elections % (ELECTIONS_BEFORE_QUERY + 1) < ELECTIONS_BEFORE_QUERY
            || !self.theirs.would_commit_change(request.last_log.index)
        {
            return;
        }
        self.waits.failed_elections += 1;
        self.query_commit(before, request, theirs);
    }

    fn query_commit(&mut self, before: &Before, request: RequestVote, theirs: &mut Vec<Message>) {
        self.rules.apply(Rule::CommitQuery);
        let raft = &self.theirs.node.raft;
        let from = self.id();
        let members = before.membership.members().into_iter();
        theirs.extend(members.filter(|&to| to != from).map(|to| Message {
            to,
            from,
            term: Term(raft.term + 1),
            body: Body::PreVote(RequestVote {
                last_log: request.commit,
                leadership_transfer: false,
                ..request
            }),
        }));
    }
}
