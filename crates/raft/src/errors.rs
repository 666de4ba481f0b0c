//! The errors of this crate. Their texts begin with those of raft 0.7, because programs search for
//! these.

use std::error::Error as StdError;
use std::io;

use thiserror::Error;

use crate::codec::CodecError;

/// The reason why a call has failed.
#[derive(Debug, Error)]
pub enum Error {
    /// The disk has failed, or the data is invalid.
    #[error("{0}")]
    Io(#[from] io::Error),
    /// The storage has returned an error.
    #[error("{0}")]
    Store(#[from] StorageError),
    /// The message cannot come from another node, because it is of a kind that only the node itself
    /// may create.
    #[error(
        "raft: cannot step raft local message; only the node itself may create this kind of message"
    )]
    StepLocalMsg,
    /// The sender of the message is not a member of the cluster.
    #[error("raft: cannot step as peer not found; the sender is not a member of the cluster")]
    StepPeerNotFound,
    /// The proposal was not accepted. Try again later.
    #[error("raft: proposal dropped; try again later")]
    ProposalDropped,
    /// A setting is wrong.
    #[error("{0}")]
    ConfigInvalid(String),
    /// A message cannot be encoded or decoded.
    #[error("protobuf codec error {0:?}")]
    CodecError(#[from] CodecError),
    /// The node already belongs to this set of nodes.
    #[error("The node {id} already exists in the {set} set.")]
    Exists {
        /// The id of the node.
        id: u64,
        /// The name of the set.
        set: &'static str,
    },
    /// The node does not belong to this set of nodes.
    #[error("The node {id} is not in the {set} set.")]
    NotExists {
        /// The id of the node.
        id: u64,
        /// The name of the set.
        set: &'static str,
    },
    /// The membership change is impossible.
    #[error("{0}")]
    ConfChangeError(String),
    /// The request for a snapshot was not accepted.
    #[error("raft: request snapshot dropped; try again later")]
    RequestSnapshotDropped,
}

impl Error {
    /// Wraps an error for which raft 0.7 has no variant.
    pub(crate) fn other(error: impl Into<Box<dyn StdError + Send + Sync>>) -> Self {
        Self::Io(io::Error::new(io::ErrorKind::InvalidData, error))
    }
}

impl PartialEq for Error {
    fn eq(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::StepPeerNotFound, Self::StepPeerNotFound)
            | (Self::ProposalDropped, Self::ProposalDropped)
            | (Self::StepLocalMsg, Self::StepLocalMsg)
            | (Self::RequestSnapshotDropped, Self::RequestSnapshotDropped) => true,
            (Self::Store(one), Self::Store(other)) => one == other,
            (Self::Io(one), Self::Io(other)) => one.kind() == other.kind(),
            (Self::ConfigInvalid(one), Self::ConfigInvalid(other))
            | (Self::ConfChangeError(one), Self::ConfChangeError(other)) => one == other,
            _ => false,
        }
    }
}

/// The reason why a storage cannot return the requested data.
#[derive(Debug, Error)]
pub enum StorageError {
    /// The requested entries were removed from the log, because a snapshot contains them.
    #[error("log compacted")]
    Compacted,
    /// The log ends before the requested entries.
    #[error("log unavailable")]
    Unavailable,
    /// The storage is still fetching the requested entries. Call
    /// [`RawNode::on_entries_fetched`](crate::RawNode::on_entries_fetched) when they are available.
    #[error("log is temporarily unavailable")]
    LogTemporarilyUnavailable,
    /// The snapshot is older than the log.
    #[error("snapshot out of date")]
    SnapshotOutOfDate,
    /// The storage is still creating the snapshot. The node asks for it again later.
    #[error("snapshot is temporarily unavailable")]
    SnapshotTemporarilyUnavailable,
    /// Any other error.
    #[error("unknown error {0}")]
    Other(#[from] Box<dyn StdError + Sync + Send>),
}

impl PartialEq for StorageError {
    fn eq(&self, other: &Self) -> bool {
        matches!(
            (self, other),
            (Self::Compacted, Self::Compacted)
                | (Self::Unavailable, Self::Unavailable)
                | (
                    Self::LogTemporarilyUnavailable,
                    Self::LogTemporarilyUnavailable
                )
                | (Self::SnapshotOutOfDate, Self::SnapshotOutOfDate)
                | (
                    Self::SnapshotTemporarilyUnavailable,
                    Self::SnapshotTemporarilyUnavailable
                )
        )
    }
}

/// The result of a call that can fail with an error of this crate.
pub type Result<T> = std::result::Result<T, Error>;
