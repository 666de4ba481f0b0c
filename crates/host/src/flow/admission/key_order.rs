//! The order of the waiting transactions of one group.
//!
//! **Invariant:** transactions with a common key are sent in the order of their arrival, also if
//! they wait in different flows. The oldest waiting call is never held back, so none waits forever.

use std::collections::BTreeSet;

/// The keys of the waiting transactions, each with the place of its transaction.
#[derive(Default)]
pub(super) struct KeyOrder {
    waiting: BTreeSet<(u64, u64)>,
    places: u64,
}

impl KeyOrder {
    /// Returns the place of a call that begins to wait.
    pub(super) fn add(&mut self, keys: &[u64]) -> u64 {
        self.places += 1;
        (self.waiting).extend(keys.iter().map(|&key| (key, self.places)));
        self.places
    }

    pub(super) fn remove(&mut self, keys: &[u64], place: u64) {
        for &key in keys {
            self.waiting.remove(&(key, place));
        }
    }

    /// Returns whether a transaction with one of these keys waits before this place.
    pub(super) fn has_earlier(&self, keys: &[u64], place: u64) -> bool {
        (keys.iter()).any(|&key| self.waiting.range((key, 0)..(key, place)).next().is_some())
    }

    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }
}
