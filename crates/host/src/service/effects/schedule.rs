//! When each pending effect gets its next attempt.
//!
//! The groups take turns, and each can use only a part of the room. So one group whose receiver
//! hangs does not stop the others. An effect that is still pending after an attempt waits for a
//! backoff, which doubles each time. Then it goes to the end of the queue of its group.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::{Duration, Instant};

use super::EffectId;
use crate::log::GroupId;

/// The number of effects of a group that a leader looks at. It grows by this step while effects
/// fail, so that these block no others.
const WINDOW: usize = 256;
pub(crate) const MAX_WINDOW: usize = 64 * WINDOW;
const FIRST_BACKOFF: Duration = Duration::from_millis(100);
/// If the command of a handler needs longer, its group runs fewer attempts at the same time. This
/// must exceed the queue that other callers can cause, or the effects would fall behind. That queue
/// is longer in a slow or distant group, so this multiple of its quickest command is added.
const SLOW_COMPLETION: Duration = Duration::from_secs(3);
const QUICKEST_COMPLETIONS: u32 = 3;
/// The quickest command counts with at most this time, because all commands of a group can hang.
const MAX_QUICKEST_COMPLETION: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug)]
pub(crate) struct EffectLimits {
    /// The numbers of the attempts that can run at the same time.
    pub(crate) total: usize,
    pub(crate) per_group: usize,
    /// The number of further attempts of a group that may only wait for their commands.
    pub(crate) max_completing: usize,
    pub(crate) max_pause: Duration,
}

#[derive(Clone, Copy, PartialEq)]
enum EffectStage {
    /// With its place in the queue.
    Due(u64),
    Running,
    /// The attempt still runs, but the state no longer has the effect.
    Obsolete,
    BackingOff(Instant),
}

struct EffectProgress {
    stage: EffectStage,
    attempts: u32,
    /// The time at which the handler has returned.
    handled: Option<Instant>,
    /// Whether the attempt has given up its place among the running ones.
    is_completing: bool,
}

struct GroupEffects<T> {
    source: T,
    effects: BTreeMap<EffectId, EffectProgress>,
    due: EffectQueue,
    running: usize,
    /// The number of the further attempts that only wait for their commands, and its limit. The
    /// limit grows while it holds effects back, and shrinks if the commands are slow.
    completing: usize,
    completing_limit: usize,
    /// The shortest time that the command of a handler has needed.
    quickest_completion: Duration,
    /// The number of the effects that have needed a second attempt.
    retried: usize,
    /// The window of the last list, if that was full.
    filled: Option<usize>,
    /// Whether the group is in `EffectSchedule::turns`.
    has_turn: bool,
}

#[derive(Default)]
struct EffectQueue {
    waiting: BTreeMap<u64, EffectId>,
    places: u64,
}

impl EffectQueue {
    /// Adds an effect to the end of the queue. Returns its new stage, which contains its place.
    fn push(&mut self, effect: EffectId) -> EffectStage {
        self.places += 1;
        self.waiting.insert(self.places, effect);
        EffectStage::Due(self.places)
    }
}

/// Keeps a `T` for each group with effects. This is the source from which the caller lists the
/// effects of the group.
pub(crate) struct EffectSchedule<T> {
    limits: EffectLimits,
    groups: BTreeMap<GroupId, GroupEffects<T>>,
    /// The groups that wait to start an attempt, in round-robin order.
    turns: VecDeque<GroupId>,
    backoffs: BTreeSet<(Instant, GroupId, EffectId)>,
    running: usize,
}

impl<T> EffectSchedule<T> {
    pub(crate) const fn new(limits: EffectLimits) -> Self {
        Self {
            limits,
            groups: BTreeMap::new(),
            turns: VecDeque::new(),
            backoffs: BTreeSet::new(),
            running: 0,
        }
    }

    /// Returns whether an effect waits for the end of its backoff.
    pub(crate) fn has_backoffs(&self) -> bool {
        !self.backoffs.is_empty()
    }

    /// Returns how many pending effects of a group to list. The number grows with the retried
    /// and the completing effects, so that these do not block later ones.
    pub(crate) fn window(&self, id: GroupId) -> usize {
        let waiting = self
            .groups
            .get(&id)
            .map_or(0, |it| it.retried + it.completing);
        MAX_WINDOW.min((waiting + WINDOW / 2).next_multiple_of(WINDOW))
    }

    /// Returns the source of a group whose effects should be listed again, because its last list
    /// was full and its window has grown since.
    pub(crate) fn source_to_list_again(&self, id: GroupId) -> Option<&T> {
        let group = self.groups.get(&id)?;
        (group.filled? < self.window(id)).then_some(&group.source)
    }

    /// Adds a group to the round-robin queue `turns` if it has a due effect, and may run a further
    /// attempt. Forgets a group that has no effects and is not in that queue.
    fn review(&mut self, id: GroupId) {
        match self.groups.get_mut(&id) {
            Some(group) if group.effects.is_empty() && !group.has_turn => {
                self.groups.remove(&id);
            }
            Some(group) if !group.has_turn && group.running < self.limits.per_group => {
                group.has_turn = !group.due.waiting.is_empty();
                if group.has_turn {
                    self.turns.push_back(id);
                }
            }
            Some(_) | None => {}
        }
    }

    /// Replaces the effects of a group by `pending`, which the caller has listed with the limit
    /// `window`. Queues new effects, and drops those that are gone. A running attempt of a removed
    /// effect only becomes obsolete.
    pub(crate) fn found(
        &mut self,
        id: GroupId,
        source: T,
        pending: &BTreeSet<EffectId>,
        window: usize,
    ) where
        T: Clone,
    {
        let group = self.groups.entry(id).or_insert_with(|| GroupEffects {
            source: source.clone(),
            effects: BTreeMap::new(),
            due: EffectQueue::default(),
            running: 0,
            completing: 0,
            completing_limit: 0,
            quickest_completion: MAX_QUICKEST_COMPLETION,
            retried: 0,
            filled: None,
            has_turn: false,
        });
        group.source = source;
        group
            .effects
            .retain(|effect, EffectProgress { stage, .. }| {
                let is_pending = pending.contains(effect);
                match *stage {
                    EffectStage::Running | EffectStage::Obsolete if is_pending => {
                        *stage = EffectStage::Running
                    }
                    EffectStage::Running | EffectStage::Obsolete => *stage = EffectStage::Obsolete,
                    EffectStage::Due(_) | EffectStage::BackingOff(_) if is_pending => {}
                    EffectStage::Due(place) => {
                        let was_queued = group.due.waiting.remove(&place).is_some();
                        return !was_queued;
                    }
                    EffectStage::BackingOff(end) => {
                        let was_queued = self.backoffs.remove(&(end, id, *effect));
                        return !was_queued;
                    }
                }
                true
            });
        for &effect in pending {
            let entry = group.effects.entry(effect);
            entry.or_insert_with(|| EffectProgress {
                stage: group.due.push(effect),
                attempts: 0,
                handled: None,
                is_completing: false,
            });
        }
        group.retried = group
            .effects
            .values()
            .filter(|effect| effect.attempts > 1)
            .count();
        group.filled = (pending.len() >= window).then_some(window);
        self.review(id);
    }

    /// Starts the next attempt, and returns the source of its group, the effect and the number of
    /// the attempt. First queues the effects whose backoff has ended. Returns `None` if no effect
    /// is due, or the concurrency limits allow none.
    pub(crate) fn begin(&mut self, now: Instant) -> Option<(&T, EffectId, u32)> {
        while self.backoffs.first().is_some_and(|&(end, ..)| end <= now) {
            let (_, id, effect) = self.backoffs.pop_first()?;
            let group = self.groups.get_mut(&id)?;
            group.effects.get_mut(&effect)?.stage = group.due.push(effect);
            self.review(id);
        }
        while self.running < self.limits.total {
            let id = self.turns.pop_front()?;
            let group = self.groups.get_mut(&id)?;
            group.has_turn = false;
            let Some((_, effect)) = group.due.waiting.pop_first() else {
                self.review(id);
                continue;
            };
            let progress = group.effects.get_mut(&effect)?;
            progress.stage = EffectStage::Running;
            progress.attempts = progress.attempts.saturating_add(1);
            let number = progress.attempts;
            group.retried += usize::from(number == 2);
            group.running += 1;
            self.running += 1;
            self.review(id);
            return Some((&self.groups.get(&id)?.source, effect, number));
        }
        None
    }

    /// Records that the handler of an attempt has returned. If the limit allows it, another attempt
    /// can begin. Under overload, the writes take so long that they would otherwise limit the rate
    /// of the effects.
    pub(crate) fn complete(&mut self, id: GroupId, effect: EffectId, now: Instant) -> Option<()> {
        let group = self.groups.get_mut(&id)?;
        let progress = group.effects.get_mut(&effect)?;
        progress.handled = Some(now);
        if group.completing >= group.completing_limit {
            return Some(());
        }
        progress.is_completing = true;
        group.completing += 1;
        group.running -= 1;
        self.running -= 1;
        self.review(id);
        Some(())
    }

    /// Records that an attempt has ended. The effect then waits for its next attempt, with an
    /// exponential backoff. This applies even after a success, because the command of the handler
    /// may leave the effect in the state. An effect is dropped only when the list passed to
    /// [`found`](Self::found) lacks it. Returns `None` if the effect is unknown.
    pub(crate) fn end(&mut self, id: GroupId, effect: EffectId, now: Instant) -> Option<()> {
        let group = self.groups.get_mut(&id)?;
        let mut progress = group.effects.remove(&effect)?;
        if let Some(handled) = progress.handled.take() {
            let (limit, took) = (&mut group.completing_limit, now - handled);
            group.quickest_completion = group.quickest_completion.min(took);
            if took > SLOW_COMPLETION + QUICKEST_COMPLETIONS * group.quickest_completion {
                *limit = limit.saturating_sub(1);
            } else if !group.due.waiting.is_empty() && group.completing >= *limit / 2 {
                *limit = self.limits.max_completing.min(*limit + 1);
            }
        }
        if std::mem::take(&mut progress.is_completing) {
            group.completing -= 1;
        } else {
            group.running -= 1;
            self.running -= 1;
        }
        if progress.stage == EffectStage::Running {
            let backoff = FIRST_BACKOFF * (1 << (progress.attempts - 1).min(20));
            let end = now + backoff.min(self.limits.max_pause);
            progress.stage = EffectStage::BackingOff(end);
            group.effects.insert(effect, progress);
            self.backoffs.insert((end, id, effect));
        }
        self.review(id);
        Some(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMITS: EffectLimits = EffectLimits {
        total: 3,
        per_group: 2,
        max_completing: MAX_WINDOW,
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

    fn begun(schedule: &mut EffectSchedule<u64>, now: Instant) -> Vec<(u64, u64)> {
        std::iter::from_fn(|| schedule.begin(now).map(|it| (*it.0, it.1.index))).collect()
    }

    #[test]
    fn groups_take_turns_within_the_limits() {
        let (mut schedule, now) = (EffectSchedule::new(LIMITS), Instant::now());
        schedule.found(GroupId(7), 7, &ids(0..9), WINDOW);
        assert_eq!(begun(&mut schedule, now), [(7, 0), (7, 1)]);
        schedule.found(GroupId(8), 8, &ids(10..19), WINDOW);
        assert_eq!(begun(&mut schedule, now), [(8, 10)]);
        schedule.end(GroupId(7), *ids([0]).first().unwrap(), now);
        assert_eq!(begun(&mut schedule, now), [(8, 11)]);
    }

    /// Returns the highest number of commands that wait, if all handlers return at once and the
    /// group applies one command in each 20 ms.
    fn most_waiting_commands(limits: EffectLimits) -> usize {
        let (mut schedule, mut now) = (EffectSchedule::new(limits), Instant::now());
        schedule.found(GroupId(7), 7, &ids(0..5000), MAX_WINDOW);
        let (mut commands, mut most) = (VecDeque::new(), 0);
        for _ in 0..2000 {
            while let Some((_, effect, _)) = schedule.begin(now) {
                schedule.complete(GroupId(7), effect, now);
                commands.push_back(effect);
            }
            most = most.max(commands.len());
            now += Duration::from_millis(20);
            schedule.end(GroupId(7), commands.pop_front().unwrap(), now);
        }
        most
    }

    /// Returns the number of the attempts that run at once, after ten rounds of such commands.
    fn attempts_with_commands_of(seconds: u64) -> usize {
        let (mut schedule, mut now) = (EffectSchedule::new(LIMITS), Instant::now());
        schedule.found(GroupId(7), 7, &ids(0..5000), MAX_WINDOW);
        let mut commands = Vec::new();
        for _ in 0..10 {
            for effect in commands.drain(..) {
                schedule.end(GroupId(7), effect, now);
            }
            while let Some((_, effect, _)) = schedule.begin(now) {
                schedule.complete(GroupId(7), effect, now);
                commands.push(effect);
            }
            now += Duration::from_secs(seconds);
        }
        commands.len()
    }

    #[test]
    fn a_group_with_slow_commits_runs_more_attempts_at_once() {
        let attempts = attempts_with_commands_of(4);
        assert!(attempts > 4 * LIMITS.per_group, "{attempts}");
    }

    #[test]
    fn a_group_whose_commands_hang_runs_no_further_attempts() {
        assert_eq!(attempts_with_commands_of(60), LIMITS.per_group);
    }

    #[test]
    fn a_backlog_runs_only_a_few_seconds_ahead_of_its_commands() {
        let most = most_waiting_commands(LIMITS);
        assert!((150..=375).contains(&most), "{most}");
        let strict = EffectLimits {
            max_completing: 0,
            ..LIMITS
        };
        assert_eq!(most_waiting_commands(strict), LIMITS.per_group);
    }

    #[test]
    fn the_pauses_double_up_to_their_limit() {
        let (mut schedule, start) = (EffectSchedule::new(LIMITS), Instant::now());
        schedule.found(GroupId(7), 7, &ids([1]), WINDOW);
        let mut times = Vec::new();
        for passed in 0..1800 {
            let now = start + Duration::from_millis(passed);
            if let Some((_, effect, _)) = schedule.begin(now) {
                schedule.end(GroupId(7), effect, now);
                schedule.found(GroupId(7), 7, &ids([1]), WINDOW);
                times.push(passed);
            }
        }
        assert_eq!(times, [0, 100, 300, 700, 1200, 1700]);
    }

    #[test]
    fn effects_that_keep_failing_block_no_later_one() {
        let (mut schedule, mut now) = (EffectSchedule::new(LIMITS), Instant::now());
        let list = |schedule: &mut EffectSchedule<u64>| {
            let window = schedule.window(GroupId(7));
            schedule.found(GroupId(7), 7, &ids((0..=1000).take(window)), window);
        };
        list(&mut schedule);
        let has_begun = (0..10_000).any(|_| {
            let (_, effect, _) = schedule.begin(now).unwrap();
            // Each attempt takes longer than a pause.
            now += 2 * LIMITS.max_pause;
            schedule.end(GroupId(7), effect, now);
            if schedule.source_to_list_again(GroupId(7)).is_some() {
                list(&mut schedule);
            }
            effect.index == 1000
        });
        assert!(has_begun);
    }

    #[test]
    fn nothing_remains_of_removed_effects() {
        let (mut schedule, now) = (EffectSchedule::new(LIMITS), Instant::now());
        let [paused, running] = [0, 1].map(|it| *ids([it]).first().unwrap());
        schedule.found(GroupId(7), 7, &ids(0..3), WINDOW);
        begun(&mut schedule, now);
        schedule.end(GroupId(7), paused, now);
        schedule.found(GroupId(7), 7, &ids([]), WINDOW);
        schedule.end(GroupId(7), running, now);
        assert_eq!(begun(&mut schedule, now + LIMITS.max_pause), []);
        assert!(schedule.groups.is_empty() && !schedule.has_backoffs() && schedule.running == 0);
    }
}
