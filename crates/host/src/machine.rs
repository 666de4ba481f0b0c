//! State machines: the traits that a user implements, and the replicated state around them.
//!
//! A [`Replica`] wraps the user's state machine in the data that the host replicates with it: the
//! members, the list of groups, and the results of recent writes. Hosts retry their writes, so the
//! log can contain a write several times. The stored results turn this into exactly-once
//! application.
//!
//! **Invariant:** the state of a replica depends only on its log. The data of the host and that of
//! the state machine are always saved together, at the same entry: in one snapshot, or in one
//! transaction of a [`DiskStateMachine`]. For such a transaction, the data of the host is encoded
//! as the position.
//!
//! The way of a committed entry:
//!
//! 1. `Applier::add` queues it. A job calls `Applier::run`, which takes as many entries as the
//!    state machine applies in a short time.
//! 2. `AnyReplica::perform` locks the state against readers, and turns a panic of the user's code
//!    into an error.
//! 3. `Replica::take_command` decodes the command. `Requests::admit` detects a duplicate, which
//!    gets the stored result.
//! 4. `Replica::execute` checks the fence, and applies the command. A state machine on a disk gets
//!    the whole batch in `Replica::complete`, as one transaction.
//! 5. `Applier::perform` reports the outcome to the engine, and then `answer` passes the results to
//!    the waiting callers.
//!
//! The way of the state to the disk and back:
//!
//! * `Applier::save` flushes a state machine on a disk, or copies the state. `Saving::step` writes
//!   the copy while further entries are applied.
//! * During an upgrade, the state of a service can lack fields of another program version.
//!   `LossSummary::keeps_history` then prevents its snapshot from replacing the data that still has
//!   them.
//! * At a start, `Opening::open` loads the later one of the position and the last snapshot. The log
//!   supplies the entries after it.

mod applier;
mod callers;
pub(crate) mod command;
mod disk;
mod fence;
mod group_file;
mod group_list;
mod history;
mod items;
mod label;
mod lock;
mod losses;
mod newer_formats;
pub(crate) mod opening;
mod output;
pub(crate) mod recovery;
mod replaced;
pub(crate) mod replica;
pub(crate) mod results;
mod saving;
mod service;
pub(crate) mod shared;
pub(crate) mod state;
mod streaming;

use std::any::TypeId;
use std::io::{self, Read};

use almadia::LogIndex;

pub(crate) use self::applier::{
    Answerer, Applier, ApplyScope, MachineReport, SaveReason, SaveReport, TrialEncoding,
};
pub(crate) use self::callers::{
    Caller, Callers, Delivery, QUEUE_BYTES, Reader, WRITE_BYTES, Waiter, answer,
};
pub(crate) use self::command::{
    Decoded, LogCommand, TransactionRequest, child_in, is_routed, is_split_completion,
    is_transaction_entry, is_transaction_request, is_write, request_id, reset_in, written_data,
};
pub(crate) use self::disk::panic_message;
pub use self::disk::{DiskStateMachine, Machine, OnDisk};
pub(crate) use self::fence::{Guard, Period, applied_result, fenced_output};
pub(crate) use self::group_file::GroupFile;
pub(crate) use self::group_list::GroupListChanges;
pub(crate) use self::items::{Contents, Hashes, Items};
pub(crate) use self::label::{BackupHead, with_label};
pub use self::losses::Losses;
pub(crate) use self::losses::{LossSummary, ReplacementReasons};
pub(crate) use self::newer_formats::has_newer_formats;
pub(crate) use self::opening::{Backup, Create, Opening, PlacedSource, StateSource};
pub use self::output::Output;
pub(crate) use self::recovery::{begin_with_state, replace_log, replay};
pub(crate) use self::replaced::Replaced;
pub(crate) use self::replica::{Applied, Progress, Replica, ReplicaBackup, Task, first_voters};
pub(crate) use self::results::{MAX_UNFINISHED, Origin, RequestId, stored_bytes};
pub(crate) use self::saving::{Saved, Saving};
pub use self::service::{
    CheckKind, EncodingMonitor, IsSame, ServiceHooks, ServiceSchedule, Timestamp,
};
pub(crate) use self::service::{EncodingFlaw, HasKey, Mismatch, NeedsVersion, Spool, StepCounter};
pub(crate) use self::shared::{
    AnyReplica, ComparedCopy, SharedReplica, StateSummary, guarded, while_opening,
};
pub(crate) use self::state::BackupLabel;
pub(crate) use self::state::Owner;
pub(crate) use self::streaming::{SnapshotPacer, pause_after};

/// A state machine that keeps its state in memory.
///
/// Every host applies the same commands in the same order, so all hosts reach the same state. If
/// your state is in a database, implement [`DiskStateMachine`] instead.
///
/// The new state and the result of [`apply`](Self::apply) must depend only on the old state and the
/// command. Time, random numbers and the iteration order of a `HashMap` would lead to different
/// states on the hosts. So use ordered collections, and put random numbers into the command. A
/// [`Service`](crate::Service) also receives a time, and needs no encoding.
///
/// Old and new programs apply the same log during an upgrade. So never change the meaning of a
/// command: add a new one, implement [`knows`](Self::knows), and send it only after all hosts are
/// upgraded. The hosts also compare the bytes of the results. To change these bytes, set
/// [`on_divergence`](crate::HostBuilder::on_divergence) to `Report` during the upgrade.
///
/// ```
/// use std::io::{self, Read};
///
/// use almadia_host::{Command, StateMachine};
///
/// #[derive(Default)]
/// struct Counter(u64);
///
/// impl StateMachine for Counter {
///     type Output = u64;
///
///     fn apply(&mut self, command: &Command<'_>) -> u64 {
///         self.0 += command.data.len() as u64;
///         self.0
///     }
///
///     fn snapshot(&self) -> io::Result<Box<dyn Read + Send>> {
///         Ok(Box::new(io::Cursor::new(self.0.to_le_bytes())))
///     }
///
///     fn restore(&mut self, from: &mut dyn Read) -> io::Result<()> {
///         let mut bytes = [0; 8];
///         from.read_exact(&mut bytes)?;
///         self.0 = u64::from_le_bytes(bytes);
///         Ok(())
///     }
/// }
/// ```
pub trait StateMachine: Send + Sync + 'static {
    /// The type of the result of a command. The caller of [`write`](crate::Replicated::write)
    /// receives this result.
    type Output: Output;

    /// Applies a committed command. Returns its result.
    ///
    /// The host applies each command only once, even if it had to send the command several times.
    ///
    /// This method must not panic. After a panic, the state machine stops on every host at this
    /// command. It stops there again after each restart, until you correct the code.
    ///
    /// This method must not wait for a call to any group of this host, because groups share
    /// threads.
    fn apply(&mut self, command: &Command<'_>) -> Self::Output;

    /// Returns whether this program knows a command completely. Default: true. The result must not
    /// depend on the state.
    ///
    /// During an upgrade, a newer program can write commands that this one does not know. To skip
    /// them, or to answer them with an error, would make the replicas diverge. So return false. The
    /// replica then pauses before the command, and reports
    /// [`Problem::NeedsUpgrade`](crate::Problem::NeedsUpgrade). For an unknown snapshot, let
    /// [`restore`](Self::restore) return [`Unsupported`](io::ErrorKind::Unsupported) before it
    /// changes the state.
    ///
    /// Check commands before you write them. A command that no host knows pauses the whole group.
    fn knows(&self, _command: &[u8]) -> bool {
        true
    }

    /// Returns a reader for a copy of the whole current state.
    ///
    /// Another thread reads the copy while further commands are applied, so these commands must not
    /// change the copy.
    ///
    /// # Errors
    ///
    /// If you cannot create a snapshot now. The host asks again later.
    fn snapshot(&self) -> io::Result<Box<dyn Read + Send>>;

    /// Replaces the whole state with the state in a snapshot. `from` contains the data that
    /// [`snapshot`](Self::snapshot) has returned.
    ///
    /// # Errors
    ///
    /// If the snapshot cannot be read. The state may then be incomplete, so reads fail until a
    /// later call succeeds. A running host calls this method again, except after
    /// [`InvalidData`](io::ErrorKind::InvalidData) and [`NotFound`](io::ErrorKind::NotFound).
    fn restore(&mut self, from: &mut dyn Read) -> io::Result<()>;
}

/// The state machine for a first group that only keeps the members, because all data is in other
/// groups. It refuses the data of another state machine, which it would discard. In a group other
/// than the first one, it recognizes such data only by a snapshot.
impl StateMachine for () {
    type Output = ();

    fn apply(&mut self, _: &Command<'_>) {}

    fn snapshot(&self) -> io::Result<Box<dyn Read + Send>> {
        Ok(Box::new(io::empty()))
    }

    fn restore(&mut self, from: &mut dyn Read) -> io::Result<()> {
        match io::copy(&mut from.take(1), &mut io::sink())? {
            0 => Ok(()),
            _ => Err(io::Error::new(io::ErrorKind::Unsupported, FOREIGN_DATA)),
        }
    }
}

/// Why `()` refuses a snapshot, a log or a backup.
pub(crate) const FOREIGN_DATA: &str = "it has the data of a state machine, which `()` would discard. Pass that state machine in place of `()`";

/// Returns whether a state machine is `()`.
pub(crate) fn is_stateless<M: Machine>() -> bool {
    TypeId::of::<M>() == TypeId::of::<()>()
}

/// A committed command that has to be applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Command<'a> {
    /// The index of the command in the log. It is the same on every host, and higher than the index
    /// of the previous command.
    pub index: LogIndex,
    /// The data that the caller of `write` has passed.
    pub data: &'a [u8],
}

impl<'a> Command<'a> {
    /// Creates a command, for tests of a state machine.
    #[must_use]
    pub const fn new(index: LogIndex, data: &'a [u8]) -> Self {
        Self { index, data }
    }
}
