//! The scenarios about splits: with slow hosts, with failing ones, and in a disaster.

use almadia_host::{OpenError, PlacementError, Policy, Problem};

use super::damage::snapshot;
use super::placement::{
    begin_with_group, break_kinds, leader_and_followers, recover_placed, restart, set_paused,
    split_now, use_group,
};
use super::unhealthy_hosts::hang;
use crate::service::checks::running_replicas;
use crate::service::cluster::{SMALL_LOG_BYTES, Signal};
use crate::service::code::{Defect, FailureMode, Hook};
use crate::service::faults::{Fault, flip_bit};
use crate::service::record::Record;
use crate::service::units::{FIRST, FOREVER, SECOND, name};
use crate::service::world::{World, recover};

/// The host gets the first entry of the split in time, but copies its parent only after the last
/// one.
pub(super) fn a_lagging_parent_splits(world: &mut World<'_>) {
    let id = begin_with_group(world, 4);
    let [_, other, late] = leader_and_followers(world, id);
    match world.dice.chance(700) {
        true => world.cluster.machines[late].hanging_jobs = world.cluster.counter..u64::MAX,
        false => world.stop_for_long(late),
    }
    let child = split_now(world, id);
    [id, child]
        .into_iter()
        .for_each(|it| use_group(world, 0, it));
    let from = if world.dice.chance(300) { late } else { other };
    world.move_placed(0, child, from, 0);
    world.pass(SECOND);
}

pub(super) fn a_split_without_its_child_is_aborted(world: &mut World<'_>) {
    let id = begin_with_group(world, 4);
    let [leader, first, second] = leader_and_followers(world, id);
    // In the second case, the child has a majority, but the leader of the parent does not see this.
    let broken = if world.dice.chance(400) {
        vec![first, second]
    } else {
        vec![leader]
    };
    broken.iter().for_each(|&at| break_kinds(world, at));
    world.split_placed(leader, id);
    world.wait_until("a split does not begin", 10 * SECOND, |world| {
        running_replicas(&world.cluster, None).len() > 3
    });
    if broken.len() > 1 && world.dice.chance(500) {
        let child = world.checks.calls.splits[0].name.clone();
        delete(world, child);
    }
    world.stop_for_long(0);
    use_group(world, first, id);
    world.cluster.machines[0].starts_at = Some(world.cluster.now);
    world.wait_for_calls("split");
    assert_eq!(world.totals().splits_aborted, 1);
}

pub(super) fn a_split_whose_copy_hangs_is_aborted(world: &mut World<'_>) {
    let id = begin_with_group(world, 4);
    let [leader, ..] = leader_and_followers(world, id);
    world.cluster.machines[leader].add_defect(Defect::new(Hook::Open, FailureMode::Hangs, FOREVER));
    world.split_placed(0, id);
    world.wait_until("a parent stays frozen", 60 * SECOND, |it| {
        !it.is_calling("split")
    });
    assert_eq!(world.totals().splits_aborted, 1);
    use_group(world, 0, id);
}

/// The only host of both groups runs, so the child seems to have a majority. The errors must still
/// lead to the deletion of both.
pub(super) fn a_split_of_a_damaged_parent_can_be_given_up(world: &mut World<'_>) {
    world.cluster.config.max_log_bytes = Some(SMALL_LOG_BYTES);
    let id = begin_with_group(world, 4);
    world.change_policy(0, id, Policy::replicas(1));
    set_paused(world, false);
    world.wait_until("the group does not shrink", 30 * SECOND, |world| {
        running_replicas(&world.cluster, Some(id)).len() == 1
    });
    let at = running_replicas(&world.cluster, Some(id))[0].0;
    let caller = (at + 1) % 4;
    (0..2).for_each(|_| world.fill_log(at, id));
    world.heal();
    world.stop_for_long(at);
    let file = snapshot(world, at, id).expect("the group has a snapshot");
    flip_bit(&mut world.cluster, &mut world.dice, at, &file);
    world.cluster.machines[at].is_damaged = true;
    world.split_placed(caller, id);
    world.pass(5 * SECOND);
    world.start(at);
    world.pass(20 * SECOND);

    let parent = world.operator.placed.known[&id].name.clone();
    let child = world.checks.calls.splits[0].name.clone();
    let refused = recover_placed(world, caller, id, &[]);
    assert!(matches!(refused, Err(PlacementError::Group(_, it)) if it.contains("only damaged")));
    let group = child.clone();
    let recovered = world.complete(
        caller,
        |it| async move { it.recover(&group, [""; 0]).await },
    );
    assert_eq!(recovered, Err(PlacementError::NoData(child.clone())));
    delete(world, child);
    world.operate(|operator, console| operator.delete_placed(console, caller, id, parent));
    world.wait_for_calls("delete");
    assert_eq!(world.totals().groups_deleted, 1);
}

/// Returns a parent, its child, and their hosts. Only the last one remains. It has the whole split
/// in the log of the parent, but no copy.
fn lose_all_copies_of_a_child(world: &mut World<'_>, hosts: usize) -> ([u64; 2], [usize; 3]) {
    let id = begin_with_group(world, hosts);
    let [leader, other, late] = leader_and_followers(world, id);
    break_kinds(world, late);
    world.cluster.machines[late].hanging_jobs = world.cluster.counter..u64::MAX;
    let child = split_now(world, id);
    (0..2).for_each(|_| use_group(world, 0, id));
    world.pass(SECOND / 2);
    [leader, other]
        .into_iter()
        .for_each(|at| world.stop_for_long(at));
    ([id, child], [leader, other, late])
}

fn delete(world: &mut World<'_>, name: String) {
    world.operator.placed.doomed.insert(name.clone());
    assert_eq!(
        world.complete(0, |it| async move { it.delete(&name).await }),
        Ok(())
    );
}

fn repair(world: &mut World<'_>, at: usize) {
    let machine = &mut world.cluster.machines[at];
    (machine.hanging_jobs, machine.broken_until) = (0..0, world.cluster.now);
    restart(world, at);
    world.pass(3 * SECOND);
}

fn recover_all<const N: usize>(world: &mut World<'_>, groups: [u64; N], lost: &[usize]) {
    for group in groups {
        assert_eq!(recover_placed(world, 0, group, lost), Ok(()));
        use_group(world, 0, group);
    }
}

/// The parent hangs while it sets its state aside for the first split. The wait for the second
/// child must not excuse that.
pub(super) fn a_parent_that_hangs_between_two_splits_is_reported(world: &mut World<'_>) {
    let id = begin_with_group(world, 4);
    let [leader, other, late] = leader_and_followers(world, id);
    world.cluster.machines[late].hanging_jobs = world.cluster.counter..u64::MAX;
    let [first, _] = [(); 2].map(|()| split_now(world, id));
    use_group(world, 0, id);
    world.pass(SECOND / 2);
    [leader, other]
        .into_iter()
        .for_each(|at| world.stop_for_long(at));
    world.pass(3 * SECOND);
    hang(world, late, Hook::Snapshot, id);
    delete(world, world.operator.placed.known[&first].name.clone());
    world.wait_until("the hanging parent is not reported", 10 * SECOND, |it| {
        it.has_problem(
            late,
            |it| matches!(it, Problem::MachineHanging { group, .. } if *group == id),
        )
    });
}

pub(super) fn the_survivor_of_a_split_has_both_halves(world: &mut World<'_>) {
    let (groups, [leader, other, late]) = lose_all_copies_of_a_child(world, 4);
    repair(world, late);
    recover_all(world, groups, &[leader, other]);
}

/// The stopped host would take only the parent, and exclude the host that can still copy the child.
pub(super) fn a_stopped_host_takes_no_half_of_a_split(world: &mut World<'_>) {
    let (_, [leader, other, late]) = lose_all_copies_of_a_child(world, 5);
    [0, 4].into_iter().for_each(|at| world.stop_for_long(at));
    restart(world, late);
    world.cluster.machines[late].hanging_jobs = 0..0;
    world.pass(5 * SECOND);
    let error = recover(world, 4, [0, leader, other].map(name).into()).err();
    assert!(matches!(error, Some(OpenError::LaterLog(_))), "{error:?}");
}

/// Returns a parent, its child, and their hosts. The last one has missed the split, and hears
/// nothing from the catalog.
fn miss_a_split(world: &mut World<'_>, needs_snapshot: bool) -> ([u64; 2], [usize; 3]) {
    world.cluster.config.max_log_bytes = needs_snapshot.then_some(SMALL_LOG_BYTES);
    let id = begin_with_group(world, 4);
    let [leader, other, late] = leader_and_followers(world, id);
    world.stop_for_long(late);
    let child = split_now(world, id);
    match needs_snapshot {
        true => world.fill_log(0, id),
        false => use_group(world, 0, id),
    }
    world.cluster.network.partitioned_until[0][late] = FOREVER;
    world.start(late);
    ([id, child], [leader, other, late])
}

fn wait_for_parent(world: &mut World<'_>, id: u64, [leader, _, late]: [usize; 3]) {
    let wanted = world.view().progress(leader, id);
    world.wait_until("a parent does not catch up", 30 * SECOND, |world| {
        world.view().progress(late, id) >= wanted
    });
}

pub(super) fn a_host_that_catches_up_takes_the_child_first(world: &mut World<'_>) {
    let (groups, hosts @ [leader, other, late]) = miss_a_split(world, true);
    world.pass(4 * SECOND);
    world.cluster.network.partitioned_until[0][late] = 0;
    wait_for_parent(world, groups[0], hosts);
    [leader, other]
        .into_iter()
        .for_each(|at| world.stop_for_long(at));
    world.pass(3 * SECOND);
    recover_all(world, groups, &[leader, other]);
}

/// Returns a parent, its grandchild, and their hosts. The group between the two is deleted. The
/// last host has missed all this, and cannot open the grandchild for five seconds.
fn miss_two_splits(world: &mut World<'_>, needs_snapshot: bool) -> ([u64; 2], [usize; 3]) {
    let ([id, child], hosts @ [.., late]) = miss_a_split(world, needs_snapshot);
    world.stop_for_long(late);
    let grandchild = split_now(world, child);
    let known = world.operator.placed.known.remove(&child);
    delete(world, known.expect("the child exists").name);
    let until = world.now() + 5 * SECOND;
    world.cluster.machines[late].add_defect(Defect {
        group: Some(grandchild),
        ..Defect::new(Hook::Open, FailureMode::Hangs, until)
    });
    world.cluster.network.partitioned_until[0][late] = 0;
    world.start(late);
    ([id, grandchild], hosts)
}

/// The parent catches up from its log, or from a snapshot.
pub(super) fn a_host_that_catches_up_takes_the_grandchild_first(world: &mut World<'_>) {
    let needs_snapshot = world.dice.chance(500);
    let ([id, grandchild], hosts @ [leader, other, _]) = miss_two_splits(world, needs_snapshot);
    wait_for_parent(world, id, hosts);
    [leader, other]
        .into_iter()
        .for_each(|at| world.stop_for_long(at));
    world.pass(6 * SECOND);
    recover_all(world, [id, grandchild], &[leader, other]);
}

/// Returns the number of commands in the state that a parent has set aside.
fn count_set_aside(world: &mut World<'_>, at: usize, id: u64) -> Option<u64> {
    let content = world.cluster.machines[at].set_aside("before-split");
    let (content, sort) = (
        content.expect("the state is set aside"),
        world.cluster.config.first,
    );
    // The simulated database fails now and then.
    let mut restore = || world.operate(|_, console| console.test_backup(id, sort, &content));
    (0..20).find_map(|_| restore().ok()).map(|it| it.count)
}

/// The operator deletes the child before or after the recovery of the parent.
pub(super) fn a_parent_whose_child_is_given_up_sets_its_state_aside(world: &mut World<'_>) {
    let ([id, child], [leader, other, late]) = lose_all_copies_of_a_child(world, 4);
    let machine = &mut world.cluster.machines[late];
    (machine.hanging_jobs, machine.broken_until) = (0..0, world.cluster.now);
    world.cluster.repair();
    world.cluster.machines[late].add_defect(Defect {
        group: Some(child),
        ..Defect::new(Hook::Open, FailureMode::Fails, FOREVER)
    });
    restart(world, late);
    world.pass(3 * SECOND);
    let before = world.view().progress(late, id);
    let child = world
        .operator
        .placed
        .known
        .remove(&child)
        .expect("the child exists")
        .name;
    let is_first = world.dice.chance(500);
    if is_first {
        delete(world, child);
    } else {
        // This call returns only when the parent works.
        world.operator.placed.lost = [leader, other].map(name).into();
        let (parent, lost) = (
            world.operator.placed.known[&id].name.clone(),
            world.operator.placed.lost.clone(),
        );
        let placement = world.cluster.handle(0, FIRST).expect("it runs").placement();
        world
            .cluster
            .signals
            .push_back(Signal::Record(Record::RecoveringGroup(id)));
        world.cluster.call(0, ("recover group", id), async move {
            Signal::Record(Record::RecoveredGroup(
                0,
                id,
                placement.recover(&parent, lost).await,
            ))
        });
        world.pass(3 * SECOND);
        delete(world, child);
        world.wait_for_calls("recover group");
    }
    match is_first {
        true => recover_all(world, [id], &[leader, other]),
        false => use_group(world, 0, id),
    }
    assert_eq!(count_set_aside(world, late, id), before);
}

pub(super) fn a_parent_that_waits_in_vain_sets_its_state_aside(world: &mut World<'_>) {
    let ([id, grandchild], [leader, other, late]) = miss_two_splits(world, false);
    world.pass(3 * SECOND);
    let before = world.view().progress(late, id);
    [leader, other]
        .into_iter()
        .for_each(|at| world.stop_for_long(at));
    world.pass(6 * SECOND);
    recover_all(world, [id], &[leader, other]);
    assert_eq!(count_set_aside(world, late, id), before);
    let known = world.operator.placed.known.remove(&grandchild);
    delete(world, known.expect("the grandchild exists").name);
}

pub(super) fn a_parent_does_not_wait_forever_for_its_command(world: &mut World<'_>) {
    let ([id, _], hosts) = miss_a_split(world, false);
    wait_for_parent(world, id, hosts);
}

pub(super) fn a_parent_does_not_wait_forever_for_its_snapshot(world: &mut World<'_>) {
    let ([id, _], hosts) = miss_a_split(world, true);
    wait_for_parent(world, id, hosts);
}

/// The remaining host has heard the leader of the parent, but not that of the catalog.
pub(super) fn a_split_that_the_catalog_has_lost_keeps_its_data(world: &mut World<'_>) {
    let id = begin_with_group(world, 4);
    let [leader, other, late] = leader_and_followers(world, id);
    world.cluster.network.partitioned_until[0][late] = FOREVER;
    let child = split_now(world, id);
    use_group(world, leader, id);
    world.pass(SECOND / 2);
    let (mut known, lost) = (
        world.operator.placed.known[&child].clone(),
        [0, leader, other],
    );
    world
        .faults
        .lose_machines(&mut world.cluster, Fault::LostMajority, lost);
    world.cluster.network.reset_all(late);
    let is_offline = world.dice.chance(500);
    world.operate(|operator, console| operator.recover(console, lost.into(), is_offline));
    world.heal();
    known.name = format!("recovered-{child}");
    world.operator.placed.known.insert(child, known);
    [id, child]
        .into_iter()
        .for_each(|it| use_group(world, late, it));
}
