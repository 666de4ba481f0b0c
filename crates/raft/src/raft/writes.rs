//! The writes that the application completes in the background.
//!
//! raft 0.7 needs `on_persist_ready` only for entries and snapshots, so some programs report
//! nothing else. The `almadia` node also waits for its term and its vote. This module finds out
//! whether the program reports such a write, and otherwise reports it for the program. An early
//! report of a vote cannot elect a second leader, because the messages still wait for the real
//! write.
//!
//! As in raft 0.7, a report has no effect if the storage lacks the entries. A run loop makes this
//! mistake from its start, so the check ends when the storage has shown its first new entry.

use std::collections::VecDeque;

use almadia::{Entries, RoleKind};

use super::Raft;
use crate::held::{Number, note_applied};
use crate::storage::Storage;

/// A program may report only some of its hard states. So a node waits for at most this number of
/// election timeouts.
const MAX_TIMEOUTS: usize = 32;

/// A `Ready` that the application has passed to `advance_append_async`.
pub(crate) struct Write {
    pub(crate) number: Number,
    /// The last index in its snapshot, if it has one.
    pub(crate) snapshot: Option<u64>,
    /// Whether it has entries or a snapshot.
    pub(crate) has_data: bool,
    pub(crate) has_hard_state: bool,
    pub(crate) must_sync: bool,
}

/// Which `Ready`s the program reports as durable.
#[derive(Clone, Copy, Default, PartialEq)]
enum Habit {
    #[default]
    Unknown,
    OnlyData,
    All,
}

/// The first entries that the application has received, until the storage shows one of them.
struct FirstEntries {
    /// The [`Number::own`] of their `Ready`.
    number: u64,
    index: u64,
    has_warned: bool,
}

#[derive(Default)]
pub(crate) struct Writes {
    /// The writes that may not be durable yet, each with the time of its beginning.
    pending: VecDeque<(Write, usize)>,
    /// The [`Number::own`] of the last write with data.
    last_with_data: u64,
    /// The [`Number::own`] of the last write that counts as durable.
    durable: u64,
    habit: Habit,
    first_entries: Option<FirstEntries>,
    /// Whether the storage has shown any entry of a `Ready`.
    has_appended: bool,
}

impl Writes {
    /// Notes the entries and the snapshot that the application receives to store.
    #[inline]
    pub(crate) fn expect(&mut self, number: u64, ready: &almadia::Ready) {
        if self.has_appended {
            return;
        }
        self.first_entries.take_if(|_| ready.snapshot.is_some());
        if let Some(id) = ready.entries.first().and_then(Entries::first_id) {
            let first = self.first_entries.get_or_insert(FirstEntries {
                number,
                index: id.index.0,
                has_warned: false,
            });
            first.index = first.index.min(id.index.0);
        }
    }

    /// Notes that the writes up to this number are durable, because the application has completed a
    /// `Ready` directly.
    #[inline]
    pub(crate) fn complete(&mut self, own: u64) -> Option<u64> {
        self.durable = own;
        if self.pending.is_empty() {
            return None;
        }
        self.pending.drain(..).filter_map(|it| it.0.snapshot).max()
    }
}

impl<T: Storage> Raft<T> {
    /// Returns whether the storage lacks the first entries, although the application reports the
    /// `Ready` with this [`Number::own`].
    #[inline]
    pub(crate) fn lacks_entries(&mut self, own: u64) -> bool {
        let Some(first) = self
            .writes
            .first_entries
            .as_mut()
            .filter(|it| it.number <= own)
        else {
            return false;
        };
        if self
            .raft_log
            .store
            .last_index()
            .is_ok_and(|last| last >= first.index)
        {
            (self.writes.first_entries, self.writes.has_appended) = (None, true);
            return false;
        }
        if !std::mem::replace(&mut first.has_warned, true) {
            slog::error!(
                self.logger, "the storage lacks the entries of a reported `Ready`, so the node applies nothing: append \
                              `Ready::entries` before `advance`";
                "id" => self.id, "index" => first.index,
            );
        }
        true
    }

    pub(crate) fn begin_write(&mut self, write: Write) {
        if write.has_data {
            self.writes.last_with_data = self.writes.last_with_data.max(write.number.own);
        }
        self.writes.pending.push_back((write, self.now));
        self.replace_missing_report();
    }

    /// Processes the report of the application that all writes up to this [`Number::own`] are
    /// durable.
    pub(crate) fn end_writes(&mut self, own: u64) {
        let writes = &mut self.writes;
        for (write, _) in writes
            .pending
            .iter()
            .take_while(|it| it.0.number.own <= own)
        {
            if !write.has_data && write.number.own == own {
                writes.habit = Habit::All;
            } else if !write.has_data && write.has_hard_state && writes.habit == Habit::Unknown {
                writes.habit = Habit::OnlyData;
            }
        }
        // This module may have reported the write already.
        if own > writes.last_with_data {
            writes.habit = Habit::All;
        }
        self.note_slow_write();
        self.count_as_durable(own);
        self.replace_missing_report();
    }

    /// Returns for how many ticks the oldest write has been waiting for its fsync, if there is such
    /// a write.
    pub(super) fn write_ticks(&self) -> Option<usize> {
        let oldest = self.writes.pending.iter().find(|it| it.0.must_sync);
        oldest.map(|it| self.now.wrapping_sub(it.1))
    }

    /// Replaces the report of the pending writes, if the program will probably omit it.
    pub(super) fn replace_missing_report(&mut self) {
        if self.writes.pending.is_empty() || self.is_writing_data() {
            return;
        }
        let Some(waited) = self.write_ticks().map(|it| it / self.election_tick) else {
            return;
        };
        let assume_after = match self.writes.habit {
            Habit::OnlyData => 0,
            Habit::Unknown => 1,
            Habit::All => MAX_TIMEOUTS,
        };
        if waited >= assume_after {
            self.writes.habit = Habit::OnlyData;
            self.assume_durable();
        }
    }

    /// Lets a candidate count its own vote, because a peer has granted a request that had to wait
    /// for this write.
    pub(crate) fn count_own_vote(&mut self) {
        if !self.is_writing_data() && self.write_ticks().is_some() {
            if self.writes.habit == Habit::Unknown {
                self.writes.habit = Habit::OnlyData;
            }
            self.count_as_durable(u64::MAX);
        }
    }

    const fn is_writing_data(&self) -> bool {
        self.writes.durable < self.writes.last_with_data
    }

    #[cold]
    fn assume_durable(&mut self) {
        let role = self.raft_log.node.role();
        self.count_as_durable(u64::MAX);
        // A single voter has no proof that its vote is durable, so its first messages must wait.
        if role == RoleKind::Candidate && self.raft_log.node.role() == RoleKind::Leader {
            self.hold_output();
            self.held.has_vote = true;
        }
    }

    fn count_as_durable(&mut self, own: u64) {
        if self.lacks_entries(own) {
            return;
        }
        let (writes, mut last, mut restored) = (&mut self.writes, None, None);
        while let Some((write, _)) = writes.pending.front().filter(|it| it.0.number.own <= own) {
            last = Some(write.number.native);
            restored = restored.max(write.snapshot);
            writes.durable = writes.durable.max(write.number.own);
            writes.pending.pop_front();
        }
        if let Some(number) = last {
            self.call(|node| {
                // The node refuses only 0, which means that the node had nothing to write.
                drop(node.persisted(number));
                note_applied(node, restored);
            });
        }
    }
}
