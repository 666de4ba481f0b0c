//! Runs that check one promise each. In a random run, other faults could always excuse a broken promise of this kind.

use std::sync::atomic::Ordering::Relaxed;

use almadia_host::host_engine::{self, Features};
use almadia_host::{Obstacle, OpenError, Problem, ReplicaError, State, Status, WriteError};

use super::clients::Outcome;
use super::disasters::reader;
use super::operator::Presence;
use super::process::Tool;
use super::{FIRST, SMALL_LOG_BYTES, World, name};
use crate::service::network::{MACHINES, SECOND, Time};

const FOREVER: Time = Time::MAX / 2;

/// The number of members, and the course of the run.
type Promise<W> = (usize, fn(&mut W));

impl<const DISK: bool> World<'_, DISK> {
    pub(in crate::service) fn check_promise(&mut self, number: usize) {
        let promises: [Promise<Self>; 19] = [
            (3, Self::large_commands_cause_no_election),
            (3, Self::broken_leaders_hand_over),
            (5, Self::leaving_hosts_are_not_chosen),
            (1, Self::one_transfer_is_enough),
            (3, Self::a_closed_group_stops_no_other),
            (3, Self::a_damaged_snapshot_is_replaced),
            (2, Self::a_removal_waits_for_closed_groups),
            (5, Self::lost_members_can_be_removed),
            (3, Self::lost_files_are_noticed),
            (3, Self::slow_lookups_prevent_no_connection),
            (3, Self::reads_end_on_a_full_disk),
            (3, Self::a_backup_starts_no_second_cluster),
            (3, Self::names_stay_consistent),
            (1, Self::foreign_data_is_refused),
            (3, Self::old_hosts_get_no_new_formats),
            (3, Self::a_stuck_host_leads_if_no_other_can),
            (1, Self::writers_wait_for_a_stuck_group),
            (3, Self::dead_connections_are_replaced_soon),
            (1, Self::a_transfer_keeps_its_rate),
        ];
        let (members, promise) = promises[number % promises.len()];
        self.note(format_args!(
            "promise {} is checked",
            number % promises.len()
        ));
        (self.climate.listed, self.members) = (members, (0..members).collect());
        self.climate.max_log_bytes = Some(SMALL_LOG_BYTES);
        self.climate.job_time = self.climate.job_time.min(SECOND / 200);
        self.network.latency = self.network.latency.min(SECOND / 500);
        for (at, machine) in self.machines.iter_mut().enumerate() {
            (machine.may_form, machine.starts_at) = (at < members, (at < members).then_some(0));
        }
        promise(self);
        self.heal();
    }

    fn status(&self, at: usize, group: u64) -> Status {
        self.handle(at, group).expect("the group is open").status()
    }

    fn has_problem(&self, at: usize, is_it: impl Fn(&Problem) -> bool) -> bool {
        self.status(at, FIRST).problems.iter().any(is_it)
    }

    /// Writes twice the limit of the log, and waits for each result.
    fn fill_log(&mut self, at: usize, group: u64) {
        for _ in 0..8 {
            (0..4).for_each(|_| self.write(at, group, SMALL_LOG_BYTES / 16));
            self.wait_until("a write does not end", 10 * SECOND, |world| {
                !world.is_calling("write")
            });
        }
    }

    /// Creates a group, and waits until all members have opened it.
    fn second_group(&mut self) -> u64 {
        self.create_group();
        self.calm();
        self.group_ids()[1]
    }

    /// Closes a group on a machine until the faults end.
    fn close_for_long(&mut self, at: usize, group: u64) {
        self.close_group(at, group);
        self.wait_until("a group does not close", 5 * SECOND, |world| {
            !world.is_calling("close")
        });
        self.set_presence(at, group, Presence::Closed(FOREVER));
    }

    fn stop_for_long(&mut self, at: usize) {
        self.end_process(at, false);
        self.machines[at].starts_at = Some(FOREVER);
    }

    fn large_commands_cause_no_election(&mut self) {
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

    fn broken_leaders_hand_over(&mut self) {
        let leader = self.calm();
        let other = (leader + 1) % 3;
        let machine = &mut self.machines[leader];
        machine.broken_until = FOREVER;
        let flag = if DISK {
            &machine.breakdown.disk
        } else {
            &machine.breakdown.snapshot_error
        };
        flag.store(true, Relaxed);
        (0..18).for_each(|_| self.write(other, FIRST, SMALL_LOG_BYTES / 16));
        self.wait_until("a broken leader does not hand over", 4 * SECOND, |world| {
            world.leader().is_some_and(|it| it != leader)
        });
        self.wait_until(
            "a broken state machine is not reported",
            2 * SECOND,
            |world| world.has_problem(leader, |it| matches!(it, Problem::Machine { .. })),
        );
        self.pass(SECOND);
        let term = self.status(other, FIRST).term;
        let host = self.handle(other, FIRST).cloned().expect("the host runs");
        self.call(other, ("transfer", FIRST), async move {
            let _any = host.transfer_leader(name(leader)).await;
            Outcome::Nothing
        });
        self.pass(SECOND);
        assert_eq!(
            self.status(other, FIRST).term,
            term,
            "a broken replica was chosen as the leader"
        );
    }

    fn leaving_hosts_are_not_chosen(&mut self) {
        let leader = self.calm();
        let stays = (leader + 1 + self.dice.position(4)) % MACHINES;
        let term = self.status(stays, FIRST).term;
        for at in (0..MACHINES)
            .filter(|&it| it != stays && it != leader)
            .chain([leader])
        {
            let host = self.handle(at, FIRST).cloned().expect("the host runs");
            self.call(at, ("hand over", FIRST), async move {
                host.hand_over().await;
                Outcome::Nothing
            });
            self.pass(SECOND / 50);
        }
        self.pass(SECOND);
        let status = self.status(stays, FIRST);
        assert!(
            status.is_leader && status.term == term + 1,
            "a leaving host was chosen as the leader"
        );
    }

    /// The log fills several times during the transfer, and the connection is reset twice.
    fn one_transfer_is_enough(&mut self) {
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

    fn a_transfer_keeps_its_rate(&mut self) {
        self.climate.snapshot_padding = 400 << 10;
        self.calm();
        self.fill_log(0, FIRST);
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

    fn a_closed_group_stops_no_other(&mut self) {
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
        self.wait_until("a host does not start", 5 * SECOND, |world| {
            world.handle(0, FIRST).is_some()
        });
        assert_eq!(
            self.handle(0, FIRST).map(|it| it.groups()),
            Some(vec![group]),
            "a host does not list its groups"
        );
    }

    fn writers_wait_for_a_stuck_group(&mut self) {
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

    fn a_damaged_snapshot_is_replaced(&mut self) {
        let leader = self.calm();
        let follower = (leader + 1) % 3;
        self.stop_for_long(follower);
        self.fill_log(leader, FIRST);
        self.pass(SECOND);
        if let Some(file) = self.any_file(leader, &[".snapshot"]) {
            self.flip_bit(leader, &file);
            self.totals.damaged_snapshots += 1;
        }
    }

    fn a_removal_waits_for_closed_groups(&mut self) {
        let group = self.second_group();
        self.is_patient = true;
        self.close_for_long(0, group);
        self.close_for_long(1, group);
        self.begin_change(None, Some(1));
        self.pass(3 * SECOND);
        assert!(
            self.change.is_some(),
            "a member was removed although a closed group needs it"
        );
        self.wait_until("no host names the closed group", 3 * SECOND, |world| {
            let mut changes = (0..2).flat_map(|at| world.status(at, FIRST).pending_changes);
            changes.any(|it| it.obstacle == Obstacle::ClosedGroups(vec![group]))
        });
    }

    fn lost_members_can_be_removed(&mut self) {
        self.calm();
        (3..5).for_each(|at| self.retire(at));
        self.pass(3 * SECOND);
        assert!(
            self.has_problem(0, |it| matches!(it, Problem::Unreachable { .. })),
            "a lost member is not reported"
        );
        for at in 3..5 {
            self.begin_change(None, Some(at));
            self.wait_until("a lost member cannot be removed", 10 * SECOND, |world| {
                world.change.is_none()
            });
        }
    }

    fn lost_files_are_noticed(&mut self) {
        self.calm();
        self.fill_log(0, FIRST);
        self.calm();
        let kind = self.dice.below(3);
        if kind > 0 {
            self.write(0, FIRST, 0);
            self.pass(SECOND / 10);
            self.shut_down(0, FOREVER);
            self.wait_until("a host does not stop", 5 * SECOND, |world| {
                world.machines[0].running.is_none()
            });
        }
        let disk = self.machines[0].disk.clone();
        let mut logs = disk.names().expect("reads do not fail");
        logs.retain(|it| it.extension().is_some_and(|it| it == "log"));
        let (newest, directory) = (
            logs.pop().expect("there is a log"),
            self.machines[0].directory,
        );
        if kind == 2 {
            let file = disk.open(newest).expect("the file exists");
            let mut bytes = vec![0; file.size_bytes().expect("reads do not fail") as usize];
            file.read_at(0, &mut bytes).expect("reads do not fail");
            let last = bytes.iter().rposition(|&it| it != 0).unwrap_or_default();
            file.write_at(last as u64, &[!bytes[last]])
                .expect("the disk works");
        } else {
            disk.remove(newest).expect("the file exists");
            self.totals.missing_files += 1;
        }
        (self.machines[0].is_damaged, self.machines[0].starts_at) = (true, Some(self.now));
        self.wait_until("lost data is not noticed", 5 * SECOND, |world| {
            world.machines[0].directory != directory
        });
    }

    fn slow_lookups_prevent_no_connection(&mut self) {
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
        self.network
            .directions_to(0)
            .into_iter()
            .for_each(|(stream, _)| self.network.reset(stream));
        for _ in 0..2 {
            self.write(0, FIRST, 0);
            self.wait_until("a host forgets addresses", 4 * SECOND, |world| {
                !world.is_calling("write")
            });
        }
    }

    fn dead_connections_are_replaced_soon(&mut self) {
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

    fn reads_end_on_a_full_disk(&mut self) {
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

    fn a_backup_starts_no_second_cluster(&mut self) {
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

    fn names_stay_consistent(&mut self) {
        self.calm();
        self.machines[0].alias = Some("z");
        self.end_process(0, false);
        self.start(0);
        self.next_look = self.now + 5 * SECOND;
        self.wait_until("a host runs under another name", 4 * SECOND, |world| {
            matches!(world.status(0, FIRST).state, State::Failed(_))
        });
        self.machines[0].alias = None;
        self.end_process(0, false);
        self.next_look = self.now;
    }

    /// Opens the state machine of one group as that of another group.
    fn foreign_data_is_refused(&mut self) {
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

    fn old_hosts_get_no_new_formats(&mut self) {
        self.climate.is_upgraded = false;
        self.machines[2].features = Features::NONE;
        let group = self.second_group();
        self.is_patient = true;
        let host = self.handle(0, FIRST).cloned().expect("the host runs");
        self.call(0, ("delete", group), async move {
            assert_eq!(
                host.delete_group(group).await,
                Err(WriteError::NeedsUpgrade),
                "an old host gets a new command"
            );
            Outcome::Nothing
        });
        (0..12).for_each(|_| self.write(0, group, SMALL_LOG_BYTES / 16));
        self.pass(SECOND / 2);
        self.close_for_long(0, group);
        self.fill_log(0, FIRST);
        self.pass(3 * SECOND);
    }

    /// The only host with the whole log has a state machine that is stuck before a membership change.
    fn a_stuck_host_leads_if_no_other_can(&mut self) {
        let leader = self.calm();
        let (stuck, behind) = ((leader + 1) % 3, (leader + 2) % 3);
        self.machines[stuck].broken_until = FOREVER;
        self.machines[stuck].breakdown.disk.store(true, Relaxed);
        self.write(leader, FIRST, 0);
        self.begin_change(Some(3), None);
        self.wait_until("a member is not added", 10 * SECOND, |world| {
            world.status(leader, FIRST).members.len() == 4
        });
        self.pass(SECOND / 2);
        [behind, 3]
            .into_iter()
            .for_each(|at| self.network.cut_until[leader][at] = FOREVER);
        self.write(leader, FIRST, 0);
        self.pass(SECOND / 5);
        self.stop_for_long(leader);
        self.write(behind, FIRST, 0);
        self.wait_until(
            "no host leads although a majority runs",
            15 * SECOND,
            |world| !world.is_calling("write"),
        );
    }
}
