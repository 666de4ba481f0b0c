//! `almadia-harness spec`: prints traces for the specification.
//!
//! Owns the command-line arguments. The library makes the runs.

use std::process::ExitCode;

use almadia_harness::{Profile, spec_trace};

/// Prints random runs as actions of the specification. `cargo xtask spec` checks them.
#[derive(Debug, clap::Args)]
pub(crate) struct Arguments {
    /// The number of runs.
    #[arg(long, value_name = "N")]
    seeds: usize,
    /// The first seed.
    #[arg(long, value_name = "S", default_value_t = 0)]
    from: u64,
    /// Use this profile for all runs.
    #[arg(long, value_name = "NAME", value_parser = profile)]
    profile: Option<Profile>,
}

fn profile(name: &str) -> Result<Profile, &'static str> {
    super::sim::known()
        .find(|it| it.name == name)
        .ok_or("no fixed profile has this name; see `sim --list`")
}

pub(crate) fn run(arguments: &Arguments) -> ExitCode {
    super::reporting(|out| {
        for seed in (arguments.from..=u64::MAX).take(arguments.seeds) {
            out.write_all(spec_trace(seed, arguments.profile).as_bytes())?;
        }
        Ok(ExitCode::SUCCESS)
    })
}
