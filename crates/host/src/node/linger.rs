//! When a round waits a moment for further writes.
//!
//! Callers that get their results together often write again together. If the first one of them had its own round, all others would wait
//! behind its fsync on each host.

use std::time::{Duration, Instant};

/// Callers are expected for this time after their results.
const WINDOW: Duration = Duration::from_micros(200);
/// The shortest possible sleep. Linux adds about 50 microseconds.
const PAUSE: Duration = Duration::from_micros(1);
/// An engine that polls during a pause ends it after this time without an event.
pub(super) const GAP: Duration = Duration::from_micros(80);

#[derive(Default)]
pub(super) struct Linger {
    /// The number of callers that have got a result, and have not written again.
    expected: usize,
    until: Option<Instant>,
    has_write: bool,
}

impl Linger {
    pub(super) fn answered(&mut self, callers: usize, now: Instant) {
        if callers > 0 {
            if self.until < Some(now) || self.expected == 0 {
                (self.expected, self.until) = (0, Some(now + WINDOW));
            }
            self.expected += callers;
        }
    }

    pub(super) const fn write_arrived(&mut self) {
        (self.expected, self.has_write) = (self.expected.saturating_sub(1), true);
    }

    pub(super) const fn round_begins(&mut self) {
        self.has_write = false;
    }

    pub(super) fn pause(&self, now: Instant) -> Option<Duration> {
        (self.has_write && self.expected > 0 && Some(now) < self.until).then_some(PAUSE)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_waits_only_for_callers_that_were_just_answered() {
        let (mut linger, now) = (Linger::default(), Instant::now());
        linger.answered(2, now);
        assert_eq!(linger.pause(now), None);
        linger.write_arrived();
        assert_eq!(linger.pause(now), Some(PAUSE));
        assert_eq!(linger.pause(now + WINDOW), None);
        // The second caller has left.
        let later = now + 2 * WINDOW;
        linger.answered(1, later);
        linger.write_arrived();
        assert_eq!(linger.pause(later), None);
    }
}
