//! The threads that run the jobs of the engine.
//!
//! One thread clones, encodes and checks the states of services, because allocators reuse freed
//! memory only on the same thread.

use std::io;
use std::num::NonZero;
use std::thread::available_parallelism;
use std::time::{Duration, Instant};

use tokio::runtime::Handle;
use tokio::sync::mpsc::UnboundedSender;

use super::pool::ThreadPool;
use crate::host_engine::event::{Event, Job, JobContext};
use crate::jobs::Queue;
use crate::tuning::{MAX_APPLIERS, MAX_HANGING_CALLS, SHORT_JOB_TIME, SHORT_JOBS_GRACE};

pub(super) const APPLY_THREAD: &str = "almadia-apply";
pub(super) const SAVE_THREAD: &str = "almadia-save";
/// Cloning or dropping a deeply nested state needs a large stack. Only the used part takes memory.
pub(super) const STACK_BYTES: usize = (if usize::BITS < 64 { 8 } else { 64 }) << 20;

#[derive(Clone)]
struct WorkerContext(UnboundedSender<Event>);

impl JobContext for WorkerContext {
    fn now(&self) -> Instant {
        Instant::now()
    }

    fn pause(&self, time: Duration) {
        std::thread::sleep(time);
    }

    fn send(&self, event: Event) {
        // The engine may have ended.
        drop(self.0.send(event));
    }
}

/// Dropping this value waits until the threads have run their remaining jobs.
pub(super) struct Workers {
    log: ThreadPool<Job>,
    saves: ThreadPool<Job>,
    pub(super) appliers: ThreadPool<Job>,
    /// Its pool of blocking threads runs the background jobs.
    runtime: Handle,
    context: WorkerContext,
}

impl Workers {
    /// Starts the thread that writes the log, the one for copies of states, and the pool that
    /// applies commands. `appliers` is the usual size of that pool. It can grow by
    /// `MAX_HANGING_CALLS` threads, so that hanging state machines do not stop other groups.
    pub(super) fn start(
        runtime: Handle,
        events: UnboundedSender<Event>,
        appliers: Option<usize>,
    ) -> io::Result<Self> {
        let context = WorkerContext(events);
        let pool = |name, sizes| {
            let context = context.clone();
            ThreadPool::start(name, sizes, move |job: Job| (job.run)(&context))
        };
        let usual = || MAX_APPLIERS.min(available_parallelism().map_or(1, NonZero::get));
        let count = appliers.unwrap_or_else(usual);
        // This starts the first thread of the pool, which then stays.
        runtime.spawn_blocking(|| ());
        Ok(Self {
            log: pool("almadia-log", (1, 1))?,
            saves: pool(SAVE_THREAD, (1, 1))?,
            appliers: pool(APPLY_THREAD, (count, count + MAX_HANGING_CALLS))?,
            runtime,
            context,
        })
    }

    /// Passes a job to its thread, or returns a function that runs it on the calling thread. The
    /// latter needs a short (inline) job, no earlier job in its queue, and the consent of
    /// `may_claim`.
    pub(super) fn start_or_claim<F: Fn() -> bool>(
        &self,
        job: Job,
        may_claim: F,
    ) -> Option<impl FnOnce()> {
        let (pool, queue) = match job.queue {
            Queue::Log => (&self.log, 0),
            Queue::Save => (&self.saves, 0),
            Queue::Apply(group) => (&self.appliers, group),
            Queue::Copy | Queue::Read | Queue::Background | Queue::After(_) => {
                let context = self.context.clone();
                self.runtime.spawn_blocking(move || (job.run)(&context));
                return None;
            }
        };
        let is_one_of_many = matches!(job.queue, Queue::Apply(_));
        let is_short = is_one_of_many && job.is_short;
        let claimed = if job.is_inline && may_claim() {
            pool.claim(queue, job)
        } else {
            Err(job)
        };
        let claimed = claimed.map_err(|job| {
            if is_short {
                pool.add_short(queue, job)
            } else {
                pool.add(queue, job)
            }
        });
        // `add` wakes no thread. The caller wakes the appliers once, after it has added all their
        // jobs.
        if !is_one_of_many {
            pool.wake();
        }
        // The caller will now be busy with the claimed job, so the apply jobs that it has already
        // added must start.
        claimed.inspect(|_| self.appliers.wake()).ok()
    }

    /// Runs the short jobs of a round on the calling thread, as long as they take less time than
    /// passing them to other threads would.
    pub(super) fn run_short_jobs(&self) {
        let mut end = Instant::now() + SHORT_JOBS_GRACE;
        self.appliers.run_short_jobs(|| {
            end += SHORT_JOB_TIME;
            Instant::now() < end
        });
    }
}
