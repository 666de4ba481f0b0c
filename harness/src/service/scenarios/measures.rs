//! The scenarios whose results public functions return.

use crate::service::cluster::{FIRST, SECOND, Time};
use crate::service::world::World;

/// Makes the disk of the leader hang during a write. Returns the time until another host leads, in tenths of the election
/// timeout.
pub(super) fn time_until_leadership_moves(world: &mut World<'_>) -> Option<usize> {
    let leader = world.wait_until_healthy();
    world.cluster.machines[leader].hangs_until = Time::MAX;
    world.write(leader, FIRST, 0);
    (0..1000).position(|_| {
        world.pass(SECOND / 10);
        world.cluster.leader().is_some_and(|it| it != leader)
    })
}

/// Makes all disks full for good, and crashes the leader. Returns whether a read is answered after the crash.
pub(super) fn reads_with_full_disks(world: &mut World<'_>) -> bool {
    let leader = world.wait_until_healthy();
    (0..5).for_each(|at| world.cluster.machines[at].fill_disk(Time::MAX - SECOND));
    (0..5).for_each(|at| world.write(at, FIRST, 0));
    world.pass(5 * SECOND);
    world.cluster.crash(leader);
    world.pass(10 * SECOND);
    // A host notices a full disk when its log file has to grow. It can then stay behind a leader that has not noticed it yet.
    let is_full = |at| world.has_problem(at, |it| matches!(it, almadia_host::Problem::DiskFull));
    let end = |at| world.status(at, FIRST).last_entry;
    let is_behind = |&new: &usize| is_full(leader) && !is_full(new) && end(leader) < end(new);
    let reader = world.cluster.leader().filter(is_behind).unwrap_or(leader);
    let before = world.totals().reads;
    world.read(reader, FIRST);
    world.pass(5 * SECOND);
    world.totals().reads > before
}

/// Replaces a member, and then crashes and separates all members. Returns whether they still know the change.
pub(super) fn remembers_change(world: &mut World<'_>) -> bool {
    world.wait_until_healthy();
    world.begin_change(Some(3), Some(0));
    world.wait_until_healthy();
    world.cluster.network.partition_all(Time::MAX);
    (1..=3).for_each(|at| world.cluster.crash(at));
    world.pass(3 * SECOND);
    (1..=3).all(|at| {
        let replicas = world
            .cluster
            .handle(at, FIRST)
            .map(|it| it.status().replicas)
            .unwrap_or_default();
        replicas.len() == 3 && replicas.values().all(|it| it.is_voter && it.name != "a")
    })
}
