//! The data types of the log: entries, runs of entries that share memory, and snapshots that
//! replace entries.
//!
//! Also defines the size of an entry, which all size limits use. Knows nothing of roles, messages
//! or storage.

use alloc::sync::Arc;
use alloc::vec::Vec;
use core::fmt;
use core::mem;
use core::ops::Deref;

use bytes::Bytes;

use crate::membership::{ConfState, MembershipChange};
use crate::types::{LogId, LogIndex};

/// The content of an entry.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Payload {
    /// A command for the state machine. Each new leader first appends an entry with an empty
    /// command (Raft 8). Ignore empty commands when you apply entries: no node accepts one from you.
    Data(Bytes),
    /// A membership change. If you use [`RawNode::ready`](crate::RawNode::ready), pass the change
    /// to [`RawNode::apply_conf_change`](crate::RawNode::apply_conf_change) when you apply the
    /// entry. [`RawNode::drive`](crate::RawNode::drive) does this itself.
    Change(Arc<MembershipChange>),
}

impl Payload {
    /// Moves the payload out, and leaves an empty command in its place.
    pub(crate) fn take(&mut self) -> Self {
        mem::replace(self, Self::Data(Bytes::new()))
    }

    /// Returns the size of the payload in bytes, as all size limits count it.
    #[must_use]
    pub fn size_bytes(&self) -> u64 {
        match self {
            Self::Data(data) => data.len() as u64,
            Self::Change(change) => change.size_bytes(),
        }
    }
}

/// One entry of the replicated log.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Entry {
    /// The term and the index of the entry.
    pub id: LogId,
    /// The content: a command or a membership change.
    pub payload: Payload,
    /// Data of the application that is stored with the entry. For example, a proposer can use it to
    /// recognize its own entry when the entry is applied. The node does not interpret it.
    pub context: Bytes,
}

impl Entry {
    /// The number of bytes that each entry adds to its payload and context. All size limits include
    /// this overhead.
    pub const OVERHEAD_BYTES: u64 = 24;

    /// Returns the index of the entry.
    #[must_use]
    pub const fn index(&self) -> LogIndex {
        self.id.index
    }

    /// Returns the size of the entry in bytes, as all size limits count it: payload, context and
    /// [`OVERHEAD_BYTES`](Self::OVERHEAD_BYTES).
    #[must_use]
    pub fn size_bytes(&self) -> u64 {
        Self::size_bytes_of(&self.payload, &self.context)
    }

    /// Returns the [`size_bytes`](Self::size_bytes) of an entry with this payload and context.
    pub(crate) fn size_bytes_of(payload: &Payload, context: &Bytes) -> u64 {
        Self::OVERHEAD_BYTES + payload.size_bytes() + context.len() as u64
    }
}

/// An immutable sequence of entries with consecutive indexes, called a run. A clone is cheap,
/// because it shares the memory.
///
/// So the log, the messages to all followers, the [`Ready`](crate::Ready) and the state machine can
/// use the same entries without a copy. A run dereferences to a slice of entries.
#[derive(Clone, Default)]
pub struct Entries {
    /// The memory that contains the entries. Other runs can share this memory. This run consists of
    /// the entries from position `start` of the memory up to, but not including, position `end`. If
    /// the run is empty, `batch` is `None`, and both positions are 0.
    batch: Option<Arc<[Entry]>>,
    start: usize,
    end: usize,
    /// The sum of [`Entry::size_bytes`] over the run. It is stored here, so that a check of a size
    /// limit need not read the entries.
    bytes: u64,
}

fn sum_of_bytes(entries: &[Entry]) -> u64 {
    entries
        .iter()
        .map(Entry::size_bytes)
        .fold(0, u64::saturating_add)
}

impl Entries {
    /// Returns an empty run.
    #[must_use]
    pub const fn empty() -> Self {
        Self {
            batch: None,
            start: 0,
            end: 0,
            bytes: 0,
        }
    }

    pub(crate) fn of_batch(batch: Arc<[Entry]>) -> Self {
        Self {
            start: 0,
            end: batch.len(),
            bytes: sum_of_bytes(&batch),
            batch: Some(batch),
        }
    }

    /// Returns the entries from position `start` of this run up to, but not including, position
    /// `end`. The result shares the memory of this run. If `end` is too large, the result ends with
    /// the last entry of this run.
    #[must_use]
    pub fn slice(&self, start: usize, end: usize) -> Self {
        let end = end.min(self.len());
        let Some(part) = self.get(start..end).filter(|part| !part.is_empty()) else {
            return Self::empty();
        };
        // Only the smaller part is added up. So it is cheap to shorten a long run in many small
        // steps.
        let bytes = if part.len() <= self.len() / 2 {
            sum_of_bytes(part)
        } else {
            let rest = [self.get(..start), self.get(end..)];
            let rest = rest.into_iter().flatten().map(sum_of_bytes);
            rest.fold(self.bytes, u64::saturating_sub)
        };
        Self {
            batch: self.batch.clone(),
            start: self.start + start,
            end: self.start + end,
            bytes,
        }
    }

    /// Returns the entries from position `start` up to, but not including, position `end`, limited
    /// to `max_bytes`. The result is the same as [`slice`](Self::slice) followed by
    /// [`prefix_within`](Self::prefix_within). But this method is faster, because it does not read
    /// the entries after the result.
    pub(crate) fn part_within(&self, start: usize, end: usize, max_bytes: u64) -> Self {
        if start == 0 && end >= self.len() && self.bytes <= max_bytes {
            return self.clone();
        }
        let part = self.get(start..end.min(self.len())).unwrap_or_default();
        let (mut count, mut bytes) = (0, 0_u64);
        for entry in part {
            let with_it = bytes.saturating_add(entry.size_bytes());
            if with_it > max_bytes && count > 0 {
                break;
            }
            (count, bytes) = (count + 1, with_it);
        }
        if count == 0 {
            return Self::empty();
        }
        Self {
            batch: self.batch.clone(),
            start: self.start + start,
            end: self.start + start + count,
            bytes,
        }
    }

    /// Removes all entries except those from position `start` up to, but not including, position
    /// `end`. Usually, the remaining entries stay in the shared memory. If they use less than half
    /// of this memory, copies them, so that a few entries do not keep a large batch in memory.
    pub(crate) fn narrow(&mut self, start: usize, end: usize) {
        if start > 0 || end < self.len() {
            self.cut_to(start, end);
        }
    }

    fn cut_to(&mut self, start: usize, end: usize) {
        *self = self.slice(start, end);
        let batch_len = self.batch.as_ref().map_or(0, |batch| batch.len());
        if self.len() < batch_len / 2 {
            *self = Self::from(&**self);
        }
    }

    /// Returns the longest prefix whose total [`Entry::size_bytes`] is at most `max_bytes`. The
    /// prefix contains the first entry even if this entry exceeds the limit. Otherwise a large
    /// entry could never be sent.
    #[must_use]
    pub fn prefix_within(&self, max_bytes: u64) -> Self {
        self.part_within(0, self.len(), max_bytes)
    }

    /// Returns whether both runs refer to the same entries in the same memory. Returns `false` for
    /// equal runs that were created separately.
    #[must_use]
    pub fn is_shared_with(&self, other: &Self) -> bool {
        let same_memory = match (&self.batch, &other.batch) {
            (Some(one), Some(other)) => Arc::ptr_eq(one, other),
            (None, None) => true,
            (Some(_), None) | (None, Some(_)) => false,
        };
        same_memory && (self.start, self.end) == (other.start, other.end)
    }

    /// Joins consecutive runs into one run, which contains copies of their entries. If there is
    /// only one run, returns it without a copy.
    pub(crate) fn joined(runs: &[Self]) -> Self {
        match runs {
            [run] => run.clone(),
            runs => {
                let mut all = Vec::with_capacity(runs.iter().map(|run| run.len()).sum());
                runs.iter().for_each(|run| all.extend_from_slice(run));
                all.into()
            }
        }
    }

    /// Returns the number of entries.
    #[must_use]
    pub const fn len(&self) -> usize {
        self.end - self.start
    }

    /// Returns whether the run is empty.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.end == self.start
    }

    /// Returns the number of entries as a `u64`.
    pub(crate) const fn count(&self) -> u64 {
        self.len() as u64
    }

    /// Returns the first entry, or `None` for an empty run.
    #[must_use]
    pub fn first(&self) -> Option<&Entry> {
        self.batch.as_ref()?.get(self.start)
    }

    /// Returns the last entry, or `None` for an empty run.
    #[must_use]
    pub fn last(&self) -> Option<&Entry> {
        self.batch.as_ref()?.get(self.end.checked_sub(1)?)
    }

    /// Returns the total size of the run in bytes: the sum of [`Entry::size_bytes`].
    #[must_use]
    pub const fn size_bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns the log id of the first entry, or `None` for an empty run.
    #[must_use]
    #[inline]
    pub fn first_id(&self) -> Option<LogId> {
        self.first().map(|entry| entry.id)
    }

    /// Returns the log id of the last entry, or `None` for an empty run.
    #[must_use]
    #[inline]
    pub fn last_id(&self) -> Option<LogId> {
        self.last().map(|entry| entry.id)
    }

    /// Returns whether a log can contain these entries directly after the entry `previous`. Their
    /// indexes must be consecutive, and their terms must be above zero and must not decrease.
    #[must_use]
    #[inline]
    pub fn follow(&self, previous: LogId) -> bool {
        self.all_follow(previous, |_| true)
    }

    /// Returns whether the entries can [`follow`](Self::follow) `previous`, and all of them have
    /// their payloads. Payloads are removed from entries for a witness, which is a voter that
    /// stores no data.
    #[inline]
    pub(crate) fn follow_in_full(&self, previous: LogId) -> bool {
        self.all_follow(previous, |entry| !entry.is_payload_removed())
    }

    #[inline(always)]
    fn all_follow(&self, previous: LogId, is_sound: impl Fn(&Entry) -> bool) -> bool {
        let mut last = previous;
        self.iter().all(|entry| {
            let follows = entry.id.is_position()
                && entry.id.index == last.index.next()
                && entry.id.term >= last.term;
            last = entry.id;
            follows && is_sound(entry)
        })
    }
}

impl Deref for Entries {
    type Target = [Entry];

    fn deref(&self) -> &[Entry] {
        self.batch
            .as_deref()
            .and_then(|batch| batch.get(self.start..self.end))
            .unwrap_or_default()
    }
}

impl<'a> IntoIterator for &'a Entries {
    type Item = &'a Entry;
    type IntoIter = core::slice::Iter<'a, Entry>;

    #[inline]
    fn into_iter(self) -> Self::IntoIter {
        self.iter()
    }
}

impl From<Vec<Entry>> for Entries {
    fn from(entries: Vec<Entry>) -> Self {
        if entries.is_empty() {
            return Self::empty();
        }
        Self::of_batch(entries.into())
    }
}

/// Shares the run without a copy.
impl From<&Self> for Entries {
    fn from(entries: &Self) -> Self {
        entries.clone()
    }
}

/// Copies the entries.
impl From<&[Entry]> for Entries {
    fn from(entries: &[Entry]) -> Self {
        if entries.is_empty() {
            return Self::empty();
        }
        Self::of_batch(entries.into())
    }
}

/// Copies the entries.
impl<const LEN: usize> From<&[Entry; LEN]> for Entries {
    fn from(entries: &[Entry; LEN]) -> Self {
        entries.as_slice().into()
    }
}

/// Copies the entries.
impl From<&Vec<Entry>> for Entries {
    fn from(entries: &Vec<Entry>) -> Self {
        entries.as_slice().into()
    }
}

impl<const LEN: usize> From<[Entry; LEN]> for Entries {
    fn from(entries: [Entry; LEN]) -> Self {
        if LEN == 0 {
            return Self::empty();
        }
        Self::of_batch(entries.into())
    }
}

impl FromIterator<Entry> for Entries {
    fn from_iter<I: IntoIterator<Item = Entry>>(entries: I) -> Self {
        let entries = entries.into_iter();
        match entries.size_hint().0 {
            0 => entries.collect::<Vec<_>>().into(),
            // If the length is known, the entries are created in their final place.
            _ => Self::of_batch(entries.collect()),
        }
    }
}

impl PartialEq for Entries {
    fn eq(&self, other: &Self) -> bool {
        **self == **other
    }
}

impl Eq for Entries {}

impl core::hash::Hash for Entries {
    fn hash<H: core::hash::Hasher>(&self, state: &mut H) {
        (**self).hash(state);
    }
}

impl fmt::Debug for Entries {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&**self, f)
    }
}

/// A snapshot of the state machine. It replaces all log entries up to and including `last_included`
/// (Raft 7). [`Applied::snapshot`](crate::Applied::snapshot) creates one.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Snapshot {
    /// The last entry that the snapshot contains.
    pub last_included: LogId,
    /// The membership after that entry.
    pub conf_state: ConfState,
    /// The content of the state machine. The embedder chooses the format.
    pub data: Bytes,
}
