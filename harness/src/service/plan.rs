//! What a seed draws: the cluster, the groups, the faults and the tasks of the operator.
//!
//! The dimensions are independent. A random part of the faults and of the tasks is turned off, so
//! that the remaining ones meet more often.

use std::collections::BTreeSet;
use std::fmt;

use super::cluster::ClusterConfig;
use super::code::{Sort, Upgrade};
use super::faults::Fault;
use super::pairs::Aim;
use super::task::Task;
use super::units::SECOND;
use crate::Dice;

/// The largest number of machines in a random run.
pub(crate) const MAX_MACHINES: usize = 9;
/// Sets the dice of [`Plan::draw_extras`] apart from the others. Another number gives other runs.
const EXTRA_DICE: u64 = 7561;
/// The same for [`Plan::draw_weights`].
const WEIGHT_DICE: u64 = 913;

/// The part of the simulated world from which runs are drawn. By default, this is the whole world.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Selection {
    /// Whether all runs have services, or none. The same for placed groups.
    services: Option<bool>,
    placement: Option<bool>,
    /// Whether each run loses a majority, and is recovered.
    has_recovery: bool,
    /// Whether each run loses all hosts, and restores a backup.
    has_restore: bool,
    /// Whether each run upgrades placed services.
    has_upgrade: bool,
    /// Whether each run ends with permanent faults.
    has_permanent: bool,
    /// Whether the program of each run is a database.
    is_database: bool,
}

impl Selection {
    /// Selects only runs with services, or only runs without them.
    #[must_use]
    pub const fn services(mut self, has_services: bool) -> Self {
        self.services = Some(has_services);
        self
    }

    /// Selects only runs with placed groups, or only runs without them.
    #[must_use]
    pub const fn placement(mut self, has_placement: bool) -> Self {
        self.placement = Some(has_placement);
        self
    }

    /// Lets each run lose a majority of its voters, so that the operator recovers the cluster.
    #[must_use]
    pub const fn with_recovery(mut self) -> Self {
        self.has_recovery = true;
        self
    }

    /// Lets each run lose all its hosts, so that the operator restores the backup of the cluster.
    #[must_use]
    pub const fn with_restore(mut self) -> Self {
        self.has_restore = true;
        self
    }

    /// Lets each run upgrade services, which are also placed.
    #[must_use]
    pub const fn with_upgrade(mut self) -> Self {
        (self.has_upgrade, self.services, self.placement) = (true, Some(true), Some(true));
        self
    }

    /// Lets each run end with permanent faults on single hosts, around which the cluster has to
    /// work.
    #[must_use]
    pub const fn with_permanent_faults(mut self) -> Self {
        self.has_permanent = true;
        self
    }

    /// Lets each run use the calls of a database: fenced writes, local reads, splits without a
    /// copy, and streamed snapshots.
    #[must_use]
    pub const fn with_database(mut self) -> Self {
        self.is_database = true;
        self
    }

    /// Returns the command that repeats a run.
    pub(super) fn command(&self, seed: u64) -> String {
        let mut command = "almadia-harness host".to_owned();
        command.extend(self.has_upgrade.then_some(" --upgrade"));
        for (flag, value) in [("services", self.services), ("placement", self.placement)] {
            let value = value.filter(|_| !self.has_upgrade);
            command.extend(value.map(|it| format!(" --{}{flag}", if it { "" } else { "no-" })));
        }
        command.extend(self.has_recovery.then_some(" --recovery"));
        command.extend(self.is_database.then_some(" --database"));
        command.extend(self.has_restore.then_some(" --restore"));
        command.extend(self.has_permanent.then_some(" --permanent"));
        format!("{command} --seeds 1 --from {seed}")
    }
}

/// The properties of one run.
#[derive(Clone, Debug)]
pub(crate) struct Plan {
    pub(crate) config: ClusterConfig,
    pub(crate) machines: usize,
    /// The number of the first members that vote. The others become learners.
    pub(crate) voters: usize,
    /// The sorts of the groups. The first group has the first one.
    pub(crate) sorts: Vec<Sort>,
    /// The lowest and the highest number of replicas in a policy, if the run has placed groups.
    pub(crate) replicas: Option<(usize, usize)>,
    pub(crate) faults: BTreeSet<Fault>,
    /// The faults that machines get for good.
    pub(crate) permanent: Vec<Fault>,
    pub(crate) tasks: BTreeSet<Task>,
    /// Whether the operator takes a healthy status for a sign that placed groups are complete.
    /// Otherwise, it also asks for a report.
    pub(crate) trusts_status: bool,
    /// Whether some calls of the clients have a timeout.
    pub(crate) has_timeouts: bool,
    /// Whether the run has to end with the recovery of the cluster.
    pub(crate) has_recovery: bool,
    /// Whether the run has to end with the restore of the cluster.
    pub(crate) has_restore: bool,
    /// Whether the run has to have its permanent faults, and ends afterwards.
    pub(crate) ends_with_permanent: bool,
    /// Whether a run without a disaster ends with a wrong MTU, and with hosts that return after the
    /// recovery of their groups.
    pub(crate) has_broken_path: bool,
    pub(crate) has_returning_hosts: bool,
    /// Whether hosts learn late of adoptions, deletions and recoveries.
    pub(crate) has_late_hosts: bool,
    /// Whether further calls come at a fixed rate, also during all procedures.
    pub(crate) has_fixed_rate_clients: bool,
    /// The cluster of a scenario about load.
    pub(crate) load_variant: u64,
    /// Whether links, disks and state machines have a finite speed during the fault phases.
    pub(crate) has_finite_resources: bool,
}

impl Plan {
    /// Returns the plan of a scenario: no faults, and no tasks.
    pub(super) fn quiet(dice: &mut Dice, hosts: usize, sort: Sort) -> Self {
        Self {
            config: ClusterConfig::draw(dice, hosts, sort),
            machines: 5,
            voters: usize::MAX,
            sorts: vec![sort],
            replicas: None,
            faults: BTreeSet::new(),
            permanent: Vec::new(),
            tasks: BTreeSet::new(),
            trusts_status: false,
            has_timeouts: false,
            has_recovery: false,
            has_restore: false,
            ends_with_permanent: false,
            has_broken_path: false,
            has_returning_hosts: false,
            has_late_hosts: false,
            has_fixed_rate_clients: false,
            load_variant: 0,
            has_finite_resources: false,
        }
    }

    /// Returns the plan of a random run with the simulator's own state machines.
    pub(super) fn draw(dice: &mut Dice, selection: &Selection) -> Self {
        let [has_services, has_placement] = [(selection.services, 400), (selection.placement, 450)]
            .map(|(selected, chance)| {
                // The same seed gives the same run in each selection that contains this run.
                let drawn = dice.chance(chance);
                selected.unwrap_or(drawn)
            });
        let mut sorts = vec![if dice.chance(300) {
            Sort::Disk
        } else {
            Sort::Memory
        }];
        match dice.below(3) {
            0 | 1 if has_services => sorts[0] = Sort::Service,
            _ => sorts.extend(has_services.then_some(Sort::Service)),
        }
        sorts.extend(
            [Sort::Memory, Sort::Disk]
                .into_iter()
                .filter(|_| dice.chance(300)),
        );
        if selection.is_database && !sorts.contains(&Sort::Disk) {
            sorts.push(Sort::Disk);
        }
        let upgrade = [
            Upgrade::None,
            Upgrade::None,
            Upgrade::Declared,
            Upgrade::Declared,
            Upgrade::Undeclared,
        ][dice.position(5)];
        let upgrade = match upgrade {
            Upgrade::None if selection.has_upgrade => Upgrade::Declared,
            Upgrade::Declared | Upgrade::Undeclared if has_services => upgrade,
            Upgrade::None | Upgrade::Declared | Upgrade::Undeclared => Upgrade::None,
        };
        if selection.has_upgrade {
            // Otherwise a run could have no placed service.
            sorts = vec![Sort::Service];
        }
        let mut plan = Self::with(dice, (sorts.clone(), upgrade), has_placement);
        if selection.has_recovery {
            // One host has to remain.
            while plan.config.listed < 2 {
                plan = Self::with(dice, (sorts.clone(), upgrade), has_placement);
            }
            plan.has_recovery = true;
            // The recovery begins only after these faults have ended.
            plan.permanent.clear();
            plan.tasks.insert(Task::RecoverGroup);
            plan.tasks.retain(|it| !matches!(it, Task::RemoveTwo));
        } else if selection.has_restore {
            plan.has_restore = true;
            plan.permanent.clear();
            plan.tasks.extend([Task::BackUpCluster, Task::Copy]);
        } else if selection.has_permanent {
            // A smaller cluster cannot bear any.
            while plan.config.listed.min(plan.voters) < 3 || plan.permanent.is_empty() {
                plan = Self::with(dice, (sorts.clone(), upgrade), has_placement);
            }
            plan.ends_with_permanent = true;
        }
        plan.config.is_compared |= dice.chance(250);
        plan.config.is_database = selection.is_database;
        plan
    }

    /// Returns the plan of a collision. It has enough voters that the first group outlives the
    /// majority of a placed group.
    pub(super) fn aimed(dice: &mut Dice, aim: Aim) -> Self {
        let hosts = match (aim.fault, aim.operation) {
            (Fault::LostReplicas, "remove member" | "change role" | "replace directories") => 6,
            (Fault::LostReplicas, _)
            | (_, "recover group" | "recover cluster" | "replace directories") => 5,
            _ => 4,
        };
        let mut plan = Self::quiet(dice, hosts, aim.sort);
        plan.draw_placement(dice, hosts);
        (plan.machines, plan.replicas) = (hosts + 1, Some((3, 3)));
        plan.tasks = Task::ALL
            .iter()
            .map(|it| it.0)
            .filter(|_| dice.chance(500))
            .collect();
        plan.tasks.insert(Task::RecoverGroup);
        let config = &mut plan.config;
        config.without_kinds = None;
        config.is_compared |= aim.fault == Fault::Divergence;
        config.has_names |= aim.fault.needs_names();
        if aim.fault == Fault::ExpiredCertificate {
            config.lower_limits(dice, plan.machines);
        }
        match (aim.operation, aim.sort) {
            ("upgrade" | "rollback", Sort::Service) => config.upgrade = Upgrade::Declared,
            ("upgrade" | "rollback", _) => config.has_old_release = true,
            _ => config.has_background_clients = dice.chance(300),
        }
        plan
    }

    /// Returns the plan of a random run with the state machine of a user.
    pub(super) fn for_user(dice: &mut Dice, sort: Sort, upgrade: Upgrade, is_placed: bool) -> Self {
        let mut plan = Self::with(dice, (vec![sort], upgrade), is_placed);
        // Only the simulator's own state machines can deviate on request.
        plan.faults
            .retain(|it| !matches!(it, Fault::Divergence | Fault::StuckTimer));
        plan
    }

    /// Returns the plan of a random run with the storage engine of a user.
    pub(super) fn for_engine(dice: &mut Dice) -> Self {
        let mut plan = Self::for_user(dice, Sort::Disk, Upgrade::None, true);
        plan.tasks.extend([Task::Split, Task::Move]);
        // During an adoption, the operator can open the same data a second time. Most engines lock
        // their files.
        plan.tasks.remove(&Task::Adopt);
        plan.has_late_hosts = false;
        plan
    }

    fn with(dice: &mut Dice, (sorts, upgrade): (Vec<Sort>, Upgrade), has_placement: bool) -> Self {
        // Small clusters change their members in other ways. For example, a single member cannot
        // leave before another member has a vote. Large ones take much time.
        let hosts = match has_placement {
            _ if dice.chance(70) => 6 + dice.position(4),
            true => [1, 2, 3, 3, 3, 3, 4, 4, 4, 4, 4, 5, 5, 5][dice.position(14)],
            false => [3, 3, 1, 3, 5, 3, 2, 3, 4][dice.position(9)],
        };
        let mut plan = Self::quiet(dice, hosts, sorts[0]);
        let mut extra_dice = Dice::new(dice.clone().below(u64::MAX) ^ EXTRA_DICE);
        plan.machines = (hosts + 2).clamp(if has_placement { 0 } else { 5 }, MAX_MACHINES);
        if has_placement || hosts > 5 || dice.chance(300) {
            plan.voters = [1, 2, 3, 3, 3, 3, 3, 5, 5, 5][dice.position(10)];
        }
        let config = &mut plan.config;
        (config.upgrade, config.is_compared) = (upgrade, sorts.contains(&Sort::Service));
        config.forgets_keys = dice.chance(150);
        // Votes and changes of the members never wait for room. With many hosts, they alone would
        // fill half of the small log.
        if hosts > 5 {
            config.max_log_bytes = config.max_log_bytes.map(|it| 2 * it);
        }
        if dice.chance(200) {
            config.lower_limits(dice, plan.machines);
        }
        plan.sorts = sorts;
        if has_placement {
            plan.draw_placement(dice, hosts);
        }
        plan.draw_events(dice);
        plan.draw_weights(&mut Dice::new(
            extra_dice.clone().below(u64::MAX) ^ WEIGHT_DICE,
        ));
        plan.draw_extras(&mut extra_dice);
        plan
    }

    /// These dimensions have their own dice. So a further one changes only the runs that get it,
    /// and known seeds often stay valid.
    fn draw_extras(&mut self, dice: &mut Dice) {
        let config = &mut self.config;
        self.has_timeouts = dice.chance(400);
        config.has_old_release = dice.chance(250);
        if dice.chance(200) && self.permanent.is_empty() {
            let count = 2 + dice.below(2);
            self.permanent = (0..count).map(|_| self.any_lasting(dice)).collect();
        }
        self.config.has_background_clients = dice.chance(300);
        self.has_broken_path = dice.chance(300);
        self.has_returning_hosts = dice.chance(700);
        self.config.may_poll = dice.chance(500);
        self.has_late_hosts = dice.chance(400);
        self.has_fixed_rate_clients = dice.chance(200);
        self.has_finite_resources = dice.chance(200);
        if self.has_finite_resources {
            self.config.limits.window_bytes = 1 << 10;
        }
    }

    fn draw_weights(&mut self, dice: &mut Dice) {
        if self.is_placed() && dice.chance(500) {
            let config = &mut self.config;
            (config.has_weights, config.has_sizes) = (true, dice.chance(800));
            // With the usual period, a fault phase would end before the first move.
            config.limits.meter_ticks = [4, 7][dice.position(2)];
        }
    }

    /// Gives a quarter of the seeds the program of a database. This uses no dice, so the other runs
    /// do not depend on it.
    pub(super) const fn or_database(mut self, seed: u64) -> Self {
        self.config.is_database |= matches!(seed % 8, 5 | 7);
        self
    }

    fn any_lasting(&self, dice: &mut Dice) -> Fault {
        let can_last = |it: &Fault| it.can_last() && it.is_possible(&self.sorts, self.is_placed());
        let lasting = Vec::from_iter(Fault::all().filter(can_last));
        lasting[dice.position(lasting.len())]
    }

    fn draw_placement(&mut self, dice: &mut Dice, hosts: usize) {
        let config = &mut self.config;
        config.has_kinds = true;
        config.without_kinds = (hosts > 1 && dice.chance(150)).then(|| dice.position(hosts));
        // Only groups with at least three replicas can bear losses.
        let least = if hosts >= 3 && dice.chance(600) { 3 } else { 1 };
        self.replicas = Some((least, (3 + dice.position(5) / 2).min(hosts)));
        config.zones = [1, 2, 3, 3][dice.position(4)];
        // With the shortest time, the planner takes many running hosts for lost.
        config.repair_after = [1, 2, 4][dice.position(3)] * SECOND;
        config.max_moves = [1, 2, 16][dice.position(3)];
        config.snapshot_padding = config.snapshot_padding.min(12 << 10);
        self.trusts_status = true;
    }

    fn draw_events(&mut self, dice: &mut Dice) {
        let [faults, tasks] = [(); 2].map(|()| [500, 800, 1000, 1000][dice.position(4)]);
        let possible: Vec<Fault> = Fault::all()
            .filter(|it| it.is_possible(&self.sorts, self.is_placed()))
            .collect();
        self.faults = possible
            .iter()
            .copied()
            .filter(|_| dice.chance(faults))
            .collect();
        self.tasks = Task::ALL
            .iter()
            .map(|it| it.0)
            .filter(|_| dice.chance(tasks))
            .collect();
        let lasting = self.any_lasting(dice);
        self.permanent.extend(dice.chance(250).then_some(lasting));
    }

    pub(crate) const fn is_placed(&self) -> bool {
        self.replicas.is_some()
    }
}

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            config,
            machines,
            voters,
            sorts,
            replicas,
            ..
        } = self;
        let faults = Fault::all()
            .filter(|it| it.is_possible(sorts, self.is_placed()) && !self.faults.contains(it));
        let tasks = Task::ALL
            .iter()
            .map(|it| it.0)
            .filter(|it| !self.tasks.contains(it));
        write!(
            f,
            "{machines} machines, {} voters, {sorts:?}, replicas {replicas:?}, {config:?}",
            config.listed.min(*voters)
        )?;
        write!(
            f,
            ", without {:?} and {:?}",
            Vec::from_iter(faults),
            Vec::from_iter(tasks)
        )
    }
}
