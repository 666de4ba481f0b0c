//! Reads what a host has stored. This changes nothing, and needs no state machine.
//!
//! The result is the *inventory* of the host, from which a recovery chooses the best copy of each group. A *lineup* is a Raft membership,
//! and a `Reach` describes the extent of a log. The *mark* of a placed replica stores its id, name and kind. A *hold* stores the term in
//! which a recovery has frozen a replica, and `era_of` rounds a term down to that of the last recovery.

use std::collections::BTreeSet;
use std::sync::Arc;

use almadia::{ConfState, LogIndex, Membership, NodeId, Payload, Snapshot, StorageError};
use bytes::Bytes;

use super::protocol::{Failure, Inventory, Lineup, StoredReplica, failed};
use crate::files::AnyFiles;
use crate::log::{GroupId, GroupLog};
use crate::machine::{child_in, first_voters, reset_in};
use crate::membership::{FIRST_GROUP, HostId, Members, ReplicaId, era_of};
use crate::placement::read_mark;
use crate::small::SortedMap;
use crate::snapshots::Snapshots;
use crate::storage::{
    GroupStorage, Reach, entries_from, is_temporary, is_to_recover, read_acted, read_diverged,
    read_first_voters, read_hold, read_on_disk,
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
pub(super) struct Knowledge {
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

fn lineup(members: &Membership) -> Lineup {
    Lineup {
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
struct Scan {
    lineups: Vec<Lineup>,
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
) -> Result<Scan, StorageError> {
    let after = base.as_ref().map_or(LogIndex::ZERO, |it| it.0);
    let mut members = base.and_then(|it| Membership::try_from(&it.1).ok());
    // The membership is unknown if it is empty, or if changes between `base` and `first` could be missing.
    members.take_if(|it| it.is_empty() || after.next() < first);
    let mut scan = Scan {
        lineups: Vec::from_iter(members.as_ref().map(lineup)),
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
                scan.lineups.clear();
            }
            scan.lineups.extend(members.as_ref().map(lineup));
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
        knowledge: &Knowledge,
    ) -> Result<(StoredReplica, Members), Failure> {
        let (log, open) = (self.log.other(id), knowledge.open.get(&id));
        // `on_disk` is the recorded position of a state machine that keeps its own data on a disk.
        let (snapshot, on_disk, start) =
            (last_snapshot(&log)?, read_on_disk(&log), log.begins_after());
        let first = read_first_voters(&log).or_else(|| knowledge.listed.get(&id).cloned());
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

        let mut reach = Reach::of(&log).map_err(failed)?;
        // A state machine has applied only committed entries.
        let known = open.map_or(base.0, |it| it.commit).0;
        reach.committed = reach.committed.max(known.min(reach.index));
        let applied = open.map_or(base.0, |it| it.applied);
        // An open replica needs only its unapplied entries, and a closed one may need all.
        let from = open
            .map_or(start.index, |_| applied.max(start.index))
            .next();
        let scan = scan(&log, Some(base), (from, LogIndex(reach.committed))).map_err(failed)?;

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
        let mark = read_mark(&log);
        let hold = read_hold(&log).map_or(0, |it| it.term);
        let unapplied = scan.splits.iter().filter(|it| it.0 > applied);
        let stored = StoredReplica {
            host: self.me,
            replica: mark.as_ref().map_or(self.me.member(), |it| it.replica),
            is_inert: mark.as_ref().is_some_and(|it| it.is_inert),
            mark: mark.map(|it| (it.name, it.kind)),
            first_voters: ids(&first.voters),
            reach,
            begins_after: start.into(),
            era: hold.max(era_of(log.hard_state().current_term.0)),
            lineups: scan.lineups,
            children: Vec::from_iter(unapplied.map(|it| it.1).filter(|&it| it != id)),
            has_log: scan.is_intact,
            has_state: !is_damaged || has_disk && !knowledge.without_state.contains(&id),
            is_doubtful: is_diverged || is_damaged && !is_restored,
            has_disk,
            is_running: open.is_some(),
            is_working: open.is_some_and(|it| it.is_working),
            can_send: open.is_some() && !is_diverged || !lacks_file && !is_damaged,
            size_bytes: file.flatten().unwrap_or(0) + log.size_bytes(),
        };
        Ok((stored, scan.names))
    }

    /// Adds the stored replicas to the inventory in `knowledge`: that of the group `only`, or else all. Reads each one up to three times.
    pub(super) fn inventory(
        &self,
        mut knowledge: Knowledge,
        only: Option<GroupId>,
    ) -> Result<Inventory, Failure> {
        let mut inventory = std::mem::take(&mut knowledge.inventory);
        let mut groups = BTreeSet::from_iter(self.log.groups());
        groups.extend(knowledge.listed.keys().chain(knowledge.open.keys()));
        groups.retain(|it| *it >= FIRST_GROUP && only.is_none_or(|only| only == *it));
        // This omits the groups that are being removed, and those that an earlier release has marked for a recovery at their next opening.
        groups
            .retain(|&it| !knowledge.leaving.contains(&it) && !is_to_recover(&self.log.other(it)));
        for id in groups {
            // The log of a working group can change while it is read.
            let describe = |_| self.describe(id, &knowledge);
            let (stored, names) = self
                .describe(id, &knowledge)
                .or_else(describe)
                .or_else(describe)?;
            inventory.replicas.push(stored);
            let names = names.known.into_iter().filter(|_| id == FIRST_GROUP);
            inventory.names.extend(names);
        }
        // This is the highest index of the catalog on which this host has acted.
        inventory.acted = read_acted(&self.log).unwrap_or(0);
        inventory.set_aside = self.snapshots.files_set_aside().map_err(failed)?;
        Ok(inventory)
    }
}
