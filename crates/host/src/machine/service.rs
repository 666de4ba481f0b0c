//! What the engine and the state machine of a [`Service`](crate::Service) exchange in addition to
//! commands and snapshots.

use std::io::{self, Read, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::{Buf, Bytes};
use parking_lot::Mutex;

use super::losses::Losses;

const TIMESTAMP_BYTES: usize = 8 + 4 + 8;
/// Precedes the lineage. No initial state begins so, because its version is at least 1.
const LINEAGE: &[u8] = &[0; 4];

/// The time and the version of a group. The leader puts them into the context of an entry, and they
/// apply from this entry on.
///
/// In the first such entry, the [initial state](ServiceSchedule::first_state) follows the
/// timestamp. It and the lineage are optional.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Timestamp {
    /// The milliseconds since 1970.
    pub time: u64,
    /// The version that all members have.
    pub version: u32,
    /// The milliseconds that the monotonic clock of the leader has counted since its last
    /// timestamp, or since its election. The sum of all timestamps is the uptime. It also measures
    /// the age of idempotency keys, because a wall clock can stand still and then jump.
    pub passed: u64,
    /// The history of the group, followed by a random number of the leader for this term. A
    /// recovery or a restore can repeat an index and a time, but not this.
    pub lineage: u64,
}

impl Timestamp {
    /// Encodes the context of an entry. `first_state` is the initial state of the service, or empty
    /// if the entry does not carry it.
    pub(crate) fn encode(self, first_state: &[u8]) -> Bytes {
        let time = self.time.to_le_bytes();
        let version = self.version.to_le_bytes();
        let passed = self.passed.to_le_bytes();
        let lineage = self.lineage.to_le_bytes();
        let parts = [&time, &version[..], &passed, LINEAGE, &lineage, first_state];
        parts.concat().into()
    }

    /// Splits the part of an entry's context that follows the fields `time`, `version` and
    /// `passed`. Returns the field `lineage`, or 0 if the context has none, and the encoded initial
    /// state of the service. These bytes are empty if the entry does not carry the initial state.
    fn extras_in(context: &[u8]) -> (u64, &[u8]) {
        let extras = context.get(TIMESTAMP_BYTES..).unwrap_or_default();
        let split = extras
            .strip_prefix(LINEAGE)
            .and_then(<[u8]>::split_first_chunk);
        match split {
            Some((lineage, rest)) => (u64::from_le_bytes(*lineage), rest),
            None => (0, extras),
        }
    }

    /// Returns the initial state of the service, if it follows the timestamp in the context of an
    /// entry.
    pub(crate) fn first_state_in(context: &[u8]) -> Option<&[u8]> {
        let (_, state) = Self::extras_in(context);
        (!state.is_empty()).then_some(state)
    }

    /// Decodes the timestamp in the context of an entry, or returns `None` if there is none. A
    /// missing `passed` or `lineage` is 0.
    pub(crate) fn decode(mut context: &[u8]) -> Option<Self> {
        let (lineage, _) = Self::extras_in(context);
        Some(Self {
            lineage,
            time: context.try_get_u64_le().ok()?,
            version: context.try_get_u32_le().ok()?,
            passed: context.try_get_u64_le().unwrap_or(0),
        })
    }
}

/// The data that replicas compare.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum CheckKind {
    /// The results of commands.
    Results,
    /// The snapshots that `verify` has requested.
    States,
}

/// Returns whether the bytes of this host and those of another one mean the same, or `None` if they
/// cannot be compared. The flag is true if their programs have different versions.
pub type IsSame = Arc<dyn Fn(CheckKind, &[u8], &[u8], bool) -> Option<bool> + Send + Sync>;

pub(crate) type NeedsVersion = Arc<dyn Fn(&[u8]) -> u32 + Send + Sync>;

pub(crate) type HasKey = Arc<dyn Fn(&[u8]) -> bool + Send + Sync>;

/// The constants and the functions with which the host handles a service without knowing its type.
#[derive(Clone)]
pub struct ServiceHooks {
    /// The version of the program.
    pub version: u32,
    /// A hash of the type and the version of the service.
    pub program: u64,
    /// A command without any effect.
    pub noop_command: Bytes,
    /// Returns the version that a command needs.
    pub needs: NeedsVersion,
    /// Returns whether a command has an idempotency key.
    pub has_key: HasKey,
    /// Compares results and states whose bytes differ.
    pub is_same: IsSame,
    /// What the state lacks.
    pub losses: Arc<Losses>,
}

/// The part of the state of a service that the leader acts on.
#[derive(Clone, Debug, Default)]
pub struct ServiceSchedule {
    /// The current time, in milliseconds since 1970.
    pub time: u64,
    /// The current version.
    pub version: u32,
    /// The sum of [`Timestamp::passed`] in all entries.
    pub passed: u64,
    /// The time of the next timer, and its command or the reason why that cannot be encoded.
    pub timer: Option<(u64, Result<Bytes, String>)>,
    /// The same for the next timer on the clock `passed`.
    pub uptime_timer: Option<Box<(u64, Result<Bytes, String>)>>,
    /// The supplied state, until the log contains it.
    pub first_state: Option<Bytes>,
}

/// Counts the steps of an encoding, or applied commands. So another thread can tell a slow one from
/// one that hangs.
#[derive(Debug, Default)]
pub(crate) struct StepCounter(AtomicU64);

impl StepCounter {
    /// Counts one step. Only one thread may call this, because the increment is not atomic.
    #[inline]
    pub(crate) fn add(&self) {
        self.0.store(self.get().wrapping_add(1), Ordering::Relaxed);
    }

    #[inline]
    pub(crate) fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// How a value differs from what comes back from its encoding.
#[derive(Clone, Debug)]
pub(crate) struct Mismatch {
    /// The name and the place of the field, if they are known.
    pub(crate) field: String,
    pub(crate) path: String,
    pub(crate) text: String,
    /// Whether the value differs from itself, and nothing else shows a change.
    pub(crate) has_nan: bool,
}

/// What is wrong with the encoding of a state.
#[derive(Clone, Debug)]
pub(crate) enum EncodingFlaw {
    Unsavable,
    Changes(Mismatch),
}

/// The place to which a [`SnapshotRest`] writes. Reading returns the same bytes.
pub(crate) trait Spool: Read + Write {
    /// Lets the next read begin with the first byte.
    fn rewind(&mut self);
}

/// Writes the rest of a large snapshot, and checks it. See [`streaming`](super::streaming).
pub(crate) type SnapshotRest =
    Box<dyn FnOnce(&mut dyn Spool, &EncodingMonitor) -> io::Result<()> + Send>;

/// What the host and the encoding of one snapshot tell each other.
#[derive(Default)]
pub struct EncodingMonitor {
    pub(crate) steps: StepCounter,
    flaw: Mutex<Option<EncodingFlaw>>,
    /// A state with more bytes becomes a stream.
    max_bytes: Option<u64>,
    /// Whether the snapshot is only compared, so that no replica will have to restore it.
    pub(crate) is_for_comparison: bool,
    stream: Mutex<Option<SnapshotRest>>,
    written_bytes: AtomicU64,
    /// Whether a stream has to pause for the writes of the log.
    pub(crate) yields: AtomicBool,
}

impl EncodingMonitor {
    /// Creates a monitor with which a state above `max_bytes` is streamed instead of being encoded
    /// in memory. The reader of such a snapshot returns an error, and the caller then has to call
    /// `take_stream`.
    pub(crate) fn streaming(max_bytes: u64) -> Arc<Self> {
        Arc::new(Self {
            max_bytes: Some(max_bytes),
            ..Self::default()
        })
    }

    pub(crate) fn for_comparison() -> Arc<Self> {
        Arc::new(Self {
            is_for_comparison: true,
            ..Self::default()
        })
    }

    /// Returns the size up to which a state is encoded in memory.
    pub(crate) fn max_bytes(&self) -> usize {
        let max = self.max_bytes.and_then(|it| it.try_into().ok());
        max.unwrap_or(usize::MAX)
    }

    /// Stores the function that writes a state which is too large to be encoded in memory.
    pub(crate) fn set_stream(&self, stream: SnapshotRest) {
        *self.stream.lock() = Some(stream);
    }

    /// Removes and returns the function that `set_stream` has stored. After an error of the reader,
    /// `None` means that the error is real.
    pub(crate) fn take_stream(&self) -> Option<SnapshotRest> {
        self.stream.lock().take()
    }

    /// Publishes the current size of the snapshot file to other threads.
    pub(crate) fn set_written(&self, bytes: u64) {
        self.written_bytes.store(bytes, Ordering::Relaxed);
    }

    /// Returns the current size of the file.
    pub(crate) fn written_bytes(&self) -> u64 {
        self.written_bytes.load(Ordering::Relaxed)
    }

    /// Records what is wrong with the encoding of the state. `None` means that no error was found.
    pub(crate) fn set_flaw(&self, flaw: Option<EncodingFlaw>) {
        *self.flaw.lock() = flaw;
    }

    /// Returns what is wrong with the encoding of the state. Call this after the reader of the
    /// snapshot has returned.
    pub(crate) fn flaw(&self) -> Option<EncodingFlaw> {
        self.flaw.lock().clone()
    }
}

#[cfg(test)]
#[test]
fn the_released_bytes_stay() {
    use crate::testing::samples;
    let timestamp = Timestamp {
        time: 1,
        version: 2,
        passed: 3,
        lineage: 4,
    };
    samples::pin_bytes(
        "stamp",
        &[timestamp.encode(b""), timestamp.encode(b"state")],
    );
}
