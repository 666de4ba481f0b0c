//! The files of backups. That of one group has the format of a snapshot file.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Read, Write};
use std::path::{Path, PathBuf};

use crate::backup::format::MAGIC;
use crate::error::OpenError;
use crate::files::directory::sync_name;
use crate::machine::Backup;
use crate::snapshots::{Checked, write_checked};

/// The maximum length of a chain of symbolic links.
const MAX_LINKS: usize = 40;

/// Returns the file that a backup to `path` creates or replaces. A rename would replace a symbolic link or a device itself, so this
/// follows the former, and refuses the latter.
fn target_of(path: &Path) -> io::Result<PathBuf> {
    let refuse = |kind| Err(io::Error::new(kind, "it is no regular file. Name a file"));
    match path.metadata() {
        Ok(found) if found.is_dir() => return refuse(io::ErrorKind::IsADirectory),
        Ok(found) if !found.is_file() => return refuse(io::ErrorKind::InvalidInput),
        // The system refuses to follow some links of other users, which `read_link` would not notice.
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        Ok(_) | Err(_) => {}
    }
    let mut target = Path::new(".").join(path);
    for _ in 0..=MAX_LINKS {
        let folder = target.parent().unwrap_or(&target);
        // These links stand for the open files of a process, such as its redirected output.
        if folder
            .canonicalize()
            .is_ok_and(|it| it.starts_with("/proc") || it.starts_with("/dev/fd"))
        {
            break;
        }
        if !target.is_symlink() {
            return Ok(target);
        }
        target = folder.join(target.read_link()?);
    }
    refuse(io::ErrorKind::InvalidInput)
}

/// Writes a backup into the file `path`. The file has a temporary name until it is complete, so an error does not damage an
/// existing backup.
pub(super) fn replace<T, E: From<io::Error>>(
    path: &Path,
    write: impl FnOnce(&mut File) -> Result<T, E>,
) -> Result<T, E> {
    let target = target_of(path).map_err(|it| named(path, &it))?;
    let mut incomplete = target.as_os_str().to_owned();
    incomplete.push(format!(".{}.incomplete", rand::random::<u64>()));
    let mut file = File::create(&incomplete).map_err(|it| named(path, &it))?;
    let named = write(&mut file).and_then(|value| {
        file.sync_data()?;
        fs::rename(&incomplete, &target)?;
        Ok(value)
    });
    match named {
        Ok(_) => sync_name(&target)?,
        // The other error is more useful.
        Err(_) => drop(fs::remove_file(&incomplete)),
    }
    named
}

pub(super) fn named(path: &Path, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}

/// Writes the backup of one group.
pub(super) fn write(content: &mut dyn Read, path: &Path) -> io::Result<()> {
    replace(path, |file| {
        write_checked(content, |piece| file.write_all(piece))
    })
}

/// Returns a function that opens the backup in the file `path`.
pub(super) fn reader(path: &Path) -> Backup {
    let path = path.to_path_buf();
    Box::new(move || {
        let opened = File::open(&path).and_then(|file| Ok((file.metadata()?.len(), file)));
        let opened = opened.and_then(|(size, file)| {
    let mut file = BufReader::new(file);
    match file.fill_buf()?.starts_with(MAGIC) {
        true => Err(io::Error::other("this is the backup of a whole cluster. Call `cluster_restore`, or `BackupFile::extract` for one group")),
        false => Ok((size, file)),
    }
});
        let (size, file) = opened.map_err(|error| OpenError::Directory { path, error })?;
        let content = size.saturating_sub(Checked::<File>::CHECKSUM_BYTES);
        Ok(Box::new(Checked::new(file, content)))
    })
}
