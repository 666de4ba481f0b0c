//! A serializer without output. It refuses values that the real one would encode wrongly, or with a stack overflow.

use std::fmt::Display;

use serde::ser::{self, Serialize, Serializer};
use thiserror::Error;

pub(super) const MAX_DEPTH: usize = 128;

#[derive(Debug, Error)]
pub(super) enum Refusal {
    #[error("it has more than {MAX_DEPTH} levels. Use a list or a map in place of the nesting")]
    TooDeep,
    #[error(
        "it contains `Some(None)` or `Some(())`, which would be decoded as `None`. Use an enum"
    )]
    Ambiguous,
    #[error("{0}")]
    Other(String),
}

impl ser::Error for Refusal {
    fn custom<T: Display>(text: T) -> Self {
        Self::Other(text.to_string())
    }
}

pub(super) fn check(value: &impl Serialize) -> Result<(), Refusal> {
    value.serialize(Level(0)).map(drop)
}

#[derive(Clone, Copy)]
struct Level(usize);

/// Whether a value is encoded like `None`.
type IsNil = Result<bool, Refusal>;

impl Level {
    fn enter<T: Serialize + ?Sized>(self, value: &T) -> IsNil {
        match self.0 < MAX_DEPTH {
            true => value.serialize(Self(self.0 + 1)),
            false => Err(Refusal::TooDeep),
        }
    }
}

macro_rules! methods {
    ($result:ty = $value:expr; $($name:ident($($argument:ty),*))*) => {$(
        fn $name(self, $(_: $argument),*) -> Result<$result, Refusal> {
            Ok($value(self))
        }
    )*};
}

type Name = &'static str;

impl Serializer for Level {
    type Ok = bool;
    type Error = Refusal;
    type SerializeSeq = Self;
    type SerializeTuple = Self;
    type SerializeTupleStruct = Self;
    type SerializeTupleVariant = Self;
    type SerializeMap = Self;
    type SerializeStruct = Self;
    type SerializeStructVariant = Self;

    methods! { bool = |_| false;
        serialize_bool(bool) serialize_char(char) serialize_str(&str) serialize_bytes(&[u8])
        serialize_i8(i8) serialize_i16(i16) serialize_i32(i32) serialize_i64(i64) serialize_i128(i128)
        serialize_u8(u8) serialize_u16(u16) serialize_u32(u32) serialize_u64(u64) serialize_u128(u128)
        serialize_f32(f32) serialize_f64(f64) serialize_unit_struct(Name) serialize_unit_variant(Name, u32, Name)
    }
    methods! { bool = |_| true; serialize_none() serialize_unit() }
    methods! { Self = std::convert::identity;
        serialize_seq(Option<usize>) serialize_map(Option<usize>) serialize_tuple(usize)
        serialize_tuple_struct(Name, usize) serialize_tuple_variant(Name, u32, Name, usize)
        serialize_struct(Name, usize) serialize_struct_variant(Name, u32, Name, usize)
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> IsNil {
        match self.enter(value)? {
            true => Err(Refusal::Ambiguous),
            false => Ok(false),
        }
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(self, _: Name, value: &T) -> IsNil {
        self.enter(value)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: Name,
        _: u32,
        _: Name,
        value: &T,
    ) -> IsNil {
        self.enter(value).map(|_| false)
    }
}

macro_rules! containers {
    ($($kind:ident { $($name:ident($($argument:ty)?))* })*) => {$(
        impl ser::$kind for Level {
            type Ok = bool;
            type Error = Refusal;

            $(fn $name<T: Serialize + ?Sized>(&mut self, $(_: $argument,)? value: &T) -> Result<(), Refusal> {
                self.enter(value).map(drop)
            })*

            fn end(self) -> IsNil {
                Ok(false)
            }
        }
    )*};
}

containers! {
    SerializeSeq { serialize_element() }
    SerializeTuple { serialize_element() }
    SerializeTupleStruct { serialize_field() }
    SerializeTupleVariant { serialize_field() }
    SerializeMap { serialize_key() serialize_value() }
    SerializeStruct { serialize_field(Name) }
    SerializeStructVariant { serialize_field(Name) }
}
