//! The file operations of Unix.
//!
//! A directory is accessed through its descriptor. So it stays the same if the process changes its
//! working directory, or if the directory is renamed.

use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt, PermissionsExt};
use std::path::Path;
use std::{fs, io};

use rustix::fs::{AtFlags, Dir, FlockOperation, Mode, OFlags, flock, openat, renameat, unlinkat};
use rustix::io::{Errno, retry_on_intr};

/// Only the owner may read the data, whatever the umask is. On some systems, all users share one
/// group.
const FILE_MODE: u16 = 0o600;

/// Returns whether this error means that the file system does not have the operation. POSIX
/// specifies `EINVAL` for this. macOS also returns `ENOTTY` for an unknown `fcntl`.
pub(super) fn is_unsupported(error: &io::Error) -> bool {
    let unsupported = [
        Errno::INVAL,
        Errno::NOTSUP,
        Errno::OPNOTSUPP,
        Errno::NOSYS,
        Errno::NOTTY,
    ];
    Errno::from_io_error(error).is_some_and(|error| unsupported.contains(&error))
}

/// Makes a file durable with `standard`, which is a call of the standard library.
///
/// On the systems of Apple, that call uses `F_FULLFSYNC`, which some file systems lack, such as SMB.
/// `fsync` is the most that these offer. No other error is retried, because a second sync can report
/// success for lost data.
pub(super) fn sync(file: &fs::File, standard: fn(&fs::File) -> io::Result<()>) -> io::Result<()> {
    match standard(file) {
        Err(error) if is_unsupported(&error) => Ok(retry_on_intr(|| rustix::fs::fsync(file))?),
        synced => synced,
    }
}

/// Creates one directory. Other users cannot read a private one.
pub(super) fn create_directory(path: &Path, is_private: bool) -> io::Result<()> {
    let mode = if is_private { 0o700 } else { 0o777 };
    fs::DirBuilder::new().mode(mode).create(path)
}

/// Returns the permissions for a new file with data, if the system has such permissions.
#[doc(hidden)]
pub fn private_permissions() -> Option<fs::Permissions> {
    Some(fs::Permissions::from_mode(FILE_MODE.into()))
}

#[derive(Debug)]
pub(super) struct OpenDirectory(fs::File);

/// Keeps other users out of a directory until it is dropped, or until the process ends for any
/// reason.
#[doc(hidden)]
pub struct Lock([fs::File; 2]);

impl OpenDirectory {
    pub(super) fn new(path: &Path) -> io::Result<Self> {
        fs::File::open(path).map(Self)
    }

    /// Locks the directory itself, because a file can be deleted. Also locks the file `lock`,
    /// because some network file systems cannot lock directories.
    pub(super) fn lock(&self) -> io::Result<Option<Lock>> {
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
        let mode = Mode::from_raw_mode(FILE_MODE as _);
        Ok(openat(&self.0, name, flags | OFlags::CLOEXEC, mode)?.into())
    }

    pub(super) fn names(&self) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in Dir::new(self.open_with(".", OFlags::RDONLY)?)? {
            let name = entry?.file_name().to_str().map(str::to_owned);
            names.extend(name.ok().filter(|name| name != "." && name != ".."));
        }
        Ok(names)
    }

    pub(super) fn open(&self, name: &str) -> io::Result<fs::File> {
        self.open_with(name, OFlags::RDWR)
    }

    pub(super) fn create(&self, name: &str) -> io::Result<fs::File> {
        self.open_with(name, OFlags::RDWR | OFlags::CREATE | OFlags::TRUNC)
    }

    pub(super) fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        Ok(renameat(&self.0, from, &self.0, to)?)
    }

    pub(super) fn remove(&self, name: &str) -> io::Result<()> {
        Ok(unlinkat(&self.0, name, AtFlags::empty())?)
    }

    pub(super) fn sync(&self) -> io::Result<()> {
        sync(&self.0, fs::File::sync_all)
    }

    pub(super) fn space_bytes(&self) -> Option<(u64, u64)> {
        let disk = rustix::fs::fstatvfs(&self.0).ok()?;
        let bytes = |blocks: u64| blocks.saturating_mul(disk.f_frsize);
        Some((bytes(disk.f_bavail), bytes(disk.f_blocks)))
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

/// Reads some bytes from `offset` on, and returns their number.
#[doc(hidden)]
pub fn read_at(file: &fs::File, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
    file.read_at(buffer, offset)
}

pub(super) fn read_exact_at(file: &fs::File, buffer: &mut [u8], offset: u64) -> io::Result<()> {
    file.read_exact_at(buffer, offset)
}

pub(super) fn write_all_at(file: &fs::File, bytes: &[u8], offset: u64) -> io::Result<()> {
    file.write_all_at(bytes, offset)
}

/// Reserves space without writing it.
#[allow(unreachable_code, unused_variables, reason = "systems differ")]
pub(super) fn reserve(file: &fs::File, bytes: u64) -> io::Result<()> {
    #[cfg(any(
        target_os = "linux",
        target_os = "android",
        target_os = "freebsd",
        target_vendor = "apple"
    ))]
    {
        let flags = rustix::fs::FallocateFlags::empty();
        retry_on_intr(|| rustix::fs::fallocate(file, flags, 0, bytes))?;
        return file.set_len(bytes);
    }
    Err(Errno::NOSYS.into())
}

pub(super) fn is_sparse(metadata: &fs::Metadata) -> bool {
    // The unit of `blocks` is the same on all file systems.
    metadata.blocks().saturating_mul(512) < metadata.len()
}

#[cfg(test)]
#[test]
fn only_an_unsupported_sync_falls_back_to_fsync() {
    let file = tempfile::tempfile().unwrap();
    sync(&file, |_| Err(Errno::NOTSUP.into())).unwrap();
    let error = sync(&file, |_| Err(Errno::IO.into())).unwrap_err();
    assert_eq!(Errno::from_io_error(&error), Some(Errno::IO));
}
