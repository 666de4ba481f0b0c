//! `almadia-store check`: runs clusters of real processes with real faults, and checks that clients
//! do not notice the faults.
//!
//! Owns a run: a cluster, its clients, its faults, and the conditions at the end. No acknowledged
//! write may be lost, the history of each key must be linearizable, and all members must have the
//! same data.

use std::collections::{BTreeMap, HashMap};
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::{Value as Json, json};
use thiserror::Error;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use self::clients::{Records, Worker, key};
use self::faults::Faults;
use self::linearizable::{Event, Operation, Verdict};
use crate::client::{CallError, Client};

mod clients;
mod disks;
mod faults;
mod linearizable;
pub(crate) mod options;
mod proxy;

/// The number of clients that send requests at the same time.
const CLIENTS: usize = 8;
/// The timeout for the check whether the history of one key is linearizable.
const SEARCH: Duration = Duration::from_secs(60);
/// The timeout for a cluster to answer again after its last fault has ended.
const RECOVERY: Duration = Duration::from_secs(60);

/// Why a check fails.
#[derive(Debug, Error)]
pub(crate) enum CheckError {
    /// The check itself could not be carried out, for example because a process could not be
    /// started.
    #[error("the check cannot run: {0}")]
    Io(#[from] io::Error),
    /// The process of a node has ended unexpectedly.
    #[error("node {node} has ended unexpectedly, {status}; its last message: {said}")]
    Ended {
        /// The id of the node.
        node: u64,
        /// The exit status of the process.
        status: String,
        /// The last line that the node has logged.
        said: String,
    },
    /// A client has received an answer that is impossible in a correct cluster.
    #[error("a client has received an impossible result: {0}")]
    Nonsense(String),
    /// Writes are lost although a node had acknowledged them. The list contains their keys.
    #[error(
        "{} acknowledged writes are lost, for example the write to key {:?}",
        .0.len(), .0.first().map_or("", String::as_str)
    )]
    Lost(Vec<String>),
    /// The history of this key is not linearizable: a single copy of the data could not have given
    /// all these answers.
    #[error("the history of key {0} is not linearizable")]
    NotLinearizable(String),
    /// The check of this key's history has exceeded its timeout.
    #[error("it took too long to check whether the history of key {0} is linearizable")]
    Undecided(String),
    /// These two members have different data, although all faults have ended.
    #[error("nodes {0} and {1} have different data")]
    Differ(String, String),
    /// The cluster has not recovered from a fault in time.
    #[error("the cluster has not recovered: {0}")]
    Unwell(String),
}

/// The results of a successful check.
#[derive(Clone, Debug, Default)]
pub(crate) struct Report {
    /// The number of operations that clients have sent and nodes have answered.
    pub(crate) operations: u64,
    /// The number of faults, by their kinds.
    pub(crate) faults: BTreeMap<String, u64>,
}

/// The settings of a check.
#[derive(Clone, Debug)]
pub(crate) struct Plan {
    /// The number of nodes in each cluster. The clusters are checked one after another.
    pub(crate) sizes: Vec<u64>,
    /// The time for which each cluster runs with faults.
    pub(crate) each: Duration,
    /// The seed of the random faults.
    pub(crate) seed: u64,
    /// The consistency with which clients read. With `stale`, the check must fail, because such
    /// reads are not linearizable.
    pub(crate) reads: String,
    /// The number of replicas of each region, if the clusters use placement.
    pub(crate) replicas: Option<u8>,
}

/// Runs this program again in its own mount namespace, and returns the exit code of that run.
/// There, the check can mount a disk, and test what happens when this disk is full or hangs.
///
/// Returns `None` if this process already has its own mount namespace, or if it cannot get one. In
/// this case, the caller must run the check in this process.
#[must_use]
pub(crate) fn with_own_mounts() -> Option<i32> {
    disks::with_own_mounts()
}

/// Runs all clusters of a plan with faults, and checks each of them.
///
/// # Errors
///
/// The first problem that the check finds.
pub(crate) async fn run(data: &Path, plan: &Plan) -> Result<Report, CheckError> {
    let mut report = Report::default();
    for size in &plan.sizes {
        println!(
            "{size} nodes, {} s, seed {}",
            plan.each.as_secs(),
            plan.seed
        );
        check(&data.join(size.to_string()), *size, plan, &mut report).await?;
    }
    Ok(report)
}

async fn check(data: &Path, size: u64, plan: &Plan, report: &mut Report) -> Result<(), CheckError> {
    let mut dice = SmallRng::seed_from_u64(plan.seed ^ size);

    let of_faults = SmallRng::from_rng(&mut dice);
    let mut faults = Faults::start(data, size, plan, of_faults).await?;
    let records = Arc::default();
    if size >= 3 {
        read_behind(&mut faults, plan, &records).await?;
    }
    let mut clients = Clients::start(faults.clients(), plan, records, &mut dice);
    let start = Instant::now();
    let mut deadline = start + plan.each;
    while Instant::now() < deadline || faults.owes_kinds() {
        let (fault, is_slow) = (Instant::now(), faults.owes_kinds());
        faults.one(deadline).await?;
        // The slow faults must leave time for the other ones.
        if is_slow {
            deadline = deadline.max(Instant::now() + plan.each / 2);
        }
        println!(
            "{:6.1} s {:>9} operations; for {:.1} s, {}",
            start.elapsed().as_secs_f64(),
            clients.records.answered.load(Ordering::Relaxed),
            fault.elapsed().as_secs_f64(),
            faults.last
        );
        clients.check().await?;
        sleep(Duration::from_millis(dice.random_range(50..600))).await;
    }
    faults.heal().await?;
    let nodes = clients.nodes.clone();
    let (records, operations) = clients.stop().await?;
    judge(&records, &nodes).await?;
    compare(&nodes).await?;
    faults.wait_for_equal_replicas().await?;
    report.operations += operations;
    for (kind, count) in &faults.counts {
        *report.faults.entry(format!("{kind:?}")).or_default() += count;
    }
    let without_replica = faults.lose_majority().await?;
    let (excused, lost): (Vec<_>, Vec<_>) = lost_writes(&records, &nodes)
        .await?
        .into_iter()
        .partition(|key| without_replica.iter().any(|it| it.contains(key.as_bytes())));
    if !lost.is_empty() {
        return Err(CheckError::Lost(lost));
    }
    println!(
        "{}: {} acknowledged writes were only on the lost nodes {:?}",
        faults.last,
        excused.len(),
        &excused[..excused.len().min(10)]
    );
    *report.faults.entry("LostMajority".to_owned()).or_default() += 1;
    faults.stop().await
}

/// Reads from a node that has missed a write. Random faults do not reach this case in each run.
async fn read_behind(
    faults: &mut Faults,
    plan: &Plan,
    records: &Arc<Records>,
) -> Result<(), CheckError> {
    let nodes = faults.clients();
    let worker = |nodes: &[String]| {
        let dice = SmallRng::seed_from_u64(plan.seed);
        Worker::new(
            "first".to_owned(),
            nodes,
            &plan.reads,
            dice,
            Arc::clone(records),
        )
    };
    let (mut probe, mut client) = (worker(&nodes[..1]), worker(&nodes[1..3]));
    faults.heal().await?;
    // A node that has applied nothing yet answers no stale read.
    let read = timeout(RECOVERY, probe.wait_for_read()).await;
    read.map_err(|_| CheckError::Unwell("its first node answers no read".to_owned()))?
        .map_err(CheckError::Nonsense)?;
    faults.isolate_first();
    let read = timeout(RECOVERY, client.read_behind(nodes[0].clone())).await;
    read.map_err(|_| CheckError::Unwell("it accepts no write without its first node".to_owned()))?
        .map_err(CheckError::Nonsense)?;
    faults.heal().await
}

/// Clients that write and read until they are stopped.
struct Clients {
    nodes: Vec<String>,
    records: Arc<Records>,
    running: Vec<JoinHandle<Result<(), String>>>,
}

impl Clients {
    fn start(nodes: Vec<String>, plan: &Plan, records: Arc<Records>, dice: &mut SmallRng) -> Self {
        let start = |number| {
            let name = format!("client-{number}-{:x}", plan.seed);
            let (dice, records) = (SmallRng::from_rng(dice), Arc::clone(&records));
            tokio::spawn(Worker::new(name, &nodes, &plan.reads, dice, records).run())
        };
        let running = (0..CLIENTS).map(start).collect();
        Self {
            nodes,
            records,
            running,
        }
    }

    /// Returns an error if a client has already ended. Before [`stop`](Self::stop), a client ends
    /// only if it has received an answer that is impossible in a correct cluster.
    async fn check(&mut self) -> Result<(), CheckError> {
        match self.running.iter().position(JoinHandle::is_finished) {
            Some(ended) => Err(nonsense(self.running.swap_remove(ended).await)),
            None => Ok(()),
        }
    }

    /// Stops all clients. Returns their records, and the number of answered operations.
    async fn stop(self) -> Result<(Arc<Records>, u64), CheckError> {
        self.records.is_over.store(true, Ordering::Relaxed);
        for client in self.running {
            match client.await {
                Ok(Ok(())) => {}
                result => return Err(nonsense(result)),
            }
        }
        let operations = self.records.answered.load(Ordering::Relaxed);
        Ok((self.records, operations))
    }
}

fn nonsense(result: Result<Result<(), String>, tokio::task::JoinError>) -> CheckError {
    CheckError::Nonsense(match result {
        Ok(Ok(())) => "nothing".to_owned(),
        Ok(Err(answer)) => answer,
        Err(error) => error.to_string(),
    })
}

/// Returns the keys of acknowledged writes that are missing.
async fn lost_writes(records: &Records, nodes: &[String]) -> Result<Vec<String>, CheckError> {
    let found = read_all(nodes, "linearizable").await?;
    let once = records.once.lock().clone();
    let is_lost =
        |(key, is_acknowledged): &(String, bool)| *is_acknowledged && !found.contains_key(key);
    let lost = once.into_iter().filter(is_lost);
    Ok(lost.map(|(key, _)| key).collect())
}

/// Checks that no acknowledged write is lost, and that the history of each key is linearizable.
async fn judge(records: &Records, nodes: &[String]) -> Result<(), CheckError> {
    let lost = lost_writes(records, nodes).await?;
    if !lost.is_empty() {
        return Err(CheckError::Lost(lost));
    }
    let found = read_all(nodes, "linearizable").await?;
    for (number, events) in records.events.iter().enumerate() {
        let mut events = events.lock().clone();
        // The current value counts as the last read.
        let latest = |event: &Event| event.ended.unwrap_or(event.began);
        let now = events.iter().map(latest).max().unwrap_or_default() + Duration::from_secs(1);
        let value = found.get(&key(number));
        events.push(Event {
            operation: Operation::Read(value.and_then(|value| value.parse().ok())),
            began: now,
            ended: Some(now),
        });
        match linearizable::check(events, SEARCH) {
            Verdict::Linearizable => {}
            Verdict::Impossible => return Err(CheckError::NotLinearizable(key(number))),
            Verdict::Undecided => return Err(CheckError::Undecided(key(number))),
        }
    }
    Ok(())
}

/// Checks that all members have the same data. Waits for members that still have to apply some
/// writes.
async fn compare(nodes: &[String]) -> Result<(), CheckError> {
    let deadline = Instant::now() + RECOVERY;
    loop {
        let mut copies: Vec<(String, HashMap<String, String>)> = Vec::new();
        for (id, node) in (1..).zip(nodes) {
            if is_member(id, nodes).await {
                let one = [node.clone()];
                copies.push((node.clone(), read_all(&one, "stale").await?));
            }
        }
        let differ = copies.windows(2).find_map(|pair| {
            let [(one, here), (other, there)] = pair else {
                return None;
            };
            (here != there).then(|| (one.clone(), other.clone()))
        });
        match differ {
            None => return Ok(()),
            Some((one, other)) if Instant::now() > deadline => {
                return Err(CheckError::Differ(one, other));
            }
            Some(_) => sleep(Duration::from_millis(200)).await,
        }
    }
}

/// Returns whether a node is a member of all regions or of a cluster with placement, according to
/// the first node that knows a leader.
async fn is_member(id: u64, nodes: &[String]) -> bool {
    for node in nodes {
        let mut client = Client::new(node.clone(), Duration::from_secs(5));
        let Ok(status) = client.call("cluster.status", json!({})).await else {
            continue;
        };
        let regions = status["regions"].as_array().cloned().unwrap_or_default();
        let votes = |region: &Json| {
            let voters = region["voters"].as_array();
            voters.is_some_and(|voters| voters.contains(&json!(id)))
        };
        if regions.iter().any(|region| region["leader"].is_u64()) {
            return regions.iter().all(votes)
                || status["nodes"][id.to_string()]["regions"].is_u64();
        }
    }
    false
}

/// Returns all keys and their values. If a node does not answer, continues with the next node.
async fn read_all(
    nodes: &[String],
    consistency: &str,
) -> Result<HashMap<String, String>, CheckError> {
    let deadline = Instant::now() + RECOVERY;
    let mut at = 0;
    let mut found = HashMap::new();
    let mut start = json!("");
    loop {
        let mut client = Client::new(nodes[at].clone(), Duration::from_secs(10));
        let params = json!({ "start": start, "limit": 5_000, "consistency": consistency });
        match client.call("scan", params).await {
            Ok(mut answer) => {
                let pairs = answer["pairs"].as_array().cloned().unwrap_or_default();
                let text = |text: &Json| text.as_str().unwrap_or_default().to_owned();
                let pairs = pairs.iter();
                found.extend(pairs.map(|pair| (text(&pair["key"]), text(&pair["value"]))));
                start = answer["next"].take();
                if start.is_null() {
                    return Ok(found);
                }
            }
            Err(CallError::Unanswered(..) | CallError::Refused { code: -32000, .. })
                if Instant::now() < deadline =>
            {
                at = (at + 1) % nodes.len();
                sleep(Duration::from_millis(100)).await;
            }
            Err(error) => return Err(CheckError::Unwell(error.to_string())),
        }
    }
}
