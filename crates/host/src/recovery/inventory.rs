//! Reads what a host has stored. This changes nothing, and needs no state machine.
//!
//! A recovery chooses the best copy of each group from the inventories of all remaining hosts.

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

/// Returns the position and the members of the last snapshot that the log has recorded, without
/// reading its file.
pub(super) fn last_snapshot(log: &GroupLog<AnyFiles>) -> Result<Option<Snapshot>, Failure> {
    let storage = GroupStorage::new(log.clone(), ConfState::default());
    storage.last_snapshot().map_err(failed)
}

/// Returns the latest membership of a replica that is known without reading its entries, with its
/// index. `open` is the running replica, and `snapshot` its last snapshot. `on_disk` is the
/// recorded position of a state machine with its own disk. Returns `None` if all three are missing.
fn last_known_members(
    open: Option<&OpenReplica>,
    snapshot: Option<&Snapshot>,
    on_disk: Option<&Snapshot>,
) -> Option<(LogIndex, ConfState)> {
    // A Raft node gets the members of a snapshot only when its state machine has restored it.
    let has_restored =
        |open: &&OpenReplica| snapshot.is_none_or(|file| file.last_included.index <= open.applied);
    if let Some(open) = open.filter(has_restored) {
        return Some(open.members.clone());
    }
    let positions = snapshot.into_iter().chain(on_disk);
    let last = positions.max_by_key(|position| position.last_included.index)?;
    Some((last.last_included.index, last.conf_state.clone()))
}

/// The result of reading the entries of a replica.
struct LogScan {
    memberships: Vec<StoredMembership>,
    names: Members,
    /// The index of each command that completes a split, and its child.
    splits: Vec<(LogIndex, GroupId)>,
    is_intact: bool,
}

/// Reads the log from `first` on, and collects its splits and the memberships from `commit` to its
/// end. `base` is a known membership with its index. A damaged entry ends the scan and clears
/// `is_intact`; other read errors are returned.
fn scan(
    log: &GroupLog<AnyFiles>,
    base: Option<(LogIndex, ConfState)>,
    first: LogIndex,
    commit: LogIndex,
) -> Result<LogScan, StorageError> {
    let after = base.as_ref().map_or(LogIndex::ZERO, |(index, _)| *index);
    let mut members = base.and_then(|(_, members)| Membership::try_from(&members).ok());
    // The membership is unknown if it is empty, or if changes between `base` and `first` could be
    // missing.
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
                    if let Some(cluster) = reset_in(data).and_then(|it| it.cluster) {
                        scan.names.known.extend(cluster.hosts);
                    }
                }
            }
        }
        for entry in entries.iter().filter(|it| it.id.index > after) {
            // The reset entry of a recovery replaces the whole membership.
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
    /// Returns the size of a snapshot, or `None` if it is damaged. Only a closed replica depends on
    /// the file, so only its file is read.
    fn check_snapshot(
        &self,
        id: GroupId,
        snapshot: &Snapshot,
        is_open: bool,
    ) -> Result<Option<u64>, Failure> {
        let last = snapshot.last_included;
        if is_open {
            Ok(Some(
                self.snapshots
                    .open_file(id, last)
                    .map_or(0, |(size, _)| size),
            ))
        } else {
            Ok(self.snapshots.check(id, last).map_err(failed)?.ok())
        }
    }

    /// Builds the inventory item of this host's replica of a group: the extent of its log, its
    /// memberships, and whether it is usable. Also returns the names of the hosts that the
    /// membership changes in the log mention.
    fn describe(
        &self,
        id: GroupId,
        in_memory: &InMemoryState,
    ) -> Result<(StoredReplica, Members), Failure> {
        let log = self.log.other(id);
        let open = in_memory.open.get(&id);
        // `on_disk` is the recorded position of a state machine that keeps its own data on a disk.
        let snapshot = last_snapshot(&log)?;
        let on_disk = read_on_disk(&log);
        let start = log.begins_after();
        let first = read_first_voters(&log).or_else(|| in_memory.listed.get(&id).cloned());
        let first = first_voters(&first.unwrap_or_default());
        let base = last_known_members(open, snapshot.as_ref(), on_disk.as_ref());
        let base = base.unwrap_or((LogIndex::ZERO, first.clone()));

        let mut extent = LogExtent::of(&log).map_err(failed)?;
        // A state machine has applied only committed entries.
        let (base_index, _) = base;
        let known = open.map_or(base_index, |it| it.commit).0;
        extent.committed = extent.committed.max(known.min(extent.index));
        let applied = open.map_or(base_index, |it| it.applied);
        // An open replica needs only its unapplied entries, and a closed one may need all.
        let from = open
            .map_or(start.index, |_| applied.max(start.index))
            .next();
        let scan = scan(&log, Some(base), from, LogIndex(extent.committed)).map_err(failed)?;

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
        let is_damaged = file == Some(None);
        let is_diverged = read_diverged(&log).is_some();
        let metadata = read_replica_metadata(&log);
        let freeze_term = read_recovery_freeze(&log).map_or(0, |it| it.term);
        let unapplied = scan.splits.iter().filter(|(index, _)| *index > applied);
        let stored = StoredReplica {
            host: self.me,
            replica: metadata.as_ref().map_or(self.me.member(), |it| it.replica),
            is_inert: metadata.as_ref().is_some_and(|it| it.is_inert),
            name_and_kind: metadata.map(|it| (it.name, it.kind)),
            first_voters: ids(&first.voters),
            extent,
            begins_after: start.into(),
            recovery_term: freeze_term.max(recovery_term_of(log.hard_state().current_term.0)),
            memberships: scan.memberships,
            children: Vec::from_iter(
                unapplied
                    .map(|&(_, child)| child)
                    .filter(|&child| child != id),
            ),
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

    /// Adds the stored replicas to the inventory in `in_memory`: that of the group `only`, or else
    /// all. Reads each one up to three times.
    pub(super) fn inventory(
        &self,
        mut in_memory: InMemoryState,
        only: Option<GroupId>,
    ) -> Result<Inventory, Failure> {
        let mut inventory = std::mem::take(&mut in_memory.inventory);
        let mut groups = BTreeSet::from_iter(self.log.groups());
        groups.extend(in_memory.listed.keys().chain(in_memory.open.keys()));
        groups.retain(|it| *it >= FIRST_GROUP && only.is_none_or(|only| only == *it));
        // A stored log can mark a group for a recovery at its next opening. Such a group takes
        // no part in this one.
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
            if id == FIRST_GROUP {
                inventory.names.extend(names.known);
            }
        }
        inventory.acted_index = read_acted_index(&self.log).unwrap_or(0);
        inventory.set_aside = self.snapshots.files_set_aside().map_err(failed)?;
        Ok(inventory)
    }
}
