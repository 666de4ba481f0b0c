//! Wrapper types for `prost` 0.14, with which your own protobuf messages can contain messages of
//! almadia. Each type has the same name as its message in the schema `eraftpb.proto`.
//!
//! You can also use these types in the code that `prost-build` or `tonic-build` generates. For each
//! type that you need, call this method of the builder:
//! `extern_path(".eraftpb.Message", "::almadia_proto::prost_0_14::Message")`.
//!
//! Suppose that one of your messages contains only numbers and a `HardState`. `prost-build` then
//! derives `Copy` for your message. This does not compile, because this `HardState` is not `Copy`.
//! To prevent the error, set the option `boxed` for the `HardState` field.
//!
//! ```
//! use almadia::{Body, NodeId, Term};
//! use almadia_proto::prost_0_14;
//! use prost::Message;
//!
//! /// What goes between two stores: a message, and the region that it is for.
//! #[derive(Clone, PartialEq, prost::Message)]
//! struct RegionMessage {
//!     #[prost(uint64, tag = "1")]
//!     region: u64,
//!     #[prost(message, optional, tag = "2")]
//!     message: Option<prost_0_14::Message>,
//! }
//!
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let (to, from) = (NodeId::new(2).unwrap(), NodeId::new(1).unwrap());
//! let message = almadia::Message { to, from, term: Term(3), body: Body::TimeoutNow };
//! let sent = RegionMessage { region: 7, message: Some((&message).into()) }.encode_to_vec();
//!
//! let received = RegionMessage::decode(&*sent)?.message.ok_or("no message")?;
//! assert_eq!(almadia::Message::try_from(received)?, message);
//! # Ok(())
//! # }
//! ```

use bytes::{Buf, BufMut, Bytes};
use prost::encoding::{self, DecodeContext, WireType};

use super::{conversions, for_each_type};

macro_rules! define {
    ($name:ident, $value:ty, $decode:expr) => {
        #[doc = concat!("An encoded `", stringify!($name), "`; see [`", stringify!($value), "`].")]
        #[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
        pub struct $name {
            bytes: Vec<u8>,
        }

        impl $name {
            fn holding(bytes: Bytes) -> Self {
                Self {
                    bytes: bytes.into(),
                }
            }
        }

        conversions!($name, $value, $decode);

        impl prost::Message for $name {
            fn encode_raw(&self, buf: &mut impl BufMut) {
                buf.put_slice(&self.bytes);
            }

            fn merge_field(
                &mut self,
                tag: u32,
                wire_type: WireType,
                buf: &mut impl Buf,
                context: DecodeContext,
            ) -> Result<(), prost::DecodeError> {
                keep_field(&mut self.bytes, tag, wire_type, buf, context)
            }

            fn encoded_len(&self) -> usize {
                self.bytes.len()
            }

            fn clear(&mut self) {
                self.bytes.clear();
            }
        }
    };
}

for_each_type!(define);

/// Reads one field of a message from `buf`, and appends it to `kept` without changes. Drops groups,
/// an obsolete kind of protobuf field that this schema does not use.
fn keep_field(
    kept: &mut Vec<u8>,
    tag: u32,
    wire_type: WireType,
    buf: &mut impl Buf,
    context: DecodeContext,
) -> Result<(), prost::DecodeError> {
    match wire_type {
        WireType::Varint => {
            let mut value = 0;
            encoding::uint64::merge(wire_type, &mut value, buf, context)?;
            encoding::uint64::encode(tag, &value, kept);
        }
        WireType::SixtyFourBit => {
            let mut value = 0;
            encoding::fixed64::merge(wire_type, &mut value, buf, context)?;
            encoding::fixed64::encode(tag, &value, kept);
        }
        WireType::ThirtyTwoBit => {
            let mut value = 0;
            encoding::fixed32::merge(wire_type, &mut value, buf, context)?;
            encoding::fixed32::encode(tag, &value, kept);
        }
        WireType::LengthDelimited => {
            let mut value = Bytes::new();
            encoding::bytes::merge(wire_type, &mut value, buf, context)?;
            encoding::bytes::encode(tag, &value, kept);
        }
        WireType::StartGroup | WireType::EndGroup => {
            encoding::skip_field(wire_type, tag, buf, context)?;
        }
    }
    Ok(())
}
