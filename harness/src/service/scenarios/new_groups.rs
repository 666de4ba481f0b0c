//! The scenarios about a cluster that gets new groups and new replicas at a bad time.

use almadia_host::{BackupSummary, Policy};

use super::placement::{begin_with_group, create_with_data};
use super::unhealthy_hosts::hosts_of;
use crate::service::cluster::SMALL_LOG_BYTES;
use crate::service::code::{Defect, FailureMode, Hook, ProgramBug};
use crate::service::operator::Operator;
use crate::service::units::{FIRST, FOREVER, SECOND, Time};
use crate::service::world::World;

/// Begins a split, and lets the copies of its child take this time.
pub(super) fn split_slowly(world: &mut World<'_>, id: u64, child: u64, duration: Time) {
    let defect = Defect {
        group: Some(child),
        ..Defect::new(Hook::Open, FailureMode::Hangs, world.now() + duration)
    };
    let machines = world.cluster.machines.iter_mut();
    machines.for_each(|it| it.add_defect(defect));
    world.split_placed(0, id);
}

/// Makes a complete backup, and calls `meanwhile` once in a second.
fn back_up(
    world: &mut World<'_>,
    is_partial: bool,
    mut meanwhile: impl FnMut(&mut World<'_>),
) -> BackupSummary {
    let result = world.call_on(1, "complete", |it| async move {
        it.back_up_cluster(&mut Vec::new(), is_partial).await
    });
    for _ in 0..20 {
        meanwhile(world);
        world.pass(SECOND);
        if let Some(result) = result.take() {
            let summary = result.expect("all hosts work");
            assert!(summary.missing.is_empty(), "{summary:?}");
            return summary;
        }
    }
    panic!("a backup does not end");
}

pub(super) fn a_backup_waits_for_a_slow_split(world: &mut World<'_>) {
    let id = begin_with_group(world, 4);
    for (splits, is_partial) in [(1, false), (2, true)] {
        split_slowly(world, id, id + splits, 12 * SECOND);
        world.pass(SECOND);
        let summary = back_up(world, is_partial, |_| {});
        assert_eq!(summary.groups.len() as u64, 2 + splits);
        world.wait_for_calls("split");
    }
}

/// Each split begins before the last one has ended.
pub(super) fn new_splits_wait_for_a_backup(world: &mut World<'_>) {
    begin_with_group(world, 4);
    let (ids, mut splits) = ([(); 5].map(|()| create_with_data(world)), 0);
    let mut split = |world: &mut World<'_>| {
        splits += 1;
        split_slowly(world, ids[splits as usize % 5], ids[4] + splits, 3 * SECOND);
    };
    split(world);
    world.pass(SECOND);
    back_up(world, false, split);
    world.wait_until(
        "splits wait for a backup that has ended",
        8 * SECOND,
        |it| !it.is_calling("split"),
    );
    assert_eq!(world.totals().splits, splits);
}

/// No replica is old enough for its repair, and the zones would prefer these hosts.
pub(super) fn new_groups_get_no_majority_on_hosts_that_cannot_open_them(world: &mut World<'_>) {
    world.prepare_placement(5, 5, 3..=3);
    world.cluster.config.repair_after = 600 * SECOND;
    world.begin_placement(5);
    world.heal();
    let failure_mode =
        [FailureMode::Fails, FailureMode::Panics, FailureMode::Hangs][world.dice.position(3)];
    for at in [2, 3] {
        world.cluster.machines[at].add_defect(Defect::new(Hook::Open, failure_mode, FOREVER));
    }
    (0..3).for_each(|_| world.create_placed(0));
    world.pass(10 * SECOND);
    for _ in 0..6 {
        let before = world.totals().groups_created;
        world.create_placed(0);
        world.wait_until("a new group does not start", 10 * SECOND, |it| {
            let last = it.operator.placed.known.keys().next_back();
            it.totals().groups_created > before
                && last.is_some_and(|&id| hosts_of(it, id).len() > 1)
        });
    }
}

/// In its first election timeout, a host cannot call any other one silent.
pub(super) fn a_restarted_host_places_no_group_on_a_host_that_stays_down(world: &mut World<'_>) {
    world.prepare_placement(3, 3, 2..=3);
    world.cluster.config.repair_after = 600 * SECOND;
    world.begin_placement(3);
    world.heal();
    world.stop_for_long(0);
    world.pass(5 * SECOND);
    // The leader stays, so the catalog takes commands soon after the start.
    let at = 3 - world.cluster.leader().expect("a majority runs");
    world.cluster.end_process(at, false);
    world.start(at);
    world.wait_until("the host does not start", 10 * SECOND, |it| {
        it.cluster.handle(at, FIRST).is_some()
    });
    let sort = world.cluster.config.first;
    for _ in 0..3 {
        world.operate(|_, console| Operator::create_placed(console, at, sort, Policy::replicas(2)));
    }
    world.wait_for_calls("create");
    assert_eq!(world.totals().groups_created, 3);
    world.wait_until("a new group does not start", 10 * SECOND, |it| {
        let mut ids = it.operator.placed.known.keys();
        ids.all(|&id| hosts_of(it, id).len() == 2)
    });
}

/// No majority can stop the leader. Its snapshot must not answer the callers of the new host.
pub(super) fn a_new_replica_computes_the_replies_for_its_callers(world: &mut World<'_>) {
    world.cluster.config.max_log_bytes = Some(SMALL_LOG_BYTES);
    let leader = world.wait_until_healthy();
    let new = (leader + 1) % 3;
    world.fill_log(leader, FIRST);
    world.pass(2 * SECOND);
    world.checks.hosts.expects_alarms = true;
    world.operate(|_, console| {
        console.switch_off(new);
        console.empty_directory(new);
        console.put_into_service(new);
    });
    let machine = &mut world.cluster.machines[leader];
    *machine.injector.program_bug() = (ProgramBug::Reply, None);
    // So the snapshot is taken only after the writes could have arrived.
    machine.slow_until = FOREVER;
    world.wait_until("the new host does not start", 30 * SECOND, |it| {
        it.cluster.handle(new, FIRST).is_some()
    });
    let before = world.totals().writes;
    (0..8).for_each(|_| world.write(new, FIRST, 0));
    world.wait_for_calls("write");
    assert_eq!(world.totals().writes, before + 8);
}
