//! The checks that a placed group keeps the voters of its policy: through each step of a move, and through the removal of a member.

use std::collections::BTreeSet;

use almadia::ConfState;

use super::View;
use super::causes::{Causes, has_broken, has_run, is_undisturbed};

/// What has happened since the cluster has last healed.
#[derive(Default)]
pub(super) struct Moves {
    /// The machines that have led the catalog. Their planners decide which voters are lost.
    planners: BTreeSet<usize>,
    was_paused: bool,
    /// The groups and the numbers of replicas in the policies that a removal can have missed.
    missed_policies: BTreeSet<(u64, usize)>,
}

/// A change of the voters of a group.
pub(super) struct Step<'s> {
    pub(super) group: u64,
    /// The machine of each earlier voter, unless its data is gone.
    pub(super) homes: Vec<Option<usize>>,
    pub(super) after: &'s ConfState,
    /// Whether the group has had further replicas. Only a move that drops a replica needs all voters.
    pub(super) has_moved: bool,
    /// The machines that have a replica of the group.
    pub(super) occupied: BTreeSet<usize>,
}

impl Moves {
    pub(super) fn note_planner(&mut self, view: View<'_, '_>, at: usize) {
        let running = view.cluster.machines[at].running.as_ref();
        if let Some(is_paused) = running.and_then(|it| it.engine.is_planner_paused()) {
            self.planners.insert(at);
            self.was_paused |= is_paused;
        }
    }

    /// Returns whether each planner has always heard this host. After a start, a planner has heard no host yet.
    fn is_heard(&self, view: View<'_, '_>, at: usize) -> bool {
        let is_connected = |&at: &usize| {
            let (cluster, machine) = (view.cluster, &view.cluster.machines[at]);
            view.faults.reachable_from(at) <= cluster.now
                && machine.paused_until.max(machine.hangs_until) <= cluster.healed_at
        };
        has_run(view, at) && self.planners.iter().chain([&at]).all(is_connected)
    }

    /// Checks that a group gives up only a broken or lost voter, and a lost one only if no host is spare and a majority remains.
    pub(super) fn check_step(&self, view: View<'_, '_>, step: &Step<'_>) {
        let (cluster, operator) = (view.cluster, view.operator);
        let (group, homes, after) = (step.group, &step.homes, &step.after.voters);
        let least = operator.placed.replicas.map_or(0, |it| it.0);
        let is_sound = |&at: &usize| {
            !has_broken(view, at)
                && !cluster.machines[at].is_damaged
                && !cluster.climate.has_old_software()
                && operator.changes.is_empty()
                && !operator.has_excluded(at)
        };
        let sound = Vec::from_iter(homes.iter().flatten().copied().filter(is_sound));
        if after.len() >= sound.len().min(least) {
            return;
        }
        let heard = sound.iter().filter(|&&it| self.is_heard(view, it));
        assert!(
            step.has_moved && after.len() >= heard.count().min(least),
            "a move has reduced the voters of group {group} on the machines {homes:?} to {after:?}"
        );
        assert!(
            2 * after.len() > least,
            "group {group} gives up its majority: {after:?}"
        );
        let is_spare = |&&at: &&usize| {
            !step.occupied.contains(&at)
                && !self.was_paused
                && !operator.removed_lately.contains(&at)
                && cluster.machines[at].nearly_full_until <= cluster.healed_at
                && self
                    .planners
                    .iter()
                    .chain([&at])
                    .all(|&it| is_undisturbed(view, it))
        };
        let spare = operator.members.iter().find(is_spare);
        assert_eq!(
            spare, None,
            "group {group} gives up a voter beside a spare host"
        );
    }

    /// Records a call of `set_policy`. A removal that has already begun can miss it.
    pub(super) fn policy_begins(&mut self, view: View<'_, '_>, policy: (u64, usize)) {
        let is_removing = view.operator.changes.iter().any(|it| it.remove.is_some());
        self.missed_policies.extend(is_removing.then_some(policy));
    }

    /// Records a call on the machine `at` that removes the member `old`. It misses the policies that the catalog lacks there. It also
    /// ignores a policy that is not met yet, if that member can take no replica.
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

    /// Checks that a removal can have missed one of the policies from which a group has got more replicas than there are members.
    pub(super) fn check_shortage(&self, policies: &BTreeSet<(u64, usize)>) {
        assert!(
            !self.missed_policies.is_disjoint(policies),
            "a removal and a policy have both succeeded, although they did not meet: {policies:?}"
        );
    }
}
