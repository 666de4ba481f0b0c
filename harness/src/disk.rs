//! The simulated disk of one node: durable state and pending writes.
//!
//! Owns the durable copy of the log, the hard state and the state machine, and the queue of pending
//! writes. Must not know the node. The run loop in `cluster/drive.rs` adds writes and completes
//! them.

use std::collections::VecDeque;

use almadia::{
    ConfState, Entries, EntriesRequest, HardState, LogId, LogIndex, Message, NodeId, Purpose,
    Snapshot, Storage,
};

use crate::embedder::{Embedder, Store};
use crate::output::Batch;
use crate::state_machine::StateMachine;

/// A fault that is injected into the run loop or the disk. The checkers must detect every such
/// fault.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum EmbedderFault {
    /// No fault.
    #[default]
    None,
    /// Acknowledges writes and sends `messages_after_persist` when a write begins, instead of when
    /// it is durable.
    AcknowledgesEarly,
    /// Persists the term and the commit index, but not the vote.
    ForgetsVote,
    /// Reports that entries are durable, but loses the last entries in a crash.
    LosesEntries,
}

/// One write: the data that one [`Batch`] persists, and the messages that wait for it.
#[derive(Clone, Debug, Default)]
pub(crate) struct Write {
    pub(crate) number: u64,
    pub(crate) snapshot: Option<Snapshot>,
    pub(crate) entries: Vec<Entries>,
    pub(crate) hard_state: Option<HardState>,
    pub(crate) must_sync: bool,
    pub(crate) messages_after_persist: Vec<Message>,
    /// Whether the write is already acknowledged. Only a faulty run loop acknowledges a write
    /// before it is durable.
    pub(crate) is_acknowledged: bool,
}

impl Write {
    /// Takes the data that must be persisted out of a batch.
    pub(crate) fn take_from(batch: &mut Batch) -> Self {
        Self {
            number: batch.number,
            snapshot: batch.snapshot.take(),
            entries: std::mem::take(&mut batch.entries),
            hard_state: batch.hard_state,
            must_sync: batch.must_sync,
            messages_after_persist: std::mem::take(&mut batch.messages_after_persist),
            is_acknowledged: false,
        }
    }

    /// Writes the snapshot and the entries to the log, but not the hard state.
    pub(crate) fn write_log<S: Store>(&self, storage: &mut S) -> Result<(), S::Error> {
        if let Some(snapshot) = &self.snapshot {
            storage.install_snapshot(snapshot.clone())?;
        }
        for run in &self.entries {
            storage.append(run)?;
        }
        Ok(())
    }
}

/// The disk of one node.
#[derive(Clone, Debug)]
pub(crate) struct Disk<E: Embedder> {
    /// The log, snapshot and hard state that remain after a crash.
    pub(crate) durable: E::Store,
    /// The state machine that remains after a crash. The state machine and the log are written
    /// separately. If entries are applied before they are persisted, the state machine can be ahead
    /// of the log.
    pub(crate) machine: StateMachine<E::Machine>,
    /// The members with which the node has first started.
    pub(crate) first_members: ConfState,
    pub(crate) pending: VecDeque<Write>,
    /// Completed writes without an fsync, oldest first. The next fsync makes them durable. A crash
    /// may lose them.
    unsynced: Vec<Write>,
    pub(crate) is_stalled: bool,
    /// The highest commit index that `MachineAction::LoseCommit` has removed.
    pub(crate) lost_commit: LogIndex,
    pub(crate) fault: EmbedderFault,
    /// The content of the disk before the last write of entries. [`EmbedderFault::LosesEntries`]
    /// restores this content in a crash.
    before_last_entries: Option<(E::Store, StateMachine<E::Machine>)>,
}

impl<E: Embedder> Disk<E> {
    /// Creates the disk of a node in a cluster with the given initial members.
    pub(crate) fn new(conf_state: &ConfState) -> Self {
        Self {
            durable: E::Store::of_members(conf_state.clone()),
            machine: StateMachine::new(conf_state.clone()),
            first_members: conf_state.clone(),
            pending: VecDeque::new(),
            unsynced: Vec::new(),
            is_stalled: false,
            lost_commit: LogIndex::ZERO,
            fault: EmbedderFault::None,
            before_last_entries: None,
        }
    }

    /// Completes a write. If the node requests an fsync, this write and all earlier writes become
    /// durable. If the node fails to request a necessary fsync, data is missing on the disk, and
    /// the checkers report this.
    pub(crate) fn complete(&mut self, write: &Write) -> Result<(), <E::Store as Store>::Error> {
        if !write.must_sync {
            self.unsynced.push(write.clone());
            return Ok(());
        }
        self.sync()?;
        self.make_durable(write)
    }

    fn make_durable(&mut self, write: &Write) -> Result<(), <E::Store as Store>::Error> {
        if self.fault == EmbedderFault::LosesEntries && !write.entries.is_empty() {
            self.before_last_entries = Some((self.durable.clone(), self.machine.clone()));
        }
        write.write_log(&mut self.durable)?;
        if let Some(restored) = write.snapshot.as_ref().and_then(StateMachine::restored) {
            self.machine = restored;
        }
        let hard_state = write.hard_state.map(|hard_state| match self.fault {
            EmbedderFault::ForgetsVote => HardState {
                voted_for: None,
                ..hard_state
            },
            EmbedderFault::None
            | EmbedderFault::AcknowledgesEarly
            | EmbedderFault::LosesEntries => hard_state,
        });
        if let Some(hard_state) = hard_state {
            self.durable.set_hard_state(hard_state);
        }
        Ok(())
    }

    /// Makes all writes without fsync durable.
    pub(crate) fn sync(&mut self) -> Result<(), <E::Store as Store>::Error> {
        let writes = std::mem::take(&mut self.unsynced);
        writes.iter().try_for_each(|write| self.make_durable(write))
    }

    /// Makes the state machine durable, unless the state machine on disk is newer.
    pub(crate) fn keep_machine(&mut self, machine: &StateMachine<E::Machine>) {
        if machine.applied_index() > self.machine.applied_index() {
            self.machine = machine.clone();
        }
    }

    /// Returns a state machine that has applied nothing.
    pub(crate) fn empty_machine(&self) -> StateMachine<E::Machine> {
        StateMachine::new(self.first_members.clone())
    }

    /// Returns the last index that was removed from the log.
    pub(crate) fn compacted(&self) -> LogIndex {
        self.durable.first_index().unwrap_or_default().previous()
    }

    /// Restores the snapshot of the log if the state machine lacks compacted entries.
    pub(crate) fn restore_if_behind(&mut self, id: NodeId) {
        if self.machine.applied_index() < self.compacted() {
            let snapshot = self.durable.snapshot(self.compacted(), id).ok();
            if let Some(restored) = snapshot.as_ref().and_then(StateMachine::restored) {
                self.machine = restored;
            }
        }
    }

    /// Returns the disk after the loss of its state machine, and of all entries after `kept`. The
    /// term and the vote remain. Returns `None` if the log is compacted.
    pub(crate) fn truncated(&self, kept: LogIndex) -> Option<Self> {
        let kept = kept.min(self.durable.last_index().ok()?);
        let mut disk = Some(Self::new(&self.first_members)).filter(|_| self.compacted().0 == 0)?;
        for index in (1..=kept.0).map(LogIndex) {
            let request = EntriesRequest::new(index, index, u64::MAX, Purpose::Scan);
            let entries = self.durable.entries(&request).ok()?;
            disk.durable.append(&entries).ok()?;
        }
        let hard_state = self.durable.hard_state();
        disk.durable.set_hard_state(HardState {
            commit_index: hard_state.committed().min(kept),
            ..hard_state
        });
        Some(disk)
    }

    /// Simulates the effect of a crash on the disk. The first `kept` pending writes become durable,
    /// and the other pending writes are lost. If `synced` is true, completed writes without an
    /// fsync also become durable.
    pub(crate) fn crash(
        &mut self,
        kept: usize,
        synced: bool,
    ) -> Result<(), <E::Store as Store>::Error> {
        let mut pending = std::mem::take(&mut self.pending);
        for write in pending.drain(..).take(kept) {
            self.complete(&write)?;
        }
        if synced {
            self.sync()?;
        }
        self.unsynced.clear();
        if self.fault == EmbedderFault::LosesEntries {
            self.lose_entries();
        }
        Ok(())
    }

    /// Removes the last write with entries from the disk, although it was acknowledged. The term
    /// and the vote do not change.
    fn lose_entries(&mut self) {
        let Some((mut log, machine)) = self.before_last_entries.take() else {
            return;
        };
        let hard_state = self.durable.hard_state();
        let last = log.last_index().unwrap_or_default();
        log.set_hard_state(HardState {
            commit_index: hard_state.committed().min(last),
            ..hard_state
        });
        self.durable = log;
        self.machine = machine;
    }

    /// Saves a snapshot of the state machine. Returns the last index up to which the log may be
    /// compacted. This index is at most the durable commit index, because a node cannot start if
    /// entries after its commit index are compacted.
    pub(crate) fn save_snapshot(&mut self, machine: &StateMachine<E::Machine>) -> Option<LogIndex> {
        self.sync().ok()?;
        self.keep_machine(machine);
        self.durable.save_snapshot(machine.snapshot()).ok()?;
        let committed = self.durable.hard_state().committed();
        Some(machine.applied_index().min(committed))
    }

    /// Compacts the log. Returns whether there were any entries to compact.
    pub(crate) fn compact(&mut self, through: LogIndex) -> bool {
        let is_new = self
            .durable
            .first_index()
            .is_ok_and(|first| through >= first);
        is_new && self.durable.compact(through).is_ok()
    }

    /// Returns whether the given entry is on the disk, in the log or in a snapshot.
    pub(crate) fn holds(&self, id: LogId) -> bool {
        let is_compacted = self
            .durable
            .first_index()
            .is_ok_and(|first| id.index < first);
        is_compacted || self.durable.term(id.index) == Ok(id.term)
    }
}

#[cfg(test)]
mod tests {
    use almadia::{Entries, Entry, LogId, LogIndex, Payload, Storage, Term};

    use super::{ConfState, Disk, Write};
    use crate::embedder::Simulated;

    /// Creates a write with one entry.
    fn write(index: u64, must_sync: bool) -> Write {
        let entry = Entry {
            id: LogId {
                term: Term(1),
                index: LogIndex(index),
            },
            payload: Payload::Data(Default::default()),
            context: Default::default(),
        };
        Write {
            entries: vec![Entries::from_iter([entry])],
            must_sync,
            ..Write::default()
        }
    }

    /// Returns the last index of the log after the given writes and a crash.
    fn left(writes: &[Write], synced: bool) -> u64 {
        let mut disk = Disk::<Simulated>::new(&ConfState::default());
        for write in writes {
            disk.complete(write).expect("it suits");
        }
        disk.crash(0, synced).expect("it suits");
        disk.durable.last_index().expect("it can be read").0
    }

    #[test]
    fn what_is_not_synced_is_lost_in_a_crash() {
        assert_eq!(left(&[write(1, true), write(2, false)], false), 1);
        assert_eq!(left(&[write(1, true), write(2, false)], true), 2);
    }

    #[test]
    fn an_fsync_makes_durable_what_was_written_before() {
        assert_eq!(left(&[write(1, false), write(2, true)], false), 2);
    }
}
