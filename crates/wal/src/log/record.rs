//! The format in which changes are stored in the log.
//!
//! A [`Batch`] consists of encoded [`LogRecord`]s. Each record is one change of one group. All
//! integers are little-endian. This code accesses neither the files nor the index.

use almadia::{Entries, Entry, HardState, LogId, LogIndex, Payload, Term};
use almadia_proto::{Decode, Encode};
use bytes::{Buf, BufMut, Bytes};

use super::GroupId;

/// The maximum size of a run of entries, in bytes. A run is always read as a whole, so longer runs
/// are split. This makes it cheaper to read only a few entries.
pub(super) const RUN_BYTES: usize = 64 * 1024;

const ENTRIES: u8 = 1;
const MOVED: u8 = 2;
const HARD_STATE: u8 = 3;
const COMPACT: u8 = 4;
const BEGIN: u8 = 5;
const PUT: u8 = 6;
const REMOVE: u8 = 7;

/// The kind of an entry with a command. The log stores the bytes of the command unchanged.
const DATA: u8 = 0;
/// The kind of an entry with a membership change. The log stores such an entry in the format of the
/// messages between nodes.
const ENCODED: u8 = 1;

/// Changes that are written to the log together. After a crash, the log contains either all of them
/// or none.
#[derive(Clone, Debug, Default)]
pub struct Batch {
    pub(super) bytes: Vec<u8>,
}

/// The header of a run of entries. All entries of a run have the same term and consecutive indexes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct RunHeader {
    pub(super) first: LogIndex,
    pub(super) term: Term,
    pub(super) count: u32,
    pub(super) length: u32,
    pub(super) checksum: u32,
}

/// One change of the log of a group. Each `offset` counts from the start of the batch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum LogRecord {
    /// New entries. They replace all existing entries from the index of the first new entry on.
    Entries {
        run: RunHeader,
        offset: usize,
    },
    /// Copies of entries that are already in the log. They are written so that the old log file can
    /// be removed.
    Moved {
        run: RunHeader,
        offset: usize,
    },
    HardState(HardState),
    /// All entries up to and including this one are removed.
    Compact(LogId),
    /// All entries are removed, and the log continues after this entry.
    Begin(LogId),
    Put {
        key: u8,
        value: Bytes,
    },
    Remove,
}

impl Batch {
    pub(crate) fn with_capacity(bytes: usize) -> Self {
        Self {
            bytes: Vec::with_capacity(bytes),
        }
    }

    /// Like [`append_batch`](Self::append_batch), but an empty batch copies nothing.
    pub(crate) fn join(&mut self, other: Self) {
        match self.is_empty() {
            true => *self = other,
            false => self.append_batch(&other),
        }
    }

    #[doc(hidden)]
    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Returns whether the batch contains no changes.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }

    /// Returns the size of the batch in bytes.
    #[must_use]
    pub fn size_bytes(&self) -> usize {
        self.bytes.len()
    }

    /// Removes all changes from the batch. Keeps its memory, so that it can be filled again without
    /// an allocation.
    pub fn clear(&mut self) {
        self.bytes.clear();
    }

    /// Removes and returns all changes. The next ones probably have a similar size, so there is
    /// memory for them. The memory that is reserved for them is at most 1 MiB.
    #[doc(hidden)]
    pub fn take(&mut self) -> Self {
        let next = Vec::with_capacity(self.bytes.len().min(1 << 20).next_power_of_two());
        Self {
            bytes: std::mem::replace(&mut self.bytes, next),
        }
    }

    /// Adds all changes of another batch after the changes of this batch.
    pub fn append_batch(&mut self, other: &Self) {
        self.bytes.extend_from_slice(&other.bytes);
    }

    /// Appends entries to the log of a group. They replace all existing entries from the index of
    /// the first new entry on.
    pub fn append(&mut self, group: GroupId, entries: &Entries) {
        self.add_runs(ENTRIES, group, entries);
    }

    /// Adds copies of entries that the log already contains. Unlike `append`, this does not
    /// truncate the entries after them.
    pub(super) fn move_entries(&mut self, group: GroupId, entries: &Entries) {
        self.add_runs(MOVED, group, entries);
    }

    /// Stores the hard state of a group.
    pub fn set_hard_state(&mut self, group: GroupId, hard_state: HardState) {
        self.header(HARD_STATE, group);
        self.bytes
            .extend((hard_state.encoded_len() as u32).to_le_bytes());
        hard_state.encode_to(&mut self.bytes);
    }

    /// Removes all entries of a group up to and including the entry `last`.
    pub fn cut(&mut self, group: GroupId, last: LogId) {
        self.header(COMPACT, group);
        self.log_id(last);
    }

    /// Removes all entries of a group, and makes its log continue after the entry `last`. A
    /// snapshot or the state machine already contains the state up to `last`.
    pub fn begin_after(&mut self, group: GroupId, last: LogId) {
        self.header(BEGIN, group);
        self.log_id(last);
    }

    /// Stores a value of a group under this key. An empty value removes the key.
    ///
    /// Store only small values, because the log keeps them in memory and copies them into each new
    /// file.
    pub fn put(&mut self, group: GroupId, key: u8, value: &[u8]) {
        self.header(PUT, group);
        self.bytes.push(key);
        self.value(value);
    }

    /// Removes all data of a group from the log.
    pub fn remove(&mut self, group: GroupId) {
        self.header(REMOVE, group);
    }

    /// Begins a record with its kind and its group.
    fn header(&mut self, kind: u8, group: GroupId) {
        self.bytes.push(kind);
        self.bytes.extend(group.0.to_le_bytes());
    }

    /// Appends a length of 4 bytes, and then the value.
    fn value(&mut self, value: &[u8]) {
        self.bytes.extend(length_of(value).to_le_bytes());
        self.bytes.extend_from_slice(value);
    }

    fn log_id(&mut self, id: LogId) {
        self.bytes.extend(id.term.0.to_le_bytes());
        self.bytes.extend(id.index.0.to_le_bytes());
    }

    /// Splits entries into runs of one term and of at most `RUN_BYTES`, and adds a record for each.
    /// A larger entry gets its own run.
    fn add_runs(&mut self, kind: u8, group: GroupId, entries: &Entries) {
        let mut rest = &entries[..];
        while let Some(first) = rest.first() {
            let mut size = 0;
            let belongs = |entry: &&Entry| {
                let is_first = size == 0;
                size += entry.payload.size_bytes() + entry.context.len() as u64;
                entry.id.term == first.id.term && (is_first || size <= RUN_BYTES as u64)
            };
            let count = rest.iter().take_while(belongs).count();
            let (run, others) = rest.split_at(count);
            self.add_run(kind, group, first.id, run);
            rest = others;
        }
    }

    /// Adds one record of the kind `ENTRIES` or `MOVED`. The header of the run is filled in last,
    /// because it contains the length and the checksum of the encoded entries.
    fn add_run(&mut self, kind: u8, group: GroupId, first: LogId, run: &[Entry]) {
        self.header(kind, group);
        let at = self.bytes.len();
        self.bytes.extend([0; RunHeader::BYTES]);
        let start = self.bytes.len();
        for entry in run {
            encode_entry(entry, &mut self.bytes);
        }
        let body = &self.bytes[start..];
        let header = RunHeader {
            first: first.index,
            term: first.term,
            count: u32::try_from(run.len()).unwrap_or(u32::MAX),
            length: length_of(body),
            checksum: crc32fast::hash(body),
        };
        header.write(&mut self.bytes[at..start]);
    }
}

/// Returns the length as a `u32`. Batches of 4 GiB or more have no valid length, so
/// [`Log::write`](super::Log::write) rejects them.
fn length_of(bytes: &[u8]) -> u32 {
    u32::try_from(bytes.len()).unwrap_or(u32::MAX)
}

impl RunHeader {
    const BYTES: usize = 28;

    fn write(self, mut to: &mut [u8]) {
        to.put_u64_le(self.first.0);
        to.put_u64_le(self.term.0);
        to.put_u32_le(self.count);
        to.put_u32_le(self.length);
        to.put_u32_le(self.checksum);
    }

    fn read(from: &mut &[u8]) -> Option<Self> {
        Some(Self {
            first: LogIndex(from.try_get_u64_le().ok()?),
            term: Term(from.try_get_u64_le().ok()?),
            count: from.try_get_u32_le().ok()?,
            length: from.try_get_u32_le().ok()?,
            checksum: from.try_get_u32_le().ok()?,
        })
    }
}

/// Appends an entry to the body of a run. A command is stored without its term and its index, which
/// follow from the header of the run.
fn encode_entry(entry: &Entry, to: &mut Vec<u8>) {
    match &entry.payload {
        Payload::Data(data) => {
            to.push(DATA);
            to.extend(length_of(data).to_le_bytes());
            to.extend(length_of(&entry.context).to_le_bytes());
            to.extend_from_slice(data);
            to.extend_from_slice(&entry.context);
        }
        Payload::Change(_) => {
            let encoded = entry.encode();
            to.push(ENCODED);
            to.extend(length_of(&encoded).to_le_bytes());
            to.extend_from_slice(&encoded);
        }
    }
}

/// Decodes the entry at the start of `bytes`, and removes its bytes from there. `id` is the term
/// and the index of this entry. The caller calculates both from the header of the run that contains
/// the entry.
pub(super) fn decode_entry(bytes: &mut Bytes, id: LogId) -> Option<Entry> {
    match bytes.try_get_u8().ok()? {
        DATA => {
            let lengths = [bytes.try_get_u32_le().ok()?, bytes.try_get_u32_le().ok()?];
            Some(Entry {
                id,
                payload: Payload::Data(take(bytes, lengths[0])?),
                context: take(bytes, lengths[1])?,
            })
        }
        ENCODED => {
            let entry = Entry::decode(read_value(bytes)?).ok()?;
            (entry.id == id).then_some(entry)
        }
        _ => None,
    }
}

/// Removes and returns the next `count` bytes. Returns `None` if fewer remain.
fn take(from: &mut impl Buf, count: u32) -> Option<Bytes> {
    (count as usize <= from.remaining()).then(|| from.copy_to_bytes(count as usize))
}

fn read_value(from: &mut impl Buf) -> Option<Bytes> {
    let length = from.try_get_u32_le().ok()?;
    take(from, length)
}

fn read_log_id(from: &mut &[u8]) -> Option<LogId> {
    let term = from.try_get_u64_le().ok()?;
    let index = from.try_get_u64_le().ok()?;
    Some(LogId::new(term, index))
}

/// Decodes a batch, and calls `f` with each change. Returns `None` if the bytes are not a valid
/// batch.
pub(super) fn read_batch(bytes: &[u8], mut f: impl FnMut(GroupId, LogRecord)) -> Option<()> {
    let mut rest = bytes;
    while !rest.is_empty() {
        let kind = rest.try_get_u8().ok()?;
        let group = GroupId(rest.try_get_u64_le().ok()?);
        let record = match kind {
            ENTRIES | MOVED => {
                let run = RunHeader::read(&mut rest)?;
                let offset = bytes.len() - rest.len();
                rest = rest.get(run.length as usize..)?;
                match kind {
                    MOVED => LogRecord::Moved { run, offset },
                    _ => LogRecord::Entries { run, offset },
                }
            }
            HARD_STATE => LogRecord::HardState(HardState::decode(read_value(&mut rest)?).ok()?),
            COMPACT => LogRecord::Compact(read_log_id(&mut rest)?),
            BEGIN => LogRecord::Begin(read_log_id(&mut rest)?),
            PUT => LogRecord::Put {
                key: rest.try_get_u8().ok()?,
                value: read_value(&mut rest)?,
            },
            REMOVE => LogRecord::Remove,
            _ => return None,
        };
        f(group, record);
    }
    Some(())
}
