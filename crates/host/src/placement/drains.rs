//! How the leader of the catalog ends the drain of a removed member: it releases the member, or
//! takes the removal back.
//!
//! A drain moves the placed replicas away from that member. The first group records the members, so
//! it has to commit both outcomes.

use super::copy::CatalogCopy;
use super::view::ClusterView;
use crate::cluster::PlacedGroups;
use crate::group::{GroupsView, RunningGroup};
use crate::membership::{ClusterChange, FIRST_GROUP, Wanted};
use crate::tuning::{ELECTION_TICKS, NEEDED_PERIODS};

#[derive(Default)]
pub(super) struct Drains {
    /// The number of election timeouts in a row in which the drains could not all end.
    blocked_periods: u8,
}

impl Drains {
    /// Returns the commands for the first group that release drained members. Once in each election
    /// timeout, it also checks whether a removal has to be taken back.
    pub(super) fn tick(
        &mut self,
        catalog: &CatalogCopy,
        groups: &GroupsView,
    ) -> Vec<ClusterChange> {
        let mut changes = releases(catalog, groups.wanted());
        if groups.now() % ELECTION_TICKS == 0 {
            changes.extend(self.withdrawal(&catalog.view, groups));
        }
        changes
    }

    /// Returns the command that takes back the last removal of a member, if too few hosts have
    /// remained for some time. Normally, the call that removes the member takes the removal back
    /// itself, after half of that time. This function is the fallback for a call whose host has
    /// stopped.
    fn withdrawal(&mut self, view: &ClusterView, groups: &GroupsView) -> Option<ClusterChange> {
        let wanted = groups.wanted();
        let roles = wanted.roles();
        let is_current = groups
            .get(FIRST_GROUP)
            .is_some_and(RunningGroup::is_current);
        let last_removal = roles.draining.iter().max_by_key(|&(_, index)| index);
        let member = match last_removal {
            Some((member, _)) if is_current && lacks_receivers(view, wanted) => member,
            Some(_) | None => {
                self.blocked_periods = 0;
                return None;
            }
        };
        self.blocked_periods += 1;
        if self.blocked_periods != 2 * NEEDED_PERIODS {
            return None;
        }
        self.blocked_periods = 0;
        tracing::warn!(
            member,
            "a removal is taken back, because too few hosts would remain"
        );
        Some(ClusterChange::Role(roles.readmission(member)))
    }
}

/// Returns whether a drain cannot end, because no host is left to take a replica. That is so if a
/// group that does not move wants more replicas than members remain, and also has more voters on
/// members. A group that only wants more replicas does not count, so that a member can be replaced
/// while a policy is not met.
fn lacks_receivers(view: &ClusterView, wanted: &Wanted) -> bool {
    let remaining = wanted.staying().count();
    view.catalog.groups().any(|(_, record)| {
        let hosts = record
            .voters
            .iter()
            .filter(|&&it| view.is_member(it.host()));
        record.description.policy.replicas_among(remaining) > remaining
            && record.moving.is_none()
            && hosts.count() > remaining
    })
}

/// Returns the commands that remove the draining members without replicas. The catalog gives no
/// replicas to a host that it knows as draining. So a host that has none now stays without any.
pub(super) fn releases(catalog: &CatalogCopy, wanted: &Wanted) -> Vec<ClusterChange> {
    let mut draining = catalog.view.catalog.head.member_list.draining.clone();
    // The catalog and the first group must mean the same removal, because the member may have been
    // added and removed again.
    draining.retain(|name, index| wanted.roles().draining.get(name) == Some(index));
    draining.retain(|name, _| catalog.replicas_of(name, &wanted.members) == 0);
    let release = |(name, index)| ClusterChange::Release(name, index);
    draining.into_iter().map(release).collect()
}
