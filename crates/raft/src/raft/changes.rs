//! Committed membership changes.
//!
//! The `almadia` node counts a change as applied only after a call of `apply_conf_change`. With raft 0.7, an application rejects a
//! change by omitting this call. So this module makes the call for the application, with a change that has no effect.

use std::ops::Deref;

use almadia::{ChangeError, LogIndex, MemberChange, MembershipChange, MembershipError};

use super::{Raft, StateRole};
use crate::codec::ConfChangeI;
use crate::convert;
use crate::eraftpb::{ConfState, Entry, EntryType};
use crate::errors::{Error, Result};
use crate::output::note_applied;
use crate::storage::{GetEntriesContext, Storage};

/// A committed membership change that the application has received, but has not passed to `apply_conf_change` yet.
pub(super) struct Change {
    index: u64,
    /// Whether a call of `advance` has already reported this change as applied. If so, the next report of applied entries
    /// rejects the change. Until then, the application can still pass the change to `apply_conf_change`.
    is_late: bool,
}

/// A membership change, or a pointer to one, such as a `Box`. The compiler infers `Path`.
pub trait AnyChange<Path> {
    /// Returns the change.
    fn change(&self) -> &impl ConfChangeI;
}

impl<C: ConfChangeI> AnyChange<()> for C {
    fn change(&self) -> &impl ConfChangeI {
        self
    }
}

impl<Path: 'static, P: Deref<Target: AnyChange<Path>>> AnyChange<(Path,)> for P {
    fn change(&self) -> &impl ConfChangeI {
        (**self).change()
    }
}

impl<T: Storage> Raft<T> {
    /// Adds a committed membership change to `changes`, because the application receives it now. `index` is the index of its
    /// log entry.
    pub(crate) fn await_change(&mut self, index: u64) {
        let is_late = false;
        self.changes.push(Change { index, is_late });
    }

    /// Does the same as [`RawNode::apply_conf_change`](crate::RawNode::apply_conf_change).
    ///
    /// # Errors
    ///
    /// Returns an error if the change is impossible. In this case, the members do not change.
    pub fn apply_conf_change<Path>(&mut self, cc: &impl AnyChange<Path>) -> Result<ConfState> {
        let cc = cc.change();
        let change = convert::change_to_native(cc)?;
        let before = self.raft_log.node.membership().members();
        let awaited = self.changes.drain(..self.changes.len().min(1)).next();
        let applied = self.call(|node| node.apply_conf_change(&change));
        if let Some(Change { index, .. }) = awaited {
            if applied.is_err() {
                self.reject();
            }
            self.applied_change = index;
            if self.elections.waits_for_changes() || !self.delayed.queue.is_empty() {
                self.report_applied_change();
            }
        }
        // A new member has time to answer.
        for id in self.raft_log.node.membership().members() {
            if self.state == StateRole::Leader && !before.contains(&id) {
                self.activity.note(self.term, id.get());
            }
        }
        let error = match applied {
            Ok(members) => return Ok(convert::conf_state(&members)),
            Err(error) => error,
        };
        let is_joint = cc.as_v2().enter_joint().is_some();
        let ChangeError::Membership(error) = error else {
            return Err(Error::ConfChangeError(error.to_string()));
        };
        let is_empty = self.raft_log.node.membership().is_empty();
        let text = match (error, is_joint) {
            (MembershipError::AlreadyJoint, true) => "config is already joint",
            (MembershipError::AlreadyJoint, false) => {
                "can't apply simple config change in joint config"
            }
            (MembershipError::NotJoint, _) => "can't leave a non-joint config",
            (MembershipError::NeedsJoint, _) => {
                "more than one voter changed without entering joint config"
            }
            (MembershipError::NoVoters, true) if is_empty => "can't make a zero-voter config joint",
            (MembershipError::NoVoters, _) => "removed all voters",
            _ => return Err(Error::ConfChangeError(error.to_string())),
        };
        Err(Error::ConfChangeError(text.to_owned()))
    }

    /// Processes a report that the application has applied all entries up to `applied`. Returns false if the `almadia` node
    /// already knows this, and so does not need the report.
    ///
    /// Also rejects each membership change up to `applied` that the application has not passed to `apply_conf_change`. This is
    /// how an application rejects a change.
    ///
    /// If `is_advance` is true, the report comes from a call of `advance`. Such a call reports all received entries as applied,
    /// but the application may apply a membership change only after the call. So the first such report does not reject the
    /// change. The next report of any kind rejects it, if the application has still not applied it.
    #[inline]
    pub(crate) fn is_news(&mut self, applied: u64, is_advance: bool) -> bool {
        self.raft_log.applied = self.raft_log.applied.max(applied);
        self.raft_log.reported = self.raft_log.reported.max(applied);
        self.skipped_change.take_if(|index| *index <= applied);
        if !self.changes.is_empty() {
            let is_pending = |it: &Change| it.index > applied || is_advance && !it.is_late;
            let before = self.changes.len();
            self.changes.retain(is_pending);
            for change in &mut self.changes {
                change.is_late = change.index <= applied;
            }
            (self.changes.len()..before).for_each(|_| self.reject());
        }
        applied > self.raft_log.node.last_applied().0 || self.elections.is_special
    }

    /// Extends the report of `advance` to the entries of its `LightReady` up to `index`, which have only waited for the hard state.
    /// raft 0.7 returns them in the `Ready`, so the application may never report them separately.
    #[cold]
    pub(crate) fn report_delayed(&mut self, index: u64) {
        for change in &mut self.changes {
            change.is_late |= change.index <= index;
        }
        self.call(|node| note_applied(node, Some(index)));
    }

    /// Returns whether a committed membership change follows the entries that the application has reported as applied.
    pub(crate) fn has_unapplied_change(&self) -> bool {
        self.has_change_after(0).unwrap_or(false)
    }

    /// Returns whether the application may still have to receive a committed membership change.
    pub(super) fn withholds_change(&self) -> bool {
        let received = self.changes.last().map_or(0, |it| it.index);
        self.has_change_after(received).unwrap_or(true)
    }

    fn has_change_after(&self, index: u64) -> Result<bool> {
        let log = &self.raft_log;
        let first = (log.applied.max(self.applied_change).max(index) + 1).max(log.first_index());
        let context = GetEntriesContext::empty(false);
        let is_change = |it: &Entry| it.get_entry_type() != EntryType::EntryNormal;
        Ok(first <= log.committed
            && log
                .slice(first, log.committed + 1, None, context)?
                .iter()
                .any(is_change))
    }

    /// Reports the entry of the last applied change as applied, so that this node can campaign. Some applications report entries
    /// only with the next `Ready`, and a node without a leader may never have one.
    pub(super) fn report_applied_change(&mut self) {
        if self.applied_change > self.raft_log.node.last_applied().0 {
            let index = LogIndex(self.applied_change);
            drop(self.call(|node| node.applied(index)));
        }
    }

    /// Rejects the changes that `advance` has reported as applied. They would prevent elections and further changes.
    pub(super) fn reject_late_changes(&mut self) {
        while self.changes.first().is_some_and(|it| it.is_late) {
            self.changes.remove(0);
            self.reject();
        }
    }

    /// Rejects the oldest committed membership change that is not applied yet. The change then has no effect.
    fn reject(&mut self) {
        let nothing = MembershipChange::of([MemberChange::Nothing]);
        // The node expects no call for an impossible change, so it may refuse this one.
        drop(self.call(|node| node.apply_conf_change(&nothing)));
    }
}
