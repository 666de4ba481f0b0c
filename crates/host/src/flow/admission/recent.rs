//! The latency and the throughput of the recent calls of a flow or a pool. All times are seconds.

use std::time::{Duration, Instant};

use super::target::CallTimes;

/// No target is near this latency, unless the timeout is very short.
pub(super) const QUICK_LATENCY: Duration = Duration::from_millis(10);

#[derive(Default)]
pub(super) struct RecentCalls {
    mean: f64,
    /// The time that a further call should still have. It rises at once, but falls only slowly.
    needed: f64,
    /// The bytes of the finished calls, and the time in which they have finished. Both decay within
    /// a few latencies.
    bytes: f64,
    period: f64,
    last: Option<Instant>,
}

impl RecentCalls {
    /// Records a call with these bytes, which has just finished.
    pub(super) fn add(&mut self, bytes: u64, (times, took): (&CallTimes, Duration), now: Instant) {
        let took = took.as_secs_f64().max(1e-6);
        let gap = self.last.replace(now).map(|last| now - last);
        self.mean = match gap {
            // After a stall, the mean has to return soon.
            Some(_) => self.mean.min(2.0 * took) * 0.75 + took * 0.25,
            None => took,
        };
        // The time in a queue varies more than the rest, and so needs the larger margin.
        let needed = took * 9.0 / 8.0 + (took - times.base).max(0.0) / 2.0;
        self.needed = needed.max(self.needed * 15.0 / 16.0);
        if gap != Some(Duration::ZERO) {
            let gap = gap.map_or(took, |it| it.as_secs_f64());
            let kept = (-gap / (2.0 * self.mean)).exp();
            self.bytes *= kept;
            self.period = self.period * kept + gap;
        }
        self.add_bytes(bytes);
    }

    /// Counts a call that has finished together with the last one.
    pub(super) fn add_bytes(&mut self, bytes: u64) {
        self.bytes += bytes as f64;
    }

    /// Returns whether there were calls, and none of the last ones has met a queue.
    pub(super) fn is_quick(&self) -> bool {
        self.last.is_some() && self.needed <= 2.0 * QUICK_LATENCY.as_secs_f64()
    }

    pub(super) const fn mean(&self) -> f64 {
        self.mean
    }

    pub(super) fn needed(&self) -> Duration {
        Duration::from_secs_f64(self.needed)
    }

    pub(super) fn calls_per_second(&self, call_bytes: u64) -> f64 {
        self.bytes / self.period / call_bytes as f64
    }

    /// Returns the mean of the bytes in flight (Little's law).
    pub(super) fn usual_bytes(&self) -> f64 {
        self.bytes / self.period * self.mean
    }

    /// Returns the bytes in flight that have caused the latency of a call. `in_flight` were so when
    /// it was sent. The first call of a burst has seen fewer than usual, but is delayed too.
    pub(super) fn used_bytes(&self, in_flight: u64, window_bytes: u64) -> u64 {
        in_flight.max(window_bytes.min(self.usual_bytes() as u64))
    }
}
