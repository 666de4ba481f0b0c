//! `almadia-harness host`: tests the crate `almadia-host` with random runs.
//!
//! Owns the command-line arguments and the report. The runs and their checks are in
//! `almadia_harness::service`.

use std::cell::RefCell;
use std::io::{self, Write};
use std::num::NonZero;
use std::ops::Range;
use std::panic::{self, AssertUnwindSafe};
use std::process::ExitCode;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use almadia_harness::service::{
    Totals, check_engine, check_large_cluster, check_placement, check_services,
};

/// Tests almadia-host with random runs of simulated clusters.
///
/// Each seed produces one run. During a run, processes crash, disks and state machines fail, connections die,
/// files are lost, and groups and members come and go. A failed run prints its events.
#[derive(Debug, clap::Args)]
pub(crate) struct Arguments {
    /// The number of runs.
    #[arg(long, value_name = "N")]
    seeds: u64,
    /// The first seed.
    #[arg(long, value_name = "S", default_value_t = 0)]
    from: u64,
    /// Stop after the first block of 64 seeds in which a run fails.
    #[arg(long)]
    quick: bool,
    /// Run typed services, with upgrades, timers, keys and wrong clocks.
    #[arg(long)]
    services: bool,
    /// Run placed groups on up to nine hosts in three zones, with moves, splits and learners.
    #[arg(long, conflicts_with = "services")]
    placement: bool,
    /// Let each run have 50 hosts and 10,000 groups, and lose a whole zone. It prints its costs.
    #[arg(long, requires = "placement")]
    large: bool,
}

/// The time between two progress reports.
const REPORT: Duration = Duration::from_secs(10);
/// The number of seeds in a block. The command runs all seeds of a block, and then reports the failed runs
/// in the order of their seeds.
const BLOCK: u64 = 64;

thread_local! {
    /// The message of the last panic on this thread.
    static REASON: RefCell<String> = const { RefCell::new(String::new()) };
}

pub(crate) fn run(arguments: &Arguments) -> ExitCode {
    super::reporting(|out| simulate(arguments, out))
}

fn simulate(arguments: &Arguments, out: &mut dyn Write) -> io::Result<ExitCode> {
    panic::set_hook(Box::new(|info| {
        REASON.with_borrow_mut(|last| *last = info.to_string());
    }));
    let (mut passed, mut failed) = (0_u64, 0_u64);
    let mut totals = Totals::default();
    let mut reported = Instant::now();
    let end = arguments.from.saturating_add(arguments.seeds);
    let mut next = arguments.from;
    let check = match arguments {
        Arguments { large: true, .. } => |seed| check_large_cluster(seed, 50, 10_000),
        Arguments {
            placement: true, ..
        } => check_placement,
        Arguments { services: true, .. } => check_services,
        _ => check_engine,
    };
    while next < end && !(arguments.quick && failed > 0) {
        let block = next..end.min(next.saturating_add(BLOCK));
        next = block.end;
        for (seed, outcome) in run_all(&block, check) {
            match outcome {
                Ok(run) => {
                    totals.add(run);
                    passed += 1;
                }
                Err(reason) => {
                    writeln!(out, "seed {seed}: {reason}")?;
                    failed += 1;
                }
            }
        }
        if reported.elapsed() > REPORT {
            reported = Instant::now();
            eprintln!("{} of {} runs completed", passed + failed, arguments.seeds);
        }
    }
    drop(panic::take_hook());
    writeln!(out, "{totals}")?;
    writeln!(out, "{passed} passed, {failed} failed")?;
    Ok(match failed {
        0 => ExitCode::SUCCESS,
        _ => ExitCode::FAILURE,
    })
}

/// Makes one run for each seed, and uses all processors. Returns the results in the order of the seeds.
fn run_all(seeds: &Range<u64>, check: fn(u64) -> Totals) -> Vec<(u64, Result<Totals, String>)> {
    let threads = thread::available_parallelism().map_or(1, NonZero::get);
    let next = AtomicU64::new(seeds.start);
    let mut outcomes = thread::scope(|scope| {
        let run = |_| {
            let own = std::iter::repeat_with(|| next.fetch_add(1, Ordering::Relaxed))
                .take_while(|it| seeds.contains(it));
            scope.spawn(move || {
                own.map(|seed| (seed, run_one(seed, check)))
                    .collect::<Vec<_>>()
            })
        };
        let running: Vec<_> = (0..threads).map(run).collect();
        let outcomes = running.into_iter().flat_map(|thread| thread.join());
        outcomes.flatten().collect::<Vec<_>>()
    });
    outcomes.sort_unstable_by_key(|&(seed, _)| seed);
    outcomes
}

fn run_one(seed: u64, check: fn(u64) -> Totals) -> Result<Totals, String> {
    let run = panic::catch_unwind(AssertUnwindSafe(|| check(seed)));
    run.map_err(|_| REASON.take())
}
