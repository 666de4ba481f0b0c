//! The order in which sleeping groups wake up.
//!
//! If thousands of groups woke at once, their messages would wait for longer than an election
//! timeout, and further elections would follow. So a group needs one of a limited number of slots
//! to wake. It frees the slot when it has done its work. A message from another host needs no slot,
//! because the sender has had one.
//!
//! A group stays awake for some ticks after that. If many do so, their ticks and heartbeats delay
//! each other, and they stay awake even longer. So an overloaded host has fewer slots.
//!
//! After a restart, many groups can wait for a slot. The host then reports in its keepalives that
//! it is catching up, so that the others transfer no leaderships back to it yet.

use std::collections::{BTreeMap, VecDeque};

use crate::clock::Tick;
use crate::group::running::WakeReason;
use crate::log::GroupId;
use crate::tuning::TURN_TICKS;

/// Each [`WakeReason`] has its own slots. So callers do not wait for the elections in other groups.
#[derive(Default)]
pub(crate) struct WakeLimiter([WakeQueue; 2]);

#[derive(Default)]
struct WakeQueue {
    /// Some of these groups may have woken up or ended.
    waiting: VecDeque<GroupId>,
    /// The tick at which each group has got its slot.
    running: BTreeMap<GroupId, Tick>,
}

/// The number of slots of each queue on a host that is not overloaded, and the number of the groups
/// that are awake.
#[derive(Clone, Copy)]
pub(crate) struct WakeLoad {
    pub(crate) slots: usize,
    pub(crate) awake: usize,
}

impl WakeLoad {
    /// Returns whether this number of groups exceeds about a quarter of the slots, from which the
    /// host counts as busy.
    pub(crate) const fn is_many(self, groups: usize) -> bool {
        groups > self.slots / 4 + 1
    }

    pub(crate) const fn is_overloaded(self) -> bool {
        self.awake > 2 * self.slots
    }

    /// Returns how many slots of one queue may be in use at the same time.
    const fn open_slots(self) -> usize {
        if self.is_overloaded() {
            self.slots.div_ceil(4)
        } else {
            self.slots
        }
    }
}

impl WakeQueue {
    fn is_due(&self, load: WakeLoad) -> bool {
        self.running.len() < load.open_slots() && !self.waiting.is_empty()
    }
}

impl WakeLimiter {
    pub(crate) fn add(&mut self, reason: WakeReason, id: GroupId) {
        self.0[reason as usize].waiting.push_back(id);
    }

    pub(crate) fn waiting(&self, reason: WakeReason) -> usize {
        self.0[reason as usize].waiting.len()
    }

    /// Returns whether a group waits although it could have a slot.
    pub(crate) fn is_due(&self, load: WakeLoad) -> bool {
        self.0.iter().any(|it| it.is_due(load))
    }

    /// Wakes waiting groups while there are free slots. `wake` returns false if the group no longer
    /// waits.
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

    pub(crate) fn has_slot(&self, id: GroupId) -> bool {
        self.0.iter().any(|queue| queue.running.contains_key(&id))
    }

    /// Frees the slot of a group, if it has one.
    pub(crate) fn end(&mut self, id: GroupId) {
        for queue in &mut self.0 {
            queue.running.remove(&id);
        }
    }

    /// Frees the slots that have been in use for `TURN_TICKS`, so that a group that never finishes
    /// cannot block the others.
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
            let mut limiter = WakeLimiter::default();
            for reason in [WakeReason::Callers, WakeReason::Host] {
                (0..1000).for_each(|id| limiter.add(reason, GroupId(id)));
            }
            limiter.begin(WakeLoad { slots: 256, awake }, Tick::START, |_| true);
            assert_eq!(limiter.0.map(|it| it.running.len()), expected);
        }
    }
}
