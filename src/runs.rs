//! Entries in memory, grouped into runs. A run is a batch of consecutive entries that several
//! owners can share without a copy.
//!
//! Owns the runs of a part of a log. The log keeps its latest entries in this form, and
//! `MemStorage` keeps all its entries in it. This module does not know which entries are committed,
//! persisted or no longer needed: the callers decide this.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use crate::buffer::{
    give_back, give_back_all, give_back_unused, make_room, make_room_behind, pop_front_if,
    push_made,
};
use crate::entry::{Entries, Entry};
use crate::types::{LogIndex, Term};

/// A run and its first index. The index is stored here, so that a search need not read the entries.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Run {
    first: LogIndex,
    entries: Entries,
}

impl Run {
    /// Returns the index after the last entry.
    fn next(&self) -> LogIndex {
        self.first + self.entries.count()
    }

    /// Returns the entries from index `first` up to, but not including, index `next`. The result is
    /// limited to `max_bytes`, but contains at least one entry.
    #[inline]
    fn part(&self, first: LogIndex, next: LogIndex, max_bytes: u64) -> Entries {
        let whole = first == self.first && next >= self.next();
        if whole && self.entries.size_bytes() <= max_bytes {
            return self.entries.clone();
        }
        let (begin, end) = (self.offset(first), self.offset(next));
        self.entries.part_within(begin, end, max_bytes)
    }

    /// Returns the position of this index in the run. For an index before the run, returns 0. For
    /// an index after the run, returns the length of the run.
    fn offset(&self, index: LogIndex) -> usize {
        usize::try_from(index.since(self.first))
            .unwrap_or(usize::MAX)
            .min(self.entries.len())
    }
}

/// Runs that follow each other without gaps. They contain every index from `first` up to, but not
/// including, `next`.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Runs {
    /// The index of the first entry. If there are no entries, the index that the next new entry
    /// will have.
    first: LogIndex,
    /// The index that the next new entry will have.
    next: LogIndex,
    runs: VecDeque<Run>,
    /// The sum of [`Entry::size_bytes`] over all entries.
    bytes: u64,
}

impl Runs {
    pub(crate) const fn starting_at(first: LogIndex) -> Self {
        Self {
            first,
            next: first,
            runs: VecDeque::new(),
            bytes: 0,
        }
    }

    pub(crate) const fn first(&self) -> LogIndex {
        self.first
    }

    pub(crate) const fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(crate) const fn next(&self) -> LogIndex {
        self.next
    }

    /// Drops all entries. The next new entry has the index `first`.
    pub(crate) fn restart_at(&mut self, first: LogIndex) {
        self.runs.clear();
        give_back(&mut self.runs);
        self.first = first;
        self.next = first;
        self.bytes = 0;
    }

    /// Adds a run at the end. `first` is the index of the first entry in the new run. It must be
    /// the index directly after the last existing entry.
    #[inline]
    pub(crate) fn push_run(&mut self, first: LogIndex, entries: Entries) {
        assert!(first == self.next, "a run must start at the next index");
        debug_assert_eq!(entries.first().map(Entry::index), Some(first));
        self.next = first + entries.count();
        self.bytes += entries.size_bytes();
        make_room_behind(&mut self.runs);
        self.runs.push_back(Run { first, entries });
    }

    /// Drops all entries from `index` on. The next new entry then gets this index, even if `index`
    /// is before the first entry.
    pub(crate) fn truncate_from(&mut self, index: LogIndex) {
        if index <= self.first {
            self.restart_at(index);
            return;
        }
        while let Some(mut run) = self.runs.pop_back() {
            if run.next() <= index {
                self.runs.push_back(run);
                break;
            }
            if run.first < index {
                let first = run.first;
                self.narrow(&mut run, first, index);
                self.runs.push_back(run);
            } else {
                self.bytes -= run.entries.size_bytes();
            }
        }
        self.next = self.next.min(index);
    }

    /// Drops all runs that end at or before `index`. Keeps runs that also contain later entries.
    pub(crate) fn release_through(&mut self, index: LogIndex) {
        if index < self.first {
            return;
        }
        self.drop_runs_through(index);
        give_back(&mut self.runs);
    }

    fn drop_runs_through(&mut self, index: LogIndex) {
        while let Some(run) = pop_front_if(&mut self.runs, |run| run.next() <= index.next()) {
            self.bytes -= run.entries.size_bytes();
            self.first = run.next();
        }
    }

    /// Moves whole runs from `self` to `out`, beginning with the run at index `first`. Moves
    /// nothing if `self` does not begin at this index.
    ///
    /// Stops before a run that ends after `last`, or that would make the total size exceed
    /// `max_bytes`. Returns the index after the moved entries, and their size.
    #[inline(always)]
    pub(crate) fn give_away(
        &mut self,
        first: LogIndex,
        last: LogIndex,
        max_bytes: u64,
        out: &mut Vec<Entries>,
    ) -> (LogIndex, u64) {
        let (mut next, mut bytes) = (first, 0);
        if first == self.first {
            let fits = |run: &Run, bytes| {
                run.next() <= last.next() && run.entries.size_bytes() <= max_bytes - bytes
            };
            while self.runs.front().is_some_and(|run| fits(run, bytes)) {
                make_room(out);
                let Some(run) = self.runs.pop_front() else {
                    break;
                };
                next = run.next();
                bytes += run.entries.size_bytes();
                out.push(run.entries);
            }
            self.first = next;
            self.bytes -= bytes;
            give_back(&mut self.runs);
        }
        (next, bytes)
    }

    /// Undoes [`give_away`](Self::give_away) for one run. Ignores a run that does not end directly
    /// before the first entry.
    pub(crate) fn take_back(&mut self, entries: Entries) {
        let first = entries.first_id().map(|id| id.index);
        if let Some(first) = first.filter(|&first| first + entries.count() == self.first) {
            self.first = first;
            self.bytes += entries.size_bytes();
            self.runs.push_front(Run { first, entries });
        }
    }

    /// Frees unused buffer memory.
    pub(crate) fn give_back_buffers(&mut self) {
        give_back_all(&mut self.runs);
    }

    /// Drops all entries up to and including `index`, which must not be after the last entry.
    /// Shortens a run that also contains later entries.
    pub(crate) fn cut_through(&mut self, index: LogIndex) {
        let in_use = self.runs.len();
        self.drop_runs_through(index);
        if let Some(mut run) = pop_front_if(&mut self.runs, |run| run.first <= index) {
            let next = run.next();
            self.narrow(&mut run, index.next(), next);
            self.runs.push_front(run);
        }
        self.first = index.next();
        give_back_unused(&mut self.runs, in_use);
    }

    /// Shortens `run` to the entries from index `first` up to, but not including, index `next`.
    /// Also corrects the total size in `self.bytes`. The caller must have taken `run` out of
    /// `self.runs`, and puts it back after this call.
    fn narrow(&mut self, run: &mut Run, first: LogIndex, next: LogIndex) {
        self.bytes -= run.entries.size_bytes();
        run.entries.narrow(run.offset(first), run.offset(next));
        run.first = first;
        self.bytes += run.entries.size_bytes();
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Entry> {
        self.runs.iter().flat_map(|run| &run.entries)
    }

    /// Returns the term of the entry at `index`, if the runs contain this entry.
    pub(crate) fn term(&self, index: LogIndex) -> Option<Term> {
        let run = self.run_holding(index)?;
        let entry = run.entries.get(run.offset(index))?;
        Some(entry.id.term)
    }

    /// Reads the entries from `first` to `last`, which must all be in `self`, and adds them to
    /// `out`. Stops before the size of the added entries exceeds `max_bytes`. But if `out` is
    /// empty, adds at least one entry, even if this entry exceeds the limit. Returns the index
    /// after the added entries, and their size.
    #[inline]
    pub(crate) fn read(
        &self,
        first: LogIndex,
        last: LogIndex,
        max_bytes: u64,
        out: &mut Vec<Entries>,
    ) -> (LogIndex, u64) {
        assert!(first >= self.first, "the first index must be in the runs");
        // Usually the caller asks for exactly the newest run.
        let whole = |run: &&Run| run.first == first && run.next() == last.next();
        if let Some(Run { entries, .. }) = self.runs.back().filter(whole) {
            if entries.size_bytes() <= max_bytes {
                push_made(out, || entries.clone());
                return (last.next(), entries.size_bytes());
            }
        }
        self.read_chunks(first, last, max_bytes, out)
    }

    fn read_chunks(
        &self,
        first: LogIndex,
        last: LogIndex,
        max_bytes: u64,
        out: &mut Vec<Entries>,
    ) -> (LogIndex, u64) {
        let (mut next, mut bytes) = (first, 0_u64);
        while next <= last {
            let Some(run) = self.run_holding(next) else {
                break;
            };
            let budget = max_bytes.saturating_sub(bytes);
            let chunk = run.part(next, last.next(), budget);
            if chunk.size_bytes() > budget && !out.is_empty() {
                break;
            }
            next = next + chunk.count();
            bytes = bytes.saturating_add(chunk.size_bytes());
            out.push(chunk);
        }
        (next, bytes)
    }

    /// Returns the entries from `first` on as one run, because a message contains only one run. The
    /// result is limited to `max_bytes`, but contains at least one entry.
    ///
    /// Usually, the entries are already in one run, which is shared. Otherwise they are copied into
    /// a new run.
    #[inline]
    pub(crate) fn read_one_run(&self, first: LogIndex, max_bytes: u64) -> Entries {
        let Some(run) = self.run_holding(first) else {
            return Entries::empty();
        };
        let fits = run.part(first, run.next(), max_bytes);
        if run.next() == self.next || first + fits.count() < run.next() {
            return fits;
        }
        let mut chunks = Vec::new();
        self.read(first, self.next.previous(), max_bytes, &mut chunks);
        Entries::joined(&chunks)
    }

    /// Returns the last index of the run that contains the entry at `index`.
    pub(crate) fn end_of_run(&self, index: LogIndex) -> Option<LogIndex> {
        Some(self.run_holding(index)?.next().previous())
    }

    #[inline]
    fn run_holding(&self, index: LogIndex) -> Option<&Run> {
        // Usually the index is in the newest run.
        let last = self.runs.back()?;
        if last.first <= index {
            return (index < last.next()).then_some(last);
        }
        let position = self.runs.partition_point(|run| run.next() <= index);
        self.runs.get(position).filter(|run| run.first <= index)
    }
}
