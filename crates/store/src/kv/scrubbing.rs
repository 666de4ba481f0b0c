//! Finds damage in the file of a map before a read or a restart does.
//!
//! The open database answers from its cache, and only it knows which pages are in use. So a check
//! opens the file a second time, as a restart after a crash would, and reads the records from
//! there. Damage in an unused page is harmless, and stays unnoticed.

use std::io;
use std::ops::Bound;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use redb::{BackendError, Database, ReadableDatabase as _, ReadableTable as _, StorageBackend};

use super::checked::{CheckedFile, Place};
use super::{CLOSED, Kv, RECORD_BYTES, TABLE, UNREADABLE, failed};

/// Checkpoints wait while a part is checked. A part ends after this time, or after this number of
/// bytes.
const PART_TIME: Duration = Duration::from_millis(50);
const PART_BYTES: u64 = if cfg!(test) { 4 << 10 } else { 4 << 20 };
const CACHE_BYTES: usize = 1 << 20;

/// The records that one call has checked.
#[derive(Default)]
pub(crate) struct Part {
    pub(crate) bytes: u64,
    /// The key at which the next part begins.
    pub(crate) next: Option<Vec<u8>>,
}

/// A file that its second database cannot change.
#[derive(Debug)]
struct Protected(CheckedFile);

fn refused() -> Result<(), BackendError> {
    Err(io::Error::from(io::ErrorKind::ReadOnlyFilesystem).into())
}

impl StorageBackend for Protected {
    fn len(&self) -> Result<u64, BackendError> {
        self.0.len()
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        self.0.read(offset, out)
    }

    fn set_len(&self, _: u64) -> Result<(), BackendError> {
        refused()
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        Ok(())
    }

    /// redb has to write its header to open a file that is in use. It writes pages only when it
    /// closes the file, which may fail.
    fn write(&self, offset: u64, _: &[u8]) -> Result<(), BackendError> {
        if offset == 0 { Ok(()) } else { refused() }
    }
}

fn read_part(file: &CheckedFile, from: &[u8], to: &[u8]) -> Result<Part, redb::Error> {
    let is_repaired = Arc::new(AtomicBool::new(false));
    let flag = Arc::clone(&is_repaired);
    let database = Database::builder()
        .set_cache_size(CACHE_BYTES)
        .set_repair_callback(move |_| flag.store(true, Ordering::Relaxed))
        .create_with_backend(Protected(file.clone()))?;
    let (mut part, start) = (Part::default(), Instant::now());
    let table = database.begin_read()?.open_table(TABLE)?;
    for record in table.range((Bound::Included(from), Bound::Excluded(to)))? {
        let (key, value) = record?;
        let is_long = part.bytes >= PART_BYTES || part.bytes > 0 && start.elapsed() > PART_TIME;
        // A repair reads the whole file, so each further part would do that again.
        if is_long && !is_repaired.load(Ordering::Relaxed) {
            part.next = Some(key.value().to_vec());
            break;
        }
        part.bytes += RECORD_BYTES + (key.value().len() + value.value().len()) as u64;
    }
    Ok(part)
}

impl Kv {
    /// Reads the first records from the key `from` to before the key `to` from the file.
    /// [`damage`](Self::damage) keeps what it finds.
    pub(crate) fn check_part(&self, from: &[u8], to: &[u8]) -> io::Result<Part> {
        let database = self.database.lock();
        let closed = || io::Error::new(io::ErrorKind::ResourceBusy, CLOSED);
        let file = &database.as_ref().ok_or_else(closed)?.file;
        file.check_header()?;
        let read = catch_unwind(AssertUnwindSafe(|| read_part(file, from, to)));
        match (read, self.damage()) {
            (_, Some(damage)) => Err(io::Error::new(io::ErrorKind::InvalidData, damage)),
            (Ok(Err(redb::Error::Corrupted(reason))), None) => Err(self.health.report(reason)),
            (Ok(read), None) => read.map_err(failed),
            (Err(_), None) => Err(self.health.report(UNREADABLE.to_owned())),
        }
    }

    /// Like [`check_part`](Self::check_part), for all these records.
    #[cfg(test)]
    pub(crate) fn check(&self, from: &[u8], to: &[u8]) -> io::Result<()> {
        let mut next = Some(from.to_vec());
        while let Some(from) = next {
            next = self.check_part(&from, to)?.next;
        }
        Ok(())
    }

    /// Makes the next check read the disk instead of the cache of the operating system.
    pub(crate) fn drop_system_cache(&self) {
        if let Some(open) = &*self.database.lock() {
            open.file.drop_system_cache();
        }
    }

    /// Writes the file again if it was removed. The open database still has its content, which a
    /// restart would lose.
    pub(crate) fn keep_file(&self) -> io::Result<()> {
        // A long write finds the file missing by itself.
        let database = self.database.try_lock();
        let open = database.as_deref().and_then(Option::as_ref);
        let place = open.map(|it| it.file.place()).transpose()?;
        drop(database);
        match place {
            None | Some(Place::Kept) => Ok(()),
            Some(Place::Taken) => Err(self.health.report("another file has replaced it".into())),
            Some(Place::Empty) => {
                self.copy_to_new_file()?;
                tracing::warn!(path = %self.path.display(), "the file was missing, and was written again");
                Ok(())
            }
        }
    }
}
