//! The snapshot of a service.
//!
//! It contains the size of its first part (8 bytes, little-endian), that part, and the state. The
//! first part is a [`SnapshotHeader`], which a [`HeaderExtension`] can follow. All three
//! are encoded with `format`.

use std::fmt::Display;
use std::io::{self, Cursor, Read};
use std::sync::Arc;

use bytes::Buf;
use serde::{Deserialize, Serialize};

use super::keys::{StoredKey, StoredKeys};
use super::reading::DecodedValue;
use super::value::Value;
use super::{Service, equality, format};
use crate::machine::{EncodingFlaw, EncodingMonitor, Spool, StepCounter};
use crate::snapshots::LARGE_BYTES;

/// A larger state is dropped before its encoding is decoded, so it is not compared with the result.
const MAX_COMPARED_BYTES: usize = LARGE_BYTES as usize;

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct SnapshotHeader {
    /// The version of the program that has written the snapshot.
    pub(super) writer: u32,
    pub(super) version: u32,
    pub(super) time: u64,
    #[serde(default)]
    pub(super) passed: u64,
    pub(super) keys: Vec<StoredKey>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) horizon: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) kept_keys: Option<StoredKeys>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) released_horizon: Option<u64>,
}

impl SnapshotHeader {
    /// Decodes a header. This function is not generic, so that the crate of each service does not
    /// compile the decoder again.
    pub(super) fn decode(bytes: &[u8]) -> Result<Self, String> {
        format::decode(bytes)
    }
}

/// The time in a [`SnapshotHeader`], without the keys.
#[derive(Deserialize)]
struct Time {
    time: u64,
}

#[derive(Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct HeaderExtension {
    /// See [`LossSummary::dropped_by`](crate::machine::LossSummary::dropped_by).
    pub(super) dropped_by: u32,
    /// Whether the state of the writer differs from the decoded one.
    pub(super) has_changed: bool,
    /// That of the last [timestamp](crate::machine::Timestamp::lineage).
    pub(super) lineage: u64,
}

/// Returns the header, its extension and the state. A missing or unreadable extension becomes the
/// default. Returns `None` if the first part is incomplete.
pub(super) fn split(mut snapshot: &[u8]) -> Option<(&[u8], HeaderExtension, &[u8])> {
    let length = snapshot.try_get_u64_le().ok()?;
    let (first, state) = snapshot.split_at_checked(length.try_into().ok()?)?;
    let (header, extension) = Value::split(first)?;
    Some((
        header.bytes,
        format::decode(extension).unwrap_or_default(),
        state,
    ))
}

/// Compares the states in two snapshots as decoded values. Returns `None` if they cannot be
/// compared. `is_other_version` is true if another version of the program has written `other`.
pub(super) fn is_same<S: Service>(
    own: &[u8],
    other: &[u8],
    is_other_version: bool,
) -> Option<bool> {
    let (header, mine, own) = split(own)?;
    let (_, theirs, other) = split(other)?;
    // The time is 0 before the first command. The states may still differ then, because that of the
    // leader will replace them.
    if format::decode(header).is_ok_and(|it: Time| it.time == 0) {
        return Some(true);
    }
    let is_same = equality::is_same::<S>(own, other, is_other_version)?;
    // The bytes do not show what only one of the encodings has changed.
    (!is_same || mine.has_changed == theirs.has_changed).then_some(is_same)
}

/// Encodes the size of the first part, and that part. Omits an extension that has the default
/// values.
fn first_part(
    header: &SnapshotHeader,
    extension: HeaderExtension,
    steps: &StepCounter,
) -> Result<Vec<u8>, String> {
    let mut out = vec![0; 8];
    format::encode_within(header, &mut out, usize::MAX, steps)?;
    if extension != HeaderExtension::default() {
        format::encode(&extension, &mut out)?;
    }
    let length = out.len() as u64 - 8;
    out[..8].copy_from_slice(&length.to_le_bytes());
    Ok(out)
}

/// Reads the size of the first part, and that part.
pub(super) fn read_first_part(mut from: impl Read) -> io::Result<Vec<u8>> {
    let mut length = [0; 8];
    from.read_exact(&mut length)?;
    let mut part = length.to_vec();
    from.take(u64::from_le_bytes(length))
        .read_to_end(&mut part)?;
    Ok(part)
}

fn unsavable(why: impl Display) -> io::Error {
    io::Error::other(format!(
        "the state cannot be encoded and decoded again: {why}"
    ))
}

/// Encodes a snapshot, and checks that its state can be decoded again. Returns `None` if the state
/// is too large for the memory. The `monitor` then has a function that streams the snapshot.
fn write<S: Service>(
    header: &SnapshotHeader,
    mut extension: HeaderExtension,
    state: S,
    monitor: &EncodingMonitor,
) -> Result<Option<Vec<u8>>, String> {
    let mut out = Vec::new();
    let steps = &monitor.steps;
    // This stays after an error or a panic.
    monitor.set_flaw(Some(EncodingFlaw::Unsavable));
    if !format::encode_within(&state, &mut out, monitor.max_bytes(), steps)? {
        let first = first_part(header, extension, steps)?;
        monitor.set_stream(Box::new(move |spool, monitor| {
            stream(&first, state, spool, &monitor.steps).map_err(unsavable)?;
            monitor.set_flaw(None);
            Ok(())
        }));
        return Ok(None);
    }
    let state = (out.len() <= MAX_COMPARED_BYTES).then_some(state);
    let mut mismatch = None;
    if state.is_some() || !monitor.is_for_comparison {
        // The snapshot replaces log entries, so it must be possible to restore it.
        let back = DecodedValue::<S>::of(&out, steps)?;
        back.check_complete()?;
        mismatch = state.and_then(|it| equality::mismatch(&it, &back));
    }
    extension.has_changed = mismatch.as_ref().is_some_and(|it| !it.has_nan);
    let first = first_part(header, extension, steps)?;
    monitor.set_flaw(mismatch.map(EncodingFlaw::Changes));
    out.splice(..0, first);
    Ok(Some(out))
}

/// Like the end of [`write`], for a large state. Either the clone or its decoded copy is in memory,
/// and usually none of the bytes. Writes the first part and the state to `spool`, and reads the
/// state back to check that it can be restored.
fn stream<S: Service>(
    first: &[u8],
    state: S,
    spool: &mut dyn Spool,
    steps: &StepCounter,
) -> Result<(), String> {
    spool.write_all(first).map_err(|it| it.to_string())?;
    format::stream(&state, &mut &mut *spool, steps)?;
    drop(state);
    let rewind = |spool: &mut dyn Spool| {
        spool.rewind();
        read_first_part(spool).map_err(|it| it.to_string())
    };
    rewind(spool)?;
    // This check keeps no bytes, but can fail for harmless reasons. The exact check below then
    // decides.
    if format::decode_stream::<S>(&mut &mut *spool, steps).is_some() {
        return Ok(());
    }
    rewind(spool)?;
    let mut bytes = Vec::new();
    spool.read_to_end(&mut bytes).map_err(|it| it.to_string())?;
    DecodedValue::<S>::of(&bytes, steps)?.check_complete()
}

/// A snapshot that is encoded by the thread that reads it.
pub(super) struct LazySnapshot<S> {
    /// `None` after the first read.
    unencoded: Option<(SnapshotHeader, HeaderExtension, S, Arc<EncodingMonitor>)>,
    encoded: Cursor<Vec<u8>>,
}

impl<S: Service> LazySnapshot<S> {
    pub(super) const fn new(
        header: SnapshotHeader,
        extension: HeaderExtension,
        state: S,
        monitor: Arc<EncodingMonitor>,
    ) -> Self {
        Self {
            unencoded: Some((header, extension, state, monitor)),
            encoded: Cursor::new(Vec::new()),
        }
    }

    /// Encodes and checks the whole snapshot, unless that was done before. If the state is too
    /// large, this fails, and the host has to take the stream from the monitor.
    fn encode(&mut self) -> io::Result<()> {
        if let Some((header, extension, state, monitor)) = self.unencoded.take() {
            let bytes = write(&header, extension, state, &monitor).map_err(unsavable)?;
            self.encoded = Cursor::new(bytes.ok_or(io::ErrorKind::OutOfMemory)?);
        }
        Ok(())
    }
}

impl<S: Service> Read for LazySnapshot<S> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.encode()?;
        self.encoded.read(buffer)
    }

    /// Needs no second buffer for a whole snapshot.
    fn read_to_end(&mut self, buffer: &mut Vec<u8>) -> io::Result<usize> {
        self.encode()?;
        if self.encoded.position() > 0 || !buffer.is_empty() {
            return self.encoded.read_to_end(buffer);
        }
        *buffer = std::mem::take(self.encoded.get_mut());
        Ok(buffer.len())
    }
}

#[cfg(test)]
#[test]
fn the_released_bytes_stay() {
    use crate::testing::samples;
    samples::pin("service-header", format::encoded, |it| {
        SnapshotHeader::decode(it).ok()
    });
    samples::pin::<HeaderExtension>("service-remarks", format::encoded, |it| {
        format::decode(it).ok()
    });
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;
    use std::io::Write;

    use super::*;
    use crate::machine::Machine;
    use crate::{Context, Served};

    #[derive(Default)]
    struct Memory {
        bytes: Cursor<Vec<u8>>,
        passes: usize,
    }

    impl Read for Memory {
        fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
            self.bytes.read(buffer)
        }
    }

    impl Write for Memory {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.bytes.write(bytes)
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    impl Spool for Memory {
        fn rewind(&mut self) {
            self.bytes.set_position(0);
            self.passes += 1;
        }
    }

    #[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
    struct Notes {
        notes: HashMap<u64, String>,
        #[serde(skip_deserializing, skip_serializing_if = "Option::is_none")]
        lost: Option<u8>,
        #[serde(
            default,
            deserialize_with = "borrow",
            skip_serializing_if = "String::is_empty"
        )]
        borrowed: String,
    }

    /// This works only with bytes in memory.
    fn borrow<'a, D: serde::Deserializer<'a>>(from: D) -> Result<String, D::Error> {
        <&str>::deserialize(from).map(str::to_owned)
    }

    impl Service for Notes {
        type Command = ();
        type Reply = ();

        fn apply(&mut self, (): (), _: &Context) {}
    }

    fn notes() -> Notes {
        Notes {
            notes: (0..5000)
                .map(|it| (it, "x".repeat(it as usize % 200)))
                .collect(),
            ..Notes::default()
        }
    }

    fn save(state: &Notes) -> io::Result<Memory> {
        let (monitor, mut spool) = (EncodingMonitor::streaming(100), Memory::default());
        let mut reader = Served::new(state.clone()).save_inspected(Arc::clone(&monitor))?;
        assert!(reader.read(&mut [0]).is_err());
        let result = monitor.take_stream().unwrap()(&mut spool, &monitor);
        assert_eq!(monitor.flaw().is_some(), result.is_err());
        assert_eq!(reader.read(&mut [0])?, 0);
        result.map(|()| spool)
    }

    #[test]
    fn a_stream_has_the_usual_format_and_is_checked_in_one_pass() {
        let (state, mut served) = (notes(), Served::new(Notes::default()));
        let spool = save(&state).unwrap();
        assert_eq!(spool.passes, 1);
        for load in [Served::load, Served::load_stream] {
            load(&mut served, &mut &spool.bytes.get_ref()[..], &[]).unwrap();
            assert!(*served == state);
            served = Served::new(Notes::default());
        }
    }

    #[test]
    fn a_stream_that_loses_a_value_is_refused() {
        let error = save(&Notes {
            lost: Some(1),
            ..notes()
        })
        .err()
        .unwrap();
        assert!(error.to_string().contains("`lost`"), "{error}");
    }

    #[test]
    fn a_type_that_cannot_read_a_stream_gets_its_bytes() {
        let state = Notes {
            borrowed: "x".into(),
            ..notes()
        };
        let (spool, mut served) = (save(&state).unwrap(), Served::new(Notes::default()));
        let bytes = &spool.bytes.get_ref()[..];
        assert!(served.load_stream(&mut &*bytes, &[]).is_err());
        assert!(*served == Notes::default());
        served.load(&mut &*bytes, &[]).unwrap();
        assert!(*served == state);
    }
}
