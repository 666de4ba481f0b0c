//! The output of the `almadia` node that the application has not processed yet.
//!
//! The `almadia` node returns all its output in one type. raft 0.7 has two types. A `Ready`
//! contains data to write, and a `LightReady` contains output that became available after such a
//! write. This code decides in which of them the application receives each part of the output.

use std::collections::VecDeque;
use std::mem::take;

use almadia::{Entries, Payload};
use almadia_proto::Encode;

use crate::basics::{SoftState, StateRole};
use crate::convert;
use crate::eraftpb::{Entry, Message};
use crate::hard_state::HardStates;
use crate::held::{Number, add_writes, has_writes, next, note_applied, prepend};
use crate::raft::{Raft, Write};
use crate::ready::{LightReady, RareSnapshot, Ready};
use crate::storage::Storage;
use crate::util::NO_LIMIT;

/// Output that the application has not received yet, or has not reported as processed yet.
pub(crate) struct Output {
    /// The output in the last `Ready`, until the application reports it as processed. If the
    /// application drops this `Ready`, the next one contains its writes again.
    returned: Option<Box<almadia::Ready>>,
    /// Whether `returned` combines several outputs of the `almadia` node.
    is_combined: bool,
    /// The number of the `Ready` that contains the vote of a single voter, until this vote is
    /// durable.
    vote: Option<u64>,
    /// Committed entries that did not fit into the last `Ready`.
    committed: VecDeque<Entries>,
    /// Whether the `almadia` node limits the committed entries that it returns.
    is_limited: bool,
    /// The index of the last committed entry that the application has received.
    pub(crate) applying: u64,
    /// The leader and the role that the application has received last.
    soft_state: SoftState,
    number: Number,
    hard_states: HardStates,
    /// The last entry that was committed and durable before the last `Ready`. raft 0.7 returns it
    /// in that `Ready`.
    applicable: u64,
}

impl Output {
    pub(crate) fn new<T: Storage>(
        raft: &Raft<T>,
        skipped: Option<Entries>,
        is_repaired: bool,
    ) -> Self {
        Self {
            returned: None,
            is_combined: false,
            vote: None,
            committed: skipped.into_iter().collect(),
            is_limited: raft.max_committed_size != NO_LIMIT,
            applying: raft.raft_log.applied,
            soft_state: raft.soft_state(),
            number: Number::default(),
            hard_states: HardStates::new(
                raft.raft_log.committed,
                raft.missing.index.0,
                is_repaired,
            ),
            applicable: 0,
        }
    }

    /// Returns whether there is any output for the application.
    pub(crate) fn is_any<T: Storage>(&self, raft: &Raft<T>) -> bool {
        raft.raft_log.node.has_ready()
            || self.returned.as_ref().is_some_and(|it| has_writes(it))
            || raft.held.ready.is_some()
            || self.hard_states.is_due
            || !self.committed.is_empty()
            || !raft.read_states.is_empty()
            || raft.is_commit_raised() && raft.accepts_raised_commit()
            || !raft.outgoing.outbox.msgs.is_empty()
            || self.soft_state != raft.soft_state()
    }

    pub(crate) fn ready<T: Storage>(&mut self, raft: &mut Raft<T>) -> Ready {
        if self.number.own == 0 {
            self.drop_compacted(raft);
        }
        self.number.own += 1;
        let soft_state = raft.soft_state();
        let ss = (soft_state != self.soft_state).then_some(soft_state);
        self.soft_state = soft_state;
        let next = self.take_next(raft);
        let log = &raft.raft_log;
        self.applicable = log.committed.min(log.persisted);
        let (hs, must_sync) = self.hard_states.next(next.as_deref(), log);
        let hs = hs.map(convert::hard_state);
        let Some(mut next) = next else {
            let committed_entries = self.take_committed(raft);
            let (messages, persisted_messages) = self.add_outbox(raft, Vec::new(), Vec::new());
            let light = LightReady {
                commit_index: None,
                committed_entries,
                messages,
            };
            return Ready {
                number: self.number,
                ss,
                hs,
                must_sync,
                light,
                persisted_messages,
                read_states: take(&mut raft.read_states),
                ..Ready::default()
            };
        };
        self.number.native = next.number;
        if self.do_messages_wait(raft) && !next.messages.is_empty() {
            prepend(&mut next.messages_after_persist, &mut next.messages);
        }
        let mut light = self.take_light(&mut next, raft);
        let mut persisted_messages = convert::messages(&mut next.messages_after_persist);
        if !raft.outgoing.outbox.msgs.is_empty() {
            (light.messages, persisted_messages) =
                self.add_outbox(raft, light.messages, persisted_messages);
        }
        let next = self.returned.insert(next);
        let snapshot = match next.snapshot.as_deref() {
            Some(it) => {
                raft.raft_log.taken_snapshot = Some(Box::new(it.clone()));
                RareSnapshot::Received(Box::new(convert::snapshot(it.clone())))
            }
            None => RareSnapshot::default(),
        };
        let entries = convert::entries(&next.entries);
        raft.writes.expect(self.number.own, next);
        Ready {
            number: self.number,
            ss,
            hs,
            read_states: take(&mut raft.read_states),
            entries,
            snapshot,
            persisted_messages,
            light,
            must_sync,
        }
    }

    /// Drops the [skipped entry](crate::start::Start::skipped), if the application has removed it
    /// before its first `Ready`.
    #[cold]
    fn drop_compacted<T: Storage>(&mut self, raft: &mut Raft<T>) {
        let skipped = self.committed.front().and_then(Entries::last_id);
        if skipped.is_some_and(|it| it.index.0 < raft.raft_log.first_stored_index()) {
            self.committed.clear();
            raft.skipped_change = None;
        }
    }

    /// Returns all output of the `almadia` node, including the writes of a dropped `Ready`.
    #[inline(always)]
    fn take_next<T: Storage>(&mut self, raft: &mut Raft<T>) -> Option<Box<almadia::Ready>> {
        self.is_combined = raft.held.ready.is_some() || raft.raft_log.node.applies_from_storage();
        let next = match self.is_combined {
            true => self.take_held(raft),
            false => raft.peek(next),
        };
        match (self.returned.take(), next) {
            (Some(dropped), Some(mut next)) => {
                add_writes(*dropped, &mut next);
                Some(next)
            }
            (dropped, next) => next.or(dropped),
        }
    }

    /// Returns whether all messages of a `Ready` are `persisted_messages`. In raft 0.7, only a
    /// leader has other messages, and programs rely on this.
    fn do_messages_wait<T: Storage>(&self, raft: &Raft<T>) -> bool {
        raft.state != StateRole::Leader || self.vote.is_some() || self.hard_states.is_due
    }

    /// Moves the messages that did not come with the output of the `almadia` node to one of the
    /// lists of a `Ready`.
    #[cold]
    fn add_outbox<T: Storage>(
        &self,
        raft: &mut Raft<T>,
        mut messages: Vec<Message>,
        mut persisted: Vec<Message>,
    ) -> (Vec<Message>, Vec<Message>) {
        let waits = take(&mut raft.outgoing.waits) && !raft.outgoing.outbox.msgs.is_empty()
            || self.do_messages_wait(raft);
        prepend(
            if waits { &mut persisted } else { &mut messages },
            &mut raft.outgoing.outbox.msgs,
        );
        (messages, persisted)
    }

    /// Returns the held output together with all later output, so that the application is never one
    /// `Ready` behind.
    #[cold]
    fn take_held<T: Storage>(&mut self, raft: &mut Raft<T>) -> Option<Box<almadia::Ready>> {
        raft.hold_output();
        if take(&mut raft.held.has_vote) {
            self.vote = Some(self.number.own);
        }
        raft.held.ready.take()
    }

    /// Removes and returns the output that does not depend on a write.
    #[inline(always)]
    fn take_light<T: Storage>(
        &mut self,
        from: &mut almadia::Ready,
        raft: &mut Raft<T>,
    ) -> LightReady {
        if !from.read_states.is_empty() {
            raft.end_reads(&mut from.read_states);
        }
        if let Some(snapshot) = &from.snapshot {
            // The snapshot contains the entries that are still here.
            self.committed.clear();
            self.applying = snapshot.last_included.index.0;
        }
        let committed_entries = match self.committed.is_empty()
            && raft.max_committed_size == NO_LIMIT
            && !self.is_limited
        {
            true => self.return_committed(&from.committed_entries, raft),
            false => {
                self.committed.extend(from.committed_entries.drain(..));
                self.take_committed(raft)
            }
        };
        from.committed_entries.clear();
        let messages = raft.limit_sizes(convert::messages(&mut from.messages));
        LightReady {
            commit_index: None,
            committed_entries,
            messages,
        }
    }

    /// Removes and returns the committed entries that fit into one `Ready`.
    #[inline(never)]
    fn take_committed<T: Storage>(&mut self, raft: &mut Raft<T>) -> Vec<Entry> {
        let (mut runs, mut bytes, mut is_first) = (Vec::new(), 0, true);
        // At least one entry fits. Like raft 0.7, this counts the encoded entries.
        let mut fits = |entry: &&almadia::Entry| {
            bytes += entry.encoded_len() as u64;
            take(&mut is_first) || bytes <= raft.max_committed_size
        };
        while let Some(run) = self.committed.pop_front() {
            let part = run.slice(0, run.iter().take_while(&mut fits).count());
            let rest = run.slice(part.len(), run.len());
            runs.push(part);
            if !rest.is_empty() {
                self.committed.push_front(rest);
                break;
            }
        }
        let entries = self.return_committed(&runs, raft);
        if self.committed.is_empty() && !entries.is_empty() {
            // raft 0.7 returns further entries even if the application never reports any as
            // applied.
            raft.peek(almadia::RawNode::allow_more_committed);
        }
        entries
    }

    fn return_committed<T: Storage>(&mut self, runs: &[Entries], raft: &mut Raft<T>) -> Vec<Entry> {
        if runs.is_empty() {
            return Vec::new();
        }
        for entry in runs.iter().flatten() {
            self.applying = entry.id.index.0;
            if let Payload::Change(change) = &entry.payload {
                raft.await_change(self.applying, change);
            }
        }
        raft.note_committed(runs);
        convert::entries(runs)
    }

    /// Like [`finish`](Self::finish), and reports all returned entries as applied.
    #[inline]
    pub(crate) fn advance<T: Storage>(&mut self, raft: &mut Raft<T>, number: Number) -> LightReady {
        let (applied, has_returned_all) = (self.applying, self.committed.is_empty());
        let light = self.finish(raft, number, Some(applied));
        if applied < self.applicable && has_returned_all {
            raft.report_delayed(self.applicable.min(self.applying));
        }
        light
    }

    /// Records that the writes of the `Ready` with this number are durable. Returns the output that
    /// is available as a result.
    ///
    /// If the application has also reported entries as applied, `applied` is the index of the last
    /// of them.
    pub(crate) fn finish<T: Storage>(
        &mut self,
        raft: &mut Raft<T>,
        number: Number,
        applied: Option<u64>,
    ) -> LightReady {
        let returned = self.returned.take();
        if raft.lacks_entries(number.own) {
            self.hard_states.written();
            return LightReady::default();
        }
        raft.forget_stored_snapshot();
        let applied = applied.filter(|&index| raft.is_news(index, true));
        self.vote = None;
        let restored = returned.as_deref().and_then(restored);
        let restored = restored.max(raft.writes.complete(number.own));
        self.hard_states.written();
        raft.call(|node| {
            // The node has returned this number and this index, so it refuses neither.
            // The memory comes first, so that the node can use it again.
            returned.into_iter().for_each(|it| node.recycle(it));
            drop(node.persisted(number.native));
            note_applied(node, applied.max(restored));
        });
        raft.skip_compacted();
        let mut light = self.light(raft);
        light.commit_index = self.hard_states.light(light.commit_index);
        light
    }

    /// Returns the output that is available after a write.
    #[inline(always)]
    fn light<T: Storage>(&mut self, raft: &mut Raft<T>) -> LightReady {
        let has_returned_all = self.committed.is_empty();
        if has_returned_all && !raft.raft_log.node.has_ready() {
            return LightReady::default();
        }
        let is_holding = raft.held.ready.is_some();
        let next = raft.peek(|node| {
            let next = next(node)?;
            // The held output waits for its write, and this number would report that write as
            // durable too.
            if !next.must_sync && !is_holding {
                drop(node.persisted(next.number));
            }
            Some(next)
        });
        let Some(mut next) = next else {
            return LightReady {
                committed_entries: match has_returned_all {
                    true => Vec::new(),
                    false => self.take_committed(raft),
                },
                ..LightReady::default()
            };
        };
        if next.must_sync || is_holding {
            return self.hold_writes(next, raft);
        }
        next.messages.append(&mut next.messages_after_persist);
        let mut light = self.take_light(&mut next, raft);
        light.commit_index = next.hard_state.map(|state| state.commit_index.0);
        self.number.native = next.number;
        raft.raft_log.node.recycle(next);
        light
    }

    /// Keeps the writes of this output for the next `Ready`, because a `LightReady` cannot contain
    /// them. Returns the rest.
    #[cold]
    fn hold_writes<T: Storage>(
        &mut self,
        next: Box<almadia::Ready>,
        raft: &mut Raft<T>,
    ) -> LightReady {
        raft.hold(next);
        let has_vote = raft.held.has_vote;
        let Some(mut held) = raft
            .held
            .ready
            .take_if(|it| it.snapshot.is_none() && !has_vote)
        else {
            return LightReady::default();
        };
        let mut light = self.take_light(&mut held, raft);
        // The stored commit index must not be beyond the stored log.
        light.commit_index = held
            .hard_state
            .map(|it| it.commit_index.0.min(raft.raft_log.persisted));
        raft.held.ready = Some(held);
        light
    }

    /// Records that the storage contains the writes of the `Ready` with this number. They need not
    /// be durable yet: [`persisted`](Self::persisted) reports this later.
    pub(crate) fn finish_later<T: Storage>(&mut self, raft: &mut Raft<T>, ready: &Ready) {
        let number = ready.number;
        let returned = self.returned.take_if(|_| number == self.number);
        let snapshot = returned.as_deref().and_then(restored);
        let has_data = number != self.number
            || snapshot.is_some()
            || returned.as_ref().is_some_and(|it| !it.entries.is_empty());
        if number == self.number {
            self.hard_states.written();
        }
        if snapshot.is_some() {
            raft.forget_stored_snapshot();
            raft.discard_views();
        }
        returned
            .into_iter()
            .for_each(|it| raft.raft_log.node.recycle(it));
        raft.begin_write(Write {
            number,
            snapshot,
            has_data,
            has_hard_state: ready.hs.is_some(),
            must_sync: ready.must_sync,
        });
    }

    /// Records that the writes of a `Ready` are durable, and also those of all earlier ones. `own`
    /// is the [`Number::own`] of this `Ready`.
    pub(crate) fn persisted<T: Storage>(&mut self, raft: &mut Raft<T>, own: u64) {
        self.vote.take_if(|it| *it <= own);
        raft.end_writes(own);
    }
}

/// Returns the last index in the snapshot of a `Ready`, if there is a snapshot.
///
/// When the application has stored a snapshot, the entries in it count as applied for the `almadia`
/// node. The application need not report this separately. `RaftLog::applied` changes only with a
/// report.
fn restored(ready: &almadia::Ready) -> Option<u64> {
    let snapshot = ready.snapshot.as_deref();
    snapshot.map(|it| it.last_included.index.0)
}
