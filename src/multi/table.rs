//! A hash table of groups. With thousands of them, a tree would miss the cache of the processor on
//! several levels.
//!
//! Invariant: no free slot lies between the home of a group and its slot. The order of the slots
//! depends only on the calls, so simulations are repeatable.

use alloc::vec::Vec;
use core::iter::repeat_with;
use core::mem::replace;

use super::ids::{GroupId, mix};

pub(super) struct Table<T> {
    /// Their number is a power of two, and at least a fifth of them is free.
    slots: Vec<Option<(GroupId, T)>>,
    len: usize,
}

impl<T> Table<T> {
    pub(super) fn new() -> Self {
        let slots = alloc::vec![None];
        Self { slots, len: 0 }
    }

    pub(super) const fn len(&self) -> usize {
        self.len
    }

    fn wrap(&self, position: usize) -> usize {
        position & (self.slots.len() - 1)
    }

    #[expect(clippy::cast_possible_truncation, reason = "any bits of a hash do")]
    fn home(&self, group: GroupId) -> usize {
        self.wrap(mix(group.0) as usize)
    }

    /// Returns the slot of a group, or the free one that it would get.
    fn position(&self, group: GroupId) -> usize {
        let mut at = self.home(group);
        while matches!(self.slots.get(at), Some(Some((id, _))) if *id != group) {
            at = self.wrap(at + 1);
        }
        at
    }

    pub(super) fn get(&self, group: &GroupId) -> Option<&T> {
        Some(&self.slots.get(self.position(*group))?.as_ref()?.1)
    }

    pub(super) fn get_mut(&mut self, group: &GroupId) -> Option<&mut T> {
        let at = self.position(*group);
        Some(&mut self.slots.get_mut(at)?.as_mut()?.1)
    }

    pub(super) fn insert(&mut self, group: GroupId, value: T) {
        if (self.len + 1) * 5 > self.slots.len() * 4 {
            let larger = repeat_with(|| None).take(2 * self.slots.len()).collect();
            for (group, value) in replace(&mut self.slots, larger).into_iter().flatten() {
                self.put(group, value);
            }
        }
        self.len += usize::from(self.put(group, value).is_none());
    }

    fn put(&mut self, group: GroupId, value: T) -> Option<(GroupId, T)> {
        let at = self.position(group);
        self.slots.get_mut(at)?.replace((group, value))
    }

    pub(super) fn remove(&mut self, group: &GroupId) -> Option<T> {
        let mut at = self.position(*group);
        let (_, removed) = self.slots.get_mut(at)?.take()?;
        self.len -= 1;
        // The groups that follow may belong into the gap.
        loop {
            at = self.wrap(at + 1);
            let Some((group, value)) = self.slots.get_mut(at).and_then(Option::take) else {
                return Some(removed);
            };
            self.put(group, value);
        }
    }

    /// Returns the groups in the order of their ids.
    pub(super) fn keys(&self) -> Vec<GroupId> {
        let mut keys = Vec::from_iter(self.slots.iter().flatten().map(|it| it.0));
        keys.sort_unstable();
        keys
    }

    pub(super) fn values_mut(&mut self) -> impl Iterator<Item = &mut T> {
        self.slots.iter_mut().flatten().map(|it| &mut it.1)
    }
}

#[cfg(test)]
mod tests {
    use alloc::collections::BTreeMap;

    use super::*;

    #[test]
    fn it_behaves_like_a_tree() {
        let (mut table, mut tree) = (Table::new(), BTreeMap::new());
        for step in 0..5_000 {
            let group = GroupId(mix(step) % (1 + step / 50));
            if mix(!step) % 4 == 0 {
                assert_eq!(table.remove(&group), tree.remove(&group));
            } else {
                table.insert(group, step);
                tree.insert(group, step);
            }
            assert_eq!(table.get_mut(&group), tree.get_mut(&group));
            assert_eq!(table.len(), tree.len());
            assert!(table.keys().iter().eq(tree.keys()));
            assert!(tree.iter().all(|(id, it)| table.get(id) == Some(it)));
        }
    }
}
