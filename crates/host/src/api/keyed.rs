//! The steps of a call with an idempotency key, for both sorts of groups. `service/bounds.rs` makes
//! their decisions.
//!
//! A group keeps these keys only for some time. So a call carries a lower bound for the time of its
//! first attempt, on the clock of the group. A host learns this clock only from refusals, so a
//! first call can be refused for an outdated bound.

use std::pin::pin;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use bytes::Bytes;

use super::Host;
use super::timeout::within;
use crate::error::CallError;
use crate::error::WriteError;
use crate::host_engine::event::CallerRequest;
use crate::log::GroupId;
use crate::service::REFUSED;
use crate::service::{
    CallFormat, Key, KeyFormat, KeyId, MAX_RELEASES, Service, decode_reply, encode_call,
};

/// What a caller knows about the attempts with its key.
pub(super) enum KeyedAttempt {
    First,
    /// A first attempt whose key may be released later. It has arrived at this time, and releases
    /// these earlier keys.
    Releasable(Instant, Vec<KeyId>),
    /// The first attempt was made at this time.
    Retry(Instant),
}

impl KeyedAttempt {
    pub(super) fn releasing(arrival: Instant, keys: impl IntoIterator<Item: AsRef<[u8]>>) -> Self {
        let ids = keys.into_iter().map(|it| KeyId::of(it.as_ref()));
        Self::Releasable(arrival, ids.take(MAX_RELEASES).collect())
    }
}

impl Host {
    /// Returns whether calls with idempotency keys carry a bound: a time by which replicas detect
    /// that they may have dropped the key. A host that has not joined yet first waits for a read of
    /// the first group, to learn whether the cluster uses bounds.
    async fn has_bounds(&self) -> bool {
        // A host has joined once it finds its own name among the members.
        let is_new = || {
            let hosts = self.published.hosts.lock();
            hosts.name(hosts.replica).is_none()
        };
        if !self.published.has_bounds.load(Relaxed) && is_new() {
            let first_group = None;
            let needs_majority = true;
            // An error can be ignored, because the write then fails too.
            drop(
                self.ask(|reader| CallerRequest::Read(first_group, needs_majority, reader))
                    .await,
            );
        }
        self.published.has_bounds.load(Relaxed)
    }

    /// Builds an idempotency key with the limits of this host, in the latest format that the
    /// cluster has enabled.
    fn key(&self, name: &[u8], attempt: KeyedAttempt) -> Key {
        let (keep_milliseconds, max_bytes) = self.key_limits();
        let (released, is_releasable) = match attempt {
            KeyedAttempt::Releasable(_, released) => (released, true),
            KeyedAttempt::First | KeyedAttempt::Retry(_) => (Vec::new(), false),
        };
        Key {
            name: Bytes::copy_from_slice(name),
            keep_milliseconds,
            max_bytes,
            format: match self.published.has_safe_defaults.load(Relaxed) {
                true => KeyFormat::Kept {
                    released,
                    is_releasable,
                },
                false => KeyFormat::Compared,
            },
        }
    }

    /// Sends a call with an idempotency key through `write`, and returns its reply. Retries if only
    /// an outdated bound has caused a refusal.
    pub(super) async fn call_with_key<S: Service, F: Future<Output = Result<Bytes, WriteError>>>(
        &self,
        group: GroupId,
        timeout: Option<Duration>,
        command: S::Command,
        name: &[u8],
        attempt: KeyedAttempt,
        write: impl Fn(Bytes) -> F,
    ) -> Result<S::Reply, CallError> {
        let (first, is_retry) = match attempt {
            KeyedAttempt::First => (Instant::now(), false),
            KeyedAttempt::Releasable(arrival, _) => (arrival, false),
            KeyedAttempt::Retry(first) => (first, true),
        };
        let key = self.key(name, attempt);
        let call = encode_call::<S>(&command, CallFormat::Keyed(&key))?;
        // A command can need far more memory than its encoding.
        drop(command);
        // A bound protects a call for as long as keys are kept. If they are not kept at all, the
        // horizon is always the present, and the replicas would refuse each new key.
        let needs_bound = key.keep_milliseconds > 0 || is_retry;
        let send = async move {
            if !(needs_bound && self.has_bounds().await) {
                let result = write(call).await?;
                // The replicas have not looked for the key, so this refusal says nothing about the
                // earlier attempt. `REFUSED` means that the command needs a later version of the
                // service.
                let is_unknown = is_retry && result.first() == Some(&REFUSED);
                return if is_unknown {
                    Err(WriteError::ResultLost)
                } else {
                    Ok(result)
                };
            }
            // Each retry follows a result, and is admitted like a new write. They end when the keys
            // of the time `first` are gone.
            loop {
                let bounded = self.bounds.lock().add_to(&call, group.0, first);
                let result = write(bounded).await?;
                if !self
                    .bounds
                    .lock()
                    .needs_retry(&result, group.0, [first, Instant::now()])
                {
                    return Ok(result);
                }
            }
        };
        decode_reply::<S>(&within(timeout, pin!(send), WriteError::TimedOut).await?)
    }
}
