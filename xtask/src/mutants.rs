//! `cargo xtask mutants`: builds the core with all mutants, and runs its tests once for each
//! mutant.
//!
//! The command works in a copy of the workspace below `target/mutants`, and writes a report.
//! `mutate.rs` creates the mutants.

use std::collections::BTreeMap;
use std::error::Error;
use std::fmt::Write as _;
use std::fs;
use std::io;
use std::panic::resume_unwind;
use std::path::Path;

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, PoisonError};
use std::thread;
use std::time::Instant;

use crate::mutate::{Mutant, Mutator};
use crate::tests::{Verdict, build, run_tests};
use crate::tree;

type Outcome<T> = Result<T, Box<dyn Error>>;

/// The files that get mutants: arithmetic, the log, flow control and the roles.
const FILES: &[&str] = &[
    "quorum.rs",
    "membership.rs",
    "progress.rs",
    "progress/inflight.rs",
    "log.rs",
    "log/apply.rs",
    "log/changes.rs",
    "log/fetch.rs",
    "log/incoming.rs",
    "log/tail.rs",
    "outstanding.rs",
    "raw_node.rs",
    "raw_node/leadership.rs",
    "runs.rs",
    "raft.rs",
    "raft/acknowledge.rs",
    "raft/candidate.rs",
    "raft/clock.rs",
    "raft/commands.rs",
    "raft/pending_changes.rs",
    "raft/core.rs",
    "raft/adaptive_timeout.rs",
    "raft/votes.rs",
    "raft/validation.rs",
    "raft/durability.rs",
    "raft/follower.rs",
    "raft/leader.rs",
    "raft/output.rs",
    "raft/read_index.rs",
    "raft/reconfigure.rs",
    "raft/replication.rs",
    "raft/transfer.rs",
];

/// The code that is appended to `lib.rs` in the copy.
const SWITCH: &str = "
extern crate std;
/// Whether this mutant is switched on.
fn mutant_is(number: u32) -> bool {
    static ON: std::sync::OnceLock<u32> = std::sync::OnceLock::new();
    let read = || std::env::var(\"MUTANT\").ok()?.parse().ok();
    *ON.get_or_init(|| read().unwrap_or(0)) == number
}
";

pub(crate) fn run(root: &Path, jobs: usize, only: &str) -> Outcome<()> {
    let folder = root.join("target/mutants");
    let tree = folder.join("tree");
    tree::copy(root, &tree)?;
    let mutants = plant(&tree)?;
    println!("{} mutants are compiled in", mutants.len());
    let tests = build(&tree)?;
    let wanted: Vec<&Mutant> = mutants
        .iter()
        .filter(|mutant| mutant.description.contains(only))
        .collect();
    if wanted.is_empty() {
        return Err(format!("no mutant's description contains {only:?}").into());
    }
    let next = AtomicUsize::new(0);
    let verdicts = Mutex::new(BTreeMap::new());
    let started = Instant::now();
    thread::scope(|scope| {
        let worker = |job: usize| -> io::Result<()> {
            let output = folder.join(format!("said-{job}.txt"));
            while let Some(mutant) = wanted.get(next.fetch_add(1, Ordering::Relaxed)) {
                let verdict = run_tests(("MUTANT", &mutant.number.to_string()), &tests, &output)?;
                if matches!(verdict, Verdict::Survived) {
                    println!("survived: {}", mutant.description);
                }
                let mut verdicts = verdicts.lock().unwrap_or_else(PoisonError::into_inner);
                verdicts.insert(mutant.number, verdict);
                if verdicts.len() % 50 == 0 {
                    let seconds = started.elapsed().as_secs();
                    println!("{} of {} after {seconds} s", verdicts.len(), wanted.len());
                }
            }
            Ok(())
        };
        let workers: Vec<_> = (0..jobs)
            .map(|job| scope.spawn(move || worker(job)))
            .collect();
        workers
            .into_iter()
            .try_for_each(|worker| worker.join().unwrap_or_else(|panic| resume_unwind(panic)))
    })?;
    let verdicts = verdicts
        .into_inner()
        .unwrap_or_else(PoisonError::into_inner);
    report(&wanted, &verdicts, &folder.join("fates.txt"))
}

/// Writes the result of each mutant, and prints the survivors and the totals.
fn report(wanted: &[&Mutant], verdicts: &BTreeMap<u32, Verdict>, list: &Path) -> Outcome<()> {
    let mut lines = String::new();
    let (mut stopped, mut survived) = (0, 0);
    println!("\nsurvivors:");
    for Mutant {
        number,
        description,
    } in wanted
    {
        match verdicts.get(number) {
            Some(Verdict::Caught(test)) => writeln!(lines, "{description}: caught by {test}")?,
            Some(Verdict::Stopped(test)) => {
                stopped += 1;
                writeln!(lines, "{description}: {test} was stopped")?;
            }
            Some(Verdict::Survived) | None => {
                survived += 1;
                println!("{description}");
                writeln!(lines, "{description}: survived")?;
            }
        }
    }
    fs::write(list, lines)?;
    println!("\nwhich test caught which: {}", list.display());
    let (all, failed) = (wanted.len(), wanted.len() - stopped - survived);
    println!("{all} mutants, {failed} caught, {stopped} stopped, {survived} survived");
    Ok(())
}

/// Inserts all mutants into the copy.
fn plant(tree: &Path) -> Outcome<Vec<Mutant>> {
    let mut mutator = Mutator::default();
    for name in FILES {
        let path = tree.join("src").join(name);
        let mutated = mutator.mutate(name, &fs::read_to_string(&path)?)?;
        fs::write(path, mutated)?;
    }
    tree::allow_lints(tree, SWITCH)?;
    Ok(mutator.mutants)
}
