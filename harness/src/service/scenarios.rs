//! The runs with fixed steps. Each checks one property that holds only without other faults, or a
//! race that random faults seldom reach. `tests/host/situations.rs` relies on some of them for
//! situations that only one of many thousand random runs reaches.
//!
//! A scenario is a function that drives the world, with the help of `steps`. All checks of the
//! world apply to it. `table.rs` gives each scenario its name, and a test with this name.

mod balance;
mod checksums;
mod clocks;
mod compatibility;
mod copies;
mod damage;
mod databases;
mod disk_space;
mod distance;
mod flapping;
mod groups;
mod health;
mod idempotency_keys;
mod large_cluster;
mod leaders;
mod leases;
mod load;
mod members;
mod name_reuse;
mod network_paths;
mod new_groups;
mod partitions;
mod placement;
mod polling;
mod readiness;
mod recoveries;
mod restores;
mod returning_hosts;
mod services;
mod sleep;
mod snapshots;
mod splits;
mod starts;
mod steps;
mod storage;
mod transcripts;
mod transport;
mod unhealthy_hosts;
mod upgrades;
mod voters;
mod watches_and_effects;

use self::load::repairs;
use super::cluster::SMALL_LOG_BYTES;
use super::code::{Code, Sort, Upgrade};
use super::plan::Plan;
use super::units::SECOND;
use super::world::World;
use super::{Totals, run};
use crate::Dice;

/// A run of simulated hosts with fixed steps, which tests `almadia-host` itself.
#[derive(Clone, Copy, Debug)]
pub struct Scenario {
    /// The name for the option `--scenario`, and of its test.
    pub name: &'static str,
    setting: Setting,
    /// The seed selects one of these sorts for all groups.
    sorts: &'static [Sort],
    steps: fn(&mut World<'_>),
}

#[derive(Clone, Copy, Debug)]
enum Setting {
    /// This number of hosts with small logs and short delays. Everything has to heal afterwards.
    Hosts(usize),
    /// The scenario chooses its machines. Everything has to heal afterwards.
    Placement,
    /// Three hosts. A program may stay wrong, so nothing has to heal.
    Services(Upgrade),
    /// The old program of a service runs on three hosts, or on the machines that the scenario
    /// chooses.
    Upgrade,
    /// Three hosts with the default limits. The seed chooses the groups, the round trip and the
    /// place of the callers.
    Load,
}

const ALL: &[Sort] = &[Sort::Service, Sort::Memory, Sort::Disk];
const BOTH: &[Sort] = &[Sort::Memory, Sort::Disk];
const MEMORY: &[Sort] = &[Sort::Memory];
const IN_MEMORY: &[Sort] = &[Sort::Service, Sort::Memory];
const DISK: &[Sort] = &[Sort::Disk];
const SERVICE: &[Sort] = &[Sort::Service];

macro_rules! scenarios {
    ($($module:ident::$name:ident: $setting:ident$(($argument:expr))?, $sorts:ident;)*) => {
        /// All scenarios.
        pub const SCENARIOS: &[Scenario] = &[$(Scenario {
            name: stringify!($name),
            setting: Setting::$setting$(($argument))?,
            sorts: $sorts,
            steps: $module::$name,
        }),*];
    };
}

include!("scenarios/table.rs");

/// Returns a world without faults and tasks, whose hosts have not started yet.
fn quiet_world(
    seed: u64,
    hosts: usize,
    sort: Sort,
    change: impl FnOnce(&mut Plan),
) -> World<'static> {
    let mut dice = Dice::new(seed);
    let mut plan = Plan::quiet(&mut dice, hosts, sort);
    change(&mut plan);
    World::new(dice, plan, Code::Own)
}

impl Scenario {
    /// Returns one seed for each sort of state machine. This is not part of the API.
    #[doc(hidden)]
    #[must_use]
    pub const fn first_seeds(&self) -> std::ops::Range<u64> {
        0..self.sorts.len() as u64
    }

    /// Runs the scenario. The seed chooses the sort of the state machines, the settings and the
    /// delays.
    ///
    /// # Panics
    ///
    /// Panics if a check fails. The message contains the events of the run, and the command that
    /// repeats it.
    #[must_use]
    pub fn check(&self, seed: u64) -> Totals {
        let sort = self.sorts[seed as usize % self.sorts.len()];
        let world = match self.setting {
            Setting::Hosts(hosts) => {
                let mut world = quiet_world(seed, hosts, sort, |_| {});
                let cluster = &mut world.cluster;
                cluster.config.max_log_bytes = Some(SMALL_LOG_BYTES);
                cluster.config.job_time = cluster.config.job_time.min(SECOND / 200);
                cluster.network.latency = cluster.network.latency.min(SECOND / 500);
                world
            }
            Setting::Placement => quiet_world(seed, 3, sort, |plan| plan.config.has_weights = true),
            Setting::Load => quiet_world(seed, 3, sort, |plan| plan.load_variant = seed),
            Setting::Upgrade => quiet_world(seed, 3, sort, |plan| {
                plan.config.upgrade = Upgrade::Declared
            }),
            Setting::Services(upgrade) => {
                quiet_world(seed, 3, sort, |plan| plan.config.upgrade = upgrade)
            }
        };
        let how_to_repeat = format!(
            "run `almadia-harness host --scenario {} --seeds 1 --from {seed}`",
            self.name
        );
        let steps = |world: &mut World<'_>| {
            (self.steps)(world);
            if !matches!(self.setting, Setting::Services(_) | Setting::Upgrade) {
                world.heal();
            }
        };
        run(world, (seed, &how_to_repeat), steps).0
    }
}

/// Creates placed groups on hosts in three zones, loses one zone, and waits for the repair. Prints
/// the costs of each stage.
///
/// # Panics
///
/// Panics if a check fails, or unless there are 6 to 200 hosts.
#[must_use]
pub fn check_large_cluster(seed: u64, hosts: usize, groups: usize) -> Totals {
    assert!((6..=200).contains(&hosts), "use 6 to 200 hosts");
    let (world, how_to_repeat) = (
        quiet_world(seed, 3, Sort::Memory, |_| {}),
        format!("pass the seed {seed}"),
    );
    run(world, (seed, &how_to_repeat), |world| {
        large_cluster::run_large(world, hosts, groups)
    })
    .0
}

/// Starts a cluster, and makes the disk of its leader hang. Returns the number of ticks until
/// another host becomes the leader, or `None` if this does not happen within 1000 ticks. Here, an
/// election timeout has 10 ticks.
#[must_use]
pub fn ticks_until_leadership_moves(seed: u64) -> Option<usize> {
    leaders::time_until_leadership_moves(&mut quiet_world(seed, 3, Sort::Memory, |_| {}))
}

/// Makes the disks of all hosts full, and crashes the leader. Returns whether the cluster still
/// answers reads after that.
#[must_use]
pub fn reads_with_full_disks(seed: u64) -> bool {
    disk_space::reads_with_full_disks(&mut quiet_world(seed, 3, Sort::Memory, |_| {}))
}

/// Replaces a member of a cluster, and then crashes all members of the new membership. Returns
/// whether they still know this membership after their restart.
#[must_use]
pub fn remembers_change_of_members(seed: u64) -> bool {
    members::remembers_change(&mut quiet_world(seed, 3, Sort::Memory, |_| {}))
}
