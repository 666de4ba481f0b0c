//! The files of the log, without a thread. [`Wal`](crate::Wal) is built on this module.
//!
//! All groups write to the same files, so that one write with one fsync can contain the changes of
//! many groups.
//!
//! After a crash, the log contains every batch for which [`Log::write`] has returned successfully.
//! It may also contain the next batch, whose write was interrupted.
//!
//! ```
//! use almadia::{Entries, Entry, HardState, LogId, LogIndex, Payload, Term};
//! use almadia_wal::log::{Batch, Directory, GroupId, Log, Options};
//!
//! let directory = tempfile::tempdir()?;
//! let mut log = Log::open(Directory::open(directory.path())?, Options::default())?;
//! let entry = Entry {
//!     id: LogId::new(1, 1),
//!     payload: Payload::Data("a command".into()),
//!     context: Default::default(),
//! };
//! let mut batch = Batch::default();
//! batch.append(GroupId(1), &Entries::from([entry]));
//! batch.set_hard_state(GroupId(1), HardState { current_term: Term(1), ..HardState::default() });
//! log.write(&batch)?;
//! assert_eq!(log.group(GroupId(1)).last_index(), LogIndex(1));
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

pub(crate) mod checking;
pub(crate) mod cleaning;
pub(crate) mod end;
mod extract;
mod group;
mod index;
mod kept;
pub(crate) mod ownership;
mod record;
mod recovery;
mod reserve;
mod reuse;
mod segment;

use crate::small::{Id, IdMap, SortedMap};
use std::hash::{BuildHasher, Hasher, RandomState};
use std::hint::black_box;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use almadia::LogIndex;
#[doc(no_inline)]
pub use almadia::multi::GroupId;
use parking_lot::RwLock;
use thiserror::Error;

use self::checking::FileId;
use self::end::{DurableRange, End, NAME as END_FILE};
pub use self::group::GroupLog;
use self::index::{GroupIndex, Place};
use self::kept::KeptFile;
pub use self::record::Batch;
use self::record::{LogRecord, read_batch};
use self::reuse::Reuse;
use self::segment::{
    FRAME_HEADER_BYTES, HEADER_BYTES, SegmentHeader, VERSION, VERSION_WITH_KEPT, frame_bytes,
};
pub use crate::files::directory::{Directory, persist, sync_name};
pub use crate::files::{File, Files};
use crate::files::{is_disk_full, remove_if_exists};

/// The settings for the use of the disk.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Options {
    /// The maximum size of a log file, in bytes. A batch that is larger than this gets its own
    /// file. Default: 64 MiB.
    pub segment_bytes: u64,
    /// The size to which the log should be limited, in bytes. If the log is larger, [`Log::clean`]
    /// returns the groups that must be compacted. A [`Wal`](crate::Wal) asks them at three quarters
    /// of this size. Default: 256 MiB.
    pub max_bytes: u64,
    /// The size of the steps in which disk space is allocated, in bytes. Each allocation makes one
    /// write slower, so larger steps cause fewer slow writes. Default: 4 MiB.
    pub allocation_bytes: u64,
    /// A random number by which the log recognizes its own frames. Each frame in the log files
    /// contains it. So the log never mistakes the data of an entry for a frame, even if this data
    /// is a copy of another log. Default: a new random number.
    pub salt: u64,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            segment_bytes: 64 << 20,
            max_bytes: 256 << 20,
            allocation_bytes: 4 << 20,
            salt: RandomState::new().build_hasher().finish(),
        }
    }
}

/// Why the log could not be opened, read or written.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum LogError {
    /// The operating system has reported an error. Repair the disk, or free space.
    #[error("log file {file}: {error}")]
    Io {
        /// The name of the file.
        file: String,
        /// The error of the operating system.
        #[source]
        error: io::Error,
    },
    /// Data in the file has changed after it was durable.
    #[error(
        "log file {file} is damaged at byte {offset}. Start as a new member with an empty directory, and keep the old one. The other members then send all data"
    )]
    Damaged {
        /// The name of the file.
        file: String,
        /// The offset at which the damage begins, in bytes.
        offset: u64,
    },
    /// A later release has written this file, in a format that this release does not know.
    #[error(
        "log file {file} has format version {version}. Use the release that has written it, or a later release"
    )]
    Version {
        /// The name of the file.
        file: String,
        /// The format version of the file.
        version: u32,
    },
    /// Entries are missing, because a log file was removed.
    #[error(
        "the log lacks entry {index} of group {group}, because a file is missing. Start as a new member with an empty directory, and keep the old one"
    )]
    Incomplete {
        /// The group.
        group: GroupId,
        /// The index of the first missing entry.
        index: LogIndex,
    },
    /// A file of the log was removed.
    #[error(
        "log file {file} is missing. Put it back, or start as a new member with an empty directory, and keep the old one. The other members then send all data"
    )]
    Missing {
        /// The name of the file.
        file: String,
    },
    /// The directory has a file of another program, whose name almadia needs for itself.
    #[error(
        "the directory contains `{file}`, which almadia has not written and would replace. Give almadia a directory of its own, or move that file away"
    )]
    Foreign {
        /// The name of the file.
        file: String,
    },
}

impl LogError {
    fn missing(number: u64) -> Self {
        let file = name_of(number);
        Self::Missing { file }
    }

    fn damaged(number: u64, offset: u64) -> Self {
        let file = name_of(number);
        Self::Damaged { file, offset }
    }

    /// Returns whether the error means that the disk is full.
    #[must_use]
    pub fn is_disk_full(&self) -> bool {
        matches!(self, Self::Io { error, .. } if is_disk_full(error))
    }
}

/// Returns a function that adds the name of the file with this number to an I/O error.
fn io_error(number: u64) -> impl FnOnce(io::Error) -> LogError {
    move |error| io_error_of(&name_of(number))(error)
}

/// Like [`io_error`], for a file without a number. The name `.` stands for the directory.
fn io_error_of(file: &str) -> impl FnOnce(io::Error) -> LogError {
    move |error| LogError::Io {
        file: file.to_owned(),
        error,
    }
}

/// A write takes the next waiting batch only while it is smaller than this, in bytes.
const MAX_WRITE_BYTES: u64 = 16 << 20;

/// The name of a log file that is being created. When it is complete, it gets its final name.
const NEW: &str = "new";
/// The same for a kept file.
const NEW_KEPT: &str = "new-kept";
/// The usual size of a page in the cache of the system.
const PAGE_BYTES: u64 = 4096;
/// No zeros follow a write of this size.
const LARGE_WRITE_BYTES: u64 = 64 << 10;

/// The number of changes whose indexes are fetched from memory together.
const RECORDS_AT_ONCE: usize = 64;

/// The number of a log file has at most this number of bits.
const NUMBER_BITS: u32 = 40;
/// Marks the number of a kept file. The bits between this flag and the number distinguish the
/// versions of the file.
const KEPT: u64 = 1 << 63;

/// Returns the name of the log file or of the kept file with this number.
fn name_of(number: u64) -> String {
    match number & KEPT {
        0 => format!("{number:016x}.log"),
        _ => format!("{:016x}.kept", number % (1 << NUMBER_BITS)),
    }
}

/// The entries that a group has in one file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[doc(hidden)]
pub struct NeededEntries {
    pub group: GroupId,
    /// The file is needed until the log of the group is compacted up to this entry.
    pub last: LogIndex,
    pub bytes: u64,
}

/// The data that the writer shares with the readers.
struct SharedIndex<F> {
    groups: RwLock<IdMap<GroupId, Arc<RwLock<GroupIndex>>>>,
    segments: RwLock<SortedMap<u64, Arc<F>>>,
    /// The number of the last durable write.
    last_write: AtomicU64,
}

impl<F> SharedIndex<F> {
    fn new(segments: SortedMap<u64, Arc<F>>) -> Self {
        Self {
            groups: RwLock::default(),
            segments: RwLock::new(segments),
            last_write: AtomicU64::new(0),
        }
    }

    fn file(&self, number: u64) -> Option<Arc<F>> {
        self.segments.read().get(&number).cloned()
    }

    /// Returns the index of a group, and creates an empty one if there is none.
    fn group(&self, id: GroupId) -> Arc<RwLock<GroupIndex>> {
        if let Some(group) = self.groups.read().get(&id) {
            return Arc::clone(group);
        }
        Arc::clone(self.groups.write().get_or_insert_with(id, Arc::default))
    }

    /// Returns the groups that have data in the log.
    fn groups(&self) -> Vec<GroupId> {
        let groups = self.groups.read();
        // A reader may exist for a group that was removed, or that has not begun yet.
        let known = groups.iter().filter(|(_, group)| !group.read().is_empty());
        known.map(|(&id, _)| id).collect()
    }

    /// Drops the indexes that have neither data nor a reader, such as those of removed groups.
    fn drop_unused(&self) {
        let is_unused =
            |it: &Arc<RwLock<GroupIndex>>| Arc::strong_count(it) == 1 && it.read().is_empty();
        let groups = self.groups.read();
        let unused = Vec::from_iter(
            groups
                .iter()
                .filter(|(_, index)| is_unused(index))
                .map(|(&id, _)| id),
        );
        drop(groups);
        for id in unused {
            // No reader can appear while this lock is held.
            let mut groups = self.groups.write();
            if groups.get(&id).is_some_and(is_unused) {
                groups.remove(&id);
            }
        }
    }

    /// Updates the index in memory with the changes of a batch, which is durable at `place`.
    /// Returns `None` if the bytes are not a valid batch.
    fn apply(&self, batch: &[u8], place: Place) -> Option<()> {
        let mut records = Vec::new();
        let result = read_batch(batch, |id, record| {
            records.push((id, record));
            if records.len() == RECORDS_AT_ONCE {
                self.apply_records(&mut records, place);
            }
        });
        self.apply_records(&mut records, place);
        result
    }

    fn apply_records(&self, records: &mut Vec<(GroupId, LogRecord)>, place: Place) {
        // Without a lock between them, the processor waits for all these cache misses at once.
        let groups = self.groups.read();
        for index in records.iter().filter_map(|(id, _)| groups.get(id)) {
            black_box(Arc::strong_count(index));
        }
        drop(groups);
        // The entries of a group are usually followed by its hard state.
        let mut last: Option<(GroupId, Arc<RwLock<GroupIndex>>)> = None;
        for (id, record) in records.drain(..) {
            last.take_if(|(group, _)| *group != id);
            let (_, index) = last.get_or_insert_with(|| (id, self.group(id)));
            index.write().apply(record, place);
        }
    }
}

impl Id for GroupId {
    #[inline]
    fn number(self) -> u64 {
        self.0
    }
}

/// The log file to which new batches are written.
struct ActiveSegment<F> {
    header: SegmentHeader,
    file: Arc<F>,
    /// The offset of the next frame.
    end: u64,
    /// The size of the disk space that is allocated for the file, in bytes.
    allocated: u64,
}

/// The log that all Raft groups of a process share.
///
/// Only one thread can write at a time, because writing needs exclusive access to this value. For
/// reading, [`Log::group`] returns readers that any thread can use.
pub struct Log<F: Files = Directory> {
    files: F,
    options: Options,
    shared: Arc<SharedIndex<F::File>>,
    /// The current log file. If this field is `None`, the next write begins a new file.
    ///
    /// A failed write sets this field to `None`, because the file may not be usable any more. But
    /// if the disk is full, there is no space for a new file, so the next write replaces the failed
    /// one. The field can also be `None` after the log was opened, and after a reserve file was
    /// created.
    open: Option<ActiveSegment<F::File>>,
    /// The number of the next log file.
    next_number: u64,
    /// The sequence number of the next frame.
    next_sequence: u64,
    /// A buffer that is used again for each write.
    buffer: Vec<u8>,
    /// Whether there is a reserve file. The log uses its space when the disk is full.
    has_reserve: bool,
    /// The size of each log file in bytes, by its number.
    sizes: SortedMap<u64, u64>,
    /// The sequence number of the first frame of each log file, by its number.
    first_sequences: SortedMap<u64, u64>,
    /// The number of the oldest log file that must exist.
    first_number: u64,
    /// The format version of the newest log file.
    newest_version: u32,
    /// The size of the values of all groups, with which each log file begins, in bytes.
    values_bytes: u64,
    /// A higher limit, because of large snapshots.
    #[doc(hidden)]
    pub grown_bytes: u64,
    end: End<F::File>,
    kept: SortedMap<u64, KeptFile>,
    /// How often a kept file was read.
    kept_loads: u64,
    reuse: Reuse<F::File>,
}

impl<F: Files> Log<F> {
    /// Returns the ids of all groups that have data in the log.
    #[must_use]
    pub fn groups(&self) -> Vec<GroupId> {
        self.shared.groups()
    }

    /// Returns a reader for the log of one group. If the group does not exist, the reader finds an
    /// empty log.
    #[must_use]
    pub fn group(&self, id: GroupId) -> GroupLog<F> {
        GroupLog::new(id, Arc::clone(&self.shared))
    }

    /// Returns the total size of the shared log files, in bytes.
    #[doc(hidden)]
    pub fn size_bytes(&self) -> u64 {
        self.sizes.values().sum()
    }

    /// Returns the size to which the log is limited, in bytes. With very many groups, this is more
    /// than [`Options::max_bytes`], because no compaction removes their values. Each log file
    /// begins with a copy of these values, such as the hard states.
    #[doc(hidden)]
    pub fn least_max_bytes(&self) -> u64 {
        self.options.max_bytes.max(8 * self.values_bytes)
    }

    /// Returns the current size limit of the log, which large snapshots can raise above the
    /// configured one.
    #[doc(hidden)]
    pub fn max_bytes(&self) -> u64 {
        self.least_max_bytes().max(self.grown_bytes)
    }

    pub(crate) const fn kept_files(&self) -> usize {
        self.kept.len()
    }

    /// Frees the memory of the largest write.
    pub(crate) fn free_buffer(&mut self) {
        self.buffer = Vec::new();
    }

    /// Records where the log ends, so that the next start notices if its end is missing or damaged.
    #[doc(hidden)]
    pub fn record_end(&mut self) -> io::Result<()> {
        self.end.record(&self.files, self.durable_range())
    }

    /// Proves that the disk still accepts durable writes, by recording the end again. A write to
    /// the log itself would make it grow.
    #[doc(hidden)]
    pub fn probe(&mut self) -> Result<(), LogError> {
        planted!(IdleDiskUnprobed => return self.record_end().or(Ok(())));
        let written = self.end.write(&self.files, self.durable_range());
        written.map_err(io_error_of(END_FILE))
    }

    /// Returns what the file `end` records: the numbers of the oldest and the newest log file, and
    /// the sequence number of the last frame.
    const fn durable_range(&self) -> DurableRange {
        DurableRange {
            first_file: self.first_number,
            last_file: self.next_number - 1,
            last_write: self.next_sequence - 1,
        }
    }

    /// Checks that all files of the log still exist. Writes to a deleted file succeed, but are lost
    /// at the next start.
    #[doc(hidden)]
    pub fn check_files(&self) -> Result<(), LogError> {
        let logs = self
            .sizes
            .iter_from(&self.first_number)
            .map(|(&number, _)| number);
        let is_missing = |&number: &u64| {
            let file = self.files.open(&name_of(number));
            file.is_err_and(|error| error.kind() == io::ErrorKind::NotFound)
        };
        // A kept file is needed only after the log file from which it was copied is gone.
        let kept = self.listed_kept(self.first_number).map(|it| KEPT | it);
        let missing = logs.chain(kept).find(is_missing);
        missing.map_or(Ok(()), |number| Err(LogError::missing(number)))
    }

    /// Makes a complete file the log file or the kept file with this number, durably.
    fn give_name(&self, file: &str, number: u64) -> Result<(), LogError> {
        self.files
            .rename(file, &name_of(number))
            .and_then(|()| self.files.sync_names())
            .map_err(io_error(number))
    }

    /// Removes a log file or a kept file durably.
    fn remove_file(&self, number: u64) -> Result<(), LogError> {
        remove_if_exists(&self.files, &name_of(number))
            .and_then(|()| self.files.sync_names())
            .map_err(io_error(number))
    }

    /// Writes all changes of a batch and makes them durable.
    ///
    /// # Errors
    ///
    /// If the disk fails, or if it is full and the [reserve](Self::is_disk_full) is used up.
    ///
    /// After an error, readers see none of the changes, and you can write the batch again. If the
    /// process ends before another write succeeds, the log contains either all of the changes or
    /// none after the restart.
    pub fn write(&mut self, batch: &Batch) -> Result<(), LogError> {
        match self.write_once(batch) {
            // A new file can take the reserve.
            Err(error) if error.is_disk_full() && self.has_reserve => self.write_once(batch),
            written => written,
        }?;
        if self.is_disk_full() {
            // A start on a full disk writes an unrecorded frame again in its place, and a crash could
            // then destroy it. After an error, the old record stays true.
            drop(self.record_end());
        }
        Ok(())
    }

    /// Returns the size up to which batches should be joined for one write. On a full disk, a larger
    /// one would not fit into the reserve.
    #[doc(hidden)]
    pub fn max_write_bytes(&self) -> usize {
        MAX_WRITE_BYTES.min(self.reserve_bytes() / 4) as usize
    }

    /// Makes one attempt to write a batch, and updates the index if it succeeds. Begins a new log
    /// file if the current one has no room.
    fn write_once(&mut self, batch: &Batch) -> Result<(), LogError> {
        if batch.is_empty() {
            return Ok(());
        }
        let size = frame_bytes(batch.size_bytes());
        let has_room = |open: &ActiveSegment<F::File>| {
            // On a full disk, no other file can be created.
            open.end == HEADER_BYTES as u64
                || open.end + size <= self.options.segment_bytes.max(2 * self.values_bytes)
                || !self.has_reserve
        };
        let mut open = match self.open.take().filter(has_room) {
            Some(open) => open,
            None => self.begin_segment(&[])?,
        };
        // If this fails, `self.open` stays empty.
        let written = self.write_frame(&mut open, &batch.bytes);
        let size = match written {
            Ok(_) => open.allocated,
            // A failed write can also make the file longer.
            Err(_) => open.file.size_bytes().unwrap_or(open.allocated),
        };
        self.sizes.insert(open.header.number, size);
        let place = match written {
            // No other file can be created. A smaller batch may still fit into this one.
            Err(error) if error.is_disk_full() && !self.has_reserve => {
                self.open = Some(open);
                return Err(error);
            }
            place => place?,
        };
        self.open = Some(open);
        self.shared.apply(&batch.bytes, place);
        self.publish_last_write();
        Ok(())
    }

    /// Publishes the sequence number of the last durable frame to the readers.
    fn publish_last_write(&self) {
        let last = self.next_sequence - 1;
        self.shared.last_write.store(last, Ordering::Relaxed);
    }

    /// Writes a frame with this batch to the end of the file, and makes it durable. Returns the
    /// position of the batch.
    fn write_frame(
        &mut self,
        open: &mut ActiveSegment<F::File>,
        batch: &[u8],
    ) -> Result<Place, LogError> {
        let header = open.header;
        self.buffer.clear();
        let framed = header.frame(self.next_sequence, batch, &mut self.buffer);
        let start = open.end;
        let end = start + self.buffer.len() as u64;
        let mut allocated = open.allocated;
        if end > allocated {
            // The space is filled with zeros. Otherwise the system would only note the size of a
            // hole, and each write would also change the description of the file, which takes twice
            // as long. A large write gains nothing from this, and the zeros would take up to half
            // of a busy disk.
            let step = if end - start >= LARGE_WRITE_BYTES {
                PAGE_BYTES
            } else {
                self.options.allocation_bytes.max(1)
            };
            allocated = end.next_multiple_of(step);
            self.buffer.resize((allocated - start) as usize, 0);
        } else if start.div_ceil(PAGE_BYTES) < end.div_ceil(PAGE_BYTES) {
            // The system would first read a page that is not cached, unless all of it is replaced.
            let page_end = end.next_multiple_of(PAGE_BYTES).min(allocated);
            self.buffer.resize((page_end - start) as usize, 0);
        }
        let written = framed.and_then(|()| open.file.write_at(&self.buffer, start));
        let written = match written {
            Err(error) if is_disk_full(&error) && allocated > end => {
                // The frame may fit without the zeros after it.
                allocated = end;
                self.buffer.truncate((end - start) as usize);
                open.file.write_at(&self.buffer, start)
            }
            written => written,
        };
        let written = written.and_then(|()| open.file.sync());
        written.map_err(io_error(header.number))?;
        // The decision about the reuse of old log files depends on this count.
        self.reuse.written_bytes += end - start;
        open.end = end;
        open.allocated = allocated;
        self.next_sequence += 1;
        let offset = end - frame_bytes(batch.len()) + FRAME_HEADER_BYTES as u64;
        Ok(Place::new(header.number, offset))
    }

    /// Creates the next log file.
    ///
    /// The file begins with a copy of the hard state and the other small values of each group. So
    /// older files are needed only for their log entries. Usually, `repeated` is empty. But after a
    /// restart, it can be unknown whether the last batch of the previous file is durable. Then
    /// `repeated` is this batch, and the new file contains it too.
    fn begin_segment(&mut self, repeated: &[u8]) -> Result<ActiveSegment<F::File>, LogError> {
        let first_sequence = self.next_sequence;
        let segment = self.create_segment(repeated);
        if segment.is_err() {
            // The next attempt replaces this file.
            self.next_sequence = first_sequence;
        }
        segment
    }

    /// Creates the next log file from a recycled file or a new one. If the disk is full, uses the
    /// reserve file instead.
    fn create_segment(&mut self, repeated: &[u8]) -> Result<ActiveSegment<F::File>, LogError> {
        let first_sequence = self.next_sequence;
        let created = match self.take_unused() {
            Some(unused) => Ok(unused),
            None => self.files.create(NEW).map(|file| (file, 0)),
        };
        let created = created.map_err(io_error(self.next_number));
        let created = created.and_then(|(file, bytes)| self.fill_segment(file, bytes, repeated));
        match created {
            Err(error) if error.is_disk_full() && self.has_reserve => {
                self.next_sequence = first_sequence;
                let reserve = self.take_reserve().map_err(io_error(self.next_number))?;
                self.fill_segment(reserve, self.reserve_bytes(), repeated)
            }
            created => created,
        }
    }

    /// Writes the beginning of a new log file into `file`, which already has `allocated` bytes of
    /// disk space. This is the header, and one frame with the values of all groups and the batch
    /// `repeated`. Then it gives the file its final name, and registers it for the readers.
    fn fill_segment(
        &mut self,
        file: F::File,
        allocated: u64,
        repeated: &[u8],
    ) -> Result<ActiveSegment<F::File>, LogError> {
        let header = SegmentHeader {
            version: if self.kept.is_empty() {
                VERSION
            } else {
                VERSION_WITH_KEPT
            },
            number: self.next_number,
            first_sequence: self.next_sequence,
            salt: self.options.salt,
        };
        let error = || io_error(header.number);
        let file = Arc::new(file);
        file.write_at(&header.to_bytes(), 0).map_err(error())?;
        let mut open = ActiveSegment {
            header,
            file,
            end: HEADER_BYTES as u64,
            allocated: allocated.max(HEADER_BYTES as u64),
        };
        let mut first = self.values_of_all_groups().bytes;
        let values_bytes = first.len() as u64;
        first.extend_from_slice(repeated);
        let place = self.write_frame(&mut open, &first)?;
        self.give_name(NEW, header.number)?;
        let file = Arc::clone(&open.file);
        self.shared.segments.write().insert(header.number, file);
        self.next_number += 1;
        self.sizes.insert(header.number, open.allocated);
        self.first_sequences
            .insert(header.number, header.first_sequence);
        self.newest_version = header.version;
        self.values_bytes = values_bytes;
        // The old record stays true, and a later one replaces it.
        drop(self.record_end());
        let offset = place.offset + values_bytes;
        self.shared.apply(repeated, Place { offset, ..place });
        Ok(open)
    }

    /// Returns the batch with which a new log file begins. It repeats the compaction point, the
    /// hard state and the values of each group.
    fn values_of_all_groups(&self) -> Batch {
        let mut batch = Batch::default();
        for (&id, group) in self.shared.groups.read().iter() {
            let group = group.read();
            if group.is_empty() {
                continue;
            }
            batch.cut(id, group.begins_after);
            batch.set_hard_state(id, group.hard_state);
            for (&key, value) in &group.values {
                batch.put(id, key, value);
            }
        }
        batch
    }
}
