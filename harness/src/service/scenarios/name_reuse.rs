//! The scenarios in which a new group takes the name of a deleted one.

use almadia_host::{PlacementError, Policy};

use super::placement::{create_with_data, create_with_replicas};
use crate::service::checks::running_replicas;
use crate::service::cluster::PlacedHandle;
use crate::service::operator::CATALOG;
use crate::service::units::{SECOND, Time, name};
use crate::service::world::{World, delay, split_off};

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

/// Deletes a group with three replicas while two of its five hosts are cut off for 20 seconds, and
/// checks that its name stays taken. Returns a host outside of that partition, and the name.
fn delete_in_partition(world: &mut World<'_>) -> (usize, String) {
    world.prepare_placement(5, 5, 3..=3);
    world.begin_placement(5);
    world.heal();
    let id = create_with_data(world);
    let hosts = Vec::from_iter(
        running_replicas(&world.cluster, Some(id))
            .iter()
            .map(|it| it.0),
    );
    let (at, silent) = (hosts[0], &hosts[1..]);
    split_off(world, silent, world.now() + 20 * SECOND);
    let (group, sort) = (begin_deletion(world, at, id), world.plan.sorts[0]);
    let own = group.clone();
    let results = world.complete(at, |placement| async move {
        let created = PlacedHandle::create(&placement, &own, sort, Policy::replicas(1)).await;
        (created.err(), placement.delete(&own).await)
    });
    let (
        Some(PlacementError::MayStillServe { mut hosts, .. }),
        Err(PlacementError::NoSuchGroup(_)),
    ) = results
    else {
        panic!("the name is not kept: {results:?}");
    };
    hosts.sort();
    assert_eq!(hosts, Vec::from_iter(silent.iter().map(|&it| name(it))));
    (at, group)
}

pub(super) fn a_name_stays_taken_while_its_group_is_cut_off(world: &mut World<'_>) {
    let (at, group) = delete_in_partition(world);
    world.pass(30 * SECOND);
    create_again(world, at, group);
}

pub(super) fn an_operator_can_force_the_reuse_of_a_name(world: &mut World<'_>) {
    let (at, group) = delete_in_partition(world);
    let own = group.clone();
    let forced = world.complete(at, |it| async move { it.force_unsafe_reuse(&own).await });
    forced.expect("the catalog works");
    assert!(create_again(world, at, group) < 3 * SECOND);
}

pub(super) fn a_name_is_free_when_the_host_of_its_group_has_left(world: &mut World<'_>) {
    world.prepare_placement(3, 3, 1..=1);
    world.begin_placement(3);
    world.heal();
    let id = create_with_replicas(world, 1);
    let lost = running_replicas(&world.cluster, Some(id))[0].0;
    let at = (lost + 1) % 3;
    world.stop_for_long(lost);
    let group = begin_deletion(world, at, id);
    world.pass(10 * SECOND);
    world.begin_change(None, Some(lost));
    world.pass(15 * SECOND);
    create_again(world, at, group);
}
