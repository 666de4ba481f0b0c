//! The writes that are in the log of a replica, and not applied yet. A leader does not append them again.
//!
//! **Invariant:** each listed write is in the log after the last applied entry. So its host gets a result, or learns of another
//! leader. The list can lack a write, because a further copy in the log has no effect.

use std::collections::VecDeque;

use almadia::LogIndex;

use crate::small::grow_queue;
use crate::tuning::ELECTION_TICKS;

/// The bytes that the slowest expected link carries in a tick.
const SLOWEST_RATE: u64 = 8 << 10;

/// Returns the additional ticks before a write of this size is repeated, if its connection and its leader report each loss.
pub(crate) const fn reliable_delay_ticks(bytes: usize) -> u64 {
    8 * ELECTION_TICKS + bytes as u64 / SLOWEST_RATE
}

/// Consecutive writes in consecutive entries.
#[derive(Debug)]
struct Run {
    number: u64,
    index: u64,
    count: u64,
}

/// The runs of each origin, with rising numbers and indexes.
#[derive(Debug)]
pub(crate) struct Unapplied<O>(Vec<(O, VecDeque<Run>)>);

impl<O: Copy + PartialEq> Unapplied<O> {
    pub(crate) const fn new() -> Self {
        Self(Vec::new())
    }

    /// Keeps only the entries after `applied` and before `replaced`.
    pub(crate) fn trim(&mut self, applied: LogIndex, replaced: LogIndex) {
        for (_, runs) in &mut self.0 {
            while runs
                .back()
                .is_some_and(|it| it.index + it.count > replaced.0)
            {
                runs.pop_back();
            }
            while runs
                .front()
                .is_some_and(|it| it.index + it.count <= applied.0 + 1)
            {
                runs.pop_front();
            }
        }
    }

    pub(crate) fn add(&mut self, origin: O, number: u64, LogIndex(index): LogIndex) {
        let known = self.0.iter().position(|(its, _)| *its == origin);
        let at = known
            .or_else(|| self.0.iter().position(|(_, runs)| runs.is_empty()))
            .unwrap_or_else(|| {
                self.0.reserve_exact(1);
                self.0.push((origin, VecDeque::new()));
                self.0.len() - 1
            });
        let (its, runs) = &mut self.0[at];
        *its = origin;
        match runs.back_mut() {
            Some(last)
                if (last.number + last.count, last.index + last.count) == (number, index) =>
            {
                last.count += 1
            }
            Some(last) if number < last.number + last.count => {}
            Some(_) | None => grow_queue(runs).push_back(Run {
                number,
                index,
                count: 1,
            }),
        }
    }

    pub(crate) fn contains(&self, origin: O, number: u64, applied: LogIndex) -> bool {
        let runs = self
            .0
            .iter()
            .find(|(its, _)| *its == origin)
            .map(|(_, runs)| runs);
        let run = runs
            .and_then(|runs| runs.get(runs.partition_point(|it| it.number + it.count <= number)));
        run.is_some_and(|it| it.number <= number && it.index + (number - it.number) > applied.0)
    }
}

#[cfg(test)]
#[test]
fn applied_and_replaced_writes_can_be_appended_again() {
    let mut list = Unapplied::new();
    for (index, (origin, number)) in (1..).zip([('a', 5), ('a', 6), ('b', 6), ('a', 8), ('a', 9)]) {
        list.add(origin, number, LogIndex(index));
    }
    let numbers = |list: &Unapplied<char>| {
        Vec::from_iter((0..12).filter(|&it| list.contains('a', it, LogIndex(1))))
    };
    assert_eq!(numbers(&list), [6, 8, 9]);
    list.trim(LogIndex(1), LogIndex(4));
    assert_eq!(numbers(&list), [6]);
}
