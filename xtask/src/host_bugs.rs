//! `cargo xtask host-bugs`: checks that the simulator and the tests find the faults that are
//! planted in `almadia-host` and its log.
//!
//! One build below `target/host-bugs` contains all faults, and an environment variable enables one
//! of them. `host_bugs/faults.rs` lists the faults.

mod faults;

use std::error::Error;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use self::faults::{FAULTS, Finder};
use crate::{program, step};

/// The time after which a fault counts as not found.
const LIMIT: Duration = Duration::from_secs(120);
/// The maximum number of seeds in one call of the simulator. It completes all of them, even if a
/// run has failed.
const MAX_SEEDS: u64 = 32;

type Outcome<T> = Result<T, Box<dyn Error>>;

/// Searches for the faults whose ids contain one of the comma-separated texts in `only`.
pub(crate) fn run(root: &Path, only: &str) -> Outcome<()> {
    let is_chosen = |id: &str| only.split(',').any(|text| id.contains(text));
    let faults: Vec<_> = FAULTS.iter().filter(|it| is_chosen(it.0)).collect();
    if faults.is_empty() {
        return Err(format!("no fault has {only:?} in its id").into());
    }
    let hunt = Hunt::build(root, faults.iter().map(|it| it.2))?;
    println!("| fault | what it does | seconds | found by |\n|---|---|---|---|");
    let mut missed = Vec::new();
    for &&(id, what, finder) in &faults {
        let (name, started) = (name_of(id), Instant::now());
        let by = match finder {
            Finder::Runs(flags, from) => hunt.by_runs(&name, flags, from)?,
            Finder::Scenario(scenario) => hunt.by_runs(&name, &["--scenario", scenario], 0)?,
            Finder::Test(test) => hunt.by_test(&name, test)?,
        };
        missed.extend(by.is_err().then_some(id));
        let by = by.unwrap_or_else(|reason| format!("NOT FOUND: {reason}"));
        let seconds = started.elapsed().as_secs_f64();
        println!("| {id} | {what} | {seconds:.1} | {by} |");
    }
    let all = faults.len();
    println!("\n{} of {all} faults found", all - missed.len());
    match missed.is_empty() {
        true => Ok(()),
        false => Err(format!("not found: {}", missed.join(",")).into()),
    }
}

/// Returns the name that a fault has in the code.
fn name_of(id: &str) -> String {
    let words = id.split('-');
    words
        .map(|word| word[..1].to_uppercase() + &word[1..])
        .collect()
}

/// The run or test that has found a fault, or the reason why none has.
type Finding = Result<String, String>;

/// The programs in which the faults can be enabled.
struct Hunt {
    simulator: PathBuf,
    /// The program and the full name of each test.
    tests: Vec<(PathBuf, String)>,
    /// The folder in which the programs run.
    package: PathBuf,
    /// The output of the last program.
    output: PathBuf,
}

impl Hunt {
    /// Builds the programs that these finders need.
    fn build(root: &Path, mut finders: impl Iterator<Item = Finder> + Clone) -> Outcome<Self> {
        let folder = root.join("target/host-bugs");
        let cargo = |arguments: &[&str]| {
            let mut cargo = Command::new("cargo");
            cargo
                .args(arguments)
                .env("CARGO_TARGET_DIR", &folder)
                .env("RUSTFLAGS", "--cfg almadia_planted")
                .current_dir(root);
            cargo
        };
        let mut hunt = Self {
            simulator: PathBuf::new(),
            tests: Vec::new(),
            package: root.join("crates/host"),
            output: folder.join("output.txt"),
        };
        if finders.clone().any(|it| !matches!(it, Finder::Test(_))) {
            let mut build = cargo(&["build", "--profile", "test", "-p", "almadia-harness"]);
            build.args(["--no-default-features", "--features", "cli"]);
            hunt.simulator = program::build("almadia-harness", &mut build)?;
        }
        if finders.any(|it| matches!(it, Finder::Test(_))) {
            let targets: [(_, &[_]); 2] = [
                ("all", &["-p", "almadia-host-tests", "--test", "all"]),
                ("almadia_host", &["-p", "almadia-host", "--lib"]),
            ];
            for (name, target) in targets {
                let program = program::build(name, cargo(&["test", "--no-run"]).args(target))?;
                let list = step::quietly(Command::new(&program).arg("--list"))?;
                let names = list.lines().filter_map(|it| it.strip_suffix(": test"));
                hunt.tests
                    .extend(names.map(|it| (program.clone(), it.to_owned())));
            }
        }
        Ok(hunt)
    }

    /// Makes simulated runs until one fails. It must pass without the fault.
    fn by_runs(&self, fault: &str, flags: &[&str], first: u64) -> Outcome<Finding> {
        let simulate = |fault, from: u64, seeds: u64, deadline| {
            let mut command = Command::new(&self.simulator);
            command.arg("host").args(flags);
            command.args(["--from", &from.to_string(), "--seeds", &seeds.to_string()]);
            self.execute(&mut command, fault, deadline)
        };
        let (mut from, deadline) = (first, Instant::now() + LIMIT);
        loop {
            // Most faults fail one of the first runs, and failing runs are slow.
            let seeds = (from - first).clamp(2, MAX_SEEDS);
            match simulate(fault, from, seeds, deadline)? {
                Some(status) if status.success() => from += seeds,
                Some(_) => break,
                None => return Ok(Err(format!("the time has ended at seed {from}"))),
            }
        }
        let output = fs::read_to_string(&self.output)?;
        let Some((seed, message)) = first_failure(&output) else {
            return Ok(Err(format!("the simulator breaks off after seed {from}")));
        };
        Ok(match simulate("", seed, 1, Instant::now() + LIMIT)? {
            Some(status) if status.success() => Ok(format!("seed {seed}: {message}")),
            _ => Err(format!("seed {seed} also fails without the fault")),
        })
    }

    /// Runs a test, which must pass without the fault and fail with it.
    fn by_test(&self, fault: &str, test: &str) -> Outcome<Finding> {
        let is_named = |name: &str| name.rsplit("::").next() == Some(test);
        let Some((program, name)) = self.tests.iter().find(|it| is_named(&it.1)) else {
            return Ok(Err(format!("no test has the name `{test}`")));
        };
        let passes = |fault| {
            let mut command = Command::new(program);
            command.args(["--exact", name]);
            let status = self.execute(&mut command, fault, Instant::now() + LIMIT);
            status.map(|it| it.map(|status| status.success()))
        };
        Ok(match (passes("")?, passes(fault)?) {
            (Some(true), Some(false)) => Ok(format!("`{test}`")),
            (Some(true), Some(true)) => Err(format!("`{test}` passes")),
            (Some(true), None) => Err(format!("`{test}` does not end")),
            _ => Err(format!("`{test}` also fails without the fault")),
        })
    }

    /// Runs a program with a fault, or with none if its name is empty. Returns `None` if the
    /// deadline ends it.
    fn execute(
        &self,
        command: &mut Command,
        fault: &str,
        deadline: Instant,
    ) -> Outcome<Option<ExitStatus>> {
        let mut child = command
            .env("ALMADIA_FAULT", fault)
            .current_dir(&self.package)
            .stdout(File::create(&self.output)?)
            .stderr(Stdio::null())
            .spawn()?;
        while Instant::now() < deadline {
            if let Some(status) = child.try_wait()? {
                return Ok(Some(status));
            }
            thread::sleep(Duration::from_millis(5));
        }
        child.kill()?;
        child.wait()?;
        Ok(None)
    }
}

/// Returns the first failed seed in the output of the simulator, and the beginning of its message.
fn first_failure(output: &str) -> Option<(u64, String)> {
    let mut lines = output.lines();
    let seed =
        lines.find_map(|line| line.strip_prefix("seed ")?.split_once(':')?.0.parse().ok())?;
    // The line of the seed only says where the message was created.
    let message = lines.next().unwrap_or_default();
    Some((seed, message.chars().take(90).collect()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_list_has_exactly_the_faults_of_the_host() {
        let sources = [
            include_str!("../../crates/host/src/planted.rs"),
            include_str!("../../crates/wal/src/planted.rs"),
        ];
        let lines = sources
            .iter()
            .flat_map(|it| it.split_once("enum Fault {").unwrap().1.lines());
        let mut variants = Vec::from_iter(lines.filter_map(|it| it.trim().strip_suffix(',')));
        let mut listed: Vec<String> = FAULTS.iter().map(|it| name_of(it.0)).collect();
        variants.sort_unstable();
        listed.sort_unstable();
        assert_eq!(variants, listed);
    }

    #[test]
    fn the_first_failed_seed_is_read() {
        let output = "seed 7: panicked at a.rs:1:2:\na write is lost\nseed 9: panicked\nother\n";
        assert_eq!(first_failure(output), Some((7, "a write is lost".into())));
        assert_eq!(first_failure("2 passed, 0 failed\n"), None);
    }
}
