//! The part of an inventory that a running host has in its memory.

use super::LocalReplicas;
use crate::group::{GroupsView, RunningGroup};
use crate::log::GroupId;
use crate::membership::{FIRST_GROUP, Liveness};
use crate::placement::CatalogCopy;
use crate::recovery::inventory::{InMemoryState, OpenReplica};
use crate::recovery::participants::own_member;
use crate::recovery::protocol::Inventory;
use crate::transport::Transport;

/// Returns the facts about a running replica that its files do not show.
fn describe_open(group: &RunningGroup) -> OpenReplica {
    OpenReplica {
        members: (group.members_index(), group.members().to_conf_state()),
        commit: group.committed(),
        applied: group.applied,
        has_disk: group.has_disk,
        is_working: !group.is_machine_stuck(),
    }
}

/// Returns what this host knows about the other hosts, as an inventory without replicas.
/// `Agent::report_inventory` adds these. `nonce` is a random number, from which a recovery takes
/// the id of its fence.
pub(crate) fn describe_cluster(
    nonce: u64,
    groups: &GroupsView,
    catalog: &CatalogCopy,
    hosts: &Liveness,
    transport: &Transport,
) -> Inventory {
    Inventory {
        nonce,
        fence: transport.fence().cloned(),
        names: groups
            .wanted()
            .members
            .known
            .iter()
            .map(|(&id, it)| (id, it.clone()))
            .collect(),
        catalog_members: catalog.member_ids().collect(),
        heard: hosts.running().collect(),
        has_leases: groups.settings.has_leases,
        ..Inventory::default()
    }
}

impl LocalReplicas<'_> {
    /// Collects the in-memory facts for the inventory, which a job then combines with the files.
    /// `only` limits them to one group.
    pub(super) fn in_memory(
        &self,
        mut inventory: Inventory,
        only: Option<GroupId>,
    ) -> InMemoryState {
        let (groups, storage) = (&*self.groups, &*self.storage);
        inventory
            .names
            .entry(storage.me())
            .or_insert_with(|| own_member(&groups.settings));
        let is_wanted = |id: GroupId| only.is_none_or(|it| it == id);
        let mut in_memory = InMemoryState {
            inventory,
            open: groups
                .all()
                .filter(|it| is_wanted(it.id()))
                .map(|it| (it.id(), describe_open(it)))
                .collect(),
            leaving: storage
                .logged_groups()
                .into_iter()
                .filter(|&it| self.is_leaving(it))
                .collect(),
            without_state: self.reconciler.without_state().collect(),
            ..InMemoryState::default()
        };
        // A full inventory lists each group that runs on all hosts with its first voters, even if
        // it has no data here. For the first group, these are the founders of the cluster, encoded
        // as 8 bytes each.
        if only.is_none() {
            let voters = |id| {
                (
                    id,
                    self.life_cycle.known_first_voters(id).unwrap_or_default(),
                )
            };
            in_memory
                .listed
                .extend(self.life_cycle.known_groups().into_iter().map(voters));
            let founders = storage
                .metadata
                .identity
                .plan
                .iter()
                .flat_map(|it| it.members.keys());
            in_memory.listed.insert(
                FIRST_GROUP,
                founders.flat_map(|it| it.0.to_le_bytes()).collect(),
            );
        }
        in_memory
    }
}
