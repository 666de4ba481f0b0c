//! The index of the log in memory. It contains the position of each entry in the log files.
//!
//! Each group has its own index, which also contains its hard state and its other small values.
//! This code does not read files.

use std::collections::VecDeque;

use almadia::{HardState, LogId, LogIndex, Term};
use bytes::Bytes;
use litemap::LiteMap;

use super::record::{LogRecord, RunHeader};
use crate::small::{grow_map, grow_queue};

/// The position of data in the log files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Place {
    /// The number of the log file.
    pub(super) segment: u64,
    pub(super) offset: u64,
}

impl Place {
    pub(super) const fn new(segment: u64, offset: u64) -> Self {
        Self { segment, offset }
    }
}

/// A run of entries: entries of the same term with consecutive indexes, which were written
/// together.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct EntryRun {
    /// The index of the first entry of this run that the log still contains.
    pub(super) first: LogIndex,
    /// The number of entries of this run that the log still contains.
    pub(super) count: u64,
    /// The number of entries at the start of the run that were removed from the log. The log file
    /// still contains their bytes.
    pub(super) skipped: u64,
    pub(super) term: Term,
    pub(super) place: Place,
    pub(super) length: u32,
    pub(super) checksum: u32,
}

impl EntryRun {
    fn new(header: RunHeader, place: Place) -> Self {
        Self {
            first: header.first,
            count: header.count.into(),
            skipped: 0,
            term: header.term,
            place,
            length: header.length,
            checksum: header.checksum,
        }
    }

    pub(super) fn last(&self) -> LogIndex {
        LogIndex(self.first.0 + self.count - 1)
    }

    /// Returns this run without the entries from `index` on. Returns `None` if no entries remain.
    fn before(mut self, index: LogIndex) -> Option<Self> {
        self.count = self.count.min(index.0.saturating_sub(self.first.0));
        (self.count > 0).then_some(self)
    }

    /// Returns this run without the entries up to and including `index`. Returns `None` if no
    /// entries remain.
    fn after(mut self, index: LogIndex) -> Option<Self> {
        let removed = (index.0 + 1).saturating_sub(self.first.0).min(self.count);
        self.first.0 += removed;
        self.skipped += removed;
        self.count -= removed;
        (self.count > 0).then_some(self)
    }
}

/// Entries of one term at the end of a log. The first ones may be compacted.
#[derive(Clone, Copy, Debug, Default)]
struct LastTerm {
    term: Term,
    first: LogIndex,
    /// The index after the last entry, or zero if nothing is known.
    next: LogIndex,
}

/// The index of one group.
#[derive(Clone, Debug, Default)]
pub(super) struct GroupIndex {
    /// The last entry that was removed from the log, or zero if none was removed.
    pub(super) begins_after: LogId,
    pub(super) hard_state: HardState,
    pub(super) values: LiteMap<u8, Bytes>,
    /// The runs of entries, in the order of their indexes. There can be gaps between them only
    /// while the log is being opened.
    pub(super) runs: VecDeque<EntryRun>,
    /// Saves appends and most requests for a term from reading `runs`. With thousands of groups,
    /// these are not in the cache of the processor.
    last_term: LastTerm,
}

impl GroupIndex {
    /// Returns whether the log contains no data of this group.
    pub(super) fn is_empty(&self) -> bool {
        (self.begins_after, self.hard_state) == Default::default()
            && self.values.is_empty()
            && self.runs.is_empty()
    }

    /// Updates the index with one change. `place` is the position of the batch that contains the
    /// change.
    pub(super) fn apply(&mut self, record: LogRecord, place: Place) {
        let at = |offset: usize| Place::new(place.segment, place.offset + offset as u64);
        match record {
            LogRecord::Entries { run, offset } => self.append(EntryRun::new(run, at(offset))),
            LogRecord::Moved { run, offset } => self.replace(EntryRun::new(run, at(offset))),
            LogRecord::HardState(hard_state) => self.hard_state = hard_state,
            LogRecord::Compact(last) => self.compact(last),
            LogRecord::Begin(last) => {
                self.runs.clear();
                self.last_term = LastTerm::default();
                self.begins_after = last;
            }
            LogRecord::Put { key, value } if value.is_empty() => drop(self.values.remove(&key)),
            LogRecord::Put { key, value } => {
                drop(grow_map(&mut self.values, key).insert(key, value))
            }
            LogRecord::Remove => *self = Self::default(),
        }
    }

    /// Adds a run, which replaces the entries from its first index on.
    fn append(&mut self, run: EntryRun) {
        let follows = run.first == self.last_term.next && run.first > LogIndex::ZERO;
        if !follows {
            self.truncate(run.first);
        }
        if !follows || run.term != self.last_term.term {
            (self.last_term.term, self.last_term.first) = (run.term, run.first);
        }
        self.last_term.next = LogIndex(run.first.0.saturating_add(run.count));
        grow_queue(&mut self.runs).push_back(run);
    }

    /// Removes all entries from the index `first` on.
    fn truncate(&mut self, first: LogIndex) {
        while self.runs.back().is_some_and(|run| run.last() >= first) {
            let rest = self.runs.pop_back().and_then(|run| run.before(first));
            self.runs.extend(rest);
        }
    }

    /// Removes all entries up to and including `last`. Ignores a position before the current start
    /// of the log.
    fn compact(&mut self, last: LogId) {
        if last.index < self.begins_after.index {
            return;
        }
        self.begins_after = last;
        while self.runs.front().is_some_and(|run| run.first <= last.index) {
            let rest = self.runs.pop_front().and_then(|run| run.after(last.index));
            if let Some(rest) = rest {
                self.runs.push_front(rest);
            }
        }
    }

    /// Records the new position of entries that were copied to a newer log file. Ignores entries
    /// that the log no longer contains.
    fn replace(&mut self, run: EntryRun) {
        let Some(run) = run.after(self.begins_after.index) else {
            return;
        };
        self.last_term = LastTerm::default();
        let start = self.runs.partition_point(|it| it.last() < run.first);
        let end = self.runs.partition_point(|it| it.first <= run.last());
        let overlapping: Vec<EntryRun> = self.runs.drain(start..end.max(start)).collect();
        // The copy can cover only a part of the first and of the last old run. Their other entries
        // keep their positions.
        let left = overlapping.first().and_then(|it| it.before(run.first));
        let right = overlapping.last().and_then(|it| it.after(run.last()));
        for part in [right, Some(run), left].into_iter().flatten() {
            self.runs.insert(start, part);
        }
    }

    /// Returns the runs that are stored in the file with this number.
    pub(super) fn runs_in(&self, segment: u64) -> impl Iterator<Item = &EntryRun> {
        let runs = self.runs.iter();
        runs.filter(move |run| run.place.segment == segment)
    }

    /// Returns whether a later write has overwritten entries that the group has in the file
    /// `segment`. `last` is its last entry in that file. Checking this entry is enough, because
    /// Raft replaces only a suffix of the log. A compacted entry does not count as replaced.
    pub(super) fn is_replaced(&self, last: LogIndex, segment: u64) -> bool {
        let run = self.position(last).and_then(|at| self.runs.get(at));
        last > self.begins_after.index && run.is_none_or(|run| run.place.segment != segment)
    }

    /// Returns the index of the first missing entry, if there is a gap in the log.
    pub(super) fn gap(&self) -> Option<LogIndex> {
        let mut next = self.begins_after.index.0 + 1;
        for run in &self.runs {
            if run.first.0 != next {
                return Some(LogIndex(next));
            }
            next = run.last().0 + 1;
        }
        None
    }

    /// Returns the index of the last entry. For an empty log, returns the index after which it
    /// begins.
    pub(super) fn last_index(&self) -> LogIndex {
        self.runs
            .back()
            .map_or(self.begins_after.index, EntryRun::last)
    }

    /// Returns the term of an entry that is not compacted, or `None` if the log ends before it.
    pub(super) fn term(&self, index: LogIndex) -> Option<Term> {
        let LastTerm { term, first, next } = self.last_term;
        if (first..next).contains(&index) {
            return Some(term);
        }
        Some(self.runs.get(self.position(index)?)?.term)
    }

    /// Returns the position in `runs` of the run that contains the entry at `index`.
    pub(super) fn position(&self, index: LogIndex) -> Option<usize> {
        let position = self.runs.partition_point(|run| run.last() < index);
        let run = self.runs.get(position)?;
        (run.first <= index).then_some(position)
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::SmallRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    #[test]
    fn the_last_term_agrees_with_the_runs() {
        let (mut group, place) = (GroupIndex::default(), Place::new(1, 0));
        let mut random = SmallRng::seed_from_u64(1);
        for _ in 0..20_000 {
            let (start, last) = (group.begins_after.index.0, group.last_index().0);
            let id = LogId::new(
                random.random_range(1..3),
                random.random_range(start..last + 2),
            );
            let run = |first| EntryRun {
                first: LogIndex(first),
                count: 2,
                skipped: 0,
                term: id.term,
                place,
                length: 0,
                checksum: 0,
            };
            match random.random_range(0..20) {
                0 => group.apply(LogRecord::Remove, place),
                1 => group.apply(LogRecord::Begin(id), place),
                2..4 => group.compact(id),
                4 => group.replace(run(id.index.0)),
                5..9 => group.append(run(id.index.0.max(start + 1))),
                _ => group.append(run(last + 1)),
            }
            for index in (group.begins_after.index.0 + 1..last + 5).map(LogIndex) {
                let term = group.position(index).map(|at| group.runs[at].term);
                assert_eq!(group.term(index), term);
            }
            let mut pairs = group.runs.iter().zip(group.runs.iter().skip(1));
            assert!(pairs.all(|(run, next)| run.last() < next.first));
        }
    }
}
