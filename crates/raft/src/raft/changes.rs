//! Committed membership changes.
//!
//! A call of `apply_conf_change` does not name its entry. With raft 0.7, an application can omit
//! the call to reject a change, pass another change, or make a call without any entry. So this
//! module keeps two things apart:
//!
//! * Each call changes the members, and a snapshot replaces them when it arrives. A call for an
//!   unreported entry in that snapshot has no effect, because it could undo a later change.
//! * An entry with a change prevents elections and further changes until it is finished. A report
//!   of applied entries finishes it. So does a call with its change, but only if all earlier
//!   entries are finished.

use std::collections::VecDeque;
use std::ops::Deref;
use std::sync::Arc;

use almadia::{LogIndex, Membership, MembershipChange, MembershipError, NodeId, Payload};

use super::Raft;
use crate::basics::StateRole;
use crate::codec::ConfChangeI;
use crate::convert;
use crate::eraftpb::{ConfState, Entry, EntryType};
use crate::errors::{Error, Result};
use crate::held::note_applied;
use crate::storage::{GetEntriesContext, Storage};

#[derive(Default)]
pub(super) struct Changes {
    /// The changes that the application has received, and may still pass to `apply_conf_change`, in
    /// the order of the log.
    waiting: VecDeque<Change>,
    /// The index of the last change that a call has finished.
    applied: u64,
    /// The last snapshot, if changes were waiting when it arrived.
    overtaking: Option<Box<Overtaking>>,
}

struct Overtaking {
    index: u64,
    /// The members after the entries that the application has applied without the snapshot.
    earlier: Membership,
    /// Whether the application has since made a change that is in no waiting entry. Its next call
    /// can be another one, and equal a late one by chance.
    has_own_calls: bool,
}

struct Change {
    index: u64,
    content: Arc<MembershipChange>,
    /// Whether a call of `advance` has already reported this change as applied. If so, the next
    /// report of applied entries rejects the change. Until then, the application can still pass the
    /// change to `apply_conf_change`.
    is_late: bool,
}

impl Change {
    /// Ignores the context and the encoding, which applications change.
    fn is(&self, called: &MembershipChange) -> bool {
        (&self.content.changes, self.content.transition) == (&called.changes, called.transition)
    }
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
    /// Notes that the application receives the committed membership change at this index now.
    pub(crate) fn await_change(&mut self, index: u64, content: &Arc<MembershipChange>) {
        self.changes.waiting.push_back(Change {
            index,
            content: Arc::clone(content),
            is_late: false,
        });
    }

    /// Puts the members of a snapshot into effect, if the node has just accepted one. It cannot
    /// campaign before it is stored.
    #[cold]
    pub(crate) fn adopt_members_of_snapshot(&mut self) {
        let node = &self.raft_log.node;
        let Some(index) = node.next_snapshot().map(|it| it.last_included.index.0) else {
            return;
        };
        let earlier = match self.changes.overtaking.take() {
            Some(previous) if self.raft_log.first_stored_index() <= previous.index => {
                previous.earlier
            }
            Some(_) | None => node.membership().clone(),
        };
        self.end_joining();
        self.finish_changes(index);
        if !self.changes.waiting.is_empty() {
            self.changes.overtaking = Some(Box::new(Overtaking {
                index,
                earlier,
                has_own_calls: false,
            }));
        }
    }

    /// Does the same as [`RawNode::apply_conf_change`](crate::RawNode::apply_conf_change).
    ///
    /// # Errors
    ///
    /// Returns an error if the change is impossible. In this case, the members do not change.
    pub fn apply_conf_change<Path>(&mut self, cc: &impl AnyChange<Path>) -> Result<ConfState> {
        let cc = cc.change();
        let change = convert::change_to_native(cc)?;
        self.note_named(&change);
        let before = self.raft_log.node.membership();
        let (mut result, is_empty) = (before.changed(&change), before.is_empty());
        match self.apply_overtaken(&change, result.is_ok()) {
            Some(shown) => result = shown,
            None => self.apply(&change, result.clone().ok()),
        }
        let error = match result {
            Ok(members) => return Ok(convert::conf_state(&members.to_conf_state())),
            Err(error) => error,
        };
        let is_joint = cc.as_v2().enter_joint().is_some();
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

    /// Puts the result of a call into effect, unless its change is impossible.
    fn apply(&mut self, called: &MembershipChange, result: Option<Membership>) {
        if let Some(members) = result {
            let mut added = members.members();
            added.retain(|&id| !self.raft_log.node.membership().contains(id));
            self.call(|node| node.set_membership(members));
            // A new member has time to answer.
            if self.state == StateRole::Leader {
                added
                    .iter()
                    .for_each(|id| self.activity.note(self.term, id.get()));
            }
        }
        let changes = &mut self.changes;
        if let Some(first) = changes.waiting.front().filter(|it| it.is(called)) {
            changes.applied = first.index;
            self.finish_waiting(1);
            if self.elections.waits_for_changes() {
                self.report_applied_change();
            }
        }
    }

    /// Processes a call that is for an entry in the last snapshot. Returns the members that belong
    /// to the stored state.
    ///
    /// A program can also drop these entries. So if an equal change waits after the snapshot, the
    /// call is for that one, unless it is impossible now.
    fn apply_overtaken(
        &mut self,
        called: &MembershipChange,
        is_possible: bool,
    ) -> Option<std::result::Result<Membership, MembershipError>> {
        let (snapshot, waiting) = (self.changes.overtaking.as_mut()?, &mut self.changes.waiting);
        let overtaken = waiting.partition_point(|it| it.index <= snapshot.index);
        let is_stored = self.raft_log.first_stored_index() > snapshot.index;
        let may_be_new = waiting.range(overtaken..).any(|it| it.is(called));
        if is_possible && (may_be_new || is_stored && snapshot.has_own_calls) {
            return None;
        }
        let Some(position) = waiting.range(..overtaken).position(|it| it.is(called)) else {
            snapshot.has_own_calls |=
                is_possible && called.changes.iter().any(|it| it.node().is_some());
            return None;
        };
        waiting.remove(position);
        if is_stored {
            return Some(Ok(self.raft_log.node.membership().clone()));
        }
        let members = snapshot.earlier.changed(called);
        Some(members.inspect(|it| snapshot.earlier = it.clone()))
    }

    /// Processes a report that the application has applied all entries up to `applied`. Returns
    /// false if the `almadia` node already knows this, and so does not need the report.
    ///
    /// Also rejects each membership change up to `applied` that the application has not passed to
    /// `apply_conf_change`. This is how an application rejects a change.
    ///
    /// If `is_advance` is true, the report comes from a call of `advance`. Such a call reports all
    /// received entries as applied, but the application may apply a membership change only after
    /// the call. So the first such report does not reject the change. The next report of any kind
    /// rejects it, if the application has still not applied it.
    #[inline]
    pub(crate) fn is_news(&mut self, applied: u64, is_advance: bool) -> bool {
        self.raft_log.applied = self.raft_log.applied.max(applied);
        self.raft_log.reported = self.raft_log.reported.max(applied);
        self.skipped_change.take_if(|index| *index <= applied);
        let waiting = &self.changes.waiting;
        if !waiting.is_empty() {
            let count =
                waiting.partition_point(|it| it.index <= applied && (!is_advance || it.is_late));
            self.mark_late(applied);
            self.finish_waiting(count);
        }
        applied > self.raft_log.node.last_applied().0 || self.elections.is_special
    }

    /// Extends the report of `advance` to the entries of its `LightReady` up to `index`, which have
    /// only waited for the term (Deviation D13). raft 0.7 returns them in the `Ready`, so the
    /// application may never report them separately.
    #[cold]
    pub(crate) fn report_delayed(&mut self, index: u64) {
        self.mark_late(index);
        self.call(|node| note_applied(node, Some(index)));
    }

    /// Returns whether a committed membership change follows the entries that the application has
    /// reported as applied.
    pub(crate) fn has_unapplied_change(&self) -> bool {
        let is_change = |it: &Entry| it.get_entry_type() != EntryType::EntryNormal;
        self.unapplied_entries().iter().any(is_change)
    }

    /// Returns whether the node `id` is a voter after the unapplied changes, if none is rejected.
    pub(crate) fn stays_voter(&self, id: u64) -> bool {
        let mut members = self.raft_log.node.membership().clone();
        let entries = self.unapplied_entries().into_iter();
        for entry in entries.flat_map(convert::entry_to_native) {
            if let Payload::Change(change) = entry.payload {
                members = members.changed(&change).unwrap_or(members);
            }
        }
        NodeId::new(id).is_some_and(|id| members.is_voter(id))
    }

    fn unapplied_entries(&self) -> Vec<Entry> {
        let log = &self.raft_log;
        let first = (log.applied.max(self.changes.applied) + 1).max(log.first_index());
        if first > log.committed {
            return Vec::new();
        }
        let context = GetEntriesContext::empty(false);
        let entries = log.slice(first, log.committed + 1, None, context);
        entries.unwrap_or_default()
    }

    /// Reports the entry of the last applied change as applied, so that this node can campaign.
    /// Some applications report entries only with the next `Ready`, and a node without a leader may
    /// never have one.
    pub(super) fn report_applied_change(&mut self) {
        if self.changes.applied > self.raft_log.node.last_applied().0 {
            let index = LogIndex(self.changes.applied);
            drop(self.call(|node| node.applied(index)));
        }
    }

    /// Rejects the changes that `advance` has reported as applied. They would prevent elections and
    /// further changes.
    pub(super) fn reject_late_changes(&mut self) {
        self.finish_waiting(self.changes.waiting.partition_point(|it| it.is_late));
    }

    fn mark_late(&mut self, through: u64) {
        let waiting = self.changes.waiting.iter_mut();
        waiting
            .take_while(|it| it.index <= through)
            .for_each(|it| it.is_late = true);
    }

    /// Finishes the oldest `count` waiting changes.
    #[inline]
    fn finish_waiting(&mut self, count: usize) {
        if count > 0 {
            let index = self.changes.waiting[count - 1].index;
            self.changes.waiting.drain(..count);
            self.finish_changes(index);
        }
    }

    fn finish_changes(&mut self, through: u64) {
        self.call(|node| node.finish_changes(LogIndex(through)));
    }
}
