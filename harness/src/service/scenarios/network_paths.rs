//! The scenarios about network paths that work only in part: a wrong MTU, or a blocked port.

use almadia_host::Problem;

use super::placement::{begin_with_group, leader_and_followers, set_paused, split_now};
use super::steps::wait_for_problem;
use crate::service::units::{FOREVER, SECOND};
use crate::service::world::World;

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
