//! The runtime: threads, sockets, TLS, DNS and the clock. It carries out the effects of the engine, and decides nothing.
//!
//! One thread runs the engine and all connections, so a message does not pass through another thread. `workers` runs the jobs,
//! `network` serves the connections, and `tls` encrypts them. `directory` and `lock` also belong to the runtime. They are separate
//! modules, because the log and the engine use them.

mod network;
mod queue;
pub(crate) mod tls;
mod workers;

use std::cell::RefCell;
use std::future::poll_fn;
use std::io;
use std::net::TcpListener;
use std::pin::pin;
use std::sync::mpsc::sync_channel;
use std::task::Poll;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use tokio::runtime::{Builder, Runtime};
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::task::yield_now;
use tokio::time::sleep_until;

use self::network::Network;
use self::tls::Tls;
use self::workers::{APPLY_THREAD, STACK_BYTES, Workers};
use crate::directory::Lock;
use crate::error::OpenError;
use crate::host_engine::{
    Effect, Engine, Environment, Event, Job, JobContext, Mailbox, Process, Queue,
};

/// The maximum number of events that the engine receives before it is polled again.
const MAX_EVENTS: usize = 4096;
const CORE_THREAD: &str = "almadia-core";
const JOB_THREAD: &str = "almadia-job";

/// Returns whether a host has started the current thread, and may drop state machines on it.
pub(crate) fn is_host_thread() -> bool {
    thread::current()
        .name()
        .is_some_and(|it| [CORE_THREAD, JOB_THREAD, APPLY_THREAD].contains(&it))
}

/// Collects the events of a job that runs on the thread of the engine.
#[derive(Default)]
struct Inline(RefCell<Vec<Event>>);

impl JobContext for Inline {
    fn now(&self) -> Instant {
        Instant::now()
    }

    fn send(&self, event: Event) {
        self.0.borrow_mut().push(event);
    }
}

/// Drives a process until it is finished. `run` starts its jobs.
async fn drive(
    process: &mut dyn Process,
    events: &mut UnboundedReceiver<Event>,
    network: &Network,
    run: impl Fn(Job),
) {
    // A new timer for each wait would cost two system calls.
    let mut timer = pin!(sleep_until(process.next_deadline().into()));
    loop {
        let mut now = Instant::now();
        while let Some(effect) = process.poll(now) {
            match effect {
                Effect::Net(effect) => network.carry_out(effect),
                Effect::Run(job) if job.queue == Queue::Inline => {
                    let inline = Inline::default();
                    (job.run)(&inline);
                    now = Instant::now();
                    inline
                        .0
                        .take()
                        .into_iter()
                        .for_each(|event| process.handle(now, event));
                }
                Effect::Run(job) => run(job),
            }
        }
        if process.is_finished() {
            return;
        }
        if !events.is_empty() {
            // The connections need their turn too.
            yield_now().await;
        }
        let deadline = process.next_deadline().into();
        if timer.deadline() != deadline {
            timer.as_mut().reset(deadline);
        }
        let first = poll_fn(|context| match events.poll_recv(context) {
            Poll::Ready(event) => Poll::Ready(event),
            Poll::Pending => timer.as_mut().poll(context).map(|()| None),
        });
        let mut next = first.await;
        while let Some(first) = next {
            let now = Instant::now();
            let more = std::iter::from_fn(|| events.try_recv().ok()).take(MAX_EVENTS);
            [first]
                .into_iter()
                .chain(more)
                .for_each(|event| process.handle(now, event));
            // The pause is too short for a timer of Tokio.
            next = process
                .pause()
                .map(thread::sleep)
                .and_then(|()| events.try_recv().ok());
        }
    }
}

fn new_runtime() -> io::Result<Runtime> {
    Builder::new_current_thread()
        .thread_name(JOB_THREAD)
        .thread_stack_size(STACK_BYTES)
        // If the system refuses a further thread, a job waits for an existing one. Without any, Tokio would panic.
        .thread_keep_alive(Duration::from_secs(u32::MAX.into()))
        .enable_all()
        .build()
}

/// Starts the threads of a host. The returned thread ends when the engine and all its jobs have ended.
pub(crate) fn start(
    (mut engine, mut mailbox): (Engine, Mailbox),
    listener: Option<TcpListener>,
    tls: Option<Tls>,
    lock: Lock,
) -> io::Result<JoinHandle<()>> {
    let (report, started) = sync_channel(1);
    // Tokio's runtime must be created and dropped on this thread, because the caller can be inside another runtime.
    let thread = thread::Builder::new()
        .name(CORE_THREAD.to_owned())
        .stack_size(STACK_BYTES)
        .spawn(move || {
            let parts = new_runtime().and_then(|runtime| {
                let workers = Workers::start(runtime.handle().clone(), mailbox.sender.clone())?;
                let network = Network::new(runtime.handle().clone(), mailbox.sender.clone(), tls);
                listener.map(|it| network.listen(it)).transpose()?;
                Ok((runtime, workers, network))
            });
            let (runtime, workers, network) = match parts {
                Ok(parts) => parts,
                Err(error) => return drop(report.send(Err(error))),
            };
            drop(report.send(Ok(())));
            let mut events = mailbox.take_events();
            // The runtime wakes a spawned task without a system call, but not the future that is passed to `block_on`.
            let engine = runtime.block_on(runtime.spawn(async move {
                drive(&mut engine, &mut events, &network, |job| workers.run(job)).await;
                // A call that is being sent now would otherwise stay in the channel, and never end.
                events.close();
                while events.recv().await.is_some() {}
                drop((events, network, workers));
                engine
            }));
            // Each of these must have ended before the next one. `shutdown` returns when the mailbox is dropped.
            drop((runtime, engine, lock, mailbox));
        })?;
    match started
        .recv()
        .map_err(io::Error::other)
        .and_then(|started| started)
    {
        Ok(()) => Ok(thread),
        Err(error) => {
            drop(thread.join());
            Err(error)
        }
    }
}

/// Runs the steps before the start of a host, and blocks the thread meanwhile.
pub(crate) struct Blocking(pub(crate) Option<Tls>);

impl Environment for Blocking {
    fn now(&self) -> Instant {
        Instant::now()
    }

    fn run(&mut self, process: &mut dyn Process) -> Result<(), OpenError> {
        let tls = self.0.clone();
        let run = move || {
            let (runtime, mut mailbox) = (new_runtime()?, Mailbox::new());
            let network = Network::new(runtime.handle().clone(), mailbox.sender.clone(), tls);
            runtime.block_on(drive(process, &mut mailbox.events, &network, drop));
            Ok(())
        };
        // The caller can be inside another runtime.
        let ran = thread::scope(|threads| {
            thread::Builder::new()
                .spawn_scoped(threads, run)
                .map(|it| it.join())
        });
        ran.map_err(OpenError::Threads)?
            .map_err(|_| OpenError::Stopped)?
            .map_err(OpenError::Threads)
    }
}

/// Runs work of a state machine on a thread whose stack is as large as those of a host.
pub(crate) fn with_large_stack(work: impl FnOnce() -> io::Result<()> + Send) -> io::Result<()> {
    thread::scope(|threads| {
        let thread = thread::Builder::new()
            .stack_size(STACK_BYTES)
            .spawn_scoped(threads, work)?;
        thread
            .join()
            .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

/// Blocks the thread until the future is complete. Inside a Tokio runtime, the future would otherwise stop making progress when
/// the task has used up its budget.
pub(crate) fn block_on<F: Future>(future: F) -> F::Output {
    pollster::block_on(tokio::task::unconstrained(future))
}
