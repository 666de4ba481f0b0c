//! A queue whose members take turns by bytes (start-time fair queueing).
//!
//! The member that has been served the fewest bytes goes next. A member that needs little is never
//! ahead of the others, so it waits for no turn of theirs.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};

/// A member that has been idle counts as this many bytes behind the last one that was served.
const CREDIT_BYTES: u64 = 16 << 10;

pub(super) struct FairQueue<T> {
    /// The served bytes of each waiting member, its place among equal ones, and the member.
    waiting: BinaryHeap<Reverse<(u64, u64, T)>>,
    places: u64,
    served: BTreeMap<T, u64>,
    /// No member counts with fewer served bytes, so that idle time earns only `CREDIT_BYTES`.
    floor: u64,
}

impl<T: Copy + Ord> FairQueue<T> {
    pub(super) const fn new() -> Self {
        Self {
            waiting: BinaryHeap::new(),
            places: 0,
            served: BTreeMap::new(),
            floor: 0,
        }
    }

    pub(super) fn len(&self) -> usize {
        self.waiting.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    fn served(&self, member: T) -> u64 {
        let served = self.served.get(&member);
        served.map_or(self.floor, |&bytes| bytes.max(self.floor))
    }

    /// Lets a member wait for a turn. The caller ensures that it does not wait already.
    pub(super) fn push(&mut self, member: T) {
        self.places += 1;
        let served = self.served(member);
        self.waiting.push(Reverse((served, self.places, member)));
    }

    /// Removes the member that has the next turn.
    pub(super) fn pop(&mut self) -> Option<T> {
        loop {
            let Reverse((served, _, member)) = self.waiting.pop()?;
            if self.served(member) > served {
                // It has queued again before the end of its last turn.
                self.push(member);
                continue;
            }
            self.floor = self.floor.max(served.saturating_sub(CREDIT_BYTES));
            return Some(member);
        }
    }

    /// Counts the bytes that a member has sent in its turn.
    pub(super) fn charge(&mut self, member: T, bytes: u64) {
        self.served.insert(member, self.served(member) + bytes);
    }

    /// Forgets the bytes that no longer affect the order. Call this regularly.
    pub(super) fn trim(&mut self) {
        let is_contended = !self.is_empty();
        self.served
            .retain(|_, &mut bytes| is_contended && bytes > self.floor);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_and_small_turns_get_equal_bytes() {
        let (mut queue, sizes, mut sent) = (FairQueue::new(), [1 << 20, 1 << 14], [0, 0]);
        (0..2).for_each(|member| queue.push(member));
        for _ in 0..650 {
            let member: usize = queue.pop().unwrap();
            queue.push(member);
            queue.charge(member, sizes[member]);
            sent[member] += sizes[member];
            queue.trim();
        }
        assert_eq!(sent, [10 << 20, 10 << 20]);
    }

    #[test]
    fn a_member_that_needs_little_goes_first() {
        let mut queue = FairQueue::new();
        (1..=4).for_each(|member| queue.push(member));
        for turn in 0..20 {
            let member = queue.pop().unwrap();
            queue.charge(member, 1 << 20);
            queue.push(member);
            if turn >= 4 {
                queue.push(0);
                assert_eq!(queue.pop(), Some(0));
                queue.charge(0, 100);
            }
        }
    }
}
