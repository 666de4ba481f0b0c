//! The membership changes in the log.
//!
//! Owns the searches for them. The callers decide what follows from a change.

use alloc::sync::Arc;
use alloc::vec::Vec;

use super::{Fetched, Log};
use crate::entry::{Entries, Payload};
use crate::membership::MembershipChange;
use crate::storage::{Storage, StorageError};
use crate::types::{LogId, LogIndex};

/// A search for the changes that are neither committed nor applied. It can be continued, because a
/// `Storage` that reads in the background may never have all entries at once.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct ChangeSearch {
    /// The last entry that was read.
    through: LogId,
    /// The changes with their indexes, in the order of the log.
    pub(crate) changes: Vec<(LogIndex, Arc<MembershipChange>)>,
    pub(crate) is_complete: bool,
}

impl<S: Storage> Log<S> {
    /// Returns whether a committed membership change is not applied yet. If so, the node must not
    /// campaign. If `Storage` cannot return an entry now, the entry counts as a change.
    pub(crate) fn has_unapplied_change(&self) -> Result<bool, StorageError> {
        let change = self.find_change(self.last_applied.next(), self.commit_index, |_| true)?;
        Ok(change.is_some())
    }

    /// Returns the index of the first membership change that is not applied yet and for which
    /// `is_wanted` returns true.
    pub(crate) fn find_unapplied_change(
        &self,
        is_wanted: impl Fn(&MembershipChange) -> bool,
    ) -> Result<Option<LogIndex>, StorageError> {
        self.find_change(self.last_applied.next(), self.last.index, is_wanted)
    }

    /// Returns whether this commit index may commit a further membership change.
    pub(crate) fn would_commit_change(&self, index: LogIndex) -> Result<bool, StorageError> {
        let change = self.find_change(self.commit_index.next(), index, |_| true)?;
        Ok(change.is_some())
    }

    /// Searches as far as `Storage` can return the entries now. Continues an `earlier` search,
    /// unless its entries were replaced.
    pub(crate) fn search_changes(
        &self,
        earlier: Option<&ChangeSearch>,
    ) -> Result<ChangeSearch, StorageError> {
        let settled = self.commit_index.max(self.last_applied);
        let mut search = match earlier {
            Some(earlier) if self.holds(earlier.through)? => earlier.clone(),
            Some(_) | None => ChangeSearch::default(),
        };
        search.changes.retain(|&(index, _)| index > settled);
        loop {
            let next = search.through.index.max(settled).next();
            search.is_complete = next > self.last.index;
            if search.is_complete {
                return Ok(search);
            }
            let Fetched::Entries(entries) = self.scan(next)? else {
                return Ok(search);
            };
            for entry in &entries {
                search.through = entry.id;
                if let Payload::Change(change) = &entry.payload {
                    search.changes.push((entry.index(), Arc::clone(change)));
                }
            }
        }
    }

    /// Undoes [`take_unapplied`](Self::take_unapplied) from the change at `index` on. Returns the
    /// last index and the total size of the earlier entries, if there are any.
    #[cold]
    pub(crate) fn put_back(
        &mut self,
        index: LogIndex,
        taken: &mut Vec<Entries>,
    ) -> Option<(LogIndex, u64)> {
        self.applying = index.previous();
        for run in taken.iter_mut().rev() {
            let kept = run.partition_point(|entry| entry.index() < index);
            self.tail.sealed_mut().take_back(run.slice(kept, run.len()));
            run.narrow(0, kept);
        }
        taken.retain(|run| !run.is_empty());
        let bytes = taken.iter().map(Entries::size_bytes).sum();
        (!taken.is_empty()).then_some((self.applying, bytes))
    }

    /// Searches the entries from `index` to `last` for a membership change for which `is_wanted`
    /// returns true. Returns the index of the first one. If `Storage` cannot return an entry now,
    /// returns the index of this entry, because it could be such a change. The caller must have
    /// called [`seal`](Self::seal) after the last proposal.
    pub(crate) fn find_change(
        &self,
        mut index: LogIndex,
        last: LogIndex,
        is_wanted: impl Fn(&MembershipChange) -> bool,
    ) -> Result<Option<LogIndex>, StorageError> {
        while index <= last {
            let Fetched::Entries(entries) = self.scan(index)? else {
                return Ok(Some(index));
            };
            let found = entries.iter().find(
                |entry| matches!(&entry.payload, Payload::Change(change) if is_wanted(change)),
            );
            if let Some(entry) = found {
                return Ok(Some(entry.index()).filter(|&index| index <= last));
            }
            index = entries.last_id().map_or(index, |id| id.index).next();
        }
        Ok(None)
    }
}
