//! The encoding of commands, replies and states: MessagePack with the names of fields and variants.
//!
//! serde ignores unknown fields, and attributes such as `flatten` and `other` hide them from any deserializer. So [`decode_all`]
//! encodes the value again, and looks for the data that is missing then.

use std::collections::HashMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::io::{self, Write};

use rmp::Marker;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::depth::{self, MAX_DEPTH};

/// Appends a value to `out`.
pub(crate) fn encode(value: &impl Serialize, out: &mut Vec<u8>) -> Result<(), String> {
    depth::check(value).map_err(|error| error.to_string())?;
    write(value, out)
}

fn write(value: &impl Serialize, out: &mut impl Write) -> Result<(), String> {
    // Inside `flatten` and tagged enums, serde decodes types such as addresses only in their readable form.
    let serializer = rmp_serde::Serializer::new(out).with_struct_map();
    let written = value.serialize(&mut serializer.with_human_readable());
    written.map_err(|error| error.to_string())
}

/// Decodes a value, and ignores unknown fields.
pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, String> {
    let mut deserializer = rmp_serde::Deserializer::from_read_ref(bytes).with_human_readable();
    // A variant with fields takes two levels of the format.
    deserializer.set_max_depth(2 * MAX_DEPTH + 4);
    T::deserialize(&mut deserializer).map_err(|error| shortened(&error.to_string()))
}

/// A writer that only compares, and so needs no memory. It contains the bytes that must follow, or `None` after a difference.
struct Expected<'a>(Option<&'a [u8]>);

impl Write for Expected<'_> {
    #[inline]
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0 = self.0.and_then(|it| it.strip_prefix(bytes));
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Decodes a value, unless a part of it would be lost.
pub(super) fn decode_all<T: Serialize + DeserializeOwned>(bytes: &[u8]) -> Result<T, String> {
    let (value, mut expected) = (decode(bytes)?, Expected(Some(bytes)));
    write(&value, &mut expected)?;
    if expected.0.is_some_and(<[u8]>::is_empty) {
        return Ok(value);
    }
    let mut again = Vec::with_capacity(bytes.len());
    write(&value, &mut again)?;
    match first_lost(bytes, &again) {
        None => Ok(value),
        Some(mut atom) => Err(match rmp::decode::read_str_len(&mut atom) {
            Ok(_) => format!(
                "unknown field or value `{}`",
                shortened(&String::from_utf8_lossy(atom))
            ),
            Err(_) => "a value has another type".to_owned(),
        }),
    }
}

/// Returns whether the encoded value of another host equals that of this one. With `is_other_version`, one of them can have more fields.
pub(super) fn is_same<T: DeserializeOwned + PartialEq>(
    own: &[u8],
    other: &[u8],
    is_other_version: bool,
) -> bool {
    let covers = |first, second| first_lost(first, second).is_none();
    // A value that differs from itself, such as NaN, proves nothing.
    let comparable = decode::<T>(own).ok().filter(|it| T::eq(it, it));
    comparable.is_none_or(|own| decode::<T>(other).is_ok_and(|other| own == other))
        || is_other_version && (covers(own, other) || covers(other, own))
}

fn shortened(text: &str) -> String {
    text.chars().take(200).collect()
}

/// Returns the first atom that `original` contains more often than `copy`. The order does not count, because that of a `HashMap` changes.
fn first_lost<'a>(original: &'a [u8], copy: &[u8]) -> Option<&'a [u8]> {
    let hasher = BuildHasherDefault::<DefaultHasher>::default();
    let sum = |bytes| atoms(bytes).fold(0, |sum: u64, it| sum.wrapping_add(hasher.hash_one(it)));
    if original == copy || original.len() == copy.len() && sum(original) == sum(copy) {
        return None;
    }
    let mut counts: HashMap<&[u8], u64> = HashMap::new();
    atoms(copy).for_each(|it| *counts.entry(it).or_default() += 1);
    atoms(original).find(|it| {
        let count = counts.get_mut(it).filter(|count| **count > 0);
        count.map(|count| *count -= 1).is_none()
    })
}

/// Returns the encoded names, texts, numbers and other simple values, without the headers of lists and maps.
fn atoms(mut bytes: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        loop {
            let with_length = |size: usize| {
                let length = bytes.get(1..=size)?.iter();
                Some(size + length.fold(0, |length, &byte| length << 8 | usize::from(byte)))
            };
            let (is_atom, size) = match Marker::from_u8(*bytes.first()?) {
                Marker::FixArray(_) | Marker::FixMap(_) => (false, 0),
                Marker::Array16 | Marker::Map16 => (false, 2),
                Marker::Array32 | Marker::Map32 => (false, 4),
                Marker::FixPos(_)
                | Marker::FixNeg(_)
                | Marker::Null
                | Marker::True
                | Marker::False
                | Marker::Reserved => (true, 0),
                Marker::U8 | Marker::I8 => (true, 1),
                Marker::U16 | Marker::I16 | Marker::FixExt1 => (true, 2),
                Marker::FixExt2 => (true, 3),
                Marker::U32 | Marker::I32 | Marker::F32 => (true, 4),
                Marker::FixExt4 => (true, 5),
                Marker::U64 | Marker::I64 | Marker::F64 => (true, 8),
                Marker::FixExt8 => (true, 9),
                Marker::FixExt16 => (true, 17),
                Marker::FixStr(length) => (true, length.into()),
                Marker::Str8 | Marker::Bin8 => (true, with_length(1)?),
                Marker::Str16 | Marker::Bin16 => (true, with_length(2)?),
                Marker::Str32 | Marker::Bin32 => (true, with_length(4)?),
                Marker::Ext8 => (true, with_length(1)? + 1),
                Marker::Ext16 => (true, with_length(2)? + 1),
                Marker::Ext32 => (true, with_length(4)? + 1),
            };
            let (atom, rest) = bytes.split_at_checked(1 + size)?;
            bytes = rest;
            if is_atom {
                return Some(atom);
            }
        }
    })
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, HashSet};

    use serde::Deserialize;
    use serde_json::json;

    use super::*;

    fn bytes(value: &impl Serialize) -> Vec<u8> {
        let mut out = Vec::new();
        encode(value, &mut out).unwrap();
        out
    }

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    #[serde(tag = "kind")]
    enum Tagged {
        Put {
            key: String,
            #[serde(default)]
            count: u64,
        },
        #[serde(other)]
        Other,
    }

    #[test]
    fn attributes_do_not_hide_unknown_fields_and_variants() {
        let strict = |value| decode_all::<Tagged>(&bytes(&value));
        let key = "a".to_owned();
        assert_eq!(
            strict(json!({"kind": "Put", "key": "a"})),
            Ok(Tagged::Put { key, count: 0 })
        );
        let unknown = |name: &str| Err(format!("unknown field or value `{name}`"));
        assert_eq!(
            strict(json!({"kind": "Put", "key": "a", "ttl": 0})),
            unknown("ttl")
        );
        assert_eq!(strict(json!({"kind": "Take"})), unknown("Take"));
    }

    #[test]
    fn all_kinds_of_values_come_back() {
        let set: HashSet<u64> = (0..70_000).map(|it| it * 99_991).collect();
        let map = BTreeMap::from([((1_u8, -300_i32), f64::MAX), ((2, 5), 0.5)]);
        let address: std::net::SocketAddr = "[::1]:7".parse().unwrap();
        let value = (
            set,
            map,
            "x".repeat(70_000),
            u128::MAX,
            bytes::Bytes::from_static(b"x"),
            address,
        );
        assert!(decode_all(&bytes(&value)) == Ok(value));
    }

    #[test]
    fn deep_and_ambiguous_values_are_refused() {
        let nested = |depth| (0..depth).fold(json!(1), |inner, _| json!([inner]));
        assert_eq!(
            decode_all(&bytes(&nested(MAX_DEPTH))),
            Ok(nested(MAX_DEPTH))
        );
        let error = encode(&nested(MAX_DEPTH + 1), &mut Vec::new()).unwrap_err();
        assert!(error.contains("128 levels"), "{error}");
        assert!(decode::<serde_json::Value>(&vec![0x91; 1 << 20]).is_err());
        assert!(encode(&Some(None::<u8>), &mut Vec::new()).is_err());
    }

    #[test]
    fn only_decoded_values_count_as_different() {
        let (up, down) = (bytes(&[1, 2, 3]), bytes(&[3, 2, 1]));
        assert!(is_same::<HashSet<u8>>(&up, &down, false));
        assert!(!is_same::<Vec<u8>>(&up, &down, false));
        let nan = bytes(&f64::NAN);
        assert!(is_same::<f64>(&nan, &nan, false));
        let put = |key: &str| bytes(&json!({"kind": "Put", "key": key}));
        let new = bytes(&json!({"kind": "Put", "key": "a", "count": 7}));
        assert!(!is_same::<Tagged>(&new, &put("a"), false));
        assert!(is_same::<Tagged>(&new, &put("a"), true));
        assert!(!is_same::<Tagged>(&new, &put("b"), true));
    }
}
