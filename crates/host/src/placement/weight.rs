//! The size and the load of a group, and the room on a host, as the catalog stores them.
//!
//! These values are coarse. They change only when the measurements clearly differ, so noise causes
//! neither commands nor moves.

use serde::{Deserialize, Serialize};

use crate::tuning::{
    LOAD_PRECISION, MEAN_PERIODS, MIN_LOAD, MIN_SIZE_BYTES, QUIET_PERIODS, SIZE_PRECISION,
    WARM_PERIODS,
};

/// The code of the user can return any size, but the sum for a host must not overflow.
const MAX_SIZE_BYTES: u64 = 1 << 44;

#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Weight {
    /// 0 for a small or an unknown size.
    pub(super) bytes: u64,
    /// The writes and reads in a second. 0 for a low load.
    pub(super) calls: u32,
    /// Whether the current leader has or had a load. It then does not move for the numbers of
    /// leaders.
    pub(super) was_busy: bool,
}

impl Weight {
    /// Returns the weight with a new size and load. `was_busy` stays set, and any load sets it.
    pub(super) const fn with(self, bytes: u64, calls: u32) -> Self {
        Self {
            bytes,
            calls,
            was_busy: self.was_busy || calls > 0,
        }
    }
}

/// Returns `old`, unless `new` differs from it by more than `old / precision` and by more than half
/// of `least`. Small values become 0, with hysteresis: a value must reach `least` to count, and
/// then counts until it falls below half of that.
fn coarse(old: u64, new: f64, least: u64, precision: u64) -> u64 {
    let new = new.round() as u64;
    if new < if old == 0 { least } else { least / 2 } {
        0
    } else if old.abs_diff(new) > (old / precision).max(least / 2) {
        new
    } else {
        old
    }
}

/// Returns the bytes that balancing may add to a disk. Twice `min_free` stay free, so the replicas
/// that a full host gives away do not return. The reported value `old` stays while it is not too
/// high, and at least about half of the exact room. A new value is three quarters of the exact
/// room, rounded down to a step, so that small changes need no new report.
pub(super) fn room(old: Option<u64>, free: u64, min_free: u64) -> u64 {
    let exact = free.saturating_sub(min_free.saturating_mul(2));
    let step = (min_free / 16).max(MIN_SIZE_BYTES);
    old.filter(|&it| it <= exact && exact / 2 <= it.saturating_add(step))
        .unwrap_or(exact / 4 * 3 / step * step)
}

/// A mean in which values fade after [`MEAN_PERIODS`].
#[derive(Default)]
struct Mean {
    value: f64,
    count: u32,
}

impl Mean {
    /// Continues the measurements of an earlier leader.
    /// Its stored mean gets the weight of half of `MEAN_PERIODS`. A stored 0 gets none.
    fn continuing(value: f64) -> Self {
        let count = if value > 0.0 { MEAN_PERIODS / 2 } else { 0 };
        Self { value, count }
    }

    /// Adds a measurement. The first `MEAN_PERIODS` ones form a plain mean, and later ones an
    /// exponential moving average.
    fn add(&mut self, value: f64) {
        self.count = MEAN_PERIODS.min(self.count + 1);
        self.value += (value - self.value) / f64::from(self.count);
    }
}

/// The recent measurements of a group on its leader, which takes one in each period of the meter.
pub(super) struct Trend {
    size: Mean,
    load: Mean,
    /// The number of periods in a row without a load.
    quiet: u32,
}

impl Trend {
    /// Starts the measurements of a new leader from the weight in the catalog. A group without a
    /// stored load begins as idle.
    pub(super) fn new(stored: Weight) -> Self {
        Self {
            size: Mean::continuing(stored.bytes as f64),
            load: Mean::continuing(stored.calls.into()),
            quiet: if stored.calls > 0 { 0 } else { QUIET_PERIODS },
        }
    }

    pub(super) const fn is_idle(&self) -> bool {
        self.quiet >= QUIET_PERIODS
    }

    /// Adds one period with its calls in a second. Returns the weight that the catalog should have
    /// in place of the `stored` one.
    pub(super) fn add(&mut self, stored: Weight, size: Option<u64>, rate: f64) -> Weight {
        let calls = self.add_load(stored.calls, rate);
        let bytes = size.map_or(stored.bytes, |it| self.add_size(stored.bytes, it));
        stored.with(bytes, calls)
    }

    /// Adds the calls per second of one period. Returns the load for the catalog: 0 if the group is
    /// idle, or else a coarse mean.
    fn add_load(&mut self, stored: u32, rate: f64) -> u32 {
        let is_quiet = 2.0 * rate < MIN_LOAD as f64;
        self.quiet = if is_quiet {
            QUIET_PERIODS.min(self.quiet + 1)
        } else {
            0
        };
        self.load.add(rate);
        if self.is_idle() {
            self.load = Mean::default();
            0
        } else if is_quiet || self.load.count < WARM_PERIODS {
            // Loads that end together must keep their proportions until they vanish. Otherwise
            // their leaders would move.
            stored
        } else {
            coarse(stored.into(), self.load.value, MIN_LOAD, LOAD_PRECISION) as u32
        }
    }

    /// Adds a measured size. Returns the size for the catalog, which stays `stored` unless the mean
    /// clearly differs.
    fn add_size(&mut self, stored: u64, size: u64) -> u64 {
        let size = size.min(MAX_SIZE_BYTES) as f64;
        let mean = self.size.value;
        // Compactions let the size of a busy group swing. A larger step is no noise, but for
        // example a split.
        if self.is_idle() || size.max(mean) > 1.75 * size.min(mean) {
            self.size = Mean::default();
        }
        self.size.add(size);
        coarse(stored, self.size.value, MIN_SIZE_BYTES, SIZE_PRECISION)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the sizes and the loads that these periods write into the catalog.
    fn reports(periods: impl IntoIterator<Item = (u64, u32)>) -> Vec<(u64, u32)> {
        let mut stored = Weight::default();
        let mut trend = Trend::new(stored);
        let changes = periods.into_iter().filter_map(|(size, rate)| {
            let new = trend.add(stored, Some(size), rate.into());
            (std::mem::replace(&mut stored, new) != new).then_some((new.bytes, new.calls))
        });
        changes.collect()
    }

    #[test]
    fn small_and_quiet_groups_report_nothing() {
        assert_eq!(reports((0..100).map(|it| (it << 13, it as u32 % 4))), []);
    }

    #[test]
    fn a_load_is_reported_when_it_begins_and_when_it_has_ended() {
        let rates = [[90, 110, 100, 60, 140].repeat(20), vec![0; 50]].concat();
        assert_eq!(
            reports(rates.into_iter().map(|it| (0, it))),
            [(0, 100), (0, 0)]
        );
    }

    #[test]
    fn a_split_counts_at_once_but_a_swing_does_not() {
        let sizes = [100, 100, 130, 70, 130, 70, 50].map(|it| (it << 20, 3));
        assert_eq!(reports(sizes), [(100 << 20, 0), (50 << 20, 0)]);
        assert_eq!(reports([(u64::MAX, 0)]), [(MAX_SIZE_BYTES, 0)]);
    }

    #[test]
    fn the_room_changes_seldom_and_is_never_too_large() {
        let (mut stored, mut changes) = (None, 0);
        for free in (0..1000)
            .rev()
            .flat_map(|it| [it << 30, (it << 30) + (1 << 28)])
        {
            let new = room(stored, free, 10 << 30);
            assert!(new <= free.saturating_sub(20 << 30));
            changes += usize::from(stored.replace(new) != Some(new));
        }
        assert!(changes < 25, "{changes}");
        assert!(room(stored, 22 << 30, 10 << 30) > 0);
    }
}
