//! The results that a route has received while other writes are unfinished.
//!
//! Each command lets the replicas drop the results before the write that was the oldest unfinished
//! one when it was sent. But a transaction can wait for its latches during many commits. It then
//! holds back the later results, and releases only those from before its wait. A state machine on a
//! disk would store all these results with each commit. So the route releases them itself.
//!
//! **Invariant:** a route releases only results that it has passed to their callers. A lost release
//! only lets them stay until a later command drops them.

use bytes::Bytes;

use crate::machine::{LogCommand, RequestId, stored_bytes};

#[derive(Default)]
pub(super) struct ReceivedResults {
    numbers: Vec<u64>,
    /// The bytes that the replicas store for these results.
    bytes: usize,
}

impl ReceivedResults {
    pub(super) fn add(&mut self, number: u64, result: &Bytes) {
        self.numbers.push(number);
        self.bytes += stored_bytes(result);
    }

    pub(super) fn clear(&mut self) {
        self.numbers.clear();
        self.bytes = 0;
    }

    /// Returns the command that releases the results, if they have more than `limit` bytes.
    /// `oldest` is the oldest unfinished write.
    pub(super) fn release(&mut self, oldest: RequestId, limit: usize) -> Option<Bytes> {
        if self.bytes <= limit {
            return None;
        }
        self.bytes = 0;
        Some(LogCommand::release_each(oldest, self.numbers.drain(..)))
    }
}
