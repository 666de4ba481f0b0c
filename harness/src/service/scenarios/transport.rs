//! The scenarios about connections and snapshot transfers.

use almadia_host::Problem;
use almadia_host::host_engine::{ConnectionId, NetEvent};
use almadia_host::log::Files;

use crate::service::cluster::{ProcessId, SMALL_LOG_BYTES};
use crate::service::code::{Defect, FailureMode, Hook, Sort};
use crate::service::faults::{any_file, flip_bit};
use crate::service::units::{FIRST, FOREVER, SECOND, Time};
use crate::service::world::World;

pub(super) fn large_commands_cause_no_election(world: &mut World<'_>) {
    let leader = world.wait_until_healthy();
    let term = world.status(leader, FIRST).term;
    world.cluster.network.slow_until[leader] = (8 << 10, FOREVER);
    world.write(leader, FIRST, 28 << 10);
    world.wait_until("a large write does not end", 20 * SECOND, |world| {
        !world.is_calling("write")
    });
    assert_eq!(
        world.status(leader, FIRST).term,
        term,
        "a large command has caused an election"
    );
}

/// First the connection, and then the log of the leader is too small for all writes.
pub(super) fn waiting_writes_are_not_multiplied(world: &mut World<'_>) {
    world.cluster.config.limits.queued_bytes = 32 << 10;
    for (writes, logs, stuck) in [(100, 32, 0), (50, 1, 10 * SECOND)] {
        world.cluster.config.max_log_bytes = Some(logs * SMALL_LOG_BYTES);
        let leader = world.wait_until_healthy();
        let before = world.status(leader, FIRST).last_entry;

        for at in (0..3).filter(|_| stuck > 0 && world.cluster.config.first != Sort::Disk) {
            let defect = Defect::new(
                Hook::Snapshot,
                FailureMode::Fails,
                world.cluster.now + stuck,
            );
            world.cluster.machines[at].add_defect(defect);
        }
        (0..writes).for_each(|_| world.write((leader + 1) % 3, FIRST, 2 << 10));
        world.wait_until("a write does not end", 60 * SECOND, |it| {
            !it.is_calling("write")
        });
        world.pass(SECOND);
        let entries = world.status(leader, FIRST).last_entry - before;
        assert!(
            entries <= 2 * writes,
            "{writes} writes have become {entries} entries"
        );
        (0..3).for_each(|at| world.stop_for_long(at));
    }
}

/// The log fills several times during the transfer, and the connection is reset twice.
pub(super) fn one_transfer_is_enough(world: &mut World<'_>) {
    world.cluster.config.snapshot_padding = 200 << 10;
    world.wait_until_healthy();
    world.fill_log(0, FIRST);
    world.cluster.network.slow_until[1] = (50 << 10, FOREVER);
    world.begin_change(Some(1), None);
    let (mut done_bytes, mut resets) = (0, 0);
    for _ in 0..200 {
        world.write(0, FIRST, 1500);
        world.pass(SECOND / 10);
        let transfer = world
            .cluster
            .handle(1, FIRST)
            .and_then(|it| it.status().transfers.pop());
        let done = transfer.map_or(done_bytes, |it| it.done_bytes);
        assert!(done >= done_bytes, "a transfer has begun again");
        done_bytes = done;
        if resets < 2 && done > (resets + 1) * (60 << 10) {
            resets += 1;
            world
                .cluster
                .network
                .directions_to(1)
                .into_iter()
                .for_each(|(stream, _)| world.cluster.network.reset(stream));
        }
        if world.operator.changes.is_empty() {
            break;
        }
    }
    assert!(
        world.operator.changes.is_empty() && world.totals().snapshots == 1,
        "a new host needs more than one snapshot"
    );
}

pub(super) fn a_transfer_keeps_its_rate(world: &mut World<'_>) {
    world.cluster.config.snapshot_padding = 1200 << 10;
    world.cluster.config.max_log_bytes = Some(16 * SMALL_LOG_BYTES);
    world.cluster.config.limits.gain_bytes = 1;
    world.prepare_growth();
    (0..10).for_each(|_| world.fill_log(0, FIRST));
    world.pass(SECOND);
    world.begin_change(Some(1), None);
    world.wait_until("no transfer is reported", 5 * SECOND, |world| {
        assert_eq!(
            world.totals().snapshots,
            0,
            "a transfer was faster than its limit"
        );
        !world.status(0, FIRST).transfers.is_empty()
    });
    world.pass(SECOND);
    assert_eq!(
        world.totals().snapshots,
        0,
        "a transfer was faster than its limit"
    );
    a_replica_catches_up_beside_the_writers(world);
}

/// Writes for this number of ticks, five times in each. Returns the number of entries that the
/// machine 1 then lacks.
fn lag_after(world: &mut World<'_>, ticks: u64) -> u64 {
    for _ in 0..5 * ticks {
        world.write(0, FIRST, 600);
        world.pass(SECOND / 100);
    }
    world
        .status(0, FIRST)
        .last_entry
        .saturating_sub(world.status(1, FIRST).last_entry)
}

/// A transfer to the machine 1 runs. Afterwards, that machine may gain four or five entries in a
/// tick.
fn a_replica_catches_up_beside_the_writers(world: &mut World<'_>) {
    // The transfer has then had half of the six seconds that its rate requires.
    lag_after(world, 40);
    assert_eq!(
        world.totals().snapshots,
        0,
        "a transfer was faster than its limit"
    );
    let limit = world.cluster.now + 8 * SECOND;
    while world.totals().snapshots == 0 {
        assert!(world.cluster.now < limit, "a transfer does not end");
        lag_after(world, 1);
    }
    let [before, after] = [4, 20].map(|ticks| lag_after(world, ticks));
    assert!(after > 200, "a replica catches up at full speed");
    assert!(after + 40 < before, "the writers outrun a replica");
    world.pass(SECOND);
    assert_eq!(lag_after(world, 0), 0, "a replica is paced without writers");
}

pub(super) fn a_transfer_outlives_its_connection(world: &mut World<'_>) {
    world.cluster.config.snapshot_padding = 400 << 10;
    world.prepare_growth();
    world.fill_log(0, FIRST);
    world.begin_change(Some(1), None);
    world.wait_until("no transfer is reported", 5 * SECOND, |world| {
        world
            .status(0, FIRST)
            .transfers
            .iter()
            .any(|it| it.done_bytes > 0)
    });
    for direction in [0, 1]
        .map(|at| world.cluster.network.directions_to(at))
        .concat()
    {
        world.cluster.network.stall(direction, Time::MAX);
        world.cluster.totals.dead_connections += 1;
    }
    only_writers_that_outrun_a_transfer_wait(world);
}

/// A transfer of 400 KiB runs. The leader can afford four times as many bytes of entries.
fn only_writers_that_outrun_a_transfer_wait(world: &mut World<'_>) {
    world.cluster.network.slow_until[1] = (10 << 10, FOREVER);
    let times: [_; 20] = std::array::from_fn(|_| {
        let start = world.cluster.now;
        world.fill_log(0, FIRST);
        world.cluster.now - start
    });
    let [early, late] = [&times[..3], &times[17..]].map(|it| it.iter().sum::<Time>());
    assert!(early < 4 * SECOND, "writers wait for a transfer: {times:?}");
    assert!(late > 4 * SECOND, "writers outrun a transfer: {times:?}");
}

/// The last of five transfers of 75 KiB waits for its turn, and begins again shortly before its
/// end. Both take over 30 seconds.
pub(super) fn a_long_transfer_is_not_repeated(world: &mut World<'_>) {
    world.cluster.config.snapshot_padding = 75 << 10;
    world.cluster.config.limits.step_bytes = 1 << 20;
    (0..5).for_each(|_| world.create_group());
    world.prepare_growth();
    let groups = world.operator.group_ids();
    groups.iter().for_each(|&it| world.fill_log(0, it));
    world.pass(3 * SECOND);
    world.cluster.network.slow_until[1] = (2 << 10, FOREVER);
    world.begin_change(Some(1), None);
    let transfers = |world: &World<'_>| world.status(0, FIRST).transfers;
    world.wait_until("no transfer waits", 60 * SECOND, |it| {
        transfers(it).len() == 5
    });
    let group = transfers(world)[4].group;
    if !world.has_disk() {
        replace_snapshot(world, group);
    }
    for done_bytes in [1, 72 << 10] {
        world.wait_until("a transfer makes no progress", 60 * SECOND, |world| {
            assert!(
                !world.has_problem(0, |it| matches!(it, Problem::Transfer { .. })),
                "a transfer fails without a fault"
            );
            transfers(world)
                .iter()
                .any(|it| it.group == group && it.done_bytes >= done_bytes)
        });
        world.fill_log(0, group);
    }
    world.cluster.end_process(1, false);
    world.pass(33 * SECOND);
    world.fill_log(0, group);
    assert!(
        world.status(0, group).log_entries >= 3 * 32,
        "a leader drops the entries after a running transfer"
    );
}

/// Makes the machine 0 write a newer snapshot of a group.
fn replace_snapshot(world: &mut World<'_>, group: u64) {
    world.write(0, group, 0);
    // The check of the stored files can notice the removal first.
    world.cluster.machines[0].has_damaged_file = true;
    let disk = &world.cluster.machines[0].disk;
    let names = Files::names(disk).expect("reads do not fail");
    for name in names
        .iter()
        .filter(|it| it.starts_with(&format!("{group:016x}-")))
    {
        disk.remove(name).expect("the file exists");
        world.cluster.totals.missing_files += 1;
    }
}

pub(super) fn a_damaged_snapshot_is_replaced(world: &mut World<'_>) {
    let leader = world.wait_until_healthy();
    let follower = (leader + 1) % 3;
    world.stop_for_long(follower);
    world.fill_log(leader, FIRST);
    world.pass(SECOND);
    if let Some(file) = any_file(&world.cluster, &mut world.dice, leader, &[".snapshot"]) {
        flip_bit(&mut world.cluster, &mut world.dice, leader, &file);
        world.cluster.totals.damaged_snapshots += 1;
    }
    a_failed_restore_is_repeated(world);
}

fn a_failed_restore_is_repeated(world: &mut World<'_>) {
    let leader = world.wait_until_healthy();
    let follower = (leader + 1) % 3;
    world.stop_for_long(follower);
    world.fill_log(leader, FIRST);
    world.start(follower);
    world.break_database(follower, FOREVER);
    world.pass(5 * SECOND);
}

pub(super) fn slow_lookups_prevent_no_connection(world: &mut World<'_>) {
    world.cluster.config.has_names = true;
    world.wait_until_healthy();
    world.cluster.dns_fault = (FOREVER, false);
    world.cluster.totals.dns_faults += 1;
    world.cluster.end_process(0, false);
    world.pass(SECOND / 2);
    world.write(0, FIRST, 0);
    world.wait_until(
        "a host does not connect with slow DNS",
        15 * SECOND,
        |world| !world.is_calling("write"),
    );
    world.cluster.dns_fault.1 = true;
    for _ in 0..2 {
        world
            .cluster
            .network
            .directions_to(0)
            .into_iter()
            .for_each(|(stream, _)| world.cluster.network.reset(stream));
        world.write(0, FIRST, 0);
        world.wait_until("a host forgets addresses", 4 * SECOND, |world| {
            !world.is_calling("write")
        });
        // The lookups that the new connections have begun fail during this time.
        world.pass(6 * SECOND);
    }
}

pub(super) fn dead_connections_are_replaced_soon(world: &mut World<'_>) {
    let follower = (world.wait_until_healthy() + 1) % 3;
    world.fill_log(follower, FIRST);
    for direction in (0..3)
        .flat_map(|at| world.cluster.network.directions_to(at))
        .collect::<Vec<_>>()
    {
        if world.dice.chance(500) {
            world.cluster.network.stall(direction, Time::MAX);
            world.cluster.totals.dead_connections += 1;
        }
    }
    world.write(follower, FIRST, 0);
    world.wait_until("a dead connection is kept", 8 * SECOND, |world| {
        !world.is_calling("write")
    });
}

/// Opens connections to a host from a program that is no host, and sends these bytes on each.
/// Returns the answers, and the number of connections that have ended within a second.
fn call_as_stranger(world: &mut World<'_>, to: usize, count: u64, bytes: &[u8]) -> (String, u64) {
    let from = ProcessId {
        machine: 4,
        run: world.cluster.next_number(),
    };
    world.cluster.tool = Some((from, Vec::new()));
    for id in (0..count).map(ConnectionId::accepted) {
        world
            .cluster
            .network
            .connect(world.cluster.now, from, id, to);
        world
            .cluster
            .network
            .send(world.cluster.now, (from, id), bytes.to_vec().into(), None);
    }
    world.cluster.settle_network();
    world.pass(SECOND);
    let (mut answers, mut ended) = (String::new(), 0);
    for event in world.cluster.tool.take().into_iter().flat_map(|it| it.1) {
        ended += u64::from(matches!(event, NetEvent::Closed(..)));
        if let NetEvent::Received(_, bytes) = event {
            answers += &String::from_utf8_lossy(&bytes);
        }
    }
    (answers, ended)
}

pub(super) fn strangers_are_turned_away(world: &mut World<'_>) {
    world.cluster.config.limits.accepted = 12;
    let leader = world.wait_until_healthy();
    let frame = |content: &[u8]| {
        let header = [content.len() as u32, crc32fast::hash(content)];
        [header.map(u32::to_le_bytes).as_flattened(), content].concat()
    };
    let mut damaged = frame(b"{}");
    damaged[4] ^= 1;
    for bytes in [b"GET / HTTP/1.1\r\n\r\n".to_vec(), frame(b"{}"), damaged] {
        let ended = call_as_stranger(world, leader, 1, &bytes).1;
        assert_eq!(ended, 1, "a host keeps a connection of another protocol");
    }
    let hello = frame(br#"{"version": 2, "from": 1, "purpose": "Greet"}"#);
    let answer = call_as_stranger(world, leader, 1, &hello).0;
    assert!(
        answer.contains("version 2"),
        "a host accepts another version"
    );
    let ended = call_as_stranger(world, leader, 30, &[]).1;
    assert!(ended >= 30 - 12, "a host accepts any number of connections");
    // The silent connections have to make room.
    world.cluster.end_process((leader + 1) % 3, false);
}
