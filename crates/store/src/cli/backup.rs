//! `almadia-store cli backup`: a copy of all data in one file.
//!
//! Owns the writing and the check of the file. The file gets its final name only after the check.
//! `restore.rs` starts a new cluster with it.

use std::fs::File;
use std::io::{self, BufReader, Read, Seek as _, Write as _};
use std::os::unix::fs::FileTypeExt as _;
use std::path::Path;
use std::time::Duration;

use almadia_host::snapshots::Checked;
use almadia_host::{BackupError, BackupFile, BackupSummary};
use serde_json::json;
use tempfile::NamedTempFile;

use super::output::{self, replace};
use super::{Nodes, decode};
use crate::Failure;
use crate::state::State;

/// The timeout for one part of the backup. The node waits a minute for regions without a leader.
const PART: Duration = Duration::from_secs(120);

/// Writes a backup of all regions into a file.
pub(super) async fn back_up(nodes: Nodes, path: &Path, overwrites: bool) -> Result<(), Failure> {
    if output::is_appended(path) {
        return Err("the output is a file with content, and a backup needs a file of its own; name the file without a redirection".into());
    }
    let mut nodes = nodes.again(PART);
    let begun = nodes
        .call("cluster.backup", &json!({ "stream": true }))
        .await?;
    let backup = &begun["backup"];
    let checked = replace(path, async |file| {
        let written = write(&mut nodes, backup, file).await;
        // The node forgets the backup later anyway.
        let end = json!({ "backup": backup });
        drop(nodes.call("cluster.end_backup", &end).await);
        let bytes = written?;
        let replaced = Some(path).filter(|it| !overwrites && !output::is_stream(it));
        Ok((bytes, check(file.try_clone()?, replaced)?))
    });
    let (bytes, regions) = checked.await?;
    eprintln!("{bytes} bytes from {regions} regions written and checked");
    Ok(())
}

/// Returns the size of all parts.
async fn write(
    nodes: &mut Nodes,
    backup: &serde_json::Value,
    file: &mut File,
) -> Result<u64, Failure> {
    let mut hasher = crc32fast::Hasher::new();
    let mut bytes = 0;
    for part in 1.. {
        // Only the node on which the backup has begun knows it.
        let params = json!({ "backup": backup, "part": part });
        let result = nodes.call("cluster.backup_part", &params).await?;
        let data = decode(&result["data"])?;
        hasher.update(&data);
        if result["checksum"] != hasher.clone().finalize() {
            return Err(format!("part {part} of the backup was changed on its way; check the gateway, and start a new backup").into());
        }
        if data.is_empty() {
            break;
        }
        file.write_all(&data)?;
        bytes += data.len() as u64;
        if part % 64 == 0 {
            eprintln!("{} MiB", bytes >> 20);
        }
    }
    Ok(bytes)
}

/// An open backup in one of its two formats.
pub(crate) enum Backup {
    OfCluster(BackupFile),
    /// The records of all regions, and their CRC-32. The reader returns an error if the file is damaged.
    Records(Box<dyn Read>),
}

/// Opens a backup. `folder` gets the copy of a pipe.
pub(crate) fn open_backup(path: &Path, folder: &Path) -> io::Result<Backup> {
    if !path.is_file() {
        std::fs::create_dir_all(folder)?;
        // The open file outlasts its name.
        let mut stored = NamedTempFile::new_in(folder)?;
        match path == Path::new("-") {
            true => io::copy(&mut io::stdin(), &mut stored)?,
            false if path.metadata()?.file_type().is_fifo() => {
                io::copy(&mut File::open(path)?, &mut stored)?
            }
            false => return Err(io::Error::other("this is neither a file nor a pipe")),
        };
        return open_backup(stored.path(), folder);
    }
    Ok(match BackupFile::recognizes(path)? {
        true => Backup::OfCluster(BackupFile::open(path).map_err(io::Error::other)?),
        false => Backup::Records(Box::new(content_of(File::open(path)?)?)),
    })
}

/// A backup with records does not name its cluster. So it and one in the current format may well be
/// from different clusters.
fn has_records(old: &Path) -> io::Result<bool> {
    let file = File::open(old)?;
    let count = || content_of(file).and_then(|mut it| State::count_regions(&mut it));
    Ok(!BackupFile::recognizes(old)? && count().is_ok())
}

/// Returns a reader for a file with records and their checksum.
fn content_of(file: File) -> io::Result<Checked<BufReader<File>>> {
    let bytes = file.metadata()?.len();
    let content = bytes.checked_sub(Checked::<File>::CHECKSUM_BYTES);
    let content = content.ok_or_else(|| io::Error::other("this file is too short for a backup"))?;
    Ok(Checked::new(BufReader::new(file), content))
}

/// Reads the whole backup to check it, and that it may take the place of the file `replaced`.
/// Returns the number of regions in it.
fn check(mut file: File, replaced: Option<&Path>) -> Result<usize, Failure> {
    let refuse = |reason| Err(format!("{reason}; name another file, or add `--overwrite`").into());
    if let Some(old) = replaced.filter(|it| it.is_file())
        && has_records(old)?
    {
        return refuse(format!(
            "{} has a backup with another format, which may be from another cluster",
            old.display()
        ));
    }
    file.rewind()?;
    let summary = BackupSummary::check(file)?;
    match replaced.map_or(Ok(()), |it| summary.may_replace(it)) {
        Err(BackupError::Protected(reason)) => return refuse(reason),
        checked => checked?,
    }
    let groups = summary.groups;
    match groups.iter().filter(|it| it.name.is_some()).count() {
        0 => Ok(groups.len()),
        placed => Ok(placed),
    }
}
