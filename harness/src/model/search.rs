//! The breadth-first search, which finds the shortest path to the first violation.
//!
//! Owns the visited states, and the path to each state. Must not know the meaning of a state.

use std::collections::HashSet;
use std::hash::{BuildHasherDefault, Hash, Hasher};

/// The hashes of all visited states, and the path to each state.
///
/// Two states with the same hash count as one state. For n states, the probability that two have
/// the same hash is below n² / 2⁶⁵. For sixty million states, this is one in ten thousand.
#[derive(Debug, Default)]
pub(super) struct Visited {
    fingerprints: HashSet<u64, BuildHasherDefault<Itself>>,
    /// For each state, the number of the state from which it was first reached. States are numbered
    /// in the order of discovery.
    parents: Vec<u32>,
    /// For each state, the action that led to it, as a position in the list of possible actions.
    actions: Vec<u16>,
}

/// A hasher for values that are already hashes. It returns the value itself.
#[derive(Debug, Default)]
struct Itself(u64);

impl Hasher for Itself {
    fn finish(&self) -> u64 {
        self.0
    }

    fn write(&mut self, bytes: &[u8]) {
        for &byte in bytes {
            self.0 = self.0.rotate_left(8) ^ u64::from(byte);
        }
    }

    fn write_u64(&mut self, fingerprint: u64) {
        self.0 = fingerprint;
    }
}

impl Visited {
    /// Returns the hash of a state.
    pub(super) fn fingerprint(situation: &[u8]) -> u64 {
        let mut hasher = rustc_hash::FxHasher::default();
        situation.hash(&mut hasher);
        hasher.finish()
    }

    /// Notes a state, and how the search reached it. Returns whether the state is new.
    pub(super) fn visit(&mut self, fingerprint: u64, parent: usize, action: usize) -> bool {
        let is_new = self.fingerprints.insert(fingerprint);
        if is_new {
            self.parents.push(u32::try_from(parent).unwrap_or(u32::MAX));
            self.actions.push(u16::try_from(action).unwrap_or(u16::MAX));
        }
        is_new
    }

    /// Returns the number of states.
    pub(super) fn len(&self) -> usize {
        self.parents.len()
    }

    /// Returns the actions that lead to the state with the given number. Each action is a position
    /// in the list of possible actions. The first state has the number 0.
    pub(super) fn way_to(&self, number: usize) -> Vec<usize> {
        let mut way = Vec::new();
        let mut at = number;
        while at > 0 {
            way.push(usize::from(self.actions[at]));
            at = self.parents[at] as usize;
        }
        way.reverse();
        way
    }
}

/// States that the search has reached, but has not compared with the visited states yet. It is
/// faster to look up many states together, because the memory accesses overlap.
#[derive(Debug, Default)]
pub(super) struct Reached {
    situations: Row,
    /// For each state: its hash, the number of the previous state, and the position of the action
    /// that led to it.
    ways: Vec<(u64, usize, usize)>,
}

impl Reached {
    pub(super) fn push(&mut self, situation: &[u8], (parent, action): (usize, usize)) {
        self.situations.push(situation);
        self.ways
            .push((Visited::fingerprint(situation), parent, action));
    }

    /// Returns whether there are enough states for an efficient lookup.
    pub(super) fn is_many(&self) -> bool {
        self.ways.len() > 1000
    }

    /// Marks all states as visited, and appends the new states to `new`.
    pub(super) fn visit(&mut self, visited: &mut Visited, new: &mut Row) {
        for (&(fingerprint, parent, action), situation) in
            self.ways.iter().zip(self.situations.iter())
        {
            if visited.visit(fingerprint, parent, action) {
                new.push(situation);
            }
        }
        self.situations.clear();
        self.ways.clear();
    }
}

/// A list of states, encoded as bytes. The length precedes each state.
#[derive(Debug, Default)]
pub(super) struct Row {
    bytes: Vec<u8>,
    len: usize,
}

impl Row {
    pub(super) const fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub(super) fn push(&mut self, situation: &[u8]) {
        let length = u16::try_from(situation.len());
        let length = length.expect("an encoded situation is shorter than 64 KiB");
        self.bytes.extend(length.to_le_bytes());
        self.bytes.extend_from_slice(situation);
        self.len += 1;
    }

    pub(super) fn clear(&mut self) {
        self.bytes.clear();
        self.len = 0;
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &[u8]> {
        let mut rest = &self.bytes[..];
        std::iter::from_fn(move || {
            let (&length, behind) = rest.split_first_chunk()?;
            let (situation, behind) = behind.split_at(usize::from(u16::from_le_bytes(length)));
            rest = behind;
            Some(situation)
        })
    }
}
