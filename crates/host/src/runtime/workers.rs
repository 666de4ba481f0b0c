//! The threads that run the jobs of the engine.

use std::io;
use std::num::NonZero;
use std::thread::{JoinHandle, available_parallelism};
use std::time::{Duration, Instant};

use tokio::runtime::Handle;
use tokio::sync::mpsc::UnboundedSender;

use super::named_thread;
use super::queue::{self, Sender};
use crate::jobs::Queue;
use crate::node::event::{Event, Job, JobContext};

/// The maximum number of threads that apply entries. On a machine with fewer processors, there is one for each processor.
const MAX_APPLIERS: usize = 4;
pub(super) const APPLY_THREAD: &str = "almadia-apply";
/// Cloning or dropping a deeply nested state needs a large stack. Only the used part takes memory.
pub(super) const STACK_BYTES: usize = (if usize::BITS < 64 { 8 } else { 64 }) << 20;

#[derive(Clone)]
struct Context(UnboundedSender<Event>);

impl JobContext for Context {
    fn now(&self) -> Instant {
        Instant::now()
    }

    fn send(&self, event: Event) {
        // The engine may have ended.
        drop(self.0.send(event));
    }
}

/// Dropping this value waits until the threads have run their remaining jobs.
pub(super) struct Workers {
    /// The queue of the log, and then those of the appliers.
    queues: Vec<Sender<Job>>,
    threads: Vec<JoinHandle<()>>,
    /// Its pool of blocking threads runs the background jobs.
    runtime: Handle,
    context: Context,
}

impl Workers {
    pub(super) fn start(runtime: Handle, events: UnboundedSender<Event>) -> io::Result<Self> {
        let mut workers = Self {
            queues: Vec::new(),
            threads: Vec::new(),
            runtime,
            context: Context(events),
        };
        let processors = available_parallelism().map_or(1, NonZero::get);
        let appliers = [APPLY_THREAD].repeat(processors.min(MAX_APPLIERS));
        for name in ["almadia-log"].into_iter().chain(appliers) {
            let ((sender, receiver), context) = (queue::channel::<Job>(), workers.context.clone());
            workers.queues.push(sender);
            let serve = move || receiver.serve(|job| (job.run)(&context));
            workers.threads.push(named_thread(name).spawn(serve)?);
        }
        // This starts the first thread of the pool, which then stays.
        workers.runtime.spawn_blocking(|| ());
        Ok(workers)
    }

    /// Passes a job to its thread. But returns an inline job that the caller can run now, if `may_claim` agrees.
    pub(super) fn start_or_claim<F: Fn() -> bool>(
        &self,
        job: Job,
        may_claim: F,
    ) -> Option<impl FnOnce()> {
        let queue = match job.queue {
            Queue::Log => Ok(&self.queues[0]),
            Queue::Apply(group) => Ok(&self.queues[1 + group as usize % (self.queues.len() - 1)]),
            Queue::Copy | Queue::Background => Err(Duration::ZERO),
            Queue::After(pause) => Err(pause),
        };
        let inline = queue.ok().filter(|_| job.is_inline && may_claim());
        if let Some(claim) = inline.and_then(Sender::claim) {
            return Some(move || claim.run(|| (job.run)(&self.context)));
        }
        match queue {
            Ok(queue) => queue.send(job),
            Err(pause) => self.run_after(pause, job),
        }
        None
    }

    fn run_after(&self, pause: Duration, job: Job) {
        let context = self.context.clone();
        self.runtime.spawn_blocking(move || {
            std::thread::sleep(pause);
            (job.run)(&context);
        });
    }
}

impl Drop for Workers {
    fn drop(&mut self) {
        self.queues.clear();
        for thread in self.threads.drain(..) {
            drop(thread.join());
        }
    }
}
