//! The decoder for the host's own types in MessagePack: its messages, its catalog and its backups.
//!
//! rmp-serde writes these values. Its decoder offers each kind of value to each type, and so has
//! several KiB of machine code for each type. This one reads only the kind for which a type asks.
//! Users' types need the general one, which is in `format`.

use serde::de::value::{BorrowedStrDeserializer, Error};
use serde::de::{
    DeserializeSeed, Deserializer, EnumAccess, Error as _, MapAccess, SeqAccess, VariantAccess,
    Visitor,
};
use serde::{Deserialize, forward_to_deserialize_any};

use super::value::Value;

/// Decodes MessagePack into one of the host's own types, whose structs are encoded as lists of
/// their fields. Ignores the bytes after the value.
///
/// `rmp_serde` writes these values, but its decoder needs several KiB of machine code for each
/// type. This decoder is smaller, because it reads only the kind of value for which a type asks. It
/// has no depth limit, so `T` must not be recursive. Decode the types of users with
/// `format::decode`.
pub(crate) fn decode_own<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> Result<T, Error> {
    T::deserialize(&mut Decoder::<false>(Input(bytes)))
}

/// Like [`decode_own`], for a value whose structs are maps with the names of their fields. Ignores
/// unknown fields.
pub(crate) fn decode_own_named<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> Result<T, Error> {
    T::deserialize(&mut Decoder::<true>(Input(bytes)))
}

/// The bytes that were not read yet.
struct Input<'a>(&'a [u8]);

#[cold]
fn expected(what: &str) -> Error {
    Error::custom(format_args!("expected {what}"))
}

impl<'a> Input<'a> {
    /// Consumes the next byte if it is this marker, and returns whether it was.
    fn takes(&mut self, marker: rmp::Marker) -> bool {
        let Some(rest) = self.0.strip_prefix(&[marker.to_u8()]) else {
            return false;
        };
        self.0 = rest;
        true
    }

    fn flag(&mut self) -> Result<bool, Error> {
        rmp::decode::read_bool(&mut self.0).map_err(|_| expected("a flag"))
    }

    fn unsigned(&mut self) -> Result<u64, Error> {
        rmp::decode::read_int(&mut self.0).map_err(|_| expected("a number without a sign"))
    }

    fn signed(&mut self) -> Result<i64, Error> {
        rmp::decode::read_int(&mut self.0).map_err(|_| expected("a number"))
    }

    fn list_len(&mut self) -> Result<u32, Error> {
        rmp::decode::read_array_len(&mut self.0).map_err(|_| expected("a list"))
    }

    fn map_len(&mut self) -> Result<u32, Error> {
        rmp::decode::read_map_len(&mut self.0).map_err(|_| expected("a map"))
    }

    /// Consumes the next `len` bytes. Returns `None` if the length is unknown, or the input is too
    /// short.
    fn content(&mut self, len: Option<u32>) -> Option<&'a [u8]> {
        let content;
        (content, self.0) = self.0.split_at_checked(len? as usize)?;
        Some(content)
    }

    fn blob(&mut self) -> Result<&'a [u8], Error> {
        let len = rmp::decode::read_bin_len(&mut self.0).ok();
        self.content(len).ok_or_else(|| expected("bytes"))
    }

    fn text(&mut self) -> Result<&'a str, Error> {
        let len = rmp::decode::read_str_len(&mut self.0).ok();
        let text = self
            .content(len)
            .and_then(|it| std::str::from_utf8(it).ok());
        text.ok_or_else(|| expected("a text"))
    }

    /// Returns the name of a variant, and whether its content follows. With content, a variant is a
    /// map with one key.
    fn variant(&mut self) -> Result<(&'a str, bool), Error> {
        let has_content = self.takes(rmp::Marker::FixMap(1));
        Ok((self.text()?, has_content))
    }

    /// Skips one complete value, with all values inside it.
    fn skip(&mut self) -> Result<(), Error> {
        (_, self.0) = Value::split(self.0).ok_or_else(|| expected("a complete value"))?;
        Ok(())
    }
}

/// The host's types are not recursive, so this needs no limit for the depth.
struct Decoder<'a, const NAMED: bool>(Input<'a>);

/// The elements of a list or the pairs of a map that were not read yet.
struct Elements<'d, 'a, const NAMED: bool> {
    decoder: &'d mut Decoder<'a, NAMED>,
    left: u32,
}

impl<const NAMED: bool> Elements<'_, '_, NAMED> {
    /// Returns an error if the visitor has left elements unread.
    fn end(self) -> Result<(), Error> {
        match self.left {
            0 => Ok(()),
            _ => Err(expected("fewer elements")),
        }
    }
}

/// Defines methods that read a simple value, and pass it to the visitor.
macro_rules! simple_values {
    ($($read:ident => $visit:ident for $($method:ident)*;)*) => {$($(
        fn $method<V: Visitor<'a>>(self, visitor: V) -> Result<V::Value, Error> {
            visitor.$visit(self.0.$read()?)
        }
    )*)*};
}

type StaticNames = &'static [&'static str];

impl<'a, const NAMED: bool> Deserializer<'a> for &mut Decoder<'a, NAMED> {
    type Error = Error;

    simple_values! {
        flag => visit_bool for deserialize_bool;
        unsigned => visit_u64 for deserialize_u8 deserialize_u16 deserialize_u32 deserialize_u64;
        signed => visit_i64 for deserialize_i8 deserialize_i16 deserialize_i32 deserialize_i64;
        text => visit_borrowed_str for deserialize_str deserialize_string deserialize_identifier;
        blob => visit_borrowed_bytes for deserialize_bytes deserialize_byte_buf;
    }

    forward_to_deserialize_any! { <V: Visitor<'a>> f32 f64 char unit_struct }

    /// Always fails, because the host's types ask for a specific kind of value. Tests with samples
    /// of each format check this.
    fn deserialize_any<V: Visitor<'a>>(self, _: V) -> Result<V::Value, Error> {
        Err(expected("a type that the host uses"))
    }

    fn deserialize_ignored_any<V: Visitor<'a>>(self, visitor: V) -> Result<V::Value, Error> {
        self.0.skip()?;
        visitor.visit_unit()
    }

    fn deserialize_unit<V: Visitor<'a>>(self, visitor: V) -> Result<V::Value, Error> {
        if self.0.takes(rmp::Marker::Null) {
            visitor.visit_unit()
        } else {
            Err(expected("no value"))
        }
    }

    fn deserialize_option<V: Visitor<'a>>(self, visitor: V) -> Result<V::Value, Error> {
        if self.0.takes(rmp::Marker::Null) {
            visitor.visit_none()
        } else {
            visitor.visit_some(self)
        }
    }

    fn deserialize_newtype_struct<V: Visitor<'a>>(
        self,
        _: &str,
        visitor: V,
    ) -> Result<V::Value, Error> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_seq<V: Visitor<'a>>(self, visitor: V) -> Result<V::Value, Error> {
        let mut elements = Elements {
            left: self.0.list_len()?,
            decoder: self,
        };
        let value = visitor.visit_seq(&mut elements)?;
        elements.end()?;
        Ok(value)
    }

    fn deserialize_tuple<V: Visitor<'a>>(self, _: usize, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_seq(visitor)
    }

    fn deserialize_tuple_struct<V: Visitor<'a>>(
        self,
        _: &str,
        _: usize,
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.deserialize_seq(visitor)
    }

    fn deserialize_map<V: Visitor<'a>>(self, visitor: V) -> Result<V::Value, Error> {
        let mut elements = Elements {
            left: self.0.map_len()?,
            decoder: self,
        };
        let value = visitor.visit_map(&mut elements)?;
        elements.end()?;
        Ok(value)
    }

    fn deserialize_struct<V: Visitor<'a>>(
        self,
        _: &str,
        _: StaticNames,
        visitor: V,
    ) -> Result<V::Value, Error> {
        // With a constant, the compiler does not even generate the other branch.
        if NAMED {
            self.deserialize_map(visitor)
        } else {
            self.deserialize_seq(visitor)
        }
    }

    fn deserialize_enum<V: Visitor<'a>>(
        self,
        _: &str,
        _: StaticNames,
        visitor: V,
    ) -> Result<V::Value, Error> {
        visitor.visit_enum(self)
    }

    fn is_human_readable(&self) -> bool {
        false
    }
}

impl<'a, const NAMED: bool> SeqAccess<'a> for Elements<'_, 'a, NAMED> {
    type Error = Error;

    fn next_element_seed<S: DeserializeSeed<'a>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, Error> {
        if self.left == 0 {
            return Ok(None);
        }
        self.left -= 1;
        Ok(Some(seed.deserialize(&mut *self.decoder)?))
    }

    /// Returns the announced number of remaining elements, but at most the number of unread bytes.
    /// Each element has at least one byte, so this limits the memory that a wrong length can
    /// reserve.
    fn size_hint(&self) -> Option<usize> {
        let Decoder(Input(unread)) = &*self.decoder;
        Some(unread.len().min(self.left as usize))
    }
}

impl<'a, const NAMED: bool> MapAccess<'a> for Elements<'_, 'a, NAMED> {
    type Error = Error;

    fn next_key_seed<S: DeserializeSeed<'a>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, Error> {
        self.next_element_seed(seed)
    }

    fn next_value_seed<S: DeserializeSeed<'a>>(&mut self, seed: S) -> Result<S::Value, Error> {
        seed.deserialize(&mut *self.decoder)
    }
}

impl<'d, 'a, const NAMED: bool> EnumAccess<'a> for &'d mut Decoder<'a, NAMED> {
    type Error = Error;
    type Variant = VariantContent<'d, 'a, NAMED>;

    fn variant_seed<S: DeserializeSeed<'a>>(
        self,
        seed: S,
    ) -> Result<(S::Value, Self::Variant), Error> {
        let (name, has_content) = self.0.variant()?;
        let variant = seed.deserialize(BorrowedStrDeserializer::new(name))?;
        Ok((variant, VariantContent(has_content.then_some(self))))
    }
}

/// `None` for a variant that is only a name.
struct VariantContent<'d, 'a, const NAMED: bool>(Option<&'d mut Decoder<'a, NAMED>>);

impl<'d, 'a, const NAMED: bool> VariantContent<'d, 'a, NAMED> {
    fn decoder(self) -> Result<&'d mut Decoder<'a, NAMED>, Error> {
        self.0.ok_or_else(|| expected("the content of a variant"))
    }
}

impl<'a, const NAMED: bool> VariantAccess<'a> for VariantContent<'_, 'a, NAMED> {
    type Error = Error;

    fn unit_variant(self) -> Result<(), Error> {
        self.0.map_or(Ok(()), <()>::deserialize)
    }

    fn newtype_variant_seed<S: DeserializeSeed<'a>>(self, seed: S) -> Result<S::Value, Error> {
        seed.deserialize(self.decoder()?)
    }

    fn tuple_variant<V: Visitor<'a>>(self, _: usize, visitor: V) -> Result<V::Value, Error> {
        self.decoder()?.deserialize_seq(visitor)
    }

    fn struct_variant<V: Visitor<'a>>(
        self,
        fields: StaticNames,
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.decoder()?.deserialize_struct("", fields, visitor)
    }
}

#[cfg(test)]
mod tests {
    use serde::Serialize;

    use super::*;

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    enum Sample {
        Unit,
        Pair(i32, Option<String>),
        Fields { bytes: bytes::Bytes, list: Vec<u8> },
    }

    fn samples() -> Vec<Sample> {
        let (bytes, list) = (vec![7; 300].into(), vec![0, 255]);
        vec![
            Sample::Unit,
            Sample::Pair(-300, Some("ä".into())),
            Sample::Fields { bytes, list },
        ]
    }

    #[test]
    fn damaged_bytes_give_an_error_or_the_value_of_the_general_decoder() {
        let bytes = rmp_serde::to_vec(&samples()).unwrap();
        assert_eq!(decode_own(&bytes), Ok(samples()));
        for at in 0..bytes.len() {
            assert!(decode_own::<Vec<Sample>>(&bytes[..at]).is_err());
            for byte in 0..=255 {
                let damaged = [&bytes[..at], &[byte], &bytes[at + 1..]].concat();
                if let Ok(value) = decode_own::<Vec<Sample>>(&damaged) {
                    assert_eq!(rmp_serde::from_slice(&damaged).ok(), Some(value));
                }
            }
        }
    }

    #[test]
    fn an_unknown_field_is_ignored_unless_it_is_too_deep() {
        let known = b"\x81\xa6Fields\x83\xa5bytes\xc4\0\xa4list\x90\xa1x";
        let nested = |count| [&known[..], &vec![0x91; count], &[0]].concat();
        assert!(decode_own_named::<Sample>(&nested(100)).is_ok());
        assert!(decode_own_named::<Sample>(&nested(200_000)).is_err());
    }
}
