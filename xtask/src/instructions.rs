//! `cargo xtask instructions`: counts the instructions of each workload, and compares them with a
//! baseline.
//!
//! The baseline is `benches/peers/instructions.txt`, and the workloads are in
//! `benches/peers/src/bin/peers-count.rs` and `benches/host/src/count/`. A time depends on the load
//! of the machine. A count depends only on the compiler and the C library, so it reveals even a
//! small regression.

use std::error::Error;
use std::fmt;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::program;

/// A program that performs a workload a given number of times.
struct Counter {
    package: &'static str,
    program: &'static str,
    profile: &'static str,
    /// Each workload with its number of iterations.
    workloads: &'static [(&'static str, u32)],
}

const COUNTERS: [Counter; 2] = [
    Counter {
        package: "almadia-peers",
        program: "peers-count",
        profile: "bench",
        workloads: &CORE_WORKLOADS,
    },
    Counter {
        package: "almadia-host-bench",
        program: "cost-count",
        // As one unit of code generation, the host would take much longer to build.
        profile: "release",
        // These writes last for two periods in which the followers apply their entries.
        workloads: &[("floor_busy", 40_000), ("plain_busy", 40_000)],
    },
];

/// These numbers of iterations suffice to warm the buffers and to compact the logs.
const CORE_WORKLOADS: [(&str, u32); 12] = [
    ("commit_1", 2048),
    ("commit_64", 256),
    ("single_voter", 4096),
    ("drive_commit_1", 2048),
    ("drive_single_voter", 4096),
    ("follower_append", 4096),
    ("read_index", 2048),
    ("tick_idle", 65536),
    ("new", 4096),
    ("catch_up", 64),
    ("encode_64", 1024),
    ("decode_64", 1024),
];

/// The allowed growth of a count, in percent.
const TOLERATED: f64 = 3.0;

type Outcome<T> = Result<T, Box<dyn Error>>;

/// Counts the workloads whose names contain `only`. Compares them with the baseline, or records a
/// new one.
pub(crate) fn run(root: &Path, only: &str, record: bool) -> Outcome<()> {
    if record && !only.is_empty() {
        return Err("a baseline is recorded of all workloads: --record goes without --only".into());
    }
    let is_there = Command::new("valgrind").arg("--version").output().is_ok();
    if !is_there {
        return Err("valgrind counts the instructions: install the package valgrind".into());
    }
    let file = root.join("benches/peers/instructions.txt");
    let toolchain = toolchain()?;
    let baseline = if record {
        Baseline::default()
    } else {
        Baseline::read(&fs::read_to_string(&file)?)?
    };
    println!(
        "{:16} {:>12} {:>12} {:>8}",
        "workload", "now", "baseline", "change"
    );
    let mut now = Baseline {
        toolchain,
        counts: Vec::new(),
    };
    for counter in &COUNTERS {
        let wanted = || counter.workloads.iter().filter(|it| it.0.contains(only));
        if wanted().next().is_none() {
            continue;
        }
        let program = build(root, counter)?;
        for (name, times) in wanted() {
            let count = for_each(*times, |times| collected(&program, name, times))?;
            println!("{}", line(name, count, baseline.count(name)));
            now.counts.push(((*name).to_owned(), count));
        }
    }
    if record {
        return Ok(fs::write(&file, now.to_string())?);
    }
    let grown = now.grown_since(&baseline);
    if now.toolchain != baseline.toolchain {
        println!(
            "\nThe baseline is of {}, and this is {}: what differs may be the compiler's doing.",
            baseline.toolchain, now.toolchain
        );
        return Ok(());
    }
    if grown.is_empty() {
        return Ok(());
    }
    let names = grown.join(", ");
    Err(format!("grown by more than {TOLERATED} %, or without a baseline: {names}").into())
}

/// Returns the instructions of one iteration. Subtracts a run with `times` iterations from one with
/// twice as many, so that the setup does not count.
fn for_each(times: u32, count: impl Fn(u32) -> Outcome<u64>) -> Outcome<f64> {
    let (few, many) = (count(times)?, count(times * 2)?);
    let difference = many.checked_sub(few).ok_or("more work took less")?;
    // The baseline has one decimal place.
    Ok((difference as f64 * 10.0 / f64::from(times)).round() / 10.0)
}

/// Returns the instructions of a whole run of the program.
fn collected(program: &Path, name: &str, times: u32) -> Outcome<u64> {
    let ran = Command::new("valgrind")
        .args(["--tool=callgrind", "--callgrind-out-file=/dev/null"])
        .arg(program)
        .args([name, &times.to_string()])
        .output()?;
    let output = String::from_utf8_lossy(&ran.stderr);
    match total(&output) {
        Some(total) if ran.status.success() => Ok(total),
        Some(_) | None => Err(format!("{name} was not counted:\n{output}").into()),
    }
}

/// Returns the total at the end of callgrind's output.
fn total(output: &str) -> Option<u64> {
    let (_, rest) = output.rsplit_once("Collected :")?;
    rest.split_whitespace().next()?.parse().ok()
}

/// Builds the program, and returns its path.
fn build(root: &Path, counter: &Counter) -> Outcome<PathBuf> {
    let mut cargo = Command::new("cargo");
    cargo
        .args(["build", "--profile", counter.profile, "--locked"])
        .args(["--package", counter.package, "--bin", counter.program])
        .current_dir(root);
    program::build(counter.program, &mut cargo)
}

/// Returns the version of the compiler and its target.
fn toolchain() -> Outcome<String> {
    let output = Command::new("rustc").arg("-vV").output()?.stdout;
    let output = String::from_utf8(output)?;
    let version = output.lines().next().unwrap_or_default();
    let host = output.lines().find_map(|line| line.strip_prefix("host: "));
    Ok(format!("{version} on {}", host.unwrap_or_default()))
}

/// Formats a line of the table.
fn line(name: &str, now: f64, before: Option<f64>) -> String {
    let (before, change) = match before {
        Some(before) => (
            format!("{before:.1}"),
            format!("{:+.1} %", change(now, before)),
        ),
        None => ("-".into(), "-".into()),
    };
    format!("{name:16} {now:12.1} {before:>12} {change:>8}")
}

/// Returns the growth in percent.
fn change(now: f64, before: f64) -> f64 {
    (now / before - 1.0) * 100.0
}

/// The instruction counts of the workloads.
#[derive(Debug, Default, PartialEq)]
struct Baseline {
    /// The compiler that has built the workloads.
    toolchain: String,
    /// The name of each workload, and the instructions of one iteration.
    counts: Vec<(String, f64)>,
}

/// The prefix of the line that names the toolchain in the file.
const TOOLCHAIN: &str = "# With ";

impl Baseline {
    /// Parses the file. Its header names the toolchain, and each other line has a name and a count.
    fn read(text: &str) -> Outcome<Self> {
        let toolchain = text.lines().find_map(|line| line.strip_prefix(TOOLCHAIN));
        let lines = text.lines().filter(|line| !line.starts_with('#'));
        let counts = lines.map(|line| {
            let (name, count) = line.split_once(' ')?;
            Some((name.to_owned(), count.trim().parse().ok()?))
        });
        let counts: Option<Vec<_>> = counts.collect();
        Ok(Self {
            toolchain: toolchain.ok_or("the baseline has no toolchain")?.to_owned(),
            counts: counts.ok_or("the baseline has a line without a count")?,
        })
    }

    fn count(&self, name: &str) -> Option<f64> {
        let found = self.counts.iter().find(|(other, _)| other == name);
        found.map(|(_, count)| *count)
    }

    /// Returns the workloads that have grown too much, or that `before` lacks.
    fn grown_since(&self, before: &Self) -> Vec<&str> {
        let has_grown = |name: &str, now: f64| {
            let before = before.count(name);
            before.is_none_or(|before| change(now, before) > TOLERATED)
        };
        let grown = self.counts.iter();
        let grown = grown.filter(|(name, count)| has_grown(name, *count));
        grown.map(|(name, _)| name.as_str()).collect()
    }
}

/// Writes the format of the file.
impl fmt::Display for Baseline {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            f,
            "# Instructions of a repetition, by `cargo xtask instructions --record`."
        )?;
        writeln!(f, "{TOOLCHAIN}{}", self.toolchain)?;
        for (name, count) in &self.counts {
            writeln!(f, "{name:16} {count:12.1}")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::{Baseline, for_each, line, total};

    fn baseline(counts: &[(&str, f64)]) -> Baseline {
        Baseline {
            toolchain: "rustc 1.85.0 on a machine".into(),
            counts: counts
                .iter()
                .map(|(name, count)| ((*name).into(), *count))
                .collect(),
        }
    }

    #[test]
    fn the_total_is_what_callgrind_says_last() {
        let output = "==1== Events    : Ir\n==1== Collected : 1234567\n==1== \n";
        assert_eq!(total(output), Some(1_234_567));
        assert_eq!(total("==1== Collected : many"), None);
        assert_eq!(total("valgrind: no such program"), None);
    }

    #[test]
    fn what_comes_before_the_first_repetition_does_not_count() {
        let count = for_each(10, |times| Ok(5_000 + 25 * u64::from(times)));
        assert_eq!(count.expect("it is counted"), 25.0);
        assert!(for_each(10, |times| Ok(5_000 - u64::from(times))).is_err());
    }

    #[test]
    fn a_baseline_is_read_as_it_was_written() {
        let baseline = baseline(&[("commit_1", 24000.5), ("tick_idle", 10.1)]);
        let read = Baseline::read(&baseline.to_string()).expect("it was written");
        assert_eq!(read, baseline);
        assert!(Baseline::read("commit_1 24000\n").is_err());
        assert!(Baseline::read(&format!("{baseline}commit_64\n")).is_err());
    }

    #[test]
    fn only_what_has_grown_by_more_than_a_little_is_told() {
        let before = baseline(&[("less", 100.0), ("little", 100.0), ("much", 100.0)]);
        let now = baseline(&[
            ("less", 50.0),
            ("little", 102.9),
            ("much", 103.1),
            ("unknown", 1.0),
        ]);
        assert_eq!(now.grown_since(&before), ["much", "unknown"]);
    }

    #[test]
    fn a_line_tells_the_change() {
        let words = |line: String| line.split_whitespace().collect::<Vec<_>>().join(" ");
        let changed = line("commit_1", 101.0, Some(100.0));
        assert_eq!(words(changed), "commit_1 101.0 100.0 +1.0 %");
        assert_eq!(words(line("commit_1", 101.0, None)), "commit_1 101.0 - -");
    }
}
