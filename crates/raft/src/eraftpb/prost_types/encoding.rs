//! The methods of `protobuf` 2 for the messages of `prost`.

use super::{
    ConfChange, ConfChangeSingle, ConfChangeV2, ConfState, Entry, HardState, Message, Snapshot,
    SnapshotMetadata,
};

/// Without `protobuf` 2, the usual methods belong to the types themselves.
#[cfg(feature = "prost-codec")]
macro_rules! encoding {
    ($($name:ident)+) => {$(
        impl $name {
            /// Creates an empty message.
            #[must_use]
            pub fn new() -> Self {
                Self::default()
            }

            /// Decodes a message.
            ///
            /// # Errors
            ///
            /// Returns an error if the bytes are not a message of this type.
            pub fn parse_from_bytes(bytes: &[u8]) -> Result<Self, prost::DecodeError> {
                prost::Message::decode(bytes)
            }

            /// Returns the number of bytes that [`write_to_bytes`](Self::write_to_bytes) needs.
            #[must_use]
            pub fn compute_size(&self) -> u32 {
                prost::Message::encoded_len(self) as u32
            }

            /// Encodes the message.
            ///
            /// # Errors
            ///
            /// Never returns an error. The method has this return type because raft 0.7 has it.
            pub fn write_to_bytes(&self) -> Result<Vec<u8>, prost::DecodeError> {
                Ok(prost::Message::encode_to_vec(self))
            }

            /// Decodes these bytes, and merges the decoded fields into this message.
            ///
            /// # Errors
            ///
            /// Returns an error if the bytes are not a message of this type.
            pub fn merge_from_bytes(&mut self, bytes: &[u8]) -> Result<(), prost::DecodeError> {
                prost::Message::merge(self, bytes)
            }
        }
    )+};
}

/// With `prost` 0.11, raft 0.7 implements the traits of `protobuf` 2, and programs import them.
#[cfg(not(feature = "prost-codec"))]
macro_rules! encoding {
    ($($name:ident)+) => {$(
        impl protobuf::Clear for $name {
            fn clear(&mut self) {
                *self = Self::default();
            }
        }

        impl protobuf::Message for $name {
            fn new() -> Self {
                Self::default()
            }

            fn default_instance() -> &'static Self {
                Self::default_ref()
            }

            fn is_initialized(&self) -> bool {
                true
            }

            fn compute_size(&self) -> u32 {
                prost::Message::encoded_len(self) as u32
            }

            fn get_cached_size(&self) -> u32 {
                self.compute_size()
            }

            fn write_to_bytes(&self) -> protobuf::ProtobufResult<Vec<u8>> {
                Ok(prost::Message::encode_to_vec(self))
            }

            fn write_to_with_cached_sizes(&self, to: &mut protobuf::CodedOutputStream<'_>) -> protobuf::ProtobufResult<()> {
                to.write_raw_bytes(&self.write_to_bytes()?)
            }

            fn merge_from_bytes(&mut self, bytes: &[u8]) -> protobuf::ProtobufResult<()> {
                let invalid = protobuf::ProtobufError::WireError(protobuf::error::WireError::Other);
                prost::Message::merge(self, bytes).or(Err(invalid))
            }

            fn merge_from(&mut self, from: &mut protobuf::CodedInputStream<'_>) -> protobuf::ProtobufResult<()> {
                let mut bytes = Vec::new();
                while !from.eof()? {
                    bytes.push(from.read_raw_byte()?);
                }
                self.merge_from_bytes(&bytes)
            }

            fn descriptor(&self) -> &'static protobuf::reflect::MessageDescriptor {
                panic!("messages of `prost` have no descriptor; enable the feature `protobuf-codec`")
            }

            fn get_unknown_fields(&self) -> &protobuf::UnknownFields {
                static NONE: std::sync::LazyLock<protobuf::UnknownFields> = std::sync::LazyLock::new(Default::default);
                &NONE
            }

            fn mut_unknown_fields(&mut self) -> &mut protobuf::UnknownFields {
                panic!("messages of `prost` have no unknown fields; enable the feature `protobuf-codec`")
            }

            fn as_any(&self) -> &dyn std::any::Any {
                self
            }
        }
    )+};
}

encoding!(Entry SnapshotMetadata Snapshot Message HardState ConfState ConfChange ConfChangeSingle ConfChangeV2);
