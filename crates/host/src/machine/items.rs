//! The results and the states that replicas compare, on their way from the state machine to the
//! engine.

use std::collections::VecDeque;

use bytes::{Bytes, BytesMut};
use twox_hash::XxHash64;

use crate::small::{SMALL_BYTES, grow_queue};

/// The memory that is counted for a block in addition to its bytes.
const BLOCK_BYTES: usize = 80;
/// The contents of small batches share a buffer of at most this size. So most batches need no
/// allocation for them.
const SHARED_BYTES: usize = 1024;

/// Encoded results of commands or encoded states, in the order of their log indexes. Their hashes
/// are computed outside of the engine's thread.
#[derive(Debug)]
pub(crate) struct Items {
    pub(crate) list: Vec<ItemSummary>,
    /// The items themselves, one after the other, if a replica can decode them. Otherwise different
    /// hashes already prove a difference.
    contents: Option<BytesMut>,
}

/// Two hashes of the same data. The first one uses CRC-32. That is linear, so it is
/// equal for all data that contains its own CRC-32.
pub(crate) type Hashes = [u64; 2];

#[derive(Debug)]
pub(crate) struct ItemSummary {
    pub(crate) index: u64,
    pub(crate) hashes: Hashes,
    size_bytes: usize,
}

impl ItemSummary {
    fn of(index: u64, content: &[u8]) -> Self {
        Self {
            index,
            hashes: hashes(index, content),
            size_bytes: content.len(),
        }
    }
}

/// Converts `bytes` to a buffer without unused capacity. The size limit for kept items counts only
/// their lengths, so unused capacity would take memory beyond that limit.
fn exact(bytes: Vec<u8>) -> BytesMut {
    Bytes::from(bytes.into_boxed_slice()).into()
}

impl Items {
    /// Creates an empty list. If `are_decoded`, it keeps the bytes of each item beside its hashes,
    /// so that a service can compare decoded values.
    pub(crate) fn new(are_decoded: bool) -> Self {
        Self {
            list: Vec::new(),
            contents: are_decoded.then(BytesMut::new),
        }
    }

    /// Creates a single item without a copy of its bytes.
    pub(crate) fn single(index: u64, bytes: Vec<u8>) -> Self {
        Self {
            list: vec![ItemSummary::of(index, &bytes)],
            contents: Some(exact(bytes)),
        }
    }

    /// Creates a single item from the CRC-32 and the second hash of its bytes. The bytes themselves
    /// are not kept.
    pub(crate) fn hashed(index: u64, (checksum, second): (u32, u64)) -> Self {
        let mut item = ItemSummary::of(index, &checksum.to_le_bytes());
        item.hashes[1] = second;
        Self {
            list: vec![item],
            contents: None,
        }
    }

    pub(crate) const fn have_contents(&self) -> bool {
        self.contents.is_some()
    }

    /// Reserves memory for `count` further items. For several items, also replaces a used-up buffer
    /// for their contents.
    pub(crate) fn reserve(&mut self, count: usize) {
        self.list.reserve(count);
        let is_full = |it: &&mut BytesMut| count > 1 && it.is_empty() && it.capacity() < count;
        if let Some(contents) = self.contents.as_mut().filter(is_full) {
            *contents = BytesMut::with_capacity(SHARED_BYTES.min(32 * count));
        }
    }

    pub(crate) fn push(&mut self, index: u64, content: &[u8]) {
        self.list.push(ItemSummary::of(index, content));
        if let Some(contents) = &mut self.contents {
            contents.extend_from_slice(content);
        }
    }

    /// Removes and returns all items. A shared buffer keeps its remaining capacity for the next
    /// batch.
    pub(crate) fn take(&mut self) -> Self {
        let take = |it: &mut BytesMut| match (it.capacity(), self.list.len()) {
            // After a single command, the group probably sleeps, and should keep no buffer.
            (..=SMALL_BYTES, ..=1) => std::mem::take(it),
            (..=SHARED_BYTES, 2..) => it.split(),
            _ => exact(std::mem::take(it).into()),
        };
        Self {
            contents: self.contents.as_mut().map(take),
            list: std::mem::take(&mut self.list),
        }
    }
}

/// A queue of the contents of items. An offset counts the bytes of all blocks that were added
/// before.
#[derive(Default)]
pub(crate) struct Contents {
    /// The offset of the first item, and that of the end of each item.
    start: u64,
    ends: VecDeque<u64>,
    /// A block is freed with its last item.
    blocks: VecDeque<ContentBlock>,
    /// The bytes after the last block, up to [`SMALL_BYTES`]. The few results of a rarely used
    /// group need no block.
    tail: Vec<u8>,
}

struct ContentBlock {
    offset: u64,
    bytes: Bytes,
}

impl ContentBlock {
    fn end(&self) -> u64 {
        self.offset + self.bytes.len() as u64
    }
}

impl Contents {
    /// Returns the offset at which the item at position `at` begins.
    fn offset(&self, at: usize) -> u64 {
        at.checked_sub(1).map_or(self.start, |it| self.ends[it])
    }

    /// Returns the offset of the first byte in `tail`.
    fn tail_offset(&self) -> u64 {
        self.offset(self.ends.len()) - self.tail.len() as u64
    }

    /// Returns the memory that the items need.
    pub(crate) fn size_bytes(&self) -> usize {
        let bytes = self.offset(self.ends.len()) - self.start;
        bytes as usize + self.ends.len() * size_of::<u64>() + self.blocks.len() * BLOCK_BYTES
    }

    /// Adds the contents of these items, if they have any. Small contents are collected in `tail`,
    /// and a larger one becomes a block. The tail first becomes a block if the new contents do not
    /// fit.
    pub(crate) fn push(&mut self, items: Items) {
        let Some(block) = items.contents else {
            return;
        };
        let mut end = self.offset(self.ends.len());
        if !self.tail.is_empty() && self.tail.len() + block.len() > SMALL_BYTES {
            let full = ContentBlock {
                offset: self.tail_offset(),
                bytes: Bytes::copy_from_slice(&self.tail),
            };
            grow_queue(&mut self.blocks).push_back(full);
            self.tail.clear();
        }
        if block.len() > SMALL_BYTES {
            grow_queue(&mut self.blocks).push_back(ContentBlock {
                offset: end,
                bytes: block.freeze(),
            });
        } else {
            self.tail.extend_from_slice(&block);
        }
        self.ends.extend(items.list.iter().map(|it| {
            end += it.size_bytes as u64;
            end
        }));
    }

    /// Returns the content of the item at position `at` in the queue, or `None` beyond its end.
    pub(crate) fn get(&self, at: usize) -> Option<Bytes> {
        let end = *self.ends.get(at)?;
        let start = self.offset(at);
        if let Some(first) = start.checked_sub(self.tail_offset()) {
            return Some(Bytes::copy_from_slice(
                &self.tail[first as usize..][..(end - start) as usize],
            ));
        }
        let blocks = self.blocks.partition_point(|block| block.offset <= start);
        let ContentBlock { offset, bytes } = &self.blocks[blocks - 1];
        Some(bytes.slice((start - offset) as usize..(end - offset) as usize))
    }

    /// Removes the first `count` items, and frees the blocks that contain no other items.
    pub(crate) fn drop_first(&mut self, count: usize) {
        if count >= self.ends.len() {
            return *self = Self::default();
        }
        self.start = self.offset(count);
        self.ends.drain(..count);
        while self
            .blocks
            .front()
            .is_some_and(|block| block.end() <= self.start)
        {
            self.blocks.pop_front();
        }
    }
}

/// Returns both hashes of an item. They also cover its log index, so equal bytes at different
/// indexes have different hashes.
fn hashes(index: u64, bytes: &[u8]) -> Hashes {
    let mix = |number: u64| {
        let mixed = number.wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let mixed = (mixed ^ mixed >> 29).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed.rotate_left(31)
    };
    // Most results are small, and a checksum takes long to begin.
    let content = match bytes.len() {
        0..=8 => [bytes.iter().fold(0, |all, &it| all << 8 | u64::from(it)); 2],
        _ => [crc32fast::hash(bytes).into(), XxHash64::oneshot(0, bytes)],
    };
    content.map(|it| mix(mix(index << 8 | bytes.len() as u64 & 0xff) ^ it))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn contents_come_back_from_their_blocks() {
        let large = "h".repeat(SHARED_BYTES);
        let half = "j".repeat(SMALL_BYTES / 2);
        let blocks: [&[&str]; 9] = [
            &[&half],
            &[&half],
            &[&half, ""],
            &["", "a", "bc", ""],
            &[""],
            &["def"],
            &["i", &large],
            &["", "g"],
            &["", ""],
        ];
        for step in 1..4 {
            let (mut contents, mut items) = (Contents::default(), Items::new(true));
            for block in blocks {
                items.reserve(block.len());
                block.iter().for_each(|it| items.push(1, it.as_bytes()));
                contents.push(items.take());
                assert!(items.contents.as_ref().unwrap().capacity() <= SHARED_BYTES);
            }
            let all = blocks.concat();
            for dropped in (0..all.len()).step_by(step) {
                let kept: Vec<Bytes> = (0..).map_while(|at| contents.get(at)).collect();
                assert_eq!(kept, all[dropped..]);
                contents.drop_first(step);
            }
            assert_eq!(contents.size_bytes(), 0);
        }
    }
}
