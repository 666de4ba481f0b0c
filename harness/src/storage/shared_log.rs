//! Tests for a log that many groups share: see [`Suite::shared_log`].
//!
//! Owns the trait that connects such a log, and the run of a list of batches with restarts, crashes
//! and failing writes. Must not depend on any log.

mod batches;
mod model;

use std::panic::{AssertUnwindSafe, catch_unwind};

use almadia::multi::{Change, GroupId, SharedLog};

use self::batches::{Changes, GROUPS};
use self::model::Model;
use super::failure::Mismatch;
use super::{Clause, Failure, Failures, Place, Report, StoreError, Suite, Unsynced};
use crate::dice::Dice;

/// At most this number of the possible crashes is tried after each batch of a random sequence.
const MAX_CRASHES: usize = 8;

/// The operations of a [`SharedLog`] under test. Implement this trait to run [`Suite::shared_log`].
///
/// Each method must do the same as your production code, and leave no work in the background.
pub trait SharedSubject {
    /// The open log. Dropping it closes the log.
    type Log;
    /// What one set of groups reads.
    type Shard: SharedLog;
    /// The place where the log keeps its data. The data remains after a crash.
    type Place: Place;

    /// Opens the log at this place, or creates an empty one. This counts as a start.
    ///
    /// # Errors
    ///
    /// Returns an error if the log cannot be opened.
    fn open(&self, place: &Self::Place) -> Result<Self::Log, StoreError>;

    /// Returns the readers of all sets that share the log, in the order of [`GroupId::shard`].
    fn shards(&self, log: &Self::Log) -> Vec<Self::Shard>;

    /// Stores the [changes](almadia::multi::Writes::changes) of one batch, and waits until they are
    /// durable. They can belong to several shards.
    ///
    /// # Errors
    ///
    /// Returns an error if the write has failed, or if its result is uncertain. The suite then drops
    /// the log.
    fn write(&self, log: &mut Self::Log, changes: &[(GroupId, Change)]) -> Result<(), StoreError>;

    /// See [`Subject::unsynced`](super::Subject::unsynced).
    fn unsynced(&self, log: &Self::Log) -> Vec<Unsynced> {
        let _ = log;
        Vec::new()
    }

    /// See [`Subject::wait`](super::Subject::wait).
    fn wait(&self, log: &Self::Log) {
        let _ = log;
    }
}

impl Suite {
    /// Tests a log for many groups, which implements [`SharedLog`].
    ///
    /// Named cases and random sequences write batches with each kind of [`Change`]. After each
    /// batch, the suite compares all groups with a model: through new and earlier readers, and after
    /// crashes. It also checks the records, the owner of each group, the crowded groups, and the
    /// number of each start. If the place has [`Faults`](super::Faults), writes fail too.
    ///
    /// ```no_run
    /// # use almadia_harness::storage::{SharedSubject, Suite};
    /// # fn test(my_log: &impl SharedSubject) {
    /// if let Err(failures) = Suite::default().shared_log(my_log) {
    ///     panic!("{failures}");
    /// }
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// Returns all failed cases, and the first failed sequence up to its failed step.
    pub fn shared_log<S: SharedSubject>(&self, subject: &S) -> Result<Report, Failures> {
        let (mut report, mut failures) = (Report::default(), Vec::new());
        for (case, batches) in batches::cases() {
            report.cases += 1;
            failures.extend(run(subject, case, None, &batches, &mut report).err());
        }
        for seed in self.seeds() {
            report.sequences += 1;
            let batches = batches::random(&mut Dice::new(seed), self.steps);
            if let Err(failure) = run(subject, "random", Some(seed), &batches, &mut report) {
                failures.push(failure);
                break;
            }
        }
        super::suite::conclude(report, failures)
    }
}

fn run<S: SharedSubject>(
    subject: &S,
    case: &'static str,
    seed: Option<u64>,
    batches: &[Changes],
    report: &mut Report,
) -> Result<(), Failure> {
    let mut run = Run {
        subject,
        dice: seed.map(|it| Dice::new(!it)),
        steps: Vec::new(),
        report,
    };
    let result = catch_unwind(AssertUnwindSafe(|| run.all(batches)));
    let panic = || Mismatch::new(Clause::NoPanic, "a result", "a panic");
    let result = result.unwrap_or_else(|_| Err(panic()));
    result.map_err(|mismatch| Failure {
        case,
        clause: mismatch.clause,
        expected: mismatch.expected,
        found: mismatch.found,
        seed,
        steps: run.steps,
    })
}

type Checked<T = ()> = Result<T, Mismatch>;
type Reader<S> = <<S as SharedSubject>::Shard as SharedLog>::Storage;

/// An open log. The readers are dropped first.
struct Open<S: SharedSubject> {
    /// One for each of `GROUPS`, from the time of the start.
    readers: Vec<Reader<S>>,
    shards: Vec<S::Shard>,
    log: S::Log,
    start: u32,
}

struct Run<'a, S> {
    subject: &'a S,
    /// `None` in a named case, which tries all crashes.
    dice: Option<Dice>,
    steps: Vec<String>,
    report: &'a mut Report,
}

fn failed(clause: Clause, what: &str) -> impl FnOnce(StoreError) -> Mismatch {
    move |error| Mismatch::new(clause, format!("{what} succeeds"), error.to_string())
}

impl<S: SharedSubject> Run<'_, S> {
    fn all(&mut self, batches: &[Changes]) -> Checked {
        let place = S::Place::empty().map_err(failed(Clause::Starts, "creating the place"))?;
        let mut model = Model::default();
        place.begin();
        let mut open = self.open(&place, None)?;
        self.compare(&mut open, &model)?;
        for changes in batches {
            self.steps.push(batches::describe(changes));
            let before = model.clone();
            changes.iter().for_each(|it| model.apply(it));
            place.begin();
            let written = self.subject.write(&mut open.log, changes);
            written.map_err(failed(Clause::Batch, "the write"))?;
            self.compare(&mut open, &model)?;
            self.crash(&place, &open, [&before, &model], changes)?;
            if self.dice.as_mut().is_some_and(|it| it.chance(150)) {
                open = self.restart(&place, open, &model)?;
            }
        }
        let open = self.restart(&place, open, &model)?;
        self.fail_writes(&place, open, model)
    }

    /// Opens the log, and checks its start and the owners of the groups.
    fn open(&self, place: &S::Place, last_start: Option<u32>) -> Checked<Open<S>> {
        let log = self.subject.open(place);
        let log = log.map_err(failed(Clause::Starts, "opening the log"))?;
        let shards = self.subject.shards(&log);
        for group in GROUPS {
            let owners = Vec::from_iter((0..shards.len()).filter(|&it| shards[it].owns(group)));
            let wanted = group.shard(shards.len());
            if owners != [wanted] {
                let expected = format!("only shard {wanted} owns group {group}");
                return Err(Mismatch::new(Clause::Owns, expected, format!("{owners:?}")));
            }
        }
        let starts = || shards.iter().map(SharedLog::start);
        if let Some((last, start)) = last_start.zip(starts().min()).filter(|it| it.1 <= it.0) {
            let expected = format!("start() is above {last}");
            return Err(Mismatch::new(Clause::Start, expected, start.to_string()));
        }
        Ok(Open {
            readers: Vec::from(GROUPS.map(|it| shards[it.shard(shards.len())].storage(it))),
            start: starts().max().unwrap_or_default(),
            shards,
            log,
        })
    }

    fn compare(&self, open: &mut Open<S>, model: &Model) -> Checked {
        let wait = || self.subject.wait(&open.log);
        let count = open.shards.len();
        for (group, earlier) in GROUPS.into_iter().zip(&open.readers) {
            let new = open.shards[group.shard(count)].storage(group);
            model.check_group(group, &new, &wait)?;
            let checked = model.check_group(group, earlier, &wait);
            checked.map_err(|it| Mismatch {
                clause: Clause::ReflectsWrites,
                ..it.when("through a reader that was created before the write")
            })?;
        }
        for (index, shard) in open.shards.iter_mut().enumerate() {
            model.check_records(shard, |it| it.shard(count) == index)?;
            let mut crowded = shard.take_crowded().into_iter();
            if let Some((group, _)) = crowded.find(|it| it.0.shard(count) != index) {
                let expected = format!("take_crowded() of shard {index} names only its own groups");
                let found = format!("group {group}");
                return Err(Mismatch::new(Clause::Owns, expected, found));
            }
        }
        Ok(())
    }

    fn restart(&mut self, place: &S::Place, open: Open<S>, model: &Model) -> Checked<Open<S>> {
        self.steps.push("close the log, and open it again".into());
        let start = open.start;
        drop(open);
        place.begin();
        let mut open = self.open(place, Some(start))?;
        self.compare(&mut open, model)?;
        // The start itself must be durable.
        self.crash(place, &open, [model, model], &[])?;
        Ok(open)
    }

    /// Tries the crashes of the last action. `changes` is empty if that was a start.
    fn crash(
        &mut self,
        place: &S::Place,
        open: &Open<S>,
        [before, after]: [&Model; 2],
        changes: &[(GroupId, Change)],
    ) -> Checked {
        let unsynced = self.subject.unsynced(&open.log);
        let count = place.crashes(&unsynced);
        let numbers: Vec<usize> = match &mut self.dice {
            Some(dice) if count > MAX_CRASHES => {
                let some = (1..MAX_CRASHES).map(|_| dice.position(count));
                some.chain([count - 1]).collect()
            }
            Some(_) | None => (0..count).collect(),
        };
        for number in numbers {
            let crash = place.crash(number, &unsynced);
            let crash = crash.map_err(failed(Clause::Starts, "copying the place"))?;
            self.report.crashes += 1;
            self.report.crashes_midway += u64::from(!crash.is_after);
            let when = |it: Mismatch| it.when(&format!("after a crash: {}", crash.what));
            // An interrupted start has not returned its number.
            let last_start = (crash.is_after || !changes.is_empty()).then_some(open.start);
            let mut next = self.open(&crash.place, last_start).map_err(when)?;
            let earlier = (!crash.is_after).then_some(before);
            self.compare_either(&mut next, after, earlier)
                .map_err(when)?;
        }
        Ok(())
    }

    /// Returns whether the log matches `after`. Otherwise it must match `before`.
    fn compare_either(
        &self,
        open: &mut Open<S>,
        after: &Model,
        before: Option<&Model>,
    ) -> Checked<bool> {
        match (self.compare(open, after), before) {
            (Ok(()), _) => Ok(true),
            (Err(_), Some(before)) if self.compare(open, before).is_ok() => Ok(false),
            (Err(mismatch), _) => Err(Mismatch {
                clause: Clause::Batch,
                ..mismatch
            }),
        }
    }

    /// Lets each of the first operations of a write fail. A write that succeeds must be durable.
    fn fail_writes(&mut self, place: &S::Place, mut open: Open<S>, mut model: Model) -> Checked {
        let Some(faults) = place.faults() else {
            return Ok(());
        };
        for count in 0..3 {
            let changes = batches::append_everywhere(&model);
            let what = batches::describe(&changes);
            self.steps
                .push(format!("{what}; the disk fails after {count} operations"));
            let mut after = model.clone();
            changes.iter().for_each(|it| after.apply(it));
            place.begin();
            faults.fail_writes_after(count);
            let written = self.subject.write(&mut open.log, &changes);
            self.report.failed_writes += faults.end();
            if written.is_ok() {
                self.crash(place, &open, [&model, &after], &changes)?;
            }
            let start = open.start;
            drop(open);
            open = self.open(place, Some(start))?;
            if self.compare_either(&mut open, &after, written.err().map(|_| &model))? {
                model = after;
            }
        }
        Ok(())
    }
}
