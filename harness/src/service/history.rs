//! The facts on which all hosts must agree: the commands of each group in their order, and their results.
//!
//! A state is identified by the number of commands that it contains. The calls are linearizable if each write has one position
//! in this order, and if no call sees less than a call that had ended before it began.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use almadia_host::host_engine::{Evidence, IsSame};
use bytes::Bytes;

/// The advice for the author of a state machine, which is shown if two hosts differ.
pub(super) const ADVICE: &str = "`apply` must depend only on the state and the command, and `snapshot` must contain the whole state. \
    Common causes are the time, random numbers, the order of a `HashMap`, NaN, and a forgotten or skipped field";

/// The record that all hosts of a run share.
#[derive(Clone, Default)]
pub(super) struct History(Arc<Mutex<Facts>>);

#[derive(Default)]
pub(super) struct Facts {
    groups: BTreeMap<u64, Order>,
    /// The first violation. The host catches the panics of state machines, so the world has to report it.
    pub(super) violation: Option<String>,
    /// The number of snapshots that state machines have restored.
    pub(super) restores: u64,
    /// For a service: the way to compare its data, and whether its programs have different versions.
    pub(super) comparison: Option<(IsSame, bool)>,
    /// For a service: the descriptions of the commands by their numbers, and the extremes of the stamps.
    pub(super) texts: BTreeMap<u64, String>,
    pub(super) latest_time: u64,
    pub(super) lowest_version: Option<u32>,
    /// The number of commands that leaders have added by themselves.
    pub(super) duties: u64,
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
    /// Whether the group begins with a copy of another one, and the number of commands in this copy.
    pub(super) is_copy: bool,
    pub(super) inherited: Option<u64>,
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
        let position = before as usize;
        let first = self
            .group(group)
            .applied
            .get(position)
            .map(|it| it.1.clone());
        let is_same = first.is_none_or(|first| self.is_same(Evidence::Results, &first, result));
        let order = self.groups.entry(group).or_default();
        let violation = match order.applied.get(position) {
            Some((first, _)) if *first != number => {
                format!("two hosts have applied different commands after {before} others")
            }
            Some(_) if !is_same => {
                format!("two hosts have different results for the same command. {ADVICE}")
            }
            Some(_) => return,
            None if position > order.applied.len() => {
                format!("a state contains {before} commands that were never applied")
            }
            None if order.positions.insert(number, position).is_some() => {
                format!("command {number} was applied twice")
            }
            None => {
                self.duties += u64::from(number > u64::MAX / 2);
                return order.applied.push((number, result.clone()));
            }
        };
        self.violate(format!(
            "group {group}: {violation}{}",
            self.last_commands(group, before + 1)
        ));
    }

    pub(super) fn is_same(&self, evidence: Evidence, first: &[u8], second: &[u8]) -> bool {
        first == second
            || self
                .comparison
                .as_ref()
                .is_some_and(|(is_same, flag)| is_same(evidence, first, second, *flag))
    }

    /// Describes the last commands of a service among the first `count` ones.
    pub(super) fn last_commands(&self, group: u64, count: u64) -> String {
        let Some(order) = self
            .groups
            .get(&group)
            .filter(|_| self.comparison.is_some())
        else {
            return String::new();
        };
        let applied = &order.applied[..order.applied.len().min(count as usize)];
        let text = |it: &(u64, Bytes)| {
            self.texts
                .get(&it.0)
                .map_or("a timer, or the rise of the version", String::as_str)
        };
        let lines: Vec<&str> = applied[applied.len().saturating_sub(8)..]
            .iter()
            .map(text)
            .collect();
        format!("\n\nThe last commands:\n  {}", lines.join("\n  "))
    }

    /// Checks the result of a write that began when the calls had seen `seen` commands.
    pub(super) fn check_write(&mut self, group: u64, number: u64, result: &Bytes, seen: u64) {
        let first = self.group(group).check_write(number, seen);
        assert!(
            self.is_same(Evidence::Results, &first, result),
            "a caller received a wrong result"
        );
    }
}

impl Order {
    /// Returns the number of commands that at least one host has applied.
    pub(super) fn len(&self) -> u64 {
        self.applied.len() as u64
    }

    pub(super) fn result(&self, number: u64) -> Option<Bytes> {
        Some(self.applied[*self.positions.get(&number)?].1.clone())
    }

    /// Records that a replica has loaded a state with this number of commands. The first one is the copy.
    pub(super) fn loaded(&mut self, count: u64) {
        if self.is_copy && self.inherited.is_none() {
            (self.inherited, self.seen) = (Some(count), count);
            self.applied.resize(count as usize, (0, Bytes::new()));
        }
    }

    pub(super) fn position(&self, number: u64) -> Option<u64> {
        self.positions.get(&number).map(|&it| it as u64)
    }

    pub(super) fn contains(&self, number: u64) -> bool {
        self.positions.contains_key(&number)
    }

    /// Checks the position of a write, and returns its first result.
    fn check_write(&mut self, number: u64, seen: u64) -> Bytes {
        let position = self.positions.get(&number).copied();
        let position = position.expect("a write has returned, but no host has applied it");
        assert!(
            position as u64 >= seen,
            "a write was applied before a call that had already ended"
        );
        self.seen = self.seen.max(position as u64 + 1);
        self.applied[position].1.clone()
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
