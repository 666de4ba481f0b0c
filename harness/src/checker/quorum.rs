//! The simulator's own rule that decides how many voters must store an entry before it is
//! committed.
//!
//! Owns the majority, and the rule of group commit. Must not use or copy the calculations of the
//! core, because these calculations may be wrong.

use std::collections::BTreeSet;

use almadia::NodeId;

use crate::host::Groups;

/// Returns whether an entry can be committed, because enough voters have stored it. `half` contains
/// the voters of one configuration. (A joint membership has two configurations.) A majority of
/// these voters must have the entry. With group commit, there is a second condition, which depends
/// on the commit groups of these voters:
///
/// * If the voters are known to be in two or more groups, voters of at least two groups must have
///   the entry.
/// * If all voters are known to be in the same group, the majority is enough.
/// * Otherwise, the group of at least one voter is unknown. Then all voters must have the entry.
pub(crate) fn is_quorum(half: &[NodeId], groups: &Groups, holds: impl Fn(NodeId) -> bool) -> bool {
    let holders: Vec<NodeId> = half.iter().copied().filter(|&voter| holds(voter)).collect();
    let is_majority = half.is_empty() || holders.len() * 2 > half.len();
    if !groups.in_force {
        return is_majority;
    }
    let groups_of = |voters: &[NodeId]| -> BTreeSet<u64> {
        voters.iter().filter_map(|&it| groups.of(it)).collect()
    };
    let all_are_known = half.iter().all(|&voter| groups.of(voter).is_some());
    let is_spread = match groups_of(half).len() {
        2.. => groups_of(&holders).len() >= 2,
        0 | 1 => all_are_known || holders.len() == half.len(),
    };
    is_majority && is_spread
}

#[cfg(test)]
mod tests {
    use super::{Groups, NodeId, is_quorum};

    fn ids(ids: &[u64]) -> Vec<NodeId> {
        ids.iter().filter_map(|&id| NodeId::new(id)).collect()
    }

    /// Returns whether an entry that only `holders` have can be committed by five voters. `groups`
    /// contains the group of each voter, or `None` if group commit is disabled.
    fn are_enough(holders: &[u64], groups: Option<[u64; 5]>) -> bool {
        let voters = ids(&[1, 2, 3, 4, 5]);
        let mut known = Groups::default();
        for (&voter, group) in voters.iter().zip(groups.into_iter().flatten()) {
            known.assign(voter, group);
        }
        known.in_force = groups.is_some();
        let holders = ids(holders);
        is_quorum(&voters, &known, |voter| holders.contains(&voter))
    }

    #[test]
    fn a_majority_is_more_than_half() {
        assert!(!are_enough(&[1, 2], None));
        assert!(are_enough(&[1, 2, 3], None));
        assert!(is_quorum(&[], &Groups::default(), |_| false));
    }

    #[test]
    fn group_commit_takes_two_groups_where_there_are_two() {
        assert!(!are_enough(&[1, 2, 3], Some([1, 1, 1, 2, 2])));
        assert!(are_enough(&[1, 2, 4], Some([1, 1, 1, 2, 2])));
        assert!(!are_enough(&[1, 4], Some([1, 1, 1, 2, 2])));
        // All voters are in one group, so there is no second group to wait for.
        assert!(are_enough(&[1, 2, 3], Some([1, 1, 1, 1, 1])));
        // The group of one voter is unknown, so all voters must have the entry.
        assert!(!are_enough(&[1, 2, 3, 4], Some([1, 1, 1, 1, 0])));
        assert!(are_enough(&[1, 2, 3, 4, 5], Some([1, 1, 1, 1, 0])));
    }
}
