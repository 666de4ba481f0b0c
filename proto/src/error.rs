//! Decoding errors.
//!
//! Owns [`DecodeError`], which names the invalid field, its offset in the input, and the reason.
//! The other modules create these errors when they decode.

use thiserror::Error;

/// The error that decoding returns if the bytes do not match the schema, or if a value in them is
/// invalid.
#[derive(Clone, Copy, Debug, Error, PartialEq, Eq, Hash)]
#[error("{field} at byte {offset}: {reason}")]
pub struct DecodeError {
    field: &'static str,
    offset: usize,
    reason: Reason,
}

impl DecodeError {
    #[cold]
    pub(crate) const fn new(field: &'static str, offset: usize, reason: Reason) -> Self {
        Self {
            field,
            offset,
            reason,
        }
    }

    /// Returns the name of the invalid field in the schema, such as `Message.log_term`. If the
    /// schema does not contain the field, returns only the name of the message that contains it.
    #[must_use]
    pub const fn field(&self) -> &'static str {
        self.field
    }

    /// Returns the offset of the invalid field, in bytes from the start of the input.
    ///
    /// A missing field has no offset. If a node id, a term or an index is missing, this method
    /// returns the length of the input. If all entries of a message are missing, it returns zero.
    #[must_use]
    pub const fn offset(&self) -> usize {
        self.offset
    }

    /// Returns the reason for the error.
    #[must_use]
    pub const fn reason(&self) -> Reason {
        self.reason
    }
}

/// The reason for a [`DecodeError`].
///
/// Drop such a message of a peer. If the bytes come from your disk, the disk has lost data.
/// Then remove the node from its group, and add one with an empty disk and a new id.
#[derive(Clone, Copy, Debug, Error, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Reason {
    /// The bytes are not valid protobuf. The input ends within the field, a length exceeds the
    /// input, a number has too many bytes, or groups are nested too deeply.
    #[error("the bytes are cut off or malformed")]
    Malformed,
    /// The field has another wire type in the input than in the schema.
    #[error("the field has another wire type than in the schema")]
    WrongForm,
    /// A term or an index is above [`Term::MAX`](almadia::Term::MAX), the highest valid value of
    /// both.
    #[error("the number is too large for a term or an index")]
    TooLarge,
    /// The field is an enum, and the enum has no variant with this number.
    #[error("the enum has no variant with the number {0}")]
    UnknownVariant(u64),
    /// The message is of a kind that a raft-rs node sends only to itself. Peers must not send it.
    /// The value is the number of the kind.
    #[error("peers must not send messages of kind {0}")]
    LocalKind(u64),
    /// A node id is zero or missing.
    #[error("the node id is missing or zero")]
    NoNode,
    /// The term or the index of an entry is zero or missing.
    #[error("the term or the index of the entry is missing or zero")]
    NoPosition,
    /// The entries do not continue the log. Their indexes are not consecutive, or an entry has a
    /// lower term than an earlier entry.
    #[error("the entries are not consecutive")]
    OutOfOrder,
    /// The message has the wrong number of entries. A message with proposals needs at least one
    /// entry, and a message for a read needs exactly one.
    #[error("the message has the wrong number of entries")]
    WrongEntryCount,
}
