//! The command line of `cargo xtask`, which runs the checks and tools that need more than
//! `cargo test`.
//!
//! * `mutants`, `bugs`, `host-bugs` and `lockstep` test the tests: they enable one defect at a
//!   time, and expect a failure.
//! * `spec` checks the proofs, and simulated runs against the specification.
//! * `figure` and `instructions` measure costs.
//! * `package` checks the published packages. `upgrade` checks the rolling upgrade from a release.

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
mod workspace;

use std::path::Path;
use std::process::ExitCode;

const USAGE: &str = "\
usage: cargo xtask mutants [--jobs N] [--only TEXT]
       cargo xtask bugs [--only TEXT] [--by TOOL]
       cargo xtask host-bugs [--only TEXT]
       cargo xtask lockstep [--only TEXT]
       cargo xtask figure
       cargo xtask instructions [--only TEXT] [--record]
       cargo xtask package
       cargo xtask spec [--seeds N] [--from S] [--harness PROGRAM]
       cargo xtask upgrade

spec
Checks the proofs in spec/ with Lean, and replays runs of the simulator against the specification.

  --seeds N          the number of runs (default 200); with 0, only the proofs are checked
  --from S           the first seed (default 0)
  --harness PROGRAM  use this build of almadia-harness

mutants

Breaks the core's rules one at a time, and looks whether a test notices. All mutants are compiled
into one copy of the workspace, below target/mutants, and switched on one by one at run time. The
last line is `N mutants, C caught, T stopped, S survived`; the survivors are listed before it. Those
that were stopped ran ten times as long as without the mutant, or out of memory. Which test caught
which mutant stands in target/mutants/fates.txt.

  --jobs N      so many at once (default 2)
  --only TEXT   only mutants whose description contains TEXT

bugs
Puts bugs that other implementations have had into a copy of the core, below target/bugs, and prints
which tool of the test-kit finds each, after how many seeds or states. The last line is
`F of N bugs found`.

  --only TEXT   only bugs whose id contains TEXT
  --by TOOL     only by runs, model or tests; or by spec, the trace check, which needs Lean

host-bugs
Switches on the faults that are planted in almadia-host, one at a time, in a build below
target/host-bugs. Prints the seed of `almadia-harness host`, or the test, that finds each. The last
line is `F of N faults found`.

  --only TEXT   only faults whose id contains TEXT; commas separate several texts

lockstep
Puts bugs into a copy of the core, below target/lockstep-bugs, that lie close to what the comparison
with raft-rs allows, and prints in which case it finds each. The last line is `F of N bugs found`.

  --only TEXT   only bugs whose id contains TEXT

figure
Measures how the cost of an entry grows, beside raft-rs, prints it, and draws docs/growth.svg. Takes
a minute, on a machine that does nothing else.

instructions
Counts under valgrind how many instructions each workload takes, and compares with the baseline in
benches/peers/instructions.txt. Fails if a count has grown by more than 3 %, unless the baseline is another
compiler's.

  --only TEXT   only workloads whose name contains TEXT
  --record      make what is counted the baseline

package
Makes the .crate file of every published package, and checks that it contains a license and a README
with an example. Then builds these examples in new projects outside the repository: one depends on
the .crate files, the other on a git URL.

upgrade
Builds almadia-host of 0.1.4 (commit 09dc7a3e) below target/upgrade. Upgrades a cluster of it one host
at a time under load, with placed groups, moves, backups and a rollback, and checks that each write is
applied once. Needs the Git history.
";

const COMMANDS: [&str; 9] = [
    "mutants",
    "bugs",
    "host-bugs",
    "lockstep",
    "figure",
    "instructions",
    "package",
    "spec",
    "upgrade",
];

fn main() -> ExitCode {
    let mut arguments = std::env::args().skip(1);
    let command = arguments.next().unwrap_or_default();
    if !COMMANDS.contains(&command.as_str()) {
        eprint!("{USAGE}");
        return ExitCode::FAILURE;
    }
    let (mut jobs, mut only, mut by) = (2, String::new(), String::new());
    let mut record = false;
    let (mut sample, mut harness) = (
        spec::Sample {
            profile: None,
            seeds: 200,
            from: 0,
        },
        None,
    );
    while let Some(argument) = arguments.next() {
        if argument == "--record" && command == "instructions" {
            record = true;
            continue;
        }
        let value = arguments.next();
        let number = value.as_ref().and_then(|it| it.parse::<u64>().ok());
        match (argument.as_str(), value, number) {
            ("--jobs", _, Some(number @ 1..)) => jobs = usize::try_from(number).unwrap_or(jobs),
            ("--only", Some(value), _) => only = value,
            ("--by", Some(value), _)
                if hunt::TOOLS.contains(&value.as_str()) || value == "spec" =>
            {
                by = value
            }
            ("--seeds", _, Some(number)) if command == "spec" => sample.seeds = number,
            ("--from", _, Some(number)) if command == "spec" => sample.from = number,
            ("--harness", Some(value), _) if command == "spec" => harness = Some(value.into()),
            (_, _, _) => {
                eprint!("{USAGE}");
                return ExitCode::FAILURE;
            }
        }
    }
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let result = match command.as_str() {
        "bugs" => hunt::run(&root, &only, &by),
        "host-bugs" => host_bugs::run(&root, &only),
        "lockstep" => lockstep::run(&root, &only),
        "figure" => figure::run(&root),
        "package" => package::run(&root),
        "upgrade" => upgrade::run(&root),
        "spec" => spec::run(&root, &sample, harness),
        "instructions" => instructions::run(&root, &only, record),
        _ => mutants::run(&root, jobs, &only),
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{error}");
            ExitCode::FAILURE
        }
    }
}
