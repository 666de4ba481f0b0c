//! What it costs to spread writes over many placed services, and what idle ones cost a single
//! writer.

use std::error::Error;
use std::path::Path;
use std::thread::sleep;
use std::time::Duration;

use crate::processes::{HOSTS, Hosts, Report};
use crate::{ROUNDS, median};

/// Starts a cluster with this number of tenants. Without any, placement stays disabled.
pub(crate) fn start(directory: &Path, tenants: usize) -> Result<Hosts, Box<dyn Error>> {
    let mut hosts = Hosts::start_as("tenant-host", directory)?;
    for at in 0..HOSTS {
        hosts.answer(at, "read 0")?;
    }
    if tenants > 0 {
        eprintln!("creating {tenants} services");
        hosts.answer(0, "enable")?;
        hosts.answer(0, &format!("create {tenants}"))?;
        hosts.answer(0, "write")?;
    }
    Ok(hosts)
}

/// Prints both sides, and the median ratio of the second to the first one. Each side has one list
/// of reports for each turn.
fn print(name: &str, sides: [(usize, Vec<Vec<Report>>); 2], value: fn(&Report) -> f64) {
    for (count, turns) in &sides {
        println!(
            "{count} placed services: {}",
            Report::median_of(turns.concat())
        );
    }
    let sum = |turn: &[Report]| turn.iter().map(value).sum::<f64>();
    let pairs = sides[0].1.iter().zip(&sides[1].1);
    let ratios = pairs.map(|(few, many)| sum(many) / sum(few));
    println!("RATIO {name} {:.2}\n", median(ratios.collect()));
}

/// A busy host compares the results of a service every five seconds. So a turn lasts twice as long,
/// and its last comparisons end before the next one.
fn spread(directory: &Path) -> Result<(), Box<dyn Error>> {
    println!(
        "256 writers on one host, each write to a random one of 100 or of all 10,000 services"
    );
    let (mut hosts, mut sides) = (
        start(directory, 10_000)?,
        [100, 10_000].map(|it| (it, Vec::new())),
    );
    for round in 1..=ROUNDS {
        eprintln!("round {round} of {ROUNDS}");
        sleep(Duration::from_secs(6));
        for (count, turns) in &mut sides {
            let turn = (0..5).map(|_| hosts.measure_line(&format!("spread {count}")));
            turns.push(turn.collect::<Result<_, _>>()?);
        }
    }
    print("spread_10000", sides, Report::per_second);
    Ok(())
}

fn latency(directory: &Path) -> Result<(), Box<dyn Error>> {
    println!("1 writer to the first group");
    let mut sides = [0, 1000].map(|it| (it, Vec::new()));
    let mut clusters = [start(directory, sides[0].0)?, start(directory, sides[1].0)?];
    for _ in 0..ROUNDS {
        for (cluster, (_, turns)) in clusters.iter_mut().zip(&mut sides) {
            // The other cluster has to come to rest.
            sleep(Duration::from_secs(1));
            turns.push(vec![cluster.measure_line("first 1")?]);
        }
    }
    print("latency_beside_1000", sides, |it| it.latency(50) as f64);
    Ok(())
}

pub(crate) fn measure(directory: &Path) -> Result<(), Box<dyn Error>> {
    spread(directory)?;
    latency(directory)
}
