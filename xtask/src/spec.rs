//! `cargo xtask spec`: checks the proofs in `spec/`, and runs of the simulator against the
//! specification.
//!
//! Lean's tool `lake` checks the proofs and builds `check-trace`, which reads the output of
//! `almadia-harness spec` from a pipe.

use std::error::Error;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Instant;

use crate::program;

type Outcome<T> = Result<T, Box<dyn Error>>;

const INSTALL: &str = "\
Lean is missing: the program `lake` is not on the PATH. Install Lean's version manager elan, which reads
spec/lean-toolchain. Or install Lean from conda-forge:

  micromamba create -y -p \"$HOME/.cache/almadia/lean-4.33\" -c conda-forge lean4=4.33
  export PATH=\"$PATH:$HOME/.cache/almadia/lean-4.33/bin\"";

/// The runs to check.
pub(crate) struct Sample {
    pub(crate) seeds: u64,
    pub(crate) from: u64,
    pub(crate) profile: Option<&'static str>,
}

/// Checks the proofs, and then the runs. Builds the simulator, unless `harness` names its program.
pub(crate) fn run(root: &Path, sample: &Sample, harness: Option<PathBuf>) -> Outcome<()> {
    let checker = build(root)?;
    if sample.seeds == 0 {
        return Ok(());
    }
    let mut cargo = Command::new("cargo");
    cargo
        .args([
            "build",
            "--release",
            "--locked",
            "--package",
            "almadia-harness",
        ])
        .current_dir(root);
    let harness = harness.map_or_else(|| program::build("almadia-harness", &mut cargo), Ok)?;
    eprintln!("checking {} runs against the specification", sample.seeds);
    let (is_accepted, report) = check(Command::new(harness), &checker, sample, Stdio::inherit)?;
    print!("{report}");
    if !is_accepted {
        return Err("the trace check has failed; `almadia-harness spec --seeds 1 --from SEED` prints the trace of a run".into());
    }
    Ok(())
}

/// Checks the proofs and their axioms, and returns the path of `check-trace`.
pub(crate) fn build(root: &Path) -> Outcome<PathBuf> {
    let (folder, started) = (root.join("spec"), Instant::now());
    let status = Command::new("lake")
        .arg("build")
        .current_dir(&folder)
        .status();
    if !status.map_err(|_| INSTALL)?.success() {
        return Err("Lean rejects the specification or a proof; docs/proof.md explains how to change a rule".into());
    }
    eprintln!("the proofs hold ({} s)", started.elapsed().as_secs());
    Ok(folder.join(".lake/build/bin/check-trace"))
}

/// Returns whether the specification accepts all runs, and its report.
pub(crate) fn check(
    mut harness: Command,
    checker: &Path,
    sample: &Sample,
    progress: fn() -> Stdio,
) -> Outcome<(bool, String)> {
    let (seeds, from) = (sample.seeds.to_string(), sample.from.to_string());
    harness
        .args(["spec", "--seeds", &seeds, "--from", &from])
        .args(sample.profile.iter().flat_map(|it| ["--profile", it]))
        .stdout(Stdio::piped())
        .stderr(progress());
    let mut runs = harness
        .spawn()
        .map_err(|error| format!("{:?} cannot start: {error}", harness.get_program()))?;
    let traces = runs.stdout.take().ok_or("the simulator has no output")?;
    let checked = Command::new(checker)
        .arg(seeds)
        .stdin(traces)
        .stderr(progress())
        .output();
    // The checker counts the runs, so it also notices a simulator that has failed.
    runs.kill()?;
    runs.wait()?;
    let checked = checked?;
    Ok((
        checked.status.success(),
        String::from_utf8_lossy(&checked.stdout).into_owned(),
    ))
}
