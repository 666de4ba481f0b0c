//! The streams of a pool that only wait for a turn, and which of them get the next tick.

use std::collections::BTreeSet;

pub(super) struct Parked<K> {
    keys: BTreeSet<K>,
    /// The streams get their ticks in the order of their keys, and continue with this one.
    next: Option<K>,
}

impl<K: Copy + Ord> Parked<K> {
    pub(super) const fn new() -> Self {
        Self {
            keys: BTreeSet::new(),
            next: None,
        }
    }

    pub(super) const fn keys(&self) -> &BTreeSet<K> {
        &self.keys
    }

    pub(super) fn insert(&mut self, key: K) {
        self.keys.insert(key);
    }

    pub(super) fn remove(&mut self, key: K) {
        self.keys.remove(&key);
    }

    /// Returns at most `most` streams, and begins with the following one at the next call.
    pub(super) fn take_due(&mut self, most: usize) -> Vec<K> {
        let Some(next) = self.next.or(self.keys.first().copied()) else {
            return Vec::new();
        };
        let mut round = (self.keys.range(next..).chain(self.keys.range(..next))).copied();
        let due = round.by_ref().take(most).collect();
        self.next = round.next();
        due
    }
}
