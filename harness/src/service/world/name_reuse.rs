//! The part of a random run in which a name passes from one group to the next.
//!
//! The clients on all hosts keep the handle that they have found by the name, and most hosts learn
//! late of the deletion. The operator's call can time out, and a second operator can race for the
//! name. As soon as any call has shown that the old group is gone, no kept handle may reach it.
//!
//! Hosts can also be cut off, or be later than a deletion waits. They may then serve the old group,
//! but only while no new one has its name.

use almadia_host::{PlacementError, Policy};

use super::World;
use super::phases::delay;
use crate::service::checks::running_replicas;
use crate::service::cluster::{PlacedHandle, Signal};
use crate::service::code::Sort;
use crate::service::faults::Fault;
use crate::service::operator::{CATALOG, Operator};
use crate::service::units::{FIRST, MILLISECOND, SECOND, Time, name};

/// The group that the operators create again and again.
#[derive(Clone)]
struct Wanted {
    name: String,
    sort: Sort,
    policy: Policy,
}

pub(super) fn reuse_name(world: &mut World<'_>) {
    let wanted = Wanted {
        name: format!("group {}", world.cluster.next_number()),
        sort: world.plan.sorts[0],
        policy: Policy::replicas(world.plan.replicas.map_or(1, |(least, _)| least)),
    };
    pass_name_on(world, &wanted);
    world.heal();
    // All checks apply to the last group with the name.
    if id_of(world, &wanted).is_some() {
        world.operator.placed.doomed.remove(&wanted.name);
    }
}

fn pass_name_on(world: &mut World<'_>, wanted: &Wanted) {
    for _ in 0..3 {
        let (Some(at), Some(other)) = (world.any_member(), world.any_member()) else {
            return;
        };
        if id_of(world, wanted).is_none() {
            let Wanted { name, sort, policy } = wanted.clone();
            world.operate(|_, console| Operator::create_named(console, at, (sort, name), policy));
            world.wait_for_calls("create");
        }
        let Some(id) = id_of(world, wanted) else {
            return;
        };
        world.operator.placed.deleted.remove(&wanted.name);
        if has_ended_upgrade(world) && world.dice.chance(400) {
            return replace_beside_silent_hosts(world, id, wanted, at);
        }
        replace(world, id, wanted, [at, other]);
    }
}

/// Until then, the manual promises only that the first call of `delete` waits for a limited time.
fn has_ended_upgrade(world: &World<'_>) -> bool {
    world.operator.members.iter().all(|&at| {
        let host = world.cluster.handle(at, FIRST);
        host.is_some_and(|it| it.status().has_ended_upgrade)
    })
}

/// Cuts these machines off from all other members. They still reach each other.
pub(crate) fn split_off(world: &mut World<'_>, machines: &[usize], until: Time) {
    world.faults.record_active(Fault::Partition, until);
    world
        .faults
        .mark_unreachable(machines.iter().copied(), until);
    for &other in world
        .operator
        .members
        .iter()
        .filter(|it| !machines.contains(it))
    {
        for &at in machines {
            world.cluster.network.separate(at, other, until);
        }
    }
}

/// Deletes a group on the machine `at`, and takes its name, while other hosts of that group do not
/// learn of this.
fn replace_beside_silent_hosts(world: &mut World<'_>, id: u64, wanted: &Wanted, at: usize) {
    let members = world.operator.members.clone();
    members.iter().for_each(|&at| world.read(at, id));
    world.wait_for_calls("read");
    let replicas = running_replicas(&world.cluster, Some(id));
    let mut silent = Vec::from_iter(replicas.iter().map(|it| it.0).filter(|&it| it != at));
    // The catalog keeps its majority.
    silent.truncate(world.operator.voters().saturating_sub(1) / 2);
    let duration = world.dice.below(12 * SECOND);
    if world.dice.chance(700) {
        split_off(world, &silent, world.now() + duration);
    } else {
        silent
            .iter()
            .for_each(|&it| delay(world, it, CATALOG, duration));
    }
    delete(world, at, id, wanted);
    world.wait_for_calls("delete");
    world.operator.placed.known.remove(&id);
    let Some(group) = take_name(world, at, wanted) else {
        return;
    };
    members.iter().for_each(|&at| call_deleted(world, at, id));
    world.operator.placed.deleted.remove(&wanted.name);
    world.operate(|operator, console| operator.remember(console, &group, wanted.sort));
}

fn id_of(world: &World<'_>, wanted: &Wanted) -> Option<u64> {
    let mut known = world.operator.placed.known.iter();
    let (&id, _) = known.find(|(_, it)| it.name == wanted.name)?;
    Some(id)
}

/// Deletes a group on the machine `at`. A retry and the second operator use the machine `other`.
fn replace(world: &mut World<'_>, id: u64, wanted: &Wanted, [at, other]: [usize; 2]) {
    let members = world.operator.members.clone();
    members.iter().for_each(|&at| world.read(at, id));
    world.wait_for_calls("read");
    // The delays are shorter than the time for which a deletion waits.
    for &late in members.iter().filter(|it| ![at, other].contains(it)) {
        let duration = world.dice.below(SECOND / 2);
        delay(world, late, CATALOG, duration);
    }
    let may_race = has_ended_upgrade(world);
    let times_out = may_race && world.dice.chance(500);
    let has_rival = may_race && world.dice.chance(600);

    delete(world, at, id, wanted);
    if times_out {
        let timeout = world.dice.below(100 * MILLISECOND);
        world.pass(timeout);
        world.operate(|_, console| console.give_up(at, &["delete"]));
    }
    let successor = has_rival.then(|| take_name(world, other, wanted)).flatten();
    if successor.is_none() {
        if times_out {
            delete(world, other, id, wanted);
        }
        let limit = world.now() + 30 * SECOND;
        while world.is_calling("delete") {
            assert!(world.step(limit), "`delete` does not return");
        }
    }
    members.iter().for_each(|&at| call_deleted(world, at, id));
    world.wait_for_calls("delete");
    world.operator.placed.known.remove(&id);
    if let Some(group) = successor {
        world.operator.placed.deleted.remove(&wanted.name);
        world.operate(|operator, console| operator.remember(console, &group, wanted.sort));
    }
}

fn delete(world: &mut World<'_>, at: usize, id: u64, wanted: &Wanted) {
    world.operate(|operator, console| operator.delete_placed(console, at, id, wanted.name.clone()));
}

/// The second operator tries to create the group until it succeeds, or until no deletion runs.
fn take_name(world: &mut World<'_>, at: usize, wanted: &Wanted) -> Option<PlacedHandle> {
    let limit = world.now() + 60 * SECOND;
    loop {
        let is_last = !world.is_calling("delete");
        let Wanted { name, sort, policy } = wanted.clone();
        let created = world.complete(at, |placement| async move {
            PlacedHandle::create(&placement, &name, sort, policy).await
        });
        match created {
            Ok(group) => return Some(group),
            Err(PlacementError::Exists(_)) if !is_last => world.pass(MILLISECOND),
            Err(PlacementError::Exists(_)) => return None,
            Err(PlacementError::MayStillServe { .. }) if world.now() < limit => {
                world.pass(SECOND / 4)
            }
            // The late hosts can count as unusable.
            Err(PlacementError::Replicas { .. }) => return None,
            Err(error) => panic!("the second operator cannot take a name: {error}"),
        }
    }
}

/// Calls a deleted group through the handle that the clients on a machine have kept.
fn call_deleted(world: &mut World<'_>, at: usize, id: u64) {
    let kept =
        world.operate(|_, console| console.application(at)?.placed.borrow().get(&id).cloned());
    if let Some(handle) = kept {
        world.cluster.call(at, ("read", id), async move {
            let answer = handle.query(None).await;
            assert!(answer.is_err(), "a deleted group answers on {}", name(at));
            Signal::Nothing
        });
    }
}
