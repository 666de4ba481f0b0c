//! The number of replicas of a group whose policy is [up to](Policy::up_to) a limit.
//!
//! The catalog stores the current number, so all other decisions treat such a policy like a fixed
//! one.
//!
//! **Invariant:** that number falls only when members are removed. A host that is lost or full, or
//! that has lost the kind of its replica, still counts.

use std::collections::BTreeSet;

use super::record::{Record, hosts_of};
use super::view::ClusterView;
use super::{PlacementError, Policy};
use crate::membership::HostId;

impl ClusterView {
    /// Sets the number of replicas in a new policy. `own` are the hosts that have the group already.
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
    /// shrunk. `candidates` are the hosts that can take a replica now.
    pub(super) fn refitted(&self, record: &Record, candidates: &[HostId]) -> Option<Policy> {
        let (policy, kind) = (&record.description.policy, &record.description.kind);
        let limit = policy.max_replicas?;
        let members = &self.catalog.head.member_list;
        let mut own = hosts_of(record.target());
        own.retain(|&it| members.stays(it));
        let without_kind = own.iter().filter(|&&it| self.lacks_kind(it, kind));
        let possible = self.members_with(kind) + without_kind.count();
        let available = own.len() + candidates.iter().filter(|it| !own.contains(it)).count();
        let replicas = policy
            .replicas
            .min(possible)
            .max(available)
            .max(1)
            .min(limit);
        (replicas != policy.replicas).then(|| Policy {
            replicas,
            ..policy.clone()
        })
    }
}
