//! The checks that placement comes to rest when the faults end, and that each group is then where
//! it should be.

use std::collections::{BTreeMap, BTreeSet};

use almadia_host::{GroupReport, PlacementReport};

use super::balance::{check_balance, outdated};
use super::healing::of_schedule;
use super::{Checks, Replicas, View, running_replicas};
use crate::service::record::Split;
use crate::service::units::{FIRST, name};

/// Returns why placement is not at rest.
pub(crate) fn find_unsettled(view: View<'_, '_>, replicas: &Replicas) -> Option<String> {
    let placed = &view.operator.placed;
    placed.replicas?;
    let Some(report) = placed
        .current_report()
        .filter(|_| placed.is_enabled && placed.to_create == 0)
    else {
        return Some("there is no report".to_owned());
    };
    let are_well = report.hosts.len() == view.operator.members.len()
        && report
            .hosts
            .iter()
            .all(|it| it.is_reachable && !it.is_sick && !it.is_nearly_full && !it.is_draining);
    if !report.is_at_rest || report.is_paused || !report.is_current || !are_well {
        return Some("the planner or a host is not done".to_owned());
    }
    if let Some(group) = report
        .groups
        .iter()
        .find(|it| it.missing > 0 || it.leader.is_none())
    {
        return Some(format!("a group is not complete: {group:?}"));
    }
    differences(view, replicas, report)
        .or_else(|| of_services(view))
        .or_else(|| outdated(view, report))
}

/// Returns a placed replica of a service that has a due timer, or not the version of the hosts.
fn of_services(view: View<'_, '_>) -> Option<String> {
    let cluster = view.cluster;
    let mut replicas = running_replicas(cluster, None).into_iter();
    replicas.find_map(|(at, replica)| {
        let group = replica.group;
        let is_service = cluster.history.lock().group(group).is_service;
        let schedules = cluster.machines[at].injector.schedules();
        let schedule = schedules.get(&group).filter(|_| is_service)?;
        let reason = of_schedule(view, group, schedule, Some(schedule.version))?;
        Some(format!("{reason}: group {group} on {}", name(at)))
    })
}

/// Compares the catalog with the engines, the state machines and the files.
fn differences(
    view: View<'_, '_>,
    replicas: &Replicas,
    report: &PlacementReport,
) -> Option<String> {
    let cluster = view.cluster;
    let machine = |host: &String| (0..cluster.machines.len()).find(|&at| name(at) == *host);
    let hosts = report
        .groups
        .iter()
        .flat_map(|group| group.replicas.iter().map(|it| (group.id, it)));
    let wanted: BTreeSet<_> = hosts
        .filter_map(|(id, it)| Some((id, machine(it)?)))
        .collect();
    let (running, mut ends) = (running_replicas(cluster, None), BTreeMap::new());
    if let Some(it) = running
        .iter()
        .find(|(_, it)| *ends.entry(it.group).or_insert(it.last_index) != it.handed)
    {
        return Some(format!("a replica does not catch up: {it:?}"));
    }
    let mut files = BTreeSet::new();
    for (at, running) in cluster.running() {
        let names = cluster.machines[at].file_names();
        let snapshots = names
            .iter()
            .filter_map(|it| u64::from_str_radix(it.split_once('-')?.0, 16).ok());
        // A recovery can take back an adoption.
        let is_on_all_hosts = |id| {
            view.handle(at, id)
                .is_some_and(|it| it.status().state == almadia_host::State::Running)
        };
        let placed = snapshots
            .chain(running.engine.logged_groups())
            .filter(|&id| id > FIRST && replicas.name(id).is_some() && !is_on_all_hosts(id));
        files.extend(placed.map(|id| (id, at)));
    }
    let all = [
        (
            "replicas",
            running.iter().map(|(at, it)| (it.group, *at)).collect(),
        ),
        ("state machines", replicas.existing_data(view)),
        ("files", files),
    ];
    let (what, found) = all.into_iter().find(|it| it.1 != wanted)?;
    Some(format!(
        "the {what} differ from the catalog in {:?}",
        &found ^ &wanted
    ))
}

/// Checks the groups, their zones and their splits in a cluster that is at rest.
pub(crate) fn check_rest(view: View<'_, '_>, checks: &mut Checks, report: &PlacementReport) {
    let placed = &view.operator.placed;
    let names: BTreeSet<&String> = report.groups.iter().map(|it| &it.name).collect();
    let mut lasting = placed
        .known
        .values()
        .filter(|it| !placed.doomed.contains(&it.name));
    assert!(
        lasting.all(|it| names.contains(&it.name)),
        "a group has vanished"
    );
    assert!(
        placed.deleted.iter().all(|it| !names.contains(it)),
        "a deleted group is back"
    );
    let hosts: Vec<_> = report.hosts.iter().filter(|it| it.is_reachable).collect();
    let zones: BTreeMap<&String, &String> = hosts.iter().map(|it| (&it.name, &it.zone)).collect();
    report.groups.iter().for_each(|it| check_zones(it, &zones));
    check_balance(view, report);
    // Both commands of a split were applied to the same state, or none.
    for Split {
        parent,
        name,
        numbers,
        is_aborted,
    } in checks.calls.splits.drain(..)
    {
        let (child, mut facts) = (checks.replicas.id_of(&name), view.cluster.history.lock());
        let is_recovering = child
            .into_iter()
            .chain([parent])
            .any(|it| facts.group(it).is_recovering());
        let order = facts.group(parent);
        // The replicas that a recovery has replaced can have another outcome.
        let is_applied = order.has_applied(numbers[0], order.is_recovering());
        assert!(
            !(is_aborted && is_applied),
            "the aborted split into {name} was applied"
        );
        let is_name_lost = checks.causes.may_lack_changes && !names.contains(&name);
        let mut count = |group, number| Some(facts.group(group).after(number)?.count);
        let (own, new) = (
            count(parent, numbers[0]),
            child.and_then(|it| count(it, numbers[1])),
        );
        if !placed.doomed.contains(&name) && !is_recovering && !is_name_lost {
            assert_eq!(
                own, new,
                "the commands of the split into {name} have seen different states"
            );
            assert_eq!(
                own.is_some(),
                names.contains(&name),
                "the split into {name} is half done"
            );
        }
    }
}

fn check_zones(group: &GroupReport, zones: &BTreeMap<&String, &String>) {
    assert_eq!(group.replicas.len(), group.policy.replicas, "{group:?}");
    let count = |zone: &String| group.replicas.iter().filter(|it| zones[it] == zone).count();
    let most = group
        .replicas
        .iter()
        .map(|it| count(zones[it]))
        .max()
        .unwrap_or(0);
    // So no zone has a majority, unless the other zones have too few hosts.
    let mut free = zones.iter().filter(|it| !group.replicas.contains(it.0));
    assert!(
        free.all(|it| count(it.1) + 1 >= most),
        "the replicas are not spread over the zones: {group:?}"
    );
    if let Some(zone) = group
        .policy
        .leader_zone
        .as_ref()
        .filter(|zone| zones.values().any(|it| it == zone))
    {
        assert_eq!(
            group.leader.as_ref().map(|it| zones[it]),
            Some(zone),
            "the leader is in another zone: {group:?}"
        );
    }
}
