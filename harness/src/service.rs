//! Simulated runs of whole services that use `almadia-host`.
//!
//! Each run has up to five hosts with several groups. They run the shipped engine and the shipped handles of `almadia-host`, on
//! simulated disks, clocks and connections. Processes crash at any disk operation, connections stall and die, and members change.
//! Disks hang, become full or damaged, and directories are deleted. No result depends on the real time or on threads, so a seed
//! always produces the same run.
//!
//! Each run checks that reads and writes are linearizable, that each write is applied once, and that everything heals when the
//! faults end.
//!
//! Use [`simulate_service`] and [`simulate_upgrade`] to test a `Service`, and [`simulate`] to test a `StateMachine`:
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

mod chain;
mod disk;
mod formation;
mod history;
mod ledger;
mod network;
mod observed;
mod totals;
mod typed;
mod world;

use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};

use almadia_host::{DiskStateMachine, OnDisk, StateMachine};

use self::chain::{Chain, Disks};
use self::ledger::{Declared, First, Ledger, Undeclared};
use self::observed::Subject;
pub use self::totals::Totals;
use self::typed::{Program, run_programs};
pub use self::typed::{simulate_service, simulate_upgrade};
use self::world::{Course, Service, World};
use crate::Dice;

/// Tests a state machine on simulated hosts, with one random run for each seed.
///
/// `new` creates an empty state machine, and `command` creates a random command. More seeds find rarer faults. 100
/// seeds take a few seconds.
///
/// The runs compare the results of commands and the snapshots. So they cannot find a field that `snapshot` omits if only reads
/// use this field.
///
/// # Panics
///
/// Panics if two hosts have different states or results. The message describes the error in the state machine, and
/// contains the seed and the events of the run. To repeat a run, pass only this seed.
pub fn simulate<M: StateMachine>(
    seeds: Range<u64>,
    new: impl Fn() -> M,
    command: impl Fn(&mut Dice) -> Vec<u8>,
) -> Totals {
    run_in_memory(seeds, &|_| Box::new(new()), &command)
}

/// Tests a state machine that keeps its state on a disk, with one random run for each seed.
///
/// `open` receives the number of a disk, and opens the state machine on this disk. For example, use one directory for each
/// number. Each disk must be empty at first. When a simulated host crashes, its state machine is dropped, and opened again
/// with the same number. No written data is lost, so these runs do not test a power failure.
///
/// # Panics
///
/// Panics if two hosts have different states or results, or if the state machine does not store its position in the log.
pub fn simulate_on_disk<M: DiskStateMachine>(
    seeds: Range<u64>,
    open: impl Fn(u64) -> M,
    command: impl Fn(&mut Dice) -> Vec<u8>,
) -> Totals {
    run_on_disk(seeds, &|disk| Box::new(OnDisk(open(disk))), &command)
}

type Open<'a> = &'a dyn Fn(u64) -> Box<dyn Subject>;
type NewCommand<'a> = &'a dyn Fn(&mut Dice) -> Vec<u8>;

// These two functions are not generic, so the world is compiled only once, with the settings of this crate.
fn run_in_memory(seeds: Range<u64>, open: Open<'_>, command: NewCommand<'_>) -> Totals {
    run_all::<false>(seeds, open, command)
}

fn run_on_disk(seeds: Range<u64>, open: Open<'_>, command: NewCommand<'_>) -> Totals {
    run_all::<true>(seeds, open, command)
}

/// Makes one random run for each seed. Calls `open` with a different number for each new disk.
fn run_all<const DISK: bool>(seeds: Range<u64>, open: Open<'_>, command: NewCommand<'_>) -> Totals {
    let mut totals = Totals::default();
    for seed in seeds {
        println!("seed {seed}");
        let service = Service {
            new: &|disk| open(seed << 32 | disk),
            command,
            ..CHAIN
        };
        let repetition = format!("pass the seeds {seed}..{}", seed + 1);
        totals.add(run::<DISK>(seed, service, &repetition, Course::Random));
    }
    totals
}

/// Makes a run. If it fails, adds its events and the way to repeat it to the message.
fn run<const DISK: bool>(
    seed: u64,
    service: Service<'_>,
    repetition: &str,
    course: Course,
) -> Totals {
    // Small clusters change their members in other ways. For example, a single member cannot leave before another member has a
    // vote.
    let members = [3, 3, 1, 3, 5, 3, 2, 3, 4][(seed % 9) as usize];
    let members = if matches!(course, Course::OfServices(_)) {
        3
    } else {
        members
    };
    let mut world = World::<DISK>::new(seed, members, service);
    if let Err(panic) = catch_unwind(AssertUnwindSafe(|| match course {
        Course::Promise(number) => world.check_promise(number),
        Course::OfServices(number) => world.check_promise_of_services(number),
        Course::Random => world.run(false),
        Course::Recovery => world.run(true),
        Course::Cramped => world.run_cramped(),
        Course::Placement => world.run_placement(),
        Course::OfPlacement(number) => world.check_promise_of_placement(number),
        Course::Large(hosts, groups) => world.run_large(hosts, groups),
    })) {
        let text = panic.downcast_ref::<String>().map(String::as_str);
        let message = text
            .or(panic.downcast_ref().copied())
            .unwrap_or("a check has failed");
        panic!(
            "{message}\n\nThe events of seed {seed}:\n{}\n\nTo repeat this run, {repetition}",
            world.events.join("\n")
        );
    }
    world.finish();
    world.totals
}

/// Tests `almadia-host` itself in two parts. The first one tests only the decisions with which hosts form a cluster. In
/// the second part, a cluster replicates a simple state machine. For every fifth seed, the second part has a fixed course, and checks
/// a promise that other faults would hide. For example, a large command on a slow link must not cause an election.
///
/// # Panics
///
/// Panics if a check fails. The message contains the events of the run, and the command that repeats it.
#[must_use]
pub fn check_engine(seed: u64) -> Totals {
    formation::check(seed);
    let repetition = &format!("run `almadia-harness host --seeds 1 --from {seed}`");
    let course = match seed % 5 {
        0 => Course::Recovery,
        2 => Course::Cramped,
        3 => Course::Promise((seed / 5) as usize),
        _ => Course::Random,
    };
    run_chain(seed, (seed % 4 == 1, false), repetition, course)
}

fn run_chain(
    seed: u64,
    (has_disk, is_compared): (bool, bool),
    repetition: &str,
    course: Course,
) -> Totals {
    let command = &|dice: &mut Dice| dice.below(u64::MAX).to_le_bytes().to_vec();
    let service = Service {
        command,
        is_compared,
        ..CHAIN
    };
    if has_disk {
        let disks = Disks::default();
        let new = &|disk| -> Box<dyn Subject> { Box::new(OnDisk(disks.open(disk))) };
        return run::<true>(seed, Service { new, ..service }, repetition, course);
    }
    run::<false>(seed, service, repetition, course)
}

/// Tests the services of `almadia-host` itself: versions, time, timers, keys, and the comparison of replicas.
///
/// The seed selects a service, its upgrade with or without a declared version, a state machine whose replicas are compared, or a fixed
/// course. Only fixed courses make a replica diverge. In all other runs, an alarm is a failure.
///
/// # Panics
///
/// Panics if a check fails. The message contains the events of the run, and the command that repeats it.
#[must_use]
pub fn check_services(seed: u64) -> Totals {
    let repetition = &format!("run `almadia-harness host --services --seeds 1 --from {seed}`");
    let first: &dyn Program = &(Ledger::<First>::default, Ledger::<First>::command);
    let declared: &dyn Program = &(Ledger::<Declared>::default, Ledger::<Declared>::command);
    let undeclared: &dyn Program = &(Ledger::<Undeclared>::default, Ledger::<Undeclared>::command);
    let number = (seed / 10) as usize;
    let (programs, course) = match seed % 10 {
        0..4 => ((None, declared), Course::Random),
        4 | 5 => ((Some(first), declared), Course::Random),
        6 | 7 => ((Some(first), undeclared), Course::Random),
        8 => {
            let course = [
                Course::Random,
                Course::OfServices(10),
                Course::Random,
                Course::OfServices(11),
            ][number / 2 % 4];
            return run_chain(
                seed,
                (number % 2 == 1, matches!(course, Course::Random)),
                repetition,
                course,
            );
        }
        _ if number % 20 == 19 => ((None, declared), Course::OfServices(12)),
        _ => (
            ((number % 10 == 6).then_some(first), declared),
            Course::OfServices(number % 10),
        ),
    };
    run_programs(seed, programs, repetition, course)
}

/// Tests the placement of `almadia-host` itself, with up to nine hosts in three zones.
///
/// Groups are created, moved, split, restored, adopted and deleted, while hosts fail, join and leave. Every tenth seed has a fixed course.
///
/// # Panics
///
/// Panics if a check fails. The message contains the events of the run, and the command that repeats it.
#[must_use]
pub fn check_placement(seed: u64) -> Totals {
    let repetition = &format!("run `almadia-harness host --placement --seeds 1 --from {seed}`");
    let course = match seed % 10 {
        3 => Course::OfPlacement((seed / 20) as usize),
        _ => Course::Placement,
    };
    run_chain(seed, (seed % 4 == 1, false), repetition, course)
}

/// Creates placed groups on hosts in three zones, loses one zone, and waits for the repair. Prints the costs of each stage.
///
/// # Panics
///
/// Panics if a check fails, or unless there are 6 to 200 hosts.
#[must_use]
pub fn check_large_cluster(seed: u64, hosts: usize, groups: usize) -> Totals {
    assert!((6..=200).contains(&hosts), "use 6 to 200 hosts");
    run_chain(
        seed,
        (false, false),
        &format!("pass the seed {seed}"),
        Course::Large(hosts, groups),
    )
}

/// A simple state machine with empty commands.
const CHAIN: Service<'static> = Service {
    new: &|_| Box::new(Chain::default()),
    command: &|_| Vec::new(),
    programs: None,
    is_compared: false,
};

/// Starts a cluster, and makes the disk of its leader hang. Returns the number of ticks until another host becomes the
/// leader, or `None` if this does not happen within 1000 ticks. Here, an election timeout has 10 ticks.
#[must_use]
pub fn ticks_until_leadership_moves(seed: u64) -> Option<usize> {
    World::<false>::new(seed, 3, CHAIN).time_until_leadership_moves()
}

/// Makes the disks of all hosts full, and crashes the leader. Returns whether the cluster still answers reads after that.
#[must_use]
pub fn reads_with_full_disks(seed: u64) -> bool {
    World::<false>::new(seed, 3, CHAIN).reads_with_full_disks()
}

/// Replaces a member of a cluster, and then crashes all members of the new membership. Returns whether they still know this
/// membership after their restart.
#[must_use]
pub fn remembers_change_of_members(seed: u64) -> bool {
    World::<false>::new(seed, 3, CHAIN).remembers_change()
}
