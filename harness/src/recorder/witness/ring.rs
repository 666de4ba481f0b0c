//! A recording in memory with a limited size. It contains the last calls, and a copy of the node
//! from before these calls.
//!
//! Owns the two halves of a ring, and the report. Must not know files.

use almadia::{RawNode, Storage};

use super::{Witness, without_disk};
use crate::recorder::format::Recording;

/// A function that copies a node without its disk.
pub(in crate::recorder) type Copy<S> = fn(&mut RawNode<Witness<S>>) -> RawNode<Witness<S>>;

/// A ring stores the recorded calls in two halves. New calls are added to the newer half. When the
/// newer half is full, it replaces the older half, and a new half begins. This type contains only
/// the calls of the older half. The calls of the newer half are in the buffer of the tape.
pub(in crate::recorder) struct Ring<S> {
    bytes: usize,
    copy: Copy<S>,
    older: Option<Half<S>>,
    newer: Base<S>,
}

/// The node and the step number at the beginning of one half of a ring.
struct Base<S> {
    /// The copy of the node, or `None` before its first start.
    node: Option<RawNode<Witness<S>>>,
    /// The number of the first step after this state.
    first_step: u64,
}

struct Half<S> {
    base: Base<S>,
    items: Vec<u8>,
}

impl<S: Storage + Clone> Ring<S> {
    pub(in crate::recorder) fn new(bytes: usize) -> Self {
        let newer = Base {
            node: None,
            first_step: 0,
        };
        Self {
            bytes,
            copy: without_disk,
            older: None,
            newer,
        }
    }
}

impl<S> Ring<S> {
    /// Returns the function that copies the node, if the newer half is full and a new half must
    /// begin. Returns `None` if there is still space.
    pub(in crate::recorder) fn wants_copy(
        &self,
        newer: &crate::recorder::coding::Writer,
    ) -> Option<Copy<S>> {
        (newer.0.len() > self.bytes / 2).then_some(self.copy)
    }

    /// Makes the full newer half the older half, and begins a new half. Deletes the previous older
    /// half. `items` contains the calls of the full half. `copy` is the node after these calls.
    pub(in crate::recorder) fn roll(
        &mut self,
        copy: RawNode<Witness<S>>,
        next_step: u64,
        items: Vec<u8>,
    ) {
        let newer = Base {
            node: Some(copy),
            first_step: next_step,
        };
        let base = std::mem::replace(&mut self.newer, newer);
        self.older = Some(Half { base, items });
    }

    /// Returns the oldest copy of the node, and the later calls. `newer` has those of the newer half.
    pub(in crate::recorder) fn recording(
        &self,
        newer: &[u8],
    ) -> (Option<RawNode<Witness<S>>>, Recording)
    where
        S: Clone,
    {
        let oldest = self.older.as_ref().map_or(&self.newer, |older| &older.base);
        let older = self.older.as_ref().map(|older| older.items.clone());
        let halves = older.into_iter().chain([newer.to_vec()]).collect();
        (
            oldest.node.clone(),
            Recording::of_memory(halves, oldest.first_step),
        )
    }
}
