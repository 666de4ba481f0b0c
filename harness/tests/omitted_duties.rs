//! Run loops that omit one duty each: the node or its storage must report the fault before an
//! acknowledged entry is lost.
//!
//! Owns the runs and what counts as a report. The list of duties is `Duty`.
//!
//! | omitted duty | reported by |
//! |---|---|
//! | append the entries, store the hard state, or install the snapshot | `Storage::acknowledged` |
//! | finish the write before it is acknowledged | `Storage::acknowledged` |
//! | process each `Ready` that contains a write | the next `advance`, `Storage::acknowledged`, or the log store, which rejects the next entries |
//! | process each `Ready` that contains committed entries | the next `advance`, or `Applied::advance` |
//! | call `apply_conf_change` | `Event::ChangeOverdue` |
//! | finish the write before `messages_after_persist` are sent | only the simulator, because a node does not know when its messages are sent |

use almadia_harness::{
    Checks, Duty, MachineAction, Membership, Profile, Simulated, Violation, ViolationKind, record,
};

const SEEDS: u64 = 20;

/// Runs with membership changes, snapshots and crashes. Only consequences are checked, so that the
/// simulator does not find the fault before the node does.
fn profile() -> Profile {
    Profile {
        checks: Checks {
            durability: false,
            refusals: false,
        },
        ..Profile::faulty("an omitted duty", 3)
            .changing(Membership::OneStep)
            .crashing()
    }
}

/// The violations of runs in which every machine omits this duty from the start.
fn runs(duty: Duty, profile: &Profile) -> Vec<Result<(), Violation>> {
    runs_after(&[MachineAction::Omit(duty)], profile)
}

/// The violations of runs in which every machine begins with these actions.
fn runs_after(actions: &[MachineAction], profile: &Profile) -> Vec<Result<(), Violation>> {
    let run = |seed| {
        let (mut scenario, _) = record::<Simulated>(seed, profile);
        let machines = 1..=scenario.machines.len() as u64;
        let omissions = machines.flat_map(|machine| actions.iter().map(move |it| it.at(machine)));
        scenario.actions.splice(0..0, omissions);
        scenario.play().map(drop)
    };
    (0..SEEDS).map(run).collect()
}

/// Whether the user of the library learns of the fault: an event, or an error of an acknowledgement,
/// of the store or of `Applied`.
fn is_report(violation: &Violation) -> bool {
    if let ViolationKind::CallFailed { call, .. } = violation.kind {
        return matches!(
            call,
            "persisted" | "advance" | "the write" | "Applied::advance"
        );
    }
    matches!(violation.kind, ViolationKind::FaultReported { .. })
}

#[track_caller]
fn assert_reported(duty: Duty, at_least: usize) {
    let runs = runs(duty, &profile());
    let failed: Vec<&Violation> = runs.iter().filter_map(|it| it.as_ref().err()).collect();
    let reported = failed.iter().filter(|it| is_report(it)).count();
    println!("{duty:?}: reported in {reported} of {SEEDS} runs");
    if let Some(first) = failed.iter().find(|it| !is_report(it)) {
        panic!("{duty:?} was not reported before this: {first}");
    }
    assert!(
        reported >= at_least,
        "{duty:?}: reported in {reported} runs"
    );
}

#[test]
fn entries_that_are_not_appended_are_reported() {
    assert_reported(Duty::AppendEntries, 20);
}

#[test]
fn a_hard_state_that_is_not_stored_is_reported() {
    assert_reported(Duty::StoreHardState, 20);
}

#[test]
fn a_snapshot_that_is_not_installed_is_reported() {
    assert_reported(Duty::InstallSnapshot, 5);
}

#[test]
fn a_membership_change_that_is_not_applied_is_reported() {
    assert_reported(Duty::ApplyChange, 10);
}

#[test]
fn a_dropped_ready_is_reported() {
    assert_reported(Duty::ProcessReady, 20);
}

#[test]
fn a_dropped_ready_with_committed_entries_is_reported() {
    let halts = |words| count_halts(Duty::ProcessCommitted, &profile().asynchronous(), words);
    assert!(halts("an entry does not follow the last applied one") >= 5);
    assert!(halts("the run loop is faulty") >= 14);
}

/// Returns the number of runs that end with this error, with only the checks of the node itself.
/// Each failed run must end with a report. Only a node that has no work after a dropped `Ready` may
/// wait for it forever.
#[track_caller]
fn count_halts(duty: Duty, profile: &Profile, words: &str) -> usize {
    let actions = [MachineAction::TrustWrites, MachineAction::Omit(duty)];
    let runs = runs_after(&actions, profile);
    let failed: Vec<Violation> = runs.into_iter().filter_map(Result::err).collect();
    let may_wait = matches!(duty, Duty::ProcessReady | Duty::ProcessCommitted);
    let waits = |it: &Violation| may_wait && matches!(it.kind, ViolationKind::NoProgress { .. });
    if let Some(first) = failed.iter().find(|it| !is_report(it) && !waits(it)) {
        panic!("{duty:?} was not reported before this: {first}");
    }
    let halts = failed.iter().filter(|it| it.to_string().contains(words));
    let count = halts.count();
    println!("{duty:?}: {count} halts in {} failed runs", failed.len());
    count
}

#[test]
fn a_node_halts_if_its_plain_storage_lacks_an_acknowledged_write() {
    let words = "a write was reported as done, but the storage lacks it";
    assert_eq!(count_halts(Duty::AppendEntries, &profile(), words), 20);
    assert_eq!(
        count_halts(Duty::AcknowledgeAfterWrite, &profile(), words),
        20
    );
    assert!(count_halts(Duty::InstallSnapshot, &profile(), words) >= 5);
}

#[test]
fn a_node_halts_at_the_next_advance_after_a_dropped_ready() {
    let (profile, words) = (profile().synchronous(), "an earlier Ready was dropped");
    for duty in [Duty::ProcessReady, Duty::ProcessCommitted] {
        assert!(count_halts(duty, &profile, words) >= 10, "{duty:?}");
    }
}

#[test]
fn an_acknowledgement_before_the_write_is_reported() {
    assert_reported(Duty::AcknowledgeAfterWrite, 20);
}

/// A membership change may be applied after its entry is reported as applied.
#[test]
fn a_late_membership_change_does_no_harm() {
    for (seed, run) in runs(Duty::ApplyChangeFirst, &profile()).iter().enumerate() {
        assert_eq!(*run, Ok(()), "seed {seed}");
    }
}

/// The node cannot know when its messages are sent. The simulator does.
#[test]
fn a_message_that_is_sent_before_the_write_is_found() {
    let profile = Profile {
        checks: Checks::default(),
        ..profile()
    };
    for (seed, run) in runs(Duty::SendAfterWrite, &profile).iter().enumerate() {
        let kind = run.as_ref().map_err(|violation| &violation.kind);
        let is_found = matches!(kind, Err(ViolationKind::PromisedTooEarly { .. }));
        assert!(is_found, "seed {seed}: {run:?}");
    }
}
