//! A serializer without output. It refuses values that the real one would encode wrongly, or with a
//! stack overflow. It also sees what the encoding does not show.
//!
//! Each visited value is counted in a `StepCounter`, by which another thread tells a slow encoding
//! from one that hangs.

use std::any::type_name;
use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::fmt::Display;

use serde::ser::{self, Serialize, Serializer};
use thiserror::Error;

use crate::machine::StepCounter;

pub(super) const MAX_DEPTH: usize = 128;

#[derive(Debug, Error)]
enum ShapeError {
    #[error("it has more than {MAX_DEPTH} levels. Use a list or a map in place of the nesting")]
    TooDeep,
    #[error(
        "it contains `Some(None)` or `Some(())`, which would be decoded as `None`. Use an enum"
    )]
    Ambiguous,
    #[error("{0}")]
    Other(String),
}

impl ser::Error for ShapeError {
    fn custom<T: Display>(text: T) -> Self {
        Self::Other(text.to_string())
    }
}

/// The raw bytes in a value.
#[derive(Clone, Copy, Default)]
pub(super) struct RawBytes {
    /// The number of those in collections such as `Vec<u8>`.
    pub(super) in_lists: usize,
    /// Whether any part is encoded as a blob.
    pub(super) has_blob: bool,
}

/// Returns an error if a value is nested too deeply, or contains an option that would be decoded as
/// `None`.
pub(super) fn check(value: &impl Serialize, steps: &StepCounter) -> Result<RawBytes, String> {
    walk(value, steps, None).map_err(|error| error.to_string())
}

fn walk(
    value: &impl Serialize,
    steps: &StepCounter,
    notes: Option<&RefCell<ShapeNotes>>,
) -> Result<RawBytes, ShapeError> {
    let bytes = Cell::default();
    let walk = &ShapeWalk {
        steps,
        notes,
        bytes,
    };
    value.serialize(Level { depth: 0, walk })?;
    Ok(walk.bytes.get())
}

#[derive(Default)]
pub(super) struct ShapeNotes {
    /// The names of the fields that `skip_serializing_if` has left out.
    pub(super) skipped: Vec<&'static str>,
    /// Whether a `u128` has the bits of a negative `i64`.
    pub(super) has_huge_number: bool,
    /// The number of the lists in the encoding.
    pub(super) lists: usize,
    /// The positions of the hash sets among these lists, in ascending order.
    pub(super) hash_sets: Vec<usize>,
    /// The names of the fields and variants. Any other key of a map is data. Only [`shape`] collects
    /// them.
    pub(super) names: Option<BTreeSet<&'static str>>,
}

/// Does the work of [`check`] and of [`shape`] in one pass.
pub(super) fn checked_shape(value: &impl Serialize) -> Result<ShapeNotes, String> {
    let shape = RefCell::default();
    walk(value, &StepCounter::default(), Some(&shape)).map_err(|error| error.to_string())?;
    Ok(shape.into_inner())
}

/// Returns the facts about a value that its encoding does not show. After an error, they cover only
/// the part before it.
pub(super) fn shape(value: &impl Serialize, steps: &StepCounter) -> ShapeNotes {
    let shape = RefCell::new(ShapeNotes {
        names: Some(BTreeSet::new()),
        ..ShapeNotes::default()
    });
    drop(walk(value, steps, Some(&shape)));
    shape.into_inner()
}

/// The serializer for the values at one depth.
#[derive(Clone, Copy)]
struct Level<'a> {
    depth: usize,
    walk: &'a ShapeWalk<'a>,
}

/// What all levels share.
struct ShapeWalk<'a> {
    steps: &'a StepCounter,
    /// `None` if the value is only checked.
    notes: Option<&'a RefCell<ShapeNotes>>,
    bytes: Cell<RawBytes>,
}

/// Whether a value is encoded like `None`.
type IsNil = Result<bool, ShapeError>;

impl Level<'_> {
    /// Records the name of a field that `skip_serializing_if` has left out, if notes are collected.
    fn skip(self, name: &'static str) {
        if let Some(shape) = self.walk.notes {
            let skipped = &mut shape.borrow_mut().skipped;
            if !skipped.contains(&name) {
                skipped.push(name);
            }
        }
    }

    /// Records the name of a field or a variant, if names are collected.
    fn name(self, name: &'static str) -> Self {
        if let Some(shape) = self.walk.notes {
            shape
                .borrow_mut()
                .names
                .iter_mut()
                .for_each(|it| _ = it.insert(name));
        }
        self
    }

    /// Counts a value that is encoded as a list, if notes are collected.
    fn begin_list(self) -> Self {
        if let Some(shape) = self.walk.notes {
            shape.borrow_mut().lists += 1;
        }
        self
    }

    /// Notes a value that is encoded as a blob, and so not like `None`.
    fn blob(self) -> bool {
        let mut bytes = self.walk.bytes.get();
        bytes.has_blob = true;
        self.walk.bytes.set(bytes);
        false
    }

    /// Visits a nested value one level deeper, and fails beyond `MAX_DEPTH`. Returns whether the
    /// value is encoded like `None`.
    fn enter<T: Serialize + ?Sized>(self, value: &T) -> IsNil {
        self.walk.steps.add();
        if self.depth >= MAX_DEPTH {
            return Err(ShapeError::TooDeep);
        }
        let depth = self.depth + 1;
        value.serialize(Self { depth, ..self })
    }
}

macro_rules! methods {
    ($result:ty = $value:expr; $($name:ident($($argument:ty),*))*) => {$(
        fn $name(self, $(_: $argument),*) -> Result<$result, ShapeError> {
            Ok($value(self))
        }
    )*};
}

type StaticName = &'static str;

impl Serializer for Level<'_> {
    type Ok = bool;
    type Error = ShapeError;
    type SerializeSeq = Self;
    type SerializeTuple = Self;
    type SerializeTupleStruct = Self;
    type SerializeTupleVariant = Self;
    type SerializeMap = Self;
    type SerializeStruct = Self;
    type SerializeStructVariant = Self;

    methods! { bool = |_| false;
        serialize_bool(bool) serialize_char(char) serialize_str(&str)
        serialize_i8(i8) serialize_i16(i16) serialize_i32(i32) serialize_i64(i64)
        serialize_u8(u8) serialize_u16(u16) serialize_u32(u32) serialize_u64(u64)
        serialize_f32(f32) serialize_f64(f64) serialize_unit_variant(StaticName, u32, StaticName)
    }
    methods! { bool = Self::blob; serialize_bytes(&[u8]) serialize_i128(i128) }
    methods! { bool = |_| true; serialize_none() serialize_unit() }
    methods! { Self = std::convert::identity;
        serialize_map(Option<usize>) serialize_struct(StaticName, usize)
    }
    methods! { Self = Self::begin_list;
        serialize_seq(Option<usize>) serialize_tuple(usize)
        serialize_tuple_struct(StaticName, usize)
    }

    fn serialize_struct_variant(
        self,
        _: StaticName,
        _: u32,
        name: StaticName,
        _: usize,
    ) -> Result<Self, ShapeError> {
        Ok(self.name(name))
    }

    fn serialize_tuple_variant(
        self,
        _: StaticName,
        _: u32,
        name: StaticName,
        _: usize,
    ) -> Result<Self, ShapeError> {
        Ok(self.name(name).begin_list())
    }

    /// Counts a unit struct as a list, because it is encoded as an empty one.
    fn serialize_unit_struct(self, _: StaticName) -> IsNil {
        ser::SerializeSeq::end(self.begin_list())
    }

    /// Visits the elements of a collection, and records its position if it is a `HashSet`. Serde
    /// has no call for sets. But each set passes itself to this method, so the name of the type `I`
    /// identifies it.
    fn collect_seq<I: IntoIterator<Item: Serialize>>(self, elements: I) -> IsNil {
        let outer = || type_name::<I>().split('<').next().unwrap_or_default();
        if let Some(shape) = self.walk.notes {
            let shape = &mut *shape.borrow_mut();
            if outer().ends_with("HashSet") {
                shape.hash_sets.push(shape.lists);
            }
        }
        self.begin_list();
        let elements = elements.into_iter();
        let mut visits = usize::MAX;
        if type_name::<I::Item>() == type_name::<&u8>() {
            let mut bytes = self.walk.bytes.get();
            bytes.in_lists += elements.size_hint().0;
            self.walk.bytes.set(bytes);
            // All bytes have the same depth.
            visits = 1;
        }
        for element in elements.take(visits) {
            self.enter(&element)?;
        }
        Ok(false)
    }

    /// Notes a number that has the same bits as a negative `i64`, because the encoding cannot
    /// distinguish the two.
    fn serialize_u128(self, number: u128) -> IsNil {
        if let Some(shape) = self.walk.notes {
            let looks_negative = (i128::from(i64::MIN)..0).contains(&(number as i128));
            shape.borrow_mut().has_huge_number |= looks_negative;
        }
        Ok(self.blob())
    }

    /// Refuses a content that is encoded like `None`, because it would be decoded as `None`.
    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> IsNil {
        let is_nil = self.enter(value)?;
        if is_nil {
            return Err(ShapeError::Ambiguous);
        }
        Ok(false)
    }

    /// A newtype is encoded as its content, so it looks like `None` if the content does.
    fn serialize_newtype_struct<T: Serialize + ?Sized>(self, _: StaticName, value: &T) -> IsNil {
        self.enter(value)
    }

    /// The encoding contains the name of the variant, so it never looks like `None`.
    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: StaticName,
        _: u32,
        name: StaticName,
        value: &T,
    ) -> IsNil {
        self.name(name).enter(value).map(|_| false)
    }
}

macro_rules! containers {
    ($($kind:ident { $($name:ident($($field:ident)?))* } $(+ $skip:ident)?)*) => {$(
        impl ser::$kind for Level<'_> {
            type Ok = bool;
            type Error = ShapeError;

            $(fn $name<T: Serialize + ?Sized>(&mut self, $($field: StaticName,)? value: &T) -> Result<(), ShapeError> {
                $(self.name($field);)?
                self.enter(value).map(drop)
            })*

            $(fn $skip(&mut self, name: StaticName) -> Result<(), ShapeError> {
                self.skip(name);
                Ok(())
            })?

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
    SerializeStruct { serialize_field(field) } + skip_field
    SerializeStructVariant { serialize_field(field) } + skip_field
}
