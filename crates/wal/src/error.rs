//! The errors of a [`Wal`](crate::Wal).

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use thiserror::Error;

use crate::log::LogError;

/// Why a [`Wal`](crate::Wal) cannot be opened, or why a write has failed.
#[derive(Clone, Debug, Error)]
#[non_exhaustive]
pub enum WalError {
    /// The directory cannot be created or locked. Check its path and its permissions.
    #[error("the directory {} cannot be used: {error}", path.display())]
    Directory {
        /// The path of the directory.
        path: PathBuf,
        /// The error of the operating system.
        #[source]
        error: Arc<io::Error>,
    },
    /// Another process, or another `Wal` of this process, has the directory open.
    #[error("the directory {} is in use. End the other process, or drop all clones of the other `Wal`", .0.display())]
    InUse(PathBuf),
    /// A host or a plain [`Log`](crate::log::Log) has written the log in this directory.
    #[error(
        "the directory contains the log of almadia-host or of another program. Use a directory of its own"
    )]
    OtherLog,
    /// The number of starts is unreadable, or cannot rise any more.
    #[error("the log cannot count this start. Start as a new member with an empty directory")]
    Starts,
    /// The files cannot be read or written.
    #[error(transparent)]
    Log(Arc<LogError>),
    /// The system has refused to start a thread. Raise its limit for threads, and start again.
    #[error("a thread of the log cannot start: {0}")]
    Thread(#[source] Arc<io::Error>),
    /// The writer thread has panicked.
    #[error("the writer of the log has stopped. Restart the process")]
    Stopped,
    /// A callback has called [`Pending::wait`](crate::Pending::wait), which would never return. The
    /// work itself continues.
    #[error("a callback of the log waits for the log. Wait on another thread")]
    WaitInCallback,
}

impl WalError {
    /// Returns whether the error means that the disk is full.
    #[must_use]
    pub fn is_disk_full(&self) -> bool {
        matches!(self, Self::Log(error) if error.is_disk_full())
    }
}

impl From<LogError> for WalError {
    fn from(error: LogError) -> Self {
        Self::Log(Arc::new(error))
    }
}
