//! `cargo xtask bugs`: checks which tools find the known bugs of other Raft libraries.
//!
//! The command patches all bugs into a copy of the workspace below `target/bugs`, each behind a
//! switch. It then prints a table of the results. A normal build of the core contains none of this
//! code.

use std::error::Error;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use crate::bugs::{BUGS, Bug, MISSES, Patch, SPECIFIED};
use crate::multi_bugs::{MULTI, MULTI_BUGS};
use crate::tests::{self, Test, Verdict, run_tests};
use crate::{spec, tree};

/// The code that is appended to `lib.rs` in the copy.
pub(crate) const SWITCH: &str = "
extern crate std;
/// Whether this bug is switched on.
pub(crate) fn bug(id: &str) -> bool {
    static ON: std::sync::OnceLock<Option<std::string::String>> = std::sync::OnceLock::new();
    ON.get_or_init(|| std::env::var(\"BUG\").ok()).as_deref() == Some(id)
}
";

/// Removes the command `host` from the simulator. No hunt uses it, and it takes most of the build
/// time.
const WITHOUT_HOST: &[Patch] = &[(
    "Cargo.toml",
    "\"dep:tracing-subscriber\", \"host\"]",
    "\"dep:tracing-subscriber\"]",
)];

/// With the variable `UNCHECKED`, the core checks neither its invariants nor its storage. They
/// would stop a run before the trace shows the bug.
const UNCHECKED: &[Patch] = &[
    (
        "raft/invariants.rs",
        "let core = &self.core;",
        "let core = &self.core; if crate::is_unchecked() { return; }",
    ),
    (
        "raft/acknowledge.rs",
        "let durable = self.durability.log();",
        "let durable = self.durability.log(); if crate::is_unchecked() { return Ok(()); }",
    ),
];

const UNCHECKED_SWITCH: &str = "
pub(crate) fn is_unchecked() -> bool {
    static IS_SET: std::sync::OnceLock<bool> = std::sync::OnceLock::new();
    *IS_SET.get_or_init(|| std::env::var_os(\"UNCHECKED\").is_some())
}
";

/// The maximum number of seeds for one bug.
const SEEDS: &str = "40000";

/// The number of runs for the trace check.
const TRACES: u64 = 5000;

/// The timeout of the random runs. Slower runs have met a bug that makes them hang.
const RUNS: Duration = Duration::from_secs(600);

/// The timeout for the exploration of one preset.
const EXPLORATION: Duration = Duration::from_secs(120);

/// The tools, by the names that `--by` takes.
pub(crate) const TOOLS: [&str; 3] = ["runs", "model", "tests"];

type Outcome<T> = Result<T, Box<dyn Error>>;

/// Searches for the bugs whose ids contain `only`, with the tools whose names contain `by`.
pub(crate) fn run(root: &Path, only: &str, by: &str) -> Outcome<()> {
    let folder = root.join("target/bugs");
    let tree = folder.join("tree");
    let checker = (by == "spec").then(|| spec::build(root)).transpose()?;
    let program = build(root, &folder, &tree)?;
    if let Some(checker) = checker {
        return by_spec(&program, &checker, only);
    }
    let [by_runs, by_model, by_tests] = TOOLS.map(|tool| tool.contains(by));
    let tests = if by_tests {
        tests::build(&tree)?
    } else {
        Vec::new()
    };
    let output = folder.join("said.txt");
    let tools = TOOLS.iter().filter(|tool| tool.contains(by)).copied();
    let columns: Vec<&str> = ["bug", "what it does"].into_iter().chain(tools).collect();
    println!(
        "| {} |\n|{}",
        columns.join(" | "),
        "---|".repeat(columns.len())
    );
    let (mut found, mut all) = (0, 0);
    let mut unexpected = Vec::new();
    for bug in all_bugs().filter(|bug| bug.id.contains(only)) {
        let mut row = Vec::new();
        if by_runs {
            row.push(("runs", random_runs(bug, &program, &output)?));
        }
        if by_model {
            row.push(("model", model(bug, &program, &output)?));
        }
        if by_tests {
            row.push(("tests", first_test(bug, &tests, &output)?));
        }
        all += 1;
        found += u32::from(row.iter().any(|(_, by)| by.is_some()));
        for (tool, by) in &row {
            if by.is_none() != may_miss(tool, bug) {
                let does = if by.is_some() { "finds" } else { "misses" };
                unexpected.push(format!("{tool} {does} {}", bug.id));
            }
        }
        let row: Vec<String> = row
            .into_iter()
            .map(|(_, by)| by.unwrap_or_else(|| "-".into()))
            .collect();
        println!("| {} | {} | {} |", bug.id, bug.what, row.join(" | "));
    }
    println!("\n{found} of {all} bugs found");
    if all == 0 {
        return Err(format!("no bug has {only:?} in its id").into());
    }
    if found < all && by.is_empty() {
        return Err("a bug that nothing finds is a hole in the test-kit".into());
    }
    if unexpected.is_empty() {
        return Ok(());
    }
    Err(format!("against the list in bugs.rs: {}", unexpected.join(", ")).into())
}

fn all_bugs() -> impl Iterator<Item = &'static Bug> {
    BUGS.iter().chain(MULTI_BUGS)
}

fn may_miss(tool: &str, bug: &Bug) -> bool {
    MISSES.contains(&(bug.id, tool)) || tool == "model" && bug.profile == Some(MULTI)
}

/// Returns the command for the random runs of a bug, without the seeds.
fn runs_of(bug: &Bug) -> Vec<&'static str> {
    match bug.profile {
        Some(MULTI) => vec![MULTI, "--quick"],
        Some(profile) => vec!["sim", "--quick", "--profile", profile],
        None => vec!["sim", "--quick"],
    }
}

/// Builds the simulator with all bugs, and returns its path.
fn build(root: &Path, folder: &Path, tree: &Path) -> Outcome<PathBuf> {
    tree::copy(root, tree)?;
    put_all_in(tree)?;
    tree::allow_lints(tree, &[SWITCH, UNCHECKED_SWITCH].concat())?;
    let program = folder.join("build/release/almadia-harness");
    let built = Command::new("cargo")
        .args(["build", "--release", "-p", "almadia-harness"])
        .args(["--no-default-features", "--features", "cli,raft-rs"])
        .env("CARGO_TARGET_DIR", folder.join("build"))
        .env("RUSTFLAGS", "--cap-lints allow")
        .current_dir(tree)
        .status()?;
    if !built.success() {
        return Err("the workspace with the bugs does not build".into());
    }
    Ok(program)
}

/// Prints the first rejection of the trace check for each bug that breaks a rule of the
/// specification.
fn by_spec(program: &Path, checker: &Path, only: &str) -> Outcome<()> {
    println!("| bug | rejection |\n|---|---|");
    let (mut found, mut all, mut missed) = (0, 0, Vec::new());
    for &id in SPECIFIED.iter().filter(|id| id.contains(only)) {
        let rejection = first_rejection(id, program, checker)?;
        println!("| {id} | {} |", rejection.as_deref().unwrap_or("-"));
        all += 1;
        found += u32::from(rejection.is_some());
        missed.extend((rejection.is_none() && !MISSES.contains(&(id, "spec"))).then_some(id));
    }
    println!("\n{found} of {all} bugs found");
    match (all, missed.is_empty()) {
        (0, _) => Err(format!("no bug of the specified rules has {only:?} in its id").into()),
        (_, false) => Err(format!("against the list in bugs.rs: spec misses {missed:?}").into()),
        (_, true) => Ok(()),
    }
}

/// Skips runs that the core itself has stopped, because they prove nothing about the specification.
fn first_rejection(id: &str, program: &Path, checker: &Path) -> Outcome<Option<String>> {
    let mut from = 0;
    loop {
        let mut harness = Command::new(program);
        harness.env("BUG", id).env("UNCHECKED", "");
        let sample = spec::Sample {
            seeds: TRACES - from,
            from,
            profile: BUGS.iter().find(|it| it.id == id).and_then(|it| it.profile),
        };
        let (_, report) = spec::check(harness, checker, &sample, Stdio::null)?;
        let rejection = report
            .lines()
            .next()
            .and_then(|it| it.strip_prefix("rejected: "));
        match rejection.and_then(|it| it.split(' ').nth(1)) {
            Some(seed) if report.contains("line: failed") => from = seed.parse::<u64>()? + 1,
            Some(_) | None => return Ok(rejection.map(str::to_owned)),
        }
    }
}

fn put_all_in(tree: &Path) -> Outcome<()> {
    for bug in all_bugs() {
        apply_patches(bug.id, bug.patches, &tree.join("src"))?;
    }
    apply_patches("the checks", UNCHECKED, &tree.join("src"))?;
    apply_patches("the simulator", WITHOUT_HOST, &tree.join("harness"))
}

/// Applies the patches to the sources. The old text of each patch must occur exactly once.
pub(crate) fn apply_patches(id: &str, patches: &[Patch], source: &Path) -> Outcome<()> {
    for (file, from, to) in patches {
        let path = source.join(file);
        let text = fs::read_to_string(&path)?;
        if text.matches(from).count() != 1 {
            return Err(format!("{id}: {file} does not hold this just once:\n{from}").into());
        }
        fs::write(path, text.replace(from, to))?;
    }
    Ok(())
}

/// Returns the first test that fails with this bug.
fn first_test(bug: &Bug, tests: &[Test], output: &Path) -> Outcome<Option<String>> {
    Ok(match run_tests(("BUG", bug.id), tests, output)? {
        Verdict::Caught(test) => Some(format!("`{}`", test.rsplit("::").next().unwrap_or(&test))),
        Verdict::Stopped(test) => Some(format!("{test}, which does not end")),
        Verdict::Survived => None,
    })
}

/// Returns the number of seeds after which random runs find the bug, and the violation.
fn random_runs(bug: &Bug, program: &Path, output: &Path) -> Outcome<Option<String>> {
    let arguments = [runs_of(bug), vec!["--seeds", SEEDS]].concat();
    let Some((text, seconds)) = run_for(bug.id, program, &arguments, RUNS, output)? else {
        let limit = RUNS.as_secs();
        return Err(format!("random runs with {} take longer than {limit} s", bug.id).into());
    };
    let mut lines = text.lines().rev();
    let passed = lines.next().and_then(|last| last.split(" passed").next());
    let passed: u64 = passed.unwrap_or_default().parse()?;
    if passed == SEEDS.parse::<u64>()? {
        return Ok(None);
    }
    check_passes_without(bug, passed, program, output)?;
    let profile = bug.profile.unwrap_or("all profiles");
    let what = lines.find_map(|line| line.split_once(": seed "));
    let what = what.and_then(|(_, rest)| rest.split_once(": "));
    let what = what.map_or("", |(_, what)| {
        what.split(['\n', '|']).next().unwrap_or(what)
    });
    let what = shortened(what);
    let seeds = passed + 1;
    Ok(Some(format!(
        "{seeds} seeds, {seconds:.1} s ({profile}): {what}"
    )))
}

/// Returns an error if this seed also fails without the bug. Its failure would then prove nothing
/// about the bug.
fn check_passes_without(bug: &Bug, seed: u64, program: &Path, output: &Path) -> Outcome<()> {
    let seed = seed.to_string();
    let arguments = [runs_of(bug), vec!["--seeds", "1", "--from", &seed]].concat();
    let (text, _) = run_for("", program, &arguments, RUNS, output)?.unwrap_or_default();
    if text
        .lines()
        .last()
        .is_some_and(|it| it.starts_with("1 passed"))
    {
        return Ok(());
    }
    Err(format!(
        "`{}` also fails without {}:\n{text}",
        arguments.join(" "),
        bug.id
    )
    .into())
}

/// Returns the number of states after which the model checker finds the bug, the preset and the
/// violation.
fn model(bug: &Bug, program: &Path, output: &Path) -> Outcome<Option<String>> {
    for preset in bug.presets {
        let arguments = ["model", "--preset", preset];
        let Some((text, seconds)) = run_for(bug.id, program, &arguments, EXPLORATION, output)?
        else {
            continue;
        };
        let mut lines = text.lines().rev();
        let last = lines.next().unwrap_or_default();
        let counts = last.strip_prefix("states ");
        let counts = counts.and_then(|rest| rest.split_once(", violations "));
        let Some((states, violations)) = counts else {
            return Err(format!("model --preset {preset} ended with {last:?}").into());
        };
        if violations != "0" {
            let what = shortened(lines.next().unwrap_or_default());
            return Ok(Some(format!(
                "{states} states, {seconds:.1} s ({preset}): {what}"
            )));
        }
    }
    Ok(None)
}

/// Runs the program with this bug. Returns its output and its duration in seconds, or `None` after
/// the timeout.
fn run_for(
    id: &str,
    program: &Path,
    arguments: &[&str],
    limit: Duration,
    output: &Path,
) -> Outcome<Option<(String, f64)>> {
    let started = Instant::now();
    let mut child = Command::new(program)
        .args(arguments)
        .env("BUG", id)
        .stdout(File::create(output)?)
        .stderr(Stdio::null())
        .spawn()?;
    while child.try_wait()?.is_none() {
        if started.elapsed() > limit {
            child.kill()?;
            child.wait()?;
            return Ok(None);
        }
        thread::sleep(Duration::from_millis(5));
    }
    let seconds = started.elapsed().as_secs_f64();
    Ok(Some((fs::read_to_string(output)?, seconds)))
}

/// Shortens a text so that it fits into the table.
fn shortened(what: &str) -> String {
    what.chars().take(70).collect()
}

#[cfg(test)]
mod patches {
    use super::*;

    #[test]
    fn every_patch_fits() {
        let tree = tree::copy_for_test("bugs").unwrap();
        put_all_in(&tree).unwrap();
    }
}
