//! The idempotency keys that callers have released on this host.
//!
//! A release needs no write of its own: the next call with a key carries it to the group. A lost
//! release only keeps its key for the usual time.

use std::collections::BTreeMap;

use super::envelope::{KeyId, MAX_RELEASES};

/// The number of groups whose releases a host keeps.
const MAX_GROUPS: usize = 4096;

#[derive(Debug, Default)]
pub(crate) struct Releases(BTreeMap<u64, Vec<KeyId>>);

impl Releases {
    pub(crate) fn add(&mut self, group: u64, key: &[u8]) {
        if self.0.len() >= MAX_GROUPS {
            self.0.pop_first();
        }
        let waiting = self.0.entry(group).or_default();
        if waiting.len() < 16 * MAX_RELEASES {
            waiting.push(KeyId::of(key));
        }
    }

    /// Removes and returns the releases for one call to this group.
    pub(crate) fn take(&mut self, group: u64) -> Vec<KeyId> {
        let mut waiting = self.0.remove(&group).unwrap_or_default();
        if waiting.len() > MAX_RELEASES {
            self.0.insert(group, waiting.split_off(MAX_RELEASES));
        }
        waiting
    }
}
