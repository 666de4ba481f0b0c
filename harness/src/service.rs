//! Simulated runs of whole services that use `almadia-host`.
//!
//! Each run has up to nine hosts with several groups. They run the shipped engine and the shipped
//! handles of `almadia-host`, on simulated disks, clocks and connections. Processes crash at any
//! disk operation, connections stall and die, and members change. Disks hang, become full or
//! damaged, and directories are deleted. No result depends on the real time or on threads, so a
//! seed always produces the same run.
//!
//! Each run checks that reads and writes are linearizable, that each write is applied once, and
//! that everything heals when the faults end. [`check_world`] tests `almadia-host` itself in this
//! way.
//!
//! Use [`simulate_service`] and [`simulate_upgrade`] to test a `Service`, and [`simulate_placed`]
//! and [`simulate_placed_upgrade`] if it is placed. Use [`simulate_engine`] to test a placed
//! `DiskStateMachine`, and [`simulate`] to test a `StateMachine`:
//!
//! ```
//! use std::io::{self, Read};
//!
//! use almadia_harness::service::simulate;
//! use almadia_host::{Command, StateMachine};
//!
//! #[derive(Default)]
//! struct Counter(u64);
//!
//! impl StateMachine for Counter {
//!     type Output = u64;
//!
//!     fn apply(&mut self, command: &Command<'_>) -> u64 {
//!         self.0 += command.data.iter().map(|&byte| u64::from(byte)).sum::<u64>();
//!         self.0
//!     }
//!
//!     fn snapshot(&self) -> io::Result<Box<dyn Read + Send>> {
//!         Ok(Box::new(io::Cursor::new(self.0.to_le_bytes())))
//!     }
//!
//!     fn restore(&mut self, from: &mut dyn Read) -> io::Result<()> {
//!         let mut bytes = [0; 8];
//!         from.read_exact(&mut bytes)?;
//!         self.0 = u64::from_le_bytes(bytes);
//!         Ok(())
//!     }
//! }
//!
//! simulate(0..5, Counter::default, |dice| vec![dice.below(10) as u8]);
//! ```

// The parts of the simulator. Each begins with an overview.
//
// * `plan` draws the properties of a run from its seed.
// * `cluster` runs the hosts, with the state machines of `code`. `faults` breaks it.
// * `operator` and `clients` use the cluster through its public calls, and see nothing else.
// * `checks` reads everything, and changes nothing. `history` is the order of the commands on which
//   it relies.
// * `world` holds these parts together, and makes the random runs. `scenarios` contains the runs
//   with fixed steps.
// * `mixes` runs callers on the cluster without a world, and checks their shares.
// * `totals` and `pairs` count what has happened. `bootstrap` tests only how hosts form a cluster.
mod background_clients;
mod bootstrap;
mod checks;
mod client_memory;
mod clients;
mod cluster;
mod code;
mod faults;
mod history;
mod mixes;
mod operator;
mod pairs;
mod plan;
mod record;
mod scenarios;
mod subscribers;
mod task;
mod totals;
mod transactions;
mod units;
mod world;

use std::fmt::Debug;
use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use almadia_host::{DiskStateMachine, OnDisk, Placeable, Service, StateMachine};

use self::code::{
    AnyEngine, Code, Duties, EngineDisks, Placeably, PlacedProgram, Sort, Subject, Upgrade,
};
pub use self::code::{Engine, Location};
pub use self::mixes::{MIXES, NamedMix, check_mix};
use self::pairs::Aim;
pub use self::pairs::Pairs;
use self::plan::Plan;
pub use self::plan::Selection;
pub use self::scenarios::{
    SCENARIOS, Scenario, check_large_cluster, reads_with_full_disks, remembers_change_of_members,
    ticks_until_leadership_moves,
};
pub use self::totals::Totals;
use self::world::World;
use crate::Dice;

/// Tests a state machine on simulated hosts, with one random run for each seed.
///
/// `new` creates an empty state machine, and `command` creates a random command. More seeds find
/// rarer faults. 100 seeds take a few seconds.
///
/// The runs compare the results of commands and the snapshots. So they cannot find a field that
/// `snapshot` omits if only reads use this field.
///
/// # Panics
///
/// Panics if two hosts have different states or results. The message describes the error in the
/// state machine, and contains the seed and the events of the run. To repeat a run, pass only this
/// seed.
pub fn simulate<M: StateMachine>(
    seeds: Range<u64>,
    new: impl Fn() -> M,
    command: impl Fn(&mut Dice) -> Vec<u8>,
) -> Totals {
    run_machine(seeds, Sort::Memory, &|_| Box::new(new()), &command)
}

/// Tests a state machine that keeps its state on a disk, with one random run for each seed.
///
/// `open` receives the number of a disk, and opens the state machine on this disk. For example, use
/// one directory for each number. Each disk must be empty at first. When a simulated host crashes,
/// its state machine is dropped, and opened again with the same number. No written data is lost, so
/// these runs do not test a power failure. [`simulate_engine`] does that, and also splits and moves
/// groups.
///
/// The runs compare `data_to_verify` if the state machine has such data, and otherwise the
/// snapshots.
///
/// # Panics
///
/// Panics if two hosts have different states or results, or if a method breaks its duty. The
/// message names that duty.
pub fn simulate_on_disk<M: DiskStateMachine>(
    seeds: Range<u64>,
    open: impl Fn(u64) -> M,
    command: impl Fn(&mut Dice) -> Vec<u8>,
) -> Totals {
    run_machine(
        seeds,
        Sort::Disk,
        &|disk| Box::new(OnDisk(open(disk))),
        &command,
    )
}

/// Tests a storage engine under placed groups, with one random run for each seed.
///
/// Each seed first tests the duties of the single methods, for example with snapshot readers that
/// fail. It then runs a cluster whose groups split, move, and are restored and deleted, with the
/// faults of [`simulate`]. With [`Engine::lose_unflushed`], restarts also lose data.
///
/// Snapshots may be copies of files that differ between equal replicas. The runs then need
/// `data_to_verify`.
///
/// # Panics
///
/// Panics if a method breaks its duty. The message names that duty and the seed.
pub fn simulate_engine(seeds: Range<u64>, engine: impl Engine) -> Totals {
    run_engine(seeds, &(Arc::new(engine) as _))
}

fn run_engine(seeds: Range<u64>, engine: &Arc<dyn AnyEngine + Send + Sync>) -> Totals {
    let mut totals = Totals::default();
    for seed in seeds {
        println!("seed {seed}");
        Duties::check(
            seed,
            &|at| engine.open(at),
            &|dice| engine.command(dice),
            Some(&**engine),
        );
        let disks = EngineDisks::new(Arc::clone(engine), seed);
        totals.add(run_for_user(
            seed,
            Sort::Disk,
            Upgrade::None,
            Code::Engine(&disks),
        ));
        disks.remove_all().expect("`remove` must succeed");
    }
    totals
}

/// Tests a [`Service`] on simulated hosts, with one random run for each seed.
///
/// `new` creates the first state. `command` creates a random command, and receives the current
/// state of the host that will send it.
///
/// The runs have the faults of [`simulate`]. In addition, clients repeat calls with their keys, one
/// clock goes wrong, and all clocks jump ahead by up to ten minutes, so that timers fire. The runs
/// compare the replies and the states with `PartialEq`.
///
/// ```
/// use almadia_harness::service::simulate_service;
/// use almadia_host::{Context, Service};
///
/// #[derive(Clone, Default, PartialEq, serde::Serialize, serde::Deserialize)]
/// struct Counter(u64);
///
/// impl Service for Counter {
///     type Command = u64;
///     type Reply = u64;
///
///     fn apply(&mut self, amount: u64, _: &Context) -> u64 {
///         self.0 += amount;
///         self.0
///     }
/// }
///
/// simulate_service(0..3, Counter::default, |_, dice| dice.below(10));
/// ```
///
/// # Panics
///
/// Panics if two hosts have different states or replies, if a timer stays due, or if clones of the
/// state share memory. The message contains the seed, the last commands and the events of the run.
/// To repeat a run, pass only this seed.
pub fn simulate_service<S: Service<Command: Debug>>(
    seeds: Range<u64>,
    new: impl Fn() -> S,
    command: impl Fn(&S, &mut Dice) -> S::Command,
) -> Totals {
    let program = (new, command);
    run_service(seeds, Upgrade::None, Code::Service([&program, &program]))
}

/// Tests the rolling upgrade of a [`Service`], with one random run for each seed.
///
/// `old` and `new` each have the two functions of [`simulate_service`]. A run begins with the old
/// program. Hosts then change between the two programs under load and faults, until all have the
/// new one.
///
/// # Panics
///
/// Panics in the same cases as [`simulate_service`]. If the new program has a higher
/// [`VERSION`](Service::VERSION), also panics if a host pauses.
pub fn simulate_upgrade<Old: Service<Command: Debug>, New: Service<Command: Debug>>(
    seeds: Range<u64>,
    (old, old_command): (impl Fn() -> Old, impl Fn(&Old, &mut Dice) -> Old::Command),
    (new, new_command): (impl Fn() -> New, impl Fn(&New, &mut Dice) -> New::Command),
) -> Totals {
    let (old, new) = ((old, old_command), (new, new_command));
    let programs = Code::Service([&old, &new]);
    run_service(seeds, upgrade_of(Old::VERSION, New::VERSION), programs)
}

/// Tests a [`Service`] in placed groups, with one random run for each seed.
///
/// `new` and `command` are the functions of [`simulate_service`]. `question` creates a random
/// question. Both receive a recent state of the group. In addition to the faults of
/// [`simulate_service`], groups are created, moved, split, restored and deleted. A split applies
/// two random commands.
///
/// ```
/// use almadia_harness::service::simulate_placed;
/// use almadia_host::{Context, Placeable, Service};
///
/// #[derive(Clone, Default, PartialEq, serde::Serialize, serde::Deserialize)]
/// struct Counter(u64);
///
/// impl Service for Counter {
///     type Command = u64;
///     type Reply = ();
///
///     fn apply(&mut self, amount: u64, _: &Context) {
///         self.0 += amount;
///     }
/// }
///
/// impl Placeable for Counter {
///     type Question = u64;
///     type Answer = bool;
///
///     fn answer(&self, limit: u64) -> bool {
///         self.0 > limit
///     }
/// }
///
/// simulate_placed(0..1, Counter::default, |_, dice| dice.below(10), |_, dice| dice.below(100));
/// ```
///
/// # Panics
///
/// Panics in the same cases as [`simulate_service`], and if a query fails.
pub fn simulate_placed<S: Service<Command: Debug> + Placeable>(
    seeds: Range<u64>,
    new: impl Fn() -> S + Send + Sync + 'static,
    command: impl Fn(&S, &mut Dice) -> S::Command + Send + Sync + 'static,
    question: impl Fn(&S, &mut Dice) -> S::Question + Send + Sync + 'static,
) -> Totals {
    let program: Arc<dyn PlacedProgram> = Arc::new(Placeably((new, command), question, true));
    run_service(
        seeds,
        Upgrade::None,
        Code::Placed(&[Arc::clone(&program), program]),
    )
}

/// Tests the rolling upgrade of a [`Service`] in placed groups, with one random run for each seed.
///
/// `old` and `new` each have the three functions of [`simulate_placed`]. Hosts change between the
/// two programs while groups move. In some runs, all hosts go back before they are upgraded for
/// good.
///
/// # Panics
///
/// Panics in the same cases as [`simulate_upgrade`] and [`simulate_placed`]. A program may refuse
/// the question of the other one.
pub fn simulate_placed_upgrade<Old, New>(
    seeds: Range<u64>,
    old: (
        impl Fn() -> Old + Send + Sync + 'static,
        impl Fn(&Old, &mut Dice) -> Old::Command + Send + Sync + 'static,
        impl Fn(&Old, &mut Dice) -> Old::Question + Send + Sync + 'static,
    ),
    new: (
        impl Fn() -> New + Send + Sync + 'static,
        impl Fn(&New, &mut Dice) -> New::Command + Send + Sync + 'static,
        impl Fn(&New, &mut Dice) -> New::Question + Send + Sync + 'static,
    ),
) -> Totals
where
    Old: Service<Command: Debug> + Placeable,
    New: Service<Command: Debug> + Placeable,
{
    let programs: [Arc<dyn PlacedProgram>; 2] = [
        Arc::new(Placeably((old.0, old.1), old.2, false)),
        Arc::new(Placeably((new.0, new.1), new.2, true)),
    ];
    run_service(
        seeds,
        upgrade_of(Old::VERSION, New::VERSION),
        Code::Placed(&programs),
    )
}

fn upgrade_of(old: u32, new: u32) -> Upgrade {
    assert!(old <= new, "pass the old program first");
    match old < new {
        true => Upgrade::Declared,
        false => Upgrade::Undeclared,
    }
}

type Open<'a> = &'a dyn Fn(u64) -> Box<dyn Subject>;

/// Calls `open` with a different number for each new disk. This function is not generic, so the
/// world is compiled with the settings of this crate.
fn run_machine(
    seeds: Range<u64>,
    sort: Sort,
    open: Open<'_>,
    command: &dyn Fn(&mut Dice) -> Vec<u8>,
) -> Totals {
    let mut totals = Totals::default();
    for seed in seeds {
        println!("seed {seed}");
        let open = &|disk| open(seed << 32 | disk);
        if sort == Sort::Disk {
            Duties::check(seed, &|at| Ok(open(at.replica)), command, None);
        }
        totals.add(run_for_user(
            seed,
            sort,
            Upgrade::None,
            Code::Machine(open, command),
        ));
    }
    totals
}

fn run_service(seeds: Range<u64>, upgrade: Upgrade, code: Code<'_>) -> Totals {
    let mut totals = Totals::default();
    for seed in seeds {
        totals.add(run_for_user(seed, Sort::Service, upgrade, code));
    }
    totals
}

fn run_for_user(seed: u64, sort: Sort, upgrade: Upgrade, code: Code<'_>) -> Totals {
    let mut dice = Dice::new(seed);
    let plan = match code.engine() {
        Some(_) => Plan::for_engine(&mut dice),
        None => Plan::for_user(&mut dice, sort, upgrade, matches!(code, Code::Placed(_))),
    };
    let how_to_repeat = format!("pass the seeds {seed}..{}", seed + 1);
    run(
        World::new(dice, plan, code),
        (seed, &how_to_repeat),
        world::run,
    )
    .0
}

/// Makes a run. If it fails, adds its events and the way to repeat it to the message.
fn run(
    mut world: World<'_>,
    (seed, how_to_repeat): (u64, &str),
    steps: impl FnOnce(&mut World<'_>),
) -> (Totals, Pairs) {
    if let Err(panic) = catch_unwind(AssertUnwindSafe(|| steps(&mut world))) {
        let text = panic.downcast_ref::<String>().map(String::as_str);
        let message = text
            .or(panic.downcast_ref().copied())
            .unwrap_or("a check has failed");
        let events = world.cluster.events.join("\n");
        panic!(
            "{message}\n\nThe events of seed {seed}:\n{events}\n\nTo repeat this run, {how_to_repeat}"
        );
    }
    let mut totals = world.cluster.finish();
    totals.add(world.checks.totals);
    (totals, world.pairs)
}

/// Tests `almadia-host` itself with one random run of the simulated world. Returns its numbers, and
/// the faults and operations that have overlapped.
///
/// The seed draws the cluster, the groups, the faults and the tasks of the operator, within the
/// selection. It also gives one run of the decisions with which hosts form a cluster. With the
/// default selection, every fourth seed also runs a [collision](check_collision).
///
/// # Panics
///
/// Panics if a check fails. The message contains the events of the run, and the command that
/// repeats it.
#[must_use]
pub fn check_world(seed: u64, selection: &Selection) -> (Totals, Pairs) {
    let mut dice = Dice::new(seed);
    let plan = Plan::draw(&mut dice, selection).or_database(seed);
    bootstrap::check(seed);
    let how_to_repeat = format!("run `{}`", selection.command(seed));
    let (mut totals, mut pairs) = run(
        World::new(dice, plan, Code::Own),
        (seed, &how_to_repeat),
        world::run,
    );
    if seed % 4 == 3 && *selection == Selection::default() {
        let collision = check_collision(seed / 4);
        totals.add(collision.0);
        pairs.add(&collision.1);
    }
    (totals, pairs)
}

/// Like [`check_world`], for a short run in which one fault begins in the middle of one operation.
///
/// Consecutive seeds go through the pairs that seldom meet by chance, such as the loss of a
/// majority while a member is replaced.
///
/// # Panics
///
/// Panics if a check fails.
#[must_use]
pub fn check_collision(seed: u64) -> (Totals, Pairs) {
    let (mut dice, aim) = (Dice::new(seed), Aim::of(seed));
    let plan = Plan::aimed(&mut dice, aim).or_database(seed);
    let how_to_repeat = format!("run `almadia-harness host --collisions --seeds 1 --from {seed}`");
    run(
        World::new(dice, plan, Code::Own),
        (seed, &how_to_repeat),
        |it| world::collide(it, aim),
    )
}

/// Like [`check_world`], for the runs without services and without placed groups.
///
/// # Panics
///
/// Panics if a check fails.
#[must_use]
pub fn check_engine(seed: u64) -> Totals {
    check_world(seed, &Selection::default().services(false).placement(false)).0
}

/// Like [`check_world`], for the runs with services: versions, time, timers, keys, and the
/// comparison of replicas. Every tenth seed also runs a scenario for an event that is rare in
/// random runs.
///
/// # Panics
///
/// Panics if a check fails.
#[must_use]
pub fn check_services(seed: u64) -> Totals {
    const RARE: [&str; 5] = [
        "unknown_command_pauses_state_machine",
        "stuck_timer_is_reported",
        "a_replica_with_other_replies_stops",
        "keys_stay_within_their_memory",
        "late_clock_does_not_stop_the_time",
    ];
    let mut totals = check_world(seed, &Selection::default().services(true)).0;
    let name = (seed % 10 == 9).then(|| RARE[(seed / 10 % 5) as usize]);
    let scenarios = SCENARIOS.iter().filter(|it| Some(it.name) == name);
    scenarios.for_each(|it| totals.add(it.check(seed)));
    totals
}

/// Like [`check_world`], for the runs with placed groups. They are created, moved, split, restored,
/// adopted and deleted.
///
/// # Panics
///
/// Panics if a check fails.
#[must_use]
pub fn check_placement(seed: u64) -> Totals {
    check_world(seed, &Selection::default().placement(true)).0
}
