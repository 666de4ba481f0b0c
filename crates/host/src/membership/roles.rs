//! The data of the first group about learners and placement. [`Members`] is released, and cannot
//! get further fields.
//!
//! A removed member is drained: it stays until its placed replicas have moved to other hosts.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::features::Features;
use super::members::{Members, NamesChange};
use crate::log::GroupId;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Roles {
    /// The wanted members that do not vote in the groups on all hosts.
    pub(crate) learners: BTreeSet<String>,
    /// The removed members that may still have placed replicas, each with the index of its removal.
    /// They stay in [`Members::wanted`].
    pub(crate) draining: BTreeMap<String, u64>,
    pub(crate) has_placement: bool,
    /// The number of voters that the cluster keeps by itself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) voters: Option<usize>,
    /// Whether all members have known fenced writes. A later member needs this record, because it
    /// may never hear a failed one.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) has_fenced_writes: bool,
    /// The stored formats that have begun.
    #[serde(default, skip_serializing_if = "Features::is_empty")]
    pub(crate) formats: Features,
}

pub(crate) static NO_ROLES: Roles = Roles {
    learners: BTreeSet::new(),
    draining: BTreeMap::new(),
    has_placement: false,
    voters: None,
    has_fenced_writes: false,
    formats: Features::NONE,
};

/// A command of the first group. Its result is false if it is refused.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum ClusterChange {
    Role(RoleChange),
    EnablePlacement,
    /// Completes the removal with this index, because the member has no placed replicas.
    Release(String, u64),
    /// Leaves a group on all hosts to the catalog.
    Adopt(GroupId),
    KeepVoters(Option<usize>),
    Exchange(Exchange),
    EnableFencedWrites,
    /// Ends an upgrade: hosts may store these formats from now on, and admit no host without them.
    BeginFormats(Features),
}

/// Changes the roles of two members at once, so that each group can do so in one step.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Exchange {
    pub(crate) promoted: Option<String>,
    pub(crate) demoted: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct RoleChange {
    pub(crate) name: String,
    pub(crate) is_learner: bool,
    /// Whether the member is added. Such a change takes no vote away.
    pub(crate) is_new: bool,
}

impl Roles {
    /// Returns the members as they will be when all hosts are drained.
    pub(crate) fn remaining(&self, members: &Members) -> Members {
        let mut members = members.clone();
        members.wanted.retain(|it| !self.draining.contains_key(it));
        members
    }

    /// Returns the change that takes back the removal of a member that is being drained.
    pub(crate) fn readmission(&self, name: &str) -> RoleChange {
        RoleChange {
            name: name.to_owned(),
            is_learner: self.learners.contains(name),
            is_new: true,
        }
    }

    /// Adds, removes or replaces a member by its name. A replacement takes over the role, and a
    /// removed member that may have placed replicas begins to drain. `index` is the entry of this
    /// command. Returns false and changes nothing if `Members::change_names` refuses, or if no
    /// voter would remain.
    pub(crate) fn change_names(
        &mut self,
        members: &mut Members,
        change: NamesChange,
        index: u64,
    ) -> bool {
        let mut after = self.remaining(members);
        let mut learners = self.learners.clone();
        if let Some(new) = &change.add {
            let replaces_learner = change
                .remove
                .as_ref()
                .is_some_and(|old| learners.contains(old));
            if replaces_learner {
                learners.insert(new.clone());
            } else {
                learners.remove(new);
            }
        }
        if !after.change_names(change.clone()) || after.wanted.is_subset(&learners) {
            return false;
        }
        let may_have_replicas =
            |name: &String| self.has_placement && members.known.values().any(|it| it.name == *name);
        if let Some(old) = change.remove.filter(may_have_replicas) {
            self.draining.insert(old, index);
        }
        // A member that is added again no longer drains. The other draining ones stay wanted until
        // their release.
        self.draining.retain(|name, _| !after.wanted.contains(name));
        after.wanted.extend(self.draining.keys().cloned());
        learners.retain(|it| after.wanted.contains(it));
        *members = after;
        self.learners = learners;
        true
    }

    /// Adds a member with a role if `change.is_new`, and otherwise changes the role of a member.
    /// Adding a member that is being drained takes back its removal.
    ///
    /// Returns false and changes nothing if the member to add is a voter already, if the member to
    /// change does not exist, or if no voter would remain.
    pub(crate) fn change_role(&mut self, members: &mut Members, change: RoleChange) -> bool {
        let RoleChange {
            name,
            is_learner,
            is_new,
        } = change;
        let wanted = self.remaining(members).wanted;
        let mut voters = wanted.difference(&self.learners);
        let is_possible = if is_new {
            voters.all(|voter| *voter != name)
        } else {
            wanted.contains(&name) && (!is_learner || voters.any(|voter| *voter != name))
        };
        if is_possible {
            self.draining.remove(&name);
            self.learners.remove(&name);
            if is_learner {
                self.learners.insert(name.clone());
            }
            members.wanted.insert(name);
        }
        is_possible
    }

    /// Promotes a learner, demotes a voter, or does both. Returns false and changes nothing if the
    /// exchange is stale: the roles have changed, or it would lead away from the wanted number of
    /// voters.
    pub(crate) fn exchange(&mut self, members: &Members, exchange: Exchange) -> bool {
        let Exchange { promoted, demoted } = exchange;
        let staying = self.remaining(members).wanted;
        let voters = &staying - &self.learners;
        let is_possible = self.voters.is_some_and(|wanted| {
            (promoted.is_some() || voters.len() > wanted.max(1))
                && (demoted.is_some() || voters.len() < wanted)
                && promoted
                    .iter()
                    .all(|it| staying.contains(it) && !voters.contains(it))
                && demoted.iter().all(|it| voters.contains(it))
        });
        if is_possible {
            self.learners.retain(|it| Some(it) != promoted.as_ref());
            self.learners.extend(demoted);
        }
        is_possible
    }

    /// Completes the removal of a drained member. Returns false and changes nothing unless `index`
    /// is the entry of its current removal.
    pub(crate) fn release(&mut self, members: &mut Members, name: &str, index: u64) -> bool {
        // The member may have been added again, and have received replicas.
        let is_current = self.draining.get(name) == Some(&index);
        if is_current {
            self.draining.remove(name);
            self.learners.remove(name);
            members.wanted.remove(name);
        }
        is_current
    }
}

/// The members that the cluster should have, with their roles.
#[derive(Default)]
pub(crate) struct Wanted {
    pub(crate) members: Arc<Members>,
    pub(crate) roles: Option<Arc<Roles>>,
}

impl Wanted {
    pub(crate) fn roles(&self) -> &Roles {
        self.roles.as_deref().unwrap_or(&NO_ROLES)
    }

    /// Returns whether a member is wanted, and is not only waiting to be drained.
    pub(crate) fn stays(&self, name: &str) -> bool {
        self.members.wanted.contains(name) && !self.roles().draining.contains_key(name)
    }

    pub(crate) fn staying(&self) -> impl Iterator<Item = &String> {
        self.members.wanted.iter().filter(|it| self.stays(it))
    }
}
