//! Keeps a message that can repeat without end from flooding the log.

use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

const PERIOD: Duration = Duration::from_secs(60);

/// Admits the first event at once, and then one in each minute.
#[derive(Debug, Default)]
pub(crate) struct Throttle(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    last_admitted: Option<Instant>,
    events: u64,
}

impl Throttle {
    /// Returns a throttle that has seen no event.
    pub(crate) const fn new() -> Self {
        Self(Mutex::new(State {
            last_admitted: None,
            events: 0,
        }))
    }

    /// Counts an event. If it is to be logged, returns the number of events since the last logged
    /// one, including this one.
    pub(crate) fn admit(&self, now: Instant) -> Option<u64> {
        let mut state = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        state.events += 1;
        if state.last_admitted.is_some_and(|it| now < it + PERIOD) {
            return None;
        }
        state.last_admitted = Some(now);
        Some(std::mem::take(&mut state.events))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_minute_has_one_message_that_counts_the_omitted_ones() {
        let throttle = Throttle::new();
        let start = Instant::now();
        let admitted = (0..150).filter_map(|it| throttle.admit(start + Duration::from_secs(it)));
        assert_eq!(Vec::from_iter(admitted), [1, 60, 60]);
    }
}
