//! A hash table of groups. With thousands of them, a tree would miss the cache of the processor on
//! several levels.
//!
//! Invariant: it lists groups only in the order of their ids, so simulations are repeatable.

use alloc::vec::Vec;

use hashbrown::HashTable;

use super::ids::{GroupId, mix};

pub(super) struct Table<T>(HashTable<(GroupId, T)>);

impl<T> Table<T> {
    pub(super) const fn new() -> Self {
        Self(HashTable::new())
    }

    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    pub(super) fn get(&self, group: &GroupId) -> Option<&T> {
        Some(&self.0.find(mix(group.0), |it| it.0 == *group)?.1)
    }

    pub(super) fn get_mut(&mut self, group: &GroupId) -> Option<&mut T> {
        Some(&mut self.0.find_mut(mix(group.0), |it| it.0 == *group)?.1)
    }

    pub(super) fn insert(&mut self, group: GroupId, value: T) {
        let hash = |it: &(GroupId, T)| mix(it.0.0);
        let entry = self.0.entry(mix(group.0), |it| it.0 == group, hash);
        entry.insert((group, value));
    }

    pub(super) fn remove(&mut self, group: &GroupId) -> Option<T> {
        let entry = self.0.find_entry(mix(group.0), |it| it.0 == *group).ok()?;
        let ((_, value), _) = entry.remove();
        Some(value)
    }

    /// Returns the groups whose values meet a condition.
    pub(super) fn select(&self, condition: impl Fn(&T) -> bool) -> Vec<GroupId> {
        let selected = self.0.iter().filter(|it| condition(&it.1));
        let mut groups = Vec::from_iter(selected.map(|it| it.0));
        groups.sort_unstable();
        groups
    }
}
