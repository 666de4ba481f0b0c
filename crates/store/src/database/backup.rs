//! Passes the backup of the cluster to a client, part by part.
//!
//! `almadia-host` writes the backup as a stream. A client that does not ask for this stream gets
//! the records of all regions instead.

use std::collections::HashMap;
use std::io::{self, BufWriter, PipeReader, Read};
use std::path::PathBuf;
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use almadia_host::{BackupError, BackupFile, ClusterBackup};
use parking_lot::Mutex;
use tokio::task::spawn_blocking;
use tokio::time::Instant;

use super::Database;
use super::requests::REQUEST_TIMEOUT;
use crate::keys::{ServiceError, invalid};
use crate::state::{UNPACKING, Unpacked};

/// The size of the parts in which a backup is read, in bytes.
const PART_BYTES: u64 = 1 << 20;

/// If no part of a backup is read for this time, the backup is dropped.
const IDLE: Duration = Duration::from_secs(120);

/// The maximum number of backups that can exist on a node at the same time.
const MAX_BACKUPS: usize = 4;

/// The backups that are being read.
pub(super) struct Backups {
    all: Mutex<HashMap<u64, Arc<Mutex<Backup>>>>,
    /// The folder for temporary copies.
    folder: PathBuf,
}

struct Backup {
    content: Box<dyn Read + Send>,
    /// The number and the data of the last part that was read. This part can be requested again.
    last: (u64, Vec<u8>),
    /// The CRC-32 of all parts up to the last one.
    checksum: crc32fast::Hasher,
    used: Instant,
}

/// A backup that another thread writes while it is read. Dropping this ends the thread.
struct Stream(PipeReader, Option<JoinHandle<Result<(), BackupError>>>);

impl Stream {
    fn begin(backup: ClusterBackup<'static>) -> io::Result<Self> {
        let (reader, writer) = io::pipe()?;
        let write = move || backup.write_to(BufWriter::new(writer)).map(drop);
        Ok(Self(reader, Some(thread::Builder::new().spawn(write)?)))
    }
}

impl Read for Stream {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.0.read(buffer)?;
        match self
            .1
            .take_if(|_| read == 0 && !buffer.is_empty())
            .map(JoinHandle::join)
        {
            None | Some(Ok(Ok(()))) => Ok(read),
            Some(Ok(Err(error))) => Err(io::Error::other(error)),
            Some(Err(_)) => Err(io::Error::other("the backup has ended with a panic")),
        }
    }
}

impl Backup {
    /// Returns `None` if the part is neither the next one nor the last one.
    fn part(&mut self, part: u64) -> io::Result<Option<(Vec<u8>, u32)>> {
        let (number, data) = &mut self.last;
        if part == *number + 1 {
            data.clear();
            self.content.by_ref().take(PART_BYTES).read_to_end(data)?;
            self.checksum.update(data);
            *number = part;
        }
        self.used = Instant::now();
        Ok((part == *number).then(|| (data.clone(), self.checksum.clone().finalize())))
    }
}

impl Backups {
    /// Removes the temporary copies of an earlier process from the directory of a node.
    pub(super) fn new(directory: &std::path::Path) -> Self {
        let folder = directory.join(UNPACKING);
        Unpacked::remove_all_in(&folder);
        Self {
            all: Mutex::default(),
            folder,
        }
    }

    /// Returns the number of backups. Before that, drops each backup from which no part was read
    /// for the time [`IDLE`].
    pub(super) fn count(&self) -> usize {
        let mut backups = self.all.lock();
        // A backup that is locked is being read.
        let is_used = |it: &Mutex<Backup>| it.try_lock().is_none_or(|it| it.used.elapsed() < IDLE);
        backups.retain(|_, it| is_used(it));
        backups.len()
    }
}

/// Saves a backup in a temporary file, and returns its records.
fn records(backup: ClusterBackup<'_>, folder: PathBuf) -> io::Result<Unpacked> {
    let folder = Unpacked::folder_in(&folder)?;
    let path = folder.path().join("backup");
    let file = backup.save(&path).and_then(|_| BackupFile::open(path));
    Unpacked::new(file.map_err(io::Error::other)?, folder)
}

impl Database {
    /// Begins a backup of all regions, and returns its id.
    /// Fails if a region has no leader, or if there are already too many backups.
    pub(crate) async fn begin_backup(&self, is_stream: bool) -> Result<u64, ServiceError> {
        let deadline = Instant::now() + REQUEST_TIMEOUT;
        while self.has_gap() {
            let reason = "this node has not received all regions yet";
            self.pause(deadline, reason.to_owned()).await?;
        }
        if self.backups.count() >= MAX_BACKUPS {
            let reason = format!(
                "other backups are running; abandoned ones end after {} seconds",
                IDLE.as_secs()
            );
            return Err(ServiceError::Unavailable(reason));
        }
        let (backup, folder) = (self.admin.backup(), self.backups.folder.clone());
        let backup = self.run_backup(move || {
            let mut backup = Backup {
                content: match is_stream {
                    true => Box::new(Stream::begin(backup)?),
                    false => Box::new(records(backup, folder)?),
                },
                last: (0, Vec::new()),
                checksum: crc32fast::Hasher::new(),
                used: Instant::now(),
            };
            // After an early error, the client can still ask another node.
            backup.part(1).map(|_| backup)
        });
        let (id, backup) = (
            rand::random::<u64>() >> 11,
            Arc::new(Mutex::new(backup.await?)),
        );
        self.backups.all.lock().insert(id, backup);
        Ok(id)
    }

    /// Returns the part of a backup with this number. The first part has the number 1, and the
    /// parts must be read in order. After the last part, this returns empty parts. Also returns the
    /// CRC-32 of all parts up to this one. Fails if there is no such backup, or if this part is
    /// neither the next one nor the one that was read last.
    pub(crate) async fn backup_part(
        &self,
        id: u64,
        part: u64,
    ) -> Result<(Vec<u8>, u32), ServiceError> {
        let backup = self.backups.all.lock().get(&id).cloned();
        let gone = || {
            invalid(
                "this backup does not exist any more, because it was abandoned or the node was restarted; start a new backup",
            )
        };
        let backup = backup.ok_or_else(gone)?;
        match self.run_backup(move || backup.lock().part(part)).await {
            Ok(part) => part.ok_or_else(|| invalid("read the parts of a backup in order")),
            Err(error) => {
                // Another attempt would continue in the middle of the part, and no other node can
                // continue.
                self.end_backup(id);
                Err(io::Error::other(error.to_string()).into())
            }
        }
    }

    /// Runs a step of a backup on a thread, and explains its error.
    async fn run_backup<T: Send + 'static>(
        &self,
        step: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> Result<T, ServiceError> {
        let result = spawn_blocking(step).await.map_err(io::Error::other)?;
        result.map_err(|error| match (error.downcast(), self.state.kv.damage()) {
            (Ok(BackupError::NeedsUpgrade(node)), _) => ServiceError::Unavailable(format!(
                "node {node} runs an older release; upgrade it, or ask that node for the backup"
            )),
            (Ok(BackupError::Unavailable(_)), Some(damage)) => io::Error::other(damage).into(),
            (Ok(BackupError::Unavailable(groups)), None) => ServiceError::Unavailable(format!(
                "{} regions are unavailable, the first is {}; see `cli status`",
                groups.len(),
                groups.first().map_or("unknown", String::as_str)
            )),
            (Ok(BackupError::Io(error)) | Err(error), _) => error.into(),
            (Ok(error), _) => ServiceError::Unavailable(error.to_string()),
        })
    }

    /// Drops a backup, because it is complete or no longer needed.
    pub(crate) fn end_backup(&self, id: u64) {
        self.backups.all.lock().remove(&id);
    }
}
