//! Creates examples of any type that serde can decode: one for each combination of variants, with
//! all optional parts and without them.

use std::collections::BTreeSet;

use serde::de::value::Error;
use serde::de::{
    DeserializeOwned, DeserializeSeed, Deserializer, EnumAccess, IntoDeserializer, MapAccess,
    SeqAccess, VariantAccess, Visitor,
};

/// Returns the examples, and a description of each struct and variant in them. Equal bytes would
/// hide that two flags have changed places.
pub(super) fn of<T: DeserializeOwned>() -> (Vec<T>, BTreeSet<String>) {
    let mut all = Vec::new();
    let mut source = Source::default();
    for is_full in [true, false] {
        source.is_full = is_full;
        loop {
            source.used = 0;
            source.count = 0;
            all.push(T::deserialize(&mut source).expect("the type names its parts"));
            let Some(last) = source
                .choices
                .iter()
                .rposition(|choice| choice.variant + 1 < choice.variants)
            else {
                break source.choices.clear();
            };
            source.choices.truncate(last + 1);
            source.choices[last].variant += 1;
        }
    }
    (all, source.shapes)
}

struct VariantChoice {
    variant: usize,
    /// The number of all variants of the enum.
    variants: usize,
}

#[derive(Default)]
struct Source {
    is_full: bool,
    /// One for each enum in the current example.
    choices: Vec<VariantChoice>,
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
        if self.is_full {
            visitor.visit_some(self)
        } else {
            visitor.visit_none()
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
        visitor.visit_seq(Elements {
            remaining: self.is_full.into(),
            source: self,
        })
    }

    fn deserialize_map<V: Visitor<'a>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_map(Elements {
            remaining: self.is_full.into(),
            source: self,
        })
    }

    fn deserialize_tuple<V: Visitor<'a>>(
        self,
        length: usize,
        visitor: V,
    ) -> Result<V::Value, Error> {
        visitor.visit_seq(Elements {
            remaining: length,
            source: self,
        })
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
            self.choices.push(VariantChoice {
                variant: 0,
                variants: variants.len(),
            });
        }
        let variant = variants[self.choices[self.used].variant];
        self.used += 1;
        self.shapes.insert(format!("{name}::{variant}"));
        visitor.visit_enum(Variant {
            name: variant,
            source: self,
        })
    }
}

/// The elements of a list or a map.
struct Elements<'s> {
    remaining: usize,
    source: &'s mut Source,
}

impl<'a> SeqAccess<'a> for Elements<'_> {
    type Error = Error;

    fn next_element_seed<T: DeserializeSeed<'a>>(
        &mut self,
        seed: T,
    ) -> Result<Option<T::Value>, Error> {
        let Some(remaining) = self.remaining.checked_sub(1) else {
            return Ok(None);
        };
        self.remaining = remaining;
        seed.deserialize(&mut *self.source).map(Some)
    }
}

impl<'a> MapAccess<'a> for Elements<'_> {
    type Error = Error;

    fn next_key_seed<T: DeserializeSeed<'a>>(
        &mut self,
        seed: T,
    ) -> Result<Option<T::Value>, Error> {
        self.next_element_seed(seed)
    }

    fn next_value_seed<T: DeserializeSeed<'a>>(&mut self, seed: T) -> Result<T::Value, Error> {
        seed.deserialize(&mut *self.source)
    }
}

struct Variant<'s> {
    name: &'static str,
    source: &'s mut Source,
}

impl<'a> EnumAccess<'a> for Variant<'_> {
    type Error = Error;
    type Variant = Self;

    fn variant_seed<T: DeserializeSeed<'a>>(self, seed: T) -> Result<(T::Value, Self), Error> {
        seed.deserialize(self.name.into_deserializer())
            .map(|it| (it, self))
    }
}

impl<'a> VariantAccess<'a> for Variant<'_> {
    type Error = Error;

    fn unit_variant(self) -> Result<(), Error> {
        Ok(())
    }

    fn newtype_variant_seed<T: DeserializeSeed<'a>>(self, seed: T) -> Result<T::Value, Error> {
        seed.deserialize(self.source)
    }

    fn tuple_variant<V: Visitor<'a>>(self, length: usize, visitor: V) -> Result<V::Value, Error> {
        self.source.deserialize_tuple(length, visitor)
    }

    fn struct_variant<V: Visitor<'a>>(self, fields: Names, visitor: V) -> Result<V::Value, Error> {
        self.source.deserialize_struct(self.name, fields, visitor)
    }
}
