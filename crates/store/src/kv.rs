//! An ordered map on the disk, with the latest changes in memory.
//!
//! Owns the redb database, and the newer changes in memory. A checkpoint writes all of these
//! changes into the database, in one transaction. There is no transaction for each batch of
//! commands, because these transactions would take longer than replicating the commands. After a
//! crash, the map is in the state of the last checkpoint. Does not know the meaning of the keys and
//! values.

mod checked;
mod compacting;
mod format_2;
mod layers;
mod rewriting;
mod scrubbing;

use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use almadia_host::log::sync_name;
use parking_lot::{Mutex, RwLock, RwLockReadGuard, RwLockWriteGuard};
use redb::{
    Database, DatabaseError, ReadOnlyTable, ReadableDatabase as _, StorageError, Table,
    TableDefinition, TableError, WriteTransaction,
};

pub(crate) use self::checked::Damaged;
use self::checked::{CheckedFile, Health};
use self::compacting::Waste;
use self::layers::Layer;
pub(crate) use self::layers::{Key, Layers};
pub(crate) use self::rewriting::remove_files;
use crate::disk::free_bytes;

const TABLE: TableDefinition<'_, &[u8], &[u8]> = TableDefinition::new("state");
/// The memory in which the database caches its pages, in bytes.
const CACHE_BYTES: usize = 256 << 20;
/// If more than this number of bytes still have to be written to the disk, they are written before
/// the next change.
const MAX_UNWRITTEN_BYTES: usize = if cfg!(test) { 4 << 20 } else { 256 << 20 };
/// The maximum time for which [`Kv::try_checkpoint`] waits for other threads.
const TURN: Duration = Duration::from_millis(200);
/// The disk space for the pages that a checkpoint copies for each changed key, in bytes. These are
/// the page that contains the key, and the page above it in the B-tree of the database.
const COPIED_BYTES: u64 = 2 * 4096;
/// The free disk space that every checkpoint needs in addition, in bytes.
const SPARE_BYTES: u64 = 16 << 20;
/// A large change checks the free disk space each time it needs this much more of it, in bytes.
pub(crate) const CHECKED_BYTES: usize = 16 << 20;

/// The space that the database needs for a record in addition to its key and its value, in bytes.
const RECORD_BYTES: u64 = 8;
/// A key that comes after all keys of records.
pub(crate) const END: &[u8] = &[u8::MAX];

/// The error message for reads and changes while the map is closed.
pub(crate) const CLOSED: &str = "this node is opening its database again after an error of the disk, or is compacting it on a full disk";
/// The damage of a file at which redb panics.
const UNREADABLE: &str = "the database cannot read it";

/// The advice for a damaged file.
pub(crate) const REPAIR: &str = "the node gets a new copy as soon as a majority of other nodes runs; without one, use `recover` on an undamaged node, or restore a backup";

/// A view of the database at the last checkpoint.
type Base = Arc<ReadOnlyTable<&'static [u8], &'static [u8]>>;

/// The table of the database in a transaction that can change it.
pub(crate) type Records<'txn> = Table<'txn, &'static [u8], &'static [u8]>;

struct OpenFile {
    database: Database,
    file: CheckedFile,
}

/// An ordered map, which consists of a database on the disk and of newer changes in memory.
pub(crate) struct Kv {
    path: PathBuf,
    health: Health,
    cache_bytes: usize,
    /// Whether the map was [closed](Self::close) for good.
    has_ended: AtomicBool,
    /// The database. Only one thread at a time writes to it. `None` after an error, until the
    /// database is open again.
    database: Mutex<Option<OpenFile>>,
    layers: RwLock<Layers>,
    /// The space that the database takes on the disk, in bytes. It is measured when the map is
    /// opened, and after each checkpoint. [`space_needed`](Self::space_needed) uses this value
    /// instead of the disk, because it must not wait for a disk that hangs.
    stored: AtomicU64,
    waste: Waste,
}

fn failed(error: impl Into<redb::Error>) -> io::Error {
    let error = error.into();
    if let redb::Error::Io(error) = error {
        return error;
    }
    io::Error::other(format!("the database of the state has failed: {error}"))
}

/// Opens the file. Without valid checksums, this reads and checks all of it.
fn open_file(
    path: &Path,
    health: &Health,
    cache_bytes: usize,
) -> io::Result<Result<OpenFile, DatabaseError>> {
    let file = CheckedFile::open(health)?;
    let needs_check = file.needs_check();
    if needs_check && stored_bytes(path)? > 0 {
        tracing::info!(path = %path.display(), "checking the whole database, and computing its checksums");
    }
    let mut settings = Database::builder();
    settings
        .set_cache_size(cache_bytes)
        .set_check_integrity_on_open(needs_check);
    match settings.create_with_backend(file.clone()) {
        Err(DatabaseError::Storage(StorageError::Corrupted(reason))) => Err(health.report(reason)),
        Err(DatabaseError::Storage(StorageError::Io(error)))
            if error.kind() == io::ErrorKind::InvalidData && health.damage().is_none() =>
        {
            Err(health.report(error.to_string()))
        }
        Ok(database) if needs_check => {
            if free_bytes(path)? > SPARE_BYTES {
                // This stores which pages are free. Otherwise redb would read the whole file again
                // after a crash.
                begin_write(&database)?.commit().map_err(failed)?;
            }
            file.trust().map(|()| Ok(OpenFile { database, file }))
        }
        opened => Ok(opened.map(|database| OpenFile { database, file })),
    }
}

fn open(path: &Path, health: &Health, cache_bytes: usize) -> io::Result<(OpenFile, Base)> {
    // redb panics at some damage of its header.
    let opened = catch_unwind(AssertUnwindSafe(|| open_table(path, health, cache_bytes)));
    opened.unwrap_or_else(|_| Err(health.report(UNREADABLE.to_owned())))
}

fn open_table(path: &Path, health: &Health, cache_bytes: usize) -> io::Result<(OpenFile, Base)> {
    let OpenFile { database, file } = match open_file(path, health, cache_bytes)? {
        Err(DatabaseError::UpgradeRequired(_)) => {
            format_2::convert_file(path)?;
            open_file(path, health, cache_bytes)?
        }
        database => database,
    }
    .map_err(failed)?;
    // A table of the current format is read without a write, because the disk may be full.
    let base = match database.begin_read().map_err(failed)?.open_table(TABLE) {
        Err(TableError::TableDoesNotExist(_)) => {
            let transaction = begin_write(&database)?;
            transaction.open_table(TABLE).map_err(failed)?;
            transaction.commit().map_err(failed)?;
            latest(&database)?
        }
        table => Arc::new(table.map_err(failed)?),
    };
    Ok((OpenFile { database, file }, base))
}

fn begin_write(database: &Database) -> io::Result<WriteTransaction> {
    let mut transaction = database.begin_write().map_err(failed)?;
    // Without this, the whole database would be read after a crash. The checksums also need it: all
    // pages then come before their header.
    transaction.set_quick_repair(true);
    Ok(transaction)
}

fn latest(database: &Database) -> io::Result<Base> {
    let table = database.begin_read().map_err(failed)?.open_table(TABLE);
    Ok(Arc::new(table.map_err(failed)?))
}

impl Kv {
    /// Opens the map in this file, or creates the file.
    pub(crate) fn open(path: &Path) -> io::Result<Self> {
        Self::open_with_cache(path, CACHE_BYTES)
    }

    pub(crate) fn open_with_cache(path: &Path, cache_bytes: usize) -> io::Result<Self> {
        Self::create_if_missing(path)?;
        // A crash can leave an incomplete copy.
        drop(rewriting::remove_successor(path));
        Self::open_in_place(path, cache_bytes)
    }

    fn open_in_place(path: &Path, cache_bytes: usize) -> io::Result<Self> {
        let health = Health::new(path);
        let (database, base) = open(path, &health, cache_bytes)?;
        let layers = Layers {
            recent: Layer::default(),
            undo: Vec::new(),
            frozen: Vec::new(),
            base: Some(base),
            has_failed: Arc::default(),
            replaced: Arc::default(),
        };
        Ok(Self {
            path: path.to_owned(),
            health,
            cache_bytes,
            has_ended: AtomicBool::new(false),
            database: Mutex::new(Some(database)),
            layers: RwLock::new(layers),
            stored: AtomicU64::new(stored_bytes(path)?),
            waste: Waste::default(),
        })
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the first damage that a read of the file has found. Such reads fail.
    pub(crate) fn damage(&self) -> Option<Damaged> {
        self.health.damage()
    }

    /// Locks the map for reading. The map cannot change while it is locked.
    pub(crate) fn read(&self) -> RwLockReadGuard<'_, Layers> {
        self.layers.read()
    }

    /// Locks the map for changes. Call [`Layers::commit`] before you drop the lock, so that the
    /// changes take effect.
    pub(crate) fn write(&self) -> RwLockWriteGuard<'_, Layers> {
        let mut layers = self.layers.write();
        // A thread that has failed or panicked can have left changes behind.
        layers.roll_back(0);
        layers
    }

    /// Returns a copy of the current map, which later changes do not affect.
    pub(crate) fn view(&self) -> Layers {
        let mut layers = self.write();
        layers.freeze();
        layers.clone()
    }

    /// Returns the size of all changes that no checkpoint has written into the database yet, in
    /// bytes.
    ///
    /// After an error of the disk, the database cannot be read until it is opened again. This
    /// function then returns `usize::MAX`, so that a checkpoint begins soon, which opens the
    /// database again.
    pub(crate) fn unwritten_bytes(&self) -> usize {
        let layers = self.layers.read();
        match layers.base {
            Some(_) if !layers.has_failed.load(Ordering::Relaxed) => layers.unwritten_bytes(),
            Some(_) | None => usize::MAX,
        }
    }

    /// If too many changes wait to be written to the disk, writes them now.
    pub(crate) fn make_room(&self) -> io::Result<()> {
        let bytes = self.read().unwritten_bytes();
        match bytes > MAX_UNWRITTEN_BYTES {
            true => self.try_checkpoint(),
            false => Ok(()),
        }
    }

    /// Returns how much free disk space a checkpoint needs at most if it begins now, in bytes.
    pub(crate) fn space_needed(&self) -> u64 {
        let layers = self.layers.read();
        let frozen = layers.frozen.iter().map(|layer| layer.size());
        let changed = frozen.chain([layers.recent.size()]);
        space_needed(changed, self.stored.load(Ordering::Relaxed))
    }

    /// Writes all changes into the database, and makes them durable.
    pub(crate) fn checkpoint(&self) -> io::Result<()> {
        self.change_database(|_| Ok(()))
    }

    /// Like [`checkpoint`](Self::checkpoint), but returns an error if other threads write to the
    /// database for long.
    pub(crate) fn try_checkpoint(&self) -> io::Result<()> {
        let busy = || io::Error::new(io::ErrorKind::ResourceBusy, "another write is in progress");
        let mut database = self.database.try_lock_for(TURN).ok_or_else(busy)?;
        self.change_locked(&mut database, |_| Ok(()))
    }

    /// Writes all committed changes into the database, and then calls `change` in the same
    /// transaction. `change` changes the database directly. The caller must ensure that no other
    /// thread changes the same keys during this call. After an error, the content of the map is
    /// unchanged.
    pub(crate) fn change_database(
        &self,
        change: impl FnOnce(&mut Records<'_>) -> io::Result<()>,
    ) -> io::Result<()> {
        self.change_locked(&mut self.database.lock(), change)
    }

    fn change_locked(
        &self,
        database: &mut Option<OpenFile>,
        change: impl FnOnce(&mut Records<'_>) -> io::Result<()>,
    ) -> io::Result<()> {
        if database.is_none() {
            let (opened, base) = self.reopen()?;
            self.layers.write().base = Some(base);
            *database = Some(opened);
        }
        self.read().has_failed.store(false, Ordering::Relaxed);
        let written = match database.as_ref() {
            Some(open) => self.write_back(&open.database, change),
            None => Ok(()),
        };
        if written.is_err()
            && database
                .as_ref()
                .is_some_and(|it| it.database.begin_write().is_err())
        {
            // After an error of the disk, the database works only when it is opened again.
            self.layers.write().base = None;
            *database = None;
        }
        written
    }

    fn reopen(&self) -> io::Result<(OpenFile, Base)> {
        self.check_end()?;
        sync_name(&self.path)?;
        open(&self.path, &self.health, self.cache_bytes)
    }

    fn write_back(
        &self,
        database: &Database,
        change: impl FnOnce(&mut Records<'_>) -> io::Result<()>,
    ) -> io::Result<()> {
        let mut layers = self.write();
        layers.freeze();
        let frozen = layers.frozen.clone();
        drop(layers);
        let changes = || frozen.iter().flat_map(|layer| &layer.changes);
        self.check_space(database, &frozen).inspect_err(|_| {
            if changes().any(|(_, value)| value.is_none()) {
                self.waste.note_blocked_removal();
            }
        })?;
        let transaction = begin_write(database)?;
        let mut records = transaction.open_table(TABLE).map_err(failed)?;
        let (mut removed, mut added) = (0, 0);
        for (key, value) in changes() {
            let old = match value {
                Some(value) => records.insert(&**key, &**value).map_err(failed)?,
                None => records.remove(&**key).map_err(failed)?,
            };
            let size = |value: &[u8]| RECORD_BYTES + (key.len() + value.len()) as u64;
            removed += old.map_or(0, |it| size(it.value()));
            added += value.as_deref().map_or(0, size);
        }
        change(&mut records)?;
        drop(records);
        transaction.commit().map_err(failed)?;
        self.waste.count(removed, added);
        let base = latest(database)?;
        self.stored
            .store(stored_bytes(&self.path)?, Ordering::Relaxed);
        let mut layers = self.layers.write();
        layers.base = Some(base);
        layers.frozen.drain(..frozen.len());
        Ok(())
    }

    /// Returns an error if the disk has no room for these changes. A write that fails midway would
    /// be harder to recover from.
    fn check_space(&self, database: &Database, frozen: &[Arc<Layer>]) -> io::Result<()> {
        let stored = stored_bytes(&self.path)?;
        let needed = space_needed(frozen.iter().map(|layer| layer.size()), stored);
        let free = free_bytes(&self.path)?;
        if needed <= free {
            return Ok(());
        }
        // The database reuses the free pages in its file. It counts them by reading all pages, so
        // only a full disk pays for that.
        let pages = database.begin_write().map_err(failed)?;
        let pages = pages.stats().map_err(failed)?;
        let used = pages.allocated_pages() * pages.page_size() as u64;
        match needed <= free + stored.saturating_sub(used) {
            true => Ok(()),
            false => Err(io::ErrorKind::StorageFull.into()),
        }
    }
}

/// Inserts many records into the database, and stops with an error before they fill the disk.
pub(crate) struct Filling<'a, 'txn> {
    kv: &'a Kv,
    records: &'a mut Records<'txn>,
    /// The maximum disk space for the changes that the database has only in its cache, in bytes.
    cached: u64,
}

impl<'a, 'txn> Filling<'a, 'txn> {
    pub(crate) fn new(kv: &'a Kv, records: &'a mut Records<'txn>) -> Self {
        Self {
            kv,
            records,
            cached: kv.space_needed(),
        }
    }

    pub(crate) fn insert(&mut self, key: &[u8], value: &[u8]) -> io::Result<()> {
        let before = self.cached / CHECKED_BYTES as u64;
        self.cached += 2 * (key.len() + value.len()) as u64;
        // Unwritten changes take at most half of the cache.
        let needed = SPARE_BYTES + self.cached.min(self.kv.cache_bytes as u64 / 2);
        if self.cached / CHECKED_BYTES as u64 > before && free_bytes(&self.kv.path)? < needed {
            return Err(io::ErrorKind::StorageFull.into());
        }
        self.records.insert(key, value).map_err(failed).map(drop)
    }
}

/// Returns the space that a file takes on the disk, in bytes. Parts that were never written take
/// none.
fn stored_bytes(path: &Path) -> io::Result<u64> {
    Ok(std::fs::metadata(path)?.blocks() * 512)
}

/// Returns how much free disk space a checkpoint of these layers needs at most, in bytes. For each
/// layer, `layers` contains the number of changed keys and the size of the changes. `stored` is the
/// space that the database already takes.
fn space_needed(layers: impl Iterator<Item = (u64, u64)>, stored: u64) -> u64 {
    let (keys, bytes) = layers.fold((0, 0), |all, layer| (all.0 + layer.0, all.1 + layer.1));
    match keys {
        0 => 0,
        // No more pages are copied than the database has.
        _ => SPARE_BYTES + 2 * bytes + stored.min(keys * COPIED_BYTES),
    }
}

#[cfg(test)]
mod tests;
