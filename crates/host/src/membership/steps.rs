//! The steps with which a leader changes the replicas of its group. They are the same for all
//! groups, and only the [`Goal`] differs.
//!
//! A new replica first follows as a learner. When it has the log, one joint change gives it the
//! vote of an old replica.

use almadia::{MemberChange, Membership, MembershipChange, NodeId};

use super::identity::Member;
use super::ids::{HostId, ReplicaId};
use crate::small::SortedMap;

/// The next step of a leader on the way to the wanted members.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// Propose this membership change.
    Change(MembershipChange),
    /// Transfer leadership to this replica, because the current leader has to leave the group. The
    /// new leader then removes the old one.
    Transfer(NodeId),
}

/// The replicas that a group should have.
#[derive(Default)]
pub(crate) struct Goal {
    pub(crate) voters: Vec<NodeId>,
    /// The replicas that only follow.
    pub(crate) learners: Vec<NodeId>,
    /// The replica that should lead afterwards, or 0.
    pub(crate) leader: ReplicaId,
    /// Whether a wanted member has no replica yet. A voter then leaves only in exchange for a new
    /// one.
    pub(crate) lacks_voter: bool,
    /// Whether an operator has named the leaving voters. A planner may take a running replica for
    /// lost, and a lost one for running.
    pub(crate) is_requested: bool,
    /// The voters that leave in exchange for a certain new one, because both belong to the same
    /// member.
    pub(crate) successors: SortedMap<NodeId, NodeId>,
    /// The hosts of new replicas, which the group has to record.
    pub(crate) names: SortedMap<NodeId, Member>,
}

/// What a leader knows about the replicas.
pub(crate) struct LeaderView<'a> {
    pub(crate) leader: NodeId,
    pub(crate) members: &'a Membership,
    /// Whether the group can count on a replica.
    pub(crate) works: &'a dyn Fn(NodeId) -> bool,
    /// Whether a replica has the whole log, except for the latest entries.
    pub(crate) has_log: &'a dyn Fn(NodeId) -> bool,
    /// Whether a replica would keep the leadership, instead of passing it on.
    pub(crate) can_lead: &'a dyn Fn(NodeId) -> bool,
}

impl LeaderView<'_> {
    /// Returns the next membership change or leadership transfer towards the goal, or `None` if
    /// there is nothing to do now. The order is: remove unwanted learners, add future voters as
    /// learners, promote them, remove surplus voters, add permanent learners.
    pub(crate) fn next_step(&self, goal: &Goal) -> Option<Step> {
        let learners = || self.members.learners().iter().copied();
        let add = |new: &[NodeId]| {
            let &id = new.iter().find(|&&it| !self.members.contains(it))?;
            let member = goal.names.get(&id);
            let named = member.and_then(|it| naming(MemberChange::AddLearner, id, it));
            Some(named.unwrap_or_else(|| change([MemberChange::AddLearner(id)])))
        };
        if self.members.is_joint() {
            return None;
        }
        if let Some(old) =
            learners().find(|it| !goal.voters.contains(it) && !goal.learners.contains(it))
        {
            return Some(change([MemberChange::Remove(old)]));
        }
        let mut new = learners().filter(|it| goal.voters.contains(it)).peekable();
        add(&goal.voters).or_else(|| match new.peek() {
            Some(_) => Some(self.promote(new.find(|&it| self.is_ready(it))?, goal)),
            None => self
                .remove_surplus_voter(goal)
                .or_else(|| add(&goal.learners)),
        })
    }

    /// Returns whether a replica is healthy and has caught up, so that it can become a voter or the
    /// leader.
    fn is_ready(&self, id: NodeId) -> bool {
        (self.works)(id) && (self.has_log)(id)
    }

    /// Returns the voter that leaves next. One that does not work comes first, because the others
    /// could otherwise lose their majority. `new` is the learner that is about to be promoted. A
    /// voter with a successor leaves only for that successor, and then before all others. Among
    /// equal voters, the leader leaves last.
    fn leaving(&self, goal: &Goal, new: Option<NodeId>) -> Option<NodeId> {
        let voters = self.members.incoming().iter().copied();
        let successor = |id| goal.successors.get(&id).copied();
        let unwanted = voters.filter(|&it| {
            !goal.voters.contains(&it) && successor(it).is_none_or(|it| Some(it) == new)
        });
        unwanted.min_by_key(|&it| (successor(it).is_none(), (self.works)(it), it == self.leader))
    }

    /// Returns the step that makes a learner a voter, in exchange for a leaving voter if there is
    /// one. A leaving leader first transfers its leadership.
    fn promote(&self, learner: NodeId, goal: &Goal) -> Step {
        let promotion = MemberChange::AddVoter(learner);
        match self.leaving(goal, Some(learner)) {
            // If no other voter can lead, the learner has to become a voter first.
            Some(old) if old == self.leader => self.transfer(goal).unwrap_or(change([promotion])),
            Some(old) => change([promotion, demote_or_remove(old, goal)]),
            None => change([promotion]),
        }
    }

    /// Takes the vote from a replica without a successor. Waits if the smaller group would tolerate
    /// fewer further failures. If that replica is the leader, it returns a leadership transfer
    /// instead.
    fn remove_surplus_voter(&self, goal: &Goal) -> Option<Step> {
        let old = self.leaving(goal, None)?;
        let voters = self.members.incoming();
        // With an even number of voters, one voter fewer also makes the majority smaller.
        let keeps_tolerance = !(self.works)(old) || goal.is_requested && voters.len() % 2 == 0;
        let working = voters.iter().filter(|&&it| it != old && (self.works)(it));
        let keeps_majority = working.count() > (voters.len() - 1) / 2;
        let is_safe =
            goal.voters.iter().all(|&it| (self.works)(it)) || keeps_tolerance && keeps_majority;
        if !is_safe || goal.lacks_voter || goal.voters.is_empty() {
            return None;
        }
        if old == self.leader {
            return self.transfer(goal);
        }
        if keeps_majority {
            return Some(change([demote_or_remove(old, goal)]));
        }
        // The leader cannot know which of the failed voters will work again, so all that have to
        // leave do so together.
        let is_leaving =
            |it: &NodeId| !goal.voters.contains(it) && !goal.successors.contains_key(it);
        let leaving = voters.iter().copied().filter(is_leaving);
        let all = leaving.filter(|&it| it == old || !(self.works)(it));
        Some(Step::Change(MembershipChange::of(
            all.map(|it| demote_or_remove(it, goal)),
        )))
    }

    /// Returns a leadership transfer to a remaining voter that has caught up, if there is one.
    /// Prefers one that can lead, and then the wanted leader.
    fn transfer(&self, goal: &Goal) -> Option<Step> {
        let voters = self.members.incoming().iter().copied();
        let ready = voters.filter(|&it| goal.voters.contains(&it) && self.is_ready(it));
        let best = ready.min_by_key(|&it| (!(self.can_lead)(it), ReplicaId::of(it) != goal.leader));
        best.map(Step::Transfer)
    }
}

/// Returns the change that takes the vote from a replica. The replica stays as a learner if the
/// goal wants that, and is removed otherwise.
fn demote_or_remove(id: NodeId, goal: &Goal) -> MemberChange {
    if goal.learners.contains(&id) {
        MemberChange::AddLearner(id)
    } else {
        MemberChange::Remove(id)
    }
}

/// Returns the step that changes a replica, and that records the name and the address of its host.
/// They travel as JSON in the context of the membership change.
pub(crate) fn naming(
    kind: fn(NodeId) -> MemberChange,
    id: NodeId,
    member: &Member,
) -> Option<Step> {
    let named = SortedMap::from([(HostId::of_member(id), member)]);
    let mut change = MembershipChange::of([kind(id)]);
    change.context = serde_json::to_vec(&named).ok()?.into();
    Some(Step::Change(change))
}

fn change<const N: usize>(changes: [MemberChange; N]) -> Step {
    Step::Change(MembershipChange::of(changes))
}

#[cfg(test)]
mod tests {
    use almadia::ConfState;

    use super::*;

    fn nodes(ids: &[u64]) -> Vec<NodeId> {
        ids.iter().map(|&it| NodeId::new(it).unwrap()).collect()
    }

    /// Node 1 leads, and only the `stopped` nodes do not work.
    fn step(voters: &[u64], learners: &[u64], stopped: &[u64], goal: &Goal) -> Option<Step> {
        let members = ConfState {
            learners: nodes(learners),
            ..ConfState::of_voters(nodes(voters))
        };
        let view = LeaderView {
            leader: nodes(&[1])[0],
            members: &Membership::try_from(&members).unwrap(),
            works: &|id| !stopped.contains(&id.get()),
            has_log: &|_| true,
            can_lead: &|_| true,
        };
        view.next_step(goal)
    }

    fn goal(voters: &[u64], is_requested: bool) -> Goal {
        Goal {
            voters: nodes(voters),
            is_requested,
            ..Goal::default()
        }
    }

    fn removal(id: u64) -> Option<Step> {
        Some(change([MemberChange::Remove(nodes(&[id])[0])]))
    }

    /// If the running member left first, the remaining one would have no majority together with the
    /// stopped one.
    #[test]
    fn stopped_members_leave_before_running_ones() {
        assert_eq!(step(&[1, 2, 3], &[], &[3], &goal(&[1], true)), removal(3));
        assert_eq!(step(&[1, 2], &[], &[3], &goal(&[1], true)), removal(2));
    }

    #[test]
    fn stopped_members_that_the_majority_needs_leave_together() {
        let both = [2, 3].map(|id| MemberChange::Remove(nodes(&[id])[0]));
        assert_eq!(
            step(&[1, 2, 3], &[], &[2, 3], &goal(&[1], false)),
            Some(change(both))
        );
    }

    #[test]
    fn only_an_operator_removes_a_running_voter_beside_a_stopped_one() {
        let step = |is_requested| step(&[1, 2, 3, 4], &[], &[3], &goal(&[1, 2, 3], is_requested));
        assert_eq!((step(true), step(false)), (removal(4), None));
    }

    #[test]
    fn a_new_replica_gets_the_vote_of_its_own_predecessor() {
        let [two, three, four, five] = nodes(&[2, 3, 4, 5])[..] else {
            unreachable!()
        };
        let goal = Goal {
            successors: [(two, four), (three, five)].into(),
            ..goal(&[1, 4, 5], true)
        };
        assert_eq!(
            step(&[1, 2, 3], &[4], &[2, 3], &goal),
            Some(change([MemberChange::AddLearner(five)]))
        );
        assert_eq!(
            step(&[1, 2, 3], &[4, 5], &[2, 3, 4], &goal),
            Some(change([
                MemberChange::AddVoter(five),
                MemberChange::Remove(three)
            ]))
        );
    }

    #[test]
    fn a_leader_that_has_to_leave_passes_its_leadership_first() {
        let goal = Goal {
            leader: ReplicaId(3),
            ..goal(&[2, 3], false)
        };
        assert_eq!(
            step(&[1, 2, 3], &[], &[], &goal),
            Some(Step::Transfer(nodes(&[3])[0]))
        );
    }
}
