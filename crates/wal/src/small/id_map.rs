//! An ordered map for the ids of groups, most of which are consecutive numbers.
//!
//! Each write looks its group up many times. With thousands of groups, a `BTreeMap` misses the
//! cache of the processor on several of its levels. Here, 64 neighbouring ids share a page, and a
//! small hash map finds it. A tree keeps the order, on which repeatable simulations depend.

use std::collections::BTreeSet;
use std::ops::Index;

use rustc_hash::{FxBuildHasher, FxHashMap};

pub trait Id: Copy {
    fn number(self) -> u64;
}

pub struct IdMap<K, V> {
    /// No page is empty.
    pages: FxHashMap<u64, Page<K, V>>,
    /// The numbers of all pages.
    order: BTreeSet<u64>,
    len: usize,
}

struct Page<K, V> {
    /// One bit for each id in `pairs`.
    bits: u64,
    pairs: Vec<(K, V)>,
}

/// Returns the number of the page of an id, and its bit.
fn page_and_bit(id: impl Id) -> (u64, u64) {
    (id.number() / 64, 1 << (id.number() % 64))
}

/// A set that needs a few bits for each of many consecutive ids.
#[derive(Default)]
pub struct IdSet(FxHashMap<u64, u64>);

impl IdSet {
    pub fn insert(&mut self, id: impl Id) {
        let (page, bit) = page_and_bit(id);
        *self.0.entry(page).or_default() |= bit;
    }

    pub fn contains(&self, id: impl Id) -> bool {
        let (page, bit) = page_and_bit(id);
        self.0.get(&page).is_some_and(|it| it & bit != 0)
    }
}

impl<K, V> Page<K, V> {
    const EMPTY: Self = Self {
        bits: 0,
        pairs: Vec::new(),
    };

    /// Returns the index in `pairs` that the id with this bit has, or would get: the number of
    /// lower ids in the page.
    const fn position(&self, bit: u64) -> usize {
        (self.bits & (bit - 1)).count_ones() as usize
    }

    fn find(&self, bit: u64) -> Option<usize> {
        (self.bits & bit != 0).then(|| self.position(bit))
    }
}

impl<K: Id, V> IdMap<K, V> {
    pub const fn new() -> Self {
        Self {
            pages: FxHashMap::with_hasher(FxBuildHasher),
            order: BTreeSet::new(),
            len: 0,
        }
    }

    pub const fn len(&self) -> usize {
        self.len
    }

    pub fn contains_key(&self, id: &K) -> bool {
        self.get(id).is_some()
    }

    pub fn get_key_value(&self, id: &K) -> Option<(&K, &V)> {
        let (page, bit) = page_and_bit(*id);
        let page = self.pages.get(&page)?;
        let (id, value) = &page.pairs[page.find(bit)?];
        Some((id, value))
    }

    pub fn get(&self, id: &K) -> Option<&V> {
        self.get_key_value(id).map(|(_, value)| value)
    }

    pub fn get_mut(&mut self, id: &K) -> Option<&mut V> {
        let (page, bit) = page_and_bit(*id);
        let page = self.pages.get_mut(&page)?;
        page.find(bit).map(|at| &mut page.pairs[at].1)
    }

    pub fn get_or_insert_with(&mut self, id: K, make: impl FnOnce() -> V) -> &mut V {
        let (page, bit) = page_and_bit(id);
        let page = self.pages.entry(page).or_insert_with(|| {
            self.order.insert(page);
            Page::EMPTY
        });
        let at = page.position(bit);
        if page.bits & bit == 0 {
            // Ids that are far apart get a page each.
            page.pairs.reserve_exact(page.pairs.is_empty().into());
            page.pairs.insert(at, (id, make()));
            page.bits |= bit;
            self.len += 1;
        }
        &mut page.pairs[at].1
    }

    pub fn insert(&mut self, id: K, value: V) {
        self.remove(&id);
        self.get_or_insert_with(id, || value);
    }

    pub fn remove(&mut self, id: &K) -> Option<V> {
        let (number, bit) = page_and_bit(*id);
        let page = self.pages.get_mut(&number)?;
        let (_, value) = page.pairs.remove(page.find(bit)?);
        page.bits ^= bit;
        self.len -= 1;
        if page.bits == 0 {
            self.pages.remove(&number);
            self.order.remove(&number);
        }
        Some(value)
    }

    pub fn retain(&mut self, mut keeps: impl FnMut(&K, &mut V) -> bool) {
        self.order.retain(|number| {
            let Page { bits, pairs } = self
                .pages
                .get_mut(number)
                .expect("each number has its page");
            pairs.retain_mut(|(id, value)| {
                let is_kept = keeps(id, value);
                if !is_kept {
                    let (_, bit) = page_and_bit(*id);
                    *bits ^= bit;
                    self.len -= 1;
                }
                is_kept
            });
            let is_empty = *bits == 0;
            if is_empty {
                self.pages.remove(number);
            }
            !is_empty
        });
    }

    pub fn iter(&self) -> impl Iterator<Item = (&K, &V)> {
        let pairs = self.order.iter().flat_map(|it| &self.pages[it].pairs);
        pairs.map(|(id, value)| (id, value))
    }

    /// Returns the pairs from the id `first` on.
    pub fn iter_from(&self, first: K) -> impl Iterator<Item = (&K, &V)> {
        let pairs = self
            .order
            .range(page_and_bit(first).0..)
            .flat_map(|it| &self.pages[it].pairs);
        let later = pairs.skip_while(move |(id, _)| id.number() < first.number());
        later.map(|(id, value)| (id, value))
    }

    /// Returns the pairs in the order of their ids. It sorts the pages first, because `order`
    /// cannot lend them mutably one by one.
    pub fn iter_mut(&mut self) -> impl Iterator<Item = (&K, &mut V)> {
        let mut pages = Vec::from_iter(self.pages.iter_mut().map(|(number, page)| (*number, page)));
        pages.sort_unstable_by_key(|(number, _)| *number);
        let pairs = pages.into_iter().flat_map(|(_, page)| &mut page.pairs);
        pairs.map(|(id, value)| (&*id, value))
    }

    pub fn values(&self) -> impl Iterator<Item = &V> {
        self.iter().map(|(_, value)| value)
    }

    pub fn values_mut(&mut self) -> impl Iterator<Item = &mut V> {
        self.iter_mut().map(|(_, value)| value)
    }
}

impl<K: Id, V> Default for IdMap<K, V> {
    fn default() -> Self {
        Self::new()
    }
}

impl<K: Id, V> Index<&K> for IdMap<K, V> {
    type Output = V;

    fn index(&self, id: &K) -> &V {
        self.get(id).expect("the map contains the id")
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use rand::rngs::SmallRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    impl Id for u64 {
        fn number(self) -> u64 {
            self
        }
    }

    #[test]
    fn it_behaves_like_a_tree() {
        let mut own = IdMap::new();
        let mut tree = BTreeMap::new();
        let mut random = SmallRng::seed_from_u64(1);
        for step in 0..20_000_u64 {
            let id = random.random_range(0..200_u64).wrapping_sub(66);
            match random.random_range(0..100) {
                0 => {
                    own.retain(|id, _| id % 3 == step % 4);
                    tree.retain(|id, _| id % 3 == step % 4);
                }
                1..30 => assert_eq!(own.remove(&id), tree.remove(&id)),
                30..60 => assert_eq!(
                    own.get_or_insert_with(id, || step),
                    tree.entry(id).or_insert(step)
                ),
                _ => {
                    assert_eq!(own.get_mut(&id), tree.get_mut(&id));
                    own.insert(id, step);
                    tree.insert(id, step);
                }
            }
            assert_eq!((own.len(), own.get(&id)), (tree.len(), tree.get(&id)));
            assert!(own.iter().eq(&tree) && own.iter_from(id).eq(tree.range(id..)));
            assert!(own.iter_mut().eq(&mut tree));
            assert!(own.pages.values().all(|it| !it.pairs.is_empty()));
        }
    }
}
