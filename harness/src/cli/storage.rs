//! `almadia-harness storage`: runs the storage suite on `MemStorage`, the store in memory.
//!
//! Owns the command-line arguments and the report. The command shows what the suite checks, and how
//! long this takes. To test your own store, call the suite from your own tests.

use std::process::ExitCode;

use almadia_harness::storage::{MemSubject, Suite};

/// Runs the tests for log stores on `MemStorage`.
#[derive(Debug, clap::Args)]
pub(crate) struct Arguments {
    /// The number of random sequences of calls without crashes. The command also runs the same
    /// number of sequences with crashes.
    #[arg(long, value_name = "N", default_value_t = Suite::new().sequences)]
    sequences: u64,
    /// The maximum number of steps in each sequence.
    #[arg(long, value_name = "N", default_value_t = Suite::new().steps)]
    steps: usize,
    /// The first seed.
    #[arg(long, value_name = "S", default_value_t = 0)]
    from: u64,
}

pub(crate) fn run(arguments: &Arguments) -> ExitCode {
    let suite = Suite {
        first_seed: arguments.from,
        sequences: arguments.sequences,
        steps: arguments.steps,
    };
    let result = suite.run_all(&MemSubject);
    super::reporting(|out| match result {
        Ok(report) => writeln!(out, "{report}").map(|()| ExitCode::SUCCESS),
        Err(failures) => writeln!(out, "{failures}").map(|()| ExitCode::FAILURE),
    })
}
