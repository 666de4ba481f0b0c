//! The order in which sleeping groups wake up.
//!
//! If thousands of groups woke at once, their messages would wait for longer than an election timeout, and further elections would
//! follow. So only a limited number have a *turn*. A turn ends when the group has done its work. A message from another host needs no
//! turn, because the sender has had one.
//!
//! A group stays awake for some ticks after its turn. If many do so, their ticks and heartbeats delay each other, and they stay awake even
//! longer. So a *crowded* host has fewer turns at a time.

use std::collections::{BTreeMap, VecDeque};

use crate::clock::Tick;
use crate::group::running::WakeReason;
use crate::log::GroupId;
use crate::tuning::TURN_TICKS;

/// Each [`WakeReason`] has its own turns. So callers do not wait for the elections in other groups.
#[derive(Default)]
pub(crate) struct WakeLimiter([WakeQueue; 2]);

#[derive(Default)]
struct WakeQueue {
    /// Some of these groups may have woken up or ended.
    waiting: VecDeque<GroupId>,
    /// The tick at which each turn has begun.
    running: BTreeMap<GroupId, Tick>,
}

/// The number of turns in a line of a host that is not crowded, and the number of the groups that are awake.
#[derive(Clone, Copy)]
pub(crate) struct WakeLoad {
    pub(crate) turns: usize,
    pub(crate) awake: usize,
}

impl WakeLoad {
    /// Returns whether this number of groups exceeds about a quarter of the turns, from which the host counts as busy.
    pub(crate) const fn is_many(self, groups: usize) -> bool {
        groups > self.turns / 4 + 1
    }

    pub(crate) const fn is_overloaded(self) -> bool {
        self.awake > 2 * self.turns
    }

    /// Returns how many turns of one queue may run at the same time.
    const fn open_turns(self) -> usize {
        match self.is_overloaded() {
            true => self.turns.div_ceil(4),
            false => self.turns,
        }
    }
}

impl WakeQueue {
    fn is_due(&self, load: WakeLoad) -> bool {
        self.running.len() < load.open_turns() && !self.waiting.is_empty()
    }
}

impl WakeLimiter {
    pub(crate) fn add(&mut self, line: WakeReason, id: GroupId) {
        self.0[line as usize].waiting.push_back(id);
    }

    pub(crate) fn waiting(&self, line: WakeReason) -> usize {
        self.0[line as usize].waiting.len()
    }

    /// Returns whether a group waits although it could have a turn.
    pub(crate) fn is_due(&self, load: WakeLoad) -> bool {
        self.0.iter().any(|it| it.is_due(load))
    }

    /// Begins all turns that are due. `wake` returns false if the group no longer waits.
    pub(crate) fn begin(
        &mut self,
        mut load: WakeLoad,
        tick: Tick,
        mut wake: impl FnMut(GroupId) -> bool,
    ) {
        for queue in &mut self.0 {
            while queue.is_due(load) {
                if let Some(id) = queue.waiting.pop_front().filter(|&it| wake(it)) {
                    queue.running.insert(id, tick);
                    load.awake += 1;
                }
            }
        }
    }

    /// Frees the turn of a group, if it has one.
    pub(crate) fn end(&mut self, id: GroupId) {
        for queue in &mut self.0 {
            queue.running.remove(&id);
        }
    }

    /// Ends the turns that have lasted for `TURN_TICKS`, so that a group that never finishes cannot block the others.
    pub(crate) fn tick(&mut self, tick: Tick) {
        for queue in &mut self.0 {
            queue.running.retain(|_, since| tick - *since < TURN_TICKS);
            if queue.waiting.is_empty() {
                queue.waiting.shrink_to_fit();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_crowded_host_has_fewer_turns_in_each_line() {
        for (awake, expected) in [(0, [256, 256]), (2000, [64, 64])] {
            let mut turns = WakeLimiter::default();
            for line in [WakeReason::Callers, WakeReason::Host] {
                (0..1000).for_each(|id| turns.add(line, GroupId(id)));
            }
            turns.begin(WakeLoad { turns: 256, awake }, Tick::START, |_| true);
            assert_eq!(turns.0.map(|it| it.running.len()), expected);
        }
    }
}
