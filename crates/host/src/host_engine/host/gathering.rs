//! When a round waits a moment for further writes.
//!
//! Callers that get their results together often write again together. If the first one of them had its own round, all others would wait
//! behind its fsync on each host. A single caller can write again sooner than the engine falls asleep and wakes up.

use std::time::{Duration, Instant};

/// Callers are expected for this time after their results.
const WINDOW: Duration = Duration::from_micros(200);
/// The shortest possible sleep. Linux adds about 50 microseconds.
const PAUSE: Duration = Duration::from_micros(1);
/// The engine stays awake for this time after a result, if the last caller has written again within it.
const LINGER: Duration = Duration::from_micros(40);
/// A late caller can mean that other programs need the processor. For each [`WINDOW`] of the delay, one more caller has to be prompt.
const MAX_DOUBTS: u8 = 64;
/// After a pause of this length, another program has had the processor. The engine gets it back sooner if it sleeps in its pauses.
const LONG_PAUSE: Duration = Duration::from_millis(1);

#[derive(Default)]
pub(super) struct Gathering {
    /// The number of callers that have got a result, and have not written again.
    expected: usize,
    until: Option<Instant>,
    has_write: bool,
    /// The number of callers that have to be prompt before the engine stays awake again.
    doubts: u8,
    /// The beginning of the pause before the next round.
    paused: Option<Instant>,
    /// The number of further pauses in which the engine sleeps.
    sleeps: u8,
}

impl Gathering {
    pub(super) fn answered(&mut self, callers: usize, now: Instant) {
        if callers > 0 {
            if self.until < Some(now) || self.expected == 0 {
                (self.expected, self.until) = (0, Some(now + WINDOW));
            }
            self.expected += callers;
        }
    }

    pub(super) fn write_arrived(&mut self, now: Instant) {
        if let Some(end) = self.end_of_linger() {
            let delay = now.saturating_duration_since(end).as_micros();
            let doubts = delay.div_ceil(WINDOW.as_micros()).min(MAX_DOUBTS.into());
            self.doubts = self.doubts.saturating_sub(1).max(doubts as u8);
        }
        (self.expected, self.has_write) = (self.expected.saturating_sub(1), true);
        self.paused = self.paused.or(self.pause(now).map(|_| now));
    }

    pub(super) fn round_begins(&mut self, now: Instant) {
        self.has_write = false;
        if let Some(start) = self.paused.take() {
            self.sleeps = match now - start >= LONG_PAUSE {
                true => MAX_DOUBTS,
                false => self.sleeps.saturating_sub(1),
            };
        }
    }

    fn end_of_linger(&self) -> Option<Instant> {
        self.until
            .filter(|_| self.expected == 1)
            .map(|it| it + LINGER - WINDOW)
    }

    pub(super) fn awake_until(&self, now: Instant) -> Option<Instant> {
        if self.pause(now).is_some() {
            return (self.sleeps == 0).then(|| now + 2 * LINGER);
        }
        self.end_of_linger()
            .filter(|&it| self.doubts == 0 && now < it)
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
        let (mut gathering, now) = (Gathering::default(), Instant::now());
        gathering.answered(2, now);
        assert_eq!(gathering.pause(now), None);
        gathering.write_arrived(now);
        assert_eq!(gathering.pause(now), Some(PAUSE));
        assert_eq!(gathering.pause(now + WINDOW), None);
        // The second caller has left.
        let later = now + 2 * WINDOW;
        gathering.answered(1, later);
        gathering.write_arrived(later);
        assert_eq!(gathering.pause(later), None);
    }

    #[test]
    fn the_engine_sleeps_in_its_pauses_after_a_long_one() {
        let (mut gathering, mut now) = (Gathering::default(), Instant::now());
        let mut is_awake = |length| {
            gathering.answered(2, now);
            gathering.write_arrived(now);
            let until = gathering.awake_until(now);
            now += length;
            gathering.write_arrived(now);
            gathering.round_begins(now);
            until.is_some()
        };
        assert!(is_awake(LINGER) && is_awake(LONG_PAUSE));
        assert!((0..MAX_DOUBTS).all(|_| !is_awake(LINGER)));
        assert!(is_awake(LINGER));
    }

    #[test]
    fn the_engine_stays_awake_only_for_a_prompt_caller() {
        let (mut gathering, mut now) = (Gathering::default(), Instant::now());
        let is_awake = [LINGER, 2 * WINDOW, LINGER, LINGER, LINGER].map(|delay| {
            gathering.answered(1, now);
            let until = gathering.awake_until(now);
            now += delay;
            gathering.write_arrived(now);
            gathering.round_begins(now);
            until.is_some()
        });
        assert_eq!(is_awake, [true, true, false, false, true]);
    }
}
