//! Computes the decisions of a majority of voters, also in a joint configuration.
//!
//! Owns the answers to two questions. Up to which index has a quorum acknowledged the log? Is an
//! election won, lost or undecided? Knows nothing of nodes, roles, logs or membership changes. The
//! functions receive the voters as slices of ids.
//!
//! In a joint configuration (Thesis 4.3), a majority of the new voters (`incoming`) and a majority
//! of the old voters (`outgoing`) must agree. An empty list of voters agrees to everything. So a
//! configuration that is not joint is the same as a joint one without old voters.

use alloc::vec::Vec;
use core::num::NonZeroU64;

use crate::types::{LogIndex, NodeId};

/// Returns the number of votes that form a majority of `voters`.
#[must_use]
pub const fn majority(voters: usize) -> usize {
    voters / 2 + 1
}

/// The result of an election.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum VoteResult {
    /// A quorum has granted its votes.
    Won,
    /// Too many voters have refused their votes, so a quorum is no longer possible.
    Lost,
    /// The election is undecided.
    Pending,
}

/// Up to this number of voters, their indexes are stored on the stack, without an allocation.
const ON_STACK: usize = 16;

/// Up to this number of voters, it is faster to compare every pair of indexes than to sort them.
const FEW: usize = 7;

/// Returns the largest index that a majority of the voters has reached. `indexes` contains one
/// index for each voter.
fn largest_of_majority(indexes: &[LogIndex]) -> Option<LogIndex> {
    let needed = majority(indexes.len());
    let is_reached = |index: &&LogIndex| {
        let reaching = indexes.iter().filter(|other| other >= index);
        reaching.count() >= needed
    };
    indexes.iter().filter(is_reached).max().copied()
}

/// Returns the highest index that a majority of `voters` has acknowledged. `acknowledged` must
/// return the last index that the given voter has acknowledged.
///
/// Returns `None` if there are no voters, because an empty list of voters agrees to any index.
#[must_use]
pub fn majority_index(
    voters: &[NodeId],
    acknowledged: impl Fn(NodeId) -> LogIndex,
) -> Option<LogIndex> {
    match *voters {
        [only] => Some(acknowledged(only)),
        // Most clusters have three voters. The result is the middle value.
        [first, second, third] => {
            let [first, second, third] = [first, second, third].map(acknowledged);
            let (low, high) = (first.min(second), first.max(second));
            Some(low.max(high.min(third)))
        }
        _ => majority_index_of_many(voters, acknowledged),
    }
}

fn majority_index_of_many(
    voters: &[NodeId],
    acknowledged: impl Fn(NodeId) -> LogIndex,
) -> Option<LogIndex> {
    let mut on_stack = [LogIndex::ZERO; ON_STACK];
    let mut on_heap;
    let indexes = match on_stack.get_mut(..voters.len()) {
        Some(indexes) => indexes,
        None => {
            on_heap = alloc::vec![LogIndex::ZERO; voters.len()];
            on_heap.as_mut_slice()
        }
    };
    for (index, &voter) in indexes.iter_mut().zip(voters) {
        *index = acknowledged(voter);
    }
    if indexes.len() <= FEW {
        return largest_of_majority(indexes);
    }
    // At least k voters have acknowledged the k-th largest value. Here, k is the majority.
    let position = voters.len().checked_sub(majority(voters.len()))?;
    let (_, &mut index, _) = indexes.select_nth_unstable(position);
    Some(index)
}

/// Returns the highest index that a majority of `incoming` and a majority of `outgoing` have
/// acknowledged. Returns `None` if both lists of voters are empty.
#[must_use]
pub fn joint_index(
    incoming: &[NodeId],
    outgoing: &[NodeId],
    acknowledged: impl Fn(NodeId) -> LogIndex,
) -> Option<LogIndex> {
    let first = majority_index(incoming, &acknowledged);
    if outgoing.is_empty() {
        return first;
    }
    let second = majority_index(outgoing, acknowledged);
    first.into_iter().chain(second).min()
}

/// The result of [`grouped_index`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct GroupedIndex {
    /// The highest index that may be committed.
    pub index: LogIndex,
    /// Whether voters from at least two groups have acknowledged this index.
    pub spans_groups: bool,
}

/// Returns the highest index that meets two conditions: a majority of `voters` has acknowledged it,
/// and voters from at least two groups have acknowledged it. A group is a set of nodes that can
/// fail together, for example a zone. Returns `None` if there are no voters.
///
/// If the voters belong to fewer than two groups, the second condition cannot be met. Then one of
/// these rules applies instead:
///
/// * If all voters belong to the same group, a majority is sufficient.
/// * If some or all voters belong to no group, all voters must have acknowledged the index.
#[must_use]
pub fn grouped_index(
    voters: &[NodeId],
    acknowledged: impl Fn(NodeId) -> LogIndex,
    group: impl Fn(NodeId) -> Option<NonZeroU64>,
) -> Option<GroupedIndex> {
    let majority = majority_index(voters, &acknowledged)?;
    let assigned = || {
        voters
            .iter()
            .filter_map(|&voter| Some((voter, group(voter)?)))
    };
    let front = assigned().max_by_key(|&(voter, _)| acknowledged(voter));
    let in_another = assigned()
        .filter(|&(_, group)| front.is_some_and(|(_, front_group)| group != front_group))
        .map(|(voter, _)| acknowledged(voter))
        .max();
    let index = match in_another {
        Some(index) => majority.min(index),
        None if assigned().count() == voters.len() => majority,
        None => voters.iter().map(|&voter| acknowledged(voter)).min()?,
    };
    Some(GroupedIndex {
        index,
        spans_groups: in_another.is_some(),
    })
}

/// The commit group of each member, for example its zone, and whether group commit is enabled. See
/// [`grouped_index`] for the effect of groups.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct CommitGroups {
    pub(crate) are_in_force: bool,
    groups: Vec<(NodeId, NonZeroU64)>,
}

impl CommitGroups {
    pub(crate) fn of(&self, member: NodeId) -> Option<NonZeroU64> {
        let position = self.groups.binary_search_by_key(&member, |&(id, _)| id);
        let (_, group) = self.groups.get(position.ok()?)?;
        Some(*group)
    }

    /// Assigns a member to a group. `None` removes the member from its group.
    pub(crate) fn assign(&mut self, member: NodeId, group: Option<NonZeroU64>) {
        let position = self.groups.binary_search_by_key(&member, |&(id, _)| id);
        match (position, group) {
            (Ok(at), Some(group)) => self
                .groups
                .splice(at..=at, [(member, group)])
                .for_each(drop),
            (Ok(at), None) => self.groups.splice(at..=at, []).for_each(drop),
            (Err(at), Some(group)) => self.groups.insert(at, (member, group)),
            (Err(_), None) => {}
        }
    }
}

/// Returns whether `agrees` is true for a majority of `voters`. Returns true if there are no
/// voters.
#[must_use]
pub fn majority_agrees(voters: &[NodeId], agrees: impl Fn(NodeId) -> bool) -> bool {
    if voters.is_empty() {
        return true;
    }
    let needed = majority(voters.len());
    let agreeing = voters.iter().filter(|&&voter| agrees(voter));
    // Stops as soon as enough voters agree.
    agreeing.take(needed).count() == needed
}

/// Returns the result of an election among `voters`. `vote` must return the vote of the given
/// voter, or `None` if this voter has not voted. If there are no voters, the election is won.
#[must_use]
pub fn majority_vote(voters: &[NodeId], vote: impl Fn(NodeId) -> Option<bool>) -> VoteResult {
    if voters.is_empty() {
        return VoteResult::Won;
    }
    let needed = majority(voters.len());
    let votes: (usize, usize) = voters
        .iter()
        .fold((0, 0), |(yes, no), &voter| match vote(voter) {
            Some(true) => (yes + 1, no),
            Some(false) => (yes, no + 1),
            None => (yes, no),
        });
    let (yes, no) = votes;
    if yes >= needed {
        VoteResult::Won
    } else if voters.len() - no < needed {
        VoteResult::Lost
    } else {
        VoteResult::Pending
    }
}

/// Returns the result of an election in a joint configuration. A candidate must win a majority of
/// `incoming` and a majority of `outgoing`.
#[must_use]
pub fn joint_vote(
    incoming: &[NodeId],
    outgoing: &[NodeId],
    vote: impl Fn(NodeId) -> Option<bool>,
) -> VoteResult {
    match (
        majority_vote(incoming, &vote),
        majority_vote(outgoing, &vote),
    ) {
        (VoteResult::Lost, _) | (_, VoteResult::Lost) => VoteResult::Lost,
        (VoteResult::Won, VoteResult::Won) => VoteResult::Won,
        (VoteResult::Pending, _) | (_, VoteResult::Pending) => VoteResult::Pending,
    }
}

/// The votes of one election, sorted by id.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Tally {
    votes: Vec<(NodeId, bool)>,
}

impl Tally {
    /// Records a vote. Only the first vote of each voter counts, so a duplicate message changes
    /// nothing.
    pub fn record(&mut self, voter: NodeId, granted: bool) {
        if let Err(position) = self.votes.binary_search_by_key(&voter, |&(id, _)| id) {
            self.votes.insert(position, (voter, granted));
        }
    }

    /// Returns the vote of this voter, or `None` if it has not voted.
    #[must_use]
    pub fn vote(&self, voter: NodeId) -> Option<bool> {
        let position = self
            .votes
            .binary_search_by_key(&voter, |&(id, _)| id)
            .ok()?;
        self.votes.get(position).map(|&(_, granted)| granted)
    }
}
