//! The parts of a random run in which a recovery takes hosts for lost that later return. Each
//! begins with a cluster that has healed.

use std::collections::BTreeSet;

use almadia_host::{Notice, ReplicaError};

use super::World;
use super::phases::{all_groups, delay, is_stable, load};
use crate::service::checks::running_replicas;
use crate::service::code::{Defect, FailureMode, Hook};
use crate::service::faults::Fault;
use crate::service::history::Point;
use crate::service::record::CallId;
use crate::service::task::Task;
use crate::service::units::{FIRST, FOREVER, SECOND, name};

/// Separates some machines from all others, until the faults end. They still reach each other and
/// their clients.
pub(crate) fn cut_off(world: &mut World<'_>, lost: &BTreeSet<usize>) {
    let names = Vec::from_iter(lost.iter().copied().map(name));
    world
        .cluster
        .note(format_args!("{names:?} reach only each other"));
    world.faults.record_active(Fault::Partition, FOREVER);
    world.faults.mark_unreachable(lost.iter().copied(), FOREVER);
    for (from, partitions) in world
        .cluster
        .network
        .partitioned_until
        .iter_mut()
        .enumerate()
    {
        let across = partitions
            .iter_mut()
            .enumerate()
            .filter(|it| lost.contains(&it.0) != lost.contains(&from));
        across.for_each(|it| *it.1 = FOREVER);
    }
    world.checks.calls.left_behind.clone_from(lost);
}

/// Chooses the hosts with the majority of a placed group. Takes their votes in the catalog if it
/// needs them.
fn choose_majority(world: &mut World<'_>) -> Option<BTreeSet<usize>> {
    let hosts_of = |&id: &u64| {
        Vec::from_iter(
            running_replicas(&world.cluster, Some(id))
                .iter()
                .map(|it| it.0),
        )
    };
    let mut hosts = world
        .operator
        .placed
        .known
        .keys()
        .map(hosts_of)
        .find(|it| it.len() > 2)?;
    hosts.sort_by_cached_key(|it| (!world.operator.learners.contains(it), world.dice.below(100)));
    let lost = BTreeSet::from_iter(hosts[..=hosts.len() / 2].iter().copied());
    for &at in &lost {
        let operator = &world.operator;
        if !operator.learners.contains(&at)
            && 2 * lost.difference(&operator.learners).count() >= operator.voters()
        {
            world.operate(|operator, console| operator.begin_role(console, at, true));
            world.heal();
        }
    }
    Some(lost)
}

/// The operator takes hosts for lost that are only cut off, and recovers their groups one by one.
/// Clients use both sides all the time.
pub(super) fn return_after_recovery(world: &mut World<'_>) {
    let is_possible = world.operator.has_task(Task::RecoverGroup) && is_stable(world);
    let Some(lost) = is_possible.then(|| choose_majority(world)).flatten() else {
        return;
    };
    cut_off(world, &lost);
    give_up(world, &lost);
    world.faults.end_all(&mut world.cluster);
    for &at in &lost {
        all_groups(world)
            .into_iter()
            .for_each(|it| world.write(at, it, 0));
    }
    load(world, SECOND);
    world.heal();
    check_set_aside(world);
}

/// Lets the operator take the replicas of these hosts for lost, until it has recovered a group.
fn give_up(world: &mut World<'_>, lost: &BTreeSet<usize>) {
    world.operator.placed.lost = lost.iter().copied().map(name).collect();
    load(world, SECOND);
    let (recovered, limit) = (
        world.cluster.totals.groups_recovered,
        world.now() + 20 * SECOND,
    );
    while world.cluster.totals.groups_recovered == recovered && world.now() < limit {
        world.pass(SECOND / 4);
    }
    load(world, SECOND);
    world.operator.placed.lost.clear();
}

/// The operator lists running hosts that cannot open their replicas. They heal while the survivors
/// are still busy with their logs.
pub(super) fn heal_after_recovery(world: &mut World<'_>) {
    let is_possible = world.operator.has_task(Task::RecoverGroup) && is_stable(world);
    let Some(lost) = is_possible.then(|| choose_majority(world)).flatten() else {
        return;
    };
    world
        .faults
        .record_active(Fault::Code(Hook::Open, FailureMode::Fails), FOREVER);
    world.checks.calls.left_behind.clone_from(&lost);
    for &at in &lost {
        world.cluster.machines[at].add_defect(Defect::new(Hook::Open, FailureMode::Fails, FOREVER));
        world.cluster.crash(at);
    }
    let others = &world.operator.members - &lost;
    others
        .iter()
        .for_each(|&at| world.cluster.machines[at].slow_until = FOREVER);
    give_up(world, &lost);
    world.faults.end_all(&mut world.cluster);
    for (at, replica) in running_replicas(&world.cluster, None) {
        delay(world, at, replica.group, 6 * SECOND);
    }
    lost.iter().for_each(|&at| world.cluster.crash(at));
    load(world, 6 * SECOND);
    world.heal();
    check_set_aside(world);
}

/// Restores the files of a group that the hosts report as set aside.
fn states_set_aside(world: &mut World<'_>, id: u64) -> Vec<Point> {
    let (sort, mut states) = (world.operator.sort_of(id).expect("it is known"), Vec::new());
    for at in world.operator.members.clone() {
        let notices = world
            .cluster
            .handle(at, FIRST)
            .map(|it| it.status().notices);
        for notice in notices.unwrap_or_default() {
            let Notice::WritesSetAside { group, file, .. } = notice else {
                continue;
            };
            if group != id {
                continue;
            }
            let file = world.cluster.machines[at]
                .disk
                .open(&file)
                .expect("a reported file exists");
            // A checksum follows.
            let mut content = vec![0; file.size_bytes().expect("the disk works") as usize - 4];
            file.read_at(0, &mut content).expect("the disk works");
            states.push(loop {
                match world.operate(|_, console| console.test_backup(id, sort, &content)) {
                    // The disk of a simulated state machine is sometimes full.
                    Err(ReplicaError::Disk(_)) => {}
                    state => break state.expect("a replica that was set aside can be restored"),
                }
            });
        }
    }
    states
}

/// Checks that each write that was acknowledged since [`cut_off`] is in its group, or in a file
/// that a host reports.
pub(crate) fn check_set_aside(world: &mut World<'_>) {
    world.pass(SECOND);
    let writes = std::mem::take(&mut world.checks.calls.endangered);
    world.checks.calls.left_behind.clear();
    // Each of the next reads has to show the state of its group.
    world.clients.has_timeouts = false;
    let placed = &world.operator.placed;
    let lasting = placed
        .known
        .iter()
        .filter(|it| !placed.doomed.contains(&it.1.name));
    for id in Vec::from_iter(lasting.map(|it| *it.0)) {
        let at = world.any_member().expect("a member runs");
        world.read(at, id);
        world.wait_for_calls("read");
        let states = states_set_aside(world, id);
        let mut facts = world.cluster.history.lock();
        let order = facts.group(id);
        let is_dropped =
            |it: &&CallId| it.group == id && !order.contains(order.before().seen, it.number);
        for write in writes.iter().filter(is_dropped) {
            assert!(
                states.iter().any(|&it| order.contains(it, write.number)),
                "an acknowledged write is neither in its group nor set aside: {write:?} leads to {:?}, the group has {:?}, and the files have {states:?}",
                order.after(write.number),
                order.before().seen
            );
            world.cluster.totals.writes_set_aside += 1;
        }
    }
}
