//! The scenarios about what a host tells its operator: whether it can stop, whether it is ready,
//! and which problems it has.

use std::time::Duration;

use almadia_host::{Notice, Problem, State, StopCheck};

use super::placement::{
    begin_with_group, create_with_data, leader_and_followers, restart, set_paused, use_group,
};
use super::steps::wait_for_problem;
use super::unhealthy_hosts::{hang, hosts_of};
use crate::service::code::{Defect, FailureMode, Hook};
use crate::service::units::{FIRST, FOREVER, SECOND, name};
use crate::service::world::World;

pub(super) fn can_stop(world: &mut World<'_>, at: usize, members: &[usize]) -> StopCheck {
    let names = members.iter().copied().map(name).collect();
    let check = world.complete_on(at, |it| async move { it.can_stop(names).await });
    check.expect("all members are known")
}

/// Returns those of the machines 1 to 3 that can be stopped.
fn stoppable(world: &mut World<'_>) -> Vec<usize> {
    (1..=3)
        .filter(|&at| can_stop(world, 0, &[at]).is_safe())
        .collect()
}

pub(super) fn a_host_can_stop_only_while_the_other_replicas_work(world: &mut World<'_>) {
    let id = begin_with_group(world, 4);
    let [_, unhealthy, _] = leader_and_followers(world, id);
    world.pass(5 * SECOND);
    assert_eq!(stoppable(world), [1, 2, 3]);
    assert!(!can_stop(world, 1, &[0]).is_safe(), "it is the only voter");
    let both = can_stop(world, 0, &[1, 2]);
    let named = world.operator.placed.known[&id].name.clone();
    assert_eq!(both.groups[0].group_name, Some(named));
    assert_eq!(both.groups[0].remaining, [name(3)]);

    // The host answers, and its leader remembers that it has the whole log.
    hang(world, unhealthy, Hook::Open, id);
    restart(world, unhealthy);
    world.pass(2 * SECOND);
    assert_eq!(stoppable(world), [unhealthy], "a replica is not open");
    world.heal();
    assert_eq!(stoppable(world), [1, 2, 3]);

    let [_, unhealthy, _] = leader_and_followers(world, id);
    hang(world, unhealthy, Hook::Apply, id);
    use_group(world, 0, id);
    world.pass(7 * SECOND);
    assert_eq!(stoppable(world), [unhealthy], "a state machine hangs");
}

pub(super) fn a_host_with_a_dead_group_is_neither_ready_nor_verified(world: &mut World<'_>) {
    world.cluster.config.is_compared = true;
    world.prepare_placement(3, 3, 3..=3);
    world.begin_placement(3);
    let [good, bad] = [(); 2].map(|()| create_with_data(world));
    set_paused(world, true);
    let verify = |world: &mut World<'_>| {
        let found = world.complete_on(2, |it| async move { it.verify_all().await });
        found.expect("the replicas are compared")
    };
    let found = verify(world);
    let compared = Vec::from_iter(found.compared.iter().map(|it| it.group));
    assert!(
        found.is_confirmed() && compared.ends_with(&[good, bad]),
        "{found}"
    );

    world.cluster.machines[2].add_defect(Defect {
        group: Some(bad),
        ..Defect::new(Hook::Open, FailureMode::Fails, FOREVER)
    });
    restart(world, 2);
    world.call_on(2, "ready", |it| async move { it.ready_all().await });
    let (found, named) = (
        verify(world),
        world.operator.placed.known[&bad].name.clone(),
    );
    assert!(
        world.is_calling("ready"),
        "a host with a dead group is ready"
    );
    let unready = Vec::from_iter(found.unready.iter().map(|it| it.group));
    assert!(!found.is_confirmed() && unready == [bad], "{found}");
    let texts = [found.to_string(), world.status(2, FIRST).to_string()];
    let is_named =
        |it: &String| it.contains(&format!("group {named:?}")) && !it.contains(&bad.to_string());
    assert!(texts.iter().all(is_named), "{texts:?}");
    let locals = world.complete(2, |it| async move { it.local_replicas().await });
    let failed = locals
        .iter()
        .filter(|it| matches!(it.status().state, State::Failed(_)));
    assert!(failed.map(|it| it.group.id).eq([bad]));
}

pub(super) fn a_host_is_ready_only_when_its_groups_have_caught_up(world: &mut World<'_>) {
    let id = begin_with_group(world, 4);
    let [_, at, _] = leader_and_followers(world, id);
    world.stop_for_long(at);
    (0..10).for_each(|_| use_group(world, 0, id));
    let count = world.view().progress(hosts_of(world, id)[0], id);
    world.cluster.machines[at].slow_until = FOREVER;
    world.start(at);
    let ready = |world: &mut World<'_>| {
        let result = world.complete_on(at, |it| async move { it.ready_all().await });
        result.expect("the host runs")
    };
    ready(world);
    assert!(world.view().progress(at, id) >= count, "a replica lags");
    world.cluster.machines[at].slow_until = 0;

    world.pass(10 * SECOND);
    ready(world);
    world.pass(SECOND / 10);
    let locals = world.complete(at, |it| async move { it.local_replicas().await });
    assert!(
        world.cluster.config.is_compared || locals[0].status().is_idle,
        "a group has woken"
    );
}

pub(super) fn an_isolated_host_calls_no_group_lost(world: &mut World<'_>) {
    world.prepare_placement(3, 3, 3..=3);
    world.begin_placement(3);
    create_with_data(world);
    world.cluster.network.isolate(2, FOREVER);
    world.pass(20 * SECOND);
    assert!(world.has_problem(2, |it| *it == Problem::Isolated));
    assert!(!world.has_problem(2, |it| matches!(it, Problem::MajorityLost { .. })));
    assert!(!world.has_problem(0, |it| *it == Problem::Isolated));
    assert!(!can_stop(world, 2, &[0]).is_safe());
}

pub(super) fn a_fault_of_the_program_is_reported_and_moves_nothing(world: &mut World<'_>) {
    let id = begin_with_group(world, 5);
    set_paused(world, false);
    leader_and_followers(world, id);
    let created = world.totals().replicas_created;
    (0..5).for_each(|at| hang(world, at, Hook::Apply, id));
    world.write(0, id, 100);
    world.wait_until("the program is not blamed", 60 * SECOND, |world| {
        world.has_problem(0, |it| {
            matches!(
                it,
                Problem::MajorityLost {
                    have_all_failed: true,
                    ..
                }
            )
        })
    });
    world.pass(20 * SECOND);
    assert_eq!(world.totals().replicas_created, created);
}

pub(super) fn a_new_host_names_the_member_that_it_may_replace(world: &mut World<'_>) {
    world.wait_until_healthy();
    world.stop_for_long(2);
    world.operate(|_, console| console.put_into_service(3));
    world.wait_until("a new host gives no advice", 20 * SECOND, |world| {
        let state = world.cluster.handle(3, FIRST).map(|it| it.status().state);
        state.is_some_and(|it| it.to_string().contains("member replace c d"))
    });
    world.begin_change(Some(3), Some(2));
}

pub(super) fn a_second_host_with_the_name_of_a_member_is_reported(world: &mut World<'_>) {
    world.wait_until_healthy();
    world.cluster.machines[3].adjust = |it| it.name(name(2));
    world.operate(|_, console| console.put_into_service(3));
    for at in 0..3 {
        wait_for_problem(
            world,
            at,
            |it| matches!(it, Problem::DuplicateName { name, .. } if name == "c"),
        );
    }
    wait_for_problem(world, 3, |it| {
        it.to_string().contains("already has the name \"c\"")
    });
    // The final healing checks that the problem ends.
    world.operate(|_, console| console.switch_off(3));
}

pub(super) fn unequal_election_timeouts_are_reported(world: &mut World<'_>) {
    let differing = |world: &World<'_>, at| {
        let mut all = Vec::new();
        for notice in world.status(at, FIRST).notices {
            if let Notice::ElectionTimeoutsDiffer { members, .. } = notice {
                all.extend(members);
            }
        }
        all.sort();
        all.join(" ")
    };
    world.cluster.machines[2].adjust = |it| it.election_timeout(Duration::from_millis(1500));
    world.wait_until_healthy();
    assert_eq!([0, 1, 2].map(|at| differing(world, at)), ["c", "c", "a b"]);
    world.cluster.machines[2].adjust = |it| it;
    restart(world, 2);
    world.wait_until_healthy();
    assert_eq!([0, 1, 2].map(|at| differing(world, at)), [""; 3]);
}

/// An outdated record looks the same to the other hosts: nothing answers at the address.
pub(super) fn an_unreachable_member_is_shown_with_its_dns_record(world: &mut World<'_>) {
    world.cluster.config.has_names = true;
    world.wait_until_healthy();
    let record = format!("DNS resolves it to [{}]", world.cluster.machines[2].socket);
    world.cluster.network.port_blocked_until[2] = FOREVER;
    world.wait_until("a blocked port is not explained", 20 * SECOND, |world| {
        world.has_problem(0, |it| {
            matches!(it, Problem::CannotConnect { .. }) && it.to_string().contains(&record)
        })
    });
    world.cluster.network.port_blocked_until[2] = 0;
    world.wait_until_healthy();
    world.stop_for_long(2);
    world.wait_until("a silent host is not explained", 20 * SECOND, |world| {
        world.has_problem(0, |it| {
            matches!(it, Problem::Unreachable { .. }) && it.to_string().contains(&record)
        })
    });
}
