//! The command line of `cargo xtask`, which runs the checks and tools that need more than
//! `cargo test`.

mod bugs;
mod figure;
mod host_bugs;
mod hunt;
mod instructions;
mod lockstep;
mod multi_bugs;
mod mutants;
mod mutate;
mod package;
mod program;
mod spec;
mod step;
mod tests;
mod tree;
mod upgrade;

use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::builder::PossibleValuesParser;
use clap::{Args, Parser};

#[derive(Args)]
struct Only {
    /// Only those whose id or description contains this text.
    #[arg(long, value_name = "TEXT")]
    only: Option<String>,
}

impl Only {
    fn text(&self) -> &str {
        self.only.as_deref().unwrap_or_default()
    }
}

#[derive(Parser)]
#[command(bin_name = "cargo xtask")]
enum Task {
    /// Break the core's rules one at a time, and see whether a test notices.
    ///
    /// One copy of the workspace below target/mutants has all mutants, which are switched on at run
    /// time. A stopped one has run ten times as long as usual, or out of memory.
    /// target/mutants/fates.txt says which test has caught which mutant.
    Mutants {
        /// The number of mutants that run at once.
        #[arg(long, default_value = "2")]
        jobs: NonZeroUsize,
        #[command(flatten)]
        only: Only,
    },
    /// Put the bugs of other implementations into a copy of the core, and print which tool finds each.
    Bugs {
        #[command(flatten)]
        only: Only,
        /// Use only this tool. `spec` is the trace check, which needs Lean.
        #[arg(long, value_parser = PossibleValuesParser::new(hunt::TOOLS.into_iter().chain(["spec"])))]
        by: Option<String>,
    },
    /// Switch on each fault that is planted in almadia-host, and print the seed or test that finds it.
    ///
    /// Commas separate several texts of `--only`.
    HostBugs(Only),
    /// Put bugs into a copy of the core that the comparison with raft-rs almost allows, and print the
    /// case that finds each.
    Lockstep(Only),
    /// Measure how the cost of an entry grows, and draw docs/growth.svg. Needs an idle machine.
    Figure,
    /// Count the instructions of each workload with valgrind.
    ///
    /// Fails if a count is 3% above benches/peers/instructions.txt, unless that is from another compiler.
    Instructions {
        #[command(flatten)]
        only: Only,
        /// Make the counts the new baseline.
        #[arg(long)]
        record: bool,
    },
    /// Check the .crate files, and build their examples in projects outside the repository.
    Package,
    /// Check the proofs in spec/ with Lean, and replay runs of the simulator against the specification.
    Spec {
        /// The number of runs. With 0, only the proofs are checked.
        #[arg(long, default_value_t = 200)]
        seeds: u64,
        /// The first seed.
        #[arg(long, default_value_t = 0)]
        from: u64,
        /// Use this build of almadia-harness.
        #[arg(long, value_name = "PROGRAM")]
        harness: Option<PathBuf>,
    },
    /// Upgrade a cluster of 0.1.4 under load, one host at a time, and roll it back. Needs the Git
    /// history.
    Upgrade,
}

fn main() -> ExitCode {
    let root = &Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let result = match Task::parse() {
        Task::Mutants { jobs, only } => mutants::run(root, jobs.get(), only.text()),
        Task::Bugs { only, by } => hunt::run(root, only.text(), &by.unwrap_or_default()),
        Task::HostBugs(only) => host_bugs::run(root, only.text()),
        Task::Lockstep(only) => lockstep::run(root, only.text()),
        Task::Figure => figure::run(root),
        Task::Instructions { only, record } => instructions::run(root, only.text(), record),
        Task::Package => package::run(root),
        Task::Spec {
            seeds,
            from,
            harness,
        } => {
            let profile = None;
            spec::run(
                root,
                &spec::Sample {
                    profile,
                    seeds,
                    from,
                },
                harness,
            )
        }
        Task::Upgrade => upgrade::run(root),
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{error}");
            ExitCode::FAILURE
        }
    }
}
