//! How fast a cluster of three nodes is, compared with raft 0.7.0.
//!
//! Both crates run the same program (`group.rs`), with its storage in memory and all nodes in one
//! thread. They take turns, so that other work on the machine hits both. A ratio above 1 means that
//! this crate is faster. The names of workloads can be passed as arguments.

#![expect(
    clippy::duplicate_mod,
    reason = "the same program runs with both crates"
)]

mod ours;
mod theirs;

use std::time::{Duration, Instant};

/// The name of a workload, its commands in one round, and their bytes.
const WORKLOADS: [(&str, usize, usize); 3] = [
    ("raft_1x100", 1, 100),
    ("raft_32x100", 32, 100),
    ("raft_32x4096", 32, 4096),
];

/// The number of times that each crate runs.
const TURNS: usize = 41;
/// The time of one run.
const TURN: Duration = Duration::from_millis(50);

/// Returns the rounds per second.
fn measure(mut round: impl FnMut()) -> f64 {
    let start = Instant::now();
    let mut rounds = 0;
    while start.elapsed() < TURN {
        (0..20).for_each(|_| round());
        rounds += 20;
    }
    f64::from(rounds) / start.elapsed().as_secs_f64()
}

fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}

fn main() {
    let wanted: Vec<String> = std::env::args()
        .filter(|it| it.starts_with("raft_"))
        .collect();
    let is_wanted = |name: &str| wanted.is_empty() || wanted.iter().any(|it| it == name);
    for (name, commands, bytes) in WORKLOADS.into_iter().filter(|it| is_wanted(it.0)) {
        let mut ours = ours::group::Group::new();
        let mut theirs = theirs::group::Group::new();
        let mut speeds = Vec::new();
        let mut ratios = Vec::new();
        for _ in 0..TURNS {
            let speed = measure(|| ours.round(commands, bytes));
            ratios.push(speed / measure(|| theirs.round(commands, bytes)));
            speeds.push(speed * commands as f64);
        }
        println!("{name}: {:.0} commands per second", median(speeds));
        println!("RATIO {name} {:.2}", median(ratios));
    }
}
