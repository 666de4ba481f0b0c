//! Encoding and decoding of the values of `almadia::multi`: parcels, and the records of replicas.
//!
//! Owns their fields, which `proto/multi.proto` lists. raft-rs has no such messages.

use almadia::multi::{
    Content, GroupId, MachineId, Parcel, Phase, Receipt, Record, Signal, SignalKind,
};
use almadia::{LogIndex, NodeId, Term};
use bytes::Bytes;

use crate::error::{DecodeError, Reason};
use crate::wire::{Fields, Reader, Schema, Sink, delimited, number};
use crate::{Decode, message, state};

impl Fields for Parcel {
    fn put(&self, sink: &mut impl Sink) {
        sink.uint(1, self.cluster);
        sink.uint(2, self.from.get().into());
        sink.uint(3, self.to.get().into());
        sink.uint(4, self.start.into());
        sink.uint(5, self.number);
        sink.uint(6, self.sent_bytes);
        sink.uint(7, self.receipt.start.into());
        sink.uint(8, self.receipt.bytes);
        self.contents.iter().for_each(|it| sink.message(9, it));
    }
}

impl Fields for (GroupId, Content) {
    fn put(&self, sink: &mut impl Sink) {
        sink.uint(1, self.0.0);
        match &self.1 {
            Content::Message(message) => sink.message(2, message),
            Content::Signal(signal) => sink.message(3, signal),
        }
    }
}

impl Fields for Signal {
    fn put(&self, sink: &mut impl Sink) {
        let (kind, commit) = match self.kind {
            SignalKind::Sleep { leader_commit } => (1, leader_commit.0),
            SignalKind::Resigned => (2, 0),
            SignalKind::Ask => (3, 0),
            SignalKind::Removed => (4, 0),
            SignalKind::Fetching => (5, 0),
        };
        sink.uint(1, kind);
        sink.uint(2, self.from.get());
        sink.uint(3, self.to.get());
        sink.uint(4, self.term.0);
        sink.uint(5, commit);
    }
}

impl Fields for Record {
    fn put(&self, sink: &mut impl Sink) {
        sink.uint(1, self.id.get());
        match &self.phase {
            Phase::Empty => sink.uint(2, 1),
            Phase::Restoring(snapshot) => {
                sink.uint(2, 2);
                sink.message(3, &**snapshot);
            }
            Phase::Running => sink.uint(2, 3),
            Phase::Removed => sink.uint(2, 4),
        }
    }
}

static PARCEL: Schema = Schema {
    message: "Parcel",
    fields: &[
        "Parcel.cluster",
        "Parcel.from",
        "Parcel.to",
        "Parcel.start",
        "Parcel.number",
        "Parcel.sent_bytes",
        "Parcel.receipt_start",
        "Parcel.receipt_bytes",
        "Parcel.contents",
    ],
};

static CONTENT: Schema = Schema {
    message: "Content",
    fields: &["Content.group", "Content.message", "Content.signal"],
};

static SIGNAL: Schema = Schema {
    message: "Signal",
    fields: &[
        "Signal.kind",
        "Signal.from",
        "Signal.to",
        "Signal.term",
        "Signal.commit",
    ],
};

static RECORD: Schema = Schema {
    message: "Record",
    fields: &["Record.id", "Record.phase", "Record.snapshot"],
};

fn small(reader: &mut Reader<'_>) -> Result<u32, DecodeError> {
    u32::try_from(reader.uint()?).map_err(|_| reader.error(Reason::TooLarge))
}

/// The entries of the result share the memory of `bytes`.
impl Decode for Parcel {
    fn decode(bytes: Bytes) -> Result<Self, DecodeError> {
        const CLUSTER: u32 = number(1);
        const FROM: u32 = number(2);
        const TO: u32 = number(3);
        const START: u32 = number(4);
        const NUMBER: u32 = number(5);
        const SENT_BYTES: u32 = number(6);
        const RECEIPT_START: u32 = number(7);
        const RECEIPT_BYTES: u32 = number(8);
        const CONTENTS: u32 = delimited(9);
        let mut reader = Reader::new(&bytes, &PARCEL);
        let (mut cluster, mut from, mut to, mut start) = (0, None, None, 0);
        let (mut number, mut sent_bytes) = (0, 0);
        let (mut receipt, mut contents) = (Receipt::default(), Vec::new());
        while let Some(head) = reader.next()? {
            match head {
                CLUSTER => cluster = reader.uint()?,
                FROM => from = MachineId::new(small(&mut reader)?),
                TO => to = MachineId::new(small(&mut reader)?),
                START => start = small(&mut reader)?,
                NUMBER => number = reader.uint()?,
                SENT_BYTES => sent_bytes = reader.uint()?,
                RECEIPT_START => receipt.start = small(&mut reader)?,
                RECEIPT_BYTES => receipt.bytes = reader.uint()?,
                CONTENTS => contents.push(read_content(reader.message(&CONTENT)?)?),
                _ => reader.skip()?,
            }
        }
        let (from, to) = from
            .zip(to)
            .ok_or(DecodeError::new("Parcel", 0, Reason::NoNode))?;
        Ok(Self {
            cluster,
            from,
            to,
            start,
            number,
            sent_bytes,
            receipt,
            contents,
        })
    }
}

fn read_content(mut reader: Reader<'_>) -> Result<(GroupId, Content), DecodeError> {
    const GROUP: u32 = number(1);
    const MESSAGE: u32 = delimited(2);
    const A_SIGNAL: u32 = delimited(3);
    let (offset, mut group, mut content) = (reader.offset(), 0, None);
    while let Some(head) = reader.next()? {
        match head {
            GROUP => group = reader.uint()?,
            MESSAGE => content = Some(Content::Message(message::decode(reader.bytes()?)?)),
            A_SIGNAL => content = Some(Content::Signal(read_signal(reader.message(&SIGNAL)?)?)),
            _ => reader.skip()?,
        }
    }
    let content = content.ok_or(DecodeError::new("Content", offset, Reason::Malformed))?;
    Ok((GroupId(group), content))
}

fn read_signal(mut reader: Reader<'_>) -> Result<Signal, DecodeError> {
    const KIND: u32 = number(1);
    const FROM: u32 = number(2);
    const TO: u32 = number(3);
    const TERM: u32 = number(4);
    const COMMIT: u32 = number(5);
    let (offset, mut kind, mut from, mut to) = (reader.offset(), 0, None, None);
    let (mut term, mut leader_commit) = (Term::ZERO, LogIndex::ZERO);
    while let Some(head) = reader.next()? {
        match head {
            KIND => kind = reader.uint()?,
            FROM => from = NodeId::new(reader.uint()?),
            TO => to = NodeId::new(reader.uint()?),
            TERM => term = reader.term()?,
            COMMIT => leader_commit = reader.index()?,
            _ => reader.skip()?,
        }
    }
    let kind = match kind {
        1 => SignalKind::Sleep { leader_commit },
        2 => SignalKind::Resigned,
        3 => SignalKind::Ask,
        4 => SignalKind::Removed,
        5 => SignalKind::Fetching,
        _ => {
            return Err(DecodeError::new(
                "Signal.kind",
                offset,
                Reason::UnknownVariant(kind),
            ));
        }
    };
    let (from, to) = from
        .zip(to)
        .ok_or(DecodeError::new("Signal", offset, Reason::NoNode))?;
    Ok(Signal {
        from,
        to,
        term,
        kind,
    })
}

impl Decode for Record {
    fn decode(bytes: Bytes) -> Result<Self, DecodeError> {
        const ID: u32 = number(1);
        const PHASE: u32 = number(2);
        const SNAPSHOT: u32 = delimited(3);
        let mut reader = Reader::new(&bytes, &RECORD);
        let (mut id, mut phase, mut snapshot) = (None, 0, None);
        while let Some(head) = reader.next()? {
            match head {
                ID => id = NodeId::new(reader.uint()?),
                PHASE => phase = reader.uint()?,
                SNAPSHOT => {
                    let snapshot = snapshot.get_or_insert_with(state::empty_snapshot);
                    state::read_snapshot(reader.message(&state::SNAPSHOT)?, snapshot)?;
                }
                _ => reader.skip()?,
            }
        }
        let phase = match phase {
            1 => Phase::Empty,
            2 => {
                let missing = DecodeError::new("Record.snapshot", 0, Reason::Malformed);
                Phase::Restoring(Box::new(snapshot.ok_or(missing)?))
            }
            3 => Phase::Running,
            4 => Phase::Removed,
            _ => {
                return Err(DecodeError::new(
                    "Record.phase",
                    0,
                    Reason::UnknownVariant(phase),
                ));
            }
        };
        let id = id.ok_or(DecodeError::new("Record.id", 0, Reason::NoNode))?;
        Ok(Self { id, phase })
    }
}
