//! Commands whose lists of bytes are encoded as blobs.
//!
//! serde treats a `Vec<u8>` like any other list, so each byte would be encoded, decoded and compared
//! as a number of its own.
//!
//! **Invariant:** a packed command has no other blobs, so [`unpack`] gives exactly its ordinary
//! encoding. A program with another type reads that one, by the usual rules.

use rmp_serde::config::BytesMode;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::depth::{RawBytes, check};
use super::format::{decode, has_encoding, write_with};
use super::value::head;
use crate::machine::StepCounter;

/// Fewer bytes are not worth an attempt that can fail.
const MIN_PACKED_BYTES: usize = 64;

/// Appends the packed form of a command to `out`. Appends nothing, and returns false, if that gains
/// little, or if the command does not come back from it, as inside an untagged enum.
pub(super) fn pack<C: Serialize + DeserializeOwned + PartialEq>(
    command: &C,
    counts: RawBytes,
    out: &mut Vec<u8>,
) -> bool {
    if counts.in_lists < MIN_PACKED_BYTES || counts.has_blob {
        return false;
    }
    let start = out.len();
    out.reserve(counts.in_lists + MIN_PACKED_BYTES);
    let is_packed = write_with(command, out, BytesMode::ForceIterables).is_ok()
        && decode_exactly::<C>(&out[start..]).is_some_and(|it| it == *command);
    if !is_packed {
        out.truncate(start);
    }
    is_packed
}

/// Decodes a packed command, unless this program would encode it differently. It also must
/// not take a list for a blob, because the ordinary encoding could give it another value.
pub(super) fn decode_exactly<C: Serialize + DeserializeOwned>(bytes: &[u8]) -> Option<C> {
    let command = decode(bytes).ok()?;
    let (steps, packed) = (&StepCounter::default(), (bytes, BytesMode::ForceIterables));
    let has_blob = check(&command, steps).ok()?.has_blob;
    (!has_blob && has_encoding(&command, packed, steps)).then_some(command)
}

/// Returns the ordinary encoding of a packed command. Copies a damaged end as it is.
pub(super) fn unpack(mut bytes: &[u8]) -> Vec<u8> {
    use rmp::Marker::{Bin8, Bin16, Bin32};
    let mut out = Vec::with_capacity(bytes.len());
    while let Some(sizes) = head(bytes) {
        let Some((part, rest)) = bytes.split_at_checked(sizes.header + sizes.data) else {
            break;
        };
        if matches!(rmp::Marker::from_u8(part[0]), Bin8 | Bin16 | Bin32) {
            let list = &part[sizes.header..];
            write_with(&list, &mut out, BytesMode::Normal).expect("a vector takes all bytes");
        } else {
            out.extend_from_slice(part);
        }
        bytes = rest;
    }
    out.extend_from_slice(bytes);
    out
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, VecDeque};

    use bytes::Bytes;
    use serde::Deserialize;

    use super::*;
    use crate::service::format::encoded;

    fn packed<C: Serialize + DeserializeOwned + PartialEq>(command: &C) -> Option<Vec<u8>> {
        let counts = check(command, &StepCounter::default()).unwrap();
        let mut out = Vec::new();
        let is_packed = pack(command, counts, &mut out);
        assert_eq!(is_packed, !out.is_empty());
        is_packed.then_some(out)
    }

    fn list(length: usize) -> Vec<u8> {
        (0..length).map(|it| (it * 7) as u8).collect()
    }

    #[test]
    fn the_ordinary_encoding_comes_back() {
        for length in [64, 255, 256, 65_535, 65_536] {
            let rows = BTreeMap::from([(list(1), Some(list(15))), (list(16), None)]);
            let others = (list(0), [200_u8; 3], VecDeque::from(list(9)), vec![300]);
            let command = ("text".to_owned(), list(length), rows, others);
            let bytes = packed(&command).unwrap();
            assert!(bytes.len() < encoded(&command).len());
            assert_eq!(unpack(&bytes), encoded(&command));
            assert_eq!(decode_exactly(&bytes), Some(command));
        }
    }

    #[derive(PartialEq, Serialize, Deserialize)]
    #[serde(untagged)]
    enum Untagged {
        List(Vec<u8>),
    }

    #[test]
    fn other_commands_keep_their_ordinary_encoding() {
        assert_eq!(packed(&list(63)), None);
        assert_eq!(packed(&(list(99), Bytes::from("blob"))), None);
        assert_eq!(packed(&(list(99), u128::MAX)), None);
        assert_eq!(packed(&(list(99), i128::MIN)), None);
        assert_eq!(packed(&Untagged::List(list(99))), None);
    }

    #[test]
    fn another_type_reads_the_ordinary_encoding() {
        let bytes = packed(&list(99)).unwrap();
        assert_eq!(decode_exactly::<Bytes>(&bytes), None);
        assert_eq!(decode(&unpack(&bytes)), Ok(Bytes::from(list(99))));
        assert!(decode(&unpack(&bytes)) == Ok(Untagged::List(list(99))));
    }

    #[test]
    fn a_damaged_command_is_not_decoded() {
        let bytes = packed(&list(99)).unwrap();
        for end in 0..bytes.len() {
            assert_eq!(decode_exactly::<Vec<u8>>(&bytes[..end]), None);
            assert!(decode::<Vec<u8>>(&unpack(&bytes[..end])).is_err());
        }
    }
}
