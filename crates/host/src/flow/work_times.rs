//! The time that a state machine needs for the calls of each host. A leader reports it to its
//! callers, which could not separate it from the time in a queue.
//!
//! One batch has the commands of several hosts, and only its total time is known. Each host is
//! charged in proportion to its earlier estimate. The batches differ in their composition, so the
//! estimates converge to the true times (expectation maximization).

use std::time::Duration;

use crate::small::SortedMap;

/// Measuring begins with work that takes this time, and ends when the batches take a tenth of it.
const NOTABLE_TIME: Duration = Duration::from_millis(1);

/// A sort of work of a state machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum MachineWork {
    Command,
    /// The entry of a transaction.
    Transaction,
    Evaluation,
    Query,
    Watch,
}

/// The replica id in the origin of some calls, and their sort of work.
pub(crate) type WorkSource = (u64, MachineWork);

/// The measurements of one state machine. A fast one has none, and pays nothing for them.
#[derive(Default)]
pub(crate) struct WorkTimes(Option<Box<MeasuredTimes>>);

#[derive(Default)]
struct MeasuredTimes {
    calls: SortedMap<WorkSource, Duration>,
    /// The mean time of all recent work, including that of reads.
    mean: Duration,
    batches: BatchTimes,
}

/// The times of whole batches of commands.
#[derive(Clone, Copy, Default)]
pub(crate) struct BatchTimes {
    /// The shortest time since the last batch with a single command. No queue raises it. For a
    /// database, it is the fixed time of a commit.
    pub(crate) shortest: Duration,
    pub(crate) mean: Duration,
}

/// Moves a mean by a quarter towards a new value.
fn smooth(mean: &mut Duration, new: Duration) {
    *mean = (*mean * 3 + new) / 4;
}

impl WorkTimes {
    /// Returns the measurements, if work of this duration has to be recorded.
    fn measured(&mut self, took: Duration) -> Option<&mut MeasuredTimes> {
        if self.0.is_none() && took >= NOTABLE_TIME {
            self.0 = Some(Box::new(MeasuredTimes {
                mean: took,
                ..MeasuredTimes::default()
            }));
        }
        self.0.take_if(|times| {
            smooth(&mut times.mean, took);
            times.mean < NOTABLE_TIME / 10
        });
        self.0.as_deref_mut()
    }

    /// Records the time of one query or evaluation.
    pub(crate) fn record_call(&mut self, source: WorkSource, took: Duration) {
        if let Some(times) = self.measured(took) {
            smooth(times.calls.entry(source).or_insert(took), took);
        }
    }

    /// Records the time of a batch. `commands` has the source of each of its commands.
    pub(crate) fn record_batch(
        &mut self,
        commands: impl Iterator<Item = WorkSource>,
        took: Duration,
    ) {
        let Some(times) = self.measured(took) else {
            return;
        };
        let mut counts = SortedMap::<WorkSource, u32>::new();
        commands.for_each(|source| *counts.entry(source).or_default() += 1);
        let total: u32 = counts.values().sum();
        if total == 0 {
            return;
        }
        let batches = &mut times.batches;
        if total == 1 || batches.shortest.is_zero() || took < batches.shortest {
            batches.shortest = took;
        }
        smooth(&mut batches.mean, took);

        // An estimate of zero could never rise again.
        let least = Duration::from_nanos(100);
        let mut expected = Duration::ZERO;
        for (&source, &count) in counts.iter() {
            let time = times.calls.entry(source).or_insert(took / total);
            *time = least.max(*time);
            expected += *time * count;
        }
        let correction = took.div_duration_f64(expected);
        for source in counts.keys() {
            if let Some(time) = times.calls.get_mut(source) {
                smooth(time, time.mul_f64(correction));
            }
        }
    }

    /// Returns the time for one call, if it is known.
    pub(crate) fn of(&self, source: WorkSource) -> Option<Duration> {
        self.0.as_ref()?.calls.get(&source).copied()
    }

    pub(crate) fn batches(&self) -> BatchTimes {
        self.0.as_ref().map(|it| it.batches).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use std::iter::repeat_n;

    use super::*;

    const SLOW: WorkSource = (1, MachineWork::Command);
    const FAST: WorkSource = (2, MachineWork::Command);

    #[test]
    fn mixed_batches_show_the_time_of_each_host() {
        let mut times = WorkTimes::default();
        for (slow, fast) in [(1, 9), (2, 1), (0, 4), (1, 2), (3, 20)].repeat(20) {
            let commands = repeat_n(SLOW, slow).chain(repeat_n(FAST, fast));
            let took = Duration::from_millis((50 * slow + 2 * fast) as u64);
            times.record_batch(commands, took);
        }
        let millis = |source| (times.of(source).unwrap().as_secs_f64() * 1e3).round();
        assert_eq!([SLOW, FAST].map(millis), [50.0, 2.0]);
    }

    #[test]
    fn a_state_machine_that_has_become_fast_is_not_measured() {
        let mut times = WorkTimes::default();
        times.record_call(SLOW, Duration::from_millis(5));
        assert!(times.of(SLOW).is_some());
        (0..20).for_each(|_| times.record_call(SLOW, Duration::from_micros(5)));
        assert!(times.0.is_none());
    }
}
