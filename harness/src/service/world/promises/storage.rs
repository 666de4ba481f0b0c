//! The promises about the log and about stored data.

use std::path::PathBuf;
use std::sync::atomic::Ordering::Relaxed;

use almadia_host::log::Files;
use almadia_host::{OpenError, Problem, ReplicaError, State, host_engine};

use super::FOREVER;
use crate::service::network::{SECOND, Time};
use crate::service::world::disasters::reader;
use crate::service::world::losses::copy_of;
use crate::service::world::process::{Running, Tool};
use crate::service::world::{FIRST, SMALL_LOG_BYTES, World};

impl<const DISK: bool> World<'_, DISK> {
    pub(super) fn the_list_of_groups_survives_crashes(&mut self) {
        self.climate.limits.listed_groups = 0;
        for _ in 0..if DISK { 2 } else { 0 } {
            self.second_group();
            (0..3).for_each(|at| self.write_and_wait(at));
            for at in 0..3 {
                assert!(
                    self.machines[at].disk.open("groups").is_ok(),
                    "each transaction stores the list of groups"
                );
                self.crash(at);
            }
            self.calm();
        }
    }

    pub(super) fn only_a_busy_log_has_unused_files(&mut self) {
        let leader = self.calm();
        self.fill_log(leader, FIRST);
        self.pass(SECOND);
        self.wait_until("unused log files stay", 30 * SECOND, |world| {
            let names = Files::names(&world.machines[leader].disk).expect("reads do not fail");
            !names.iter().any(|it| it.ends_with(".unused"))
        });
    }

    pub(super) fn a_closed_group_stops_no_other(&mut self) {
        let group = self.second_group();
        self.is_patient = true;
        (0..12).for_each(|_| self.write(0, group, SMALL_LOG_BYTES / 16));
        self.pass(SECOND / 2);
        self.close_for_long(0, group);
        self.fill_log(0, FIRST);
        self.wait_until(
            "a closed group keeps the log above its limit",
            10 * SECOND,
            |world| world.log_bytes(0) <= SMALL_LOG_BYTES,
        );
        self.crash(0);
        self.start(0);
        assert_eq!(
            self.handle(0, FIRST).map(|it| it.groups()),
            Some(vec![group]),
            "a host does not list its groups"
        );
    }

    /// A leader without a majority cannot remove its entries, so it copies them into a kept file.
    pub(super) fn entries_are_replaced_during_their_copy(&mut self) {
        let at = self.calm();
        let other = (at + 1) % 3;
        self.network.isolate(at, FOREVER);
        self.machines[at].has_hanging_copies = true;
        for _ in 0..16 {
            self.write(at, FIRST, SMALL_LOG_BYTES / 16);
            self.pass(SECOND / 100);
        }
        self.write(other, FIRST, 0);
        self.wait_until("no kept file begins", 10 * SECOND, |world| {
            world.machines[at]
                .running
                .as_ref()
                .is_some_and(Running::is_copying)
        });
        let applied = self.status(at, FIRST).last_applied;
        self.network.isolate(at, 0);
        self.wait_until("the log waits for a copy", 20 * SECOND, |world| {
            world.status(at, FIRST).last_applied > applied
        });
        self.machines[at].has_hanging_copies = false;
        self.pass(SECOND / 4);
        self.crash(at);
    }

    /// A host learns of a new member from its log, but cannot learn the features of this member.
    pub(super) fn an_unknown_member_does_not_lift_the_limit(&mut self) {
        let group = self.second_group();
        let leader = self.calm();
        let at = (leader + 1) % 3;
        self.is_patient = true;
        (0..8).for_each(|_| self.write(at, group, SMALL_LOG_BYTES / 16));
        self.pass(SECOND / 2);
        self.close_for_long(at, group);
        (self.network.cut_until[at][3], self.network.cut_until[3][at]) = (FOREVER, FOREVER);
        self.begin_change(Some(3), None);
        self.wait_until("a member is not added", 20 * SECOND, |world| {
            world.status(at, FIRST).replicas.len() == 4
        });
        // Otherwise it could become the leader.
        self.stop_for_long(3);
        for _ in 0..3 {
            // A host that falls behind would learn the features with a snapshot.
            self.fill_log(at, FIRST);
            self.check_log_size(at);
        }
    }

    pub(super) fn writers_wait_for_a_stuck_group(&mut self) {
        self.calm();
        self.machines[0].broken_until = FOREVER;
        self.machines[0]
            .breakdown
            .snapshot_error
            .store(true, Relaxed);
        self.machines[0].breakdown.disk.store(true, Relaxed);
        (0..100).for_each(|_| self.write(0, FIRST, SMALL_LOG_BYTES / 16));
        self.pass(7 * SECOND);
        let entries = self.status(0, FIRST).log_entries;
        assert!(
            entries <= 32,
            "the log has taken {entries} entries that it cannot remove"
        );
        assert!(
            self.has_problem(0, |it| matches!(it, Problem::LogFull { .. })),
            "waiting writes are not reported"
        );
        if !DISK {
            self.create_group();
            self.wait_until("other requests wait behind writes", 3 * SECOND, |world| {
                world.statuses().is_some()
            });
        }
    }

    pub(super) fn lost_files_are_noticed(&mut self) {
        self.calm();
        self.fill_log(0, FIRST);
        self.calm();
        let kind = self.dice.below(4);
        let mut damaged = None;
        if kind == 3 {
            // After a crash, only damage before the last write differs from an interrupted write.
            while damaged
                .as_ref()
                .is_none_or(|(file, _)| *file != self.end_of_log(0).0)
            {
                self.write_and_wait(0);
                damaged = Some(self.end_of_log(0));
                (0..2).for_each(|_| self.write_and_wait(0));
            }
            self.end_process(0, false);
        } else if kind > 0 {
            self.write_and_wait(0);
            self.shut_down(0, FOREVER);
            self.wait_until("a host does not stop", 5 * SECOND, |world| {
                world.machines[0].running.is_none()
            });
        }
        let (disk, directory) = (self.machines[0].disk.clone(), self.machines[0].directory);
        let (newest, at) = damaged.unwrap_or_else(|| self.end_of_log(0));
        if kind >= 2 {
            let (file, mut byte) = (disk.open(newest).expect("the file exists"), [0]);
            file.read_at(at, &mut byte).expect("reads do not fail");
            file.write_at(at, &[!byte[0]]).expect("the disk works");
        } else {
            disk.remove(newest).expect("the file exists");
            self.totals.missing_files += 1;
        }
        if kind > 0 {
            // The other hosts would notice the loss too, unless this is the only host.
            assert!(
                matches!(self.error_of_start(0), Some(OpenError::Log(_))),
                "a log opens with less data"
            );
        }
        (self.machines[0].is_damaged, self.machines[0].starts_at) = (true, Some(self.now));
        self.wait_until("lost data is not noticed", 5 * SECOND, |world| {
            world.machines[0].directory != directory
        });
    }

    fn write_and_wait(&mut self, at: usize) {
        self.write(at, FIRST, 0);
        self.pass(SECOND / 10);
    }

    /// Returns the newest log file of a machine, and the offset of the last byte of its last batch. See `docs/host.md` for the format.
    fn end_of_log(&self, at: usize) -> (PathBuf, u64) {
        let disk = &self.machines[at].disk;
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

    pub(super) fn a_missing_snapshot_is_written_again(&mut self) {
        self.calm();
        self.fill_log(0, FIRST);
        self.calm();
        while let Some(file) = self.any_file(0, &[".snapshot"]) {
            self.machines[0].disk.remove(file).expect("the file exists");
            self.totals.missing_files += 1;
        }
        self.pass(7 * SECOND);
        self.end_process(0, false);
    }

    pub(super) fn hanging_snapshots_stop_no_other_group(&mut self) {
        (0..4).for_each(|_| self.create_group());
        self.calm();
        let first = self.counter;
        self.machines[0].hanging_jobs = first..u64::MAX;
        // Each file of the log gets entries of all groups, so all of them have to save their state.
        for _ in 0..14 {
            self.group_ids()
                .into_iter()
                .for_each(|group| self.write(0, group, SMALL_LOG_BYTES / 64));
            self.pass(SECOND / 20);
        }
        self.pass(16 * SECOND);
        assert!(
            self.has_problem(0, |it| matches!(it, Problem::MachineHanging { .. })),
            "a hanging snapshot is not reported"
        );
        self.machines[0].hanging_jobs = first..self.counter + 1;
        self.create_group();
        let group = self.group_ids()[5];
        self.wait_until("a group is not opened", 5 * SECOND, |world| {
            world.statuses().is_some()
        });
        self.fill_log(0, group);
    }

    /// The copy contains entries that were never committed. It hears the new leader before it learns that it is outdated.
    pub(super) fn an_old_copy_applies_no_replaced_entries(&mut self) {
        self.climate.has_names = true;
        let (old, others) = self.cut_off_leader();
        (0..3).for_each(|_| self.write_and_wait(old));
        self.end_process(old, false);
        let copy = copy_of(&self.machines[old].disk);
        self.write(others[0], FIRST, 0);
        self.wait_until("no other host leads", 10 * SECOND, |world| {
            !world.is_calling("write")
        });
        self.calm();
        if !DISK {
            self.end_process(old, false);
            // Only its own connections are slow, because it has to look up the names.
            self.dns_fault = (self.now + SECOND, false);
            self.put_back(old, copy);
            self.next_look = FOREVER;
            self.wait_until("an old copy is not noticed", 15 * SECOND, |world| {
                world.status(old, FIRST).state == State::Outdated
            });
            self.pass(SECOND / 10);
            self.next_look = self.now;
            self.end_process(old, false);
            let error = self.error_of_start(old);
            assert!(
                matches!(error, Some(OpenError::Outdated(_))),
                "an old copy starts again"
            );
        }
    }

    /// Returns the leader, and the other hosts, which no longer hear from it.
    fn cut_off_leader(&mut self) -> (usize, [usize; 2]) {
        let leader = self.calm();
        let others = [1, 2].map(|it| (leader + it) % 3);
        for direction in others.map(|at| self.network.directions_to(at)).concat() {
            self.network.stall(direction, Time::MAX);
        }
        others
            .iter()
            .for_each(|&at| self.network.cut_until[leader][at] = FOREVER);
        (leader, others)
    }

    pub(super) fn reads_end_on_a_full_disk(&mut self) {
        let leader = self.calm();
        let follower = (leader + 1) % 3;
        self.fill_disk(follower, FOREVER);
        // Without snapshots, the follower can free no space.
        self.machines[follower].broken_until = FOREVER;
        self.machines[follower]
            .breakdown
            .snapshot_error
            .store(true, Relaxed);
        self.machines[follower].breakdown.disk.store(true, Relaxed);
        self.fill_log(leader, FIRST);
        self.wait_until("a full disk is not reported", 2 * SECOND, |world| {
            world.has_problem(follower, |it| *it == Problem::DiskFull)
        });
        self.read(follower, FIRST);
        self.write(follower, FIRST, 0);
        self.pass(SECOND / 10);
        assert!(
            !self.is_calling("write"),
            "a host with a full disk accepts a write"
        );
        self.wait_until("a read on a full disk does not end", 5 * SECOND, |world| {
            !world.is_calling("read")
        });
    }

    pub(super) fn a_backup_starts_no_second_cluster(&mut self) {
        self.calm();
        while self.backups.0.is_empty() {
            self.back_up(0, FIRST);
            self.pass(SECOND / 10);
        }
        let content = self.backups.0[&FIRST].0.clone();
        let (settings, first) = (
            self.settings(3),
            (reader(content), self.state_machine(3, FIRST)),
        );
        let restored = host_engine::restore(settings, self.files(3), first, &mut Tool(self, 3));
        assert!(
            matches!(restored, Err(OpenError::OtherCluster(_))),
            "a backup has started a second cluster"
        );
    }

    /// Opens the state machine of one group as that of another group.
    pub(super) fn foreign_data_is_refused(&mut self) {
        let group = self.second_group();
        self.fill_log(0, FIRST);
        self.fill_log(0, group);
        self.shut_down(0, FOREVER);
        self.wait_until("a host does not stop", 5 * SECOND, |world| {
            world.machines[0].running.is_none()
        });
        if DISK {
            let (settings, machine) = (self.settings(0), self.state_machine(0, group));
            let opened = host_engine::open(settings, self.files(0), machine, self.clock(0));
            let is_refused = matches!(
                opened,
                Err(OpenError::State(ReplicaError::OtherOwner { .. }))
            );
            assert!(is_refused, "the data of another group is accepted");
        }
    }

    pub(super) fn a_write_waits_for_a_majority_of_disks(&mut self) {
        let leader = self.calm();
        (1..3).for_each(|it| self.machines[(leader + it) % 3].hangs_until = FOREVER);
        self.write(leader, FIRST, 5 << 10);
        self.pass(SECOND / 2);
        assert!(
            self.is_calling("write"),
            "a write returns that only one disk has stored"
        );
    }

    pub(super) fn snapshots_without_a_log_are_refused(&mut self) {
        self.calm();
        self.fill_log(0, FIRST);
        self.calm();
        self.end_process(0, false);
        let disk = std::mem::take(&mut self.machines[0].disk);
        for name in disk.names().expect("reads do not fail") {
            if name.extension().is_some_and(|it| it == "snapshot") {
                self.machines[0].disk.create(name).expect("the disk works");
            }
        }
        let error = self.error_of_start(0);
        assert!(
            matches!(error, Some(OpenError::NoLog(_))),
            "a host forgets its snapshots"
        );
        self.machines[0].disk = disk;
    }

    pub(super) fn a_start_on_a_full_disk_frees_the_log(&mut self) {
        // In one of three rounds, the state machine is ahead of the stored commit index.
        for is_broken in [true, false, false, false] {
            self.calm();
            (0..12).for_each(|_| self.write_and_wait(0));
            self.end_process(0, false);
            drop(self.machines[0].disk.remove("reserve"));
            let machine = &self.machines[0];
            machine
                .disk
                .set_capacity(Some(machine.disk.used_bytes() + 512));
            machine.breakdown.disk.store(is_broken, Relaxed);
            self.start(0);
            // The next start shows the log, and cannot make it smaller.
            self.end_process(0, false);
            let machine = &mut self.machines[0];
            machine.disk.set_capacity(None);
            machine.breakdown.disk.store(true, Relaxed);
            machine.broken_until = FOREVER;
            self.start(0);
            self.pass(SECOND / 2);
            let status = self.status(0, FIRST);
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
}
