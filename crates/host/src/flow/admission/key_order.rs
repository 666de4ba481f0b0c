//! The order of the waiting transactions of one group.
//!
//! **Invariant:** transactions with a common key are sent in the order of their arrival, also if
//! they wait in different flows. The oldest waiting call is never held back, so none waits forever.

use std::collections::BTreeSet;

/// The key of a transaction that latches its whole group. It has a key in common with each other one.
pub(crate) const WHOLE_GROUP: u64 = u64::MAX;

#[derive(Default)]
pub(super) struct KeyOrder {
    /// The keys of the waiting transactions, each with the place of its transaction.
    waiting: BTreeSet<(u64, u64)>,
    /// These places alone.
    occupied: BTreeSet<u64>,
    places: u64,
}

impl KeyOrder {
    /// Returns the place of a call that begins to wait.
    pub(super) fn add(&mut self, keys: &[u64]) -> u64 {
        self.places += 1;
        (self.waiting).extend(keys.iter().map(|&key| (key, self.places)));
        if !keys.is_empty() {
            self.occupied.insert(self.places);
        }
        self.places
    }

    pub(super) fn remove(&mut self, keys: &[u64], place: u64) {
        for &key in keys {
            self.waiting.remove(&(key, place));
        }
        self.occupied.remove(&place);
    }

    /// Returns whether a transaction that names this key waits before this place.
    pub(super) fn has_earlier_with(&self, key: u64, place: u64) -> bool {
        self.waiting.range((key, 0)..(key, place)).next().is_some()
    }

    /// Returns whether a transaction with one of these keys waits before this place.
    pub(super) fn has_earlier(&self, keys: &[u64], place: u64) -> bool {
        match keys {
            [] => false,
            [WHOLE_GROUP] => self.occupied.first().is_some_and(|&first| first < place),
            _ => (keys.iter().chain(&[WHOLE_GROUP])).any(|&key| self.has_earlier_with(key, place)),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }
}
