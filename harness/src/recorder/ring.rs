//! A recording in memory with a limited size. It contains the last calls, and a copy of the node
//! from before these calls.
//!
//! Owns the two halves of a ring, and the report. Must not know files.

use std::collections::VecDeque;
use std::fmt;

use almadia::{RawNode, Storage};
use thiserror::Error;

use super::format::Recording;
use super::replay::{Replay, ReplayError};
use super::tape::{Sink, Tape};
use super::witness::{Witness, without_disk};

/// A function that copies a node without its disk.
pub(super) type Copy<S> = fn(&mut RawNode<Witness<S>>) -> RawNode<Witness<S>>;

/// A ring stores the recorded calls in two halves. New calls are added to the newer half. When the
/// newer half is full, it replaces the older half, and a new half begins. This type contains only
/// the calls of the older half. The calls of the newer half are in the buffer of the tape.
pub(super) struct Ring<S> {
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
    pub(super) fn new(bytes: usize) -> Self {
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
    pub(super) fn wants_copy(&self, newer: &super::coding::Writer) -> Option<Copy<S>> {
        (newer.0.len() > self.bytes / 2).then_some(self.copy)
    }

    /// Makes the full newer half the older half, and begins a new half. Deletes the previous older
    /// half. `items` contains the calls of the full half. `copy` is the node after these calls.
    pub(super) fn roll(&mut self, copy: RawNode<Witness<S>>, next_step: u64, items: Vec<u8>) {
        let newer = Base {
            node: Some(copy),
            first_step: next_step,
        };
        let base = std::mem::replace(&mut self.newer, newer);
        self.older = Some(Half { base, items });
    }
}

/// The reason why a tape cannot return a report.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum ReportError {
    /// The tape writes to a file.
    #[error("the tape writes to a file; run `almadia-harness replay` on this file instead")]
    NotARing,
    /// The tape is locked, because another call is using it.
    #[error("another call is using the tape; try again")]
    InUse,
    /// The report cannot be written.
    #[error("the report cannot be written")]
    Format(#[from] fmt::Error),
}

impl<S: Storage + Clone> Tape<S> {
    /// Writes a report of a ring: the node before the recorded calls, each call with its result,
    /// and the node after the calls. To create the report, this method replays the calls on a copy
    /// of the node. If a call has not returned, the report lists this call, but the method does not
    /// replay it. So you can use the method in a panic hook: it does not repeat the call that
    /// panicked.
    ///
    /// # Errors
    ///
    /// If the tape is not a ring or is in use, or if the report cannot be written.
    pub fn report(&self, out: &mut dyn fmt::Write) -> Result<(), ReportError> {
        let mut replay = self.replay_ring()?;
        match replay.node() {
            Some(node) => writeln!(out, "before: {node:?}")?,
            None => writeln!(out, "before: no node")?,
        }
        loop {
            match replay.next_step() {
                Ok(Some(replayed)) => writeln!(out, "{replayed}")?,
                Ok(None) => break,
                Err(ReplayError::Diverged(divergence)) => {
                    writeln!(out, "divergence at {divergence}")?;
                    break;
                }
                Err(ReplayError::Recording(error)) => {
                    writeln!(out, "{error}")?;
                    break;
                }
            }
        }
        if let Some(node) = replay.node() {
            writeln!(out, "after: {node:?}")?;
        }
        Ok(())
    }

    /// Returns a replay of the calls in a ring. The replay begins with a copy of the node from
    /// before these calls.
    ///
    /// # Errors
    ///
    /// If the tape is not a ring, or is in use.
    pub fn replay_ring(&self) -> Result<Replay<S>, ReportError> {
        let reel = self.try_reel().ok_or(ReportError::InUse)?;
        let Sink::Ring(ring) = &reel.sink else {
            return Err(ReportError::NotARing);
        };
        let oldest = ring.older.as_ref().map_or(&ring.newer, |older| &older.base);
        let older = ring.older.as_ref().map(|older| older.items.clone());
        let halves: VecDeque<_> = older.into_iter().chain([reel.block.0.clone()]).collect();
        let recording = Recording::of_memory(halves, oldest.first_step);
        Ok(Replay::from_base(oldest.node.clone(), recording).told())
    }
}
