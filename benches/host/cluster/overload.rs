//! The goodput on limited links, beside etcd: by the offered load, and over time through an outage.
//!
//! Writes begin at a fixed rate on the server that leads at first. Each measurement has a new
//! cluster with default settings.

use std::error::Error;
use std::path::Path;
use std::process::Command;
use std::rc::Rc;
use std::sync::Arc;
use std::thread::{scope, sleep, spawn};
use std::time::Duration;

use almadia_etcd::{Servers, connect, put};
use almadia_host::{Bytes, Host};
use almadia_processes::Dialogue;
use tokio::time::{Instant, sleep_until, timeout};

use crate::figure::{Plot, draw_goodput};
use crate::links::{BANDWIDTH, Links};
use crate::processes::{HOSTS, addresses};
use crate::service::Values;

type Outcome<T> = Result<T, Box<dyn Error>>;

static VALUE: [u8; 32 << 10] = [7; 32 << 10];
const CAPACITY: f64 = BANDWIDTH as f64 / VALUE.len() as f64;
const TIMEOUT: Duration = Duration::from_secs(5);
/// The second at which an outage begins, and from which a constant load is measured.
const WARM_SECONDS: u64 = 12;

#[derive(Clone, Copy)]
struct Run {
    /// The offered load, as a multiple of the capacity.
    load: f64,
    seconds: u64,
    outage_seconds: u64,
}

impl Run {
    fn plan_outage(self, links: Arc<Links>) {
        spawn(move || {
            sleep(Duration::from_secs(WARM_SECONDS));
            links.interrupt(Duration::from_secs(self.outage_seconds));
        });
    }
}

/// The beginning and the end of each successful write, in seconds.
type Successes = Vec<(f64, f64)>;

fn block_on<T>(work: impl Future<Output = Outcome<T>>) -> Outcome<T> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    tokio::task::LocalSet::new().block_on(&runtime, work)
}

async fn offer(
    load: f64,
    seconds: u64,
    write: impl AsyncFn(u64) -> bool + 'static,
) -> Outcome<Successes> {
    let (start, write, mut tasks, mut successes) =
        (Instant::now(), Rc::new(write), Vec::new(), Vec::new());
    for number in 0..(load * CAPACITY * seconds as f64) as u64 {
        let (began, write) = (number as f64 / (load * CAPACITY), Rc::clone(&write));
        sleep_until(start + Duration::from_secs_f64(began)).await;
        tasks.push(tokio::task::spawn_local(async move {
            write(number)
                .await
                .then(|| (began, start.elapsed().as_secs_f64()))
        }));
    }
    for task in tasks {
        successes.extend(task.await?);
    }
    Ok(successes)
}

/// Runs a host, whose own relay is the first one in `cluster`. `lead` makes it the leader, and
/// `LOAD SECONDS` returns its successes.
pub(crate) fn serve(directory: &str, address: &str, cluster: &[String]) -> Outcome<()> {
    let builder = Host::builder(directory)
        .listen(address)
        .advertise(&cluster[0])
        .cluster(cluster);
    let host = builder.open(Values::default())?;
    for line in std::io::stdin().lines() {
        let successes = block_on(async {
            let line = line?;
            let Some((load, seconds)) = line.split_once(' ') else {
                host.ready().await?;
                host.transfer_leader(&cluster[0]).await?;
                return Ok(Vec::new());
            };
            let host = host.with_timeout(TIMEOUT);
            offer(load.parse()?, seconds.parse()?, async move |_| {
                host.write(&VALUE[..]).await.is_ok()
            })
            .await
        })?;
        println!("{}", serde_json::to_string(&successes)?);
    }
    Ok(())
}

fn run_hosts(directory: &Path, run: Run) -> Outcome<Successes> {
    let (directory, inner) = (tempfile::tempdir_in(directory)?, addresses(HOSTS)?);
    let (links, mut hosts) = (Links::start(&inner)?, Vec::new());
    for (at, address) in inner.iter().enumerate() {
        let mut command = Command::new(std::env::current_exe()?);
        command
            .arg("overloaded")
            .arg(directory.path().join(address))
            .arg(address);
        hosts.push(Dialogue::start(
            command.args(links.addresses.iter().cycle().skip(at).take(HOSTS)),
        )?);
    }
    hosts[0].send("lead")?;
    hosts[0].receive(Duration::from_secs(60))?;
    run.plan_outage(links);
    hosts[0].send(&format!("{} {}", run.load, run.seconds))?;
    Ok(serde_json::from_str(&hosts[0].receive(Duration::MAX)?)?)
}

fn run_etcd(directory: &Path, run: Run) -> Outcome<Successes> {
    let (directory, inner) = (tempfile::tempdir_in(directory)?, addresses(HOSTS)?);
    let links = Links::start(&inner)?;
    let servers = Servers::start_behind(
        directory.path(),
        addresses(HOSTS)?.into_iter().zip(inner).collect(),
        &links.addresses,
    )?;
    let servers = servers.ok_or("install etcd for this comparison")?;
    block_on(async {
        let (leader, mut clients) = (servers.leader().await?, Vec::new());
        for _ in 0..64 {
            clients.push(connect(&leader).await?);
        }
        run.plan_outage(links);
        let write = async move |number: u64| {
            let write = put(
                &clients[number as usize % clients.len()],
                &leader,
                number.to_string().into(),
                Bytes::from_static(&VALUE),
            );
            matches!(timeout(TIMEOUT, write).await, Ok(Ok(())))
        };
        offer(run.load, run.seconds, write).await
    })
}

/// Both clusters run at the same time, because they need little of the processor.
fn run_both(directory: &Path, run: Run) -> Outcome<[Successes; 2]> {
    scope(|scope| {
        let etcd = scope.spawn(|| run_etcd(directory, run).map_err(|it| it.to_string()));
        Ok([
            run_hosts(directory, run)?,
            etcd.join().expect("it does not panic")?,
        ])
    })
}

/// Returns the rate of these times within a period, in per cent of the capacity.
fn percent(times: impl Iterator<Item = f64>, from: u64, seconds: u64) -> f64 {
    let count = times
        .filter(|it| (from as f64..(from + seconds) as f64).contains(it))
        .count();
    100.0 * count as f64 / seconds as f64 / CAPACITY
}

pub(crate) fn compare(directory: &Path) -> Outcome<()> {
    println!(
        "links of 2 MiB/s and 50 ms, writes of 32 KiB with a timeout of 5 s. This takes six minutes"
    );
    let mut by_load = Plot::new(
        "Goodput by offered load",
        "offered load, as a multiple of the capacity",
    );
    for load in [0.5, 0.9, 2.0, 5.0, 10.0] {
        let all = run_both(
            directory,
            Run {
                load,
                seconds: WARM_SECONDS + 12,
                outage_seconds: 0,
            },
        )?;
        let [own, other] = all.map(|it| percent(it.iter().map(|&(_, end)| end), WARM_SECONDS, 12));
        println!(
            "{load} times the capacity: the goodput is {own:.0}% of it, and {other:.0}% with etcd"
        );
        by_load.add(load, [own, other]);
    }
    let mut by_time = Plot::new("70% load, no network from 12 s to 17 s", "seconds");
    for outage_seconds in [5, 60] {
        let (load, healed) = (0.7, WARM_SECONDS + outage_seconds + 15);
        let all = run_both(
            directory,
            Run {
                load,
                seconds: healed + 20,
                outage_seconds,
            },
        )?;
        let [own, other] = all
            .each_ref()
            .map(|it| percent(it.iter().map(|&(began, _)| began), healed, 15) / load);
        println!(
            "from 15 s after an outage of {outage_seconds} s: {own:.0}% of the writes succeed, and {other:.0}% with etcd"
        );
        for second in (0..healed + 20).filter(|_| outage_seconds == 5) {
            by_time.add(
                second as f64 + 0.5,
                all.each_ref()
                    .map(|it| percent(it.iter().map(|&(_, end)| end), second, 1)),
            );
        }
    }
    let path = Path::new(env!("CARGO_TARGET_TMPDIR")).join("overload.svg");
    draw_goodput(&path, &[by_load, by_time])?;
    println!("the plots are in {}\n", path.display());
    Ok(())
}
