//! Creates examples of any type that serde can decode: one for each combination of variants, with all optional parts and without them.

use std::collections::BTreeSet;

use serde::de::value::Error;
use serde::de::{
    DeserializeOwned, DeserializeSeed, Deserializer, EnumAccess, IntoDeserializer, MapAccess,
    SeqAccess, VariantAccess, Visitor,
};

/// Returns the examples, and a description of each struct and variant in them. Equal bytes would hide that two flags have changed places.
pub(super) fn of<T: DeserializeOwned>() -> (Vec<T>, BTreeSet<String>) {
    let (mut all, mut source) = (Vec::new(), Source::default());
    for is_full in [true, false] {
        source.is_full = is_full;
        loop {
            (source.used, source.count) = (0, 0);
            all.push(T::deserialize(&mut source).expect("the type names its parts"));
            let Some(last) = source.choices.iter().rposition(|it| it.0 + 1 < it.1) else {
                break source.choices.clear();
            };
            source.choices.truncate(last + 1);
            source.choices[last].0 += 1;
        }
    }
    (all, source.shapes)
}

#[derive(Default)]
struct Source {
    is_full: bool,
    /// For each enum in the current example: its variant, and the number of all its variants.
    choices: Vec<(usize, usize)>,
    used: usize,
    count: u64,
    shapes: BTreeSet<String>,
}

impl Source {
    fn number(&mut self) -> u64 {
        self.count += u64::from(self.is_full);
        self.count
    }
}

type Names = &'static [&'static str];

macro_rules! numbers {
    ($($method:ident)*) => {$(
        fn $method<V: Visitor<'a>>(self, visitor: V) -> Result<V::Value, Error> {
            visitor.visit_u64(self.number())
        }
    )*};
}

impl<'a> Deserializer<'a> for &mut Source {
    type Error = Error;

    numbers!(deserialize_u8 deserialize_u16 deserialize_u32 deserialize_u64 deserialize_i32 deserialize_i64);
    serde::forward_to_deserialize_any!(<V: Visitor<'a>> i8 i16 f32 f64 char str string bytes byte_buf unit unit_struct identifier ignored_any);

    fn is_human_readable(&self) -> bool {
        false
    }

    fn deserialize_any<V: Visitor<'a>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_string(format!("t{}", self.number()))
    }

    fn deserialize_bool<V: Visitor<'a>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_bool(self.is_full)
    }

    fn deserialize_option<V: Visitor<'a>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.is_full {
            true => visitor.visit_some(self),
            false => visitor.visit_none(),
        }
    }

    fn deserialize_newtype_struct<V: Visitor<'a>>(
        self,
        name: &str,
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.shapes.insert(format!("{name}(1)"));
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_seq<V: Visitor<'a>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_seq(Parts(self.is_full.into(), self))
    }

    fn deserialize_map<V: Visitor<'a>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_map(Parts(self.is_full.into(), self))
    }

    fn deserialize_tuple<V: Visitor<'a>>(
        self,
        length: usize,
        visitor: V,
    ) -> Result<V::Value, Error> {
        visitor.visit_seq(Parts(length, self))
    }

    fn deserialize_tuple_struct<V: Visitor<'a>>(
        self,
        name: &str,
        length: usize,
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.shapes.insert(format!("{name}({length})"));
        self.deserialize_tuple(length, visitor)
    }

    fn deserialize_struct<V: Visitor<'a>>(
        self,
        name: &str,
        fields: Names,
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.shapes.insert(format!("{name}: {}", fields.join(" ")));
        self.deserialize_tuple(fields.len(), visitor)
    }

    fn deserialize_enum<V: Visitor<'a>>(
        self,
        name: &str,
        variants: Names,
        visitor: V,
    ) -> Result<V::Value, Error> {
        if self.used == self.choices.len() {
            self.choices.push((0, variants.len()));
        }
        let variant = variants[self.choices[self.used].0];
        self.used += 1;
        self.shapes.insert(format!("{name}::{variant}"));
        visitor.visit_enum(Variant(variant, self))
    }
}

/// The number of the remaining elements of a list or a map.
struct Parts<'s>(usize, &'s mut Source);

impl<'a> SeqAccess<'a> for Parts<'_> {
    type Error = Error;

    fn next_element_seed<T: DeserializeSeed<'a>>(
        &mut self,
        seed: T,
    ) -> Result<Option<T::Value>, Error> {
        let Some(remaining) = self.0.checked_sub(1) else {
            return Ok(None);
        };
        self.0 = remaining;
        seed.deserialize(&mut *self.1).map(Some)
    }
}

impl<'a> MapAccess<'a> for Parts<'_> {
    type Error = Error;

    fn next_key_seed<T: DeserializeSeed<'a>>(
        &mut self,
        seed: T,
    ) -> Result<Option<T::Value>, Error> {
        self.next_element_seed(seed)
    }

    fn next_value_seed<T: DeserializeSeed<'a>>(&mut self, seed: T) -> Result<T::Value, Error> {
        seed.deserialize(&mut *self.1)
    }
}

struct Variant<'s>(&'static str, &'s mut Source);

impl<'a> EnumAccess<'a> for Variant<'_> {
    type Error = Error;
    type Variant = Self;

    fn variant_seed<T: DeserializeSeed<'a>>(self, seed: T) -> Result<(T::Value, Self), Error> {
        seed.deserialize(self.0.into_deserializer())
            .map(|it| (it, self))
    }
}

impl<'a> VariantAccess<'a> for Variant<'_> {
    type Error = Error;

    fn unit_variant(self) -> Result<(), Error> {
        Ok(())
    }

    fn newtype_variant_seed<T: DeserializeSeed<'a>>(self, seed: T) -> Result<T::Value, Error> {
        seed.deserialize(self.1)
    }

    fn tuple_variant<V: Visitor<'a>>(self, length: usize, visitor: V) -> Result<V::Value, Error> {
        self.1.deserialize_tuple(length, visitor)
    }

    fn struct_variant<V: Visitor<'a>>(self, fields: Names, visitor: V) -> Result<V::Value, Error> {
        self.1.deserialize_struct(self.0, fields, visitor)
    }
}
