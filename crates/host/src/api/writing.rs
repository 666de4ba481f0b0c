//! A write waits until there is memory for it, and then for its result.
//!
//! Thousands of writes can be unfinished. So their future is written by hand, and is much smaller
//! than an `async` block.
//!
//! Under overload, the engine sheds a write whose result would come too late: it refuses it with
//! `Busy` before it reaches the log. The `Deadline` of the write tells it how long the caller still
//! waits.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use metrics::{counter, histogram};
use tokio::sync::oneshot::Receiver;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::Host;
use super::stopwatch::Stopwatch;
use super::timeout::within;
use crate::error::{MAX_WRITE_BYTES, WriteError};
use crate::flow::Deadline;
pub(super) use crate::flow::OnOverload;
use crate::host_engine::event::{CallerRequest, Destination};
use crate::log::GroupId;
use crate::machine::{Caller, Delivery, Guard, Output, QUEUE_BYTES, WRITE_BYTES, fenced_output};
use crate::placement::transactional::is_failure;

type WriteOutcome = Result<Delivery, WriteError>;

pub(super) struct GuardedCommand {
    pub(super) command: Bytes,
    /// The condition of a fenced write or of a transaction.
    pub(super) guard: Option<Guard>,
}

impl GuardedCommand {
    pub(super) const fn plain(command: Bytes) -> Self {
        Self {
            command,
            guard: None,
        }
    }
}

enum WriteStage<'a> {
    Refused(WriteError),
    WaitsForMemory(Pin<Box<dyn Future<Output = Self> + Send + Sync + 'a>>),
    Sent(Receiver<Result<Delivery, WriteError>>),
    /// The engine has dropped the write, whose caller wants no error before its timeout.
    Shed,
}

impl WriteStage<'_> {
    /// Hands a write to the engine. `permit` is its share of the memory limit, which the engine
    /// keeps with the write.
    fn send(
        host: &Host,
        to: Destination,
        GuardedCommand { command, guard }: GuardedCommand,
        permit: OwnedSemaphorePermit,
        deadline: Deadline,
    ) -> Self {
        let caller = |result| Caller {
            result,
            _permit: permit,
            deadline,
            guard: guard.map(Box::new),
        };
        Self::Sent(host.ask(|result| CallerRequest::Write(to, command, caller(result))))
    }

    /// Advances the write through its stages. Without `shows_overload`, a write that the engine has
    /// shed stays pending until its timeout, instead of failing with `Busy`.
    fn poll(&mut self, context: &mut Context<'_>, shows_overload: bool) -> Poll<WriteOutcome> {
        loop {
            *self = match self {
                Self::Refused(error) => return Poll::Ready(Err(*error)),
                Self::WaitsForMemory(next) => ready!(next.as_mut().poll(context)),
                Self::Sent(result) => match ready!(Pin::new(result).poll(context)) {
                    Ok(Err(WriteError::Busy)) if !shows_overload => Self::Shed,
                    result => return Poll::Ready(result.unwrap_or(Err(WriteError::Stopped))),
                },
                Self::Shed => return Poll::Pending,
            };
        }
    }
}

/// The way on which the writes of a handle reach their group.
#[derive(Clone)]
pub(super) struct WritePath {
    pub(super) to: Destination,
    /// The memory that is left for unfinished writes, in bytes.
    pub(super) room: Arc<Semaphore>,
    /// The error for a write whose group was deleted before it was sent.
    pub(super) if_unsent: WriteError,
    /// The time after which the callers give up, if they want to learn that a write was shed.
    pub(super) shedding: Option<Duration>,
}

impl WritePath {
    /// Returns a path to the leader of a placed group, which can be on another host. It gets a new
    /// memory limit of `QUEUE_BYTES`.
    pub(super) fn placed(id: GroupId) -> Self {
        Self {
            to: Destination::Placed(id),
            room: Arc::new(Semaphore::new(QUEUE_BYTES)),
            if_unsent: WriteError::GroupDeleted,
            shedding: None,
        }
    }

    /// Reserves memory for a write, and sends it.
    /// If the memory is used up, the write waits, or fails with `Busy` if the caller will not wait.
    fn begin<'a>(
        &'a self,
        host: &'a Host,
        write: GuardedCommand,
        mut deadline: Deadline,
    ) -> WriteStage<'a> {
        let size = write.command.len();
        if size > MAX_WRITE_BYTES {
            return WriteStage::Refused(WriteError::TooLarge(size));
        }
        // `WRITE_BYTES` is a fixed charge for each write, so the limit also applies to empty
        // commands.
        let bytes = (WRITE_BYTES + size) as u32;
        match Arc::clone(&self.room).try_acquire_many_owned(bytes) {
            Ok(permit) => WriteStage::send(host, self.to, write, permit, deadline),
            Err(_) if deadline.on_overload != OnOverload::Reject => {
                WriteStage::WaitsForMemory(Box::pin(async move {
                    // `updated` is the time of the last tick of the engine. The wait for memory
                    // counts against the timeout.
                    let start = host.published.hosts.lock().updated;
                    let permit = Arc::clone(&self.room).acquire_many_owned(bytes).await;
                    deadline.waited_millis = millis(host.published.hosts.lock().updated - start);
                    match permit {
                        Ok(permit) => WriteStage::send(host, self.to, write, permit, deadline),
                        Err(_) => WriteStage::Refused(WriteError::Stopped),
                    }
                }))
            }
            Err(_) => WriteStage::Refused(WriteError::Busy),
        }
    }

    /// Begins a write at once, and records its metrics. `on_delivery` sees the result first.
    pub(super) fn write<'a, O: Output>(
        &'a self,
        host: &'a Host,
        timeout: Option<Duration>,
        write: GuardedCommand,
        on_overload: OnOverload,
        on_delivery: impl Fn(&Delivery),
    ) -> impl Future<Output = Result<O, WriteError>> {
        let is_fenced = write.guard.is_some();
        let is_transaction = matches!(write.guard, Some(Guard::Latches));
        let shows_overload = on_overload == OnOverload::Reject || self.shedding.is_some();
        let deadline = Deadline::new([timeout, self.shedding], on_overload);
        let mut stage = self.begin(host, write, deadline);
        let mut write = within(
            timeout,
            poll_fn(move |context| stage.poll(context, shows_overload)),
            WriteError::TimedOut,
        );
        let mut stopwatch = Stopwatch::<true>::start(histogram!("almadia_write_seconds"));
        poll_fn(move |context| {
            let written = ready!(Pin::new(&mut write).poll(context));
            let mut has_failed = false;
            let result = match written {
                Ok(delivery) => {
                    on_delivery(&delivery);
                    accept(delivery, is_fenced).and_then(|bytes| {
                        has_failed = is_transaction && is_failure(&bytes);
                        O::from_bytes(&bytes).ok_or(WriteError::ResultLost)
                    })
                }
                Err(WriteError::NoSuchGroup) => Err(self.if_unsent),
                Err(error) => Err(error),
            };
            // Constant labels need no allocation.
            stopwatch.stop(match &result {
                Ok(_) if !has_failed => counter!("almadia_writes", "outcome" => "ok"),
                Err(error) if error.may_be_applied() => {
                    counter!("almadia_writes", "outcome" => "unknown")
                }
                Ok(_) | Err(_) => counter!("almadia_writes", "outcome" => "refused"),
            });
            Poll::Ready(result)
        })
    }
}

/// Returns the output of an applied write. Accepting the delivery also wakes the other callers of
/// the same batch. `is_fenced` means that the write had a guard, so that the replicas may have
/// refused it.
fn accept(delivery: Delivery, is_fenced: bool) -> Result<Bytes, WriteError> {
    let mut bytes = delivery.accept().ok_or(WriteError::ResultLost)?;
    if is_fenced {
        // The result of a guarded write has a prefix byte. It is empty if the replicas have refused
        // the write.
        bytes = fenced_output(bytes).ok_or(WriteError::Fenced)?;
    }
    Ok(bytes)
}

/// Converts a duration to milliseconds, and saturates at `u32::MAX`.
fn millis(time: Duration) -> u32 {
    time.as_millis().try_into().unwrap_or(u32::MAX)
}
