//! Separates the write of a `Ready` from its other work, and releases what has waited for it.
//!
//! Owns the rules of tickets: each belongs to one run of one node, and they return in their order.

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::mem::take;

use super::Raft;
use crate::entry::Snapshot;
use crate::error::AcknowledgeError;
use crate::message::Message;
use crate::ready::Ready;
use crate::storage::Storage;
use crate::ticket::{PendingWrite, Ticket};
use crate::types::HardState;

impl<S: Storage> Raft<S> {
    /// Removes the write from a `Ready`, and holds the messages that wait for it or for an earlier
    /// one. A new commit index needs no fsync, so it waits for the next write.
    pub(crate) fn take_write(
        &mut self,
        ready: &mut Ready,
    ) -> Result<Option<PendingWrite>, AcknowledgeError> {
        let number = ready.number;
        if !ready.origin.is_same(self.core.origin) {
            return Err(AcknowledgeError::ForeignReady { number });
        }
        if number != self.core.durability.last_ready() {
            return Err(AcknowledgeError::NotLatest);
        }
        match self.core.durability.is_writing() {
            true => self.core.durability.hold(&mut ready.messages_after_persist),
            false => ready.messages.append(&mut ready.messages_after_persist),
        }
        let reports = &mut self.core.log.reports;
        reports.has_separate_writes = true;
        let hard_state = ready.hard_state.take();
        if !take(&mut ready.must_sync) {
            reports.has_deferred_commit |= hard_state.is_some();
            return Ok(None);
        }
        if ready.snapshot.is_some() {
            // The restore follows `written`, and no entry to apply comes with a snapshot.
            ready.applies_to = None;
        }
        Ok(Some(PendingWrite {
            entries: take(&mut ready.entries),
            hard_state,
            ticket: Ticket {
                origin: ready.origin,
                number,
                snapshot: ready.snapshot.take(),
            },
        }))
    }

    /// Returns the latest hard state of any `Ready`. Before the first one, the state machine can be
    /// ahead of its commit index.
    pub(crate) fn hard_state_for_compaction(&self) -> HardState {
        let (mut hard_state, log) = (self.core.handed_out, &self.core.log);
        let applied = log.last_applied().min(log.commit_index());
        hard_state.commit_index = hard_state.commit_index.max(applied);
        match self.core.config.witness {
            true => hard_state.marked_by_witness(),
            false => hard_state,
        }
    }

    /// Notes that the write of a ticket is durable, and adds the messages that have waited for it.
    pub(crate) fn written(
        &mut self,
        ticket: Ticket,
        messages: &mut Vec<Message>,
    ) -> Result<Option<Box<Snapshot>>, AcknowledgeError> {
        self.core.check_running()?;
        if !ticket.origin.is_same(self.core.origin) {
            return Err(AcknowledgeError::ForeignTicket);
        }
        if self.core.durability.awaits_earlier(ticket.number) {
            return Err(AcknowledgeError::TicketSkipped);
        }
        let earlier = messages.len();
        self.core.durability.release(ticket.number, messages);
        // The storage can still show that it lacks the write.
        let persisted = self.persisted(ticket.number);
        persisted.inspect_err(|_| messages.truncate(earlier))?;
        Ok(ticket.snapshot)
    }
}
