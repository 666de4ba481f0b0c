//! The scenarios about the log and about stored data.

use std::path::PathBuf;

use almadia_host::log::Files;
use almadia_host::{OpenError, Problem, ReplicaError, State, host_engine};

use crate::service::cluster::{Running, SMALL_LOG_BYTES};
use crate::service::code::{Defect, FailureMode, Hook, Wrapped};
use crate::service::faults::{any_file, put_back};
use crate::service::units::{FIRST, FOREVER, SECOND, Time};
use crate::service::world::{World, restore};

pub(super) fn the_list_of_groups_survives_crashes(world: &mut World<'_>) {
    world.cluster.config.limits.listed_groups = 0;
    for _ in 0..if world.has_disk() { 2 } else { 0 } {
        world.second_group();
        (0..3).for_each(|at| write_and_wait(world, at));
        for at in 0..3 {
            assert!(
                world.cluster.machines[at].disk.open("groups").is_ok(),
                "each transaction stores the list of groups"
            );
            world.cluster.crash(at);
        }
        world.wait_until_healthy();
    }
}

pub(super) fn only_a_busy_log_has_unused_files(world: &mut World<'_>) {
    let leader = world.wait_until_healthy();
    world.fill_log(leader, FIRST);
    world.pass(SECOND);
    world.wait_until("unused log files stay", 30 * SECOND, |world| {
        let names = Files::names(&world.cluster.machines[leader].disk).expect("reads do not fail");
        !names.iter().any(|it| it.ends_with(".unused"))
    });
}

pub(super) fn a_closed_group_stops_no_other(world: &mut World<'_>) {
    let group = world.second_group();
    world.operator.reacts_slowly = true;
    (0..12).for_each(|_| world.write(0, group, SMALL_LOG_BYTES / 16));
    world.pass(SECOND / 2);
    world.close_for_long(0, group);
    world.fill_log(0, FIRST);
    world.wait_until(
        "a closed group keeps the log above its limit",
        10 * SECOND,
        |world| world.cluster.machines[0].log_bytes() <= SMALL_LOG_BYTES,
    );
    world.cluster.crash(0);
    world.start(0);
    assert_eq!(
        world.cluster.handle(0, FIRST).map(|it| it.groups()),
        Some(vec![group]),
        "a host does not list its groups"
    );
}

/// A leader without a majority cannot remove its entries, so it copies them into a kept file.
pub(super) fn entries_are_replaced_during_their_copy(world: &mut World<'_>) {
    let at = world.wait_until_healthy();
    let other = (at + 1) % 3;
    // A result opens the window of admission control for the next writes.
    world.write(at, FIRST, SMALL_LOG_BYTES / 8);
    world.pass(SECOND / 4);
    world.cluster.network.isolate(at, FOREVER);
    world.cluster.machines[at].has_hanging_copies = true;
    for _ in 0..16 {
        world.write(at, FIRST, SMALL_LOG_BYTES / 16);
        world.pass(SECOND / 100);
    }
    world.write(other, FIRST, 0);
    world.wait_until("no kept file begins", 10 * SECOND, |world| {
        world.cluster.machines[at]
            .running
            .as_ref()
            .is_some_and(Running::is_copying)
    });
    let applied = world.status(at, FIRST).last_applied;
    world.cluster.network.isolate(at, 0);
    world.wait_until("the log waits for a copy", 20 * SECOND, |world| {
        world.status(at, FIRST).last_applied > applied
    });
    world.cluster.machines[at].has_hanging_copies = false;
    world.pass(SECOND / 4);
    world.cluster.crash(at);
}

/// A host learns of a new member from its log, but never hears this member.
pub(super) fn an_unknown_member_does_not_lift_the_limit(world: &mut World<'_>) {
    let group = world.second_group();
    let leader = world.wait_until_healthy();
    let at = (leader + 1) % 3;
    world.operator.reacts_slowly = true;
    (0..8).for_each(|_| world.write(at, group, SMALL_LOG_BYTES / 16));
    world.pass(SECOND / 2);
    world.close_for_long(at, group);
    world.cluster.network.separate(at, 3, FOREVER);
    world.begin_change(Some(3), None);
    world.wait_until("a member is not added", 20 * SECOND, |world| {
        world.status(at, FIRST).replicas.len() == 4
    });
    // Otherwise it could become the leader.
    world.stop_for_long(3);
    for _ in 0..3 {
        // A host that falls behind would learn the features with a snapshot.
        world.fill_log(at, FIRST);
        let limit = world.status(at, FIRST).max_log_bytes;
        world.check(|checks, view| checks.check_log(view, at, limit));
    }
}

pub(super) fn writers_wait_for_a_stuck_group(world: &mut World<'_>) {
    world.wait_until_healthy();
    // After these results, admission control sends more than the log can take.
    (0..60).for_each(|_| world.write(0, FIRST, 0));
    world.pass(SECOND);
    let earlier = world.status(0, FIRST).log_entries;
    world.cluster.machines[0].add_defect(Defect::new(Hook::Snapshot, FailureMode::Fails, FOREVER));
    world.break_database(0, FOREVER);
    (0..100).for_each(|_| world.write(0, FIRST, SMALL_LOG_BYTES / 16));
    world.pass(7 * SECOND);
    let entries = world.status(0, FIRST).log_entries.saturating_sub(earlier);
    assert!(
        entries <= 32,
        "the log has taken {entries} entries that it cannot remove"
    );
    assert!(
        world.has_problem(0, |it| matches!(it, Problem::LogFull { .. })),
        "waiting writes are not reported"
    );
    if !world.has_disk() {
        world.create_group();
        world.wait_until("other requests wait behind writes", 3 * SECOND, |world| {
            world.are_all_open()
        });
    }
}

pub(super) fn lost_files_are_noticed(world: &mut World<'_>) {
    world.wait_until_healthy();
    world.fill_log(0, FIRST);
    world.wait_until_healthy();
    let kind = world.dice.below(4);
    let mut damaged = None;
    if kind == 3 {
        // After a crash, only damage before the last write differs from an interrupted write.
        while damaged
            .as_ref()
            .is_none_or(|(file, _)| *file != end_of_log(world, 0).0)
        {
            write_and_wait(world, 0);
            damaged = Some(end_of_log(world, 0));
            (0..2).for_each(|_| write_and_wait(world, 0));
        }
        world.cluster.end_process(0, false);
    } else if kind > 0 {
        write_and_wait(world, 0);
        world.cluster.shut_down(0, FOREVER);
        world.wait_until("a host does not stop", 5 * SECOND, |world| {
            world.cluster.machines[0].running.is_none()
        });
    }
    let (disk, directory) = (
        world.cluster.machines[0].disk.clone(),
        world.cluster.machines[0].directory,
    );
    let (newest, at) = damaged.unwrap_or_else(|| end_of_log(world, 0));
    if kind >= 2 {
        let (file, mut byte) = (disk.open(newest).expect("the file exists"), [0]);
        file.read_at(at, &mut byte).expect("reads do not fail");
        file.write_at(at, &[!byte[0]]).expect("the disk works");
    } else {
        disk.remove(newest).expect("the file exists");
        world.cluster.totals.missing_files += 1;
    }
    if kind > 0 {
        // The other hosts would notice the loss too, unless this is the only host.
        assert!(
            matches!(world.error_of_start(0), Some(OpenError::Log(_))),
            "a log opens with less data"
        );
    }
    (
        world.cluster.machines[0].is_damaged,
        world.cluster.machines[0].starts_at,
    ) = (true, Some(world.cluster.now));
    world.wait_until("lost data is not noticed", 5 * SECOND, |world| {
        world.cluster.machines[0].directory != directory
    });
}

fn write_and_wait(world: &mut World<'_>, at: usize) {
    world.write(at, FIRST, 0);
    world.pass(SECOND / 10);
}

/// Returns the newest log file of a machine, and the offset of the last byte of its last batch. See
/// `docs/formats.md` for the format.
pub(super) fn end_of_log(world: &World<'_>, at: usize) -> (PathBuf, u64) {
    let disk = &world.cluster.machines[at].disk;
    let mut logs = disk.names().expect("reads do not fail");
    logs.retain(|it| it.extension().is_some_and(|it| it == "log"));
    let newest = logs.pop().expect("there is a log");
    let file = disk.open(&newest).expect("the file exists");
    let mut bytes = vec![0; file.size_bytes().expect("reads do not fail") as usize];
    file.read_at(0, &mut bytes).expect("reads do not fail");
    let word = |at: u64| {
        Some(u64::from_le_bytes(
            *bytes.get(at as usize..)?.first_chunk()?,
        ))
    };
    let (mut sequence, salt) = word(24).zip(word(32)).expect("the file has a header");
    let (mut frame, mut end) = (64, 0);
    while let Some(head) = word(frame).filter(|_| word(frame + 8) == Some(sequence ^ salt)) {
        end = frame + 16 + (head >> 32);
        (frame, sequence) = (end.next_multiple_of(8), sequence + 1);
    }
    (newest, end - 1)
}

pub(super) fn a_missing_snapshot_is_written_again(world: &mut World<'_>) {
    world.wait_until_healthy();
    world.fill_log(0, FIRST);
    world.wait_until_healthy();
    while let Some(file) = any_file(&world.cluster, &mut world.dice, 0, &[".snapshot"]) {
        world.cluster.machines[0]
            .disk
            .remove(file)
            .expect("the file exists");
        world.cluster.totals.missing_files += 1;
    }
    world.pass(7 * SECOND);
    world.cluster.end_process(0, false);
}

pub(super) fn hanging_snapshots_stop_no_other_group(world: &mut World<'_>) {
    (0..4).for_each(|_| world.create_group());
    world.wait_until_healthy();
    let first = world.cluster.counter;
    world.cluster.machines[0].hanging_jobs = first..u64::MAX;
    // Each file of the log gets entries of all groups, so all of them have to save their state.
    for _ in 0..14 {
        world
            .operator
            .group_ids()
            .into_iter()
            .for_each(|group| world.write(0, group, SMALL_LOG_BYTES / 64));
        world.pass(SECOND / 20);
    }
    world.pass(16 * SECOND);
    assert!(
        world.has_problem(0, |it| matches!(it, Problem::MachineHanging { .. })),
        "a hanging snapshot is not reported"
    );
    world.cluster.machines[0].hanging_jobs = first..world.cluster.counter + 1;
    world.create_group();
    let group = world.operator.group_ids()[5];
    world.wait_until("a group is not opened", 5 * SECOND, |world| {
        world.are_all_open()
    });
    world.fill_log(0, group);
}

/// The copy contains entries that were never committed. It hears the new leader before it learns
/// that it is outdated.
pub(super) fn an_old_copy_applies_no_replaced_entries(world: &mut World<'_>) {
    world.cluster.config.has_names = true;
    let (old, others) = cut_off_leader(world);
    (0..3).for_each(|_| write_and_wait(world, old));
    world.cluster.end_process(old, false);
    let copy = world.cluster.machines[old].copy_of_disk();
    world.write(others[0], FIRST, 0);
    world.wait_until("no other host leads", 10 * SECOND, |world| {
        !world.is_calling("write")
    });
    world.wait_until_healthy();
    if !world.has_disk() {
        world.cluster.end_process(old, false);
        // Only its own connections are slow, because it has to look up the names.
        world.cluster.dns_fault = (world.cluster.now + SECOND, false);
        put_back(&mut world.cluster, old, copy);
        world.start(old);
        world.next_look = FOREVER;
        world.wait_until("an old copy is not noticed", 15 * SECOND, |world| {
            world.status(old, FIRST).state == State::Outdated
        });
        world.pass(SECOND / 10);
        world.next_look = world.cluster.now;
        world.cluster.end_process(old, false);
        let error = world.error_of_start(old);
        assert!(
            matches!(error, Some(OpenError::Outdated(_))),
            "an old copy starts again"
        );
    }
}

/// Returns the leader, and the other hosts, which no longer hear from it.
fn cut_off_leader(world: &mut World<'_>) -> (usize, [usize; 2]) {
    let leader = world.wait_until_healthy();
    let others = [1, 2].map(|it| (leader + it) % 3);
    for direction in others
        .map(|at| world.cluster.network.directions_to(at))
        .concat()
    {
        world.cluster.network.stall(direction, Time::MAX);
    }
    others
        .iter()
        .for_each(|&at| world.cluster.network.partitioned_until[leader][at] = FOREVER);
    (leader, others)
}

pub(super) fn reads_end_on_a_full_disk(world: &mut World<'_>) {
    let leader = world.wait_until_healthy();
    let follower = (leader + 1) % 3;
    world.cluster.machines[follower].fill_disk(FOREVER);
    // Without snapshots, the follower can free no space.
    world.cluster.machines[follower].add_defect(Defect::new(
        Hook::Snapshot,
        FailureMode::Fails,
        FOREVER,
    ));
    world.break_database(follower, FOREVER);
    world.fill_log(leader, FIRST);
    world.wait_until("a full disk is not reported", 2 * SECOND, |world| {
        world.has_problem(follower, |it| *it == Problem::DiskFull)
    });
    world.read(follower, FIRST);
    world.write(follower, FIRST, 0);
    world.pass(SECOND / 10);
    assert!(
        !world.is_calling("write"),
        "a host with a full disk accepts a write"
    );
    world.wait_until("a read on a full disk does not end", 5 * SECOND, |world| {
        !world.is_calling("read")
    });
}

pub(super) fn a_backup_starts_no_second_cluster(world: &mut World<'_>) {
    world.wait_until_healthy();
    while world.operator.backups.is_empty() {
        world.operate(|operator, console| operator.back_up(console, 0, FIRST));
        world.pass(SECOND / 10);
    }
    let content = world.operator.backups[&FIRST].0.clone();
    let restored = restore(world, 3, content);
    assert!(
        matches!(restored, Err(OpenError::OtherCluster(_))),
        "a backup has started a second cluster"
    );
}

/// Opens the state machine of one group as that of another group.
pub(super) fn foreign_data_is_refused(world: &mut World<'_>) {
    let group = world.second_group();
    world.fill_log(0, FIRST);
    world.fill_log(0, group);
    world.cluster.shut_down(0, FOREVER);
    world.wait_until("a host does not stop", 5 * SECOND, |world| {
        world.cluster.machines[0].running.is_none()
    });
    if world.has_disk() {
        let ((settings, files, _), now) =
            (world.cluster.start_arguments(0), world.cluster.clock(0));
        let opened = host_engine::open(
            settings,
            files,
            Wrapped::<true>(world.state_machine(0, group)),
            now,
        );
        let is_refused = matches!(
            opened,
            Err(OpenError::State(ReplicaError::OtherOwner { .. }))
        );
        assert!(is_refused, "the data of another group is accepted");
    }
}

pub(super) fn a_write_waits_for_a_majority_of_disks(world: &mut World<'_>) {
    let leader = world.wait_until_healthy();
    (1..3).for_each(|it| world.cluster.machines[(leader + it) % 3].hangs_until = FOREVER);
    world.write(leader, FIRST, 5 << 10);
    world.pass(SECOND / 2);
    assert!(
        world.is_calling("write"),
        "a write returns that only one disk has stored"
    );
}

pub(super) fn snapshots_without_a_log_are_refused(world: &mut World<'_>) {
    world.wait_until_healthy();
    world.fill_log(0, FIRST);
    world.wait_until_healthy();
    world.cluster.end_process(0, false);
    let disk = std::mem::take(&mut world.cluster.machines[0].disk);
    for name in disk.names().expect("reads do not fail") {
        if name.extension().is_some_and(|it| it == "snapshot") {
            world.cluster.machines[0]
                .disk
                .create(name)
                .expect("the disk works");
        }
    }
    let error = world.error_of_start(0);
    assert!(
        matches!(error, Some(OpenError::NoLog(_))),
        "a host forgets its snapshots"
    );
    world.cluster.machines[0].disk = disk;
}

pub(super) fn a_start_on_a_full_disk_frees_the_log(world: &mut World<'_>) {
    // In one of three rounds, the state machine is ahead of the stored commit index.
    for is_broken in [true, false, false, false] {
        world.wait_until_healthy();
        (0..12).for_each(|_| write_and_wait(world, 0));
        world.cluster.end_process(0, false);
        drop(world.cluster.machines[0].disk.remove("reserve"));
        let machine = &world.cluster.machines[0];
        machine
            .disk
            .set_capacity(Some(machine.disk.used_bytes() + 512));
        if is_broken {
            world.break_database(0, FOREVER);
        }
        world.start(0);
        // The next start shows the log, and cannot make it smaller.
        world.cluster.end_process(0, false);
        world.cluster.machines[0].disk.set_capacity(None);
        world.break_database(0, FOREVER);
        world.start(0);
        world.pass(SECOND / 2);
        let status = world.status(0, FIRST);
        let removed = status.last_entry - status.log_entries;
        match is_broken {
            true => assert_eq!(removed, 0, "entries are removed without a flush"),
            false => assert!(
                removed > 0,
                "a start on a full disk keeps the stored entries"
            ),
        }
    }
}
