//! The scenarios about snapshots that are written in many steps.

use crate::service::cluster::{FIRST, FOREVER, SECOND, SMALL_LOG_BYTES};
use crate::service::world::World;

/// Makes each snapshot take about this number of steps. A step takes 10 ms on average.
fn use_steps(world: &mut World<'_>, steps: u64) {
    world.cluster.climate.limits.step_bytes = 256;
    world.cluster.climate.snapshot_padding = steps * 256;
}

fn is_writing_snapshot(world: &World<'_>) -> bool {
    let names = world.cluster.machines[0]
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
    world.calm();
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
    world.calm();
    // The first group keeps its small snapshots.
    use_steps(world, 1500);
    world.operate(|operator, console| operator.create_group(console, false));
    world.calm();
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
    // The kept entries leave the group no room for its own writes. The small snapshot of the first group can pause, but ends soon.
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
    world.calm();
    if !world.has_disk() {
        cause_snapshot(world, FIRST);
        world.cluster.shut_down(0, FOREVER);
        world.wait_until("a host does not stop", SECOND, |it| {
            it.cluster.machines[0].running.is_none()
        });
        assert!(!is_writing_snapshot(world), "an incomplete snapshot stays");
    }
}
