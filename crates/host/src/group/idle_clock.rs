//! The slower clock of idle groups.
//!
//! The Raft node of an idle group gets only some of the ticks, so that thousands of idle groups
//! cost little. But then the node would notice the failure of its leader too late. So each host
//! regularly sends a keepalive message to the other hosts. If these messages from the host of a
//! leader stop, the group gets every tick again.
//!
//! This code does not access the Raft nodes.

use crate::clock::Tick;
use crate::tuning::{IDLE_AFTER_TICKS, IDLE_TICK_DIVISOR};

/// The clock speed of one group.
#[derive(Clone, Copy, Debug)]
pub(crate) struct IdleClock {
    busy_until: Tick,
    /// A number that differs between groups, so that the nodes of idle groups get different ticks
    /// and do not all work at the same time.
    offset: u64,
}

impl IdleClock {
    pub(crate) const fn new(offset: u64) -> Self {
        Self {
            busy_until: Tick::after_start(IDLE_AFTER_TICKS),
            offset,
        }
    }

    /// Records a request or a message, so that the group is not idle for the next ticks.
    pub(crate) fn wake(&mut self, now: Tick) {
        self.busy_until = now + IDLE_AFTER_TICKS;
    }

    /// Returns whether the group is idle, because it has had no requests and no messages except
    /// heartbeats for some time.
    pub(crate) const fn is_idle(&self, now: Tick) -> bool {
        now.since_start() > self.busy_until.since_start()
    }

    /// Returns whether the Raft node of this group receives the current tick. `now` is the number
    /// of this tick. An idle group skips most ticks.
    pub(crate) fn is_due(&self, now: Tick) -> bool {
        !self.is_idle(now) || now.since_start().wrapping_add(self.offset) % IDLE_TICK_DIVISOR == 0
    }

    /// Returns the number of ticks until the next one that an idle node receives.
    pub(crate) const fn until_due(&self, now: Tick) -> u64 {
        IDLE_TICK_DIVISOR - now.since_start().wrapping_add(self.offset) % IDLE_TICK_DIVISOR
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_idle_group_gets_few_ticks() {
        let mut idle_clock = IdleClock::new(3);
        idle_clock.wake(Tick::after_start(100));
        let due = |from: u64| {
            (from..from + 50)
                .filter(|&now| idle_clock.is_due(Tick::after_start(now)))
                .count()
        };
        assert_eq!(due(100), 50);
        assert_eq!(due(1000), 5);
    }
}
