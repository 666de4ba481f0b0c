//! Elections of a node whose log has several membership changes beyond its commit index (Deviation D15).
//!
//! A leader proposes a change only after the previous one is committed (Thesis 4.1), and a node stores entries
//! together with their commit index. So a log usually has at most one such change, and the quorums of the node overlap
//! all quorums in use. But programs for raft-rs store the commit index separately, and can lose it. Then the
//! node may be several memberships behind its group.
//!
//! The earlier changes need not be committed, because a leader can be configured to overlap changes. So the
//! node assumes neither. It needs the votes of a quorum in each membership that the earlier changes can
//! produce. As the leader, it then commits these changes one by one, each with the membership before it.

use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use super::Raft;
use super::core::Core;
use crate::error::{CampaignError, Halted};
use crate::membership::{ConfState, MemberChange, Membership};
use crate::quorum::{Tally, VoteResult};
use crate::storage::{Storage, StorageError};
use crate::types::{LogIndex, NodeId};

/// With more possible sets of voters, a node needs the vote of each possible voter.
const MAX_MEMBERSHIPS: usize = 256;

/// The uncommitted changes of a candidate or of a new leader, except for the last one.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Backlog {
    /// The indexes of these changes, from the first one that affects the voters. Never empty.
    changes: Vec<LogIndex>,
    /// The voters that can result, if the embedder accepts or rejects each change.
    memberships: Vec<Membership>,
}

impl<S: Storage> Core<S> {
    fn may_have_backlog(&self) -> bool {
        self.log.last_index().since(self.log.commit_index()) > 1
    }

    /// Reads the entries that `Storage` can return now, and keeps the result for the next campaign.
    pub(super) fn continue_search(&mut self) -> Result<(), StorageError> {
        if self.may_have_backlog() && !self.log.has_unapplied_change()? {
            self.search = Some(Box::new(self.log.search_changes(self.search.as_deref())?));
        }
        Ok(())
    }

    /// Continues the search after a fetch. If a campaign has waited for it, the next tick repeats the campaign.
    pub(super) fn resume_search(&mut self) -> Result<(), StorageError> {
        let is_waiting = |core: &Self| core.search.as_ref().is_some_and(|it| !it.is_complete);
        let has_waited = is_waiting(self);
        self.continue_search()?;
        if has_waited && !is_waiting(self) {
            // A clock that waits for the write of a vote stays at zero, and must not time out (D14).
            self.randomized_election_timeout = self.election_elapsed.max(1);
        }
        Ok(())
    }

    /// Returns the backlog of a node that has applied all committed changes, if there is one.
    pub(super) fn find_backlog(&self) -> Result<Option<Box<Backlog>>, CampaignError> {
        if !self.may_have_backlog() {
            return Ok(None);
        }
        let search = self.log.search_changes(self.search.as_deref());
        let search = search.map_err(|error| Halted { error })?;
        if !search.is_complete {
            return Err(CampaignError::UnappliedChange);
        }
        let mut found = search.changes;
        found.pop();
        if found.is_empty() {
            return Ok(None);
        }
        let mut changes = Vec::new();
        let mut memberships = Vec::from([only_voters(&self.membership)]);
        for (index, change) in &found {
            let results = memberships.iter().filter_map(|it| it.changed(change).ok());
            for result in results.map(|it| only_voters(&it)).collect::<Vec<_>>() {
                if memberships.len() <= MAX_MEMBERSHIPS && !memberships.contains(&result) {
                    memberships.push(result);
                }
            }
            if memberships.len() > 1 {
                changes.push(*index);
            }
        }
        if memberships.len() > MAX_MEMBERSHIPS {
            let added = found.iter().flat_map(|(_, change)| &change.changes);
            let added = added
                .filter(|it| matches!(it, MemberChange::AddVoter(_)))
                .filter_map(|it| it.node());
            let voters: BTreeSet<NodeId> = added.chain(self.membership.voters()).collect();
            let alone = |voter| Membership::try_from(&ConfState::of_voters([voter]));
            memberships = voters.into_iter().flat_map(alone).collect();
        }
        Ok((!changes.is_empty()).then(|| {
            Box::new(Backlog {
                changes,
                memberships,
            })
        }))
    }

    /// Returns the memberships in which this node needs a quorum of votes.
    fn electorates(&self) -> &[Membership] {
        match &self.backlog {
            Some(backlog) => &backlog.memberships,
            None => ::core::slice::from_ref(&self.membership),
        }
    }

    /// Returns the nodes whose votes count for this node, in ascending order.
    pub(super) fn electors(&self) -> Vec<NodeId> {
        let voters = self.electorates().iter().flat_map(Membership::voters);
        let mut electors: Vec<NodeId> = voters.collect();
        electors.sort_unstable();
        electors.dedup();
        electors
    }

    /// Returns whether this peer is a member, or its vote counts for this node.
    #[inline(always)]
    pub(super) fn knows(&self, peer: NodeId) -> bool {
        self.membership.contains(peer) || self.is_elector(peer)
    }

    #[cold]
    fn is_elector(&self, peer: NodeId) -> bool {
        self.electorates().iter().any(|it| it.is_voter(peer))
    }

    pub(super) fn vote_result(&self, tally: &Tally) -> VoteResult {
        let mut result = VoteResult::Won;
        for membership in self.electorates() {
            match membership.vote_result(tally) {
                VoteResult::Lost => return VoteResult::Lost,
                VoteResult::Pending => result = VoteResult::Pending,
                VoteResult::Won => {}
            }
        }
        result
    }

    /// Returns the last index that a leader may commit with its current membership, if there is a limit.
    #[inline]
    pub(super) fn commit_limit(&self) -> Option<LogIndex> {
        self.backlog.as_ref()?.changes.first().copied()
    }

    /// Removes the applied changes from the backlog.
    #[cold]
    pub(super) fn shorten_backlog(&mut self) {
        let applied = self.log.last_applied();
        self.backlog.take_if(|backlog| {
            backlog.changes.retain(|&index| index > applied);
            backlog.changes.is_empty()
        });
    }
}

impl<S: Storage> Raft<S> {
    /// Lets a single voter commit the first change of its backlog, because no other node can lead without this
    /// change. Its embedder may need the entry to reach the new voter.
    pub(super) fn commit_backlog_as_single_voter(&mut self) -> Result<(), CampaignError> {
        if self
            .core
            .membership
            .has_quorum(|voter| voter == self.core.id())
        {
            let backlog = self.check_may_campaign()?;
            let first = backlog.and_then(|it| it.changes.first().copied());
            if let Some(first) = first.filter(|&it| it <= self.core.durability.log()) {
                self.core.log.commit_to(first);
            }
        }
        Ok(())
    }
}

/// Removes everything that has no influence on quorums.
fn only_voters(membership: &Membership) -> Membership {
    let voters = ConfState {
        voters: membership.incoming().to_vec(),
        voters_outgoing: membership.outgoing().to_vec(),
        ..ConfState::default()
    };
    Membership::try_from(&voters).unwrap_or_else(|_| membership.clone())
}
