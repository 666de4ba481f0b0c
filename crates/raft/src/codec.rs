//! The message types of raft 0.7, and their conversion to bytes.
//!
//! With the feature `raft-proto`, the types come from the crate `raft-proto` 0.7, which needs
//! `protobuf` 2. Without this feature, they come from `eraftpb.rs`, which uses `protobuf` 2 with
//! `protobuf-2`, `prost` 0.14 with `prost-codec`, and `prost` 0.11 otherwise.
//!
//! With `prost-codec`, the master branch of `raft-proto` does not use `protobuf` 2. So
//! `almadia-raft-master` then uses only `prost`.

#[cfg(feature = "raft-proto")]
pub(crate) use raft_proto::ConfChangeI;

#[cfg(not(feature = "raft-proto"))]
pub(crate) use crate::eraftpb::ConfChangeI;

#[cfg(not(all(
    feature = "prost-codec",
    any(
        feature = "master",
        not(any(feature = "raft-proto", feature = "protobuf-2"))
    )
)))]
mod types {
    pub(crate) use protobuf::{Message as Encoded, ProtobufError as CodecError};

    pub(crate) fn to_bytes(message: &impl Encoded) -> Result<Vec<u8>, CodecError> {
        message.write_to_bytes()
    }

    pub(crate) fn from_bytes<T: Encoded>(bytes: &[u8]) -> Result<T, CodecError> {
        let mut message = T::new();
        message.merge_from_bytes(bytes)?;
        Ok(message)
    }

    pub(crate) fn size_bytes(message: &impl Encoded) -> u64 {
        message.compute_size().into()
    }
}

#[cfg(all(
    feature = "prost-codec",
    any(
        feature = "master",
        not(any(feature = "raft-proto", feature = "protobuf-2"))
    )
))]
mod types {
    pub(crate) use prost::{DecodeError as CodecError, Message as Encoded};

    pub(crate) fn to_bytes(message: &impl Encoded) -> Result<Vec<u8>, CodecError> {
        Ok(message.encode_to_vec())
    }

    pub(crate) fn from_bytes<T: Encoded + Default>(bytes: &[u8]) -> Result<T, CodecError> {
        T::decode(bytes)
    }

    pub(crate) fn size_bytes(message: &impl Encoded) -> u64 {
        message.encoded_len() as u64
    }
}

pub(crate) use types::*;
