//! State machines: the traits that a user implements, and the replicated state around them.
//!
//! * This file defines [`StateMachine`], `disk` the kind with its own disk, `output` their results, and `service` what a service adds.
//! * `replica` applies the entries that `command` encodes. `state` is the data beside the state machine, with `results` against
//!   repeated writes, and the groups in `group_list` and `group_file`. `items` collects the data for consistency checks.
//! * `fence` decides whether a fenced write is applied.
//! * `shared` lets jobs and handles use a replica. `applier` and `saving` are its jobs, and `callers` receive the results.
//! * `losses` records what the state of a service lacks during an upgrade, and `history` keeps the data that still has it.
//! * `opening` restores a group from the directory, and `recovery` continues it in a recovered cluster.

mod applier;
mod callers;
pub(crate) mod command;
mod disk;
mod fence;
mod group_file;
mod group_list;
mod history;
mod inert;
mod items;
mod lock;
mod losses;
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

use std::io::{self, Read};

use almadia::LogIndex;

pub(crate) use self::applier::{Applier, MachineReport, SaveReason, SaveReport, TrialEncoding};
pub(crate) use self::callers::{
    Caller, Callers, Delivery, QUEUE_BYTES, Reader, WRITE_BYTES, Waiter, answer,
};
pub(crate) use self::command::{
    Decoded, LogCommand, TransactionRequest, child_in, is_routed, is_split_completion,
    is_transaction_request, is_write, reset_in, written_data,
};
pub use self::disk::{DiskStateMachine, Machine, OnDisk};
pub(crate) use self::fence::{Guard, Period, applied_result, fenced_output};
pub(crate) use self::group_file::GroupFile;
pub(crate) use self::group_list::GroupListChanges;
pub(crate) use self::inert::{is_inert, with_inert_flag};
pub(crate) use self::items::{Contents, Hashes, Items};
pub use self::losses::Losses;
pub(crate) use self::losses::{LossSummary, ReplacementReasons};
pub(crate) use self::opening::{Backup, Create, Opening, PlacedSource, StateSource};
pub use self::output::Output;
pub(crate) use self::recovery::{begin_with_state, replace_log, replay};
pub(crate) use self::replaced::Replaced;
pub(crate) use self::replica::{Applied, Replica, ReplicaBackup, Task, first_voters};
pub(crate) use self::results::{MAX_UNFINISHED, Origin, RequestId};
pub(crate) use self::saving::{Saved, Saving};
pub use self::service::{
    CheckKind, EncodingMonitor, IsSame, ServiceHooks, ServiceSchedule, Timestamp,
};
pub(crate) use self::service::{EncodingFlaw, HasKey, Mismatch, NeedsVersion, Spool, StepCounter};
pub(crate) use self::shared::{
    AnyReplica, ComparedCopy, SharedReplica, StateSummary, guarded, while_opening,
};
pub(crate) use self::state::Owner;
pub(crate) use self::streaming::{SnapshotPacer, pause_after};

/// A state machine that keeps its state in memory.
///
/// Every host applies the same commands in the same order, so all hosts reach the same state. If your state is in a database,
/// implement [`DiskStateMachine`] instead.
///
/// The new state and the result of [`apply`](Self::apply) must depend only on the old state and the command. Time, random numbers
/// and the iteration order of a `HashMap` would lead to different states on the hosts. So use ordered collections, and put random
/// numbers into the command. A [`Service`](crate::Service) also receives a time, and needs no encoding.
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
    /// The type of the result of a command. The caller of [`write`](crate::Replicated::write) receives this result.
    type Output: Output;

    /// Applies a committed command. Returns its result.
    ///
    /// The host applies each command only once, even if it had to send the command several times.
    ///
    /// This method must not panic. After a panic, the state machine stops on every host at this command. It stops there again
    /// after each restart, until you correct the code.
    ///
    /// This method must not wait for a call to any group of this host, because groups share threads.
    fn apply(&mut self, command: &Command<'_>) -> Self::Output;

    /// Returns whether this program knows a command completely. Default: true. The result must not depend on the state.
    ///
    /// During an upgrade, a newer program can write commands that this one does not know. To skip them, or to answer them with an
    /// error, would make the replicas diverge. So return false. The replica then pauses before the command, and reports
    /// [`Problem::NeedsUpgrade`](crate::Problem::NeedsUpgrade). For an unknown snapshot, let [`restore`](Self::restore) return
    /// [`Unsupported`](io::ErrorKind::Unsupported) before it changes the state.
    ///
    /// Check commands before you write them. A command that no host knows pauses the whole group.
    fn knows(&self, _command: &[u8]) -> bool {
        true
    }

    /// Returns a reader for a copy of the whole current state.
    ///
    /// Another thread reads the copy while further commands are applied, so these commands must not change the copy.
    ///
    /// # Errors
    ///
    /// If you cannot create a snapshot now. The host asks again later.
    fn snapshot(&self) -> io::Result<Box<dyn Read + Send>>;

    /// Replaces the whole state with the state in a snapshot. `from` contains the data that [`snapshot`](Self::snapshot) has
    /// returned.
    ///
    /// # Errors
    ///
    /// If the snapshot cannot be read. The state may then be incomplete, so reads fail until a later call succeeds. A running host
    /// calls this method again, except after [`InvalidData`](io::ErrorKind::InvalidData) and [`NotFound`](io::ErrorKind::NotFound).
    fn restore(&mut self, from: &mut dyn Read) -> io::Result<()>;
}

/// The state machine for a first group that only keeps the members, because all data is in other groups.
impl StateMachine for () {
    type Output = ();

    fn apply(&mut self, _: &Command<'_>) {}

    fn snapshot(&self) -> io::Result<Box<dyn Read + Send>> {
        Ok(Box::new(io::empty()))
    }

    fn restore(&mut self, _: &mut dyn Read) -> io::Result<()> {
        Ok(())
    }
}

/// A committed command that has to be applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Command<'a> {
    /// The index of the command in the log. It is the same on every host, and higher than the index of the previous command.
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
