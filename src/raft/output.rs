//! Creates each [`Ready`]: the results since the last one, the state to write, and the entries to
//! apply.
//!
//! Decides when there is a `Ready` and what it contains. Also owns the rule that messages wait for
//! the write that they depend on. Does not depend on the role, with one exception: a leader creates
//! its messages only when the embedder requests a `Ready`.

use alloc::boxed::Box;

use super::core::Core;
use super::durability::Write;
use super::{Raft, Role};
use crate::error::{Halted, TransferOutcome};
use crate::event::Event;
use crate::ready::Ready;
use crate::storage::{Storage, StorageError};
use crate::types::{HardState, LogIndex};

impl<S: Storage> Core<S> {
    #[inline(always)]
    pub(crate) fn has_output(&self) -> bool {
        self.next_ready.is_due() || self.has_work()
    }

    /// Returns whether there is anything to write or to apply.
    #[inline(always)]
    pub(super) fn has_work(&self) -> bool {
        self.log.has_unpersisted()
            || self.commit_is_news()
            || self.vote_is_news()
            || self.has_unapplied()
    }

    /// Returns whether there is anything to apply.
    #[inline(always)]
    pub(super) fn has_unapplied(&self) -> bool {
        // Usually the first comparison decides.
        let max_bytes = self.config.max_committed_bytes_per_ready;
        self.log.applying() < self.log.commit_index()
            && self.log.has_unapplied(self.may_apply(), max_bytes)
    }

    /// Frees unused buffer memory.
    pub(crate) fn give_back_buffers(&mut self) {
        self.next_ready.give_back();
        self.log.give_back_buffers();
        self.durability.give_back_buffers();
        self.reads.give_back_buffers();
    }

    pub(super) fn vote_is_news(&self) -> bool {
        let HardState {
            current_term,
            voted_for,
            commit_index: _,
        } = self.handed_out;
        (current_term, voted_for) != self.vote()
    }

    pub(super) fn commit_is_news(&self) -> bool {
        self.handed_out.commit_index != self.log.commit_index()
    }

    /// Returns whether the next write needs the hard state for its commit index. One that
    /// `take_write` has kept back causes no write of its own.
    #[inline(always)]
    pub(super) fn stores_commit(&self) -> bool {
        self.commit_is_news() || self.log.reports.has_deferred_commit && self.log.has_unpersisted()
    }

    /// Returns the index up to which the embedder can apply committed entries. Usually, this is the
    /// end of the durable log. The configuration can allow the embedder to apply a number of later
    /// entries before they are durable.
    ///
    /// If the node waits for a snapshot with the members of its group, returns zero, so that the
    /// embedder receives no entries. The entries could contain membership changes, which cannot be
    /// applied to an unknown membership. A state that the embedder has discarded gets none either.
    ///
    /// A membership change waits for a write (Thesis 4.1, Deviation D12).
    #[inline(always)]
    fn may_apply(&self) -> LogIndex {
        if self.awaits_membership() || self.unapplied.lacks_state() {
            return LogIndex::ZERO;
        }
        if self.durability.withholds_change(&self.config) || self.awaits_term() {
            return self.durability.commit_index();
        }
        self.durability.log() + self.config.max_apply_unpersisted_entries
    }

    /// Returns whether the next entry to apply waits until the current term is durable. After a
    /// restart, an applied entry in the log counts as committed, so the node must still have the
    /// term of that commit (Leader Completeness, Deviation D13). An entry of the current term need
    /// not wait, because no disk has it without its term.
    fn awaits_term(&self) -> bool {
        self.durability.vote().0 < self.current_term
            && !self.log.applies_next_from(self.current_term)
    }

    /// Adds the next entries to apply to `ready`. Removes the durable ones among them from the
    /// memory of the log. But entries from index `needed_from` on stay in this memory, because
    /// peers may still need them.
    ///
    /// Stops before a membership change that waits for a write. Requests an fsync if that is the
    /// write of its commit.
    fn take_unapplied(
        &mut self,
        ready: &mut Ready,
        needed_from: LogIndex,
    ) -> Result<(), StorageError> {
        let max_bytes = self.config.max_committed_bytes_per_ready;
        let may_apply = self.may_apply();
        let unneeded = self.durability.log().min(needed_from.previous());
        let committed = &mut ready.committed_entries;
        let mut taken = self
            .log
            .take_unapplied(may_apply, unneeded, max_bytes, committed)?;
        let limit = self.durability.change_limit(&self.config);
        if let Some(change) = self.unapplied.note_changes(committed, limit) {
            taken = self.log.put_back(change, committed);
            self.durability.withhold_change(change);
            ready.must_sync = self.config.sync_commit_of_changes;
        }
        if let Some((last, bytes)) = taken {
            self.log.await_applied(last, bytes);
            ready.applies_to = Some(last);
        }
        Ok(())
    }

    /// Fills `ready` with the state that the embedder must persist: a snapshot, entries, and the
    /// hard state.
    fn take_unpersisted(&mut self, ready: &mut Ready) {
        let commit_changed = self.stores_commit();
        ready.snapshot = self.log.take_snapshot();
        let snapshot_index = ready
            .snapshot
            .as_ref()
            .map(|snapshot| snapshot.last_included.index);
        if snapshot_index.is_some() {
            ready.applies_to = snapshot_index;
            // The snapshot can set back a state machine that was ahead of its log.
            if self.config.reads_wait_for_apply {
                self.withhold_early_reads(&mut ready.read_states);
            }
        }
        let log_through = self.log.take_unpersisted(&mut ready.entries);

        let must_sync_hard_state = ready.must_sync || self.vote_is_news();
        if must_sync_hard_state || commit_changed {
            let hard_state = self.hard_state_to_store();
            self.handed_out = hard_state.without_marker();
            self.log.reports.has_deferred_commit = false;
            ready.hard_state = Some(hard_state);
        }
        if must_sync_hard_state || snapshot_index.is_some() || log_through.is_some() {
            ready.must_sync = true;
            let log_through = log_through.max(snapshot_index).unwrap_or_default();
            let commit_index = self.handed_out.commit_index;
            self.durability.writing(Write {
                number: ready.number,
                log_through,
                snapshot: snapshot_index,
                vote: self.vote(),
                commit_index,
            });
        }
    }

    /// If all writes are durable, moves the messages in `messages_after_persist` to `messages`. The
    /// embedder can then send them immediately.
    fn free_messages(&self, ready: &mut Ready) {
        if !self.durability.is_writing() && !ready.messages_after_persist.is_empty() {
            let Ready {
                messages,
                messages_after_persist,
                ..
            } = ready;
            messages.append(messages_after_persist);
        }
    }

    /// Keeps the messages that wait for a write, if the embedder may have dropped an earlier one.
    /// It would send them before the next `advance` shows this.
    #[cold]
    fn hold_messages(&mut self, ready: &mut Ready) {
        if !self.log.reports.has_separate_writes && self.durability.awaits_earlier(ready.number) {
            self.durability.hold(&mut ready.messages_after_persist);
        }
    }

    /// Adds the messages that were held for the writes up to this number to the next `Ready`.
    #[cold]
    pub(super) fn release_held_messages(&mut self, number: u64) {
        let messages = &mut self.next_ready.open(self.origin).messages;
        self.durability.release(number, messages);
    }

    /// Returns an error, because the state machine is behind the start of the log. Only `drive`
    /// restores the snapshot of the log. A discarded state waits for that of the leader instead.
    #[cold]
    fn check_start_of_log(&mut self) -> Result<(), StorageError> {
        if self.unapplied.awaits_new_state() {
            return Ok(());
        }
        Err(StorageError::RunLoop(
            "the log begins after Config::applied; restore its snapshot before the start, and pass \
             Snapshot::applied; if it has none, call request_snapshot directly after the start",
        ))
    }

    pub(super) fn report_transfer(&self, outcome: &TransferOutcome) {
        self.emit(&Event::TransferEnded(outcome));
    }

    fn emit_transfer_events(&self, ready: &Ready) {
        ready
            .transfer_outcomes
            .iter()
            .for_each(|outcome| self.report_transfer(outcome));
    }
}

impl<S: Storage> Raft<S> {
    /// Returns whether there is any work for the embedder.
    // Not inlined, so that a loop over idle nodes stays short.
    #[inline(never)]
    pub(crate) fn has_ready(&self) -> bool {
        let core = &self.core;
        let has_something_due =
            matches!(&self.role, Role::Leader(leader) if leader.has_something_due(core));
        core.halted.is_none() && (core.has_output() || has_something_due)
    }

    /// Returns all work that is due, or `None` if there is none.
    pub(crate) fn ready(&mut self) -> Result<Option<Box<Ready>>, Halted> {
        self.core.check_running()?;
        self.core.check_duties()?;
        if let Role::Leader(leader) = &mut self.role {
            if let Err(error) = leader.replicate(&mut self.core) {
                return self.finish(Err(error));
            }
        }
        if self.core.unapplied.awaits_snapshot_of_log() {
            if let Err(error) = self.core.check_start_of_log() {
                return self.finish(Err(error));
            }
        }
        let has_work = self.core.has_work();
        if !has_work && !self.core.next_ready.is_due() {
            return Ok(None);
        }
        // A node that has broken its own rules must not hand out anything.
        self.check_invariants();
        let mut ready = self.core.next_ready.take(self.core.origin);
        ready.number = self.core.durability.next_number();
        ready.is_ahead = self.core.durability.is_writing() || self.core.log.is_applying();
        if ready.is_ahead {
            ready.applies_after = self.core.log.applying();
        }
        if has_work {
            if let Err(error) = self.take_work(&mut ready) {
                return self.finish(Err(error));
            }
        }
        if !ready.must_sync {
            self.core.free_messages(&mut ready);
            if ready.applies_to.is_none() {
                // The embedder need not acknowledge this `Ready`.
                self.release_memory();
            }
        }
        if ready.is_ahead && !ready.messages_after_persist.is_empty() {
            self.core.hold_messages(&mut ready);
        }
        if !ready.transfer_outcomes.is_empty() {
            self.core.emit_transfer_events(&ready);
        }
        Ok(Some(ready))
    }

    // Not inlined, so that the code for a `Ready` that contains only messages stays short.
    #[inline(never)]
    fn take_work(&mut self, ready: &mut Ready) -> Result<(), StorageError> {
        if self.core.has_unapplied() {
            let needed_from = self.needed_from();
            self.core.take_unapplied(ready, needed_from)?;
        }
        self.core.take_unpersisted(ready);
        Ok(())
    }
}
