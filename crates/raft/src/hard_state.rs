//! The hard state of each `Ready`.
//!
//! The `almadia` node expects that the storage keeps each `Ready` completely or not at all. Programs for raft 0.7 store the hard
//! state before or after the entries, and may ignore the commit index of a `LightReady`. So this module repeats the hard state, or
//! delays its commit index. `disk.rs` repairs the hard state after a crash between the writes.

use almadia::{HardState, LogIndex};

use crate::disk;
use crate::raft_log::RaftLog;
use crate::storage::Storage;

pub(crate) struct HardStates {
    /// Whether the next `Ready` must store the hard state with an fsync, even if it has not changed.
    pub(crate) is_due: bool,
    /// The commit index in the last `Ready` with a hard state, and whether that `Ready` needs an fsync.
    commit: (u64, bool),
    delay: Option<Delay>,
}

/// A commit index that only a later `Ready` contains.
struct Delay {
    /// The commit index that is stored in its place.
    stored: u64,
    /// The number of the later `Ready`, once the application has written it.
    until: Option<u64>,
}

impl HardStates {
    pub(crate) const fn new(commit: u64, is_repaired: bool) -> Self {
        Self {
            is_due: is_repaired,
            commit: (commit, true),
            delay: None,
        }
    }

    /// Returns the hard state for a `Ready` with this output, and whether the `Ready` needs an fsync.
    ///
    /// `applying` is the index of the last committed entry that the application has received.
    #[inline]
    pub(crate) fn next<T: Storage>(
        &mut self,
        output: Option<&almadia::Ready>,
        log: &RaftLog<T>,
        applying: u64,
    ) -> (Option<HardState>, bool) {
        let must_sync = self.is_due || output.is_some_and(|it| it.must_sync);
        let mut state = log.node.hard_state();
        let commit = state.commit_index.0;
        // After any fsync, the node counts its commit index as durable, and returns the changes up to it (Deviation D12).
        let is_needed = must_sync && applying < commit && self.commit != (commit, true);
        if !self.is_due && !is_needed && output.is_none_or(|it| it.hard_state.is_none()) {
            return (None, must_sync);
        }
        // A crash directly after the write of the hard state would commit the entries that this `Ready` replaces.
        let has_data = output.is_some_and(|it| it.snapshot.is_some() || !it.entries.is_empty());
        if has_data && commit > log.persisted && is_replaced(log, commit) {
            let stored = self.commit.0.max(log.persisted).min(commit - 1);
            state.commit_index = LogIndex(stored);
            let until = None;
            self.delay = Some(Delay { stored, until });
            self.is_due = true;
        }
        self.commit = (state.commit_index.0, must_sync);
        (Some(state), must_sync)
    }

    /// Notes that the application has written the last `Ready`, which has this number.
    #[inline]
    pub(crate) fn written(&mut self, own: u64) {
        if self.is_due {
            match &mut self.delay {
                Some(delay) if delay.stored == self.commit.0 => return,
                Some(delay) => delay.until = Some(own),
                None => {}
            }
            self.is_due = false;
        }
    }

    /// Returns the last index that the application may apply, if later entries wait for their commit index. `durable` is the number
    /// of the last durable `Ready`.
    #[inline]
    pub(crate) fn limit(&self, durable: u64) -> Option<u64> {
        let delay = self.delay.as_ref()?;
        let is_waiting = delay.until.is_none_or(|it| it > durable);
        is_waiting.then_some(delay.stored)
    }
}

/// Returns whether the storage still has another entry at this index than the node.
#[cold]
fn is_replaced<T: Storage>(log: &RaftLog<T>, index: u64) -> bool {
    log.store.last_index().is_ok_and(|last| index <= last)
        && disk::term(&log.store, index)
            .is_ok_and(|stored| stored.is_some() && stored != log.term(index).ok())
}
