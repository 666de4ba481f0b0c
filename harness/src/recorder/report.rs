//! The report and the replay of the calls in a ring.

use std::fmt;

use almadia::Storage;
use thiserror::Error;

use super::replay::{Replay, ReplayError};
use super::witness::tape::{Sink, Tape};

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
        let (node, recording) = ring.recording(&reel.block.0);
        Ok(Replay::from_base(node, recording).told())
    }
}
