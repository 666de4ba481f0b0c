//! The snapshot of a service.
//!
//! It contains the size of its first part (8 bytes, little-endian), that part, and the state. The first part is a [`Header`], which
//! [`Remarks`] can follow. Earlier releases ignore these. All three are encoded with `format`.

use std::io::{self, Cursor, Read};
use std::sync::Arc;

use bytes::Buf;
use serde::{Deserialize, Serialize};

use super::keys::Kept;
use super::reading::Reading;
use super::value::Value;
use super::{Service, equality, format};
use crate::machine::{Flaw, Inspection};

/// A larger state is dropped before its encoding is decoded, so it is not compared with the result.
const MAX_COMPARED_BYTES: usize = 64 << 20;

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Header {
    /// The version of the program that has written the snapshot.
    pub(super) writer: u32,
    pub(super) version: u32,
    pub(super) time: u64,
    #[serde(default)]
    pub(super) passed: u64,
    pub(super) keys: Vec<Kept>,
}

/// The time in a [`Header`], without the keys.
#[derive(Deserialize)]
struct Time {
    time: u64,
}

#[derive(Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Remarks {
    /// See [`Lacks::dropped_by`](crate::machine::Lacks::dropped_by).
    pub(super) dropped_by: u32,
    /// Whether the state of the writer differs from the decoded one.
    pub(super) has_changed: bool,
}

/// Returns the header, the remarks and the state.
pub(super) fn split(mut snapshot: &[u8]) -> Option<(&[u8], Remarks, &[u8])> {
    let length = snapshot.try_get_u64_le().ok()?;
    let (first, state) = snapshot.split_at_checked(length.try_into().ok()?)?;
    let (header, remarks) = Value::split(first)?;
    Some((header.0, format::decode(remarks).unwrap_or_default(), state))
}

/// Compares the states in two snapshots. See [`equality::is_same`].
pub(super) fn is_same<S: Service>(
    own: &[u8],
    other: &[u8],
    is_other_version: bool,
) -> Option<bool> {
    let ((header, mine, own), (_, theirs, other)) = (split(own)?, split(other)?);
    // The first state of the leader will replace the supplied ones.
    if format::decode(header).is_ok_and(|it: Time| it.time == 0) {
        return Some(true);
    }
    let is_same = equality::is_same::<S>(own, other, is_other_version)?;
    // The bytes do not show what only one of the encodings has changed.
    (!is_same || mine.has_changed == theirs.has_changed).then_some(is_same)
}

fn write<S: Service>(
    header: &Header,
    mut remarks: Remarks,
    state: S,
    inspection: &Inspection,
) -> Result<Vec<u8>, String> {
    let (mut out, steps) = (vec![0; 8], &inspection.steps);
    // This stays after an error or a panic.
    inspection.conclude(Some(Flaw::Unsavable));
    format::encode_large(header, &mut out, steps)?;
    let start = out.len();
    format::encode_large(&state, &mut out, steps)?;
    let state = (out.len() - start <= MAX_COMPARED_BYTES).then_some(state);
    // The snapshot replaces log entries, so it must be possible to restore it.
    let back = Reading::<S>::of(&out[start..], steps)?;
    back.check_complete()?;
    let mismatch = state.and_then(|it| equality::mismatch(&it, &back));
    drop(back);
    remarks.has_changed = mismatch.as_ref().is_some_and(|it| !it.has_nan);
    inspection.conclude(mismatch.map(Flaw::Changes));
    let mut more = Vec::new();
    if remarks != Remarks::default() {
        format::encode(&remarks, &mut more)?;
    }
    out[..8].copy_from_slice(&((start + more.len()) as u64 - 8).to_le_bytes());
    out.splice(start..start, more);
    Ok(out)
}

/// A snapshot that is encoded by the thread that reads it.
pub(super) struct Lazy<S>(
    Option<(Header, Remarks, S, Arc<Inspection>)>,
    Cursor<Vec<u8>>,
);

impl<S> Lazy<S> {
    pub(super) fn new(
        header: Header,
        remarks: Remarks,
        state: S,
        inspection: Arc<Inspection>,
    ) -> Self {
        Self(
            Some((header, remarks, state, inspection)),
            Cursor::default(),
        )
    }
}

impl<S: Service> Read for Lazy<S> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if let Some((header, remarks, state, inspection)) = self.0.take() {
            let failed = |why| {
                io::Error::other(format!(
                    "the state cannot be encoded and decoded again: {why}"
                ))
            };
            self.1 = Cursor::new(write(&header, remarks, state, &inspection).map_err(failed)?);
        }
        self.1.read(buffer)
    }
}
