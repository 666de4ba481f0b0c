//! The result of `cluster.status`: the cluster as this node sees it.
//!
//! Owns the form of the result.

mod placed;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use almadia_host::Status;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use serde_json::{Map, Value, json};

use crate::database::{Database, Route, are_whole, group_in};

/// If a new report about placement takes longer than this, the status shows the last one.
const REPORT: Duration = Duration::from_millis(300);

pub(super) async fn status(database: &Database) -> Value {
    if database.has_placement() {
        drop(tokio::time::timeout(REPORT, database.placing.new_report()).await);
    }
    let (routes, report) = (database.routes(), database.placing.report());
    let describe = |route: &Route| {
        let mut json = database
            .status_of(route)
            .map_or_else(placed::without_replica, |it| replica(&it));
        let show = |bytes: &Vec<u8>| String::from_utf8_lossy(bytes).into_owned();
        (json["region"], json["version"]) = (route.id.0.into(), route.version.into());
        (json["start"], json["end"]) = (
            show(&route.range.start).into(),
            route.range.end.as_ref().map(show).into(),
        );
        json["start_base64"] = BASE64.encode(&route.range.start).into();
        if let Some(group) = route
            .placed()
            .and_then(|it| group_in(report.as_ref()?, it.name()))
        {
            placed::add_group(&mut json, group);
        }
        json
    };
    let regions: Vec<Value> = routes.values().map(|it| describe(it)).collect();
    // The range of a parent can be outdated, and then hides its new half.
    let may_split = match &report {
        Some(it) => !it.is_current || it.groups.iter().any(|it| it.is_splitting),
        None => database.has_placement(),
    };
    let mut json = json!({
        "node": database.node,
        // With this time, a second call shows how fast something grows.
        "uptime_seconds": database.metrics.uptime().as_secs_f64(),
        "state": database.first.status().state.to_string(),
        "nodes": nodes(database),
        "regions": regions,
        "has_all_regions": are_whole(&routes) && !may_split,
    });
    if let Some(report) = report {
        json["placement"] = placed::summary(database, &routes, &report);
    }
    json
}

/// Returns a description of each member of the cluster, by the name of the member.
pub(super) fn nodes(database: &Database) -> Map<String, Value> {
    let clients = database.state.clients().unwrap_or_default();
    let replicas = database.first.status().replicas;
    let routes = database.routes();
    let regions: Vec<Status> = routes
        .values()
        .filter_map(|it| it.shared())
        .chain([&database.first])
        .map(|it| it.status())
        .collect();
    let report = database.placing.report();
    // While a node takes the place of a lost one, it votes only in some regions. This node may lack
    // some of them.
    let is_known = report.is_some() || database.are_all(&routes);
    let votes = |replica| {
        let votes = |region: &Status| region.replicas.get(&replica).is_some_and(|it| it.is_voter);
        is_known && regions.iter().all(votes)
    };
    let nodes = replicas.into_iter().map(|(replica, node)| {
        let client = node.name.parse().ok().and_then(|id: u64| clients.get(&id));
        let client = client.cloned().unwrap_or_default();
        let mut json = json!({
            "peer": node.address,
            "client": client,
            "reachable": node.is_reachable,
            "replica": replica,
            "votes": votes(replica),
        });
        if let Some(host) = report
            .iter()
            .flat_map(|it| &it.hosts)
            .find(|it| it.name == node.name)
        {
            placed::add_host(&mut json, host);
        }
        (node.name, json)
    });
    nodes.collect()
}

fn replica(status: &Status) -> Value {
    let names = status.replicas.iter();
    // The id of each replica, with the id of its node.
    let nodes: BTreeMap<u64, u64> = names
        .filter_map(|(replica, it)| Some((*replica, it.name.parse().ok()?)))
        .collect();
    let matched = status.replicas.iter().filter_map(|(replica, it)| {
        let node = nodes.get(replica)?;
        Some(json!({ "node": node, "index": it.last_entry }))
    });
    let members = |is_voter: bool| -> BTreeSet<u64> {
        let replicas = status.replicas.iter();
        let replicas = replicas.filter(|(_, it)| it.is_voter == is_voter);
        let members = replicas.filter_map(|(replica, _)| nodes.get(replica).copied());
        members.collect()
    };
    json!({
        "role": role(status),
        "leader": status.leader.and_then(|leader| nodes.get(&leader)),
        "why_no_leader": status.no_leader,
        "term": status.term,
        "last": status.last_entry,
        "committed": status.committed,
        "applied": status.last_applied,
        "uncommitted": status.last_entry.saturating_sub(status.committed),
        "unapplied": status.committed.saturating_sub(status.last_applied),
        "log_entries": status.log_entries,
        "asleep": status.is_idle,
        "voters": members(true),
        "learners": members(false),
        "matched": matched.collect::<Vec<_>>(),
    })
}

const fn role(status: &Status) -> &'static str {
    match (status.is_leader, status.leader) {
        (true, _) => "Leader",
        (false, Some(_)) => "Follower",
        (false, None) => "Candidate",
    }
}
