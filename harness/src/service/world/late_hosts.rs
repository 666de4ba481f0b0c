//! The parts of a random run in which hosts learn late of a decision, while their clients call.
//! Each begins with a cluster that has healed.

use std::collections::BTreeSet;

use super::World;
use super::name_reuse::reuse_name;
use super::phases::{delay, draw_majority, is_stable, load};
use crate::service::checks::running_replicas;
use crate::service::task::Task;
use crate::service::units::{FIRST, FOREVER, SECOND};

pub(super) fn cause_one(world: &mut World<'_>) {
    if !world.operator.placed.is_enabled || world.operator.members.len() < 2 || !is_stable(world) {
        return;
    }
    match world.dice.below(2) {
        0 if world.operator.has_task(Task::Adopt) => adopt_beside_late_host(world),
        1 if world.operator.has_task(Task::Delete) => reuse_name(world),
        _ => return,
    }
    world.heal();
}

/// Clients use the old handle and the new name at the same time.
fn adopt_beside_late_host(world: &mut World<'_>) {
    if world.operator.groups.is_empty() {
        world.operate(|operator, console| operator.create_group(console, false));
    }
    // A new process counts its calls from the beginning, so those of different callers get the same
    // numbers.
    world
        .operator
        .members
        .clone()
        .into_iter()
        .for_each(|at| world.cluster.crash(at));
    world.heal();
    let (Some(at), Some(late), Some(&group)) = (
        world.any_member(),
        world.any_member(),
        world.operator.groups.keys().next(),
    ) else {
        return;
    };
    delay(world, late, FIRST, 3 * SECOND);
    world.operate(|operator, console| operator.adopt(console, at));
    let pause = world.dice.below(2 * SECOND);
    world.pass(pause);
    delay(world, late, group, SECOND / 2);
    for caller in [at, late] {
        (0..30).for_each(|_| world.write(caller, group, 0));
        world.pass(SECOND / 8);
    }
    load(world, SECOND);
}

/// Stops a host until the planner has replaced its replicas. Returns a majority without which one
/// of these is the last copy of its group, if there is one. The host then returns, and catches up
/// slowly.
pub(super) fn outdate_last_copy(world: &mut World<'_>) -> Option<BTreeSet<usize>> {
    let replicas = running_replicas(&world.cluster, None);
    let (late, replica) = replicas.get(world.dice.position(replicas.len()))?.clone();
    if !(3..world.operator.members.len() - 1).contains(&replica.members.voters.len())
        || world.operator.voters() < 3
    {
        return None;
    }
    world.cluster.crash(late);
    world.cluster.machines[late].starts_at = Some(FOREVER);
    load(world, world.cluster.config.repair_after + 6 * SECOND);
    let hosts = BTreeSet::from_iter(
        running_replicas(&world.cluster, Some(replica.group))
            .iter()
            .map(|it| it.0),
    );
    let count = world.operator.members.len();
    let lost = (0..200).find_map(|_| {
        draw_majority(world)
            .filter(|it| hosts.is_subset(it) && !it.contains(&late) && it.len() + 1 < count)
    });
    let (now, machine) = (world.now(), &mut world.cluster.machines[late]);
    (machine.starts_at, machine.slow_until) = (Some(now + 4 * SECOND), now + 30 * SECOND);
    if lost.is_none() {
        world.heal();
    }
    lost
}
