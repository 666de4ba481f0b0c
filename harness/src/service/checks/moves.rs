//! The checks that a placed group keeps the voters of its policy: through each step of a move, and
//! through the removal of a member.

use std::collections::{BTreeMap, BTreeSet};

use almadia::ConfState;

use super::View;
use super::causes::{Causes, has_had_room, has_run, is_undisturbed, is_unhealthy, may_be_old};
use crate::service::units::{SECOND, Time, name};

/// The time within which an undisturbed planner commits a decision.
const PLAN_TIME: Time = 2 * SECOND;

/// What has happened since the cluster has last healed.
#[derive(Default)]
pub(super) struct Moves {
    /// The machines that have led the catalog. Their planners decide which voters are lost.
    planners: BTreeSet<usize>,
    /// The time until which the catalog can receive the decisions of a paused planner.
    paused_until: Time,
    /// The groups for which such a decision can have dropped a further voter. No host counts as
    /// spare for it.
    shrunk_in_pause: BTreeSet<u64>,
    /// The lowest earlier policy of each group that has not reached its new one yet. A running move
    /// can still reach its old target.
    earlier_policies: BTreeMap<u64, usize>,
    /// The groups and the numbers of replicas in the policies that a removal can have missed.
    missed_policies: BTreeSet<(u64, usize)>,
}

/// A change of the voters of a group.
pub(super) struct Step<'s> {
    pub(super) group: u64,
    pub(super) name: &'s str,
    /// The machine of each earlier voter, unless its data is gone.
    pub(super) homes: Vec<Option<usize>>,
    pub(super) after: &'s ConfState,
    /// The machines that have a replica of the group.
    pub(super) occupied: BTreeSet<usize>,
}

impl Moves {
    /// Looks at the planner of a machine, if it has one. `groups` are all placed groups.
    pub(super) fn note_planner(
        &mut self,
        view: View<'_, '_>,
        at: usize,
        groups: impl Iterator<Item = u64>,
    ) {
        let (now, running) = (view.cluster.now, view.cluster.machines[at].running.as_ref());
        let planner = running.and_then(|it| Some((&it.engine, it.engine.is_planner_paused()?)));
        let Some((engine, is_paused)) = planner else {
            return;
        };
        self.planners.insert(at);
        if is_paused {
            self.paused_until = now + PLAN_TIME;
        }
        if now < self.paused_until {
            let shrinks = |&id: &u64| engine.listed_group(id).is_some_and(|it| it.leaving > 1);
            self.shrunk_in_pause.extend(groups.filter(shrinks));
        }
    }

    /// Returns whether each planner has always heard this host.
    fn is_heard(&self, view: View<'_, '_>, at: usize) -> bool {
        let is_connected = |&at: &usize| {
            let machine = &view.cluster.machines[at];
            let since = machine.paused_until.max(machine.hangs_until);
            since <= view.cluster.healed_at && !view.faults.was_unreachable(view.cluster, at)
        };
        has_run(view, at) && self.planners.iter().chain([&at]).all(is_connected)
    }

    /// Checks that a group gives up only a broken or lost voter. A lost one requires a move that
    /// drops another replica, a majority that remains, and no spare host.
    pub(super) fn check_step(&mut self, view: View<'_, '_>, step: &Step<'_>) {
        let (group, homes, after) = (step.group, &step.homes, &step.after.voters);
        let recent = view.operator.placed.policies_of(group, step.name);
        let recent = || recent.iter().map(|&(_, replicas)| replicas);
        let listed = view.cluster.listings(group).map(|it| it.replicas);
        let earlier = self.earlier_policies.get(&group).copied();
        let least = listed.chain(recent()).chain(earlier).min().unwrap_or(0);
        if recent().all(|it| after.len() >= it)
            && view
                .cluster
                .listings(group)
                .all(|it| it.target.len() >= after.len())
        {
            self.earlier_policies.remove(&group);
        }
        let sound = Vec::from_iter(
            homes
                .iter()
                .flatten()
                .filter(|&&it| can_keep_replica(view, it)),
        );
        if after.len() >= sound.len().min(least) {
            return;
        }
        let heard = sound.iter().filter(|&&&it| self.is_heard(view, it));
        assert!(
            after.len() >= heard.count().min(least)
                && view.cluster.listings(group).any(|it| it.leaving > 1),
            "a move has reduced the voters of group {group} on the machines {homes:?} to {after:?}"
        );
        assert!(
            2 * after.len() > least.min(homes.len()),
            "group {group} gives up its majority: {after:?}"
        );
        let is_spare = |&&at: &&usize| {
            !step.occupied.contains(&at)
                && !self.shrunk_in_pause.contains(&group)
                && can_keep_replica(view, at)
                && !view.is_barred(group, &name(at))
                && self
                    .planners
                    .iter()
                    .chain([&at])
                    .all(|&it| is_undisturbed(view, it))
        };
        let spare = view.operator.members.iter().find(is_spare);
        assert_eq!(
            spare, None,
            "group {group} gives up a voter beside a spare host"
        );
    }

    /// Records a call of `set_policy`. A removal that has already begun can miss it.
    pub(super) fn policy_begins(&mut self, view: View<'_, '_>, policy: (u64, usize)) {
        let (group, _) = policy;
        let earlier = view.cluster.listings(group).map(|it| it.replicas);
        let least = earlier
            .chain(self.earlier_policies.get(&group).copied())
            .min();
        self.earlier_policies.extend(least.map(|it| (group, it)));
        let is_removing = view.operator.changes.iter().any(|it| it.only_removes());
        self.missed_policies.extend(is_removing.then_some(policy));
    }

    /// Records a call on the machine `at` that removes the member `old`. It misses the policies
    /// that the catalog lacks there. It also ignores a policy that is not met yet, if that member
    /// can take no replica.
    pub(super) fn removal_begins(
        &mut self,
        view: View<'_, '_>,
        causes: &Causes,
        [at, old]: [usize; 2],
    ) {
        let running = view.cluster.machines[at].running.as_ref();
        let is_missed = |&&(group, replicas): &&(u64, usize)| {
            let listed = running.and_then(|it| it.engine.listed_group(group));
            listed.is_none_or(|it| {
                it.replicas != replicas
                    || it.target.len() < replicas && !causes.can_receive(view, at, old)
            })
        };
        let policies = view.operator.placed.recent_policies.iter();
        self.missed_policies.extend(policies.filter(is_missed));
    }

    /// Checks that a removal can have missed one of the policies from which a group has got more
    /// replicas than there are members.
    pub(super) fn check_shortage(&self, policies: &BTreeSet<(u64, usize)>) {
        assert!(
            !self.missed_policies.is_disjoint(policies),
            "a removal and a policy have both succeeded, although they did not meet: {policies:?}"
        );
    }
}

/// Returns whether a replica on this host has had no reason to leave, unless the host was silent.
fn can_keep_replica(view: View<'_, '_>, at: usize) -> bool {
    let operator = view.operator;
    !is_unhealthy(view, at)
        && has_had_room(view, at)
        && !may_be_old(view, at)
        && !operator.removed_lately.contains(&at)
        && !operator.has_excluded(at)
}
