//! Work that can block. A part of the engine describes such work as a job, and receives its result
//! as an event.

mod schedule;

use std::time::{Duration, Instant};

use tokio::sync::oneshot;

pub(crate) use self::schedule::JobSchedule;

/// The place of a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Queue {
    /// Run the job after all earlier jobs of the log.
    Log,
    /// Run the job beside those of the log. It copies entries, and calls no code of the user.
    Copy,
    /// Run the job beside those of the log. It only reads entries, for which groups wait.
    Read,
    /// Run the job after all earlier jobs of the group with this id.
    Apply(u64),
    /// Run the job on the thread for copies of states, which has no other job. An allocator gives
    /// freed memory only to the same thread.
    Save,
    /// Run the job at any time.
    Background,
    /// Run the job at any time. It begins with this pause.
    After(Duration),
}

/// What a running job can do.
pub(crate) struct Worker<'a, R> {
    pub(crate) now: &'a dyn Fn() -> Instant,
    pub(crate) pause: &'a dyn Fn(Duration),
    pub(crate) report: &'a dyn Fn(R),
}

/// A job with results of the type `R`.
pub(crate) struct TypedJob<R> {
    pub(crate) queue: Queue,
    /// Whether the job will probably end soon.
    pub(crate) is_inline: bool,
    pub(crate) work: TypedWork<R>,
}

type TypedWork<R> = Box<dyn FnOnce(Worker<'_, R>) + Send>;

impl<R> TypedJob<R> {
    pub(crate) fn new(queue: Queue, work: impl FnOnce(Worker<'_, R>) + Send + 'static) -> Self {
        Self {
            queue,
            is_inline: false,
            work: Box::new(work),
        }
    }

    /// Creates a job that can run at any time, and has at most one result.
    pub(crate) fn background(work: impl FnOnce() -> Option<R> + Send + 'static) -> Self {
        Self::new(Queue::Background, |worker| {
            work().into_iter().for_each(worker.report)
        })
    }
}

/// The jobs of a part that the engine has not taken yet.
pub(crate) type Jobs<R> = Vec<TypedJob<R>>;

/// Sends a result to a caller, unless the caller has stopped waiting.
pub(crate) fn reply<T>(caller: oneshot::Sender<T>, result: T) {
    drop(caller.send(result));
}
