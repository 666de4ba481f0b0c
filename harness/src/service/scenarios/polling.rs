//! The scenarios about the short waits of an engine: when it polls, and when it pauses for further
//! writes.

use crate::service::cluster::Activity;
use crate::service::units::{FIRST, MILLISECOND, SECOND, Time};
use crate::service::world::World;

/// The time between two writes of a busy caller.
const BUSY: Time = 300;

/// Runs a load on the leader, with a fast disk and network. Returns the activity of the leader, and
/// then of the followers.
fn activity_during(
    world: &mut World<'_>,
    load: impl FnOnce(&mut World<'_>, usize),
) -> [Activity; 3] {
    let leader = world.wait_until_healthy();
    let usual = (world.cluster.config.job_time, world.cluster.network.latency);
    (world.cluster.config.job_time, world.cluster.network.latency) = (50, 50);
    world.pass(SECOND);
    let take = |world: &mut World<'_>| {
        [0, 1, 2].map(|at| {
            let running = world.cluster.machines[(leader + at) % 3].running.as_mut();
            std::mem::take(&mut running.expect("the host runs").activity)
        })
    };
    take(world);
    load(world, leader);
    (world.cluster.config.job_time, world.cluster.network.latency) = usual;
    take(world)
}

fn write_with_pauses(world: &mut World<'_>, at: usize, writes: usize, pause: Time) {
    for _ in 0..writes {
        world.write(at, FIRST, 0);
        world.pass(pause);
    }
}

/// Returns at the moment at which the last of these writes has its result.
fn write_together(world: &mut World<'_>, at: usize, writes: usize) {
    (0..writes).for_each(|_| world.write(at, FIRST, 0));
    let limit = world.cluster.now + 10 * SECOND;
    while world.is_calling("write") {
        assert!(world.step(limit), "a write does not end");
    }
}

fn polls_with_pause(world: &mut World<'_>, pause: Time) -> [u64; 3] {
    activity_during(world, |world, at| write_with_pauses(world, at, 100, pause)).map(|it| it.polls)
}

pub(super) fn only_a_busy_host_with_one_group_polls(world: &mut World<'_>) {
    world.cluster.config.may_poll = true;
    let polls = polls_with_pause(world, BUSY);
    assert!(
        polls.iter().all(|&it| it > 50),
        "busy hosts poll only {polls:?} times"
    );
    // The messages of a tick can follow those of a write.
    let polls = polls_with_pause(world, SECOND / 37);
    assert!(
        polls.iter().all(|&it| it < 50),
        "almost idle hosts poll {polls:?} times"
    );
    world.second_group();
    assert_eq!(
        polls_with_pause(world, BUSY),
        [0; 3],
        "hosts with several groups poll"
    );
}

pub(super) fn polling_gives_way_to_a_rival(world: &mut World<'_>) {
    world.cluster.config.may_poll = true;
    let [leader, ..] = activity_during(world, |world, at| {
        world.cluster.machines[at].has_rival = true;
        write_with_pauses(world, at, 400, BUSY);
        world.cluster.machines[at].has_rival = false;
    });
    assert!(
        (1..12).contains(&leader.polls),
        "a rival takes the processor {} times",
        leader.polls
    );
}

pub(super) fn polling_can_be_forbidden(world: &mut World<'_>) {
    assert!(
        polls_with_pause(world, BUSY) == [0; 3],
        "hosts poll by default"
    );
    world.cluster.config.may_poll = true;
    (0..3).for_each(|at| world.cluster.crash(at));
    callers_that_were_answered_together_share_a_write(world);
}

pub(super) fn callers_that_were_answered_together_share_a_write(world: &mut World<'_>) {
    let [leader, ..] = activity_during(world, |world, at| {
        write_together(world, at, 4);
        for _ in 0..20 {
            write_with_pauses(world, at, 3, 20);
            write_together(world, at, 1);
        }
    });
    assert!(leader.log_jobs < 35, "callers share no write: {leader:?}");
    let [leader, ..] = activity_during(world, |world, at| {
        write_together(world, at, 4);
        world.pass(MILLISECOND);
        (0..10).for_each(|_| write_together(world, at, 1));
    });
    assert!(leader.pauses == 0, "a single caller waits for others");
}
