//! Work that can block. A part of the engine describes such work as a job, and receives its result as an event.

use std::time::Duration;

use tokio::sync::oneshot;

/// The place of a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Queue {
    /// Run the job after all earlier jobs of the log.
    Log,
    /// Run the job beside those of the log. It copies entries, and calls no code of the user.
    Copy,
    /// Run the job after all earlier jobs of the group with this id.
    Apply(u64),
    /// Run the job at any time.
    Background,
    /// Run the job at any time after this pause.
    After(Duration),
}

/// Sends a result to a caller, unless the caller has stopped waiting.
pub(crate) fn reply<T>(caller: oneshot::Sender<T>, result: T) {
    drop(caller.send(result));
}
