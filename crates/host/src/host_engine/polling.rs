//! When the engine looks for its next event again and again, instead of sleeping.
//!
//! A write wakes several threads one after the other. With a fast disk and network, that is a large
//! part of its latency. Polling avoids this, but takes processor time. So the engine polls only
//! while most of its waits are brief, and no other thread needs the processor.

use std::time::{Duration, Instant};

use crate::tuning::{
    BRIEF_WAIT, MAX_CREDIT, MAX_POLLING_BREAK, NEEDED_CREDIT, POLLING_LATE, POLLING_PROBATION,
};

#[derive(Default)]
pub(super) struct Polling {
    is_allowed: bool,
    waits_since: Option<Instant>,
    /// The end of the current polling.
    pub(super) until: Option<Instant>,
    credit: u8,
    /// The end and the length of the last backoff.
    not_before: Option<Instant>,
    last_backoff: Duration,
}

impl Polling {
    pub(super) fn new(is_allowed: bool) -> Self {
        Self {
            is_allowed,
            ..Self::default()
        }
    }

    /// Returns whether polling is enabled, and no backoff is in progress.
    fn is_possible(&self, now: Instant) -> bool {
        self.is_allowed && self.not_before <= Some(now)
    }

    /// Records that the engine has nothing to do. With enough credit from earlier brief waits, it
    /// polls until `BRIEF_WAIT` after the beginning of this wait.
    pub(super) fn waits(&mut self, now: Instant) {
        let end = *self.waits_since.get_or_insert(now) + BRIEF_WAIT;
        let is_worthwhile = self.credit >= NEEDED_CREDIT && self.is_possible(now);
        self.until = (now < end && is_worthwhile).then_some(end);
    }

    /// Records that an event is expected within this time, whatever the last waits were.
    pub(super) fn expects(&mut self, now: Instant, time: Duration) {
        self.until = self.is_possible(now).then(|| now + time);
    }

    /// Ends the polling, because the engine runs again. If it runs much later than planned, other
    /// threads need the processor, so polling backs off. The backoff grows fourfold if this happens
    /// again soon.
    pub(super) fn end(&mut self, now: Instant) {
        let Some(end) = self.until.take() else {
            return;
        };
        if end < now && now - end >= POLLING_LATE {
            let is_repeated = self
                .not_before
                .is_some_and(|backoff_end| end < backoff_end + POLLING_PROBATION);
            self.last_backoff = if is_repeated {
                MAX_POLLING_BREAK.min(4 * self.last_backoff)
            } else {
                POLLING_LATE
            };
            self.not_before = Some(now + self.last_backoff);
        }
    }

    /// Rates the wait that has just ended. A brief wait earns one credit for polling, and a longer
    /// one costs credit in proportion to its length.
    pub(super) fn event_arrived(&mut self, now: Instant) {
        self.end(now);
        if let Some(since) = self.waits_since.take() {
            self.credit = match (now - since).div_duration_f32(BRIEF_WAIT) as u8 {
                0 => MAX_CREDIT.min(self.credit + 1),
                cost => self.credit.saturating_sub(cost),
            };
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Repeats waits of these microseconds, and returns the share of the time in which the engine
    /// polls. If it has a rival, it loses the processor for 4 ms whenever it does.
    fn share(polling: &mut Polling, now: &mut Instant, waits: &[u64], has_rival: bool) -> f64 {
        let (start, mut polled) = (*now, Duration::ZERO);
        for &wait in waits.iter().cycle().take(100_000) {
            let mut event = *now + Duration::from_micros(wait);
            polling.waits(*now);
            if let Some(until) = polling.until {
                let end = if has_rival {
                    *now + 4 * POLLING_LATE
                } else {
                    until.min(event)
                };
                (polled, event) = (polled + (end - *now), event.max(end));
                polling.end(end);
            }
            *now = event;
            polling.event_arrived(event);
        }
        polled.div_duration_f64(*now - start)
    }

    #[test]
    fn only_a_busy_engine_polls() {
        let (mut polling, mut now) = (Polling::new(true), Instant::now());
        assert!(share(&mut polling, &mut now, &[20, 400], false) > 0.99);
        for waits in [&[600][..], &[20, 20, 20, 20, 5000]] {
            assert!(share(&mut polling, &mut now, waits, false) < 0.001);
        }
    }

    #[test]
    fn polling_can_be_forbidden() {
        let (mut polling, mut now) = (Polling::new(false), Instant::now());
        assert!(share(&mut polling, &mut now, &[20], false) <= 0.0);
        polling.expects(now, BRIEF_WAIT);
        assert_eq!(polling.until, None);
    }

    #[test]
    fn a_rival_for_the_processor_costs_little_time() {
        let (mut polling, mut now) = (Polling::new(true), Instant::now());
        assert!(share(&mut polling, &mut now, &[100], true) < 0.02);
        assert!(share(&mut polling, &mut now, &[100], false) > 0.95);
    }
}
