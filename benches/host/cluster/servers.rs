//! The processor time of a write if each of three servers runs several hosts in one process.
//! Afterwards, one server is killed, and each group must still accept writes.

use std::path::Path;
use std::thread::sleep;
use std::time::{Duration, Instant};

use almadia_host_bench::Outcome;

use crate::processes::{HOSTS, Hosts};
use crate::server_process::{GROUPS, WRITERS};
use crate::{ROUNDS, median};

const HOSTS_OF_SERVER: [usize; 3] = [1, 2, 4];
const ENGINE: &str = "almadia-core";
/// A round continues for this time, so that it includes the work that a host postpones.
const AFTERMATH: Duration = Duration::from_millis(1500);
const LONGEST_WAIT: Duration = Duration::from_secs(120);

fn start(directory: &Path, hosts: usize) -> Outcome<Hosts> {
    let program = std::env::current_exe()?;
    let mut servers = Hosts::start_some(program, "server", directory, HOSTS * hosts)?;
    servers.answer(0, "form")?;
    servers.answer(0, "create")?;
    servers.sum("find")?;
    Ok(servers)
}

/// Returns the microseconds for a write on all threads, and on the busiest engine.
fn round(servers: &mut Hosts) -> Outcome<[f64; 2]> {
    let (total, engines) = (servers.cpu_seconds()?, servers.seconds_of_each(ENGINE)?);
    let writes = servers.sum("write")? as f64;
    sleep(AFTERMATH);
    let later = servers.seconds_of_each(ENGINE)?;
    let threads = Vec::from_iter(later.iter().map(|(id, now)| now - engines[id]));
    // Each engine has two threads that take turns. They are started one after the other.
    let used = threads.chunks(2).map(|it| it.iter().sum::<f64>());
    let times = [servers.cpu_seconds()? - total, used.fold(0.0, f64::max)];
    Ok(times.map(|it| it / writes * 1e6))
}

/// Checks that any server may fail, and then kills one.
fn lose_a_server(mut servers: Hosts) -> Outcome {
    let end = Instant::now() + LONGEST_WAIT;
    // A follower that has not caught up does not count yet.
    while servers.sum("groups at risk")? > 0 {
        if Instant::now() > end {
            return Err("a group has its majority on one server".into());
        }
        sleep(Duration::from_secs(1));
    }
    servers.kill_last();
    if !servers.ask(0..1, "write to each", LONGEST_WAIT)? {
        return Err("a group has not survived the loss of a server".into());
    }
    Ok(())
}

pub(crate) fn measure(directory: &Path) -> Outcome {
    println!("{WRITERS} writers on all hosts, each write to a random one of {GROUPS} services");
    let mut sides = Vec::new();
    for hosts in HOSTS_OF_SERVER {
        let mut servers = start(directory, hosts)?;
        // The buffers grow in the first round.
        round(&mut servers)?;
        sides.push((hosts, servers, Vec::new()));
    }
    for _ in 0..ROUNDS {
        for (_, servers, rounds) in &mut sides {
            rounds.push(round(servers)?);
        }
    }
    for (hosts, servers, rounds) in sides {
        let [total, engine] = [0, 1].map(|at| median(rounds.iter().map(|it| it[at]).collect()));
        println!("{hosts} hosts on a server: {total:.1} µs, {engine:.1} µs on the busiest engine");
        lose_a_server(servers)?;
        println!("all groups, the first group and the catalog survive the loss of a server");
    }
    println!();
    Ok(())
}
