//! The speed of the writers while a host takes or receives a large snapshot, and while it catches
//! up afterwards.

use std::error::Error;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread::{scope, sleep};
use std::time::{Duration, Instant};

use crate::processes::{HOSTS, Hosts, Load, Report};

const SNAPSHOT_BYTES: u64 = 1 << 30;
const LOAD: Load = Load {
    groups: 1,
    writers: 64,
    bytes: 128,
};
/// The time within which a snapshot has to begin and to end.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(300);

pub(crate) fn measure(directory: &Path) -> Result<(), Box<dyn Error>> {
    let mut hosts = Hosts::start(directory)?;
    hosts.answer(0, &format!("lead {SNAPSHOT_BYTES}"))?;
    let term = hosts.answer(0, "term")?;
    let usual = (0..crate::ROUNDS).map(|_| hosts.measure(LOAD));
    let usual = Report::median_of(usual.collect::<Result<_, _>>()?);
    println!("64 writers, 128 bytes: {usual}");
    let print = |name: &str, what: &str, rounds: &[Report]| {
        let speeds = rounds.iter().map(|it| it.per_second() / usual.per_second());
        let speeds: Vec<f64> = speeds.collect();
        println!("while {what}, each round: {speeds:.2?}");
        let slowest = speeds.into_iter().fold(f64::INFINITY, f64::min);
        println!("RATIO {name}_snapshot {slowest:.2}");
    };
    let [_, during] = rounds_with_snapshot(&mut hosts, 0, LOAD)?;
    print("takes", "a host takes 1 GiB", &during);
    hosts.kill_last();
    // The leader removes the entries that the last host lacks.
    let writers = 1024;
    rounds_with_snapshot(&mut hosts, 0, Load { writers, ..LOAD })?;
    hosts.start_next()?;
    let [_, during] = rounds_with_snapshot(&mut hosts, HOSTS - 1, LOAD)?;
    print("receives", "a host receives 1 GiB", &during);
    let all = rounds_with_snapshot(&mut hosts, 0, LOAD)?.concat();
    print(
        "after",
        "it catches up, and the leader takes the next snapshot",
        &all,
    );
    let elections = hosts.answer(0, "term")?.parse::<u64>()? - term.parse::<u64>()?;
    println!("{elections} elections\n");
    Ok(())
}

/// Writes until a host has completed a snapshot file. Returns the rounds before that file began,
/// and those in which it was incomplete.
fn rounds_with_snapshot(
    hosts: &mut Hosts,
    at: usize,
    load: Load,
) -> Result<[Vec<Report>; 2], Box<dyn Error>> {
    eprintln!("writing until host {at} has a new snapshot");
    let (directory, start) = (hosts.directory_of(at), Instant::now());
    let is_incomplete = || {
        let mut files = directory.read_dir().into_iter().flatten().flatten();
        files.any(|it| it.path().extension().is_some_and(|it| it == "incomplete"))
    };
    let mut rounds = [Vec::new(), Vec::new()];
    while rounds[1].is_empty() || is_incomplete() {
        if start.elapsed() > SNAPSHOT_TIMEOUT {
            return Err("the snapshot does not end".into());
        }
        let is_over = AtomicBool::new(false);
        let watch = || loop {
            match (is_incomplete(), is_over.load(Relaxed)) {
                (false, false) => sleep(Duration::from_millis(20)),
                (was_seen, _) => return was_seen,
            }
        };
        let (report, was_seen) = scope(|threads| {
            let (watcher, report) = (threads.spawn(watch), hosts.measure(load));
            is_over.store(true, Relaxed);
            (report, watcher.join().expect("it does not panic"))
        });
        rounds[usize::from(was_seen)].push(report?);
    }
    Ok(rounds)
}
