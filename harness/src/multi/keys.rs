//! The keys of the simulated store, and the commands that change them.

use almadia::Bytes;

/// The number of keys. A range has at least one.
pub const KEYS: usize = 32;

/// The keys of a range, as bits, and their values. Each write makes a value larger.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Part {
    pub(super) keys: u32,
    pub(super) values: [u32; KEYS],
}

impl Part {
    pub(super) const fn owns(&self, key: usize) -> bool {
        self.keys >> key & 1 == 1
    }

    pub(super) fn only(mut self, keys: u32) -> Self {
        self.keys = keys;
        self.values = std::array::from_fn(|key| self.values[key] * (keys >> key & 1));
        self
    }

    /// Executes a command. Returns the part that a split gives to its child.
    pub(super) fn execute(&mut self, command: Command, is_split: bool) -> Option<Self> {
        let (key, upper) = (command.key, u32::MAX << command.key);
        if self.owns(key) && !is_split {
            self.values[key] = ((self.values[key] >> 8) + 1) << 8 | command.call as u32 & 0xff;
        } else if self.owns(key) && self.keys & !upper != 0 {
            let child = self.only(self.keys & upper);
            *self = self.only(self.keys & !upper);
            return Some(child);
        }
        None
    }

    pub(super) fn encode(&self) -> Bytes {
        let values = (0..KEYS).filter(|&it| self.owns(it));
        let words = [self.keys].into_iter();
        let words = words.chain(values.map(|it| self.values[it]));
        words.flat_map(u32::to_le_bytes).collect()
    }

    pub(super) fn decode(data: &[u8]) -> Self {
        let mut words = data.chunks_exact(4);
        let mut next = || words.next().map_or(0, word);
        let keys = next();
        let values = std::array::from_fn(|key| if keys >> key & 1 == 1 { next() } else { 0 });
        Self { keys, values }
    }
}

fn word(bytes: &[u8]) -> u32 {
    u32::from_le_bytes([bytes[0], bytes[1], bytes[2], bytes[3]])
}

/// A write of a key, or a split before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Command {
    pub(super) call: usize,
    pub(super) key: usize,
}

impl Command {
    pub(super) fn encode(self, padding: usize) -> Bytes {
        let words = [self.call as u32, self.key as u32].into_iter();
        let bytes = words.flat_map(u32::to_le_bytes);
        bytes.chain(std::iter::repeat_n(0, padding)).collect()
    }

    pub(super) fn decode(data: &[u8]) -> Self {
        let (call, key) = (word(data) as usize, word(&data[4..]) as usize);
        Self { call, key }
    }
}
