//! Whether a job that encodes a state hangs.

use std::mem;
use std::sync::Arc;

use crate::clock::Tick;
use crate::machine::EncodingMonitor;
use crate::tuning::HANGING_TICKS;

pub(super) struct Watchdog {
    pub(super) monitor: Arc<EncodingMonitor>,
    /// The number of the steps of the encoding, and the tick at which it was read.
    steps: u64,
    checked_at: Tick,
    /// The last tick with progress.
    pub(super) progressed: Tick,
    /// The number of ticks in which the encoding has made steps.
    pub(super) encoding_ticks: u64,
}

impl Watchdog {
    pub(super) const fn new(monitor: Arc<EncodingMonitor>, now: Tick) -> Self {
        Self {
            monitor,
            steps: 0,
            checked_at: now,
            progressed: now,
            encoding_ticks: 0,
        }
    }

    /// Records whether the encoding has made steps since the last call. Call this regularly while
    /// the job runs.
    pub(super) fn check_progress(&mut self, now: Tick) {
        let steps = self.monitor.steps.get();
        let last = mem::replace(&mut self.checked_at, now);
        if mem::replace(&mut self.steps, steps) != steps {
            self.progressed = now;
            self.encoding_ticks += now - last;
        }
    }

    /// Returns whether the job has made no step for `HANGING_TICKS`, plus twice the time that its
    /// encoding has taken.
    pub(super) fn is_hanging(&self, now: Tick) -> bool {
        // The decoding that follows an encoding shows no progress.
        now - self.progressed > HANGING_TICKS + 2 * self.encoding_ticks
    }
}
