//! An ordered map with little machine code, and the methods of `BTreeMap` that this crate needs.
//!
//! The compiler copies a `BTreeMap` for each pair of types, and each `collect` into one brings its
//! own sort. The host has more than a hundred such pairs. So it uses a `BTreeMap` only in its API,
//! and on the path of each call or message, where that is a little faster.
//!
//! This map is a sorted vector, which is divided into short chunks. So a change moves few elements.

use std::borrow::Borrow;
use std::iter::Flatten;
use std::marker::PhantomData;
use std::ops::Index;
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::{fmt, mem, slice, vec};

use serde::de::{MapAccess, Visitor};
use serde::ser::SerializeMap;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// The most elements in a chunk.
const CHUNK: usize = 64;

#[derive(Clone)]
pub struct SortedMap<K, V> {
    /// The keys rise from the first chunk to the last one. A chunk can be empty only if it is the
    /// only one.
    chunks: Vec<Vec<(K, V)>>,
    len: usize,
}

/// The position of a key. A missing key has that at which it would be inserted.
#[derive(Clone, Copy)]
struct KeyPosition {
    chunk: usize,
    offset: usize,
    is_occupied: bool,
}

impl<K, V> SortedMap<K, V> {
    pub const fn new() -> Self {
        Self {
            chunks: Vec::new(),
            len: 0,
        }
    }

    pub const fn len(&self) -> usize {
        self.len
    }

    pub const fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Keeps the memory of one chunk.
    pub fn clear(&mut self) {
        self.chunks.truncate(1);
        self.chunks.iter_mut().for_each(Vec::clear);
        self.len = 0;
    }

    fn find<Q: Ord + ?Sized>(&self, key: &Q) -> KeyPosition
    where
        K: Borrow<Q>,
    {
        let later = self.chunks.get(1..).unwrap_or_default();
        let chunk = later.partition_point(|it| it[0].0.borrow() <= key);
        let pairs = self.chunks.get(chunk).map_or(&[][..], Vec::as_slice);
        let found = pairs.binary_search_by(|(its, _)| its.borrow().cmp(key));
        let (Ok(offset) | Err(offset)) = found;
        KeyPosition {
            chunk,
            offset,
            is_occupied: found.is_ok(),
        }
    }

    pub fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        let at = self.find(key);
        if at.is_occupied {
            Some(&self.chunks[at.chunk][at.offset].1)
        } else {
            None
        }
    }

    pub fn get_mut<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<&mut V>
    where
        K: Borrow<Q>,
    {
        let at = self.find(key);
        if at.is_occupied {
            Some(&mut self.chunks[at.chunk][at.offset].1)
        } else {
            None
        }
    }

    pub fn contains_key<Q: Ord + ?Sized>(&self, key: &Q) -> bool
    where
        K: Borrow<Q>,
    {
        self.find(key).is_occupied
    }

    pub fn remove<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
    {
        let at = self.find(key);
        if at.is_occupied {
            Some(self.remove_at(at.chunk, at.offset).1)
        } else {
            None
        }
    }

    pub fn pop_first(&mut self) -> Option<(K, V)> {
        (!self.is_empty()).then(|| self.remove_at(0, 0))
    }

    fn remove_at(&mut self, chunk: usize, offset: usize) -> (K, V) {
        let pair = self.chunks[chunk].remove(offset);
        self.len -= 1;
        if self.chunks[chunk].is_empty() && self.chunks.len() > 1 {
            self.chunks.remove(chunk);
        }
        pair
    }

    /// Inserts a pair at the position that `find` has returned. A full chunk is first split in
    /// half, but a new last key begins a new chunk.
    #[inline(never)]
    fn insert_at(&mut self, mut at: KeyPosition, pair: (K, V)) -> &mut V {
        if self.chunks.is_empty() {
            // Each group has some maps with one element, for which a vector would allocate four.
            self.chunks = vec![Vec::with_capacity(1)];
        } else if self.chunks[at.chunk].len() == CHUNK {
            // Most keys rise, so they leave full chunks behind.
            let is_last = at.offset == CHUNK && at.chunk + 1 == self.chunks.len();
            let kept = if is_last { CHUNK } else { CHUNK / 2 };
            let rest = self.chunks[at.chunk].split_off(kept);
            self.chunks.insert(at.chunk + 1, rest);
            if at.offset >= kept {
                at.chunk += 1;
                at.offset -= kept;
            }
        }
        self.len += 1;
        let pairs = &mut self.chunks[at.chunk];
        pairs.insert(at.offset, pair);
        &mut pairs[at.offset].1
    }

    pub fn retain(&mut self, mut keeps: impl FnMut(&K, &mut V) -> bool) {
        if !self.is_empty() {
            self.retain_with(&mut keeps);
        }
    }

    /// All callers of [`retain`](Self::retain) with these types share this code.
    fn retain_with(&mut self, keeps: &mut dyn FnMut(&K, &mut V) -> bool) {
        self.chunks.retain_mut(|pairs| {
            pairs.retain_mut(|(key, value)| {
                let is_kept = keeps(key, value);
                self.len -= usize::from(!is_kept);
                is_kept
            });
            !pairs.is_empty()
        });
    }

    pub fn first_key_value(&self) -> Option<(&K, &V)> {
        self.iter().next()
    }

    pub fn last_key_value(&self) -> Option<(&K, &V)> {
        let (key, value) = self.chunks.last()?.last()?;
        Some((key, value))
    }

    pub fn iter(&self) -> Iter<'_, K, V> {
        Iter {
            pairs: [].iter(),
            chunks: self.chunks.iter(),
        }
    }

    /// Returns the pairs from the key `first` on.
    pub fn iter_from(&self, first: &K) -> Iter<'_, K, V>
    where
        K: Ord,
    {
        let at = self.find(first);
        let mut chunks = self.chunks[at.chunk..].iter();
        let pairs = chunks.next().map_or(&[][..], |it| &it[at.offset..]).iter();
        Iter { pairs, chunks }
    }

    pub fn iter_mut(&mut self) -> IterMut<'_, K, V> {
        IterMut {
            pairs: [].iter_mut(),
            chunks: self.chunks.iter_mut(),
        }
    }

    pub fn keys(&self) -> impl Iterator<Item = &K> + Clone {
        self.iter().map(|(key, _)| key)
    }

    pub fn values(&self) -> impl Iterator<Item = &V> + Clone {
        self.iter().map(|(_, value)| value)
    }

    pub fn values_mut(&mut self) -> impl Iterator<Item = &mut V> {
        self.iter_mut().map(|(_, value)| value)
    }

    pub fn into_keys(self) -> impl Iterator<Item = K> {
        self.into_iter().map(|(key, _)| key)
    }

    pub fn into_values(self) -> impl Iterator<Item = V> {
        self.into_iter().map(|(_, value)| value)
    }
}

impl<K: Ord, V> SortedMap<K, V> {
    pub fn insert(&mut self, key: K, value: V) -> Option<V> {
        match self.find(&key) {
            at if at.is_occupied => {
                Some(mem::replace(&mut self.chunks[at.chunk][at.offset].1, value))
            }
            at => {
                self.insert_at(at, (key, value));
                None
            }
        }
    }

    pub fn entry(&mut self, key: K) -> MapEntry<'_, K, V> {
        let at = self.find(&key);
        MapEntry { map: self, at, key }
    }
}

/// A key that can be missing in its map.
pub struct MapEntry<'a, K, V> {
    map: &'a mut SortedMap<K, V>,
    at: KeyPosition,
    key: K,
}

impl<'a, K, V> MapEntry<'a, K, V> {
    pub fn and_modify(self, change: impl FnOnce(&mut V)) -> Self {
        if self.at.is_occupied {
            change(&mut self.map.chunks[self.at.chunk][self.at.offset].1);
        }
        self
    }

    pub fn or_insert_with(self, make: impl FnOnce() -> V) -> &'a mut V {
        let Self { map, at, key } = self;
        if at.is_occupied {
            &mut map.chunks[at.chunk][at.offset].1
        } else {
            map.insert_at(at, (key, make()))
        }
    }

    pub fn or_insert(self, value: V) -> &'a mut V {
        self.or_insert_with(|| value)
    }

    pub fn or_default(self) -> &'a mut V
    where
        V: Default,
    {
        self.or_insert_with(V::default)
    }
}

pub struct Iter<'a, K, V> {
    pairs: slice::Iter<'a, (K, V)>,
    /// The chunks after `pairs`.
    chunks: slice::Iter<'a, Vec<(K, V)>>,
}

impl<K, V> Clone for Iter<'_, K, V> {
    fn clone(&self) -> Self {
        Self {
            pairs: self.pairs.clone(),
            chunks: self.chunks.clone(),
        }
    }
}

impl<'a, K, V> Iterator for Iter<'a, K, V> {
    type Item = (&'a K, &'a V);

    fn next(&mut self) -> Option<Self::Item> {
        if self.pairs.len() == 0 {
            self.pairs = self.chunks.next()?.iter();
        }
        let (key, value) = self.pairs.next()?;
        Some((key, value))
    }
}

pub struct IterMut<'a, K, V> {
    pairs: slice::IterMut<'a, (K, V)>,
    /// The chunks after `pairs`.
    chunks: slice::IterMut<'a, Vec<(K, V)>>,
}

impl<'a, K, V> Iterator for IterMut<'a, K, V> {
    type Item = (&'a K, &'a mut V);

    fn next(&mut self) -> Option<Self::Item> {
        if self.pairs.len() == 0 {
            self.pairs = self.chunks.next()?.iter_mut();
        }
        let (key, value) = self.pairs.next()?;
        Some((key, value))
    }
}

impl<'a, K, V> IntoIterator for &'a SortedMap<K, V> {
    type Item = (&'a K, &'a V);
    type IntoIter = Iter<'a, K, V>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter()
    }
}

impl<'a, K, V> IntoIterator for &'a mut SortedMap<K, V> {
    type Item = (&'a K, &'a mut V);
    type IntoIter = IterMut<'a, K, V>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter_mut()
    }
}

impl<K, V> IntoIterator for SortedMap<K, V> {
    type Item = (K, V);
    type IntoIter = Flatten<vec::IntoIter<Vec<(K, V)>>>;

    fn into_iter(self) -> Self::IntoIter {
        self.chunks.into_iter().flatten()
    }
}

impl<K: Ord, V> Extend<(K, V)> for SortedMap<K, V> {
    fn extend<I: IntoIterator<Item = (K, V)>>(&mut self, pairs: I) {
        for (key, value) in pairs {
            self.insert(key, value);
        }
    }
}

impl<K: Ord, V> FromIterator<(K, V)> for SortedMap<K, V> {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(pairs: I) -> Self {
        let mut map = Self::new();
        map.extend(pairs);
        map
    }
}

impl<K: Ord, V, const N: usize> From<[(K, V); N]> for SortedMap<K, V> {
    fn from(pairs: [(K, V); N]) -> Self {
        Self::from_iter(pairs)
    }
}

impl<K: Borrow<Q>, V, Q: Ord + ?Sized> Index<&Q> for SortedMap<K, V> {
    type Output = V;

    fn index(&self, key: &Q) -> &V {
        self.get(key).expect("the map contains the key")
    }
}

impl<K, V> Default for SortedMap<K, V> {
    fn default() -> Self {
        Self::new()
    }
}

/// Equal maps can have different chunks.
impl<K: PartialEq, V: PartialEq> PartialEq for SortedMap<K, V> {
    fn eq(&self, other: &Self) -> bool {
        self.len == other.len && self.iter().zip(other).all(|(own, its)| own == its)
    }
}

impl<K: Eq, V: Eq> Eq for SortedMap<K, V> {}

/// Released types have this trait under the condition of `BTreeMap`.
impl<K: RefUnwindSafe, V: RefUnwindSafe> UnwindSafe for SortedMap<K, V> {}

impl<K: fmt::Debug, V: fmt::Debug> fmt::Debug for SortedMap<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self).finish()
    }
}

impl<K: Serialize, V: Serialize> Serialize for SortedMap<K, V> {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let mut map = to.serialize_map(Some(self.len))?;
        for (key, value) in self {
            map.serialize_entry(key, value)?;
        }
        map.end()
    }
}

impl<'a, K: Ord + Deserialize<'a>, V: Deserialize<'a>> Deserialize<'a> for SortedMap<K, V> {
    fn deserialize<D: Deserializer<'a>>(from: D) -> Result<Self, D::Error> {
        from.deserialize_map(MapVisitor(PhantomData))
    }
}

struct MapVisitor<K, V>(PhantomData<(K, V)>);

impl<'a, K: Ord + Deserialize<'a>, V: Deserialize<'a>> Visitor<'a> for MapVisitor<K, V> {
    type Value = SortedMap<K, V>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a map")
    }

    fn visit_map<A: MapAccess<'a>>(self, mut pairs: A) -> Result<Self::Value, A::Error> {
        let mut map = SortedMap::new();
        while let Some((key, value)) = pairs.next_entry()? {
            map.insert(key, value);
        }
        Ok(map)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use rand::rngs::SmallRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    #[test]
    fn it_behaves_like_a_tree() {
        let mut own = SortedMap::new();
        let mut tree = BTreeMap::new();
        let mut random = SmallRng::seed_from_u64(1);
        let mut most_chunks = 0;
        for step in 0..12_000_u32 {
            // The keys rise, fall and are random in turn. Every second round empties the map.
            let key = [step, u32::MAX - step, random.random_range(0..500)][step as usize / 500 % 3];
            match random.random_range(0..1000) {
                _ if step % 4000 == 3999 => {
                    own.clear();
                    tree.clear();
                }
                0 => {
                    own.retain(|key, _| key / 100 % 2 == step % 3);
                    tree.retain(|key, _| key / 100 % 2 == step % 3);
                }
                _ if step / 1500 % 2 == 1 && step % 4 > 0 => {
                    assert_eq!(own.pop_first(), tree.pop_first());
                }
                1..200 => assert_eq!(own.remove(&key), tree.remove(&key)),
                200..600 => assert_eq!(
                    own.entry(key).or_insert(step),
                    tree.entry(key).or_insert(step)
                ),
                _ => assert_eq!(own.insert(key, step), tree.insert(key, step)),
            }
            let other = random.random_range(0..=step);
            assert_eq!(own.get_mut(&other), tree.get_mut(&other));
            assert_eq!((own.len(), own.get(&key)), (tree.len(), tree.get(&key)));
            assert_eq!(own.last_key_value(), tree.last_key_value());
            assert!(own.chunks.iter().all(|it| it.len() <= CHUNK));
            most_chunks = most_chunks.max(own.chunks.len());
            if step % 16 == 0 {
                assert!(own.iter().eq(&tree) && own.iter_from(&other).eq(tree.range(other..)));
                assert!(own.iter_mut().eq(&mut tree));
                let bytes = rmp_serde::to_vec(&own).unwrap();
                assert_eq!(bytes, rmp_serde::to_vec(&tree).unwrap());
                assert_eq!(own, rmp_serde::from_slice(&bytes).unwrap());
            }
        }
        assert!(most_chunks > 4);
    }
}
