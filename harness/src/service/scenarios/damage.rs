//! The scenarios about files that are damaged while their host runs. No start may fail afterwards,
//! unless a scenario says so.

use std::sync::atomic::Ordering::Relaxed;

use almadia_host::Problem;

use super::placement::{begin_with_group, begin_with_small_logs, restart, set_paused};
use super::upgrades::{begin, finish, install};
use crate::service::checks::running_replicas;
use crate::service::cluster::{SCRUB_RATE, SMALL_LOG_BYTES};
use crate::service::operator::CATALOG;
use crate::service::units::{FIRST, FOREVER, SECOND, Time};
use crate::service::world::World;
use crate::storage::Place;

/// The time for one pass over the files, and for the replacement.
const PASS: Time = 30 * SECOND;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Damage {
    /// Changes the byte at this offset.
    Change(u64),
    /// The value is the new size.
    Truncate(u64),
    Remove,
    BadSector,
}

fn content(world: &World<'_>, at: usize, name: &str) -> Option<Vec<u8>> {
    let file = world.cluster.machines[at].disk.open(name).ok()?;
    let mut bytes = vec![0; file.size_bytes().expect("reads do not fail") as usize];
    file.read_at(0, &mut bytes).expect("reads do not fail");
    Some(bytes)
}

/// Returns the files with this beginning and this ending, in their order.
fn files(world: &World<'_>, at: usize, start: &str, end: &str) -> Vec<String> {
    let mut names = world.cluster.machines[at].file_names();
    names.retain(|it| it.starts_with(start) && it.ends_with(end));
    names
}

/// Returns the newest snapshot that is not provisional.
pub(super) fn snapshot(world: &World<'_>, at: usize, group: u64) -> Option<String> {
    let names = files(world, at, &format!("{group:016x}-"), ".snapshot");
    names.into_iter().rfind(|it| it[34..].starts_with('0'))
}

fn damage(world: &mut World<'_>, at: usize, name: &str, damage: Damage) {
    world
        .cluster
        .note(format_args!("{name} suffers {damage:?}"));
    let bytes = content(world, at, name).expect("the file exists");
    let machine = &mut world.cluster.machines[at];
    machine.has_damaged_file = true;
    let file = machine.disk.open(name).expect("the file exists");
    let damaged = match damage {
        Damage::Change(offset) => file.write_at(offset, &[!bytes[offset as usize]]),
        Damage::Truncate(size) => file.resize(size),
        Damage::Remove => machine.disk.remove(name),
        Damage::BadSector => return machine.injector.bad_files().extend([name.to_owned()]),
    };
    let durable = damaged.and_then(|()| file.sync().and(machine.disk.sync_directory()));
    durable.expect("the disk works");
}

fn has_sound_snapshot(world: &World<'_>, at: usize, group: u64) -> bool {
    let bad_files = world.cluster.machines[at].injector.bad_files().clone();
    let name = snapshot(world, at, group).filter(|it| !bad_files.contains(it));
    let bytes = name.and_then(|it| content(world, at, &it));
    let parts = bytes.as_deref().and_then(<[u8]>::split_last_chunk);
    parts.is_some_and(|(state, checksum)| crc32fast::hash(state).to_le_bytes() == *checksum)
}

fn is_reported(world: &World<'_>, at: usize, name: &str) -> bool {
    let names_it = |it: &Problem| matches!(it, Problem::DamagedFile { file, .. } if file == name);
    world.has_problem(at, names_it)
}

fn wait_for_health(world: &mut World<'_>, at: usize) {
    world.wait_until("a problem stays", 5 * SECOND, |it| {
        !it.has_problem(at, |_| true)
    });
}

/// Returns a placed group with a replica on each of three hosts. All groups have a snapshot on
/// host 1.
fn begin_with_snapshots(world: &mut World<'_>) -> u64 {
    let id = begin_with_small_logs(world);
    while !world.has_disk() && snapshot(world, 1, CATALOG).is_none() {
        assert!(world.now() < 300 * SECOND, "the catalog has no snapshot");
        (0..8).for_each(|_| world.create_placed(0));
        world.wait_for_calls("create");
        world.fill_log(0, id);
    }
    world.fill_log(0, FIRST);
    world.heal();
    world.pass(3 * SECOND);
    id
}

pub(super) fn snapshots_of_sleeping_groups_are_replaced(world: &mut World<'_>) {
    let groups = [FIRST, CATALOG, begin_with_snapshots(world)];
    let created = world.totals().replicas_created;
    for kind in [
        Damage::Change(9),
        Damage::Truncate(9),
        Damage::Remove,
        Damage::BadSector,
    ] {
        for group in groups {
            let name = snapshot(world, 1, group).expect("each group has a snapshot");
            damage(world, 1, &name, kind);
        }
        world.wait_until("a damaged snapshot stays", PASS, |world| {
            groups.iter().all(|&it| has_sound_snapshot(world, 1, it))
        });
        wait_for_health(world, 1);
    }
    // This file has a correct checksum.
    let names = groups.map(|it| snapshot(world, 1, it).expect("each group has a snapshot"));
    let other = content(world, 1, &names[0]).expect("the file exists");
    damage(world, 1, &names[2], Damage::Truncate(0));
    let file = world.cluster.machines[1].disk.open(&names[2]);
    let copied = file.and_then(|it| it.write_at(0, &other).and(it.sync()));
    copied.expect("the disk works");
    world.wait_until("the snapshot of another group stays", PASS, |world| {
        content(world, 1, &names[2]).as_ref() != Some(&other)
    });
    wait_for_health(world, 1);
    restart(world, 1);
    world.heal();
    assert_eq!(world.totals().replicas_created, created);
}

/// The damage is in the values at the beginning of a file, in needed entries, or in the header.
pub(super) fn damaged_log_files_are_replaced(world: &mut World<'_>) {
    let id = begin_with_snapshots(world);
    for round in 0..4 {
        (0..2).for_each(|_| world.write(0, id, 600));
        world.wait_for_calls("write");
        world.pass(2 * SECOND);
        let logs = files(world, 1, "", ".log");
        let name = &logs[if round == 0 { 0 } else { logs.len() - 1 }];
        let kind = match round {
            0 => Damage::Change(100),
            1 => Damage::Change(super::storage::end_of_log(world, 1).1),
            2 => Damage::Truncate(100),
            _ => Damage::Change(20),
        };
        damage(world, 1, name, kind);
        world.wait_until("a damaged log file stays", PASS, |world| {
            content(world, 1, name).is_none()
        });
        wait_for_health(world, 1);
        restart(world, 1);
        world.heal();
    }
}

/// Only the group could replace its snapshot and its entries.
pub(super) fn damage_of_a_closed_group_is_reported(world: &mut World<'_>) {
    let group = world.second_group();
    world.operator.reacts_slowly = true;
    world.fill_log(0, group);
    (0..8).for_each(|_| world.write(0, group, SMALL_LOG_BYTES / 16));
    world.pass(SECOND / 2);
    world.close_for_long(0, group);
    world.fill_log(0, FIRST);
    world.pass(5 * SECOND);
    let kept = files(world, 0, "", ".kept")
        .pop()
        .expect("entries are kept");
    let sound = content(world, 0, &kept);
    damage(world, 0, &kept, Damage::Change(20));
    world.wait_until("intact entries are not copied", PASS, |world| {
        content(world, 0, &kept).is_some_and(|it| it[20] == 0)
    });
    wait_for_health(world, 0);

    let snapshot = snapshot(world, 0, group).expect("the group has a snapshot");
    let in_entries = sound.map_or(0, |it| it.len() as u64) - 100;
    for (name, offset) in [(&kept, in_entries), (&snapshot, 9)] {
        damage(world, 0, name, Damage::Change(offset));
    }
    world.pass(PASS);
    world.fill_log(0, FIRST);
    assert!(is_reported(world, 0, &kept) && is_reported(world, 0, &snapshot));
    // The operator puts both files back.
    for (name, offset) in [(&kept, in_entries), (&snapshot, 9)] {
        damage(world, 0, name, Damage::Change(offset));
    }
    world.wait_until("a sound file is reported", PASS, |world| {
        !world.has_problem(0, |_| true)
    });
}

pub(super) fn small_files_are_replaced(world: &mut World<'_>) {
    world.cluster.config.limits.listed_groups = 0;
    world.second_group();
    for kind in [Damage::Truncate(3), Damage::Remove, Damage::Change(3)] {
        world.write(0, FIRST, 0);
        world.pass(5 * SECOND);
        let groups = content(world, 0, "groups");
        damage(world, 0, "groups", kind);
        damage(world, 0, "end", Damage::Remove);
        world.wait_until("a small file stays damaged", PASS, |world| {
            content(world, 0, "groups") == groups && content(world, 0, "end").is_some()
        });
        restart(world, 0);
        world.wait_until_healthy();
    }
}

/// Host 1 has ignored values. With a snapshot that lacks them, it would differ from the others
/// after its upgrade.
pub(super) fn a_damaged_history_stays_until_the_upgrade_is_undone(world: &mut World<'_>) {
    begin(world);
    world.wait_until_healthy();
    world.fill_log(0, FIRST);
    install(world, 0, true);
    world.fill_log(0, FIRST);
    let name = snapshot(world, 1, FIRST).expect("the history begins with a snapshot");
    damage(world, 1, &name, Damage::Change(9));
    let damaged = content(world, 1, &name);
    world.pass(PASS);
    assert!(is_reported(world, 1, &name), "a snapshot has lost values");
    install(world, 0, false);
    world.pass(630 * SECOND);
    assert!(has_sound_snapshot(world, 1, FIRST), "the damage stays");
    let aside = |end| content(world, 1, files(world, 1, "damaged-", end).first()?);
    assert!(aside(".snapshot.set-aside") == damaged, "a file is lost");
    let entries = aside(".entries.set-aside").unwrap_or_default();
    let has_values = entries.windows(5).any(|it| it == b"bonus");
    assert!(has_values, "the ignored values are lost");
    wait_for_health(world, 1);
    restart(world, 1);
    finish(world);
}

/// A check of the world reports each false alarm.
pub(super) fn a_disk_that_cannot_be_read_has_no_damaged_files(world: &mut World<'_>) {
    world.wait_until_healthy();
    world.fill_log(0, FIRST);
    world.wait_until_healthy();
    world.cluster.machines[0].fail_reads(FOREVER);
    world.pass(PASS);
    assert!(world.has_problem(0, |it| matches!(it, Problem::Log { .. })));
}

pub(super) fn the_check_keeps_its_rate(world: &mut World<'_>) {
    world.cluster.config.snapshot_padding = 600 << 10;
    world.cluster.config.limits.scrub_bytes = 4 << 10;
    world.cluster.machines[1].adjust = |it| it.scrub_bytes_per_second(0);
    world.wait_until_healthy();
    world.fill_log(0, FIRST);
    world.wait_until_healthy();
    let take = |world: &World<'_>| {
        [0, 1].map(|at| {
            world.cluster.machines[at]
                .injector
                .read_bytes
                .swap(0, Relaxed)
        })
    };
    take(world);
    world.pass(10 * SECOND);
    let [checked, unchecked] = take(world);
    assert!(
        (2..=11).contains(&(checked / SCRUB_RATE)),
        "{checked} bytes"
    );
    assert_eq!(unchecked, 0);
}

pub(super) fn an_idle_host_notices_its_broken_disk(world: &mut World<'_>) {
    let id = begin_with_group(world, 4);
    for hangs in [false, true] {
        set_paused(world, true);
        let at = running_replicas(&world.cluster, Some(id))[1].0;
        world.pass(10 * SECOND);
        let machine = &mut world.cluster.machines[at];
        if hangs {
            machine.hangs_until = FOREVER;
        } else {
            machine.fails_until = FOREVER;
            machine.disk.faults().inspect(|it| it.fail_writes_after(0));
        }
        world.wait_until("a broken disk is not reported", 6 * SECOND, |world| {
            world.has_problem(at, |it| {
                matches!(it, Problem::Log { .. } | Problem::DiskHanging)
            })
        });
        world.pass(3 * SECOND);
        assert_eq!(world.report(0).groups[0].missing, 1);
        world.heal();
    }
}

/// After a restart, only the disks have the entries that a follower has missed.
pub(super) fn a_read_that_hangs_stops_no_heartbeats(world: &mut World<'_>) {
    world.wait_until_healthy();
    world.stop_for_long(2);
    world.write(0, FIRST, 100);
    world.wait_for_calls("write");
    (0..2).for_each(|at| restart(world, at));
    world.write(0, FIRST, 100);
    world.wait_for_calls("write");
    let leader = world.cluster.leader().expect("it has served a write");
    let term = world.status(leader, FIRST).term;
    world.cluster.machines[leader].has_hanging_reads = true;
    world.start(2);
    world.wait_until("a hanging read is not reported", 5 * SECOND, |world| {
        world.has_problem(leader, |it| *it == Problem::DiskHanging)
    });
    world.write(leader, FIRST, 100);
    world.wait_for_calls("write");
    assert_eq!(world.status(leader, FIRST).term, term);
    world.wait_until("a follower waits for a read", 15 * SECOND, |world| {
        world.view().progress(2, FIRST) == world.view().progress(leader, FIRST)
    });
}
