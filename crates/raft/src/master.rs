//! The items that only the master branch of raft-rs has. Only the package `almadia-raft-master`
//! contains this module.

/// The traits and the error of the codec, under names that do not depend on the features.
pub mod protocompat {
    #[cfg(feature = "prost-codec")]
    pub use prost::{self as pbcrate, DecodeError as PbError, Message as PbMessage};
    #[cfg(not(feature = "prost-codec"))]
    pub use protobuf::{
        self as pbcrate, Message as PbMessage, ProtobufEnum, ProtobufError as PbError,
    };

    /// Has no methods, because enums of `prost` need no trait.
    #[cfg(feature = "prost-codec")]
    pub trait ProtobufEnum {}

    /// The methods of `protobuf` 2 that [`PbMessage`] lacks with this codec.
    pub trait PbMessageExt: PbMessage {
        /// Returns the size of the encoded message, in bytes.
        #[cfg(feature = "prost-codec")]
        fn compute_size(&self) -> u32;

        /// Decodes a message, and adds its fields to this one.
        ///
        /// # Errors
        ///
        /// Returns an error if the bytes are no such message.
        #[cfg(feature = "prost-codec")]
        fn merge_from_bytes(&mut self, bytes: &[u8]) -> Result<(), PbError>;

        /// Encodes the message.
        ///
        /// # Errors
        ///
        /// Never returns an error. The method has this return type because `protobuf` 2 has it.
        #[cfg(feature = "prost-codec")]
        fn write_to_bytes(&self) -> Result<Vec<u8>, PbError>;
    }

    #[cfg(not(feature = "prost-codec"))]
    impl<M: PbMessage> PbMessageExt for M {}

    #[cfg(feature = "prost-codec")]
    impl<M: PbMessage> PbMessageExt for M {
        fn compute_size(&self) -> u32 {
            u32::try_from(crate::codec::size_bytes(self)).unwrap_or(u32::MAX)
        }

        fn merge_from_bytes(&mut self, bytes: &[u8]) -> Result<(), PbError> {
            PbMessage::merge(self, bytes)
        }

        fn write_to_bytes(&self) -> Result<Vec<u8>, PbError> {
            crate::codec::to_bytes(self)
        }
    }
}

/// The reads for which a leader still needs the answers of a majority. Only their number is
/// available.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct ReadOnly {
    /// The waiting reads.
    pub pending_read_index: WaitingReads,
    /// The same reads. raft-rs keeps their order in this field.
    pub read_index_queue: WaitingReads,
}

/// A number of reads.
#[derive(Clone, Copy, Debug, Default)]
pub struct WaitingReads(pub(crate) usize);

impl WaitingReads {
    /// Returns the number of reads.
    #[must_use]
    pub const fn len(&self) -> usize {
        self.0
    }

    /// Returns whether no read waits.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.0 == 0
    }
}
