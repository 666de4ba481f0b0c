//! The operations of clients on keys, and their results.
//!
//! Owns the limits of keys and values. Nodes store values of the types [`Write`] and [`Outcome`] on
//! their disks, in an encoding that identifies a variant by its position. So new variants must be
//! added at the end of these types.

use std::io;

use serde::{Deserialize, Serialize};
use thiserror::Error;

/// The maximum length of a key, in bytes.
pub(crate) const MAX_KEY: usize = 4 << 10;
/// The maximum length of a value, in bytes. If a request contains several writes, the total length
/// of their values has the same limit.
pub(crate) const MAX_VALUE: usize = 1 << 20;

/// A key and its value.
pub(crate) type Pair = (Vec<u8>, Vec<u8>);

/// The client and the number of a write. With this number, the write is applied only once, even if
/// the client sends it again.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Session {
    /// The name of the client. No other client may have the same name.
    pub(crate) client: String,
    /// The number of the write. The first number is 1, and each number is higher than the previous
    /// one.
    pub(crate) sequence: u64,
}

/// A change of the data.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Write {
    /// Sets the value of a key.
    Put {
        /// The key whose value is set.
        #[serde(with = "serde_bytes")]
        key: Vec<u8>,
        /// The new value of the key.
        #[serde(with = "serde_bytes")]
        value: Vec<u8>,
    },
    /// Removes a key.
    Delete {
        /// The key that is removed.
        #[serde(with = "serde_bytes")]
        key: Vec<u8>,
    },
    /// Compare-and-swap: sets the value of a key, or removes the key, but only if the key currently
    /// has the expected value. `None` stands for a key that does not exist.
    Cas {
        /// The key whose value is compared and changed.
        #[serde(with = "serde_bytes")]
        key: Vec<u8>,
        /// The value that the key must have now.
        #[serde(with = "serde_bytes")]
        expected: Option<Vec<u8>>,
        /// The new value. `None` removes the key.
        #[serde(with = "serde_bytes")]
        value: Option<Vec<u8>>,
    },
}

impl Write {
    /// Returns the key that the write changes.
    pub(crate) fn key(&self) -> &[u8] {
        match self {
            Self::Put { key, .. } | Self::Delete { key } | Self::Cas { key, .. } => key,
        }
    }
}

/// The result of a command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Outcome {
    /// The command has taken effect.
    Done,
    /// Nothing has changed, because a key does not have the expected value.
    Unequal {
        /// The key that does not have its expected value.
        key: Vec<u8>,
        /// The current value of the key.
        current: Option<Vec<u8>>,
    },
    /// Nothing has changed, because the key belongs to another region.
    OutsideOfRegion,
    /// Nothing has changed, because the client has already sent a write with a higher
    /// [`sequence`](Session::sequence).
    OldSequence {
        /// The number of the client's last write.
        last: u64,
    },
    /// Nothing has changed, because the region may have applied the same write before. It returns
    /// this result if all of these conditions are met:
    ///
    /// * The region does not remember the client.
    /// * The region has already forgotten at least one client, which may be this one.
    /// * The [`sequence`](Session::sequence) of the write is not 1.
    UnknownClient,
    /// Nothing has changed, because the requested change does not fit the current members of the
    /// region, or its kind.
    ImpossibleChange,
    /// Nothing has changed, because the node has an older release that does not know the command.
    Unintelligible,
    /// Nothing has changed, because the region refuses writes for a moment while a backup begins.
    Held,
    /// Like [`Unequal`](Self::Unequal), but the current value is too long to be part of the
    /// outcome.
    UnequalLarge {
        /// The key that does not have its expected value.
        key: Vec<u8>,
    },
}

/// Why a request has no result.
#[derive(Debug, Error)]
pub(crate) enum ServiceError {
    /// The request is invalid, so sending it again does not help.
    #[error("{0}")]
    Invalid(String),
    /// Nothing was done. The same request can succeed later.
    #[error("not done: {0}; try again")]
    Unavailable(String),
    /// The request may have been carried out, or may be carried out later.
    #[error(
        "it is unknown whether this was done: {0}; read the key before you write again, or number your writes with `client` \
         and `sequence`, so that you can safely repeat them"
    )]
    OutcomeUnknown(String),
    /// A procedure of an operator may have done some of its steps, which stay in effect. It can be
    /// repeated.
    #[error("{0}; repeat the command to complete it")]
    Incomplete(String),
    /// Nothing was done, because a disk is full.
    #[error("not done: {0}")]
    Full(String),
    /// The state cannot be read.
    #[error(transparent)]
    State(#[from] io::Error),
}

/// The writes that a read must contain.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Consistency {
    /// All writes that had returned before the read began.
    #[default]
    Linearizable,
    /// The same writes as for [`Linearizable`](Self::Linearizable), with one exception: recent
    /// writes can be missing if the clocks of the nodes run at different speeds, or if a node was
    /// suspended.
    Lease,
    /// Only the writes that this node has already applied.
    Stale,
}

/// Returns the error for an invalid request, with this reason.
pub(crate) fn invalid(reason: &str) -> ServiceError {
    ServiceError::Invalid(reason.to_owned())
}

/// Checks that there are writes, and that their keys and values are not too long.
///
/// # Errors
///
/// If there are no writes, or a key or a value is too long.
pub(crate) fn check_writes(writes: &[Write]) -> Result<(), ServiceError> {
    if writes.is_empty() {
        return Err(invalid(
            "the batch is empty; it must contain at least one write",
        ));
    }
    let mut bytes = 0;
    for write in writes {
        check_key(write.key())?;
        let length = |value: &Option<Vec<u8>>| value.as_ref().map_or(0, Vec::len);
        bytes += match write {
            Write::Put { value, .. } => value.len(),
            Write::Delete { .. } => 0,
            Write::Cas {
                expected, value, ..
            } => length(expected).max(length(value)),
        };
    }
    check_values(bytes)
}

/// Checks the total length of the values of one write.
///
/// # Errors
///
/// If they are too long.
pub(crate) fn check_values(bytes: usize) -> Result<(), ServiceError> {
    match bytes > MAX_VALUE {
        true => Err(ServiceError::Invalid(format!(
            "the values are too large: they have {bytes} bytes, and the maximum for one write is {MAX_VALUE} bytes"
        ))),
        false => Ok(()),
    }
}

/// Checks the length of a key.
///
/// # Errors
///
/// If the key is empty or too long.
pub(crate) fn check_key(key: &[u8]) -> Result<(), ServiceError> {
    match key.len() {
        0 => Err(invalid("a key has at least one byte")),
        1..=MAX_KEY => Ok(()),
        length => Err(ServiceError::Invalid(format!(
            "the key has {length} bytes, but {MAX_KEY} is the most"
        ))),
    }
}
