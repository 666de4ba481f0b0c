//! The results and the states that replicas compare, on their way from the state machine to the engine.

use bytes::Bytes;

/// Items in the order of their indexes. Their hashes are computed outside of the engine's thread.
#[derive(Debug)]
pub(crate) struct Items {
    /// The index and the hash of each item.
    pub(crate) hashes: Vec<(u64, u64)>,
    /// The items themselves, if a replica can decode them. Otherwise different hashes already prove a difference.
    pub(crate) contents: Option<Vec<Bytes>>,
}

impl Items {
    pub(crate) fn new(are_decoded: bool) -> Self {
        Self {
            hashes: Vec::new(),
            contents: are_decoded.then(Vec::new),
        }
    }

    pub(crate) fn reserve(&mut self, count: usize) {
        self.hashes.reserve(count);
        if let Some(contents) = &mut self.contents {
            contents.reserve(count);
        }
    }

    pub(crate) fn extend(&mut self, indexes: impl Iterator<Item = u64>, contents: &[Bytes]) {
        let hashes = indexes
            .zip(contents)
            .map(|(index, it)| (index, hash(index, it)));
        self.hashes.extend(hashes);
        if let Some(own) = &mut self.contents {
            own.extend_from_slice(contents);
        }
    }

    /// Removes and returns all items.
    pub(crate) fn take(&mut self) -> Self {
        std::mem::replace(self, Self::new(self.contents.is_some()))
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
