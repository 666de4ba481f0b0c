//! The processor time of a write, by the number of placed services among which 256 writers choose.

use std::error::Error;
use std::path::Path;
use std::thread::sleep;
use std::time::Duration;

use crate::processes::Report;
use crate::{ROUNDS, median, tenants};

const COUNTS: [usize; 3] = [1, 16, 1000];

pub(crate) fn measure(directory: &Path) -> Result<(), Box<dyn Error>> {
    println!("256 writers on one host, each write to a random one of the busy services");
    let mut hosts = tenants::start(directory, COUNTS[2])?;
    let mut rounds = COUNTS.map(|_| Vec::new());
    for _ in 0..ROUNDS {
        // The services of the last round compare their results, and fall asleep.
        sleep(Duration::from_secs(6));
        for (count, reports) in COUNTS.iter().zip(&mut rounds) {
            reports.push(hosts.measure_line(&format!("spread {count}"))?);
        }
    }
    for (count, reports) in COUNTS.iter().zip(&rounds) {
        println!("{count} busy: {}", Report::median_of(reports.clone()));
    }
    for (count, reports) in COUNTS.iter().zip(&rounds).skip(1) {
        let pairs = reports.iter().zip(&rounds[0]);
        let ratios = pairs.map(|(many, one)| many.cpu_per_call() / one.cpu_per_call());
        println!("RATIO busy_{count} {:.2}", median(ratios.collect()));
    }
    println!();
    Ok(())
}
