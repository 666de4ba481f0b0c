//! Checks that nothing comes between a read and the command that was computed from it.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;

use super::{Facts, Point};

pub(crate) struct Transaction {
    /// One bit for each key.
    pub(crate) keys: u8,
    /// The result of each evaluation that was applied, by the hash of the state that it has read.
    /// Only a recovery allows two.
    pub(crate) results: BTreeMap<u64, Bytes>,
}

impl Facts {
    /// The replicas that a recovery has replaced can still apply a fenced write that the group has
    /// refused. It is no transaction then.
    pub(crate) fn note_refusal(&mut self, group: u64, number: u64) {
        if self.group(group).is_recovering() {
            self.refused.insert(number);
        }
    }

    /// Returns whether a split, or a command with a conflicting number, lies between two states.
    fn is_disturbed(
        &self,
        group: u64,
        states: Range<Point>,
        conflicts: &dyn Fn(&u64) -> bool,
    ) -> bool {
        let order = &self.groups[&group];
        let branch = order.branches.iter().find(|it| it.has(states.end));
        let mut between =
            (states.start.count..states.end.count).filter_map(|count| branch?.step(count));
        !order.follows(states.end, states.start)
            || between.any(|it| conflicts(&it.number) || self.splitting.contains(&it.number))
    }

    /// All fenced writes have the same key. Other writes stand for other keys.
    pub(super) fn check_fence(&mut self, group: u64, number: u64, state: Point) {
        let conflicts = |it: &u64| self.fenced.contains_key(it) && !self.refused.contains(it);
        if self.fenced.get(&number).is_some_and(|&(its, read)| {
            its == group && self.is_disturbed(group, read..state, &conflicts)
        }) {
            self.violate(format!("group {group}: a fenced write is applied after a transaction or a split that its read has not seen"));
        }
        // A recovery can take the group back before the read, after the split has begun.
        let order = &self.groups[&group];
        let is_kept = |read: &&Point| !order.is_recovering() || order.follows(state, **read);
        if self
            .fenced_splits
            .get(&number)
            .filter(is_kept)
            .is_some_and(|&read| self.is_disturbed(group, read..state, &|_| false))
        {
            self.violate(format!(
                "group {group}: a fenced split follows a split that its read has not seen"
            ));
        }
    }

    /// Checks a transaction that was evaluated in the first state, and is applied to the second
    /// one.
    pub(crate) fn check_transaction(
        &mut self,
        group: u64,
        number: u64,
        states: Range<Point>,
        result: &Bytes,
    ) {
        let own = self.transactions.get_mut(&number).expect("it has begun");
        own.results.insert(states.start.hash, result.clone());
        let keys = own.keys;
        // A command that is no transaction can change any key.
        if self.is_disturbed(group, states, &|it| {
            self.transactions
                .get(it)
                .is_none_or(|it| it.keys & keys > 0)
        }) {
            self.violate(format!("group {group}: a transaction is applied after a change of its keys that its evaluation has not seen"));
        }
    }
}
