//! A simple model of a log store. The tests compare a store with this model.
//!
//! Owns the effect of writes, snapshots and compactions. Must not depend on any store.

use std::fmt;

use almadia::{
    Applied, ConfState, Entries, Entry, HardState, InitialState, LogId, LogIndex, Snapshot, Term,
};

use super::Write;

/// An action on a store under test.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Action {
    /// Make these writes, in order. If there are several, the first write is acknowledged only
    /// after the last one was made.
    Write(Vec<Write>),
    /// Save a snapshot of the node's own state machine.
    SaveSnapshot(Snapshot),
    /// Remove the entries up to this index.
    Compact(LogIndex),
    /// End the process in an orderly way, and open the store again.
    Reopen,
}

impl Action {
    /// Returns whether this action sets the first index of the log to a known value. This is true
    /// for a write that installs a snapshot, and for a compaction that goes further than all
    /// earlier ones. After a restart, compacted entries may be in the log again. Then the first
    /// index is unknown until the next such action.
    pub(super) fn moves_first_index(&self, before: &Model) -> bool {
        match self {
            Self::Write(writes) => writes.iter().any(|it| it.snapshot.is_some()),
            Self::Compact(through) => *through > before.compacted,
            Self::SaveSnapshot(_) | Self::Reopen => false,
        }
    }
}

/// The expected content of a log store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Model {
    /// The first members, or those of the last snapshot that was installed.
    members: ConfState,
    pub(super) hard_state: HardState,
    /// The last entry in the last snapshot that was installed.
    installed: LogId,
    /// All entries after this snapshot. Compacted entries are included.
    entries: Vec<Entry>,
    /// The last compacted index. The store may have removed all entries up to this index.
    compacted: LogIndex,
    pub(super) snapshot: Option<Snapshot>,
}

impl Model {
    pub(super) fn new(members: ConfState) -> Self {
        Self {
            members,
            hard_state: HardState::default(),
            installed: LogId::ZERO,
            entries: Vec::new(),
            compacted: LogIndex::ZERO,
            snapshot: None,
        }
    }

    /// Returns the first index of a store that has kept all compacted entries. This is the lowest
    /// first index that a store may have.
    pub(super) const fn earliest_first_index(&self) -> LogIndex {
        self.installed.index.next()
    }

    /// Returns the first index of a store that has removed all compacted entries.
    pub(super) const fn first_index(&self) -> LogIndex {
        self.compacted.next()
    }

    pub(super) fn last(&self) -> LogId {
        self.entries.last().map_or(self.installed, |entry| entry.id)
    }

    /// Returns the position and the membership of a state machine that starts from the snapshot.
    pub(super) fn applied(&self) -> Applied {
        let snapshot = self.snapshot.as_ref();
        snapshot.map_or_else(|| Applied::empty(self.members.clone()), Snapshot::applied)
    }

    pub(super) fn snapshot_index(&self) -> LogIndex {
        self.applied().index()
    }

    /// Returns the term of an entry. The model remembers compacted entries, so it also returns
    /// their terms. It does not remember entries that an installed snapshot has replaced. Of these,
    /// it knows only the term of the last entry in the snapshot. Returns `None` for the earlier
    /// ones, and for indexes after the end of the log.
    pub(super) fn term(&self, index: LogIndex) -> Option<Term> {
        if index == self.installed.index {
            return Some(self.installed.term);
        }
        self.entry(index).map(|entry| entry.id.term)
    }

    pub(super) fn entry(&self, index: LogIndex) -> Option<&Entry> {
        let behind = index.since(self.installed.index).checked_sub(1)?;
        self.entries.get(usize::try_from(behind).ok()?)
    }

    /// Returns the entries in the given range, as far as they exist.
    pub(super) fn entries(&self, first: LogIndex, last: LogIndex) -> &[Entry] {
        let position = |index: LogIndex| {
            let behind = index.since(self.installed.index);
            usize::try_from(behind).map_or(self.entries.len(), |it| it.min(self.entries.len()))
        };
        let start = position(first.previous());
        &self.entries[start..position(last).max(start)]
    }

    pub(super) fn initial_state(&self) -> InitialState {
        InitialState {
            hard_state: self.hard_state,
            conf_state: self.members.clone(),
        }
    }

    /// Returns whether a store may return these members at a start. It need not distinguish between
    /// installed and saved snapshots.
    pub(super) fn may_start_with(&self, members: &ConfState) -> bool {
        *members == self.members || members == self.applied().conf_state()
    }

    pub(super) fn write(&mut self, write: &Write) {
        if let Some(snapshot) = &write.snapshot {
            self.installed = snapshot.last_included;
            self.members = snapshot.conf_state.clone();
            self.compacted = snapshot.last_included.index;
            self.entries.clear();
            self.snapshot = Some(snapshot.clone());
        }
        for run in &write.entries {
            self.append(run);
        }
        self.hard_state = write.hard_state.unwrap_or(self.hard_state);
    }

    fn append(&mut self, run: &Entries) {
        let Some(first) = run.first_id() else {
            return;
        };
        let kept = first.index.since(self.earliest_first_index());
        self.entries
            .truncate(usize::try_from(kept).unwrap_or(usize::MAX));
        self.entries.extend(run.iter().cloned());
    }

    pub(super) fn save_snapshot(&mut self, snapshot: &Snapshot) {
        self.snapshot = Some(snapshot.clone());
    }

    pub(super) fn compact(&mut self, through: LogIndex) {
        self.compacted = self.compacted.max(through);
    }

    /// Returns whether the two models are equal. Ignores differences in compacted entries.
    pub(super) fn is_same_but_for_compaction(&self, other: &Self) -> bool {
        let mut other = other.clone();
        other.compacted = self.compacted;
        *self == other
    }
}

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Write(writes) => {
                for (number, write) in writes.iter().enumerate() {
                    let and = if number == 0 {
                        ""
                    } else {
                        "; in the same call: "
                    };
                    write!(f, "{and}{write}")?;
                }
                Ok(())
            }
            Self::SaveSnapshot(snapshot) => write!(f, "save {}", Shown(snapshot)),
            Self::Compact(through) => write!(f, "compact up to {through}"),
            Self::Reopen => f.write_str("reopen"),
        }
    }
}

impl fmt::Display for Write {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("write")?;
        if let Some(snapshot) = &self.snapshot {
            write!(f, " {},", Shown(snapshot))?;
        }
        for run in &self.entries {
            write!(f, " entries {},", Shown(&**run))?;
        }
        if let Some(hard_state) = self.hard_state {
            write!(f, " {},", Shown(&hard_state))?;
        }
        f.write_str(if self.must_sync {
            " with fsync"
        } else {
            " without fsync"
        })
    }
}

/// A wrapper that shows a value in the format of failure reports.
pub(super) struct Shown<'a, T: ?Sized>(pub(super) &'a T);

impl fmt::Display for Shown<'_, Snapshot> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Snapshot {
            last_included,
            conf_state,
            data,
        } = self.0;
        write!(
            f,
            "a snapshot at {last_included} ({} bytes, members ",
            data.len()
        )?;
        write!(f, "{:?}", conf_state.voters)?;
        for (name, nodes) in [
            ("learners", &conf_state.learners),
            ("outgoing", &conf_state.voters_outgoing),
            ("next learners", &conf_state.learners_next),
        ] {
            if !nodes.is_empty() {
                write!(f, " {name} {nodes:?}")?;
            }
        }
        f.write_str(")")
    }
}

impl fmt::Display for Shown<'_, HardState> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let HardState {
            current_term,
            voted_for,
            commit_index,
        } = self.0;
        let vote = voted_for.map_or_else(|| "no node".into(), |node| format!("node {node}"));
        write!(
            f,
            "hard state (term {current_term}, vote for {vote}, commit {commit_index})"
        )
    }
}

impl fmt::Display for Shown<'_, Entry> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", self.0)
    }
}

impl fmt::Display for Shown<'_, [Entry]> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            [] => f.write_str("none"),
            [one] => write!(f, "{} ({} bytes)", one.id, one.size_bytes()),
            [first, .., last] => {
                let bytes: u64 = self.0.iter().map(Entry::size_bytes).sum();
                write!(f, "{} to {} ({bytes} bytes)", first.id, last.id)
            }
        }
    }
}
