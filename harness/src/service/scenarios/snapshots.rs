//! The scenarios about snapshots that are written in many steps.

use super::placement::restart;
use crate::service::checks::describe;
use crate::service::cluster::SMALL_LOG_BYTES;
use crate::service::units::{FIRST, FOREVER, SECOND, Time};
use crate::service::world::World;

/// Makes each snapshot take about this number of steps. A step takes 10 ms on average.
fn use_steps(world: &mut World<'_>, steps: u64) {
    world.cluster.config.limits.step_bytes = 256;
    world.cluster.config.snapshot_padding = steps * 256;
}

fn is_writing_snapshot(world: &World<'_>) -> bool {
    is_writing_on(world, 0)
}

fn is_writing_on(world: &World<'_>, at: usize) -> bool {
    let names = world.cluster.machines[at]
        .disk
        .names()
        .expect("reads do not fail");
    let mut extensions = names.iter().filter_map(|it| it.extension());
    extensions.any(|it| it == "incomplete")
}

/// Writes until the log is above its limit, so that the group writes a snapshot.
fn cause_snapshot(world: &mut World<'_>, group: u64) {
    let limit = world.cluster.now + 20 * SECOND;
    while !is_writing_snapshot(world) {
        assert!(world.cluster.now < limit, "no snapshot is written");
        world.write(0, group, SMALL_LOG_BYTES / 64);
        world.pass(SECOND / 20);
    }
}

fn keep_writing(world: &mut World<'_>) {
    for _ in 0..10 {
        world.write(0, FIRST, 0);
        world.pass(SECOND / 20);
    }
}

pub(super) fn a_large_snapshot_leaves_the_disk_to_writers(world: &mut World<'_>) {
    use_steps(world, 800);
    world.prepare_growth();
    if world.has_disk() {
        // Such a state machine writes snapshots only for other hosts.
        return;
    }
    cause_snapshot(world, FIRST);
    keep_writing(world);
    assert!(
        world.totals().snapshot_pauses > 0,
        "a large snapshot makes no pauses"
    );
    world.pass(SECOND / 2);
    let pauses = world.totals().snapshot_pauses;
    world.wait_until("a large snapshot does not end", 30 * SECOND, |world| {
        assert!(
            world.totals().kept_files == 0,
            "the log does not wait for a large snapshot"
        );
        assert_eq!(
            world.status(0, FIRST).problems,
            [],
            "a large snapshot counts as hanging"
        );
        !is_writing_snapshot(world)
    });
    assert_eq!(
        world.totals().snapshot_pauses,
        pauses,
        "a snapshot pauses without writers"
    );
    held_entries_stop_no_writer(world);
}

/// The entries that a new host has needed stay in kept files until the next snapshot is complete.
fn held_entries_stop_no_writer(world: &mut World<'_>) {
    world.cluster.network.slow_until[1] = (20 << 10, FOREVER);
    world.begin_change(Some(1), None);
    world.wait_until("no transfer is reported", 30 * SECOND, |it| {
        !it.status(0, FIRST).transfers.is_empty()
    });
    world.fill_log(0, FIRST);
    world.cluster.network.slow_until[1].1 = 0;
    world.wait_until("the held entries stay", 90 * SECOND, |it| {
        is_writing_snapshot(it)
    });
    world.pass(3 * SECOND);
    assert!(world.totals().kept_files > 0 && is_writing_snapshot(world));
    let before = world.status(0, FIRST).last_entry;
    world.write(0, FIRST, 0);
    world.wait_until("held entries stop the writers", SECOND, |it| {
        it.status(0, FIRST).last_entry > before
    });
}

pub(super) fn a_large_snapshot_stops_no_other_group(world: &mut World<'_>) {
    use_steps(world, 0);
    world.wait_until_healthy();
    // The first group keeps its small snapshots.
    use_steps(world, 1500);
    world.operate(|operator, console| operator.create_group(console, false));
    world.wait_until_healthy();
    let group = world.operator.group_ids()[1];
    if world.has_disk() {
        return;
    }
    cause_snapshot(world, group);
    (0..32).for_each(|_| world.write(0, FIRST, SMALL_LOG_BYTES / 32));
    world.wait_until(
        "other groups wait for a large snapshot",
        8 * SECOND,
        |world| !world.is_calling("write"),
    );
    // The kept entries leave the group no room for its own writes. The small snapshot of the first
    // group can pause, but ends soon.
    let has_no_pause = (0..3).any(|_| {
        let pauses = world.totals().snapshot_pauses;
        keep_writing(world);
        world.totals().snapshot_pauses == pauses
    });
    assert!(has_no_pause, "a snapshot pauses although the log needs it");
    world.close_for_long(0, group);
}

pub(super) fn a_large_snapshot_delays_no_shutdown(world: &mut World<'_>) {
    use_steps(world, 300);
    world.wait_until_healthy();
    if !world.has_disk() {
        cause_snapshot(world, FIRST);
        world.cluster.shut_down(0, FOREVER);
        world.wait_until("a host does not stop", SECOND, |it| {
            it.cluster.machines[0].running.is_none()
        });
        assert!(!is_writing_snapshot(world), "an incomplete snapshot stays");
    }
}

/// Writes this number of bytes in each tick. Returns the longest time in which the group has
/// applied nothing.
fn write_steadily(
    world: &mut World<'_>,
    (at, count, bytes): (usize, usize, u64),
    time: Time,
    mut check: impl FnMut(&World<'_>),
) -> Time {
    let (end, mut longest) = (world.now() + time, 0);
    let mut last = (world.view().progress(at, FIRST), world.now());
    while world.now() < end {
        (0..count).for_each(|_| world.write(at, FIRST, bytes));
        world.pass(SECOND / 20);
        check(world);
        let progress = world.view().progress(at, FIRST);
        if progress != last.0 {
            last = (progress, world.now());
        }
        longest = longest.max(world.now() - last.1);
    }
    longest
}

pub(super) fn the_log_grows_with_its_snapshots_while_the_disk_has_room(world: &mut World<'_>) {
    const SIZE: u64 = 2 * SMALL_LOG_BYTES;
    world.cluster.config.may_log_grow = true;
    world.cluster.config.snapshot_padding = SIZE;
    world.wait_until_healthy();
    let limit = |world: &World<'_>| world.status(0, FIRST).max_log_bytes;
    write_steadily(world, (0, 1, 1 << 10), 12 * SECOND, |_| {});
    assert!(
        (5 * SIZE..6 * SIZE).contains(&limit(world)),
        "the limit is {}",
        limit(world)
    );
    assert!(
        world.cluster.machines[0].log_bytes() > 4 * SMALL_LOG_BYTES,
        "the log is small"
    );

    restart(world, 0);
    world.wait_until("a restart lowers the limit at once", 5 * SECOND, |it| {
        limit(it) > 3 * SMALL_LOG_BYTES
    });
    world.cluster.machines[0].fill_nearly(FOREVER);
    write_steadily(world, (0, 1, 0), 25 * SECOND, |_| {});
    assert_eq!(limit(world), SMALL_LOG_BYTES);
}

pub(super) fn the_replicas_of_a_large_state_take_turns(world: &mut World<'_>) {
    world.cluster.config.limits.step_bytes = 1 << 10;
    world.cluster.config.snapshot_padding = 50 << 10;
    world.cluster.config.may_log_grow = true;
    world.cluster.config.limits.large_state_bytes = 16;
    let leader = world.wait_until_healthy();
    // The first snapshot shows that the state is large.
    write_steadily(world, (leader, 1, 1 << 9), 15 * SECOND, |_| {});
    let mut have_saved = [false; 3];
    write_steadily(world, (leader, 1, 1 << 9), 25 * SECOND, |world| {
        let saving = Vec::from_iter((0..3).filter(|&at| is_writing_on(world, at)));
        assert!(
            saving.len() < 2,
            "the hosts {saving:?} save at the same time{}",
            describe(world.view())
        );
        saving.into_iter().for_each(|at| have_saved[at] = true);
    });
    assert_eq!(have_saved, [true; 3]);
}

/// Without a brake, the log is full after a fraction of each snapshot.
pub(super) fn writers_are_slowed_during_a_long_snapshot(world: &mut World<'_>) {
    use_steps(world, 400);
    world.cluster.config.limits.large_state_bytes = 16;
    world.cluster.config.max_log_bytes = Some(24 * SMALL_LOG_BYTES);
    world.wait_until_healthy();
    let mut saving_ticks = 0;
    let longest = write_steadily(world, (0, 24, 200), 14 * SECOND, |world| {
        saving_ticks += u64::from(is_writing_snapshot(world));
    });
    assert!(saving_ticks > 20, "the snapshots are short");
    assert!(longest <= SECOND / 4, "the writers stop for {longest} µs");
}
