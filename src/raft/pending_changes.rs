//! Elections of a node whose log has several membership changes beyond its commit index
//! (Deviation D15).
//!
//! A leader proposes a change only after the previous one is committed (Thesis 4.1), and a node
//! stores entries together with their commit index. So a log usually has at most one such change,
//! and the quorums of the node overlap all quorums in use. But programs for raft-rs store the
//! commit index separately, and can lose it. Then the node may be several memberships behind its
//! group.
//!
//! The earlier changes need not be committed, because a leader can be configured to overlap
//! changes. So the node assumes neither. It needs the votes of a quorum in each membership that the
//! earlier changes can produce. As the leader, it then commits these changes one by one, each with
//! the membership before it.

use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use super::Raft;
use super::core::Core;
use crate::error::{CampaignError, Halted};
use crate::log::ChangeSearch;
use crate::membership::{ConfState, MemberChange, Membership};
use crate::quorum::{Tally, VoteResult};
use crate::storage::{Storage, StorageError};
use crate::types::{LogIndex, NodeId};

/// With more possible sets of voters, a node needs the vote of each possible voter.
const MAX_MEMBERSHIPS: usize = 256;

/// The uncommitted changes of a candidate or of a new leader, except for the last one.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct PendingChanges {
    /// The indexes of these changes, from the first one that affects the voters. Never empty.
    changes: Vec<LogIndex>,
    /// The voters that can result, if the embedder accepts or rejects each change.
    memberships: Vec<Membership>,
}

/// Whether a node repeats a campaign that has waited until `Storage` returns the uncommitted
/// entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum CampaignRetry {
    /// When a fetch completes an unfinished search, if there is one.
    AfterFetch,
    AtNextTick,
    /// The node has granted a vote, so the candidate gets a whole election timeout.
    Cancelled,
}

impl<S: Storage> Core<S> {
    fn may_have_several_changes(&self) -> bool {
        self.log.last_index().since(self.log.commit_index()) > 1
    }

    /// Continues the search as far as `Storage` can return the entries now. Returns `None` if the
    /// log is too short for several uncommitted changes.
    fn search_further(&self) -> Result<Option<Box<ChangeSearch>>, StorageError> {
        if !self.may_have_several_changes() {
            return Ok(None);
        }
        let search = self.log.search_changes(self.change_search.as_deref())?;
        Ok(Some(Box::new(search)))
    }

    /// Continues the search after a fetch. If a campaign has waited for it, the next tick repeats
    /// the campaign.
    pub(super) fn resume_search(&mut self) -> Result<(), StorageError> {
        let is_waiting = |core: &Self| {
            core.change_search
                .as_ref()
                .is_some_and(|it| !it.is_complete)
        };
        let has_waited = is_waiting(self) && self.retry == CampaignRetry::AfterFetch;
        if !self.log.has_unapplied_change()? {
            self.change_search = self.search_further()?;
        }
        if has_waited && !is_waiting(self) {
            self.retry = CampaignRetry::AtNextTick;
        }
        Ok(())
    }

    /// Returns the pending changes that a search has found, if they affect the voters.
    fn pending_changes_of(
        &self,
        search: Option<&ChangeSearch>,
    ) -> Result<Option<Box<PendingChanges>>, CampaignError> {
        if search.is_some_and(|it| !it.is_complete) {
            return Err(CampaignError::UnappliedChange);
        }
        let earlier = search.and_then(|it| Some(it.changes.split_last()?.1));
        let Some(found) = earlier.filter(|it| !it.is_empty()) else {
            return Ok(None);
        };
        let mut changes = Vec::new();
        let mut memberships = Vec::from([only_voters(&self.membership)]);
        for (index, change) in found {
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
            Box::new(PendingChanges {
                changes,
                memberships,
            })
        }))
    }

    /// Returns the memberships in which this node needs a quorum of votes.
    fn electorates(&self) -> &[Membership] {
        match &self.pending_changes {
            Some(pending) => &pending.memberships,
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

    /// Returns the last index that a leader may commit with its current membership, if there is a
    /// limit.
    #[inline]
    pub(super) fn commit_limit(&self) -> Option<LogIndex> {
        self.pending_changes.as_ref()?.changes.first().copied()
    }

    /// Forgets the applied changes, so that the leader can commit the next one.
    #[cold]
    pub(super) fn drop_applied_changes(&mut self) {
        let applied = self.log.last_applied();
        self.pending_changes.take_if(|pending| {
            pending.changes.retain(|&index| index > applied);
            pending.changes.is_empty()
        });
    }
}

impl<S: Storage> Raft<S> {
    /// Returns an error if this node must not start an election now. Otherwise returns its pending
    /// changes, if any.
    pub(super) fn plan_campaign(&self) -> Result<Option<Box<PendingChanges>>, CampaignError> {
        self.check_may_campaign()?;
        let search = self
            .core
            .search_further()
            .map_err(|error| Halted { error })?;
        self.core.pending_changes_of(search.as_deref())
    }

    /// Starts the usual election. But a single voter commits the first of its pending changes
    /// instead, because no other node can lead without this change. Its embedder may need the entry
    /// to reach the new voter.
    pub(super) fn campaign_after_timeout(&mut self) -> Result<(), CampaignError> {
        self.check_may_campaign()?;
        let core = &mut self.core;
        core.change_search = core.search_further().map_err(|error| Halted { error })?;
        let pending_changes = core.pending_changes_of(core.change_search.as_deref())?;
        let is_alone = core.membership.has_quorum(|voter| voter == core.id());
        let first = pending_changes
            .as_ref()
            .and_then(|it| it.changes.first().copied());
        if let Some(first) = first.filter(|&it| is_alone && it <= core.durability.log()) {
            core.log.commit_to(first);
            return Err(CampaignError::UnappliedChange);
        }
        self.start_campaign(self.usual_election(), pending_changes)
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
