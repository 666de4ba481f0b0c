//! The runs with fixed steps. Each checks one property that holds only without other faults, or a race that random faults seldom
//! reach.
//!
//! A scenario is a function that drives the world, with the help of `steps`. All checks of the world apply to it. The table below gives
//! each scenario its name, and a test with this name.

mod checkups;
mod damage;
mod following;
mod groups;
mod keys;
mod large;
mod leaders;
mod measures;
mod members;
mod placement;
mod recoveries;
mod services;
mod sickness;
mod sleep;
mod snapshots;
mod splits;
mod starts;
mod steps;
mod storage;
mod transport;
mod upgrades;
mod waiting;

use super::cluster::{SECOND, SMALL_LOG_BYTES};
use super::code::{Code, Sort, Upgrade};
use super::plan::Plan;
use super::world::World;
use super::{Totals, run};
use crate::Dice;

/// A run of simulated hosts with fixed steps, which tests `almadia-host` itself.
#[derive(Clone, Copy, Debug)]
pub struct Scenario {
    /// The name for the option `--scenario`, and of its test.
    pub name: &'static str,
    setting: Setting,
    /// The seed selects one of these sorts for all groups.
    sorts: &'static [Sort],
    steps: fn(&mut World<'_>),
}

#[derive(Clone, Copy, Debug)]
enum Setting {
    /// This number of hosts with small logs and short delays. Everything has to heal afterwards.
    Hosts(usize),
    /// The scenario chooses its machines. Everything has to heal afterwards.
    Placement,
    /// Three hosts. A program may stay wrong, so nothing has to heal.
    Services(Upgrade),
    /// The old program of a service runs on three hosts, or on the machines that the scenario chooses.
    Upgrade,
}

const ALL: &[Sort] = &[Sort::Service, Sort::Memory, Sort::Disk];
const BOTH: &[Sort] = &[Sort::Memory, Sort::Disk];
const MEMORY: &[Sort] = &[Sort::Memory];
const IN_MEMORY: &[Sort] = &[Sort::Service, Sort::Memory];
const DISK: &[Sort] = &[Sort::Disk];
const SERVICE: &[Sort] = &[Sort::Service];

macro_rules! scenarios {
    ($($module:ident::$name:ident: $setting:ident$(($argument:expr))?, $sorts:ident;)*) => {
        /// All scenarios.
        pub const SCENARIOS: &[Scenario] = &[$(Scenario {
            name: stringify!($name),
            setting: Setting::$setting$(($argument))?,
            sorts: $sorts,
            steps: $module::$name,
        }),*];

        #[cfg(test)]
        mod named {$(
            #[test]
            fn $name() {
                super::tests::check(stringify!($name));
            }
        )*}
    };
}

scenarios! {
    checkups::a_new_host_names_the_member_that_it_may_replace: Hosts(3), MEMORY;
    checkups::a_transfer_across_a_cut_causes_no_series_of_elections: Hosts(3), MEMORY;
    checkups::a_removal_ends_although_a_policy_rises: Placement, BOTH;
    checkups::a_lost_surplus_voter_counts_as_missing: Placement, MEMORY;
    checkups::leaders_avoid_a_cut: Hosts(3), BOTH;
    checkups::a_move_ends_although_its_leader_cannot_reach_the_receiver: Placement, ALL;
    checkups::a_single_replica_is_drained_past_a_cut: Placement, BOTH;
    checkups::a_host_can_stop_only_while_the_other_replicas_work: Placement, ALL;
    checkups::a_host_with_a_dead_group_is_neither_ready_nor_verified: Placement, ALL;
    checkups::a_host_is_ready_only_when_its_groups_have_caught_up: Placement, ALL;
    checkups::the_cluster_keeps_its_voters_in_different_zones: Placement, BOTH;
    checkups::a_drained_voter_is_missed_and_then_replaced: Placement, BOTH;
    checkups::an_isolated_host_calls_no_group_lost: Placement, MEMORY;
    checkups::a_fault_of_the_program_is_reported_and_moves_nothing: Placement, ALL;
    following::watches_and_effects_follow_their_group: Placement, ALL;
    following::idle_watches_send_nothing_and_stay: Placement, IN_MEMORY;
    following::effects_of_two_groups_have_other_ids: Placement, SERVICE;
    following::a_placed_group_answers_operators_on_any_host: Placement, SERVICE;
    groups::a_cancelled_opening_ends: Hosts(2), BOTH;
    groups::an_opening_can_be_given_up_at_any_time: Hosts(3), BOTH;
    groups::wrong_calls_change_nothing: Hosts(2), BOTH;
    groups::a_panic_stops_only_its_replica: Hosts(3), BOTH;
    groups::a_panic_at_a_position_is_reported: Hosts(1), DISK;
    leaders::broken_leaders_hand_over: Hosts(3), BOTH;
    leaders::an_idle_leader_with_a_hanging_disk_hands_over: Hosts(3), BOTH;
    leaders::leaving_hosts_are_not_chosen: Hosts(5), BOTH;
    leaders::a_failed_successor_costs_no_election: Hosts(3), BOTH;
    leaders::a_status_is_as_recent_as_a_result: Hosts(3), BOTH;
    leaders::a_later_read_asks_again: Hosts(3), BOTH;
    leaders::a_lease_expires_during_a_pause: Hosts(3), BOTH;
    leaders::waiting_calls_name_members: Hosts(3), BOTH;
    leaders::old_hosts_get_no_new_formats: Hosts(3), BOTH;
    leaders::a_stuck_host_leads_if_no_other_can: Hosts(3), BOTH;
    members::a_removal_waits_for_closed_groups: Hosts(2), BOTH;
    members::a_removed_host_stays_while_it_is_needed: Hosts(2), BOTH;
    members::a_removed_host_passes_its_groups_on: Hosts(2), BOTH;
    members::lost_members_can_be_removed: Hosts(5), BOTH;
    members::names_stay_consistent: Hosts(3), BOTH;
    members::an_outdated_list_refuses_no_replacement: Hosts(3), BOTH;
    members::an_incomplete_replacement_is_reported: Hosts(3), BOTH;
    sleep::sleeping_groups_send_nothing: Hosts(3), ALL;
    sleep::a_single_write_costs_few_messages: Hosts(3), SERVICE;
    sleep::sleeping_groups_miss_no_failure: Hosts(3), BOTH;
    sleep::sleeping_groups_fail_over_at_once: Hosts(3), BOTH;
    sleep::a_returning_host_wakes_its_groups: Hosts(3), BOTH;
    sleep::a_sleeping_leader_has_no_lease: Hosts(3), BOTH;
    sleep::new_groups_wait_for_no_timeout: Hosts(3), BOTH;
    sleep::a_replica_without_its_entries_stays_awake: Hosts(3), BOTH;
    sleep::waiting_for_results_delays_no_election: Hosts(5), BOTH;
    snapshots::a_large_snapshot_leaves_the_disk_to_writers: Hosts(1), BOTH;
    snapshots::a_large_snapshot_stops_no_other_group: Hosts(1), BOTH;
    snapshots::the_log_grows_with_its_snapshots_while_the_disk_has_room: Hosts(1), MEMORY;
    snapshots::the_replicas_of_a_large_state_take_turns: Hosts(3), MEMORY;
    snapshots::writers_are_slowed_during_a_long_snapshot: Hosts(1), MEMORY;
    snapshots::a_large_snapshot_delays_no_shutdown: Hosts(1), BOTH;
    starts::wrong_settings_form_no_cluster: Hosts(3), BOTH;
    starts::a_single_host_grows: Hosts(1), BOTH;
    starts::hosts_with_a_state_found_a_cluster: Hosts(3), BOTH;
    starts::another_cluster_is_reported: Hosts(3), BOTH;
    starts::a_living_cluster_is_not_recovered: Hosts(3), BOTH;
    starts::a_recovery_needs_the_logs_of_all_remaining_hosts: Hosts(4), BOTH;
    starts::long_timeouts_work: Hosts(3), BOTH;
    starts::a_cluster_does_not_form_without_a_host_whose_address_another_one_has_taken: Hosts(4), BOTH;
    storage::entries_are_replaced_during_their_copy: Hosts(3), BOTH;
    storage::a_closed_group_stops_no_other: Hosts(3), BOTH;
    storage::the_list_of_groups_survives_crashes: Hosts(3), DISK;
    storage::only_a_busy_log_has_unused_files: Hosts(3), BOTH;
    storage::an_unknown_member_does_not_lift_the_limit: Hosts(3), BOTH;
    storage::writers_wait_for_a_stuck_group: Hosts(1), BOTH;
    storage::lost_files_are_noticed: Hosts(3), BOTH;
    storage::a_missing_snapshot_is_written_again: Hosts(1), BOTH;
    storage::hanging_snapshots_stop_no_other_group: Hosts(1), BOTH;
    storage::an_old_copy_applies_no_replaced_entries: Hosts(3), BOTH;
    storage::reads_end_on_a_full_disk: Hosts(3), BOTH;
    storage::a_backup_starts_no_second_cluster: Hosts(3), BOTH;
    storage::foreign_data_is_refused: Hosts(1), DISK;
    storage::a_write_waits_for_a_majority_of_disks: Hosts(3), BOTH;
    storage::snapshots_without_a_log_are_refused: Hosts(1), MEMORY;
    storage::a_start_on_a_full_disk_frees_the_log: Hosts(1), DISK;
    damage::snapshots_of_sleeping_groups_are_replaced: Placement, IN_MEMORY;
    damage::damaged_log_files_are_replaced: Placement, ALL;
    damage::damage_of_a_closed_group_is_reported: Hosts(3), MEMORY;
    damage::small_files_are_replaced: Hosts(1), DISK;
    damage::a_damaged_history_stays_until_the_upgrade_is_undone: Upgrade, SERVICE;
    damage::a_disk_that_cannot_be_read_has_no_damaged_files: Hosts(1), MEMORY;
    damage::the_check_keeps_its_rate: Hosts(2), MEMORY;
    damage::an_idle_host_notices_its_broken_disk: Placement, SERVICE;
    damage::a_read_that_hangs_stops_no_heartbeats: Hosts(3), MEMORY;
    transport::large_commands_cause_no_election: Hosts(3), BOTH;
    transport::waiting_writes_are_not_multiplied: Hosts(3), BOTH;
    transport::one_transfer_is_enough: Hosts(1), BOTH;
    transport::a_transfer_keeps_its_rate: Hosts(1), BOTH;
    transport::a_transfer_outlives_its_connection: Hosts(1), BOTH;
    transport::a_long_transfer_is_not_repeated: Hosts(1), BOTH;
    transport::a_damaged_snapshot_is_replaced: Hosts(3), BOTH;
    transport::slow_lookups_prevent_no_connection: Hosts(3), BOTH;
    transport::dead_connections_are_replaced_soon: Hosts(3), BOTH;
    transport::strangers_are_turned_away: Hosts(3), BOTH;
    waiting::callers_that_were_answered_together_share_a_write: Hosts(3), BOTH;
    waiting::polling_gives_way_to_a_rival: Hosts(3), BOTH;
    waiting::only_a_busy_host_with_one_group_polls: Hosts(3), BOTH;
    waiting::polling_can_be_forbidden: Hosts(3), BOTH;
    placement::a_host_returns_to_a_group: Placement, BOTH;
    placement::groups_work_without_the_catalog: Placement, BOTH;
    placement::old_replicas_stay_until_all_voters_know: Placement, BOTH;
    placement::an_old_plan_is_refused: Placement, BOTH;
    placement::idle_followers_notice_a_failed_replica: Placement, BOTH;
    placement::a_granted_read_outlasts_its_replica: Placement, BOTH;
    placement::a_group_is_recovered: Placement, ALL;
    placement::a_cluster_is_recovered: Placement, ALL;
    placement::a_nearly_full_host_receives_nothing: Placement, BOTH;
    placement::late_jobs_miss_the_next_incarnation: Placement, BOTH;
    placement::a_lost_host_is_replaced: Placement, BOTH;
    placement::the_operator_chooses_the_leader: Placement, BOTH;
    placement::a_move_leaves_no_second_copy: Placement, BOTH;
    placement::impossible_requests_change_nothing: Placement, BOTH;
    placement::the_log_is_cut_right_after_a_restart: Placement, BOTH;
    placement::a_member_is_removed_only_when_it_is_drained: Placement, BOTH;
    sickness::a_replica_without_progress_is_missing_and_then_replaced: Placement, ALL;
    sickness::a_replica_that_cannot_save_catches_up_or_is_replaced: Placement, ALL;
    sickness::a_host_that_keeps_restarting_stops_leading: Hosts(3), MEMORY;
    sickness::slow_disks_and_state_machines_cause_no_repair: Placement, IN_MEMORY;
    sickness::transfers_to_a_hanging_disk_delay_no_other_host: Placement, MEMORY;
    sickness::a_query_that_hangs_goes_to_another_replica: Placement, ALL;
    sickness::a_host_that_keeps_restarting_is_replaced: Placement, BOTH;
    sickness::a_group_is_deleted_while_all_disks_are_full: Placement, ALL;
    sickness::a_group_is_deleted_while_all_logs_are_full: Placement, IN_MEMORY;
    sickness::the_catalog_leaves_a_full_disk: Placement, BOTH;
    sickness::a_majority_that_is_lost_in_a_move_is_reported: Placement, ALL;
    sickness::a_host_still_reports_a_hanging_replica_that_was_replaced: Placement, ALL;
    sickness::verify_does_not_wait_for_a_hanging_replica: Hosts(3), SERVICE;
    sickness::a_new_host_notices_one_that_was_already_sick: Placement, ALL;
    sickness::the_log_of_a_hanging_disk_does_not_grow_with_restarts_of_others: Placement, ALL;
    sickness::the_catalog_leaves_a_host_whose_first_group_takes_no_entries: Placement, ALL;
    sickness::verify_does_not_wait_for_a_hanging_snapshot: Hosts(3), SERVICE;
    sickness::unanswered_writes_do_not_displace_those_of_other_groups: Placement, IN_MEMORY;
    sickness::only_one_of_two_removals_succeeds: Placement, ALL;
    sickness::an_opening_that_hangs_spares_other_groups: Placement, ALL;
    sickness::a_removal_that_hangs_spares_other_groups: Placement, DISK;
    sickness::reports_do_not_wait_for_a_state_machine: Placement, BOTH;
    sickness::a_caller_reaches_the_leader_through_another_host: Placement, ALL;
    sickness::a_group_is_created_while_one_of_three_hosts_is_lost: Placement, ALL;
    recoveries::a_held_replica_waits_for_its_recovery: Placement, ALL;
    recoveries::a_recovery_keeps_the_other_copies: Placement, ALL;
    recoveries::a_backup_with_a_late_host_shows_one_moment: Placement, ALL;
    splits::a_lagging_parent_splits: Placement, ALL;
    splits::a_split_without_its_child_is_aborted: Placement, ALL;
    splits::a_split_whose_copy_hangs_is_aborted: Placement, ALL;
    splits::the_survivor_of_a_split_has_both_halves: Placement, ALL;
    splits::a_split_that_the_catalog_has_lost_keeps_its_data: Placement, ALL;
    splits::a_stopped_host_takes_no_half_of_a_split: Placement, ALL;
    splits::a_host_that_catches_up_takes_the_child_first: Placement, ALL;
    splits::a_host_that_catches_up_takes_the_grandchild_first: Placement, ALL;
    splits::a_parent_that_waits_in_vain_sets_its_state_aside: Placement, ALL;
    splits::a_parent_whose_child_is_given_up_sets_its_state_aside: Placement, ALL;
    splits::a_parent_does_not_wait_forever_for_its_command: Placement, ALL;
    splits::a_parent_does_not_wait_forever_for_its_snapshot: Placement, ALL;
    services::a_replica_with_other_replies_stops: Services(Upgrade::None), SERVICE;
    services::a_replica_with_another_state_stops: Services(Upgrade::None), SERVICE;
    services::one_of_two_witnesses_stops_no_replica: Services(Upgrade::None), SERVICE;
    services::replicas_that_all_differ_continue: Services(Upgrade::None), SERVICE;
    services::late_clock_does_not_stop_the_time: Services(Upgrade::None), SERVICE;
    services::first_command_has_the_version_of_the_programs: Services(Upgrade::None), SERVICE;
    services::stuck_timer_is_reported: Services(Upgrade::None), SERVICE;
    services::idle_services_outlive_a_host: Services(Upgrade::None), SERVICE;
    services::old_program_is_refused: Services(Upgrade::Declared), SERVICE;
    services::idle_state_machine_reports_divergence: Services(Upgrade::None), BOTH;
    services::a_removed_replica_no_longer_differs: Hosts(3), BOTH;
    services::unknown_command_pauses_state_machine: Services(Upgrade::None), BOTH;
    upgrades::ignored_values_outlast_snapshots: Upgrade, SERVICE;
    upgrades::an_undone_upgrade_sets_its_values_aside: Upgrade, SERVICE;
    upgrades::a_backup_contains_ignored_values: Upgrade, SERVICE;
    upgrades::a_version_waits_until_all_logs_are_read: Upgrade, SERVICE;
    upgrades::a_held_version_lets_all_hosts_go_back: Upgrade, SERVICE;
    upgrades::a_running_host_holds_the_version_of_a_kind: Upgrade, SERVICE;
    upgrades::a_version_belongs_to_the_kind: Upgrade, SERVICE;
    upgrades::a_split_waits_for_the_end_of_an_upgrade: Upgrade, SERVICE;
    upgrades::a_restore_waits_for_the_end_of_an_upgrade: Upgrade, SERVICE;
    upgrades::a_split_needs_the_version_of_its_commands: Upgrade, SERVICE;
    upgrades::an_upgraded_host_receives_the_child_that_it_has_missed: Upgrade, SERVICE;
    keys::keys_are_kept_for_their_time: Services(Upgrade::None), SERVICE;
    keys::an_abandoned_call_does_not_outlast_its_key: Services(Upgrade::None), SERVICE;
    keys::keys_stay_within_their_memory: Services(Upgrade::None), SERVICE;
}

/// Returns a world without faults and tasks, whose hosts have not started yet.
fn quiet_world(
    seed: u64,
    hosts: usize,
    sort: Sort,
    change: impl FnOnce(&mut Plan),
) -> World<'static> {
    let mut dice = Dice::new(seed);
    let mut plan = Plan::quiet(&mut dice, hosts, sort);
    change(&mut plan);
    World::new(dice, plan, Code::Own)
}

impl Scenario {
    /// Runs the scenario. The seed chooses the sort of the state machines, the settings and the delays.
    ///
    /// # Panics
    ///
    /// Panics if a check fails. The message contains the events of the run, and the command that repeats it.
    #[must_use]
    pub fn check(&self, seed: u64) -> Totals {
        let sort = self.sorts[seed as usize % self.sorts.len()];
        let world = match self.setting {
            Setting::Hosts(hosts) => {
                let mut world = quiet_world(seed, hosts, sort, |_| {});
                let cluster = &mut world.cluster;
                cluster.climate.max_log_bytes = Some(SMALL_LOG_BYTES);
                cluster.climate.job_time = cluster.climate.job_time.min(SECOND / 200);
                cluster.network.latency = cluster.network.latency.min(SECOND / 500);
                world
            }
            Setting::Placement => quiet_world(seed, 3, sort, |_| {}),
            Setting::Upgrade => quiet_world(seed, 3, sort, |plan| {
                plan.climate.upgrade = Upgrade::Declared
            }),
            Setting::Services(upgrade) => {
                quiet_world(seed, 3, sort, |plan| plan.climate.upgrade = upgrade)
            }
        };
        let repetition = format!(
            "run `almadia-harness host --scenario {} --seeds 1 --from {seed}`",
            self.name
        );
        let steps = |world: &mut World<'_>| {
            (self.steps)(world);
            if !matches!(self.setting, Setting::Services(_) | Setting::Upgrade) {
                world.heal();
            }
        };
        run(world, (seed, &repetition), steps).0
    }
}

/// Creates placed groups on hosts in three zones, loses one zone, and waits for the repair. Prints the costs of each stage.
///
/// # Panics
///
/// Panics if a check fails, or unless there are 6 to 200 hosts.
#[must_use]
pub fn check_large_cluster(seed: u64, hosts: usize, groups: usize) -> Totals {
    assert!((6..=200).contains(&hosts), "use 6 to 200 hosts");
    let (world, repetition) = (
        quiet_world(seed, 3, Sort::Memory, |_| {}),
        format!("pass the seed {seed}"),
    );
    run(world, (seed, &repetition), |world| {
        large::run_large(world, hosts, groups)
    })
    .0
}

/// Starts a cluster, and makes the disk of its leader hang. Returns the number of ticks until another host becomes the
/// leader, or `None` if this does not happen within 1000 ticks. Here, an election timeout has 10 ticks.
#[must_use]
pub fn ticks_until_leadership_moves(seed: u64) -> Option<usize> {
    measures::time_until_leadership_moves(&mut quiet_world(seed, 3, Sort::Memory, |_| {}))
}

/// Makes the disks of all hosts full, and crashes the leader. Returns whether the cluster still answers reads after that.
#[must_use]
pub fn reads_with_full_disks(seed: u64) -> bool {
    measures::reads_with_full_disks(&mut quiet_world(seed, 3, Sort::Memory, |_| {}))
}

/// Replaces a member of a cluster, and then crashes all members of the new membership. Returns whether they still know this
/// membership after their restart.
#[must_use]
pub fn remembers_change_of_members(seed: u64) -> bool {
    measures::remembers_change(&mut quiet_world(seed, 3, Sort::Memory, |_| {}))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs a scenario once with each of its sorts.
    pub(super) fn check(name: &str) {
        let scenario = SCENARIOS.iter().find(|it| it.name == name).unwrap();
        for seed in 0..scenario.sorts.len() as u64 {
            let _totals = scenario.check(seed);
        }
    }

    #[test]
    fn a_removed_member_opens_a_group_that_it_has_forgotten() {
        let has_forgotten = |&seed: &u64| {
            let mut world = quiet_world(seed, 2, Sort::Memory, |_| {});
            members::a_removed_member_opens_a_group_that_it_has_forgotten(
                &mut world,
                seed * SECOND / 25,
            )
        };
        assert!((0..30).filter(has_forgotten).count() > 0);
    }
}
