//! The faults that are planted in `almadia-host`, each with its effect and the check that finds it.

use self::Finder::{Runs, Scenario, Test};

/// The check that must find a fault.
#[derive(Clone, Copy)]
pub(super) enum Finder {
    /// Random runs of `almadia-harness host` with these flags, from this seed on.
    Runs(&'static [&'static str], u64),
    /// The scenario of `almadia-harness host` with this name, with one seed after the other.
    Scenario(&'static str),
    /// The test of `almadia-host` or `almadia-host-tests` with this name, without its modules.
    Test(&'static str),
}

const GROUPS: &[&str] = &["--no-services", "--no-placement"];
const PLACEMENT: &[&str] = &["--no-services", "--placement"];
const DATABASE: &[&str] = &["--placement", "--database"];
const RECOVERY: &[&str] = &["--recovery"];
const PLACED_RECOVERY: &[&str] = &["--no-services", "--placement", "--recovery"];
const SERVICES: &[&str] = &["--services", "--no-placement"];

/// The id, the effect and the finder of each fault. The id `old-copy` belongs to
/// `planted!(OldCopy)`.
#[rustfmt::skip]
pub(super) const FAULTS: &[(&str, &str, Finder)] = &[
    // Each acknowledged write is applied once.
    ("repeated-write", "a duplicate write is applied again", Runs(GROUPS, 0)),
    ("same-batch", "a write is applied again if both attempts are committed together", Runs(GROUPS, 0)),
    ("old-process", "writes of an ended process are applied", Test("writes_of_an_ended_process_are_not_applied")),
    ("new-process", "the results of an ended process count for the next one", Runs(GROUPS, 0)),
    ("other-origin", "the result of another host's write counts for a write of this one", Runs(GROUPS, 0)),
    ("oldest-write", "a write says that all before it are finished", Runs(GROUPS, 0)),
    ("numbers-reused", "a group that is opened again numbers its writes as before", Runs(GROUPS, 0)),
    ("placed-numbers", "a new route uses the numbers of an earlier one", Runs(PLACEMENT, 0)),
    ("snapshot-results", "a snapshot lacks the results of writes", Runs(GROUPS, 0)),
    ("routed-result", "the result of a routed write counts for a write of an old handle", Runs(PLACEMENT, 0)),
    ("restored-results", "a restored group takes new writes for those in its backup", Scenario("a_restored_group_applies_new_writes")),
    ("service-bound-ignored", "a call is applied although its idempotency key may have been dropped", Runs(SERVICES, 0)),
    ("released-key-repeated", "a late copy of a call is applied after the release of its key", Scenario("a_late_copy_of_a_released_call_is_refused")),
    // An acknowledged write stays.
    ("chosen-destroyed", "a late catalog destroys the copy that a recovery has chosen", Runs(PLACED_RECOVERY, 0)),
    ("given-up-kept", "replicas that a recovery has given up stay in their group", Runs(PLACEMENT, 0)),
    ("late-founder-free", "a recovery does not freeze the hosts that have yet to open a new catalog", Scenario("a_recovery_holds_the_late_voters_of_a_new_catalog")),
    ("rivals-succeed", "a recovery succeeds although a concurrent one has come first", Scenario("only_one_of_two_rival_recoveries_succeeds")),
    ("recovery-unawaited", "a late member forwards calls to a lost leader after the recovery has returned", Scenario("a_recovery_waits_for_a_late_member")),
    ("deletion-unawaited", "a group answers after its deletion has returned", Runs(PLACEMENT, 0)),
    ("name-freed-early", "a deleted group answers after another caller has taken its name", Runs(PLACEMENT, 0)),
    ("silent-quorum-ignored", "a name is used again while hosts that are cut off serve the deleted group", Scenario("a_name_stays_taken_while_its_group_is_cut_off")),
    ("recovered-serves-early", "a late member forwards calls to a lost leader after the recovered group has served one", Scenario("a_recovered_group_waits_for_a_late_member")),
    ("deleted-reopens", "a paused host opens a deleted group again", Scenario("a_deleted_group_does_not_open_after_a_rollback")),
    ("restore-serves-early", "callers get a restored group with a single copy", Scenario("a_restored_group_is_found_only_when_it_is_durable")),
    // No fenced update is lost.
    ("fence-term", "a fenced write is applied under another leader", Runs(DATABASE, 0)),
    ("fence-split", "a fenced write is applied after a split", Runs(DATABASE, 0)),
    ("fence-repetition", "the retry of an applied write is reported as refused", Runs(DATABASE, 0)),
    ("latch-released-early", "a transaction releases its latches before it is applied", Runs(DATABASE, 0)),
    ("plain-write-unlatched", "a transaction is evaluated before an earlier plain write is applied", Runs(DATABASE, 0)),
    ("refusal-unlogged", "a transaction without a command returns without an entry", Runs(DATABASE, 9)),
    // No read is stale.
    ("local-read-unconfirmed", "a local read does not ask the leader", Runs(DATABASE, 0)),
    ("local-read-unborn", "a local read sees the new group of a split before its command", Scenario("a_local_read_waits_for_the_end_of_a_split")),
    ("early-read", "a read does not wait until the state machine is up to date", Runs(GROUPS, 0)),
    ("late-read", "a read joins a request that is under way", Scenario("a_later_read_asks_again")),
    ("paused-lease", "a lease outlasts a pause of its process", Scenario("a_lease_expires_during_a_pause")),
    ("other-timeout", "a lease outlasts the shorter election timeout of other hosts", Scenario("a_lease_is_not_used_beside_shorter_timeouts")),
    ("sleep-lease", "a leader uses a lease from before its sleep", Scenario("a_sleeping_leader_has_no_lease")),
    // Data is durable before anything relies on it, and damage is noticed.
    ("early-message", "votes and acknowledgements do not wait for the disk", Scenario("a_write_waits_for_a_majority_of_disks")),
    ("later-write", "a durable write counts for later ones too", Runs(GROUPS, 0)),
    ("vote-unwritten", "the vote is not written if there are entries", Runs(GROUPS, 0)),
    ("batch-dropped", "the batches of a failed write are dropped", Runs(GROUPS, 0)),
    ("not-durable", "the log is removed before the state machine is durable", Runs(GROUPS, 0)),
    ("commit-behind", "the log begins behind the stored commit index", Runs(GROUPS, 0)),
    ("unsaved-compaction", "entries are removed that no saved state contains", Runs(GROUPS, 0)),
    ("full-start-unflushed", "a start on a full disk removes entries without a flush", Scenario("a_start_on_a_full_disk_frees_the_log")),
    ("list-unsynced", "a position refers to groups that are not durable", Scenario("the_list_of_groups_survives_crashes")),
    ("snapshot-unsynced", "a snapshot has its name before it is durable", Runs(GROUPS, 0)),
    ("snapshot-log", "the old log stays when a snapshot replaces it", Runs(GROUPS, 0)),
    ("kept-unsynced", "a kept file has its name before it is durable", Scenario("a_closed_group_stops_no_other")),
    ("copy-outdated", "a kept file restores entries that were replaced during the copy", Scenario("entries_are_replaced_during_their_copy")),
    ("damaged-end", "damage of the last write goes unnoticed after a normal stop", Scenario("lost_files_are_noticed")),
    ("damaged-snapshot-stays", "a damaged snapshot is not replaced", Scenario("snapshots_of_sleeping_groups_are_replaced")),
    ("damaged-log-stays", "a damaged log file is not replaced", Scenario("damaged_log_files_are_replaced")),
    ("read-error-is-damage", "all files of a disk that fails count as damaged", Scenario("a_disk_that_cannot_be_read_has_no_damaged_files")),
    ("damaged-history-replaced", "a snapshot that lacks values replaces a damaged one", Scenario("a_damaged_history_stays_until_the_upgrade_is_undone")),
    ("remains-dropped", "a damaged history is replaced without a copy", Scenario("a_damaged_history_stays_until_the_upgrade_is_undone")),
    ("idle-disk-unprobed", "an idle host does not notice that its disk fails", Scenario("an_idle_host_notices_its_broken_disk")),
    ("engine-reads-log", "the heartbeats wait for reads from the disk", Scenario("a_read_that_hangs_stops_no_heartbeats")),
    ("transfer-unchecked", "a received snapshot is not checked", Scenario("a_damaged_snapshot_is_replaced")),
    // Each disk is its own replica, and a cluster forms once.
    ("other-owner", "the data of another group is accepted", Scenario("foreign_data_is_refused")),
    ("start-uncounted", "a start is not counted", Runs(GROUPS, 0)),
    ("old-copy", "an old copy of a directory is admitted", Scenario("an_old_copy_applies_no_replaced_entries")),
    ("copy-displaces", "a copy of a directory displaces the running original", Scenario("a_started_copy_leaves_the_original_running")),
    ("copy-looks-new", "an old copy of a directory is admitted after enough restarts", Scenario("an_old_copy_stays_old_after_many_starts")),
    ("lone-host-grows", "a cluster grows although its first host could form another one", Scenario("the_first_host_loses_its_disk")),
    ("old-copy-applies", "an old copy of a directory applies entries that were replaced", Scenario("an_old_copy_applies_no_replaced_entries")),
    ("outdated-forgotten", "an old copy starts again", Scenario("an_old_copy_applies_no_replaced_entries")),
    ("two-clusters", "a host starts before all others have stored the plan", Test("a_host_starts_only_when_all_others_have_stored_the_plan")),
    ("plan-lost", "a host says that it has a plan before it is durable", Runs(GROUPS, 0)),
    ("second-cluster", "a backup starts a second cluster", Scenario("a_backup_starts_no_second_cluster")),
    ("recovery-of-majority", "a cluster is recovered although a majority runs", Scenario("a_living_cluster_is_not_recovered")),
    ("recovery-alone", "a recovery ignores the logs of the other remaining hosts", Runs(RECOVERY, 0)),
    ("frozen-campaigns", "a replica that waits for a recovery elects a leader", Scenario("a_held_replica_waits_for_its_recovery")),
    ("old-era", "a recovered replica accepts messages from before the recovery", Scenario("a_held_replica_waits_for_its_recovery")),
    ("unfenced", "a host that a recovery has excluded is admitted", Test("a_host_that_a_recovery_has_excluded_is_refused_and_learns_it")),
    ("copies-dropped", "a recovery drops the other copies of a group at once", Scenario("a_recovery_keeps_the_other_copies")),
    ("replaced-destroyed", "a replica with writes that a recovery has dropped is destroyed", Scenario("a_replaced_majority_sets_its_writes_aside")),
    ("path-untested", "a host that loses large packets counts as working", Scenario("a_host_that_loses_large_packets_is_replaced")),
    ("transfer-path-untested", "a snapshot waits forever for a host that loses large packets", Scenario("a_stalled_snapshot_tests_its_path")),
    ("service-other-replica", "a replica that a recovery has replaced counts as diverged", Scenario("a_replaced_replica_is_compared_with_no_other")),
    ("strangers-ignored", "empty hosts form a cluster beside the survivors of theirs", Scenario("empty_founders_notice_the_survivors")),
    ("service-group-clocks", "a minority of the clocks moves the time of a group", Scenario("a_minority_of_the_clocks_moves_no_time")),
    // A backup is a consistent cut.
    ("cut-unpaused", "writes continue while a backup chooses its consistent cut", Scenario("a_backup_with_a_late_host_shows_one_moment")),
    ("backup-leader-changed", "a backup trusts a leader that was elected during its pause", Test("a_cut_needs_a_steady_leader_with_a_majority")),
    ("partial-replaces", "a partial backup replaces the last copy of a group", Scenario("a_scheduled_backup_keeps_the_copy_of_a_lost_group")),
    ("copy-active", "a copy repeats the effects of its original", Scenario("an_inert_copy_runs_no_timers_and_no_effects")),
    // A member leaves only when no group needs it.
    ("snapshot-replicas", "a snapshot has the first replicas, and not the present ones", Runs(GROUPS, 0)),
    ("removal-unconfirmed", "a host reports its own removal before the others know it", Test("a_host_reports_its_own_removal_only_after_the_confirmation")),
    ("removed-early", "a host counts as removed although a group needs it", Scenario("a_removal_waits_for_closed_groups")),
    ("replacement-removed", "a replacement that was silent for some time takes itself for removed", Scenario("a_silent_replacement_is_not_removed")),
    ("closed-ignored", "a member is removed although a closed group needs it", Scenario("a_removal_waits_for_closed_groups")),
    ("groups-unlisted", "a restarted host does not list the groups in its directory", Test("a_restarted_host_lists_the_groups_in_its_directory")),
    // Placement removes a replica only after a confirmed move.
    ("placed-old-id", "a host returns to a group with its old id and an empty log", Scenario("a_host_returns_to_a_group")),
    ("placed-replay", "a restarted host acts on old records of the catalog", Scenario("a_host_returns_to_a_group")),
    ("placed-old-plan", "a planner with an old view removes healthy replicas", Scenario("an_old_plan_is_refused")),
    ("placed-first-confirms", "a voter is destroyed while a follower still needs it", Scenario("old_replicas_stay_until_all_voters_know")),
    ("placed-early-confirm", "a voter confirms a move before the members have changed", Runs(PLACEMENT, 0)),
    ("placed-spare-ignored", "a move gives up a lost voter although a host is spare", Scenario("a_voter_that_is_lost_in_a_repair_is_replaced")),
    ("placed-undrained", "a member is removed before it is drained", Scenario("a_member_is_removed_only_when_it_is_drained")),
    ("placed-late-news", "with many groups, the status reports missing replicas late", Scenario("many_groups_do_not_delay_the_news_of_missing_replicas")),
    ("placed-frozen-writes", "a frozen group applies writes", Runs(PLACEMENT, 0)),
    ("placed-early-thaw", "a parent continues before a majority has its copy", Scenario("a_split_without_its_child_is_aborted")),
    ("placed-uncopied-child", "a parent drops its other half before its host has copied it", Scenario("the_survivor_of_a_split_has_both_halves")),
    ("placed-early-snapshot", "a snapshot of a parent replaces its other half before its host has the child", Scenario("a_host_that_catches_up_takes_the_child_first")),
    ("restore-unfinished", "a restore counts a group that only the catalog has", Scenario("another_host_continues_a_restore")),
    ("ready-during-restore", "the hosts of a new cluster are ready without its groups", Scenario("a_new_cluster_serves_only_after_its_restore")),
    // The replicas of a service agree, or the one that differs stops.
    ("service-unknown-field", "an unknown field is ignored without a declared version", Test("a_new_field_without_a_version_pauses_an_old_host_that_still_votes")),
    ("service-early-command", "a command is applied before its version", Runs(SERVICES, 0)),
    ("service-early-version", "the version rises before all members have it", Runs(SERVICES, 0)),
    ("service-old-starts", "an old program starts after the version has risen", Scenario("old_program_is_refused")),
    ("service-key-forgotten", "the idempotency key of a call is not kept", Runs(SERVICES, 0)),
    ("service-one-dissenter", "one other replica counts as a majority", Scenario("one_of_two_witnesses_stops_no_replica")),
    ("checksum-ignored", "a replica continues although its data to verify differs", Scenario("a_replica_with_other_data_stops_by_default")),
    ("service-digest-ignored", "different digests count as equal", Scenario("a_replica_with_other_replies_stops")),
    ("service-diverged-reads", "a diverged replica can be read", Scenario("a_replica_with_other_replies_stops")),
    ("service-diverged-starts", "a diverged replica starts again", Scenario("a_replica_with_other_replies_stops")),
    // Readiness agrees with what calls experience.
    ("ready-by-first-group", "a probe reads only the first group", Scenario("a_host_is_ready_while_it_reaches_a_group")),
    ("ready-needs-majority", "no host is ready while the catalog lacks its majority", Scenario("hosts_stay_ready_without_the_first_group")),
    ("ready-with-old-catalog", "a host with an outdated catalog is ready", Scenario("an_outdated_catalog_ends_readiness_and_watches")),
    ("ready-without-replicas", "a host that opens no placed replica is ready", Scenario("a_host_that_opens_no_replica_or_stops_is_not_ready")),
    ("watch-with-old-catalog", "a watch waits for a leader that its host cannot know", Scenario("an_outdated_catalog_ends_readiness_and_watches")),
    // An upgrade loses no value.
    ("service-renamed-field", "an old program ignores a renamed field", Test("the_simulator_finds_a_renamed_command_that_is_not_declared")),
    ("service-first-state", "a replica keeps its own first state", Runs(SERVICES, 0)),
    ("service-late-call", "a host sends an abandoned call after the lifetime of its idempotency key", Scenario("an_abandoned_call_does_not_outlast_its_key")),
    ("history-of-any-cluster", "a cursor outlasts the restore of its cluster", Test("a_restore_begins_another_history")),
    ("history-without-recovery", "a cursor outlasts the recovery of its group", Scenario("a_split_and_a_recovery_end_the_feeds")),
    ("feed-across-splits", "a feed continues after a split", Scenario("a_split_and_a_recovery_end_the_feeds")),
    ("uptime-in-stalls", "a lease runs while its leader is suspended", Scenario("a_lease_outlasts_each_sort_of_outage")),
    ("uptime-without-checkpoints", "each election takes the uptime back to the last call", Scenario("a_lease_ends_despite_elections_and_jumping_clocks")),
    ("service-lineage", "the id of an effect depends only on its index and its time", Scenario("effects_of_two_groups_have_other_ids")),
    ("service-unread-log", "the version rises before a new program has read its log", Scenario("a_version_waits_until_all_logs_are_read")),
    ("service-kind-ignored", "a placed group rises without the other hosts of its kind", Scenario("a_version_belongs_to_the_kind")),
    ("service-history-replaced", "a snapshot replaces entries with ignored values", Scenario("ignored_values_outlast_snapshots")),
    ("service-not-set-aside", "a snapshot drops values that are not set aside", Scenario("an_undone_upgrade_sets_its_values_aside")),
    ("service-incomplete-copy", "a backup lacks ignored values", Scenario("a_backup_contains_ignored_values")),
    ("service-split-on-trial", "a split writes a snapshot that a rollback may not read", Scenario("a_split_waits_for_the_end_of_an_upgrade")),
    ("service-split-refused", "a split succeeds without a command that needs a higher version", Scenario("a_split_needs_the_version_of_its_commands")),
    ("service-restore-on-trial", "a restore writes a snapshot that a rollback may not read", Scenario("a_restore_waits_for_the_end_of_an_upgrade")),
    ("saves-at-once", "all replicas save a large state at the same time", Scenario("the_replicas_of_a_large_state_take_turns")),
    ("writers-unbraked", "writers fill the log during a snapshot, and then stop", Scenario("writers_are_slowed_during_a_long_snapshot")),
    // Overload keeps the goodput.
    ("unlimited-links", "a leader sends entries without a budget", Scenario("an_import_leaves_room_for_other_groups")),
    ("all-admitted", "each write is sent at once", Scenario("a_full_link_keeps_its_goodput")),
    ("busy-disk-hangs", "a write that waits in a queue counts as hanging", Scenario("leaders_stay_on_equally_slow_disks")),
    ("apply-lag-ignored", "a replica leads before it has applied its committed entries", Scenario("leaders_return_after_the_backlog_is_applied")),
    // A host works only if it can be reached.
    ("heard-is-working", "a host that accepts no connection counts as working", Scenario("a_host_with_a_blocked_port_is_replaced")),
];
