//! The apply lag: the committed entries that a state machine has yet to apply. The callers of a new
//! leader would wait for all of them.

use almadia::LogIndex;

use crate::tuning::{DECLINE_TICKS, ELECTION_TICKS};

/// A follower collects up to about this number of entries for one job.
const USUAL_ENTRIES: u64 = 32;
/// A state machine is late if an entry has waited for this number of ticks.
const LATE_TICKS: u8 = 5;

pub(crate) struct ApplyLag {
    /// The last applied entry at the beginning of this period, and the number of entries in the
    /// previous one.
    period_start: LogIndex,
    last_count: u32,
    period_ticks: u8,
    /// An entry that the state machine has received, and the ticks since then.
    awaited: LogIndex,
    awaited_ticks: u8,
    /// Whether the previous such entry was late.
    was_late: bool,
}

impl ApplyLag {
    pub(crate) const fn new(applied: LogIndex) -> Self {
        Self {
            period_start: applied,
            last_count: 0,
            period_ticks: 0,
            awaited: applied,
            awaited_ticks: 0,
            was_late: false,
        }
    }

    /// Returns the number of entries that were applied in the current period, which lasts one
    /// election timeout.
    const fn count(&self, applied: LogIndex) -> u64 {
        applied.0.saturating_sub(self.period_start.0)
    }

    /// Measures the rate and the delay of the state machine. `handed` is the last entry that it has
    /// received.
    pub(crate) fn tick(&mut self, applied: LogIndex, handed: LogIndex) {
        self.period_ticks += 1;
        if u64::from(self.period_ticks) == ELECTION_TICKS {
            self.last_count = self.count(applied).try_into().unwrap_or(u32::MAX);
            self.period_start = applied;
            self.period_ticks = 0;
        }
        self.awaited_ticks = self.awaited_ticks.saturating_add(1);
        if applied >= self.awaited {
            self.was_late = self.awaited_ticks >= LATE_TICKS && handed > applied;
            self.awaited = handed;
            self.awaited_ticks = 0;
        }
    }

    /// Returns whether more entries wait than the state machine has applied in the last election
    /// timeout.
    pub(crate) fn is_long(&self, applied: LogIndex, committed: LogIndex) -> bool {
        committed.0 > applied.0 + USUAL_ENTRIES + self.count(applied).max(self.last_count.into())
    }

    /// Returns whether the leader has to be reminded of a long apply lag in this tick.
    pub(crate) fn is_due(&self) -> bool {
        u64::from(self.period_ticks) % DECLINE_TICKS == 0
    }

    /// Returns true only in the tick in which the watched entry becomes late, so that the delay is
    /// logged once.
    pub(crate) const fn has_become_late(&self) -> bool {
        self.awaited_ticks == LATE_TICKS
    }

    /// Returns whether the watched entry has waited for `LATE_TICKS`, or the previous one has and
    /// further entries were waiting behind it.
    pub(crate) const fn is_late(&self) -> bool {
        self.awaited_ticks >= LATE_TICKS || self.was_late
    }
}
