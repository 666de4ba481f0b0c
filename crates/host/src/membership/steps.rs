//! The steps with which the leader of a group on all hosts reaches the wanted members.

use std::collections::{BTreeMap, BTreeSet};

use almadia::{ConfState, MemberChange, MembershipChange, NodeId};

use super::identity::{Member, ReplicaId};
use super::members::Members;

/// The next step of a leader on the way to the wanted members.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Propose this membership change.
    Change(MembershipChange),
    /// Transfer leadership to this replica, because the current leader has to leave the group. The new leader then removes the
    /// old one.
    Transfer(NodeId),
}

/// The information from which a leader chooses the next step.
pub(crate) struct View<'a> {
    pub(crate) leader: NodeId,
    pub(crate) members: &'a Members,
    /// The wanted members that do not vote.
    pub(crate) learners: &'a BTreeSet<String>,
    pub(crate) now: &'a ConfState,
    /// The replicas that have recently asked to become members.
    pub(crate) candidates: &'a BTreeMap<ReplicaId, Member>,
    /// Whether a replica has sent nothing for so long that it can be replaced.
    pub(crate) is_silent: &'a dyn Fn(NodeId) -> bool,
    /// Whether a message from a replica has arrived very recently, so that the replica is probably running.
    pub(crate) is_there: &'a dyn Fn(NodeId) -> bool,
    /// Whether a replica has the whole log, except for the latest entries.
    pub(crate) has_caught_up: &'a dyn Fn(NodeId) -> bool,
    /// Whether a replica would keep the leadership, instead of passing it on.
    pub(crate) can_lead: &'a dyn Fn(NodeId) -> bool,
}

impl View<'_> {
    /// Returns the next step on the way to the wanted members. Returns `None` if there is nothing to do, or if the leader has to
    /// wait.
    pub(crate) fn next_step(&self) -> Option<Step> {
        let ConfState {
            voters, learners, ..
        } = self.now;
        let are_known = voters
            .iter()
            .chain(learners)
            .all(|&it| self.members.name(it).is_some());
        if !self.now.voters_outgoing.is_empty() || !are_known {
            // The last change is not complete yet, or not applied here yet.
            return None;
        }
        if let Some(&learner) = learners.iter().find(|&&it| !self.only_follows(it)) {
            return self.promote(learner);
        }
        self.admit()
            .or_else(|| self.dismiss())
            .or_else(|| self.admit_learner())
    }

    /// Returns the voters with this name.
    fn voters_named(&self, name: Option<&String>) -> impl Iterator<Item = NodeId> {
        let voters = self.now.voters.iter().copied();
        voters.filter(move |&it| self.members.name(it) == name)
    }

    /// Returns whether a member has to vote.
    fn is_wanted(&self, name: Option<&String>) -> bool {
        name.is_some_and(|name| self.members.wanted.contains(name) && !self.learners.contains(name))
    }

    fn only_follows(&self, id: NodeId) -> bool {
        self.members
            .name(id)
            .is_some_and(|it| self.learners.contains(it))
    }

    /// Returns the change that takes the vote from a replica.
    fn retirement(&self, id: NodeId) -> MemberChange {
        match self.only_follows(id) {
            true => MemberChange::AddLearner(id),
            false => MemberChange::Remove(id),
        }
    }

    /// Returns the change that adds a member that does not vote. If it has lost its directory, its old replica is removed first.
    fn admit_learner(&self) -> Option<Step> {
        let replicas = || self.now.voters.iter().chain(&self.now.learners).copied();
        let named = |name| replicas().filter(move |&it| self.members.name(it) == name);
        let is_lost = |id| self.now.learners.contains(&id) && (self.is_silent)(id);
        // A demotion can come in the middle of a replacement.
        if let Some(old) =
            replicas().find(|&it| is_lost(it) && named(self.members.name(it)).count() > 1)
        {
            return change([MemberChange::Remove(old)]);
        }
        let mut candidates = self
            .candidates
            .iter()
            .filter(|it| self.learners.contains(&it.1.name));
        candidates.find_map(|(id, member)| match named(Some(&member.name)).next() {
            None => naming(MemberChange::AddLearner, NodeId::new(id.0)?, member),
            Some(old) if old.get() != id.0 && is_lost(old) => change([MemberChange::Remove(old)]),
            Some(_) => None,
        })
    }

    /// Returns the change that makes a learner a voter, as soon as the learner has the log. If the learner replaces a voter, the
    /// same change removes that voter.
    ///
    /// If the learner is no longer needed or no longer answers, returns the change that removes the learner.
    fn promote(&self, learner: NodeId) -> Option<Step> {
        let name = self.members.name(learner);
        let mut rivals = self.voters_named(name);
        let is_needed = self.is_wanted(name) && rivals.all(|it| (self.is_silent)(it));
        if !is_needed || (self.is_silent)(learner) {
            return change([MemberChange::Remove(learner)]);
        }
        if !(self.has_caught_up)(learner) {
            return None;
        }
        let unwanted = self.unwanted();
        let leaving = self.voters_named(name).next().or(unwanted);
        match leaving {
            // If no other voter can lead, the learner has to become a voter first.
            Some(leaving) if leaving == self.leader => self
                .transfer(leaving)
                .or_else(|| change([MemberChange::AddVoter(learner)])),
            Some(leaving) => change([MemberChange::AddVoter(learner), self.retirement(leaving)]),
            None => change([MemberChange::AddVoter(learner)]),
        }
    }

    /// Returns the change that adds a replica as a learner, if a replica has asked for this and its name is wanted.
    ///
    /// If a voter already has the same name, that voter must have been silent for so long that it can be replaced.
    fn admit(&self) -> Option<Step> {
        let voters = &self.now.voters;
        let mut candidates = self.candidates.iter();
        let (&id, member) = candidates.find(|(id, member)| {
            let is_new = voters.iter().all(|it| it.get() != id.0);
            let name = Some(&member.name);
            let mut rivals = self.voters_named(name);
            is_new && self.is_wanted(name) && rivals.all(|it| (self.is_silent)(it))
        })?;
        naming(MemberChange::AddLearner, NodeId::new(id.0)?, member)
    }

    /// Returns the step that removes a voter if its name is no longer wanted.
    ///
    /// Returns `None` if a wanted member is not a voter yet. Also returns `None` if a wanted member does not answer, and the
    /// smaller group would tolerate fewer further failures.
    fn dismiss(&self) -> Option<Step> {
        let leaving = self.unwanted()?;
        let wanted = || {
            self.members
                .wanted
                .difference(self.learners)
                .map(|name| self.voters_named(Some(name)))
        };
        let are_voters = wanted().all(|mut voters| voters.next().is_some());
        let are_there = wanted().all(|mut voters| voters.any(self.is_there));
        // With an even number of voters, one voter fewer also makes the majority smaller.
        let keeps_tolerance = !(self.is_there)(leaving) || self.now.voters.len() % 2 == 0;
        let others = self.now.voters.iter().filter(|&&it| it != leaving);
        let running = others.filter(|&&it| (self.is_there)(it)).count();
        let keeps_majority = running > (self.now.voters.len() - 1) / 2;
        let is_safe = are_there || keeps_tolerance && keeps_majority;
        if !are_voters || !is_safe || self.members.wanted.is_empty() {
            return None;
        }
        if leaving == self.leader {
            return self.transfer(leaving);
        }
        change([self.retirement(leaving)])
    }

    /// Returns a voter whose name is no longer wanted. Prefers a voter that does not answer. Otherwise, the remaining voters could
    /// lose their majority.
    fn unwanted(&self) -> Option<NodeId> {
        let voters = self.now.voters.iter().copied();
        let unwanted = voters.filter(|&it| !self.is_wanted(self.members.name(it)));
        unwanted.min_by_key(|&it| (self.is_there)(it))
    }

    fn transfer(&self, leaving: NodeId) -> Option<Step> {
        let voters = self.now.voters.iter().copied();
        let ready =
            voters.filter(|&it| it != leaving && (self.is_there)(it) && (self.has_caught_up)(it));
        // Two unwanted voters would pass the leadership back and forth.
        let next =
            ready.min_by_key(|&it| (!self.is_wanted(self.members.name(it)), !(self.can_lead)(it)));
        next.map(Step::Transfer)
    }
}

/// Returns the step that changes a replica, and that records the name and the address of its host.
pub(crate) fn naming(
    kind: fn(NodeId) -> MemberChange,
    id: NodeId,
    member: &Member,
) -> Option<Step> {
    let named = BTreeMap::from([(ReplicaId(id.get()), member)]);
    let mut change = MembershipChange::of([kind(id)]);
    change.context = serde_json::to_vec(&named).ok()?.into();
    Some(Step::Change(change))
}

#[expect(clippy::unnecessary_wraps, reason = "all callers return an option")]
pub(crate) fn change<const N: usize>(changes: [MemberChange; N]) -> Option<Step> {
    Some(Step::Change(MembershipChange::of(changes)))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// If the running member left first, the remaining one would have no majority together with the stopped one.
    #[test]
    fn stopped_members_leave_before_running_ones() {
        let known = [(1, "a"), (2, "b"), (3, "c")].map(|(id, name)| {
            let member = Member {
                name: name.to_owned(),
                address: String::new(),
            };
            (ReplicaId(id), member)
        });
        let members = Members {
            wanted: ["a".to_owned()].into(),
            known: known.into(),
        };
        let node = |id| NodeId::new(id).expect("it is not zero");
        for (voters, leaves) in [(&[1, 2, 3][..], 3), (&[1, 2], 2)] {
            let view = View {
                leader: node(1),
                members: &members,
                learners: &BTreeSet::new(),
                now: &ConfState::of_voters(voters.iter().copied().map(node)),
                candidates: &BTreeMap::new(),
                is_silent: &|id| id == node(3),
                is_there: &|id| id != node(3),
                has_caught_up: &|id| id != node(3),
                can_lead: &|_| true,
            };
            assert_eq!(
                view.next_step(),
                change([MemberChange::Remove(node(leaves))])
            );
        }
    }
}
