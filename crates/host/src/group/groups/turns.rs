//! The order in which sleeping groups wake up.
//!
//! If thousands of groups woke at once, their messages would wait for longer than an election timeout, and further elections would
//! follow. So only a limited number have a *turn*. A turn ends when the group has done its work. A message from another host needs no
//! turn, because the sender has had one.

use std::collections::{BTreeMap, VecDeque};

use crate::group::running::Line;
use crate::node::tuning::TURN_TICKS;
use crate::storage::log::GroupId;

/// Each [`Line`] has its own turns. So callers do not wait for the elections in other groups.
#[derive(Default)]
pub(crate) struct Turns([Queue; 2]);

#[derive(Default)]
struct Queue {
    /// Some of these groups may have woken up or ended.
    waiting: VecDeque<GroupId>,
    /// The tick at which each turn has begun.
    running: BTreeMap<GroupId, u64>,
}

impl Turns {
    pub(crate) fn add(&mut self, line: Line, id: GroupId) {
        self.0[line as usize].waiting.push_back(id);
    }

    /// Returns whether a group waits although fewer than `limit` groups of its line have a turn.
    pub(crate) fn is_due(&self, limit: usize) -> bool {
        let is_due = |it: &Queue| it.running.len() < limit && !it.waiting.is_empty();
        self.0.iter().any(is_due)
    }

    /// Begins all turns that are due. `wake` returns false if the group no longer waits.
    pub(crate) fn begin(&mut self, limit: usize, tick: u64, mut wake: impl FnMut(GroupId) -> bool) {
        for Queue { waiting, running } in &mut self.0 {
            while running.len() < limit {
                let Some(id) = waiting.pop_front() else {
                    break;
                };
                if wake(id) {
                    running.insert(id, tick);
                }
            }
        }
    }

    pub(crate) fn end(&mut self, id: GroupId) {
        for queue in &mut self.0 {
            queue.running.remove(&id);
        }
    }

    pub(crate) fn tick(&mut self, tick: u64) {
        for queue in &mut self.0 {
            queue.running.retain(|_, since| tick - *since < TURN_TICKS);
            if queue.waiting.is_empty() {
                queue.waiting.shrink_to_fit();
            }
        }
    }
}
