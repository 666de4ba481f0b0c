//! `almadia-harness sim`: makes random runs of simulated clusters.
//!
//! Owns the command-line arguments and the report. The library makes and checks the runs. It also
//! searches for shorter runs with the same violation.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, BufWriter, Write};
use std::panic;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Instant;

use almadia_harness::{Profile, Scenario, Simulated, Stats, Violation, record};

use super::NOTHING_DONE;

/// Makes one random run of a simulated cluster for each seed, and checks the properties of Raft
/// after every step.
///
/// The seed determines the whole run: the cluster, its settings, the requests of clients, and the
/// faults.
///
/// If a run violates a property of Raft, the command searches for a shorter run with the same
/// violation. It writes that run to two files in the current directory. The `.txt` file lists the
/// actions. The `.trace` file is the input of `almadia-harness timeline`.
#[derive(Debug, clap::Args)]
pub(crate) struct Arguments {
    /// The number of runs.
    #[arg(long, value_name = "N", required_unless_present = "list")]
    seeds: Option<u64>,
    /// The first seed.
    #[arg(long, value_name = "S", default_value_t = 0)]
    from: u64,
    /// The number of steps in each phase with faults. The cluster must recover after each phase. By
    /// default, the profile determines the number.
    #[arg(long, value_name = "K")]
    steps: Option<u64>,
    /// The profile of all runs, which determines the cluster, the faults and the requests. By
    /// default, each seed selects its own profile. `--list` prints the names of the profiles.
    #[arg(long, value_name = "NAME")]
    profile: Option<String>,
    /// Print the names of the profiles and exit.
    #[arg(long)]
    list: bool,
    /// Stop after the first failed run, and do not search for a shorter run.
    #[arg(long)]
    quick: bool,
    /// Count the failed runs for each error message, and do not search for shorter runs.
    #[arg(long, conflicts_with = "quick")]
    tally: bool,
}

pub(crate) fn run(arguments: &Arguments) -> ExitCode {
    super::reporting(|out| {
        if arguments.list {
            return list(out);
        }
        match profiles(arguments) {
            Ok(profile_of) => simulate(arguments, profile_of, out),
            Err(problem) => {
                eprintln!("error: {problem}");
                Ok(ExitCode::from(NOTHING_DONE))
            }
        }
    })
}

pub(super) fn known() -> impl Iterator<Item = Profile> {
    let all = Profile::named().into_iter().chain(Profile::planted());
    let all = all
        .chain(Profile::unrepaired())
        .chain(Profile::with_witness())
        .chain(Profile::replaying())
        .chain(Profile::steered())
        .chain(Profile::hurried())
        .chain(Profile::directed());
    #[cfg(feature = "raft-rs")]
    let all = all.chain(Profile::mixed()).chain(Profile::calibration());
    all
}

/// The name of a random profile, and the function that creates the profile from a seed.
type Drawn = (&'static str, fn(u64) -> Profile);

fn drawn() -> impl Iterator<Item = Drawn> {
    let all: [Drawn; 1] = [("anything", Profile::anything)];
    let all = all.into_iter();
    #[cfg(feature = "raft-rs")]
    let all = {
        let mixed: [Drawn; 1] = [("mixed-anything", Profile::mixed_anything)];
        all.chain(mixed)
    };
    all
}

fn list(out: &mut dyn Write) -> io::Result<ExitCode> {
    for (name, _) in drawn() {
        writeln!(out, "{name}")?;
    }
    for profile in known() {
        writeln!(out, "{}", profile.name)?;
    }
    Ok(ExitCode::SUCCESS)
}

/// Returns a function that selects the profile of each seed, or the reason why the arguments are
/// invalid.
fn profiles(arguments: &Arguments) -> Result<impl Fn(u64) -> Profile, String> {
    let (seeds, from) = (arguments.seeds.unwrap_or(0), arguments.from);
    if from.checked_add(seeds.saturating_sub(1)).is_none() {
        return Err(format!(
            "the last seed would be too large; reduce `--seeds` ({seeds}) or `--from` ({from})"
        ));
    }
    let name = arguments.profile.as_deref();
    let chosen = known().find(|profile| Some(profile.name) == name);
    let drawn = drawn().find(|(drawn, _)| Some(*drawn) == name);
    if let Some(name) = name.filter(|_| chosen.is_none() && drawn.is_none()) {
        return Err(format!(
            "there is no profile {name}; --list prints all profiles"
        ));
    }
    let steps = arguments.steps;
    Ok(move |seed| {
        let profile = match (chosen, drawn) {
            (Some(chosen), _) => chosen,
            (None, Some((_, drawn))) => drawn(seed),
            (None, None) => Profile::of_seed(seed),
        };
        Profile {
            steps: steps.unwrap_or(profile.steps),
            ..profile
        }
    })
}

fn simulate(
    arguments: &Arguments,
    profile_of: impl Fn(u64) -> Profile,
    out: &mut dyn Write,
) -> io::Result<ExitCode> {
    let started = Instant::now();
    let mut total = Stats::default();
    let (mut passed, mut failed) = (0_u64, 0_u64);
    let mut tally = Tally::default();
    for run in 0..arguments.seeds.unwrap_or(0) {
        let seed = arguments.from + run;
        let profile = profile_of(seed);
        let (scenario, result) = record::<Simulated>(seed, &profile);
        let violation = match result {
            Ok(stats) => {
                total += stats;
                passed += 1;
                continue;
            }
            Err(violation) => violation,
        };
        failed += 1;
        if arguments.tally {
            tally.count(seed, &violation);
            continue;
        }
        writeln!(out, "{}: {violation}", profile.name)?;
        writeln!(
            out,
            "  again: {}",
            command(seed, profile.name, arguments.steps)
        )?;
        if arguments.quick {
            writeln!(out, "{passed} passed, 1 failed")?;
            return Ok(ExitCode::FAILURE);
        }
        quietly(|| report(&profile, &scenario, &violation, out))?;
    }
    tally.write(out)?;
    let seconds = started.elapsed().as_secs_f64();
    writeln!(out, "{total}")?;
    // The number of steps is small enough to be exact.
    #[allow(clippy::cast_precision_loss, reason = "steps are counted in millions")]
    let rate = total.steps as f64 / 1e6 / seconds * 60.0;
    writeln!(out, "{rate:.1} million steps a minute, all checks on")?;
    writeln!(out, "{passed} passed, {failed} failed")?;
    Ok(if failed == 0 {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    })
}

/// The number of failed runs for each error message, and the first seed with this message. Messages
/// that differ only in their digits count as the same message.
#[derive(Default)]
struct Tally(BTreeMap<String, (u64, u64)>);

impl Tally {
    fn count(&mut self, seed: u64, violation: &Violation) {
        const SAID: usize = 120;
        let said = violation.kind.to_string();
        let said = said.lines().next().unwrap_or_default();
        let said = said.chars().filter(|it| !it.is_ascii_digit());
        let (count, _) = self.0.entry(said.take(SAID).collect()).or_insert((0, seed));
        *count += 1;
    }

    fn write(&self, out: &mut dyn Write) -> io::Result<()> {
        let mut kinds: Vec<_> = self.0.iter().collect();
        kinds.sort_by_key(|(_, (count, _))| u64::MAX - count);
        for (said, (count, first)) in kinds {
            writeln!(out, "{count:6}, first seed {first}: {said}")?;
        }
        Ok(())
    }
}

/// Returns the shell command that repeats the run of one seed.
fn command(seed: u64, profile: &str, steps: Option<u64>) -> String {
    let steps = steps.map(|steps| format!(" --steps {steps}"));
    let steps = steps.unwrap_or_default();
    format!("almadia-harness sim --seeds 1 --from {seed} --profile {profile}{steps}")
}

/// Calls `run` without printing messages about panics. The search for a shorter run repeats the
/// failed run up to thousands of times, and each of these runs can panic.
fn quietly<T>(run: impl FnOnce() -> T) -> T {
    let told = panic::take_hook();
    panic::set_hook(Box::new(|_| {}));
    let result = run();
    panic::set_hook(told);
    result
}

/// Searches for a shorter run with the same kind of violation as the failed run. Reports the
/// shortest run that was found, and writes it to files.
fn report(
    profile: &Profile,
    scenario: &Scenario,
    violation: &Violation,
    out: &mut dyn Write,
) -> io::Result<()> {
    let Some((short, still)) = scenario.shrink::<Simulated>() else {
        return writeln!(
            out,
            "  the run did not fail again when it was repeated: {violation}"
        );
    };
    writeln!(
        out,
        "  shortened from {} nodes and {} actions to {} nodes and {} actions: {}",
        scenario.machines.len(),
        scenario.actions.len(),
        short.machines.len(),
        short.actions.len(),
        still.kind
    )?;
    let name = format!("almadia-sim-{}-{}", profile.name, scenario.seed);
    match write_scenario(&short, &name, profile.name) {
        Ok(()) => {
            writeln!(
                out,
                "  {name}.txt lists the actions; to see the run in a browser, use"
            )?;
            writeln!(
                out,
                "  almadia-harness timeline {name}.trace -o {name}.html"
            )
        }
        Err(error) => writeln!(
            out,
            "  the run cannot be written to the current directory: {error}"
        ),
    }
}

/// Writes the actions of the scenario to a `.txt` file, and the trace of its run to a `.trace`
/// file.
fn write_scenario(scenario: &Scenario, name: &str, profile: &str) -> io::Result<()> {
    let path = |ending| PathBuf::from(format!("{name}.{ending}"));
    fs::write(path("txt"), format!("{scenario:#?}\n"))?;
    let (trace, _) = scenario.trace::<Simulated>(profile);
    let trace = trace.ok_or_else(|| io::Error::other("the run has no trace"))?;
    trace.write(BufWriter::new(File::create(path("trace"))?))
}
