//! The scenario about hosts in different regions.

use super::placement::{begin_with_group, leader_and_followers, move_now};
use super::placement::{set_paused, split_now, use_group};
use super::restores::{check_restored, lose_groups, restore};
use crate::service::units::{FIRST, MILLISECOND, SECOND, Time};
use crate::service::world::World;

const ROUND_TRIP: Time = 220 * MILLISECOND;

/// Runs a procedure, which must need no timeout.
fn promptly<T>(world: &mut World<'_>, name: &str, run: impl FnOnce(&mut World<'_>) -> T) -> T {
    let start = world.now();
    let result = run(world);
    let trips = (world.now() - start) / ROUND_TRIP;
    assert!(trips <= 40, "{name} takes {trips} round trips");
    result
}

/// These procedures take their steps on events. None may mistake a distant host for a lost one.
pub(super) fn procedures_work_across_regions(world: &mut World<'_>) {
    world.cluster.network.latency = ROUND_TRIP / 2;
    world.cluster.config.job_time = MILLISECOND;
    let id = begin_with_group(world, 4);
    let [leader, ..] = leader_and_followers(world, id);
    promptly(world, "a move", |it| move_now(it, id, leader, 0));
    let child = promptly(world, "a split", |it| split_now(it, id));
    use_group(world, leader, child);
    let verification = promptly(world, "a verification", |it| it.verify_now(0, FIRST));
    assert_eq!(verification.same.len(), 3, "{verification:?}");

    set_paused(world, false);
    let (file, names) = lose_groups(world);
    promptly(world, "a restore", |it| restore(it, 1, &file));
    check_restored(world, 0, &names);
    world.wait_until_healthy();
    world.begin_change(None, Some(3));
    promptly(world, "a removal", |it| it.wait_for_roles());
    world.wait_until_healthy();
    world.begin_change(Some(3), None);
    promptly(world, "an addition", |it| it.wait_for_roles());
    world.wait_until_healthy();

    let restart = world.now() + 10 * SECOND;
    (0..4).for_each(|at| assert!(world.cluster.shut_down(at, restart)));
    promptly(world, "a shutdown", |it| it.wait_for_calls("shutdown"));
}
