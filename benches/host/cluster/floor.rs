//! The processor time of a write to one of many groups, as a multiple of that of the
//! [floor](almadia_host_bench::Floor).

use std::path::Path;
use std::thread::sleep;
use std::time::{Duration, Instant};

use almadia_host_bench::Outcome;

use crate::processes::Hosts;
use crate::{ROUNDS, median};

pub(crate) const WRITERS: usize = 256;
/// The time for which the writers write in each round.
pub(crate) const WRITING: Duration = Duration::from_secs(4);
/// A round continues for this time, so that it includes the work that a host postpones.
const AFTERMATH: Duration = Duration::from_millis(1500);
const ELECTION_TIME: Duration = Duration::from_secs(120);
const GROUPS: [usize; 2] = [1000, 20_000];
/// The first argument of the processes. Each one answers these lines with a number:
///
/// * `open N` opens N groups.
/// * `lead` asks for the leadership of every third group, and returns how many are missing.
/// * `write` returns the number of its writes in one round.
const SORTS: [&str; 3] = ["floor-host", "cost-plain", "cost-placed"];

fn start(sort: &'static str, directory: &Path, groups: usize) -> Outcome<Hosts> {
    let mut hosts = Hosts::start_as(sort, directory)?;
    hosts.sum(&format!("open {groups}"))?;
    let end = Instant::now() + ELECTION_TIME;
    while hosts.sum("lead")? > 0 {
        if Instant::now() > end {
            return Err("the leaders do not spread over the hosts".into());
        }
        sleep(Duration::from_millis(300));
    }
    Ok(hosts)
}

fn micros_for_a_write(hosts: &mut Hosts) -> Outcome<f64> {
    let before = hosts.cpu_seconds()?;
    let writes = hosts.sum("write")?;
    sleep(AFTERMATH);
    Ok((hosts.cpu_seconds()? - before) / writes as f64 * 1e6)
}

pub(crate) fn measure(directory: &Path) -> Outcome {
    println!("{WRITERS} writers, each write of 128 bytes to a random group");
    for groups in GROUPS {
        let mut sides = Vec::new();
        for sort in SORTS {
            let mut hosts = start(sort, directory, groups)?;
            // The buffers grow in the first round.
            micros_for_a_write(&mut hosts)?;
            sides.push(hosts);
        }
        let mut times = SORTS.map(|_| Vec::new());
        for _ in 0..ROUNDS {
            for (hosts, times) in sides.iter_mut().zip(&mut times) {
                times.push(micros_for_a_write(hosts)?);
            }
        }
        let [floor, plain, placed] = times.map(median);
        println!(
            "{groups} groups: floor {floor:.1} µs, plain {plain:.1} µs, placed {placed:.1} µs"
        );
        println!("RATIO floor_plain_{groups} {:.2}", plain / floor);
        println!("RATIO floor_placed_{groups} {:.2}\n", placed / floor);
    }
    Ok(())
}
