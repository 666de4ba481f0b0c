//! Random sequences of actions, and the search for the shortest sequence that fails.
//!
//! Owns the execution and the shortening of sequences. Must not depend on the effect of a crash. In
//! tests with crashes, `crashes.rs` simulates and checks the crashes after every step.

use super::failure::{Failure, Report};
use super::finding::{Finding, without_panic};
use super::model::Action;
use super::plan::{self, Step};
use super::session::Session;
use super::{Subject, crashes};
use crate::dice::Dice;

/// The name of the test case for random sequences without crashes.
pub(super) const RANDOM: &str = "random_sequence";

/// The maximum number of attempts to remove steps from a failing sequence.
const SHRINKING: u32 = 400;

/// Whether crashes are simulated after each step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Crashing {
    No,
    Yes,
}

/// Runs the random sequence of the given seed. If a test case fails, searches for a shorter
/// sequence in which the same test case fails. Returns the failure of the shortest sequence that
/// was found.
pub(super) fn run_seed<S: Subject>(
    subject: &S,
    seed: u64,
    length: usize,
    crashing: Crashing,
) -> Result<Report, Failure> {
    // The tests with and without crashes check each step in the same way. So different sequences
    // find more faults.
    let steps = match crashing {
        Crashing::No => plan::sequence(seed, length),
        Crashing::Yes => plan::sequence(!seed, length),
    };
    let first = match run(subject, &steps, crashing) {
        Ok(report) => return Ok(report),
        Err(finding) => finding,
    };
    let shortest = shrink(steps, first, |steps| run(subject, steps, crashing).err());
    Err(shortest.into_failure(Some(seed)))
}

/// Removes and simplifies steps as long as the same test case still fails. Returns the violation in
/// the shortest sequence.
fn shrink(
    mut steps: Vec<Step>,
    mut finding: Finding,
    mut fails: impl FnMut(&[Step]) -> Option<Finding>,
) -> Finding {
    let mut tries_left = SHRINKING;
    let mut part = steps.len().div_ceil(2);
    while part > 0 {
        let mut start = 0;
        let mut is_shorter = false;
        while start < steps.len() && tries_left > 0 {
            tries_left -= 1;
            let mut rest = steps.clone();
            rest.drain(start..(start + part).min(steps.len()));
            match fails(&rest).filter(|it| it.case == finding.case) {
                Some(found) => {
                    (steps, finding, is_shorter) = (rest, found, true);
                }
                None => start += part,
            }
        }
        part = if part == 1 && is_shorter { 1 } else { part / 2 };
    }
    for at in 0..steps.len() {
        let leave_out = (0..plan::MANY).map(|number| (1 << number, false));
        for (left_out, is_small) in leave_out.chain([(0, true)]) {
            let mut smaller = steps.clone();
            smaller[at].left_out |= left_out;
            smaller[at].is_small |= is_small;
            if let Some(found) = fails(&smaller).filter(|it| it.case == finding.case) {
                (steps, finding) = (smaller, found);
            }
        }
    }
    finding
}

/// Runs a sequence on a new store, and checks the store after every step.
pub(super) fn run<S: Subject>(
    subject: &S,
    steps: &[Step],
    crashing: Crashing,
) -> Result<Report, Finding> {
    let started = without_panic(|| Session::start(subject, plan::members()));
    let mut session = started.map_err(|mismatch| Finding::new(RANDOM, mismatch, &[]))?;
    if crashing == Crashing::Yes {
        crashes::check(&mut session, &Action::Reopen, &mut Dice::new(0))?;
    }
    for step in steps {
        let Some(action) = step.action(&session.model, session.durable_commit()) else {
            continue;
        };
        perform(&mut session, &action, crashing, step.seed)?;
    }
    perform(&mut session, &Action::Reopen, crashing, 0)?;
    session.report.sequences = 1;
    Ok(session.report)
}

fn perform<S: Subject>(
    session: &mut Session<'_, S>,
    action: &Action,
    crashing: Crashing,
    seed: u64,
) -> Result<(), Finding> {
    let mut dice = Dice::new(seed);
    let done = without_panic(|| {
        session.perform(action)?;
        session.check(&mut dice)
    });
    done.map_err(|mismatch| Finding::new(RANDOM, mismatch, &session.steps))?;
    if crashing == Crashing::Yes {
        crashes::check(session, action, &mut dice)?;
    }
    Ok(())
}
