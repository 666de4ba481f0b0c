//! The fields that placement adds to the status.

use std::collections::BTreeSet;

use almadia_host::{GroupReport, HostReport, PlacementReport};
use serde_json::{Value, json};

use crate::database::{Database, Routes};

fn ids(names: &[String]) -> BTreeSet<u64> {
    names.iter().filter_map(|it| it.parse().ok()).collect()
}

/// Returns the fields of a region that this node does not have.
pub(super) fn without_replica() -> Value {
    json!({
        "role": "None", "leader": null, "why_no_leader": null, "term": 0, "last": 0, "committed": 0, "applied": 0, "uncommitted": 0,
        "unapplied": 0, "log_entries": 0, "asleep": false, "voters": [], "learners": [], "matched": [],
    })
}

pub(super) fn add_group(region: &mut Value, group: &GroupReport) {
    let moving = group.moving.as_ref();
    region["leader"] = json!(ids(group.leader.as_slice()).first());
    region["voters"] = json!(ids(&group.replicas));
    region["learners"] = json!(moving.map(|it| ids(&it.to)).unwrap_or_default());
    region["bytes"] = group.size_bytes.into();
    region["calls_per_second"] = group.calls_per_second.into();
    region["missing"] = group.missing.into();
    region["splitting"] = group.is_splitting.into();
    region["move"] = moving.map(|it| json!({ "reason": it.reason, "from": ids(&it.from), "to": ids(&it.to), "percent": it.percent, "leader": it.leader.parse::<u64>().ok() })).into();
}

pub(super) fn add_host(node: &mut Value, host: &HostReport) {
    node["zone"] = json!(host.zone);
    node["regions"] = host.replicas.into();
    node["bytes"] = host.size_bytes.into();
    node["calls_per_second"] = host.calls_per_second.into();
    node["draining"] = host.is_draining.into();
    node["nearly_full"] = host.is_nearly_full.into();
}

pub(super) fn summary(database: &Database, routes: &Routes, report: &PlacementReport) -> Value {
    let known: BTreeSet<u64> = routes.values().map(|it| it.id.0).collect();
    let unknown = report.groups.iter().filter(|it| !it.is_splitting).filter_map(|group| {
        let mut region = json!({ "region": group.name.parse().ok().filter(|id: &u64| !known.contains(id))? });
        add_group(&mut region, group);
        Some(region)
    });
    let unknown: Vec<Value> = unknown.collect();
    let is_placed =
        database.state.is_vacated().is_ok_and(|it| it) && database.first.groups().is_empty();
    let has_policy = database.policy().is_ok_and(|policy| {
        report
            .groups
            .iter()
            .all(|it| it.policy == policy && it.missing == 0 && it.leader.is_some())
    });
    // Unlike `are_whole`, this also notices ranges that overlap.
    let are_adjacent = routes
        .values()
        .zip(routes.keys().skip(1))
        .all(|(it, next)| it.range.end.as_ref() == Some(next));
    json!({
        "replicas": database.state.replicas().ok(),
        "at_rest": report.is_at_rest && report.is_current && is_placed && has_policy && are_adjacent && unknown.is_empty(),
        "paused": report.is_paused,
        "balancing": report.is_balancing,
        "unplaced": routes.values().filter(|it| it.shared().is_some()).count(),
        "obstacle": *database.placing.obstacle.lock(),
        "unknown_regions": unknown,
    })
}
