//! A hash of an encoded value that arrives in chunks. The order of lists and maps does not change
//! it, because that of a `HashMap` changes.
//!
//! Equal fingerprints mean that `structure` would find no difference. So a large state is checked
//! without keeping its bytes.

use std::io::{self, Read, Write};

use rmp::Marker;
use twox_hash::XxHash3_64;

use super::value::{MAX_LEVELS, head, mix};

#[derive(Default, PartialEq)]
pub(super) struct Fingerprint {
    /// The beginning of a simple value, or of a header, whose end has not arrived yet.
    pending: Vec<u8>,
    open: Vec<Container>,
    hash: u64,
    size_bytes: u64,
    is_too_deep: bool,
}

#[derive(PartialEq)]
struct Container {
    is_map: bool,
    missing: usize,
    key: u64,
    sum: u64,
}

impl Fingerprint {
    /// Hashes the complete simple values and headers at the beginning of `bytes`, and returns their
    /// size. The header of a list or a map with elements opens a container.
    fn take(&mut self, bytes: &[u8]) -> usize {
        let mut rest = bytes;
        while let Some(head) = head(rest) {
            let Some((own, next)) = rest.split_at_checked(head.header + head.data) else {
                break;
            };
            rest = next;
            match head.parts {
                0 => self.add(XxHash3_64::oneshot(own)),
                _ if self.open.len() == MAX_LEVELS => self.is_too_deep = true,
                missing => self.open.push(Container {
                    is_map: matches!(
                        Marker::from_u8(own[0]),
                        Marker::FixMap(_) | Marker::Map16 | Marker::Map32
                    ),
                    missing,
                    key: 0,
                    sum: XxHash3_64::oneshot(own),
                }),
            }
        }
        bytes.len() - rest.len()
    }

    /// Adds the hash of a complete value to the innermost open list or map. If that completes the
    /// container, adds its hash to the next outer one.
    #[inline]
    fn add(&mut self, mut hash: u64) {
        while let Some(container) = self.open.last_mut() {
            container.missing -= 1;
            // A key waits for its value, so that both are hashed as a pair. The sum makes the order
            // of the elements irrelevant.
            if container.is_map && container.missing % 2 == 1 {
                container.key = mix(hash);
            } else {
                container.sum = container.sum.wrapping_add(mix(container.key ^ hash));
            }
            if container.missing > 0 {
                return;
            }
            hash = mix(container.sum);
            self.open.pop();
        }
        self.hash = mix(self.hash ^ hash);
    }

    /// Hashes the next chunk. Keeps an incomplete value at its end for the next call.
    fn update(&mut self, bytes: &[u8]) {
        self.size_bytes += bytes.len() as u64;
        let mut pending = std::mem::take(&mut self.pending);
        pending.extend_from_slice(bytes);
        let taken = self.take(&pending);
        pending.drain(..taken);
        self.pending = pending;
    }
}

/// A reader or a writer, and the fingerprint of the bytes that have passed it. Put a buffer in
/// front of it.
///
/// The reader fails before it returns a part of a value that is too deep.
pub(super) struct Fingerprinted<T> {
    inner: T,
    pub(super) fingerprint: Fingerprint,
}

impl<T> Fingerprinted<T> {
    pub(super) fn new(inner: T) -> Self {
        Self {
            inner,
            fingerprint: Fingerprint::default(),
        }
    }
}

impl<W: Write> Write for Fingerprinted<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let length = self.inner.write(bytes)?;
        self.fingerprint.update(&bytes[..length]);
        Ok(length)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.inner.flush()
    }
}

impl<R: Read> Read for Fingerprinted<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.inner.read(buffer)?;
        self.fingerprint.update(&buffer[..length]);
        if self.fingerprint.is_too_deep {
            return Err(io::ErrorKind::InvalidData.into());
        }
        Ok(length)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::service::format::encoded;

    fn of(value: &Value, chunk: usize) -> Fingerprint {
        let mut fingerprint = Fingerprint::default();
        encoded(value)
            .chunks(chunk)
            .for_each(|it| fingerprint.update(it));
        assert!(fingerprint.pending.is_empty() && fingerprint.open.is_empty());
        fingerprint
    }

    #[test]
    fn neither_the_pieces_nor_the_order_count() {
        let long = "x".repeat(70_000);
        let value = json!([{"a": [1, 300, -5], "b": {}}, long, 0.5, null, []]);
        let shuffled = json!([[], 0.5, long, null, {"a": [-5, 1, 300], "b": {}}]);
        for chunk in [1, 2, 7, 1 << 20] {
            assert!(of(&value, chunk) == of(&shuffled, 64), "{chunk}");
        }
    }

    #[test]
    fn each_value_counts_in_its_place() {
        let all = [
            json!({"a": 1, "b": 2}),
            json!({"a": 2, "b": 1}),
            json!(["a", 1, "b", 2]),
            json!([[1, 2], [3, 4]]),
            json!([[1, 3], [2, 4]]),
            json!([1, 1, 2]),
            json!([1, 2, 2]),
            json!(["x".repeat(99) + "a"]),
            json!(["x".repeat(99) + "b"]),
        ];
        for (at, value) in all.iter().enumerate() {
            let is_same = |other| of(value, 3) == of(other, 3);
            assert!(!all[..at].iter().any(is_same), "{value}");
        }
    }
}
