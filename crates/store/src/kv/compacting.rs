//! Gives the space of removed records back to the disk. redb only reuses it within the same file.
//!
//! A copy into a new file lets reads and changes continue. Only a disk without room for that copy
//! has its file compacted in place.

use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use redb::{CompactionError, CompactionMode};

use super::{END, Kv, RECORD_BYTES, begin_write, failed, latest, stored_bytes};
use crate::disk::free_bytes;

/// Less than this number of bytes is not worth a new file.
const MIN_BYTES: u64 = 64 << 10;
/// A file without unused pages is at most this many times as large as its records.
const MAX_OVERHEAD: u64 = 4;

/// The signs that a file has unused space.
#[derive(Default)]
pub(super) struct Waste {
    /// The size of the removed records whose space no new ones have taken.
    bytes: AtomicU64,
    /// Whether the disk had no room for a checkpoint that removes records.
    is_blocking: AtomicBool,
}

impl Waste {
    /// Counts the bytes that a checkpoint has removed and added. Call this with the lock of the
    /// database.
    pub(super) fn count(&self, removed: u64, added: u64) {
        let bytes = self.bytes.load(Ordering::Relaxed) + removed;
        self.bytes
            .store(bytes.saturating_sub(added), Ordering::Relaxed);
    }

    pub(super) fn note_blocked_removal(&self) {
        self.is_blocking.store(true, Ordering::Relaxed);
    }

    pub(super) fn clear(&self) {
        self.bytes.store(0, Ordering::Relaxed);
    }
}

impl Kv {
    /// Takes the size of all records from a check of the file. This reveals unused space from
    /// before the last start.
    pub(crate) fn note_content(&self, bytes: u64) {
        let stored = self.stored.load(Ordering::Relaxed);
        if stored > MAX_OVERHEAD * (bytes + MIN_BYTES) {
            self.waste.bytes.store(stored - bytes, Ordering::Relaxed);
        }
    }

    /// Makes the file smaller if a quarter of it was removed, or an eighth while the disk
    /// `is_full`.
    pub(crate) fn compact(&self, is_full: bool) -> io::Result<()> {
        let stored = self.stored.load(Ordering::Relaxed);
        let least = MIN_BYTES.max(stored / if is_full { 8 } else { 4 });
        let has_waste = self.waste.bytes.load(Ordering::Relaxed) >= least;
        if !self.waste.is_blocking.swap(false, Ordering::Relaxed) && !has_waste {
            return Ok(());
        }
        let worthwhile = if is_full {
            stored - least.min(stored)
        } else {
            stored / 2
        };
        let fitting = free_bytes(&self.path)? / MAX_OVERHEAD;
        if self.has_at_most(worthwhile.min(fitting))? {
            match self.copy_to_new_file() {
                Err(error) if error.kind() == io::ErrorKind::StorageFull => {}
                copied => return copied,
            }
        }
        if has_waste {
            if is_full {
                self.compact_in_place()?;
            }
            self.waste.clear();
        }
        Ok(())
    }

    fn has_at_most(&self, limit: u64) -> io::Result<bool> {
        let mut bytes = 0;
        self.view().scan(&[], END, |key, value| {
            bytes += RECORD_BYTES + (key.len() + value.len()) as u64;
            Ok(bytes <= limit)
        })?;
        Ok(bytes <= limit)
    }

    /// Moves the pages to the beginning of the file. The map is closed meanwhile. Fails while a
    /// view of it exists.
    pub(super) fn compact_in_place(&self) -> io::Result<()> {
        let mut guard = self.database.lock();
        // After an error, the next checkpoint opens the database again.
        let Some(mut open) = guard.take() else {
            return Ok(());
        };
        self.layers.write().base = None;
        let compacted = match open.database.compact(CompactionMode::Maximum) {
            Err(CompactionError::TransactionInProgress) => Err(io::Error::new(
                io::ErrorKind::ResourceBusy,
                "a backup or a transfer still reads the file",
            )),
            compacted => {
                compacted.map_err(failed)?;
                // This stores which pages are free. Otherwise redb would read the whole file after
                // a crash.
                begin_write(&open.database)?.commit().map_err(failed)?;
                Ok(())
            }
        };
        let base = latest(&open.database)?;
        self.layers.write().base = Some(base);
        *guard = Some(open);
        self.stored
            .store(stored_bytes(&self.path)?, Ordering::Relaxed);
        compacted
    }
}
