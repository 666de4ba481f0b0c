//! The scenarios about clusters that could seem healthy although they are broken.

use std::sync::atomic::Ordering::Relaxed;

use almadia_host::{Notice, Policy, Problem};

use super::placement::{
    RecoveryResult, begin_recovery, begin_with_group, end_recovery, leader_and_followers,
    recover_placed, restart, set_paused, split_now, use_group,
};
use crate::service::checks::running_replicas;
use crate::service::cluster::{FIRST, FOREVER, SECOND};
use crate::service::code::{Defect, FailureMode, Hook};
use crate::service::operator::CATALOG;
use crate::service::world::{World, check_set_aside, cut_off};

const YEAR: i64 = 365 * 86_400_000;

fn wait_for_problem(world: &mut World<'_>, at: usize, is_it: fn(&Problem) -> bool) {
    world.wait_until("a problem is not reported", 15 * SECOND, |world| {
        world.cluster.handle(at, FIRST).is_some() && world.has_problem(at, is_it)
    });
}

pub(super) fn a_cluster_that_does_not_form_is_a_problem(world: &mut World<'_>) {
    world.stop_for_long(2);
    wait_for_problem(
        world,
        0,
        |it| matches!(it, Problem::NotJoined { reason, .. } if reason.contains("no host answers")),
    );
    world.wait_until_healthy();
    // No call adds this host.
    world.start(3);
    wait_for_problem(world, 3, |it| matches!(it, Problem::NotJoined { .. }));
    world.cluster.retire(3);
}

/// The three founders list only each other, and lose their directories.
pub(super) fn empty_founders_notice_the_survivors(world: &mut World<'_>) {
    world.wait_until_healthy();
    world.begin_change(Some(3), None);
    world.wait_until_healthy();
    // The operator would complain about the second cluster.
    world.next_look = FOREVER;
    (0..3).for_each(|at| world.cluster.wipe(at));
    for at in 0..3 {
        world.cluster.machines[at].may_form = true;
        world.start(at);
        world.pass(3 * SECOND);
    }
    wait_for_problem(
        world,
        0,
        |it| matches!(it, Problem::NotJoined { reason, .. } if reason.contains("an existing cluster")),
    );
    assert!(
        (0..3).all(|at| world.status(at, FIRST).cluster.is_none()),
        "a second cluster has formed"
    );

    world.cluster.network.isolate(3, FOREVER);
    world.wait_until(
        "a silent host prevents a new cluster",
        20 * SECOND,
        |world| (0..3).all(|at| world.status(at, FIRST).leader.is_some()),
    );
    world.cluster.network.isolate(3, 0);
    for at in 0..3 {
        wait_for_problem(world, at, |it| matches!(it, Problem::OtherCluster { .. }));
    }
}

/// The host is the leader or a follower, and loses the packets in one direction or in both.
pub(super) fn a_host_that_loses_large_packets_is_replaced(world: &mut World<'_>) {
    let id = begin_with_group(world, 4);
    let [leader, follower, third] = leader_and_followers(world, id);
    let cases = [
        (leader, [FOREVER; 2]),
        (leader, [FOREVER, 0]),
        (follower, [FOREVER; 2]),
        (follower, [0, FOREVER]),
    ];
    let (narrow, until) = cases[world.dice.position(cases.len())];
    world.cluster.network.narrow_until[narrow] = until;
    world.write(leader, id, 3000);
    wait_for_problem(world, leader, |it| {
        matches!(
            it,
            Problem::LargePacketsLost {
                member: Some(_),
                ..
            }
        )
    });
    world.write(third, id, 3000);
    world.wait_until("a working majority commits nothing", 10 * SECOND, |world| {
        let mut hosts = world.cluster.running().filter(|it| it.0 == third);
        hosts.all(|it| it.1.calls.iter().all(|it| it.what != ("write", id)))
    });
    set_paused(world, false);
    world.wait_until("the replica is not replaced", 40 * SECOND, |world| {
        world.view().progress(0, id) == world.view().progress(third, id)
    });
}

pub(super) fn a_host_with_a_blocked_port_is_replaced(world: &mut World<'_>) {
    let id = begin_with_group(world, 4);
    let [leader, follower, third] = leader_and_followers(world, id);
    let blocked = [leader, follower][world.dice.position(2)];
    world.cluster.network.port_blocked_until[blocked] = FOREVER;
    world.pass(8 * SECOND);
    wait_for_problem(world, third, |it| {
        matches!(
            it,
            Problem::CannotConnect {
                member: Some(_),
                ..
            }
        )
    });
    world.write(third, id, 0);
    set_paused(world, false);
    world.wait_until("the replica is not replaced", 40 * SECOND, |world| {
        world.view().progress(0, id) == world.view().progress(third, id)
    });
    world.write(blocked, id, 0);
    world.cluster.network.port_blocked_until[blocked] = 0;
    world.wait_for_calls("write");
}

/// The wrong clocks are the majority of a group, and later its only voter. The checks of the world compare each stamp with the true time.
pub(super) fn a_minority_of_the_clocks_moves_no_time(world: &mut World<'_>) {
    let id = begin_with_group(world, 5);
    let [leader, follower, _] = leader_and_followers(world, id);
    for at in [leader, follower] {
        world.cluster.machines[at].clock_error.store(YEAR, Relaxed);
    }
    wait_for_problem(world, leader, |it| *it == Problem::Clock);
    use_group(world, 0, id);
    world.operator.placed.replicas = Some((1, 3));
    world.change_policy(0, id, Policy::replicas(1));
    set_paused(world, false);
    world.heal();
    let only = running_replicas(&world.cluster, Some(id))[0].0;
    world.cluster.machines[only]
        .clock_error
        .store(YEAR, Relaxed);
    use_group(world, only, id);
    world
        .cluster
        .network
        .isolate(only, world.cluster.now + SECOND / 2);
    restart(world, only);
    use_group(world, only, id);
    world.pass(SECOND);
}

/// All clocks were wrong. The group sleeps when they are corrected.
pub(super) fn a_time_that_is_ahead_is_reported(world: &mut World<'_>) {
    let id = begin_with_group(world, 4);
    assert_eq!(
        Vec::from_iter(world.status(0, FIRST).kind_versions.into_values()),
        [world.cluster.program(0).version()]
    );
    world.checks.hosts.expects_alarms = true;
    world
        .cluster
        .machines
        .iter()
        .for_each(|it| it.clock_error.store(YEAR, Relaxed));
    world.pass(SECOND);
    use_group(world, 0, id);
    world.pass(3 * SECOND);
    world.cluster.correct_clocks();
    restart(world, 1);
    for at in 1..4 {
        wait_for_problem(world, at, |it| {
            matches!(
                it,
                Problem::TimeAhead {
                    group_name: Some(_),
                    ..
                }
            )
        });
    }
    world.cluster.jump(YEAR as u64 / 1000 * SECOND);
    world.heal();
}

/// Some of the writes leave the log before the hosts return, and one host restarts.
pub(super) fn a_replaced_majority_sets_its_writes_aside(world: &mut World<'_>) {
    world.cluster.config.max_log_bytes = Some(32 << 10);
    let id = begin_with_group(world, 4);
    let [leader, follower, _] = leader_and_followers(world, id);
    cut_off(world, &[leader, follower].into());
    world.pass(3 * SECOND);
    assert_eq!(recover_placed(world, 0, id, &[leader, follower]), Ok(()));
    use_group(world, 0, id);
    let before = world.totals().writes;
    world.fill_log(leader, id);
    use_group(world, follower, id);
    let dropped = world.totals().writes - before;
    world.stop_for_long(follower);
    world.cluster.network.partition_all(0);
    world.wait_until(
        "the report waits for the repair of the group",
        15 * SECOND,
        |world| {
            let notices = world.status(leader, FIRST).notices;
            notices
                .iter()
                .any(|it| matches!(it, Notice::WritesSetAside { .. }))
        },
    );
    set_paused(world, false);
    world.heal();
    check_set_aside(world);
    assert_eq!(world.totals().writes_set_aside, dropped);
}

/// The lost hosts only elect a leader.
pub(super) fn a_replaced_replica_without_further_writes_leaves_no_file(world: &mut World<'_>) {
    let id = begin_with_group(world, 4);
    let [_, first, second] = leader_and_followers(world, id);
    world.pass(SECOND);
    cut_off(world, &[first, second].into());
    world.pass(5 * SECOND);
    assert_eq!(recover_placed(world, 0, id, &[first, second]), Ok(()));
    set_paused(world, false);
    world.heal();
    let mut files = world.cluster.machines.iter().flat_map(|it| it.file_names());
    assert_eq!(files.find(|it| it.ends_with(".set-aside")), None);
}

fn wait_for_amendment(world: &mut World<'_>, id: u64) {
    world.wait_until("the catalog lacks the recovery", 30 * SECOND, |world| {
        let mut copies = world
            .cluster
            .running()
            .filter_map(|it| it.1.engine.listed_group(id));
        copies.any(|it| it.recovery_term.0 > 0)
    });
}

/// The lost hosts have long been silent, so the call does not wait for them.
pub(super) fn a_recovery_returns_when_the_members_have_confirmed_it(world: &mut World<'_>) {
    let id = begin_with_group(world, 5);
    let [leader, follower, _] = leader_and_followers(world, id);
    cut_off(world, &[leader, follower].into());
    world.pass(5 * SECOND);
    let recovered = begin_recovery(world, 0, id, &[leader, follower]);
    wait_for_amendment(world, id);
    let limit = world.now() + SECOND;
    assert_eq!(end_recovery(world, 0, id, &recovered), Ok(()));
    assert!(world.now() < limit, "the call has waited for its timeout");
    set_paused(world, false);
    world.heal();
    check_set_aside(world);
}

/// The member with this number has no replica, and is the only remaining host that reaches the lost ones.
const LATE: usize = 4;

/// Begins the recovery of a group on the first machine. The late member learns of it a second after the catalog.
fn recover_beside_late_member(world: &mut World<'_>) -> (u64, RecoveryResult) {
    let id = begin_with_group(world, 5);
    let [leader, follower, _] = leader_and_followers(world, id);
    cut_off(world, &[leader, follower].into());
    for at in [leader, follower] {
        let partitions = &mut world.cluster.network.partitioned_until;
        (partitions[at][LATE], partitions[LATE][at]) = (0, 0);
    }
    world.pass(5 * SECOND);
    world.read(LATE, id);
    world.wait_for_calls("read");
    let defect = Defect::new(Hook::Apply, FailureMode::Hangs, FOREVER);
    world.cluster.machines[LATE].add_defect(Defect {
        group: Some(CATALOG),
        ..defect
    });
    let recovered = begin_recovery(world, 0, id, &[leader, follower]);
    wait_for_amendment(world, id);
    world.cluster.machines[LATE].broken_until = world.now() + SECOND;
    (id, recovered)
}

fn check_that_no_lost_leader_has_a_write(world: &mut World<'_>) {
    set_paused(world, false);
    world.heal();
    check_set_aside(world);
    assert_eq!(
        world.totals().writes_set_aside,
        0,
        "a lost leader has got a write"
    );
}

pub(super) fn a_recovery_waits_for_a_late_member(world: &mut World<'_>) {
    let (id, recovered) = recover_beside_late_member(world);
    assert_eq!(end_recovery(world, 0, id, &recovered), Ok(()));
    use_group(world, LATE, id);
    check_that_no_lost_leader_has_a_write(world);
}

/// The clients do not wait for the call of the operator. They continue as soon as the group has answered once.
pub(super) fn a_recovered_group_waits_for_a_late_member(world: &mut World<'_>) {
    let (id, recovered) = recover_beside_late_member(world);
    world.write(0, id, 0);
    let limit = world.now() + 30 * SECOND;
    while world.is_calling("write") {
        assert!(world.step(limit), "the recovered group does not answer");
    }
    use_group(world, LATE, id);
    assert_eq!(end_recovery(world, 0, id, &recovered), Ok(()));
    check_that_no_lost_leader_has_a_write(world);
}

pub(super) fn a_plan_names_the_hosts_that_came_back_empty(world: &mut World<'_>) {
    world.wait_until_healthy();
    (1..3).for_each(|at| world.cluster.wipe(at));
    world.pass(8 * SECOND);
    let reason = world.status(0, FIRST).no_leader.unwrap_or_default();
    assert!(
        reason.contains("yes [a]"),
        "an election shows ids: {reason}"
    );
    let plan = world.complete_on(0, |it| async move {
        it.plan_recovery(vec!["b".to_owned(), "c".to_owned()]).await
    });
    assert_eq!(plan.expect("the remaining host runs").lost, ["b", "c"]);
}

/// The group is idle, so its snapshot has the only large packets.
pub(super) fn a_stalled_snapshot_tests_its_path(world: &mut World<'_>) {
    world.cluster.config.snapshot_padding = 3 << 10;
    let parent = begin_with_group(world, 5);
    let id = split_now(world, parent);
    let [leader, follower, _] = leader_and_followers(world, id);
    world.cluster.network.narrow_until[4] = [FOREVER; 2];
    world.move_placed(0, id, follower, 4);
    wait_for_problem(world, leader, |it| {
        matches!(it, Problem::LargePacketsLost { .. })
    });
}

/// The lost hosts reach the survivor again, but not the catalog. So their old replicas run on beside the recovered group.
pub(super) fn a_replaced_replica_is_compared_with_no_other(world: &mut World<'_>) {
    let id = begin_with_group(world, 4);
    let [leader, follower, survivor] = leader_and_followers(world, id);
    cut_off(world, &[leader, follower].into());
    world.pass(3 * SECOND);
    assert_eq!(recover_placed(world, 0, id, &[leader, follower]), Ok(()));
    for at in [leader, follower] {
        let partitions = &mut world.cluster.network.partitioned_until;
        (
            partitions[at][survivor],
            partitions[survivor][at],
            partitions[at][0],
        ) = (0, 0, 0);
    }
    set_paused(world, false);
    for at in [leader, survivor].repeat(40) {
        world.write(at, id, 0);
        world.pass(SECOND / 8);
    }
    world.heal();
    check_set_aside(world);
}
