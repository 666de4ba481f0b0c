//! The released tests that are not run against the current version.
//!
//! Each release has a list, with a reason for each test. A test of the public API may be listed
//! only if the released behaviour was a defect. Its reason must then name the defect.

use std::fmt;

use super::Part;

/// A released test, or a file of them, that is not run.
#[derive(Clone, Copy, Debug)]
pub(super) struct Exception {
    pub(super) part: Part,
    pub(super) scope: Scope,
    pub(super) reason: &'static str,
}

/// The tests that an exception covers.
#[derive(Clone, Copy, Debug)]
pub(super) enum Scope {
    /// A file with tests, by its path below the package's folder. It is not compiled either.
    File(&'static str),
    /// A single test, by its full name as `cargo test` prints it. It must still compile.
    Test(&'static str),
}

impl fmt::Display for Scope {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::File(name) | Self::Test(name) => f.write_str(name),
        }
    }
}

/// The reason for the tests of the repository's text.
const SOURCE_TEXT: &str = "reads source files, not the public API";
const DOCUMENTATION: &str = "reads the documentation, not the public API";

const FOREIGN_READY: &str = "expects the error for an unknown number, but the `Ready` is of another node, and its number known";
const VOTERS_ARE_ACTIVE: &str = "expects that a voter that has just elected the leader does not answer; such a \
     leader stepped down before its first round trip";

const PRE_VOTES_ALONE: &str = "expects that voters protect their leader with pre-votes alone; a group could then be \
     unable to commit entries, although a majority of its voters can reach each other";

const EARLY_REQUEST: &str =
    "expects a vote request before its term is durable; this could elect two leaders in one term";
const EARLY_CHANGE: &str = "expects a membership change before its commit is durable; a crash could then leave the group without a leader";

/// The tests that require a defect of the first four releases: the package, the file or folder, the
/// test and the reason.
#[rustfmt::skip]
pub(super) const UP_TO_39292E2: &[(Part, &str, &str, &str)] = &[
    (Part::Core, "durability", "votes::b02_request_vote_leaves_at_once_and_the_own_vote_counts_later", EARLY_REQUEST),
    (Part::Core, "durability", "votes::b02_request_vote_waits_for_the_log_that_it_names", EARLY_REQUEST),
    (Part::Core, "bad_calls", "unlucky::a_leader_that_removed_itself_while_the_disk_works", EARLY_CHANGE),
    (Part::Core, "bad_calls", "unlucky::a_leader_that_removed_itself_with_an_acknowledgement_before_the_advance", EARLY_CHANGE),
    (Part::Core, "scenarios", "transfer::b63_e36_the_joint_configuration_is_left_after_a_failed_transfer", EARLY_CHANGE),
    (Part::Core, "scenarios", "transfer::b65_e37_a_removed_leader_hands_over_when_the_change_is_applied", EARLY_CHANGE),
    (Part::Core, "scenarios", "transfer::e44_b59_a_smaller_quorum_commits_at_once_and_without_the_removed_leader", EARLY_CHANGE),
    (Part::Core, "witness", "minority::a_leader_may_leave_before_a_witness_is_known", EARLY_CHANGE),
    (Part::Harness, "scenarios", "e1_nobody_leads_before_its_own_vote_is_durable", EARLY_REQUEST),
    (Part::Harness, "transcripts", "the_transcripts_are_what_happens", EARLY_REQUEST),
    (Part::Harness, "rolling_upgrade", "a_raised_term_keeps_old_votes_from_electing_the_successor", EARLY_REQUEST),
    (Part::Harness, "model", "small_explorations_run_to_their_ends", EARLY_REQUEST),
    (Part::Harness, "lockstep", "every_difference_to_raft_rs_is_a_decision", "expects that timeouts never grow, and that a node takes a commit index without its term"),
];

const OTHER_RUN: &str = "expects the events of one seed, which depend on the timing of elections";

/// Log messages are for people, and can change.
const LOG_TEXT: &str = "waits for the text of a log message";

const WITHHELD_CHANGE: &str = "expects that entries wait for the write of their commit index; programs for raft 0.7 then lost commands";

const fn test(part: Part, name: &'static str, reason: &'static str) -> Exception {
    Exception {
        part,
        scope: Scope::Test(name),
        reason,
    }
}

/// The exceptions among the tests of commit 220a3bf7.
pub(super) const OF_220A3BF: &[Exception] = &[Exception {
    part: Part::Core,
    scope: Scope::File("tests/duties.rs"),
    reason: DOCUMENTATION,
}];

/// The exceptions among the tests of commit c0cd8d3b.
#[rustfmt::skip]
pub(super) const OF_C0CD8D3: &[Exception] = &[
    test(Part::Harness, "lockstep::every_difference_to_raft_rs_is_a_decision", "expects that a learner never asks for the commit of its promotion, which could leave a group without a leader"),
    test(Part::Raft, "durability::a_hard_state_does_not_commit_the_entries_that_its_ready_replaces", WITHHELD_CHANGE),
    test(Part::Raft, "durability::an_fsync_includes_the_commit_index_of_entries_that_still_wait", WITHHELD_CHANGE),
    test(Part::Raft, "durability::background::a_change_waits_for_a_disk_whose_writes_are_not_reported", WITHHELD_CHANGE),
    test(Part::Raft, "durability::background::a_follower_without_a_report_allows_for_the_measured_speed_of_its_disk", WITHHELD_CHANGE),
    test(Part::Raft, "durability::background::a_follower_without_a_report_and_without_a_leader_continues_after_four_timeouts", WITHHELD_CHANGE),
    test(Part::Raft, "durability::background::a_follower_without_a_report_asks_for_one_entry", WITHHELD_CHANGE),
    test(Part::Raft, "durability::background::a_leader_stays_when_all_disks_become_slow", WITHHELD_CHANGE),
    test(Part::Raft, "durability::background::an_isolated_leader_with_a_fast_disk_steps_down_in_time", WITHHELD_CHANGE),
    test(Part::Raft, "durability::background::missing_reports_block_no_voter_and_no_change", WITHHELD_CHANGE),
    test(Part::Raft, "durability::background::one_hanging_write_delays_a_change_by_at_most_32_timeouts", WITHHELD_CHANGE),
    test(Part::Raft, "durability::background::groups_with_slow_disks_commit", WITHHELD_CHANGE),
    test(Part::Raft, "behaviour::a_leader_returns_only_the_data", "expects a token in place of the context of a read; a program on the leader could then not read the context"),
    test(Part::Raft, "generated::generated_programs_do_the_same", "expects a start with applied entries that may be outdated; this could commit two histories"),
    test(Part::Harness, "recorder::formats::a_node_of_an_earlier_format_waits_after_a_split_vote", "expects that new recordings have the format 6"),
];

/// The exceptions among the tests of commit 39292e2f.
pub(super) const OF_39292E2: &[Exception] = &[
    Exception {
        part: Part::HostTests,
        scope: Scope::Test("simulation::two_removals_at_once_leave_enough_hosts"),
        reason: OTHER_RUN,
    },
    Exception {
        part: Part::HostTests,
        scope: Scope::Test("simulation::a_group_whose_adoption_is_lost_continues_on_all_hosts"),
        reason: OTHER_RUN,
    },
    Exception {
        part: Part::HostTests,
        scope: Scope::Test(
            "simulation::a_group_whose_restore_has_failed_late_opens_with_its_backup",
        ),
        reason: OTHER_RUN,
    },
    Exception {
        part: Part::HostTests,
        scope: Scope::Test("simulation::the_operator_follows_a_recovery"),
        reason: OTHER_RUN,
    },
];

/// The tests of the repository's text, from commit 39292e2f on.
pub(super) const OF_TEXTS: &[Exception] = &[
    Exception {
        part: Part::Core,
        scope: Scope::File("tests/architecture.rs"),
        reason: SOURCE_TEXT,
    },
    Exception {
        part: Part::Core,
        scope: Scope::File("tests/links.rs"),
        reason: DOCUMENTATION,
    },
    Exception {
        part: Part::Core,
        scope: Scope::File("tests/wording.rs"),
        reason: DOCUMENTATION,
    },
    Exception {
        part: Part::Core,
        scope: Scope::File("tests/scenarios/table.rs"),
        reason: DOCUMENTATION,
    },
    Exception {
        part: Part::Core,
        scope: Scope::Test("compatibility::the_format_versions_are_those_of_the_code"),
        reason: DOCUMENTATION,
    },
    Exception {
        part: Part::Core,
        scope: Scope::Test("compatibility::the_features_are_those_of_the_manifests"),
        reason: DOCUMENTATION,
    },
    Exception {
        part: Part::Harness,
        scope: Scope::File("tests/recorder/sources.rs"),
        reason: SOURCE_TEXT,
    },
    Exception {
        part: Part::Harness,
        scope: Scope::Test("timeline::every_kind_of_event_has_its_words"),
        reason: SOURCE_TEXT,
    },
    Exception {
        part: Part::Harness,
        scope: Scope::Test("timeline::every_kind_of_message_has_its_group"),
        reason: SOURCE_TEXT,
    },
    Exception {
        part: Part::Harness,
        scope: Scope::Test("storage::every_clause_is_a_line_of_the_contract"),
        reason: DOCUMENTATION,
    },
    Exception {
        part: Part::Harness,
        scope: Scope::Test("lockstep::the_deviations_are_these"),
        reason: DOCUMENTATION,
    },
    Exception {
        part: Part::Host,
        scope: Scope::File("tests/architecture.rs"),
        reason: SOURCE_TEXT,
    },
    Exception {
        part: Part::Host,
        scope: Scope::File("tests/tutorial.rs"),
        reason: DOCUMENTATION,
    },
];

/// The exceptions among the tests of commit 9f77f3f.
pub(super) const OF_9F77F3F: &[Exception] = &[
    Exception {
        part: Part::Store,
        scope: Scope::Test("damage::a_single_node_reports_the_damage_and_keeps_its_other_data"),
        reason: "expects that a backup fails beside a damaged state; it takes the correct data from the log",
    },
    Exception {
        part: Part::Core,
        scope: Scope::File("tests/architecture.rs"),
        reason: SOURCE_TEXT,
    },
    Exception {
        part: Part::Core,
        scope: Scope::File("tests/links.rs"),
        reason: DOCUMENTATION,
    },
    Exception {
        part: Part::Core,
        scope: Scope::File("tests/wording.rs"),
        reason: DOCUMENTATION,
    },
    Exception {
        part: Part::Core,
        scope: Scope::File("tests/scenarios/table.rs"),
        reason: DOCUMENTATION,
    },
    Exception {
        part: Part::Core,
        scope: Scope::Test("compatibility::the_format_versions_are_those_of_the_code"),
        reason: DOCUMENTATION,
    },
    Exception {
        part: Part::Core,
        scope: Scope::Test("compatibility::the_features_are_those_of_the_manifests"),
        reason: DOCUMENTATION,
    },
    Exception {
        part: Part::Harness,
        scope: Scope::File("tests/recorder/sources.rs"),
        reason: SOURCE_TEXT,
    },
    Exception {
        part: Part::Harness,
        scope: Scope::Test("timeline::every_kind_of_event_has_its_words"),
        reason: SOURCE_TEXT,
    },
    Exception {
        part: Part::Harness,
        scope: Scope::Test("timeline::every_kind_of_message_has_its_group"),
        reason: SOURCE_TEXT,
    },
    Exception {
        part: Part::Harness,
        scope: Scope::Test("storage::every_clause_is_a_line_of_the_contract"),
        reason: DOCUMENTATION,
    },
    Exception {
        part: Part::Harness,
        scope: Scope::Test("lockstep::the_deviations_are_these"),
        reason: DOCUMENTATION,
    },
    Exception {
        part: Part::Host,
        scope: Scope::File("tests/architecture.rs"),
        reason: SOURCE_TEXT,
    },
    Exception {
        part: Part::Host,
        scope: Scope::File("tests/tutorial.rs"),
        reason: DOCUMENTATION,
    },
    Exception {
        part: Part::Host,
        scope: Scope::Test("simulation::the_list_of_groups_survives_crashes"),
        reason: "expects that one seed selects a scenario; that scenario is now a test with the same name",
    },
    Exception {
        part: Part::Host,
        scope: Scope::Test(
            "cluster::services::commands_are_applied_while_a_snapshot_is_encoded_and_keys_are_in_it",
        ),
        reason: "blocks the first encoding of the state, which now stores the first state; a restart could otherwise change the state",
    },
];

/// The exceptions among the tests of commit 2f2ccf8.
pub(super) const OF_2F2CCF8: &[Exception] = &[
    Exception {
        part: Part::Harness,
        scope: Scope::Test("every_clause_is_a_line_of_the_contract"),
        reason: DOCUMENTATION,
    },
    Exception {
        part: Part::Core,
        scope: Scope::Test("the_features_are_those_of_the_manifests"),
        reason: DOCUMENTATION,
    },
    Exception {
        part: Part::Raft,
        scope: Scope::Test("behaviour::a_removed_term_and_the_applied_index_are_unknown"),
        reason: "expects an error at a start that works with raft 0.7",
    },
    Exception {
        part: Part::Host,
        scope: Scope::Test("files::a_missing_file_is_found"),
        reason: "expects that a log opens without its newest file; its host then lost acknowledged writes",
    },
];

/// The exceptions among the tests of commit 875fdea.
pub(super) const OF_875FDEA: &[Exception] = &[
    Exception {
        part: Part::Core,
        scope: Scope::Test("calls::advance_with_a_ready_of_another_node_and_a_known_number"),
        reason: FOREIGN_READY,
    },
    Exception {
        part: Part::Core,
        scope: Scope::Test("calls::advance_with_a_ready_of_another_node_and_an_unknown_number"),
        reason: FOREIGN_READY,
    },
    Exception {
        part: Part::Core,
        scope: Scope::Test("insight::explanations_read_well"),
        reason: VOTERS_ARE_ACTIVE,
    },
    Exception {
        part: Part::Core,
        scope: Scope::Test("insight::why_an_entry_does_not_commit"),
        reason: VOTERS_ARE_ACTIVE,
    },
    Exception {
        part: Part::Core,
        scope: Scope::Test("thesis::thesis_4_2_3_either_setting_is_enough"),
        reason: PRE_VOTES_ALONE,
    },
    Exception {
        part: Part::Core,
        scope: Scope::File("tests/architecture.rs"),
        reason: SOURCE_TEXT,
    },
    Exception {
        part: Part::Core,
        scope: Scope::Test("table::every_scenario_has_a_test_that_exists_or_a_reason"),
        reason: DOCUMENTATION,
    },
    Exception {
        part: Part::Core,
        scope: Scope::Test("table::no_scenario_of_the_list_is_forgotten"),
        reason: DOCUMENTATION,
    },
    Exception {
        part: Part::Core,
        scope: Scope::Test("table::every_rule_stands_where_its_row_says_and_has_tests"),
        reason: DOCUMENTATION,
    },
    Exception {
        part: Part::Harness,
        scope: Scope::Test(
            "sources::every_method_that_changes_a_node_is_recorded_and_was_called_here",
        ),
        reason: SOURCE_TEXT,
    },
    Exception {
        part: Part::Harness,
        scope: Scope::Test("sources::every_setting_is_recorded"),
        reason: SOURCE_TEXT,
    },
    Exception {
        part: Part::Harness,
        scope: Scope::Test("sources::every_obligation_is_hashed"),
        reason: SOURCE_TEXT,
    },
    Exception {
        part: Part::Harness,
        scope: Scope::Test("every_kind_of_event_has_its_words"),
        reason: SOURCE_TEXT,
    },
    Exception {
        part: Part::Harness,
        scope: Scope::Test("every_kind_of_message_has_its_group"),
        reason: SOURCE_TEXT,
    },
    Exception {
        part: Part::Harness,
        scope: Scope::Test("every_clause_is_a_line_of_the_contract"),
        reason: DOCUMENTATION,
    },
    Exception {
        part: Part::Harness,
        scope: Scope::Test("the_deviations_are_these"),
        reason: DOCUMENTATION,
    },
    Exception {
        part: Part::Harness,
        scope: Scope::Test("rare_rules_apply_in_cases_by_hand"),
        reason: PRE_VOTES_ALONE,
    },
    Exception {
        part: Part::Harness,
        scope: Scope::Test("every_difference_to_raft_rs_is_a_decision"),
        reason: PRE_VOTES_ALONE,
    },
    Exception {
        part: Part::Harness,
        scope: Scope::Test("small_explorations_run_to_their_ends"),
        reason: "counts the situations of a model, which depend on every fault that was fixed",
    },
    Exception {
        part: Part::Harness,
        scope: Scope::Test("lives::a_ready_of_a_namesake_is_replayed_as_such"),
        reason: FOREIGN_READY,
    },
    Exception {
        part: Part::Harness,
        scope: Scope::Test("lives::a_ready_of_another_node_is_replayed_as_such"),
        reason: FOREIGN_READY,
    },
    Exception {
        part: Part::Harness,
        scope: Scope::Test("lives::a_ready_that_claims_too_much_is_replayed_as_such"),
        reason: FOREIGN_READY,
    },
    Exception {
        part: Part::Store,
        scope: Scope::Test("the_directory_of_a_newer_version"),
        reason: "expects that format 2 of the data directory is unknown",
    },
    Exception {
        part: Part::Store,
        scope: Scope::Test("values_that_are_no_text"),
        reason: "expects that one binary value makes a whole scan fail",
    },
    Exception {
        part: Part::Store,
        scope: Scope::Test("one_full_disk_among_three_stops_nobody_and_its_node_catches_up"),
        reason: "expects that a node with a full disk falls behind",
    },
    Exception {
        part: Part::Store,
        scope: Scope::Test("a_snapshot_goes_on_where_it_broke_off"),
        reason: "counts the bytes of a connection that nodes no longer use, because they learn each other's addresses",
    },
    Exception {
        part: Part::Store,
        scope: Scope::Test("a_peer_of_a_foreign_authority_is_refused"),
        reason: LOG_TEXT,
    },
    Exception {
        part: Part::Store,
        scope: Scope::Test("a_peer_with_the_certificate_of_another_host_is_refused"),
        reason: LOG_TEXT,
    },
    Exception {
        part: Part::Store,
        scope: Scope::Test("the_dashboard_shows_regions_and_their_leaders"),
        reason: "expects that the leader of a new region does not change while a browser starts",
    },
];
