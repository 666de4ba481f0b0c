//! The files of backups. A backup has the format of a snapshot file.

use std::fs::{self, File};
use std::io::{self, BufReader, Read, Write};
use std::path::Path;

use super::error::OpenError;
use crate::machine::Backup;
use crate::runtime::directory::sync_name;
use crate::storage::snapshots::{Checked, write_checked};

/// Writes a backup into the file `path`. The file has a temporary name until it is complete, so an error does not damage an
/// existing backup.
pub(super) fn write(content: &mut dyn Read, path: &Path) -> io::Result<()> {
    let mut incomplete = path.as_os_str().to_owned();
    incomplete.push(format!(".{}.incomplete", rand::random::<u64>()));
    let written = File::create(&incomplete).and_then(|mut file| {
        write_checked(content, |piece| file.write_all(piece))?;
        file.sync_data()
    });
    let named = written.and_then(|()| fs::rename(&incomplete, path));
    if named.is_err() {
        // The other error is more useful.
        drop(fs::remove_file(&incomplete));
        return named;
    }
    sync_name(path)
}

/// Returns a function that opens the backup in the file `path`.
pub(super) fn reader(path: &Path) -> Backup {
    let path = path.to_path_buf();
    Box::new(move || {
        let opened = File::open(&path).and_then(|file| Ok((file.metadata()?.len(), file)));
        let (size, file) = opened.map_err(|error| OpenError::Directory { path, error })?;
        let content = size.saturating_sub(Checked::<File>::CHECKSUM_BYTES);
        Ok(Box::new(Checked::new(BufReader::new(file), content)))
    })
}
