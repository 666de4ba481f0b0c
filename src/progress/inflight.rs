//! The append messages that were sent to one peer, and that the peer has not acknowledged.
//!
//! Owns the decision whether the leader must wait before it sends more. This depends on the number
//! of messages and on their size in bytes.

use crate::outstanding::Outstanding;
use crate::types::LogIndex;

/// The sent messages with entries that the peer has not acknowledged.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Inflight(Outstanding);

impl Inflight {
    /// Returns the number of unacknowledged messages.
    #[must_use]
    pub fn messages(&self) -> usize {
        self.0.len()
    }

    /// Returns the total size of the entries in all unacknowledged messages, in bytes.
    #[must_use]
    pub const fn bytes(&self) -> u64 {
        self.0.bytes()
    }

    /// Returns whether the leader must wait for an acknowledgement, because one of these limits is
    /// reached. Returns `false` if there are no unacknowledged messages, so that one message can
    /// always be sent.
    #[must_use]
    #[inline]
    pub fn is_full(&self, max_messages: usize, max_bytes: u64) -> bool {
        !self.0.is_empty() && (self.messages() >= max_messages || self.bytes() >= max_bytes)
    }

    /// Adds a message. `last` is the index of its last entry, and `bytes` is the size of its
    /// entries.
    #[inline]
    pub(crate) fn add(&mut self, last: LogIndex, bytes: u64) {
        self.0.add(last, bytes);
    }

    /// Removes the messages whose last entry is at or before `index`.
    pub(crate) fn free_through(&mut self, index: LogIndex) {
        self.0.free_through(index);
    }

    /// Frees unused buffer memory.
    pub(crate) fn give_back_buffers(&mut self) {
        self.0.give_back_buffers();
    }
}
