//! The handle of a replicated service.
//!
//! A read waits until the state machine is recent enough. `writing` contains the way of a write.

use std::any::TypeId;
use std::fmt;
use std::io::{self, Read};
use std::path::Path;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use super::client::Client;
use super::stopwatch::measure_read;
use super::writing::{GuardedCommand, OnOverload, WritePath};
use super::{Host, backup};
use crate::error::{ReadError, WriteError};
use crate::status::published::{GroupStatus, Leader};
use crate::status::{State, Status, Verification};

use crate::host_engine::Engine;
use crate::host_engine::event::{CallerRequest, Destination};
use crate::host_engine::launch::Started;
use crate::machine::{AnyReplica, Delivery, Machine, QUEUE_BYTES, SharedReplica};
use crate::membership::CallTarget;
use crate::runtime::mailbox::Mailbox;
use crate::runtime::{block_on, with_large_stack};

const FURTHER_GROUPS: &str = "the cluster has further groups, or its list of them is unavailable, and this backup would lack them. Call `admin().backup().save` for all groups, or `backup_only_this_group`";

/// A handle of a replicated state machine. All clones of the handle use the same state machine. The
/// host stops when its last handle is dropped, or at [`Admin::shutdown`](crate::Admin::shutdown).
///
/// Begin with [`call`](Self::call) or [`write`](Self::write), and [`read`](Self::read).
/// [`admin`](Self::admin) has the calls of an operator.
pub struct Replicated<M> {
    pub(super) host: Arc<Host>,
    pub(super) target: CallTarget,
    pub(super) writes: WritePath,
    pub(super) status: Arc<Mutex<GroupStatus>>,
    pub(super) replica: Arc<SharedReplica<M>>,
    pub(super) timeout: Option<Duration>,
}

impl<M> Clone for Replicated<M> {
    fn clone(&self) -> Self {
        Self {
            host: Arc::clone(&self.host),
            target: self.target,
            writes: self.writes.clone(),
            status: Arc::clone(&self.status),
            replica: Arc::clone(&self.replica),
            timeout: self.timeout,
        }
    }
}

impl<M> fmt::Debug for Replicated<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Replicated")
            .field("host", &self.host)
            .finish_non_exhaustive()
    }
}

impl<M: Machine> Replicated<M> {
    /// Creates the handle of a group that has a replica on this host. `target` identifies the
    /// current run of the group, and is `None` for the first group. `room` limits the memory of
    /// unfinished writes, in bytes.
    pub(super) fn new(
        host: Arc<Host>,
        target: CallTarget,
        status: Arc<Mutex<GroupStatus>>,
        room: Arc<Semaphore>,
        replica: Arc<SharedReplica<M>>,
    ) -> Self {
        let to = Destination::Local(target);
        Self {
            host,
            target,
            writes: WritePath {
                to,
                room,
                if_unsent: WriteError::NoSuchGroup,
                shedding: None,
            },
            status,
            replica,
            timeout: None,
        }
    }

    /// Creates the handle of the first group of an engine. Its calls arrive in the mailbox. This is
    /// not part of the API.
    #[doc(hidden)]
    #[must_use]
    pub fn of_engine((engine, replica): Started<M>) -> (Self, Engine, Mailbox) {
        let (host, mailbox) = Host::of_engine(&engine, TypeId::of::<M>());
        (Self::of_host(host, replica), engine, mailbox)
    }

    /// Returns the handle of the first group of a host that has just started.
    pub(super) fn of_host(host: Host, replica: Arc<SharedReplica<M>>) -> Self {
        let status = Arc::clone(&host.published.first);
        let room = Arc::new(Semaphore::new(QUEUE_BYTES));
        Self::new(Arc::new(host), None, status, room, replica)
    }

    /// Applies a command to the state machine on all hosts. Returns the result of the command.
    ///
    /// You can call this on every host, not only on the leader. The call waits while the cluster
    /// has no leader, while its log is full, or while too many other writes are unfinished.
    ///
    /// The command is applied only once, even if a host or a connection fails meanwhile. If you
    /// drop the future, the command may still be applied.
    ///
    /// Polling the future can wake the tasks of other writes. As with a channel, do not hold a lock
    /// meanwhile that their wakers need.
    ///
    /// # Errors
    ///
    /// If the command is too large, the disk of this host is full, the result is lost, or this host
    /// stops. [`WriteError::may_be_applied`] returns whether the command may have had an effect.
    #[doc(alias = "propose")]
    pub async fn write(&self, command: impl Into<Bytes>) -> Result<M::Output, WriteError> {
        const { assert!(!M::IS_TYPED, "a `Service` takes no bytes: use `call`") };
        self.write_bytes(command.into(), OnOverload::Wait).await
    }

    /// Begins a write at once, without waiting for the first poll.
    pub(super) fn write_bytes(
        &self,
        command: Bytes,
        on_overload: OnOverload,
    ) -> impl Future<Output = Result<M::Output, WriteError>> {
        let write = GuardedCommand::plain(command);
        self.writes
            .write(&self.host, self.timeout, write, on_overload, |_| ())
    }

    /// Like [`write`](Self::write), but returns [`WriteError::Busy`] if the group is overloaded:
    /// other writes have waited for most of an election timeout, they fill the memory for writes,
    /// or this one would miss its timeout. Otherwise, the call waits for a leader and for the
    /// result, as `write` does.
    ///
    /// # Errors
    ///
    /// The same errors as [`write`](Self::write), and [`WriteError::Busy`].
    pub async fn try_write(&self, command: impl Into<Bytes>) -> Result<M::Output, WriteError> {
        const { assert!(!M::IS_TYPED, "a `Service` takes no bytes: use `call`") };
        self.write_bytes(command.into(), OnOverload::Reject).await
    }

    /// Like [`write`](Self::write), but blocks the thread until the result is there. So the thread
    /// stays blocked while the cluster has no leader. Use this in programs without `async`.
    ///
    /// # Errors
    ///
    /// The same errors as [`write`](Self::write).
    pub fn write_blocking(&self, command: impl Into<Bytes>) -> Result<M::Output, WriteError> {
        block_on(self.write(command))
    }

    /// Calls `read` with the state machine, and returns the result. The state contains every
    /// command whose write had returned on any host before this call.
    ///
    /// You can call this on every host, not only on the leader. The call waits while the cluster
    /// has no leader.
    ///
    /// The closure runs on the caller's thread. It should be short, because no command can be
    /// applied while it runs. It must not wait for any group of this host. Groups share threads, so
    /// the closure could wait for its own end.
    ///
    /// Polling the future can wake the tasks of other reads. As with a channel, do not hold a lock
    /// meanwhile that their wakers need.
    ///
    /// # Errors
    ///
    /// If this host stops, or if it lacks the latest writes because its disk is full.
    #[doc(alias = "linearizable")]
    pub async fn read<R>(&self, read: impl FnOnce(&M) -> R) -> Result<R, ReadError> {
        let needs_majority = false;
        self.read_when_ready(needs_majority, read).await
    }

    /// Like [`read`](Self::read), but a majority of the hosts confirms each read, even if
    /// [`lease_reads`](crate::HostBuilder::lease_reads) is enabled. So the result does not depend
    /// on the clocks of the hosts.
    ///
    /// # Errors
    ///
    /// The same errors as [`read`](Self::read).
    pub async fn read_confirmed<R>(&self, read: impl FnOnce(&M) -> R) -> Result<R, ReadError> {
        let needs_majority = true;
        self.read_when_ready(needs_majority, read).await
    }

    /// Returns this host and the timeout of this handle, for the calls of `Admin` and `Placement`.
    pub(super) fn client(&self) -> Client {
        Client {
            host: Arc::clone(&self.host),
            timeout: self.timeout,
        }
    }

    /// Waits until the local state contains all acknowledged writes, as a linearizable read
    /// requires. With `needs_majority`, a lease of the leader is not enough.
    pub(super) async fn await_read_index(&self, needs_majority: bool) -> Result<(), ReadError> {
        let read = |reader| CallerRequest::Read(self.target, needs_majority, reader);
        let answer = self.host.ask(read).await.unwrap_or(Err(ReadError::STOPPED));
        // A read has no payload. Accepting the answer wakes the other readers of the same batch.
        answer.map(Delivery::accept).map(drop)
    }

    /// Returns the error for a state that cannot be read.
    pub(super) fn unreadable(&self) -> ReadError {
        if self.status_is(|it| matches!(it.state, State::Paused(_))) {
            ReadError::PAUSED
        } else {
            ReadError::STOPPED
        }
    }

    pub(super) fn status_is(&self, condition: impl FnOnce(&GroupStatus) -> bool) -> bool {
        condition(&self.status.lock())
    }

    /// Runs a linearizable read within the timeout of this handle. With `needs_majority`, it does
    /// not rely on a lease.
    async fn read_when_ready<R>(
        &self,
        needs_majority: bool,
        read: impl FnOnce(&M) -> R,
    ) -> Result<R, ReadError> {
        let read = async {
            self.await_read_index(needs_majority).await?;
            let result = self.replica.read_async(read).await;
            result.ok_or_else(|| self.unreadable())
        };
        measure_read(self.within_timeout(pin!(read), ReadError::TIMED_OUT)).await
    }

    /// Like [`read`](Self::read), but blocks the thread until the result is there. So the thread
    /// stays blocked while the cluster has no leader. Use this in programs without `async`.
    ///
    /// # Errors
    ///
    /// The same errors as [`read`](Self::read).
    pub fn read_blocking<R>(&self, read: impl FnOnce(&M) -> R) -> Result<R, ReadError> {
        block_on(self.read(read))
    }

    /// Calls `read` with the current state on this host, without asking other hosts. This state may
    /// lack commands that other hosts have already applied. Blocks the thread while the state
    /// machine applies commands. The closure must not use this handle.
    ///
    /// # Errors
    ///
    /// If the state machine has panicked, has diverged or could not be restored, or if the group
    /// was closed.
    pub fn read_stale<R>(&self, read: impl FnOnce(&M) -> R) -> Result<R, ReadError> {
        self.replica.read(read).ok_or_else(|| self.unreadable())
    }

    /// Writes the whole state of the group into a file, while the cluster continues to work. The
    /// file contains all commands whose writes had returned before this call. Blocks the thread.
    /// [`HostBuilder::restore`](crate::HostBuilder::restore) starts a new cluster with the file. If
    /// `path` is a symbolic link, its target gets the backup.
    ///
    /// # Errors
    ///
    /// If this is the handle of the host, and the cluster has further groups, which the file would
    /// lack. [`Admin::backup`](crate::Admin::backup) saves them all. Also the errors of
    /// [`backup_only_this_group`](Self::backup_only_this_group).
    pub fn backup(&self, path: impl AsRef<Path>) -> io::Result<()> {
        self.save(path.as_ref(), self.target.is_none())
    }

    /// Like [`backup`](Self::backup), but also on the handle of a host that has further groups. The
    /// file lacks these.
    ///
    /// # Errors
    ///
    /// If this host stops, if the file cannot be written, if it is a device or a pipe, or if it has
    /// other content than a backup of this group in this cluster. Also if the call blocks the
    /// runtime of [`connect_with`](crate::HostBuilder::connect_with). In all cases, an existing file
    /// with this name stays unchanged.
    pub fn backup_only_this_group(&self, path: impl AsRef<Path>) -> io::Result<()> {
        self.save(path.as_ref(), false)
    }

    /// Writes the backup of this group. With `needs_all`, fails if the cluster has another group.
    fn save(&self, path: &Path, needs_all: bool) -> io::Result<()> {
        self.host.check_blocking_call()?;
        with_large_stack(|| {
            let mut content = block_on(self.backup_content())?;
            if needs_all && block_on(self.client().may_have_further_groups()) {
                return Err(io::Error::other(FURTHER_GROUPS));
            }
            backup::write(&mut content, path)
        })
    }

    /// Returns the content of a backup, without its checksum. This is not part of the API.
    ///
    /// # Errors
    ///
    /// If this host stops, or the state machine cannot create a snapshot.
    #[doc(hidden)]
    pub async fn backup_content(&self) -> io::Result<Box<dyn Read + Send>> {
        // The empty read waits until the local state has all acknowledged writes.
        self.read(|_| ()).await.map_err(io::Error::other)?;
        self.replica.backup()
    }

    /// Compares the whole states of all replicas at one index, while the group continues to work.
    ///
    /// The hosts compare the results of commands all the time. This call also finds differences
    /// that no result has shown yet. A replica that differs from a majority then acts as
    /// [`on_divergence`](crate::HostBuilder::on_divergence) says.
    ///
    /// Each host takes a snapshot. A [`Service`](crate::Service) keeps it in memory, and fetches
    /// those with other bytes to compare the decoded states. For other state machines, the bytes of
    /// the snapshots must be equal, or those of the [data to
    /// verify](crate::DiskStateMachine::data_to_verify).
    ///
    /// # Errors
    ///
    /// If this host does not compare replicas, is paused or stops.
    #[doc(alias = "consistency_check")]
    pub async fn verify(&self) -> Result<Verification, WriteError> {
        let verified = self
            .host
            .request(|caller| CallerRequest::Verify(self.target, caller));
        self.within_timeout(pin!(verified), WriteError::TimedOut)
            .await
    }

    /// Transfers leadership of the group to the member with this name. Returns when that member is
    /// the leader. If you drop the future, the host stops trying.
    ///
    /// # Errors
    ///
    /// If no such member votes, or if this host stops or is removed.
    pub async fn transfer_leader(&self, to: impl Into<String>) -> Result<(), WriteError> {
        let transfer = |caller| CallerRequest::Transfer(self.target, to.into(), caller);
        self.host.request(transfer).await
    }

    /// Returns whether this host currently leads the group. This can change at any moment.
    #[must_use]
    pub fn is_leader(&self) -> bool {
        self.status_is(|it| it.is_leader)
    }

    /// Returns whether this host currently knows the leader of the group. While it knows none,
    /// reads and writes wait. This call is faster than [`status`](Self::status).
    #[must_use]
    pub fn has_leader(&self) -> bool {
        self.status_is(|it| matches!(it.leader, Leader::Known(_)))
    }

    /// Returns the current status of this host and of this group.
    #[must_use]
    pub fn status(&self) -> Status {
        let group = self.status.lock().clone();
        self.host.published.complete(group)
    }
}
