//! The place where a store under test keeps its data. A place can simulate crashes.
//!
//! Owns the trait [`Place`], the switch that makes reads and writes fail, and the simplest place: a
//! value in memory. `sim_disk.rs` and `directory.rs` contain places with files. Must not depend on
//! the stored data.

use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::StoreError;

/// The place where a store keeps the data that remains when its process ends, for example files.
///
/// A place is a handle: its clones and the store share the same data. The suite creates a new place
/// for each case, and opens several stores on this place, one after the other.
///
/// The suite simulates crashes without the help of the store. It calls [`begin`](Self::begin), and
/// then an action on the store. Then it creates copies of the place. Each copy contains the data
/// after one possible crash. The suite opens new stores on the copies, while the first store
/// continues.
///
/// [`SimDisk`](super::SimDisk) simulates the most kinds of crashes. [`Directory`](super::Directory)
/// contains real files, and [`Shared`] is a value in memory. Implement this trait for other places,
/// for example for a database that has its own way to drop unsynced data.
pub trait Place: Sized {
    /// Creates an empty place for the data of a store.
    ///
    /// # Errors
    ///
    /// Returns an error if the place cannot be created.
    fn empty() -> Result<Self, StoreError>;

    /// Marks the beginning of an action on the store. Later calls of [`crash`](Self::crash)
    /// simulate a crash during or after this action.
    fn begin(&self) {}

    /// Returns the number of different crashes during or after the action that
    /// [`begin`](Self::begin) marked. The number is at least 1, because the process can always end
    /// after the action.
    fn crashes(&self, unsynced: &[Unsynced]) -> usize;

    /// Returns a copy of the place with the data that remains after one of the possible crashes.
    /// `number` selects the crash. The first crash has the number 0. The place itself does not
    /// change.
    ///
    /// # Errors
    ///
    /// Returns an error if the copy cannot be created.
    fn crash(&self, number: usize, unsynced: &[Unsynced]) -> Result<Crash<Self>, StoreError>;

    /// Returns the switch that makes reads and writes fail. Returns `None` if the store does not
    /// use such a switch.
    fn faults(&self) -> Option<&Faults> {
        None
    }
}

/// The result of a simulated crash.
#[derive(Debug)]
pub struct Crash<P> {
    /// The place on which the next store is opened.
    pub place: P,
    /// A description of the crash, for reports.
    pub what: String,
    /// Whether the action was complete before the crash. If it was not, its effect may be missing.
    pub is_after: bool,
}

/// A file whose last bytes are not synced yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unsynced {
    /// The path of the file, relative to the directory of the store.
    pub file: PathBuf,
    /// The number of durable bytes at the beginning of the file.
    pub synced_bytes: u64,
}

/// A switch that makes reads and writes of a store fail. All clones share its state.
///
/// A [`SimDisk`](super::SimDisk) uses this switch automatically. Other stores can call
/// [`before_read`](Self::before_read) and [`before_write`](Self::before_write) in tests.
#[derive(Clone, Debug, Default)]
pub struct Faults {
    armed: Arc<Mutex<Armed>>,
}

#[derive(Debug, Default)]
struct Armed {
    reads_left: Option<u64>,
    writes_left: Option<u64>,
    struck: u64,
}

impl Faults {
    /// Lets `count` more reads succeed. Every later read fails.
    pub fn fail_reads_after(&self, count: u64) {
        locked(&self.armed).reads_left = Some(count);
    }

    /// Lets `count` more writes and fsyncs succeed. Every later write or fsync fails.
    pub fn fail_writes_after(&self, count: u64) {
        locked(&self.armed).writes_left = Some(count);
    }

    /// Ends all failures. Returns the number of failed reads and writes.
    #[allow(clippy::must_use_candidate, reason = "callers can ignore the number")]
    pub fn end(&self) -> u64 {
        std::mem::take(&mut *locked(&self.armed)).struck
    }

    /// Decides whether the next read fails. Call this method before each read. If it returns an
    /// error, return this error instead of reading.
    ///
    /// # Errors
    ///
    /// Returns an error if the suite simulates a failing read.
    pub fn before_read(&self) -> io::Result<()> {
        let armed = &mut *locked(&self.armed);
        Self::count_down(&mut armed.reads_left, &mut armed.struck)
    }

    /// Decides whether the next write fails. Call this method before each write, fsync or other
    /// change. If it returns an error, return this error instead of making the change.
    ///
    /// # Errors
    ///
    /// Returns an error if the suite simulates a failing write.
    pub fn before_write(&self) -> io::Result<()> {
        let armed = &mut *locked(&self.armed);
        Self::count_down(&mut armed.writes_left, &mut armed.struck)
    }

    fn count_down(left: &mut Option<u64>, struck: &mut u64) -> io::Result<()> {
        match left {
            None => Ok(()),
            Some(0) => {
                *struck += 1;
                Err(io::Error::other("simulated failure"))
            }
            Some(count) => {
                *count -= 1;
                Ok(())
            }
        }
    }
}

/// A place in memory. It contains one value, which is always durable.
///
/// Use this place for a store without a disk, or for a store whose simulated disk is a single
/// value. The suite simulates crashes only between two actions.
#[derive(Clone, Debug, Default)]
pub struct Shared<T> {
    value: Arc<Mutex<T>>,
}

impl<T> Shared<T> {
    /// Locks the value. A second call blocks until the guard is dropped.
    pub fn lock(&self) -> MutexGuard<'_, T> {
        locked(&self.value)
    }
}

impl<T: Clone + Default> Place for Shared<T> {
    fn empty() -> Result<Self, StoreError> {
        Ok(Self::default())
    }

    fn crashes(&self, _unsynced: &[Unsynced]) -> usize {
        1
    }

    fn crash(&self, _number: usize, _unsynced: &[Unsynced]) -> Result<Crash<Self>, StoreError> {
        let value = self.lock().clone();
        Ok(Crash {
            place: Self {
                value: Arc::new(Mutex::new(value)),
            },
            what: "only the process ends".into(),
            is_after: true,
        })
    }
}

/// Locks a mutex, even after a panic. The value is always complete, because no panic can interrupt
/// a change.
pub(super) fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
