//! Small helpers that storages and applications use.

use std::collections::HashSet;
use std::collections::hash_set;

use crate::codec::{Encoded, size_bytes};
use crate::eraftpb::{Entry, Message};

/// The value that stands for an unlimited number of bytes.
pub const NO_LIMIT: u64 = u64::MAX;

/// Returns how many of `total` voters are necessary for a majority.
#[must_use]
pub const fn majority(total: usize) -> usize {
    total / 2 + 1
}

/// Removes entries from the end of the list until the rest needs at most `max` bytes when it is
/// encoded. Always keeps the first entry.
pub fn limit_size<T: Encoded + Clone>(entries: &mut Vec<T>, max: Option<u64>) {
    if let Some(max) = max.filter(|&max| max != NO_LIMIT) {
        entries.truncate(fitting(entries, max));
    }
}

/// Returns the number of the first entries that need at most `max` bytes, but at least 1.
pub(crate) fn fitting<T: Encoded>(entries: &[T], max: u64) -> usize {
    let mut size = 0;
    let fits = entries.iter().take_while(|entry| {
        size += size_bytes(*entry);
        size <= max
    });
    fits.count().max(1)
}

/// Returns the approximate size of an encoded entry, in bytes.
#[must_use]
pub fn entry_approximate_size(e: &Entry) -> usize {
    /// The usual size of the other fields, and of the tags.
    const OVERHEAD_BYTES: usize = 12;
    e.data.len() + e.context.len() + OVERHEAD_BYTES
}

/// Returns whether `ents` continues the entries in the message without a gap. Also returns true if
/// one of the two lists is empty.
#[must_use]
pub fn is_continuous_ents(msg: &Message, ents: &[Entry]) -> bool {
    match (msg.get_entries().last(), ents.first()) {
        (Some(last), Some(first)) => last.index + 1 == first.index,
        _ => true,
    }
}

/// The union of two sets. It contains each id once.
#[derive(Clone, Debug)]
pub struct Union<'a> {
    first: &'a HashSet<u64>,
    second: &'a HashSet<u64>,
}

impl<'a> Union<'a> {
    /// Creates the union of two sets.
    #[must_use]
    pub const fn new(first: &'a HashSet<u64>, second: &'a HashSet<u64>) -> Self {
        Self { first, second }
    }

    /// Returns whether this id is in one of the sets.
    #[must_use]
    pub fn contains(&self, id: u64) -> bool {
        self.first.contains(&id) || self.second.contains(&id)
    }

    /// Returns all ids.
    pub fn iter(&self) -> impl Iterator<Item = u64> + '_ {
        let ids: hash_set::Union<'_, u64, _> = self.first.union(self.second);
        ids.copied()
    }

    /// Returns whether both sets are empty.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.first.is_empty() && self.second.is_empty()
    }

    /// Returns the number of ids.
    #[must_use]
    pub fn len(&self) -> usize {
        self.iter().count()
    }
}
