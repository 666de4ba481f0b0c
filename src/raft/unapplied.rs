//! Membership changes, snapshots and reads that wait until the embedder has applied entries or
//! restored a snapshot.
//!
//! Owns the membership changes that the embedder has received, but that are not in effect yet. Also
//! owns the membership of a snapshot that is not restored yet, and reads whose index is not applied
//! yet. Does not change the membership of the node.

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::mem::take;

use crate::applied::Applied;
use crate::entry::{Entries, Payload};
use crate::error::ChangeError;
use crate::membership::{MemberChange, Membership, MembershipChange};
use crate::ready::ReadState;
use crate::types::{LogId, LogIndex};

/// Everything that waits for the embedder to apply or restore something. Boxed to save memory,
/// because usually nothing waits.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Unapplied(Option<Box<Waiting>>);

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Waiting {
    /// The changes that wait for a call of
    /// [`RawNode::apply_conf_change`](crate::RawNode::apply_conf_change), in ascending order of
    /// index.
    ///
    /// Until this call, the entry with the change counts as not applied, even if the embedder
    /// reports it as applied. So the node neither proposes another change nor campaigns with an
    /// outdated membership. A late call does no harm (Deviation D9). A change that is impossible in
    /// the current membership has no effect and needs no call.
    changes: VecDeque<(LogId, Arc<MembershipChange>)>,
    /// The changes that still waited for their call when a snapshot was restored. The snapshot
    /// contains them, so their calls must have no effect. The embedder can also omit these calls.
    /// Each has the result for its call: the last position with a new membership.
    superseded: Vec<(Arc<MembershipChange>, Applied)>,
    /// The highest index that the embedder has reported as applied while a change was waiting. If
    /// no change waits, a report takes effect immediately and is not noted here.
    reported: LogIndex,
    /// The number of ticks until the node reports that a call of `apply_conf_change` is missing.
    /// Zero if no call is missing, or if the node has already reported the missing call.
    ticks_left: u32,
    /// The last entry and the membership of a snapshot that the node has accepted, but that the
    /// embedder has not restored yet. The membership takes effect when the snapshot is restored.
    /// Until then, the embedder can still apply membership changes from before the snapshot.
    restoring: Option<(LogId, Membership)>,
    /// Reads whose index is not applied yet, each with the number of ticks until its timeout. A
    /// timeout is necessary, because the entries up to the index may never arrive.
    reads: Vec<(ReadState, u32)>,
    /// Whether the state machine is older than the snapshot at the start of the log. This happens
    /// if the node stops before it has restored that snapshot.
    /// [`RawNode::drive`](crate::RawNode::drive) then restores it, and
    /// [`RawNode::ready`](crate::RawNode::ready) stops the node.
    is_older_than_log: bool,
    discarded: Option<Discarded>,
}

/// The progress of replacing a state that the embedder has discarded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Discarded {
    /// The node has accepted no snapshot yet.
    AwaitsSnapshot,
    /// The embedder must still restore the snapshot with this last index.
    AwaitsRestore(LogIndex),
}

/// The entry to which a call of `apply_conf_change` belongs.
pub(super) enum Call {
    /// The first waiting change, and the membership after it.
    Next(LogId, Membership),
    /// A change that a restored snapshot contains, and the result for its call.
    Superseded(Applied),
}

impl Unapplied {
    /// Notes the membership changes among these entries, which the embedder is about to receive.
    /// Each change then waits for its call of `apply_conf_change`. Stops at the first change after
    /// `limit`, and returns its index.
    #[inline]
    pub(super) fn note_changes(&mut self, runs: &[Entries], limit: LogIndex) -> Option<LogIndex> {
        for run in runs {
            for entry in &**run {
                if let Payload::Change(change) = &entry.payload {
                    if entry.index() > limit {
                        return Some(entry.index());
                    }
                    self.await_call(entry.id, change);
                }
            }
        }
        None
    }

    fn await_call(&mut self, id: LogId, change: &Arc<MembershipChange>) {
        let waiting = self.0.get_or_insert_default();
        waiting.changes.push_back((id, Arc::clone(change)));
    }

    /// Returns whether a change waits for a call of `apply_conf_change`.
    pub(super) fn has_changes(&self) -> bool {
        self.0.as_ref().is_some_and(|it| !it.changes.is_empty())
    }

    /// Returns the index of the first change that waits for a call of `apply_conf_change`.
    pub(super) fn first_change(&self) -> Option<LogIndex> {
        self.0.as_ref()?.first_change()
    }

    /// Finds the entry for a call of `apply_conf_change`. After [`Call::Next`], the caller must use
    /// the membership, and call [`change_applied`](Self::change_applied). An error changes nothing.
    pub(super) fn take_call(
        &mut self,
        called: &MembershipChange,
        membership: &Membership,
    ) -> Result<Call, ChangeError> {
        let call = match &mut self.0 {
            Some(waiting) => waiting.take_call(called, membership)?,
            None => None,
        };
        self.forget_if_empty();
        match call {
            Some(call) => Ok(call),
            None => Err(membership.changed(called).map(|_| ChangeError::NotNext)?),
        }
    }

    /// Removes the oldest waiting change, because the embedder has passed it to
    /// `apply_conf_change`. `membership` is the membership after that call. Returns the index up to
    /// which entries now count as applied. Returns `None` if the embedder has not reported the
    /// change as applied yet.
    pub(super) fn change_applied(&mut self, membership: &Membership) -> Option<LogIndex> {
        let waiting = self.0.as_mut()?;
        let (called, _) = waiting.changes.pop_front()?;
        let was_late = waiting.reported >= called.index;
        let applied = waiting.applied(membership);
        waiting.ticks_left = 0;
        self.forget_if_empty();
        was_late.then_some(applied)
    }

    /// Notes that the embedder has reported everything up to `index` as applied. Returns the index
    /// up to which entries really count as applied. If a call of `apply_conf_change` is missing,
    /// the node reports this after `timeout_ticks`.
    pub(super) fn reported(
        &mut self,
        index: LogIndex,
        membership: &Membership,
        timeout_ticks: u32,
    ) -> LogIndex {
        match &mut self.0 {
            Some(waiting) if !waiting.changes.is_empty() => {
                let applied = waiting.report(index, membership, timeout_ticks);
                self.forget_if_empty();
                applied
            }
            Some(_) | None => index,
        }
    }

    /// Returns the number of ticks until the node reports a missing call of `apply_conf_change` or
    /// drops a read. `None` means never.
    pub(super) fn ticks_until_action(&self) -> Option<u32> {
        let waiting = self.0.as_ref()?;
        let reads = waiting.reads.iter().map(|&(_, ticks_left)| ticks_left);
        let call = Some(waiting.ticks_left).filter(|&ticks_left| ticks_left > 0);
        reads.chain(call).min()
    }

    /// Advances the clock by `ticks`. If the node must now report that a call of
    /// `apply_conf_change` is missing, returns the index of the change.
    pub(super) fn skip(&mut self, ticks: u32) -> Option<LogIndex> {
        let waiting = self.0.as_mut()?;
        for (_, ticks_left) in &mut waiting.reads {
            *ticks_left = ticks_left.saturating_sub(ticks);
        }
        if waiting.ticks_left == 0 {
            return None;
        }
        waiting.ticks_left = waiting.ticks_left.saturating_sub(ticks);
        let is_due = waiting.ticks_left == 0;
        waiting.first_change().filter(|_| is_due)
    }

    /// Forgets the changes up to `index`, and those in a restored snapshot, as if they had had
    /// their calls. Returns the same as [`change_applied`](Self::change_applied).
    pub(super) fn finish_changes(
        &mut self,
        index: LogIndex,
        membership: &Membership,
    ) -> Option<LogIndex> {
        self.0.as_mut()?.superseded.clear();
        let mut applied = None;
        while self.first_change().is_some_and(|it| it <= index) {
            applied = self.change_applied(membership).or(applied);
        }
        self.forget_if_empty();
        applied
    }

    /// Notes the last entry and the membership of an accepted snapshot. The membership takes effect
    /// when the snapshot is restored.
    pub(super) fn await_restored(&mut self, last: LogId, membership: Membership) {
        let waiting = self.0.get_or_insert_default();
        waiting.restoring = Some((last, membership));
        waiting.is_older_than_log = false;
        if let Some(discarded) = &mut waiting.discarded {
            *discarded = Discarded::AwaitsRestore(last.index);
        }
    }

    /// Notes that the state machine contains everything up to `index`. If this includes a snapshot
    /// that was not restored before, returns its last index and its membership. In this case, the
    /// changes from before the snapshot wait no longer.
    pub(super) fn restored(&mut self, index: LogIndex) -> Option<(LogIndex, Membership)> {
        let waiting = self.0.as_mut()?;
        let restored = waiting.restoring.take_if(|(last, _)| last.index <= index);
        let (last, membership) = restored?;
        let snapshot = Applied::from_parts_unchecked(last, membership.to_conf_state());
        let changes = &mut waiting.changes;
        let count = changes.partition_point(|(id, _)| id.index <= last.index);
        let contained = changes.drain(..count).map(|(_, it)| (it, snapshot.clone()));
        waiting.superseded.extend(contained);
        self.forget_if_empty();
        Some((last.index, membership))
    }

    /// Notes that the embedder has discarded its state. `replacement` is the last index of a
    /// snapshot that it has yet to restore.
    pub(super) fn discard_state(&mut self, replacement: Option<LogIndex>) {
        let discarded = replacement.map_or(Discarded::AwaitsSnapshot, Discarded::AwaitsRestore);
        self.0.get_or_insert_default().discarded = Some(discarded);
    }

    /// Returns whether the embedder has discarded its state, and has not restored another one.
    #[inline]
    pub(super) fn lacks_state(&self) -> bool {
        self.0.as_ref().is_some_and(|it| it.discarded.is_some())
    }

    /// Returns whether the embedder has discarded its state, and no snapshot has arrived since.
    #[inline]
    pub(super) fn awaits_new_state(&self) -> bool {
        let discarded = self.0.as_ref().and_then(|it| it.discarded);
        discarded == Some(Discarded::AwaitsSnapshot)
    }

    /// Notes that the embedder has restored every accepted snapshot up to `index`. Returns whether
    /// this replaces a discarded state.
    pub(super) fn state_replaced(&mut self, index: LogIndex) -> bool {
        let is_restored = |it: &mut _| matches!(*it, Discarded::AwaitsRestore(at) if at <= index);
        let waiting = self.0.as_mut();
        let replaced = waiting.and_then(|it| it.discarded.take_if(is_restored));
        self.forget_if_empty();
        replaced.is_some()
    }

    /// Returns whether the embedder has yet to report the restore of an accepted snapshot.
    pub(super) fn awaits_restore(&self) -> bool {
        self.0.as_deref().is_some_and(|it| {
            it.restoring.is_some() || matches!(it.discarded, Some(Discarded::AwaitsRestore(_)))
        })
    }

    /// Returns whether any change, snapshot or read waits.
    pub(super) const fn is_any(&self) -> bool {
        self.0.is_some()
    }

    /// Notes that the node must restore the snapshot at the start of the log before it applies any
    /// entry.
    pub(super) fn await_snapshot_of_log(&mut self) {
        self.0.get_or_insert_default().is_older_than_log = true;
    }

    /// Returns whether the node must still restore the snapshot at the start of the log.
    pub(crate) fn awaits_snapshot_of_log(&self) -> bool {
        self.0.as_ref().is_some_and(|it| it.is_older_than_log)
    }

    /// Notes that the snapshot at the start of the log is restored.
    pub(super) fn forget_snapshot_of_log(&mut self) {
        if let Some(waiting) = &mut self.0 {
            waiting.is_older_than_log = false;
        }
        self.forget_if_empty();
    }

    /// Returns the number of reads that wait for their index to be applied.
    #[inline]
    pub(super) fn reads(&self) -> usize {
        self.0.as_ref().map_or(0, |it| it.reads.len())
    }

    /// Keeps a read until its index is applied. After `max_ticks`, the read times out.
    pub(super) fn keep_read(&mut self, read: ReadState, max_ticks: u32) {
        let waiting = self.0.get_or_insert_default();
        waiting.reads.push((read, max_ticks));
    }

    /// Removes all kept reads for which `is_wanted` returns true, and returns them. `is_wanted`
    /// receives a read and the number of ticks until this read times out.
    #[cold]
    pub(super) fn take_reads(
        &mut self,
        is_wanted: impl Fn(&ReadState, u32) -> bool,
    ) -> Vec<ReadState> {
        let reads = self.0.as_mut().map(|it| take(&mut it.reads));
        let mut taken = Vec::new();
        for (read, ticks_left) in reads.unwrap_or_default() {
            if is_wanted(&read, ticks_left) {
                taken.push(read);
            } else {
                self.keep_read(read, ticks_left);
            }
        }
        self.forget_if_empty();
        taken
    }

    fn forget_if_empty(&mut self) {
        self.0.take_if(|it| {
            it.changes.is_empty()
                && it.superseded.is_empty()
                && it.reads.is_empty()
                && it.restoring.is_none()
                && !it.is_older_than_log
                && it.discarded.is_none()
        });
    }
}

impl Waiting {
    fn first_change(&self) -> Option<LogIndex> {
        self.changes.front().map(|(id, _)| id.index)
    }

    /// Returns `None` if the call belongs to no entry.
    fn take_call(
        &mut self,
        called: &MembershipChange,
        membership: &Membership,
    ) -> Result<Option<Call>, ChangeError> {
        // Impossible changes need no call, so the embedder can skip them.
        let is_next = |it: &MembershipChange| it == called || membership.changed(it).is_ok();
        let position = self.changes.iter().position(|(_, it)| is_next(it));
        let next = position.and_then(|it| Some((it, self.changes.get(it)?)));
        // If a superseded change is equal, the call still counts for the next one, because the
        // embedder may omit the late call. Otherwise its second call counts as the late one.
        if let Some((position, &(id, _))) = next.filter(|(_, (_, it))| **it == *called) {
            let changed = membership.changed(called)?;
            // Calls come in the order of the log, so no late one follows that for a later change.
            if self.superseded.iter().all(|(it, _)| **it != *called) {
                self.superseded.clear();
            }
            for (_, result) in &mut self.superseded {
                *result = Applied::from_parts_unchecked(id, changed.to_conf_state());
            }
            self.changes.drain(..position);
            return Ok(Some(Call::Next(id, changed)));
        }
        let rejects = *called.changes == [MemberChange::Nothing];
        let mut superseded = self.superseded.iter();
        let late = superseded.position(|(it, _)| **it == *called || rejects && next.is_none());
        if let Some(late) = late {
            return Ok(Some(Call::Superseded(self.superseded.remove(late).1)));
        }
        if rejects && !self.superseded.is_empty() {
            return Err(ChangeError::AmbiguousRejection);
        }
        // A rejection keeps the membership. To apply `Nothing` would be an error in a joint one.
        let rejected = self.changes.front().filter(|_| rejects);
        Ok(rejected.map(|&(id, _)| Call::Next(id, membership.clone())))
    }

    /// Returns whether the embedder has reported the first waiting change as applied, but has not
    /// passed it to `apply_conf_change`.
    fn is_late(&self) -> bool {
        self.first_change()
            .is_some_and(|first| first <= self.reported)
    }

    fn report(&mut self, index: LogIndex, membership: &Membership, timeout_ticks: u32) -> LogIndex {
        let was_late = self.is_late();
        self.reported = self.reported.max(index);
        let applied = self.applied(membership);
        if self.is_late() && !was_late {
            self.ticks_left = timeout_ticks;
        }
        applied
    }

    /// Returns the index up to which entries count as applied. Usually, this is the highest index
    /// that the embedder has reported as applied. But the result is at most the index before the
    /// first change that waits for a call of `apply_conf_change`. Drops impossible changes first,
    /// because they need no call.
    fn applied(&mut self, membership: &Membership) -> LogIndex {
        while let Some((LogId { index, .. }, change)) = self.changes.front() {
            if *index > self.reported {
                break;
            }
            if membership.changed(change).is_ok() {
                return index.previous();
            }
            self.changes.pop_front();
        }
        self.reported
    }
}
