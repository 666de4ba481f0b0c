//! Keeps a store under test together with its expected content, through all writes and restarts.
//!
//! Owns the set of states that the store is allowed to have. There may be several, because unsynced
//! data may be lost when the store is opened again. Must not depend on how actions are chosen, or
//! on how a place simulates a crash.

use almadia::{ConfState, LogIndex};

use super::clause::Clause;
use super::compare::Comparison;
use super::failure::{Mismatch, Report};
use super::model::{Action, Model};
use super::place::{Place, Unsynced};
use super::{StoreError, Subject, Write};
use crate::dice::Dice;

/// A store under test, and the models of its expected content.
pub(super) struct Session<'a, S: Subject> {
    pub(super) subject: &'a S,
    pub(super) place: S::Place,
    /// `None` while the store is closed, and while a node uses it.
    pub(super) store: Option<S::Store>,
    /// The expected content of the open store.
    pub(super) model: Model,
    /// The states that the store may have after a crash, oldest first. The last state is always
    /// `model`.
    pub(super) candidates: Vec<Model>,
    /// The allowed states before the last action.
    pub(super) before: Vec<Model>,
    /// Earlier states that are no longer allowed. If a store is in such a state, it has lost a
    /// durable write.
    pub(super) past: Vec<Model>,
    /// The first index that the store had at the last check. Zero if the store was not checked
    /// since it was opened. While the store is open, its first index must not become lower than
    /// this value.
    least_first: LogIndex,
    /// Whether the store must return exactly the first index of `model`. If `false`, the store may
    /// return a lower first index, because it may still contain compacted entries.
    ///
    /// The value is `false` after the store was opened, because a compaction need not be durable.
    /// It becomes `true` when the log is compacted to a known index, or when a snapshot is
    /// installed. The value is ignored if `Subject::compacts_lazily` returns true.
    is_exact: bool,
    /// The actions until now, for failure reports.
    pub(super) steps: Vec<String>,
    /// The number of tests that were executed.
    pub(super) report: Report,
    pub(super) members: ConfState,
}

impl<'a, S: Subject> Session<'a, S> {
    /// Opens a store on an empty place.
    pub(super) fn start(subject: &'a S, members: ConfState) -> Result<Self, Mismatch> {
        let place = S::Place::empty().map_err(|error| no_place(&error))?;
        let mut session = Self::at(subject, place, members);
        session.reopen()?;
        Ok(session)
    }

    /// Creates a session on this place, without an open store.
    pub(super) fn at(subject: &'a S, place: S::Place, members: ConfState) -> Self {
        let model = Model::new(members.clone());
        Self {
            subject,
            place,
            store: None,
            candidates: vec![model.clone()],
            before: vec![model.clone()],
            model,
            past: Vec::new(),
            least_first: LogIndex::ZERO,
            is_exact: false,
            steps: Vec::new(),
            report: Report::default(),
            members,
        }
    }

    /// Creates a session that tests the store after a simulated crash. `place` is a copy of the
    /// store's data, as the crash has left it. `candidates` contains the states that the store may
    /// have after this crash.
    pub(super) fn branch(&self, place: S::Place, candidates: Vec<Model>) -> Self {
        Self {
            subject: self.subject,
            place,
            store: None,
            model: self.model.clone(),
            before: candidates.clone(),
            candidates,
            past: self.past.clone(),
            least_first: LogIndex::ZERO,
            is_exact: false,
            steps: Vec::new(),
            report: Report::default(),
            members: self.members.clone(),
        }
    }

    /// Opens the store, but does not check its state.
    pub(super) fn open(&mut self) -> Result<(), Mismatch> {
        let opened = self.subject.open(&self.place, &self.members);
        self.store = Some(opened.map_err(|error| refused(&Action::Reopen, &error))?);
        Ok(())
    }

    /// Opens the store. If it is already open, closes it first. Then determines which of the
    /// allowed states the store has.
    pub(super) fn reopen(&mut self) -> Result<(), Mismatch> {
        self.before.clone_from(&self.candidates);
        self.place.begin();
        self.store = None;
        self.open()?;
        self.recognize()
    }

    /// Returns the files that are not completely synced, as the store reports them.
    pub(super) fn unsynced(&self) -> Vec<Unsynced> {
        let store = self.store.as_ref();
        store.map_or_else(Vec::new, |store| self.subject.unsynced(store))
    }

    /// Returns the open store, or an error if the store is not open.
    pub(super) fn store(&self) -> Result<&S::Store, Mismatch> {
        self.store.as_ref().ok_or_else(not_open)
    }

    /// Carries out an action on the store and on the model. Checks the store only if the action
    /// opens it again.
    pub(super) fn perform(&mut self, action: &Action) -> Result<(), Mismatch> {
        self.steps.push(action.to_string());
        self.before.clone_from(&self.candidates);
        self.place.begin();
        if *action == Action::Reopen {
            return self.reopen();
        }
        let store = self.store.as_mut().ok_or_else(not_open)?;
        carry_out(self.subject, store, action).map_err(|error| refused(action, &error))?;
        self.note(action);
        Ok(())
    }

    /// Carries out an action only on the model, because the store has already carried it out.
    pub(super) fn note(&mut self, action: &Action) {
        let before = std::mem::take(&mut self.candidates);
        self.candidates = after(&before, action);
        self.is_exact |= action.moves_first_index(&self.model);
        self.past.extend(during(&before, action));
        if let Some(latest) = self.candidates.last() {
            self.model = latest.clone();
        }
    }

    /// Records that the store has compacted the log. The exact index is unknown, but it is at most
    /// `through`.
    pub(super) fn may_have_compacted(&mut self, through: LogIndex) {
        self.note(&Action::Compact(through));
        self.is_exact = false;
    }

    /// Returns the highest commit index that is certainly durable. The log may be compacted up to
    /// this index.
    pub(super) fn durable_commit(&self) -> LogIndex {
        let commits = self.candidates.iter();
        commits
            .map(|it| it.hard_state.committed())
            .min()
            .unwrap_or_default()
    }

    /// Compares the whole open store with the model.
    pub(super) fn check(&mut self, dice: &mut Dice) -> Result<(), Mismatch> {
        let least = if self.is_exact && !self.subject.compacts_lazily() {
            self.model.first_index()
        } else {
            self.least_first
        };
        self.least_first = self.comparison(&self.model, least)?.check_all(dice)?;
        Ok(())
    }

    /// Determines which of the allowed states the store has after it was opened. From now on, this
    /// state counts as durable.
    fn recognize(&mut self) -> Result<(), Mismatch> {
        let found = self.find(&self.candidates)?;
        self.candidates.truncate(found + 1);
        self.model = self.candidates[found].clone();
        self.candidates
            .retain(|it| it.is_same_but_for_compaction(&self.model));
        self.least_first = LogIndex::ZERO;
        self.is_exact = false;
        Ok(())
    }

    fn comparison<'b>(
        &'b self,
        model: &'b Model,
        least_first: LogIndex,
    ) -> Result<Comparison<'b, S>, Mismatch> {
        Ok(Comparison {
            subject: self.subject,
            store: self.store()?,
            model,
            least_first,
        })
    }

    /// Returns the position of the latest state in `candidates` that matches the store. Must be
    /// called directly after the store was opened.
    pub(super) fn find(&self, candidates: &[Model]) -> Result<usize, Mismatch> {
        let fits = |model: &Model| {
            let comparison = self.comparison(model, LogIndex::ZERO)?;
            comparison.check_contents()?;
            comparison.check_initial_state()
        };
        let mut mismatches = Vec::new();
        for (position, model) in candidates.iter().enumerate().rev() {
            match fits(model) {
                Ok(()) => return Ok(position),
                Err(mismatch) => mismatches.push(mismatch),
            }
        }
        let was_there = self.past.iter().rev().any(|model| fits(model).is_ok());
        Err(explain(mismatches, was_there))
    }
}

/// Carries out an action on the store. Does nothing if the action is to open the store, because the
/// caller must do that.
pub(super) fn carry_out<S: Subject>(
    subject: &S,
    store: &mut S::Store,
    action: &Action,
) -> Result<(), StoreError> {
    match action {
        Action::Write(writes) => match writes.as_slice() {
            [write] => subject.write(store, write),
            writes => subject.write_many(store, writes),
        },
        Action::SaveSnapshot(snapshot) => subject.save_snapshot(store, snapshot),
        Action::Compact(through) => subject.compact(store, *through),
        Action::Reopen => Ok(()),
    }
}

/// Returns the states that the store may have if it crashes after the action. The oldest state
/// comes first.
pub(super) fn after(before: &[Model], action: &Action) -> Vec<Model> {
    match action {
        Action::Write(writes) => {
            let mut states = before.to_vec();
            for write in writes {
                let next = written(&states, write);
                if write.must_sync {
                    states.clear();
                }
                states.extend(next);
            }
            states
        }
        Action::SaveSnapshot(_) | Action::Compact(_) => done(before, action),
        Action::Reopen => before.to_vec(),
    }
}

/// Returns the states that the store may have if it crashes during the action. The oldest state
/// comes first.
pub(super) fn during(before: &[Model], action: &Action) -> Vec<Model> {
    let mut states = before.to_vec();
    match action {
        Action::Write(writes) => {
            for write in writes {
                let next = written(&states, write);
                states.extend(next);
            }
        }
        Action::SaveSnapshot(_) | Action::Compact(_) => states.extend(done(before, action)),
        Action::Reopen => {}
    }
    states
}

fn written(states: &[Model], write: &Write) -> Option<Model> {
    let mut model = states.last()?.clone();
    model.write(write);
    Some(model)
}

fn done(before: &[Model], action: &Action) -> Vec<Model> {
    let mut states = before.to_vec();
    for model in &mut states {
        match action {
            Action::SaveSnapshot(snapshot) => model.save_snapshot(snapshot),
            Action::Compact(through) => model.compact(*through),
            Action::Write(_) | Action::Reopen => {}
        }
    }
    states
}

/// Explains why no allowed state matches the store. `mismatches` contains the difference from each
/// allowed state, latest state first.
fn explain(mut mismatches: Vec<Mismatch>, was_there: bool) -> Mismatch {
    let count = mismatches.len();
    let Some(oldest) = mismatches.pop() else {
        return Mismatch::new(Clause::ReflectsWrites, "an allowed state", "none");
    };
    if count == 1 {
        // Only one state is allowed, so report the difference from that state.
        let clause = if was_there {
            Clause::MustSync
        } else {
            oldest.clause
        };
        let found = format!("{}: {}", oldest.clause.place(), oldest.found);
        return Mismatch::new(clause, oldest.expected, found);
    }
    let clause = if was_there {
        Clause::MustSync
    } else {
        Clause::Atomic
    };
    let latest = mismatches.first().unwrap_or(&oldest);
    Mismatch::new(
        clause,
        format!(
            "one of {count} allowed states; in the oldest one, {}; in the latest one, {}",
            oldest.expected, latest.expected
        ),
        format!(
            "differences from these two states: {}; {}",
            oldest.found, latest.found
        ),
    )
}

/// Returns the violation for an action that failed with an error of the store.
fn refused(action: &Action, error: &StoreError) -> Mismatch {
    let clause = match action {
        Action::Write(_) => Clause::Atomic,
        Action::SaveSnapshot(_) => Clause::Snapshot,
        Action::Compact(_) => Clause::Compaction,
        Action::Reopen => Clause::Starts,
    };
    Mismatch::new(
        clause,
        format!("the store can {action}"),
        format!("the error \"{error}\""),
    )
}

/// Returns the violation that the suite reports if it cannot create or copy the place for the
/// store's data. The store has not caused this failure, but the suite cannot test it without a
/// place.
pub(super) fn no_place(error: &StoreError) -> Mismatch {
    Mismatch::new(
        Clause::Starts,
        "the suite can create a directory or disk for the store",
        format!("the error \"{error}\""),
    )
}

fn not_open() -> Mismatch {
    Mismatch::new(Clause::Starts, "an open store", "none")
}
