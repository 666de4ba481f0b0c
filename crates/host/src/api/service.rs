//! The calls of a typed service.

use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use bytes::Bytes;

use super::Host;
use super::builder::HostBuilder;
use super::keyed::KeyedAttempt;
use super::replicated::Replicated;
use super::writing::OnOverload;
use crate::error::{CallError, OpenError, WriteError};
use crate::machine::Machine;
use crate::runtime::block_on;
use crate::service::{CallFormat, Served, Service, decode_reply, encode_call};
use crate::status::published::KeySettings;

/// The handle of a [`Service`]. In addition to [`call`](Replicated::call), it has all methods of
/// [`Replicated`], except for `write`.
pub type ServiceHandle<S> = Replicated<Served<S>>;

/// Checks that a retry is safe: `age`, the time since the first attempt, must be below half of the
/// `milliseconds` for which the group still has all idempotency keys. The other half is a margin
/// for the retry to reach the log.
pub(super) fn check_key_span(milliseconds: u64, age: Duration) -> Result<(), CallError> {
    if age >= Duration::from_millis(milliseconds / 2) {
        return Err(CallError::KeyForgotten);
    }
    Ok(())
}

impl Host {
    /// Encodes a call without a key, in the latest format that the cluster has enabled.
    pub(super) fn encode_call<S: Service>(&self, command: &S::Command) -> Result<Bytes, CallError> {
        let format = match self.published.has_safe_defaults.load(Relaxed) {
            true => CallFormat::Packed,
            false => CallFormat::Plain,
        };
        encode_call::<S>(command, format)
    }

    /// Returns how long idempotency keys are kept, in milliseconds, and the limit of their memory
    /// in bytes.
    pub(super) fn key_limits(&self) -> (u64, u64) {
        let KeySettings {
            lifetime,
            max_bytes,
        } = self.published.key_limits;
        (
            lifetime.as_millis().try_into().unwrap_or(u64::MAX),
            max_bytes,
        )
    }
}

impl HostBuilder {
    /// Starts the host with a service. Pass the first state of the service. A new cluster stores
    /// the one of its first leader. At later starts, the host restores the state from its
    /// directory.
    ///
    /// Like [`open`](Self::open), this returns without waiting for the other hosts.
    /// [`Replicated::ready`] waits for them.
    ///
    /// # Errors
    ///
    /// The same errors as [`open`](Self::open). Also if the group has a later
    /// [version](Service::VERSION), or if this replica has [diverged](crate::Problem::Diverged).
    pub fn serve<S: Service>(self, service: S) -> Result<ServiceHandle<S>, OpenError> {
        self.open(Served::new(service))
    }
}

impl<S: Service> ServiceHandle<S> {
    /// Applies a command on all hosts, and returns its reply.
    ///
    /// You can call this on every host. The call waits like [`write`](Self::write). The command is
    /// applied only once, even if a host or a connection fails meanwhile. If you drop the future,
    /// the command may still be applied.
    ///
    /// # Errors
    ///
    /// [`CallError::may_be_applied`] returns whether the command may have had an effect.
    pub async fn call(&self, command: S::Command) -> Result<S::Reply, CallError> {
        decode_reply::<S>(&self.begin_call(command)?.await?)
    }

    /// Like [`call`](Self::call), but applies only the first command with this key. Later calls
    /// with the key return the first reply, on any host. So a client can retry a call after any
    /// error. The same key with another command gives [`CallError::OtherCommand`]. The commands of
    /// programs with different [versions](Service::VERSION) cannot be compared.
    ///
    /// This idempotency key is a request id of the client, with 1 to 1,024 bytes.
    /// [`keep_keys`](HostBuilder::keep_keys) sets how long it is kept. If the call waits for about
    /// as long as the group keeps its keys, the replicas can refuse it with
    /// [`CallError::KeyForgotten`]. That includes time without a leader. This protection begins at
    /// the latest with [`has_ended_upgrade`](crate::Status::has_ended_upgrade), which also a new
    /// cluster reaches only when all members run. With a `keep_keys` of zero, there is no such
    /// protection, and no such error.
    ///
    /// # Errors
    ///
    /// The same errors as [`call`](Self::call). They describe only this call, and not earlier ones
    /// with the key. [`CallError::TooManyKeys`] if the group has no room for a new key.
    #[doc(alias = "idempotent", alias = "idempotency_key")]
    pub async fn call_once(
        &self,
        key: impl AsRef<[u8]>,
        command: S::Command,
    ) -> Result<S::Reply, CallError> {
        self.call_with_key(command, key.as_ref(), KeyedAttempt::First)
            .await
    }

    /// Retries a [`call_once`](Self::call_once) that was first made at the time `first`, unless the
    /// group may have forgotten its key.
    ///
    /// The call continues only if the group has all keys of twice the time since `first`. All hosts
    /// need the same [`keep_keys`](HostBuilder::keep_keys) for this. The replicas check the time
    /// `first` again when they apply the call.
    ///
    /// # Errors
    ///
    /// The same errors as [`call_once`](Self::call_once), and [`CallError::KeyForgotten`].
    #[doc(alias = "retry")]
    pub async fn call_again(
        &self,
        key: impl AsRef<[u8]>,
        command: S::Command,
        first: Instant,
    ) -> Result<S::Reply, CallError> {
        // The span is the number of milliseconds for which the group still has all keys.
        let span = self.read(|it| it.key_span(self.host.key_limits())).await;
        let span = span.map_err(|error| {
            if error.is_timed_out() {
                WriteError::TimedOut
            } else {
                WriteError::Stopped
            }
        })?;
        check_key_span(span, first.elapsed())?;
        self.call_with_key(command, key.as_ref(), KeyedAttempt::Retry(first))
            .await
    }

    /// Like [`call_once`](Self::call_once), with a key that a later call can release. The group
    /// then forgets this key before its time, so keys need little memory however many calls there
    /// are. This call releases the first 64 keys of `released`. `arrival` is the time at which your
    /// server has received the request.
    ///
    /// Release only the keys of this method, and only if you have made no further attempt. Retry
    /// with [`call_again`](Self::call_again).
    ///
    /// # Errors
    ///
    /// The same errors as [`call_once`](Self::call_once). [`CallError::KeyForgotten`] also if the
    /// group has forgotten a released key that is younger than this call. A proxy may have repeated
    /// the call, so this key could be that one. `call_again` then continues safely.
    pub async fn call_releasable(
        &self,
        key: impl AsRef<[u8]>,
        command: S::Command,
        arrival: Instant,
        released: &[impl AsRef<[u8]>],
    ) -> Result<S::Reply, CallError> {
        self.call_with_key(
            command,
            key.as_ref(),
            KeyedAttempt::releasing(arrival, released),
        )
        .await
    }

    /// Like [`call`](Self::call), but blocks the thread. Use this in programs without `async`.
    ///
    /// # Errors
    ///
    /// The same errors as [`call`](Self::call).
    pub fn call_blocking(&self, command: S::Command) -> Result<S::Reply, CallError> {
        block_on(self.call(command))
    }

    /// Encodes a command and begins its write. The command is dropped here, so it needs no memory
    /// while the caller waits.
    fn begin_call(
        &self,
        command: S::Command,
    ) -> Result<impl Future<Output = Result<Bytes, WriteError>>, CallError> {
        Ok(self.write_bytes(self.host.encode_call::<S>(&command)?, OnOverload::Wait))
    }

    /// Sends a call with an idempotency key to this group.
    async fn call_with_key(
        &self,
        command: S::Command,
        key: &[u8],
        attempt: KeyedAttempt,
    ) -> Result<S::Reply, CallError> {
        let group = self.group_id();
        self.host
            .call_with_key::<S, _>(group, self.timeout, command, key, attempt, |call| {
                self.write_bytes(call, OnOverload::Wait)
            })
            .await
    }
}
