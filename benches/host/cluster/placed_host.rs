//! One of the hosts of a cluster with placed groups. It writes to random groups, wherever they
//! live.

use std::error::Error;
use std::io;
use std::rc::Rc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::thread::JoinHandle;
use std::time::Duration;

use almadia_host::{Bytes, Host, Placeable, Placed, Policy};
use pollster::block_on;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

use crate::many::Counter;
use crate::processes::HOSTS;
use crate::service::{all, measure};
use crate::writers::{self, Latencies, ROUND};

pub(crate) const GROUPS: usize = 1000;
const COMMAND: Bytes = Bytes::from_static(&[7; 128]);

/// The number of replicas that this process has opened.
static OPENED: AtomicU64 = AtomicU64::new(0);
static IS_LOADING: AtomicBool = AtomicBool::new(true);

impl Placeable for Counter {
    type Question = ();
    type Answer = u64;

    fn answer(&self, (): ()) -> u64 {
        self.0
    }
}

/// Answers each line of the input with one line. The first three addresses form the cluster.
pub(crate) fn serve(
    directory: &str,
    address: &str,
    cluster: &[String],
) -> Result<(), Box<dyn Error>> {
    let builder = Host::builder(directory)
        .listen(address)
        .cluster(&cluster[..HOSTS])
        .repair_after(Duration::from_secs(5))
        .min_free_bytes(0);
    let host = builder
        .kind("counter", |_| {
            OPENED.fetch_add(1, Relaxed);
            Counter(0)
        })
        .open(())?;
    let (placement, mut groups, mut load) = (
        host.placement(),
        Rc::<[Placed<Counter>]>::from([]),
        Vec::new(),
    );
    let each = || (0..GROUPS).map(|it| (placement.clone(), it.to_string()));
    for line in io::stdin().lines() {
        let (line, mut answer) = (line?, String::new());
        let (command, number) = line
            .split_once(' ')
            .map_or(Ok((&*line, 0)), |(it, number)| {
                number.parse().map(|number| (it, number))
            })?;
        match command {
            "enable" => block_on(placement.enable())?,
            "add" => {
                let new = cluster[HOSTS..].iter().map(|it| (host.clone(), it.clone()));
                all(new.map(|(host, it)| async move { host.add_learner(it).await }))?
                    .into_iter()
                    .collect::<Result<(), _>>()?;
            }
            "remove" => block_on(host.remove_member(&cluster[number]))?,
            "create" => {
                let created = all(each().map(|(it, name)| async move {
                    it.create("counter", &name, Policy::replicas(3)).await
                }))?;
                groups = created.into_iter().collect::<Result<_, _>>()?;
            }
            "find" => {
                groups = all(each().map(|(it, name)| async move { it.group(&name).await }))?
                    .into_iter()
                    .collect::<Result<_, _>>()?
            }
            "writers" => answer = measure(saturate(&groups, number))?,
            "writes/s" => answer = measure(pace(&groups, number))?,
            "load" => load.extend((0..number).map(|_| keep_writing(groups.to_vec()))),
            "check" => answer = check(&groups, std::mem::take(&mut load))?.to_string(),
            "opened" => answer = OPENED.load(Relaxed).to_string(),
            _ => answer = serde_json::to_string(&block_on(placement.report())?)?,
        }
        println!("{answer}");
    }
    Ok(())
}

async fn saturate(groups: &Rc<[Placed<Counter>]>, writers: usize) -> Latencies {
    let writer = |_| {
        let groups = Rc::clone(groups);
        async move || {
            groups[rand::random_range(0..GROUPS)]
                .write(COMMAND)
                .await
                .expect("the host runs")
        }
    };
    writers::run((0..writers).map(writer).collect()).await
}

/// Begins writes at random times, whether earlier ones have ended or not.
async fn pace(groups: &[Placed<Counter>], per_second: usize) -> Latencies {
    let write = |_| {
        let (group, start) = (
            groups[rand::random_range(0..GROUPS)].clone(),
            Instant::now() + ROUND.mul_f64(rand::random()),
        );
        async move {
            sleep_until(start).await;
            group.write(COMMAND).await.expect("the host runs");
            start.elapsed().as_micros() as u64
        }
    };
    JoinSet::from_iter((0..per_second * ROUND.as_secs() as usize).map(write))
        .join_all()
        .await
}

/// The thread returns the number of its acknowledged writes to each group.
fn keep_writing(groups: Vec<Placed<Counter>>) -> JoinHandle<Vec<u64>> {
    std::thread::spawn(move || {
        let mut counts = vec![0; GROUPS];
        while IS_LOADING.load(Relaxed) {
            let at = rand::random_range(0..GROUPS);
            block_on(groups[at].write(COMMAND)).expect("the host runs");
            counts[at] += 1;
        }
        counts
    })
}

/// Ends the load, and checks that each write was applied exactly once. Returns their number.
fn check(
    groups: &[Placed<Counter>],
    load: Vec<JoinHandle<Vec<u64>>>,
) -> Result<u64, Box<dyn Error>> {
    IS_LOADING.store(false, Relaxed);
    let counts: Vec<_> = load
        .into_iter()
        .map(|it| it.join().expect("no write fails"))
        .collect();
    for (at, group) in groups.iter().enumerate() {
        assert_eq!(
            block_on(group.query(()))?,
            counts.iter().map(|it| it[at]).sum::<u64>(),
            "the writes in {group:?}"
        );
    }
    Ok(counts.iter().flatten().sum())
}
