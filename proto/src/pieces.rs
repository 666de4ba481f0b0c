//! Encoding of a message in several pieces, so that large payloads are sent without a copy. Small
//! fields are copied into one buffer.
//!
//! Owns [`Pieces`], which a transport writes in order, for example with `writev`. Owns [`Encoder`],
//! which encodes the same entries for several followers only once. Does not know the fields of a
//! message.

use std::collections::VecDeque;
use std::sync::Arc;

use almadia::{Body, Entries, Message};
use bytes::{BufMut, Bytes};
use smallvec::SmallVec;

use crate::message;
use crate::wire::{Fields, Length, Sink, Writer};

/// The minimum size of a payload that becomes a separate piece. Smaller payloads are copied,
/// because a copy costs less than another piece.
const MIN_SHARED_BYTES: usize = 1024;

/// An encoded message in several pieces. Send the pieces in order, for example with `writev`.
///
/// Payloads of 1024 bytes or more are not copied. They share the memory of the entry or the
/// snapshot.
#[derive(Clone, Debug)]
pub struct Pieces {
    /// The encoded message. If `entries` is set, contains all fields except the entries.
    head: Rope,
    /// The encoded entries, if an [`Encoder`] has encoded the message. Messages to several
    /// followers can share them.
    entries: Option<Arc<Rope>>,
}

impl Pieces {
    /// Encodes one message. If you send the same entries to several followers, use an [`Encoder`],
    /// which encodes them only once.
    #[must_use]
    pub fn of(message: &Message) -> Self {
        Self {
            head: Rope::of(message),
            entries: None,
        }
    }

    /// Returns the length of the whole message in bytes.
    #[must_use]
    pub fn len(&self) -> usize {
        self.head.len() + self.entries.as_ref().map_or(0, |entries| entries.len())
    }

    /// Returns whether the length is zero. This is always `false`, because an encoded message is
    /// never empty.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the pieces in the order in which they must be sent. No piece is empty. If the
    /// message contains `n` payloads of 1024 bytes or more, there are at most `2 * n + 2` pieces.
    pub fn iter(&self) -> impl Iterator<Item = &[u8]> {
        let entries = self.entries.as_deref().map(Rope::iter);
        let pieces = self.head.iter().chain(entries.into_iter().flatten());
        pieces.filter(|piece| !piece.is_empty())
    }

    /// Copies all pieces into one new buffer.
    #[must_use]
    pub fn to_bytes(&self) -> Bytes {
        let mut bytes = Vec::with_capacity(self.len());
        self.iter().for_each(|piece| bytes.put_slice(piece));
        bytes.into()
    }
}

/// An encoder for the messages of a leader. If several followers receive the same entries, it
/// encodes these entries only once.
///
/// This applies to the followers that are up to date, because they all receive the same run of
/// entries. Entries for a follower that is behind are read from the log separately, so they are
/// also encoded separately.
///
/// Use one encoder per node, or one for all groups of a process. The encoder remembers the last
/// eight runs, which keeps their entries in memory. To free this memory, call
/// [`clear`](Self::clear) after you have sent the messages of a `Ready`.
#[derive(Clone, Debug, Default)]
pub struct Encoder {
    /// The last runs of entries that were encoded, each with its encoded bytes. The latest run is
    /// at the end.
    runs: VecDeque<(Entries, Arc<Rope>)>,
}

impl Encoder {
    /// The maximum number of runs that the encoder remembers.
    const MAX_RUNS: usize = 8;

    /// Creates an encoder that remembers no entries.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Encodes a message. Uses the stored bytes if the encoder remembers the entries of this
    /// message.
    #[must_use]
    pub fn encode(&mut self, message: &Message) -> Pieces {
        if let Body::AppendEntries(append) = &message.body {
            if !append.entries.is_empty() {
                return Pieces {
                    head: Rope::of(&Head(message)),
                    entries: Some(self.run(&append.entries)),
                };
            }
        }
        Pieces::of(message)
    }

    /// Forgets all entries, so that their memory can be freed. Call this method when there are no
    /// more messages to encode for now.
    pub fn clear(&mut self) {
        self.runs.clear();
    }

    fn run(&mut self, entries: &Entries) -> Arc<Rope> {
        let known = self
            .runs
            .iter()
            .rev()
            .find(|(run, _)| run.is_shared_with(entries));
        if let Some((_, rope)) = known {
            return Arc::clone(rope);
        }
        if self.runs.len() == Self::MAX_RUNS {
            self.runs.pop_front();
        }
        let rope = Arc::new(Rope::of(&Run(entries)));
        self.runs.push_back((entries.clone(), Arc::clone(&rope)));
        rope
    }
}

/// A message without its entries.
struct Head<'a>(&'a Message);

impl Fields for Head<'_> {
    fn put(&self, sink: &mut impl Sink) {
        message::put_head(self.0, sink);
    }
}

/// The entries of a message.
struct Run<'a>(&'a Entries);

impl Fields for Run<'_> {
    fn put(&self, sink: &mut impl Sink) {
        message::put_log_entries(self.0, sink);
    }
}

/// Encoded fields. Small fields are in the buffer `written`. The large payloads in `shared` belong
/// at certain positions between the bytes of this buffer.
#[derive(Clone, Debug, Default)]
struct Rope {
    written: Vec<u8>,
    shared: Payloads,
}

/// The large payloads of a [`Rope`], which are not copied. Each one is stored with the position in
/// [`Rope::written`] where it belongs. Most messages with large payloads have only one.
type Payloads = SmallVec<[(usize, Bytes); 1]>;

impl Rope {
    fn of(fields: &impl Fields) -> Self {
        let mut count = 0;
        let mut weighed = Apart {
            sink: Length::default(),
            apart: |_: &mut Length, _: &Bytes| count += 1,
        };
        fields.put(&mut weighed);
        let mut written = Vec::with_capacity(weighed.sink.0);
        let mut shared = Payloads::with_capacity(count);
        let mut woven = Apart {
            sink: Writer::new(&mut written),
            apart: |writer: &mut Writer<'_, Vec<u8>>, payload: &Bytes| {
                shared.push((writer.flushed().len(), payload.clone()));
            },
        };
        fields.put(&mut woven);
        woven.sink.flush();
        Self { written, shared }
    }

    fn len(&self) -> usize {
        let shared: usize = self.shared.iter().map(|(_, payload)| payload.len()).sum();
        self.written.len() + shared
    }

    fn iter(&self) -> impl Iterator<Item = &[u8]> {
        let ends = self.shared.iter().map(|&(end, _)| end);
        let begins = [0].into_iter().chain(ends);
        let woven = begins.zip(&self.shared);
        let woven =
            woven.flat_map(|(begin, (end, payload))| [&self.written[begin..*end], &**payload]);
        let last = self.shared.last().map_or(0, |&(end, _)| end);
        woven.chain([&self.written[last..]])
    }
}

/// A [`Sink`] that separates large payloads from the other data. It calls `apart` for each large
/// payload, and passes all other data to `sink`.
struct Apart<S, A> {
    sink: S,
    apart: A,
}

impl<S: Sink, A: FnMut(&mut S, &Bytes)> Sink for Apart<S, A> {
    #[inline(always)]
    fn head(&mut self, head: u32, number: u64) {
        self.sink.head(head, number);
    }

    #[inline(always)]
    fn varint(&mut self, number: u64) {
        self.sink.varint(number);
    }

    #[inline(always)]
    fn raw(&mut self, bytes: &[u8]) {
        self.sink.raw(bytes);
    }

    #[inline(always)]
    fn payload(&mut self, number: u32, payload: &Bytes) {
        if payload.len() < MIN_SHARED_BYTES {
            self.bytes(number, payload);
        } else {
            self.begin(number, payload.len());
            (self.apart)(&mut self.sink, payload);
        }
    }
}
