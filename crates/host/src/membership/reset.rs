//! The entry with which a recovery gives a group new members, and the term in which it does so.
//!
//! A recovery uses the next multiple of [`RECOVERY_TERM_STEP`] as its term. The lost replicas never
//! reach such a term, so each message shows whether it belongs to the history before a recovery or
//! after it.

use std::collections::BTreeMap;

use almadia::{ConfState, MemberChange, Membership, MembershipChange, NodeId, Transition};
use serde::{Deserialize, Serialize};

use super::identity::Member;
use super::ids::{HostId, ReplicaId};
use super::placed::Target;
use crate::log::GroupId;

const RECOVERY_TERM_STEP: u64 = 1_000_000_000;

/// Returns the term of the last recovery up to this term, or 0.
pub(crate) const fn recovery_term_of(term: u64) -> u64 {
    term - term % RECOVERY_TERM_STEP
}

/// Returns the term for a recovery of replicas that have at most this term.
pub(crate) const fn next_recovery_term(term: u64) -> u64 {
    recovery_term_of(term) + RECOVERY_TERM_STEP
}

/// Replaces all members of a group. The recovery appends it to the log of the only new voter, as a
/// committed entry.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Reset {
    pub(crate) voter: ReplicaId,
    pub(crate) learners: Vec<ReplicaId>,
    /// The voters that a placed group has to get next.
    pub(crate) target: Option<Target>,
    /// Only the first group has this.
    pub(crate) cluster: Option<Box<ClusterInventory>>,
}

/// The hosts and the groups that a recovery has found. The first group can be older than they are.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct ClusterInventory {
    pub(crate) hosts: BTreeMap<HostId, Member>,
    /// The ids of the groups on all hosts, by their first voters. These are empty if no host has
    /// them.
    pub(crate) groups: Vec<(Vec<ReplicaId>, Vec<GroupId>)>,
    /// The groups that the catalog has adopted.
    pub(crate) adopted: Vec<GroupId>,
}

impl Reset {
    /// Returns the Raft membership after the reset. An id of 0 names no replica, and is skipped.
    pub(crate) fn conf_state(&self) -> ConfState {
        let learners = self.learners.iter().copied().filter_map(ReplicaId::node);
        let mut state = ConfState::of_voters(self.voter.node());
        state.learners.extend(learners);
        state.learners.sort_unstable();
        state
    }

    /// Returns the ordinary changes that have the same effect on these members. They leave any
    /// current joint configuration, enter a new one with all differences, and leave that too.
    pub(crate) fn changes(&self, old: &Membership) -> Vec<MembershipChange> {
        let new = self.conf_state();
        let voters = new.voters.iter().copied().map(MemberChange::AddVoter);
        let learners = new.learners.iter().copied().map(MemberChange::AddLearner);
        let is_gone = |it: &NodeId| !new.voters.contains(it) && !new.learners.contains(it);
        let gone = old.members().into_iter().filter(is_gone);
        let all = voters.chain(learners).chain(gone.map(MemberChange::Remove));
        let mut change = MembershipChange::of(all);
        change.transition = Transition::Explicit;
        let leave = MembershipChange::leave_joint;
        let first = old.is_joint().then(leave).into_iter();
        first.chain([change, leave()]).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_changes_lead_from_any_members_to_those_of_the_reset() {
        let ids = |it: &[u64]| Vec::from_iter(it.iter().copied().filter_map(NodeId::new));
        let joint = ConfState {
            voters: ids(&[1, 2, 4]),
            learners: ids(&[5, 6]),
            voters_outgoing: ids(&[1, 2, 3]),
            learners_next: ids(&[3]),
            auto_leave: true,
        };
        for old in [joint, ConfState::of_voters(ids(&[1]))] {
            for (voter, learners) in [(1, vec![]), (5, vec![3, 1]), (9, vec![2])] {
                let reset = Reset {
                    voter: ReplicaId(voter),
                    learners: learners.into_iter().map(ReplicaId).collect(),
                    ..Reset::default()
                };
                let old = Membership::try_from(&old).unwrap();
                let changes = reset.changes(&old).into_iter();
                let new = changes.fold(old, |members, it| members.changed(&it).unwrap());
                assert_eq!(new.to_conf_state(), reset.conf_state());
            }
        }
    }
}
