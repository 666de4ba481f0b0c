//! How a node learns without a leader that a membership change is committed (Deviation D13).
//!
//! A change takes effect when it is applied. So the node with the best log can wait for voters that
//! the group no longer needs, or can be unaware of its own vote. Owns the rules that end these
//! states:
//!
//! * Vote requests and refusals contain the commit index of their sender.
//! * A node that cannot win, or cannot campaign, exchanges commit indexes with all members. This is
//!   a commit query.
//! * A leader takes no commit index from a peer. So it steps down if it needs one.
//!
//! The invariant: if a quorum of the newest applied membership can communicate, and one of its
//! nodes has applied this membership, then each of its nodes whose log has the change learns of the
//! commit. No rule changes who gets a vote.

use super::core::Core;
use super::leader::Leader;
use super::{Raft, Role};
use crate::error::CampaignError;
use crate::membership::{MemberChange, MembershipChange};
use crate::message::{Body, Message, RequestVote, VoteResponse};
use crate::storage::{Storage, StorageError};
use crate::types::{LogIndex, Term};

/// After this number of failed elections, a node suspects that it waits for a removed voter.
const ROUNDS_BEFORE_QUERY: u32 = 2;

impl<S: Storage> Raft<S> {
    /// Learns the commit index of a peer from its vote request or refused vote. The message
    /// contains the index and the term of the last entry that the peer knows to be committed. If
    /// this node's log contains the same entry, raises the commit index to it.
    ///
    /// Without this rule, an election can block (etcd#12359). For example, a voter was removed, but
    /// the only node that can win does not know that its removal is committed. This node would then
    /// wait for the vote of the removed voter.
    pub(super) fn learn_commit(&mut self, message: &Message) -> Result<(), StorageError> {
        let (Body::RequestVote(RequestVote { commit, .. })
        | Body::PreVote(RequestVote { commit, .. })
        | Body::RequestVoteResponse(VoteResponse::Refused { commit })
        | Body::PreVoteResponse(VoteResponse::Refused { commit })) = &message.body
        else {
            return Ok(());
        };
        let is_news = commit.index > self.core.log.commit_index();
        let is_member = self.core.knows(message.from);
        let leads = matches!(self.role, Role::Leader(_));
        // In these cases, the quorum check ends a leadership with outdated members.
        let is_checked = leads && (is_member || self.core.config.check_quorum);
        if !is_news || is_checked || !self.core.log.holds(*commit)? {
            return Ok(());
        }
        // Only a change can make the sender a member.
        if !is_member && !self.core.commits_change(commit.index)? {
            return Ok(());
        }
        if leads {
            self.become_follower(self.core.current_term, None);
            return Ok(());
        }
        if !self.reach_term_of_commit(message, commit.index)? {
            return Ok(());
        }
        self.core.log.commit_to(commit.index);
        let stands = matches!(self.role, Role::Candidate(_) | Role::PreCandidate(_));
        // A node must not campaign before it has applied the latest committed membership
        // (Thesis 4.1).
        if stands && self.core.log.has_unapplied_change()? {
            self.become_follower(self.core.current_term, None);
        }
        Ok(())
    }

    /// Enters the term of the sender, so that this node can use its commit index (Deviation D13).
    /// Returns false if the node stays in an earlier term: a correct leader of that term may lack
    /// these entries (Leader Completeness).
    fn reach_term_of_commit(
        &mut self,
        message: &Message,
        commit_index: LogIndex,
    ) -> Result<bool, StorageError> {
        // A pre-vote request contains the term after that of its sender.
        let is_pre_vote = matches!(message.body, Body::PreVote(_));
        let term = Term(message.term.0 - u64::from(is_pre_vote));
        if term <= self.core.current_term {
            return Ok(true);
        }
        if let Body::RequestVote(request) | Body::PreVote(request) = &message.body {
            if self.ignores(message.from, request) {
                return Ok(false);
            }
        }
        // Pre-votes exist to leave terms unchanged. Only a membership change can block an election.
        if is_pre_vote && !self.core.log.would_commit_change(commit_index)? {
            return Ok(false);
        }
        self.become_follower(term, None);
        Ok(true)
    }
}

impl Leader {
    /// Returns whether a peer has reported the commit of a change that this leader has not
    /// committed yet.
    pub(super) fn has_outdated_members<S: Storage>(
        &self,
        core: &mut Core<S>,
    ) -> Result<bool, StorageError> {
        let known = self.peers.iter().map(|(_, it)| it.commit_index()).max();
        known.map_or(Ok(false), |index| core.commits_change(index))
    }
}

impl<S: Storage> Core<S> {
    /// Returns whether this commit index may commit a further membership change.
    fn commits_change(&mut self, index: LogIndex) -> Result<bool, StorageError> {
        if index <= self.log.commit_index() {
            return Ok(false);
        }
        self.log.seal();
        self.log
            .would_commit_change(index.min(self.log.last_index()))
    }

    /// Sends a commit query if elections fail while the log has an uncommitted change (Thesis 4.1).
    /// Only a learner may know that it is committed.
    pub(super) fn query_commit_if_stuck(&mut self) -> Result<(), StorageError> {
        if self.failed_rounds % (ROUNDS_BEFORE_QUERY + 1) < ROUNDS_BEFORE_QUERY
            || self.log.find_unapplied_change(|_| true)?.is_none()
        {
            return Ok(());
        }
        // The refusals can overtake granted pre-votes. So the query counts as a round, and the next
        // one has none.
        self.failed_rounds = self.failed_rounds.saturating_add(1);
        self.send_commit_query()
    }

    /// Sends a commit query in place of a campaign. A witness can be the only node that knows of a
    /// commit, and its peers may not know the witness yet. A node without a vote can have its own
    /// promotion in its log.
    pub(super) fn query_commit_without_campaign(
        &mut self,
        refusal: &CampaignError,
    ) -> Result<(), StorageError> {
        let is_needed = if *refusal == CampaignError::Witness {
            self.log.commit_index() > LogIndex::ZERO && self.membership.is_voter(self.id())
        } else {
            let is_promotion =
                |it: &MembershipChange| it.changes.contains(&MemberChange::AddVoter(self.id()));
            *refusal == CampaignError::NotAVoter
                && self.log.find_unapplied_change(is_promotion)?.is_some()
        };
        if !is_needed {
            return Ok(());
        }
        self.next_ready().withdraw_vote_requests();
        self.send_commit_query()
    }

    /// Sends all members a pre-vote request that names only the committed part of the log. Each
    /// member with a longer log refuses it, and a refusal contains the commit index.
    fn send_commit_query(&mut self) -> Result<(), StorageError> {
        if self.current_term >= Term::MAX {
            return Ok(());
        }
        let mut request = self.vote_request(false)?;
        request.last_log = request.commit;
        let (members, term) = (self.membership.members(), self.current_term.next());
        let messages = self.to_peers(members, term, &Body::PreVote(request));
        self.next_ready().messages.extend(messages);
        Ok(())
    }
}
