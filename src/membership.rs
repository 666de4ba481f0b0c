//! The members of a Raft group, and changes of the membership (Raft 6, Thesis 4).
//!
//! Owns [`Membership`], which is always valid, and [`ConfState`], the form in which a membership is
//! stored and sent. Also computes the membership after a change. Knows nothing of logs, terms or
//! roles. `raft/reconfigure.rs` decides when a change may be proposed and when it takes effect.

mod checked;

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::fmt;
use core::num::NonZeroU64;

use bytes::Bytes;
use thiserror::Error;

use crate::quorum::{self, GroupedIndex, Tally, VoteResult};
use crate::types::{LogIndex, NodeId};

/// The members of a group as they are stored and sent: plain lists, which can be inconsistent.
///
/// [`Membership::try_from`] validates the lists. A node always returns them in ascending order.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct ConfState {
    /// The voters. In a joint configuration (Thesis 4.3), the voters of the new configuration.
    pub voters: Vec<NodeId>,
    /// The members that receive the log and do not vote.
    pub learners: Vec<NodeId>,
    /// In a joint configuration, the voters of the old configuration. Otherwise empty.
    pub voters_outgoing: Vec<NodeId>,
    /// The voters of the old configuration that become learners when the group leaves the joint
    /// configuration.
    pub learners_next: Vec<NodeId>,
    /// Whether the leader leaves the joint configuration automatically. If `false`, propose
    /// [`MembershipChange::leave_joint`] to leave it.
    pub auto_leave: bool,
}

impl ConfState {
    /// Returns the configuration with these voters and no learners.
    #[must_use]
    pub fn of_voters(voters: impl IntoIterator<Item = NodeId>) -> Self {
        Self {
            voters: sorted(voters),
            ..Self::default()
        }
    }
}

/// The change of a single member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum MemberChange {
    /// Adds the node as a voter, or promotes it if it is a learner.
    AddVoter(NodeId),
    /// Adds the node as a learner, or demotes it if it is a voter.
    AddLearner(NodeId),
    /// Removes the node from the group.
    ///
    /// After the leader has applied the change, it sends no more messages to the removed node. So
    /// the removed node may never learn about its removal. Stop this node yourself when a remaining
    /// member has applied the change. After a joint configuration, this is the change that leaves
    /// it.
    Remove(NodeId),
    /// Changes no member. raft-rs encodes such a change as a change of node 0.
    ///
    /// [`Transition::Auto`] counts the changes to decide whether a joint configuration is
    /// necessary. It counts this one too.
    Nothing,
}

impl MemberChange {
    /// Returns the node that this change adds, promotes, demotes or removes. `None` for
    /// [`MemberChange::Nothing`].
    #[must_use]
    pub const fn node(self) -> Option<NodeId> {
        match self {
            Self::AddVoter(id) | Self::AddLearner(id) | Self::Remove(id) => Some(id),
            Self::Nothing => None,
        }
    }
}

/// Whether a membership change goes through a joint configuration (Thesis 4.3), and how the group
/// leaves it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Transition {
    /// Applies a single change in one step. Several changes use a joint configuration, as with
    /// [`Transition::Implicit`].
    #[default]
    Auto,
    /// Uses a joint configuration. The leader leaves it automatically after the change has been
    /// applied.
    Implicit,
    /// Uses a joint configuration. The group stays in it until you propose
    /// [`MembershipChange::leave_joint`].
    Explicit,
}

/// The message type that raft-rs uses for a membership change: `ConfChange` or `ConfChangeV2`.
///
/// The type has no influence on the protocol. A decoded change keeps its type, so it can be encoded
/// in the same form again.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum ChangeForm {
    /// `ConfChange`, which changes one member and contains an id that the application has chosen.
    V1 {
        /// The id that the application has chosen.
        id: u64,
    },
    /// `ConfChangeV2`.
    #[default]
    V2,
}

/// A change of the membership. It is the payload of a log entry.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct MembershipChange {
    /// The changes of single members, which take effect together. An empty list with
    /// [`Transition::Auto`] means that the group leaves its joint configuration.
    pub changes: Vec<MemberChange>,
    /// Whether the change uses a joint configuration.
    pub transition: Transition,
    /// Data of the application that is stored with the change. The node does not interpret it.
    pub context: Bytes,
    /// The message type that raft-rs uses for this change.
    pub form: ChangeForm,
}

impl MembershipChange {
    /// Creates a membership change from changes of single members, with [`Transition::Auto`].
    ///
    /// A single change is applied in one step. Several changes use a joint configuration, which the
    /// leader leaves automatically. An empty list creates [`leave_joint`](Self::leave_joint).
    #[must_use]
    pub fn of(changes: impl IntoIterator<Item = MemberChange>) -> Self {
        Self {
            changes: changes.into_iter().collect(),
            ..Self::default()
        }
    }

    /// Creates the change that leaves a joint configuration.
    #[must_use]
    pub fn leave_joint() -> Self {
        Self::default()
    }

    /// Returns whether this change is [`MembershipChange::leave_joint`].
    #[must_use]
    pub fn is_leave_joint(&self) -> bool {
        self.changes.is_empty() && self.transition == Transition::Auto
    }

    /// Returns the size of the change in bytes, as all size limits count it.
    #[must_use]
    pub fn size_bytes(&self) -> u64 {
        self.changes.len() as u64 * 16 + self.context.len() as u64
    }

    /// Returns whether the leader leaves the joint configuration automatically, or `None` if the
    /// change is applied in one step, without a joint configuration.
    pub(crate) fn joint_auto_leave(&self) -> Option<bool> {
        match self.transition {
            Transition::Auto => (self.changes.len() > 1).then_some(true),
            Transition::Implicit => Some(true),
            Transition::Explicit => Some(false),
        }
    }
}

/// The reason why a configuration, or a change of it, is invalid.
#[derive(Clone, Copy, Debug, Error, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum MembershipError {
    /// The configuration has no voter.
    #[error("the configuration has members, but no voter; keep at least one voter")]
    NoVoters,
    /// A node is listed twice, or in two lists that exclude each other, for example as a voter and
    /// as a learner. Correct the [`ConfState`].
    #[error("node {0} is in the configuration twice, or as both a voter and a learner")]
    Conflict(NodeId),
    /// `learners_next` contains a node that is not a voter of the old configuration. Correct the
    /// [`ConfState`].
    #[error("node {0} is in learners_next, but is not an outgoing voter")]
    NotOutgoing(NodeId),
    /// `auto_leave` is set, but the configuration is not joint. Correct the [`ConfState`].
    #[error("auto_leave is set, but the configuration is not joint")]
    NothingToLeave,
    /// A change was requested while the configuration is joint. Complete the earlier change with
    /// [`MembershipChange::leave_joint`] first.
    #[error("the configuration is joint; leave it before the next change")]
    AlreadyJoint,
    /// The change is [`MembershipChange::leave_joint`], but the configuration is not joint. No
    /// action is needed.
    #[error("the configuration is not joint, so it cannot be left")]
    NotJoint,
    /// The changes add or remove more than one voter, which is impossible in one step (Thesis 4.1).
    /// Make one change at a time, or use a joint configuration: see [`MembershipChange::of`] and
    /// [`Transition`].
    #[error("more than one voter would change in one step; use a joint configuration")]
    NeedsJoint,
}

/// A valid configuration of a group: its voters and learners. Every list is sorted and contains no
/// duplicates, and no voter is also a learner.
///
/// A membership is empty only on a node that does not know the members of its group yet.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Membership {
    incoming: Vec<NodeId>,
    learners: Vec<NodeId>,
    /// The old voters of a joint configuration. Boxed to save memory, because such configurations
    /// are rare.
    leaving: Option<Box<Leaving>>,
}

/// The old voters of a joint configuration, and how the group leaves this configuration.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Leaving {
    outgoing: Vec<NodeId>,
    learners_next: Vec<NodeId>,
    auto_leave: bool,
}

impl Membership {
    /// Returns the voters, ascending. In a joint configuration, returns the voters of the new
    /// configuration.
    #[must_use]
    pub fn incoming(&self) -> &[NodeId] {
        &self.incoming
    }

    /// Returns the voters of the old configuration, ascending. Empty if the configuration is not
    /// joint.
    #[must_use]
    #[inline]
    pub fn outgoing(&self) -> &[NodeId] {
        self.leaving
            .as_ref()
            .map_or(&[], |leaving| &leaving.outgoing)
    }

    /// Returns the learners, ascending.
    #[must_use]
    pub fn learners(&self) -> &[NodeId] {
        &self.learners
    }

    /// Returns the voters of the old configuration that become learners when the group leaves the
    /// joint configuration, ascending.
    #[must_use]
    pub fn learners_next(&self) -> &[NodeId] {
        self.leaving
            .as_ref()
            .map_or(&[], |leaving| &leaving.learners_next)
    }

    /// Returns whether the configuration is joint. In this case, a decision needs a majority of the
    /// old voters and a majority of the new voters.
    #[must_use]
    pub fn is_joint(&self) -> bool {
        self.leaving.is_some()
    }

    /// Returns whether the leader leaves the joint configuration automatically.
    #[must_use]
    pub fn auto_leave(&self) -> bool {
        self.leaving
            .as_ref()
            .is_some_and(|leaving| leaving.auto_leave)
    }

    /// Returns whether this node does not know the members of its group yet.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.incoming.is_empty()
    }

    /// Returns whether the node is a voter. In a joint configuration, includes the old and the new
    /// voters.
    #[must_use]
    #[inline]
    pub fn is_voter(&self, id: NodeId) -> bool {
        has(&self.incoming, id) || has(self.outgoing(), id)
    }

    /// Returns whether the node is a voter or a learner.
    #[must_use]
    #[inline]
    pub fn contains(&self, id: NodeId) -> bool {
        self.is_voter(id) || has(&self.learners, id)
    }

    /// Returns all members, ascending and without duplicates.
    #[must_use]
    pub fn members(&self) -> Vec<NodeId> {
        sorted(self.iter())
    }

    /// Returns all members. Those of a joint configuration can appear twice.
    pub(crate) fn iter(&self) -> impl Iterator<Item = NodeId> + Clone {
        let lists = [self.incoming(), self.outgoing(), self.learners()];
        lists.into_iter().flatten().copied()
    }

    /// Returns all voters, ascending and without duplicates. In a joint configuration, includes the
    /// old and the new voters.
    #[must_use]
    pub fn voters(&self) -> Vec<NodeId> {
        sorted(self.incoming.iter().chain(self.outgoing()).copied())
    }

    /// Returns the highest index that a quorum has acknowledged. `acknowledged` must return the
    /// last index that the given voter has acknowledged.
    ///
    /// Returns zero if there are no voters, because a node without a configuration commits nothing.
    #[must_use]
    pub fn quorum_index(&self, acknowledged: impl Fn(NodeId) -> LogIndex) -> LogIndex {
        quorum::joint_index(&self.incoming, self.outgoing(), acknowledged).unwrap_or_default()
    }

    /// Returns the highest index that a quorum has acknowledged, and that voters from at least two
    /// commit groups have acknowledged. In a joint configuration, the old voters and the new voters
    /// must each meet both conditions. See [`quorum::grouped_index`] for the special cases.
    #[must_use]
    pub fn grouped_index(
        &self,
        acknowledged: impl Fn(NodeId) -> LogIndex,
        group: impl Fn(NodeId) -> Option<NonZeroU64>,
    ) -> GroupedIndex {
        let halves = [self.incoming(), self.outgoing()].into_iter();
        halves
            .filter_map(|half| quorum::grouped_index(half, &acknowledged, &group))
            .reduce(|first, second| GroupedIndex {
                index: first.index.min(second.index),
                spans_groups: first.spans_groups && second.spans_groups,
            })
            .unwrap_or_default()
    }

    /// Returns the result of an election in which the voters have cast these votes.
    #[must_use]
    pub fn vote_result(&self, tally: &Tally) -> VoteResult {
        quorum::joint_vote(&self.incoming, self.outgoing(), |voter| tally.vote(voter))
    }

    /// Returns whether a single voter can be a quorum. If not, the node needs the answer of a peer
    /// for every decision.
    #[must_use]
    #[inline]
    pub(crate) fn one_may_decide(&self) -> bool {
        self.incoming.len() <= 1 && self.outgoing().len() <= 1
    }

    /// Returns whether the voters for which `active` returns true form a quorum.
    #[must_use]
    pub fn has_quorum(&self, active: impl Fn(NodeId) -> bool) -> bool {
        quorum::majority_agrees(&self.incoming, &active)
            && quorum::majority_agrees(self.outgoing(), &active)
    }

    /// Returns the configuration that results when `change` is applied to this configuration.
    ///
    /// Depending on the change, this method calls
    /// [`changed_in_one_step`](Self::changed_in_one_step), [`entered_joint`](Self::entered_joint)
    /// or [`left_joint`](Self::left_joint).
    ///
    /// # Errors
    ///
    /// Returns the reason why the change cannot be applied to this configuration.
    pub fn changed(&self, change: &MembershipChange) -> Result<Self, MembershipError> {
        if change.is_leave_joint() {
            return self.left_joint();
        }
        match change.joint_auto_leave() {
            Some(auto_leave) => self.entered_joint(&change.changes, auto_leave),
            None => self.changed_in_one_step(&change.changes),
        }
    }

    /// Returns the configuration that results when all of these changes are applied in one step,
    /// without a joint configuration.
    ///
    /// Together, the changes can add or remove at most one voter (Thesis 4.1), and any number of
    /// learners.
    ///
    /// # Errors
    ///
    /// Returns the reason why the changes cannot be applied to this configuration.
    pub fn changed_in_one_step(&self, changes: &[MemberChange]) -> Result<Self, MembershipError> {
        if self.is_joint() {
            return Err(MembershipError::AlreadyJoint);
        }
        let mut next = self.to_conf_state();
        change_members(&mut next, changes)?;
        let next = Self::try_from(&next)?;
        if next.voters_changed_from(self) > 1 {
            return Err(MembershipError::NeedsJoint);
        }
        Ok(next)
    }

    /// Returns the joint configuration that the group enters to apply these changes (Thesis 4.3).
    /// It combines the current voters with the voters after the changes. `auto_leave` decides
    /// whether the leader leaves the joint configuration automatically.
    ///
    /// # Errors
    ///
    /// Returns the reason why the changes cannot be applied to this configuration.
    pub fn entered_joint(
        &self,
        changes: &[MemberChange],
        auto_leave: bool,
    ) -> Result<Self, MembershipError> {
        if self.is_joint() {
            return Err(MembershipError::AlreadyJoint);
        }
        if self.is_empty() {
            return Err(MembershipError::NoVoters);
        }
        let mut next = self.to_conf_state();
        next.voters_outgoing.clone_from(&self.incoming);
        next.auto_leave = auto_leave;
        change_members(&mut next, changes)?;
        Self::try_from(&next)
    }

    /// Returns the configuration after the group has left this joint configuration. It contains the
    /// voters of the new configuration, the learners, and the old voters that become learners.
    ///
    /// # Errors
    ///
    /// Returns [`MembershipError::NotJoint`] if this configuration is not joint.
    pub fn left_joint(&self) -> Result<Self, MembershipError> {
        let mut next = self.clone();
        let leaving = next.leaving.take().ok_or(MembershipError::NotJoint)?;
        for learner in leaving.learners_next {
            insert(&mut next.learners, learner);
        }
        Ok(next)
    }

    fn voters_changed_from(&self, before: &Self) -> usize {
        let gone = before
            .incoming
            .iter()
            .filter(|&&id| !has(&self.incoming, id))
            .count();
        let come = self
            .incoming
            .iter()
            .filter(|&&id| !has(&before.incoming, id))
            .count();
        gone + come
    }

    /// Returns the membership in the form in which it is stored and sent. All lists are in
    /// ascending order.
    #[must_use]
    pub fn to_conf_state(&self) -> ConfState {
        ConfState {
            voters: self.incoming.clone(),
            learners: self.learners.clone(),
            voters_outgoing: self.outgoing().to_vec(),
            learners_next: self.learners_next().to_vec(),
            auto_leave: self.auto_leave(),
        }
    }
}

/// Writes `voters [1, 2, 3]`, then the other lists that are not empty.
impl fmt::Display for Membership {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "voters {:?}", self.incoming)?;
        let others = [
            (", outgoing voters ", self.outgoing()),
            (", learners ", self.learners()),
            (", next learners ", self.learners_next()),
        ];
        for (what, ids) in others {
            if !ids.is_empty() {
                write!(f, "{what}{ids:?}")?;
            }
        }
        if self.auto_leave() {
            f.write_str(", leaves the joint configuration automatically")?;
        }
        Ok(())
    }
}

fn change_members(state: &mut ConfState, changes: &[MemberChange]) -> Result<(), MembershipError> {
    for &change in changes {
        change_member(state, change);
    }
    if state.voters.is_empty() {
        return Err(MembershipError::NoVoters);
    }
    Ok(())
}

/// Applies the change of one member to `state`. Its lists must be sorted, and remain sorted.
fn change_member(state: &mut ConfState, change: MemberChange) {
    let Some(id) = change.node() else {
        return;
    };
    remove(&mut state.learners, id);
    remove(&mut state.learners_next, id);
    remove(&mut state.voters, id);
    match change {
        MemberChange::AddVoter(_) => insert(&mut state.voters, id),
        // An outgoing voter keeps its vote until the joint configuration is left.
        MemberChange::AddLearner(_) if has(&state.voters_outgoing, id) => {
            insert(&mut state.learners_next, id);
        }
        MemberChange::AddLearner(_) => insert(&mut state.learners, id),
        MemberChange::Remove(_) | MemberChange::Nothing => {}
    }
}

fn sorted(ids: impl IntoIterator<Item = NodeId>) -> Vec<NodeId> {
    let mut ids: Vec<NodeId> = ids.into_iter().collect();
    ids.sort_unstable();
    ids.dedup();
    ids
}

/// Up to this number of ids, a comparison with each id is faster than a binary search.
const FEW: usize = 8;

#[inline]
fn has(ids: &[NodeId], id: NodeId) -> bool {
    if ids.len() <= FEW {
        ids.contains(&id)
    } else {
        ids.binary_search(&id).is_ok()
    }
}

fn insert(ids: &mut Vec<NodeId>, id: NodeId) {
    if let Err(position) = ids.binary_search(&id) {
        ids.insert(position, id);
    }
}

fn remove(ids: &mut Vec<NodeId>, id: NodeId) {
    if let Ok(position) = ids.binary_search(&id) {
        ids.remove(position);
    }
}
