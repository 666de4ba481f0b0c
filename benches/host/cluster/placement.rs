//! What further hosts cost, and how a cluster grows and shrinks under load.

use std::error::Error;
use std::path::Path;
use std::thread::sleep;
use std::time::{Duration, Instant};

use serde::Deserialize;

use crate::placed_host::GROUPS;
use crate::processes::{HOSTS, Hosts, Report};
use crate::{ROUNDS, median};

type Outcome<T> = Result<T, Box<dyn Error>>;

const STEP_TIMEOUT: Duration = Duration::from_secs(600);

/// The needed part of a `PlacementReport`.
#[derive(Deserialize)]
struct Summary {
    is_at_rest: bool,
    hosts: Vec<HostSummary>,
    groups: Vec<GroupSummary>,
}

#[derive(Deserialize)]
struct HostSummary {
    replicas: u32,
    leaders: u32,
    is_reachable: bool,
}

#[derive(Deserialize)]
struct GroupSummary {
    missing: u32,
}

fn start(directory: &Path, count: usize) -> Outcome<Hosts> {
    let mut hosts = Hosts::start_some(std::env::current_exe()?, "placed", directory, count)?;
    hosts.answer(0, "enable")?;
    Ok(hosts)
}

fn add(hosts: &mut Hosts, count: usize) -> Outcome<()> {
    (HOSTS..count).try_for_each(|_| hosts.start_next())?;
    hosts.answer(0, "add").map(drop)
}

/// Waits until the planner is at rest, and checks the balance.
fn rest(hosts: &mut Hosts, start: Instant) -> Outcome<()> {
    let summary = loop {
        sleep(Duration::from_secs(1));
        let mut summary: Summary = serde_json::from_str(&hosts.answer(0, "report")?)?;
        summary.hosts.retain(|it| it.is_reachable);
        if summary.is_at_rest
            && summary.hosts.len() == hosts.count()
            && summary.groups.iter().all(|it| it.missing == 0)
        {
            break summary;
        }
        assert!(
            start.elapsed() < STEP_TIMEOUT,
            "the planner does not come to rest"
        );
        eprint!(
            "replicas: {:?}  \r",
            Vec::from_iter(summary.hosts.iter().map(|it| it.replicas))
        );
    };
    let (replicas, leaders): (Vec<_>, Vec<_>) = summary
        .hosts
        .iter()
        .map(|it| (it.replicas, it.leaders))
        .unzip();
    println!(
        "at rest after {:.0?}: replicas {replicas:?}, leaders {leaders:?}",
        start.elapsed()
    );
    for counts in [replicas, leaders] {
        let mean = f64::from(counts.iter().sum::<u32>()) / counts.len() as f64;
        assert!(
            counts
                .iter()
                .all(|&it| (f64::from(it) - mean).abs() <= mean / 10.0),
            "a host is not within 10 % of the mean"
        );
    }
    Ok(())
}

/// Compares the processor time of a write on nine hosts and on three. The calls are spread evenly
/// over all hosts.
pub(crate) fn compare(directory: &Path) -> Outcome<()> {
    let mut clusters = Vec::new();
    for count in [3, 9] {
        let mut hosts = start(directory, count)?;
        add(&mut hosts, count)?;
        hosts.answer(0, "create")?;
        rest(&mut hosts, Instant::now())?;
        assert!(hosts.ask(0..count, "find", STEP_TIMEOUT)?);
        clusters.push(hosts);
    }
    // With writers that wait for their results, the faster cluster gets more writes, and so has
    // larger batches.
    for (load, unit) in [
        (900, "writes/s"),
        (4500, "writes/s"),
        (18_000, "writes/s"),
        (99, "writers"),
    ] {
        println!("{GROUPS} groups with three replicas, {load} {unit}, 128 bytes");
        let mut rounds = [Vec::new(), Vec::new()];
        for _ in 0..ROUNDS {
            for (hosts, reports) in clusters.iter_mut().zip(&mut rounds) {
                reports.push(hosts.measure_line(&format!("{unit} {}", load / hosts.count()))?);
                // The groups fall asleep.
                sleep(Duration::from_secs(1) / 2);
            }
        }
        let ratios = rounds[0]
            .iter()
            .zip(&rounds[1])
            .map(|(few, many)| many.cpu_per_call() / few.cpu_per_call());
        let (ratio, [few, many]) = (median(ratios.collect()), rounds.map(Report::median_of));
        println!(
            "3 hosts: {few}\n9 hosts: {many}\nRATIO nine_hosts_{load}_{} {ratio:.2}\n",
            unit.replace("/", "_per_")
        );
    }
    Ok(())
}

/// Lets a cluster grow from three hosts to six, lose one, and drain another one.
pub(crate) fn grow(directory: &Path) -> Outcome<()> {
    let mut hosts = start(directory, 6)?;
    hosts.answer(0, "create")?;
    rest(&mut hosts, Instant::now())?;
    hosts.answer(0, "load 16")?;

    println!("three hosts join");
    let start = Instant::now();
    add(&mut hosts, 6)?;
    rest(&mut hosts, start)?;
    let opened = (0..6)
        .map(|at| Ok(hosts.answer(at, "opened")?.parse::<usize>()?))
        .sum::<Outcome<usize>>()?;
    println!(
        "RATIO moved_replicas {:.2}",
        (opened - 3 * GROUPS) as f64 / (3 * GROUPS / 2) as f64
    );

    println!("one host is lost");
    hosts.kill_last();
    rest(&mut hosts, Instant::now())?;
    hosts.answer(0, "remove 5")?;

    println!("one host is drained");
    let start = Instant::now();
    hosts.answer(0, "remove 4")?;
    hosts.kill_last();
    rest(&mut hosts, start)?;
    println!(
        "{} acknowledged writes, each applied once\n",
        hosts.answer(0, "check")?
    );
    Ok(())
}
