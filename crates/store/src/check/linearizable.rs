//! The check whether the history of one key is linearizable: whether a single copy of the key could
//! have given all answers.
//!
//! Owns the search algorithm of Wing and Gong ("Testing and Verifying Concurrent Objects", 1993).
//! Its cache of the states that were already tried comes from Lowe ("Testing for Linearizability",
//! 2017).

use std::collections::HashSet;
use std::time::{Duration, Instant};

/// The value of the key, or `None` if the key does not exist. Every write uses a different number.
pub(super) type Value = Option<u64>;

/// An operation on the key, with its result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Operation {
    /// A read has returned this value.
    Read(Value),
    /// A write has set this value. `None` stands for a deletion.
    Write(Value),
    /// A compare-and-swap has found the first value, and has set the second one.
    Swap(Value, Value),
    /// A compare-and-swap has expected the first value, but has found the second one, so it has
    /// changed nothing.
    NoSwap(Value, Value),
}

/// An operation, and the time during which it was in progress.
#[derive(Clone, Copy, Debug)]
pub(super) struct Event {
    /// The operation with its result.
    pub(super) operation: Operation,
    /// The time at which the client has sent the operation.
    pub(super) began: Duration,
    /// The time of the answer. `None` if no answer came. Then the operation may have taken effect
    /// at any later time, or never.
    pub(super) ended: Option<Duration>,
}

impl Operation {
    /// Returns the value of the key after the operation. `value` is the value before the operation.
    /// Returns `None` if the operation could not have its recorded result with this value.
    fn apply(self, value: Value) -> Option<Value> {
        match self {
            Self::Read(seen) => (seen == value).then_some(value),
            Self::Write(new) => Some(new),
            Self::Swap(expected, new) => (expected == value).then_some(new),
            Self::NoSwap(expected, seen) => (expected != value && seen == value).then_some(value),
        }
    }
}

/// The result of the check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    /// There is an order of the operations that explains all results.
    Linearizable,
    /// No order of the operations explains all results.
    Impossible,
    /// The search has exceeded its timeout.
    Undecided,
}

/// Searches for an order of the operations in which each operation can have its recorded result.
/// Gives up after `timeout`.
#[must_use]
pub(super) fn check(mut events: Vec<Event>, timeout: Duration) -> Verdict {
    events.sort_by_key(|event| event.began);
    let deadline = Instant::now() + timeout;
    let mut search = Search {
        taken: vec![0; events.len().div_ceil(64)],
        events,
        first_left: 0,
        value: None,
        tried: HashSet::new(),
    };
    let mut steps = 0_u64;
    // The events in their order. Each has the `value` and the `first_left` from before the event.
    let mut path: Vec<(usize, Value, usize)> = Vec::new();
    let mut next = 0;
    loop {
        if search.is_done() {
            return Verdict::Linearizable;
        }
        steps += 1;
        if steps.is_multiple_of(1024) && Instant::now() > deadline {
            return Verdict::Undecided;
        }
        if let Some((at, value)) = search.candidate(next) {
            path.push((at, search.value, search.first_left));
            search.take(at, value);
            next = search.first_left;
        } else {
            let Some((at, value, first_left)) = path.pop() else {
                return Verdict::Impossible;
            };
            search.give_back(at, value, first_left);
            next = at + 1;
        }
    }
}

struct Search {
    events: Vec<Event>,
    /// The search builds an order of the events. This field marks the events that are already in
    /// this order, with one bit for each event.
    taken: Vec<u64>,
    /// The position of the first event that is not in this order yet.
    first_left: usize,
    value: Value,
    /// The states that the search has already tried. A state consists of the events that are
    /// already in the order, and the value after these events.
    ///
    /// To save memory, each state contains only the middle part of `taken`:
    ///
    /// * The `usize` is the number of words at the start of `taken` in which all bits are 1. These
    ///   words are left out.
    /// * The `Vec` contains the words after them. The words at the end that are 0 are left out too.
    tried: HashSet<(usize, Vec<u64>, Value)>,
}

impl Search {
    fn is_taken(&self, at: usize) -> bool {
        self.taken[at / 64] >> (at % 64) & 1 == 1
    }

    /// Returns whether the search has succeeded: the order contains all operations with an answer.
    /// Operations without an answer can be missing, because it is possible that they never took
    /// effect.
    fn is_done(&self) -> bool {
        (self.first_left..self.events.len())
            .all(|at| self.is_taken(at) || self.events[at].ended.is_none())
    }

    /// Returns the next event for the order, and the value after this event. This is the first
    /// event that meets all of these conditions:
    ///
    /// * Its position is not before `from`, and it is not in the order yet.
    /// * The order already contains all events that had ended before this event began.
    /// * Its recorded result is possible with the current value.
    /// * It leads to a state that the search has not tried yet.
    fn candidate(&mut self, from: usize) -> Option<(usize, Value)> {
        let left = (self.first_left..self.events.len()).filter(|at| !self.is_taken(*at));
        let mut first_end = Duration::MAX;
        let mut open = Vec::new();
        for at in left {
            let event = &self.events[at];
            // All later events have begun even later.
            if event.began > first_end {
                break;
            }
            first_end = event.ended.map_or(first_end, |end| first_end.min(end));
            open.push(at);
        }
        for at in open.into_iter().filter(|at| *at >= from) {
            if self.events[at].began > first_end {
                continue;
            }
            let Some(value) = self.events[at].operation.apply(self.value) else {
                continue;
            };
            if self.is_news(at, value) {
                return Some((at, value));
            }
        }
        None
    }

    /// Records the state after this event. Returns whether the search has not tried this state
    /// before.
    fn is_news(&mut self, at: usize, value: Value) -> bool {
        self.taken[at / 64] |= 1 << (at % 64);
        let full = self.first_left / 64;
        let full = full
            + self.taken[full..]
                .iter()
                .take_while(|word| **word == u64::MAX)
                .count();
        let last = self.taken.iter().rposition(|word| *word != 0);
        let end = last.map_or(full, |last| full.max(last + 1));
        let differing = self.taken[full..end].to_vec();
        self.taken[at / 64] &= !(1 << (at % 64));
        self.tried.insert((full, differing, value))
    }

    fn take(&mut self, at: usize, value: Value) {
        self.taken[at / 64] |= 1 << (at % 64);
        self.value = value;
        while self.first_left < self.events.len() && self.is_taken(self.first_left) {
            self.first_left += 1;
        }
    }

    fn give_back(&mut self, at: usize, value: Value, first_left: usize) {
        self.taken[at / 64] &= !(1 << (at % 64));
        self.value = value;
        self.first_left = first_left;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use Operation::{NoSwap, Read, Swap, Write};

    fn judge(events: &[(Operation, u64, Option<u64>)]) -> Verdict {
        let at = Duration::from_millis;
        let events = events.iter().map(|(operation, began, ended)| Event {
            operation: *operation,
            began: at(*began),
            ended: ended.map(at),
        });
        // This is longer than any of these checks takes on a busy machine. The verdict must not
        // depend on the speed.
        check(events.collect(), Duration::from_secs(120))
    }

    #[test]
    fn what_one_copy_shows_is_linearizable() {
        let events = [
            (Write(Some(1)), 0, Some(10)),
            (Read(None), 1, Some(9)),
            (Read(Some(1)), 2, Some(8)),
            (Swap(Some(1), Some(2)), 11, Some(20)),
            (NoSwap(Some(1), Some(2)), 12, Some(30)),
            (Write(None), 31, Some(40)),
            (Read(None), 41, Some(50)),
        ];
        assert_eq!(judge(&events), Verdict::Linearizable);
    }

    #[test]
    fn a_lost_write_is_found() {
        let events = [
            (Write(Some(1)), 0, Some(10)),
            (Write(Some(2)), 11, Some(20)),
            (Read(Some(1)), 21, Some(30)),
        ];
        assert_eq!(judge(&events), Verdict::Impossible);
    }

    #[test]
    fn a_read_that_goes_back_is_found() {
        let events = [
            (Write(Some(1)), 0, None),
            (Read(Some(1)), 5, Some(10)),
            (Read(None), 11, Some(20)),
        ];
        assert_eq!(judge(&events), Verdict::Impossible);
    }

    #[test]
    fn a_write_without_an_answer_may_have_taken_effect_or_not() {
        let seen = [
            (Write(Some(1)), 0, None),
            (Read(None), 5, Some(10)),
            (Read(Some(1)), 11, Some(20)),
        ];
        assert_eq!(judge(&seen), Verdict::Linearizable);
        let unseen = [(Write(Some(1)), 0, None), (Read(None), 5, Some(10))];
        assert_eq!(judge(&unseen), Verdict::Linearizable);
    }

    #[test]
    fn two_swaps_of_one_value_are_found() {
        let events = [
            (Write(Some(1)), 0, Some(10)),
            (Swap(Some(1), Some(2)), 11, Some(20)),
            (Swap(Some(1), Some(3)), 12, Some(21)),
        ];
        assert_eq!(judge(&events), Verdict::Impossible);
    }

    /// Checks that the search needs little time for long histories, in which several operations are
    /// always in progress at the same time. The first history is linearizable. The second one is
    /// the same, but with an impossible last result.
    #[test]
    fn a_long_history_is_decided() {
        let mut events = Vec::new();
        let mut value = None;
        for step in 0..4_000_u64 {
            // All operations take effect in their order. Each is under way as long as eight others.
            let operation = match step % 3 {
                0 => Read(value),
                1 => Write(Some(step)),
                _ => Swap(value, Some(step)),
            };
            value = operation.apply(value).expect("it is in order");
            events.push((operation, step, Some(step + 8)));
        }
        assert_eq!(judge(&events), Verdict::Linearizable);
        let last = events.len() - 1;
        events[last].0 = Read(Some(1));
        assert_eq!(judge(&events), Verdict::Impossible);
    }
}
