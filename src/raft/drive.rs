//! The implementation of `RawNode::drive`: the run loop of a node that waits for its disk.
//!
//! Owns the order in which the methods of the embedder's [`Duties`] are called. Messages wait for
//! the write that they depend on. Entries are applied once they are durable. Reads are answered
//! once their index is applied. Other modules decide which work is due. Their decisions are the
//! same as for a `Ready`.

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::mem::take;
use core::slice;

use bytes::Bytes;

use super::core::{Core, SnapshotRequest};
use super::past_members::PastMembers;
use super::{Next, Raft, Role};
use crate::duties::{Committed, Duties, LogWrite};
use crate::entry::{Entries, Payload, Snapshot};
use crate::error::{DriveError, Halted};
use crate::membership::Membership;
use crate::message::Message;
use crate::storage::{Storage, StorageError};
use crate::types::LogIndex;

impl<S: Storage> Raft<S> {
    /// Calls the methods of the embedder's [`Duties`] until no work is left.
    pub(crate) fn drive(
        &mut self,
        duties: &mut (impl Duties<S> + ?Sized),
    ) -> Result<(), DriveError> {
        self.core.check_running()?;
        self.core.check_duties()?;
        self.check_nothing_outstanding()?;
        self.core.is_driving = true;
        let result = self.work_through(duties);
        self.core.is_driving = false;
        Ok(result.map_err(|error| self.core.halt(error))?)
    }

    /// Checks that the embedder has finished all work that it has received from `ready`.
    pub(crate) fn check_nothing_outstanding(&self) -> Result<(), DriveError> {
        let log = &self.core.log;
        if self.core.durability.is_writing() || log.is_applying() || log.awaits_restored() {
            return Err(DriveError::ReadyOutstanding);
        }
        if self.core.unapplied.has_changes() {
            return Err(DriveError::ChangeOutstanding);
        }
        Ok(())
    }

    fn work_through(&mut self, duties: &mut (impl Duties<S> + ?Sized)) -> Result<(), StorageError> {
        if self.core.unapplied.is_any() {
            self.restore_snapshot_of_log(duties)?;
        }
        loop {
            if let Role::Leader(leader) = &mut self.role {
                leader.replicate(&mut self.core)?;
            }
            // A node that has broken its own rules must not send or store anything.
            self.check_invariants();
            let has_new_peers = self.write_and_apply(duties)?;
            if self.core.next_ready.is_due() {
                self.core.deliver_results(duties)?;
            }
            // Without output, no peer needs a message: the log and the commit index have not
            // changed. Exceptions are new peers, and witnesses that waited for this node's own
            // write.
            if !self.core.has_output() && !has_new_peers && !self.owes_witness() {
                self.release_memory();
                return Ok(());
            }
        }
    }

    /// Persists all data that is due. Then does the work that depends on this write: restores a
    /// snapshot, counts this node's own vote, and commits entries. With `syncs_commit`, the commit
    /// index needs an fsync too.
    fn write(
        &mut self,
        duties: &mut (impl Duties<S> + ?Sized),
        syncs_commit: bool,
    ) -> Result<(), StorageError> {
        let Some(snapshot) = self.core.persist(duties, syncs_commit)? else {
            return Ok(());
        };
        if let Some(snapshot) = &snapshot {
            self.restore(duties, snapshot)?;
        }
        let next = match &mut self.role {
            Role::Candidate(candidate) => candidate.outcome(&self.core),
            Role::Leader(leader) => {
                leader.commit(&mut self.core);
                Next::Stay
            }
            Role::Follower(_) | Role::PreCandidate(_) => Next::Stay,
        };
        self.transition(next)
    }

    /// Restores the state machine from a snapshot that is durable in the log.
    fn restore(
        &mut self,
        duties: &mut (impl Duties<S> + ?Sized),
        snapshot: &Snapshot,
    ) -> Result<(), StorageError> {
        let index = snapshot.last_included.index;
        self.core.log.snapshot_persisted(index);
        duties.restore(self.core.log.storage_mut(), snapshot)?;
        self.core.restored_through(index);
        self.core.unapplied.state_replaced(index);
        self.count_as_applied(index)
    }

    /// Restores the state machine from the snapshot at the start of the log. This is necessary if
    /// the node was stopped after this snapshot had been stored, but before it had been restored.
    #[cold]
    fn restore_snapshot_of_log(
        &mut self,
        duties: &mut (impl Duties<S> + ?Sized),
    ) -> Result<(), StorageError> {
        let unapplied = &self.core.unapplied;
        if !unapplied.awaits_snapshot_of_log() || unapplied.awaits_new_state() {
            return Ok(());
        }
        let at_least = self.core.log.last_applied();
        let snapshot = self.core.log.storage().snapshot(at_least, self.core.id());
        if snapshot == Err(StorageError::TemporarilyUnavailable) {
            return Err(StorageError::Contract(
                "the log begins behind Config::applied, but there is no snapshot to restore",
            ));
        }
        let snapshot = snapshot?;
        let last = snapshot.last_included;
        let membership = Membership::try_from(&snapshot.conf_state).ok();
        let (Some(membership), true) = (membership, self.core.log.restores(last)?) else {
            return Err(StorageError::Contract(
                "the snapshot is not of this log, or too old",
            ));
        };
        duties.restore(self.core.log.storage_mut(), &snapshot)?;
        self.core.unapplied.forget_snapshot_of_log();
        self.core.log.restored_at_start(last.index);
        self.core.past_members = PastMembers::since(last.index);
        if self.core.awaits_membership() {
            self.core.snapshot_request = SnapshotRequest::None;
        }
        if self.core.membership != membership {
            self.use_membership(membership)?;
        }
        self.count_as_applied(last.index)
    }

    /// Persists all data that is due, and applies committed entries that are durable. Returns
    /// whether they contained membership changes. These can need a second write, which makes their
    /// commit durable (Deviation D12).
    fn write_and_apply(
        &mut self,
        duties: &mut (impl Duties<S> + ?Sized),
    ) -> Result<bool, StorageError> {
        let mut waiting = None;
        // With only one call of `write`, the compiler can inline the embedder's `persist`.
        let (last, has_changes) = loop {
            self.write(duties, waiting.is_some())?;
            if let Some(last) = waiting {
                break (last, true);
            }
            if !self.core.has_unapplied() {
                return Ok(false);
            }
            let needed_from = self.needed_from();
            let Some(last) = self.core.take_committed(needed_from)? else {
                return Ok(false);
            };
            let has_changes = self
                .core
                .next_ready()
                .committed_entries
                .iter()
                .any(has_change);
            if !has_changes || self.core.may_apply_changes() {
                break (last, has_changes);
            }
            waiting = Some(last);
        };
        if has_changes {
            self.apply_with_changes(duties)?;
        } else {
            let runs = &mut self
                .core
                .next_ready
                .open(self.core.origin)
                .committed_entries;
            duties.apply(self.core.log.storage_mut(), &Committed::new(runs), None)?;
            runs.clear();
        }
        self.count_as_applied(last)?;
        let first_needed = self.needed_log_start();
        duties.keep_log_from(self.core.log.storage_mut(), first_needed);
        Ok(has_changes)
    }

    /// Applies entries with membership changes. Each call of [`Duties::apply`] contains at most one
    /// change, as its last entry. So the embedder can store the new membership together with the
    /// state after that entry.
    #[cold]
    fn apply_with_changes(
        &mut self,
        duties: &mut (impl Duties<S> + ?Sized),
    ) -> Result<(), StorageError> {
        for run in take(&mut self.core.next_ready().committed_entries) {
            let mut start = 0;
            for (at, entry) in run.iter().enumerate() {
                let Payload::Change(change) = &entry.payload else {
                    continue;
                };
                // An impossible change has no effect.
                let membership = self.core.membership.changed(change).ok();
                if let Some(membership) = &membership {
                    self.core.check_knows_founder(membership)?;
                }
                let part = run.slice(start, at + 1);
                let conf_state = membership.as_ref().map(Membership::to_conf_state);
                let committed = Committed::new(slice::from_ref(&part));
                let storage = self.core.log.storage_mut();
                duties.apply(storage, &committed, conf_state.as_ref())?;
                if let Some(membership) = membership {
                    self.change_membership(entry.index(), membership)?;
                }
                start = at + 1;
            }
            let rest = run.slice(start, run.len());
            if !rest.is_empty() {
                let committed = Committed::new(slice::from_ref(&rest));
                duties.apply(self.core.log.storage_mut(), &committed, None)?;
            }
        }
        Ok(())
    }
}

fn send<S>(duties: &mut (impl Duties<S> + ?Sized), messages: &mut Vec<Message>) {
    if !messages.is_empty() {
        duties.send(messages);
        messages.clear();
    }
}

#[inline]
fn has_change(run: &Entries) -> bool {
    let mut payloads = run.iter().map(|entry| &entry.payload);
    payloads.any(|payload| matches!(payload, Payload::Change(_)))
}

impl<S: Storage> Core<S> {
    /// Stops the node if a method of the embedder's `Duties` has panicked. After a panic, the node
    /// does not know which data is durable.
    pub(super) fn check_duties(&mut self) -> Result<(), Halted> {
        if self.is_driving {
            return Err(self.halt(StorageError::Contract("a duty panicked")));
        }
        Ok(())
    }

    /// Sends the messages that depend on no write. Then persists all data that is due as one write,
    /// and sends the messages that depend on this write.
    ///
    /// Returns `None` if there was nothing to write, or no fsync. Otherwise returns
    /// `Some(Some(snapshot))` if the write contained a snapshot, and `Some(None)` if it did not.
    fn persist(
        &mut self,
        duties: &mut (impl Duties<S> + ?Sized),
        syncs_commit: bool,
    ) -> Result<Option<Option<Box<Snapshot>>>, StorageError> {
        let must_sync_hard_state = syncs_commit || self.vote_is_news();
        let commit_changed = self.stores_commit();
        let hard_state =
            (must_sync_hard_state || commit_changed).then(|| self.hard_state_to_store());
        let ready = self.next_ready.open(self.origin);
        send(duties, &mut ready.messages);
        let must_sync = must_sync_hard_state || self.log.has_unpersisted();
        let (mut snapshot, mut log_through) = (None, None);
        if must_sync || commit_changed {
            if let Some(hard_state) = hard_state {
                self.handed_out = hard_state.without_marker();
                self.log.reports.has_deferred_commit = false;
            }
            if must_sync {
                snapshot = self.log.take_snapshot();
                log_through = self.log.take_unpersisted(&mut ready.entries);
                if let Some(snapshot) = &snapshot {
                    log_through = log_through.max(Some(snapshot.last_included.index));
                }
            }
            let write = LogWrite {
                snapshot: snapshot.as_deref(),
                entries: &mut ready.entries,
                hard_state,
                must_sync,
            };
            duties.persist(self.log.storage_mut(), write)?;
        }
        // If nothing was written, these messages have waited for an earlier `Ready`, which is
        // durable now.
        send(duties, &mut ready.messages_after_persist);
        if !must_sync {
            return Ok(None);
        }
        ready.entries.clear();
        let vote = (self.current_term, self.voted_for);
        let commit_index = self.handed_out.commit_index;
        self.durability.written(log_through, vote, commit_index);
        self.confirm_durable(log_through.is_some(), snapshot.is_some())?;
        Ok(Some(snapshot))
    }

    /// Adds committed entries to the next `Ready`, so that the embedder can apply them. Returns
    /// their last index, or `None` if `Storage` cannot return them now. The entries before index
    /// `needed_from` leave the memory of the log. Later entries remain there, because peers may
    /// still need them.
    fn take_committed(&mut self, needed_from: LogIndex) -> Result<Option<LogIndex>, StorageError> {
        let max_bytes = self.config.max_committed_bytes_per_ready;
        let persisted = self.durability.log();
        let unneeded = persisted.min(needed_from.previous());
        let committed = &mut self.next_ready.open(self.origin).committed_entries;
        let taken = self
            .log
            .take_unapplied(persisted, unneeded, max_bytes, committed)?;
        Ok(taken.map(|(last, _)| last))
    }

    /// Returns whether no change among the entries to apply needs a further write.
    #[cold]
    fn may_apply_changes(&mut self) -> bool {
        let limit = self.durability.change_limit(&self.config);
        let entries = self.next_ready().committed_entries.iter().flatten();
        let mut changes = entries.filter(|it| matches!(it.payload, Payload::Change(_)));
        changes.all(|it| it.index() <= limit)
    }

    /// Passes the results of reads and transfers to the embedder. Also requests a snapshot if a
    /// peer needs one.
    fn deliver_results(
        &mut self,
        duties: &mut (impl Duties<S> + ?Sized),
    ) -> Result<(), StorageError> {
        let applied = self.log.last_applied();
        self.withhold_next_reads();
        let reads = take(&mut self.next_ready().read_states);
        reads.into_iter().for_each(|read| duties.answer_read(read));
        for outcome in take(&mut self.next_ready().transfer_outcomes) {
            self.report_transfer(&outcome);
            duties.end_transfer(outcome);
        }
        // No snapshot beyond the applied index can be created yet. If a peer needs such a snapshot,
        // the leader tries again when the peer answers a heartbeat.
        let wanted = self.next_ready().snapshot_wanted.take();
        if wanted.is_some_and(|at_least| at_least <= applied) {
            let snapshot = Snapshot {
                last_included: self.log.id_or_zero(applied)?,
                conf_state: self.membership.to_conf_state(),
                data: Bytes::new(),
            };
            duties.create_snapshot(self.log.storage_mut(), snapshot);
        }
        Ok(())
    }
}
