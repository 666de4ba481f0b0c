//! The changes of the members that are not complete yet, and what they wait for.

use std::collections::{BTreeMap, BTreeSet};

use almadia::{LogIndex, NodeId};

use super::Waiter;
use crate::api::problem::Obstacle;
use crate::api::status::PendingChange;
use crate::group::raft::Group;
use crate::membership::key::FIRST_GROUP;
use crate::node::Engine;
use crate::storage::files::AnyFiles;
use crate::storage::log::GroupId;

impl Engine {
    /// Returns the changes that a group has not completed, and those for which a caller of this host waits.
    pub(crate) fn pending_changes(&self) -> Vec<PendingChange> {
        let mut pending = self.changes_of_first_group();
        for Waiter {
            change, obstacle, ..
        } in &self.changes.waiters
        {
            let names = change
                .add
                .iter()
                .map(|it| (it, true))
                .chain(change.remove.iter().map(|it| (it, false)));
            for ((name, is_addition), obstacle) in names.zip(obstacle.iter().cycle()) {
                if pending.iter().all(|it| it.name != *name) {
                    pending.push(PendingChange {
                        name: name.clone(),
                        is_addition,
                        obstacle: obstacle.clone(),
                    });
                }
            }
        }
        for change in self.changes_of_other_groups() {
            if pending.iter().all(|it| it.name != change.name) {
                pending.push(change);
            }
        }
        pending
    }

    /// Compares the voters of the other groups with those of the first group. No call waits for the replacement of a lost
    /// directory, so only this comparison shows that a group has not completed it.
    fn changes_of_other_groups(&self) -> Vec<PendingChange> {
        let Some(first) = self.groups.get(&FIRST_GROUP).map(|it| &it.group) else {
            return Vec::new();
        };
        let (me, voters) = (first.node().id(), first.node().membership().incoming());
        let mut differences: BTreeMap<(bool, NodeId), Vec<u64>> = BTreeMap::new();
        for hosted in self.irregular_groups().filter(|it| !it.group.is_removed()) {
            let (id, own) = (
                hosted.key().group,
                hosted.group.node().membership().incoming(),
            );
            let lacking = voters
                .iter()
                .filter(|it| !own.contains(it))
                .map(|&it| (true, it));
            let surplus = own
                .iter()
                .filter(|it| !voters.contains(it))
                .map(|&it| (false, it));
            // A removed host learns of no further changes of the first group.
            let all = lacking.chain(surplus).filter(|_| !first.is_removed());
            for key in all.chain(first.is_removed().then_some((false, me))) {
                differences.entry(key).or_default().push(id.0);
            }
        }
        let is_closed = |&id: &u64| !self.groups.contains_key(&GroupId(id));
        let has_entries = |&id: &u64| self.log.other(GroupId(id)).last_index() > LogIndex(0);
        let are_all_open =
            !self.placement.is_enabled && self.published.groups.lock().len() < self.groups.len();
        let closed: Vec<u64> = match first.is_removed() {
            _ if are_all_open => Vec::new(),
            true => self
                .published
                .groups
                .lock()
                .iter()
                .copied()
                .filter(is_closed)
                .filter(has_entries)
                .collect(),
            false => self
                .life_cycle
                .earlier_groups()
                .filter(is_closed)
                .filter(|id| !has_entries(id))
                .collect(),
        };
        let closed = (!closed.is_empty())
            .then(|| ((!first.is_removed(), me), Obstacle::ClosedGroups(closed)));
        // The addition of a new replica stands for the removal of the lost one with the same name.
        let open = differences
            .into_iter()
            .rev()
            .map(|(key, groups)| (key, Obstacle::Groups(groups)));
        let describe = |((is_addition, id), obstacle)| {
            Some(PendingChange {
                name: first.name(id)?,
                is_addition,
                obstacle,
            })
        };
        closed
            .into_iter()
            .chain(open)
            .filter_map(describe)
            .collect()
    }

    /// Returns the members that are being drained, and the learners that have not joined.
    fn changes_of_roles(&self, first: &Group<AnyFiles>) -> Vec<PendingChange> {
        let (roles, joined) = (
            self.cluster.roles(),
            BTreeSet::from_iter(
                self.member_ids()
                    .into_iter()
                    .filter_map(|id| first.name(id)),
            ),
        );
        let draining = roles
            .draining
            .keys()
            .map(|it| (it, false, Obstacle::Replicas(self.replicas_of(it))));
        let missing = roles
            .learners
            .difference(&joined)
            .map(|it| (it, true, Obstacle::HostMissing));
        draining
            .chain(missing)
            .map(|(name, is_addition, obstacle)| PendingChange {
                name: name.clone(),
                is_addition,
                obstacle,
            })
            .collect()
    }

    fn changes_of_first_group(&self) -> Vec<PendingChange> {
        let Some(first) = self
            .groups
            .get(&FIRST_GROUP)
            .map(|it| &it.group)
            .filter(|it| !it.is_removed())
        else {
            return Vec::new();
        };
        let wanted: BTreeSet<String> =
            &self.cluster.members.wanted - &self.cluster.roles().learners;
        let (voters, mut pending): (BTreeMap<String, u64>, _) =
            (first.voters().collect(), self.changes_of_roles(first));
        let missing: Vec<&String> = wanted
            .iter()
            .filter(|it| !voters.contains_key(*it))
            .collect();
        for &name in &missing {
            let is_learner = self
                .member_ids()
                .into_iter()
                .any(|id| first.name(id).as_ref() == Some(name));
            let obstacle = if is_learner {
                Obstacle::CatchingUp
            } else {
                Obstacle::HostMissing
            };
            pending.push(PendingChange {
                name: name.clone(),
                is_addition: true,
                obstacle,
            });
        }
        for name in voters.keys().filter(|it| !wanted.contains(*it)) {
            let is_silent = |id| NodeId::new(id).is_some_and(|id| !self.is_reachable(id));
            let silent = voters
                .iter()
                .filter(|&(name, &id)| wanted.contains(name) && is_silent(id));
            let silent: Vec<String> = silent.map(|(name, _)| name.clone()).collect();
            let obstacle = match missing.first() {
                Some(&other) => Obstacle::Addition(other.clone()),
                None if silent.is_empty() => Obstacle::Groups(vec![FIRST_GROUP.0]),
                None => Obstacle::Unreachable(silent),
            };
            pending.push(PendingChange {
                name: name.clone(),
                is_addition: false,
                obstacle,
            });
        }
        pending
    }
}
