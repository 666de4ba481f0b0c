//! The number of replicas of a group whose policy is [up to](Policy::up_to) a limit.
//!
//! The catalog stores the current number, so all other decisions treat such a policy like a fixed
//! one.
//!
//! **Invariant:** that number falls only if the cluster has fewer members. A host that is lost or
//! full, or that has lost the kind, still counts.

use std::collections::BTreeSet;

use super::record::{Record, hosts_of};
use super::view::ClusterView;
use super::{PlacementError, Policy};
use crate::membership::HostId;

impl ClusterView {
    /// Sets the number of replicas in a new policy. `own` are the hosts that have the group already.
    /// The group begins on the hosts that can take it, and the planner then counts the others.
    /// Returns false if this has to wait for the profiles of the members.
    pub(super) fn fit(
        &self,
        policy: &mut Policy,
        kind: &str,
        own: &[HostId],
    ) -> Result<bool, PlacementError> {
        let Some(limit) = policy.max_replicas else {
            return Ok(true);
        };
        if !self.has_safe_defaults {
            return Err(PlacementError::NeedsUpgrade);
        }
        let hosts = BTreeSet::from_iter(self.suitable(kind).chain(own.iter().copied()));
        policy.replicas = hosts.len().max(1).min(limit);
        Ok(self.has_profiles())
    }

    /// Returns the policy of a group with another number of replicas, if the cluster has grown or
    /// shrunk.
    pub(super) fn refitted(&self, record: &Record) -> Option<Policy> {
        let (policy, kind) = (&record.description.policy, &record.description.kind);
        let limit = policy.max_replicas?;
        let (members, own) = (&self.catalog.head.member_list, hosts_of(record.target()));
        let staying = || {
            members
                .names
                .keys()
                .copied()
                .filter(|&it| members.stays(it))
        };
        let has_kind = |it| self.profile(it).is_some() && !self.lacks_kind(it, kind);
        let least = staying().filter(|&it| own.contains(&it) || has_kind(it));
        // A member that replaces another one can still be joining.
        let most = staying().count() + self.joining.len();
        let replicas = policy.replicas.clamp(least.count(), most);
        let replicas = replicas.max(1).min(limit);
        (replicas != policy.replicas).then(|| Policy {
            replicas,
            ..policy.clone()
        })
    }
}
