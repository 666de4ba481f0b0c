//! The size of the work that may be in flight, from its measured latency.
//!
//! If `n` bytes were in flight and the last of them took the time `t`, the bottleneck handles at
//! least `n / t`. The window approaches this rate times a target latency. So it fills the
//! bottleneck, and the queue in front of it stays within the target.

use std::time::Duration;

/// A window grows to at most this multiple of the bytes that were really in flight.
const MAX_GROWTH: f64 = 4.0;

/// Work that has ended.
#[derive(Clone, Copy)]
pub(super) struct LatencySample {
    pub(super) bytes: u64,
    /// The bytes that were in flight when it began, including its own.
    pub(super) in_flight: u64,
    pub(super) took: Duration,
}

pub(super) struct Window {
    pub(super) bytes: u64,
    min_bytes: u64,
}

impl Window {
    pub(super) const fn new(bytes: u64, min_bytes: u64) -> Self {
        Self { bytes, min_bytes }
    }

    pub(super) const fn is_smallest(&self) -> bool {
        self.bytes <= self.min_bytes
    }

    /// Moves the window towards the measured rate times `target`. A sample within the target can
    /// only grow it, and a late one can only shrink it.
    pub(super) fn adjust(&mut self, sample: LatencySample, target: Duration) {
        let current = self.bytes as f64;
        let in_flight = sample.in_flight.max(1) as f64;
        // The constant part lets the windows of several hosts converge to equal shares of one
        // bottleneck.
        let goal = in_flight * target.div_duration_f64(sample.took).min(MAX_GROWTH)
            + (self.min_bytes / 8) as f64;
        // A sample has more weight if it is a larger part of the bytes that were in flight.
        let share = 2.0 * sample.bytes as f64 / in_flight;
        let change = if sample.took <= target {
            (goal - current).max(0.0) * share.min(1.0)
        } else {
            // A single delay must not close the window.
            (goal - current).min(0.0) * share.min(0.5)
        };
        self.bytes = ((current + change) as u64).max(self.min_bytes);
    }
}
