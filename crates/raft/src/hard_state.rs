//! The hard state of each `Ready`.
//!
//! The `almadia` node expects that the storage keeps each `Ready` completely or not at all.
//! Programs for raft 0.7 store the hard state before or after the entries. So a hard state must not
//! commit the stored entries that its `Ready` replaces. This module then lowers its commit index.
//! The `LightReady` has the true one, and so has the next `Ready`, because programs may ignore the
//! former. `disk.rs` repairs the hard state after a crash between the writes.
//!
//! A program that ignores the `LightReady` thus applies entries beyond its stored commit index. If
//! its log also ends in an earlier term, `start.rs` cannot tell this from a crash in a snapshot. So
//! an append that would leave such a log commits no replaced entries: see [`limit_commit`].

use almadia::{HardState, LogIndex};

use crate::disk;
use crate::eraftpb::Message;
use crate::raft_log::RaftLog;
use crate::storage::Storage;

pub(crate) struct HardStates {
    /// Whether the next `Ready` must store the hard state with an fsync, even if it has not
    /// changed.
    pub(crate) is_due: bool,
    /// The commit index in the last `Ready` with a hard state.
    commit: u64,
    /// The true commit index, if the last `Ready` has a lower one.
    postponed: Option<u64>,
    /// The stored commit index, if the log ended before it at the start. No write lowers it, so
    /// that a further start still knows of the missing entries.
    floor: u64,
}

impl HardStates {
    pub(crate) const fn new(commit: u64, floor: u64, is_repaired: bool) -> Self {
        Self {
            is_due: is_repaired,
            commit,
            postponed: None,
            floor,
        }
    }

    /// Returns the hard state for a `Ready` with this output, and whether the `Ready` needs an
    /// fsync.
    #[inline]
    pub(crate) fn next<T: Storage>(
        &mut self,
        output: Option<&almadia::Ready>,
        log: &RaftLog<T>,
    ) -> (Option<HardState>, bool) {
        let must_sync = self.is_due || output.is_some_and(|it| it.must_sync);
        if !self.is_due && output.is_none_or(|it| it.hard_state.is_none()) {
            return (None, must_sync);
        }
        let mut state = log.node.hard_state();
        let commit = state.commit_index.0;
        let has_data = output.is_some_and(|it| it.snapshot.is_some() || !it.entries.is_empty());
        self.postponed = None;
        if has_data && commit > log.persisted && is_replaced(log, commit, None) {
            state.commit_index = LogIndex(self.commit.max(log.persisted).min(commit - 1));
            (self.postponed, self.is_due) = (Some(commit), true);
        }
        self.commit = state.commit_index.0;
        state.commit_index = LogIndex(self.commit.max(self.floor));
        (Some(state), must_sync)
    }

    /// Returns the commit index for a `LightReady` whose output has this one.
    #[inline]
    pub(crate) fn light(&self, commit: Option<u64>) -> Option<u64> {
        commit.or(self.postponed).filter(|&it| it >= self.floor)
    }

    /// Notes that the application has written the last `Ready`.
    #[inline]
    pub(crate) const fn written(&mut self) {
        self.is_due = self.postponed.is_some();
    }
}

/// Ignores the commit index of an append that ends before the entries of its own term, if it would
/// commit an entry that has to replace a stored one. A lower commit index is always safe. The
/// leader has further entries for this node, so its next append repeats the commit index.
#[inline]
pub(crate) fn limit_commit<T: Storage>(append: &mut Message, log: &RaftLog<T>) {
    let last = append.entries.last();
    let (index, term) = last.map_or((append.index, append.log_term), |it| (it.index, it.term));
    let commit = append.commit.min(index);
    if term < append.term && commit > log.committed {
        let entry = append.entries.iter().find(|it| it.index == commit);
        if is_replaced(log, commit, entry.map(|it| it.term)) {
            append.commit = log.committed;
        }
    }
}

/// Returns whether the storage still has another entry at this index than the node, or than an
/// arriving entry with the term `new`.
#[cold]
fn is_replaced<T: Storage>(log: &RaftLog<T>, index: u64, new: Option<u64>) -> bool {
    log.store.last_index().is_ok_and(|last| index <= last)
        && disk::term(&log.store, index)
            .is_ok_and(|stored| stored.is_some() && stored != new.or_else(|| log.term(index).ok()))
}
