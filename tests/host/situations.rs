//! Regression tests for rare situations. A change of the timing gives a seed another run, so each
//! test tries seeds until its situation has occurred. All checks of the simulator apply to these
//! runs.

use almadia_harness::service::{SCENARIOS, Selection, Totals, check_world};
use almadia_host::host_engine::with_situations;

#[track_caller]
fn reach(situation: &str, run: impl Fn(u64) -> Totals) {
    assert!(
        (0..100).any(|seed| with_situations(|| run(seed)).1.contains(situation)),
        "no run reaches {situation:?}. `almadia-harness host --situations` lists the runs that do"
    );
}

/// Defines a test for each scenario, with the situation for which it exists.
macro_rules! scenarios {
    ($($name:ident: $situation:literal,)*) => {$(
        #[test]
        fn $name() {
            let scenario = SCENARIOS.iter().find(|it| it.name == stringify!($name));
            reach($situation, |seed| scenario.unwrap().check(seed));
        }
    )*};
}

scenarios! {
    ignored_values_outlast_snapshots: "uncommitted history takes the last room",
    a_held_version_lets_all_hosts_go_back: "a kind rises before its leader sleeps",
    the_only_receiver_of_a_drain_cannot_be_removed: "a drain needs its last receiver",
    a_parent_and_its_child_do_not_wait_for_each_other: "a frozen parent waits for its child",
    a_leader_whose_last_entry_reaches_no_successor_steps_down: "a stalled leader steps down",
    a_group_returns_to_a_host_that_has_lacked_its_kind: "a group returns after its kind",
    a_removal_that_a_later_entry_takes_back_is_cancelled: "a refused change has become possible",
    a_group_whose_adoption_is_lost_continues_on_all_hosts: "a recovery has lost an adoption",
    a_group_whose_restore_has_failed_late_opens_with_its_backup: "a failed restore has stored its backup",
    a_move_to_a_host_with_a_full_log_ends: "a learner stays barred from leading",
    a_deletion_waits_for_a_host_that_opens_its_group: "a forgotten group is being opened",
    a_waiting_transaction_lets_no_position_grow: "a host releases single results",
    a_full_queue_asks_for_the_transactions_that_it_has_dropped: "a full queue drops a transaction",
    a_replaced_replica_is_compared_with_no_other: "a standing concerns another replica",
}

#[test]
fn failed_groups_do_not_let_the_log_outgrow_its_limit() {
    let selection = Selection::default().with_permanent_faults();
    reach("a stopped group fills the log", |seed| {
        check_world(seed, &selection).0
    });
}

#[test]
fn packed_calls_meet_another_program() {
    let run = |seed| check_world(seed, &Selection::default().services(true).with_upgrade()).0;
    reach("a program unpacks the command of another one", run);
}

#[test]
fn the_operator_follows_a_recovery() {
    let run = |seed| check_world(seed, &Selection::default().with_recovery()).0;
    reach("a follower is ahead after a recovery", run);
    reach("an excluded host runs beside an emptied one", run);
}
