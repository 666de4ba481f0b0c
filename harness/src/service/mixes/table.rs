// The fixed mixes of `named.rs`. The tests include this file too.
mixes! {
    four_imports_leave_room_for_another_group,
    an_import_leaves_room_for_another_host,
    a_busy_group_answers_queries,
    large_answers_leave_room_for_writes,
    slow_answers_leave_room_for_writes,
    many_watches_leave_room_for_writes,
    slow_commits_shed_nothing,
    distant_hosts_shed_nothing,
    slow_commands_from_three_hosts_get_results,
    large_commands_for_many_groups_get_results,
    a_hot_key_gets_results,
    effects_keep_up_with_their_causes,
    a_caller_backs_off_when_its_calls_are_late,
    slow_writers_back_off_for_late_transactions,
    a_flow_does_not_yield_to_the_queue_of_other_groups,
    one_of_many_imports_respects_a_short_timeout,
}
