//! `almadia-harness host`: tests the crate `almadia-host` with random runs.
//!
//! Owns the command-line arguments and the report. The runs and their checks are in
//! `almadia_harness::service`.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Write};
use std::num::NonZero;
use std::panic::{self, AssertUnwindSafe};
use std::process::ExitCode;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use almadia_harness::service::{
    MIXES, Pairs, SCENARIOS, Selection, Totals, check_collision, check_large_cluster, check_mix,
    check_world,
};
use almadia_host::host_engine::with_situations;
use clap::builder::PossibleValuesParser;

/// Tests almadia-host with random runs of simulated clusters.
///
/// Each seed produces one run, and draws its cluster, groups, faults and operations. During a run,
/// processes crash, disks and state machines fail, connections die, files are lost, and groups and
/// members come and go. A failed run prints its events.
#[derive(Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("callers").conflicts_with_all([
    "services", "no_services", "placement", "no_placement", "recovery", "restore", "upgrade",
    "permanent", "database", "large", "scenario", "collisions", "pairs",
]))]
pub(crate) struct Arguments {
    #[command(flatten)]
    seeds: super::Seeds,
    /// Stop after the first block of 64 seeds in which a run fails.
    #[arg(long)]
    quick: bool,
    /// Make only runs with typed services, which have upgrades, timers, keys and wrong clocks.
    #[arg(long)]
    services: bool,
    /// Make only runs without typed services.
    #[arg(long, conflicts_with = "services")]
    no_services: bool,
    /// Make only runs with placed groups, which move and split.
    #[arg(long)]
    placement: bool,
    /// Make only runs without placed groups.
    #[arg(long, conflicts_with = "placement")]
    no_placement: bool,
    /// Let each run lose a majority of its voters, and recover the cluster.
    #[arg(long)]
    recovery: bool,
    /// Make short runs that lose all their hosts, and restore a backup under faults while clients
    /// call.
    #[arg(long, conflicts_with_all = ["recovery", "permanent", "large", "scenario", "collisions"])]
    restore: bool,
    /// Let each run upgrade services in placed groups.
    #[arg(long, conflicts_with_all = ["no_services", "no_placement", "large"])]
    upgrade: bool,
    /// Let each run end with permanent faults on single hosts, around which the cluster has to
    /// work.
    #[arg(long, conflicts_with = "recovery")]
    permanent: bool,
    /// Let each run use fenced writes, local reads, splits without a copy, and streamed snapshots.
    #[arg(long, conflicts_with_all = ["large", "scenario", "collisions"])]
    database: bool,
    /// Let each run have 50 hosts and 10,000 groups, and lose a whole zone. It prints its costs.
    #[arg(long, requires = "placement", conflicts_with_all = ["no_placement", "recovery", "scenario"])]
    large: bool,
    /// Run this scenario with each seed, in place of a random run. `all` runs each scenario. An
    /// unknown name lists them.
    #[arg(
        long,
        value_name = "NAME",
        value_parser = PossibleValuesParser::new(SCENARIOS.iter().map(|it| it.name).chain(["all"])),
        hide_possible_values = true,
        conflicts_with_all = ["services", "no_services", "placement", "no_placement", "recovery", "upgrade", "permanent"]
    )]
    scenario: Option<String>,
    /// Make only the short runs in which one fault begins in the middle of one operation.
    #[arg(long, conflicts_with_all = ["services", "no_services", "placement", "no_placement", "recovery", "upgrade", "permanent", "scenario"])]
    collisions: bool,
    /// Make runs without faults, in which random callers compete for links, state machines and
    /// keys. Each caller must get its fair share.
    #[arg(long, group = "callers")]
    mixes: bool,
    /// Like `--mixes`, with this fixed mix of callers. An unknown name lists them.
    #[arg(
        long,
        value_name = "NAME",
        value_parser = PossibleValuesParser::new(MIXES.iter().map(|it| it.name)),
        hide_possible_values = true,
        group = "callers"
    )]
    mix: Option<String>,
    /// Print the table of the callers and the resources also for the mixes that pass.
    #[arg(long, requires = "callers")]
    tables: bool,
    /// List each pair of a fault and an operation with the number of runs in which they have
    /// overlapped.
    #[arg(long, conflicts_with_all = ["scenario", "large"])]
    pairs: bool,
    /// List the rare situations that the runs have reached, each with the number of these runs and
    /// their first seeds.
    #[arg(long)]
    situations: bool,
    /// Print the log messages of the hosts from this level on, between the faults and the
    /// operations of the run.
    #[arg(long, value_name = "LEVEL", num_args = 0..=1, default_missing_value = "info")]
    log: Option<tracing::Level>,
}

impl Arguments {
    fn selection(&self) -> Selection {
        let mut selection = Selection::default();
        if self.services || self.no_services {
            selection = selection.services(self.services);
        }
        if self.placement || self.no_placement {
            selection = selection.placement(self.placement);
        }
        if self.permanent {
            selection = selection.with_permanent_faults();
        }
        if self.database {
            selection = selection.with_database();
        }
        if self.upgrade {
            selection = selection.with_upgrade();
        }
        if self.restore {
            selection = selection.with_restore();
        }
        if self.recovery {
            selection = selection.with_recovery();
        }
        selection
    }

    const fn has_mixes(&self) -> bool {
        self.mixes || self.mix.is_some()
    }

    /// Returns the summary of a run, and its table if it has one to print.
    fn check(&self, seed: u64) -> (Summary, Option<String>) {
        if !self.has_mixes() {
            return (self.check_faults(seed), None);
        }
        let named = MIXES.iter().find(|it| self.mix.as_deref() == Some(it.name));
        let (totals, table) = named.map_or_else(|| check_mix(seed), |it| it.check(seed));
        ((totals, Pairs::default()), self.tables.then_some(table))
    }

    fn check_faults(&self, seed: u64) -> Summary {
        let mut totals = Totals::default();
        match &self.scenario {
            Some(name) => {
                let scenarios = SCENARIOS
                    .iter()
                    .filter(|it| name == "all" || name == it.name);
                scenarios.for_each(|it| totals.add(it.check(seed)));
            }
            None if self.large => totals = check_large_cluster(seed, 50, 10_000),
            None if self.collisions => return check_collision(seed),
            None => return check_world(seed, &self.selection()),
        }
        (totals, Pairs::default())
    }
}

type Summary = (Totals, Pairs);
/// The summary, the table and the situations of a run, or the reason for its failure.
type Outcome = Result<((Summary, Option<String>), BTreeSet<&'static str>), String>;

/// The time between two progress reports.
const REPORT: Duration = Duration::from_secs(10);
/// The number of seeds in a block. The command runs all seeds of a block, and then reports the
/// failed runs in the order of their seeds.
const BLOCK: usize = 64;

thread_local! {
    /// The message of the last panic on this thread.
    static REASON: RefCell<String> = const { RefCell::new(String::new()) };
}

pub(crate) fn run(arguments: &Arguments) -> ExitCode {
    if let Some(level) = arguments.log {
        let log = tracing_subscriber::fmt()
            .with_max_level(level)
            .with_writer(io::stderr);
        log.with_ansi(false)
            .with_target(false)
            .without_time()
            .init();
    }
    arguments.seeds.reporting(|out| simulate(arguments, out))
}

fn simulate(arguments: &Arguments, out: &mut dyn Write) -> io::Result<ExitCode> {
    panic::set_hook(Box::new(|info| {
        REASON.with_borrow_mut(|last| *last = info.to_string());
    }));
    // After a large block is freed, glibc keeps freed memory. Otherwise, page faults take a fifth
    // of the time.
    drop(std::hint::black_box(vec![0_u8; 30 << 20]));
    let (mut passed, mut failed) = (0_u64, 0_u64);
    let (mut totals, mut pairs) = Summary::default();
    let mut situations: BTreeMap<_, Vec<u64>> = BTreeMap::new();
    let mut reported = Instant::now();
    let mut seeds = arguments.seeds.all().peekable();
    while seeds.peek().is_some() && !(arguments.quick && failed > 0) {
        let block = Vec::from_iter(seeds.by_ref().take(BLOCK));
        for (seed, outcome) in run_all(&block, arguments) {
            match outcome {
                Ok(((run, table), reached)) => {
                    if let Some(table) = table {
                        writeln!(out, "seed {seed}: passed\n{table}")?;
                    }
                    reached
                        .into_iter()
                        .for_each(|it| situations.entry(it).or_default().push(seed));
                    totals.add(run.0);
                    pairs.add(&run.1);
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
            eprintln!(
                "{} of {} runs completed",
                passed + failed,
                arguments.seeds.count
            );
        }
    }
    drop(panic::take_hook());
    if arguments.scenario.is_none() && !arguments.large && !arguments.has_mixes() {
        match arguments.pairs {
            true => writeln!(out, "{pairs:#}")?,
            false => writeln!(out, "{pairs}")?,
        }
    }
    for (name, seeds) in situations.iter().filter(|_| arguments.situations) {
        writeln!(
            out,
            "{name}: {} runs, first {:?}",
            seeds.len(),
            &seeds[..seeds.len().min(5)]
        )?;
    }
    writeln!(out, "{totals}")?;
    writeln!(out, "{passed} passed, {failed} failed")?;
    Ok(match failed {
        0 => ExitCode::SUCCESS,
        _ => ExitCode::FAILURE,
    })
}

/// Makes one run for each seed, and uses all processors. Returns the results in the order of the
/// seeds.
fn run_all(seeds: &[u64], arguments: &Arguments) -> Vec<(u64, Outcome)> {
    let threads = match arguments.log {
        Some(_) => 1,
        None => thread::available_parallelism().map_or(1, NonZero::get),
    };
    let next = AtomicUsize::new(0);
    let mut outcomes = thread::scope(|scope| {
        let run = |_| {
            let own = std::iter::from_fn(|| seeds.get(next.fetch_add(1, Ordering::Relaxed)));
            scope.spawn(move || {
                own.map(|&seed| (seed, run_one(seed, arguments)))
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

fn run_one(seed: u64, arguments: &Arguments) -> Outcome {
    let run = panic::catch_unwind(AssertUnwindSafe(|| {
        with_situations(|| arguments.check(seed))
    }));
    run.map_err(|_| REASON.take())
}
