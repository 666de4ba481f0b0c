//! The user's own way to open and accept connections, in place of TCP.
//!
//! The connector and all streams run on the user's Tokio runtime. The threads of the host see only
//! their [pipes](super::pipe).

use std::error::Error;
use std::panic::AssertUnwindSafe;
use std::pin::pin;
use std::sync::Arc;
use std::sync::mpsc::sync_channel;
use std::time::{Duration, Instant};
use std::{fmt, io};

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Either, select};
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::runtime::Handle;
use tokio::sync::{mpsc, oneshot};
use tokio::time::sleep;

use super::pipe::Pipe;
use crate::error::OpenError;
use crate::machine::panic_message;

/// The number of accepted streams that can wait for the host. Each can hold an open file.
const BACKLOG: usize = 128;
/// A runtime that starts no task within this time counts as blocked.
const BLOCKED_TIME: Duration = Duration::from_secs(5);
/// A runtime that leaves a task waiting for this time takes most of the time of a connection.
const STALL_TIME: Duration = Duration::from_millis(1500);

/// The accepted streams that the host has not taken yet.
pub(crate) type Backlog = mpsc::Receiver<Pipe>;

/// Passes incoming streams to a host. [`connect_with`](crate::HostBuilder::connect_with) returns
/// it. All clones belong to the same host.
#[derive(Clone, Debug)]
pub struct Acceptor {
    /// `None` outside of a runtime. The host then refuses to start.
    runtime: Option<Handle>,
    backlog: mpsc::Sender<Pipe>,
}

impl Acceptor {
    pub(crate) fn new(runtime: Option<Handle>) -> (Self, Backlog) {
        let (backlog, receiver) = mpsc::channel(BACKLOG);
        (Self { runtime, backlog }, receiver)
    }

    /// Passes the host a stream that the connector of another host has opened. Returns at once,
    /// and works on any thread.
    ///
    /// A limited number of streams wait until the host has started. Further ones are dropped, and so
    /// are all streams after the host has stopped. The other host then connects again.
    pub fn accept(&self, stream: impl AsyncRead + AsyncWrite + Send + 'static) {
        if let Some(runtime) = &self.runtime {
            if let Ok(place) = self.backlog.try_reserve() {
                place.send(Pipe::spawn(runtime, stream));
            }
        }
    }

    /// Waits until the host takes no further streams: it has stopped or failed to start, or its
    /// builder was dropped.
    pub async fn closed(&self) {
        self.backlog.closed().await;
    }
}

/// The user's function that connects to an address, and the runtime on which it runs.
#[derive(Clone)]
pub(crate) struct Connector {
    runtime: Handle,
    connect: Arc<dyn Fn(String) -> BoxFuture<'static, io::Result<Pipe>> + Send + Sync>,
    faults: Arc<Mutex<OwnFaults>>,
}

/// What has gone wrong on this side since the last check. It says nothing about the other hosts.
#[derive(Default)]
struct OwnFaults {
    last: Option<String>,
    has_attempted: bool,
    has_stalled: bool,
    /// The start of the task with which `watch_runtime` tests the runtime, until it has run.
    probe: Option<Instant>,
}

impl fmt::Debug for Connector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Connector").finish_non_exhaustive()
    }
}

impl Connector {
    pub(crate) fn new<F, S>(
        runtime: Handle,
        connect: impl Fn(String) -> F + Send + Sync + 'static,
    ) -> Self
    where
        F: Future<Output = io::Result<S>> + Send + 'static,
        S: AsyncRead + AsyncWrite + Send + 'static,
    {
        let connect = Arc::new(move |address| {
            let stream = connect(address);
            async { Ok(Pipe::spawn(&Handle::current(), stream.await?)) }.boxed()
        });
        Self {
            runtime,
            connect,
            faults: Arc::default(),
        }
    }

    /// Runs the user's function as a task, and returns its stream or the text of its failure.
    /// Dropping this future cancels the task.
    pub(super) async fn connect(&self, address: String) -> Result<Pipe, String> {
        let (mut sender, receiver) = oneshot::channel();
        let connector = self.clone();
        self.faults.lock().has_attempted = true;
        self.runtime.spawn(async move {
            // The call is inside the future, because it can panic too.
            let attempt =
                AssertUnwindSafe(async { (connector.connect)(address).await }).catch_unwind();
            // The cancellation comes first, so a runtime that was blocked skips the old attempts.
            let result = match select(pin!(sender.closed()), pin!(attempt)).await {
                Either::Left(_) => return,
                Either::Right((Ok(connected), _)) => connected.map_err(|it| with_causes(&it)),
                Either::Right((Err(panic), _)) => Err(connector
                    .note_own_fault(format!("it has panicked: {}", panic_message(&*panic)))),
            };
            drop(sender.send(result));
        });
        let result = receiver.await;
        result.unwrap_or_else(|_| {
            Err(self.note_own_fault("its Tokio runtime has shut down".to_owned()))
        })
    }

    /// Returns whether the runtime has shut down. It then cancels each new task at once.
    pub(crate) fn has_shut_down(&self) -> bool {
        matches!(self.runtime.spawn(async {}).now_or_never(), Some(Err(_)))
    }

    /// Records a failure that says nothing about the other host, and returns its text.
    pub(super) fn note_own_fault(&self, error: String) -> String {
        self.faults.lock().last = Some(error.clone());
        error
    }

    /// Records the stalls of the runtime, until this future is dropped. One that ends before
    /// `check_attempts` can still have let an attempt time out.
    pub(super) async fn watch_runtime(self) {
        loop {
            let start = Instant::now();
            self.faults.lock().probe = Some(start);
            drop(self.runtime.spawn(async {}).await);
            {
                let mut faults = self.faults.lock();
                faults.probe = None;
                faults.has_stalled |= start.elapsed() >= STALL_TIME;
            }
            sleep(STALL_TIME / 16).await;
        }
    }

    /// Fails if a host may have looked absent only because the connector does not work.
    pub(super) fn check_attempts(&self) -> Result<(), OpenError> {
        let faults = std::mem::take(&mut *self.faults.lock());
        if let Some(error) = faults.last {
            return Err(OpenError::Connector(error));
        }
        self.check_runtime()?;
        let is_late = faults.probe.is_some_and(|it| it.elapsed() >= STALL_TIME);
        if faults.has_attempted && (faults.has_stalled || is_late) {
            let reason = "its Tokio runtime was blocked for a while. Try again";
            return Err(OpenError::Connector(reason.to_owned()));
        }
        Ok(())
    }

    /// Like [`check_runtime`](Self::check_runtime), on any thread. A thread outside of all runtimes
    /// blocks none.
    pub(crate) fn check_caller(&self) -> Result<(), OpenError> {
        if Handle::try_current().is_err() {
            return Ok(());
        }
        std::thread::scope(|threads| {
            let check = std::thread::Builder::new().spawn_scoped(threads, || self.check_runtime());
            let checked = check.map_err(OpenError::Threads)?.join();
            checked.unwrap_or(Err(OpenError::Stopped))
        })
    }

    /// Fails if the runtime runs no tasks, for example because the caller blocks its only thread.
    /// All other hosts would then look absent, and a restore or a recovery would form a second
    /// cluster beside them.
    ///
    /// Do not call this on a thread of that runtime, which keeps a new task for itself.
    pub(super) fn check_runtime(&self) -> Result<(), OpenError> {
        let (sender, receiver) = sync_channel(1);
        self.runtime.spawn(async move { sender.send(()) });
        receiver.recv_timeout(BLOCKED_TIME).map_err(|_| {
            let reason = "its Tokio runtime runs no tasks. Keep the runtime running, and make this call in `spawn_blocking`";
            OpenError::Connector(reason.to_owned())
        })
    }
}

/// Returns the text of an error and of its sources. HTTP clients name the cause only in those.
fn with_causes(error: &dyn Error) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(cause) = source {
        let cause_text = cause.to_string();
        if !text.contains(&cause_text) {
            text = format!("{text}: {cause_text}");
        }
        source = cause.source();
    }
    text
}
