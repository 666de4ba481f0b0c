//! The data that a host replicates together with a state machine, and its format in snapshots and
//! positions.
//!
//! The format begins with [`MAGIC`] and five integers of 8 bytes, all little-endian: the version,
//! the term and the index of the last applied entry, and the sizes of the two parts that follow.
//! The first part contains the results of writes. The second part contains up to three JSON values
//! in a row: the members, the groups, and [`Extras`]. The third value can be missing.
//!
//! Only the position, which a state machine on a disk stores with each transaction, can have
//! version 2 or 3. Version 2 lists no groups, and refers to [their file](super::group_file).
//! Version 3 has runs of released results. Only placed groups have these, and they list no groups.

use std::collections::BTreeSet;
use std::io::{self, Read};
use std::sync::Arc;

use almadia::{ConfState, LogId, Membership, MembershipChange, NodeId, Snapshot};
use almadia_proto::Encode;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::group_file::{FilePrefix, ListedState};
use super::group_list::{GroupList, NO_IDS};
use super::results::Requests;
use crate::error::replica::ReplicaError;
use crate::log::GroupId;
use crate::membership::{
    CATALOG, ClusterChange, ClusterInventory, Directed, HostId, Member, Members, NamesChange,
    RESERVED, ReplicaId, Reset, Roles, Split,
};
use crate::small::SortedMap;

/// The bytes at the beginning of each snapshot. They identify the format, and are followed by its
/// version.
const MAGIC: [u8; 8] = *b"almadia\0";
/// The version of the snapshot format.
const VERSION: u64 = 1;
const VERSION_WITH_FILE: u64 = 2;
const VERSION_WITH_RUNS: u64 = 3;
/// The maximum size of the results of writes in a snapshot, in bytes. The list of members has the
/// same limit.
const MAX_PART_BYTES: u64 = 1 << 32;

/// The cluster and the group to which stored data belongs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Owner {
    pub(crate) cluster: u64,
    pub(crate) group: GroupId,
}

/// What a restore has to know about a placed group. The name can be missing.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct BackupLabel {
    pub(crate) name: Option<String>,
    /// Whether the group must run no timers and no effects.
    pub(crate) is_inert: bool,
}

/// The data that the host replicates together with the state machine. It is the same on all hosts.
#[derive(Debug, Default)]
pub(crate) struct ReplicatedState {
    pub(crate) requests: Requests,
    pub(crate) last_applied: LogId,
    /// The current members of the Raft group, by their replica ids.
    pub(crate) replicas: ConfState,
    /// The wanted members, and the names of all replicas. `Group` also uses this value, so it is
    /// shared.
    pub(crate) members: Arc<Members>,
    pub(crate) groups: GroupList,
    pub(crate) owner: Option<Owner>,
    pub(crate) roles: Option<Arc<Roles>>,
    pub(crate) directed: Option<Arc<Directed>>,
    /// Only a backup has this [label](super::label).
    pub(super) label: BackupLabel,
}

/// The optional fields of snapshot format 1.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
struct Extras {
    #[serde(default)]
    owner: Option<Owner>,
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    deleted: BTreeSet<GroupId>,
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    adopted: BTreeSet<GroupId>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    roles: Option<Arc<Roles>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    directed: Option<Arc<Directed>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    file: Option<FilePrefix>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_inert: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    name: Option<String>,
}

impl ReplicatedState {
    /// Returns whether placement manages this id: it is in the reserved range, or its group has
    /// become a placed group.
    fn belongs_to_catalog(&self, group: GroupId) -> bool {
        let has_placement = self.roles.as_ref().is_some_and(|it| it.has_placement);
        has_placement && RESERVED.contains(&group) || self.groups.ids().adopted.contains(&group)
    }

    /// Applies the command at `index`, which changes the wanted members of the cluster. Returns
    /// whether the change was accepted.
    pub(crate) fn change_names(&mut self, change: NamesChange, index: u64) -> bool {
        let members = Arc::make_mut(&mut self.members);
        // With roles, one voter has to remain, and a removed member first drains its placed
        // replicas.
        match &mut self.roles {
            Some(roles) => Arc::make_mut(roles).change_names(members, change, index),
            None => members.change_names(change),
        }
    }

    /// Returns the roles and the members for a change. Always copies shared members, because the
    /// engine notices new roles by the new address of the members.
    fn roles_mut(&mut self) -> (&mut Roles, &mut Members) {
        let roles = Arc::make_mut(self.roles.get_or_insert_default());
        (roles, Arc::make_mut(&mut self.members))
    }

    /// Applies a change of the roles or the features of the cluster. Returns false if the change
    /// was refused. For example, placement cannot be enabled if a group has used a reserved id, or
    /// if the id of a member has too many bits.
    pub(crate) fn change_cluster(&mut self, change: ClusterChange) -> bool {
        match change {
            ClusterChange::Role(change) => {
                let (roles, members) = self.roles_mut();
                roles.change_role(members, change)
            }
            // A removed member leaves only when it has no placed replicas left.
            ClusterChange::Release(name, index) => {
                let (roles, members) = self.roles_mut();
                roles.release(members, &name, index)
            }
            ClusterChange::KeepVoters(count) => {
                let (roles, _) = self.roles_mut();
                roles.voters = count;
                true
            }
            ClusterChange::EnableFencedWrites => {
                let (roles, _) = self.roles_mut();
                roles.has_fenced_writes = true;
                true
            }
            // The upgrade is over: hosts may store these formats from now on.
            ClusterChange::BeginFormats(formats) => {
                let (roles, _) = self.roles_mut();
                roles.formats = roles.formats.with(formats);
                true
            }
            // A learner is promoted, a voter is demoted, or both.
            ClusterChange::Exchange(exchange) => {
                let (roles, members) = self.roles_mut();
                roles.exchange(members, exchange)
            }
            ClusterChange::EnablePlacement => {
                let ids = self.groups.ids();
                let are_free = ids.created.range(RESERVED).next().is_none()
                    && ids.deleted.range(RESERVED).next().is_none();
                if are_free && self.members.known.keys().all(|&it| it.masked() == it) {
                    self.create_group(CATALOG);
                    let (roles, _) = self.roles_mut();
                    roles.has_placement = true;
                }
                self.belongs_to_catalog(CATALOG)
            }
            ClusterChange::Adopt(group) => {
                let ids = self.groups.ids();
                if !ids.deleted.contains(&group) && !ids.adopted.contains(&group) {
                    self.groups.set(group, ListedState::Adopted);
                }
                true
            }
        }
    }

    /// Returns the target voters and the last split of this group for a change. Creates this data
    /// if it is missing, and copies it if it is shared.
    pub(super) fn directed_mut(&mut self) -> &mut Directed {
        Arc::make_mut(self.directed.get_or_insert_default())
    }

    /// Returns the last split in which this group took part, even if it is complete or aborted.
    pub(crate) fn split(&self) -> Option<Split> {
        self.directed.as_ref()?.split
    }

    /// Returns the split in progress, during which the group applies no writes.
    pub(crate) fn frozen(&self) -> Option<Split> {
        self.directed.as_ref()?.frozen()
    }

    /// Creates a group with the current voters of this one, unless it exists. Returns its first
    /// voters. The result is empty for a deleted group, and for an id that the catalog manages.
    pub(crate) fn create_group(&mut self, group: GroupId) -> Bytes {
        if group != CATALOG && self.belongs_to_catalog(group) {
            return Bytes::new();
        }
        let ids = self.groups.ids();
        if !ids.deleted.contains(&group) && !ids.created.contains_key(&group) {
            let voters = self.replicas.voters.iter().copied().map(ReplicaId::of);
            self.groups
                .set(group, ListedState::Created(voters.collect()));
        }
        self.first_voters(group).unwrap_or_default()
    }

    /// Returns the ids of the first voters of a group, 8 bytes each, or `None` if the group does
    /// not exist.
    pub(crate) fn first_voters(&self, group: GroupId) -> Option<Bytes> {
        let voters = self.groups.ids().created.get(&group)?.iter();
        Some(voters.flat_map(|id| id.get().to_le_bytes()).collect())
    }

    /// Deletes a group, unless the catalog manages it. Returns whether the group is deleted now,
    /// also by an earlier request.
    pub(crate) fn delete_group(&mut self, group: GroupId) -> bool {
        if !self.belongs_to_catalog(group) && self.groups.ids().created.contains_key(&group) {
            self.groups.set(group, ListedState::Deleted);
        }
        self.groups.ids().deleted.contains(&group)
    }

    /// Applies a Raft membership change. Also limits the results that are kept for removed members.
    pub(crate) fn change(&mut self, change: &MembershipChange) {
        let replicas = Membership::try_from(&self.replicas);
        // An impossible change has no effect. The Raft node ignores it too.
        if let Ok(new) = replicas.and_then(|it| it.changed(change)) {
            let is_member =
                |id: ReplicaId| id.is_route() || id.node().is_some_and(|id| new.contains(id));
            self.requests.forget_former(|id| is_member(ReplicaId(id)));
            planted!(SnapshotReplicas => (), else self.replicas = new.to_conf_state());
        }
        Arc::make_mut(&mut self.members).changed(change);
    }

    /// Applies the entry at `index` with which an unsafe recovery replaces the voters. After the
    /// recovery of a whole cluster, also adjusts the lists of the members and of the groups to the
    /// remaining hosts.
    pub(crate) fn reset(&mut self, reset: Reset, index: u64) {
        self.replicas = reset.conf_state();
        // A placed group also records the voters that it has to get next.
        if let Some(target) = reset.target {
            self.directed_mut().target = Some((target, index));
        }
        if let Some(inventory) = reset.cluster {
            self.continue_on(reset.voter.member_host(), &inventory);
            self.keep_groups(&inventory);
        }
    }

    /// Adds the hosts that have survived a recovery to the known members. Makes `voter` a wanted
    /// member that is neither a learner nor draining, so that the only voter keeps its vote.
    fn continue_on(&mut self, voter: HostId, inventory: &ClusterInventory) {
        let members = Arc::make_mut(&mut self.members);
        for (&id, member) in &inventory.hosts {
            members.known.entry(id).or_insert_with(|| member.clone());
        }
        if let Some(Member { name, .. }) = members.known.get(&voter) {
            members.wanted.insert(name.clone());
            if let Some(roles) = self.roles.as_mut().map(Arc::make_mut) {
                roles.learners.remove(name);
                roles.draining.remove(name);
            }
        }
    }

    /// Makes the list of groups match those that the remaining hosts have. A group without any data
    /// gets new first voters when it is opened.
    fn keep_groups(&mut self, inventory: &ClusterInventory) {
        let mut others = BTreeSet::from_iter(self.groups.ids().created.keys().copied());
        for (voters, id) in inventory
            .groups
            .iter()
            .flat_map(|(voters, ids)| ids.iter().map(move |id| (voters, id)))
        {
            // A host can have a group that the list lacks, or lists as adopted. `forget` removes
            // the latter record.
            if !others.remove(id) && !voters.is_empty() && !self.groups.ids().deleted.contains(id) {
                self.groups.forget(*id);
                self.groups.set(*id, ListedState::Created(voters.clone()));
            }
        }
        // No remaining host has these groups. A lost catalog is created again at once.
        for id in others
            .into_iter()
            .filter(|it| !inventory.adopted.contains(it))
        {
            self.groups.forget(id);
            if id == CATALOG && self.belongs_to_catalog(CATALOG) {
                self.create_group(CATALOG);
            }
        }
    }

    /// Returns the encoded position that a state machine with its own disk stores with each
    /// transaction. In addition to the log position, it contains all other data in `self`.
    pub(crate) fn position(&self) -> Bytes {
        let file = self.groups.file_prefix();
        let has_runs = file.is_none() && self.requests.has_released();
        let position = Snapshot {
            last_included: self.last_applied,
            conf_state: self.replicas.clone(),
            data: self.encode(file, has_runs).into(),
        };
        position.encode()
    }

    /// Returns the first part of a snapshot, which contains the data in `self`. The data of the
    /// state machine follows it.
    pub(crate) fn to_bytes(&self) -> Vec<u8> {
        self.encode(None, false)
    }

    /// Encodes the data of the host: a header, the results of writes, and then the members, the
    /// groups and `Extras` as JSON. With `file`, the encoding refers to that prefix of the file
    /// `groups` instead of listing the groups.
    fn encode(&self, file: Option<FilePrefix>, has_runs: bool) -> Vec<u8> {
        let (version, ids) = match file {
            Some(_) => (VERSION_WITH_FILE, &NO_IDS),
            None if has_runs => (VERSION_WITH_RUNS, self.groups.ids()),
            None => (VERSION, self.groups.ids()),
        };
        let mut requests = Vec::new();
        planted!(
            SnapshotResults => Requests::default().encode(&mut requests),
            else self.requests.encode_with(has_runs, &mut requests)
        );
        let mut members = serde_json::to_vec(&*self.members).expect("all keys are text");
        let numbers = |voters: &[NodeId]| Vec::from_iter(voters.iter().map(|it| it.get()));
        let groups = SortedMap::from_iter(ids.created.iter().map(|(id, it)| (id, numbers(it))));
        serde_json::to_writer(&mut members, &groups).expect("all keys are text");
        let extras = Extras {
            owner: self.owner,
            deleted: ids.deleted.clone(),
            adopted: ids.adopted.clone(),
            roles: self.roles.clone(),
            directed: self.directed.clone(),
            is_inert: self.label.is_inert,
            name: self.label.name.clone(),
            file,
        };
        if extras != Extras::default() {
            serde_json::to_writer(&mut members, &extras).expect("all keys are text");
        }
        let LogId { term, index } = self.last_applied;
        let sizes = [requests.len() as u64, members.len() as u64];
        let numbers = [version, term.0, index.0, sizes[0], sizes[1]].map(u64::to_le_bytes);
        [&MAGIC[..], numbers.as_flattened(), &requests, &members].concat()
    }

    /// Reads the data that [`to_bytes`](Self::to_bytes) has written. Refuses data that refers to
    /// the file `groups`, because a snapshot must contain the whole list.
    pub(crate) fn read(&mut self, from: &mut dyn Read) -> Result<(), ReplicaError> {
        let prefix = self.read_position(from)?;
        if prefix.is_some() {
            return Err(ReplicaError::UnknownSnapshot);
        }
        Ok(())
    }

    /// Reads the data of a position. Returns a prefix of the file `groups` if the list of groups
    /// still has to be read from there.
    pub(super) fn read_position(
        &mut self,
        from: &mut dyn Read,
    ) -> Result<Option<FilePrefix>, ReplicaError> {
        let mut magic = MAGIC;
        from.read_exact(&mut magic)?;
        let mut number = || {
            let mut bytes = [0; 8];
            from.read_exact(&mut bytes)?;
            io::Result::Ok(u64::from_le_bytes(bytes))
        };
        let version = number()?;
        if magic != MAGIC || ![VERSION, VERSION_WITH_FILE, VERSION_WITH_RUNS].contains(&version) {
            return Err(ReplicaError::UnknownSnapshot);
        }
        let last_applied = LogId::new(number()?, number()?);
        let lengths = [number()?, number()?];
        let mut part = |length: u64| {
            // The memory grows with the data that exist, not with the claimed length.
            let mut part = Vec::new();
            let mut read = (&mut *from).take(length.min(MAX_PART_BYTES));
            if read.read_to_end(&mut part)? as u64 != length {
                return Err(io::Error::from(io::ErrorKind::UnexpectedEof));
            }
            Ok(part)
        };
        let requests = Requests::decode(part(lengths[0])?.into());
        self.requests = requests.ok_or(ReplicaError::UnknownSnapshot)?;
        let (members, groups, extras) =
            read_members(&part(lengths[1])?).map_err(|_| ReplicaError::UnknownSnapshot)?;
        if extras.file.is_some() != (version == VERSION_WITH_FILE) {
            return Err(ReplicaError::UnknownSnapshot);
        }
        self.members = Arc::new(members);
        self.label = BackupLabel {
            name: extras.name,
            is_inert: extras.is_inert,
        };
        self.owner = extras.owner;
        self.roles = extras.roles;
        self.directed = extras.directed;
        self.groups = GroupList::default();
        groups
            .into_iter()
            .map(|(id, voters)| (id, ListedState::Created(voters)))
            .chain(
                extras
                    .deleted
                    .into_iter()
                    .map(|id| (id, ListedState::Deleted)),
            )
            .chain(
                extras
                    .adopted
                    .into_iter()
                    .map(|id| (id, ListedState::Adopted)),
            )
            .for_each(|(id, listed)| self.groups.set(id, listed));
        self.last_applied = last_applied;
        Ok(extras.file)
    }
}

/// Reads the beginning of a snapshot. Fails with `InvalidData` if the snapshot belongs to another
/// group, or does not end with the entry `last`. The checksum cannot show this, because such a file
/// is undamaged. Ignores a beginning that cannot be decoded.
pub(crate) fn check_identity(from: &mut dyn Read, group: GroupId, last: LogId) -> io::Result<()> {
    let mut state = ReplicatedState::default();
    let read = state.read(from);
    let is_other = state.last_applied != last || state.owner.is_some_and(|it| it.group != group);
    match read {
        Ok(()) if is_other => Err(io::ErrorKind::InvalidData.into()),
        Err(ReplicaError::Io(error)) if error.kind() != io::ErrorKind::UnexpectedEof => Err(error),
        // The checksum decides about the rest.
        Ok(()) | Err(_) => Ok(()),
    }
}

type FirstVoters = SortedMap<GroupId, Vec<ReplicaId>>;

/// Decodes the JSON part of a snapshot or a position: the members, the first voters of each group,
/// and the `Extras`. The last two values can be missing, and are then empty.
fn read_members(json: &[u8]) -> serde_json::Result<(Members, FirstVoters, Extras)> {
    let mut json = serde_json::Deserializer::from_slice(json);
    let members = Members::deserialize(&mut json)?;
    let groups = match json.end() {
        Ok(()) => SortedMap::new(),
        Err(_) => FirstVoters::deserialize(&mut json)?,
    };
    let extras = match json.end() {
        Ok(()) => Extras::default(),
        Err(_) => Extras::deserialize(&mut json)?,
    };
    Ok((members, groups, extras))
}

#[cfg(test)]
#[test]
fn the_released_bytes_stay() {
    use crate::testing::samples;
    let mut state = ReplicatedState {
        last_applied: LogId::new(1, 2),
        replicas: ConfState::of_voters(NodeId::new(3)),
        ..ReplicatedState::default()
    };
    let id = super::RequestId {
        origin: super::Origin {
            replica: 4,
            start: 5,
        },
        number: 7,
    };
    state.requests.admit(id, 6);
    state.requests.applied(id, "result".into());
    state.create_group(GroupId(8));
    samples::pin_json::<(Members, FirstVoters, Extras)>("state-parts");
    let (snapshot, position) = (state.to_bytes(), state.position());
    let oldest = super::RequestId { number: 6, ..id };
    state.requests.release(oldest, [1].into_iter());
    samples::pin_bytes("state", &[snapshot.into(), position, state.position()]);
}
