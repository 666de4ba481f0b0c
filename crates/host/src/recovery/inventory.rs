//! Reads what a host has stored. This changes nothing, and needs no state machine.
//!
//! The result is the *inventory* of the host, from which a recovery chooses the best copy of each group. A *lineup* is a Raft membership,
//! and a `LogExtent` describes the extent of a log. The *mark* of a placed replica stores its id, name and kind. A *hold* stores the term in
//! which a recovery has frozen a replica, and `recovery_term_of` rounds a term down to that of the last recovery.

use std::collections::BTreeSet;
use std::sync::Arc;

use almadia::{ConfState, LogIndex, Membership, NodeId, Payload, Snapshot, StorageError};
use bytes::Bytes;

use super::protocol::{Failure, Inventory, StoredMembership, StoredReplica, failed};
use crate::files::AnyFiles;
use crate::log::{GroupId, GroupLog};
use crate::machine::{child_in, first_voters, reset_in};
use crate::membership::{FIRST_GROUP, HostId, Members, ReplicaId, recovery_term_of};
use crate::placement::read_replica_metadata;
use crate::small::SortedMap;
use crate::snapshots::Snapshots;
use crate::storage::{
    GroupStorage, LogExtent, entries_from, is_temporary, is_to_recover, read_acted_index,
    read_diverged, read_first_voters, read_on_disk, read_recovery_freeze,
};

/// The files of a host.
#[derive(Clone)]
pub(super) struct Disk {
    pub(super) me: HostId,
    pub(super) log: GroupLog<AnyFiles>,
    pub(super) snapshots: Arc<Snapshots<AnyFiles>>,
}

/// What an open replica knows beyond its files.
pub(super) struct OpenReplica {
    /// The members after the entry at this index.
    pub(super) members: (LogIndex, ConfState),
    pub(super) commit: LogIndex,
    pub(super) applied: LogIndex,
    pub(super) has_disk: bool,
    pub(super) is_working: bool,
}

/// What a host knows beyond its files.
#[derive(Default)]
pub(super) struct InMemoryState {
    /// Everything that does not come from the files.
    pub(super) inventory: Inventory,
    pub(super) open: SortedMap<GroupId, OpenReplica>,
    /// The groups on all hosts with their first voters, even if they have no data here.
    pub(super) listed: SortedMap<GroupId, Bytes>,
    /// The groups whose data is being removed.
    pub(super) leaving: BTreeSet<GroupId>,
    /// The groups whose last opening has needed a damaged snapshot.
    pub(super) without_state: BTreeSet<GroupId>,
}

fn ids(nodes: &[NodeId]) -> Vec<ReplicaId> {
    nodes.iter().copied().map(ReplicaId::of).collect()
}

fn stored_membership(members: &Membership) -> StoredMembership {
    StoredMembership {
        voters: ids(members.incoming()),
        outgoing: ids(members.outgoing()),
        learners: ids(members.learners()),
    }
}

/// Returns the position and the members of the last snapshot that the log has recorded, without reading its file.
pub(super) fn last_snapshot(log: &GroupLog<AnyFiles>) -> Result<Option<Snapshot>, Failure> {
    let storage = GroupStorage::new(log.clone(), ConfState::default());
    storage.last_snapshot().map_err(failed)
}

/// The result of reading the entries of a replica.
struct LogScan {
    memberships: Vec<StoredMembership>,
    names: Members,
    /// The index of each command that completes a split, and its child.
    splits: Vec<(LogIndex, GroupId)>,
    is_intact: bool,
}

/// Reads the log from `first` on, and collects its splits and the memberships from `commit` to its end.
/// `base` is a known membership with its index. A damaged entry ends the scan and clears `is_intact`; other read errors are returned.
fn scan(
    log: &GroupLog<AnyFiles>,
    base: Option<(LogIndex, ConfState)>,
    (first, commit): (LogIndex, LogIndex),
) -> Result<LogScan, StorageError> {
    let after = base.as_ref().map_or(LogIndex::ZERO, |it| it.0);
    let mut members = base.and_then(|it| Membership::try_from(&it.1).ok());
    // The membership is unknown if it is empty, or if changes between `base` and `first` could be missing.
    members.take_if(|it| it.is_empty() || after.next() < first);
    let mut scan = LogScan {
        memberships: Vec::from_iter(members.as_ref().map(stored_membership)),
        names: Members::default(),
        splits: Vec::new(),
        is_intact: true,
    };
    for entries in entries_from(log, first) {
        let entries = match entries {
            Err(StorageError::Other(error)) if !is_temporary(&*error) => {
                scan.is_intact = false;
                break;
            }
            entries => entries?,
        };
        let splits = entries.iter().filter_map(|it| match &it.payload {
            Payload::Data(data) => Some((it.id.index, child_in(data)?)),
            Payload::Change(_) => None,
        });
        scan.splits.extend(splits);
        // The Raft node can have applied a change whose names the state machine still lacks.
        for entry in &entries {
            match &entry.payload {
                Payload::Change(change) => scan.names.changed(change),
                Payload::Data(data) => {
                    if let Some(census) = reset_in(data).and_then(|it| it.cluster) {
                        scan.names.known.extend(census.hosts);
                    }
                }
            }
        }
        for entry in entries.iter().filter(|it| it.id.index > after) {
            // A reset is the entry with which a recovery replaces the whole membership.
            members = match &entry.payload {
                // An impossible change has no effect.
                Payload::Change(change) => members.map(|it| it.changed(change).unwrap_or(it)),
                Payload::Data(data) => match reset_in(data) {
                    Some(reset) => Membership::try_from(&reset.conf_state()).ok(),
                    None => continue,
                },
            };
            if entry.id.index <= commit {
                scan.memberships.clear();
            }
            scan.memberships
                .extend(members.as_ref().map(stored_membership));
        }
    }
    Ok(scan)
}

impl Disk {
    /// Returns the size of a snapshot, or `None` if it is damaged. Only a closed replica depends on the file, so only its file is read.
    fn check_snapshot(
        &self,
        id: GroupId,
        snapshot: &Snapshot,
        is_open: bool,
    ) -> Result<Option<u64>, Failure> {
        let last = snapshot.last_included;
        match is_open {
            true => Ok(Some(
                self.snapshots.open_file(id, last).map_or(0, |it| it.0),
            )),
            false => Ok(self.snapshots.check(id, last).map_err(failed)?.ok()),
        }
    }

    /// Builds the inventory item of this host's replica of a group: the extent of its log, its memberships, and whether it is usable.
    /// Also returns the names of the hosts that the membership changes in the log mention.
    fn describe(
        &self,
        id: GroupId,
        in_memory: &InMemoryState,
    ) -> Result<(StoredReplica, Members), Failure> {
        let (log, open) = (self.log.other(id), in_memory.open.get(&id));
        // `on_disk` is the recorded position of a state machine that keeps its own data on a disk.
        let (snapshot, on_disk, start) =
            (last_snapshot(&log)?, read_on_disk(&log), log.begins_after());
        let first = read_first_voters(&log).or_else(|| in_memory.listed.get(&id).cloned());
        let first = first_voters(&first.unwrap_or_default());
        let positions = snapshot.iter().chain(&on_disk);
        let stored = positions
            .map(|it| (it.last_included.index, it.conf_state.clone()))
            .max_by_key(|it| it.0);
        // A Raft node gets the members of a snapshot only when its state machine has restored it.
        let has_restored = |it: &&OpenReplica| {
            snapshot
                .iter()
                .all(|file| file.last_included.index <= it.applied)
        };
        let base = open
            .filter(has_restored)
            .map(|it| it.members.clone())
            .or(stored)
            .unwrap_or((LogIndex::ZERO, first.clone()));

        let mut extent = LogExtent::of(&log).map_err(failed)?;
        // A state machine has applied only committed entries.
        let known = open.map_or(base.0, |it| it.commit).0;
        extent.committed = extent.committed.max(known.min(extent.index));
        let applied = open.map_or(base.0, |it| it.applied);
        // An open replica needs only its unapplied entries, and a closed one may need all.
        let from = open
            .map_or(start.index, |_| applied.max(start.index))
            .next();
        let scan = scan(&log, Some(base), (from, LogIndex(extent.committed))).map_err(failed)?;

        let file = snapshot
            .as_ref()
            .map(|it| self.check_snapshot(id, it, open.is_some()))
            .transpose()?;
        // A log that was compacted without a snapshot belongs to a state machine on a disk.
        let lacks_file = snapshot.is_none() && start.index > LogIndex::ZERO;
        let has_disk = open.map_or(on_disk.is_some() || lacks_file, |it| it.has_disk);
        // If that disk has reached the snapshot, damage to the file does not affect the state.
        let is_restored = snapshot
            .zip(on_disk)
            .is_some_and(|(file, it)| it.last_included >= file.last_included);
        let (is_damaged, is_diverged) = (file == Some(None), read_diverged(&log).is_some());
        let name_and_kind = read_replica_metadata(&log);
        let hold = read_recovery_freeze(&log).map_or(0, |it| it.term);
        let unapplied = scan.splits.iter().filter(|it| it.0 > applied);
        let stored = StoredReplica {
            host: self.me,
            replica: name_and_kind
                .as_ref()
                .map_or(self.me.member(), |it| it.replica),
            is_inert: name_and_kind.as_ref().is_some_and(|it| it.is_inert),
            name_and_kind: name_and_kind.map(|it| (it.name, it.kind)),
            first_voters: ids(&first.voters),
            extent,
            begins_after: start.into(),
            recovery_term: hold.max(recovery_term_of(log.hard_state().current_term.0)),
            memberships: scan.memberships,
            children: Vec::from_iter(unapplied.map(|it| it.1).filter(|&it| it != id)),
            has_log: scan.is_intact,
            has_state: !is_damaged || has_disk && !in_memory.without_state.contains(&id),
            is_state_suspect: is_diverged || is_damaged && !is_restored,
            has_disk,
            is_running: open.is_some(),
            is_working: open.is_some_and(|it| it.is_working),
            can_send: open.is_some() && !is_diverged || !lacks_file && !is_damaged,
            size_bytes: file.flatten().unwrap_or(0) + log.size_bytes(),
        };
        Ok((stored, scan.names))
    }

    /// Adds the stored replicas to the inventory in `in_memory`: that of the group `only`, or else all. Reads each one up to three times.
    pub(super) fn inventory(
        &self,
        mut in_memory: InMemoryState,
        only: Option<GroupId>,
    ) -> Result<Inventory, Failure> {
        let mut inventory = std::mem::take(&mut in_memory.inventory);
        let mut groups = BTreeSet::from_iter(self.log.groups());
        groups.extend(in_memory.listed.keys().chain(in_memory.open.keys()));
        groups.retain(|it| *it >= FIRST_GROUP && only.is_none_or(|only| only == *it));
        // This omits the groups that are being removed, and those that an earlier release has marked for a recovery at their next opening.
        groups
            .retain(|&it| !in_memory.leaving.contains(&it) && !is_to_recover(&self.log.other(it)));
        for id in groups {
            // The log of a working group can change while it is read.
            let describe = |_| self.describe(id, &in_memory);
            let (stored, names) = self
                .describe(id, &in_memory)
                .or_else(describe)
                .or_else(describe)?;
            inventory.replicas.push(stored);
            let names = names.known.into_iter().filter(|_| id == FIRST_GROUP);
            inventory.names.extend(names);
        }
        // This is the highest index of the catalog on which this host has acted.
        inventory.acted_index = read_acted_index(&self.log).unwrap_or(0);
        inventory.set_aside = self.snapshots.files_set_aside().map_err(failed)?;
        Ok(inventory)
    }
}
