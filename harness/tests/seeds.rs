//! Random runs in bulk: every seed keeps every promise of Raft and comes back afterwards.
//!
//! Owns the choice of profiles and the least that must have happened, so that runs which do nothing
//! fail.

use std::num::NonZero;
use std::thread;

use almadia_harness::recorder::{End, Options, Recording, Replay, StoredEntries};
use almadia_harness::{Action, Life, Profile, Simulated, Stats, record, run};

/// How many seeds the whole test runs. `ALMADIA_SEEDS` sets another number, for long runs.
const SEEDS: u64 = 2000;

fn number_from(variable: &str) -> Option<u64> {
    std::env::var(variable).ok()?.parse().ok()
}

/// What has happened in some of the runs.
#[derive(Default)]
struct Part {
    stats: Stats,
    violations: Vec<String>,
    joined: u64,
    partitions: u64,
}

fn run_all(seeds: impl Iterator<Item = u64>) -> Part {
    let mut part = Part::default();
    for seed in seeds {
        let profile = Profile::of_seed(seed);
        let (scenario, result) = record::<Simulated>(seed, &profile);
        let count = |is_one: fn(&Action) -> bool| {
            let actions = scenario.actions.iter();
            actions.filter(|it| is_one(it)).count() as u64
        };
        part.joined += count(|it| matches!(it, Action::Join { .. }));
        part.partitions += count(|it| matches!(it, Action::RecoverPartitioned));
        match result {
            Ok(stats) => part.stats += stats,
            Err(violation) => {
                let violation = format!("{}: {violation}", profile.name);
                part.violations.push(violation);
            }
        }
    }
    part
}

#[test]
fn every_seed_keeps_every_promise_and_recovers() {
    let first = number_from("ALMADIA_FIRST_SEED").unwrap_or(0);
    let seeds = number_from("ALMADIA_SEEDS").unwrap_or(SEEDS);
    let threads = thread::available_parallelism().map_or(1, NonZero::get);
    let parts = thread::scope(|scope| {
        let run = |part| {
            let seeds = (first..first + seeds).skip(part).step_by(threads);
            scope.spawn(move || run_all(seeds))
        };
        let running: Vec<_> = (0..threads).map(run).collect();
        let parts = running.into_iter().map(|thread| thread.join());
        parts.collect::<Result<Vec<_>, _>>().expect("no run panics")
    });
    let mut total = Stats::default();
    let mut violations = Vec::new();
    let (mut joined, mut partitions) = (0, 0);
    for part in parts {
        total += part.stats;
        violations.extend(part.violations);
        joined += part.joined;
        partitions += part.partitions;
    }
    println!("{seeds} seeds, {total}");
    let count = violations.len();
    violations.truncate(12);
    assert!(
        violations.is_empty(),
        "{count} violations:\n{}",
        violations.join("\n")
    );
    assert!(total.elections > 3 * seeds, "too few elections");
    assert!(total.commits > 40 * seeds, "too few commits");
    assert!(total.snapshots > seeds / 2, "too few snapshots");
    assert!(total.changes > seeds, "too few membership changes");
    assert!(total.crashes > 2 * seeds, "too few crashes");
    assert!(total.forwarded > seeds, "too few forwarded proposals");
    assert!(total.group_commits > seeds / 2, "too few group commits");
    assert!(joined > seeds / 20, "too few lost disks: {joined}");
    assert!(partitions > seeds / 3, "too few lasting partitions");
}

#[test]
fn nodes_that_build_their_membership_from_the_log_keep_every_promise() {
    for profile in Profile::replaying() {
        let runs = (0..25)
            .map(|seed| run(seed, &profile).unwrap_or_else(|it| panic!("{}: {it}", profile.name)));
        let changes: u64 = runs.map(|it| it.changes).sum();
        assert!(changes > 100, "{}: {changes} changes", profile.name);
    }
}

#[test]
fn changes_in_quick_succession_keep_every_promise() {
    for profile in Profile::hurried() {
        let runs = (0..40)
            .map(|seed| run(seed, &profile).unwrap_or_else(|it| panic!("{}: {it}", profile.name)));
        let changes: u64 = runs.map(|it| it.changes).sum();
        assert!(changes > 400, "{}: {changes} changes", profile.name);
    }
}

#[test]
fn directed_runs_keep_every_promise() {
    for profile in Profile::directed() {
        let runs = (0..30)
            .map(|seed| run(seed, &profile).unwrap_or_else(|it| panic!("{}: {it}", profile.name)));
        assert!(
            runs.map(|it| it.applied).sum::<u64>() > 1000,
            "{}",
            profile.name
        );
    }
}

#[test]
fn forced_elections_and_cancelled_transfers_keep_every_promise() {
    for profile in Profile::steered() {
        let runs = (0..40)
            .map(|seed| run(seed, &profile).unwrap_or_else(|it| panic!("{}: {it}", profile.name)));
        let (succeeded, failed) = runs.fold((0, 0), |sums, it| {
            (sums.0 + it.transfers, sums.1 + it.transfers_failed)
        });
        assert!(
            succeeded > 10 && failed > 10,
            "{}: {succeeded} and {failed} transfers",
            profile.name
        );
    }
}

#[test]
fn equal_seeds_make_equal_runs() {
    for seed in 0..32 {
        let profile = Profile::of_seed(seed);
        assert_eq!(run(seed, &profile), run(seed, &profile), "seed {seed}");
    }
    for seed in 0..32 {
        let (scenario, stats) = record::<Simulated>(seed, &Profile::of_seed(seed));
        assert_eq!(scenario.play(), stats, "seed {seed}");
    }
    let [one, other] =
        [4, 20].map(|seed| run(seed, &Profile::of_seed(seed)).map(|stats| stats.trace));
    assert_ne!(one, other);
}

/// Each node is recorded from its start to its crash, by half of the seeds with entries that are
/// only named.
#[test]
fn every_life_of_every_node_can_be_replayed() {
    const SEEDS: u64 = 90;
    let (mut lives, mut steps, mut bytes) = (0, 0, 0);
    for seed in 0..SEEDS {
        let stored_entries =
            [StoredEntries::Whole, StoredEntries::Named][usize::from(seed % 4 < 2)];
        let options = Options {
            stored_entries,
            hash_every: 16,
            ..Options::default()
        };
        let (scenario, unrecorded) = record::<Simulated>(seed, &Profile::of_seed(seed));
        let (recorded, nodes) = scenario.play_recorded::<Simulated>(options);
        assert_eq!(recorded, unrecorded, "recording changes nothing");
        for life in nodes {
            lives += 1;
            bytes += life.recording.len();
            steps += replay(life, seed);
        }
    }
    println!("{lives} lives, {steps} steps, {bytes} bytes");
    assert!(lives > 6 * SEEDS, "too few lives");
    assert!(steps > 1000 * SEEDS, "too few steps");
}

/// Makes all steps of a recording again, and compares the node that comes of it.
fn replay(life: Life, seed: u64) -> u64 {
    let recording = Recording::open(std::io::Cursor::new(life.recording));
    let mut replay = Replay::new(recording.expect("a recording"));
    let mut steps = 0;
    loop {
        match replay.next_step() {
            Ok(Some(_)) => steps += 1,
            Ok(None) => break,
            Err(error) => panic!("seed {seed}, node {}: {error}", life.node.id()),
        }
    }
    assert_eq!(replay.node(), Some(&life.node), "seed {seed}");
    assert_eq!(replay.end(), Some(End::Closed));
    steps
}
