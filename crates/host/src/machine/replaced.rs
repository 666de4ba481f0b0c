//! How a closed replica is saved in a file for the operator, because a recovery has continued its
//! group without its last writes.
//!
//! The file is the backup of one group. It has all entries of the log, because a follower does not
//! know which ones were acknowledged.

use std::io;
use std::sync::Arc;

use almadia::{ConfState, Entry, LogId, LogIndex, Payload, StorageError};

use super::Machine;
use super::history::{backup_of, entries_of};
use super::replica::Replica;
use crate::error::replica::ReplicaError;
use crate::files::AnyFiles;
use crate::log::GroupLog;
use crate::membership::{Members, ReplicaId};
use crate::snapshots::{Snapshots, is_permanent};
use crate::storage::{GroupStorage, entries_from, is_temporary};

pub(crate) struct Replaced {
    pub(crate) replica: ReplicaId,
    pub(crate) log: GroupLog<AnyFiles>,
    pub(crate) snapshots: Arc<Snapshots<AnyFiles>>,
    /// The last entry that the recovered group is known to have.
    pub(crate) kept: LogId,
    pub(crate) is_inert: bool,
}

impl Replaced {
    /// Returns a view of the log as Raft storage, without first members.
    fn storage(&self) -> GroupStorage<AnyFiles> {
        GroupStorage::new(self.log.clone(), ConfState::default())
    }

    /// Returns the snapshot that the log continues.
    pub(crate) fn stored_snapshot(&self) -> io::Result<Option<LogId>> {
        let snapshot = self.storage().last_snapshot().map_err(io::Error::other)?;
        Ok(snapshot.map(|it| it.last_included))
    }

    /// Writes a snapshot file for a state machine with its own disk, whose log continues no such
    /// file. Returns the last entry of the snapshot, or `None` if the state machine has applied
    /// nothing. The error kinds `NotFound` and `InvalidData` mean that the state does not match the
    /// log or is lost. `set_aside` then saves the remains.
    pub(crate) fn write_snapshot(&self, machine: impl Machine) -> io::Result<Option<LogId>> {
        let mut replica = Replica::new(machine);
        match replica.open(&mut self.storage(), &self.snapshots, Members::default()) {
            Ok(()) => {}
            Err(ReplicaError::OtherDirectory(_)) => return Err(io::ErrorKind::NotFound.into()),
            Err(error) if error.is_lost_state() => return Err(io::ErrorKind::InvalidData.into()),
            Err(error) => return Err(io::Error::other(error.to_string())),
        }
        let id = replica.last_applied();
        if id == LogId::ZERO {
            return Ok(None);
        }
        let (_, mut content) = replica.snapshot()?;
        self.snapshots.write(self.log.id(), id, &mut content)?;
        Ok(Some(id))
    }

    /// Reads the entries after `after`. Returns the last index before any damage, and whether they
    /// may contain a command that the recovered group lacks. The empty entries of elections do not
    /// count as commands.
    fn scan(&self, after: LogIndex) -> io::Result<(LogIndex, bool)> {
        let is_further = |it: &Entry| {
            it.id.index > self.kept.index
                && matches!(&it.payload, Payload::Data(data) if !data.is_empty())
        };
        // Unless the log contains the last entry that the recovered group has, any of its data may
        // be missing there.
        let has_kept =
            after <= self.kept.index && self.log.term(self.kept.index) == Ok(self.kept.term);
        let mut last = after;
        let mut has_further = !has_kept;
        for entries in entries_from(&self.log, after.next()) {
            let entries = match entries {
                Err(StorageError::Other(error)) if !is_temporary(&*error) => {
                    return Ok((last, true));
                }
                entries => entries.map_err(io::Error::other)?,
            };
            has_further |= entries.iter().any(is_further);
            last = entries.last_id().map_or(last, |it| it.index);
        }
        Ok((last, has_further))
    }

    /// Saves the replica in a backup file, and returns the name of the file. Returns `None` if the
    /// recovered group has all its writes. `snapshot` provides the snapshot for the backup. If that
    /// is missing or damaged, saves its remains and the readable entries instead.
    pub(crate) fn set_aside(
        &self,
        snapshot: impl FnOnce() -> io::Result<Option<LogId>>,
    ) -> io::Result<Option<String>> {
        let Self { log, snapshots, .. } = self;
        let group = log.id();
        let start = log.begins_after();
        let end = log.last_index();
        let name = format!(
            "replaced-{:016x}-{:016x}-{:016x}",
            group.0, self.replica.0, end.0
        );
        let remains = format!("damaged-{name}.entries");
        // A crash can have interrupted the removal that follows.
        for name in [&name, &remains] {
            if let Some(file) = snapshots.find_set_aside(name)? {
                return Ok(Some(file));
            }
        }
        let (readable, has_lost_writes) = self.scan(start.index)?;
        if !has_lost_writes {
            return Ok(None);
        }
        let write = |id: Option<LogId>| {
            // The log must continue the snapshot without a gap. Otherwise the snapshot counts as
            // missing.
            let after = id.unwrap_or(LogId::ZERO).index;
            if after < start.index {
                return Err(io::ErrorKind::NotFound.into());
            }
            let (last, _) = self.scan(after)?;
            snapshots.write_state_aside(
                &name,
                &mut super::with_label(
                    backup_of(log, snapshots, id, last)?,
                    super::state::BackupLabel {
                        name: None,
                        is_inert: self.is_inert,
                    },
                )?,
                &|| {},
            )
        };
        match snapshot().and_then(write) {
            Ok(()) => snapshots.find_set_aside(&name),
            Err(error) if is_permanent(&error) => {
                if let Some(id) = self.stored_snapshot()? {
                    snapshots.copy_aside(
                        (group, id),
                        &format!("damaged-{name}.snapshot"),
                        &|| {},
                    )?;
                }
                snapshots.write_state_aside(
                    &remains,
                    &mut entries_of(log, start, readable),
                    &|| {},
                )?;
                snapshots.find_set_aside(&remains)
            }
            Err(error) => Err(error),
        }
    }
}
