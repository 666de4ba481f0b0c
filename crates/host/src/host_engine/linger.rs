//! When a round waits a moment for further writes.
//!
//! Callers that get their results together often write again together. If the first one of them had
//! its own round, all others would wait behind its fsync on each host.

use std::time::{Duration, Instant};

use crate::tuning::{LINGER_PAUSE, LINGER_WINDOW};

#[derive(Default)]
pub(super) struct Linger {
    /// The number of callers that have got a result, and have not written again.
    expected: usize,
    until: Option<Instant>,
    has_write: bool,
}

impl Linger {
    /// Records that `callers` callers have got results, and so will probably write again. Rounds
    /// may wait for these writes for `LINGER_WINDOW`. If earlier callers are still expected within
    /// their window, the new ones join it without extending it.
    pub(super) fn answered(&mut self, callers: usize, now: Instant) {
        if callers > 0 {
            if self.until < Some(now) || self.expected == 0 {
                self.expected = 0;
                self.until = Some(now + LINGER_WINDOW);
            }
            self.expected += callers;
        }
    }

    /// Records that a write waits for the next round, and that one caller fewer is expected.
    pub(super) const fn write_arrived(&mut self) {
        self.expected = self.expected.saturating_sub(1);
        self.has_write = true;
    }

    /// Returns whether all recently answered callers have written again.
    pub(super) const fn has_all(&self) -> bool {
        self.expected == 0
    }

    /// Records that the round takes all waiting writes, so that only a new write can cause a pause.
    pub(super) const fn round_begins(&mut self) {
        self.has_write = false;
    }

    /// Returns how long to delay the next round, so that more writes share its fsync. `None` unless
    /// a write waits and further ones are expected.
    pub(super) fn pause(&self, now: Instant) -> Option<Duration> {
        (self.has_write && self.expected > 0 && Some(now) < self.until).then_some(LINGER_PAUSE)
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
        assert_eq!(linger.pause(now), Some(LINGER_PAUSE));
        assert_eq!(linger.pause(now + LINGER_WINDOW), None);
        // The second caller has left.
        let later = now + 2 * LINGER_WINDOW;
        linger.answered(1, later);
        linger.write_arrived();
        assert_eq!(linger.pause(later), None);
    }
}
