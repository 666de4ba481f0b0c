//! The latency and the processor time at fixed rates of writes, with and without polling, beside
//! openraft.

use std::error::Error;
use std::path::Path;

use crate::processes::{Hosts, Load, Report};
use crate::{median, openraft};

const RUNS: usize = 3;
const BYTES: usize = 128;

pub(crate) fn measure(directory: &Path) -> Result<(), Box<dyn Error>> {
    // The peer gets the tuning for about the number of writes that overlap at this rate.
    for (rate, writers) in [(100, 1), (1000, 1), (10_000, 16)] {
        let load = Load {
            groups: 1,
            writers,
            bytes: BYTES,
        };
        let mut clusters = [
            ("polling", Hosts::start_as("polling host", directory)?),
            ("sleeping", Hosts::start(directory)?),
            ("openraft", openraft::start(directory, load)?),
        ];
        let mut reports = [const { Vec::new() }; 3];
        for _ in 0..RUNS {
            for ((_, cluster), reports) in clusters.iter_mut().zip(&mut reports) {
                reports.push(cluster.measure_line(&format!("rate {rate} {BYTES}"))?);
            }
        }
        println!("{rate} writes/s of {BYTES} bytes");
        let latency = |it: &Report| it.latency(50) as f64;
        for ((name, _), own) in clusters.iter().zip(&reports) {
            let of = |value: &dyn Fn(&Report) -> f64| median(own.iter().map(value).collect());
            println!(
                "{name}: median latency {:.0} µs, 99 % within {:.0} µs, {:.0} µs CPU time a write",
                of(&latency),
                of(&|it| it.latency(99) as f64),
                of(&Report::cpu_per_call) * 1e6
            );
        }
        for ((name, _), own) in clusters.iter().zip(&reports).take(2) {
            let ratio = |value: fn(&Report) -> f64| {
                let pairs = own.iter().zip(&reports[2]);
                median(pairs.map(|(own, peer)| value(own) / value(peer)).collect())
            };
            println!("RATIO {name}_latency_{rate} {:.2}", ratio(latency));
            println!("RATIO {name}_cpu_{rate} {:.2}", ratio(Report::cpu_per_call));
        }
        println!();
    }
    Ok(())
}
