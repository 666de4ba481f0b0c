//! The results and the states that replicas compare, on their way from the state machine to the engine.

use std::collections::VecDeque;

use bytes::Bytes;

/// The memory that is counted for a block in addition to its bytes.
const BLOCK_BYTES: usize = 80;

/// Items in the order of their indexes. Their hashes are computed outside of the engine's thread.
#[derive(Debug)]
pub(crate) struct Items {
    /// The index and the hash of each item.
    pub(crate) hashes: Vec<(u64, u64)>,
    /// The items themselves, if a replica can decode them. Otherwise different hashes already prove a difference.
    pub(crate) contents: Option<Block>,
}

/// The contents of several items in one buffer, because most of them have only a few bytes. A complete block has no unused capacity, which
/// would not count for the limit.
#[derive(Debug, Default)]
pub(crate) struct Block {
    bytes: Vec<u8>,
    ends: Vec<usize>,
}

impl Items {
    pub(crate) fn new(are_decoded: bool) -> Self {
        Self {
            hashes: Vec::new(),
            contents: are_decoded.then(Block::default),
        }
    }

    /// Creates a single item without a copy of its bytes.
    pub(crate) fn single(index: u64, mut bytes: Vec<u8>, is_decoded: bool) -> Self {
        bytes.shrink_to_fit();
        let ends = vec![bytes.len()];
        Self {
            hashes: vec![(index, hash(index, &bytes))],
            contents: is_decoded.then_some(Block { bytes, ends }),
        }
    }

    pub(crate) fn reserve(&mut self, count: usize) {
        self.hashes.reserve(count);
        if let Some(block) = &mut self.contents {
            block.ends.reserve(count);
            block.bytes.reserve(4 * count);
        }
    }

    pub(crate) fn push(&mut self, index: u64, content: &[u8]) {
        self.hashes.push((index, hash(index, content)));
        if let Some(block) = &mut self.contents {
            block.bytes.extend_from_slice(content);
            block.ends.push(block.bytes.len());
        }
    }

    /// Removes and returns all items.
    pub(crate) fn take(&mut self) -> Self {
        if let Some(block) = &mut self.contents {
            block.bytes.shrink_to_fit();
        }
        std::mem::replace(self, Self::new(self.contents.is_some()))
    }
}

/// A queue of the contents of items. An offset counts the bytes of all blocks that were added before.
#[derive(Default)]
pub(crate) struct Contents {
    /// The offset of the first item, and that of the end of each item.
    start: u64,
    ends: VecDeque<u64>,
    /// The blocks, with their offsets. A block is freed with its last item.
    blocks: VecDeque<(u64, Bytes)>,
}

impl Contents {
    fn offset(&self, at: usize) -> u64 {
        at.checked_sub(1).map_or(self.start, |it| self.ends[it])
    }

    /// Returns the memory that the items need.
    pub(crate) fn size_bytes(&self) -> usize {
        let bytes = self.offset(self.ends.len()) - self.start;
        bytes as usize + self.ends.len() * size_of::<u64>() + self.blocks.len() * BLOCK_BYTES
    }

    pub(crate) fn push(&mut self, Block { bytes, ends }: Block) {
        let offset = self.offset(self.ends.len());
        self.ends.extend(ends.iter().map(|&it| offset + it as u64));
        self.blocks.push_back((offset, bytes.into()));
    }

    pub(crate) fn get(&self, at: usize) -> Option<Bytes> {
        let (end, start) = (*self.ends.get(at)?, self.offset(at));
        let blocks = self.blocks.partition_point(|it| it.0 <= start);
        let (offset, block) = &self.blocks[blocks - 1];
        Some(block.slice((start - offset) as usize..(end - offset) as usize))
    }

    pub(crate) fn drop_first(&mut self, count: usize) {
        if count >= self.ends.len() {
            return *self = Self::default();
        }
        self.start = self.offset(count);
        self.ends.drain(..count);
        while self.blocks.get(1).is_some_and(|it| it.0 <= self.start) {
            self.blocks.pop_front();
        }
    }
}

fn hash(index: u64, bytes: &[u8]) -> u64 {
    let mix = |number: u64| {
        let mixed = number.wrapping_mul(0x9e37_79b9_7f4a_7c15);
        (mixed ^ mixed >> 29)
            .wrapping_mul(0xbf58_476d_1ce4_e5b9)
            .rotate_left(31)
    };
    // Most results are small, and a checksum takes long to begin.
    let content = match bytes.len() {
        0..=8 => bytes.iter().fold(0, |all, &it| all << 8 | u64::from(it)),
        _ => crc32fast::hash(bytes).into(),
    };
    mix(mix(index << 8 | bytes.len() as u64 & 0xff) ^ content)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn contents_come_back_from_their_blocks() {
        let blocks: [&[&str]; 5] = [&["", "a", "bc", ""], &[""], &["def"], &["", "g"], &["", ""]];
        for step in 1..4 {
            let mut contents = Contents::default();
            for block in blocks {
                let mut items = Items::new(true);
                block.iter().for_each(|it| items.push(1, it.as_bytes()));
                contents.push(items.contents.unwrap());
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
