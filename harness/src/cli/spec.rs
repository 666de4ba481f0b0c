//! `almadia-harness spec`: prints traces for the specification.
//!
//! Owns the command-line arguments. The library makes the runs.

use std::process::ExitCode;

use almadia_harness::{Profile, spec_trace};

/// Prints random runs as actions of the specification. `cargo xtask spec` checks them.
#[derive(Debug, clap::Args)]
pub(crate) struct Arguments {
    #[command(flatten)]
    seeds: super::Seeds,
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
    arguments.seeds.reporting(|out| {
        for seed in arguments.seeds.all() {
            out.write_all(spec_trace(seed, arguments.profile).as_bytes())?;
        }
        Ok(ExitCode::SUCCESS)
    })
}
