//! The scenarios about wall clocks that are far ahead.

use std::sync::atomic::Ordering::Relaxed;

use almadia_host::{Policy, Problem};

use super::placement::{begin_with_group, leader_and_followers, restart, set_paused, use_group};
use super::steps::wait_for_problem;
use crate::service::checks::running_replicas;
use crate::service::units::{FIRST, SECOND};
use crate::service::world::World;

const YEAR: i64 = 365 * 86_400_000;

/// The wrong clocks are the majority of a group, and later its only voter. The checks of the world
/// compare each timestamp with the true time.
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
