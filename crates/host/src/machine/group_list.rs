//! The list of all further groups of a cluster. It is a part of the state of the first group.
//!
//! It lists the groups that run on all hosts, and remembers those that were deleted, or that the
//! catalog has adopted as placed groups.
//!
//! A state machine on a disk stores the list in its position, with each transaction. A long list is
//! in the file `groups` instead, and the position contains only a [`FilePrefix`].

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

use almadia::NodeId;

use super::group_file::{self, FilePrefix, GroupFile, ListedState};
use crate::files::Files;
use crate::log::GroupId;
use crate::membership::ReplicaId;

/// The changes in the list of groups. After a snapshot, it repeats the earlier ones.
#[derive(Default, PartialEq)]
pub(crate) struct GroupListChanges {
    /// Each new group, and whether it was created before this replica has joined.
    pub(crate) created: Vec<(GroupId, bool)>,
    pub(crate) deleted: Vec<GroupId>,
    pub(crate) adopted: Vec<GroupId>,
    /// The groups of which a recovery has found no data.
    pub(crate) forgotten: Vec<GroupId>,
}

/// The list is empty in all groups except one, and then takes no memory.
#[derive(Debug, Default)]
pub(crate) struct GroupList(Option<Box<ListContent>>);

#[derive(Debug, Default)]
struct ListContent {
    ids: Ids,
    /// The groups that have changed since the last [`GroupListChanges`].
    unreported: Vec<GroupId>,
    /// The part of the list that is in its file, and the groups that have changed since.
    filed: Option<FiledPart>,
}

#[derive(Debug)]
struct FiledPart {
    prefix: FilePrefix,
    unwritten: Vec<GroupId>,
}

#[derive(Debug, Default)]
pub(crate) struct Ids {
    /// The first voters of each existing group.
    pub(crate) created: BTreeMap<GroupId, Arc<[NodeId]>>,
    /// These ids cannot be used again, because a host that was away may still have the old data.
    pub(crate) deleted: BTreeSet<GroupId>,
    /// These groups have become placed groups.
    pub(crate) adopted: BTreeSet<GroupId>,
}

pub(crate) static NO_IDS: Ids = Ids {
    created: BTreeMap::new(),
    deleted: BTreeSet::new(),
    adopted: BTreeSet::new(),
};

impl Ids {
    /// Returns whether a group exists, was deleted, or has become a placed group. Returns `None`
    /// for an unknown id.
    fn state_of(&self, id: GroupId) -> Option<ListedState> {
        match self.created.get(&id) {
            Some(voters) => Some(ListedState::Created(
                voters.iter().copied().map(ReplicaId::of).collect(),
            )),
            None if self.deleted.contains(&id) => Some(ListedState::Deleted),
            None => self.adopted.contains(&id).then_some(ListedState::Adopted),
        }
    }
}

impl GroupList {
    pub(crate) fn ids(&self) -> &Ids {
        self.0.as_ref().map_or(&NO_IDS, |it| &it.ids)
    }

    /// Returns the number of all listed ids, including deleted and adopted ones.
    pub(crate) fn count(&self) -> usize {
        let ids = self.ids();
        ids.created.len() + ids.deleted.len() + ids.adopted.len()
    }

    /// Records what has happened to a group. Also queues the change for `take_changes`, and for the
    /// file if there is one.
    pub(crate) fn set(&mut self, id: GroupId, listed: ListedState) {
        let content = self.0.get_or_insert_default();
        let ids = &mut content.ids;
        ids.created.remove(&id);
        match listed {
            ListedState::Created(voters) => {
                let voters: Arc<[_]> = voters.into_iter().filter_map(ReplicaId::node).collect();
                // Most groups have the voters of their neighbor.
                let neighbor = ids
                    .created
                    .range(..id)
                    .next_back()
                    .map(|(_, voters)| voters);
                let same = neighbor.filter(|it| **it == voters).cloned();
                ids.created.insert(id, same.unwrap_or(voters));
            }
            ListedState::Deleted => drop(ids.deleted.insert(id)),
            ListedState::Adopted => drop(ids.adopted.insert(id)),
        }
        content.unreported.push(id);
        if let Some(filed) = &mut content.filed {
            filed.unwritten.push(id);
        }
    }

    /// Removes a group that is not deleted, as if it had never existed, and queues this for
    /// `take_changes`. The file has no record for such a change, so the list stops using it.
    pub(crate) fn forget(&mut self, id: GroupId) {
        let content = self.0.get_or_insert_default();
        content.ids.created.remove(&id);
        content.ids.adopted.remove(&id);
        content.unreported.push(id);
        content.filed = None;
    }

    /// Makes `take_changes` report the groups that only the `earlier` list has, after a snapshot
    /// has replaced that list. The snapshot may have skipped the recovery entry that removed them.
    pub(super) fn report_missing_from(&mut self, earlier: &Self) {
        for &id in earlier.ids().created.keys() {
            if self.ids().state_of(id).is_none() {
                self.0.get_or_insert_default().unreported.push(id);
            }
        }
    }

    /// Returns the existing groups for a change outside of the log. The file no longer describes
    /// them afterwards.
    pub(crate) fn rewrite(&mut self) -> &mut BTreeMap<GroupId, Arc<[NodeId]>> {
        let content = self.0.get_or_insert_default();
        content.filed = None;
        &mut content.ids.created
    }

    /// Returns the changes since the last call. `replica` is the id of this replica. A new group is
    /// flagged if that replica is not among its first voters.
    pub(super) fn take_changes(&mut self, replica: ReplicaId) -> GroupListChanges {
        let mut changes = GroupListChanges::default();
        let changed = self.0.as_mut().map(|it| std::mem::take(&mut it.unreported));
        for id in changed.into_iter().flatten() {
            match self.ids().state_of(id) {
                Some(ListedState::Created(voters)) => {
                    changes.created.push((id, !voters.contains(&replica)))
                }
                Some(ListedState::Deleted) => changes.deleted.push(id),
                Some(ListedState::Adopted) => changes.adopted.push(id),
                None => changes.forgotten.push(id),
            }
        }
        changes
    }

    pub(super) fn has_file(&self) -> bool {
        self.0.as_ref().is_some_and(|it| it.filed.is_some())
    }

    /// Returns the prefix of the file, if the file contains the whole list.
    pub(crate) fn file_prefix(&self) -> Option<FilePrefix> {
        let filed = self.0.as_ref()?.filed.as_ref()?;
        filed.unwritten.is_empty().then_some(filed.prefix)
    }

    /// Creates an empty file, and marks all groups as unwritten. `update_file` then writes them.
    pub(super) fn begin_file(&mut self, file: &GroupFile) -> io::Result<()> {
        let ListContent { ids, filed, .. } = &mut **self.0.get_or_insert_default();
        let all = ids.created.keys().chain(&ids.deleted).chain(&ids.adopted);
        *filed = Some(FiledPart {
            prefix: file.create()?,
            unwritten: all.copied().collect(),
        });
        Ok(())
    }

    /// Appends the unwritten changes to the file, durably. Does nothing if the list has no file.
    pub(super) fn update_file(&mut self, file: &GroupFile) -> io::Result<()> {
        let Some(ListContent { ids, filed, .. }) = self.0.as_deref_mut() else {
            return Ok(());
        };
        if let Some(filed) = filed.as_mut().filter(|filed| !filed.unwritten.is_empty()) {
            let record = |&id: &GroupId| Some((id, ids.state_of(id)?));
            filed.prefix = file.append(filed.prefix, filed.unwritten.iter().filter_map(record))?;
            filed.unwritten = Vec::new();
        }
        Ok(())
    }

    /// Rebuilds the list from the prefix of the file that a stored position refers to.
    pub(super) fn read_file(files: &impl Files, prefix: FilePrefix) -> io::Result<Self> {
        let mut list = Self::default();
        for (id, listed) in group_file::read(files, prefix)? {
            list.set(id, listed);
        }
        let content = list.0.get_or_insert_default();
        // The file can have several records for a group, but `take_changes` should report it once.
        content.unreported.sort_unstable();
        content.unreported.dedup();
        content.filed = Some(FiledPart {
            prefix,
            unwritten: Vec::new(),
        });
        Ok(list)
    }
}
