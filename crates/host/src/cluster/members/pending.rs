//! The changes of the members that are not complete yet, and what they wait for.

use std::collections::{BTreeMap, BTreeSet};

use almadia::NodeId;

use super::{MemberChanges, PlacedGroups};
use crate::cluster::neighbors::Neighbors;
use crate::group::{Groups, LifeCycle, RunningGroup};
use crate::log::GroupId;
use crate::membership::{FIRST_GROUP, HostId, Wanted};
use crate::small::{SortedMap, sort_by_key};
use crate::status::PendingChange;
use crate::status::problem::Obstacle;
use crate::storage::Storage;

fn pending(name: &str, is_addition: bool, obstacle: Obstacle) -> PendingChange {
    PendingChange {
        name: name.to_owned(),
        is_addition,
        obstacle,
    }
}

impl MemberChanges {
    /// Returns the changes that a group has not completed, and those for which a caller of this
    /// host waits.
    pub(crate) fn pending(
        &self,
        groups: &Groups,
        life_cycle: &LifeCycle,
        storage: &Storage,
        neighbors: &Neighbors,
        placed: &dyn PlacedGroups,
    ) -> Vec<PendingChange> {
        let first = groups.first();
        let own = first.filter(|it| !it.is_removed());
        let mut all = own.map_or_else(Vec::new, |it| {
            of_first_group(it, groups.wanted(), neighbors, placed)
        });
        let mut further = Vec::new();
        for call in &self.calls {
            let added = call.change.add.iter().map(|it| (it, true));
            for (name, is_addition) in added.chain(call.change.remove.iter().map(|it| (it, false)))
            {
                let obstacle = call.obstacle.clone();
                further.extend(obstacle.map(|it| pending(name, is_addition, it)));
            }
        }
        if let Some(first) = first {
            further.extend(of_other_groups(first, groups, life_cycle, storage));
        }
        for change in further {
            if all.iter().all(|it| it.name != change.name) {
                all.push(change);
            }
        }
        // The removal in a replacement waits for the addition, so the cause comes first.
        sort_by_key(&mut all, |it| !it.is_addition);
        all
    }
}

/// Compares the voters of the other groups with those of the first group. No call waits for the
/// replacement of a lost directory, so only this comparison shows that a group has not completed
/// it.
fn of_other_groups(
    first: &RunningGroup,
    groups: &Groups,
    life_cycle: &LifeCycle,
    storage: &Storage,
) -> Vec<PendingChange> {
    let me = first.replica();
    let voters = first.members().incoming();
    // The key says whether a replica has to be added or removed. The value lists the groups in
    // which that is still to do.
    let mut differences: SortedMap<(bool, NodeId), Vec<u64>> = SortedMap::new();
    for group in groups
        .with_unsettled_members()
        .filter(|it| !it.is_removed())
    {
        let mut note = |is_addition, replica| {
            differences
                .entry((is_addition, replica))
                .or_default()
                .push(group.id().0);
        };
        // A removed host learns of no further changes of the first group.
        if first.is_removed() {
            note(false, me);
            continue;
        }
        let own = group.members().incoming();
        for &lacking in voters.iter().filter(|id| !own.contains(id)) {
            note(true, lacking);
        }
        for &surplus in own.iter().filter(|id| !voters.contains(id)) {
            note(false, surplus);
        }
    }
    // Closed groups can delay this host too. A removed host waits for those in which it has
    // entries. Any other host waits for the groups from before its joining in which it has none.
    // `listed` lacks the first group, which `groups` includes.
    let are_all_open = !life_cycle.has_placement() && life_cycle.listed().len() < groups.len();
    let mut closed: Vec<GroupId> = if are_all_open {
        Vec::new()
    } else if first.is_removed() {
        life_cycle.listed().iter().copied().collect()
    } else {
        life_cycle.earlier_groups().iter().copied().collect()
    };
    closed.retain(|&id| !groups.contains(id) && storage.has_entries(id) == first.is_removed());
    let closed = Vec::from_iter(closed.into_iter().map(|it| it.0));
    let closed =
        (!closed.is_empty()).then(|| ((!first.is_removed(), me), Obstacle::ClosedGroups(closed)));
    // The addition of a new replica stands for the removal of the lost one with the same name.
    let open = differences.into_iter().rev();
    let all = closed
        .into_iter()
        .chain(open.map(|(change, ids)| (change, Obstacle::Groups(ids))));
    let describe =
        |((is_addition, id), obstacle)| Some(pending(&first.name(id)?, is_addition, obstacle));
    all.filter_map(describe).collect()
}

/// Compares the wanted members with the membership of the first group. Returns each open addition
/// or removal with its obstacle.
fn of_first_group(
    first: &RunningGroup,
    wanted: &Wanted,
    neighbors: &Neighbors,
    placed: &dyn PlacedGroups,
) -> Vec<PendingChange> {
    let roles = wanted.roles();
    let mut all = Vec::new();
    let members = first.members().members().into_iter();
    let joined: BTreeSet<String> = members.filter_map(|id| first.name(id)).collect();
    // A draining member was removed, but placed groups may still have replicas on it.
    for name in roles.draining.keys() {
        let replicas = placed.replicas_of(name, &wanted.members);
        all.push(pending(name, false, Obstacle::Replicas(replicas)));
    }
    for name in roles.learners.difference(&joined) {
        all.push(pending(name, true, Obstacle::HostMissing));
    }
    let wanted: BTreeSet<String> = &wanted.members.wanted - &roles.learners;
    let voters: BTreeMap<String, u64> = first.voters().collect();
    let missing = Vec::from_iter(wanted.iter().filter(|it| !voters.contains_key(*it)));
    for &name in &missing {
        let obstacle = if joined.contains(name) {
            Obstacle::CatchingUp
        } else {
            Obstacle::HostMissing
        };
        all.push(pending(name, true, obstacle));
    }
    for name in voters.keys().filter(|it| !wanted.contains(*it)) {
        let is_silent = |id| {
            HostId(id)
                .non_zero()
                .is_some_and(|id| !neighbors.is_reachable(id))
        };
        let silent = voters
            .iter()
            .filter(|&(name, &id)| wanted.contains(name) && is_silent(id));
        let silent: Vec<String> = silent.map(|(name, _)| name.clone()).collect();
        let obstacle = match missing.first() {
            Some(&other) => Obstacle::Addition(other.clone()),
            None if silent.is_empty() => Obstacle::Groups(vec![FIRST_GROUP.0]),
            None => Obstacle::Unreachable(silent),
        };
        all.push(pending(name, false, obstacle));
    }
    all
}
