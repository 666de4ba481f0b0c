//! An exact check of linearizability: it decides whether a single copy of the data could have given
//! the results that clients saw.
//!
//! Owns the history of reads and writes of a few registers. Must not know nodes, logs or indexes.
//!
//! Each write uses a new value, so each read shows which write it saw. For this reason, a history
//! can be checked without a search (Gibbons and Korach, "Testing Shared Memories", 1997).
//!
//! A value never returns after another value has replaced it. So in a valid order, the write of a
//! value and all reads of this value are next to each other. For each value, the check compares the
//! earliest end and the latest start of these operations:
//!
//! * If the earliest end is before the latest start, the register must contain the value from the
//!   earliest end to the latest start. For example, a write of 7 ends at time 3, and a read that
//!   returns 7 starts at time 5. Then the register cannot contain another value between the times 3
//!   and 5.
//! * Otherwise, all operations on the value overlap, from the latest start to the earliest end.
//!   Then it is enough if the register contains the value at one moment of this time. For example,
//!   a write of 8 lasts from time 1 to 6, and a read that returns 8 lasts from time 2 to 7. One
//!   moment between the times 2 and 6 is enough. The history is impossible if another value must be
//!   in the register during all of this time.

use std::collections::BTreeMap;

use crate::embedder::{REGISTERS, register_of};
use crate::violation::Impossible;

/// A point in time, as a number. Each event has a different number.
pub(crate) type Moment = u64;

/// All operations on one value: its write, and the reads that saw it.
#[derive(Clone, Copy, Debug)]
struct Value {
    write_began: Moment,
    /// Whether the write has certainly taken effect: it has ended, or a client has read the value.
    is_certain: bool,
    /// The time at which the first operation on this value ended.
    first_end: Moment,
    /// The time at which the last operation on this value began.
    last_begin: Moment,
}

/// The reads and writes of one run.
#[derive(Clone, Debug)]
pub(crate) struct History {
    now: Moment,
    registers: [BTreeMap<u64, Value>; REGISTERS],
}

impl Default for History {
    /// Creates a history in which all registers contain zero.
    fn default() -> Self {
        let zero = Value {
            write_began: 0,
            is_certain: true,
            first_end: 0,
            last_begin: 0,
        };
        Self {
            now: 1,
            registers: std::array::from_fn(|_| BTreeMap::from([(0, zero)])),
        }
    }
}

impl History {
    /// Advances the time, and returns the new moment.
    pub(crate) fn moment(&mut self) -> Moment {
        self.now += 1;
        self.now
    }

    /// Notes the start of a write of `value`. The write can take effect even if the client never
    /// receives a result.
    pub(crate) fn write_begins(&mut self, value: u64) {
        let now = self.moment();
        let begun = Value {
            write_began: now,
            is_certain: false,
            first_end: Moment::MAX,
            last_begin: now,
        };
        self.registers[register_of(value)].insert(value, begun);
    }

    /// Notes that the write of the given value was rejected. No client may ever read the value.
    pub(crate) fn write_refused(&mut self, value: u64) {
        self.registers[register_of(value)].remove(&value);
    }

    /// Notes that a client has received the result of its successful write.
    pub(crate) fn write_ends(&mut self, value: u64) {
        let now = self.moment();
        if let Some(value) = self.registers[register_of(value)].get_mut(&value) {
            value.first_end = value.first_end.min(now);
            value.is_certain = true;
        }
    }

    /// Notes a completed read. The read began at the time `began`, and returned `value`.
    pub(crate) fn read(
        &mut self,
        register: usize,
        began: Moment,
        value: u64,
    ) -> Result<(), Impossible> {
        let now = self.moment();
        let seen = self.registers[register].get_mut(&value);
        let Some(seen) = seen.filter(|seen| seen.write_began < now) else {
            return Err(Impossible::FromNowhere { value });
        };
        seen.is_certain = true;
        seen.first_end = seen.first_end.min(now);
        seen.last_begin = seen.last_begin.max(began);
        Ok(())
    }

    /// Checks that a single copy of each register could have given all results in the history.
    pub(crate) fn check(&self) -> Result<(), Impossible> {
        self.registers.iter().try_for_each(check_register)
    }
}

fn check_register(values: &BTreeMap<u64, Value>) -> Result<(), Impossible> {
    let certain = values.iter().filter(|(_, value)| value.is_certain);
    let (mut forward, backward): (Vec<_>, Vec<_>) =
        certain.partition(|(_, value)| value.first_end < value.last_begin);
    forward.sort_by_key(|(_, value)| value.first_end);
    for pair in forward.windows(2) {
        if let [(one, before), (other, after)] = pair {
            if after.first_end < before.last_begin {
                return Err(Impossible::AtOnce {
                    one: **one,
                    other: **other,
                });
            }
        }
    }
    for (one, value) in backward {
        let later = forward.partition_point(|(_, zone)| zone.first_end < value.last_begin);
        let around = later.checked_sub(1).and_then(|at| forward.get(at));
        if let Some((other, _)) = around.filter(|(_, zone)| value.first_end < zone.last_begin) {
            return Err(Impossible::AtOnce {
                one: *one,
                other: **other,
            });
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::dice::Dice;

    /// An operation in a small history: its start, its end, and the value that it wrote or read.
    #[derive(Clone, Copy, Debug)]
    struct Operation {
        begins: usize,
        ends: usize,
        value: u64,
        is_read: bool,
    }

    /// Creates a random history of one register. All starts and ends have different times.
    fn random(dice: &mut Dice) -> Vec<Operation> {
        let writes = 1 + dice.position(3);
        let reads = dice.position(4);
        let count = writes + reads;
        let mut moments: Vec<usize> = (0..count * 2).collect();
        for at in (1..moments.len()).rev() {
            moments.swap(at, dice.position(at + 1));
        }
        let pairs = moments.chunks(2).enumerate();
        pairs
            .map(|(at, pair)| Operation {
                begins: pair[0].min(pair[1]),
                ends: pair[0].max(pair[1]),
                value: if at < writes {
                    (at as u64 + 1) * REGISTERS as u64
                } else {
                    dice.below(writes as u64 + 1) * REGISTERS as u64
                },
                is_read: at >= writes,
            })
            .collect()
    }

    /// Returns whether the operations in `left` have a valid order if the register contains `value`
    /// at first. Tries every order.
    fn has_an_order(left: &[Operation], value: u64) -> bool {
        if left.is_empty() {
            return true;
        }
        left.iter().enumerate().any(|(at, next)| {
            let is_first = left.iter().all(|other| next.begins < other.ends);
            let fits = !next.is_read || next.value == value;
            let mut rest = left.to_vec();
            rest.remove(at);
            is_first && fits && has_an_order(&rest, next.value)
        })
    }

    /// A client cannot read a value whose write was rejected.
    #[test]
    fn nobody_reads_what_was_refused() {
        let value = REGISTERS as u64;
        let mut history = History::default();
        history.write_begins(value);
        history.write_refused(value);
        let began = history.moment();
        let read = history.read(0, began, value);
        assert_eq!(read, Err(Impossible::FromNowhere { value }));
    }

    fn judged(operations: &[Operation]) -> bool {
        let mut history = History::default();
        let mut began = vec![0; operations.len()];
        for moment in 0..operations.len() * 2 {
            for (at, operation) in operations.iter().enumerate() {
                if operation.begins == moment {
                    if operation.is_read {
                        began[at] = history.moment();
                    } else {
                        history.write_begins(operation.value);
                    }
                }
                if operation.ends == moment {
                    if !operation.is_read {
                        history.write_ends(operation.value);
                    } else if history.read(0, began[at], operation.value).is_err() {
                        return false;
                    }
                }
            }
        }
        history.check().is_ok()
    }

    #[test]
    fn the_judgement_is_that_of_trying_every_order() {
        let mut dice = Dice::new(1);
        let mut possible = 0;
        for _ in 0..20_000 {
            let operations = random(&mut dice);
            let expected = has_an_order(&operations, 0);
            assert_eq!(judged(&operations), expected, "{operations:?}");
            possible += u32::from(expected);
        }
        assert!((2_000..18_000).contains(&possible), "{possible}");
    }

    #[test]
    fn a_write_that_never_ended_may_have_taken_effect() {
        let mut history = History::default();
        history.write_begins(4);
        assert_eq!(history.check(), Ok(()));
        for value in [4, 0] {
            let began = history.moment();
            history.read(0, began, value).expect("somebody wrote it");
        }
        let both = Impossible::AtOnce { one: 4, other: 0 };
        assert_eq!(history.check(), Err(both));
    }
}
