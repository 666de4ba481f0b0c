//! The errors of recoveries, each with the causes that can explain it.
//!
//! The operator lists hosts as lost that only seem so. Whether the advice in an error helps, shows
//! when the cluster has to heal.

use std::collections::{BTreeMap, BTreeSet};

use almadia::{ConfState, NodeId};
use almadia_host::{PlacementError, RecoveryError, State};

use super::causes::{Causes, is_stopping, is_unhealthy, runs};
use super::{Replicas, View, running_replicas};
use crate::service::faults::RECONNECTION_TIME;
use crate::service::operator::has_outside_cause;
use crate::service::record::Attempt;
use crate::service::units::{FIRST, Time, name};

/// The recoveries since the cluster has last healed. They have a group as their key, or `None` for
/// the cluster.
#[derive(Default)]
pub(super) struct Disasters {
    attempts: BTreeMap<Option<u64>, usize>,
    inventories: BTreeMap<Option<u64>, InventoryStart>,
}

/// The cluster when a recovery has begun to ask the hosts.
struct InventoryStart {
    time: Time,
    /// Whether an earlier recovery can have removed members.
    is_repeated: bool,
    /// Whether a host was about to join.
    has_newcomer: bool,
    /// The machines with a permanent fault.
    broken: Vec<usize>,
    layout: Layout,
    /// These two concern the recovery of a group.
    is_splitting: bool,
    has_majority: bool,
}

/// The groups that are open on each machine, and the members of each placed replica.
type Layout = BTreeMap<(usize, u64), Option<ConfState>>;

impl Disasters {
    pub(super) fn note_inventory(
        &mut self,
        view: View<'_, '_>,
        causes: &Causes,
        replicas: &Replicas,
        group: Option<u64>,
    ) {
        let is_new = |at| {
            view.handle(at, FIRST)
                .is_none_or(|it| matches!(it.status().state, State::Waiting(_)))
        };
        let inventory = InventoryStart {
            time: view.cluster.now,
            is_repeated: causes.is_recovered,
            has_newcomer: view.cluster.running().any(|(at, _)| is_new(at)),
            broken: view.faults.permanent().iter().map(|it| it.at).collect(),
            layout: layout(view),
            is_splitting: group.is_some_and(|it| is_splitting(view, it)),
            has_majority: group.is_some_and(|it| has_majority(view, replicas, it)),
        };
        self.inventories.insert(group, inventory);
    }

    pub(super) fn note_attempt(&mut self, group: Option<u64>) {
        *self.attempts.entry(group).or_default() += 1;
    }

    fn has_rivals(&self) -> bool {
        self.attempts.values().any(|&it| it > 1)
            || self.attempts.contains_key(&None) && self.attempts.len() > 1
    }

    /// Checks that a host that has stopped `HostBuilder::recover` with its answer can have sent
    /// one.
    pub(super) fn check_answer(&self, view: View<'_, '_>, at: usize, host: &str) {
        assert!(
            host == name(at) || self.inventories[&None].may_answer(view, host),
            "a recovery takes {host} for running, but it is dead"
        );
    }

    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "no other error has a simulated cause"
    )]
    pub(super) fn check(
        &self,
        view: View<'_, '_>,
        causes: &Causes,
        (at, group): (usize, Option<u64>),
        error: &RecoveryError,
    ) {
        let is_listed = |host| view.operator.placed.listed.contains(host);
        // The call can end after the healing.
        let inventory = self.inventories.get(&group);
        let is_possible = match error {
            RecoveryError::Host(host, reason) => {
                machine(view, host).is_some_and(|it| is_unhealthy(view, it))
                    || has_outside_cause(reason)
            }
            RecoveryError::DoesNotAnswer(host) => causes.may_be_silent(view, at, host),
            RecoveryError::StillAnswers(host) => {
                is_listed(host) && inventory.is_some_and(|it| it.may_answer(view, host))
            }
            RecoveryError::UnknownMember(host) => {
                let is_known = |it: usize| {
                    it != at && causes.was_member(it) && !view.operator.removed_lately.contains(&it)
                };
                // A new directory or an old copy lacks members.
                let knows_all = inventory.is_some_and(|it| !it.is_repeated)
                    && causes.has_same_directory(view, at)
                    && !view.cluster.machines[at].is_damaged;
                is_listed(host) && !(knows_all && machine(view, host).is_some_and(is_known))
            }
            RecoveryError::Stopped => is_stopping(view, at),
            RecoveryError::Superseded => self.has_rivals(),
            RecoveryError::OutdatedPlan(reason) => {
                self.has_rivals()
                    || inventory.is_some_and(|it| {
                        it.has_newcomer
                            || has_disturbance(view, it.time)
                            || reason.contains("lose more") && it.have_groups_changed(view)
                    })
            }
            _ => false,
        };
        assert!(
            is_possible,
            "a recovery has failed without a cause: {error}"
        );
    }

    /// Checks an error of `Placement::recover`.
    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "other calls have the remaining errors too"
    )]
    pub(super) fn check_group(
        &self,
        view: View<'_, '_>,
        (causes, replicas): (&Causes, &Replicas),
        (at, group): (usize, u64),
        error: &PlacementError,
    ) {
        let (Some(name), Some(inventory)) =
            (replicas.name(group), self.inventories.get(&Some(group)))
        else {
            return;
        };
        let is_possible = match error {
            PlacementError::Recovery(error) => {
                return self.check(view, causes, (at, Some(group)), error);
            }
            // `recoveries` compares this with the disks.
            PlacementError::NoData(_) => true,
            PlacementError::Group(_, reason) if reason.contains("only damaged") => {
                causes.may_fail(view)
            }
            PlacementError::Group(_, reason) if reason.contains("split off") => {
                inventory.is_splitting || is_splitting(view, group)
            }
            PlacementError::Group(_, reason) if reason.contains("still has a majority") => {
                inventory.has_majority
                    || has_majority(view, replicas, group)
                    || view.operator.placed.doomed.contains(name)
            }
            PlacementError::Member(member, reason) if reason.starts_with("still answers") => {
                view.operator.placed.listed.contains(member) && inventory.may_answer(view, member)
            }
            PlacementError::NoMajority => {
                has_disturbance(view, inventory.time.saturating_sub(RECONNECTION_TIME))
                    || inventory.broken.contains(&at)
                    || !has_cluster_majority(view, causes, at)
            }
            _ => return Attempt::new("recover", at, name).check(view, causes, error),
        };
        assert!(
            is_possible,
            "the recovery of {name} has failed without a cause: {error}"
        );
    }
}

impl InventoryStart {
    /// Returns whether a host has run during the inventory, or its last messages can have arrived
    /// late.
    fn may_answer(&self, view: View<'_, '_>, host: &str) -> bool {
        machine(view, host).is_some_and(|at| {
            let machine = &view.cluster.machines[at];
            let since = machine
                .ended
                .max(self.time.saturating_sub(RECONNECTION_TIME));
            machine.running.is_some()
                || machine.ended >= self.time
                || view
                    .cluster
                    .running()
                    .any(|(it, _)| answers_from(view, it) > since)
        })
    }

    /// Returns whether a group has come or gone or has got other members, or whether such a change
    /// runs.
    fn have_groups_changed(&self, view: View<'_, '_>) -> bool {
        let is_changing = |&(_, group): &(usize, u64)| {
            view.cluster
                .listings(group)
                .any(|it| it.leaving > 0 || it.is_splitting)
        };
        self.layout != layout(view)
            || self.layout.keys().any(is_changing)
            || !view.operator.changes.is_empty()
            || ["create", "restore", "adopt", "delete"]
                .iter()
                .any(|it| view.cluster.is_calling(it))
    }
}

fn layout(view: View<'_, '_>) -> Layout {
    let groups = view.operator.group_ids();
    let all = view
        .cluster
        .running()
        .flat_map(|(at, _)| groups.iter().map(move |&id| (at, id)));
    let open = all
        .filter(|&(at, id)| runs(view, at, id))
        .map(|it| (it, None));
    let placed = running_replicas(view.cluster, None).into_iter();
    open.chain(placed.map(|(at, it)| ((at, it.group), Some(it.members))))
        .collect()
}

fn machine(view: View<'_, '_>, host: &str) -> Option<usize> {
    (0..view.cluster.machines.len()).find(|&it| name(it) == host)
}

/// Returns the time from which no fault delays the messages of a machine.
fn answers_from(view: View<'_, '_>, at: usize) -> Time {
    let machine = &view.cluster.machines[at];
    let delays = machine
        .paused_until
        .max(machine.hangs_until)
        .max(machine.slow_until);
    view.faults.reachable_from(at).max(delays)
}

/// Returns whether a host has started or ended since this time, or a running one has had a fault.
fn has_disturbance(view: View<'_, '_>, since: Time) -> bool {
    let mut machines = view.cluster.machines.iter().enumerate();
    machines.any(|(at, machine)| {
        let has_fault =
            answers_from(view, at).max(machine.works_from()) > since || machine.is_damaged;
        machine.ended >= since
            || machine
                .running
                .as_ref()
                .is_some_and(|it| it.started >= since || has_fault)
    })
}

fn is_splitting(view: View<'_, '_>, group: u64) -> bool {
    view.cluster.listings(group).any(|it| it.is_splitting)
}

/// Returns whether the hosts that are not listed have the data of a majority of a group. Its newest
/// members count, and so do those of its most advanced running replica.
fn has_majority(view: View<'_, '_>, replicas: &Replicas, group: u64) -> bool {
    let remains = |id: &&NodeId| {
        let key = (group, id.get());
        let is_unlisted = |at| !view.operator.placed.lost.contains(&name(at));
        !replicas.was_opened(key) || replicas.home(view, key).is_some_and(is_unlisted)
    };
    let is_met = |voters: &Vec<NodeId>| 2 * voters.iter().filter(remains).count() > voters.len();
    let running = running_replicas(view.cluster, Some(group))
        .into_iter()
        .map(|(_, it)| it);
    let advanced = running.max_by_key(|it| it.handed).map(|it| it.members);
    replicas.quorums(view, group).all(|it| is_met(&it))
        || advanced.is_some_and(|it| {
            is_met(&it.voters) && (it.voters_outgoing.is_empty() || is_met(&it.voters_outgoing))
        })
}

/// Returns whether the host `caller` and a majority of the first group certainly run.
fn has_cluster_majority(view: View<'_, '_>, causes: &Causes, caller: usize) -> bool {
    let operator = view.operator;
    let works = |at: usize| causes.has_same_directory(view, at) && !is_stopping(view, at);
    let voters = BTreeSet::from_iter(operator.members.difference(&operator.learners).copied());
    !operator.is_busy()
        && works(caller)
        && 2 * voters.iter().filter(|&&it| works(it)).count() > voters.len()
}
