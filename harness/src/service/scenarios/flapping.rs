//! The scenarios about the return of leaders to a host that has failed or restarted.

use almadia_host::Notice;

use super::placement::{create_with_data, restart, use_group};
use super::unhealthy_hosts::leads_catalog;
use crate::service::checks::running_replicas;
use crate::service::units::{FIRST, FOREVER, SECOND, Time, name};
use crate::service::world::World;

/// The machine that fails.
const FLAPPING: usize = 2;

/// Returns three groups, of which each host leads one.
fn begin(world: &mut World<'_>) -> [u64; 3] {
    world.cluster.config.limits.probation_ticks = u64::MAX;
    world.prepare_placement(3, 3, 3..=3);
    world.cluster.config.zones = 1;
    world.begin_placement(3);
    let groups = [(); 3].map(|()| create_with_data(world));
    world.wait_for_repair();
    assert!(leads(world, &groups));
    groups
}

fn leads(world: &World<'_>, groups: &[u64]) -> bool {
    let replicas = running_replicas(&world.cluster, None);
    replicas
        .iter()
        .any(|(at, it)| *at == FLAPPING && it.is_leader && groups.contains(&it.group))
}

/// Returns the rest of the probation of the flapping host, as the status of a machine shows it.
fn probation_seconds(world: &World<'_>, at: usize) -> Option<u64> {
    let notices = world.status(at, FIRST).notices;
    notices.into_iter().find_map(|notice| {
        let Notice::Probation {
            member,
            seconds_left,
            ..
        } = notice
        else {
            return None;
        };
        assert_eq!(member, name(FLAPPING), "a working host is on probation");
        Some(seconds_left)
    })
}

fn lose_link(world: &mut World<'_>) {
    let until = world.now() + 4 * SECOND;
    world.cluster.network.isolate(FLAPPING, until);
    world.pass(4 * SECOND);
}

/// Lets the host fail every ten seconds. Each failure takes `outage`.
fn check_flapping(world: &mut World<'_>, outage: Time, fail: impl Fn(&mut World<'_>)) {
    let groups = begin(world);
    let mut probations = Vec::new();
    for failure in 1..=4 {
        // An awake follower lets its restarted leader win the next election.
        groups.iter().for_each(|&id| use_group(world, 0, id));
        fail(world);
        world.pass(10 * SECOND - outage - 2 * SECOND);
        if failure > 1 {
            assert!(!leads(world, &groups), "it leads after {failure} failures");
            let is_first_leader = world.status(FLAPPING, FIRST).is_leader;
            assert!(!is_first_leader && !leads_catalog(world, FLAPPING));
            let shown = [0, 1, FLAPPING].map(|at| probation_seconds(world, at));
            assert!(shown.iter().all(Option::is_some), "{shown:?}");
            probations.extend(shown[0]);
        }
        world.pass(2 * SECOND);
    }
    let grows = probations.is_sorted_by(|earlier, later| earlier + 8 < *later);
    assert!(grows, "{probations:?}");

    // The other hosts forget the failures, but the host itself still knows its probation.
    for at in [0, 1] {
        restart_as_planned(world, at);
        world.pass(2 * SECOND);
    }
    world.pass(5 * SECOND);
    assert!(!leads(world, &groups), "a restart has ended the probation");
    world.wait_until("the leaders do not return", 30 * SECOND, |it| {
        leads(it, &groups)
    });
    world.pass(SECOND);
    assert_eq!(probation_seconds(world, FLAPPING), None);
}

fn restart_as_planned(world: &mut World<'_>, at: usize) {
    assert!(world.cluster.shut_down(at, world.now()));
    world.wait_for_calls("shutdown");
    world.wait_until("a host does not start", 10 * SECOND, |it| {
        it.cluster.handle(at, FIRST).is_some()
    });
}

pub(super) fn a_host_with_a_flapping_link_waits_ever_longer_for_leaders(world: &mut World<'_>) {
    check_flapping(world, 4 * SECOND, lose_link);
}

pub(super) fn a_host_that_keeps_crashing_waits_ever_longer_for_leaders(world: &mut World<'_>) {
    check_flapping(world, 0, |world| restart(world, FLAPPING));
}

/// The members send no keepalives to a host that only asks to join, so they seem to flap there.
pub(super) fn a_host_that_waits_to_join_puts_nobody_on_probation(world: &mut World<'_>) {
    world.cluster.config.limits.probation_ticks = u64::MAX;
    world.wait_until_healthy();
    world.operate(|_, console| console.put_into_service(3));
    // The first failure of each member is free.
    for failing in 0..3 {
        let delay = 10 * SECOND + world.dice.below(SECOND);
        world.pass(delay);
        let until = world.now() + 4 * SECOND;
        world.cluster.network.isolate(failing, until);
        for _ in 0..30 {
            world.pass(SECOND);
            (0..3).for_each(|at| assert_eq!(probation_seconds(world, at), None));
        }
    }
    world.operate(|_, console| console.switch_off(3));
}

/// Only the fourth host sees the failures. It is removed while it is cut off, and then reaches only
/// the flapping host, which as a follower does not report the removal.
pub(super) fn a_host_that_has_missed_its_removal_puts_nobody_on_probation(world: &mut World<'_>) {
    const JUDGE: usize = 3;
    world.cluster.config.limits.probation_ticks = u64::MAX;
    world.wait_until_healthy();
    for _ in 0..5 {
        let until = world.now() + 3 * SECOND;
        world.cluster.network.separate(JUDGE, FLAPPING, until);
        world.pass(8 * SECOND);
    }
    let is_own =
        |it: &Notice| matches!(it, Notice::Probation { member, .. } if *member == name(FLAPPING));
    assert!(world.status(FLAPPING, FIRST).notices.iter().any(is_own));

    let until = world.now() + 20 * SECOND + world.dice.below(SECOND);
    world.cluster.network.isolate(JUDGE, FOREVER);
    world.cluster.network.separate(JUDGE, FLAPPING, until);
    world.pass(3 * SECOND);
    world.operator.members.remove(&JUDGE);
    world.begin_change(None, Some(JUDGE));
    world.look();
    // Otherwise the operator would switch the removed host off.
    world.operator.changes.clear();
    world.pass(5 * SECOND);
    // A host forgets its own probation when it restarts.
    restart_as_planned(world, FLAPPING);
    for _ in 0..30 {
        world.pass(SECOND);
        assert_eq!(probation_seconds(world, FLAPPING), None);
    }
    world.operate(|_, console| console.switch_off(JUDGE));
}

pub(super) fn leaders_return_at_once_after_planned_restarts_and_one_failure(world: &mut World<'_>) {
    let groups = begin(world);
    for round in 0..5 {
        if round == 2 {
            lose_link(world);
        } else {
            restart_as_planned(world, FLAPPING);
        }
        // This is half of the shortest probation.
        world.wait_until("the leaders do not return", 5 * SECOND, |it| {
            leads(it, &groups)
        });
        world.pass(2 * SECOND);
        assert_eq!([0, 1, 2].map(|at| probation_seconds(world, at)), [None; 3]);
    }
}
