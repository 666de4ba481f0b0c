//! Wrapper types for the protobuf libraries `prost` and `protobuf`. With these types, the protobuf
//! messages of another schema can contain messages of almadia.
//!
//! Owns the list of the wrapper types. Each wrapper contains the encoded bytes of an almadia value,
//! including unknown fields. `From` encodes the value, and `TryFrom` decodes it.
//!
//! These conversions copy payloads. To avoid the copies, declare the field as `bytes` in the other
//! schema, and use [`Encode`](crate::Encode) and [`Decode`](crate::Decode) directly. The bytes on
//! the wire are the same.

#[cfg(feature = "prost-0_14")]
pub mod prost_0_14;
#[cfg(feature = "protobuf")]
pub mod protobuf_3;

/// Calls the macro `$define` once for each wrapper type. The arguments are the name of the message
/// in the schema, the almadia type, and the function that decodes this type.
macro_rules! for_each_type {
    ($define:ident) => {
        $define!(Message, almadia::Message, crate::Decode::decode);
        $define!(Entry, almadia::Entry, crate::Decode::decode);
        $define!(Snapshot, almadia::Snapshot, crate::Decode::decode);
        $define!(HardState, almadia::HardState, crate::Decode::decode);
        $define!(ConfState, almadia::ConfState, crate::Decode::decode);
        $define!(ConfChange, almadia::MembershipChange, |bytes| {
            crate::decode_conf_change(&bytes)
        });
        $define!(ConfChangeV2, almadia::MembershipChange, |bytes| {
            crate::decode_conf_change_v2(&bytes)
        });
    };
}

use for_each_type;

/// Implements the conversions between a wrapper type and its almadia type. They are the same for
/// both protobuf libraries. The wrapper type must have a field `bytes` and a constructor `holding`.
macro_rules! conversions {
    ($name:ident, $value:ty, $decode:expr) => {
        impl From<&$value> for $name {
            fn from(value: &$value) -> Self {
                Self::holding(crate::Encode::encode(value))
            }
        }

        impl TryFrom<$name> for $value {
            type Error = crate::DecodeError;

            fn try_from(embedded: $name) -> Result<Self, Self::Error> {
                $decode(embedded.bytes.into())
            }
        }
    };
}

use conversions;
