//! Encoding and decoding of the values that a node stores in addition to its log entries:
//! `HardState`, `ConfState`, `Snapshot` and `SnapshotMetadata`.
//!
//! Owns the fields of these values. Does not depend on the Raft messages that contain a snapshot.

use almadia::{Applied, ConfState, HardState, LogId, NodeId, Snapshot};
use bytes::Bytes;

use crate::error::DecodeError;
use crate::wire::{Fields, Reader, Schema, Sink, delimited, number};

impl Fields for HardState {
    fn put(&self, sink: &mut impl Sink) {
        sink.uint(1, self.current_term.0);
        sink.uint(2, self.voted_for.map_or(0, NodeId::get));
        sink.uint(3, self.commit_index.0);
    }
}

pub(crate) static HARD_STATE: Schema = Schema {
    message: "HardState",
    fields: &["HardState.term", "HardState.vote", "HardState.commit"],
};

pub(crate) fn read_hard_state(mut reader: Reader<'_>) -> Result<HardState, DecodeError> {
    const TERM: u32 = number(1);
    const VOTE: u32 = number(2);
    const COMMIT: u32 = number(3);
    let mut state = HardState::default();
    while let Some(head) = reader.next()? {
        match head {
            TERM => state.current_term = reader.term()?,
            VOTE => state.voted_for = NodeId::new(reader.uint()?),
            COMMIT => state.commit_index = reader.index()?,
            _ => reader.skip()?,
        }
    }
    Ok(state)
}

impl Fields for ConfState {
    fn put(&self, sink: &mut impl Sink) {
        sink.packed(1, &self.voters);
        sink.packed(2, &self.learners);
        sink.packed(3, &self.voters_outgoing);
        sink.packed(4, &self.learners_next);
        sink.uint(5, u64::from(self.auto_leave));
    }
}

pub(crate) static CONF_STATE: Schema = Schema {
    message: "ConfState",
    fields: &[
        "ConfState.voters",
        "ConfState.learners",
        "ConfState.voters_outgoing",
        "ConfState.learners_next",
        "ConfState.auto_leave",
    ],
};

/// Decodes a membership, and adds its fields to `state`. Accepts both protobuf encodings of a list
/// of numbers, packed and unpacked. A single list can also mix them.
pub(crate) fn read_conf_state(
    mut reader: Reader<'_>,
    state: &mut ConfState,
) -> Result<(), DecodeError> {
    const VOTERS: [u32; 2] = [number(1), delimited(1)];
    const LEARNERS: [u32; 2] = [number(2), delimited(2)];
    const VOTERS_OUTGOING: [u32; 2] = [number(3), delimited(3)];
    const LEARNERS_NEXT: [u32; 2] = [number(4), delimited(4)];
    const AUTO_LEAVE: u32 = number(5);
    while let Some(head) = reader.next()? {
        let ids = match head {
            head if VOTERS.contains(&head) => &mut state.voters,
            head if LEARNERS.contains(&head) => &mut state.learners,
            head if VOTERS_OUTGOING.contains(&head) => &mut state.voters_outgoing,
            head if LEARNERS_NEXT.contains(&head) => &mut state.learners_next,
            AUTO_LEAVE => {
                state.auto_leave = reader.bool()?;
                continue;
            }
            _ => {
                reader.skip()?;
                continue;
            }
        };
        reader.node_ids(ids)?;
    }
    Ok(())
}

struct Metadata<'a>(LogId, &'a ConfState);

impl Fields for Metadata<'_> {
    fn put(&self, sink: &mut impl Sink) {
        sink.message(1, self.1);
        sink.uint(2, self.0.index.0);
        sink.uint(3, self.0.term.0);
    }
}

impl Fields for Applied {
    fn put(&self, sink: &mut impl Sink) {
        Metadata(self.id(), self.conf_state()).put(sink);
    }
}

/// Adds the metadata first, and the data of the snapshot last. In `Pieces`, large data is a
/// separate piece, so that it is not copied. Any fields after the data would need one more piece.
impl Fields for Snapshot {
    fn put(&self, sink: &mut impl Sink) {
        sink.message(2, &Metadata(self.last_included, &self.conf_state));
        sink.payload(1, &self.data);
    }
}

/// Returns a snapshot with empty fields.
pub(crate) fn empty_snapshot() -> Snapshot {
    Snapshot {
        last_included: LogId::ZERO,
        conf_state: ConfState::default(),
        data: Bytes::new(),
    }
}

pub(crate) static SNAPSHOT: Schema = Schema {
    message: "Snapshot",
    fields: &["Snapshot.data", "Snapshot.metadata"],
};

/// Decodes a snapshot, and adds its fields to `snapshot`.
pub(crate) fn read_snapshot(
    mut reader: Reader<'_>,
    snapshot: &mut Snapshot,
) -> Result<(), DecodeError> {
    const DATA: u32 = delimited(1);
    const METADATA: u32 = delimited(2);
    while let Some(head) = reader.next()? {
        match head {
            DATA => snapshot.data = reader.bytes()?,
            METADATA => {
                read_metadata(reader.message(&SNAPSHOT_METADATA)?, snapshot)?;
            }
            _ => reader.skip()?,
        }
    }
    Ok(())
}

pub(crate) static SNAPSHOT_METADATA: Schema = Schema {
    message: "SnapshotMetadata",
    fields: &[
        "SnapshotMetadata.conf_state",
        "SnapshotMetadata.index",
        "SnapshotMetadata.term",
    ],
};

pub(crate) fn read_metadata(
    mut reader: Reader<'_>,
    snapshot: &mut Snapshot,
) -> Result<(), DecodeError> {
    const CONF_STATE_OF: u32 = delimited(1);
    const INDEX: u32 = number(2);
    const TERM: u32 = number(3);
    while let Some(head) = reader.next()? {
        match head {
            CONF_STATE_OF => {
                read_conf_state(reader.message(&CONF_STATE)?, &mut snapshot.conf_state)?
            }
            INDEX => snapshot.last_included.index = reader.index()?,
            TERM => snapshot.last_included.term = reader.term()?,
            _ => reader.skip()?,
        }
    }
    Ok(())
}
