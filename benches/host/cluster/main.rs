//! What a write costs on three hosts that are processes of this machine, and on three servers of
//! etcd.
//!
//! `cargo bench -p almadia-host-bench --bench cluster [-- NAMES...]`.
//!
//! Each write is durable on two of the three disks. The writers are in the processes that lead,
//! because a host is a library. The clients of etcd speak gRPC with its leader. Both keep the last
//! value of 10,000 keys: the hosts in memory, and etcd in its database on the disk. If the program
//! `etcd` is not installed, only the hosts are measured.
//!
//! Without names, it runs `writers`, `services`, `groups` and `idle`. `openraft`, `rates`,
//! `snapshots`, `state`, `many`, `busy`, `floor`, `servers`, `overload`, `tenants`, `placement` and
//! `growth` take minutes each.

mod busy;
mod cost_host;
mod etcd;
mod figure;
mod floor;
mod floor_host;
mod links;
mod many;
mod openraft;
mod overload;
mod placed_host;
mod placement;
mod processes;
mod rates;
mod server_process;
mod servers;
mod service;
mod snapshots;
mod state;
mod tenant_host;
mod tenants;
mod typed;
mod writers;

use std::error::Error;
use std::fs::File;
use std::io::Write;
use std::path::Path;
use std::sync::Barrier;
use std::thread::{scope, sleep};
use std::time::{Duration, Instant};

use self::etcd::Etcd;
use self::processes::{Hosts, Load, Report};

const ROUNDS: usize = 5;
/// The hosts and their peers take turns, because a shared machine is faster at some times than at
/// others.
const PEER_ROUNDS: usize = 9;
/// After this time, new groups have elected their leaders, and those without writes are idle.
const CALM: Duration = Duration::from_secs(20);

type Measure = fn(&Path) -> Result<(), Box<dyn Error>>;

/// The measurements that run only if they are named.
const LONG: [(&str, Measure); 10] = [
    ("snapshots", snapshots::measure),
    ("rates", rates::measure),
    ("state", state::measure),
    ("placement", placement::compare),
    ("growth", placement::grow),
    ("busy", busy::measure),
    ("floor", floor::measure),
    ("servers", servers::measure),
    ("tenants", tenants::measure),
    ("overload", overload::compare),
];

fn main() -> Result<(), Box<dyn Error>> {
    // Cargo adds `--bench`.
    let arguments = std::env::args().skip(1).filter(|it| it != "--bench");
    let arguments: Vec<String> = arguments.collect();
    if let [first, directory, address, cluster @ ..] = &*arguments {
        // `listen` binds the address, and some programs do that themselves.
        let builder = || {
            almadia_host::Host::builder(directory)
                .listen(address)
                .cluster(cluster)
        };
        let me = cluster.iter().position(|it| it == address);
        match &**first {
            "polling host" => return service::serve(builder().polling(true), address),
            "host" => return service::serve(builder(), address),
            "cost-placed" => return cost_host::serve_placed(builder(), me == Some(0)),
            "cost-plain" => return cost_host::serve_plain(builder(), address, me),
            "floor-host" => return floor_host::serve(directory, address, cluster),
            "large-state" => return state::serve(builder(), address),
            "many-groups" => return many::serve(builder()),
            "overloaded" => return overload::serve(directory, address, cluster),
            "placed" => return placed_host::serve(directory, address, cluster),
            "server" => return server_process::serve(directory, address, cluster),
            "tenant-host" => return tenant_host::serve(builder(), me == Some(0)),
            "typed" => return typed::serve(builder(), directory),
            _ => {}
        }
    }
    let is_wanted = |name: &str| arguments.is_empty() || arguments.iter().any(|it| it == name);
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR"))?;
    let is_named = |name: &str| arguments.iter().any(|it| it == name);
    if is_wanted("writers") || is_named("openraft") {
        compare(directory.path(), is_named("openraft"))?;
    }
    if is_wanted("services") {
        typed::compare(directory.path())?;
    }
    if is_wanted("groups") {
        let load = Load {
            groups: 48,
            writers: 10_000,
            bytes: 16,
        };
        println!("48 groups, 10,000 outstanding writes of 16 bytes");
        println!("{}\n", run(&mut Hosts::start(directory.path())?, load)?);
    }
    if is_wanted("idle") {
        let load = Load {
            groups: 10_000,
            writers: 100,
            bytes: 16,
        };
        println!("10,000 groups, of which 100 write");
        println!("{}\n", run(&mut Hosts::start(directory.path())?, load)?);
    }
    for (_, measure) in LONG.iter().filter(|(name, _)| is_named(name)) {
        measure(directory.path())?;
    }
    if is_named("many") {
        many::measure(directory.path())?;
        measure_idle_groups(directory.path())?;
    }
    Ok(())
}

/// Compares the hosts with their peers, with different numbers of writers.
fn compare(directory: &Path, has_openraft: bool) -> Result<(), Box<dyn Error>> {
    let mut hosts = Hosts::start(directory)?;
    let mut etcd = Etcd::start(directory)?;
    for writers in [1, 64, 1024] {
        let load = Load {
            groups: 1,
            writers,
            bytes: 128,
        };
        let openraft = has_openraft.then(|| openraft::start(directory, load));
        let mut openraft = openraft.transpose()?;
        let (mut reports, mut syncs) = (Vec::new(), [Vec::new(), Vec::new()]);
        let mut peers = [("etcd", Vec::new()), ("openraft", Vec::new())];
        for _ in 0..PEER_ROUNDS {
            reports.push(hosts.measure(load)?);
            if let Some(etcd) = &mut etcd {
                peers[0].1.push(etcd.measure(load)?);
            }
            if let Some(openraft) = &mut openraft {
                peers[1].1.push(openraft.measure(load)?);
            }
            if writers == 1 {
                syncs[0].push(sync_latency(directory, ["a", "b", "c"])?.as_secs_f64());
                syncs[1].push(sync_latency(directory, ["a"])?.as_secs_f64());
            }
        }
        println!("{writers} writers, 128 bytes");
        println!("host: {}", Report::median_of(reports.clone()));
        if writers == 1 {
            let latencies = reports.iter().map(|it| it.latency(50) as f64);
            let (latency, [sync, alone]) = (
                median(latencies.collect()),
                syncs.map(|it| median(it) * 1e6),
            );
            println!("one fdatasync while two other threads sync the same disk: {sync:.0} µs");
            println!("RATIO latency_in_syncs {:.2}", latency / sync);
            println!("one fdatasync on an idle disk: {alone:.0} µs");
            println!("RATIO latency_in_idle_syncs {:.2}", latency / alone);
        }
        let tails = reports
            .iter()
            .map(|it| it.latency(99) as f64 / it.latency(50) as f64);
        println!("RATIO tail_{writers} {:.2}", median(tails.collect()));
        for (peer, others) in peers.into_iter().filter(|it| !it.1.is_empty()) {
            println!("{peer}: {}", Report::median_of(others.clone()));
            let ratios = reports.iter().zip(&others);
            let ratios = ratios.map(|(own, other)| own.per_second() / other.per_second());
            println!("RATIO {peer}_{writers} {:.2}", median(ratios.collect()));
        }
        println!();
    }
    Ok(())
}

/// Compares the processor time of a write to 100 groups, with and without 100,000 idle ones.
fn measure_idle_groups(directory: &Path) -> Result<(), Box<dyn Error>> {
    let load = |groups| Load {
        groups,
        writers: 100,
        bytes: 16,
    };
    let (mut few, mut many) = (Hosts::start(directory)?, Hosts::start(directory)?);
    eprintln!("opening 100,100 groups");
    few.measure(load(100))?;
    many.measure(load(100_100))?;
    sleep(CALM);
    let mut ratios = Vec::new();
    // The difference is smaller than the spread of single rounds.
    for _ in 0..3 * ROUNDS {
        let without = few.measure(load(100))?.cpu_per_call();
        ratios.push(many.measure(load(100_100))?.cpu_per_call() / without);
    }
    println!("RATIO idle_100000 {:.2}\n", median(ratios));
    Ok(())
}

fn run(hosts: &mut Hosts, load: Load) -> Result<Report, Box<dyn Error>> {
    // Opens the groups.
    hosts.measure(load)?;
    sleep(CALM);
    let reports = (0..ROUNDS).map(|_| hosts.measure(load));
    Ok(Report::median_of(reports.collect::<Result<_, _>>()?))
}

/// Measures the time of one `fdatasync` while each of these files has a thread that syncs it.
fn sync_latency<const N: usize>(
    directory: &Path,
    files: [&str; N],
) -> Result<Duration, Box<dyn Error>> {
    let are_ready = Barrier::new(N);
    let sync = |name: &str| -> std::io::Result<Duration> {
        let mut file = File::create(directory.join(name))?;
        file.write_all(&vec![0; 64 << 20])?;
        file.sync_all()?;
        are_ready.wait();
        let end = Instant::now() + Duration::from_secs(1);
        let mut times = Vec::new();
        while Instant::now() < end {
            // Into space that the file has already, like the log.
            std::os::unix::fs::FileExt::write_all_at(&file, &[7; 256], times.len() as u64 * 256)?;
            let start = Instant::now();
            file.sync_data()?;
            times.push(start.elapsed().as_secs_f64());
        }
        Ok(Duration::from_secs_f64(median(times)))
    };
    let times = scope(|scope| {
        let running = files.map(|name| scope.spawn(move || sync(name)));
        running.map(|thread| thread.join().expect("it does not panic"))
    });
    Ok(times.into_iter().next().ok_or("no file")??)
}

/// Returns the middle of the values.
fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values.get(values.len() / 2).copied().unwrap_or_default()
}
