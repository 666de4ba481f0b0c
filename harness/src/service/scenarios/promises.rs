//! The scenarios about the end of an upgrade, and about calls that meet a restore, a deletion or unequal settings.

use std::time::Duration;

use almadia_host::host_engine::Features;
use almadia_host::{HostBuilder, Notice, PlacementError, Problem};

use super::placement::{begin_with_group, restart, set_paused, use_group};
use super::upgrades::install;
use crate::service::checks::running_replicas;
use crate::service::cluster::{FIRST, FOREVER, PlacedHandle, SECOND};
use crate::service::code::{COPY, Skew};
use crate::service::operator::{Group, Operator, Rollout};
use crate::service::world::World;

pub(super) fn the_operator_ends_an_upgrade(world: &mut World<'_>) {
    let hold: fn(HostBuilder) -> HostBuilder = |it| it.compatible_with("c0cd8d3b");
    let ended = |world: &World<'_>| [0, 1, 2].map(|at| world.status(at, FIRST).has_ended_upgrade);
    world
        .cluster
        .climate
        .begin_with_release(Features::RELEASED[3]);
    world.operator.rollout = Rollout::Manual;
    world.cluster.machines[2].adjust = hold;
    world.calm();
    // A silent member may be going back.
    world.stop_for_long(2);
    install(world, 0, true);
    for is_new in [false, true] {
        install(world, 2, is_new);
        use_group(world, 2, FIRST);
    }
    assert_eq!(ended(world), [false; 3]);
    let notices = world.status(0, FIRST).notices;
    assert!(
        matches!(&notices[..], [Notice::UpgradeWaits { members, .. }] if members == &["c"]),
        "{notices:?}"
    );

    world.cluster.machines[2].adjust = |it| it;
    install(world, 2, true);
    world.wait_until("the upgrade does not end", 10 * SECOND, |it| {
        ended(it) == [true; 3]
    });
    world.cluster.machines[2].adjust = hold;
    install(world, 2, true);
    assert!(world.has_problem(2, |it| matches!(it, Problem::UpgradeEnded { .. })));

    world.cluster.machines[2].adjust = |it| it;
    install(world, 2, false);
    world.write(2, FIRST, 0);
    world.pass(5 * SECOND);
    assert!(world.is_calling("write"), "an earlier release is admitted");
    install(world, 2, true);
}

pub(super) fn a_lease_is_not_used_beside_shorter_timeouts(world: &mut World<'_>) {
    world.cluster.climate.has_leases = true;
    world.cluster.machines[0].adjust = |it| {
        it.election_timeout(Duration::from_secs(6))
            .replace_after(Duration::from_secs(6))
    };
    world.calm();
    world.operate(|_, console| Operator::transfer(console, 0, FIRST, 0));
    world.wait_for_calls("transfer");
    use_group(world, 0, FIRST);
    world.pass(SECOND);
    use_group(world, 0, FIRST);
    assert!(
        world
            .status(0, FIRST)
            .notices
            .iter()
            .any(|it| matches!(it, Notice::NoLeases { .. }))
    );
    world.cluster.network.isolate(0, FOREVER);
    use_group(world, 1, FIRST);
    world.read(0, FIRST);
    world.pass(SECOND);
}

pub(super) fn a_restored_group_applies_new_writes(world: &mut World<'_>) {
    let (original, id) = (world.second_group(), world.cluster.next_number());
    use_group(world, 0, original);
    world.operate(|operator, console| operator.back_up(console, 0, original));
    world.wait_for_calls("backup");
    world.cluster.history.lock().group(id).is_copy = true;
    let (backup, machine) = (
        world.operator.backups[&original].0.clone(),
        world.state_machine(0, id),
    );
    let restored = world.complete_on(0, |it| async move {
        it.restore_group(id, backup, machine).await
    });
    world
        .operator
        .groups
        .insert(id, Group::new(world.cluster.climate.first));
    world.operate(|_, console| console.signal(Operator::after_opening(0, id, restored)));
    use_group(world, 0, id);
}

pub(super) fn a_restored_group_is_found_only_when_it_is_durable(world: &mut World<'_>) {
    world.cluster.climate.snapshot_padding = 40 << 10;
    let (id, sort) = (begin_with_group(world, 4), world.cluster.climate.first);
    set_paused(world, false);
    let copy = format!("{COPY} {}", world.cluster.counter + 1);
    world.operate(|operator, console| operator.copy_placed(console, 0, id));
    let found = (0..10_000).find_map(|_| {
        let copy = copy.clone();
        world.pass(SECOND / 200);
        match world.complete(
            1,
            |it| async move { PlacedHandle::find(&it, &copy, sort).await },
        ) {
            Err(PlacementError::NoSuchGroup(_) | PlacementError::Restoring(_)) => None,
            found => Some(found.expect("the host works").id()),
        }
    });
    let replicas = running_replicas(&world.cluster, Some(found.expect("the restore ends")));
    assert!(
        replicas.iter().filter(|it| it.1.last_index > 0).count() > 1,
        "callers get a group with a single copy"
    );
}

/// The old program pauses in the first group, before the deletion.
pub(super) fn a_deleted_group_does_not_open_after_a_rollback(world: &mut World<'_>) {
    world.cluster.climate.max_log_bytes = None;
    let group = world.second_group();
    (0..20).for_each(|_| use_group(world, 0, FIRST));
    world.operator.delete_group(group);
    world.calm();
    world.checks.hosts.expects_alarms = true;
    *world.cluster.machines[0].breakdown.skew() = (Skew::Old, Some(FIRST));
    restart(world, 0);
    let machine = world.state_machine(0, group);
    let opened = world.call_on(0, "complete", |it| async move {
        it.group(group, machine).await.is_ok()
    });
    world.pass(5 * SECOND);
    assert_ne!(opened.take(), Some(true), "a deleted group opens again");
    world.operate(|_, console| console.correct_program(0));
    restart(world, 0);
}
