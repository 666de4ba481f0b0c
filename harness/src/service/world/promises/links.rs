//! The promises about connections and snapshot transfers.

use std::sync::atomic::Ordering::Relaxed;

use almadia_host::Problem;
use almadia_host::host_engine::{ConnectionId, NetEvent};
use almadia_host::log::Files;

use super::FOREVER;
use crate::service::network::{ProcessId, SECOND, Time};
use crate::service::world::{FIRST, SMALL_LOG_BYTES, World};

impl<const DISK: bool> World<'_, DISK> {
    pub(super) fn large_commands_cause_no_election(&mut self) {
        self.climate.limits.large_bytes = 1 << 10;
        let leader = self.calm();
        let term = self.status(leader, FIRST).term;
        self.network.slow_until[leader] = (8 << 10, FOREVER);
        self.write(leader, FIRST, 28 << 10);
        self.wait_until("a large write does not end", 20 * SECOND, |world| {
            !world.is_calling("write")
        });
        assert_eq!(
            self.status(leader, FIRST).term,
            term,
            "a large command has caused an election"
        );
    }

    /// First the connection, and then the log of the leader is too small for all writes.
    pub(super) fn waiting_writes_are_not_multiplied(&mut self) {
        self.climate.limits.queued_bytes = 32 << 10;
        for (writes, logs, stuck) in [(100, 32, 0), (50, 1, 10 * SECOND)] {
            self.climate.max_log_bytes = Some(logs * SMALL_LOG_BYTES);
            let leader = self.calm();
            let before = self.status(leader, FIRST).last_entry;

            for machine in self.machines.iter_mut().filter(|_| stuck > 0 && !DISK) {
                machine.broken_until = self.now + stuck;
                machine.breakdown.snapshot_error.store(true, Relaxed);
            }
            (0..writes).for_each(|_| self.write((leader + 1) % 3, FIRST, 2 << 10));
            self.wait_until("a write does not end", 60 * SECOND, |it| {
                !it.is_calling("write")
            });
            self.pass(SECOND);
            let entries = self.status(leader, FIRST).last_entry - before;
            assert!(
                entries <= 2 * writes,
                "{writes} writes have become {entries} entries"
            );
            (0..3).for_each(|at| self.stop_for_long(at));
        }
    }

    /// The log fills several times during the transfer, and the connection is reset twice.
    pub(super) fn one_transfer_is_enough(&mut self) {
        self.climate.snapshot_padding = 200 << 10;
        self.calm();
        self.fill_log(0, FIRST);
        self.network.slow_until[1] = (50 << 10, FOREVER);
        self.begin_change(Some(1), None);
        let (mut done_bytes, mut resets) = (0, 0);
        for _ in 0..200 {
            self.write(0, FIRST, 1500);
            self.pass(SECOND / 10);
            let transfer = self
                .handle(1, FIRST)
                .and_then(|it| it.status().transfers.pop());
            let done = transfer.map_or(done_bytes, |it| it.done_bytes);
            assert!(done >= done_bytes, "a transfer has begun again");
            done_bytes = done;
            if resets < 2 && done > (resets + 1) * (60 << 10) {
                resets += 1;
                self.network
                    .directions_to(1)
                    .into_iter()
                    .for_each(|(stream, _)| self.network.reset(stream));
            }
            if self.change.is_none() {
                break;
            }
        }
        assert!(
            self.change.is_none() && self.totals.snapshots == 1,
            "a new host needs more than one snapshot"
        );
    }

    pub(super) fn a_transfer_keeps_its_rate(&mut self) {
        self.climate.snapshot_padding = 1200 << 10;
        self.climate.max_log_bytes = Some(16 * SMALL_LOG_BYTES);
        self.climate.limits.gain_bytes = 1;
        self.calm();
        (0..10).for_each(|_| self.fill_log(0, FIRST));
        self.pass(SECOND);
        self.begin_change(Some(1), None);
        self.wait_until("no transfer is reported", 5 * SECOND, |world| {
            assert_eq!(
                world.totals.snapshots, 0,
                "a transfer was faster than its limit"
            );
            !world.status(0, FIRST).transfers.is_empty()
        });
        self.pass(SECOND);
        assert_eq!(
            self.totals.snapshots, 0,
            "a transfer was faster than its limit"
        );
    }

    /// Writes for this number of ticks, five times in each. Returns the number of entries that the machine 1 then lacks.
    fn lag_after(&mut self, ticks: u64) -> u64 {
        for _ in 0..5 * ticks {
            self.write(0, FIRST, 600);
            self.pass(SECOND / 100);
        }
        self.status(0, FIRST)
            .last_entry
            .saturating_sub(self.status(1, FIRST).last_entry)
    }

    /// A transfer to the machine 1 runs. Afterwards, that machine may gain four or five entries in a tick.
    pub(super) fn a_replica_catches_up_beside_the_writers(&mut self) {
        // The transfer has then had half of the six seconds that its rate requires.
        self.lag_after(40);
        assert_eq!(
            self.totals.snapshots, 0,
            "a transfer was faster than its limit"
        );
        let limit = self.now + 8 * SECOND;
        while self.totals.snapshots == 0 {
            assert!(self.now < limit, "a transfer does not end");
            self.lag_after(1);
        }
        let [before, after] = [4, 20].map(|ticks| self.lag_after(ticks));
        assert!(after > 200, "a replica catches up at full speed");
        assert!(after + 40 < before, "the writers outrun a replica");
        self.pass(SECOND);
        assert_eq!(self.lag_after(0), 0, "a replica is paced without writers");
    }

    pub(super) fn a_transfer_outlives_its_connection(&mut self) {
        self.climate.snapshot_padding = 400 << 10;
        self.calm();
        self.fill_log(0, FIRST);
        self.begin_change(Some(1), None);
        self.wait_until("no transfer is reported", 5 * SECOND, |world| {
            world
                .status(0, FIRST)
                .transfers
                .iter()
                .any(|it| it.done_bytes > 0)
        });
        for direction in [0, 1].map(|at| self.network.directions_to(at)).concat() {
            self.network.stall(direction, Time::MAX);
            self.totals.dead_connections += 1;
        }
    }

    /// A transfer of 400 KiB runs. The leader can afford four times as many bytes of entries.
    pub(super) fn only_writers_that_outrun_a_transfer_wait(&mut self) {
        self.network.slow_until[1] = (10 << 10, FOREVER);
        let times: [_; 20] = std::array::from_fn(|_| {
            let start = self.now;
            self.fill_log(0, FIRST);
            self.now - start
        });
        let [early, late] = [&times[..3], &times[17..]].map(|it| it.iter().sum::<Time>());
        assert!(early < 4 * SECOND, "writers wait for a transfer: {times:?}");
        assert!(late > 4 * SECOND, "writers outrun a transfer: {times:?}");
    }

    /// The last of five transfers of 75 KiB waits for its turn, and begins again shortly before its end. Both take over 30 seconds.
    pub(super) fn a_long_transfer_is_not_repeated(&mut self) {
        self.stop_for_long(0);
        self.climate.limits.step_bytes = 1 << 20;

        (0..5).for_each(|_| self.create_group());
        self.calm();
        let groups = self.group_ids();
        groups.iter().for_each(|&it| self.fill_log(0, it));
        self.pass(3 * SECOND);
        self.network.slow_until[1] = (2 << 10, FOREVER);
        self.begin_change(Some(1), None);
        let transfers = |world: &Self| world.status(0, FIRST).transfers;
        self.wait_until("no transfer waits", 60 * SECOND, |it| {
            transfers(it).len() == 5
        });
        let group = transfers(self)[4].group;
        if !DISK {
            self.replace_snapshot(group);
        }
        for done_bytes in [1, 72 << 10] {
            self.wait_until("a transfer makes no progress", 60 * SECOND, |world| {
                assert!(
                    !world.has_problem(0, |it| matches!(it, Problem::Transfer { .. })),
                    "a transfer fails without a fault"
                );
                transfers(world)
                    .iter()
                    .any(|it| it.group == group && it.done_bytes >= done_bytes)
            });
            self.fill_log(0, group);
        }
        self.end_process(1, false);
        self.pass(33 * SECOND);
        self.fill_log(0, group);
        assert!(
            self.status(0, group).log_entries >= 3 * 32,
            "a leader drops the entries after a running transfer"
        );
    }

    /// Makes the machine 0 write a newer snapshot of a group.
    fn replace_snapshot(&mut self, group: u64) {
        self.write(0, group, 0);
        let disk = &self.machines[0].disk;
        let names = Files::names(disk).expect("reads do not fail");
        for name in names
            .iter()
            .filter(|it| it.starts_with(&format!("{group:016x}-")))
        {
            disk.remove(name).expect("the file exists");
            self.totals.missing_files += 1;
        }
    }

    pub(super) fn a_damaged_snapshot_is_replaced(&mut self) {
        let leader = self.calm();
        let follower = (leader + 1) % 3;
        self.stop_for_long(follower);
        self.fill_log(leader, FIRST);
        self.pass(SECOND);
        if let Some(file) = self.any_file(leader, &[".snapshot"]) {
            self.flip_bit(leader, &file);
            self.totals.damaged_snapshots += 1;
        }
        self.a_failed_restore_is_repeated();
    }

    fn a_failed_restore_is_repeated(&mut self) {
        let leader = self.calm();
        let follower = (leader + 1) % 3;
        self.stop_for_long(follower);
        self.fill_log(leader, FIRST);
        self.start(follower);
        let machine = &mut self.machines[follower];
        machine.broken_until = FOREVER;
        machine.breakdown.disk.store(true, Relaxed);
        self.pass(5 * SECOND);
    }

    pub(super) fn slow_lookups_prevent_no_connection(&mut self) {
        self.climate.has_names = true;
        self.calm();
        self.dns_fault = (FOREVER, false);
        self.totals.dns_faults += 1;
        self.end_process(0, false);
        self.pass(SECOND / 2);
        self.write(0, FIRST, 0);
        self.wait_until(
            "a host does not connect with slow DNS",
            15 * SECOND,
            |world| !world.is_calling("write"),
        );
        self.dns_fault.1 = true;
        for _ in 0..2 {
            self.network
                .directions_to(0)
                .into_iter()
                .for_each(|(stream, _)| self.network.reset(stream));
            self.write(0, FIRST, 0);
            self.wait_until("a host forgets addresses", 4 * SECOND, |world| {
                !world.is_calling("write")
            });
            // The lookups that the new connections have begun fail during this time.
            self.pass(6 * SECOND);
        }
    }

    pub(super) fn dead_connections_are_replaced_soon(&mut self) {
        let follower = (self.calm() + 1) % 3;
        self.fill_log(follower, FIRST);
        for direction in (0..3)
            .flat_map(|at| self.network.directions_to(at))
            .collect::<Vec<_>>()
        {
            if self.dice.chance(500) {
                self.network.stall(direction, Time::MAX);
                self.totals.dead_connections += 1;
            }
        }
        self.write(follower, FIRST, 0);
        self.wait_until("a dead connection is kept", 8 * SECOND, |world| {
            !world.is_calling("write")
        });
    }

    /// Opens connections to a host from a program that is no host, and sends these bytes on each. Returns the answers, and the
    /// number of connections that have ended within a second.
    fn call_as_stranger(&mut self, to: usize, count: u64, bytes: &[u8]) -> (String, u64) {
        let from = ProcessId {
            machine: 4,
            run: self.next_number(),
        };
        self.tool = Some((from, Vec::new()));
        for id in (0..count).map(ConnectionId::accepted) {
            self.network.connect(self.now, from, id, to);
            self.network
                .send(self.now, (from, id), bytes.to_vec().into(), None);
        }
        self.settle_network();
        self.pass(SECOND);
        let (mut answers, mut ended) = (String::new(), 0);
        for event in self.tool.take().into_iter().flat_map(|it| it.1) {
            ended += u64::from(matches!(event, NetEvent::Closed(..)));
            if let NetEvent::Received(_, bytes) = event {
                answers += &String::from_utf8_lossy(&bytes);
            }
        }
        (answers, ended)
    }

    pub(super) fn strangers_are_turned_away(&mut self) {
        self.climate.limits.accepted = 12;
        let leader = self.calm();
        let frame = |content: &[u8]| {
            let header = [content.len() as u32, crc32fast::hash(content)];
            [header.map(u32::to_le_bytes).as_flattened(), content].concat()
        };
        let mut damaged = frame(b"{}");
        damaged[4] ^= 1;
        for bytes in [b"GET / HTTP/1.1\r\n\r\n".to_vec(), frame(b"{}"), damaged] {
            let ended = self.call_as_stranger(leader, 1, &bytes).1;
            assert_eq!(ended, 1, "a host keeps a connection of another protocol");
        }
        let hello = frame(br#"{"version": 2, "from": 1, "purpose": "Greet"}"#);
        let answer = self.call_as_stranger(leader, 1, &hello).0;
        assert!(
            answer.contains("version 2"),
            "a host accepts another version"
        );
        let ended = self.call_as_stranger(leader, 30, &[]).1;
        assert!(ended >= 30 - 12, "a host accepts any number of connections");
        // The silent connections have to make room.
        self.end_process((leader + 1) % 3, false);
    }
}
