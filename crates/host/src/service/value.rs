//! A view of an encoded value, which needs neither its type nor any memory.

use rmp::Marker;

use super::depth::MAX_DEPTH;

/// The limit for lists and maps inside each other. A variant with fields takes two of them, so each
/// value that `depth` accepts is within it.
pub(super) const MAX_LEVELS: usize = 2 * MAX_DEPTH + 4;

/// Stands for NaN in a [rewritten](Value::rewrite) value. It is exact in both sizes of floats.
const ANY_NUMBER: f32 = 1.234_567e-30;

/// The bytes of exactly one value.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Value<'a> {
    pub(super) bytes: &'a [u8],
}

#[derive(Clone, Copy)]
pub(super) struct KeyValue<'a> {
    pub(super) key: Value<'a>,
    pub(super) value: Value<'a>,
}

#[derive(Clone, Copy)]
pub(super) enum Shape<'a> {
    Nil,
    Bool(bool),
    Integer(i128),
    Float(f64),
    Text(&'a [u8]),
    Blob(&'a [u8]),
    List(Values<'a>),
    /// The keys and the values alternate.
    Map(Values<'a>),
}

/// Values that follow each other.
#[derive(Clone, Copy)]
pub(super) struct Values<'a> {
    bytes: &'a [u8],
}

/// The sizes of the header of a value and of its own data, and the number of the values that it
/// contains.
pub(super) struct ValueSizes {
    pub(super) header: usize,
    pub(super) data: usize,
    pub(super) parts: usize,
}

/// Reads a big-endian integer of at most 8 bytes.
fn number(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0, |all, &it| all << 8 | u64::from(it))
}

/// Reads the MessagePack header at the start of `bytes`. Returns `None` if it is incomplete, or has
/// the reserved marker.
#[inline]
pub(super) fn head(bytes: &[u8]) -> Option<ValueSizes> {
    let length = |size: usize| Some(number(bytes.get(1..=size)?) as usize);
    let (size, data, parts) = match Marker::from_u8(*bytes.first()?) {
        Marker::FixArray(count) => (0, 0, count.into()),
        Marker::Array16 => (2, 0, length(2)?),
        Marker::Array32 => (4, 0, length(4)?),
        Marker::FixMap(count) => (0, 0, 2 * usize::from(count)),
        Marker::Map16 => (2, 0, 2 * length(2)?),
        Marker::Map32 => (4, 0, length(4)?.checked_mul(2)?),
        Marker::FixPos(_) | Marker::FixNeg(_) | Marker::Null | Marker::True | Marker::False => {
            (0, 0, 0)
        }
        Marker::U8 | Marker::I8 => (0, 1, 0),
        Marker::U16 | Marker::I16 | Marker::FixExt1 => (0, 2, 0),
        Marker::FixExt2 => (0, 3, 0),
        Marker::U32 | Marker::I32 | Marker::F32 => (0, 4, 0),
        Marker::FixExt4 => (0, 5, 0),
        Marker::U64 | Marker::I64 | Marker::F64 => (0, 8, 0),
        Marker::FixExt8 => (0, 9, 0),
        Marker::FixExt16 => (0, 17, 0),
        Marker::FixStr(length) => (0, length.into(), 0),
        Marker::Str8 | Marker::Bin8 => (1, length(1)?, 0),
        Marker::Str16 | Marker::Bin16 => (2, length(2)?, 0),
        Marker::Str32 | Marker::Bin32 => (4, length(4)?, 0),
        Marker::Ext8 => (1, length(1)? + 1, 0),
        Marker::Ext16 => (2, length(2)? + 1, 0),
        Marker::Ext32 => (4, length(4)?.checked_add(1)?, 0),
        Marker::Reserved => return None,
    };
    let header = 1 + size;
    Some(ValueSizes {
        header,
        data,
        parts,
    })
}

/// Returns whether the first value has more than [`MAX_LEVELS`]. Only the part before a truncation
/// or a wrong marker counts.
pub(super) fn is_too_deep(mut bytes: &[u8]) -> bool {
    if bytes.len() <= MAX_LEVELS {
        return false;
    }
    // The number of the values that have not begun yet, for each open level.
    let mut missing = [1; MAX_LEVELS + 1];
    let mut level = 0;
    while let Some(head) = head(bytes) {
        bytes = bytes[head.header..].get(head.data..).unwrap_or_default();
        missing[level] -= 1;
        if head.parts > 0 {
            if level == MAX_LEVELS {
                return true;
            }
            level += 1;
            missing[level] = head.parts;
        }
        match missing[..=level].iter().rposition(|&it| it > 0) {
            Some(open) => level = open,
            None => break,
        }
    }
    false
}

/// Scrambles the bits of a number, with the constants of SplitMix64.
pub(super) const fn mix(number: u64) -> u64 {
    let mixed = (number ^ number >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let mixed = (mixed ^ mixed >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
    (mixed ^ mixed >> 31).wrapping_add(0x9e37_79b9_7f4a_7c15)
}

/// Returns a hash of raw bytes. Snapshots contain digests that depend on it, so it must never
/// change.
pub(super) fn hash_of(bytes: &[u8]) -> u64 {
    let words = bytes.chunks(8).map(number);
    words.fold(mix(bytes.len() as u64), |all, it| mix(all ^ it))
}

/// Returns the integer that equals a float. Returns `None` if the float has a fraction, is not
/// finite, or has a magnitude of 1e38 or more, which is near the limit of `i128`.
pub(super) fn whole(float: f64) -> Option<i128> {
    (float.fract() == 0.0 && float.abs() < 1e38).then_some(float as i128)
}

impl<'a> Value<'a> {
    /// Returns the first value, and the bytes after it. The other methods are recursive, so this
    /// one refuses a value that is too deep.
    pub(super) fn split(bytes: &'a [u8]) -> Option<(Self, &'a [u8])> {
        Self::split_any(bytes).filter(|(value, _)| !is_too_deep(value.bytes))
    }

    /// Like [`split`](Self::split), without the bytes after the value.
    pub(super) fn first(bytes: &'a [u8]) -> Option<Self> {
        Self::split(bytes).map(|(value, _)| value)
    }

    /// Like `split`, without the limit on the depth.
    fn split_any(bytes: &'a [u8]) -> Option<(Self, &'a [u8])> {
        let mut rest = bytes;
        let mut missing = 1_usize;
        while missing > 0 {
            let head = head(rest)?;
            rest = rest.get(head.header..)?.get(head.data..)?;
            missing = (missing - 1).checked_add(head.parts)?;
        }
        let bytes = &bytes[..bytes.len() - rest.len()];
        Some((Self { bytes }, rest))
    }

    /// Returns the MessagePack type of this value, and its content. An extension counts as a blob.
    pub(super) fn shape(self) -> Shape<'a> {
        let data = &self.bytes[head(self.bytes).expect("it was split off").header..];
        // Shifting left and then right by this number of bits extends the sign of a short integer.
        let unused = 64 - 8 * data.len().min(8) as u32;
        match Marker::from_u8(self.bytes[0]) {
            Marker::FixArray(_) | Marker::Array16 | Marker::Array32 => {
                Shape::List(Values { bytes: data })
            }
            Marker::FixMap(_) | Marker::Map16 | Marker::Map32 => Shape::Map(Values { bytes: data }),
            Marker::Null | Marker::Reserved => Shape::Nil,
            Marker::True => Shape::Bool(true),
            Marker::False => Shape::Bool(false),
            Marker::FixPos(it) => Shape::Integer(it.into()),
            Marker::FixNeg(it) => Shape::Integer(it.into()),
            Marker::U8 | Marker::U16 | Marker::U32 | Marker::U64 => {
                Shape::Integer(number(data).into())
            }
            Marker::I8 | Marker::I16 | Marker::I32 | Marker::I64 => {
                Shape::Integer(((number(data) << unused) as i64 >> unused).into())
            }
            Marker::F32 => Shape::Float(f32::from_bits(number(data) as u32).into()),
            Marker::F64 => Shape::Float(f64::from_bits(number(data))),
            Marker::FixStr(_) | Marker::Str8 | Marker::Str16 | Marker::Str32 => Shape::Text(data),
            Marker::Bin8
            | Marker::Bin16
            | Marker::Bin32
            | Marker::Ext8
            | Marker::Ext16
            | Marker::Ext32
            | Marker::FixExt1
            | Marker::FixExt2
            | Marker::FixExt4
            | Marker::FixExt8
            | Marker::FixExt16 => Shape::Blob(data),
        }
    }

    /// Returns a hash that does not depend on the order of lists and maps. It covers only the
    /// entries of maps for whose keys `counts` returns true.
    pub(super) fn unordered_hash(self, counts: &dyn Fn(Self) -> bool) -> u64 {
        self.hash(false, counts)
    }

    /// Returns a hash that depends on the order of lists, but not on the order of maps. Snapshots
    /// contain these hashes, so the algorithm must never change.
    pub(super) fn digest(self) -> u64 {
        self.hash(true, &|_| true)
    }

    /// Hashes a value by its meaning, so the width of a number does not matter. The order of a list
    /// matters only if `is_ordered`. Includes only the entries of maps whose keys `counts` accepts.
    fn hash(self, is_ordered: bool, counts: &dyn Fn(Self) -> bool) -> u64 {
        let of = |it: Self| it.hash(is_ordered, counts);
        let integer = |it: i128| mix(mix(it as u64) ^ (it >> 64) as u64);
        let (kind, content) = match self.shape() {
            Shape::Nil => (0, 0),
            Shape::Bool(it) => (1, it.into()),
            Shape::Integer(it) => (2, integer(it)),
            Shape::Float(it) => whole(it).map_or((3, it.to_bits()), |it| (2, integer(it))),
            Shape::Text(it) | Shape::Blob(it) => (4, hash_of(it)),
            Shape::List(list) if is_ordered => (5, list.fold(0, |all, it| mix(all ^ of(it)))),
            Shape::List(list) => (5, list.map(of).fold(0, u64::wrapping_add)),
            Shape::Map(map) => {
                let entries = map.entries().filter(|entry| counts(entry.key));
                let hashes = entries.map(|KeyValue { key, value }| mix(mix(of(key)) ^ of(value)));
                (6, hashes.fold(0, u64::wrapping_add))
            }
        };
        mix(mix(content) ^ kind)
    }

    /// Returns whether this is what `Default` gives for the usual types: nothing, false, zero, or
    /// empty.
    pub(super) fn is_blank(self) -> bool {
        match self.shape() {
            Shape::Nil | Shape::Bool(false) | Shape::Integer(0) => true,
            Shape::Bool(true) | Shape::Integer(_) => false,
            Shape::Float(it) => it == 0.0,
            Shape::Text(it) | Shape::Blob(it) => it.is_empty(),
            Shape::List(it) | Shape::Map(it) => it.bytes.is_empty(),
        }
    }

    /// Returns the content of a text.
    pub(super) fn name(self) -> Option<&'a str> {
        let Shape::Text(text) = self.shape() else {
            return None;
        };
        std::str::from_utf8(text).ok()
    }

    /// Calls `visit` with this value and with all values in it. The flag is true for the keys of
    /// maps.
    pub(super) fn walk(self, visit: &mut dyn FnMut(Self, bool)) {
        visit(self, false);
        if let Shape::List(list) = self.shape() {
            list.for_each(|it| it.walk(visit));
        } else if let Shape::Map(map) = self.shape() {
            for KeyValue { key, value } in map.entries() {
                visit(key, true);
                value.walk(visit);
            }
        }
    }

    /// Appends a copy in which the fields that `is_hidden` names are missing, and in which a number
    /// stands for each NaN.
    pub(super) fn rewrite(self, is_hidden: &dyn Fn(&str) -> bool, out: &mut Vec<u8>) {
        let mut begin = |marker: Marker, number: u32| {
            out.push(marker.to_u8());
            out.extend(number.to_be_bytes());
        };
        let is_shown = |entry: &KeyValue<'_>| !entry.key.name().is_some_and(is_hidden);
        match self.shape() {
            Shape::Float(it) if it.is_nan() => begin(Marker::F32, ANY_NUMBER.to_bits()),
            Shape::List(list) => {
                begin(Marker::Array32, list.count() as u32);
                list.for_each(|it| it.rewrite(is_hidden, out));
            }
            Shape::Map(map) => {
                begin(Marker::Map32, map.entries().filter(is_shown).count() as u32);
                for KeyValue { key, value } in map.entries().filter(is_shown) {
                    key.rewrite(is_hidden, out);
                    value.rewrite(is_hidden, out);
                }
            }
            Shape::Nil
            | Shape::Bool(_)
            | Shape::Integer(_)
            | Shape::Float(_)
            | Shape::Text(_)
            | Shape::Blob(_) => out.extend_from_slice(self.bytes),
        }
    }
}

impl<'a> Values<'a> {
    /// Returns the keys and the values of a map as pairs.
    pub(super) fn entries(mut self) -> impl Iterator<Item = KeyValue<'a>> + Clone {
        std::iter::from_fn(move || {
            let key = self.next()?;
            let value = self.next()?;
            Some(KeyValue { key, value })
        })
    }
}

#[expect(clippy::copy_iterator, reason = "it is a view, like a slice")]
impl<'a> Iterator for Values<'a> {
    type Item = Value<'a>;

    fn next(&mut self) -> Option<Value<'a>> {
        let (value, rest) = Value::split_any(self.bytes)?;
        self.bytes = rest;
        Some(value)
    }
}
