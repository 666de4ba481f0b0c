//! The wanted members of a group, and the steps that lead to them.
//!
//! Users request changes by the names of the members. The leader compares the wanted names with the
//! current voters, and then proposes one membership change after another. Both lists are
//! replicated, so a new leader continues where the previous one has stopped.
//!
//! A member is a host with a name, and a replica is one data directory of this host. If the host
//! loses its directory, it comes back with a new replica. The new replica first receives the log.
//! Then a single membership change adds it as a voter and removes the old replica.
//!
//! This code uses no connections: the group reports which replicas answer.

use std::collections::{BTreeMap, BTreeSet};

use almadia::{ConfState, Membership, MembershipChange, NodeId};
use serde::{Deserialize, Serialize};

use super::identity::{Member, Plan};
use super::ids::HostId;
use super::steps::Goal;

/// The members that a group should have, and the names of its replicas. This data is the same on
/// all replicas of the group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Members {
    /// The names of the members that the group will have when all requested changes are complete.
    pub wanted: BTreeSet<String>,
    /// All replicas that have ever been members, with the name and the address of their host.
    pub known: BTreeMap<HostId, Member>,
}

/// A request to add a member, to remove a member, or to replace a member with another one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NamesChange {
    /// The name of the new member.
    pub add: Option<String>,
    /// The name of the member to remove. If the request also adds a member, the old member leaves
    /// only when the new one takes part.
    pub remove: Option<String>,
}

impl Members {
    /// Creates the data for the first group of a new cluster, with the members in its plan.
    #[must_use]
    pub fn new(plan: &Plan) -> Self {
        Self {
            wanted: plan.members.values().map(|it| it.name.clone()).collect(),
            known: plan.members.clone(),
        }
    }

    /// Creates the data for a group that is not the first group of its cluster. `first` contains
    /// the first voters of the group. They have no names here, because only the first group of a
    /// cluster stores names.
    #[must_use]
    pub fn of_group(first: &ConfState) -> Self {
        let nameless = || Member {
            name: String::new(),
            address: String::new(),
        };
        let known = first.voters.iter();
        Self {
            wanted: BTreeSet::new(),
            known: known
                .map(|&id| (HostId::of_member(id), nameless()))
                .collect(),
        }
    }

    /// Changes the list of wanted members. Returns false and changes nothing if the member to
    /// remove does not exist, or is the last one.
    ///
    /// Every replica calls this for the same log entry, so the lists are the same everywhere.
    pub fn change_names(&mut self, change: NamesChange) -> bool {
        let mut wanted = self.wanted.clone();
        let is_member = change.remove.is_none_or(|name| wanted.remove(&name));
        wanted.extend(change.add);
        let is_possible = is_member && !wanted.is_empty();
        if is_possible {
            self.wanted = wanted;
        }
        is_possible
    }

    /// Returns whether the wanted members already include this change: the new member is wanted,
    /// and the old one was a member before.
    #[must_use]
    pub fn includes(&self, change: &NamesChange) -> bool {
        let was_member = |name: &String| self.known.values().any(|member| member.name == *name);
        let has_left = |name: &String| !self.wanted.contains(name) && was_member(name);
        let is_wanted = |name| self.wanted.contains(name);
        change.add.as_ref().is_none_or(is_wanted) && change.remove.as_ref().is_none_or(has_left)
    }

    /// Adds the replicas that a committed membership change has added to the group, with their
    /// names and addresses.
    pub fn changed(&mut self, change: &MembershipChange) {
        if let Ok(joined) = serde_json::from_slice::<BTreeMap<HostId, Member>>(&change.context) {
            self.known.extend(joined);
        }
    }

    /// Returns whether the voters in `members` are exactly the wanted members, so that no change is
    /// left to do.
    #[must_use]
    pub fn is_complete(&self, members: &ConfState) -> bool {
        self.is_complete_with(members, &BTreeSet::new())
    }

    /// Returns whether the voters and the learners in `members` are exactly the wanted ones,
    /// outside a joint configuration. `learners` contains the names of the wanted members that do
    /// not vote.
    pub(crate) fn is_complete_with(
        &self,
        members: &ConfState,
        learners: &BTreeSet<String>,
    ) -> bool {
        let are = |ids: &[NodeId], names: BTreeSet<&String>| {
            ids.len() == names.len()
                && ids.iter().map(|&id| self.name(id)).collect::<Option<_>>() == Some(names)
        };
        members.voters_outgoing.is_empty()
            && are(&members.voters, self.wanted.difference(learners).collect())
            && are(&members.learners, learners.iter().collect())
    }

    /// Returns whether each wanted member has exactly one of these replicas.
    pub(crate) fn are_wanted(&self, replicas: &[NodeId]) -> bool {
        let has_replica = |name| replicas.iter().any(|&id| self.name(id) == Some(name));
        replicas.len() == self.wanted.len() && self.wanted.iter().all(has_replica)
    }

    /// Returns the voters and the learners that a group on all hosts should have. Returns `None`
    /// until this host knows the name of each current replica.
    ///
    /// `now` is the current membership, and `learners` names the members that should not vote.
    /// `candidates` are the replicas that have recently asked to become members.
    ///
    /// A replica for which `is_silent` returns true can be replaced by another one with its name.
    /// The successor of a voter stays a learner until the old voter is silent, and is dropped if
    /// that voter `has_just_answered`.
    pub(crate) fn goal(
        &self,
        learners: &BTreeSet<String>,
        now: &Membership,
        candidates: &BTreeMap<HostId, Member>,
        is_silent: &dyn Fn(NodeId) -> bool,
        has_just_answered: &dyn Fn(NodeId) -> bool,
    ) -> Option<Goal> {
        let named = |ids: &[NodeId]| -> Option<Vec<_>> {
            ids.iter().map(|&id| Some((id, self.name(id)?))).collect()
        };
        let (voting, following) = (named(now.incoming())?, named(now.learners())?);
        let mut goal = Goal {
            is_requested: true,
            ..Goal::default()
        };
        for name in &self.wanted {
            // `old` contains the current voters with this name, and `new` the current learners.
            let [old, new] = [&voting, &following].map(|all| {
                Vec::from_iter(
                    all.iter()
                        .filter(|(_, other)| *other == name)
                        .map(|&(id, _)| id),
                )
            });
            let outsider = |id: &HostId| id.member_node().filter(|&it| !now.contains(it));
            let mut asking = candidates.iter().filter(|(_, member)| member.name == *name);
            let candidate = asking.find_map(|(id, member)| Some((outsider(id)?, member)));
            // The group has to record the name and the address of a candidate when it joins.
            goal.names
                .extend(candidate.map(|(id, member)| (id, member.clone())));
            let candidate = candidate.map(|(id, _)| id);
            if learners.contains(name) {
                // A lost learner leaves before its successor comes. A demotion can also come in the
                // middle of a replacement.
                let has_successor = candidate.is_some() || old.len() + new.len() > 1;
                let lost = new.iter().find(|&&it| has_successor && is_silent(it));
                goal.learners
                    .extend(old.iter().chain(&new).filter(|&it| Some(it) != lost));
                if old.is_empty() && new.is_empty() {
                    goal.learners.extend(candidate);
                }
                continue;
            }
            // A learner that answers, or else a candidate, becomes the voter of this member, but
            // only if all its old voters are silent.
            let learner = new.into_iter().find(|&it| !is_silent(it));
            match learner.or(candidate) {
                Some(new) if old.iter().all(|&it| is_silent(it)) => {
                    goal.voters.push(new);
                    goal.successors.extend(old.into_iter().map(|it| (it, new)));
                }
                Some(_) | None => {
                    // While a wanted member has no voter, another voter leaves only in exchange for
                    // a new one.
                    goal.lacks_voter |= old.is_empty();
                    // A new leader has to watch the old voter for the whole time again. Until it
                    // answers, its successor stays. Otherwise that host would report its removal,
                    // and would need all data once more.
                    let is_back = old.iter().any(|&it| has_just_answered(it));
                    if !is_back {
                        goal.learners.extend(learner);
                    }
                    goal.voters.extend(old);
                }
            }
        }
        Some(goal)
    }

    fn name(&self, id: NodeId) -> Option<&String> {
        self.known.get(&HostId::of_member(id)).map(|it| &it.name)
    }
}
