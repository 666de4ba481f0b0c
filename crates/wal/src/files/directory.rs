//! A real directory in the file system. `unix` and `windows` have the operations that differ.

#[cfg(unix)]
mod unix;
#[cfg(windows)]
mod windows;

use std::path::Path;
use std::sync::Arc;
use std::{fs, io};

use tempfile::NamedTempFile;

#[doc(hidden)]
pub use self::system::{Lock, private_permissions, read_at};
use self::system::{OpenDirectory, is_unsupported};
#[cfg(unix)]
use self::unix as system;
#[cfg(windows)]
use self::windows as system;
use crate::files::{File, Files};

/// Linux can cache a large write in pages of the same size. Each later small write into such a
/// page, and its fsync, then takes time for the whole page. So no write has more than this number
/// of bytes.
const CHUNK_BYTES: usize = 64 << 10;
const PAGE_BYTES: usize = 4096;

/// Makes the names in a directory durable. Succeeds without effect on a file system that cannot
/// sync directories.
fn sync_directory(directory: &OpenDirectory) -> io::Result<()> {
    match directory.sync() {
        Err(error) if is_unsupported(&error) => Ok(()),
        synced => synced,
    }
}

/// Makes the name of a file or a directory durable: after it was created, renamed or removed.
///
/// # Errors
///
/// If the disk fails. Does nothing and returns no error if this process may not read the parent
/// directory, or if its file system cannot sync directories.
pub fn sync_name(path: &Path) -> io::Result<()> {
    let parent = path.parent().filter(|it| !it.as_os_str().is_empty());
    match OpenDirectory::new(parent.unwrap_or(Path::new("."))).and_then(|it| sync_directory(&it)) {
        Err(error) if error.kind() != io::ErrorKind::PermissionDenied => Err(error),
        Ok(()) | Err(_) => Ok(()),
    }
}

/// Returns the error for a symbolic link that leads to no directory. Creating its target would hide
/// a volume that is not mounted.
fn broken_link(link: &Path) -> io::Error {
    let text = format!(
        "{} is a link to {}, where no directory is. Mount its volume, or create that directory",
        link.display(),
        link.read_link().unwrap_or_default().display()
    );
    io::Error::new(io::ErrorKind::NotFound, text)
}

/// Gives a complete temporary file the name `path`, in place of any other file. Its content and its
/// name are durable when this function returns.
///
/// # Errors
///
/// If the disk fails.
pub fn persist(file: NamedTempFile, path: &Path) -> io::Result<()> {
    system::sync(file.as_file(), fs::File::sync_all)?;
    let file = file.persist(path)?;
    // Windows does not write a rename through, and cannot sync each directory. It stores the name
    // with the metadata of the file.
    system::sync(&file, fs::File::sync_all)?;
    sync_name(path)
}

/// A real directory in the file system.
#[derive(Clone, Debug)]
pub struct Directory(Arc<OpenDirectory>);

impl Directory {
    /// Opens the directory at `path`. Creates the directory and its parents if they do not exist.
    /// They are durable when this function returns.
    ///
    /// # Errors
    ///
    /// If the directory cannot be created.
    pub fn open(path: &Path) -> io::Result<Self> {
        let folders = path.ancestors().filter(|it| !it.as_os_str().is_empty());
        let missing: Vec<&Path> = folders.take_while(|it| !it.is_dir()).collect();
        for folder in missing.into_iter().rev() {
            match system::create_directory(folder, folder == path) {
                // Another process was faster. Its directory has the same parent.
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists && folder.is_dir() => {}
                Err(_) if folder.is_symlink() => return Err(broken_link(folder)),
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
                    let text = format!("{} is a file. Name a directory", folder.display());
                    return Err(io::Error::new(io::ErrorKind::NotADirectory, text));
                }
                created => created?,
            }
            sync_name(folder)?;
        }
        // An earlier process may have ended between the two steps.
        sync_name(path)?;
        Ok(Self(Arc::new(OpenDirectory::new(
            &Path::new(".").join(path),
        )?)))
    }

    /// Locks the directory. Returns `None` if another process or handle has locked it.
    #[doc(hidden)]
    pub fn lock(&self) -> io::Result<Option<Lock>> {
        self.0.lock()
    }
}

impl Files for Directory {
    type File = fs::File;

    fn names(&self) -> io::Result<Vec<String>> {
        self.0.names()
    }

    fn open(&self, name: &str) -> io::Result<fs::File> {
        self.0.open(name)
    }

    fn create(&self, name: &str) -> io::Result<fs::File> {
        self.0.create(name)
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.0.rename(from, to)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.0.remove(name)
    }

    fn sync_names(&self) -> io::Result<()> {
        sync_directory(&self.0)
    }

    fn space_bytes(&self) -> Option<(u64, u64)> {
        self.0.space_bytes()
    }
}

impl File for fs::File {
    fn size_bytes(&self) -> io::Result<u64> {
        Ok(self.metadata()?.len())
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        system::read_exact_at(self, buffer, offset)
    }

    /// Writes in chunks of at most `CHUNK_BYTES`. A small frame with zero padding is written page
    /// by page, so that the system caches the padding in small pages.
    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        // Zeros after a small frame are the space for further small ones.
        let is_zero = |bytes: &[u8]| bytes.iter().all(|&it| it == 0);
        let is_space = bytes.len() > CHUNK_BYTES
            && !is_zero(&bytes[..PAGE_BYTES])
            && is_zero(&bytes[PAGE_BYTES..CHUNK_BYTES]);
        let size = if is_space { PAGE_BYTES } else { CHUNK_BYTES };
        let mut chunks = bytes.chunks(size).zip((offset..).step_by(size));
        chunks.try_for_each(|(chunk, offset)| system::write_all_at(self, chunk, offset))
    }

    fn allocate(&self, bytes: u64) -> io::Result<()> {
        match system::reserve(self, bytes) {
            Err(error) if is_unsupported(&error) => {}
            reserved => return reserved,
        }
        let zeros = vec![0; CHUNK_BYTES];
        for start in (0..bytes).step_by(CHUNK_BYTES) {
            let length = (bytes - start).min(CHUNK_BYTES as u64) as usize;
            File::write_at(self, &zeros[..length], start)?;
        }
        Ok(())
    }

    fn is_sparse(&self) -> bool {
        self.metadata().is_ok_and(|it| system::is_sparse(&it))
    }

    fn sync(&self) -> io::Result<()> {
        system::sync(self, Self::sync_data)
    }

    #[cfg(any(target_os = "linux", target_os = "android", target_os = "freebsd"))]
    fn drop_cache(&self) {
        let _ = rustix::fs::fadvise(self, 0, None, rustix::fs::Advice::DontNeed);
    }
}
