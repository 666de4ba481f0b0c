//! The file of the database, with a checksum for each page.
//!
//! redb does not verify what it reads. A checksum for each value would miss damage of keys and of
//! the tree, so this module checks the pages below redb. The checksums are in a second file, so the
//! database keeps its format.
//!
//! That file begins with [`MAGIC`], the checksums of two headers of the database, and the checksum
//! of its own list. The two headers are those before and after the latest change. The list of the
//! pages follows from the offset 4096. All checksums are CRC-32 in little-endian order, and 0 means
//! unknown.
//!
//! redb changes no page to which a durable header refers. So the checksums only have to be durable
//! before each new header. If the database has neither of the two headers, another program has
//! changed it. redb then has to check the whole file, and this module learns the checksums from the
//! reads.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, Read as _};
use std::os::unix::fs::{FileExt as _, MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use almadia_host::log;
use parking_lot::Mutex;
use redb::{BackendError, StorageBackend};
use thiserror::Error;

const VERSION: u8 = 1;
const MAGIC: [u8; 8] = [b'a', b'l', b'm', b's', b'u', b'm', b's', VERSION];
const PAGE_BYTES: usize = 4096;
/// The number of checksums that are written together.
const BLOCK: usize = PAGE_BYTES / 4;

/// The database file does not contain what was written.
#[derive(Debug, Error)]
#[error("{} is damaged: {reason}", path.display())]
pub(crate) struct Damaged {
    path: PathBuf,
    reason: String,
}

/// Whether a database file has shown damage. The clones of this value share the answer.
#[derive(Clone, Debug)]
pub(super) struct Health {
    path: Arc<Path>,
    damage: Arc<Mutex<Option<String>>>,
}

impl Health {
    pub(super) fn new(path: &Path) -> Self {
        Self {
            path: path.into(),
            damage: Arc::default(),
        }
    }

    /// Records damage, and returns its error.
    pub(super) fn report(&self, reason: String) -> io::Error {
        let path = self.path.to_path_buf();
        self.damage.lock().get_or_insert_with(|| reason.clone());
        io::Error::new(io::ErrorKind::InvalidData, Damaged { path, reason })
    }

    /// Returns the first damage.
    pub(super) fn damage(&self) -> Option<Damaged> {
        Some(Damaged {
            reason: self.damage.lock().clone()?,
            path: self.path.to_path_buf(),
        })
    }
}

#[derive(Debug, Default)]
struct Sums {
    pages: Vec<u32>,
    /// The numbers of the blocks that differ from the file.
    changed: BTreeSet<usize>,
}

impl Sums {
    fn set(&mut self, page: usize, sum: u32) {
        if self.pages.len() <= page {
            self.pages.resize(page + 1, 0);
        }
        self.pages[page] = sum;
        self.changed.insert(page / BLOCK);
    }
}

#[derive(Clone, Debug)]
pub(super) struct CheckedFile(Arc<Files>);

#[derive(Debug)]
struct Files {
    data: File,
    /// The file with the checksums. `None` while it is invalid, for example because the disk was
    /// full.
    stored: Mutex<Option<File>>,
    sums: Mutex<Sums>,
    /// The header that redb has written last.
    header: Mutex<Vec<u8>>,
    /// False until redb has checked a database without valid checksums.
    is_trusted: AtomicBool,
    health: Health,
}

/// What the path of an open file names now.
pub(super) enum Place {
    Kept,
    Empty,
    /// Another file.
    Taken,
}

fn sum_of(page: &[u8]) -> u32 {
    crc32fast::hash(page).max(1)
}

/// Opens a file, or creates one that only its owner can read.
fn open(path: &Path) -> io::Result<File> {
    let mut options = File::options();
    options
        .mode(0o600)
        .read(true)
        .write(true)
        .create(true)
        .truncate(false)
        .open(path)
}

pub(super) fn sums_path(database: &Path) -> PathBuf {
    database.with_extension("sums")
}

/// Reads the first page of a database, which contains its header. A new file is shorter.
fn first_page(data: &File) -> io::Result<Vec<u8>> {
    let mut page = vec![0; PAGE_BYTES];
    let length = data.metadata()?.len().min(PAGE_BYTES as u64);
    data.read_exact_at(&mut page[..length as usize], 0)?;
    Ok(page)
}

/// Reads the checksums of the pages, if they belong to the database with this header.
fn load(path: &Path, header: u32) -> Option<(File, Vec<u32>)> {
    let (mut file, mut bytes) = (
        File::options().read(true).write(true).open(path).ok()?,
        Vec::new(),
    );
    file.read_to_end(&mut bytes).ok()?;
    let numbers = |bytes: &[u8]| -> Vec<u32> {
        bytes
            .as_chunks()
            .0
            .iter()
            .copied()
            .map(u32::from_le_bytes)
            .collect()
    };
    let headers = numbers(bytes.strip_prefix(&MAGIC)?.get(..12)?);
    let list = bytes.get(PAGE_BYTES..).unwrap_or_default();
    (headers[..2].contains(&header) && headers[2] == sum_of(list)).then(|| (file, numbers(list)))
}

impl CheckedFile {
    /// Opens a database file, or creates it.
    pub(super) fn open(health: &Health) -> io::Result<Self> {
        let data = open(&health.path)?;
        if data.metadata()?.len() == 0 && sums_path(&health.path).exists() {
            return Err(health.report("the file is empty or missing".to_owned()));
        }
        let (stored, pages) = load(&sums_path(&health.path), sum_of(&first_page(&data)?)).unzip();
        Ok(Self(Arc::new(Files {
            data,
            is_trusted: AtomicBool::new(stored.is_some()),
            stored: Mutex::new(stored),
            sums: Mutex::new(Sums {
                pages: pages.unwrap_or_default(),
                changed: BTreeSet::new(),
            }),
            header: Mutex::default(),
            health: health.clone(),
        })))
    }

    /// Returns whether the checksums are missing, so that redb has to check the whole database.
    pub(super) fn needs_check(&self) -> bool {
        !self.0.is_trusted.load(Ordering::Relaxed)
    }

    pub(super) fn place(&self) -> io::Result<Place> {
        let own = self.0.data.metadata()?;
        match std::fs::metadata(&self.0.health.path) {
            Ok(it) if (it.dev(), it.ino()) == (own.dev(), own.ino()) => Ok(Place::Kept),
            Ok(_) => Ok(Place::Taken),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Place::Empty),
            Err(error) => Err(error),
        }
    }

    /// With a damaged header, redb could return to its previous transaction without an error.
    pub(super) fn check_header(&self) -> io::Result<()> {
        match first_page(&self.0.data)?.starts_with(&self.0.header.lock()) {
            true => Ok(()),
            false => Err(self.0.health.report("its header has changed".to_owned())),
        }
    }

    /// This is only a hint to the system, and only Linux gets it.
    pub(super) fn drop_system_cache(&self) {
        #[cfg(target_os = "linux")]
        {
            use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};
            _ = posix_fadvise(&self.0.data, 0, 0, PosixFadviseAdvice::POSIX_FADV_DONTNEED);
        }
    }

    /// Stores the checksums that the check of the whole database has shown.
    pub(super) fn trust(&self) -> io::Result<()> {
        self.0.is_trusted.store(true, Ordering::Relaxed);
        self.0.store(&[])
    }
}

impl Files {
    /// Makes the checksums durable, before `header` replaces the beginning of the database.
    fn store(&self, header: &[u8]) -> io::Result<()> {
        let mut page = first_page(&self.data)?;
        let before = sum_of(&page);
        page.iter_mut()
            .zip(header)
            .for_each(|(old, new)| *old = *new);
        let (mut stored, path) = (self.stored.lock(), sums_path(&self.health.path));
        match self.write_sums(stored.take(), &path, [before, sum_of(&page)]) {
            Ok(file) => *stored = Some(file),
            // A node with a full disk has to start, so that it can make its log smaller. The next
            // start checks the whole database.
            Err(_) if !path.exists() => {}
            Err(_) => std::fs::remove_file(&path)?,
        }
        Ok(())
    }

    fn write_sums(&self, valid: Option<File>, path: &Path, headers: [u32; 2]) -> io::Result<File> {
        let bytes =
            |sums: &[u32]| -> Vec<u8> { sums.iter().flat_map(|it| it.to_le_bytes()).collect() };
        let (list, changed) = {
            let mut sums = self.sums.lock();
            (bytes(&sums.pages), std::mem::take(&mut sums.changed))
        };
        let is_new = valid.is_none();
        let file = valid.map_or_else(|| open(path), Ok)?;
        if is_new {
            file.set_len(0)?;
        }
        for (at, block) in list
            .chunks(PAGE_BYTES)
            .enumerate()
            .filter(|it| is_new || changed.contains(&it.0))
        {
            file.write_all_at(block, ((1 + at) * PAGE_BYTES) as u64)?;
        }
        let [before, after] = headers;
        file.write_all_at(
            &[&MAGIC[..], &bytes(&[before, after, sum_of(&list)])].concat(),
            0,
        )?;
        log::File::sync(&file)?;
        Ok(file)
    }
}

/// Returns the number and the checksum of each page in these bytes, or 0 for a part of a page. redb
/// checks its header itself.
fn pages(offset: u64, bytes: &[u8]) -> Vec<(usize, u32)> {
    let (first, skipped) = (
        (offset / PAGE_BYTES as u64) as usize,
        (offset % PAGE_BYTES as u64) as usize,
    );
    let numbers = first.max(1)..first + (skipped + bytes.len()).div_ceil(PAGE_BYTES);
    let page = |number: usize| {
        bytes
            .get(((number - first) * PAGE_BYTES).checked_sub(skipped)?..)?
            .get(..PAGE_BYTES)
    };
    numbers.map(|it| (it, page(it).map_or(0, sum_of))).collect()
}

impl StorageBackend for CheckedFile {
    fn len(&self) -> Result<u64, BackendError> {
        Ok(self.0.data.metadata()?.len())
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        let health = &self.0.health;
        self.0.data.read_exact_at(out, offset).map_err(|error| {
            match error.kind() == io::ErrorKind::UnexpectedEof {
                true => health.report("the file is too short".to_owned()),
                false => error,
            }
        })?;
        let (found, mut sums) = (pages(offset, out), self.0.sums.lock());
        for (page, sum) in found.into_iter().filter(|it| it.1 != 0) {
            match sums.pages.get(page) {
                None | Some(0) => sums.set(page, sum),
                Some(&stored) if stored == sum => {}
                Some(_) => {
                    let reason = format!(
                        "the page at byte {} has a wrong checksum",
                        page * PAGE_BYTES
                    );
                    return Err(health.report(reason).into());
                }
            }
        }
        Ok(())
    }

    fn set_len(&self, length: u64) -> Result<(), BackendError> {
        Ok(self.0.data.set_len(length)?)
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        Ok(log::File::sync(&self.0.data)?)
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        if offset == 0 && !self.needs_check() {
            self.0.store(data)?;
        }
        self.0.data.write_all_at(data, offset)?;
        if offset == 0 {
            *self.0.header.lock() = data[..data.len().min(PAGE_BYTES)].to_vec();
        }
        let (written, mut sums) = (pages(offset, data), self.0.sums.lock());
        written
            .into_iter()
            .for_each(|(page, sum)| sums.set(page, sum));
        Ok(())
    }
}
