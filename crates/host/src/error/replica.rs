//! The errors of a replica.

use std::io;

use almadia::{LogId, StorageError};
use thiserror::Error;

/// The reason why a group cannot continue on this host.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum ReplicaError {
    /// The log contains a command that this release does not know, because a later release has
    /// written it.
    #[error("entry {0:?} requires a later release. Install the release that the other hosts use")]
    UnknownCommand(LogId),
    /// Entries are missing between these two entries.
    #[error(
        "the entries between {0:?} and {1:?} are missing. Start this host with an empty directory, and keep the old one"
    )]
    Gap(LogId, LogId),
    /// The snapshot has a format that this release does not know.
    #[error(
        "the snapshot has an unknown format. Use the release that has written it, or a later release"
    )]
    UnknownSnapshot,
    /// The snapshot cannot be read. Repair the disk. If the file is damaged, start this host with
    /// an empty directory while the other hosts are healthy, and keep the old one.
    #[error("the snapshot cannot be read: {0}")]
    Io(#[from] io::Error),
    /// The log cannot be read.
    #[error(transparent)]
    Log(#[from] StorageError),
    /// The disk fails or is full, so the state machine cannot apply commands or restore a snapshot
    /// now. Repair the disk of the state machine. A running host tries again by itself.
    #[error("the state machine cannot store its state: {0}")]
    Disk(#[source] io::Error),
    /// The data of the state machine does not match the log. It belongs to another host directory,
    /// or the state machine has lost data.
    #[error(
        "the state machine ends with entry {0:?}, which does not match the log. Start with an empty directory and an empty \
         state machine, and keep the old ones"
    )]
    OtherDirectory(LogId),
    /// The state machine has returned a wrong number of results. The values are the number of
    /// commands and the number of results.
    #[error("the state machine has returned {1} results for {0} commands. Correct its `apply`")]
    Results(usize, usize),
    /// The data of the state machine, or a snapshot, belongs to another cluster or to another
    /// group.
    #[error(
        "the data belongs to group {group} of cluster {cluster}. Use the data of this host, or start with an empty directory and \
         an empty state machine, and keep the old ones"
    )]
    OtherOwner {
        /// The id of the cluster that the data names.
        cluster: u64,
        /// The id of the group that the data names.
        group: u64,
    },
    /// The state machine has panicked.
    #[error(
        "the state machine has panicked {place}: {message}. Correct its code, and start the host again"
    )]
    Panicked {
        /// The work of the state machine, for example "at the command with index 7".
        place: String,
        /// The message of the panic.
        message: String,
    },
    /// The program does not know a command, a snapshot, or the version of the group.
    #[error(
        "this program cannot use {0}. Install the program that the other hosts use, or correct this one if it is the newest"
    )]
    NeedsUpgrade(String),
    /// The replica has [diverged](crate::Problem::Diverged) between these two indexes.
    #[error(
        "this replica has diverged from the others between the indexes {0} and {1}. Correct the program, and start the host with an \
         empty directory. Keep the old one"
    )]
    Diverged(u64, u64),
    /// The file `groups` in the directory is missing or damaged, or cannot be read.
    #[error(
        "the file `groups` beside the log cannot be read: {0}. Put it back, or start with an empty directory and an empty state machine, and keep the old ones"
    )]
    GroupFile(#[source] io::Error),
}

/// A snapshot that a replica has to restore is missing or damaged.
#[derive(Debug, Error)]
#[error(transparent)]
struct LostState(io::Error);

impl ReplicaError {
    /// Wraps an I/O error with a marker that `is_lost_state` recognizes. Its kind and its text stay
    /// the same.
    pub(crate) fn of_lost_state(error: io::Error) -> Self {
        Self::Io(io::Error::new(error.kind(), LostState(error)))
    }

    pub(crate) fn is_lost_state(&self) -> bool {
        matches!(self, Self::Io(error) if error.get_ref().is_some_and(|it| it.is::<LostState>()))
    }
}

/// Returns whether a state machine reports that it does not know the format of a snapshot.
pub(crate) fn is_unknown(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::Unsupported && error.raw_os_error().is_none()
}
