//! Encoding and decoding of log entries: the protobuf message `Entry`.
//!
//! Owns the three types of entries, and the content of the field `data` for each type: a command, a
//! `ConfChange` or a `ConfChangeV2`. Does not depend on the messages that contain entries.

use std::sync::Arc;

use almadia::{Entry, LogId, MembershipChange, Payload, Proposal};
use bytes::Bytes;

use crate::change::{self, WireForm};
use crate::error::{DecodeError, Reason};
use crate::wire::{Fields, Part, Reader, Schema, Sink, delimited, number};

const NORMAL: u64 = 0;
const CONF_CHANGE: u64 = 1;
const CONF_CHANGE_V2: u64 = 2;

/// The number of the field `data` in the protobuf message `Entry`. In the messages of a read, this
/// field contains the token that identifies the read.
pub(crate) const DATA: u32 = 4;
pub(crate) const CONTEXT: u32 = 6;

impl Fields for Entry {
    #[inline(always)]
    fn put(&self, sink: &mut impl Sink) {
        put(self.id, &self.payload, &self.context, sink);
    }
}

impl Fields for Proposal {
    #[inline(always)]
    fn put(&self, sink: &mut impl Sink) {
        put(LogId::ZERO, &self.payload, &self.context, sink);
    }
}

#[inline(always)]
fn put(id: LogId, payload: &Payload, context: &Bytes, sink: &mut impl Sink) {
    match payload {
        Payload::Data(data) => {
            sink.uint(2, id.term.0);
            sink.uint(3, id.index.0);
            sink.payload(DATA, data);
        }
        Payload::Change(change) => {
            sink.uint(
                1,
                match WireForm::from(&**change) {
                    WireForm::V1 { .. } => CONF_CHANGE,
                    WireForm::V2(_) => CONF_CHANGE_V2,
                },
            );
            sink.uint(2, id.term.0);
            sink.uint(3, id.index.0);
            if change.len() > 0 {
                sink.message(DATA, &**change);
            }
        }
    }
    sink.payload(CONTEXT, context);
}

pub(crate) static ENTRY: Schema = Schema {
    message: "Entry",
    fields: &[
        "Entry.entry_type",
        "Entry.term",
        "Entry.index",
        "Entry.data",
        "Entry.sync_log",
        "Entry.context",
    ],
};

/// An entry that is decoded, except for its data and context. These are still positions in the
/// input. [`share`](Self::share) and [`take`](Self::take) create the final [`Entry`] from them.
#[derive(Default)]
pub(crate) struct Raw {
    id: LogId,
    /// The membership change that the entry contains, or `None` if the entry contains a command.
    change: Option<Arc<MembershipChange>>,
    data: Part,
    context: Part,
}

impl Raw {
    /// Reads an entry into `self`. Does not check that the entry has a term and an index, because a
    /// proposal has neither.
    ///
    /// This method fills `self`, because returning a new value is slower. The caller would have to
    /// copy the new value to its place. The processor must finish writing the value before it can
    /// copy it.
    #[inline(always)]
    pub(crate) fn read(&mut self, mut reader: Reader<'_>) -> Result<(), DecodeError> {
        const ENTRY_TYPE: u32 = number(1);
        const TERM: u32 = number(2);
        const INDEX: u32 = number(3);
        const DATA: u32 = delimited(4);
        const SYNC_LOG: u32 = number(5);
        const CONTEXT: u32 = delimited(6);
        let mut entry_type = NORMAL;
        // Most entries have only these fields, in this order. Both codecs of raft-rs write this
        // order.
        if reader.begins_with(TERM) {
            self.id.term = reader.term()?;
        }
        if reader.begins_with(INDEX) {
            self.id.index = reader.index()?;
        }
        if reader.begins_with(DATA) {
            self.data = reader.part()?;
        }
        while let Some(head) = reader.next()? {
            match head {
                ENTRY_TYPE => {
                    entry_type = reader.uint()?;
                    if entry_type > CONF_CHANGE_V2 {
                        return Err(reader.error(Reason::UnknownVariant(entry_type)));
                    }
                }
                TERM => self.id.term = reader.term()?,
                INDEX => self.id.index = reader.index()?,
                DATA => self.data = reader.part()?,
                // raft-rs does not use this field any more.
                SYNC_LOG => drop(reader.uint()?),
                CONTEXT => self.context = reader.part()?,
                _ => reader.skip()?,
            }
        }
        if entry_type != NORMAL {
            let change = if entry_type == CONF_CHANGE {
                change::read_v1(reader.within(self.data, &change::CONF_CHANGE))
            } else {
                change::read_v2(reader.within(self.data, &change::CONF_CHANGE_V2))
            };
            self.change = Some(Arc::new(change?));
        }
        Ok(())
    }

    /// Returns the position of the command in the input, or `None` if the entry contains a
    /// membership change.
    pub(crate) fn plain_data(&self) -> Option<Part> {
        self.change.is_none().then_some(self.data)
    }

    pub(crate) const fn context(&self) -> Part {
        self.context
    }

    /// Returns the final entry. Its data and context share the memory of the input `bytes`.
    #[inline(always)]
    pub(crate) fn share(&self, bytes: &Bytes) -> Entry {
        Entry {
            id: self.id,
            payload: match &self.change {
                None => Payload::Data(self.data.share(bytes)),
                Some(change) => Payload::Change(Arc::clone(change)),
            },
            context: self.context.share(bytes),
        }
    }

    /// Returns the final entry, like [`share`](Self::share), but faster if the entry is a command
    /// without a context. The data of such an entry takes over the memory of `bytes` instead of
    /// sharing it. So `bytes` may be empty afterwards.
    #[inline(always)]
    pub(crate) fn take(&self, bytes: &mut Bytes) -> Entry {
        if self.change.is_none() && self.context.is_empty() {
            return Entry {
                id: self.id,
                payload: Payload::Data(self.data.take(bytes)),
                context: Bytes::new(),
            };
        }
        self.share(bytes)
    }
}

/// Decodes a log entry. `bytes` must contain exactly one encoded entry, whose term and index are
/// above zero.
pub(crate) fn decode(mut bytes: Bytes) -> Result<Entry, DecodeError> {
    let len = bytes.len();
    let mut raw = Raw::default();
    raw.read(Reader::new(&bytes, &ENTRY))?;
    let entry = raw.take(&mut bytes);
    if entry.id.is_position() && entry.id != LogId::ZERO {
        Ok(entry)
    } else {
        Err(DecodeError::new("Entry.index", len, Reason::NoPosition))
    }
}
