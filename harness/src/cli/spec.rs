//! `almadia-harness spec`: prints traces for the specification.
//!
//! Owns the command-line arguments. The library makes the runs.

use std::process::ExitCode;

/// Prints random runs as actions of the specification. `cargo xtask spec` checks them.
#[derive(Debug, clap::Args)]
pub(crate) struct Arguments {
    /// The number of runs.
    #[arg(long, value_name = "N")]
    seeds: usize,
    /// The first seed.
    #[arg(long, value_name = "S", default_value_t = 0)]
    from: u64,
}

pub(crate) fn run(arguments: &Arguments) -> ExitCode {
    super::reporting(|out| {
        for seed in (arguments.from..=u64::MAX).take(arguments.seeds) {
            out.write_all(almadia_harness::spec_trace(seed).as_bytes())?;
        }
        Ok(ExitCode::SUCCESS)
    })
}
