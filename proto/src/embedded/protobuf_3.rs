//! Wrapper types for `protobuf` 3, with which your own protobuf messages can contain messages of
//! almadia. Each type has the same name as its message in the schema `eraftpb.proto`.
//!
//! The types implement [`protobuf::Message`], but do not support reflection. So generate the code
//! for your own messages with the option `lite_runtime`, which omits reflection.
//!
//! ```
//! use almadia::{Body, NodeId, Term};
//! use almadia_proto::protobuf_3;
//! use protobuf::Message;
//!
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let (to, from) = (NodeId::new(2).unwrap(), NodeId::new(1).unwrap());
//! let message = almadia::Message { to, from, term: Term(3), body: Body::TimeoutNow };
//! let sent = protobuf_3::Message::from(&message).write_to_bytes()?;
//!
//! let received = protobuf_3::Message::parse_from_bytes(&sent)?;
//! assert_eq!(almadia::Message::try_from(received)?, message);
//! # Ok(())
//! # }
//! ```

use std::io::{self, ErrorKind, Read};

use bytes::Bytes;
use protobuf::{CodedInputStream, CodedOutputStream, SpecialFields};

use super::{conversions, for_each_type};

macro_rules! define {
    ($name:ident, $value:ty, $decode:expr) => {
        #[doc = concat!("An encoded `", stringify!($name), "`; see [`", stringify!($value), "`].")]
        #[derive(Clone, Debug, Default, PartialEq)]
        pub struct $name {
            bytes: Bytes,
            special_fields: SpecialFields,
        }

        impl $name {
            fn holding(bytes: Bytes) -> Self {
                Self {
                    bytes,
                    special_fields: SpecialFields::new(),
                }
            }
        }

        conversions!($name, $value, $decode);

        impl protobuf::Message for $name {
            const NAME: &'static str = stringify!($name);

            fn is_initialized(&self) -> bool {
                true
            }

            fn merge_from(&mut self, input: &mut CodedInputStream<'_>) -> protobuf::Result<()> {
                let mut bytes = self.bytes.to_vec();
                read_all(input, &mut bytes)?;
                self.bytes = bytes.into();
                Ok(())
            }

            fn write_to_with_cached_sizes(
                &self,
                output: &mut CodedOutputStream<'_>,
            ) -> protobuf::Result<()> {
                output.write_raw_bytes(&self.bytes)
            }

            fn compute_size(&self) -> u64 {
                let size = u32::try_from(self.bytes.len()).unwrap_or(u32::MAX);
                self.special_fields.cached_size().set(size);
                self.bytes.len() as u64
            }

            fn special_fields(&self) -> &SpecialFields {
                &self.special_fields
            }

            fn mut_special_fields(&mut self) -> &mut SpecialFields {
                &mut self.special_fields
            }

            fn new() -> Self {
                Self::default()
            }

            fn default_instance() -> &'static Self {
                static INSTANCE: $name = $name {
                    bytes: Bytes::new(),
                    special_fields: SpecialFields::new(),
                };
                &INSTANCE
            }
        }
    };
}

for_each_type!(define);

/// Appends the remaining bytes of the current message to `bytes`.
fn read_all(input: &mut CodedInputStream<'_>, bytes: &mut Vec<u8>) -> protobuf::Result<()> {
    const WITHOUT_LIMIT: u64 = u64::MAX;
    match input.bytes_until_limit() {
        WITHOUT_LIMIT => {
            input.read_to_end(bytes)?;
        }
        // Inside another message, the length is known, and a shorter input is an error. The stream
        // allocates no memory before it has received the bytes.
        left => {
            let left = u32::try_from(left).map_err(|_| ErrorKind::UnexpectedEof);
            bytes.append(&mut input.read_raw_bytes(left.map_err(io::Error::from)?)?);
        }
    }
    Ok(())
}
