//! The log of one node, reconstructed from its `Ready`s. It also contains entries that the node has
//! not persisted yet.
//!
//! Owns only the ids (term and index) of the entries. Must not know the content of entries, or
//! whether they are committed.

use almadia::{LogId, LogIndex, Storage, Term};

/// The ids of the entries of one log.
#[derive(Clone, Debug, Default)]
pub(super) struct LogView {
    /// The position before the first entry, followed by the ids of all entries.
    ids: Vec<LogId>,
    /// The term in which the node is the leader, or `None` if it is not the leader.
    pub(super) led: Option<Term>,
}

impl LogView {
    /// Reads the log with which a node starts.
    pub(super) fn read(storage: &impl Storage) -> Self {
        let first = storage.first_index().unwrap_or_default().previous();
        let last = storage.last_index().unwrap_or_default();
        let ids = (first.0..=last.0).map(|index| {
            let index = LogIndex(index);
            let term = storage.term(index).unwrap_or_default();
            LogId { term, index }
        });
        Self {
            ids: ids.collect(),
            led: None,
        }
    }

    /// Returns the position (term and index) directly before the first entry in the log.
    pub(super) fn before_first(&self) -> LogId {
        self.ids.first().copied().unwrap_or_default()
    }

    pub(super) fn last(&self) -> LogId {
        self.ids.last().copied().unwrap_or_default()
    }

    /// Returns the id of the entry at `index`. Also accepts the index directly before the first
    /// entry.
    pub(super) fn at(&self, index: LogIndex) -> Option<LogId> {
        let offset = index.0.checked_sub(self.before_first().index.0)?;
        self.ids.get(usize::try_from(offset).ok()?).copied()
    }

    /// Returns every entry together with its predecessor.
    pub(super) fn pairs(&self) -> impl Iterator<Item = [LogId; 2]> + '_ {
        self.ids.windows(2).map(|pair| [pair[0], pair[1]])
    }

    /// Adds an entry, and returns its predecessor. The new entry replaces the old entry at the same
    /// index and all later entries. If the log does not contain the predecessor, returns `None` and
    /// adds nothing, because the log would have a gap.
    pub(super) fn append(&mut self, id: LogId) -> Option<LogId> {
        let previous = self.at(id.index.previous()).filter(|_| id.index.0 > 0)?;
        let kept = id.index.since(self.before_first().index);
        self.ids
            .truncate(usize::try_from(kept).unwrap_or(usize::MAX));
        self.ids.push(id);
        Some(previous)
    }

    /// Replaces the log with a snapshot.
    pub(super) fn restart_at(&mut self, last_included: LogId) {
        self.ids.clear();
        self.ids.push(last_included);
    }
}
