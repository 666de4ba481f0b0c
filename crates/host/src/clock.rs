//! The conversion of time into ticks, and the clock of the machine.

use std::fmt;
use std::ops::{Add, AddAssign, Rem, Sub};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// A point in time, in ticks since the start of the host or since the opening of a group. A
/// duration in ticks is a plain number.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Tick(u64);

impl Tick {
    pub(crate) const START: Self = Self(0);
    pub(crate) const NEVER: Self = Self(u64::MAX);

    pub(crate) const fn after_start(ticks: u64) -> Self {
        Self(ticks)
    }

    pub(crate) const fn since_start(self) -> u64 {
        self.0
    }

    /// Returns the number of ticks since `earlier`, or 0 if that is later.
    pub(crate) const fn saturating_since(self, earlier: Self) -> u64 {
        self.0.saturating_sub(earlier.0)
    }

    pub(crate) const fn next(self) -> Self {
        Self(self.0 + 1)
    }

    pub(crate) const fn saturating_add(self, ticks: u64) -> Self {
        Self(self.0.saturating_add(ticks))
    }

    /// Returns the tick that is earlier by this number, but not before the start.
    pub(crate) const fn earlier_by(self, ticks: u64) -> Self {
        Self(self.0.saturating_sub(ticks))
    }
}

impl Add<u64> for Tick {
    type Output = Self;

    fn add(self, ticks: u64) -> Self {
        Self(self.0 + ticks)
    }
}

impl AddAssign<u64> for Tick {
    fn add_assign(&mut self, ticks: u64) {
        self.0 += ticks;
    }
}

impl Sub for Tick {
    type Output = u64;

    fn sub(self, earlier: Self) -> u64 {
        self.0 - earlier.0
    }
}

impl Sub<&Self> for Tick {
    type Output = u64;

    fn sub(self, earlier: &Self) -> u64 {
        self - *earlier
    }
}

/// Returns the position in a period.
impl Rem<u64> for Tick {
    type Output = u64;

    fn rem(self, period: u64) -> u64 {
        self.0 % period
    }
}

impl fmt::Debug for Tick {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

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
    /// Usually, the result is at most 1 even after a pause of the process. Otherwise, a node could
    /// start an election before it reads the messages that its leader has sent during the pause.
    /// With lease reads, the missed ticks count too, because a lease also expires during a pause.
    pub(crate) fn ticks(&mut self, now: Instant) -> u32 {
        let Some(late) = now.checked_duration_since(self.next) else {
            return 0;
        };
        let counts_missed = self.counts_missed;
        planted!(PausedLease => let counts_missed = false);
        if !counts_missed {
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

/// Returns the milliseconds since 1970 that the clock of the machine shows. The argument is the
/// current time of the engine.
#[derive(Clone)]
pub struct WallClock(pub Arc<dyn Fn(Instant) -> u64 + Send + Sync>);

impl fmt::Debug for WallClock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("WallClock")
    }
}

/// Notices that the machine was suspended. Its monotonic clock stands still meanwhile, so only the
/// wall clock shows the gap.
#[derive(Default)]
pub(crate) struct SuspendDetector {
    /// What both clocks have shown at the last call.
    last: Option<(Instant, u64)>,
}

impl SuspendDetector {
    /// Returns how much further than the monotonic clock the wall clock has moved since the last
    /// call.
    pub(crate) fn gap(&mut self, now: Instant, unix_millis: u64) -> Duration {
        let Some((earlier, earlier_millis)) = self.last.replace((now, unix_millis)) else {
            return Duration::ZERO;
        };
        let passed = Duration::from_millis(unix_millis.saturating_sub(earlier_millis));
        passed.saturating_sub(now.saturating_duration_since(earlier))
    }
}

/// Returns the date and the time for milliseconds since 1970.
pub(crate) fn calendar_time(unix_millis: u64) -> impl fmt::Display {
    // The formatter refuses years after 9999.
    let since = Duration::from_millis(unix_millis.min(253_000_000_000_000));
    humantime::format_rfc3339_seconds(std::time::UNIX_EPOCH + since)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_wall_clock_that_runs_ahead_shows_a_suspension() {
        let (mut detector, start) = (SuspendDetector::default(), Instant::now());
        let gaps = [(0, 100), (5, 105), (6, 114), (7, 50)].map(|(monotonic, wall)| {
            let now = start + Duration::from_secs(monotonic);
            detector.gap(now, 1000 * wall).as_secs()
        });
        assert_eq!(gaps, [0, 0, 8, 0]);
    }
}
