//! The size of the work that may be in flight, from its measured latency.
//!
//! If `n` bytes were in flight and the last of them took the time `t`, the bottleneck handles at
//! least `n / t`. The window approaches this rate times a target latency. So it fills the
//! bottleneck, and the queue in front of it stays within the target.

use std::time::{Duration, Instant};

/// A window grows to at most this multiple of the bytes that were really in flight.
const MAX_GROWTH: f64 = 4.0;
/// The time after which work has lost most of its weight in a load.
const LOAD_SECONDS: f64 = 2.0;
const MEBIBYTE: f64 = (1 << 20) as f64;
/// The weight that the earlier transfers keep with each further one.
const MEMORY: f64 = 15.0 / 16.0;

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

    /// Keeps the window from shrinking below these bytes. A smaller one grows only as usual.
    pub(super) fn limit_shrinking(&mut self, bytes: u64) {
        self.min_bytes = bytes.min(self.bytes);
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

/// The time that a link or a disk needs for data, apart from its latency.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ByteTime {
    pub(crate) per_mebibyte: Duration,
}

impl ByteTime {
    pub(super) fn seconds_for(self, bytes: u64) -> f64 {
        self.per_mebibyte.as_secs_f64() * bytes as f64 / MEBIBYTE
    }
}

/// Estimates a [`ByteTime`] from recent transfers, by least squares. So the large ones count most,
/// and the jitter of small ones hardly matters.
pub(super) struct ByteTimeMeter {
    sizes: f64,
    products: f64,
    squares: f64,
}

impl ByteTimeMeter {
    pub(super) const fn new() -> Self {
        Self {
            sizes: 0.0,
            products: 0.0,
            squares: 0.0,
        }
    }

    pub(super) fn add(&mut self, bytes: u64, took: Duration) {
        let size = bytes as f64 / MEBIBYTE;
        self.sizes = self.sizes * MEMORY + size;
        self.products = self.products * MEMORY + size * took.as_secs_f64();
        self.squares = self.squares * MEMORY + size * size;
    }

    /// Returns the mean size of the transfer to which a random byte belongs.
    pub(super) fn usual_bytes(&self) -> u64 {
        (self.squares / self.sizes * MEBIBYTE) as u64
    }

    pub(super) fn estimate(&self) -> ByteTime {
        let time = Duration::try_from_secs_f64(self.products / self.squares);
        ByteTime {
            per_mebibyte: time.unwrap_or_default(),
        }
    }
}

/// Measures the part of the last seconds in which a resource was busy.
pub(super) struct LoadMeter {
    busy: f64,
    period: f64,
    last: Option<Instant>,
}

impl LoadMeter {
    pub(super) const fn new() -> Self {
        Self {
            busy: 0.0,
            period: 0.0,
            last: None,
        }
    }

    /// Counts work of these seconds, which has just ended.
    pub(super) fn add(&mut self, seconds: f64, now: Instant) {
        let gap = self
            .last
            .replace(now)
            .map_or(seconds, |last| (now - last).as_secs_f64());
        let kept = (-gap / LOAD_SECONDS).exp();
        self.busy = self.busy * kept + seconds;
        self.period = self.period * kept + gap;
    }

    pub(super) fn get(&self) -> f64 {
        (self.busy / self.period.max(f64::MIN_POSITIVE)).min(1.0)
    }
}
