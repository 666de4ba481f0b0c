//! Acknowledgements from the embedder: writes that are durable, and entries that are applied.
//!
//! Owns the consequences of an acknowledgement: a candidate's own vote counts, entries are
//! committed, and memory is released. Rejects an acknowledgement of work that the embedder has not
//! received.

use alloc::boxed::Box;

use super::core::Core;
use super::past_members::PastMembers;
use super::{Next, Raft, Role};
use crate::error::{AcknowledgeError, Halted};
use crate::event::Event;
use crate::ready::Ready;
use crate::storage::{Acknowledged, Storage, StorageError};
use crate::types::LogIndex;

impl<S: Storage> Core<S> {
    /// Keeps the memory of a `Ready` for the next one. Drops the `Ready` instead if another node
    /// has created it.
    pub(crate) fn recycle(&mut self, ready: Box<Ready>) {
        if ready.origin.is_same(self.origin) {
            let reports = &mut self.log.reports;
            reports.has_separate_writes |= ready.must_sync;
            reports.has_separate_entries |= ready.applies_to.is_some();
            self.next_ready.recycle(ready);
        }
    }

    /// Stops counting the size of the entries that the embedder has received. They remain
    /// unapplied.
    pub(crate) fn allow_more_committed(&mut self) {
        self.log.reports.has_separate_entries = true;
        if self.log.is_applying() {
            let applying = self.log.applying();
            self.log.free_outstanding(applying);
            self.log.await_applied(applying, 0);
        }
    }

    /// Notes that the state machine contains everything up to `index`. If this includes a snapshot
    /// that was not restored before, the membership of the snapshot takes effect.
    pub(super) fn restored_through(&mut self, index: LogIndex) {
        if let Some((last_included, membership)) = self.unapplied.restored(index) {
            self.past_members = PastMembers::since(last_included);
            self.membership = membership;
            self.emit(&Event::MembershipChanged(&self.membership));
        }
    }

    /// Notes that the embedder has reported everything up to `index` as applied. Returns the index
    /// up to which entries really count as applied. Usually, this is `index`. It is lower if the
    /// embedder has not passed a membership change to `apply_conf_change` yet. Called only if a
    /// change, a snapshot or a read waits for this report.
    #[cold]
    fn note_reported(&mut self, index: LogIndex) -> LogIndex {
        self.restored_through(index);
        let timeout_ticks = self.config.election_timeout_ticks;
        self.unapplied
            .reported(index, &self.membership, timeout_ticks)
    }

    /// Reports the durable state to the storage, which can compare this state with its own data.
    #[inline(always)]
    pub(super) fn confirm_durable(
        &mut self,
        has_entries: bool,
        has_snapshot: bool,
    ) -> Result<(), StorageError> {
        // A later write may already have replaced the stored log with a snapshot.
        let is_sampled = (has_snapshot || has_entries && self.samples.take())
            && self.log.begins_after() <= self.durability.log();
        let (current_term, voted_for) = self.durability.vote();
        let durable = self.durability.log();
        let mut last_log = self.log.last();
        if durable != last_log.index {
            last_log = self.log.id_or_zero(durable)?;
        }
        let acknowledged = Acknowledged {
            last_log,
            current_term,
            voted_for,
            is_sampled,
        };
        self.log.storage().acknowledged(&acknowledged)
    }
}

impl<S: Storage> Raft<S> {
    /// Processes a `Ready` that the embedder returns: its write is durable, and its committed
    /// entries are applied.
    ///
    /// Returns an error if the `Ready` contains work that this node has not handed out. In this
    /// case, nothing is acknowledged. Otherwise returns whether anything was waiting for this
    /// acknowledgement.
    pub(crate) fn done(&mut self, ready: Box<Ready>) -> Result<bool, AcknowledgeError> {
        self.core.check_running()?;
        let (number, applies_to) = (ready.number, ready.applies_to);
        if !ready.origin.is_same(self.core.origin) {
            return Err(AcknowledgeError::ForeignReady { number });
        }
        let handed_out = self.core.log.applying();
        if let Some(index) = applies_to.filter(|&index| index > handed_out) {
            return Err(AcknowledgeError::NotHandedOut { index, handed_out });
        }
        self.core.durability.check(number)?;
        let is_news = self.core.durability.is_writing() || applies_to.is_some();
        if ready.is_ahead {
            self.check_none_skipped(&ready)?;
        }
        self.core.next_ready.recycle(ready);
        // If nothing was waiting, the memory has been released already.
        if is_news {
            let persisted = self.note_persisted(number);
            let result = match applies_to {
                Some(index) => {
                    self.core.log.reports.has_advanced_entries = true;
                    persisted.and_then(|()| self.note_applied(index))
                }
                None => persisted,
            };
            self.finish_acknowledgement(result)?;
        }
        Ok(is_news)
    }

    /// Stops the node if the embedder returns this `Ready`, but has not acknowledged the work of an
    /// earlier one. This acknowledgement would cover that work too.
    #[cold]
    fn check_none_skipped(&mut self, ready: &Ready) -> Result<(), Halted> {
        let core = &mut self.core;
        let needs_entries = ready.applies_to.is_some() || core.log.reports.advances_entries();
        if core.durability.awaits_earlier(ready.number)
            || needs_entries && core.log.awaits_earlier(ready.applies_after.next())
        {
            return Err(core.halt(StorageError::RunLoop(
                "an earlier Ready was dropped; return each Ready to advance in order, and start the \
                 node again after an error in the loop",
            )));
        }
        Ok(())
    }

    /// Notes that all writes up to the `Ready` with this number are durable.
    pub(crate) fn persisted(&mut self, number: u64) -> Result<(), AcknowledgeError> {
        self.core.check_running()?;
        let is_news = self.core.durability.is_writing();
        let result = self.note_persisted(number);
        self.core.log.reports.has_separate_writes |= is_news && result.is_ok();
        self.finish_acknowledgement(result)
    }

    /// Notes that the state machine contains everything up to `index`.
    pub(crate) fn applied(&mut self, index: LogIndex) -> Result<(), AcknowledgeError> {
        self.core.check_running()?;
        let is_news = self.core.log.is_applying();
        let result = self.note_applied(index);
        if is_news && result.is_ok() {
            self.core.log.reports.has_separate_entries = true;
        }
        self.finish_acknowledgement(result)
    }

    fn finish_acknowledgement(
        &mut self,
        result: Result<(), AcknowledgeError>,
    ) -> Result<(), AcknowledgeError> {
        match result {
            Ok(()) => {
                self.release_memory();
                Ok(())
            }
            Err(AcknowledgeError::Halted(halted)) => Ok(self.finish(Err(halted.error))?),
            Err(refusal) => Err(refusal),
        }
    }

    fn note_persisted(&mut self, number: u64) -> Result<(), AcknowledgeError> {
        let before = self.core.durability.log();
        let was_writing = self.core.durability.is_writing();
        let snapshot = self.core.durability.acknowledge(number)?;
        if let Some(snapshot) = snapshot {
            self.core.log.snapshot_persisted(snapshot);
        }
        if was_writing {
            let has_entries = self.core.durability.log() > before;
            let result = self.core.confirm_durable(has_entries, snapshot.is_some());
            result.map_err(|error| Halted { error })?;
            if self.core.durability.holds_messages() {
                self.core.release_held_messages(number);
            }
        }
        let next = match &mut self.role {
            Role::Candidate(candidate) => candidate.outcome(&self.core),
            Role::Leader(leader) => {
                if self.core.durability.log() > before {
                    leader.commit(&mut self.core);
                }
                Next::Stay
            }
            Role::Follower(_) | Role::PreCandidate(_) => Next::Stay,
        };
        Ok(self.transition(next).map_err(|error| Halted { error })?)
    }

    fn note_applied(&mut self, index: LogIndex) -> Result<(), AcknowledgeError> {
        let handed_out = self.core.log.applying();
        if index > handed_out {
            return Err(AcknowledgeError::NotHandedOut { index, handed_out });
        }
        if self.core.log.needs_unpersisted_snapshot(index) {
            return Err(AcknowledgeError::NotPersisted(index));
        }
        let counted = match self.core.unapplied.is_any() {
            true => {
                self.note_new_state(index)?;
                self.core.note_reported(index)
            }
            false => index,
        };
        self.core.log.free_outstanding(index);
        let result = self.count_as_applied(counted);
        Ok(result.map_err(|error| Halted { error })?)
    }

    /// Ends the wait for a discarded state, if a report of `index` proves the restore of its
    /// replacement.
    #[cold]
    fn note_new_state(&mut self, index: LogIndex) -> Result<(), AcknowledgeError> {
        let core = &mut self.core;
        if core.log.is_installing_snapshot() {
            // A snapshot can end with an applied entry, so the log alone would accept this report.
            let is_restore = core.unapplied.lacks_state()
                && !core.log.has_waiting_snapshot()
                && index >= core.log.begins_after()
                && !core.log.awaits_from(index);
            return match is_restore {
                true => Err(AcknowledgeError::NotPersisted(index)),
                false => Ok(()),
            };
        }
        if !core.unapplied.state_replaced(index) {
            return Ok(());
        }
        // The report may cover only work that the embedder had received before the snapshot. No
        // further report need follow, so the node asks for another snapshot.
        match core.log.awaits_from(index) {
            true => Ok(self.replace_state()?),
            false => Ok(()),
        }
    }

    /// Counts all entries up to `index` as applied. The membership changes among them must already
    /// be in effect.
    pub(super) fn count_as_applied(&mut self, index: LogIndex) -> Result<(), StorageError> {
        self.core.log.applied_to(index);
        if self.core.unapplied.reads() > 0 {
            self.core.release_reads();
        }
        let next = match &mut self.role {
            Role::Leader(leader) => {
                if self.core.pending_changes.is_some() {
                    self.core.drop_applied_changes();
                    leader.commit(&mut self.core);
                }
                leader.leave_joint_if_due(&mut self.core);
                Next::Stay
            }
            Role::Follower(follower) if follower.is_to_take_over(&self.core) => Next::TakeOver,
            Role::Follower(_) | Role::PreCandidate(_) | Role::Candidate(_) => Next::Stay,
        };
        self.transition(next)
    }

    /// Removes entries from memory that are no longer needed there.
    pub(super) fn release_memory(&mut self) {
        let persisted = self.core.durability.log();
        let max_tail_bytes = self.core.config.max_tail_bytes;
        if self.core.log.may_release(persisted, max_tail_bytes) {
            self.release(persisted, max_tail_bytes);
        }
    }

    // Not inlined, because there is usually nothing to release: applied entries have been moved
    // out.
    #[inline(never)]
    fn release(&mut self, persisted: LogIndex, max_tail_bytes: u64) {
        let needed_from = self.needed_from();
        self.core
            .log
            .release(persisted, needed_from, max_tail_bytes);
    }

    /// Returns the index of the first entry that a peer still needs from the memory of this node.
    /// If there is none, returns the index after the end of the log.
    pub(super) fn needed_from(&self) -> LogIndex {
        match &self.role {
            Role::Leader(leader) if self.core.log.is_in_memory() => leader.needed_from(&self.core),
            Role::Follower(_) | Role::PreCandidate(_) | Role::Candidate(_) | Role::Leader(_) => {
                self.core.log.last_index().next()
            }
        }
    }
}
