//! The last part of a random run: the readiness of each member has to agree with what calls through
//! it experience.
//!
//! A probe and a call can see different moments. So the faults last, and only a disagreement that
//! stays is a failure.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use almadia_host::{NotReady, PlacementError};

use super::World;
use super::phases::{all_groups, is_stable};
use crate::service::checks::{describe, running_replicas};
use crate::service::cluster::{Console, PlacedHandle, Signal};
use crate::service::code::Sort;
use crate::service::faults::{Fault, Hit};
use crate::service::units::{FIRST, SECOND, Time, name};

/// A probe needs two seconds, and the clocks of the machines differ.
const CALL_TIME: Time = 3 * SECOND;
const ROUNDS: usize = 6;

/// What the callers of one host have seen.
#[derive(Debug, Default)]
struct Experience {
    verdict: Option<Result<(), NotReady>>,
    answered: BTreeSet<u64>,
}

type Experiences = BTreeMap<usize, Experience>;
type PlacedGroups = BTreeMap<u64, (String, Sort)>;

/// Compares in a cluster that has healed. In some runs, compares again with lasting faults, which
/// can cost majorities.
pub(super) fn probe(world: &mut World<'_>) {
    compare_readiness(world);
    let lasting =
        Vec::from_iter(Fault::all().filter(|&it| it.can_last() && world.faults.is_enabled(it)));
    let chance = if world.plan.is_placed() { 500 } else { 100 };
    let can_heal = is_stable(world) && world.cluster.totals.stuck_timers == 0;
    if lasting.is_empty() || !can_heal || !world.dice.chance(chance) {
        return;
    }
    let (fault, count) = match lasting.contains(&Fault::Outage) && world.dice.chance(400) {
        true => (Fault::Outage, 1 + world.dice.below(3)),
        false => (lasting[world.dice.position(lasting.len())], 1),
    };
    let groups = all_groups(world);
    for _ in 0..count {
        if let Some(hit) = world.faults.aim(&world.cluster, fault, &groups) {
            world.faults.break_for_good(&mut world.cluster, hit);
        }
    }
    // A host that no longer follows the catalog misses this group.
    world.operator.placed.to_create +=
        usize::from(world.plan.is_placed() && fault != Fault::Outage);
    world.pass(3 * SECOND);
    world.operator.placed.to_create = 0;
    compare_readiness(world);
    world.heal();
}

/// Returns the placed groups. The operator does not know a group whose creation has ended with its
/// host, but the hosts count it.
fn placed_groups(world: &World<'_>) -> PlacedGroups {
    let placed = &world.operator.placed;
    let lasting = placed
        .known
        .iter()
        .filter(|it| !placed.doomed.contains(&it.1.name));
    let known =
        lasting.filter_map(|(&id, it)| Some((id, (it.name.clone(), world.operator.sort_of(id)?))));
    let reported = placed.report.iter().flat_map(|it| &it.0.groups);
    let reported =
        reported.filter_map(|it| Some((it.id, (it.name.clone(), Sort::of_kind(&it.kind)?))));
    known.chain(reported).collect()
}

fn compare_readiness(world: &mut World<'_>) {
    for round in 1..=ROUNDS {
        let groups = Vec::from_iter(
            placed_groups(world)
                .into_keys()
                .chain(world.operator.group_ids()),
        );
        let all = experience(world, &groups);
        let Some((at, text)) = all
            .keys()
            .find_map(|&at| Some((at, disagreement(world, at, &all, &groups)?)))
        else {
            return;
        };
        assert!(
            round < ROUNDS,
            "{} {text}: {all:?}{}",
            name(at),
            describe(world.view())
        );
        world.pass(SECOND);
    }
}

/// Probes each running member, and reads each group through it.
fn experience(world: &mut World<'_>, groups: &[u64]) -> Experiences {
    let (all, limit) = (
        Rc::new(RefCell::new(Experiences::new())),
        world.now() + CALL_TIME,
    );
    let (mut members, placed) = (world.operator.members.clone(), placed_groups(world));
    members.retain(|&at| world.cluster.machines[at].paused_until <= world.now());
    let mut console = Console::new(&mut world.cluster);
    for at in members {
        let Some(host) = console.handle(at, FIRST).cloned() else {
            continue;
        };
        for &group in groups {
            let (placed, local) = (
                placed.get(&group).cloned(),
                console.handle(at, group).cloned(),
            );

            let (all, placement) = (Rc::clone(&all), host.placement());
            console.call_until(limit, at, ("probe", group), async move {
                let is_answered = match (placed, local) {
                    (Some((name, sort)), _) => {
                        match PlacedHandle::find(&placement, &name, sort).await {
                            Ok(it) => matches!(
                                it.query(None).await,
                                Ok(_) | Err(PlacementError::Machine(_))
                            ),
                            Err(_) => false,
                        }
                    }
                    (None, Some(it)) => it.read().await.is_ok(),
                    (None, None) => false,
                };
                all.borrow_mut()
                    .entry(at)
                    .or_default()
                    .answered
                    .extend(is_answered.then_some(group));
                Signal::Nothing
            });
        }
        let all = Rc::clone(&all);
        all.borrow_mut().entry(at).or_default();
        console.call_until(limit, at, ("probe", 0), async move {
            let verdict = host.can_serve().await;
            all.borrow_mut().entry(at).or_default().verdict = Some(verdict);
            Signal::Nothing
        });
    }
    while world.is_calling("probe") && world.now() < limit {
        world.pass(SECOND / 10);
    }
    all.take()
}

fn disagreement(
    world: &World<'_>,
    at: usize,
    all: &Experiences,
    groups: &[u64],
) -> Option<&'static str> {
    let (own, hits) = (&all[&at], world.faults.permanent());
    let placed = placed_groups(world);
    let is_placed = |id: &&u64| placed.contains_key(id);
    let has_answer = own
        .answered
        .iter()
        .any(|&it| it != FIRST || groups.len() <= 2);
    let is_partition = |it: &Hit| matches!(it.fault, Fault::Partition | Fault::PartialPartition);
    let mut elsewhere = all.values().flat_map(|it| &it.answered).filter(is_placed);
    let misses_group =
        !hits.iter().any(is_partition) && elsewhere.any(|it| !own.answered.contains(it));
    let heard = all.len() - usize::from(hits.iter().any(is_partition));
    let is_cut_off = 2 * heard <= world.operator.members.len()
        && 2 * own.answered.iter().filter(is_placed).count()
            < groups.iter().filter(is_placed).count();
    match own.verdict {
        None if hits.iter().any(|it| it.at == at && ends_processes(it)) => None,
        None => Some("does not answer a probe in time"),
        Some(Ok(())) if !has_answer => Some("is ready, but reaches no group"),
        Some(Ok(())) if misses_group => {
            Some("is ready, but misses a group that answers other hosts")
        }
        Some(Err(_))
            if has_answer && !is_cut_off && !hits.iter().any(|it| disables(world, it, at)) =>
        {
            Some("is not ready, but its calls succeed")
        }
        Some(_) => None,
    }
}

/// Returns whether the operator may restart a host with this fault again and again, which ends its
/// probes.
const fn ends_processes(hit: &Hit) -> bool {
    matches!(
        hit.fault,
        Fault::Code(..) | Fault::FailingDisk | Fault::UnreadableDisk
    )
}

/// Returns whether a fault can make a host unready although it can still read. That of one placed
/// replica beside others cannot.
fn disables(world: &World<'_>, hit: &Hit, at: usize) -> bool {
    let has_other = |id| {
        running_replicas(&world.cluster, None)
            .iter()
            .any(|it| it.0 == at && it.1.group != id)
    };
    let is_single = hit
        .group
        .is_some_and(|id| world.operator.placed.known.contains_key(&id) && has_other(id));
    hit.at == at && !is_single || hit.other == at && hit.fault == Fault::PartialPartition
}
