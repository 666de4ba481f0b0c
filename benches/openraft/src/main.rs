//! One node of openraft. `cargo bench -p almadia-host-bench --bench cluster -- openraft` builds
//! this program, and starts it three times.
//!
//! It has the arguments, the input and the output of a host of that benchmark. openraft itself
//! joins the writes that wait into batches, and sends them as a stream. The first argument can
//! contain `threads` for a runtime with several threads, and `wait` to let the log collect appends
//! for a millisecond.

mod log;
mod machine;
mod network;
#[path = "../../host/cluster/writers.rs"]
mod writers;

use std::collections::BTreeMap;
use std::error::Error;
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use bytes::Bytes;
use openraft::{BasicNode, Config, SnapshotPolicy};
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Write(Bytes);

impl fmt::Display for Write {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.0.len())
    }
}

openraft::declare_raft_types!(Types: D = Write, R = ());

type Raft = openraft::Raft<Types, machine::Values>;

fn config() -> Config {
    Config {
        heartbeat_interval: 100,
        election_timeout_min: 1000,
        election_timeout_max: 2000,
        max_payload_entries: 4096,
        // About as many entries as fit into the default log of almadia-host.
        snapshot_policy: SnapshotPolicy::LogsSinceLast(1_500_000),
        max_in_snapshot_log_to_keep: 100_000,
        ..Config::default()
    }
}

async fn start(
    directory: &str,
    address: &str,
    cluster: &[String],
    waits: bool,
) -> Result<(u64, Raft), Box<dyn Error>> {
    let nodes: BTreeMap<u64, _> = (0..).zip(cluster.iter().map(BasicNode::new)).collect();
    let own = nodes.iter().find(|it| it.1.addr == address);
    let id = *own.ok_or("the address is not in the cluster")?.0;
    let (log, values) = (
        log::Log::open(directory, waits)?,
        machine::Values::new(directory),
    );
    let config = Arc::new(config().validate()?);
    let raft = Raft::new(id, config, network::Network, log, values).await?;
    let listener = tokio::net::TcpListener::bind(address).await?;
    tokio::spawn(network::serve(listener, raft.clone()));
    if id == 0 {
        raft.initialize(nodes).await?;
    }
    Ok((id, raft))
}

/// Measures one round if this node leads.
async fn measure(id: u64, raft: &Raft, line: &str) -> Result<writers::Latencies, Box<dyn Error>> {
    let [mode @ ("1" | "rate"), count, bytes] = *Vec::from_iter(line.split(' ')) else {
        return Err("an unknown load".into());
    };
    let (count, bytes): (u32, usize) = (count.parse()?, bytes.parse()?);
    let waiting = raft.wait(None);
    let metrics = waiting
        .metrics(|it| it.current_leader.is_some(), "a leader")
        .await?;
    let count = if metrics.current_leader == Some(id) {
        count
    } else {
        0
    };
    let write = Write(vec![7; bytes].into());
    // A new leader refuses writes until a majority has answered it.
    for _ in 0..if count > 0 { 100 } else { 0 } {
        match raft.client_write(write.clone()).await {
            Ok(_) => break,
            Err(_) => tokio::time::sleep(Duration::from_millis(50)).await,
        }
    }
    let writer = |_| {
        let (raft, write) = (raft.clone(), write.clone());
        async move || drop(raft.client_write(write.clone()).await.expect("it leads"))
    };
    Ok(match mode {
        "rate" => writers::run_at(count, writer(0)).await,
        _ => writers::run((0..count).map(writer).collect()).await,
    })
}

fn main() -> Result<(), Box<dyn Error>> {
    let arguments: Vec<String> = std::env::args().collect();
    let [_, tuning, directory, address, cluster @ ..] = &*arguments else {
        return Err("run `cargo bench -p almadia-host-bench --bench cluster -- openraft`".into());
    };
    let mut runtime = match tuning.contains("threads") {
        true => tokio::runtime::Builder::new_multi_thread(),
        false => tokio::runtime::Builder::new_current_thread(),
    };
    runtime.enable_all().build()?.block_on(async {
        let (id, raft) = start(directory, address, cluster, tuning.contains("wait")).await?;
        while let Some(line) = tokio::task::spawn_blocking(|| io::stdin().lines().next()).await? {
            let latencies = measure(id, &raft, &line?).await?;
            let latencies: Vec<String> = latencies.iter().map(u64::to_string).collect();
            println!("{}", latencies.join(" "));
        }
        Ok(())
    })
}
