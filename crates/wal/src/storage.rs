//! The readers of a [`Wal`](crate::Wal): one for a node, and one for a set of groups.

use std::fmt;
use std::sync::Arc;

use almadia::multi::{GroupId, Record, SharedLog};
use almadia::{
    Entries, EntriesRequest, InitialState, LogIndex, NodeId, Snapshot, Storage, StorageError, Term,
};
use almadia_proto::Decode;

use crate::files::AnyFiles;
use crate::log::GroupLog;
use crate::values::{MEMBERS, RECORD, SNAPSHOT};
use crate::writer::Reports;

/// Reads the log of one group. Clones are cheap.
///
/// It sees each write as soon as that is durable. It reads entries from the files on the calling
/// thread, and all else from memory.
#[derive(Clone, Debug)]
pub struct WalStorage(pub(crate) GroupLog<AnyFiles>);

fn read<T: Decode>(log: &GroupLog<AnyFiles>, key: u8) -> Result<Option<T>, StorageError> {
    let value = log.value(key).map(T::decode);
    value.transpose().map_err(StorageError::other)
}

impl WalStorage {
    /// Returns the last snapshot that the node has received or [saved](crate::Wal::save_snapshot).
    /// At a start, restore a state machine in memory from it.
    ///
    /// # Errors
    ///
    /// If the snapshot cannot be decoded.
    pub fn last_snapshot(&self) -> Result<Option<Snapshot>, StorageError> {
        read(&self.0, SNAPSHOT)
    }

    /// Returns the size of the group's entries on the disk, in bytes.
    #[must_use]
    pub fn size_bytes(&self) -> u64 {
        self.0.size_bytes()
    }
}

impl Storage for WalStorage {
    fn initial_state(&self) -> Result<InitialState, StorageError> {
        let mut hard_state = self.0.hard_state();
        let conf_state = match self.last_snapshot()? {
            Some(snapshot) => {
                // A new commit index waits for the node's next write, so a compaction can pass the
                // stored one. The marker of a witness exceeds every index, and stays.
                let compacted = self.0.begins_after().index;
                hard_state.commit_index = hard_state.commit_index.max(compacted);
                snapshot.conf_state
            }
            None => read(&self.0, MEMBERS)?.unwrap_or_default(),
        };
        Ok(InitialState {
            hard_state,
            conf_state,
        })
    }

    fn entries(&self, request: &EntriesRequest) -> Result<Entries, StorageError> {
        self.0.entries(request)
    }

    fn term(&self, index: LogIndex) -> Result<Term, StorageError> {
        self.0.term(index)
    }

    fn first_index(&self) -> Result<LogIndex, StorageError> {
        Ok(self.0.first_index())
    }

    fn last_index(&self) -> Result<LogIndex, StorageError> {
        Ok(self.0.last_index())
    }

    fn snapshot(&self, request_index: LogIndex, _to: NodeId) -> Result<Snapshot, StorageError> {
        let snapshot = self.last_snapshot()?;
        let snapshot = snapshot.filter(|it| it.last_included.index >= request_index);
        snapshot.ok_or(StorageError::TemporarilyUnavailable)
    }
}

/// The part of a [`Wal`](crate::Wal) that belongs to one [`Groups`](almadia::multi::Groups).
#[derive(Clone)]
pub struct Shard {
    pub(crate) index: usize,
    pub(crate) count: usize,
    pub(crate) start: u32,
    pub(crate) root: GroupLog<AnyFiles>,
    pub(crate) reports: Arc<Reports>,
    /// The cleaning whose crowded groups were taken last.
    pub(crate) taken: u64,
}

impl fmt::Debug for Shard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Shard")
            .field("index", &self.index)
            .field("count", &self.count)
            .finish_non_exhaustive()
    }
}

impl SharedLog for Shard {
    type Storage = WalStorage;

    fn start(&self) -> u32 {
        self.start
    }

    fn owns(&self, group: GroupId) -> bool {
        group.shard(self.count) == self.index
    }

    fn records(&self) -> Result<Vec<(GroupId, Record)>, StorageError> {
        let mut records = Vec::new();
        for group in self.root.groups().into_iter().filter(|&it| self.owns(it)) {
            records.extend(read(&self.root.other(group), RECORD)?.map(|it| (group, it)));
        }
        Ok(records)
    }

    fn storage(&self, group: GroupId) -> WalStorage {
        WalStorage(self.root.other(group))
    }

    fn take_crowded(&mut self) -> Vec<(GroupId, LogIndex)> {
        let (cleaning, crowded) = self.reports.crowded.lock().clone();
        if std::mem::replace(&mut self.taken, cleaning) == cleaning {
            return Vec::new();
        }
        let own = crowded.iter().filter(|it| self.owns(it.0));
        own.copied().collect()
    }
}
