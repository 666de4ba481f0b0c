//! The check that a cluster works around permanent faults, without help.

use almadia::NodeId;

use super::{Replicas, View};
use crate::service::faults::{Fault, Hit};
use crate::service::units::{FIRST, name};

/// Returns what the cluster still has to achieve in spite of these faults.
///
/// Each group with a working majority has to answer its calls, and its other replicas have to catch
/// up. A placed group also has to replace the replica that a fault has stopped, if there is a spare
/// host.
pub(crate) fn shortfall(view: View<'_, '_>, replicas: &Replicas, hits: &[Hit]) -> Option<String> {
    let on_all = view.operator.group_ids().into_iter();
    let on_all = on_all.filter_map(|group| of_group_on_all_hosts(view, hits, group));
    let placed = replicas
        .lasting(view)
        .filter(|it| view.operator.placed.known.contains_key(&it.0));
    let placed = placed.filter_map(|(group, voters)| {
        let home = |id| replicas.home(view, (group, id));
        let has_majority = |voters: &[NodeId]| {
            let homes = Vec::from_iter(voters.iter().map(|it| home(it.get())));
            has_majority(view, hits, group, &homes)
        };
        replicas
            .quorums(view, group)
            .all(|it| has_majority(&it))
            .then_some(())?;
        of_placed_group(
            view,
            hits,
            group,
            &Vec::from_iter(voters.into_iter().map(home)),
        )
    });
    on_all
        .chain(placed)
        .reduce(|all, it| format!("{all}; {it}"))
}

/// Returns whether a fault may stop a group on a machine.
fn is_hit(view: View<'_, '_>, hits: &[Hit], at: usize, group: u64) -> bool {
    let application = view.cluster.machines[at]
        .running
        .as_ref()
        .map(|it| &it.application);
    // All groups of a host depend on the first one. A host that shuts down waits for a call that
    // hangs.
    let is_leaving = application.is_none_or(|it| it.is_leaving);
    // Together with other faults, one partial partition can divide the remaining majority.
    let stops =
        |hit: &&Hit| hit.at == at && (hit.fault != Fault::PartialPartition || hits.len() > 1);
    hits.iter()
        .filter(stops)
        .any(|hit| is_leaving || hit.group.is_none_or(|it| it == FIRST || it == group))
}

/// Returns whether a machine cannot reach some other one, and none of these voters can lead in
/// their place.
fn is_at_partition(hits: &[Hit], at: usize, voters: &[usize]) -> bool {
    let is_end = |at| {
        let mut partitions = hits.iter().filter(|it| it.fault == Fault::PartialPartition);
        partitions.any(|it| [it.at, it.other].contains(&at))
    };
    // Further faults can stop the voters between its ends.
    let is_avoided = hits.len() == 1 && voters.iter().any(|&it| !is_end(it));
    is_end(at) && !is_avoided
}

/// Returns whether no third host can pass on the calls of a machine at the end of a partial
/// partition.
fn is_cut_off(view: View<'_, '_>, hits: &[Hit], at: usize) -> bool {
    let mut partitions = hits
        .iter()
        .filter(|it| it.fault == Fault::PartialPartition && [it.at, it.other].contains(&at));
    partitions.any(|partition| {
        view.operator.members.iter().all(|&third| {
            [partition.at, partition.other].contains(&third) || is_hit(view, hits, third, FIRST)
        })
    })
}

fn waiting_call(
    view: View<'_, '_>,
    group: u64,
    is_excused: impl Fn(usize) -> bool,
) -> Option<String> {
    let mut callers = view
        .cluster
        .running()
        .filter(|it| !is_excused(it.0) && view.operator.members.contains(&it.0));
    let (at, call) = callers.find_map(|(at, it)| {
        Some((
            at,
            it.calls
                .iter()
                .find(|it| [("write", group), ("read", group)].contains(&it.what))?,
        ))
    })?;
    Some(format!(
        "a {} of group {group} on {} waits, although a majority works",
        call.what.0,
        name(at)
    ))
}

fn lagging(view: View<'_, '_>, hits: &[Hit], at: usize, group: u64) -> Option<String> {
    let broken = hits.iter().filter(|it| it.at == at).find_map(|it| it.group);
    (view.progress(at, group) < view.best_progress(group)).then(|| match broken {
        Some(other) => format!("group {other} stops group {group} on {}", name(at)),
        None => format!(
            "the replica of group {group} on {} does not catch up",
            name(at)
        ),
    })
}

fn of_group_on_all_hosts(view: View<'_, '_>, hits: &[Hit], group: u64) -> Option<String> {
    let operator = view.operator;
    // Such a group cannot move, and its leader has to reach each replica.
    let voters = Vec::from_iter(operator.members.difference(&operator.learners).copied());
    let is_excused = |at| is_hit(view, hits, at, group) || is_at_partition(hits, at, &voters);
    let working = operator
        .members
        .difference(&operator.learners)
        .filter(|&&at| !is_hit(view, hits, at, group))
        .count();
    if working <= operator.voters() / 2
        || operator
            .groups
            .get(&group)
            .is_some_and(|it| it.is_to_delete)
    {
        return None;
    }
    let mut others = operator.members.iter().filter(|&&at| !is_excused(at));
    others
        .find_map(|&at| lagging(view, hits, at, group))
        .or_else(|| waiting_call(view, group, is_excused))
}

fn has_majority(view: View<'_, '_>, hits: &[Hit], group: u64, homes: &[Option<usize>]) -> bool {
    let works = |at: usize| !is_hit(view, hits, at, group);
    // The two ends of a partial partition cannot vote together.
    let is_voter = |at| homes.contains(&Some(at)) && works(at);
    let divides =
        |it: &Hit| it.fault == Fault::PartialPartition && is_voter(it.at) && is_voter(it.other);
    let working = homes.iter().flatten().filter(|&&at| works(at)).count();
    working - usize::from(hits.iter().any(divides)) > homes.len() / 2
}

fn of_placed_group(
    view: View<'_, '_>,
    hits: &[Hit],
    group: u64,
    homes: &[Option<usize>],
) -> Option<String> {
    let works = |at: usize| !is_hit(view, hits, at, group);
    let spare = view
        .operator
        .members
        .iter()
        .find(|&&at| hits.iter().all(|it| it.at != at) && !homes.contains(&Some(at)));
    let voters = Vec::from_iter(homes.iter().flatten().copied());
    let mut reached = voters
        .iter()
        .filter(|&&at| !is_at_partition(hits, at, &voters));
    let replicas = reached.find_map(|&at| match (works(at), spare) {
        (true, _) => lagging(view, hits, at, group),
        (false, Some(&spare)) => lagging(view, hits, at, group).map(|_| {
            format!(
                "the stopped replica of group {group} on {} is not replaced, although {} is spare",
                name(at),
                name(spare)
            )
        }),
        (false, None) => None,
    });
    let mut reports = view
        .operator
        .placed
        .current_report()
        .into_iter()
        .flat_map(|it| &it.groups);
    let wanted = reports
        .find(|it| it.id == group)
        .map_or(0, |it| it.policy.replicas);
    let is_short = homes.iter().flatten().count() < wanted && spare.is_some();
    replicas
        .or_else(|| {
            is_short.then(|| format!("group {group} does not get its {wanted} replicas back"))
        })
        .or_else(|| waiting_call(view, group, |at| !works(at) || is_cut_off(view, hits, at)))
}
