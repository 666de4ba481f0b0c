//! Elections, by the rules of raft 0.7.
//!
//! In raft 0.7, a single voter leads at once, and its first `Ready` contains its vote together with
//! its first entries. The `almadia` node leads only after its vote is durable. So this module
//! reports the vote as durable at once, and `output.rs` holds all messages back until it really is.
//! No entry can be committed earlier, because its write does not come before that of the vote.
//!
//! With `become_candidate` and `become_leader`, a node of raft 0.7 leads without any votes. Here
//! the node only claims to lead: it forces an election as soon as it is allowed to, and keeps its
//! proposals until there is a leader.

use std::hash::{BuildHasher, RandomState};

use almadia::{CampaignError, ElectionKind, LogId, LogIndex, NoLeader, RoleKind, Term};

use super::Raft;
use crate::basics::{INVALID_ID, StateRole};
use crate::config::ticks;
use crate::eraftpb::{Message, MessageType};
use crate::storage::Storage;

/// An election that begins with pre-votes: see [`Raft::campaign`].
pub const CAMPAIGN_PRE_ELECTION: &[u8] = b"CampaignPreElection";
/// A normal election: see [`Raft::campaign`].
pub const CAMPAIGN_ELECTION: &[u8] = b"CampaignElection";
/// A forced election, as after a transfer of the leadership: see [`Raft::campaign`].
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
    /// The term of the planned campaign, if the application already sees this node as its leader.
    pub(super) shown_term: Option<Term>,
    /// The last term in which this node was a candidate.
    term: Term,
    /// Whether that election needs votes of other nodes. Even a single voter can need them
    /// (Deviation D15).
    needs_peers: bool,
    /// A term, and the leader that the application has named for it.
    named: Option<(Term, u64)>,
    deferred: Option<Deferred>,
}

impl Elections {
    pub(super) const fn waits_for_changes(&self) -> bool {
        self.refused_at.is_some() || self.deferred.is_some()
    }
}

/// An election that has to wait until the application has applied a membership change, or has
/// stored a snapshot.
struct Deferred {
    kind: ElectionKind,
    /// The election is needless in a later term.
    term: Term,
    /// The [progress](Raft::progress_of_application) at the last attempt.
    tried_at: (LogIndex, LogIndex, bool),
}

impl<T: Storage> Raft<T> {
    /// Advances the clock by one tick. Returns whether the node has new work for the application.
    pub fn tick(&mut self) -> bool {
        self.now = self.now.wrapping_add(1);
        self.slow_disks.tick();
        self.replace_missing_report();
        self.adopt_settings();
        self.reject_late_changes();
        if self.skipped_change.is_some() && self.state == StateRole::Follower {
            return false;
        }
        if self.state == StateRole::Follower
            && self.election_elapsed.saturating_add(1) >= self.randomized_election_timeout()
        {
            self.prepare_election();
        }
        self.adopt_fields();
        match self.raft_log.node.role() == RoleKind::Leader {
            true => self.tick_leader(),
            // An error can only mean that the node has halted, and that panics.
            false => drop(self.call(almadia::RawNode::tick)),
        }
        self.raft_log.node.has_ready() || self.held.ready.is_some()
    }

    /// Begins an election, if the node is a voter and is not the leader.
    ///
    /// With [`CAMPAIGN_PRE_ELECTION`], the node asks for pre-votes first. With
    /// [`CAMPAIGN_TRANSFER`], the voters answer even if they have recently heard from a leader. If
    /// the application still has to apply a membership change or to store a snapshot, the election
    /// begins afterwards.
    pub fn campaign(&mut self, campaign_type: &'static [u8]) {
        let kind = match campaign_type {
            CAMPAIGN_PRE_ELECTION => ElectionKind::PreVote,
            CAMPAIGN_TRANSFER => ElectionKind::Forced,
            _ => ElectionKind::Vote,
        };
        self.begin_election(kind, true);
    }

    /// Begins the election that `pre_vote` chooses. Like raft 0.7, this does nothing while a
    /// membership change is not applied.
    pub(crate) fn campaign_as_usual(&mut self) {
        let kind = if self.pre_vote {
            ElectionKind::PreVote
        } else {
            ElectionKind::Vote
        };
        self.begin_election(kind, !self.has_unapplied_change());
    }

    /// Forces an election, unless a membership change is not applied.
    pub(crate) fn take_over(&mut self) {
        self.begin_election(ElectionKind::Forced, !self.has_unapplied_change());
    }

    fn begin_election(&mut self, kind: ElectionKind, waits_for_changes: bool) {
        self.adopt_fields();
        self.adopt_settings();
        self.reject_late_changes();
        if self.state != StateRole::Leader {
            self.prepare_election();
            self.try_election(kind, waits_for_changes);
            self.continue_election();
        }
    }

    /// Keeps this node from electing a log without the [`missing`](Self::missing) entries.
    pub(crate) fn await_entries(&mut self, missing: LogId) {
        self.missing = missing;
        self.peek(|node| node.note_lost_entries(missing));
    }

    /// Lets a candidate that has committed the [`missing`](Self::missing) entries count as
    /// up-to-date. Their true term can be earlier than the stored one, which then no log may have.
    pub(crate) fn credit_commit(&self, request: &mut Message) {
        let LogId { term, index } = self.missing;
        let is_waiting = self.raft_log.node.last_log().index < index;
        if is_waiting && request.commit >= index.0 && request.term >= term.0 {
            request.log_term = request.log_term.max(term.0);
        }
    }

    /// Reports what the application has applied without a report. After a loss of power, it can
    /// even remove entries beyond the stored commit index. The node could not search these for
    /// membership changes.
    fn prepare_election(&mut self) {
        self.explain_missing_members();
        self.report_applied_change();
        let removed = LogIndex(self.raft_log.first_stored_index().saturating_sub(1));
        if removed > self.raft_log.node.commit_index() {
            self.call(|node| node.commit_removed(removed));
            self.skip_compacted();
        }
    }

    fn try_election(&mut self, kind: ElectionKind, waits_for_changes: bool) {
        let result = match self.skipped_change {
            Some(_) => Err(CampaignError::UnappliedChange),
            None => self.peek(|node| node.campaign_as(kind)),
        };
        // raft 0.7 reports no other reason either.
        let waits = result == Err(CampaignError::InstallingSnapshot)
            || waits_for_changes && result == Err(CampaignError::UnappliedChange);
        if waits
            && self.skipped_change.is_none()
            && result == Err(CampaignError::UnappliedChange)
            && self.is_only_voter()
        {
            // Programs expect a single voter to accept proposals at once.
            self.claim();
        } else if waits || result.is_ok() {
            // A single voter also accepts proposals if its uncommitted changes make it wait for
            // other votes.
            self.elections.has_claim |= result.is_ok() && self.is_only_voter();
            self.elections.deferred = waits.then(|| Deferred {
                kind,
                term: self.raft_log.node.current_term(),
                tried_at: self.progress_of_application(),
            });
        }
    }

    /// Returns a value that changes whenever the application may have removed the obstacle to an
    /// election.
    fn progress_of_application(&self) -> (LogIndex, LogIndex, bool) {
        let node = &self.raft_log.node;
        (
            node.last_applied(),
            node.persisted_index(),
            self.skipped_change.is_some(),
        )
    }

    /// Forces an election. A node that is the only voter wins the election immediately. Any other
    /// node accepts proposals from now on, and passes them to the winner of the election.
    pub fn become_candidate(&mut self) {
        if self.state != StateRole::Leader {
            self.adopt_fields();
            self.adopt_settings();
            self.reject_late_changes();
            self.claim();
            self.continue_election();
        }
    }

    /// Does nothing. This method exists only because raft 0.7 has it.
    ///
    /// A node becomes the leader by itself when a majority has voted for it. If it is the only
    /// voter, this happens after [`become_candidate`](Self::become_candidate).
    pub const fn become_leader(&self) {}

    /// Makes this node a follower. If `term` is later than the current term, the node also enters
    /// this term.
    ///
    /// The node forwards proposals to `leader_id` until it hears from a leader. Pass [`INVALID_ID`]
    /// if you know no leader.
    pub fn become_follower(&mut self, term: u64, leader_id: u64) {
        self.elections = Elections {
            is_special: true,
            shown_term: self.elections.shown_term,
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
        self.raft_log.node.timers().election_timeout_ticks as usize
    }

    /// Replaces the random election timeout, until the term or the role of this node changes. Has
    /// no effect on a leader.
    pub fn set_randomized_election_timeout(&mut self, t: usize) {
        self.call(|node| node.set_election_clock(node.timers().election_elapsed_ticks, ticks(t)));
    }

    /// Chooses a new random election timeout. Has no effect on a leader.
    pub fn reset_randomized_election_timeout(&mut self) {
        let config = self.raft_log.node.config();
        let (low, high) = (
            config.election_timeout_ticks(),
            config.max_election_timeout_ticks(),
        );
        let extra = RandomState::new().hash_one(self.id) % u64::from(high - low);
        let min = low.saturating_add(config.campaign_delay_ticks()) as usize;
        self.set_randomized_election_timeout(min.saturating_add(extra as usize));
    }

    /// Returns whether the election timeout has passed.
    #[must_use]
    pub fn pass_election_timeout(&self) -> bool {
        self.election_elapsed >= self.randomized_election_timeout()
    }

    fn claim(&mut self) {
        let result = self.peek(|node| node.campaign_as(ElectionKind::Forced));
        let waits = result == Err(CampaignError::UnappliedChange);
        self.elections.has_claim |= waits || result.is_ok();
        self.elections.refused_at = waits.then(|| self.raft_log.node.last_applied());
    }

    pub(super) fn is_only_voter(&self) -> bool {
        let node = &self.raft_log.node;
        node.membership().is_voter(node.id()) && node.membership().has_quorum(|it| it == node.id())
    }

    /// Lets a single voter lead, if it has just become a candidate.
    fn lead_at_once(&mut self) {
        let node = &self.raft_log.node;
        let is_new =
            std::mem::replace(&mut self.elections.term, node.current_term()) != node.current_term();
        if is_new {
            self.elections.needs_peers =
                matches!(node.why_no_leader(), Some(NoLeader::AsksForVotes(_)));
        }
        // The report about the vote would also cover all earlier writes.
        if is_new
            && !self.elections.needs_peers
            && self.is_only_voter()
            && node.persisted_index() == node.last_log().index
        {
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
        let (term, progress) = (
            self.raft_log.node.current_term(),
            self.progress_of_application(),
        );
        let is_due = |it: &mut Deferred| it.term != term || it.tried_at != progress;
        if let Some(deferred) = self
            .elections
            .deferred
            .take_if(is_due)
            .filter(|it| it.term == term)
        {
            self.try_election(deferred.kind, true);
        }
        if self.raft_log.node.role() == RoleKind::Candidate {
            self.lead_at_once();
        }
        let node = &self.raft_log.node;
        let now = (node.current_term(), node.role());
        let (elections, has_leader) = (&mut self.elections, node.leader().is_some());
        if has_leader {
            (elections.has_claim, elections.refused_at) = (false, None);
        }
        elections
            .named
            .take_if(|it| has_leader || now != (it.0, RoleKind::Follower));
        self.release_queue();
        self.enter_shown_term();
        self.refresh();
        self.show_election();
    }

    /// Keeps the field `term` from falling, if the campaign for the shown term no longer waits.
    fn enter_shown_term(&mut self) {
        let (current, waits) = (
            self.raft_log.node.current_term(),
            self.elections.refused_at.is_some(),
        );
        let shown = self
            .elections
            .shown_term
            .take_if(|it| *it <= current || !waits);
        if let Some(term) = shown.filter(|&it| it > current) {
            self.peek(|node| node.step_down(term));
        }
    }

    /// Adds to the public fields what the `almadia` node does not know.
    fn show_election(&mut self) {
        let elections = &self.elections;
        self.leader_id = elections.named.map_or(self.leader_id, |it| it.1);
        let has_won = self.state == StateRole::Candidate && !elections.needs_peers;
        let leads_soon = (has_won || elections.refused_at.is_some()) && self.is_only_voter();
        if leads_soon {
            (self.state, self.leader_id) = (StateRole::Leader, self.id);
        }
        // Programs file the callback of a proposal under this term.
        if leads_soon && !has_won {
            self.elections.shown_term = Some(Term(self.term + 1));
        }
        let elections = &self.elections;
        if let Some(term) = elections.shown_term {
            (self.term, self.vote) = (term.0, self.id);
        }
        self.raft_log.queued_term = self.term;
        // This also counts the entry that opens the term.
        let queued = self.proposals.queue.len() as u64 + 1;
        self.raft_log.queued = if leads_soon || queued > 1 { queued } else { 0 };
        self.elections.is_special = leads_soon
            || elections.has_claim
            || elections.named.is_some()
            || elections.deferred.is_some()
            || !self.proposals.queue.is_empty();
        self.note_shown();
    }
}
