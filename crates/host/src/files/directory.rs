//! A real directory in the file system.
//!
//! The directory is accessed through its descriptor. So it stays the same if the process changes
//! its working directory, or if the directory is renamed.

use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt};
use std::path::Path;
use std::sync::Arc;
use std::{fs, io};

use rustix::fs::{AtFlags, Dir, FlockOperation, Mode, OFlags, flock, openat, renameat, unlinkat};
use rustix::io::Errno;

use crate::files::{File, Files};

/// Linux can cache a large write in pages of the same size. Each later small write into such a
/// page, and its fsync, then takes time for the whole page. So no write has more than this number
/// of bytes.
const CHUNK_BYTES: usize = 64 << 10;
const PAGE_BYTES: usize = 4096;

/// Returns whether this error means that the file system does not have the operation. POSIX
/// specifies `EINVAL` for this.
fn is_unsupported(error: &io::Error) -> bool {
    let unsupported = [Errno::INVAL, Errno::NOTSUP, Errno::OPNOTSUPP, Errno::NOSYS];
    Errno::from_io_error(error).is_some_and(|error| unsupported.contains(&error))
}

/// Makes the names in a directory durable. Succeeds without effect on a file system that cannot
/// sync directories.
fn sync_directory(directory: &fs::File) -> io::Result<()> {
    match directory.sync_all() {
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
    match fs::File::open(parent.unwrap_or(Path::new("."))).and_then(|it| sync_directory(&it)) {
        Err(error) if error.kind() != io::ErrorKind::PermissionDenied => Err(error),
        Ok(()) | Err(_) => Ok(()),
    }
}

/// A real directory in the file system.
#[derive(Clone, Debug)]
pub struct Directory(Arc<fs::File>);

/// Keeps other hosts out of a directory until it is dropped, or until the process ends for any
/// reason.
pub(crate) struct Lock([fs::File; 2]);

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
            // Other users must not read the data, whatever the umask is.
            let mode = if folder == path { 0o770 } else { 0o777 };
            match fs::DirBuilder::new().mode(mode).create(folder) {
                // Another process was faster. Its directory has the same parent.
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists && folder.is_dir() => {}
                created => created?,
            }
            sync_name(folder)?;
        }
        // An earlier process may have ended between the two steps.
        sync_name(path)?;
        Ok(Self(Arc::new(fs::File::open(Path::new(".").join(path))?)))
    }

    /// Locks the directory. Returns `None` if another host has locked it.
    ///
    /// Locks the directory itself, because a file can be deleted. Also locks the file `lock`,
    /// because older releases look only there, and some network file systems cannot lock
    /// directories.
    pub(crate) fn lock(&self) -> io::Result<Option<Lock>> {
        let directory = self.open_with(".", OFlags::RDONLY)?;
        let file = self.open_with("lock", OFlags::WRONLY | OFlags::CREATE)?;
        let lock = Lock([directory, file]);
        let take = |file| flock(file, FlockOperation::NonBlockingLockExclusive);
        match lock.0.each_ref().map(take) {
            [Err(Errno::WOULDBLOCK), _] | [_, Err(Errno::WOULDBLOCK)] => Ok(None),
            [_, Err(error)] => Err(error.into()),
            [_, Ok(())] => Ok(Some(lock)),
        }
    }

    fn open_with(&self, name: &str, flags: OFlags) -> io::Result<fs::File> {
        let mode = Mode::from_raw_mode(0o660);
        Ok(openat(&self.0, name, flags | OFlags::CLOEXEC, mode)?.into())
    }
}

impl Drop for Lock {
    fn drop(&mut self) {
        for file in &self.0 {
            // Closing is not enough while a new child process still has a copy of the descriptor.
            let _ = flock(file, FlockOperation::Unlock);
        }
    }
}

impl Files for Directory {
    type File = fs::File;

    fn names(&self) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in Dir::new(self.open_with(".", OFlags::RDONLY)?)? {
            let name = entry?.file_name().to_str().map(str::to_owned);
            names.extend(name.ok().filter(|name| name != "." && name != ".."));
        }
        Ok(names)
    }

    fn open(&self, name: &str) -> io::Result<fs::File> {
        self.open_with(name, OFlags::RDWR)
    }

    fn create(&self, name: &str) -> io::Result<fs::File> {
        self.open_with(name, OFlags::RDWR | OFlags::CREATE | OFlags::TRUNC)
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        Ok(renameat(&self.0, from, &self.0, to)?)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        Ok(unlinkat(&self.0, name, AtFlags::empty())?)
    }

    fn sync_names(&self) -> io::Result<()> {
        sync_directory(&self.0)
    }

    fn space_bytes(&self) -> Option<(u64, u64)> {
        let disk = rustix::fs::fstatvfs(&self.0).ok()?;
        let bytes = |blocks: u64| blocks.saturating_mul(disk.f_frsize);
        Some((bytes(disk.f_bavail), bytes(disk.f_blocks)))
    }
}

/// Reserves space without writing it.
#[allow(unreachable_code, unused_variables, reason = "systems differ")]
fn reserve(file: &fs::File, bytes: u64) -> io::Result<()> {
    #[cfg(any(
        target_os = "linux",
        target_os = "android",
        target_os = "freebsd",
        target_vendor = "apple"
    ))]
    {
        let flags = rustix::fs::FallocateFlags::empty();
        rustix::io::retry_on_intr(|| rustix::fs::fallocate(file, flags, 0, bytes))?;
        return file.set_len(bytes);
    }
    Err(Errno::NOSYS.into())
}

impl File for fs::File {
    fn size_bytes(&self) -> io::Result<u64> {
        Ok(self.metadata()?.len())
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        self.read_exact_at(buffer, offset)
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
        chunks.try_for_each(|(chunk, offset)| self.write_all_at(chunk, offset))
    }

    fn allocate(&self, bytes: u64) -> io::Result<()> {
        match reserve(self, bytes) {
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
        // The unit of `blocks` is the same on all file systems.
        let metadata = self.metadata();
        metadata.is_ok_and(|it| it.blocks().saturating_mul(512) < it.len())
    }

    fn sync(&self) -> io::Result<()> {
        self.sync_data()
    }

    #[cfg(any(target_os = "linux", target_os = "android", target_os = "freebsd"))]
    fn drop_cache(&self) {
        let _ = rustix::fs::fadvise(self, 0, None, rustix::fs::Advice::DontNeed);
    }
}
