//! The destination of a recording: a file, or a ring in memory.
//!
//! Owns the buffered items, the blocks of a file, and the size limit. Must not know the content of
//! items (calls and results), which `format.rs` defines.

use std::fs::{self, File};
use std::io::{self, Write};
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::{fmt, mem};

use almadia::{Config, LogIndex, RawNode, Storage};
use thiserror::Error;

use super::Witness;
use super::ring::{Copy, Ring};
use crate::recorder::answer::{Answer, KnownEntries, Question, Reply};
use crate::recorder::coding::Writer;
use crate::recorder::format::{self, LastWord, Start};
use crate::recorder::outcome::Outcome;

/// The size of the buffer in bytes. When it is full, a block is written.
const BLOCK_BYTES: usize = 64 << 10;

/// The options for a recording in a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Options {
    /// When the recorder writes to the file. The default is [`Flush::WhenFull`].
    pub flush: Flush,
    /// How the recorder stores entries that the storage returns. The default is
    /// [`StoredEntries::Whole`].
    pub stored_entries: StoredEntries,
    /// The number of calls between two hashes of the complete node, or 0 for no hashes. The default
    /// is 4096. A replay always compares the results of calls. But only a hash can show that the
    /// node's state already differs while all results are still equal. Hashing takes longer if the
    /// node has many entries in memory.
    pub hash_every: u32,
    /// The maximum size of the file in bytes. The recording stops before the file exceeds this
    /// size. By default, there is no limit.
    pub max_bytes: u64,
}

/// Determines when the recorder writes to the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Flush {
    /// Writes when 64 KiB are buffered, when the node is dropped (also during a panic that
    /// unwinds), and in [`Tape::flush`]. If the process is killed or aborts, the last calls are
    /// missing.
    WhenFull,
    /// Writes before each call. So even if the process stops during a call, the file contains this
    /// call. The cost is one system call each time. The file is not synced, so a power failure may
    /// still remove the end of the file.
    EachCall,
}

/// Determines how the recorder stores entries that the storage returns. A node reads entries from
/// its storage to send them to a peer that is far behind, and to apply them after a restart. In
/// normal operation, it reads no entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StoredEntries {
    /// Records the complete content of the entries.
    Whole,
    /// Records only the ids and a hash of entries that the node has added to its log since its
    /// start. Omits their content, because a replay creates these entries again. If the disk
    /// returned other data than the node wrote, the replay cannot create this data, and stops with
    /// an error.
    Named,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            flush: Flush::WhenFull,
            stored_entries: StoredEntries::Whole,
            hash_every: 4096,
            max_bytes: u64::MAX,
        }
    }
}

/// The reason why the recording has stopped. The node continues without the recording.
#[derive(Clone, Debug, Error)]
#[non_exhaustive]
pub enum TapeStopped {
    /// The file could not be written. Free space, or repair the disk.
    #[error("the recording has stopped, because its file cannot be written: {0}")]
    Failed(Arc<io::Error>),
    /// The recording reached [`Options::max_bytes`]. Raise that limit.
    #[error("the recording has stopped, because it has reached its max_bytes")]
    Full,
}

/// The destination of a recording: a file, or a ring in memory. All clones of a tape share the same
/// destination. So you can keep a clone to read or flush the recording.
///
/// Use a tape for only one node at a time. After the node is dropped, you can start another node on
/// the same tape. The new recording follows the first one.
pub struct Tape<S>(Arc<Mutex<Reel<S>>>);

pub(in crate::recorder) struct Reel<S> {
    pub(in crate::recorder) sink: Sink<S>,
    /// The buffered items. For a ring, these are the calls and results of its newer half.
    pub(in crate::recorder) block: Writer,
    options: Options,
    /// Whether a call is running. Results of the storage are recorded only during a call.
    is_open: bool,
    /// The number of started steps.
    pub(in crate::recorder) steps: u64,
    calls_unhashed: u32,
    /// The last index of the log when the node was started. A replay creates all later entries
    /// again, so the recording can omit their content.
    log_end_at_start: LogIndex,
    stopped: Option<TapeStopped>,
}

pub(in crate::recorder) enum Sink<S> {
    File {
        file: Box<dyn Write + Send>,
        written: u64,
    },
    Ring(Box<Ring<S>>),
}

impl<S> Tape<S> {
    /// Creates a new file.
    ///
    /// # Errors
    ///
    /// If the file cannot be created, or if it already exists. An existing file may contain an
    /// earlier recording.
    pub fn file(path: impl AsRef<Path>, options: Options) -> io::Result<Self> {
        Self::writer(File::create_new(path)?, options)
    }

    /// Creates a new file in a directory, because each start of a node needs its own file. Creates
    /// the directory if necessary. Removes the oldest recordings, so that `keep` recordings remain,
    /// including the new one.
    ///
    /// # Errors
    ///
    /// If the directory cannot be read or changed.
    pub fn in_folder(folder: &Path, keep: NonZeroUsize, options: Options) -> io::Result<Self> {
        fs::create_dir_all(folder)?;
        let mut lives = recordings_in(folder)?;
        let next = lives.last().map_or(0, |(number, _)| number + 1);
        lives.truncate((lives.len() + 1).saturating_sub(keep.get()));
        for (_, path) in lives {
            fs::remove_file(path)?;
        }
        Self::file(folder.join(format!("{next:010}.{EXTENSION}")), options)
    }

    /// Writes the recording to any writer. The tape has its own buffer, so the writer does not need
    /// one.
    ///
    /// # Errors
    ///
    /// If the header cannot be written.
    pub fn writer(mut file: impl Write + Send + 'static, options: Options) -> io::Result<Self> {
        let header = format::header();
        file.write_all(&header)?;
        let file: Box<dyn Write + Send> = Box::new(file);
        let written = header.len() as u64;
        Ok(Self::of(Sink::File { file, written }, options))
    }

    fn of(sink: Sink<S>, options: Options) -> Self {
        Self(Arc::new(Mutex::new(Reel {
            sink,
            block: Writer::default(),
            options,
            is_open: false,
            steps: 0,
            calls_unhashed: 0,
            log_end_at_start: LogIndex(u64::MAX),
            stopped: None,
        })))
    }

    /// Writes all buffered data.
    ///
    /// # Errors
    ///
    /// If the recording has stopped, during this call or earlier.
    pub fn flush(&self) -> Result<(), TapeStopped> {
        let mut reel = self.reel();
        reel.flush();
        reel.stopped.clone().map_or(Ok(()), Err)
    }

    pub(in crate::recorder) fn reel(&self) -> MutexGuard<'_, Reel<S>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Like [`reel`](Self::reel), but returns `None` if the tape is already locked.
    pub(in crate::recorder) fn try_reel(&self) -> Option<MutexGuard<'_, Reel<S>>> {
        match self.0.try_lock() {
            Ok(reel) => Some(reel),
            Err(std::sync::TryLockError::Poisoned(poisoned)) => Some(poisoned.into_inner()),
            Err(std::sync::TryLockError::WouldBlock) => None,
        }
    }

    /// Records the start of a node. Must be called before the start.
    pub(in crate::recorder) fn start(&self, config: &Config) {
        let mut reel = self.reel();
        reel.log_end_at_start = LogIndex(u64::MAX);
        let start = Start {
            release: env!("CARGO_PKG_VERSION").into(),
            config: config.clone(),
            names_entries: reel.options.stored_entries == StoredEntries::Named,
            lenient: None,
        };
        reel.begin(|block| format::put_start(block, &start));
    }

    /// Records a call. Must be called before the call.
    pub(in crate::recorder) fn input(&self, encode: impl FnOnce(&mut Writer)) {
        self.reel().begin(|block| format::put_input(block, encode));
    }

    /// Records a result of the storage.
    pub(in crate::recorder) fn overhear(&self, answer: impl FnOnce() -> Answer) {
        let mut reel = self.reel();
        if reel.is_open {
            reel.answered(answer());
        }
    }

    /// Records the result of a call. After every [`Options::hash_every`] calls, also records a hash
    /// of the node. If the newer half of a ring is full, returns a function that copies the node.
    /// The caller must then pass this copy to [`roll`](Self::roll), which begins a new half.
    pub(in crate::recorder) fn outcome(
        &self,
        outcome: impl FnOnce() -> Outcome,
        hash: impl FnOnce() -> u64,
    ) -> Option<Copy<S>> {
        let mut reel = self.reel();
        if !mem::take(&mut reel.is_open) {
            return None;
        }
        let every = reel.options.hash_every;
        reel.calls_unhashed = reel.calls_unhashed.saturating_add(1);
        let is_turn = every > 0 && reel.calls_unhashed >= every;
        let hash = is_turn.then(|| {
            reel.calls_unhashed = 0;
            hash()
        });
        format::put_outcome(&mut reel.block, &outcome(), hash);
        reel.make_room();
        let Reel { sink, block, .. } = &*reel;
        match sink {
            Sink::File { .. } => None,
            Sink::Ring(ring) => ring.wants_copy(block),
        }
    }

    /// Begins a new half of a ring. `copy` is the node at this time.
    pub(in crate::recorder) fn roll(&self, copy: RawNode<Witness<S>>) {
        let Reel {
            sink, block, steps, ..
        } = &mut *self.reel();
        match sink {
            Sink::File { .. } => {}
            Sink::Ring(ring) => ring.roll(copy, *steps, mem::take(&mut block.0)),
        }
    }

    /// Ends the recording of a node. `panics` is true if the thread is panicking. In this case, the
    /// recording does not say that the node was closed.
    pub(in crate::recorder) fn close(&self, panics: bool) {
        let mut reel = self.reel();
        if !panics && reel.stopped.is_none() {
            format::put_end(&mut reel.block, LastWord::Closed);
        }
        reel.flush();
    }
}

impl<S: Storage + Clone> Tape<S> {
    /// Creates a ring in memory. The ring keeps the last calls, and a copy of the node from before
    /// these calls. The recorded calls use between `bytes / 2` and `bytes` bytes of memory, plus
    /// the size of one call. The ring does not copy or read the storage.
    #[must_use]
    pub fn ring(bytes: usize) -> Self {
        let options = Options {
            hash_every: 0,
            ..Options::default()
        };
        Self::of(Sink::Ring(Box::new(Ring::new(bytes))), options)
    }
}

impl<S> Reel<S> {
    fn begin(&mut self, put: impl FnOnce(&mut Writer)) {
        if self.stopped.is_some() {
            return;
        }
        self.steps += 1;
        self.is_open = true;
        put(&mut self.block);
        if self.options.flush == Flush::EachCall {
            self.flush();
        }
    }

    fn answered(&mut self, mut answer: Answer) {
        if let (Question::LastIndex, Ok(Reply::Index(index))) = (&answer.question, &answer.reply) {
            // The node reads the last index only at its start.
            self.log_end_at_start = *index;
        }
        if let (StoredEntries::Named, Ok(Reply::Entries(entries))) =
            (self.options.stored_entries, &answer.reply)
        {
            let first = entries.first_id().map(|id| id.index);
            if first > Some(self.log_end_at_start) {
                answer.reply = Ok(Reply::Known(KnownEntries::of(entries)));
            }
        }
        format::put_answer(&mut self.block, &answer);
        if self.options.flush == Flush::EachCall {
            self.flush();
        }
    }

    fn make_room(&mut self) {
        if self.block.0.len() >= BLOCK_BYTES {
            self.flush();
        }
    }

    fn flush(&mut self) {
        let Sink::File { file, written } = &mut self.sink else {
            return;
        };
        if self.block.0.is_empty() || self.stopped.is_some() {
            return;
        }
        let limit = self.options.max_bytes;
        let mut frame = frame_within(&self.block.0, *written, limit);
        let is_full = frame.is_none();
        if is_full {
            self.block.0.clear();
            format::put_end(&mut self.block, LastWord::Full);
            frame = frame_within(&self.block.0, *written, limit);
        }
        if let Some(frame) = frame {
            // Write the frame and the items together, because each write is a system call.
            self.block.0.splice(..0, frame);
            *written += self.block.0.len() as u64;
            let result = file.write_all(&self.block.0).and_then(|()| file.flush());
            if let Err(error) = result {
                self.stopped = Some(TapeStopped::Failed(Arc::new(error)));
            }
        }
        if is_full {
            self.stopped = Some(TapeStopped::Full);
        }
        if self.stopped.is_some() {
            self.is_open = false;
        }
        self.block.0.clear();
    }
}

/// Returns the length and checksum that precede the given items in a file. Returns `None` if the
/// file would exceed the limit.
fn frame_within(items: &[u8], written: u64, limit: u64) -> Option<[u8; 8]> {
    let frame = format::frame(items)?;
    let length = (frame.len() + items.len()) as u64;
    (written.saturating_add(length) <= limit).then_some(frame)
}

const EXTENSION: &str = "recording";

/// Returns the earlier recordings in a directory with their numbers, oldest first.
fn recordings_in(folder: &Path) -> io::Result<Vec<(u64, PathBuf)>> {
    let mut lives = Vec::new();
    for entry in fs::read_dir(folder)? {
        let path = entry?.path();
        let number = path
            .file_stem()
            .and_then(|stem| stem.to_str()?.parse().ok());
        let is_one = path
            .extension()
            .is_some_and(|extension| extension == EXTENSION);
        lives.extend(number.filter(|_| is_one).map(|number| (number, path)));
    }
    lives.sort_unstable();
    Ok(lives)
}

impl<S> Clone for Tape<S> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<S> fmt::Debug for Tape<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Tape")
    }
}
