//! The order of the transactions in one group.
//!
//! An owner joins the queues of all its keys in one step, so it waits only for earlier owners, and
//! no cycle can form. An owner of the whole group waits for all earlier ones, and blocks all later
//! ones.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, VecDeque};

use crate::placement::transactional::Keys;

struct Claim {
    keys: Keys,
    /// The number of its keys that earlier owners have.
    missing: usize,
}

/// `O` identifies an owner, which is a transaction.
pub(super) struct Latches<O> {
    claims: BTreeMap<O, Claim>,
    /// The keys that are latched, each with the owners that wait for it.
    queues: BTreeMap<u64, VecDeque<O>>,
    /// Whether the only claim is for the whole group.
    is_exclusive: bool,
    blocked: VecDeque<(O, Keys)>,
    /// The owners that have got all their latches. The user of this type removes them.
    pub(super) granted: VecDeque<O>,
}

impl<O: Copy + Ord> Latches<O> {
    pub(super) const fn new() -> Self {
        Self {
            claims: BTreeMap::new(),
            queues: BTreeMap::new(),
            is_exclusive: false,
            blocked: VecDeque::new(),
            granted: VecDeque::new(),
        }
    }

    pub(super) const fn is_exclusive(&self) -> bool {
        self.is_exclusive
    }

    /// Queues an owner for these keys. It appears in `granted` as soon as it has all of them, which
    /// can be at once.
    pub(super) fn request(&mut self, owner: O, keys: Keys) {
        self.blocked.push_back((owner, keys));
        self.admit();
    }

    /// Moves the blocked owners into the queues of their keys, in order, until an owner of the
    /// whole group blocks the way.
    fn admit(&mut self) {
        while let Some((owner, keys)) = self.blocked.pop_front() {
            if self.is_exclusive || keys.hashes.is_none() && !self.claims.is_empty() {
                return self.blocked.push_front((owner, keys));
            }
            let mut missing = 0;
            for &key in keys.hashes.iter().flatten() {
                match self.queues.entry(key) {
                    Entry::Vacant(free) => _ = free.insert(VecDeque::new()),
                    Entry::Occupied(taken) => {
                        taken.into_mut().push_back(owner);
                        missing += 1;
                    }
                }
            }
            self.is_exclusive = keys.hashes.is_none();
            self.granted.extend((missing == 0).then_some(owner));
            self.claims.insert(owner, Claim { keys, missing });
        }
    }

    /// Passes each latch of `owner` to the next owner that waits for it. `owner` must have been
    /// granted all its latches.
    pub(super) fn release(&mut self, owner: O) {
        let Some(claim) = self.claims.remove(&owner) else {
            return;
        };
        for key in claim.keys.hashes.iter().flatten() {
            let Some(next) = self.queues.get_mut(key).and_then(VecDeque::pop_front) else {
                self.queues.remove(key);
                continue;
            };
            let claim = self.claims.get_mut(&next).expect("a waiting owner stays");
            claim.missing -= 1;
            self.granted.extend((claim.missing == 0).then_some(next));
        }
        self.is_exclusive = false;
        self.admit();
    }
}

#[cfg(test)]
#[test]
fn an_owner_waits_exactly_for_the_earlier_ones_with_its_keys() {
    // Each digit is a set of the keys 1 and 2, or 4 for the whole group.
    for case in 0..5_usize.pow(5) * 2 {
        let sets = [0, 1, 2, 3, 4].map(|it| case / 2 / 5_usize.pow(it) % 5);
        let (mut latches, mut open) = (Latches::new(), Vec::from_iter(0..5));
        for (owner, set) in sets.into_iter().enumerate() {
            let keys = [[2], [1]].into_iter().filter(|&[it]| set as u8 & it > 0);
            latches.request(
                owner,
                if set == 4 {
                    Keys::all()
                } else {
                    Keys::of(keys)
                },
            );
        }
        while !open.is_empty() {
            let conflict = |a: usize, b: usize| sets[a] & sets[b] > 0 || sets[a].max(sets[b]) == 4;
            let mut free = open.clone();
            free.retain(|&it| {
                open.iter()
                    .all(|&other| other >= it || !conflict(it, other))
            });
            latches.granted.make_contiguous().sort_unstable();
            assert_eq!(latches.granted, free, "{sets:?}");
            let done = latches.granted.remove(case % 2 * (free.len() - 1)).unwrap();
            open.retain(|&it| it != done);
            latches.release(done);
        }
        assert!(latches.queues.is_empty() && latches.claims.is_empty());
    }
}
