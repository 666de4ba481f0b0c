//! The file operations that the log needs. `directory` performs them on real files.
//!
//! The simulator implements the traits [`Files`] and [`File`] for a simulated disk.

pub(crate) mod directory;

use std::sync::Arc;
use std::{fmt, io};

/// Returns whether this error means that the disk is full, or that the user's disk quota is used
/// up.
#[doc(hidden)]
pub fn is_disk_full(error: &io::Error) -> bool {
    use io::ErrorKind::{QuotaExceeded, StorageFull};
    matches!(error.kind(), StorageFull | QuotaExceeded)
}

/// Removes a file. A file that does not exist is no error.
#[doc(hidden)]
pub fn remove_if_exists(files: &impl Files, name: &str) -> io::Result<()> {
    match files.remove(name) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

/// A directory that contains files. All clones use the same directory.
pub trait Files: Clone + Send + Sync + 'static {
    /// An open file.
    type File: File;

    /// Returns the names of all files in the directory, in any order.
    ///
    /// # Errors
    ///
    /// If the directory cannot be read.
    fn names(&self) -> io::Result<Vec<String>>;

    /// Opens an existing file.
    ///
    /// # Errors
    ///
    /// If there is no such file, or it cannot be opened.
    fn open(&self, name: &str) -> io::Result<Self::File>;

    /// Creates an empty file. Replaces an existing file with the same name.
    ///
    /// # Errors
    ///
    /// If the file cannot be created.
    fn create(&self, name: &str) -> io::Result<Self::File>;

    /// Renames a file.
    ///
    /// # Errors
    ///
    /// If the file cannot be renamed.
    fn rename(&self, from: &str, to: &str) -> io::Result<()>;

    /// Removes a file.
    ///
    /// # Errors
    ///
    /// If the file cannot be removed.
    fn remove(&self, name: &str) -> io::Result<()>;

    /// Makes all earlier changes of the directory durable: new, renamed and removed files.
    ///
    /// # Errors
    ///
    /// If the disk fails.
    fn sync_names(&self) -> io::Result<()>;

    /// Returns the free space and the size of the disk in bytes, if they are known.
    fn space_bytes(&self) -> Option<(u64, u64)> {
        None
    }
}

/// An open file. It remains usable after the file is renamed or removed.
pub trait File: Send + Sync + 'static {
    /// Returns the size of the file in bytes.
    ///
    /// # Errors
    ///
    /// If the size cannot be read.
    fn size_bytes(&self) -> io::Result<u64>;

    /// Fills `buffer` with the bytes of the file from `offset` on.
    ///
    /// # Errors
    ///
    /// If the file ends before the buffer is full, or cannot be read.
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()>;

    /// Writes all of `bytes` to the file, beginning at `offset`.
    ///
    /// # Errors
    ///
    /// If not all bytes were written. The file may contain some of them.
    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()>;

    /// Sets the size of an empty file, and reserves disk space for the whole file.
    ///
    /// # Errors
    ///
    /// If there is not enough space.
    fn allocate(&self, bytes: u64) -> io::Result<()>;

    /// Returns whether the file has less disk space than its size, as after a sparse copy. The
    /// default returns false.
    fn is_sparse(&self) -> bool {
        false
    }

    /// Makes all earlier writes to this file durable.
    ///
    /// # Errors
    ///
    /// If the disk fails. In this case, all writes since the last successful call may be lost.
    fn sync(&self) -> io::Result<()>;

    /// Asks the system to drop the file from its cache, so that the next reads reach the disk. The
    /// default does nothing.
    fn drop_cache(&self) {}
}

/// A directory of any type. With it, the same code runs on real and on simulated disks.
#[derive(Clone)]
pub struct AnyFiles(Arc<dyn DynFiles>);

/// An open file of [`AnyFiles`].
pub struct AnyFile(Box<dyn File>);

/// [`Files`] as a trait object.
trait DynFiles: Send + Sync {
    fn dyn_names(&self) -> io::Result<Vec<String>>;
    fn dyn_open(&self, name: &str) -> io::Result<AnyFile>;
    fn dyn_create(&self, name: &str) -> io::Result<AnyFile>;
    fn dyn_rename(&self, from: &str, to: &str) -> io::Result<()>;
    fn dyn_remove(&self, name: &str) -> io::Result<()>;
    fn dyn_sync_names(&self) -> io::Result<()>;
    fn dyn_space_bytes(&self) -> Option<(u64, u64)>;
}

impl<F: Files> DynFiles for F {
    fn dyn_names(&self) -> io::Result<Vec<String>> {
        self.names()
    }

    fn dyn_open(&self, name: &str) -> io::Result<AnyFile> {
        Ok(AnyFile(Box::new(self.open(name)?)))
    }

    fn dyn_create(&self, name: &str) -> io::Result<AnyFile> {
        Ok(AnyFile(Box::new(self.create(name)?)))
    }

    fn dyn_rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.rename(from, to)
    }

    fn dyn_remove(&self, name: &str) -> io::Result<()> {
        self.remove(name)
    }

    fn dyn_sync_names(&self) -> io::Result<()> {
        self.sync_names()
    }

    fn dyn_space_bytes(&self) -> Option<(u64, u64)> {
        self.space_bytes()
    }
}

impl AnyFiles {
    /// Wraps a directory.
    pub fn new(files: impl Files) -> Self {
        Self(Arc::new(files))
    }
}

impl fmt::Debug for AnyFiles {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AnyFiles").finish_non_exhaustive()
    }
}

impl Files for AnyFiles {
    type File = AnyFile;

    fn names(&self) -> io::Result<Vec<String>> {
        self.0.dyn_names()
    }

    fn open(&self, name: &str) -> io::Result<AnyFile> {
        self.0.dyn_open(name)
    }

    fn create(&self, name: &str) -> io::Result<AnyFile> {
        self.0.dyn_create(name)
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.0.dyn_rename(from, to)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.0.dyn_remove(name)
    }

    fn sync_names(&self) -> io::Result<()> {
        self.0.dyn_sync_names()
    }

    fn space_bytes(&self) -> Option<(u64, u64)> {
        self.0.dyn_space_bytes()
    }
}

impl File for AnyFile {
    fn size_bytes(&self) -> io::Result<u64> {
        self.0.size_bytes()
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        self.0.read_at(buffer, offset)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.0.write_at(bytes, offset)
    }

    fn allocate(&self, bytes: u64) -> io::Result<()> {
        self.0.allocate(bytes)
    }

    fn is_sparse(&self) -> bool {
        self.0.is_sparse()
    }

    fn sync(&self) -> io::Result<()> {
        self.0.sync()
    }

    fn drop_cache(&self) {
        self.0.drop_cache();
    }
}
