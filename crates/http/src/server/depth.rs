//! Limits the levels and the memory of a value while it is decoded, so that no request overflows
//! the stack or the heap.
//!
//! The limit of rmp-serde does not count enums. A check of the bytes is not enough either: there, a
//! variant with fields looks like two levels. So this module wraps each object that serde passes
//! between the format and the type. It depends on neither of them. It also notes what the type asks
//! for, so that `unchanged` runs only where serde can lose input.

use std::cell::Cell;
use std::fmt;

use serde::de::{
    DeserializeSeed, Deserializer, EnumAccess, Error, MapAccess, SeqAccess, VariantAccess, Visitor,
};

/// The JSON parser and the host have the same limit.
const MAX_DEPTH: usize = 128;
/// The first node of a map of JSON values has this size.
const MAP_BYTES: usize = 640;

/// The input that a type can lose without an error.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Risk {
    #[default]
    None,
    /// A repeated key of a map, or a number beyond `f32`.
    Values,
    /// Also unknown fields, because serde copies the input before the type sees it.
    Fields,
}

/// What one decoding has shown until now.
pub(super) struct Notes {
    pub(super) risk: Cell<Risk>,
    pub(super) values: Cell<usize>,
    /// An estimate of the memory of the value, without the content of its texts.
    pub(super) bytes: Cell<usize>,
    max_bytes: usize,
    /// Whether the type has last asked for a struct. Its fields need no memory of their own.
    is_struct: Cell<bool>,
}

impl Notes {
    pub(super) fn new(max_bytes: usize) -> Self {
        Self {
            risk: Cell::default(),
            values: Cell::default(),
            bytes: Cell::default(),
            max_bytes,
            is_struct: Cell::default(),
        }
    }

    pub(super) fn is_too_large(&self) -> bool {
        self.bytes.get() > self.max_bytes
    }

    fn add(&self, bytes: usize) {
        self.bytes.set(self.bytes.get().saturating_add(bytes));
    }
}

/// An object of serde, and the number of the lists, maps and variants around its value.
pub(super) struct Shallow<'a, T>(T, usize, &'a Notes);

impl<'a, T> Shallow<'a, T> {
    pub(super) const fn new(deserializer: T, notes: &'a Notes) -> Self {
        Self(deserializer, 0, notes)
    }
}

/// Each part of a list, a map or a variant is decoded with a seed, so the levels are counted here.
impl<'de, S: DeserializeSeed<'de>> DeserializeSeed<'de> for Shallow<'_, S> {
    type Value = S::Value;

    fn deserialize<D: Deserializer<'de>>(self, from: D) -> Result<S::Value, D::Error> {
        self.2.values.set(self.2.values.get() + 1);
        self.2.add(size_of::<S::Value>());
        match self.1 < MAX_DEPTH {
            true if self.2.is_too_large() => Err(Error::custom("the value is too large")),
            true => self.0.deserialize(Shallow(from, self.1 + 1, self.2)),
            false => Err(Error::custom(format_args!(
                "the value has more than {MAX_DEPTH} levels"
            ))),
        }
    }
}

type Name = &'static str;
type Names = &'static [Name];

macro_rules! with_visitor {
    ($($method:ident($($argument:ident: $kind:ty),*) $(=> $risk:ident)?)*) => {$(
        fn $method<V: Visitor<'de>>(self, $($argument: $kind,)* visitor: V) -> Result<V::Value, Self::Error> {
            $(self.2.risk.set(self.2.risk.get().max(Risk::$risk));)?
            self.2.is_struct.set(const { matches!(stringify!($method).as_bytes(), b"deserialize_struct" | b"struct_variant") });
            self.0.$method($($argument,)* Shallow(visitor, self.1, self.2))
        }
    )*};
}

impl<'de, D: Deserializer<'de>> Deserializer<'de> for Shallow<'_, D> {
    type Error = D::Error;

    with_visitor! {
        deserialize_any() => Fields deserialize_map() => Values deserialize_f32() => Values
        deserialize_ignored_any() deserialize_identifier() deserialize_bool() deserialize_f64()
        deserialize_i8() deserialize_i16() deserialize_i32() deserialize_i64() deserialize_i128()
        deserialize_u8() deserialize_u16() deserialize_u32() deserialize_u64() deserialize_u128()
        deserialize_char() deserialize_str() deserialize_string() deserialize_bytes() deserialize_byte_buf()
        deserialize_option() deserialize_unit() deserialize_unit_struct(name: Name) deserialize_newtype_struct(name: Name)
        deserialize_seq() deserialize_tuple(length: usize) deserialize_tuple_struct(name: Name, length: usize)
        deserialize_struct(name: Name, fields: Names) deserialize_enum(name: Name, variants: Names)
    }

    fn is_human_readable(&self) -> bool {
        self.0.is_human_readable()
    }
}

macro_rules! simple_values {
    ($($method:ident($($value:ident: $kind:ty)?))*) => {$(
        fn $method<E: Error>(self, $($value: $kind)?) -> Result<Self::Value, E> {
            self.0.$method($($value)?)
        }
    )*};
}

macro_rules! containers {
    ($($method:ident($access:ident))*) => {$(
        fn $method<A: $access<'de>>(self, access: A) -> Result<Self::Value, A::Error> {
            self.0.$method(Shallow(access, self.1, self.2))
        }
    )*};
}

impl<'de, V: Visitor<'de>> Visitor<'de> for Shallow<'_, V> {
    type Value = V::Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.expecting(f)
    }

    simple_values! {
        visit_none() visit_unit() visit_bool(it: bool) visit_f32(it: f32) visit_f64(it: f64)
        visit_i8(it: i8) visit_i16(it: i16) visit_i32(it: i32) visit_i64(it: i64) visit_i128(it: i128)
        visit_u8(it: u8) visit_u16(it: u16) visit_u32(it: u32) visit_u64(it: u64) visit_u128(it: u128)
        visit_char(it: char) visit_str(it: &str) visit_borrowed_str(it: &'de str) visit_string(it: String)
        visit_bytes(it: &[u8]) visit_borrowed_bytes(it: &'de [u8]) visit_byte_buf(it: Vec<u8>)
    }
    containers! {
        visit_some(Deserializer) visit_newtype_struct(Deserializer) visit_seq(SeqAccess) visit_enum(EnumAccess)
    }

    fn visit_map<A: MapAccess<'de>>(self, access: A) -> Result<Self::Value, A::Error> {
        self.2
            .add(if self.2.is_struct.get() { 0 } else { MAP_BYTES });
        self.0.visit_map(Shallow(access, self.1, self.2))
    }
}

impl<'de, A: SeqAccess<'de>> SeqAccess<'de> for Shallow<'_, A> {
    type Error = A::Error;

    fn next_element_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, A::Error> {
        self.0.next_element_seed(Shallow(seed, self.1, self.2))
    }

    fn size_hint(&self) -> Option<usize> {
        self.0.size_hint()
    }
}

impl<'de, A: MapAccess<'de>> MapAccess<'de> for Shallow<'_, A> {
    type Error = A::Error;

    fn next_key_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, A::Error> {
        self.0.next_key_seed(Shallow(seed, self.1, self.2))
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, A::Error> {
        self.0.next_value_seed(Shallow(seed, self.1, self.2))
    }

    fn size_hint(&self) -> Option<usize> {
        self.0.size_hint()
    }
}

impl<'a, 'de, A: EnumAccess<'de>> EnumAccess<'de> for Shallow<'a, A> {
    type Error = A::Error;
    type Variant = Shallow<'a, A::Variant>;

    /// The name of a variant is no level of its own.
    fn variant_seed<S: DeserializeSeed<'de>>(
        self,
        seed: S,
    ) -> Result<(S::Value, Self::Variant), A::Error> {
        let (name, content) = self.0.variant_seed(seed)?;
        Ok((name, Shallow(content, self.1, self.2)))
    }
}

impl<'de, A: VariantAccess<'de>> VariantAccess<'de> for Shallow<'_, A> {
    type Error = A::Error;

    fn unit_variant(self) -> Result<(), A::Error> {
        self.0.unit_variant()
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value, A::Error> {
        self.0.newtype_variant_seed(Shallow(seed, self.1, self.2))
    }

    with_visitor! { tuple_variant(length: usize) struct_variant(fields: Names) }
}
