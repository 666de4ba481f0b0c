//! The scenarios about partial partitions: two hosts cannot reach each other, but both reach a
//! third one.

use almadia_host::Policy;

use super::health::can_stop;
use super::placement::{
    begin_with_group, leader_and_followers, leader_of, restart, set_paused, use_group,
};
use super::unhealthy_hosts::hosts_of;
use crate::service::units::{FIRST, FOREVER, SECOND, name};
use crate::service::world::World;

/// Nothing arrives from the first machine at the second one. With some seeds, the other direction
/// fails too.
fn partition(world: &mut World<'_>, from: usize, to: usize) {
    world.cluster.network.partitioned_until[from][to] = FOREVER;
    if world.dice.chance(500) {
        world.cluster.network.partitioned_until[to][from] = FOREVER;
    }
}

pub(super) fn leaders_avoid_a_cut(world: &mut World<'_>) {
    let group = world.second_group();
    let leader = world.wait_until_healthy();
    let (follower, third) = ((leader + 1) % 3, (leader + 2) % 3);
    partition(world, leader, follower);
    world.pass(10 * SECOND);
    for group in [FIRST, group] {
        assert!(world.status(third, group).is_leader, "group {group}");
        [leader, follower]
            .into_iter()
            .for_each(|at| use_group(world, at, group));
    }
    assert!(
        !can_stop(world, third, &[third]).is_safe(),
        "the others reach each other"
    );
    assert!(can_stop(world, third, &[leader]).is_safe());
}

pub(super) fn an_idle_leader_at_a_cut_waits_for_its_successor(world: &mut World<'_>) {
    let group = world.second_group();
    let leader = (0..3)
        .find(|&at| world.status(at, group).is_leader)
        .expect("the group works");
    let (follower, third) = ((leader + 1) % 3, (leader + 2) % 3);
    // A voter would wake the group with its campaigns.
    world.operate(|operator, console| operator.begin_role(console, follower, true));
    world.wait_for_roles();
    world.complete_on(third, |it| async move { it.hand_over().await });
    world.cluster.network.separate(leader, follower, FOREVER);
    world.pass(20 * SECOND);
    assert!(
        !world.status(third, group).is_leader,
        "a stopping host leads"
    );
    world.write(leader, group, 0);
    world.pass(SECOND / 2);
    restart(world, third);
    world.wait_until("the leader stays at the cut", 15 * SECOND, |it| {
        !it.status(leader, group).is_leader
    });
}

/// The only voter that the leader reaches needs a snapshot, which the leader cannot read.
fn stall_at_a_partition(world: &mut World<'_>, group: u64, [leader, behind, third]: [usize; 3]) {
    world.stop_for_long(behind);
    world.fill_log(leader, group);
    world.cluster.machines[leader].fail_reads(FOREVER);
    partition(world, leader, third);
    world.start(behind);
    world.write(leader, group, 0);
}

pub(super) fn a_stalled_leader_makes_room_for_a_voter_behind_a_cut(world: &mut World<'_>) {
    let leader = world.wait_until_healthy();
    stall_at_a_partition(world, FIRST, [0, 1, 2].map(|it| (leader + it) % 3));
    world.wait_until("a stalled leader stays", 20 * SECOND, |it| {
        it.cluster.leader().is_some_and(|it| it != leader)
    });
}

pub(super) fn a_stalled_leader_of_a_placed_group_makes_room(world: &mut World<'_>) {
    let id = begin_with_group(world, 5);
    let replicas = leader_and_followers(world, id);
    stall_at_a_partition(world, id, replicas);
    world.wait_until("a stalled leader stays", 20 * SECOND, |it| {
        leader_of(it, id).is_some_and(|it| it != replicas[0])
    });
}

pub(super) fn a_move_ends_although_its_leader_cannot_reach_the_receiver(world: &mut World<'_>) {
    let id = begin_with_group(world, 5);
    let [leader, leaving, _] = leader_and_followers(world, id);
    partition(world, leader, 4);
    world.move_placed(0, id, leaving, 4);
    world.wait_for_calls("move");
    assert!(hosts_of(world, id).contains(&4), "the move was given up");
    [leader, 4]
        .into_iter()
        .for_each(|at| use_group(world, at, id));
    leader_and_followers(world, id);
}

pub(super) fn a_single_replica_is_drained_past_a_cut(world: &mut World<'_>) {
    let id = begin_with_group(world, 4);
    set_paused(world, false);
    world.operator.placed.replicas = Some((1, 1));
    world.cluster.machines[0].fill_nearly(FOREVER);
    world.change_policy(0, id, Policy::replicas(1));
    world.wait_until("the group does not shrink", 60 * SECOND, |it| {
        hosts_of(it, id).len() == 1
    });
    set_paused(world, true);
    let from = hosts_of(world, id)[0];
    partition(world, from, from % 3 + 1);
    world.move_placed(0, id, from, from % 3 + 1);
    world.pass(SECOND / 2);
    set_paused(world, false);
    world.wait_for_calls("move");
    world.begin_change(None, Some(from));
    world.wait_for_roles();
    use_group(world, 0, id);
}

/// The caller would never hear the new leader, which would hand over because of the partition.
pub(super) fn a_transfer_across_a_cut_causes_no_series_of_elections(world: &mut World<'_>) {
    let leader = world.wait_until_healthy();
    let (caller, chosen) = ((leader + 1) % 3, (leader + 2) % 3);
    world.cluster.network.partitioned_until[chosen][caller] = FOREVER;
    world.pass(5 * SECOND);
    let term = world.status(leader, FIRST).term;
    world.call_on(caller, "transfer", move |it| async move {
        it.transfer_leader(name(chosen)).await
    });
    world.pass(20 * SECOND);
    assert!(world.status(leader, FIRST).term <= term + 4);
}
