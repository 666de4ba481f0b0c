//! The encoding of commands, replies and states: MessagePack with the names of fields and variants.

use std::io::{self, BufReader, BufWriter, Read, Write};

use rmp_serde::config::BytesMode;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::depth::{self, MAX_DEPTH};
use super::fingerprint::Fingerprinted;
use super::structure::{Difference, differences};
use super::value::{MAX_LEVELS, is_too_deep};
use crate::machine::StepCounter;

const BUFFER_BYTES: usize = 256 << 10;

/// Appends a value to `out`. Refuses one that is nested too deeply, or has an option that would be
/// decoded as `None`.
pub(crate) fn encode(value: &impl Serialize, out: &mut Vec<u8>) -> Result<(), String> {
    depth::check(value, &StepCounter::default())?;
    write(value, out)
}

/// Like [`encode`], and counts its progress in `steps`, so that a slow encoding does not seem to
/// hang. Returns false if the value has more than `max_bytes`, and leaves a part of it in `out`.
pub(super) fn encode_within(
    value: &impl Serialize,
    out: &mut Vec<u8>,
    max_bytes: usize,
    steps: &StepCounter,
) -> Result<bool, String> {
    depth::check(value, steps)?;
    let room = Some(max_bytes);
    let mut counted = Counted::new(Limited { out, room }, steps);
    let written = write(value, &mut counted);
    // serde hides the cause of its error, so only the writer knows whether it was the limit.
    if counted.writer.room.is_none() {
        return Ok(false);
    }
    written.map(|()| true)
}

/// Writes a value whose shape was checked, through a buffer.
pub(super) fn stream(
    value: &impl Serialize,
    out: &mut dyn Write,
    steps: &StepCounter,
) -> Result<(), String> {
    let mut counted = Counted::new(BufWriter::with_capacity(BUFFER_BYTES, out), steps);
    write(value, &mut counted)?;
    let flushed = counted.writer.into_inner();
    flushed.map(drop).map_err(|it| it.error().to_string())
}

/// Decodes all of `from`, without keeping its bytes. Returns `None` unless the value certainly has
/// the same encoding. The reason can be harmless, for example a type that borrows from its bytes,
/// or a new field.
pub(super) fn decode_stream<T: Serialize + DeserializeOwned>(
    from: &mut dyn Read,
    steps: &StepCounter,
) -> Option<T> {
    let mut from = BufReader::with_capacity(BUFFER_BYTES, Fingerprinted::new(from));
    let mut deserializer = rmp_serde::Deserializer::new(&mut from).with_human_readable();
    deserializer.set_max_depth(MAX_LEVELS);
    let value = T::deserialize(&mut deserializer).ok()?;
    // The checksum of a file is at its end.
    io::copy(&mut from, &mut io::sink()).ok()?;
    // serde ignores unknown fields, so only a second encoding shows whether the value has all that
    // was read.
    let mut again = Fingerprinted::new(io::sink());
    stream(&value, &mut again, steps).ok()?;
    (again.fingerprint == from.get_ref().fingerprint).then_some(value)
}

/// Encodes a value without checking its depth first.
pub(super) fn write(value: &impl Serialize, out: &mut impl Write) -> Result<(), String> {
    write_with(value, out, BytesMode::Normal)
}

/// Like [`write`], with a choice for the lists of bytes.
#[inline]
pub(super) fn write_with(
    value: &impl Serialize,
    out: &mut impl Write,
    mode: BytesMode,
) -> Result<(), String> {
    // Inside `flatten` and tagged enums, serde decodes types such as addresses only in their
    // readable form.
    let serializer = rmp_serde::Serializer::new(out)
        .with_bytes(mode)
        .with_struct_map();
    let written = value.serialize(&mut serializer.with_human_readable());
    written.map_err(|error| error.to_string())
}

/// Returns the size of the encoding of a value, or of its beginning if it cannot be encoded.
pub(crate) fn encoded_size(value: &impl Serialize) -> usize {
    struct Size(usize);

    impl Write for Size {
        #[inline]
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0 += bytes.len();
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    let mut size = Size(0);
    drop(write(value, &mut size));
    size.0
}

/// Decodes a value, and ignores unknown fields.
pub(super) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, String> {
    // The limit of rmp-serde does not count enums.
    if is_too_deep(bytes) {
        return Err(format!("it has more than {MAX_DEPTH} levels"));
    }
    decode_checked(bytes)
}

/// Like [`decode`], for the encoding of a value whose depth this process has just checked.
pub(super) fn decode_checked<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, String> {
    let mut deserializer = rmp_serde::Deserializer::from_read_ref(bytes).with_human_readable();
    deserializer.set_max_depth(MAX_LEVELS);
    T::deserialize(&mut deserializer).map_err(|error| error.to_string().chars().take(200).collect())
}

/// A writer that counts each write as a step of progress. It does not pass on `flush`.
struct Counted<'a, W> {
    writer: W,
    steps: &'a StepCounter,
}

impl<'a, W> Counted<'a, W> {
    const fn new(writer: W, steps: &'a StepCounter) -> Self {
        Self { writer, steps }
    }
}

impl<W: Write> Write for Counted<'_, W> {
    #[inline]
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.steps.add();
        self.writer.write(bytes)
    }

    #[inline]
    fn write_all(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.steps.add();
        self.writer.write_all(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// A writer that fails beyond a limit.
struct Limited<'a> {
    out: &'a mut Vec<u8>,
    /// The number of bytes that it still accepts, or `None` after it has refused some.
    room: Option<usize>,
}

impl Write for Limited<'_> {
    #[inline]
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.write_all(bytes).map(|()| bytes.len())
    }

    #[inline]
    fn write_all(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.room = self.room.and_then(|room| room.checked_sub(bytes.len()));
        if self.room.is_none() {
            return Err(io::ErrorKind::OutOfMemory.into());
        }
        self.out.write_all(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// A writer that only compares, and so needs no memory.
struct Expected<'a> {
    /// The bytes that must follow, or `None` after a difference.
    rest: Option<&'a [u8]>,
}

impl Write for Expected<'_> {
    #[inline]
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.write_all(bytes).map(|()| bytes.len())
    }

    #[inline]
    fn write_all(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.rest = self.rest.and_then(|rest| rest.strip_prefix(bytes));
        Ok(())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Returns whether a value is encoded as exactly these bytes.
pub(super) fn has_encoding(
    value: &impl Serialize,
    (bytes, mode): (&[u8], BytesMode),
    steps: &StepCounter,
) -> bool {
    let mut expected = Counted::new(Expected { rest: Some(bytes) }, steps);
    write_with(value, &mut expected, mode).is_ok()
        && expected.writer.rest.is_some_and(<[u8]>::is_empty)
}

/// Decodes a value, and returns how it differs from `bytes`. For this, it encodes the value again.
/// The usual case of identical bytes needs no second buffer.
pub(super) fn decode_and_compare<T: Serialize + DeserializeOwned>(
    bytes: &[u8],
    steps: &StepCounter,
) -> Result<(T, Vec<Difference>), String> {
    let value = decode(bytes)?;
    if has_encoding(&value, (bytes, BytesMode::Normal), steps) {
        return Ok((value, Vec::new()));
    }
    let mut again = Vec::with_capacity(bytes.len());
    write(&value, &mut Counted::new(&mut again, steps))?;
    Ok((value, differences(bytes, &again)))
}

#[cfg(test)]
pub(super) fn encoded(value: &impl Serialize) -> Vec<u8> {
    let mut out = Vec::new();
    encode(value, &mut out).unwrap();
    out
}

#[cfg(test)]
mod tests {
    use serde::Deserialize;
    use std::collections::{BTreeMap, HashSet};

    use serde_json::json;

    use super::*;
    use crate::service::value::Value;

    fn comes_back<T: Serialize + DeserializeOwned + PartialEq>(value: &T) -> bool {
        let (copy, differences) =
            decode_and_compare::<T>(&encoded(value), &StepCounter::default()).unwrap();
        copy == *value && differences.is_empty()
    }

    #[test]
    fn all_kinds_of_values_come_back() {
        let set: HashSet<u64> = (0..70_000).map(|it| it * 99_991).collect();
        let map = BTreeMap::from([((1_u8, -300_i32), f64::MAX), ((2, 5), 0.5)]);
        let address: std::net::SocketAddr = "[::1]:7".parse().unwrap();
        let blob = bytes::Bytes::from_static(b"x");
        assert!(comes_back(&(
            set,
            map,
            "x".repeat(70_000),
            u128::MAX,
            blob,
            address
        )));
    }

    #[test]
    fn deep_and_ambiguous_values_are_refused() {
        let nested = |depth| (0..depth).fold(json!(1), |inner, _| json!([inner]));
        assert!(comes_back(&nested(MAX_DEPTH)));
        let error = encode(&nested(MAX_DEPTH + 1), &mut Vec::new()).unwrap_err();
        assert!(error.contains("128 levels"), "{error}");
        assert!(decode::<serde_json::Value>(&vec![0x91; 1 << 20]).is_err());
        assert!(encode(&Some(None::<u8>), &mut Vec::new()).is_err());
    }

    #[derive(Clone, PartialEq, Serialize, Deserialize)]
    enum Filter {
        All {},
        Not(Box<Self>),
        Named { inner: Box<Self> },
    }

    #[test]
    fn deep_enums_are_not_decoded() {
        let levels: [&[u8]; 3] = [b"\x81\xa3Not", b"\xde\0\x01\x01", b"\xdf\0\0\0\x01\x01"];
        for level in levels {
            for (count, is_valid) in [
                (MAX_LEVELS, false),
                (MAX_LEVELS - 1, true),
                (200_000, false),
            ] {
                let bytes = [&level.repeat(count), &b"\x81\xa3All\x80"[..]].concat();
                assert_eq!(decode::<Filter>(&bytes).is_ok(), is_valid);
                assert_eq!(Value::split(&bytes).is_some(), is_valid);
                let streamed = decode_stream::<Filter>(&mut &bytes[..], &StepCounter::default());
                assert_eq!(streamed.is_some(), is_valid && level == levels[0]);
                assert!(decode::<Filter>(&level.repeat(count)).is_err());
            }
        }
    }

    #[test]
    fn the_deepest_value_that_can_be_encoded_is_decoded() {
        let wrap = |inner, _| Filter::Named {
            inner: Box::new(inner),
        };
        let nested = |depth| (0..depth).fold(Filter::All {}, wrap);
        assert!(encode(&nested(MAX_DEPTH + 1), &mut Vec::new()).is_err());
        assert!(comes_back(&nested(MAX_DEPTH)));
        assert!(comes_back(&vec![nested(MAX_DEPTH - 1); 3]));
        let bytes = encoded(&nested(MAX_DEPTH));
        assert!(decode_stream::<Filter>(&mut &bytes[..], &StepCounter::default()).is_some());
    }

    #[test]
    fn a_deep_unknown_field_is_not_decoded() {
        let nested = |count| [&b"\x81\xa3All\x81\xa1x"[..], &vec![0x91; count], &[0]].concat();
        assert!(decode::<Filter>(&nested(100)).is_ok());
        assert!(decode::<Filter>(&nested(200_000)).is_err());
    }
}
