//! The stored data of a replica of a service: as a backup, as a file that is set aside, and with a
//! shortcut for the next start.
//!
//! A replica that [keeps its history](super::losses) would apply all of it again at each start. So
//! it also writes provisional snapshots, which only the same program on the same host reads. Such a
//! file begins with the size of a [`Preface`] (8 bytes, little-endian), and that preface as JSON.

use std::io::{self, BufReader, Cursor, Read};
use std::sync::Arc;

use almadia::{AppendEntries, EntriesRequest, LogId, LogIndex, Purpose, Snapshot};
use almadia_proto::{Decode, Encode};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::losses::{LossRecord, Losses};
use super::replica::{Replica, ReplicaBackup};
use super::{EncodingMonitor, Machine};
use crate::error::replica::ReplicaError;
use crate::escape::Escaped;
use crate::files::AnyFiles;
use crate::log::GroupLog;
use crate::snapshots::{Snapshots, is_permanent};
use crate::storage::GroupStorage;
use crate::storage::chunks::ChunkReader;

const ENTRIES_BYTES: u64 = 4 << 20;

#[derive(Serialize, Deserialize)]
struct Preface {
    position: Bytes,
    record: LossRecord,
}

/// The last snapshot of a replica, and the entries after it. During an upgrade, they can have
/// fields that the state in memory lacks.
#[derive(Clone)]
pub(crate) struct ServiceHistory {
    pub(super) log: GroupLog<AnyFiles>,
    pub(super) snapshots: Arc<Snapshots<AnyFiles>>,
    pub(super) losses: Arc<Losses>,
    /// Both together identify the program.
    pub(super) program: u64,
    pub(super) build: fn() -> u64,
}

/// Returns the snapshot with this id and the entries up to `last`, as the backup of one group.
pub(super) fn backup_of(
    log: &GroupLog<AnyFiles>,
    snapshots: &Snapshots<AnyFiles>,
    id: Option<LogId>,
    last: LogIndex,
) -> io::Result<impl Read + Send + use<>> {
    let (size, state): (_, Box<dyn Read + Send>) = match id {
        Some(id) => (
            snapshots.open_file(log.id(), id)?.0,
            Box::new(snapshots.read(log.id(), id)?),
        ),
        None => (0, Box::new(io::empty())),
    };
    Ok(Cursor::new(ReplicaBackup::header(size))
        .chain(state)
        .chain(entries_of(log, id.unwrap_or(LogId::ZERO), last)))
}

/// Returns the part of a backup that contains the entries after `prev_log`. It ends at the index
/// `last`. The reader fetches the entries on demand, and encodes each chunk as a Raft message with
/// its size.
pub(super) fn entries_of(
    log: &GroupLog<AnyFiles>,
    mut prev_log: LogId,
    last: LogIndex,
) -> impl Read + Send + use<> {
    let log = log.clone();
    let entries = std::iter::from_fn(move || {
        let request =
            EntriesRequest::new(prev_log.index.next(), last, ENTRIES_BYTES, Purpose::Scan);
        if prev_log.index >= last {
            return None;
        }
        let entries = log.entries(&request);
        Some(entries.map_err(io::Error::other).and_then(|entries| {
            let end = entries.last_id().ok_or(io::ErrorKind::UnexpectedEof)?;
            let prev_log = std::mem::replace(&mut prev_log, end);
            let message = AppendEntries {
                prev_log,
                leader_commit: last,
                entries,
            };
            Ok(ReplicaBackup::entries(&ReplicaBackup::encode_entries(
                message,
            )))
        }))
    });
    ChunkReader::new(entries)
}

impl ServiceHistory {
    /// Returns the last entry of the snapshot that the log continues, or `None` if there is no
    /// snapshot.
    fn snapshot_id(&self) -> io::Result<Option<LogId>> {
        let storage = GroupStorage::new(self.log.clone(), almadia::ConfState::default());
        let snapshot = storage.last_snapshot().map_err(io::Error::other)?;
        Ok(snapshot.map(|it| it.last_included))
    }

    /// Returns the snapshot and the entries up to the applied entry `last`, as the backup of one
    /// group.
    pub(super) fn backup(&self, last: LogIndex) -> io::Result<impl Read + Send + use<>> {
        backup_of(&self.log, &self.snapshots, self.snapshot_id()?, last)
    }

    /// Writes the [backup](Self::backup) into a file that only the operator deletes. Its name
    /// begins with `label`. If the snapshot is missing or damaged, saves its remains and the
    /// entries instead. Counts the progress in `monitor`, so that the job does not seem to hang.
    pub(super) fn set_aside(
        &self,
        label: &str,
        last: LogIndex,
        monitor: &EncodingMonitor,
    ) -> io::Result<()> {
        let group = self.log.id();
        let name = format!("{label}-{}", last.0);
        let on_chunk = || monitor.steps.add();
        let write = |mut backup| {
            self.snapshots
                .write_state_aside(&name, &mut backup, &on_chunk)
        };
        match self.backup(last).and_then(write) {
            Ok(()) => {
                tracing::warn!(%group, name, "a snapshot lacks values. The earlier snapshot and the entries are set aside")
            }
            // Only the new snapshot can repair this.
            Err(error) if is_permanent(&error) => {
                self.set_remains_aside(&name, last, monitor)?;
                tracing::warn!(%group, error = %Escaped(&error), "a snapshot lacks values, and the earlier one is damaged. Its remains and the entries are set aside")
            }
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// Keeps a damaged snapshot and the entries after it in two files. They are not a backup, but
    /// may have the only copy of some values.
    fn set_remains_aside(
        &self,
        name: &str,
        last: LogIndex,
        monitor: &EncodingMonitor,
    ) -> io::Result<()> {
        let Some(id) = self.snapshot_id()? else {
            return Ok(());
        };
        planted!(RemainsDropped => return Ok(()));
        let snapshots = &self.snapshots;
        let on_chunk = || monitor.steps.add();
        let file = format!("damaged-{name}.snapshot");
        snapshots.copy_aside((self.log.id(), id), &file, &on_chunk)?;
        let file = format!("damaged-{name}.entries");
        snapshots.write_state_aside(&file, &mut entries_of(&self.log, id, last), &on_chunk)
    }

    /// Returns the id in the name of a provisional snapshot. No entry has such a term, so the file
    /// never replaces another snapshot. The term identifies the program and its build, and has its
    /// highest bit set.
    pub(super) fn provisional_id(&self, index: LogIndex) -> LogId {
        LogId::new((self.program ^ (self.build)()) | 1 << 63, index.0)
    }

    /// Encodes the beginning of a provisional snapshot: its log position, and the values that its
    /// state lacks.
    pub(super) fn preface(position: &Snapshot, record: LossRecord) -> Vec<u8> {
        let position = position.encode();
        let json = serde_json::to_vec(&Preface { position, record }).expect("it has no maps");
        [&(json.len() as u64).to_le_bytes(), &json[..]].concat()
    }

    /// Opens the newest provisional snapshot after this index, if it is usable. It must come from
    /// this build, be undamaged, and match the term in the log. Returns its position, the record of
    /// its lost fields, and a reader for its state.
    fn provisional_after(&self, index: LogIndex) -> Option<(Snapshot, LossRecord, Box<dyn Read>)> {
        let group = self.log.id();
        let is_usable = |it: &LogId| *it == self.provisional_id(it.index) && it.index > index;
        let id = self
            .snapshots
            .provisional(group)
            .into_iter()
            .rfind(is_usable)?;
        // The checksum is at the end of the file, and has to be verified before the state is
        // replaced.
        self.snapshots.check(group, id).ok()?.ok()?;
        let mut file = BufReader::new(self.snapshots.read(group, id).ok()?);
        let mut size = [0; 8];
        file.read_exact(&mut size).ok()?;
        let mut json = Vec::new();
        file.by_ref()
            .take(u64::from_le_bytes(size))
            .read_to_end(&mut json)
            .ok()?;
        let preface: Preface = serde_json::from_slice(&json).ok()?;
        let position = Snapshot::decode(preface.position).ok()?;
        // A recovery can have replaced the entries.
        let is_current = self.log.term(id.index) == Ok(position.last_included.term);
        is_current.then(|| (position, preface.record, Box::new(file) as _))
    }

    /// Lets a replica that was just opened continue with a provisional snapshot, if it has a usable
    /// one.
    pub(super) fn restore_provisional<M: Machine>(
        &self,
        replica: &mut Replica<M>,
    ) -> Result<(), ReplicaError> {
        if let Some((position, record, file)) = self.provisional_after(replica.last_applied().index)
        {
            let restored = replica.restore(&position, file);
            // After an error, the provisional snapshots are removed, so that the next attempt
            // applies the entries instead.
            restored
                .inspect_err(|_| drop(self.snapshots.remove_provisional(self.log.id(), None)))?;
            self.losses.restore(record);
        }
        Ok(())
    }
}

#[cfg(test)]
#[test]
fn the_released_bytes_stay() {
    use crate::testing::samples;
    samples::pin_json::<Preface>("provisional");
}
