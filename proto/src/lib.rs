//! Encodes and decodes the messages and stored values of [`almadia`], in the wire format of raft-rs
//! 0.7.
//!
//! [`Encode`] and [`Decode`] work for messages, entries, hard states, memberships and snapshots.
//! Membership changes implement `Encode`, and [`decode_conf_change`] and [`decode_conf_change_v2`]
//! decode them.
//!
//! raft-rs 0.7 can read the encoded bytes. This crate can read the bytes of both codecs of raft-rs,
//! `protobuf` and `prost`. So you can upgrade a cluster of raft-rs nodes one node at a time, and
//! each node keeps its log. The schema is `proto/eraftpb.proto`, which explains each field.
//!
//! ```
//! use almadia::{Body, Message, NodeId, Term};
//! use almadia_proto::{Decode, Encode};
//!
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let [from, to] = [1, 2].map(NodeId::new).map(Option::unwrap);
//! let message = Message { to, from, term: Term(3), body: Body::TimeoutNow };
//! let bytes = message.encode();
//! assert_eq!(*bytes, [0x08, 14, 0x10, 2, 0x18, 1, 0x20, 3]);
//! assert_eq!(Message::decode(bytes)?, message);
//! # Ok(())
//! # }
//! ```
//!
//! # Input from peers
//!
//! Decoding returns a value of an almadia type. If the input is invalid, decoding returns a
//! [`DecodeError`] that names the invalid field and its offset. Decoding has these properties, even
//! if the input comes from a hostile peer:
//!
//! * It never panics.
//! * It copies no payload. Data, contexts and snapshots share the memory of the received [`Bytes`].
//! * It allocates memory only for bytes that were received, even if a length in the input is
//!   larger.
//! * It skips unknown fields, and accepts fields in any order. It accepts both protobuf encodings
//!   of a list of numbers, packed and unpacked.
//!
//! The shared memory is freed only when all values that use it are dropped. So one small entry can
//! keep a whole receive buffer in memory. To prevent this, receive each message into its own
//! buffer, as transports with framing do. Copy payloads that you cache for a long time.
//!
//! A decoded message is well-formed, but the node may still have to reject it, for example because
//! it is for another node. [`RawNode::step`](almadia::RawNode::step) checks this.
//!
//! # Values that change on the wire
//!
//! If you encode a value and decode the bytes, you usually get an equal value. There are three
//! exceptions, and none of them affects the receiver:
//!
//! * An [`AppendEntriesResponse::TermOutdated`](almadia::AppendEntriesResponse::TermOutdated) is
//!   decoded as `Accepted`, with both indexes zero. The receiver needs only the term of the
//!   message, which stays the same.
//! * An encoded [`Body::TransferLeader`](almadia::Body::TransferLeader) has only one field for two
//!   nodes: the sender, and the transferee, which is to become the leader. The field contains the
//!   transferee. So in the decoded message, the transferee is also the sender.
//! * A [`Token::Bytes`](almadia::Token::Bytes) that looks like an encoded number is decoded as
//!   [`Token::Number`](almadia::Token::Number). Empty bytes are decoded as
//!   [`Token::None`](almadia::Token::None). This has no effect, because receivers only return
//!   tokens unchanged.
//!
//! A [`Token::Number`](almadia::Token::Number) is encoded as eight bytes. In the messages of a
//! read, the id of the requesting node precedes these bytes. So two nodes never send the same
//! token. This is necessary because a raft-rs leader identifies a read only by its token. A
//! follower of `almadia-raft` puts a further token into the context of the entry. The decoded token
//! includes it, so that the answer returns it.
//!
//! If you decode a value that raft-rs has written and encode it again, the new bytes lack unknown
//! fields and the obsolete field `sync_log`. They can also differ for a membership change of node
//! 0, which has no effect. raft-rs can write this change as an addition or a removal, but this
//! crate always writes an addition.

/// Compiles the example of the README.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;

mod change;
#[cfg(any(feature = "prost-0_14", feature = "protobuf"))]
mod embedded;
mod entry;
mod error;
mod message;
mod multi;
mod pieces;
mod state;
mod wire;

use almadia::multi::{Parcel, Record};
use almadia::{Applied, ConfState, Entry, HardState, MembershipChange, Message, Snapshot};
use bytes::{BufMut, Bytes};

#[cfg(feature = "prost-0_14")]
pub use crate::embedded::prost_0_14;
#[cfg(feature = "protobuf")]
pub use crate::embedded::protobuf_3;
pub use crate::error::{DecodeError, Reason};
pub use crate::pieces::{Encoder, Pieces};
use crate::wire::{Fields, Reader, Writer};

/// A value that can be encoded in the wire format of raft-rs 0.7. Equal values always have the same
/// encoding.
pub trait Encode {
    /// Returns the length of the encoded value in bytes.
    fn encoded_len(&self) -> usize;

    /// Appends the encoded value to `buf`. Does not write the length of the value, so the transport
    /// must mark where a message ends.
    ///
    /// # Panics
    ///
    /// Panics if `buf` has no room for [`encoded_len`](Self::encoded_len) bytes and cannot grow.
    fn encode_to(&self, buf: &mut impl BufMut);

    /// Returns the encoded value in a new buffer.
    #[must_use]
    fn encode(&self) -> Bytes {
        let mut bytes = Vec::with_capacity(self.encoded_len());
        self.encode_to(&mut bytes);
        bytes.into()
    }
}

/// A value that can be decoded from the wire format of raft-rs 0.7.
pub trait Decode: Sized {
    /// Decodes `bytes`, which must contain exactly one encoded value.
    ///
    /// # Errors
    ///
    /// Returns an error if the bytes are malformed or a field is invalid. The error names the
    /// reason, the field and its offset.
    fn decode(bytes: Bytes) -> Result<Self, DecodeError>;
}

impl Decode for Message {
    fn decode(bytes: Bytes) -> Result<Self, DecodeError> {
        message::decode(bytes)
    }
}

/// Implements [`Encode`] for types that implement `Fields`, the internal trait that lists the
/// fields of a message.
macro_rules! encode_fields {
    ($($type:ty),*) => {
        $(
            impl Encode for $type {
                fn encoded_len(&self) -> usize {
                    self.len()
                }

                fn encode_to(&self, buf: &mut impl BufMut) {
                    Writer::write(self, buf);
                }
            }
        )*
    };
}

// A membership change is encoded in the form that it names, if that form can represent it.
encode_fields!(
    Message,
    Entry,
    HardState,
    ConfState,
    Snapshot,
    Applied,
    MembershipChange,
    Parcel,
    Record
);

/// Decodes a log entry. Returns an error if its term or its index is zero.
impl Decode for Entry {
    fn decode(bytes: Bytes) -> Result<Self, DecodeError> {
        entry::decode(bytes)
    }
}

impl Decode for HardState {
    fn decode(bytes: Bytes) -> Result<Self, DecodeError> {
        state::read_hard_state(Reader::new(&bytes, &state::HARD_STATE))
    }
}

impl Decode for ConfState {
    fn decode(bytes: Bytes) -> Result<Self, DecodeError> {
        let mut state = Self::default();
        state::read_conf_state(Reader::new(&bytes, &state::CONF_STATE), &mut state)?;
        Ok(state)
    }
}

impl Decode for Snapshot {
    fn decode(bytes: Bytes) -> Result<Self, DecodeError> {
        let mut snapshot = state::empty_snapshot();
        state::read_snapshot(Reader::new(&bytes, &state::SNAPSHOT), &mut snapshot)?;
        Ok(snapshot)
    }
}

/// Decodes a `SnapshotMetadata`, which has a position and a membership too.
impl Decode for Applied {
    fn decode(bytes: Bytes) -> Result<Self, DecodeError> {
        let mut parts = state::empty_snapshot();
        state::read_metadata(Reader::new(&bytes, &state::SNAPSHOT_METADATA), &mut parts)?;
        Ok(Self::from_parts_unchecked(
            parts.last_included,
            parts.conf_state,
        ))
    }
}

/// Decodes a `ConfChange`, the older of the two encodings that raft-rs has for membership changes.
///
/// You need this function only for a change that was stored or sent without its log entry.
/// [`Entry::decode`](Decode::decode) decodes an entry together with the change in it.
///
/// # Errors
///
/// Returns an error if the bytes are malformed or a field is invalid. The error names the reason,
/// the field and its offset.
pub fn decode_conf_change(bytes: &Bytes) -> Result<MembershipChange, DecodeError> {
    change::read_v1(Reader::new(bytes, &change::CONF_CHANGE))
}

/// Decodes a `ConfChangeV2`, the newer of the two encodings that raft-rs has for membership
/// changes. Empty bytes are valid: they encode the change that leaves a joint configuration.
///
/// You need this function only for a change that was stored or sent without its log entry.
/// [`Entry::decode`](Decode::decode) decodes an entry together with the change in it.
///
/// # Errors
///
/// Returns an error if the bytes are malformed or a field is invalid. The error names the reason,
/// the field and its offset.
pub fn decode_conf_change_v2(bytes: &Bytes) -> Result<MembershipChange, DecodeError> {
    change::read_v2(Reader::new(bytes, &change::CONF_CHANGE_V2))
}
