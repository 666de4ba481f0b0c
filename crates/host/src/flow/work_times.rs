//! The time that a state machine needs for the calls of each host. A leader reports it to its
//! callers, which could not separate it from the time in a queue.

use std::collections::VecDeque;
use std::ops::Range;
use std::time::{Duration, Instant};

use super::batch_model::BatchModel;
use super::window::LoadMeter;
use crate::small::SortedMap;

/// Measuring begins with work that takes this time, and ends after `QUIET_TIME` without such work.
const NOTABLE_TIME: Duration = Duration::from_millis(1);
const QUIET_TIME: Duration = Duration::from_secs(10);
/// For faster calls, in seconds, counting the commands of each batch would be a notable cost.
const FAST_CALL: f64 = 20e-6;

/// A sort of work of a state machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum MachineWork {
    Command,
    /// A command that finishes earlier work.
    Completion,
    /// The entry of a transaction.
    Transaction,
    Evaluation,
    /// The time for which a transaction holds its latches.
    Latch,
    Query,
    Watch,
}

/// The replica id in the origin of some calls, and their sort of work.
pub(crate) type WorkSource = (u64, MachineWork);

/// The measurements of one state machine. A fast one has none, and pays nothing for them.
#[derive(Default)]
pub(crate) struct WorkTimes(Option<Box<MeasuredTimes>>);

struct MeasuredTimes {
    /// The time of the work that is measured call by call, in seconds.
    calls: SortedMap<WorkSource, RecentMean>,
    commands: BatchModel<WorkSource>,
    /// The time of the shortest batch. Only batches with a single command raise it, so no queue
    /// does.
    shortest: Option<f64>,
    /// The times of the last batches. One slow command among others must not raise `shortest`.
    last_batches: [f64; 4],
    /// The sum of the times of all recent work, and that of their squares.
    busy: (f64, f64),
    load: LoadMeter,
    last_notable: Instant,
    /// The origins and the numbers of the unapplied completions of this host. Their entries look
    /// like those of other commands.
    completions: VecDeque<(u64, u64)>,
}

/// A mean in which the earlier values fade.
#[derive(Default)]
struct RecentMean {
    sum: f64,
    count: f64,
}

impl RecentMean {
    /// `kept` is the part of their weight that the earlier values keep.
    fn add(&mut self, value: f64, kept: f64) {
        self.sum = self.sum * kept + value;
        self.count = self.count * kept + 1.0;
    }

    fn get(&self) -> f64 {
        self.sum / self.count
    }
}

impl MeasuredTimes {
    /// Counts work that no other call can interrupt. Earlier work fades within some seconds of it.
    fn add_busy(&mut self, took: f64, end: Instant) {
        self.load.add(took, end);
        let kept = (-took / 2.0).exp();
        self.busy = (self.busy.0 * kept + took, self.busy.1 * kept + took * took);
    }

    /// Returns the source that is charged for the command with this number.
    fn source_of(&mut self, (origin, work): WorkSource, number: u64) -> WorkSource {
        while let Some(&(_, next)) = self.completions.front().filter(|it| it.0 == origin) {
            if next > number {
                break;
            }
            self.completions.pop_front();
            if next == number {
                return (origin, MachineWork::Completion);
            }
        }
        (origin, work)
    }
}

impl WorkTimes {
    /// Returns the measurements, if the work of this period has to be recorded.
    fn measured(&mut self, period: &Range<Instant>) -> Option<&mut MeasuredTimes> {
        if period.end - period.start >= NOTABLE_TIME {
            let times = self.0.get_or_insert_with(|| {
                Box::new(MeasuredTimes {
                    calls: SortedMap::new(),
                    commands: BatchModel::new(),
                    shortest: None,
                    last_batches: [f64::INFINITY; 4],
                    busy: (0.0, 0.0),
                    load: LoadMeter::new(),
                    last_notable: period.end,
                    completions: VecDeque::new(),
                })
            });
            times.last_notable = period.end;
        }
        self.0
            .take_if(|times| period.end > times.last_notable + QUIET_TIME);
        self.0.as_deref_mut()
    }

    /// Notes that this host has sent a completion with this origin and number.
    pub(crate) fn expect_completion(&mut self, origin: u64, number: u64) {
        if let Some(times) = &mut self.0 {
            times.completions.push_back((origin, number));
        }
    }

    /// Records the period of one query, evaluation or latch.
    pub(crate) fn record_call(&mut self, source: WorkSource, period: Range<Instant>) {
        let took = (period.end - period.start).as_secs_f64();
        if let Some(times) = self.measured(&period) {
            let mean = times.calls.entry(source).or_default();
            if source.1 == MachineWork::Latch {
                // A few long waits for the log can be most of this time, so it needs more values.
                mean.add(took, (-took / 4.0).exp().clamp(0.75, 63.0 / 64.0));
            } else {
                mean.add(took, 0.75);
                times.add_busy(took, period.end);
            }
        }
    }

    /// Records the period of a batch. `commands` has the source and the number of each of its
    /// commands. `has_commits` means that a batch has a fixed cost.
    pub(crate) fn record_batch(
        &mut self,
        commands: impl Iterator<Item = (WorkSource, u64)>,
        period: Range<Instant>,
        has_commits: bool,
    ) {
        let took = (period.end - period.start).as_secs_f64();
        let Some(times) = self.measured(&period) else {
            return;
        };
        let mut commands = commands.peekable();
        if commands.peek().is_none() {
            return;
        }
        times.add_busy(took, period.end);
        let is_fast = took < NOTABLE_TIME.as_secs_f64() && times.completions.is_empty();
        if is_fast && times.commands.longest_command() < FAST_CALL {
            times.shortest = times.shortest.map(|it| it.min(took));
            return;
        }
        let mut counts = SortedMap::<WorkSource, u32>::new();
        for (source, number) in commands {
            *counts.entry(times.source_of(source, number)).or_default() += 1;
        }
        let total: u32 = counts.values().sum();
        times.commands.fit(&counts, took, has_commits);
        times.last_batches.rotate_right(1);
        times.last_batches[0] = took;
        let recent = times.last_batches.into_iter().fold(took, f64::min);
        let earlier = times.shortest.filter(|_| total > 1);
        times.shortest = Some(earlier.map_or(recent, |it| it.min(took)));
    }

    fn time(&self, seconds: impl FnOnce(&MeasuredTimes) -> Option<f64>) -> Duration {
        let seconds = self.0.as_deref().and_then(seconds).unwrap_or(0.0);
        Duration::try_from_secs_f64(seconds).unwrap_or_default()
    }

    /// Returns the time for one call, without the fixed time of a commit.
    pub(crate) fn of(&self, source: WorkSource) -> Duration {
        self.time(|times| match source.1 {
            MachineWork::Command | MachineWork::Completion | MachineWork::Transaction => {
                times.commands.time_of(source)
            }
            MachineWork::Evaluation
            | MachineWork::Latch
            | MachineWork::Query
            | MachineWork::Watch => times.calls.get(&source).map(RecentMean::get),
        })
    }

    /// Returns the estimate for the fixed time of a commit.
    pub(crate) fn commit_time(&self) -> Duration {
        self.time(|times| times.commands.commit())
    }

    /// Returns the time of the shortest batch. For a database, this is about the time of a commit.
    pub(crate) fn shortest_batch(&self) -> Duration {
        self.time(|times| times.shortest)
    }

    /// Returns the time for which the state machine has worked in a recent second.
    pub(crate) fn load(&self) -> Duration {
        self.time(|times| Some(times.load.get()))
    }

    /// Returns the mean time until the running work ends, for a call that finds the state machine
    /// busy.
    pub(crate) fn residual_time(&self) -> Duration {
        self.time(|times| Some(times.busy.1 / times.busy.0 / 2.0))
    }
}

#[cfg(test)]
mod tests {
    use std::iter::repeat_n;

    use super::*;

    const SLOW: WorkSource = (1, MachineWork::Command);
    const FAST: WorkSource = (2, MachineWork::Command);

    fn period(start: Instant, millis: usize) -> Range<Instant> {
        start..start + Duration::from_millis(millis as u64)
    }

    fn millis(times: &WorkTimes, source: WorkSource) -> f64 {
        (times.of(source).as_secs_f64() * 1e3).round()
    }

    #[test]
    fn mixed_batches_show_the_time_of_each_host() {
        let (mut times, now) = (WorkTimes::default(), Instant::now());
        for (slow, fast) in [(1, 9), (2, 1), (0, 4), (1, 2), (3, 20)].repeat(60) {
            let commands = repeat_n((SLOW, 0), slow).chain(repeat_n((FAST, 0), fast));
            times.record_batch(commands, period(now, 50 * slow + 2 * fast), false);
        }
        assert_eq!([SLOW, FAST].map(|it| millis(&times, it)), [50.0, 2.0]);
    }

    #[test]
    fn the_time_of_a_commit_is_charged_to_no_host() {
        let (mut times, now) = (WorkTimes::default(), Instant::now());
        for (rare, frequent) in [(0, 2), (12, 3), (0, 4), (20, 1), (7, 2)].repeat(600) {
            let commands = repeat_n((SLOW, 0), rare).chain(repeat_n((FAST, 0), frequent));
            times.record_batch(commands, period(now, 200 + 20 * (rare + frequent)), true);
        }
        assert_eq!([SLOW, FAST].map(|it| millis(&times, it)), [20.0, 20.0]);
    }

    #[test]
    fn completions_do_not_lower_the_time_of_other_commands() {
        let (mut times, now) = (WorkTimes::default(), Instant::now());
        times.record_batch([(SLOW, 0)].into_iter(), period(now, 50), false);
        times.expect_completion(SLOW.0, 1);
        times.record_batch([(SLOW, 1)].into_iter(), period(now, 2), false);
        let completion = (SLOW.0, MachineWork::Completion);
        assert_eq!([SLOW, completion].map(|it| millis(&times, it)), [50.0, 2.0]);
    }

    #[test]
    fn a_state_machine_that_has_become_fast_is_not_measured() {
        let (mut times, now) = (WorkTimes::default(), Instant::now());
        let [slow, fast] = [1, 2].map(|origin| (origin, MachineWork::Query));
        times.record_call(slow, period(now, 5));
        (0..100).for_each(|_| times.record_call(fast, period(now, 0)));
        assert_eq!(millis(&times, slow), 5.0);
        times.record_call(fast, period(now + 2 * QUIET_TIME, 0));
        assert!(times.0.is_none());
    }
}
