//! Tests the state of a store after every crash that its place can simulate.
//!
//! Owns the steps after a crash: open the store, crash it again, start a node, and continue. Must
//! not depend on how a place simulates a crash.

use super::Subject;
use super::clause::Clause;
use super::failure::{Mismatch, Report};
use super::finding::{Finding, without_panic};
use super::model::Action;
use super::node;
use super::place::Place;
use super::plan::Step;
use super::session::{Session, during, no_place};
use crate::dice::Dice;

/// Test case: after a crash, the store must be in one of the allowed states.
pub(super) const CRASH: &str = "crash";
/// Test case: after a crash during the opening of the store, the store must be in one of the
/// allowed states.
pub(super) const CRASH_WHILE_OPENING: &str = "crash_while_opening";
/// Test case: the state that a store shows after it was opened must survive a power failure.
pub(super) const POWER_LOSS_AFTER_OPENING: &str = "power_loss_after_opening";
/// Test case: a node must be able to start on the store after a crash.
pub(super) const NODE_AFTER_CRASH: &str = "node_after_crash";
/// Test case: after a crash, a store must continue to work, through writes, restarts and further
/// crashes.
pub(super) const WRITE_AFTER_CRASH: &str = "write_after_crash";

/// The maximum number of second crashes that are tested after each crash.
const SECOND_CRASHES: usize = 2;

/// The percentage of crashes after which the store is also tested with a write and a restart.
const GONE_ON_WITH_PERCENT: u64 = 30;

type InCase<T = ()> = Result<T, (&'static str, Mismatch)>;

fn in_case<T>(case: &'static str, result: Result<T, Mismatch>) -> InCase<T> {
    result.map_err(|mismatch| (case, mismatch))
}

/// Returns the name of the test case for a crash during or after `action`. If `action` opens the
/// store, this is `CRASH_WHILE_OPENING` or `POWER_LOSS_AFTER_OPENING`. For all other actions, it is
/// `other`.
fn case_of(action: &Action, is_after: bool, other: &'static str) -> &'static str {
    match (action, is_after) {
        (Action::Reopen, true) => POWER_LOSS_AFTER_OPENING,
        (Action::Reopen, false) => CRASH_WHILE_OPENING,
        (Action::Write(_) | Action::SaveSnapshot(_) | Action::Compact(_), _) => other,
    }
}

/// Opens the store after a crash, and checks that its state is allowed.
fn open<S: Subject>(branch: &mut Session<'_, S>, case: &'static str) -> InCase {
    let opened = without_panic(|| branch.reopen());
    in_case(case, opened).map_err(|(case, mut mismatch)| {
        if case == POWER_LOSS_AFTER_OPENING {
            mismatch.clause = Clause::DurableAtStart;
        }
        (case, mismatch)
    })
}

/// Tests every possible crash during or after the last action.
pub(super) fn check<S: Subject>(
    session: &mut Session<'_, S>,
    action: &Action,
    dice: &mut Dice,
) -> Result<(), Finding> {
    let midway = during(&session.before, action);
    let unsynced = session.unsynced();
    let mut report = Report::default();
    for number in 0..session.place.crashes(&unsynced) {
        let crash = session.place.crash(number, &unsynced);
        let crash = crash.map_err(|error| Finding::new(CRASH, no_place(&error), &session.steps))?;
        let candidates = if crash.is_after {
            &session.candidates
        } else {
            report.crashes_midway += 1;
            &midway
        };
        report.crashes += 1;
        let mut branch = session.branch(crash.place, candidates.clone());
        let case = case_of(action, crash.is_after, CRASH);
        let result = open(&mut branch, case);
        let result = result.and_then(|()| go_on(&mut branch, &mut report, dice));
        result.map_err(|(case, mismatch)| {
            let mut steps = session.steps.clone();
            steps.push(format!("crash: {}", crash.what));
            steps.append(&mut branch.steps);
            Finding::new(case, mismatch, &steps)
        })?;
    }
    session.report.add(&report);
    Ok(())
}

/// Tests a store that was opened after a crash. Crashes the store again, and starts a node on it.
/// In some cases, also writes to the store.
fn go_on<S: Subject>(branch: &mut Session<'_, S>, report: &mut Report, dice: &mut Dice) -> InCase {
    check_second_crashes(branch, &Action::Reopen, report, dice)?;

    let node = without_panic(|| node::starts(branch.store()?, &branch.model));
    in_case(NODE_AFTER_CRASH, node)?;
    report.nodes += 1;

    if dice.below(100) >= GONE_ON_WITH_PERCENT {
        return Ok(());
    }
    for step in [Step::append(dice.below(u64::MAX)), Step::reopen()] {
        let Some(action) = step.action(&branch.model, branch.durable_commit()) else {
            continue;
        };
        let done = without_panic(|| {
            branch.perform(&action)?;
            branch.check(dice)
        });
        in_case(WRITE_AFTER_CRASH, done)?;
        check_second_crashes(branch, &action, report, dice)?;
    }
    Ok(())
}

/// Crashes the store of `branch`, which was opened after a first crash. The second crash happens
/// during or after `action`, which is the last action on this store. If there are many possible
/// second crashes, tests only a few of them, chosen at random.
fn check_second_crashes<S: Subject>(
    branch: &Session<'_, S>,
    action: &Action,
    report: &mut Report,
    dice: &mut Dice,
) -> InCase {
    let midway = during(&branch.before, action);
    let unsynced = branch.unsynced();
    let mut numbers: Vec<usize> = (0..branch.place.crashes(&unsynced)).collect();
    while numbers.len() > SECOND_CRASHES {
        numbers.swap_remove(dice.position(numbers.len()));
    }
    for number in numbers {
        let crash = branch.place.crash(number, &unsynced);
        let crash = in_case(CRASH, crash.map_err(|error| no_place(&error)))?;
        report.crashes += 1;
        let candidates = if crash.is_after {
            &branch.candidates
        } else {
            report.crashes_midway += 1;
            &midway
        };
        let mut second = branch.branch(crash.place, candidates.clone());
        let case = case_of(action, crash.is_after, WRITE_AFTER_CRASH);
        open(&mut second, case).map_err(|(case, mismatch)| {
            let what = format!("after another crash: {}", crash.what);
            (case, mismatch.when(&what))
        })?;
    }
    Ok(())
}
