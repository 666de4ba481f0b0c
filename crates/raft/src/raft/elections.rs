//! Elections, by the rules of raft 0.7.
//!
//! In raft 0.7, a single voter leads at once, and its first `Ready` contains its vote together with its first entries. The `almadia`
//! node leads only after its vote is durable. So this module reports the vote as durable at once, and `output.rs` holds all messages
//! back until it really is. No entry can be committed earlier, because its write does not come before that of the vote.
//!
//! With `become_candidate` and `become_leader`, a node of raft 0.7 leads without any votes. Here the node only claims to lead: it
//! campaigns as soon as it is allowed to, and keeps its proposals until there is a leader.

use almadia::{CampaignError, LogIndex, RoleKind, Term};

use super::{INVALID_ID, Raft, StateRole};
use crate::eraftpb::MessageType;
use crate::storage::Storage;

/// An election that begins with pre-votes: see [`Raft::campaign`].
pub const CAMPAIGN_PRE_ELECTION: &[u8] = b"CampaignPreElection";
/// A normal election: see [`Raft::campaign`].
pub const CAMPAIGN_ELECTION: &[u8] = b"CampaignElection";
/// An election after a transfer of the leadership: see [`Raft::campaign`].
pub const CAMPAIGN_TRANSFER: &[u8] = b"CampaignTransfer";

/// Returns the kind of the answer to a request for a vote or for a pre-vote.
///
/// # Panics
///
/// If `t` is another kind of message.
#[must_use]
pub fn vote_resp_msg_type(t: MessageType) -> MessageType {
    if t == MessageType::MsgRequestPreVote {
        return MessageType::MsgRequestPreVoteResponse;
    }
    assert!(
        t == MessageType::MsgRequestVote,
        "{t:?} is not a request for a vote"
    );
    MessageType::MsgRequestVoteResponse
}

#[derive(Default)]
pub(super) struct Elections {
    /// Whether each call has to look at the other fields.
    pub(super) is_special: bool,
    /// Whether the application has called `become_candidate`, and there is no leader yet.
    pub(super) has_claim: bool,
    /// The last applied entry when the campaign for the claim had to wait for a membership change.
    refused_at: Option<LogIndex>,
    /// The last term in which this node was a candidate.
    term: Term,
    /// A term, and the leader that the application has named for it.
    named: Option<(Term, u64)>,
    timeout: Option<Timeout>,
}

impl Elections {
    pub(super) const fn waits_for_changes(&self) -> bool {
        self.refused_at.is_some()
    }
}

/// An election timeout that the application has chosen. It lasts while the term and the role stay the same.
struct Timeout {
    ticks: usize,
    of: (Term, RoleKind),
    /// The elapsed ticks as the application counts them, and as the `almadia` node has counted them at the last call.
    elapsed: usize,
    native: u32,
}

impl<T: Storage> Raft<T> {
    /// Advances the clock by one tick.
    pub fn tick(&mut self) {
        self.reject_late_changes();
        if self.skipped_change.is_some() && self.state == StateRole::Follower {
            return;
        }
        let timers = self.raft_log.node.timers();
        let left = timers
            .election_timeout_ticks
            .saturating_sub(timers.election_elapsed_ticks);
        if left <= 1 && self.state == StateRole::Follower {
            self.report_applied_change();
        }
        let is_changed = self.election_elapsed != timers.election_elapsed_ticks as usize;
        if is_changed && self.state != StateRole::Leader {
            self.set_randomized_election_timeout(self.randomized_election_timeout());
        }
        let Some(timeout) = &mut self.elections.timeout else {
            // An error can only mean that the node has halted, and that panics.
            return drop(self.call(almadia::RawNode::tick));
        };
        timeout.elapsed += 1;
        // Until the timeout of the application has passed, the clock of the `almadia` node stops before its own timeout.
        let ticks = if timeout.elapsed >= timeout.ticks {
            left.max(1)
        } else {
            u32::from(left > 1)
        };
        drop(self.call(|node| node.tick_many(ticks)));
    }

    /// Begins an election, if the node is a voter and is not the leader. [`Config::pre_vote`](crate::Config::pre_vote) decides
    /// whether it begins with pre-votes, so the argument has no effect.
    pub fn campaign(&mut self, _campaign_type: &'static [u8]) {
        self.reject_late_changes();
        if self.state != StateRole::Leader && self.skipped_change.is_none() {
            // raft 0.7 reports no reason either.
            drop(self.call(almadia::RawNode::campaign));
        }
    }

    /// Begins an election. A node that is the only voter wins the election immediately. Any other node accepts proposals from now
    /// on, and passes them to the winner of the election.
    pub fn become_candidate(&mut self) {
        if self.state != StateRole::Leader {
            self.reject_late_changes();
            self.claim();
            self.continue_election();
        }
    }

    /// Does nothing. This method exists only because raft 0.7 has it.
    ///
    /// A node becomes the leader by itself when a majority has voted for it. If it is the only voter, this happens after
    /// [`become_candidate`](Self::become_candidate).
    pub const fn become_leader(&self) {}

    /// Makes this node a follower. If `term` is later than the current term, the node also enters this term.
    ///
    /// The node forwards proposals to `leader_id` until it hears from a leader. Pass [`INVALID_ID`] if you know no leader.
    pub fn become_follower(&mut self, term: u64, leader_id: u64) {
        self.elections = Elections {
            is_special: true,
            term: self.elections.term,
            named: Some((Term(term), leader_id))
                .filter(|_| ![INVALID_ID, self.id].contains(&leader_id)),
            ..Elections::default()
        };
        self.call(|node| node.step_down(Term(term)));
    }

    /// Returns the number of ticks without a leader after which this node begins an election.
    #[must_use]
    pub fn randomized_election_timeout(&self) -> usize {
        let own = self.raft_log.node.timers().election_timeout_ticks as usize;
        self.elections.timeout.as_ref().map_or(own, |it| it.ticks)
    }

    /// Replaces the random election timeout, until the term or the role of this node changes. Has no effect on a leader.
    pub fn set_randomized_election_timeout(&mut self, t: usize) {
        let node = &self.raft_log.node;
        self.elections.timeout = Some(Timeout {
            ticks: t,
            of: (node.current_term(), node.role()),
            elapsed: self.election_elapsed,
            native: node.timers().election_elapsed_ticks,
        });
        self.continue_election();
    }

    /// Returns whether the election timeout has passed.
    #[must_use]
    pub fn pass_election_timeout(&self) -> bool {
        self.election_elapsed >= self.randomized_election_timeout()
    }

    fn claim(&mut self) {
        let result = self.peek(almadia::RawNode::campaign);
        let waits = result == Err(CampaignError::UnappliedChange);
        self.elections.has_claim |= waits || result.is_ok();
        self.elections.refused_at = waits.then(|| self.raft_log.node.last_applied());
    }

    fn is_only_voter(&self) -> bool {
        let node = &self.raft_log.node;
        node.membership().is_voter(node.id()) && node.membership().has_quorum(|it| it == node.id())
    }

    /// Lets a single voter lead, if it has just become a candidate.
    fn lead_at_once(&mut self) {
        let node = &self.raft_log.node;
        let is_new =
            std::mem::replace(&mut self.elections.term, node.current_term()) != node.current_term();
        // The report about the vote would also cover all earlier writes.
        if is_new && self.is_only_voter() && node.persisted_index() == node.last_log().index {
            self.hold_output();
            self.held.has_vote = true;
            let number = self.held.ready.as_ref().map_or(0, |it| it.number);
            drop(self.peek(|node| node.persisted(number)));
        }
    }

    /// Takes the next steps of an election after a call, and updates the public fields.
    #[cold]
    pub(super) fn continue_election(&mut self) {
        let node = &self.raft_log.node;
        if node.leader().is_none()
            && self
                .elections
                .refused_at
                .is_some_and(|it| it != node.last_applied())
        {
            self.claim();
        }
        if self.raft_log.node.role() == RoleKind::Candidate {
            self.lead_at_once();
        }
        let node = &self.raft_log.node;
        let (now, elapsed) = (
            (node.current_term(), node.role()),
            node.timers().election_elapsed_ticks,
        );
        let (elections, has_leader) = (&mut self.elections, node.leader().is_some());
        if has_leader {
            (elections.has_claim, elections.refused_at) = (false, None);
        }
        elections
            .named
            .take_if(|it| has_leader || now != (it.0, RoleKind::Follower));
        elections
            .timeout
            .take_if(|it| it.of != now || it.of.1 == RoleKind::Leader);
        if let Some(timeout) = &mut elections.timeout {
            if std::mem::replace(&mut timeout.native, elapsed) > elapsed {
                timeout.elapsed = 0;
            }
        }
        self.release_queue();
        self.refresh();
        self.show_election();
    }

    /// Adds to the public fields what the `almadia` node does not know.
    fn show_election(&mut self) {
        let elections = &self.elections;
        self.leader_id = elections.named.map_or(self.leader_id, |it| it.1);
        self.election_elapsed = elections
            .timeout
            .as_ref()
            .map_or(self.election_elapsed, |it| it.elapsed);
        let leads_soon = (self.state == StateRole::Candidate || elections.refused_at.is_some())
            && self.is_only_voter();
        if leads_soon {
            (self.state, self.leader_id) = (StateRole::Leader, self.id);
        }
        // This also counts the entry that opens the term.
        let queued = self.proposals.queue.len() as u64 + 1;
        self.raft_log.queued = if leads_soon || queued > 1 { queued } else { 0 };
        self.elections.is_special = leads_soon
            || elections.has_claim
            || elections.named.is_some()
            || elections.timeout.is_some()
            || !self.proposals.queue.is_empty();
    }
}
