//! Runs the tests of a copy of the workspace, once for each mutant or bug.
//!
//! The fastest modules run first, and the first failure or timeout ends the run.

use std::collections::BTreeMap;
use std::error::Error;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use crate::step;

/// The beginnings of the tests that are not run. They read the sources, need files outside the
/// copy, test no rule of the core, or slowly repeat other tests.
const SKIPPED: &[&str] = &[
    "examples::",
    "architecture::",
    "compatibility::",
    "duties::",
    "wording::",
    "host_",
    "service::",
    "scenarios::table::",
    "recorder::sources::",
    "scripts::",
    "storage::",
    "faulty_embedders::",
    "mixed::",
    "rolling_upgrade::",
];

/// The tests of one module of a test program, and their duration without a mutant or bug.
pub(crate) struct Test {
    program: PathBuf,
    module: String,
    names: Vec<String>,
    folder: PathBuf,
    time: Duration,
}

/// The result of the tests for one mutant or bug.
pub(crate) enum Verdict {
    /// This test failed.
    Caught(String),
    /// A test has exceeded its timeout, or the system has killed it.
    Stopped(String),
    Survived,
}

/// Builds the tests, and runs them without a mutant or bug. Returns them with the fastest first.
pub(crate) fn build(tree: &Path) -> Result<Vec<Test>, Box<dyn Error>> {
    let built = Command::new("cargo")
        .args(["test", "--no-run", "--tests"])
        // The packages that depend on the core do not test its rules, and are much slower.
        .args([
            "-p",
            "almadia",
            "-p",
            "almadia-proto",
            "-p",
            "almadia-harness",
        ])
        .args(["--message-format", "json"])
        .env("CARGO_TARGET_DIR", tree.join("../build"))
        .env("RUSTFLAGS", "--cap-lints allow -C debuginfo=0")
        // The tests are built once, and run a thousand times.
        .env("CARGO_PROFILE_DEV_OPT_LEVEL", "1")
        .current_dir(tree)
        .stderr(Stdio::inherit())
        .output()?;
    if !built.status.success() {
        return Err("the mutated workspace does not build".into());
    }
    let mut tests = Vec::new();
    for line in String::from_utf8(built.stdout)?.lines() {
        let Some((_, rest)) = line.split_once("\"executable\":\"") else {
            continue;
        };
        let program = PathBuf::from(rest.split('"').next().unwrap_or_default());
        let profile = line
            .split_once("\"profile\":")
            .map_or("", |(_, profile)| profile);
        if !profile.contains("\"test\":true") {
            continue;
        }
        let manifest = line.split_once("\"manifest_path\":\"");
        let manifest = manifest.and_then(|(_, rest)| rest.split('"').next());
        let folder = manifest.and_then(|path| Path::new(path).parent());
        let folder = folder.unwrap_or(tree).to_path_buf();
        for (module, names) in modules(&step::quietly(Command::new(&program).arg("--list"))?) {
            let mut test = Test {
                program: program.clone(),
                module,
                names,
                folder: folder.clone(),
                time: Duration::ZERO,
            };
            let started = Instant::now();
            if !command(&test, ("NOTHING", "")).status()?.success() {
                let (module, program) = (&test.module, program.display());
                return Err(format!("{module} of {program} fails with nothing broken").into());
            }
            test.time = started.elapsed();
            tests.push(test);
        }
    }
    tests.sort_by_key(|test| test.time);
    Ok(tests)
}

/// Groups the tests that a program lists by their outermost module, without those that are not run.
fn modules(list: &str) -> BTreeMap<String, Vec<String>> {
    let mut modules = BTreeMap::<_, Vec<_>>::new();
    for name in list.lines().filter_map(|line| line.strip_suffix(": test")) {
        if !SKIPPED.iter().any(|skipped| name.starts_with(skipped)) {
            let module = name.split("::").next().unwrap_or(name).to_owned();
            modules.entry(module).or_default().push(name.to_owned());
        }
    }
    modules
}

fn command(test: &Test, switch: (&str, &str)) -> Command {
    let mut command = Command::new(&test.program);
    command
        .args(["--test-threads", "1", "-q"])
        .arg("--exact")
        .args(&test.names)
        .env(switch.0, switch.1)
        .env("PROPTEST_CASES", "64")
        .env("PROPTEST_MAX_SHRINK_ITERS", "0")
        .env("ALMADIA_SEEDS", "300")
        .env("ALMADIA_LOCKSTEP_SEEDS", "50")
        .env("RUST_BACKTRACE", "0")
        .current_dir(&test.folder)
        .stdout(Stdio::null())
        .stderr(Stdio::null());
    command
}

/// Runs the tests with this environment variable until one fails or times out. Writes their output
/// to the file `output`.
pub(crate) fn run_tests(
    switch: (&str, &str),
    tests: &[Test],
    output: &Path,
) -> io::Result<Verdict> {
    for test in tests {
        let limit = test.time * 10 + Duration::from_secs(3);
        let mut child = command(test, switch)
            .stdout(File::create(output)?)
            .spawn()?;
        let started = Instant::now();
        let status = loop {
            match child.try_wait()? {
                Some(status) => break Some(status),
                None if started.elapsed() < limit => thread::sleep(Duration::from_millis(5)),
                None => break None,
            }
        };
        let name = || test.module.clone();
        match status {
            Some(status) if status.success() => {}
            Some(status) if status.code().is_some() => {
                let output = fs::read(output)?;
                let failed = first_failure(&String::from_utf8_lossy(&output));
                return Ok(Verdict::Caught(failed.unwrap_or_else(name)));
            }
            Some(_) => return Ok(Verdict::Stopped(name())),
            None => {
                child.kill()?;
                child.wait()?;
                return Ok(Verdict::Stopped(name()));
            }
        }
    }
    Ok(Verdict::Survived)
}

/// Returns the first name in the list of failed tests at the end of a test program's output.
fn first_failure(output: &str) -> Option<String> {
    let (_, list) = output.rsplit_once("failures:\n")?;
    Some(list.lines().next()?.trim().to_owned())
}
