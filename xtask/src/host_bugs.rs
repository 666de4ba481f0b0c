//! `cargo xtask host-bugs`: whether random runs of services find faults in the engine of `almadia-host`.
//!
//! Each fault is behind a switch in a copy of the workspace, below `target/host-bugs`.

mod faults;
mod placement;
mod plant;
mod services;

use std::error::Error;
use std::fs;
use std::path::Path;
use std::process::Command;

use self::faults::{IN_ENGINE, IN_PARTS};
use self::placement::IN_PLACEMENT;
use self::services::IN_SERVICES;
use crate::hunt::{RUNS, SWITCH, run_for};
use crate::tree;

/// The runs after which a fault counts as not found.
const SEEDS: &str = "20000";
/// The runs of a first attempt. Failing runs are slow, so a whole block of them would take long.
const FIRST_SEEDS: &str = "6";
/// The runs without any fault, which show that the switches themselves change nothing.
const CONTROL_SEEDS: &str = "200";

/// The faults that the simulator does not find in a few hundred runs. Each would take minutes, so they run only if they are named.
const MISSED: [&str; 9] = [
    "batches-forgotten",
    "broken-chosen",
    "conditions-stale",
    "dead-transfer",
    "groups-unlisted",
    "placed-commit-raised",
    "removal-unconfirmed",
    "service-tick-lost",
    "two-clusters",
];

/// The faults that the runs from seed 0 would find only after minutes, with the seeds at which their search begins.
const RARE: [(&str, &str); 7] = [
    ("damaged-end", "1468"),
    ("unused-forever", "2308"),
    ("list-unsynced", "313"),
    ("list-unnamed", "313"),
    ("full-start-kept", "1113"),
    ("full-start-unflushed", "1113"),
    ("full-start-commit", "1113"),
];

type Outcome<T> = Result<T, Box<dyn Error>>;

/// Finds the faults whose ids contain this text.
pub(crate) fn run(root: &Path, only: &str) -> Outcome<()> {
    let folder = root.join("target/host-bugs");
    let tree = folder.join("tree");
    tree::copy(root, &tree)?;
    put_all_in(&tree)?;
    tree::allow_lints(&tree, "")?;
    let library = tree.join("crates/host/src/lib.rs");
    let switch = SWITCH.replace("extern crate std;\n", "");
    let text = fs::read_to_string(&library)?;
    fs::write(&library, text + &switch)?;
    let built = Command::new("cargo")
        .args(["build", "--release", "-p", "almadia-harness"])
        .args(["--no-default-features", "--features", "cli"])
        .env("CARGO_TARGET_DIR", folder.join("build"))
        .env("RUSTFLAGS", "--cap-lints allow")
        .current_dir(&tree)
        .status()?;
    if !built.success() {
        return Err("the workspace with the faults does not build".into());
    }
    let program = folder.join("build/release/almadia-harness");
    for id in ["none", "service-none", "placed-none"] {
        if let Some(failure) = hunt(id, &program, CONTROL_SEEDS)? {
            return Err(format!("a run fails without any fault: {failure}").into());
        }
    }
    println!("| fault | what it does | after how many seeds, and what |\n|---|---|---|");
    let (mut found, mut all, mut in_engine) = (0, 0, 0);
    for (id, what, file, ..) in IN_PARTS
        .iter()
        .chain(IN_ENGINE)
        .chain(IN_SERVICES)
        .chain(IN_PLACEMENT)
        .filter(|(id, ..)| id.contains(only))
    {
        if only.is_empty() && MISSED.contains(id) {
            println!("| {id} | {what} | a known gap of the simulator; `--only {id}` tries it |");
            continue;
        }
        all += 1;
        let by = match hunt(id, &program, FIRST_SEEDS)? {
            None => hunt(id, &program, SEEDS)?,
            by => by,
        };
        found += u32::from(by.is_some());
        in_engine += u32::from(by.is_some() && file.starts_with("host_engine"));
        println!("| {id} | {what} | {} |", by.as_deref().unwrap_or("-"));
    }
    println!("\n{in_engine} of the found faults are in `host_engine`");
    println!("{found} of {all} faults found");
    match found == all && all > 0 {
        true => Ok(()),
        false => Err("not every fault is found".into()),
    }
}

fn put_all_in(tree: &Path) -> Outcome<()> {
    plant::put_in(
        IN_PARTS
            .iter()
            .chain(IN_ENGINE)
            .chain(IN_SERVICES)
            .chain(IN_PLACEMENT),
        &tree.join("crates/host/src"),
    )
}

fn hunt(id: &str, program: &Path, seeds: &str) -> Outcome<Option<String>> {
    let mut arguments = vec!["host", "--quick", "--seeds", seeds];
    arguments.extend(id.starts_with("service-").then_some("--services"));
    arguments.extend(id.starts_with("placed-").then_some("--placement"));
    arguments.extend(
        RARE.iter()
            .filter(|it| it.0 == id)
            .flat_map(|it| ["--from", it.1]),
    );
    let said = program.with_extension("txt");
    let Some((text, seconds)) = run_for(id, program, &arguments, RUNS, &said)? else {
        return Ok(None);
    };
    let Some((_, failure)) = text.split_once("seed ") else {
        return Ok(None);
    };
    let (seed, message) = failure.split_once(": ").unwrap_or((failure, ""));
    // The first line says where the message was created.
    let message = message.lines().nth(1).unwrap_or_default();
    let message: String = message.chars().take(90).collect();
    let seeds = seed.parse::<u64>()? + 1;
    Ok(Some(format!("{seeds} seeds, {seconds:.1} s: {message}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_patch_fits() {
        let tree = tree::copy_for_test("host-bugs").unwrap();
        put_all_in(&tree).unwrap();
    }
}
