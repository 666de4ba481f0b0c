//! The scenarios about the end of an upgrade, and about calls that meet a restore, a deletion or unequal settings.

use std::time::Duration;

use almadia_host::host_engine::Features;
use almadia_host::{HostBuilder, Notice, PlacementError, Policy, Problem};

use super::placement::{begin_with_group, create_with_data, restart, set_paused, use_group};
use super::upgrades::install;
use crate::service::checks::running_replicas;
use crate::service::cluster::{FIRST, FOREVER, PlacedHandle, SECOND, Time};
use crate::service::code::{COPY, ProgramBug};
use crate::service::operator::{CATALOG, Group, Operator, Rollout};
use crate::service::world::{World, delay};

pub(super) fn the_operator_ends_an_upgrade(world: &mut World<'_>) {
    let hold: fn(HostBuilder) -> HostBuilder = |it| it.compatible_with("c0cd8d3b");
    let ended = |world: &World<'_>| [0, 1, 2].map(|at| world.status(at, FIRST).has_ended_upgrade);
    world
        .cluster
        .config
        .begin_with_release(Features::RELEASED[3]);
    world.operator.rollout = Rollout::Manual;
    world.cluster.machines[2].adjust = hold;
    world.wait_until_healthy();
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

/// The hosts come from 0.1.2, and stay compatible with 0.1.3. They then need the formats of that release, but no later ones.
pub(super) fn an_upgrade_can_end_with_the_formats_of_the_last_release(world: &mut World<'_>) {
    let config = &mut world.cluster.config;
    config.begin_with_release(Features::RELEASED[3]);
    world.operator.rollout = Rollout::Manual;
    world.cluster.machines[2].adjust = |it| it.compatible_with("0.1.3");
    world.wait_until_healthy();
    (0..3).for_each(|at| install(world, at, true));
    world.pass(5 * SECOND);
    assert!(!world.status(0, FIRST).has_ended_upgrade);

    install(world, 2, false);
    world.write(2, FIRST, 0);
    world.pass(5 * SECOND);
    assert!(world.is_calling("write"), "0.1.2 is admitted");
    world.cluster.config.old_features = Features::RELEASED[4];
    install(world, 2, false);
    use_group(world, 2, FIRST);

    world.cluster.machines[2].adjust = |it| it;
    install(world, 2, true);
    world.wait_until("the upgrade does not end", 10 * SECOND, |it| {
        it.status(0, FIRST).has_ended_upgrade
    });
}

/// Deletes a group, and drops the call as soon as the catalog has committed this. Returns its name.
fn begin_deletion(world: &mut World<'_>, at: usize, id: u64) -> String {
    let group = world.operator.placed.known[&id].name.clone();
    world.operate(|operator, console| operator.delete_placed(console, at, id, group.clone()));
    let limit = world.now() + 10 * SECOND;
    let is_listed = |world: &World<'_>| {
        let host = world.cluster.machines[at].running.as_ref();
        host.is_some_and(|it| it.engine.listed_group(id).is_some())
    };
    while is_listed(world) {
        assert!(world.step(limit), "the group is not deleted");
    }
    world.operate(|_, console| console.give_up(at, &["delete"]));
    world.operator.placed.known.remove(&id);
    group
}

/// Creates a group with a name that was used before, and returns the time that this takes.
fn create_again(world: &mut World<'_>, at: usize, group: String) -> Time {
    let (start, sort) = (world.now(), world.plan.sorts[0]);
    let created = world.complete(at, |placement| async move {
        PlacedHandle::create(&placement, &group, sort, Policy::replicas(1)).await
    });
    let created = created.expect("the name becomes free");
    world.operate(|operator, console| operator.remember(console, &created, sort));
    world.now() - start
}

fn catalog_leader(world: &World<'_>) -> usize {
    let mut hosts = world.cluster.running();
    let leader = hosts.find(|(_, it)| it.engine.is_planner_paused().is_some());
    leader.expect("the catalog has a leader").0
}

/// The old leader stops while it waits for a late host. It has also made the call.
pub(super) fn a_new_leader_of_the_catalog_frees_a_name(world: &mut World<'_>) {
    world.prepare_placement(3, 3, 3..=3);
    world.begin_placement(3);
    world.heal();
    let id = create_with_data(world);
    let leader = catalog_leader(world);
    let (late, other) = ((leader + 1) % 3, (leader + 2) % 3);
    delay(world, late, CATALOG, 2 * SECOND);
    let group = begin_deletion(world, leader, id);
    world.stop_for_long(leader);
    create_again(world, other, group);
    assert_eq!(running_replicas(&world.cluster, Some(id)).len(), 0);
    world.start(leader);
}

pub(super) fn a_silent_host_delays_a_name_only_briefly(world: &mut World<'_>) {
    world.prepare_placement(3, 3, 3..=3);
    world.begin_placement(3);
    world.heal();
    let id = create_with_data(world);
    let leader = catalog_leader(world);
    let silent = (leader + 1) % 3;
    world.stop_for_long(silent);
    let group = begin_deletion(world, leader, id);
    let waited = create_again(world, (leader + 2) % 3, group);
    let expected = 3 * SECOND / 2..3 * SECOND;
    assert!(expected.contains(&waited), "the name takes {waited} µs");
    world.start(silent);
}

pub(super) fn a_lease_is_not_used_beside_shorter_timeouts(world: &mut World<'_>) {
    world.cluster.config.has_leases = true;
    world.cluster.machines[0].adjust = |it| {
        it.election_timeout(Duration::from_secs(6))
            .replace_after(Duration::from_secs(6))
    };
    world.wait_until_healthy();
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
        .insert(id, Group::new(world.cluster.config.first));
    world.operate(|_, console| console.signal(Operator::after_opening(0, id, restored)));
    use_group(world, 0, id);
}

pub(super) fn a_restored_group_is_found_only_when_it_is_durable(world: &mut World<'_>) {
    world.cluster.config.snapshot_padding = 40 << 10;
    let (id, sort) = (begin_with_group(world, 4), world.cluster.config.first);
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
    world.cluster.config.max_log_bytes = None;
    let group = world.second_group();
    (0..20).for_each(|_| use_group(world, 0, FIRST));
    world.operator.delete_group(group);
    world.wait_until_healthy();
    world.checks.hosts.expects_alarms = true;
    *world.cluster.machines[0].injector.program_bug() = (ProgramBug::Old, Some(FIRST));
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
