//! The events that a subscriber gets from one state.
//!
//! **Invariant:** a batch has each matching event between the position of its request and its end,
//! and no completed split lies between these two.
//!
//! A batch does not change until the subscriber needs another one. So it can be the answer of a
//! watch.

use std::io;
use std::ops::ControlFlow;

use almadia::LogIndex;
use serde::{Deserialize, Serialize};

use super::{Feed, Position};
use crate::machine::Progress;
use crate::membership::{SplitStage, recovery_term_of};
use crate::service::format;
use crate::tuning::{MAX_QUIET_EVENTS, MAX_SCANNED_EVENTS};

/// The bytes with which an event counts in addition to its encoding, for its cursor.
const CURSOR_BYTES: usize = 32;

const FOREIGN_EVENT: &str = "the store of the events has an index that is out of order, or that the group has not applied. \
    Store each event under the index of its command, and begin a derived group without events";

#[derive(PartialEq, Serialize, Deserialize)]
pub(crate) struct BatchRequest<F> {
    pub(crate) after: Position,
    /// Only a batch with a single event exceeds this size.
    pub(crate) max_bytes: usize,
    pub(crate) filter: F,
}

#[derive(PartialEq, Serialize, Deserialize)]
pub(crate) struct Batch<E> {
    /// The term of the last recovery of the group. The subscriber needs it for the history.
    pub(crate) recovery: u64,
    /// Each event follows its position.
    pub(crate) events: Vec<(Position, E)>,
    pub(crate) end: BatchEnd,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum BatchEnd {
    /// The state has no event after this position.
    Current(Position),
    /// The batch has no room for the event at this position.
    Full(Position),
    /// These three have no events. With `Unreached`, the position is after the state.
    TooOld,
    Split,
    Unreached,
}

impl Position {
    /// Returns the position after all events of a state. No command is applied during a split, so
    /// the result then precedes that split.
    pub(crate) fn of(progress: Progress) -> Self {
        let frozen = progress.split.filter(|it| it.stage == SplitStage::Frozen);
        Self(progress.next.min(frozen.map_or(u64::MAX, |it| it.index)), 0)
    }
}

impl<E: Clone + Serialize> Batch<E> {
    /// Returns the batch that tells a subscriber at this position nothing new.
    pub(crate) const fn unchanged(recovery: u64, position: Position) -> Self {
        Self {
            recovery,
            events: Vec::new(),
            end: BatchEnd::Current(position),
        }
    }

    /// Reads the batch after a position from a state that has come as far as `progress`.
    pub(crate) fn read<M: Feed<Event = E>>(
        machine: &M,
        progress: Progress,
        request: &BatchRequest<M::Filter>,
    ) -> io::Result<Self> {
        let (store, after) = (machine.events(), request.after);
        let mut batch = Self::unchanged(recovery_term_of(progress.term), after);
        if after.0 > progress.applied + 1 {
            batch.end = BatchEnd::Unreached;
            return Ok(batch);
        }
        let split = progress.split.filter(|it| after.0 <= it.index);
        planted!(FeedAcrossSplits => let split = split.filter(|_| false));
        if split.is_some() && after.0 < progress.unsplit_from {
            batch.end = BatchEnd::Split;
            return Ok(batch);
        }
        let LogIndex(last_dropped) = store.last_dropped()?;
        if last_dropped >= progress.next {
            return Err(io::Error::other(FOREIGN_EVENT));
        } else if after.0 <= last_dropped {
            batch.end = BatchEnd::TooOld;
            return Ok(batch);
        }
        let completed = split.filter(|it| it.stage == SplitStage::Done);
        let before = completed.map_or(u64::MAX, |it| it.index);
        let scanned = batch.scan(machine, request, (progress.next, before))?;
        let BatchEnd::Current(end) = &mut batch.end else {
            return Ok(batch);
        };
        match split.filter(|it| it.index < progress.next && it.stage != SplitStage::Frozen) {
            Some(split) if split.stage == SplitStage::Aborted => {
                *end = Position(split.index + 1, 0).max(*end);
            }
            // The subscriber first gets the last events before the split.
            Some(_) if batch.events.is_empty() => batch.end = BatchEnd::Split,
            Some(_) => {}
            // A later cursor would cost a message, and the old one will work for long.
            None if batch.events.is_empty()
                && scanned < MAX_QUIET_EVENTS
                && store.is_recent(LogIndex(after.0)) =>
            {
                *end = after;
            }
            None => {}
        }
        Ok(batch)
    }

    /// Adds the matching events of the commands below the index `before`, and sets the end. The
    /// state machine has applied the commands below `next`. Returns the number of tested events.
    fn scan<M: Feed<Event = E>>(
        &mut self,
        machine: &M,
        request: &BatchRequest<M::Filter>,
        (next, before): (u64, u64),
    ) -> io::Result<usize> {
        let (mut scanned, mut bytes, mut is_foreign) = (0, 0, false);
        let mut position = Position(request.after.0, 0);
        let mut visit = |LogIndex(index), event: &E| {
            is_foreign = !(position.0..next).contains(&index);
            if is_foreign || index >= before {
                return ControlFlow::Break(());
            }
            position = position.max(Position(index, 0));
            if position >= request.after {
                // A batch ends inside a command only before a matching event of it. So the
                // subscriber can tell which event is the last one.
                let is_unfinished = self.events.last().is_some_and(|it| it.0.0 == index);
                let size = M::matches(&request.filter, event)
                    .then(|| format::encoded_size(event) + CURSOR_BYTES);
                let is_full = match size {
                    Some(size) => bytes > 0 && bytes + size > request.max_bytes,
                    None => scanned >= MAX_SCANNED_EVENTS && !is_unfinished,
                };
                if is_full {
                    self.end = BatchEnd::Full(position);
                    return ControlFlow::Break(());
                }
                if let Some(size) = size {
                    bytes += size;
                    self.events.push((position, event.clone()));
                }
                (scanned, self.end) = (scanned + 1, BatchEnd::Current(Position(index + 1, 0)));
            }
            position.1 += 1;
            ControlFlow::Continue(())
        };
        (machine.events()).scan(LogIndex(request.after.0), &mut visit)?;
        if is_foreign {
            return Err(io::Error::other(FOREIGN_EVENT));
        }
        Ok(scanned)
    }
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, SystemTime};

    use super::*;
    use crate::feed::{EventLog, EventStore};
    use crate::log::GroupId;
    use crate::membership::Split;
    use crate::service::Context;

    /// Each event is the index of its command. The filter is a divisor.
    struct Numbers(EventLog<u64>);

    impl Feed for Numbers {
        type Event = u64;
        type Filter = u64;

        fn events(&self) -> &dyn EventStore<u64> {
            &self.0
        }

        fn matches(divisor: &u64, event: &u64) -> bool {
            event % divisor == 0
        }
    }

    const PROGRESS: Progress = Progress {
        term: 1,
        applied: 9999,
        next: 10_000,
        split: None,
        unsplit_from: 0,
    };

    fn numbers(mut log: EventLog<u64>, indexes: impl IntoIterator<Item = u64>) -> Numbers {
        for index in indexes {
            let context = Context::new(LogIndex(index), SystemTime::UNIX_EPOCH, 1);
            log.push(index, &context);
        }
        Numbers(log)
    }

    fn read(
        numbers: &Numbers,
        progress: Progress,
        (after, max_bytes, filter): (Position, usize, u64),
    ) -> (Vec<u64>, BatchEnd) {
        let request = BatchRequest {
            after,
            max_bytes,
            filter,
        };
        let batch = Batch::read(numbers, progress, &request).unwrap();
        (batch.events.iter().map(|it| it.1).collect(), batch.end)
    }

    #[test]
    fn batches_of_any_size_continue_inside_a_command() {
        let all = [2, 3, 4, 4, 4, 5, 6, 6, 7];
        let numbers = numbers(EventLog::default(), all);
        for max_bytes in 0..400 {
            let (mut seen, mut after) = (Vec::new(), Position(1, 0));
            loop {
                let (events, end) = read(&numbers, PROGRESS, (after, max_bytes, 2));
                seen.extend(events);
                let BatchEnd::Full(next) = end else { break };
                assert!(next > after);
                after = next;
            }
            assert_eq!(seen, [2, 4, 4, 4, 6, 6], "{max_bytes}");
        }
    }

    #[test]
    fn a_filter_moves_the_cursor_only_past_many_events_or_old_ones() {
        let end = |log, count| {
            read(
                &numbers(log, 1..=count),
                PROGRESS,
                (Position(1, 0), 99, 9999),
            )
            .1
        };
        let (quiet, scanned) = (MAX_QUIET_EVENTS as u64, MAX_SCANNED_EVENTS as u64);
        let current = |index| BatchEnd::Current(Position(index, 0));
        assert_eq!(end(EventLog::default(), quiet - 1), current(1));
        assert_eq!(end(EventLog::default(), quiet), current(quiet + 1));
        assert_eq!(end(EventLog::new(1000, Duration::MAX), 5), current(6));
        assert_eq!(
            end(EventLog::new(1000, Duration::MAX), 50),
            BatchEnd::TooOld
        );
        let full = BatchEnd::Full(Position(scanned + 1, 0));
        assert_eq!(end(EventLog::default(), scanned + 1), full);
    }

    #[test]
    fn a_batch_does_not_end_after_the_last_match_of_a_command() {
        let mut log = EventLog::default();
        let context = Context::new(LogIndex(3), SystemTime::UNIX_EPOCH, 1);
        log.push(2, &context);
        (0..2 * MAX_SCANNED_EVENTS).for_each(|_| log.push(1, &context));
        let batch = read(&Numbers(log), PROGRESS, (Position(1, 0), 0, 2));
        assert_eq!(batch, (vec![2], BatchEnd::Current(Position(4, 0))));
    }

    #[test]
    fn a_completed_split_ends_the_feed_after_the_earlier_events() {
        let numbers = numbers(EventLog::default(), [3, 4, 7]);
        let from = |index, stage, unsplit_from| {
            let (child, after) = (GroupId(9), Position(index, 0));
            let progress = Progress {
                split: Some(Split {
                    child,
                    index: 5,
                    stage,
                }),
                unsplit_from,
                ..PROGRESS
            };
            read(&numbers, progress, (after, 999, 1))
        };
        let current = |index| BatchEnd::Current(Position(index, 0));
        assert_eq!(from(2, SplitStage::Done, 0), (vec![3, 4], current(5)));
        assert_eq!(from(5, SplitStage::Done, 0), (vec![], BatchEnd::Split));
        assert_eq!(from(7, SplitStage::Done, 0), (vec![7], current(8)));
        assert_eq!(from(2, SplitStage::Aborted, 0), (vec![3, 4, 7], current(8)));
        // An earlier split may have followed the cursor.
        assert_eq!(from(2, SplitStage::Aborted, 3), (vec![], BatchEnd::Split));
    }

    #[test]
    fn a_position_after_the_state_is_refused() {
        let numbers = numbers(EventLog::default(), []);
        let end = |index| read(&numbers, PROGRESS, (Position(index, 0), 99, 1)).1;
        assert_eq!(end(10_000), BatchEnd::Current(Position(10_000, 0)));
        assert_eq!(end(10_001), BatchEnd::Unreached);
    }

    #[test]
    fn an_event_of_another_group_is_an_error() {
        let request = BatchRequest {
            after: Position(1, 0),
            max_bytes: 99,
            filter: 1,
        };
        let numbers = numbers(EventLog::default(), [PROGRESS.next]);
        assert!(Batch::read(&numbers, PROGRESS, &request).is_err());
    }
}
