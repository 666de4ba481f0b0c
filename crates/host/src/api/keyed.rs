//! The steps of a call with a key, for both sorts of groups. `service/bounds.rs` makes their decisions.

use std::pin::pin;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use bytes::Bytes;

use super::Host;
use super::timeout::within;
use crate::error::WriteError;
use crate::node::event::Request;
use crate::service::REFUSED;

impl Host {
    /// Returns whether the cluster has begun to use bounds. A new host learns this before it learns that it has joined.
    async fn has_bounds(&self) -> bool {
        let is_new = || {
            let hosts = self.published.hosts.lock();
            hosts.name(hosts.replica).is_none()
        };
        if !self.published.has_bounds.load(Relaxed) && is_new() {
            // After an error, the write fails too.
            drop(self.ask(|reader| Request::Read(None, true, reader)).await);
        }
        self.published.has_bounds.load(Relaxed)
    }

    /// Sends an encoded call with `write`, and returns its result. `earlier` is the time of the first attempt, unless this is that one.
    pub(super) async fn send_keyed<F: Future<Output = Result<Bytes, WriteError>>>(
        &self,
        (group, timeout): (u64, Option<Duration>),
        (call, earlier): (Bytes, Option<Instant>),
        write: impl Fn(Bytes) -> F,
    ) -> Result<Bytes, WriteError> {
        let first = earlier.unwrap_or_else(Instant::now);
        let send = async move {
            if !self.has_bounds().await {
                let result = write(call).await?;
                // The replicas have not looked for the key, so this refusal says nothing about the earlier attempt.
                let is_open = earlier.is_some() && result.first() == Some(&REFUSED);
                return if is_open {
                    Err(WriteError::ResultLost)
                } else {
                    Ok(result)
                };
            }
            loop {
                let bounded = self.bounds.lock().add_to(&call, group, first);
                let result = write(bounded).await?;
                if !self
                    .bounds
                    .lock()
                    .needs_repetition(&result, group, [first, Instant::now()])
                {
                    return Ok(result);
                }
            }
        };
        within(timeout, pin!(send), WriteError::TimedOut).await
    }
}
