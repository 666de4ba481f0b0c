//! The storage and the state machine of a generated program.

use std::cell::Cell;

use super::raft::prelude::*;
use super::raft::util::limit_size;
use super::raft::{GetEntriesContext, Result, StorageError};
use crate::generated::choices::{Choices, Snapshots};

#[derive(Clone, Default)]
pub(super) struct Log {
    pub(super) hard_state: HardState,
    /// The index of the entry before the log, and its term unless that was forgotten.
    start: u64,
    start_term: Option<u64>,
    pub(super) entries: Vec<Entry>,
    /// The last snapshot that the program has made or received.
    pub(super) snapshot: Snapshot,
}

#[derive(Clone, Default)]
pub(super) struct Machine {
    pub(super) applied: u64,
    pub(super) commands: Vec<u8>,
    pub(super) members: ConfState,
}

impl Machine {
    pub(super) fn of(snapshot: &Snapshot) -> Self {
        Self {
            applied: snapshot.get_metadata().index,
            commands: snapshot.data.to_vec(),
            members: snapshot.get_metadata().get_conf_state().clone(),
        }
    }

    pub(super) fn snapshot(&self, term: u64) -> Snapshot {
        let mut snapshot = Snapshot::default();
        snapshot.set_data(self.commands.clone().into());
        let metadata = snapshot.mut_metadata();
        (metadata.index, metadata.term) = (self.applied, term);
        metadata.set_conf_state(self.members.clone());
        snapshot
    }
}

#[derive(Clone)]
pub(super) struct Disk {
    pub(super) log: Log,
    pub(super) machine: Machine,
    choices: Choices,
    pub(super) requests: Cell<u64>,
    /// The number of calls of `entries`.
    pub(super) fetches: Cell<u64>,
}

impl Disk {
    pub(super) fn new(choices: Choices) -> Self {
        let log = Log {
            start_term: Some(0),
            ..Log::default()
        };
        Self {
            log,
            machine: Machine::default(),
            choices,
            requests: Cell::new(0),
            fetches: Cell::new(0),
        }
    }

    pub(super) fn restore(&mut self, snapshot: &Snapshot) {
        let (log, metadata) = (&mut self.log, snapshot.get_metadata());
        (log.start, log.start_term) = (metadata.index, Some(metadata.term));
        log.entries.clear();
        log.snapshot = snapshot.clone();
        self.machine = Machine::of(snapshot);
    }

    pub(super) fn append(&mut self, entries: &[Entry]) {
        if let Some(first) = entries.first() {
            self.log
                .entries
                .truncate((first.index - self.log.start - 1) as usize);
            self.log.entries.extend_from_slice(entries);
        }
    }

    pub(super) fn compact(&mut self) {
        let applied = self.machine.applied;
        if applied <= self.log.snapshot.get_metadata().index {
            return;
        }
        let (term, forgets) = (self.term(applied).unwrap(), self.choices.forgets_term);
        let (log, start) = (&mut self.log, applied - u64::from(forgets));
        log.snapshot = self.machine.snapshot(term);
        if start > log.start {
            log.entries.drain(..(start - log.start) as usize);
            (log.start, log.start_term) = (start, (!forgets).then_some(term));
        }
    }
}

impl Storage for Disk {
    fn initial_state(&self) -> Result<RaftState> {
        Ok(RaftState::new(
            self.log.hard_state.clone(),
            self.machine.members.clone(),
        ))
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        _: GetEntriesContext,
    ) -> Result<Vec<Entry>> {
        self.fetches.set(self.fetches.get() + 1);
        let from = low
            .checked_sub(self.log.start + 1)
            .ok_or(StorageError::Compacted)?;
        let mut entries = self.log.entries[from as usize..(from + high - low) as usize].to_vec();
        limit_size(&mut entries, max_size.into());
        Ok(entries)
    }

    fn term(&self, index: u64) -> Result<u64> {
        match index.checked_sub(self.log.start + 1) {
            Some(at) => Ok(self
                .log
                .entries
                .get(at as usize)
                .ok_or(StorageError::Unavailable)?
                .term),
            None => Ok(self
                .log
                .start_term
                .filter(|_| index == self.log.start)
                .ok_or(StorageError::Compacted)?),
        }
    }

    fn first_index(&self) -> Result<u64> {
        Ok(self.log.start + 1)
    }

    fn last_index(&self) -> Result<u64> {
        Ok(self.log.start + self.log.entries.len() as u64)
    }

    fn snapshot(&self, request_index: u64, _: u64) -> Result<Snapshot> {
        let requests = self.requests.replace(self.requests.get() + 1);
        let mut last = self.log.snapshot.clone();
        match self.choices.snapshots {
            Snapshots::Last if last.is_empty() => {
                Err(StorageError::SnapshotTemporarilyUnavailable.into())
            }
            Snapshots::Slow if requests % 3 < 2 => {
                Err(StorageError::SnapshotTemporarilyUnavailable.into())
            }
            Snapshots::Last | Snapshots::EmptyAtFirst => Ok(last),
            Snapshots::OnRequest | Snapshots::Slow => {
                Ok(self.machine.snapshot(self.term(self.machine.applied)?))
            }
            Snapshots::Relabelled => {
                let metadata = last.mut_metadata();
                metadata.index = metadata.index.max(request_index);
                Ok(last)
            }
        }
    }
}
