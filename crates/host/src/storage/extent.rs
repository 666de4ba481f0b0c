//! The comparison of the logs of several hosts, for the recovery of a cluster that has lost its
//! majority.
//!
//! Decides which log each group continues with:
//!
//! 1. The log must contain every entry that a remaining host knows to be committed.
//! 2. If several logs contain all these entries, the group continues with the log whose last entry
//!    has the highest term. If several of them end with this term, it continues with the longest
//!    one.
//!
//! The new cluster keeps the whole log, even if some of its entries were never committed.
//!
//! Rule 1 is necessary because a log can end with the highest term, but lack a committed entry. For
//! example:
//!
//! 1. The leader of term 3 appends an entry at index 7, but loses its leadership before this entry
//!    is committed.
//! 2. The leader of term 4 has an entry of term 2 at index 7. It commits this entry together with
//!    an entry of term 4.
//! 3. All hosts with entries of term 4 are lost. Now the log of the leader of term 3 ends with the
//!    highest term, but lacks the committed entry of term 2.
//!
//! This code uses no sockets.

use std::iter;

use almadia::{
    AppendEntries, Entries, EntriesRequest, HardState, LogId, LogIndex, Purpose, StorageError,
};
use serde::{Deserialize, Serialize};

use super::group::write;
use crate::log::{Batch, Files, GroupId, GroupLog};

/// The maximum size of the log entries that are read at once, in bytes.
const ENTRIES_BYTES: u64 = 16 << 20;

/// A short description of the log of a group. Hosts compare these descriptions to find the latest
/// log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LogExtent {
    /// The id of the group.
    pub group: u64,
    /// The index of the last entry that is known to be committed. Another host with a later log
    /// sends only the entries after this index, because committed entries never change.
    pub committed: u64,
    /// The index of the last entry.
    pub index: u64,
    /// The terms of the entries from the index `committed` to the end of the log. Each pair
    /// contains a term, and the index of the first of these entries that has this term. For
    /// example, `[(2, 5), (4, 8)]` means that the entries 5 to 7 have the term 2, and all later
    /// entries have the term 4.
    pub terms: Vec<(u64, u64)>,
}

/// The id of an entry in the formats of the host. It is encoded as a pair, even where other structs
/// are maps.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(from = "(u64, u64)", into = "(u64, u64)")]
pub(crate) struct EntryId {
    pub(crate) term: u64,
    pub(crate) index: u64,
}

impl EntryId {
    pub(crate) const ZERO: Self = Self { term: 0, index: 0 };

    pub(crate) const fn log_id(self) -> LogId {
        LogId::new(self.term, self.index)
    }
}

impl From<LogId> for EntryId {
    fn from(id: LogId) -> Self {
        Self {
            term: id.term.0,
            index: id.index.0,
        }
    }
}

impl From<(u64, u64)> for EntryId {
    fn from((term, index): (u64, u64)) -> Self {
        Self { term, index }
    }
}

impl From<EntryId> for (u64, u64) {
    fn from(id: EntryId) -> Self {
        (id.term, id.index)
    }
}

impl LogExtent {
    pub(crate) const fn group_id(&self) -> GroupId {
        GroupId(self.group)
    }

    /// Returns the description of this log.
    ///
    /// # Errors
    ///
    /// If the log cannot be read.
    pub(crate) fn of<F: Files>(log: &GroupLog<F>) -> Result<Self, StorageError> {
        let last = log.last_index();
        let committed = log.hard_state().commit_index.min(last);
        // Only committed entries are compacted, even if the stored commit index is older.
        let committed = committed.max(log.begins_after().index);
        let mut terms = Vec::new();
        for index in committed.0..=last.0 {
            terms.push((log.term(LogIndex(index))?.0, index));
        }
        terms.dedup_by_key(|&mut (term, _)| term);
        Ok(Self {
            group: log.id().0,
            committed: committed.0,
            index: last.0,
            terms,
        })
    }

    /// Returns the description for a group that has no log on this host.
    #[must_use]
    pub(crate) fn nothing(group: u64) -> Self {
        Self {
            group,
            committed: 0,
            index: 0,
            terms: vec![(0, 0)],
        }
    }

    /// Returns the term and the index of the last entry.
    #[must_use]
    pub(crate) fn last(&self) -> LogId {
        self.id_at(self.index)
    }

    /// Returns the term and the index of the last entry that is known to be committed.
    pub(crate) fn last_committed(&self) -> LogId {
        self.id_at(self.committed)
    }

    /// Returns the id of the entry at `index`, which should be between `committed` and the last
    /// index. An earlier index gets the term 0.
    pub(crate) fn id_at(&self, index: u64) -> LogId {
        let earlier = self.terms.iter().rev().find(|&&(_, from)| from <= index);
        LogId::new(earlier.map_or(0, |&(term, _)| term), index)
    }

    /// Returns the item whose log a group continues with in an unsafe recovery, or `None` if there
    /// is no suitable one. `extent` returns the description of the log of an item.
    ///
    /// The log must contain every entry that any of the logs knows to be committed. Among such
    /// logs, the highest last term wins, and then the greatest length.
    pub(crate) fn latest<T>(logs: &[T], extent: impl Fn(&T) -> &Self) -> Option<&T> {
        let committed = logs.iter().map(|it| extent(it).last_committed()).max()?;
        let complete = logs.iter().filter(|it| !extent(it).lacks(committed));
        complete.max_by_key(|it| extent(it).last())
    }

    /// Returns whether the log lacks this committed entry. If so, the log is outdated, even if it
    /// contains other entries after this index.
    pub(crate) fn lacks(&self, committed: LogId) -> bool {
        let index = committed.index.0;
        index > self.committed && (index > self.index || self.id_at(index) != committed)
    }
}

/// Returns the entries of a log from the index `next` on. Reads them in parts, because the whole
/// log may not fit into memory.
pub(crate) fn entries_from<F: Files>(
    log: &GroupLog<F>,
    mut next: LogIndex,
) -> impl Iterator<Item = Result<Entries, StorageError>> + use<F> {
    let log = log.clone();
    iter::from_fn(move || {
        let last = log.last_index();
        if next > last {
            return None;
        }
        let request = EntriesRequest::new(next, last, ENTRIES_BYTES, Purpose::Scan);
        let entries = log.entries(&request);
        let end = entries.as_ref().ok().and_then(Entries::last_id);
        // An error ends the iteration.
        next = end.map_or(last, |end| end.index).next();
        Some(entries)
    })
}

/// Returns the changes that add the entries and the commit index from a message to this log. The
/// message comes from another host. The new entries replace all existing
/// entries from the first difference on.
///
/// Returns `None` if this log lacks the entry before the new ones.
pub(crate) fn take_over<F: Files>(log: &GroupLog<F>, later: &AppendEntries) -> Option<Batch> {
    let AppendEntries {
        prev_log,
        entries,
        leader_commit,
    } = later;
    let contains = |id: LogId| log.term(id.index) == Ok(id.term);
    if !contains(*prev_log) {
        return None;
    }
    let last = entries.last_id().unwrap_or(*prev_log);
    let mut batch = Batch::default();
    // Entries that are the same in both logs stay durable meanwhile.
    let known = entries.iter().take_while(|entry| contains(entry.id));
    let new = entries.slice(known.count(), entries.len());
    let old = log.hard_state();
    let hard_state = HardState {
        current_term: old.current_term.max(last.term),
        // The vote counts only in the term in which it was given.
        voted_for: if old.current_term >= last.term {
            old.voted_for
        } else {
            None
        },
        commit_index: old.commit_index.max(last.index.min(*leader_commit)),
    };
    if !new.is_empty() || hard_state != old {
        write(&mut batch, log.id(), None, &[new], Some(hard_state));
    }
    Some(batch)
}

#[cfg(test)]
#[test]
fn the_released_bytes_stay() {
    use crate::testing::samples;
    samples::pin_json::<LogExtent>("reach");
}
