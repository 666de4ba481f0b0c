//! The conversion of time into ticks.

use std::time::{Duration, Instant};

pub(crate) struct Clock {
    pub(crate) tick: Duration,
    pub(crate) next: Instant,
    /// Whether the ticks that the process has missed during a pause count.
    counts_missed: bool,
}

impl Clock {
    pub(crate) fn new(now: Instant, tick: Duration, counts_missed: bool) -> Self {
        Self {
            tick,
            next: now + tick,
            counts_missed,
        }
    }

    /// Returns the number of ticks that have passed since the last call.
    ///
    /// Usually, the result is at most 1 even after a pause of the process. Otherwise, a node could start an election before it
    /// reads the messages that its leader has sent during the pause. With lease reads, the missed ticks count too, because a lease
    /// also expires during a pause.
    pub(crate) fn ticks(&mut self, now: Instant) -> u32 {
        let Some(late) = now.checked_duration_since(self.next) else {
            return 0;
        };
        if !self.counts_missed || planted!(PausedLease) {
            self.next += self.tick;
            if self.next <= now {
                self.next = now + self.tick;
            }
            return 1;
        }
        let ticks = (late.div_duration_f64(self.tick) as u32).saturating_add(1);
        self.next += self.tick * ticks;
        ticks
    }
}

/// Returns the date and the time for milliseconds since 1970.
pub(crate) fn calendar_time(unix_millis: u64) -> impl std::fmt::Display {
    // The formatter refuses years after 9999.
    let since = Duration::from_millis(unix_millis.min(253_000_000_000_000));
    humantime::format_rfc3339_seconds(std::time::UNIX_EPOCH + since)
}
