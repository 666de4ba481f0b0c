//! The runtime: threads, sockets, TLS, DNS and the clock. It carries out the actions of the engine,
//! and decides nothing.
//!
//! One thread at a time runs the engine and all connections, so a message does not pass through
//! another thread. `workers` runs the jobs, `network` serves the connections, and `tls` encrypts
//! them. `connector` and `pipe` put the streams of a user in the place of TCP.

pub(crate) mod build;
pub(crate) mod connector;
mod driver;
pub(crate) mod mailbox;
mod network;
mod pipe;
mod pool;
mod standby;
pub(crate) mod tls;
mod workers;

use std::io;
use std::net::TcpListener;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::mpsc::sync_channel;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use tokio::runtime::{Builder, Runtime};

use self::connector::{Backlog, Connector};
use self::driver::{Driver, InlineWork};
use self::mailbox::Mailbox;
use self::network::Sockets;
use self::standby::Standby;
use self::tls::Tls;
use self::workers::{APPLY_THREAD, SAVE_THREAD, STACK_BYTES, Workers};
use crate::error::OpenError;
use crate::files::directory::Lock;
use crate::host_engine::Engine;
use crate::host_engine::event::Process;
use crate::host_engine::launch::Environment;

const CORE_THREAD: &str = "almadia-core";
const JOB_THREAD: &str = "almadia-job";

/// Returns whether a host has started the current thread, and may drop state machines on it.
pub(crate) fn is_host_thread() -> bool {
    let names = [CORE_THREAD, JOB_THREAD, APPLY_THREAD, SAVE_THREAD];
    let current = thread::current();
    current.name().is_some_and(|it| names.contains(&it))
}

/// Drives the engine until it has ended, on this thread and on a second one. The thread that drives
/// it may claim a job and run it itself, if the other one is ready. It leaves the driver in
/// `standby` meanwhile, from where the other thread can take over. The two then swap their roles.
fn run_engine<'a>(driver: Driver<'a>, runtime: &Runtime, workers: &Workers) {
    let standby = Standby::new();
    let take_turns = |mut own: Option<Driver<'a>>| {
        while let Some(mut driver) = own.or_else(|| standby.wait()) {
            let may_leave = || standby.is_ready();
            let start = |job| workers.start_or_claim(job, may_leave);
            // Tokio would postpone writes beyond its budget, and forget them when `block_on`
            // returns.
            let drive = driver.drive(start, Some(&workers.appliers), may_leave);
            let drive = tokio::task::unconstrained(drive);
            // After a panic, the engine tells its callers when it is dropped.
            let driven = catch_unwind(AssertUnwindSafe(|| runtime.block_on(drive)));
            // Without inline work, the engine has finished or panicked. `end` lets the other
            // thread return too.
            let Ok(Some(work)) = driven else {
                standby.end();
                return driver.close();
            };
            let run = || match work {
                InlineWork::Claimed(job) => job(),
                InlineWork::ShortJobs => workers.run_short_jobs(),
            };
            own = standby.during(driver, || drop(catch_unwind(AssertUnwindSafe(run))));
        }
    };
    thread::scope(|threads| {
        // Without the second thread, the workers run all jobs.
        drop(named_thread(CORE_THREAD).spawn_scoped(threads, || take_turns(None)));
        take_turns(Some(driver));
    });
}

fn named_thread(name: &str) -> thread::Builder {
    let thread = thread::Builder::new();
    thread.name(name.to_owned()).stack_size(STACK_BYTES)
}

/// Creates the Tokio runtime for the sockets and timers. Its threads for blocking work run jobs,
/// and stay when they are idle.
fn new_runtime() -> io::Result<Runtime> {
    Builder::new_current_thread()
        .thread_name(JOB_THREAD)
        .thread_stack_size(STACK_BYTES)
        // If the system refuses a further thread, a job waits for an existing one. Without any,
        // Tokio would panic.
        .thread_keep_alive(Duration::from_secs(u32::MAX.into()))
        .enable_all()
        .build()
}

/// Starts the threads of a host. The returned thread ends when the engine and all its jobs have
/// ended. It holds `lock`, the lock of the directory, until then. This call returns when the
/// workers and the listener are set up.
pub(crate) fn start(
    (mut engine, mut mailbox): (Engine, Mailbox),
    listener: Option<TcpListener>,
    backlog: Option<Backlog>,
    Blocking { tls, connector }: Blocking,
    lock: Lock,
) -> io::Result<JoinHandle<()>> {
    let (report, started) = sync_channel(1);
    // Tokio's runtime must be created and dropped on this thread, because the caller can be inside
    // another runtime.
    let thread = named_thread(CORE_THREAD).spawn(move || {
        let parts = new_runtime().and_then(|runtime| {
            let (events, appliers) = (mailbox.sender.clone(), engine.apply_threads());
            let workers = Workers::start(runtime.handle().clone(), events, appliers)?;
            let events = mailbox.sender.clone();
            let network = Sockets::new(runtime.handle().clone(), events, tls, connector);
            listener.map(|it| network.listen(it)).transpose()?;
            if let Some(backlog) = backlog {
                network.accept_from(backlog);
            }
            Ok((runtime, workers, network))
        });
        let (runtime, workers, network) = match parts {
            Ok(parts) => parts,
            Err(error) => return drop(report.send(Err(error))),
        };
        drop(report.send(Ok(())));
        let mut events = mailbox.take_events();
        let driver = Driver::new(&mut engine, &mut events, &network, &runtime);
        run_engine(driver, &runtime, &workers);
        // Each of these must have ended before the next one. `shutdown` returns when the mailbox is
        // dropped.
        drop((events, network, workers, runtime, engine, lock, mailbox));
    })?;
    let started = started.recv().map_err(io::Error::other);
    if let Err(error) | Ok(Err(error)) = started {
        drop(thread.join());
        return Err(error);
    }
    Ok(thread)
}

/// Runs the steps before the start of a host, and blocks the thread meanwhile.
pub(crate) struct Blocking {
    pub(crate) tls: Option<Tls>,
    pub(crate) connector: Option<Connector>,
}

impl Environment for Blocking {
    fn now(&self) -> Instant {
        Instant::now()
    }

    /// Drives `process` to its end on a temporary thread, with a runtime and sockets of its own.
    /// Any jobs of the process are dropped.
    fn run(&mut self, process: &mut dyn Process) -> Result<(), OpenError> {
        let (tls, connector) = (self.tls.clone(), self.connector.clone());
        let run = move || {
            let runtime = new_runtime().map_err(OpenError::Threads)?;
            if let Some(connector) = &connector {
                connector.check_runtime()?;
                runtime.spawn(connector.clone().watch_runtime());
            }
            let mut mailbox = Mailbox::new();
            let events = mailbox.sender.clone();
            let network = Sockets::new(runtime.handle().clone(), events, tls, connector.clone());
            let mut driver = Driver::new(process, &mut mailbox.events, &network, &runtime);
            runtime.block_on(driver.drive(|_| None::<()>, None, || false));
            connector.map_or(Ok(()), |it| it.check_attempts())
        };
        // The caller can be inside another runtime.
        let ran = thread::scope(|threads| {
            let thread = thread::Builder::new().spawn_scoped(threads, run);
            thread.map(|it| it.join())
        });
        ran.map_err(OpenError::Threads)?
            .map_err(|_| OpenError::Stopped)?
    }
}

/// Runs work of a state machine on a thread whose stack is as large as those of a host.
pub(crate) fn with_large_stack(work: impl FnOnce() -> io::Result<()> + Send) -> io::Result<()> {
    thread::scope(|threads| {
        let builder = thread::Builder::new().stack_size(STACK_BYTES);
        let ended = builder.spawn_scoped(threads, work)?.join();
        ended.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

/// Blocks the thread until the future is complete. Inside a Tokio runtime, the future would
/// otherwise stop making progress when the task has used up its budget.
pub(crate) fn block_on<F: Future>(future: F) -> F::Output {
    pollster::block_on(tokio::task::unconstrained(future))
}
