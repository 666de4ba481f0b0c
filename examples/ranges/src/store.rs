//! The state machines of one thread: its ranges in the shared table.
//!
//! Each call is one commit without an fsync. A crash takes redb back to its last durable commit,
//! and the set applies the later entries again.

use std::collections::BTreeMap;
use std::ops::Bound::{Included, Unbounded};
use std::sync::Arc;

use almadia::multi::{Admission, Engine, Failure, GroupId, MachineId, Split};
use almadia::{Applied, Halted, ProposeError, Snapshot, StorageError};
use bytes::Bytes;
use redb::{
    Database, Durability, ReadOnlyTable, ReadableDatabase, ReadableTable, TableDefinition,
    WriteTransaction,
};
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;

use crate::Result;
use crate::protocol::{Action, FIRST_KEYS, Range, Reply, Request};
use crate::snapshots::{self, Manifest, Snapshots};

/// The keys of all ranges, so that a split copies nothing.
pub(crate) const DATA: TableDefinition<&str, &str> = TableDefinition::new("data");
/// The [`State`] of each group.
const STATES: TableDefinition<u64, &[u8]> = TableDefinition::new("states");

pub(crate) type View = ReadOnlyTable<&'static str, &'static str>;

#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct State {
    pub(crate) range: Range,
    /// The size of its keys and values.
    pub(crate) bytes: usize,
    applied: Applied,
}

pub(crate) struct Caller {
    pub(crate) request: Request,
    pub(crate) reply: oneshot::Sender<Reply>,
}

impl Caller {
    pub(crate) fn answer(self, reply: Reply) {
        // The client may have left.
        drop(self.reply.send(reply));
    }
}

pub(crate) struct Store {
    pub(crate) db: Arc<Database>,
    pub(crate) thread: usize,
    pub(crate) snapshots: Snapshots,
    pub(crate) states: BTreeMap<GroupId, State>,
    /// The groups by their first keys.
    pub(crate) starts: BTreeMap<String, GroupId>,
}

/// Runs `change` as one atomic write.
pub(crate) fn write<T>(
    db: &Database,
    durability: Durability,
    change: impl FnOnce(&WriteTransaction) -> Result<T>,
) -> Result<T, StorageError> {
    let commit = || -> Result<T> {
        let mut txn = db.begin_write()?;
        txn.set_durability(durability)?;
        // With one phase, only a checksum reveals a torn commit, and clients choose the bytes.
        txn.set_two_phase_commit(matches!(durability, Durability::Immediate));
        let result = change(&txn)?;
        txn.commit()?;
        Ok(result)
    };
    commit().map_err(StorageError::other)
}

fn delete(txn: &WriteTransaction, range: &Range) -> Result {
    Ok(txn
        .open_table(DATA)?
        .retain_in(range.keys(), |_, _| false)?)
}

/// Returns whether a request was meant for this range as it is now.
fn is_current(range: &Range, key: &str, epoch: u64) -> bool {
    range.epoch == epoch && range.contains(key)
}

impl Store {
    pub(crate) fn view(&self) -> Result<View> {
        Ok(self.db.begin_read()?.open_table(DATA)?)
    }

    /// Returns the range of a key, if this machine has it.
    pub(crate) fn find(&self, key: &str) -> Option<(GroupId, &Range)> {
        let mut earlier = self.starts.range::<str, _>((Unbounded, Included(key)));
        let (_, &group) = earlier.next_back()?;
        Some((group, &self.states[&group].range)).filter(|it| it.1.contains(key))
    }

    /// Returns the key that halves a range, unless the range has only one key.
    pub(crate) fn middle(&self, state: &State) -> Result<Option<String>> {
        let (mut middle, mut bytes) = (None, 0);
        for (count, pair) in self.view()?.range(state.range.keys())?.enumerate() {
            let (key, value) = pair?;
            middle = (count > 0).then(|| key.value().to_owned());
            if count > 0 && bytes >= state.bytes / 2 {
                break;
            }
            bytes += key.value().len() + value.value().len();
        }
        Ok(middle)
    }

    /// Returns a copy of the state of a group, at its next position.
    fn advanced(&self, group: GroupId, applied: &Applied) -> State {
        let mut state = self.states[&group].clone();
        state.applied.clone_from(applied);
        state
    }

    /// Changes the data, and stores the states that `change` returns in the same write.
    fn commit(
        &mut self,
        change: impl FnOnce(&WriteTransaction) -> Result<Vec<(GroupId, State)>>,
    ) -> Result<(), StorageError> {
        let states = write(&self.db, Durability::None, |txn| {
            let (states, mut table) = (change(txn)?, txn.open_table(STATES)?);
            for (group, state) in &states {
                table.insert(group.0, &*rmp_serde::to_vec(state)?)?;
            }
            Ok(states)
        })?;
        for (group, state) in states {
            self.starts.insert(state.range.start.clone(), group);
            self.states.insert(group, state);
        }
        Ok(())
    }
}

impl Engine for Store {
    /// No client waits for a split.
    type Caller = Option<Caller>;

    fn groups(&mut self) -> Result<Vec<(GroupId, Applied)>, StorageError> {
        write(&self.db, Durability::None, |txn| {
            // A reader cannot create the table.
            txn.open_table(DATA)?;
            for row in txn.open_table(STATES)?.iter()? {
                let (group, state) = row?;
                let group = GroupId(group.value());
                if group.shard(FIRST_KEYS.len()) == self.thread {
                    let state: State = rmp_serde::from_slice(state.value())?;
                    self.starts.insert(state.range.start.clone(), group);
                    self.states.insert(group, state);
                }
            }
            Ok(Vec::from_iter(
                self.states
                    .iter()
                    .map(|(&group, it)| (group, it.applied.clone())),
            ))
        })
    }

    fn apply(
        &mut self,
        group: GroupId,
        command: Option<&Bytes>,
        applied: &Applied,
        caller: Option<Self::Caller>,
    ) -> Result<(), StorageError> {
        let (mut state, mut reply) = (self.advanced(group, applied), Reply::Retry(None));
        self.commit(|txn| {
            if let Some(command) = command
                && let Request { key, epoch, action } = rmp_serde::from_slice(command)?
                && let Action::Put(value) = action
                // A split can have come between the proposal and now.
                && is_current(&state.range, &key, epoch)
            {
                let mut data = txn.open_table(DATA)?;
                let old = match &value {
                    Some(value) => data.insert(&*key, &**value)?,
                    None => data.remove(&*key)?,
                };
                state.bytes += value.map_or(0, |it| key.len() + it.len());
                state.bytes -= old.map_or(0, |it| key.len() + it.value().len());
                reply = Reply::Done;
            }
            Ok(vec![(group, state)])
        })?;
        if let Some(caller) = caller.flatten() {
            caller.answer(reply);
        }
        Ok(())
    }

    fn read(&mut self, group: GroupId, caller: Self::Caller) {
        let Some(caller) = caller else { return };
        let Request { key, epoch, .. } = &caller.request;
        if !is_current(&self.states[&group].range, key, *epoch) {
            return caller.answer(Reply::Retry(None));
        }
        let get = || -> Result<_> { Ok(self.view()?.get(&**key)?.map(|it| it.value().into())) };
        let value = get().inspect_err(|error| eprintln!("cannot read: {error}"));
        caller.answer(value.map_or(Reply::Retry(None), Reply::Value));
    }

    fn finish(&mut self, caller: Self::Caller, result: Result<(), Failure>) {
        let Some(caller) = caller else { return };
        caller.answer(match result {
            Ok(()) => Reply::Done,
            Err(failure) if failure.may_be_applied() => Reply::Unknown,
            Err(Failure::Propose(ProposeError::Membership(it))) => Reply::Invalid(it.to_string()),
            Err(failure @ Failure::Misplaced) => Reply::Invalid(failure.to_string()),
            Err(_) => Reply::Retry(None),
        });
    }

    fn split(
        &mut self,
        split: &Split<'_>,
        own: Option<Self::Caller>,
    ) -> Result<bool, StorageError> {
        let command = rmp_serde::from_slice(split.command);
        let (key, epoch): (String, u64) = command.map_err(StorageError::other)?;
        let mut parent = self.advanced(split.parent, split.applied);
        if !is_current(&parent.range, &key, epoch) || key == parent.range.start {
            return self
                .commit(|_| Ok(vec![(split.parent, parent)]))
                .map(|()| false);
        }
        if own.is_some() {
            println!("the range from {:?} splits at {key:?}", parent.range.start);
        }
        parent.range.epoch += 1;
        let mut child = parent.clone();
        (parent.range.end, child.range.start, child.bytes) = (Some(key.clone()), key, 0);
        self.commit(|txn| {
            for pair in txn.open_table(DATA)?.range(child.range.keys())? {
                let (key, value) = pair?;
                child.bytes += key.value().len() + value.value().len();
            }
            parent.bytes -= child.bytes;
            if split.creates_child {
                return Ok(vec![(split.parent, parent), (split.child, child)]);
            }
            delete(txn, &child.range)?;
            Ok(vec![(split.parent, parent)])
        })?;
        Ok(true)
    }

    fn snapshot(&mut self, group: GroupId) -> Result<Bytes, StorageError> {
        let view = self.view().map_err(StorageError::other)?;
        let range = self.states[&group].range.clone();
        self.snapshots.offer(range, view).encode()
    }

    fn admit(&mut self, group: GroupId, snapshot: &Snapshot, from: MachineId) -> Admission {
        let Ok(manifest) = Manifest::decode(snapshot) else {
            return Admission::Refuse;
        };
        // The other group has yet to split or to leave, and would overwrite these newer keys.
        let mut others = self.states.iter().filter(|it| *it.0 != group);
        if others.any(|(_, it)| it.range.overlaps(&manifest.range)) {
            return Admission::Refuse;
        }
        self.snapshots.admit(&self.db, group, manifest, from)
    }

    fn restore(&mut self, group: GroupId, snapshot: &Snapshot) -> Result<(), StorageError> {
        let Manifest { range, name } = Manifest::decode(snapshot)?;
        let old = self.states.get(&group).map(|it| it.range.clone());
        self.commit(|txn| {
            old.map_or(Ok(()), |it| delete(txn, &it))?;
            let (mut bytes, applied) = (0, snapshot.applied());
            if name.is_some() {
                bytes = snapshots::install(txn, group)?;
                println!(
                    "restoring {bytes} bytes of the range from {:?}",
                    range.start
                );
            }
            Ok(vec![(
                group,
                State {
                    range,
                    bytes,
                    applied,
                },
            )])
        })
    }

    fn remove(&mut self, group: GroupId) -> Result<(), StorageError> {
        write(&self.db, Durability::None, |txn| {
            if let Some(State { range, .. }) = self.states.remove(&group) {
                println!("removing the range from {:?}", range.start);
                self.starts.remove(&range.start);
                delete(txn, &range)?;
            }
            txn.open_table(STATES)?.remove(group.0)?;
            snapshots::discard(txn, group)
        })
    }

    fn flush(&mut self) -> Result<(), StorageError> {
        write(&self.db, Durability::Immediate, |_| Ok(()))
    }

    fn halted(&mut self, group: GroupId, reason: &Halted) {
        eprintln!("group {group} has halted; restart this process, or move it away: {reason}");
    }
}

#[cfg(test)]
mod tests;
