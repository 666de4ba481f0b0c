//! What it costs to spread writes over many placed services, and what idle ones cost a single writer.

use std::error::Error;
use std::path::Path;
use std::thread::sleep;
use std::time::Duration;

use crate::processes::{HOSTS, Hosts, Report};
use crate::{ROUNDS, median};

/// Starts a cluster with this number of tenants. Without any, placement stays disabled.
fn start(directory: &Path, tenants: usize) -> Result<Hosts, Box<dyn Error>> {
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

/// Lets two clusters take turns. Prints both, and the median ratio of the second to the first one.
fn compare(
    directory: &Path,
    (name, line): (&str, &str),
    counts: [usize; 2],
    value: fn(&Report) -> f64,
) -> Result<(), Box<dyn Error>> {
    let mut clusters = [start(directory, counts[0])?, start(directory, counts[1])?];
    let mut reports = [Vec::new(), Vec::new()];
    for _ in 0..ROUNDS {
        for (cluster, reports) in clusters.iter_mut().zip(&mut reports) {
            // The other cluster has to come to rest.
            sleep(Duration::from_secs(1));
            reports.push(cluster.measure_line(line)?);
        }
    }
    for (count, reports) in counts.iter().zip(&reports) {
        println!(
            "{count} placed services: {}",
            Report::median_of(reports.clone())
        );
    }
    let pairs = reports[0].iter().zip(&reports[1]);
    let ratios = pairs.map(|(few, many)| value(many) / value(few));
    println!("RATIO {name} {:.2}\n", median(ratios.collect()));
    Ok(())
}

pub(crate) fn measure(directory: &Path) -> Result<(), Box<dyn Error>> {
    println!("256 writers on one host, each write to a random service");
    let spread = ("spread_10000", "spread 256");
    compare(directory, spread, [100, 10_000], Report::per_second)?;
    println!("1 writer to the first group");
    let beside = ("latency_beside_1000", "first 1");
    compare(directory, beside, [0, 1000], |it| it.latency(50) as f64)
}
