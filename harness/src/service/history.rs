//! The facts on which all hosts must agree: the commands of each group in their order, and their results.
//!
//! A state is identified by the number of commands that it contains. The calls are linearizable if each write has one position
//! in this order, and if no call sees less than a call that had ended before it began.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;

/// The advice for the author of a state machine, which is shown if two hosts differ.
pub(super) const ADVICE: &str = "`apply` must depend only on the state and the command, and `snapshot` must contain the whole state. \
    Common causes are the time, random numbers, the order of a `HashMap`, and a forgotten field";

/// The record that all hosts of a run share.
#[derive(Clone, Debug, Default)]
pub(super) struct History(Arc<Mutex<Facts>>);

#[derive(Debug, Default)]
pub(super) struct Facts {
    groups: BTreeMap<u64, Order>,
    /// The first violation. The host catches the panics of state machines, so the world has to report it.
    pub(super) violation: Option<String>,
    /// The number of snapshots that state machines have restored.
    pub(super) restores: u64,
}

/// The commands of one group that at least one host has applied.
#[derive(Debug, Default)]
pub(super) struct Order {
    /// The number and the result of each command.
    applied: Vec<(u64, Bytes)>,
    /// The position of each command in `applied`, by its number.
    positions: BTreeMap<u64, usize>,
    /// The number of commands that the calls that have ended have seen.
    pub(super) seen: u64,
}

impl History {
    pub(super) fn lock(&self) -> MutexGuard<'_, Facts> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Facts {
    pub(super) fn group(&mut self, id: u64) -> &mut Order {
        self.groups.entry(id).or_default()
    }

    pub(super) fn violate(&mut self, violation: String) {
        self.violation.get_or_insert(violation);
    }

    /// Records that a host has applied a command after `before` others.
    pub(super) fn applied(&mut self, group: u64, before: u64, number: u64, result: &Bytes) {
        let (order, position) = (self.group(group), before as usize);
        let violation = match order.applied.get(position) {
            Some((first, _)) if *first != number => {
                format!("two hosts have applied different commands after {before} others")
            }
            Some((_, first)) if first != result => {
                format!("two hosts have different results for the same command. {ADVICE}")
            }
            Some(_) => return,
            None if position > order.applied.len() => {
                format!("a state contains {before} commands that were never applied")
            }
            None if order.positions.insert(number, position).is_some() => {
                format!("command {number} was applied twice")
            }
            None => return order.applied.push((number, result.clone())),
        };
        self.violate(format!("group {group}: {violation}"));
    }
}

impl Order {
    /// Returns the number of commands that at least one host has applied.
    pub(super) fn len(&self) -> u64 {
        self.applied.len() as u64
    }

    pub(super) fn contains(&self, number: u64) -> bool {
        self.positions.contains_key(&number)
    }

    /// Checks the result of a write that began when the calls had seen `seen` commands.
    pub(super) fn check_write(&mut self, number: u64, result: &Bytes, seen: u64) {
        let position = self.positions.get(&number).copied();
        let position = position.expect("a write has returned, but no host has applied it");
        assert_eq!(
            *result, self.applied[position].1,
            "a caller received a wrong result"
        );
        assert!(
            position as u64 >= seen,
            "a write was applied before a call that had already ended"
        );
        self.seen = self.seen.max(position as u64 + 1);
    }

    /// Checks a read that has found `count` commands, and that began when the calls had seen `seen` commands.
    pub(super) fn check_read(&mut self, count: u64, seen: u64) {
        assert!(count >= seen, "a read returned an old state");
        self.seen = self.seen.max(count);
    }

    /// Continues the order in a new cluster, which must begin with the first `count` commands.
    pub(super) fn continue_after(&mut self, count: u64) {
        self.applied.truncate(count as usize);
        self.positions
            .retain(|_, position| (*position as u64) < count);
        self.seen = count;
    }
}
