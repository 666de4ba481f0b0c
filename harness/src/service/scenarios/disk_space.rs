//! The scenarios about full disks, and about what deleted groups leave behind.

use almadia_host::Problem;

use super::placement::{
    begin_with_group, create_with_data, leader_and_followers, restart, use_group,
};
use super::unhealthy_hosts::hang;
use crate::service::cluster::SMALL_LOG_BYTES;
use crate::service::code::{Defect, FailureMode, Hook};
use crate::service::units::{FIRST, FOREVER, MILLISECOND, SECOND, Time};
use crate::service::world::World;

const LOG_BYTES: u64 = 4 * SMALL_LOG_BYTES;

fn begin<const N: usize>(world: &mut World<'_>) -> [u64; N] {
    world.prepare_placement(3, 3, 3..=3);
    let config = &mut world.cluster.config;
    (config.max_log_bytes, config.repair_after) = (Some(LOG_BYTES), 600 * SECOND);
    (config.snapshot_padding, config.job_time) = (40 << 10, 5 * MILLISECOND);
    world.begin_placement(3);
    let ids = [(); N].map(|()| create_with_data(world));
    world.heal();
    ids
}

/// Leaves this number of free bytes on a disk, after its host has seen that it is nearly full.
fn shrink_disk(world: &mut World<'_>, at: usize, free_bytes: u64) {
    world.cluster.machines[at].fill_nearly(FOREVER);
    world.pass(4 * SECOND);
    let machine = &mut world.cluster.machines[at];
    machine.fill_disk(FOREVER);
    let capacity = machine.disk.used_bytes() + free_bytes;
    machine.disk.set_capacity(Some(capacity));
}

fn is_full(world: &World<'_>, at: usize) -> bool {
    world.has_problem(at, |it| *it == Problem::DiskFull)
}

fn write_logs(world: &mut World<'_>, id: u64, bytes: u64) {
    for _ in 0..bytes.div_ceil(4 << 10) {
        world.write(0, id, 4 << 10);
        world.wait_for_calls("write");
    }
}

fn delete(world: &mut World<'_>, id: u64) {
    world.operate(|operator, console| {
        let group = operator.placed.known[&id].name.clone();
        operator.delete_placed(console, 0, id, group);
    });
    world.wait_for_calls("delete");
}

fn wait_for_removal(world: &mut World<'_>, ids: &[u64]) {
    world.wait_until("a deleted group keeps its data", 30 * SECOND, |world| {
        let hosts = world.cluster.running();
        let mut logged = hosts.flat_map(|it| it.1.engine.logged_groups());
        logged.all(|it| !ids.contains(&it))
    });
}

/// Each disk fills at another moment, while many writes wait for it.
pub(super) fn deletions_free_disks_that_have_filled_under_load(world: &mut World<'_>) {
    let ids = begin::<6>(world);
    for at in 0..3 {
        let free_bytes = LOG_BYTES / 2 + world.dice.below(2 * LOG_BYTES);
        shrink_disk(world, at, free_bytes);
    }
    for _ in 0..20 {
        for id in ids.repeat(3) {
            world.write(0, id, 2 << 10);
        }
        world.pass(SECOND / 4);
    }
    world.pass(5 * SECOND);
    if world.dice.chance(500) {
        (0..3).for_each(|at| restart(world, at));
        world.pass(8 * SECOND);
    }
    ids.into_iter().for_each(|id| delete(world, id));
    wait_for_removal(world, &ids);
    world.wait_until("a disk stays full", 30 * SECOND, |world| {
        (0..3).all(|at| !is_full(world, at))
    });
}

/// The others have compacted the catalog meanwhile, so the host needs a snapshot of it.
pub(super) fn a_full_host_learns_of_a_deletion_that_it_has_missed(world: &mut World<'_>) {
    let [deleted, other] = begin(world);
    shrink_disk(world, 2, 0);
    world.stop_for_long(2);
    delete(world, deleted);
    write_logs(world, other, 3 * LOG_BYTES);
    world.start(2);
    wait_for_removal(world, &[deleted]);
}

fn bytes_while_idle(world: &mut World<'_>) -> u64 {
    world.pass(10 * SECOND);
    let before = world.cluster.network.delivered_bytes;
    world.pass(10 * SECOND);
    world.cluster.network.delivered_bytes - before
}

/// The host first lacks entries, and then a snapshot.
pub(super) fn a_full_host_does_not_get_the_same_data_again_and_again(world: &mut World<'_>) {
    let [id] = begin(world);
    let usual = bytes_while_idle(world);
    shrink_disk(world, 2, 0);
    while !is_full(world, 2) {
        assert!(world.now() < 600 * SECOND, "the disk does not fill");
        write_logs(world, id, 1);
    }
    for bytes in [LOG_BYTES / 4, 3 * LOG_BYTES] {
        write_logs(world, id, bytes);
        let sent = bytes_while_idle(world);
        assert!(
            sent < usual + LOG_BYTES,
            "idle hosts send {sent} bytes, and usually {usual}"
        );
    }
    use_group(world, 0, id);
}

pub(super) fn deleted_groups_keep_no_memory(world: &mut World<'_>) {
    let [_] = begin(world);
    for _ in 0..8 {
        let id = create_with_data(world);
        delete(world, id);
    }
    world.wait_until("the log remembers deleted groups", 10 * SECOND, |world| {
        let mut engines = world.cluster.running().map(|it| &it.1.engine);
        engines.all(|it| it.indexed_groups() == it.logged_groups().len())
    });
}

/// Makes all disks full for good, and crashes the leader. Returns whether a read is answered after
/// the crash.
pub(super) fn reads_with_full_disks(world: &mut World<'_>) -> bool {
    let leader = world.wait_until_healthy();
    (0..5).for_each(|at| world.cluster.machines[at].fill_disk(Time::MAX - SECOND));
    (0..5).for_each(|at| world.write(at, FIRST, 0));
    world.pass(5 * SECOND);
    world.cluster.crash(leader);
    world.pass(10 * SECOND);
    // A host notices a full disk when its log file has to grow. It can then stay behind a leader
    // that has not noticed it yet.
    let is_full = |at| world.has_problem(at, |it| matches!(it, almadia_host::Problem::DiskFull));
    let end = |at| world.status(at, FIRST).last_entry;
    let is_behind = |&new: &usize| is_full(leader) && !is_full(new) && end(leader) < end(new);
    let reader = world.cluster.leader().filter(is_behind).unwrap_or(leader);
    let before = world.totals().reads;
    world.read(reader, FIRST);
    world.pass(5 * SECOND);
    world.totals().reads > before
}

/// The group is idle, so the host refuses none of its entries.
pub(super) fn a_move_to_a_host_with_a_full_log_ends(world: &mut World<'_>) {
    let config = &mut world.cluster.config;
    (config.max_log_bytes, config.repair_after) = (Some(SMALL_LOG_BYTES), 40 * SECOND);
    let id = begin_with_group(world, 5);
    let [_, follower, _] = leader_and_followers(world, id);
    let opens_at = world.now() + 15 * SECOND;
    world.cluster.machines[4].add_defect(Defect::new(Hook::Open, FailureMode::Fails, opens_at));
    world.move_placed(0, id, follower, 4);
    world.pass(SECOND);
    hang(world, 4, Hook::Apply, FIRST);
    (0..2).for_each(|_| world.fill_log(0, FIRST));
    world.wait_for_calls("move");
    use_group(world, 0, id);
}
