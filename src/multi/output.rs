//! The output of the nodes: their messages, their writes and their committed entries.
//!
//! Owns the loop over each `Ready`, and the order between the engine and the log: a batch leaves the
//! set only when the changes of the engine on which it relies are durable.

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::mem::{replace, take};

use super::engine::{Engine, Failure};
use super::ids::{GroupId, MachineId};
use super::life::is_split;
use super::log::{Change, Phase, SharedLog, Writes};
use super::parcel::Parcel;
use super::replica::{Replica, halt};
use super::{Groups, Shared};
use crate::error::{AcknowledgeError, Halted};
use crate::message::{Body, Message};
use crate::ready::Ready;
use crate::storage::{Storage, StorageError};
use crate::ticket::Ticket;
use crate::types::{LogId, LogIndex};

/// A log hangs if it returns no batch for this number of election timeouts.
const HANGING_TIMEOUTS: u64 = 5;

impl<E: Engine> Shared<E> {
    /// Returns whether the log hangs. The set then takes no calls and sends no parcels. So its queue
    /// stops growing, and the other machines elect new leaders.
    pub(super) fn is_log_hanging(&self) -> bool {
        self.unwritten_ticks > HANGING_TIMEOUTS * self.settings.election_ticks()
    }
}

/// Turns the refusal of a report into the reason why a replica stops.
pub(super) fn refused(error: AcknowledgeError) -> Halted {
    if let AcknowledgeError::Halted(halted) = error {
        return halted;
    }
    halt(StorageError::other(error))
}

impl<E: Engine, L: SharedLog> Groups<E, L> {
    /// Passes the parcels that are due to `send`, and returns the next batch for the log. Call this
    /// after each input, or once after several, which then share their parcels and their write.
    ///
    /// Several batches can be on their way at once.
    ///
    /// # Errors
    ///
    /// If [`Engine::flush`] or [`Engine::remove`] has failed. The set then does no more work, so end
    /// the process.
    pub fn work(&mut self, send: impl FnMut(Parcel)) -> Result<Option<Writes>, Halted> {
        self.shared.halted.clone().map_or(Ok(()), Err)?;
        let mut touched = take(&mut self.shared.touched);
        let mut rest = touched.iter().copied();
        while let Some(group) = rest.next() {
            self.warm(rest.clone());
            self.process(group, None);
        }
        touched.clear();
        touched.append(&mut self.shared.touched);
        self.shared.touched = touched;
        while let Some((group, machine)) = self.shared.links.next_turn() {
            self.process(group, Some(machine));
        }
        let shared = &mut self.shared;
        let has_writes = !shared.writes.changes.is_empty() || !shared.writes.tickets.is_empty();
        if has_writes && take(&mut shared.needs_flush) {
            let flushed = shared.engine.flush().map_err(halt);
            flushed.inspect_err(|it| shared.halted = Some(it.clone()))?;
        }
        let writes = has_writes.then(|| {
            let spare = shared.spare_writes.take();
            let mut next = spare.unwrap_or_else(|| Writes::new(shared.writes.origin));
            next.number = shared.writes.number + 1;
            replace(&mut shared.writes, next)
        });
        // Without a receipt, the senders stop before their snapshots fill the memory.
        if shared.transfers.blocked_bytes() <= shared.settings.link_bytes {
            shared
                .links
                .note_writes(shared.writes.number - 1, shared.written);
        }
        match shared.is_log_hanging() {
            true => shared.links.flush(drop),
            false => shared.links.flush(send),
        }
        Ok(writes)
    }

    /// Reports that a batch is durable, and that the log returns its changes.
    ///
    /// # Errors
    ///
    /// If the batch belongs to another set or to an earlier start, or if an earlier batch has not
    /// returned yet. The set is then unchanged.
    pub fn written(&mut self, mut writes: Writes) -> Result<(), AcknowledgeError> {
        self.shared.halted.clone().map_or(Ok(()), Err)?;
        if !writes.origin.is_same(self.shared.writes.origin) {
            return Err(AcknowledgeError::ForeignTicket);
        }
        if writes.number != self.shared.written + 1 {
            return Err(AcknowledgeError::TicketSkipped);
        }
        (self.shared.written, self.shared.unwritten_ticks) = (writes.number, 0);
        // The entries are then no longer shared, so the nodes can move them.
        writes.changes.clear();
        let mut tickets = writes.tickets.drain(..);
        while let Some((group, ticket)) = tickets.next() {
            self.warm(tickets.as_slice().iter().map(|it| it.0));
            if let Err(halted) = self.redeem(group, ticket) {
                self.stop(group, halted);
            } else if tickets
                .as_slice()
                .first()
                .is_none_or(|next| next.0 != group)
            {
                self.process(group, None);
            }
        }
        drop(tickets);
        for group in writes.absent.drain(..) {
            self.end_absence(group);
        }
        writes.clear();
        self.shared.spare_writes = Some(writes);
        self.retry_offers(false);
        Ok(())
    }

    /// Returns a ticket to its node, and restores the snapshot that has waited for it.
    fn redeem(&mut self, group: GroupId, ticket: Ticket) -> Result<(), Halted> {
        let shared = &mut self.shared;
        let Some(replica) = self.running.get_mut(&group) else {
            return Ok(());
        };
        replica.node.borrow_buffers(&mut shared.pool);
        let snapshot = match replica.node.written(ticket, &mut shared.messages) {
            // A split or a removal has replaced the node that has made this write.
            Err(AcknowledgeError::ForeignTicket) => return Ok(()),
            written => written.map_err(refused)?,
        };
        // Without an answer, the leader gives no vote to a learner whose restore has failed.
        let restored = snapshot.map_or(Ok(()), |it| replica.restore(&it, shared));
        restored.inspect_err(|_| shared.messages.clear())?;
        for message in shared.messages.drain(..) {
            shared.links.send(group, message);
        }
        Ok(())
    }

    /// Collects all output of a replica. With `turn`, it may use the budget of this link before
    /// the leaders that wait.
    pub(super) fn process(&mut self, group: GroupId, turn: Option<MachineId>) {
        if let Err(halted) = self.ready_loop(group, turn) {
            self.stop(group, halted);
        }
    }

    fn ready_loop(&mut self, group: GroupId, mut turn: Option<MachineId>) -> Result<(), Halted> {
        while let Some(replica) = self.running.get_mut(&group) {
            let shared = &mut self.shared;
            let Some(mut ready) = replica.next_ready(turn.take(), shared)? else {
                replica.finish_work(shared);
                break;
            };
            replica.begin(&mut ready, shared)?;
            let mut entries = ready.committed_entries.iter().flatten();
            if entries.clone().any(is_split) {
                // A split looks at other replicas.
                entries.try_for_each(|entry| self.apply_any(group, entry))?;
                if let Some(replica) = self.running.get_mut(&group) {
                    replica.end(ready, &mut self.shared)?;
                }
                continue;
            }
            entries.try_for_each(|entry| replica.apply(entry, shared))?;
            replica.end(ready, shared)?;
            // This saves the next lookup in the usual case.
            if !replica.node.has_ready() {
                replica.finish_work(shared);
                break;
            }
        }
        Ok(())
    }

    /// Compacts the logs that keep old files alive.
    pub(super) fn compact_crowded(&mut self) {
        for (group, wanted) in self.log.take_crowded() {
            let is_catching_up = self.shared.transfers.is_catching_up(group);
            let wanted = if is_catching_up {
                LogIndex::ZERO
            } else {
                wanted
            };
            let replica = self.running.get(&group);
            let replica = replica.filter(|_| !self.shared.transfers.is_restoring(group));
            if let Some((replica, last)) =
                replica.and_then(|it| Some((it, it.compaction_point(wanted)?)))
            {
                let shared = &mut self.shared;
                // The engine must not fall behind the start of the log in a crash.
                shared.needs_flush = true;
                shared.writes.add(
                    group,
                    Change::HardState(replica.node.hard_state_for_compaction()),
                );
                shared.writes.add(group, Change::Compact(last));
            }
        }
    }
}

impl<C, S: Storage> Replica<C, S> {
    /// Returns the next output of the node, within the budgets of its links.
    fn next_ready<E: Engine>(
        &mut self,
        turn: Option<MachineId>,
        shared: &mut Shared<E>,
    ) -> Result<Option<Box<Ready>>, Halted> {
        self.is_touched = false;
        self.node.borrow_buffers(&mut shared.pool);
        self.node
            .set_budgets(|peer| shared.links.budget(peer, turn));
        self.node.ready()
    }

    /// Sends the messages of a `Ready`, and adds its write to the batch.
    fn begin<E: Engine>(
        &mut self,
        ready: &mut Ready,
        shared: &mut Shared<E>,
    ) -> Result<(), Halted> {
        let write = self.node.take_write(ready).map_err(refused)?;
        self.send(&mut ready.messages, shared);
        let Some(mut write) = write else {
            return Ok(());
        };
        let (group, writes) = (self.group, &mut shared.writes);
        if let Some(snapshot) = write.snapshot() {
            writes.add(group, Change::BeginAfter(snapshot.last_included));
            writes.record(
                group,
                self.node.id(),
                Phase::Restoring(Box::new(snapshot.clone())),
            );
            shared.transfers.begin_restore(group);
            // The engine has admitted it beside its current ranges, so a crash must not undo these.
            shared.needs_flush = true;
        }
        for run in write.entries.drain(..) {
            writes.add(group, Change::Append(run));
        }
        ready.entries = write.entries;
        if let Some(hard_state) = write.hard_state {
            writes.add(group, Change::HardState(hard_state));
        }
        writes.tickets.push((group, write.ticket));
        Ok(())
    }

    fn send<E: Engine>(&mut self, messages: &mut Vec<Message>, shared: &mut Shared<E>) {
        for message in messages.drain(..) {
            if let Body::InstallSnapshot(_) = message.body {
                self.node.storage_mut().snapshot = None;
                shared
                    .transfers
                    .note_sent(self.group, message.to, shared.now);
            } else if let Body::ReadIndexResponse(_) = message.body {
                // The follower can answer only when it knows the commit index.
                self.node.set_skip_commit_broadcast(false);
            }
            shared.links.send(self.group, message);
        }
    }

    /// Reports the entries of a `Ready` as applied, and does the work that follows them.
    fn end<E: Engine<Caller = C>>(
        &mut self,
        mut ready: Box<Ready>,
        shared: &mut Shared<E>,
    ) -> Result<(), Halted> {
        if !ready.committed_entries.is_empty() {
            self.node.applied(self.applied.index()).map_err(refused)?;
        }
        for read in ready.read_states.drain(..) {
            match (self.replies.take_read(&read.context), read.outcome) {
                (Some(caller), Ok(_)) => shared.engine.read(self.group, caller),
                (Some(caller), Err(_)) => shared.engine.finish(caller, Err(Failure::Dropped)),
                (None, _) => {}
            }
        }
        let wanted = ready.snapshot_wanted;
        self.node.recycle(ready);
        wanted.map_or(Ok(()), |index| self.create_snapshot(index, shared))
    }

    /// Acts on the state that the work has left.
    fn finish_work<E: Engine<Caller = C>>(&mut self, shared: &mut Shared<E>) {
        for peer in self.node.starved_peers() {
            shared.links.wait(self.group, peer);
        }
        self.follow_role(shared);
        self.node.return_buffers(&mut shared.pool);
    }

    /// Returns the entry up to which the log can be compacted. It goes beyond `wanted` if no peer
    /// needs the entries.
    fn compaction_point(&self, wanted: LogIndex) -> Option<LogId> {
        let unneeded = self.node.needed_log_start().previous();
        let index = wanted.max(unneeded).min(self.applied.index());
        let term = self.node.term(index).ok()??;
        (index >= self.node.storage().first_index().ok()?).then_some(LogId { term, index })
    }
}
