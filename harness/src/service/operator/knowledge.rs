//! What the operator knows about the placed groups, and about its own calls that change them.

use std::collections::{BTreeMap, BTreeSet};

use almadia_host::PlacementReport;

use crate::service::code::Sort;
use crate::service::plan::Plan;
use crate::service::units::Time;

#[derive(Clone)]
pub(crate) struct Known {
    pub(crate) name: String,
    pub(super) sort: Sort,
}

/// What the operator knows about placement.
#[derive(Default)]
pub(crate) struct Placing {
    /// The lowest and the highest number of replicas in a policy. `None` if the operator does not
    /// use placement.
    pub(crate) replicas: Option<(usize, usize)>,
    pub(crate) is_enabled: bool,
    /// The number of groups that the operator creates as soon as it can.
    pub(crate) to_create: usize,
    /// The groups whose creation has returned, by their ids.
    pub(crate) known: BTreeMap<u64, Known>,
    /// The names for which a deletion has begun, and those for which it has returned.
    pub(crate) doomed: BTreeSet<String>,
    pub(crate) deleted: BTreeSet<String>,
    /// The names of the copies from the backup of the cluster. A restore can delete such a group
    /// until it has reported it.
    pub(crate) restored: BTreeSet<String>,
    /// The groups on all hosts for which an adoption has begun.
    pub(crate) adopting: BTreeSet<u64>,
    /// Those of them that a host has called placed, although their adoption has not returned.
    pub(super) closed: BTreeMap<u64, super::Group>,
    /// The names of the members whose replicas the operator takes for lost.
    pub(crate) lost: BTreeSet<String>,
    /// The names that recoveries have listed as lost since the cluster has last healed.
    pub(crate) listed: BTreeSet<String>,
    /// The groups and the numbers of replicas in the calls of `set_policy` since the cluster has
    /// last healed.
    pub(crate) recent_policies: BTreeSet<(u64, usize)>,
    /// The group from which a split or a restore has taken the policy, by the name of the new
    /// group.
    origins: BTreeMap<String, (u64, String)>,
    /// The number of the moves and adoptions since then, by the kind of the call and the name of
    /// the group.
    recent_calls: BTreeMap<(&'static str, String), usize>,
    /// The number of the deletions of each name that were not refused.
    pub(super) deletions: BTreeMap<String, usize>,
    /// The time between two reports, if the operator asks for them. Unless it reacts slowly, it
    /// then also ends a pause of the planner.
    pub(crate) report_period: Option<Time>,
    pub(super) next_report: Time,
    /// The last report, and the time at which its call began.
    pub(crate) report: Option<(PlacementReport, Time)>,
    /// The time before which a report need not show the last change of the catalog.
    changed: Time,
    pub(crate) trusts_status: bool,
}

impl Placing {
    pub(super) fn new(plan: &Plan) -> Self {
        Self {
            replicas: plan.replicas,
            trusts_status: plan.trusts_status,
            ..Self::default()
        }
    }

    /// Forgets everything about a cluster that is lost.
    pub(super) fn begin_again(&mut self) {
        let (replicas, trusts_status) = (self.replicas, self.trusts_status);
        *self = Self {
            replicas,
            trusts_status,
            to_create: 1,
            report_period: self.report_period,
            ..Self::default()
        };
    }

    /// Returns the highest number of replicas that a policy can ask for.
    pub(crate) fn most_replicas(&self) -> usize {
        let recent = self.recent_policies.iter().map(|&(_, replicas)| replicas);
        recent.fold(self.replicas.map_or(0, |(_, most)| most), usize::max)
    }

    pub(crate) fn forget_calls(&mut self) {
        self.listed.clear();
        self.recent_policies.clear();
        self.recent_calls.clear();
    }

    pub(super) fn note_call(&mut self, kind: &'static str, group: &str) {
        *self
            .recent_calls
            .entry((kind, group.to_owned()))
            .or_default() += 1;
    }

    /// Returns the number of the moves or adoptions of a group since the cluster has last healed.
    pub(crate) fn recent_calls(&self, kind: &'static str, group: &str) -> usize {
        let count = self.recent_calls.get(&(kind, group.to_owned()));
        count.copied().unwrap_or(0)
    }

    /// Records that the new group `name` takes the policy of a known group.
    pub(super) fn note_origin(&mut self, name: &str, origin: u64) {
        let origin = (origin, self.known[&origin].name.clone());
        self.origins.insert(name.to_owned(), origin);
    }

    /// Returns the group from which a split or a restore has created this one.
    pub(super) fn origin(&self, name: &str) -> Option<u64> {
        self.origins.get(name).map(|it| it.0)
    }

    /// Returns the recent policies that a group can have: its own, and those that it may have
    /// inherited.
    pub(crate) fn policies_of(&self, group: u64, name: &str) -> BTreeSet<(u64, usize)> {
        let own = self.recent_policies.iter().filter(|&&(id, _)| id == group);
        let origin = self.origins.get(name).into_iter();
        let inherited = origin.flat_map(|(id, name)| self.policies_of(*id, name));
        own.copied().chain(inherited).collect()
    }

    /// Returns the id of the group that an adoption gives this name.
    pub(crate) fn adopted_id(&self, name: &str) -> Option<u64> {
        let mut ids = self.adopting.iter().copied();
        ids.find(|&it| adopted_name(it) == name)
    }

    pub(super) fn note_refused_deletion(&mut self, group: &str) {
        if let Some(count) = self.deletions.get_mut(group) {
            *count -= 1;
            if *count == 0 {
                self.doomed.remove(group);
            }
        }
    }

    /// Ignores the reports that begin until this time.
    pub(crate) fn expire_report(&mut self, until: Time) {
        self.changed = self.changed.max(until);
    }

    /// Returns the last report, unless it need not show the calls that have returned.
    pub(crate) fn current_report(&self) -> Option<&PlacementReport> {
        self.report
            .as_ref()
            .filter(|it| it.1 > self.changed)
            .map(|it| &it.0)
    }
}

pub(super) fn adopted_name(id: u64) -> String {
    format!("adopted {id}")
}
