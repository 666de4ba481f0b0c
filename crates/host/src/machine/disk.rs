//! State machines that store their state on a disk themselves.
//!
//! Defines [`DiskStateMachine`], and the trait [`Machine`], through which the host uses both kinds
//! of state machines.

use std::any::Any;
use std::io::{self, Read};
use std::ops::Deref;
use std::sync::Arc;

use bytes::Bytes;

use super::{
    Command, EncodingMonitor, Output, ServiceHooks, ServiceSchedule, StateMachine, Timestamp,
};

/// A state machine that stores its state on a disk itself, for example in a database. Pass it to
/// the host as [`OnDisk`].
///
/// With each transaction, the state machine also stores a position, which it receives from the
/// host. After a restart, the host reads this position, and continues with the next command. So
/// each command is applied only once, and the host keeps no copy of the state in memory. The
/// position also names the cluster and the group, so the host refuses the data of another one.
///
/// As in a [`StateMachine`], the effects of [`apply`](StateMachine::apply) must depend only on the
/// state and the commands. All hosts must reach the same state and the same results.
pub trait DiskStateMachine: Send + Sync + 'static {
    /// The type of the result of a command. The caller of [`write`](crate::Replicated::write)
    /// receives this result.
    type Output: Output;

    /// Applies `commands` in one transaction.
    ///
    /// Call `finish` with the results of all commands, in the same order. `finish` returns a
    /// position. Store this position in the same transaction.
    ///
    /// The transaction need not be durable when this method returns: see [`flush`](Self::flush). If
    /// there are no commands, store only the new position.
    ///
    /// # Errors
    ///
    /// Return an error only if the transaction has had no effect, for example because the disk is
    /// full. The host then tries it again.
    fn apply(
        &mut self,
        commands: &[Command<'_>],
        finish: impl FnOnce(Vec<Self::Output>) -> Bytes,
    ) -> io::Result<()>;

    /// Returns whether this program knows a command completely. See [`StateMachine::knows`].
    fn knows(&self, _command: &[u8]) -> bool {
        true
    }

    /// Returns the position that the last transaction has stored, or `None` if there was no
    /// transaction yet.
    ///
    /// # Errors
    ///
    /// If the disk cannot be read. In this case, the host does not start.
    fn position(&self) -> io::Result<Option<Bytes>>;

    /// Makes all earlier transactions durable, and also the last [`restore`](Self::restore). The
    /// host keeps their commands and that snapshot until this method has succeeded.
    ///
    /// # Errors
    ///
    /// If the transactions cannot be made durable. The host tries it again later.
    fn flush(&self) -> io::Result<()>;

    /// Returns a reader for a copy of the whole current state. The host sends this copy to other
    /// hosts that lack the state.
    ///
    /// Another thread reads the copy while further commands are applied, so these commands must not
    /// change the copy.
    ///
    /// # Errors
    ///
    /// If you cannot create a snapshot now. The host asks again later.
    fn snapshot(&self) -> io::Result<Box<dyn Read + Send>>;

    /// Returns a reader for the data that [`verify`](crate::Replicated::verify) compares in place
    /// of the snapshot. Default: `None`.
    ///
    /// Implement this if the snapshots of equal replicas can differ, or to check your files. The
    /// result of `verify` then has the [checksum](crate::Verification::checksums) or the
    /// [failure](crate::Verification::failures) of each replica. A replica that returns `None` is
    /// not compared with one that returns data.
    ///
    /// A replica that differs from a majority [stops](crate::HostBuilder::on_divergence). The hosts
    /// also [compare](Self::data_to_compare) this data by themselves.
    ///
    /// As with [`snapshot`](Self::snapshot), another thread uses the reader, and later commands
    /// must not change its data. Do all slow work in the reader. A read that takes five election
    /// timeouts can count as hanging, so return [`Interrupted`](io::ErrorKind::Interrupted) between
    /// the steps of a long check.
    ///
    /// # Errors
    ///
    /// If the data is damaged or cannot be read. The reader can also return such an error. The
    /// replica continues to run.
    fn data_to_verify(&self) -> io::Result<Option<Box<dyn Read + Send>>> {
        Ok(None)
    }

    /// Returns the data that the hosts compare in the background, with about 2% of a core. `None`
    /// leaves this replica out. Default: [`data_to_verify`](Self::data_to_verify).
    ///
    /// Implement this to omit an expensive check of your files. Equal states must give the same
    /// bytes in all programs that run together. To change the bytes, return `None` here in one
    /// release between them.
    ///
    /// # Errors
    ///
    /// The same errors as `data_to_verify`.
    fn data_to_compare(&self) -> io::Result<Option<Box<dyn Read + Send>>> {
        self.data_to_verify()
    }

    /// Replaces the whole state with the state in a snapshot, and stores `position` together with
    /// it.
    ///
    /// Read `from` to its end before you commit the new state, because only the end shows whether
    /// the data is damaged. If the process crashes before the commit, [`position`](Self::position)
    /// must still return the old position.
    ///
    /// # Errors
    ///
    /// If the snapshot cannot be read or stored. The old state must then remain unchanged. The host
    /// tries it again.
    fn restore(&mut self, from: &mut dyn Read, position: &[u8]) -> io::Result<()>;

    /// Returns the snapshot with which the new group of a [split](crate::Placed::split) begins.
    /// Default: [`snapshot`](Self::snapshot).
    ///
    /// Only [`restore`](Self::restore) in this process receives these bytes. So they can name a
    /// checkpoint, whose files the new group links instead of copying them. Begin both sorts of
    /// snapshots with a tag, so that `restore` can distinguish them.
    ///
    /// The host drops the reader after `restore` has returned, so the reader can own the
    /// checkpoint. At each start, remove the checkpoints that a crash has left behind. The new
    /// group must continue to work after this group is removed.
    ///
    /// # Errors
    ///
    /// If you cannot create a snapshot now. The host asks again later, or gives the split up.
    fn local_snapshot(&self) -> io::Result<Box<dyn Read + Send>> {
        self.snapshot()
    }

    /// Returns whether the host sends a [`snapshot`](Self::snapshot) while it reads it. Default:
    /// false, so it first copies the snapshot into a file. The host asks once, when it opens the
    /// group.
    ///
    /// This saves the space and the writes for that copy. But the reader stays open for the whole
    /// transfer, and for a minute after a broken connection. The host still uses a file if the
    /// reader fails or stands still for 8 seconds. The status of a stream shows no total size, and
    /// the transfer begins again after a change of the leader.
    fn streams_snapshots(&self) -> bool {
        false
    }
}

/// The wrapper in which you pass a [`DiskStateMachine`] to the host:
/// `Host::builder("data").open(OnDisk(database))`.
///
/// A closure that you pass to [`Replicated::read`](crate::Replicated::read) receives a reference to
/// this wrapper. The closure can call the methods of your state machine directly on the wrapper.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct OnDisk<M>(pub M);

impl<M> Deref for OnDisk<M> {
    type Target = M;

    fn deref(&self) -> &M {
        &self.0
    }
}

/// A state machine in memory or on a disk.
///
/// Do not implement this trait yourself. It is implemented for every [`StateMachine`], for
/// [`OnDisk`] with a [`DiskStateMachine`], and for [`Served`](crate::Served) with a
/// [`Service`](crate::Service).
#[diagnostic::on_unimplemented(
    message = "`{Self}` is not a state machine",
    note = "implement `StateMachine`, or implement `DiskStateMachine` and pass `OnDisk(..)`. For a `Service`, call `serve`, or pass `Served::new(..)`"
)]
pub trait Machine: Send + Sync + 'static {
    /// The type of the result of a command.
    type Output: Output;

    /// Whether the state machine stores its state on a disk itself, so that the state still exists
    /// after a restart.
    #[doc(hidden)]
    const HAS_DISK: bool;

    /// Whether only the host may encode commands.
    #[doc(hidden)]
    const IS_TYPED: bool = false;

    /// The version of the program, or 0 unless this is a service.
    #[doc(hidden)]
    const SERVICE_VERSION: u32 = 0;

    /// Returns the functions with which the host handles a service without knowing its type. Other
    /// state machines return `None`.
    #[doc(hidden)]
    fn rules(&self) -> Option<ServiceHooks> {
        None
    }

    /// Adopts the [initial state](ServiceSchedule::first_state) that a leader has put into the log.
    /// Only a service has one. An error contains the reason why this program cannot read that
    /// state, and makes the replica pause.
    #[doc(hidden)]
    fn begin_with(&mut self, _first_state: &[u8]) -> Result<(), String> {
        Ok(())
    }

    /// Checks that this program knows a write, before the write is applied. A service also decodes
    /// the command for `apply_now`. The host calls this even for a duplicate. An error contains the
    /// reason why the command is unknown, and makes the replica pause before it.
    #[doc(hidden)]
    fn prepare(
        &mut self,
        _command: &Command<'_>,
        _timestamp: Option<Timestamp>,
    ) -> Result<(), String> {
        Ok(())
    }

    /// Returns the time, the version and the next timer of a service. Other state machines return
    /// the default.
    #[doc(hidden)]
    fn agenda(&self) -> ServiceSchedule {
        ServiceSchedule::default()
    }

    /// Prepares a state from a backup for another cluster or group, while it has no other replica
    /// yet. A service drops the fields that need a finalized upgrade, because the new cluster
    /// may not have one.
    #[doc(hidden)]
    fn leave_cluster(&mut self) {}

    /// Returns for how many milliseconds a service has all idempotency keys. `limits` contains the
    /// time for which keys are kept, in milliseconds, and their memory in bytes.
    #[doc(hidden)]
    fn key_span(&self, _limits: (u64, u64)) -> u64 {
        0
    }

    /// Applies the command that `prepare` has received last, and returns its result. A state
    /// machine on a disk applies nothing and returns `None`. The host then passes the command to
    /// `apply_all`, together with further ones.
    #[doc(hidden)]
    fn apply_now(&mut self, _command: &Command<'_>) -> Option<Self::Output> {
        None
    }

    /// Applies commands in one transaction, as `DiskStateMachine::apply` describes. The host calls
    /// this only if `HAS_DISK` is true.
    #[doc(hidden)]
    fn apply_all(
        &mut self,
        _commands: &[Command<'_>],
        _finish: impl FnOnce(Vec<Self::Output>) -> Bytes,
    ) -> io::Result<()> {
        unreachable!("only a state machine on a disk leaves commands for later")
    }

    /// Returns the position that the last transaction has stored. A state machine in memory returns
    /// `None`.
    #[doc(hidden)]
    fn stored_position(&self) -> io::Result<Option<Bytes>>;

    /// Makes all earlier transactions durable. Does nothing for a state machine in memory.
    #[doc(hidden)]
    fn make_durable(&self) -> io::Result<()>;

    /// Returns a reader for a snapshot of the current state.
    #[doc(hidden)]
    fn save(&self) -> io::Result<Box<dyn Read + Send>>;

    /// Like `save`. A service also reports the progress and the errors of its encoding through the
    /// monitor.
    #[doc(hidden)]
    fn save_inspected(&self, _monitor: Arc<EncodingMonitor>) -> io::Result<Box<dyn Read + Send>> {
        self.save()
    }

    /// Like `save`, for the new group of a split on this host. See
    /// `DiskStateMachine::local_snapshot`.
    #[doc(hidden)]
    fn save_local(&self) -> io::Result<Box<dyn Read + Send>> {
        self.save()
    }

    /// Returns whether the host sends a snapshot while it reads it. See
    /// `DiskStateMachine::streams_snapshots`.
    #[doc(hidden)]
    fn wants_streams(&self) -> bool {
        false
    }

    /// Returns the data that `verify` compares in place of the snapshot, or that for the background.
    /// See `DiskStateMachine::data_to_verify`.
    #[doc(hidden)]
    fn chosen_data(&self, _is_background: bool) -> io::Result<Option<Box<dyn Read + Send>>> {
        Ok(None)
    }

    /// Replaces the state with a snapshot. Only a state machine on a disk stores `position` with
    /// it.
    #[doc(hidden)]
    fn load(&mut self, from: &mut dyn Read, position: &[u8]) -> io::Result<()>;

    /// Restores a large snapshot like `load`, without keeping its bytes in memory. Only a service
    /// supports this. After an error, the host calls `load` with the same data.
    #[doc(hidden)]
    fn load_stream(&mut self, _from: &mut dyn Read, _position: &[u8]) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }
}

impl<M: StateMachine> Machine for M {
    type Output = <M as StateMachine>::Output;

    const HAS_DISK: bool = false;

    fn prepare(&mut self, command: &Command<'_>, _: Option<Timestamp>) -> Result<(), String> {
        known(self.knows(command.data))
    }

    fn apply_now(&mut self, command: &Command<'_>) -> Option<Self::Output> {
        Some(self.apply(command))
    }

    fn stored_position(&self) -> io::Result<Option<Bytes>> {
        Ok(None)
    }

    fn make_durable(&self) -> io::Result<()> {
        Ok(())
    }

    fn save(&self) -> io::Result<Box<dyn Read + Send>> {
        self.snapshot()
    }

    fn load(&mut self, from: &mut dyn Read, _: &[u8]) -> io::Result<()> {
        self.restore(from)
    }
}

impl<M: DiskStateMachine> Machine for OnDisk<M> {
    type Output = M::Output;

    const HAS_DISK: bool = true;

    fn prepare(&mut self, command: &Command<'_>, _: Option<Timestamp>) -> Result<(), String> {
        known(self.0.knows(command.data))
    }

    fn apply_all(
        &mut self,
        commands: &[Command<'_>],
        finish: impl FnOnce(Vec<Self::Output>) -> Bytes,
    ) -> io::Result<()> {
        self.0.apply(commands, finish)
    }

    fn stored_position(&self) -> io::Result<Option<Bytes>> {
        self.0.position()
    }

    fn make_durable(&self) -> io::Result<()> {
        self.0.flush()
    }

    fn save(&self) -> io::Result<Box<dyn Read + Send>> {
        self.0.snapshot()
    }

    fn save_local(&self) -> io::Result<Box<dyn Read + Send>> {
        self.0.local_snapshot()
    }

    fn wants_streams(&self) -> bool {
        self.0.streams_snapshots()
    }

    fn chosen_data(&self, is_background: bool) -> io::Result<Option<Box<dyn Read + Send>>> {
        match is_background {
            true => self.0.data_to_compare(),
            false => self.0.data_to_verify(),
        }
    }

    fn load(&mut self, from: &mut dyn Read, position: &[u8]) -> io::Result<()> {
        self.0.restore(from, position)
    }
}

/// Converts the result of `knows` into that of `prepare`, whose error makes the replica pause.
fn known(is_known: bool) -> Result<(), String> {
    if is_known {
        Ok(())
    } else {
        Err("the state machine does not know it".to_owned())
    }
}

/// Returns the message of a panic.
pub(crate) fn panic_message(panic: &(dyn Any + Send)) -> &str {
    let text = panic.downcast_ref::<String>().map(String::as_str);
    text.or(panic.downcast_ref().copied())
        .unwrap_or("no message")
}
