//! `almadia-store cli backup`: a copy of all data in one file.
//!
//! Owns the writing and the check of the file. The file gets its final name only after the check. `offline.rs` starts a new
//! cluster with it.

use std::fs::File;
use std::io::{self, BufReader, Seek as _, Write as _};
use std::path::Path;
use std::time::Duration;

use almadia_host::snapshots::Checked;
use serde_json::json;

use super::output::replace;
use super::{Nodes, decode};
use crate::Failure;
use crate::state::State;

/// The time limit for one part of the backup, which a node has to read from its disk.
const PART: Duration = Duration::from_secs(30);

/// Writes a backup of all regions into a file.
pub(super) async fn back_up(nodes: Nodes, file: &Path) -> Result<(), Failure> {
    let mut nodes = nodes.again(PART);
    let backup = nodes.call("cluster.backup", &json!({})).await?["backup"].clone();
    let checked = replace(file, async |file| {
        let written = write(&mut nodes, &backup, file).await;
        // The node forgets the backup later anyway.
        let end = json!({ "backup": backup });
        drop(nodes.call("cluster.end_backup", &end).await);
        Ok((written?, check(file.try_clone()?)?))
    });
    let (bytes, regions) = checked.await?;
    eprintln!("{bytes} bytes from {regions} regions written and checked");
    Ok(())
}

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
        // Earlier releases send no checksum.
        if result
            .get("checksum")
            .is_some_and(|it| *it != hasher.clone().finalize())
        {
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
    file.write_all(&hasher.finalize().to_le_bytes())?;
    Ok(bytes)
}

/// Opens a backup, and returns a reader for its content. At the end of the content, the reader compares the checksum, and returns
/// an error if the file is damaged.
pub(crate) fn open_backup(path: &Path) -> io::Result<Checked<BufReader<File>>> {
    content_of(File::open(path)?)
}

fn content_of(file: File) -> io::Result<Checked<BufReader<File>>> {
    let bytes = file.metadata()?.len();
    let content = bytes.checked_sub(Checked::<File>::CHECKSUM_BYTES);
    let content = content.ok_or_else(|| io::Error::other("this file is too short for a backup"))?;
    Ok(Checked::new(BufReader::new(file), content))
}

/// Reads the whole backup to check it. Returns the number of regions in it.
fn check(mut file: File) -> io::Result<usize> {
    file.rewind()?;
    State::count_regions(&mut content_of(file)?)
}
