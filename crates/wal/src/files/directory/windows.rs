//! The file operations of Windows.
//!
//! A directory is accessed through its absolute path. Windows does not rename it while its lock is
//! open. The host removes and replaces files that are still open. The standard library can do this
//! on NTFS since Windows 10. Elsewhere such a call can fail like one on a faulty disk.

use std::os::windows::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::{fs, io};

const ERROR_INVALID_FUNCTION: i32 = 1;
const ERROR_SHARING_VIOLATION: i32 = 32;
const ERROR_NOT_SUPPORTED: i32 = 50;
const FILE_ATTRIBUTE_SPARSE_FILE: u32 = 0x200;
/// Only with this flag can a directory be opened.
const FILE_FLAG_BACKUP_SEMANTICS: u32 = 0x0200_0000;
const FILE_SHARE_READ: u32 = 1;

/// Returns whether this error means that the file system does not have the operation.
pub(super) fn is_unsupported(error: &io::Error) -> bool {
    let code = error.raw_os_error();
    matches!(code, Some(ERROR_INVALID_FUNCTION | ERROR_NOT_SUPPORTED))
        || error.kind() == io::ErrorKind::Unsupported
}

/// Makes a file durable with `standard`, which is a call of the standard library.
pub(super) fn sync(file: &fs::File, standard: fn(&fs::File) -> io::Result<()>) -> io::Result<()> {
    standard(file)
}

/// Creates one directory. It inherits the access rights of its parent.
pub(super) fn create_directory(path: &Path, _is_private: bool) -> io::Result<()> {
    fs::create_dir(path)
}

/// Returns `None`, because a new file inherits the access rights of its directory.
#[doc(hidden)]
pub fn private_permissions() -> Option<fs::Permissions> {
    None
}

#[derive(Debug)]
pub(super) struct OpenDirectory {
    path: PathBuf,
    handle: fs::File,
}

/// Keeps other hosts out of a directory until it is dropped, or until the process ends for any
/// reason.
#[doc(hidden)]
pub struct Lock {
    _file: fs::File,
}

impl OpenDirectory {
    pub(super) fn new(path: &Path) -> io::Result<Self> {
        let path = std::path::absolute(path)?;
        // A sync needs the right to write.
        let mut options = fs::File::options();
        options.write(true).custom_flags(FILE_FLAG_BACKUP_SEMANTICS);
        let handle = options.open(&path)?;
        Ok(Self { path, handle })
    }

    /// Opens the file `lock`, so that no other process can write or delete it.
    pub(super) fn lock(&self) -> io::Result<Option<Lock>> {
        let mut options = fs::File::options();
        options.write(true).create(true).share_mode(FILE_SHARE_READ);
        match options.open(self.path.join("lock")) {
            Ok(_file) => Ok(Some(Lock { _file })),
            Err(error) if error.raw_os_error() == Some(ERROR_SHARING_VIOLATION) => Ok(None),
            Err(error) => Err(error),
        }
    }

    pub(super) fn names(&self) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in fs::read_dir(&self.path)? {
            names.extend(entry?.file_name().into_string());
        }
        Ok(names)
    }

    pub(super) fn open(&self, name: &str) -> io::Result<fs::File> {
        let path = self.path.join(name);
        fs::File::options().read(true).write(true).open(path)
    }

    pub(super) fn create(&self, name: &str) -> io::Result<fs::File> {
        let mut options = fs::File::options();
        options.read(true).write(true).create(true).truncate(true);
        options.open(self.path.join(name))
    }

    pub(super) fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        fs::rename(self.path.join(from), self.path.join(to))
    }

    pub(super) fn remove(&self, name: &str) -> io::Result<()> {
        fs::remove_file(self.path.join(name))
    }

    pub(super) fn sync(&self) -> io::Result<()> {
        self.handle.sync_all()
    }

    pub(super) fn space_bytes(&self) -> Option<(u64, u64)> {
        let disk = fs4::statvfs(&self.path).ok()?;
        Some((disk.available_space(), disk.total_space()))
    }
}

/// Reads some bytes from `offset` on, and returns their number. This moves the cursor of the file,
/// which no caller uses.
#[doc(hidden)]
pub fn read_at(file: &fs::File, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
    file.seek_read(buffer, offset)
}

pub(super) fn read_exact_at(file: &fs::File, buffer: &mut [u8], offset: u64) -> io::Result<()> {
    let mut done = 0;
    while done < buffer.len() {
        match read_at(file, &mut buffer[done..], offset + done as u64)? {
            0 => return Err(io::ErrorKind::UnexpectedEof.into()),
            length => done += length,
        }
    }
    Ok(())
}

pub(super) fn write_all_at(file: &fs::File, bytes: &[u8], offset: u64) -> io::Result<()> {
    let mut done = 0;
    while done < bytes.len() {
        match file.seek_write(&bytes[done..], offset + done as u64)? {
            0 => return Err(io::ErrorKind::WriteZero.into()),
            length => done += length,
        }
    }
    Ok(())
}

/// Reserves space without writing it.
pub(super) fn reserve(file: &fs::File, bytes: u64) -> io::Result<()> {
    fs4::FileExt::allocate(file, bytes)
}

pub(super) fn is_sparse(metadata: &fs::Metadata) -> bool {
    metadata.file_attributes() & FILE_ATTRIBUTE_SPARSE_FILE != 0
}
