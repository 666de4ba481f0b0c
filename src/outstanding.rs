//! The sizes of log chunks that wait for an acknowledgement from a peer, the state machine or a
//! quorum.
//!
//! A chunk is a number of consecutive entries, for example those in one message. This module owns
//! the last index and the size of each chunk, and the sum of the sizes. It does not know the
//! entries, and callers compare the sum with their limits.

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use core::fmt;
use core::hash::{Hash, Hasher};

use crate::buffer::{give_back, pop_front_if};
use crate::types::LogIndex;

/// The chunks of a log that wait for an acknowledgement, oldest first.
#[derive(Clone, Default)]
pub(crate) struct Outstanding {
    /// The last index of the newest chunk, or zero if no chunk waits. The newest chunk is stored
    /// here and not in the queue, because usually it is the only one.
    newest: LogIndex,
    /// The bytes of the newest chunk.
    newest_bytes: u64,
    /// The chunks before the newest one.
    older: Option<Box<Older>>,
    /// The size of all chunks together, in bytes.
    bytes: u64,
}

/// A queue of the chunks before the newest one. It contains the last index and the size in bytes of
/// each chunk. [`Outstanding`] allocates the queue only when there are such chunks, so an idle node
/// needs no memory for it.
#[derive(Clone, Default)]
struct Older(VecDeque<(LogIndex, u64)>);

impl Outstanding {
    pub(crate) fn len(&self) -> usize {
        let older = self.older.as_ref().map_or(0, |older| older.0.len());
        older + usize::from(!self.is_empty())
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.newest.0 == 0
    }

    /// Returns the last index of the oldest chunk.
    pub(crate) fn oldest(&self) -> Option<LogIndex> {
        self.chunks().next().map(|(last, _)| last)
    }

    pub(crate) fn newest(&self) -> Option<LogIndex> {
        (!self.is_empty()).then_some(self.newest)
    }

    pub(crate) const fn bytes(&self) -> u64 {
        self.bytes
    }

    fn chunks(&self) -> impl Iterator<Item = (LogIndex, u64)> {
        let older = self.older.iter().flat_map(|older| &older.0).copied();
        let newest = Some((self.newest, self.newest_bytes)).filter(|_| !self.is_empty());
        older.chain(newest)
    }

    /// Adds a chunk that ends at `last`. All other chunks must end before this index.
    #[inline]
    pub(crate) fn add(&mut self, last: LogIndex, bytes: u64) {
        if !self.is_empty() {
            self.keep_newest();
        }
        self.newest = last;
        self.newest_bytes = bytes;
        self.bytes = self.bytes.saturating_add(bytes);
    }

    fn keep_newest(&mut self) {
        let older = self.older.get_or_insert_default();
        older.0.push_back((self.newest, self.newest_bytes));
    }

    /// Removes the chunks that end at or before `index`, because they are acknowledged.
    #[inline]
    pub(crate) fn free_through(&mut self, index: LogIndex) {
        if self.newest <= index {
            self.newest = LogIndex::ZERO;
            self.newest_bytes = 0;
            self.bytes = 0;
        }
        if self.older.is_some() {
            self.free_older_through(index);
        }
    }

    fn free_older_through(&mut self, index: LogIndex) {
        let Some(Older(older)) = self.older.as_deref_mut() else {
            return;
        };
        if self.newest.0 == 0 {
            // All other chunks end before the newest one, which was removed.
            older.clear();
        }
        while let Some((_, bytes)) = pop_front_if(older, |&(last, _)| last <= index) {
            self.bytes = self.bytes.saturating_sub(bytes);
        }
        give_back(older);
    }

    /// Frees unused buffer memory.
    pub(crate) fn give_back_buffers(&mut self) {
        self.older.take_if(|older| older.0.is_empty());
    }
}

// Unused memory has no influence on comparisons, hashes or debug output.

impl fmt::Debug for Outstanding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.chunks()).finish()
    }
}

impl PartialEq for Outstanding {
    fn eq(&self, other: &Self) -> bool {
        self.chunks().eq(other.chunks())
    }
}

impl Eq for Outstanding {}

impl Hash for Outstanding {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.chunks().for_each(|chunk| chunk.hash(state));
    }
}
