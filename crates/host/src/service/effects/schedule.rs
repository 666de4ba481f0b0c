//! When each pending effect gets its next attempt.
//!
//! The groups take turns, and each can use only a part of the room. So one group whose receiver hangs does not stop the others. An effect
//! that is still pending after an attempt waits for a pause, which doubles each time.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::{Duration, Instant};

use super::EffectId;

/// The number of effects of a group that a leader looks at.
pub(crate) const WINDOW: usize = 256;
const FIRST_PAUSE: Duration = Duration::from_millis(100);

#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    /// The numbers of the attempts that can run at the same time.
    pub(crate) total: usize,
    pub(crate) per_group: usize,
    pub(crate) max_pause: Duration,
}

#[derive(Clone, Copy, PartialEq)]
enum Stage {
    Due,
    Running,
    /// The attempt still runs, but the state no longer has the effect.
    Obsolete,
    Paused(Instant),
}

struct Group<T> {
    source: T,
    /// The stage of each effect, and the number of its attempts.
    effects: BTreeMap<EffectId, (Stage, u32)>,
    due: BTreeSet<EffectId>,
    running: usize,
    has_turn: bool,
}

/// Keeps a `T` for each group with effects.
pub(crate) struct Schedule<T> {
    limits: Limits,
    groups: BTreeMap<u64, Group<T>>,
    turns: VecDeque<u64>,
    pauses: BTreeSet<(Instant, u64, EffectId)>,
    running: usize,
}

impl<T> Schedule<T> {
    pub(crate) const fn new(limits: Limits) -> Self {
        Self {
            limits,
            groups: BTreeMap::new(),
            turns: VecDeque::new(),
            pauses: BTreeSet::new(),
            running: 0,
        }
    }

    pub(crate) fn has_pauses(&self) -> bool {
        !self.pauses.is_empty()
    }

    /// Gives a group a turn if it can use one, and forgets it if it has no effects.
    fn review(&mut self, id: u64) {
        match self.groups.get_mut(&id) {
            Some(group) if group.effects.is_empty() && !group.has_turn => {
                self.groups.remove(&id);
            }
            Some(group) if !group.has_turn && group.running < self.limits.per_group => {
                group.has_turn = !group.due.is_empty();
                self.turns.extend(group.has_turn.then_some(id));
            }
            Some(_) | None => {}
        }
    }

    /// Replaces the pending effects of a group.
    pub(crate) fn found(&mut self, id: u64, source: T, pending: &BTreeSet<EffectId>)
    where
        T: Clone,
    {
        let group = self.groups.entry(id).or_insert_with(|| Group {
            source: source.clone(),
            effects: BTreeMap::new(),
            due: BTreeSet::new(),
            running: 0,
            has_turn: false,
        });
        group.source = source;
        group.effects.retain(|effect, (stage, _)| {
            let is_pending = pending.contains(effect);
            match *stage {
                Stage::Running | Stage::Obsolete if is_pending => *stage = Stage::Running,
                Stage::Running | Stage::Obsolete => *stage = Stage::Obsolete,
                Stage::Due | Stage::Paused(_) if is_pending => {}
                Stage::Due => return !group.due.remove(effect),
                Stage::Paused(end) => return !self.pauses.remove(&(end, id, *effect)),
            }
            true
        });
        for &effect in pending {
            group.effects.entry(effect).or_insert_with(|| {
                group.due.insert(effect);
                (Stage::Due, 0)
            });
        }
        self.review(id);
    }

    /// Returns the next attempt that can begin, with its number.
    pub(crate) fn begin(&mut self, now: Instant) -> Option<(&T, EffectId, u32)> {
        while self.pauses.first().is_some_and(|it| it.0 <= now) {
            let (_, id, effect) = self.pauses.pop_first()?;
            let group = self.groups.get_mut(&id)?;
            group.effects.get_mut(&effect)?.0 = Stage::Due;
            group.due.insert(effect);
            self.review(id);
        }
        while self.running < self.limits.total {
            let id = self.turns.pop_front()?;
            let group = self.groups.get_mut(&id)?;
            group.has_turn = false;
            let Some(effect) = group.due.pop_first() else {
                self.review(id);
                continue;
            };
            let (stage, attempts) = group.effects.get_mut(&effect)?;
            (*stage, *attempts) = (Stage::Running, attempts.saturating_add(1));
            let number = *attempts;
            (group.running, self.running) = (group.running + 1, self.running + 1);
            self.review(id);
            return Some((&self.groups.get(&id)?.source, effect, number));
        }
        None
    }

    /// Ends an attempt. The effect stays until [`found`](Self::found) lacks it, because even its command may not remove it.
    pub(crate) fn end(&mut self, id: u64, effect: EffectId, now: Instant) -> Option<()> {
        let group = self.groups.get_mut(&id)?;
        let (stage, attempts) = group.effects.remove(&effect)?;
        (group.running, self.running) = (group.running - 1, self.running - 1);
        if stage == Stage::Running {
            let pause = FIRST_PAUSE * (1 << (attempts - 1).min(20));
            let end = now + pause.min(self.limits.max_pause);
            group.effects.insert(effect, (Stage::Paused(end), attempts));
            self.pauses.insert((end, id, effect));
        }
        self.review(id);
        Some(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMITS: Limits = Limits {
        total: 3,
        per_group: 2,
        max_pause: Duration::from_millis(500),
    };

    fn ids(indexes: impl IntoIterator<Item = u64>) -> BTreeSet<EffectId> {
        let id = |index| EffectId {
            time: 0,
            index,
            number: 0,
            lineage: 0,
        };
        indexes.into_iter().map(id).collect()
    }

    fn begun(schedule: &mut Schedule<u64>, now: Instant) -> Vec<(u64, u64)> {
        std::iter::from_fn(|| schedule.begin(now).map(|it| (*it.0, it.1.index))).collect()
    }

    #[test]
    fn groups_take_turns_within_the_limits() {
        let (mut schedule, now) = (Schedule::new(LIMITS), Instant::now());
        schedule.found(7, 7, &ids(0..9));
        assert_eq!(begun(&mut schedule, now), [(7, 0), (7, 1)]);
        schedule.found(8, 8, &ids(10..19));
        assert_eq!(begun(&mut schedule, now), [(8, 10)]);
        schedule.end(7, *ids([0]).first().unwrap(), now);
        assert_eq!(begun(&mut schedule, now), [(8, 11)]);
    }

    #[test]
    fn the_pauses_double_up_to_their_limit() {
        let (mut schedule, start) = (Schedule::new(LIMITS), Instant::now());
        schedule.found(7, 7, &ids([1]));
        let mut times = Vec::new();
        for passed in 0..1800 {
            let now = start + Duration::from_millis(passed);
            if let Some((_, effect, _)) = schedule.begin(now) {
                schedule.end(7, effect, now);
                schedule.found(7, 7, &ids([1]));
                times.push(passed);
            }
        }
        assert_eq!(times, [0, 100, 300, 700, 1200, 1700]);
    }

    #[test]
    fn nothing_remains_of_removed_effects() {
        let (mut schedule, now) = (Schedule::new(LIMITS), Instant::now());
        let [paused, running] = [0, 1].map(|it| *ids([it]).first().unwrap());
        schedule.found(7, 7, &ids(0..3));
        begun(&mut schedule, now);
        schedule.end(7, paused, now);
        schedule.found(7, 7, &ids([]));
        schedule.end(7, running, now);
        assert_eq!(begun(&mut schedule, now + LIMITS.max_pause), []);
        assert!(schedule.groups.is_empty() && !schedule.has_pauses() && schedule.running == 0);
    }
}
