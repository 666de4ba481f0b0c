//! The scenarios about the probe for load balancers, and about hosts with an outdated catalog.

use almadia_host::PlacementError;

use super::placement::{
    begin_with_group, break_kinds, create_with_data, leader_and_followers, move_now, restart,
    use_group,
};
use super::unhealthy_hosts::hang;
use crate::service::cluster::{PlacedHandle, either};
use crate::service::code::Hook;
use crate::service::units::{FOREVER, SECOND, name};
use crate::service::world::World;

/// Returns why a host is not ready.
fn refusal(world: &mut World<'_>, at: usize) -> Option<String> {
    let since = world.now();
    let verdict = world.complete_on(at, |it| async move { it.can_serve().await });
    assert!(world.now() - since < 5 * SECOND / 2, "a probe is late");
    verdict.err().map(|it| it.to_string())
}

#[track_caller]
fn assert_unready(world: &mut World<'_>, at: usize, reason: &str) {
    let found = refusal(world, at);
    assert!(
        found.as_ref().is_some_and(|it| it.contains(reason)),
        "{found:?} in place of {reason:?}"
    );
}

/// Begins with this number of groups on the machines 1 to 3 of four. Only machine 0 votes in the
/// first group.
fn begin(world: &mut World<'_>, count: usize) -> u64 {
    let id = begin_with_group(world, 4);
    world.cluster.machines[0].fill_nearly(FOREVER);
    while world.report(0).hosts.iter().all(|it| !it.is_nearly_full) {
        world.pass(SECOND / 2);
    }
    for _ in 1..count {
        create_with_data(world);
    }
    world.pass(3 * SECOND);
    id
}

pub(super) fn hosts_stay_ready_without_the_first_group(world: &mut World<'_>) {
    let id = begin(world, 2);
    world.stop_for_long(0);
    for at in [1, 2, 3].repeat(6) {
        assert_eq!(refusal(world, at), None);
        world.pass(SECOND / 4);
    }
    restart(world, 1);
    world.pass(4 * SECOND);
    use_group(world, 1, id);
    assert_eq!(refusal(world, 1), None);
    world.cluster.network.isolate(1, FOREVER);
    world.pass(3 * SECOND);
    assert_unready(world, 1, "cut off");
    assert_eq!(refusal(world, 2), None);
}

pub(super) fn a_host_is_ready_while_it_reaches_a_group(world: &mut World<'_>) {
    begin(world, 3);
    for id in Vec::from_iter(world.operator.placed.known.keys().copied()) {
        assert_eq!(refusal(world, 0), None);
        (1..=3).for_each(|at| hang(world, at, Hook::Apply, id));
        world.write(0, id, 0);
        world.pass(2 * SECOND);
    }
    assert_unready(world, 0, "no working group");
}

pub(super) fn a_host_that_opens_no_replica_or_stops_is_not_ready(world: &mut World<'_>) {
    let id = begin(world, 2);
    hang(world, 1, Hook::Open, id);
    restart(world, 1);
    world.pass(3 * SECOND);
    assert_eq!(refusal(world, 1), None);
    break_kinds(world, 1);
    restart(world, 1);
    world.pass(3 * SECOND);
    assert_unready(world, 1, "No other placed replica");
    assert_eq!(refusal(world, 2), None);
    world.complete_on(2, |it| async move { it.hand_over().await });
    assert_unready(world, 2, "stopping");
    restart(world, 2);
}

pub(super) fn probes_wake_one_group(world: &mut World<'_>) {
    begin(world, 12);
    assert_eq!(refusal(world, 0), None);
    world.pass(10 * SECOND);
    let bytes = [0, 10].map(|probes| {
        let (before, end) = (
            world.cluster.network.delivered_bytes,
            world.now() + 20 * SECOND,
        );
        for _ in 0..probes {
            assert_eq!(refusal(world, 0), None);
            world.pass(SECOND);
        }
        world.pass(end - world.now());
        world.cluster.network.delivered_bytes - before
    });
    assert!(bytes[1] < bytes[0] + 10 * 1000, "{bytes:?}");
}

pub(super) fn an_outdated_catalog_ends_readiness_and_watches(world: &mut World<'_>) {
    let id = begin_with_group(world, 5);
    let ([leader, ..], known) = (
        leader_and_followers(world, id),
        world.operator.placed.known[&id].clone(),
    );
    let (group, sort) = (known.name.clone(), world.cluster.config.first);
    let end = world.call_on(4, "watch", |it| async move {
        let group = PlacedHandle::find(&it.placement(), &known.name, sort).await?;
        either!(group.watch(), mut it => it.next().await.and(it.next().await))
    });
    world.pass(2 * SECOND);
    world.cluster.machines[4].hangs_until = FOREVER;
    world.pass(5 * SECOND);
    assert_eq!(refusal(world, 4), None, "its catalog is still current");
    create_with_data(world);
    world.pass(5 * SECOND);
    assert_unready(world, 4, "cannot follow");
    assert!(world.is_calling("watch"), "a watch ends although it works");

    move_now(world, id, leader, 0);
    let led = world.complete(
        0,
        |it| async move { it.request_leader(&group, &name(0)).await },
    );
    assert_eq!(led, Ok(()));
    world.wait_until("a watch stays silent", 15 * SECOND, |it| {
        !it.is_calling("watch")
    });
    assert_eq!(end.take(), Some(Err(PlacementError::Stopped)));
    world.heal();
    assert_eq!(refusal(world, 4), None);
}

pub(super) fn only_an_ended_host_needs_a_restart(world: &mut World<'_>) {
    world.prepare_placement(3, 3, 3..=3);
    world.begin_placement(3);
    world.wait_until_healthy();
    let admin = world.complete_on(0, |it| async move { it.admin() });
    assert!(
        admin.is_alive() && admin.health().is_healthy(),
        "{}",
        admin.health()
    );
    (1..3).for_each(|it| world.stop_for_long(it));
    world.pass(5 * SECOND);
    assert!(admin.is_alive() && !admin.health().is_healthy());
    let recovered = world.complete_on(0, |it| async move {
        it.admin().recover_group("any", ["b"]).await
    });
    assert_eq!(recovered, Err(PlacementError::NoMajority));
    world.heal();
    world.operator.placed.replicas = Some((1, 1));
    world.begin_change(None, Some(0));
    world.wait_until("a removed host counts as alive", 30 * SECOND, |_| {
        !admin.is_alive()
    });
}

pub(super) fn hosts_stay_ready_without_the_only_placed_group(world: &mut World<'_>) {
    let id = begin(world, 1);
    (1..=3).for_each(|at| hang(world, at, Hook::Apply, id));
    world.write(0, id, 0);
    world.pass(2 * SECOND);
    assert!(world.is_calling("write"), "the group works");
    assert_eq!(refusal(world, 0), None);
}
