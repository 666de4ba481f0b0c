//! Runs that check one promise each. In a random run, other faults could always excuse a broken promise of this kind.

mod groups;
mod links;
mod members;
mod sleep;
mod snapshots;
mod starts;
mod storage;
mod waiting;

use std::sync::atomic::Ordering::Relaxed;

use almadia_host::host_engine::Features;
use almadia_host::{Problem, Status, WriteError};

use super::clients::Outcome;
use super::{FIRST, SMALL_LOG_BYTES, World, name};
use crate::service::network::{MACHINES, SECOND, Time};

pub(super) const FOREVER: Time = Time::MAX / 2;

const PROMISES: usize = 57;
// Every fourth seed has a state machine on a disk.
const _: () = assert!(PROMISES % 2 == 1, "each promise must meet both kinds");
const _: () = assert!(PROMISES <= 58, "extend `the_other_fixed_courses_pass`");

/// The number of members, and the course of the run.
type Promise<W> = (usize, fn(&mut W));

impl<const DISK: bool> World<'_, DISK> {
    const ALL: [Promise<Self>; PROMISES] = [
        (3, Self::large_commands_cause_no_election),
        (3, Self::broken_leaders_hand_over),
        (5, Self::leaving_hosts_are_not_chosen),
        (1, Self::one_transfer_is_enough),
        (3, |world| {
            world.entries_are_replaced_during_their_copy();
            world.a_closed_group_stops_no_other();
        }),
        (3, |world| {
            world.the_list_of_groups_survives_crashes();
            world.only_a_busy_log_has_unused_files();
            world.a_damaged_snapshot_is_replaced();
        }),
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
        (1, |world| {
            world.a_transfer_keeps_its_rate();
            world.a_replica_catches_up_beside_the_writers();
        }),
        (1, |world| {
            world.a_transfer_outlives_its_connection();
            world.only_writers_that_outrun_a_transfer_wait();
        }),
        (3, Self::a_write_waits_for_a_majority_of_disks),
        (3, |world| {
            world.waiting_writes_are_not_multiplied();
            world.a_later_read_asks_again();
        }),
        (3, Self::a_lease_expires_during_a_pause),
        (2, Self::a_removed_host_stays_while_it_is_needed),
        (2, Self::a_cancelled_opening_ends),
        (3, Self::an_incomplete_replacement_is_reported),
        (3, Self::waiting_calls_name_members),
        (3, Self::an_old_copy_applies_no_replaced_entries),
        (2, Self::a_removed_host_passes_its_groups_on),
        (1, Self::a_missing_snapshot_is_written_again),
        (1, Self::hanging_snapshots_stop_no_other_group),
        (3, Self::a_status_is_as_recent_as_a_result),
        (3, Self::an_unknown_member_does_not_lift_the_limit),
        (3, |world| {
            world.callers_that_were_answered_together_share_a_write();
            world.polling_gives_way_to_a_rival();
            world.only_a_busy_host_with_one_group_polls();
            world.sleeping_groups_send_nothing();
        }),
        (3, Self::sleeping_groups_miss_no_failure),
        (3, |world| {
            world.polling_can_be_forbidden();
            world.a_returning_host_wakes_its_groups();
        }),
        (3, Self::new_groups_wait_for_no_timeout),
        (3, Self::a_sleeping_leader_has_no_lease),
        (3, Self::sleeping_groups_fail_over_at_once),
        (3, Self::a_replica_without_its_entries_stays_awake),
        (1, |world| {
            world.a_large_snapshot_leaves_the_disk_to_writers();
            world.held_entries_stop_no_writer();
        }),
        (1, Self::a_large_snapshot_stops_no_other_group),
        (3, Self::an_opening_can_be_given_up_at_any_time),
        (2, Self::wrong_calls_change_nothing),
        (3, Self::wrong_settings_form_no_cluster),
        (1, Self::a_single_host_grows),
        (3, Self::hosts_with_a_state_found_a_cluster),
        (3, Self::another_cluster_is_reported),
        (3, Self::a_living_cluster_is_not_recovered),
        (3, Self::long_timeouts_work),
        (3, Self::strangers_are_turned_away),
        match DISK {
            true => (1, Self::a_start_on_a_full_disk_frees_the_log),
            false => (1, Self::snapshots_without_a_log_are_refused),
        },
        (3, Self::a_panic_stops_only_its_replica),
        (3, Self::an_outdated_list_refuses_no_replacement),
        (4, Self::a_recovery_needs_the_logs_of_all_remaining_hosts),
        (5, Self::waiting_for_results_delays_no_election),
        (1, |world| {
            world.a_large_snapshot_delays_no_shutdown();
            world.a_long_transfer_is_not_repeated();
        }),
    ];

    pub(in crate::service) fn check_promise(&mut self, number: usize) {
        let number = number % PROMISES;
        let (members, promise) = Self::ALL[number];
        self.note(format_args!("promise {number} is checked"));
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
        self.close_group(at, group, Some(FOREVER));
        self.wait_until("a group does not close", 5 * SECOND, |world| {
            !world.is_calling("close")
        });
    }

    pub(super) fn stop_for_long(&mut self, at: usize) {
        self.end_process(at, false);
        self.machines[at].starts_at = Some(FOREVER);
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

    fn a_status_is_as_recent_as_a_result(&mut self) {
        let leader = self.calm();
        let (first, second) = ((leader + 1) % 3, (leader + 2) % 3);
        let term = self.status(first, FIRST).term;
        self.stop_for_long(leader);
        for at in [first, second] {
            let host = self.handle(at, FIRST).cloned().expect("the host runs");
            self.call(at, ("read", FIRST), async move {
                host.read(|_| ()).await.expect("the host runs");
                assert!(host.status().term > term, "a read is ahead of the status");
                Outcome::Nothing
            });
        }
        self.wait_until("a read does not end", 15 * SECOND, |it| {
            !it.is_calling("read")
        });
        let other = if self.leader() == Some(first) {
            second
        } else {
            first
        };
        let host = self.handle(other, FIRST).cloned().expect("the host runs");
        self.call(other, ("transfer", FIRST), async move {
            host.transfer_leader(name(other))
                .await
                .expect("the host runs");
            assert!(host.is_leader(), "a transfer is ahead of the status");
            Outcome::Nothing
        });
        self.wait_until("a transfer does not end", 15 * SECOND, |it| {
            !it.is_calling("transfer")
        });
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

    /// The answer to the first read is older than the write, and arrives after the second read has begun.
    fn a_later_read_asks_again(&mut self) {
        let leader = self.calm();
        let follower = (leader + 1) % 3;
        self.network.cut_until[leader][follower] = self.now + SECOND / 2;
        self.machines[follower].slow_until = FOREVER;
        self.read(follower, FIRST);
        self.pass(SECOND / 10);
        self.write(leader, FIRST, 0);
        self.pass(SECOND / 10);
        self.read(follower, FIRST);
        self.pass(SECOND);
    }

    fn a_lease_expires_during_a_pause(&mut self) {
        self.climate.has_leases = true;
        let leader = self.calm();
        self.machines[leader].paused_until = self.now + 6 * SECOND;
        (0..3).for_each(|other| self.network.cut_until[other][leader] = FOREVER);
        self.write((leader + 1) % 3, FIRST, 0);
        self.pass(5 * SECOND);
        self.read(leader, FIRST);
        self.pass(2 * SECOND);
    }

    fn waiting_calls_name_members(&mut self) {
        let group = self.second_group();
        self.is_patient = true;
        (1..3).for_each(|at| self.close_for_long(at, group));
        self.write(0, group, 0);
        self.wait_until("a call waits without a reason", 4 * SECOND, |world| {
            world.has_problem(
                0,
                |it| matches!(it, Problem::CallsWait { members, .. } if !members.is_empty()),
            )
        });
    }

    fn old_hosts_get_no_new_formats(&mut self) {
        self.climate.is_upgraded = false;
        self.machines[2].features = Features::NONE;
        self.climate.limits.listed_groups = 0;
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
