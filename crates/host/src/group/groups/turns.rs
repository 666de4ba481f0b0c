//! The order in which sleeping groups wake up.
//!
//! If thousands of groups woke at once, their messages would wait for longer than an election timeout, and further elections would
//! follow. So only a limited number have a *turn*. A turn ends when the group has done its work. A message from another host needs no
//! turn, because the sender has had one.
//!
//! A group stays awake for some ticks after its turn. If many do so, their ticks and heartbeats delay each other, and they stay awake even
//! longer. So a *crowded* host adapts the rate of its turns to how soon its groups fall asleep again. With twice as many awake groups, it
//! also has fewer turns at a time.

use std::collections::{BTreeMap, VecDeque};
use std::mem;

use crate::group::running::{Line, SPARE_TICKS};
use crate::log::GroupId;
use crate::tuning::{TURN_TICKS, WOKEN_TICKS};

/// On a host that keeps up, most groups sleep again within this number of ticks after the start of their turn.
const LINGERING_TICKS: usize = SPARE_TICKS as usize + WOKEN_TICKS as usize + 2;
/// The number of turns in a tick for which this is checked.
const SAMPLES: usize = 32;
const LINES: [Line; 2] = [Line::Callers, Line::Host];

/// Each [`Line`] has its own turns. So callers do not wait for the elections in other groups.
#[derive(Default)]
pub(crate) struct Turns([Queue; 2]);

#[derive(Default)]
struct Queue {
    /// Some of these groups may have woken up or ended.
    waiting: VecDeque<GroupId>,
    /// The tick at which each turn has begun.
    running: BTreeMap<GroupId, u64>,
    /// The groups whose turns have begun in this tick, and in each of the last ones.
    begun: Vec<GroupId>,
    recent: VecDeque<Vec<GroupId>>,
    /// The number of turns that a crowded host begins in a tick, unless this is below the lowest rate.
    rate: usize,
    /// The number of awake groups that the host is used to. It rises only slowly.
    usual: usize,
}

/// The number of turns in a line of a host that is not crowded, and the number of the groups that are awake.
#[derive(Clone, Copy)]
pub(crate) struct Load {
    pub(crate) turns: usize,
    pub(crate) awake: usize,
    /// The number of the groups that were opened in about the last two ticks.
    pub(crate) opened: usize,
}

impl Load {
    pub(crate) const fn is_crowded(self) -> bool {
        self.awake > self.turns
    }

    /// The groups that spare their ticks sleep sooner, so this begins before the host is crowded.
    pub(crate) const fn can_spare_ticks(self) -> bool {
        self.is_many(self.awake)
    }

    pub(crate) const fn is_many(self, groups: usize) -> bool {
        groups > self.turns / 4 + 1
    }

    pub(crate) const fn is_overcrowded(self) -> bool {
        self.awake > 2 * self.turns
    }

    const fn open_turns(self) -> usize {
        match self.is_overcrowded() {
            true => self.turns.div_ceil(4),
            false => self.turns,
        }
    }

    const fn lowest_rate(self) -> usize {
        self.turns.div_ceil(8)
    }
}

impl Queue {
    fn is_due(&self, line: Line, load: Load) -> bool {
        let is_too_fast = match line {
            // The other hosts are probably opening the same groups, and would miss their messages.
            Line::Host if load.is_many(load.opened) => self.begun.len() >= load.lowest_rate(),
            // The rate follows only after some ticks.
            _ if load.awake > self.usual + 4 * load.turns => self.begun.len() >= load.lowest_rate(),
            Line::Host | Line::Callers => {
                load.is_crowded() && self.begun.len() >= self.rate.max(load.lowest_rate())
            }
        };
        self.running.len() < load.open_turns() && !is_too_fast && !self.waiting.is_empty()
    }

    fn adapt_rate(&mut self, lingers: impl Fn(GroupId) -> bool) {
        self.recent.push_back(mem::take(&mut self.begun));
        let is_due = self.recent.len() >= LINGERING_TICKS;
        if let Some(old) = is_due.then(|| self.recent.pop_front()).flatten() {
            let samples = old.iter().step_by(old.len().div_ceil(SAMPLES).max(1));
            self.rate = match 4 * samples.clone().filter(|&&it| lingers(it)).count() > samples.len()
            {
                true => self.rate.min(old.len()) * 7 / 8,
                false => self.rate.max(old.len() * 5 / 4),
            };
        }
    }
}

impl Turns {
    pub(crate) fn add(&mut self, line: Line, id: GroupId) {
        self.0[line as usize].waiting.push_back(id);
    }

    pub(crate) fn waiting(&self, line: Line) -> usize {
        self.0[line as usize].waiting.len()
    }

    /// Returns whether a group waits although it could have a turn.
    pub(crate) fn is_due(&self, load: Load) -> bool {
        LINES
            .into_iter()
            .zip(&self.0)
            .any(|(line, it)| it.is_due(line, load))
    }

    /// Begins all turns that are due. `wake` returns false if the group no longer waits.
    pub(crate) fn begin(
        &mut self,
        mut load: Load,
        tick: u64,
        mut wake: impl FnMut(GroupId) -> bool,
    ) {
        for (line, queue) in LINES.into_iter().zip(&mut self.0) {
            while queue.is_due(line, load) {
                if let Some(id) = queue.waiting.pop_front().filter(|&it| wake(it)) {
                    queue.running.insert(id, tick);
                    queue.begun.push(id);
                    load.awake += 1;
                }
            }
        }
    }

    pub(crate) fn end(&mut self, id: GroupId) {
        for queue in &mut self.0 {
            queue.running.remove(&id);
        }
    }

    /// `lingers` returns whether a group has been awake for some time.
    pub(crate) fn tick(&mut self, tick: u64, load: Load, lingers: impl Fn(GroupId) -> bool) {
        for queue in &mut self.0 {
            queue.running.retain(|_, since| tick - *since < TURN_TICKS);
            if queue.waiting.is_empty() {
                queue.waiting.shrink_to_fit();
            }
            queue.adapt_rate(&lingers);
            queue.usual = load.awake.min(queue.usual + load.lowest_rate());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the number of turns in the last of 300 ticks, if each group stays awake for this number of ticks.
    fn final_rate(awake_ticks: u64) -> usize {
        let (mut turns, mut since) = (Turns::default(), BTreeMap::new());
        (0..1_000_000).for_each(|id| turns.add(Line::Host, GroupId(id)));
        for tick in 0..300 {
            since.retain(|_, it| tick - *it < awake_ticks);

            let load = Load {
                turns: 256,
                awake: 1000,
                opened: 0,
            };
            turns.tick(tick, load, |id| since.contains_key(&id));
            for _ in 0..10 {
                turns.begin(load, tick, |id| since.insert(id, tick).is_none());
                turns.0[Line::Host as usize].running.clear();
            }
        }
        turns.0[Line::Host as usize].begun.len()
    }

    #[test]
    fn few_turns_begin_beside_many_openings_and_after_a_sudden_crowd() {
        for (awake, opened, expected) in [(0, 100, [256, 32]), (2000, 0, [32, 32])] {
            let mut turns = Turns::default();
            for line in LINES {
                (0..1000).for_each(|id| turns.add(line, GroupId(id)));
                turns.0[line as usize].rate = 1000;
            }
            turns.begin(
                Load {
                    turns: 256,
                    awake,
                    opened,
                },
                0,
                |_| true,
            );
            assert_eq!(turns.0.map(|it| it.begun.len()), expected);
        }
    }

    #[test]
    fn a_crowded_host_wakes_its_groups_only_as_fast_as_they_sleep_again() {
        assert_eq!(final_rate(3), 10 * 64);
        assert_eq!(final_rate(20), 32);
    }
}
