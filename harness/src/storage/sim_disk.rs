//! A disk in memory that loses unsynced data in a crash.
//!
//! Owns the files as a store sees them, and the order of operations on these files.
//! `sim_disk/journal.rs` determines which data remains after a crash. Must not depend on the stored
//! data.

mod journal;

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use self::journal::{Files, Journal, Operation};
use super::StoreError;
use super::place::{Crash, Faults, Place, Unsynced, locked};

/// A simulated directory of files, for tests of a store that normally uses real files. In your
/// store, put all file operations behind a trait, and implement this trait also for `SimDisk` and
/// [`SimFile`]. All clones share the same files.
///
/// A write is visible immediately, but it is durable only after an fsync. The simulation guarantees
/// only what POSIX guarantees:
///
/// * [`SimFile::sync`] makes the content of a file durable, but not its name.
/// * [`SimDisk::sync_directory`] makes the names of all files durable.
/// * All other changes may become durable early, late, partly or never. Changes of names keep their
///   order, but changes of contents do not.
///
/// [`Place::crash`] can simulate a crash after every operation, with several results for the
/// unsynced data.
#[derive(Clone, Default)]
pub struct SimDisk {
    state: Arc<Mutex<State>>,
    faults: Faults,
}

#[derive(Clone, Debug, Default)]
struct State {
    /// The files as the store sees them.
    live: Files,
    /// The state of the disk when the current action began, with the operations that were not
    /// synced at that time.
    before: Journal,
    /// The operations since the current action began.
    operations: Vec<Operation>,
    last_file: u64,
    /// The maximum size of all files together, in bytes.
    capacity: Option<u64>,
}

/// An open file of a [`SimDisk`]. It stays valid if the file is renamed or removed.
#[derive(Clone)]
pub struct SimFile {
    disk: SimDisk,
    file: u64,
}

impl SimDisk {
    /// Creates an empty file with this name. Replaces an existing file.
    ///
    /// # Errors
    ///
    /// Returns an error if the suite simulates failing writes.
    pub fn create(&self, name: impl AsRef<Path>) -> io::Result<SimFile> {
        self.faults.before_write()?;
        let mut state = locked(&self.state);
        state.last_file += 1;
        let file = state.last_file;
        state.record(Operation::Create {
            name: name.as_ref().to_path_buf(),
            file,
        });
        Ok(self.handle(file))
    }

    /// Opens the file with this name.
    ///
    /// # Errors
    ///
    /// Returns [`io::ErrorKind::NotFound`] if the file does not exist. Returns another error if the
    /// suite simulates failing reads.
    pub fn open(&self, name: impl AsRef<Path>) -> io::Result<SimFile> {
        self.faults.before_read()?;
        let file = locked(&self.state).live.file_of(name.as_ref())?;
        Ok(self.handle(file))
    }

    /// Returns the names of all files in ascending order.
    ///
    /// # Errors
    ///
    /// Returns an error if the suite simulates failing reads.
    pub fn names(&self) -> io::Result<Vec<PathBuf>> {
        self.faults.before_read()?;
        Ok(locked(&self.state).live.names().cloned().collect())
    }

    /// Renames the file `from` to `to`. If there is already a file `to`, it is replaced. After a
    /// crash, the renamed file has either its old or its new name.
    ///
    /// # Errors
    /// Returns [`io::ErrorKind::NotFound`] if the file does not exist. Returns another error if the
    /// suite simulates failing writes.
    pub fn rename(&self, from: impl AsRef<Path>, to: impl AsRef<Path>) -> io::Result<()> {
        self.faults.before_write()?;
        let mut state = locked(&self.state);
        state.live.file_of(from.as_ref())?;
        state.record(Operation::Rename {
            from: from.as_ref().to_path_buf(),
            to: to.as_ref().to_path_buf(),
        });
        Ok(())
    }

    /// Removes a file.
    ///
    /// # Errors
    ///
    /// Returns [`io::ErrorKind::NotFound`] if the file does not exist. Returns another error if the
    /// suite simulates failing writes.
    pub fn remove(&self, name: impl AsRef<Path>) -> io::Result<()> {
        self.faults.before_write()?;
        let mut state = locked(&self.state);
        state.live.file_of(name.as_ref())?;
        state.record(Operation::Remove {
            name: name.as_ref().to_path_buf(),
        });
        Ok(())
    }

    /// Makes the names of all files durable, like an fsync of the directory.
    ///
    /// # Errors
    ///
    /// Returns an error if the suite simulates failing writes.
    pub fn sync_directory(&self) -> io::Result<()> {
        self.faults.before_write()?;
        locked(&self.state).record(Operation::SyncDirectory);
        Ok(())
    }

    /// Returns the size of all files together, in bytes.
    #[must_use]
    pub fn used_bytes(&self) -> u64 {
        locked(&self.state).live.size_bytes()
    }

    /// Limits the size of all files together, or removes the limit. A write that would exceed the
    /// limit fails with [`io::ErrorKind::StorageFull`].
    pub fn set_capacity(&self, bytes: Option<u64>) {
        locked(&self.state).capacity = bytes;
    }

    fn handle(&self, file: u64) -> SimFile {
        SimFile {
            disk: self.clone(),
            file,
        }
    }
}

impl State {
    /// Returns an error if the disk has no space for this new size of the file.
    fn check_room(&self, file: u64, size_bytes: u64) -> io::Result<()> {
        let now = self.live.content(file).len() as u64;
        let needed = size_bytes.saturating_sub(now);
        let is_full = |capacity| needed > 0 && self.live.size_bytes() + needed > capacity;
        match self.capacity.is_some_and(is_full) {
            true => Err(io::ErrorKind::StorageFull.into()),
            false => Ok(()),
        }
    }

    fn record(&mut self, operation: Operation) {
        self.live.apply(&operation);
        self.operations.push(operation);
    }
}

impl SimFile {
    /// Returns the size of the file in bytes.
    ///
    /// # Errors
    ///
    /// Returns an error if the suite simulates failing reads.
    pub fn size_bytes(&self) -> io::Result<u64> {
        self.disk.faults.before_read()?;
        Ok(locked(&self.disk.state).live.content(self.file).len() as u64)
    }

    /// Reads from `offset` into `buffer`. Returns the number of bytes that were read. At the end of
    /// the file, this number is lower than the size of `buffer`.
    ///
    /// # Errors
    ///
    /// Returns an error if the suite simulates failing reads.
    pub fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<usize> {
        self.disk.faults.before_read()?;
        let state = locked(&self.disk.state);
        let content = state.live.content(self.file);
        let start = usize::try_from(offset).map_or(content.len(), |it| it.min(content.len()));
        let rest = &content[start..];
        let count = rest.len().min(buffer.len());
        buffer[..count].copy_from_slice(&rest[..count]);
        Ok(count)
    }

    /// Writes all `bytes` at `offset`. If the file ends before `offset`, fills the gap with zeros.
    ///
    /// # Errors
    ///
    /// Returns an error if the disk is full, or if the suite simulates failing writes.
    pub fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.disk.faults.before_write()?;
        let mut state = locked(&self.disk.state);
        state.check_room(self.file, offset + bytes.len() as u64)?;
        state.record(Operation::Write {
            file: self.file,
            offset,
            bytes: bytes.to_vec(),
        });
        Ok(())
    }

    /// Truncates the file to this size, or extends it with zeros.
    ///
    /// # Errors
    ///
    /// Returns an error if the disk is full, or if the suite simulates failing writes.
    pub fn resize(&self, size_bytes: u64) -> io::Result<()> {
        self.disk.faults.before_write()?;
        let mut state = locked(&self.disk.state);
        state.check_room(self.file, size_bytes)?;
        state.record(Operation::Resize {
            file: self.file,
            size_bytes,
        });
        Ok(())
    }

    /// Makes the content of the file durable, like an fsync.
    ///
    /// # Errors
    ///
    /// Returns an error if the suite simulates failing writes.
    pub fn sync(&self) -> io::Result<()> {
        self.disk.faults.before_write()?;
        locked(&self.disk.state).record(Operation::Sync { file: self.file });
        Ok(())
    }
}

impl Place for SimDisk {
    fn empty() -> Result<Self, StoreError> {
        Ok(Self::default())
    }

    fn begin(&self) {
        let mut state = locked(&self.state);
        let done = std::mem::take(&mut state.operations);
        state.before.advance(&done);
    }

    fn crashes(&self, _unsynced: &[Unsynced]) -> usize {
        let state = locked(&self.state);
        journal::crash_points(&state.before, &state.operations).len()
    }

    fn crash(&self, number: usize, _unsynced: &[Unsynced]) -> Result<Crash<Self>, StoreError> {
        let state = locked(&self.state);
        let points = journal::crash_points(&state.before, &state.operations);
        let point = points
            .get(number)
            .ok_or("the number of the crash is too high")?;
        let before = point.leaves(&state.before, &state.operations);
        let left = State {
            live: before.live(),
            before,
            operations: Vec::new(),
            last_file: state.last_file,
            capacity: state.capacity,
        };
        Ok(Crash {
            place: Self {
                state: Arc::new(Mutex::new(left)),
                faults: Faults::default(),
            },
            what: point.describe(&state.operations),
            is_after: point.done == state.operations.len(),
        })
    }

    fn faults(&self) -> Option<&Faults> {
        Some(&self.faults)
    }
}

impl fmt::Debug for SimDisk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let state = locked(&self.state);
        let files = state.live.names().map(|name| {
            let file = state.live.file_of(name).unwrap_or_default();
            (name, state.live.content(file).len())
        });
        f.debug_map().entries(files).finish()
    }
}

impl fmt::Debug for SimFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SimFile")
            .field("file", &self.file)
            .finish_non_exhaustive()
    }
}
