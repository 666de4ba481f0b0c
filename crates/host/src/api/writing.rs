//! A write waits until there is memory for it, and then for its result.
//!
//! Thousands of writes can be unfinished. So their future is written by hand, and is much smaller than an `async` block.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use metrics::{counter, histogram};
use tokio::sync::OwnedSemaphorePermit;
use tokio::sync::oneshot::Receiver;

use super::Host;
use super::error::{MAX_WRITE_BYTES, WriteError};
use super::replicated::Replicated;
use super::stopwatch::Stopwatch;
use crate::machine::{Caller, Delivery, Machine, Output, WRITE_BYTES};
use crate::membership::CallTarget;
use crate::node::event::Request;

type Written = Result<Option<Bytes>, WriteError>;

enum Stage<'a> {
    Refused(WriteError),
    WaitsForMemory(Pin<Box<dyn Future<Output = Self> + Send + Sync + 'a>>),
    Sent(Receiver<Result<Delivery, WriteError>>),
}

impl Stage<'_> {
    fn send(host: &Host, target: CallTarget, command: Bytes, permit: OwnedSemaphorePermit) -> Self {
        let caller = |result| Caller {
            result,
            _permit: permit,
        };
        Self::Sent(host.ask(|result| Request::Write(target, command, caller(result))))
    }

    fn poll(&mut self, context: &mut Context<'_>) -> Poll<Written> {
        loop {
            *self = match self {
                Self::Refused(error) => return Poll::Ready(Err(*error)),
                Self::WaitsForMemory(next) => ready!(next.as_mut().poll(context)),
                Self::Sent(result) => {
                    let result = Pin::new(result).poll(context);
                    return result
                        .map(|it| it.unwrap_or(Err(WriteError::Stopped)).map(Delivery::accept));
                }
            };
        }
    }
}

impl<M: Machine> Replicated<M> {
    fn begin_write(&self, command: Bytes, may_wait: bool) -> Stage<'_> {
        if command.len() > MAX_WRITE_BYTES {
            return Stage::Refused(WriteError::TooLarge(command.len()));
        }
        let (host, target, room) = (&*self.host, self.target, &self.room);
        let bytes = (WRITE_BYTES + command.len()) as u32;
        match Arc::clone(room).try_acquire_many_owned(bytes) {
            Ok(permit) => Stage::send(host, target, command, permit),
            Err(_) if may_wait => Stage::WaitsForMemory(Box::pin(async move {
                match Arc::clone(room).acquire_many_owned(bytes).await {
                    Ok(permit) => Stage::send(host, target, command, permit),
                    Err(_) => Stage::Refused(WriteError::Stopped),
                }
            })),
            Err(_) => Stage::Refused(WriteError::Busy),
        }
    }

    /// Begins a write at once. `may_wait` says whether it waits for memory.
    pub(super) fn write_bytes(
        &self,
        command: Bytes,
        may_wait: bool,
    ) -> impl Future<Output = Result<M::Output, WriteError>> {
        let mut stage = self.begin_write(command, may_wait);
        measured::<M>(self.in_time(poll_fn(move |it| stage.poll(it)), WriteError::TimedOut))
    }
}

/// Decodes the result of a write, and records its metrics.
pub(super) fn measured<M: Machine>(
    mut write: impl Future<Output = Written> + Unpin,
) -> impl Future<Output = Result<M::Output, WriteError>> {
    let stopwatch = Stopwatch::start(histogram!("almadia_write_seconds"));
    poll_fn(move |context| {
        let written = ready!(Pin::new(&mut write).poll(context));
        let output = |it: Option<Bytes>| it.as_ref().and_then(M::Output::from_bytes);
        let result = written.and_then(|it| output(it).ok_or(WriteError::ResultLost));
        // Constant labels need no allocation.
        stopwatch.stop(match &result {
            Ok(_) => counter!("almadia_writes", "outcome" => "ok"),
            Err(error) if error.may_be_applied() => {
                counter!("almadia_writes", "outcome" => "unknown")
            }
            Err(_) => counter!("almadia_writes", "outcome" => "refused"),
        });
        Poll::Ready(result)
    })
}
