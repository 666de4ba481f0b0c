//! `cli verify`: translates between the methods of the nodes and the host's comparison of all
//! groups.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use almadia_host::{ChecksumFault, ChecksumReport, ChecksumSource};
use serde_json::{Value, json};

use super::table::printable;
use super::{Nodes, list, print};
use crate::Failure;

const PAUSE: Duration = Duration::from_secs(1);
/// The time between two lines about the progress.
const PROGRESS: Duration = Duration::from_secs(2);

struct Regions {
    nodes: Nodes,
    shown: Instant,
}

impl ChecksumSource for Regions {
    type Error = Failure;

    async fn groups(&mut self) -> Result<(Vec<u64>, bool), Failure> {
        let status = self.nodes.call("cluster.status", &json!({})).await?;
        let unknown = list(&status["placement"], "unknown_regions").unwrap_or_default();
        let regions = list(&status, "regions")?.iter().chain(unknown);
        let ids = regions.filter_map(|it| it["region"].as_u64());
        Ok((ids.collect(), status["has_all_regions"] == true))
    }

    async fn checksums(
        &mut self,
        region: u64,
    ) -> Result<BTreeMap<String, Result<u32, String>>, String> {
        let result = self
            .nodes
            .call("cluster.verify", &json!({ "region": region }))
            .await;
        let result = result.map_err(|it| it.to_string())?;
        let replicas = list(&result, "replicas").map_err(|it| it.to_string())?;
        Ok(replicas
            .iter()
            .map(|it| (it["node"].to_string(), checksum(it)))
            .collect())
    }

    async fn pause(&mut self) {
        tokio::time::sleep(PAUSE).await;
    }

    fn is_damage(&self, error: &str) -> bool {
        error.contains(" is damaged: ")
    }

    fn progress(&mut self, compared: usize, regions: usize) {
        if self.shown.elapsed() > PROGRESS {
            self.shown = Instant::now();
            eprintln!("{compared} of {regions} regions");
        }
    }
}

fn checksum(replica: &Value) -> Result<u32, String> {
    let checksum = replica["checksum"]
        .as_u64()
        .and_then(|it| it.try_into().ok());
    checksum.ok_or_else(|| replica["error"].as_str().unwrap_or_default().to_owned())
}

fn describe(fault: &ChecksumFault) -> String {
    match fault {
        ChecksumFault::Differs(sides) => {
            let sides = Vec::from_iter(sides.iter().map(|it| format!("node {}", it.join(" and "))));
            format!(
                "the data differs: {}; if most nodes agree, stop the other one, move its directory aside, and start it again",
                sides.join(" against ")
            )
        }
        ChecksumFault::Replica(node, reason) => format!("node {node} was not compared: {reason}"),
        ChecksumFault::Group(reason) => reason.clone(),
    }
}

pub(super) async fn run(nodes: Nodes) -> Result<(), Failure> {
    let shown = Instant::now();
    let report = ChecksumReport::collect(&mut Regions { nodes, shown }).await?;
    let equal = report.equal.len();
    if report.is_confirmed() {
        return print(&[format!("ok: the replicas of all {equal} regions are equal")]);
    }
    let faults = report.faults.iter().map(|(id, faults)| {
        let faults = Vec::from_iter(faults.iter().map(describe));
        printable(&format!("region {id}: {}", faults.join("; ")))
    });
    let gap = (!report.has_all_groups).then(|| {
        "the asked node: it does not know all regions, or has stopped answering".to_owned()
    });
    print(&Vec::from_iter(faults.chain(gap)))?;
    Err(format!("only {equal} regions are confirmed").into())
}
