//! What the two crates do in the same situation, where users could notice a difference.

use crate::{ours, theirs};

/// Compares the results of a program with both crates.
macro_rules! same {
    ($module:ident, $($name:ident: $expected:literal;)+) => {$(
        #[test]
        fn $name() {
            assert_eq!(theirs::$module::$name(), $expected);
            assert_eq!(ours::$module::$name(), $expected);
        }
    )+};
}

/// Shows the result of a program with raft 0.7.0, and with this crate. The README summarizes these
/// differences.
macro_rules! different {
    ($module:ident, $($name:ident: $theirs:literal, $ours:literal;)+) => {$(
        #[test]
        fn $name() {
            assert_eq!(theirs::$module::$name(), $theirs);
            assert_eq!(ours::$module::$name(), $ours);
        }
    )+};
}

same! {
    overrides,
    votes_need_no_report: "true, leader Some(1), 0 learners, commands z";
    a_successor_that_was_not_ready_does_not_take_over_later: "true, leader Some(1), 1 learners, commands z";
    members_that_are_called_active_keep_a_leader: "true, leader Some(1), 0 learners, commands z";
    members_that_are_called_inactive_end_a_leadership: "false, leader None, 0 learners, commands ";
    a_leader_whose_clock_is_reset_stays: "true, leader Some(1), 0 learners, commands z";
    the_clock_of_a_leader_ends_its_transfer: "true, leader Some(1), 0 learners, commands z";
    the_field_of_the_transferee_begins_a_transfer: "false, leader Some(1), 0 learners, commands ; Leader";
    the_field_of_the_applied_index_allows_further_changes: "true, leader Some(1), 2 learners, commands z";
    a_raised_pending_index_blocks_changes: "true, leader Some(1), 0 learners, commands z";
    a_lowered_size_limits_messages: "true, leader Some(1), 0 learners, commands xxxz";
    a_single_voter_leads_after_it_has_reported_old_changes: "true, leader Some(1), 1 learners, commands z";
}

same! {
    fetching,
    entries_are_read_when_they_are_fetched: "3 entries";
}

different! {
    fetching,
    a_write_counts_when_it_is_done: "panics", "5 of 6";
}

same! {
    logs,
    a_storage_has_only_an_old_snapshot: "Leader";
    a_late_append_names_a_removed_entry: "Ok, 5 false";
    a_restored_snapshot_is_not_reported: "1 entries";
    a_removed_term_is_unknown: "Ok";
    the_application_creates_a_local_message: "Ok, Candidate";
    a_removed_term_and_the_applied_index_are_unknown: "Ok";
}

same! {
    items,
    a_leader_campaigns_again: "term 1, vote 1, 1 entries";
    the_log_is_read_before_it_is_stored: "[[1, 2, 3], [2], []], persisted 1, change 3, (1, 1)";
    votes_are_counted: "(2, 1, Pending)";
    the_election_timeout_is_chosen: "[Some(20), Some(29), Some(39)]";
    a_leader_counts_ticks_and_reads: "2 7, reads 0 1";
    a_follower_is_probed_again: "true true (1, false)";
    entries_are_committed_in_groups: "true [(1, Some(false)), (2, Some(true))]";
    a_leader_is_demoted: "Follower of 3 in 5, proposes to 3";
    only_data_counts_as_uncommitted: r#"["Ok", "Ok", "Ok", "ProposalDropped", "Ok"] 4"#;
    a_change_follows_a_rejected_one: "[EntryConfChange, EntryConfChange]";
    large_entries_come_though_nothing_is_reported: "11";
    the_first_snapshot_has_no_term: "[2, 3], 0 messages";
    a_node_sends_itself_its_first_snapshot: "[2, 3], 0 messages";
    a_node_tells_itself_to_campaign: "Candidate";
    the_elapsed_time_is_changed: "[1, 2]";
    a_vote_request_lacks_a_field: "votes for 3";
    a_joining_node_has_no_hard_state_yet: "Ok";
    the_hard_state_is_one_write_behind: "2 entries";
}

different! {
    items,
    a_single_voter_sends_before_its_vote_is_stored: "[true, true, true]", "[false, false, true]";
}

#[test]
fn error_texts_begin_with_those_of_raft_0_7() {
    let (theirs, ours) = (theirs::items::error_texts(), ours::items::error_texts());
    assert_eq!((theirs.len(), ours.len()), (25, 25));
    for (theirs, ours) in theirs.iter().zip(&ours) {
        assert!(ours.starts_with(theirs), "{ours} in place of {theirs}");
    }
}

same! {
    rows,
    a_single_voter_campaigns: "Leader 2, then 2";
    what_follows_from_a_write_is_in_the_light_ready: "commit Some(2), 1 entries";
    pre_vote_alone_does_not_protect_a_leader: "refused: false";
    a_ready_is_dropped: "[2, 3]";
    a_committed_change_is_ignored: "[EntryConfChange, EntryConfChange] 1";
    the_last_voter_is_removed: "Ok, 1 voter";
    a_refused_change_stops_nothing: "3 1";
    a_follower_campaigns_after_a_rejected_change: "2 vote requests";
    the_end_of_a_change_is_ignored: "ended: false";
    every_ready_has_its_own_number: "4 of 4";
    committed_entries_come_though_nothing_is_reported: "4";
    the_disk_fails: "panics";
    calls_are_refused: "StepLocalMsg, StepPeerNotFound, ProposalDropped, ConfigInvalid";
    an_election_is_logged: "true";
    timeouts_are_as_configured: "11 3";
}

different! {
    rows,
    an_application_skips_entries_without_data: "joint: true", "joint: false";
    the_hard_state_is_lost: "Ok", "Io";
    a_lease_read: "answered at once", "asks the others";
    a_heartbeat_names_a_missing_entry: "panics", "Io";
    the_commit_index_is_below_what_is_applied: "panics", "Ok";
    a_message_proposes_nothing: "panics", "Io";
}

same! {
    steering,
    large_commands_do_not_count_as_applied: "5 committed, 0 applied";
    a_stored_snapshot_does_not_count_as_applied: "[(Some(5), 0), (Some(5), 0), (None, 0), (None, 5)]";
    the_commit_index_is_reported_as_applied: "Some(3) 3 false, 3 entries";
    the_argument_chooses_the_election: "[(MsgRequestPreVote, false), (MsgRequestVote, false), (MsgRequestVote, true)]";
    an_election_is_forced_before_a_change_is_applied: "[MsgRequestVote]";
    a_node_campaigns_before_its_snapshot_is_stored: "Candidate in 2";
    a_node_that_never_campaigns_still_votes: "votes for 3";
    fields_end_the_protection_of_a_leader: "[0, 3, 3, 3, 3, 0]";
    a_timeout_is_drawn_again: "{30, 31, 32} Candidate";
    a_transfer_is_cancelled: "[(false, Some(2)), (false, Some(2)), (true, None), (true, None), (true, None), (true, None)]";
    a_transfer_is_redirected: "[MsgTimeoutNow, MsgTimeoutNow] Some(3)";
    a_follower_forwards_requests: "[(MsgTransferLeader, 2, 2), (MsgReadIndex, 3, 2)]";
    reads_wait_as_long_as_the_leader: "[(1, [111, 119, 110])], 1 for 9 13";
    a_single_voter_reads_at_once: "1 1";
    the_application_checks_the_quorum: "[([false, true, false], Leader), ([true, false, false], Follower)]";
    a_paused_peer_is_resumed: "[false, true, true, true]";
    a_removed_member_learns_the_commit_index: "[Some(2), None]";
    messages_are_counted_taken_and_added: "1 1, [MsgTimeoutNow], 1 entries";
    messages_of_a_follower_wait_for_the_disk: "0 2";
    a_requested_snapshot_is_shown: "0 1";
    messages_are_made_by_hand: r#"[("Ok", 1, 1), ("Ok", 1, 1), ("Ok", 5, 0), ("Ok", 5, 2)]"#;
}

different! {
    steering,
    two_reads_have_the_same_context: "1 answers", "2 answers";
    a_candidate_stores_nothing: "campaigns again: true", "campaigns again: false";
    a_learner_campaigns: "Candidate", "Follower";
}

same! {
    reads,
    the_leader_sees_and_changes_a_context: "key [locked@7]";
    a_leader_returns_the_whole_entry: "true, 1 for 3";
    the_application_answers_from_its_lease: "[a@0][a@0][a@0][a@0][a@0][]";
    the_application_creates_the_entry_of_an_answer: "[a@7][changed@7]";
    a_leader_returns_only_the_data: "[a@5][][a@5 a@9]";
    a_context_looks_like_a_token: "1 1";
    a_lost_read_is_not_repeated: "0 requests, 0 wait";
    a_late_answer_still_counts: "[a@7 b@7]";
    a_read_ends_with_the_leadership: "1 0 [MsgHeartbeatResponse]";
    a_new_leader_drops_a_read_until_it_commits: "[late@1]";
    a_batch_of_reads_is_counted_and_keeps_its_order: "(0, 3) [0@1 1@1 2@1]";
}

different! {
    reads,
    an_answer_arrives_twice: "[a@5][a@5 a@7]", "[a@5][a@7]";
    an_answer_arrives_after_a_restart: "[a@5 a@7]", "[a@7]";
    answers_with_one_context_change_their_order: "[a@7 b@6 a@5]", "[a@7 b@6 a@7]";
    a_leader_has_the_native_api: "[a@5 a@5 a@7]", "[a@5 a@7]";
    a_request_returns_to_its_node: "1 wait", "0 wait";
    a_request_has_no_entry: "panics", "Io";
}

same! {
    recovery,
    the_log_is_compacted_before_the_first_ready: "[[2, 3, 4, 5, 6], [3, 4, 5, 6], [5, 6], [6]]";
    the_log_is_compacted_beyond_the_commit_index: "[] [6]";
    a_node_leads_after_it_has_applied_and_removed_a_change: "[6] [7] Leader";
    a_leader_commits_without_its_majority: "[] true [2, 3] 3";
}

different! {
    recovery,
    more_is_applied_than_stored: "panics", "Io";
    a_leader_commits_entries_that_it_has_not_stored: "[2, 3]", "[2]";
    a_follower_commits_without_its_leader: "[1] 1", "[] 0";
    a_raised_commit_index_is_logged: "", "the application has raised raft_log.committed: the leader commits entries that a majority may lack";
}

same! {
    joining,
    a_single_voter_adds_a_member_in_each_pass: "[3, 5, 7, 9, 11] a+a+a+a+a+, 5 learners";
    the_second_change_of_a_pass_is_dropped: "+_a+_a+_a, 3 learners";
    the_write_of_the_leader_commits_a_change: "++, 2 learners";
    a_ready_has_the_entries_around_an_early_change: "[3, 4, 5] of 5";
    a_snapshot_has_the_changes_up_to_its_index: "2 learners at 3";
    the_end_of_a_joint_configuration_moves_no_command: "[97], 1 learners";
    an_ignored_change_blocks_no_command: "true";
    a_transfer_loses_no_command_behind_a_change: "4 [97]";
}
