//! The simulated engine: ranges of keys, of which a crash undoes the latest changes.
//!
//! Owns the commands, the data of an engine, and its faults. It shows each call to the judge.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::rc::Rc;

use almadia::multi::{Admission, Engine, Failure, GroupId, MachineId, Split};
use almadia::{Applied, Bytes, Halted, LogId, Snapshot, StorageError};

use super::judge::Judge;
use super::keys::{Command, KEYS, Part};
use super::report::{Event, Situation};
use crate::Dice;

const FAULT: StorageError = StorageError::Contract("the simulator lets the engine fail");

/// A simulated client that waits for its call.
#[derive(Debug)]
pub struct Caller(pub(super) Command);

#[derive(Clone, Default)]
pub(super) struct State {
    /// The position and the keys of each group.
    pub(super) ranges: BTreeMap<GroupId, (Applied, u32)>,
    /// The values of each space of keys.
    spaces: BTreeMap<Option<GroupId>, [u32; KEYS]>,
}

/// The part of an engine that outlives its process.
#[derive(Default)]
pub(super) struct Store {
    pub(super) state: State,
    flushed: State,
    /// One of the states since the flush, each with the same probability, and their number.
    sampled: (State, u64),
    /// Whether each group has its own space of keys, so that ranges may overlap.
    pub(super) is_separate: bool,
    /// The calls for this group fail.
    pub(super) failing: Option<GroupId>,
    /// The permille of the admissions that are delayed, and of those that are refused.
    pub(super) hesitation: (u64, u64),
    pub(super) halted: BTreeSet<GroupId>,
    /// The snapshot of the last admission, if that has accepted it.
    accepted: Option<(GroupId, LogId)>,
}

impl Store {
    /// Undoes all, some or none of the calls since the last flush.
    pub(super) fn crash(&mut self, dice: &mut Dice) {
        self.state = [&self.flushed, &self.sampled.0, &self.state][dice.position(3)].clone();
        self.flush();
        (self.failing, self.accepted) = (None, None);
        self.halted.clear();
    }

    fn flush(&mut self) {
        self.flushed = self.state.clone();
        self.sampled = (self.state.clone(), 1);
    }

    fn space(&self, group: GroupId) -> Option<GroupId> {
        self.is_separate.then_some(group)
    }

    fn get(&self, group: GroupId) -> Option<(&Applied, Part)> {
        let (applied, keys) = self.state.ranges.get(&group)?;
        let (keys, values) = (*keys, *self.state.spaces.get(&self.space(group))?);
        Some((applied, Part { keys, values }.only(keys)))
    }

    /// Returns another group that has one of these keys.
    pub(super) fn owner(&self, keys: u32, except: GroupId) -> Option<GroupId> {
        let mut ranges = self.state.ranges.iter();
        let found = ranges.find(|(group, range)| **group != except && range.1 & keys != 0);
        found.map(|it| *it.0)
    }
}

/// The [`Engine`] of a simulated machine.
pub struct Ranges {
    pub(super) machine: MachineId,
    pub(super) store: Rc<RefCell<Store>>,
    pub(super) judge: Rc<RefCell<Judge>>,
}

impl fmt::Debug for Ranges {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Ranges of machine {}", self.machine)
    }
}

impl Ranges {
    fn check_working(&self, group: GroupId) -> Result<(), StorageError> {
        match self.store.borrow().failing == Some(group) {
            true => Err(FAULT),
            false => Ok(()),
        }
    }

    /// Replaces the state of a group, and compares it with the model.
    fn put(&self, group: GroupId, applied: &Applied, part: Part) {
        let (mut store, mut judge) = (self.store.borrow_mut(), self.judge.borrow_mut());
        let (index, space) = (applied.index(), store.space(group));
        let values = store.state.spaces.entry(space).or_default();
        for key in (0..KEYS).filter(|&it| part.owns(it)) {
            values[key] = part.values[key];
        }
        let range = (applied.clone(), part.keys);
        let old = store.state.ranges.insert(group, range);
        if let Some((old, _)) = old.filter(|it| it.0.index() >= index) {
            let old = old.index();
            judge.fail(format!("group {group} goes back from {old} to {index}"));
        }
        if let Some(other) = store.owner(part.keys, group).filter(|_| space.is_none()) {
            judge.fail(format!("the groups {group} and {other} overlap"));
        }
        judge.check_state(group, applied, &part);
    }

    /// Ends an atomic write, after which a crash can leave the engine.
    fn commit(&self) {
        let store = &mut *self.store.borrow_mut();
        store.sampled.1 += 1;
        if self.judge.borrow_mut().dice.below(store.sampled.1) == 0 {
            store.sampled.0 = store.state.clone();
        }
    }

    /// Applies an entry. Returns the part that a split gives up.
    fn advance(
        &self,
        (group, applied): (GroupId, &Applied),
        (command, child): (Option<&Bytes>, Option<GroupId>),
        caller: Option<Caller>,
    ) -> Result<Option<Part>, StorageError> {
        let command = command.map(|it| Command::decode(it));
        let mut judge = self.judge.borrow_mut();
        judge.note(self.machine, Event::Apply(group, applied.id(), child));
        judge.commit(group, applied, command, child);
        if let Some(Caller(own)) = caller {
            judge.end(own.call, Ok(()));
            if command != Some(own) {
                judge.fail(format!("call {} gets the result of another one", own.call));
            }
        }
        self.check_working(group)?;
        let store = self.store.borrow();
        let before = store.get(group);
        let Some((_, mut part)) = before.filter(|it| it.0.index().next() == applied.index()) else {
            judge.fail(format!("group {group} applies an entry out of order"));
            return Ok(None);
        };
        drop((judge, store));
        let given = command.and_then(|it| part.execute(it, child.is_some()));
        self.put(group, applied, part);
        Ok(given)
    }
}

impl Engine for Ranges {
    type Caller = Caller;

    fn groups(&mut self) -> Result<Vec<(GroupId, Applied)>, StorageError> {
        let ranges = &self.store.borrow().state.ranges;
        Ok(ranges.iter().map(|it| (*it.0, it.1.0.clone())).collect())
    }

    fn apply(
        &mut self,
        group: GroupId,
        command: Option<&Bytes>,
        applied: &Applied,
        caller: Option<Caller>,
    ) -> Result<(), StorageError> {
        self.advance((group, applied), (command, None), caller)?;
        self.commit();
        Ok(())
    }

    fn read(&mut self, group: GroupId, Caller(read): Caller) {
        let part = self.store.borrow().get(group).map(|it| it.1);
        let value = part.filter(|it| it.owns(read.key));
        let value = value.map(|it| it.values[read.key]);
        self.judge.borrow_mut().end_read(read.call, value);
    }

    fn finish(&mut self, caller: Caller, result: Result<(), Failure>) {
        self.judge.borrow_mut().end(caller.0.call, result);
    }

    fn split(&mut self, split: &Split<'_>, caller: Option<Caller>) -> Result<bool, StorageError> {
        let entry = (Some(split.command), Some(split.child));
        let given = self.advance((split.parent, split.applied), entry, caller)?;
        if let Some(part) = given {
            if split.creates_child {
                self.put(split.child, split.applied, part);
            }
            self.judge.borrow_mut().note_split(self.machine, split);
        }
        self.commit();
        Ok(given.is_some())
    }

    fn snapshot(&mut self, group: GroupId) -> Result<Bytes, StorageError> {
        self.check_working(group)?;
        let part = self.store.borrow().get(group).map(|it| it.1.encode());
        part.ok_or(StorageError::Unavailable)
    }

    fn admit(&mut self, group: GroupId, snapshot: &Snapshot, from: MachineId) -> Admission {
        let (mut store, mut judge) = (self.store.borrow_mut(), self.judge.borrow_mut());
        let is_remote = from != self.machine;
        let keys = Part::decode(&snapshot.data).keys;
        let overlaps = store.owner(keys, group).is_some();
        judge.count_if(overlaps && is_remote, Situation::SnapshotBeforeSplit);
        let admission = if overlaps && !store.is_separate {
            Admission::Refuse
        } else if is_remote && judge.dice.chance(store.hesitation.0) {
            judge.count_if(true, Situation::StreamedSnapshot);
            Admission::Later
        } else if is_remote && judge.dice.chance(store.hesitation.1) {
            Admission::Refuse
        } else {
            Admission::Accept
        };
        let last = snapshot.last_included;
        store.accepted = (admission == Admission::Accept).then_some((group, last));
        judge.note(self.machine, Event::Admit(group, last, admission));
        admission
    }

    fn restore(&mut self, group: GroupId, snapshot: &Snapshot) -> Result<(), StorageError> {
        let (part, last) = (Part::decode(&snapshot.data), snapshot.last_included);
        let (mut store, mut judge) = (self.store.borrow_mut(), self.judge.borrow_mut());
        judge.note(self.machine, Event::Restore(group, last));
        if store.accepted.take() != Some((group, last)) {
            judge.fail(format!("group {group} restores without the last admission"));
        }
        // The error of a first state goes to the caller of `create`, who would end the process.
        if store.failing == Some(group) && last.index.0 > 1 {
            return Err(FAULT);
        }
        let shrinks = store.get(group).is_some_and(|it| it.1.keys != part.keys);
        judge.count_if(shrinks, Situation::SplitSkipped);
        judge.found(group, &snapshot.applied(), part);
        drop((store, judge));
        self.put(group, &snapshot.applied(), part);
        self.commit();
        Ok(())
    }

    fn remove(&mut self, group: GroupId) -> Result<(), StorageError> {
        let removed = self.store.borrow_mut().state.ranges.remove(&group);
        let stays = |it: &(Applied, u32)| {
            let mut voters = it.0.conf_state().voters.iter();
            voters.any(|&it| MachineId::of(it) == self.machine)
        };
        let mut judge = self.judge.borrow_mut();
        judge.note(self.machine, Event::Remove(group));
        judge.count_if(
            removed.is_some_and(|it| stays(&it)),
            Situation::MissedRemoval,
        );
        drop(judge);
        self.store.borrow_mut().halted.remove(&group);
        self.commit();
        Ok(())
    }

    fn flush(&mut self) -> Result<(), StorageError> {
        self.store.borrow_mut().flush();
        Ok(())
    }

    fn halted(&mut self, group: GroupId, reason: &Halted) {
        let (mut store, mut judge) = (self.store.borrow_mut(), self.judge.borrow_mut());
        store.halted.insert(group);
        judge.count_if(true, Situation::Halt);
        judge.note(self.machine, Event::Text(format!("{group}: {reason}")));
        if reason.error != FAULT {
            judge.fail(format!("group {group} has stopped: {reason}"));
        }
    }
}
