//! The steps of a recovery for a replica that is closed. They return the changes of its log, which
//! the caller has to write.
//!
//! A recovery first freezes a replica in a new term, and all later steps must have that term. So
//! only one of two concurrent recoveries can change the replica.

use almadia::{AppendEntries, Entry, LogId, LogIndex, Payload, Term};
use bytes::{Bytes, BytesMut};

use super::inventory::Disk;
use super::protocol::{Failure, RecoveryAction, RecoveryStep, decode_entries, failed};
use crate::files::AnyFiles;
use crate::log::{Batch, GroupId, GroupLog};
use crate::machine::ReplicaBackup;
use crate::membership::{CATALOG, recovery_term_of};
use crate::storage::{
    RecoveryFreeze, entries_from, take_over, write_acted_index, write_diverged, write_emptied,
    write_recovery_freeze,
};
use crate::transport::wire::write_frame;

pub(super) fn last_entry(log: &GroupLog<AnyFiles>) -> Result<LogId, Failure> {
    let index = log.last_index();
    Ok(LogId::new(log.term(index).map_err(failed)?.0, index.0))
}

impl RecoveryStep {
    pub(super) const fn id(&self) -> GroupId {
        self.group
    }

    /// Checks this step against the stored freeze and the current term of a replica. Fails with
    /// `Superseded` if another recovery has come first. Returns the freeze to store, or `None` if
    /// it stays as it is.
    pub(super) fn check(
        &self,
        freeze: Option<RecoveryFreeze>,
        term: Term,
    ) -> Result<Option<RecoveryFreeze>, Failure> {
        let freeze = freeze.unwrap_or_default();
        let new = |chosen, keeps_data| RecoveryFreeze {
            term: self.term,
            chosen,
            keeps_data: freeze.keeps_data || keeps_data,
        };
        match &self.action {
            RecoveryAction::Forget => Ok(None),
            RecoveryAction::Freeze if freeze.term.max(recovery_term_of(term.0)) < self.term => {
                Ok(Some(new(None, false)))
            }
            RecoveryAction::Freeze => Err(Failure::Superseded),
            _ if freeze.term != self.term || term.0 > self.term => Err(Failure::Superseded),
            RecoveryAction::Follow(chosen) => Ok(Some(new(Some(chosen.clone()), false))),
            RecoveryAction::SetAside { keeps_data, .. } => Ok(Some(new(None, *keeps_data))),
            RecoveryAction::Append(_) | RecoveryAction::Continue(_) => Ok(None),
        }
    }

    /// Returns whether this step changes the entries, so that no job may open the replica
    /// meanwhile.
    pub(super) const fn changes_log(&self) -> bool {
        !matches!(
            self.action,
            RecoveryAction::Freeze | RecoveryAction::Follow(_)
        )
    }

    /// Returns the entries that this step appends to a log that ends with `last`, or `None` if it
    /// appends nothing. The entries of `Continue` get the term of the recovery, and are committed
    /// at once.
    pub(super) fn entries(&self, last: LogId) -> Result<Option<AppendEntries>, Failure> {
        let commands = match &self.action {
            RecoveryAction::Append(entries) => return decode_entries(entries.clone()).map(Some),
            RecoveryAction::Continue(commands) => commands,
            RecoveryAction::Freeze
            | RecoveryAction::Follow(_)
            | RecoveryAction::SetAside { .. }
            | RecoveryAction::Forget => {
                return Ok(None);
            }
        };
        let entry = |(index, command): (u64, &Bytes)| Entry {
            id: LogId::new(self.term, index),
            payload: Payload::Data(command.clone()),
            context: Bytes::new(),
        };
        Ok(Some(AppendEntries {
            prev_log: last,
            leader_commit: LogIndex(last.index.0 + commands.len() as u64),
            entries: Vec::from_iter((last.index.0 + 1..).zip(commands).map(entry)).into(),
        }))
    }
}

impl Disk {
    /// Prepares one step for a closed replica, and returns the batch that the caller must write to
    /// the log. `SetAside` moves the files at once.
    pub(super) fn change(
        &self,
        step: &RecoveryStep,
        freeze: Option<RecoveryFreeze>,
    ) -> Result<Batch, Failure> {
        let log = self.log.other(step.id());
        let mut batch = Batch::default();
        let freeze = step.check(freeze, log.hard_state().current_term)?;
        if let Some(entries) = step.entries(last_entry(&log)?)? {
            // `take_over` replaces the entries from the first difference on. It fails if the log
            // lacks the entry before the new ones.
            batch = take_over(&log, &entries).ok_or_else(|| failed("its log has changed"))?;
        }
        match step.action {
            RecoveryAction::SetAside { usable_from, .. } => {
                self.set_aside(&log, step.term)?;
                write_emptied(&mut batch, &log, Term(step.term));
                if step.id() == CATALOG {
                    // The host must not act on its emptied catalog before that has reached this
                    // index again.
                    write_acted_index(&mut batch, usable_from);
                }
            }
            // A group is only forgotten while it has no entries.
            RecoveryAction::Forget if log.last_index() == LogIndex::ZERO => batch.remove(step.id()),
            RecoveryAction::Forget => return Err(Failure::Superseded),
            // No majority is left from which the state could differ.
            RecoveryAction::Continue(_) => write_diverged(&mut batch, step.id(), None),
            RecoveryAction::Freeze | RecoveryAction::Append(_) | RecoveryAction::Follow(_) => {}
        }
        freeze.inspect(|it| write_recovery_freeze(&mut batch, step.id(), it));
        Ok(batch)
    }

    /// Saves the entries up to the first damaged one, and renames the snapshots. The log must be
    /// cleared afterwards.
    fn set_aside(&self, log: &GroupLog<AnyFiles>, term: u64) -> Result<(), Failure> {
        let id = log.id();
        let mut prev_log = log.begins_after();
        let label = format!("{}-{term}", self.me);
        let readable = entries_from(log, log.first_index()).map_while(Result::ok);
        let frames = readable.map(|entries| {
            let last = entries.last_id().unwrap_or(prev_log);
            let message = ReplicaBackup::encode_entries(AppendEntries {
                prev_log: std::mem::replace(&mut prev_log, last),
                leader_commit: log.hard_state().commit_index,
                entries,
            });
            let mut frame = BytesMut::new();
            write_frame(&mut frame, |out| out.extend_from_slice(&message));
            Ok(frame.freeze())
        });
        let name = format!("{label}-{:016x}.entries", id.0);
        self.snapshots
            .write_set_aside(&name, frames)
            .map_err(failed)?;
        self.snapshots.set_aside(id, &label).map_err(failed)?;
        tracing::warn!(group = %id, "a recovery has found this replica damaged. Its files now have names that end with `.set-aside`");
        Ok(())
    }
}
