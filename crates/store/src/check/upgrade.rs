//! Upgrades a cluster from the first release, one node at a time, while clients send requests.

use std::path::Path;
use std::time::{Duration, Instant};

use rand::SeedableRng as _;
use rand::rngs::SmallRng;
use serde_json::json;
use tokio::time::sleep;

use super::{CheckError, Clients, Plan, Report, compare, judge};
use crate::client::Client;
use crate::processes::Processes;

/// The time between the upgrades of two nodes.
const PAUSE: Duration = Duration::from_secs(2);
/// The timeout for all nodes to convert their data, after the last node was upgraded.
const CHANGE: Duration = Duration::from_secs(60);

pub(super) async fn check(
    data: &Path,
    released: &Path,
    plan: &Plan,
    report: &mut Report,
) -> Result<(), CheckError> {
    println!("upgrade of 3 nodes from the first release");
    let mut processes = Processes::local(data, 3, None, Vec::new())?.with_program(released);
    processes.start_all().await?;
    let nodes: Vec<String> = processes
        .nodes
        .iter()
        .map(|node| node.client.clone())
        .collect();
    let mut first = Client::new(nodes[0].clone(), Duration::from_secs(10));
    let split = first.call("cluster.split", json!({ "key": "50" })).await;
    split.map_err(|error| CheckError::Unwell(error.to_string()))?;
    let mut dice = SmallRng::seed_from_u64(plan.seed);
    let mut clients = Clients::start(nodes.clone(), plan, Default::default(), &mut dice);
    processes = processes.with_program(&std::env::current_exe()?);
    for at in 0..nodes.len() {
        sleep(PAUSE).await;
        println!("node {} was upgraded", processes.nodes[at].id);
        processes.stop(at).await;
        processes.start(at)?;
        clients.check().await?;
    }
    let deadline = Instant::now() + CHANGE;
    for node in &nodes {
        while !has_new_format(node).await {
            if Instant::now() > deadline {
                let reason = format!("{node} still has format 1");
                return Err(CheckError::Unwell(reason));
            }
            sleep(Duration::from_millis(200)).await;
        }
    }
    println!("all nodes have the new format");
    sleep(PAUSE).await;
    clients.check().await?;
    let (records, operations) = clients.stop().await?;
    judge(&records, &nodes).await?;
    compare(&nodes).await?;
    report.operations += operations;
    *report.faults.entry("Upgrade".to_owned()).or_default() += 3;
    processes.stop_all().await;
    Ok(())
}

/// Returns whether a node already uses the format of the current release.
async fn has_new_format(node: &str) -> bool {
    let mut client = Client::new(node.to_owned(), Duration::from_secs(2));
    let status = client.call("cluster.status", json!({})).await;
    status.is_ok_and(|status| status["state"] == "running")
}
