//! Collections that need little memory, or little machine code.
//!
//! Each group has some collections. Most of them stay tiny, and the usual room for four elements
//! would waste memory. `id_map` is for the collections that have an element for each group.
//! `sorted_map` and `sort` keep the build short.

mod id_map;
mod lazy_box;
mod sort;
mod sorted_map;

use std::collections::VecDeque;

use litemap::LiteMap;

pub(crate) use self::id_map::{Id, IdMap, IdSet};
pub(crate) use self::lazy_box::{Collection, LazyBox};
pub(crate) use self::sort::{sort_by, sort_by_key};
pub(crate) use self::sorted_map::SortedMap;

/// Up to this number of elements, a collection has no unused room.
const FEW: usize = 4;

/// The allocator of glibc is fastest up to this size, above all when many groups have fragmented
/// the memory.
pub(crate) const SMALL_BYTES: usize = 120;

/// Returns the queue, with room for exactly one more element while it has fewer than `FEW`. A
/// longer queue grows as usual.
pub(crate) fn grow_queue<T>(queue: &mut VecDeque<T>) -> &mut VecDeque<T> {
    if queue.len() < FEW {
        queue.reserve_exact(1);
    }
    queue
}

/// Moves all elements to the end of `to`. An empty `to` gets only the room that it needs, so a
/// single element usually stays within `SMALL_BYTES`.
pub(crate) fn append<T>(to: &mut Vec<T>, from: &mut Vec<T>) {
    if to.is_empty() {
        to.reserve_exact(from.len());
    }
    to.append(from);
}

/// Returns the map, with room for exactly one more element if `key` is new and the map has fewer
/// than `FEW`. The caller inserts the key.
pub(crate) fn grow_map<K: Ord + Copy, V>(map: &mut LiteMap<K, V>, key: K) -> &mut LiteMap<K, V> {
    if map.len() < FEW && !map.contains_key(&key) {
        // The map is taken apart to reserve exactly one element in its vector. The order stays the
        // same.
        let mut pairs = std::mem::take(map).into_tuple_vec();
        pairs.reserve_exact(1);
        *map = LiteMap::from_sorted_store_unchecked(pairs);
    }
    map
}
