//! Tests stores and nodes with failing reads and writes.
//!
//! Owns the cases in which a node cannot read from its store, or a store cannot read or write its
//! data. Must not depend on how a failure is simulated.

use almadia::{EntriesRequest, LogIndex, Purpose, Storage, StorageError};

use super::clause::Clause;
use super::compare::peer;
use super::failing::FailingReads;
use super::failure::{Mismatch, Report};
use super::finding::{Finding, without_panic};
use super::model::{Action, Model};
use super::node::{self, Stop};
use super::place::{Faults, Place};
use super::plan::{self, Step};
use super::session::{Session, after, carry_out, during, no_place};
use super::{StoreError, Subject};
use crate::dice::Dice;

/// Test case: if a read fails, a node must stop without damaging data.
pub(super) const NODE: &str = "read_errors_of_a_node";
/// Test case: if a store cannot read its data, it must report this, and must not return wrong data.
pub(super) const READS: &str = "read_errors_of_the_place";
/// Test case: if a store cannot write its data, it must report this. After that, it must be
/// possible to open the store again.
pub(super) const WRITES: &str = "write_errors_of_the_place";

/// The maximum number of attempts for one action. Each attempt lets one more read or write succeed.
const LIMIT: u64 = 200;

/// Runs a node on the store several times, and makes the node's reads from the store fail. In the
/// first attempt, all reads fail. Each further attempt lets one more read succeed before the
/// failures begin.
pub(super) fn of_a_node<S: Subject>(subject: &S) -> Result<Report, Finding> {
    let mut report = Report::default();
    for fails_after in 0..LIMIT {
        let mut steps = Vec::new();
        let ended = without_panic(|| {
            let mut session = Session::start(subject, plan::members())?;
            let result = stop_once(&mut session, fails_after);
            report.add(&session.report);
            steps.append(&mut session.steps);
            result
        });
        let ended = ended.map_err(|mismatch| {
            let mismatch = mismatch.when(&format!(
                "when read {} and all later reads fail",
                fails_after + 1
            ));
            Finding::new(NODE, mismatch, &steps)
        })?;
        if ended == Ended::InOrder {
            break;
        }
        report.failed_reads += 1;
    }
    Ok(report)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Ended {
    InOrder,
    Stopped,
}

fn stop_once<S: Subject>(
    session: &mut Session<'_, S>,
    fails_after: u64,
) -> Result<Ended, Mismatch> {
    session.perform(&Action::Write(vec![node::first_write()]))?;
    let ended = match node::live(session, fails_after) {
        Ok(_) => Ended::InOrder,
        Err(Stop::Wrong(mismatch)) => return Err(mismatch),
        Err(Stop::Storage(error)) if error == FailingReads::<()>::error() => Ended::Stopped,
        Err(Stop::Storage(error)) => {
            let expected = "the node stops with the error of the failed read";
            let found = format!("the node stops with the error \"{error}\"");
            return Err(Mismatch::new(Clause::Fails, expected, found));
        }
    };
    // The process ends here. The completed writes must remain, and a new node must be able to
    // start.
    session.perform(&Action::Reopen)?;
    session.check(&mut Dice::new(fails_after))?;
    node::starts(session.store()?, &session.model)?;
    Ok(ended)
}

/// Creates a store, and fills it with a random sequence of actions.
fn filled<S: Subject>(subject: &S, seed: u64) -> Result<Session<'_, S>, Mismatch> {
    let mut session = Session::start(subject, plan::members())?;
    for step in plan::sequence(seed, 12) {
        if let Some(action) = step.action(&session.model, session.durable_commit()) {
            session.perform(&action)?;
        }
    }
    Ok(session)
}

/// Tests how a store behaves if it cannot read from its [`Place`]. First, reads fail while the
/// store is opened. Then, reads fail while the open store is used. In both cases, there are several
/// attempts. In the first attempt, all reads fail. Each further attempt lets one more read succeed
/// before the failures begin.
pub(super) fn of_reads<S: Subject>(subject: &S, seed: u64) -> Result<Report, Finding> {
    let mut steps = Vec::new();
    let result = without_panic(|| {
        let mut session = filled(subject, seed)?;
        steps.clone_from(&session.steps);
        let Some(faults) = session.place.faults().cloned() else {
            return Ok(0);
        };
        Ok(fail_opening(&mut session, &faults)? + fail_answers(&mut session, &faults)?)
    });
    let failed_reads = result.map_err(|mismatch| Finding::new(READS, mismatch, &steps))?;
    Ok(Report {
        failed_reads,
        ..Report::default()
    })
}

fn fail_opening<S: Subject>(
    session: &mut Session<'_, S>,
    faults: &Faults,
) -> Result<u64, Mismatch> {
    for count in 0..LIMIT {
        session.store = None;
        faults.fail_reads_after(count);
        let opened = session.open();
        let answers = if opened.is_ok() {
            are_true_or_errors(session.store()?, &session.model, Asked::AtAnOpening)
        } else {
            Ok(())
        };
        let struck = faults.end();
        let when = format!(
            "when read {} and all later reads failed while the store was opened",
            count + 1
        );
        answers.map_err(|mismatch| mismatch.when(&when))?;
        session.store = None;
        let reopened = session.reopen();
        reopened.map_err(|mismatch| {
            mismatch.when(&format!("{when}, and the store was opened again"))
        })?;
        if struck == 0 {
            return Ok(count);
        }
    }
    Ok(LIMIT)
}

fn fail_answers<S: Subject>(
    session: &mut Session<'_, S>,
    faults: &Faults,
) -> Result<u64, Mismatch> {
    for count in 0..LIMIT {
        faults.fail_reads_after(count);
        let answers = are_true_or_errors(session.store()?, &session.model, Asked::Later);
        let struck = faults.end();
        let when = format!("when read {} and all later reads failed", count + 1);
        answers.map_err(|mismatch| mismatch.when(&when))?;
        session.reopen()?;
        if struck == 0 {
            return Ok(count);
        }
    }
    Ok(LIMIT)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Asked {
    AtAnOpening,
    Later,
}

/// Checks the results of the store while reads from its [`Place`] can fail. Each result must be
/// correct, or must be one of the errors `Other` and `Contract` of [`StorageError`]. `entries` and
/// `snapshot` are also allowed to return `TemporarilyUnavailable`. If the store has no snapshot,
/// `snapshot` is allowed to return any error.
fn are_true_or_errors<S: Storage>(store: &S, model: &Model, asked: Asked) -> Result<(), Mismatch> {
    if asked == Asked::AtAnOpening {
        let found = store.initial_state().map(|state| {
            state.hard_state == model.hard_state && model.may_start_with(&state.conf_state)
        });
        is_true_or_error("initial_state()", found)?;
    }
    let first = store.first_index();
    let bounds = model.earliest_first_index()..=model.first_index();
    is_true_or_error("first_index()", first.map(|first| bounds.contains(&first)))?;
    let last = model.last().index;
    let found = store.last_index().map(|found| found == last);
    is_true_or_error("last_index()", found)?;
    for index in model.first_index().previous().0..=last.0 {
        let index = LogIndex(index);
        let found = store
            .term(index)
            .map(|term| model.term(index) == Some(term));
        is_true_or_error(&format!("term({index})"), found)?;
        if index < model.first_index() {
            continue;
        }
        let request = EntriesRequest::new(index, last, 200, Purpose::Apply);
        let wanted = model.entries(index, last);
        let is_prefix = |found: &[_]| !found.is_empty() && wanted.starts_with(found);
        let found = match store.entries(&request) {
            Err(StorageError::TemporarilyUnavailable) => continue,
            found @ (Ok(_) | Err(_)) => found.map(|found| is_prefix(&found)),
        };
        is_true_or_error(&format!("entries({index} to {last})"), found)?;
    }
    match (store.snapshot(LogIndex::ZERO, peer()), &model.snapshot) {
        (Err(StorageError::TemporarilyUnavailable), _) | (Err(_), None) => Ok(()),
        (found, wanted) => is_true_or_error(
            "snapshot(0)",
            found.map(|found| Some(&found) == wanted.as_ref()),
        ),
    }
}

fn is_true_or_error(call: &str, answer: Result<bool, StorageError>) -> Result<(), Mismatch> {
    let found = match answer {
        Ok(true) | Err(StorageError::Other(_) | StorageError::Contract(_)) => return Ok(()),
        Ok(false) => "a wrong result".into(),
        Err(error) => format!("the error \"{error}\""),
    };
    let expected = format!("{call} returns the correct result, or an error that reports a failure");
    Err(Mismatch::new(Clause::Fails, expected, found))
}

/// Tests each action of a random sequence several times, and makes the store's writes to its place
/// fail. In the first attempt, all writes fail. Each further attempt lets one more write succeed
/// before the failures begin.
pub(super) fn of_writes<S: Subject>(subject: &S, seed: u64) -> Result<Report, Finding> {
    let mut report = Report::default();
    let mut done: Vec<Action> = Vec::new();
    let mut steps = Vec::new();
    let result = without_panic(|| {
        let mut session = Session::start(subject, plan::members())?;
        if session.place.faults().is_none() {
            return Ok(());
        }
        for step in plan::sequence(seed, 10) {
            let Some(action) = step.action(&session.model, session.durable_commit()) else {
                continue;
            };
            steps.clone_from(&session.steps);
            steps.push(action.to_string());
            for count in 0..LIMIT {
                let failed = fail_action(subject, &done, &action, count);
                let when = format!(
                    "when write {} and all later writes of the last step failed",
                    count + 1
                );
                if !failed.map_err(|mismatch| mismatch.when(&when))? {
                    break;
                }
                report.failed_writes += 1;
            }
            session.perform(&action)?;
            done.push(action);
        }
        Ok(())
    });
    result.map_err(|mismatch| Finding::new(WRITES, mismatch, &steps))?;
    Ok(report)
}

/// Repeats the actions in `done` on a new store. Then carries out `action`, and lets only `count`
/// of its writes succeed. Returns whether a write has failed.
fn fail_action<S: Subject>(
    subject: &S,
    done: &[Action],
    action: &Action,
    count: u64,
) -> Result<bool, Mismatch> {
    let mut session = Session::start(subject, plan::members())?;
    for action in done {
        session.perform(action)?;
    }
    let Some(faults) = session.place.faults().cloned() else {
        return Ok(false);
    };
    session.place.begin();
    faults.fail_writes_after(count);
    let result = attempt(&mut session, action);
    let struck = faults.end() > 0;
    if let (Err(error), false) = (&result, struck) {
        let expected = format!("the store can {action}");
        let found = format!("the error \"{error}\"");
        return Err(Mismatch::new(Clause::Atomic, expected, found));
    }
    let before = session.candidates.clone();
    let midway = during(&before, action);
    session.past.extend(midway.iter().cloned());
    let returned = if result.is_ok() {
        after(&before, action)
    } else {
        midway.clone()
    };
    // Test a power failure, and also a crash that ends only the process.
    let unsynced = session.unsynced();
    for number in 0..session.place.crashes(&unsynced) {
        let crash = session.place.crash(number, &unsynced);
        let crash = crash.map_err(|error| no_place(&error))?;
        let candidates = if crash.is_after { &returned } else { &midway };
        let mut branch = session.branch(crash.place, candidates.clone());
        branch
            .reopen()
            .map_err(|mismatch| mismatch.when(&crash.what))?;
    }
    session.candidates = returned;
    session.reopen()?;
    if let Some(action) = Step::append(count).action(&session.model, LogIndex::ZERO) {
        session.perform(&action)?;
        session.reopen()?;
    }
    Ok(struck)
}

/// Carries out an action on the store, but not on the model with the expected content.
fn attempt<S: Subject>(session: &mut Session<'_, S>, action: &Action) -> Result<(), StoreError> {
    if *action == Action::Reopen {
        session.store = None;
        let opened = session.subject.open(&session.place, &session.members);
        session.store = Some(opened?);
        return Ok(());
    }
    match session.store.as_mut() {
        Some(store) => carry_out(session.subject, store, action),
        None => Err("the store is not open".into()),
    }
}
