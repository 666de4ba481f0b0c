//! The compaction of the log of a group.
//!
//! Decides which entries can be removed from the log, because a snapshot or the state machine
//! itself has stored their effects.

use almadia::{LogId, LogIndex, NodeId, Purpose, Snapshot, Storage, StorageError};

use super::Group;
use crate::log::{Batch, Files};
use crate::storage::{write_durable, write_on_disk, write_snapshot};

/// How far the log may be compacted.
#[derive(Debug)]
pub(super) struct CompactionLimits {
    /// The last entry in the latest snapshot that [`compact`](Group::compact) has used to shorten
    /// the log. If `compact` later receives an older snapshot, it ignores that snapshot. The group
    /// stores this entry itself, because the storage returns a new snapshot only after the snapshot
    /// is durable. [`compact_durable`](Group::compact_durable) treats its position like a snapshot.
    pub(super) saved: LogId,
    /// The last entry that compaction may remove, while another replica catches up from a snapshot.
    pub(super) retained_after: Option<LogIndex>,
}

impl<F: Files> Group<F> {
    /// Adds a new snapshot of the state machine to `batch`, and removes entries from the log that
    /// the snapshot contains. Returns false if the snapshot is not needed, because there is a newer
    /// one.
    ///
    /// Entries that other nodes still need stay in the log. But if the log is full, at least the
    /// older half of the entries is removed.
    ///
    /// # Errors
    ///
    /// If the log cannot be read.
    pub(crate) fn compact(
        &mut self,
        batch: &mut Batch,
        snapshot: &Snapshot,
        is_log_full: bool,
    ) -> Result<bool, StorageError> {
        let last = self.node.storage().last_snapshot()?;
        if last.is_some_and(|last| last.last_included >= snapshot.last_included) {
            return Ok(false);
        }
        let Some(unneeded) = self.unneeded(batch, snapshot, is_log_full)? else {
            return Ok(false);
        };
        let id = self.node.storage().id();
        write_snapshot(batch, id, snapshot, unneeded);
        Ok(true)
    }

    /// Removes entries from the log after a state machine with its own disk has made all changes up
    /// to `position` durable. Adds the removal to `batch`. No snapshot is needed, because the state
    /// machine itself stores the state.
    ///
    /// Removes at least the older half of the entries up to `position`, even if other nodes still
    /// need them. Returns false and removes nothing if there is a newer snapshot, or if an earlier
    /// call has removed all these entries.
    ///
    /// # Errors
    ///
    /// If the log cannot be read.
    pub(crate) fn compact_durable(
        &mut self,
        batch: &mut Batch,
        position: &Snapshot,
    ) -> Result<bool, StorageError> {
        // A state machine that cannot write repeats its position. Each record of it would fill the
        // log, and cause the next save.
        let is_known = self.compaction.saved == position.last_included
            && self.log_start() >= self.compaction.saved.index.0
            && self.node.storage().last_snapshot()?.is_none();
        if is_known {
            return Ok(false);
        }
        let Some(unneeded) = self.unneeded(batch, position, true)? else {
            return Ok(false);
        };
        let id = self.node.storage().id();
        write_durable(batch, id, unneeded);
        write_on_disk(batch, id, position.last_included, &position.conf_state);
        Ok(true)
    }

    /// Returns the last entry that can be removed from the log as soon as the state in `snapshot`
    /// is durable. Returns `None` if there is a newer snapshot. Otherwise it records the snapshot
    /// as the last saved state, and prepares the removal in `batch`. With `is_log_full`, the older
    /// half goes even if followers still need it.
    fn unneeded(
        &mut self,
        batch: &mut Batch,
        snapshot: &Snapshot,
        is_log_full: bool,
    ) -> Result<Option<LogId>, StorageError> {
        let storage = self.node.storage();
        let last = snapshot.last_included.index;
        let first = storage.first_index()?;
        let is_old = last.next() < first || snapshot.last_included < self.compaction.saved;
        if is_old || self.pipeline.has_snapshot() {
            // The newer snapshot may not be durable yet. Then the storage does not return it.
            return Ok(None);
        }
        self.compaction.saved = snapshot.last_included;
        let needed = self.node.needed_log_start().previous();
        let middle = LogIndex(first.0.midpoint(last.0));
        let unneeded = if is_log_full {
            needed.max(middle).min(last)
        } else {
            needed.min(last).max(first.previous())
        };
        self.prepare_removal(batch, unneeded).map(Some)
    }

    /// Returns the entry up to which entries can be removed, at most `index`. Adds to `batch` what
    /// must be written before their removal.
    fn prepare_removal(
        &mut self,
        batch: &mut Batch,
        index: LogIndex,
    ) -> Result<LogId, StorageError> {
        let storage = self.node.storage();
        let index = index.min(self.compaction.retained_after.unwrap_or(index));
        let mut index = index.max(storage.first_index()?.previous());
        let term = loop {
            match storage.term(index) {
                // Another thread has just written an earlier removal.
                Err(StorageError::Compacted) => {
                    index = index.max(storage.first_index()?.previous())
                }
                term => break term?,
            }
        };
        planted!(CommitBehind => return Ok(LogId { term, index }));
        if storage.hard_state().commit_index < index {
            // The log must not begin after the commit index.
            batch.set_hard_state(storage.id(), self.node.hard_state_for_compaction());
        }
        Ok(LogId { term, index })
    }

    /// Removes the entries up to `index` from the log, if the last saved state contains them.
    /// Returns false if the state has to be saved again first.
    pub(crate) fn compact_to(
        &mut self,
        batch: &mut Batch,
        index: LogIndex,
    ) -> Result<bool, StorageError> {
        let is_saved = index <= self.compaction.saved.index;
        planted!(UnsavedCompaction => let is_saved = true);
        if !is_saved || self.pipeline.has_snapshot() {
            return Ok(false);
        }
        let last = self.prepare_removal(batch, index)?;
        batch.cut(self.node.storage().id(), last);
        Ok(true)
    }

    /// Sets whether the leader may send its last snapshot to a replica that has joined after this
    /// snapshot was taken. The storage then adds the receiver to the members of the snapshot, as a
    /// learner. This is needed while the group may write no newer snapshot.
    pub(crate) fn set_final_snapshot(&mut self, is_final: bool) {
        if self.node.storage().has_final_snapshot != is_final {
            self.node.storage_mut().has_final_snapshot = is_final;
        }
    }

    /// Sets whether the next transfer uses a file, even if the state machine wants streams.
    pub(crate) fn set_needs_file(&mut self, needs_file: bool) {
        if self.node.storage().needs_file != needs_file {
            self.node.storage_mut().needs_file = needs_file;
        }
    }

    /// Keeps the entries after `index` in the log, because another replica needs them after its
    /// snapshot. `None` ends this.
    pub(crate) const fn retain_after(&mut self, index: Option<LogIndex>) {
        self.compaction.retained_after = index;
    }

    /// Paces followers that catch up: until the next call, each listed one gets only the entries
    /// before its index from the disk. Returns whether this has replaced earlier limits, so that
    /// there may be more to send.
    pub(crate) fn send_only_before(&mut self, ends: Box<[(NodeId, LogIndex)]>) -> bool {
        if ends == self.node.storage().ends {
            return false;
        }
        let earlier = std::mem::replace(&mut self.node.storage_mut().ends, ends);
        for &(to, _) in &earlier {
            // The Raft node then requests the entries again that the old limit has withheld.
            self.node.on_entries_fetched(Purpose::Send(to));
        }
        !earlier.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use almadia::{ConfState, Config};
    use bytes::Bytes;

    use super::*;
    use crate::log::{Directory, GroupId, Log, Options};
    use crate::machine::Origin;
    use crate::storage::GroupStorage;

    #[test]
    fn a_repeated_position_is_not_written_again() {
        let (folder, me) = (tempfile::tempdir().unwrap(), NodeId::new(1).unwrap());
        let files = Directory::open(folder.path()).unwrap();
        let mut log = Log::open(files, Options::default()).unwrap();
        let members = ConfState::of_voters([me]);
        let storage = GroupStorage::new(log.group(GroupId(2)), members.clone());
        let (config, origin) = (
            Config::builder(me).build().unwrap(),
            Origin {
                replica: 1,
                start: 1,
            },
        );
        let mut group = Group::open(config, storage, origin, Arc::default(), 100, None).unwrap();
        group.campaign();
        for _ in 0..4 {
            let mut batch = Batch::default();
            if let Some(number) = group.work(&mut batch).unwrap().written {
                log.write(&batch).unwrap();
                group.written(number).unwrap();
            }
        }
        let position = Snapshot {
            last_included: group.node.last_log(),
            conf_state: members,
            data: Bytes::new(),
        };
        for is_new in [true, false] {
            let mut batch = Batch::default();
            assert_eq!(
                group.compact_durable(&mut batch, &position).unwrap(),
                is_new
            );
            log.write(&batch).unwrap();
        }
        assert_eq!(group.log_start(), 1);
    }
}
