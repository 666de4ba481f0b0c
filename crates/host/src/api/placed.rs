//! The handle of a placed group.

use std::fmt;
use std::io::{self, Read};
use std::marker::PhantomData;
use std::path::Path;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use bytes::{Buf, Bytes};

use super::backup;
use super::client::{Client, PlacementResult};
use super::keyed::KeyedAttempt;
use super::service::check_key_span;
use super::stopwatch::measure_read;
use super::writing::{GuardedCommand, OnOverload, WritePath};
use crate::error::{CallError, WriteError};
use crate::log::GroupId;
use crate::machine::{BackupLabel, Guard, Machine, Output, with_label};
use crate::placement::report::GroupReport;
use crate::placement::{
    GroupOrder, Order, Placeable, PlacementError, PlacementRequest, ReadRequest, decode_answer,
    encode_query,
};
use crate::runtime::block_on;
use crate::service::{CallFormat, Served, Service, decode_reply, encode_call};
use crate::status::Verification;

/// The handle of a placed group. It works on every host, with or without a replica, and follows the
/// group when it moves.
///
/// [`Placement`](crate::Placement) returns it. Like every handle, it keeps its host running.
#[doc(alias = "shard", alias = "range", alias = "region", alias = "tablet")]
pub struct Placed<M> {
    pub(super) client: Client,
    pub(super) id: GroupId,
    name: Arc<str>,
    writes: WritePath,
    /// 0 stands for none.
    last_leader: AtomicU64,
    machine: PhantomData<fn() -> M>,
}

impl<M> Clone for Placed<M> {
    fn clone(&self) -> Self {
        Self {
            client: self.client.clone(),
            name: Arc::clone(&self.name),
            writes: self.writes.clone(),
            last_leader: self.last_leader.load(Relaxed).into(),
            ..*self
        }
    }
}

impl<M> fmt::Debug for Placed<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Placed")
            .field("id", &self.id.0)
            .field("name", &self.name)
            .finish_non_exhaustive()
    }
}

impl<M: Machine + Placeable> Placed<M> {
    pub(super) fn new(client: &Client, id: GroupId, name: &str) -> Self {
        Self {
            client: client.clone(),
            id,
            name: name.into(),
            writes: WritePath::placed(id),
            last_leader: AtomicU64::new(0),
            machine: PhantomData,
        }
    }

    /// Returns the id under which problems and log messages name the group.
    #[must_use]
    pub const fn id(&self) -> u64 {
        self.id.0
    }

    /// Returns the name of the group.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the [id](crate::Status::replica) of the host that led the group at the last write of
    /// this handle, if that is known.
    ///
    /// This sends nothing, and can be outdated. Pass it to your clients as a hint: calls on that
    /// host save one way through the network.
    #[must_use]
    pub fn last_leader(&self) -> Option<u64> {
        Some(self.last_leader.load(Relaxed)).filter(|&it| it > 0)
    }

    /// Returns a handle whose calls end with an error after this time. For a backup, the limit
    /// applies to each MiB.
    #[must_use]
    pub fn with_timeout(&self, timeout: Duration) -> Self {
        Self {
            client: self.client.with_timeout(timeout),
            ..self.clone()
        }
    }

    /// Like [`Replicated::with_load_shedding`](crate::Replicated::with_load_shedding). A query that
    /// is shed returns no error. It is tried again if its caller still waits after two election
    /// timeouts.
    #[must_use]
    pub fn with_load_shedding(&self, timeout: Duration) -> Self {
        let mut handle = self.clone();
        handle.writes.shedding = Some(timeout);
        handle
    }

    /// Returns a handle whose writes fail with [`WriteError::NoSuchGroup`] if the group was deleted
    /// before they were sent. You can then send the command to a new group with the same name.
    /// After [`WriteError::GroupDeleted`], the old group may have applied it.
    #[must_use]
    pub fn distinguish_unsent(mut self) -> Self {
        self.writes.if_unsent = WriteError::NoSuchGroup;
        self
    }

    /// Applies a command on all replicas, and returns its result.
    ///
    /// The call waits while the group has no leader, or while too many writes of this handle and
    /// its clones are unfinished. The command is applied only once, even if hosts fail or the group
    /// moves or splits meanwhile. If you drop the future, the command may still be applied.
    ///
    /// # Errors
    ///
    /// If the command is too large, the group is deleted, no majority of its hosts has free space,
    /// or this host stops. A result of more than 48 MiB is lost.
    pub async fn write(&self, command: impl Into<Bytes>) -> Result<M::Output, WriteError> {
        const { assert!(!M::IS_TYPED, "a `Service` takes no bytes: use `call`") };
        self.write_bytes(command.into(), None).await
    }

    /// Like [`write`](Self::write), but blocks the thread. Use this in programs without `async`.
    ///
    /// # Errors
    ///
    /// The same errors as [`write`](Self::write).
    pub fn write_blocking(&self, command: impl Into<Bytes>) -> Result<M::Output, WriteError> {
        block_on(self.write(command))
    }

    /// Writes an encoded command within the timeout of this handle. Ordinary writes have no
    /// `guard`.
    pub(super) async fn write_bytes(
        &self,
        command: Bytes,
        guard: Option<Guard>,
    ) -> Result<M::Output, WriteError> {
        self.write_within(self.client.timeout, command, guard).await
    }

    /// Writes a command with its own timeout, and remembers the leader that has answered.
    /// `guard` is the condition of a fenced write or of a transaction.
    pub(super) fn write_within<O: Output>(
        &self,
        timeout: Option<Duration>,
        command: Bytes,
        guard: Option<Guard>,
    ) -> impl Future<Output = Result<O, WriteError>> {
        let write = GuardedCommand { command, guard };
        self.writes.write(
            &self.client.host,
            timeout,
            write,
            OnOverload::Wait,
            |delivery| self.last_leader.store(delivery.leader.0, Relaxed),
        )
    }

    /// Returns the [answer](Placeable::answer) of the state machine. Its state contains every
    /// command whose write had returned on any host before this call. The call waits while the
    /// group has no leader.
    ///
    /// # Errors
    ///
    /// If the group is deleted, if this host stops, if a value cannot be encoded or decoded, or if
    /// `answer` panics. Also if the leader runs a program that does not know a field of the query.
    pub async fn query(&self, question: M::Question) -> Result<M::Answer, PlacementError> {
        self.query_as(ReadRequest::Query, question).await
    }

    /// Like [`query`](Self::query), but blocks the thread. Use this in programs without `async`.
    ///
    /// # Errors
    ///
    /// The same errors as [`query`](Self::query).
    pub fn query_blocking(&self, question: M::Question) -> Result<M::Answer, PlacementError> {
        block_on(self.query(question))
    }

    /// Like [`query`](Self::query), but the leader asks a majority even with
    /// [`lease_reads`](crate::HostBuilder::lease_reads).
    ///
    /// # Errors
    ///
    /// The same errors as [`query`](Self::query).
    pub async fn query_confirmed(
        &self,
        question: M::Question,
    ) -> Result<M::Answer, PlacementError> {
        self.query_as(ReadRequest::Confirmed, question).await
    }

    /// Sends a query to the leader, and decodes the answer. `kind` chooses between a normal read
    /// and one that a majority confirms.
    async fn query_as(
        &self,
        kind: fn(Bytes) -> ReadRequest,
        question: M::Question,
    ) -> PlacementResult<M::Answer> {
        // Only the encoding, whose size is limited, stays in memory while the call waits.
        let encoded = encode_query::<M>(&question).map_err(PlacementError::Machine)?;
        drop(question);
        let answer = measure_read(pin!(self.ask_as_user(kind(encoded)))).await;
        decode_answer::<M>(&answer?).map_err(PlacementError::Machine)
    }

    /// Like [`ask`](Self::ask), for a query or a watch, which admission control can delay or shed.
    pub(super) async fn ask_as_user(&self, request: ReadRequest) -> PlacementResult<Bytes> {
        let shedding = self.writes.shedding;
        (self
            .client
            .query_leader(self.id, &self.name, request, shedding))
        .await
    }

    /// Sends a read request to the leader of this group, and returns the encoded answer within the
    /// timeout of this handle.
    pub(super) async fn ask(&self, request: ReadRequest) -> PlacementResult<Bytes> {
        self.client.ask_leader(self.id, &self.name, request).await
    }

    /// Returns where the group lives, which host leads it, whether it lacks replicas, and its
    /// current move.
    ///
    /// The call asks only the hosts of the group, needs no leader, and does not wake the group. It
    /// waits for at most three election timeouts for hosts that do not answer, and for half of one
    /// after the leader has answered. [`LocalReplica::status`](crate::LocalReplica::status) has the
    /// details of one replica.
    ///
    /// # Errors
    ///
    /// If the group is deleted, or this host stops.
    pub async fn status(&self) -> Result<GroupReport, PlacementError> {
        let report = async {
            let is_current = self.client.try_sync_catalog().await?;
            self.client.report(self.id, is_current).await
        };
        let own = self.client.within_timeout(report).await?.groups.pop();
        own.ok_or_else(|| PlacementError::NoSuchGroup(self.name().to_owned()))
    }

    /// Waits until this host reaches a leader of the group that has a majority, and has applied
    /// everything that was committed before the call.
    ///
    /// # Errors
    ///
    /// If the group is deleted, or this host stops.
    pub async fn ready(&self) -> Result<(), PlacementError> {
        self.ask(ReadRequest::Ready).await.map(drop)
    }

    /// Like [`Replicated::verify`](crate::Replicated::verify). The leader compares its state with
    /// those of the other replicas, and is the first member in [`same`](Verification::same), unless
    /// it cannot read its data.
    ///
    /// # Errors
    ///
    /// If the leader does not compare replicas, the group is deleted, or this host stops.
    pub async fn verify(&self) -> Result<Verification, PlacementError> {
        self.client.verify(self.id, &self.name).await
    }

    /// Splits the group. The new group `name` begins with a copy of the state, and has the same
    /// kind and policy. Then this group applies the command `own`, and the new one applies `new`.
    /// Usually, each of them drops the part that the other one keeps.
    ///
    /// Either both commands are applied or none, and both see the same state. Their results are
    /// dropped. Writes wait while each host copies its replica, or [links its
    /// files](crate::DiskStateMachine::local_snapshot). A write that comes later reaches this
    /// group, so the state machine should refuse keys that it has given away. Reads wait too, while
    /// a group applies its command. The call can return before the new group has applied `new`, and
    /// [`ready`](Self::ready) waits for that.
    ///
    /// If two callers can split the same group, use [`split_fenced`](Self::split_fenced).
    ///
    /// The commands cannot refuse the split. So if their key is outside the bounds of the group,
    /// they must leave all keys to one group, and give the other one empty bounds.
    ///
    /// The call waits for a current move. Once it has begun, the split continues even if you drop
    /// the future or if hosts stop.
    ///
    /// # Errors
    ///
    /// If the name cannot be used, a command has more than 256 KiB, the group is deleted, or the
    /// split is [given up](PlacementError::SplitAborted). After
    /// [`Superseded`](PlacementError::Superseded), the commands may have been applied.
    pub async fn split(
        &self,
        name: &str,
        own: impl Into<Bytes>,
        new: impl Into<Bytes>,
    ) -> Result<Self, PlacementError> {
        const {
            assert!(
                !M::IS_TYPED,
                "a `Service` takes no bytes: use `split_service`"
            )
        };
        self.split_bytes(name, [own.into(), new.into()]).await
    }

    /// Splits off a new group with this name, and waits for it. `commands` has the command for this
    /// group, and then that for the new one.
    async fn split_bytes(&self, name: &str, commands: [Bytes; 2]) -> PlacementResult<Self> {
        let split = async {
            let id = self
                .client
                .submit(self.split_order(name, commands, None))
                .await?;
            self.await_split(id, name).await
        };
        self.client.within_timeout(split).await
    }

    /// Builds the request to the catalog for a split. With an `epoch`, it is valid only while the
    /// record of this group has that epoch.
    pub(super) fn split_order(
        &self,
        name: &str,
        commands: [Bytes; 2],
        epoch: Option<u64>,
    ) -> Order {
        let order = GroupOrder::Split {
            name: name.to_owned(),
            commands,
            epoch,
        };
        // With the id, the order cannot affect a later group that has the same name.
        Order::Group(self.name().to_owned(), Some(self.id), order)
    }

    /// Waits until the catalog shows the split as complete, and returns the handle of the new group
    /// `id`. Fails if the split was aborted or lost, or if the new group was deleted.
    pub(super) async fn await_split(&self, id: GroupId, name: &str) -> PlacementResult<Self> {
        // The record of the new group names its parent until the split is complete. A lost split
        // means that the new group may have continued without its command, after a recovery.
        let ended = self
            .client
            .wait_until(move |context| match context.view.catalog.get(id) {
                Some(child) if child.has_lost_split() => Some(Err(PlacementError::Superseded)),
                Some(child) => child.parent().is_none().then_some(Ok(())),
                None if context.view.catalog.aborted.contains(&id) => {
                    Some(Err(PlacementError::SplitAborted))
                }
                None => Some(Err(PlacementError::Superseded)),
            });
        ended.await?.map(|()| Self::new(&self.client, id, name))
    }

    /// Writes the whole state of the group into a file on this host, while the group continues to
    /// work. The file contains all commands whose writes had returned before this call. Blocks the
    /// thread, and begins again if the leader changes.
    ///
    /// [`Placement::restore`](crate::Placement::restore) creates a group from the file, in any
    /// cluster.
    ///
    /// # Errors
    ///
    /// If the group is deleted, this host stops, the leader cannot take a snapshot, or the file
    /// cannot be written. Also if it has other content than a backup of this group in this cluster,
    /// or if the call blocks the runtime of [`connect_with`](crate::HostBuilder::connect_with). An
    /// existing file with this name then stays unchanged.
    pub fn backup(&self, path: impl AsRef<Path>) -> Result<(), PlacementError> {
        let checked = self.client.host.check_blocking_call();
        checked.map_err(|it| PlacementError::Backup(it.to_string()))?;
        loop {
            let mut download = block_on(StateDownload::begin(self))?;
            let label = download.label.clone();
            let written = with_label(&mut download, label)
                .and_then(|mut it| backup::write(&mut it, path.as_ref()));
            // An error of the download takes precedence. False means that the leader has lost its
            // copy, so the loop starts again.
            if download.outcome? {
                return written.map_err(|error| {
                    PlacementError::Backup(format!("{}: {error}", path.as_ref().display()))
                });
            }
        }
    }

    /// Returns the content of a backup, without its checksum. This is not part of the API.
    ///
    /// # Errors
    ///
    /// The same errors as [`backup`](Self::backup).
    #[doc(hidden)]
    pub async fn backup_content(&self) -> Result<Vec<u8>, PlacementError> {
        loop {
            let mut download = StateDownload::begin(self).await?;
            let mut content = Vec::new();
            while download.fetch_chunk().await? {
                content.extend_from_slice(&download.chunk);
                if download.is_last {
                    let mut all = Vec::new();
                    let read = with_label(&content[..], download.label)
                        .and_then(|mut it| it.read_to_end(&mut all));
                    return read
                        .map(|_| all)
                        .map_err(|it| PlacementError::Backup(it.to_string()));
                }
            }
        }
    }
}

impl<S: Service + Placeable> Placed<Served<S>> {
    /// Applies a command on all replicas, and returns its reply. See [`write`](Self::write).
    ///
    /// # Errors
    ///
    /// [`CallError::may_be_applied`] returns whether the command may have had an effect.
    pub async fn call(&self, command: S::Command) -> Result<S::Reply, CallError> {
        let encoded = self.client.host.encode_call::<S>(&command)?;
        // A command can need far more memory than its encoding.
        drop(command);
        decode_reply::<S>(&self.write_bytes(encoded, None).await?)
    }

    /// Like [`call`](Self::call), but blocks the thread. Use this in programs without `async`.
    ///
    /// # Errors
    ///
    /// The same errors as [`call`](Self::call).
    pub fn call_blocking(&self, command: S::Command) -> Result<S::Reply, CallError> {
        block_on(self.call(command))
    }

    /// Like [`Replicated::call_once`](crate::Replicated::call_once). After a split, both groups
    /// know the earlier keys.
    ///
    /// # Errors
    ///
    /// The same errors as [`call`](Self::call).
    #[doc(alias = "idempotent")]
    pub async fn call_once(
        &self,
        key: impl AsRef<[u8]>,
        command: S::Command,
    ) -> Result<S::Reply, CallError> {
        self.call_with_key(command, key.as_ref(), KeyedAttempt::First)
            .await
    }

    /// Like [`Replicated::call_again`](crate::Replicated::call_again).
    ///
    /// # Errors
    ///
    /// The same errors as [`call`](Self::call), and [`CallError::KeyForgotten`].
    #[doc(alias = "retry")]
    pub async fn call_again(
        &self,
        key: impl AsRef<[u8]>,
        command: S::Command,
        first: Instant,
    ) -> Result<S::Reply, CallError> {
        // The leader answers for how many milliseconds the group has all idempotency keys. The
        // retry must be within half of that time.
        let span = self
            .ask(ReadRequest::KeySpan(self.client.host.key_limits()))
            .await;
        let span = span.map_err(|error| {
            if matches!(error, PlacementError::NoSuchGroup(_)) {
                WriteError::GroupDeleted
            } else if error == PlacementError::TimedOut {
                WriteError::TimedOut
            } else {
                WriteError::Stopped
            }
        })?;
        check_key_span((&span[..]).try_get_u64_le().unwrap_or(0), first.elapsed())?;
        self.call_with_key(command, key.as_ref(), KeyedAttempt::Retry(first))
            .await
    }

    /// Like [`Replicated::call_releasable`](crate::Replicated::call_releasable).
    ///
    /// # Errors
    ///
    /// The same errors as [`call`](Self::call), and [`CallError::KeyForgotten`].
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

    /// Sends a call with an idempotency key to this group.
    async fn call_with_key(
        &self,
        command: S::Command,
        key: &[u8],
        attempt: KeyedAttempt,
    ) -> Result<S::Reply, CallError> {
        let Client { host, timeout } = &self.client;
        host.call_with_key::<S, _>(self.id, *timeout, command, key, attempt, |call| {
            self.write_bytes(call, None)
        })
        .await
    }

    /// Like [`split`](Self::split), with typed commands.
    ///
    /// The split is given up if the group lacks the [version](Service::needs_version) that a
    /// command needs. It is also given up during an upgrade of its replicas, because the old
    /// program may be unable to read their copies.
    ///
    /// # Errors
    ///
    /// The same errors as [`split`](Self::split).
    pub async fn split_service(
        &self,
        name: &str,
        own: S::Command,
        new: S::Command,
    ) -> Result<Self, PlacementError> {
        let [own, new] = [own, new].map(|it| {
            encode_call::<S>(&it, CallFormat::Plain)
                .map_err(|it| PlacementError::Machine(it.to_string()))
        });
        self.split_bytes(name, [own?, new?]).await
    }
}

/// Fetches one copy of a state from the leader.
struct StateDownload<'a, M> {
    group: &'a Placed<M>,
    /// The number by which the leader recognizes its copy.
    copy: u64,
    /// The number with which the next chunk is requested.
    next: u64,
    chunk: Bytes,
    is_last: bool,
    label: BackupLabel,
    /// The last result of `fetch_chunk` in `read`.
    outcome: PlacementResult<bool>,
}

impl<'a, M: Machine + Placeable> StateDownload<'a, M> {
    /// Prepares a download with a new number, by which the leader recognizes its copy of the state.
    /// Fetches no data yet.
    async fn begin(group: &'a Placed<M>) -> PlacementResult<Self> {
        let id = group.id;
        let is_inert = group.client.inspect(move |context| {
            let record = context.view.catalog.get(id);
            record.is_some_and(|record| record.description.is_inert())
        });
        Ok(Self {
            group,
            label: BackupLabel {
                name: Some(group.name().to_owned()),
                is_inert: group.client.within_timeout(is_inert).await?,
            },
            copy: group.client.ask(PlacementRequest::Number).await?,
            next: 0,
            chunk: Bytes::new(),
            is_last: false,
            outcome: Ok(true),
        })
    }

    /// Fetches the next chunk into `chunk`, and removes its final byte, which marks the last chunk.
    /// Returns false for an empty answer: the leader no longer has the copy, so the download must
    /// start again.
    async fn fetch_chunk(&mut self) -> PlacementResult<bool> {
        let request = ReadRequest::Chunk(self.copy, self.next);
        self.chunk = self.group.ask(request).await?;
        // The next number can include the checksum of this chunk, so that the leader can detect a
        // chunk of another copy.
        self.next = ReadRequest::next_chunk(self.next, &self.chunk);
        let flag = self.chunk.split_off(self.chunk.len().saturating_sub(1));
        self.is_last = *flag == [1];
        Ok(!flag.is_empty())
    }
}

impl<M: Machine + Placeable> Read for StateDownload<'_, M> {
    /// Blocks to fetch the next chunk when the current one is used up. After a failure, `outcome`
    /// has the real cause.
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.chunk.is_empty() && !self.is_last {
            self.outcome = block_on(self.fetch_chunk());
        }
        match self.outcome {
            Ok(true) => (&mut self.chunk).reader().read(buffer),
            Ok(false) | Err(_) => Err(io::ErrorKind::ConnectionAborted.into()),
        }
    }
}
