//! Collections that need little memory, or little machine code. `almadia-host` uses them too.
//!
//! Each group has some collections. Most of them stay tiny, and the usual room for four elements
//! would waste memory. `id_map` is for the collections that have an element for each group.
//! `sorted_map` and `sort` keep the build short.

#![allow(
    missing_docs,
    clippy::len_without_is_empty,
    clippy::missing_panics_doc,
    reason = "these are no part of the API"
)]

mod id_map;
mod sort;
mod sorted_map;

use std::collections::VecDeque;

use litemap::LiteMap;

pub use self::id_map::{Id, IdMap, IdSet};
pub use self::sort::{sort_by, sort_by_key};
pub use self::sorted_map::SortedMap;

/// Up to this number of elements, a collection has no unused room.
const FEW: usize = 4;

/// Returns the queue, with room for exactly one more element while it has fewer than `FEW`. A
/// longer queue grows as usual.
pub fn grow_queue<T>(queue: &mut VecDeque<T>) -> &mut VecDeque<T> {
    if queue.len() < FEW {
        queue.reserve_exact(1);
    }
    queue
}

/// Returns the map, with room for exactly one more element if `key` is new and the map has fewer
/// than `FEW`. The caller inserts the key.
pub fn grow_map<K: Ord + Copy, V>(map: &mut LiteMap<K, V>, key: K) -> &mut LiteMap<K, V> {
    if map.len() < FEW && !map.contains_key(&key) {
        // The map is taken apart to reserve exactly one element in its vector. The order stays the
        // same.
        let mut pairs = std::mem::take(map).into_tuple_vec();
        pairs.reserve_exact(1);
        *map = LiteMap::from_sorted_store_unchecked(pairs);
    }
    map
}
