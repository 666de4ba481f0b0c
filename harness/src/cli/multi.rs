//! `almadia-harness multi`: makes random runs of sets of groups.
//!
//! Owns the command-line arguments and the report. The library makes and checks the runs.

use std::io::{self, Write};
use std::process::ExitCode;

use almadia_harness::multi::{self, Counts};

/// Makes one random run for each seed of machines whose key ranges split and move, with faults.
///
/// A failed run prints its last events. The report ends with the situations that the runs have
/// reached.
#[derive(Debug, clap::Args)]
pub(crate) struct Arguments {
    #[command(flatten)]
    seeds: super::Seeds,
    /// Stop after the first failed run.
    #[arg(long)]
    quick: bool,
    /// Print all events of a failed run.
    #[arg(long)]
    events: bool,
}

pub(crate) fn run(arguments: &Arguments) -> ExitCode {
    arguments.seeds.reporting(|out| simulate(arguments, out))
}

fn simulate(arguments: &Arguments, out: &mut dyn Write) -> io::Result<ExitCode> {
    let (mut total, mut passed, mut failed) = (Counts::default(), 0_u64, 0_u64);
    for seed in arguments.seeds.all() {
        match multi::run(seed) {
            Ok(counts) => {
                total += counts;
                passed += 1;
                continue;
            }
            Err(violation) if arguments.events => write!(out, "multi: {violation:#}")?,
            Err(violation) => write!(out, "multi: {violation}")?,
        }
        failed += 1;
        let command = format!("almadia-harness multi --seeds 1 --from {seed} --events");
        writeln!(out, "  again: {command}")?;
        if arguments.quick {
            break;
        }
    }
    writeln!(out, "{total}{passed} passed, {failed} failed")?;
    Ok(match failed {
        0 => ExitCode::SUCCESS,
        _ => ExitCode::FAILURE,
    })
}
