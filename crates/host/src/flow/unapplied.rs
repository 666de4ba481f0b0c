//! The writes that are in the log of a replica, and not applied yet. A leader does not append them
//! again.
//!
//! **Invariant:** each listed write is in the log after the last applied entry. So its host gets a
//! result, or learns of another leader. The list can lack a write, because a further copy in the
//! log has no effect.

use std::collections::VecDeque;

use almadia::LogIndex;

use crate::tuning::ELECTION_TICKS;

/// The bytes that the slowest expected link carries in a tick.
const SLOWEST_RATE: u64 = 8 << 10;

/// Returns the additional ticks before a write of this size is retried, if its connection and its
/// leader report each loss.
pub(crate) const fn reliable_delay_ticks(bytes: usize) -> u64 {
    8 * ELECTION_TICKS + bytes as u64 / SLOWEST_RATE
}

/// Consecutive writes in consecutive entries.
#[derive(Clone, Copy, Debug)]
pub(crate) struct WriteRun {
    number: u64,
    index: u64,
    count: u64,
}

impl WriteRun {
    const fn of(number: u64, LogIndex(index): LogIndex) -> Self {
        Self {
            number,
            index,
            count: 1,
        }
    }

    /// Returns whether the run reaches the entry `index`, or a later one.
    const fn ends_after(&self, index: u64) -> bool {
        self.index + self.count > index
    }

    /// Extends this run by `write`, if both its number and its index directly follow the run.
    /// Returns false if the caller has to begin a new run for the write. Returns true if the write
    /// was added, or if its number is lower than the end of the run, which makes it a retry.
    fn absorbs(&mut self, write: Self) -> bool {
        let end = self.number + self.count;
        let continues = (end, self.index + self.count) == (write.number, write.index);
        self.count += u64::from(continues);
        continues || write.number < end
    }

    /// Returns whether the write with this number belongs to the run, and its entry comes after
    /// `applied`.
    const fn contains(&self, number: u64, applied: LogIndex) -> bool {
        self.number <= number
            && number < self.number + self.count
            && self.index + (number - self.number) > applied.0
    }
}

/// `O` is the origin of a write.
#[derive(Debug)]
pub(crate) enum Unapplied<O> {
    Empty,
    /// The usual case among many groups. It needs no allocation, and so no further line of the
    /// processor's cache.
    One(O, WriteRun),
    /// The runs of each origin, with rising numbers and indexes.
    Many(Vec<(O, VecDeque<WriteRun>)>),
}

impl<O: Copy + PartialEq> Unapplied<O> {
    /// Keeps only the entries after `applied` and before `replaced`.
    pub(crate) fn trim(&mut self, applied: LogIndex, replaced: LogIndex) {
        // A partly replaced run is dropped completely, which the invariant allows. A partly applied
        // one stays.
        let is_replaced = |it: &WriteRun| it.ends_after(replaced.0);
        let is_applied = |it: &WriteRun| !it.ends_after(applied.0 + 1);
        let is_empty = match self {
            Self::Empty => return,
            Self::One(_, run) => is_replaced(run) || is_applied(run),
            Self::Many(origins) => {
                for (_, runs) in origins.iter_mut() {
                    while runs.back().is_some_and(is_replaced) {
                        runs.pop_back();
                    }
                    while runs.front().is_some_and(is_applied) {
                        runs.pop_front();
                    }
                }
                // Several origins will probably overlap again, so their queues stay.
                matches!(&origins[..], [(_, runs)] if runs.is_empty())
            }
        };
        if is_empty {
            *self = Self::Empty;
        }
    }

    /// Records that the entry at `index` contains this write. Consecutive writes of one origin
    /// share a run.
    pub(crate) fn add(&mut self, origin: O, number: u64, index: LogIndex) {
        let write = WriteRun::of(number, index);
        match self {
            Self::Empty => *self = Self::One(origin, write),
            Self::One(its, run) => {
                if *its != origin || !run.absorbs(write) {
                    *self = Self::Many(vec![(*its, [*run].into())]);
                    self.add(origin, number, index);
                }
            }
            Self::Many(origins) => {
                let known = origins.iter().position(|(its, _)| *its == origin);
                let unused = || origins.iter().position(|(_, runs)| runs.is_empty());
                let at = known.or_else(unused).unwrap_or_else(|| {
                    origins.push((origin, VecDeque::new()));
                    origins.len() - 1
                });
                let (its, runs) = &mut origins[at];
                *its = origin;
                if !runs.back_mut().is_some_and(|it| it.absorbs(write)) {
                    runs.push_back(write);
                }
            }
        }
    }

    /// Returns whether a write is known to be in the log after `applied`, so that the leader need
    /// not append its retry.
    pub(crate) fn contains(&self, origin: O, number: u64, applied: LogIndex) -> bool {
        let run = match self {
            Self::Empty => None,
            Self::One(its, run) => (*its == origin).then_some(run),
            Self::Many(origins) => {
                let runs = origins.iter().find(|(its, _)| *its == origin);
                runs.and_then(|(_, runs)| {
                    runs.get(runs.partition_point(|it| it.number + it.count <= number))
                })
            }
        };
        run.is_some_and(|it| it.contains(number, applied))
    }
}

#[cfg(test)]
#[test]
fn applied_and_replaced_writes_can_be_appended_again() {
    let mut list = Unapplied::Empty;
    for (index, (origin, number)) in (1..).zip([('a', 5), ('a', 6), ('b', 6), ('a', 8), ('a', 9)]) {
        list.add(origin, number, LogIndex(index));
    }
    let numbers = |list: &Unapplied<char>| {
        Vec::from_iter((0..12).filter(|&it| list.contains('a', it, LogIndex(1))))
    };
    assert_eq!(numbers(&list), [6, 8, 9]);
    list.trim(LogIndex(1), LogIndex(4));
    assert_eq!(numbers(&list), [6]);
    list = Unapplied::Empty;
    list.add('a', 5, LogIndex(1));
    list.add('a', 7, LogIndex(3));
    list.trim(LogIndex(3), LogIndex(4));
    list.add('a', 10, LogIndex(4));
    list.add('a', 11, LogIndex(5));
    assert!(matches!(list, Unapplied::One(..)) && !list.contains('b', 10, LogIndex(1)));
    assert_eq!(numbers(&list), [10, 11]);
    list.trim(LogIndex(3), LogIndex(5));
    assert_eq!(numbers(&list), [0_u64; 0]);
}
