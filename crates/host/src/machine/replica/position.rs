//! The position that a state machine on a disk stores with each transaction.
//!
//! It contains the last applied entry and all replicated data of the host, including the list of
//! groups. A long list is in the file `groups` instead. The position then contains only the length
//! and the checksum of a prefix of that file.

use std::io;
use std::sync::Arc;

use almadia::Snapshot;
use almadia_proto::Decode;

use super::Replica;
use crate::error::replica::ReplicaError;
use crate::machine::Machine;
use crate::machine::group_file::GroupFile;
use crate::machine::state::ReplicatedState;

impl<M: Machine> Replica<M> {
    /// Returns whether the position on the disk of the state machine lacks applied entries. Only
    /// commands update this position. So without [`store_position`](Self::store_position), other
    /// entries at the end of the log could never be removed.
    pub(crate) fn is_position_old(&self) -> bool {
        M::HAS_DISK && self.pending.is_empty() && self.stored < self.state.last_applied
    }

    /// Makes a state machine with its own disk store the current position, in a transaction without
    /// commands.
    pub(crate) fn store_position(&mut self) -> Result<(), ReplicaError> {
        self.shorten_position();
        let position = self.state.position();
        let stored = self.machine.apply_all(&[], |_| position);
        stored.map_err(ReplicaError::Disk)?;
        self.stored = self.state.last_applied;
        Ok(())
    }

    /// Lets a replica that was just opened keep its list of groups in this file. If the stored
    /// position already refers to the file, loads that part of it.
    pub(crate) fn use_group_file(&mut self, file: Arc<GroupFile>) -> Result<(), ReplicaError> {
        if let Some(prefix) = self.state.groups.file_prefix() {
            file.resume(prefix).map_err(ReplicaError::GroupFile)?;
        }
        self.group_file = Some(file);
        Ok(())
    }

    /// Moves the changes of a long list of groups into their file. If that fails, the next position
    /// contains the whole list.
    pub(super) fn shorten_position(&mut self) {
        if let Err(error) = self.file_groups() {
            tracing::debug!(%error, "the file `groups` cannot be written");
        }
    }

    /// Returns the position on the disk of the state machine, if it has one.
    pub(super) fn stored_position(&self) -> Result<Option<Snapshot>, ReplicaError> {
        let position = self.machine.stored_position()?.map(Snapshot::decode);
        position
            .transpose()
            .map_err(|_| ReplicaError::UnknownSnapshot)
    }

    /// Returns whether the stored position needs the file `groups`.
    fn refers_to_file(&self) -> Result<bool, ReplicaError> {
        let Some(position) = self.stored_position()? else {
            return Ok(false);
        };
        let prefix = ReplicatedState::default().read_position(&mut &*position.data)?;
        Ok(prefix.is_some())
    }

    /// Writes the changes in the list of groups to the file `groups`. Begins this file when the
    /// list has become too long for a position.
    fn file_groups(&mut self) -> io::Result<()> {
        let Some(file) = &self.group_file else {
            return Ok(());
        };
        if !self.state.groups.has_file() && file.is_wanted_for(self.state.groups.count()) {
            // A recovery ends the use of the file, before the next position is stored.
            if self.refers_to_file().map_err(io::Error::other)? {
                return Ok(());
            }
            // The stored position has its own list. But a crash could bring back an earlier one,
            // which refers to the old file.
            self.machine.make_durable()?;
            self.state.groups.begin_file(file)?;
        }
        self.state.groups.update_file(file)
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read;

    use bytes::Bytes;

    use super::*;
    use crate::files::AnyFiles;
    use crate::log::{Directory, GroupId};
    use crate::machine::{Command, DiskStateMachine, OnDisk, Task};
    use crate::snapshots::Snapshots;

    #[derive(Default)]
    struct Stored {
        position: Bytes,
        can_flush: bool,
    }

    impl DiskStateMachine for Stored {
        type Output = ();

        fn apply(
            &mut self,
            _: &[Command<'_>],
            finish: impl FnOnce(Vec<()>) -> Bytes,
        ) -> io::Result<()> {
            self.position = finish(Vec::new());
            Ok(())
        }

        fn position(&self) -> io::Result<Option<Bytes>> {
            Ok(Some(self.position.clone()).filter(|it| !it.is_empty()))
        }

        fn flush(&self) -> io::Result<()> {
            self.can_flush
                .then_some(())
                .ok_or_else(|| io::ErrorKind::StorageFull.into())
        }

        fn snapshot(&self) -> io::Result<Box<dyn Read + Send>> {
            Ok(Box::new(&b"state"[..]))
        }

        fn restore(&mut self, from: &mut dyn Read, position: &[u8]) -> io::Result<()> {
            from.read_exact(&mut [0; 5])?;
            self.position = Bytes::copy_from_slice(position);
            Ok(())
        }
    }

    #[test]
    fn a_damaged_snapshot_gives_no_position_to_a_state_machine_that_skips_its_end() {
        let directory = tempfile::tempdir().unwrap();
        let snapshots = Snapshots::open(Directory::open(directory.path()).unwrap()).unwrap();
        let [mut sender, mut receiver] = [(); 2].map(|()| Replica::new(OnDisk(Stored::default())));
        sender.continue_with(almadia::ConfState::default());
        let ((snapshot, mut content), group) = (sender.snapshot().unwrap(), GroupId(2));
        snapshots
            .write(group, snapshot.last_included, &mut content)
            .unwrap();
        let mut paths = std::fs::read_dir(directory.path())
            .unwrap()
            .map(|it| it.unwrap().path());
        let path = paths
            .find(|it| it.extension().is_some_and(|it| it == "snapshot"))
            .unwrap();
        let mut bytes = std::fs::read(&path).unwrap();
        // The checksum follows the state.
        *bytes.iter_mut().nth_back(4).unwrap() ^= 1;
        std::fs::write(&path, bytes).unwrap();
        let task = Task::Restore(Box::new(snapshot));
        let error = receiver
            .perform(&task, (group, &snapshots), drop)
            .unwrap_err();
        assert!(error.is_lost_state(), "{error}");
        assert!(receiver.machine.position.is_empty());
    }

    #[test]
    fn a_position_lists_the_groups_while_their_file_cannot_be_used() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("groups");
        let files = Directory::open(directory.path()).unwrap();
        let file = Arc::new(GroupFile::new(AnyFiles::new(files.clone()), 10));
        let mut replica = Replica::new(OnDisk(Stored::default()));
        replica.group_file = Some(Arc::clone(&file));
        (2..1000).for_each(|id| drop(replica.state.create_group(GroupId(id))));
        let is_short = |replica: &mut Replica<OnDisk<Stored>>| {
            replica.store_position().unwrap();
            replica.machine.position.len() < 500
        };
        assert!(!is_short(&mut replica));
        assert!(!path.exists(), "an old file is replaced without a flush");
        replica.machine.0.can_flush = true;
        assert!(is_short(&mut replica));
        let content = std::fs::read(&path).unwrap();
        replica.state.groups.forget(GroupId(3));
        assert!(!is_short(&mut replica));
        assert!(
            std::fs::read(&path).unwrap() == content,
            "a file is replaced while a position needs it"
        );
        assert!(is_short(&mut replica));
        crate::files::Files::remove(&files, "groups").unwrap();
        assert!(replica.state.delete_group(GroupId(2)));
        assert!(!is_short(&mut replica));
    }
}
