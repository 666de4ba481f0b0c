//! The catalog: the hosts and the placed groups of a cluster, and the commands that change them.
//!
//! A command contains a complete decision, and the catalog only checks that it is still valid. So
//! the planner can change between releases.

mod amendment;
mod reservations;
mod retirements;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

pub(crate) use self::amendment::{Amendment, Orphan};
pub(crate) use self::reservations::{Reservation, ReservationPurpose};
pub(crate) use self::retirements::Retirement;

use super::record::{BackupToken, Description, InitialSource, Record, hosts_of};
use super::trailing::serialize_trailing;
use super::weight::Weight;
use super::{MoveReason, Policy};
use crate::log::GroupId;
use crate::membership::{HostId, RESERVED, ReplicaId, placed_group};
use crate::small::SortedMap;

/// A copy of the members in the first group.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct MemberList {
    pub(crate) version: MemberListVersion,
    pub(crate) names: SortedMap<HostId, String>,
    pub(crate) draining: BTreeMap<String, u64>,
}

/// The state of the first group from which a member list comes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct MemberListVersion {
    pub(crate) cluster: u64,
    /// The last applied entry.
    pub(crate) index: u64,
}

impl MemberList {
    /// Returns whether this copy of the members is older than `other`, or comes from another
    /// cluster id. A recovered cluster can continue with a lower index.
    pub(super) const fn is_before(&self, other: MemberListVersion) -> bool {
        self.version.cluster != other.cluster || self.version.index < other.index
    }

    /// Returns whether a host is a member that is not being removed.
    pub(crate) fn stays(&self, host: HostId) -> bool {
        let name = self.names.get(&host);
        name.is_some_and(|it| !self.draining.contains_key(it))
    }
}

/// The key among the programs of a host for the version at which it pins its services. Earlier
/// releases take it for a kind that no host has.
pub(super) const PIN_KEY: &str = "\0held";

/// What a host reports about itself.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
pub(crate) struct Profile {
    pub(crate) zone: String,
    pub(crate) kinds: BTreeSet<String>,
    pub(super) is_nearly_full: bool,
    /// The kinds that are services with a version above 1, and [`PIN_KEY`].
    #[serde(default)]
    pub(super) programs: SortedMap<String, Program>,
    /// The kinds of which a new replica would probably not open.
    #[serde(default)]
    pub(super) failing: BTreeSet<String>,
    /// See [`room`](super::weight::room). `None` until the cluster needs it.
    #[serde(default)]
    pub(super) room_bytes: Option<u64>,
}

serialize_trailing!(Profile: zone, kinds, is_nearly_full; programs, failing, room_bytes);

/// The program that a host runs for a kind.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Program {
    pub(super) version: u32,
    /// The version to which the kind may rise.
    pub(super) ready: u32,
}

impl Profile {
    /// Returns the program that this host runs for a kind, or `None` if it lacks the kind. A kind
    /// without an entry has version 1.
    pub(super) fn program(&self, kind: &str) -> Option<Program> {
        let first = Program {
            version: 1,
            ready: 1,
        };
        self.kinds
            .contains(kind)
            .then(|| self.programs.get(kind).copied().unwrap_or(first))
    }
}

/// Everything in the catalog except the groups.
#[derive(Clone, Debug, Default, Deserialize)]
pub(crate) struct Head {
    /// The index of the last command.
    pub(crate) index: u64,
    pub(super) created: u64,
    pub(crate) is_paused: bool,
    #[serde(rename = "roster")]
    pub(super) member_list: Arc<MemberList>,
    pub(super) profiles: Arc<SortedMap<HostId, Profile>>,
    /// The kinds whose version has risen.
    #[serde(default)]
    versions: Arc<BTreeMap<String, u32>>,
    /// Whether balancing is on. `None` until the first command that sets this, a weight or a room.
    #[serde(default)]
    balancing: Option<bool>,
}

serialize_trailing!(Head: index, created, is_paused, member_list, profiles; versions, balancing);

impl Head {
    /// Returns whether the planner may balance, which it does unless an operator has turned this
    /// off.
    pub(super) fn is_balancing(&self) -> bool {
        self.balancing != Some(false)
    }

    /// Returns the version that the cluster uses for a kind. Each kind begins with version 1.
    pub(super) fn version_of(&self, kind: &str) -> u32 {
        self.versions.get(kind).copied().unwrap_or(1)
    }

    /// Returns the members that may have a kind, with their programs. A member that has not
    /// reported yet has none.
    pub(super) fn programs_of(
        &self,
        kind: &str,
    ) -> impl Iterator<Item = (HostId, Option<Program>)> {
        self.member_list
            .names
            .keys()
            .filter_map(move |&host| match self.profiles.get(&host) {
                Some(profile) => Some((host, Some(profile.program(kind)?))),
                None => Some((host, None)),
            })
    }

    /// Returns the members that pin a version, with this version.
    pub(super) fn pins(&self) -> impl Iterator<Item = (HostId, u32)> {
        let profiles = self.profiles.iter();
        profiles.filter_map(|(&host, it)| Some((host, it.programs.get(PIN_KEY)?.version)))
    }

    /// Raises the version of each kind for which all its hosts are ready. A member that has not
    /// reported yet prevents this.
    fn raise_versions(&mut self) {
        let kinds = self.profiles.values().flat_map(|it| it.programs.keys());
        for kind in BTreeSet::from_iter(kinds.cloned()) {
            let ready = self
                .programs_of(&kind)
                .map(|(_, program)| program.map_or(0, |it| it.ready))
                .min();
            if let Some(version) = ready.filter(|&it| it > self.version_of(&kind)) {
                Arc::make_mut(&mut self.versions).insert(kind, version);
            }
        }
    }
}

/// The numbers and the weights of the groups of one host.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct HostLoad {
    /// The replicas that exist, and those that will exist after all moves.
    pub(crate) stored: isize,
    pub(crate) replicas: isize,
    pub(crate) leaders: isize,
    /// The sizes of the `replicas`, and the calls of the `leaders` in a second.
    pub(super) bytes: i64,
    pub(super) calls: i64,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Loads(SortedMap<HostId, HostLoad>);

impl Loads {
    pub(crate) fn of(&self, host: HostId) -> HostLoad {
        self.0.get(&host).copied().unwrap_or_default()
    }

    /// Adds a group with these replicas to the totals of their hosts if `sign` is 1, or subtracts
    /// it if `sign` is -1.
    pub(crate) fn count(
        &mut self,
        target: &[ReplicaId],
        leader: HostId,
        weight: Weight,
        sign: isize,
    ) {
        self.count_on(target.iter().map(|it| it.host()), leader, weight, sign);
    }

    /// Like [`count`](Self::count), for a group that has no replicas on these hosts yet. The first
    /// one leads.
    pub(super) fn count_hosts(&mut self, hosts: &[HostId], weight: Weight, sign: isize) {
        // The totals use only that part of a host id which fits into the id of a replica.
        self.count_on(hosts.iter().map(|it| it.masked()), hosts[0], weight, sign);
    }

    /// Counts a replica and its bytes for each host, and the leadership and its calls for `leader`.
    /// `sign` is 1 or -1.
    fn count_on(
        &mut self,
        hosts: impl Iterator<Item = HostId>,
        leader: HostId,
        weight: Weight,
        sign: isize,
    ) {
        for host in hosts {
            let load = self.0.entry(host).or_default();
            load.replicas += sign;
            load.bytes += sign as i64 * weight.bytes as i64;
        }
        let load = self.0.entry(leader).or_default();
        load.leaders += sign;
        load.calls += sign as i64 * i64::from(weight.calls);
    }
}

/// A command of the catalog. In each list of hosts, the first one is the wanted leader.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum CatalogChange {
    #[serde(rename = "Roster")]
    MemberList(MemberList),
    Register(HostId, Profile),
    Pause(bool),
    /// Creates a group. With the token of a backup, it begins only on the first host.
    Create(Description, Vec<HostId>, Option<BackupToken>),
    /// Takes over a group on all hosts, with its target.
    Adopt(Description, GroupId, Adoption),
    /// Changes a group, unless an epoch is given and the group has another one.
    Group(GroupId, Option<u64>, GroupChange),
    Amend(Amendment),
    /// Creates a group for these hosts. It begins on the further host, which has the backup with
    /// this token.
    Restore(Description, Vec<HostId>, HostId, BackupToken),
    /// Reserves names for the groups of a backup.
    Reserve(Vec<(String, Reservation)>),
    /// Gives up all unfinished restores.
    Abandon,
    Weigh(Vec<GroupWeight>),
    /// Turns balancing on or off.
    Balance(bool),
    /// Deletes a group if it has this epoch, and begins a [`Retirement`], which keeps its name.
    DeleteAndRetire(GroupId, u64),
    /// Like `Amend`, for single groups. Each gets a [`Retirement`], during which it serves no call.
    AmendAndRetire(Amendment),
    /// Ends the retirement of this name that began after this index.
    Retired(String, u64),
    /// Like `DeleteAndRetire`, but the retirement lasts for as long as the group may have a quorum.
    DeleteAndOutlast(GroupId, u64),
    /// These hosts have not confirmed the retirement of this name that began after this index.
    Overdue(String, u64, Vec<HostId>),
}

impl CatalogChange {
    /// Returns whether the command gives a group a name for which `condition` holds, or reserves
    /// one.
    pub(super) fn takes_name(&self, condition: impl Fn(&String) -> bool) -> bool {
        match self {
            Self::Create(description, ..)
            | Self::Adopt(description, ..)
            | Self::Restore(description, ..) => condition(&description.name),
            Self::Group(.., GroupChange::Split(name, _)) => condition(name),
            Self::Reserve(names) => names.iter().any(|(name, _)| condition(name)),
            Self::MemberList(_)
            | Self::Register(..)
            | Self::Pause(_)
            | Self::Group(..)
            | Self::Amend(_)
            | Self::Abandon
            | Self::Weigh(_)
            | Self::Balance(_)
            | Self::DeleteAndRetire(..)
            | Self::AmendAndRetire(_)
            | Self::Retired(..)
            | Self::DeleteAndOutlast(..)
            | Self::Overdue(..) => false,
        }
    }
}

/// The replicas of a group on all hosts that becomes a placed group.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Adoption {
    /// The voters at the beginning of its log.
    pub(crate) founders: Vec<ReplicaId>,
    pub(crate) voters: Vec<HostId>,
    pub(crate) target: Vec<HostId>,
}

/// The size and the load that the leader of a group has measured.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct GroupWeight {
    pub(crate) group: GroupId,
    pub(crate) bytes: u64,
    /// The calls in a second.
    pub(crate) calls: u32,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum GroupChange {
    Retarget(Vec<HostId>, MoveReason),
    /// This replica has reached the target with this epoch.
    Confirm(ReplicaId, u64),
    Lead(HostId),
    Policy(Policy),
    /// Whether this replica is broken.
    Broken(ReplicaId, bool),
    Split(String, [Bytes; 2]),
    /// The log of the parent has completed (true) or aborted the split with this child.
    SplitEnded(GroupId, bool),
    /// The group has its first state, and no longer needs the source of it.
    Began,
    /// The group continues with only the data of this replica. Only stored logs contain this.
    Recover(ReplicaId),
    Delete,
    /// The recovery with this term has ended before the adoption of the group.
    Recovered(u64),
    /// An inert group runs its timers and its effects from now on.
    Activate,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Catalog {
    pub(super) head: Head,
    pub(crate) records: BTreeMap<GroupId, Arc<Record>>,
    pub(crate) names: BTreeMap<String, GroupId>,
    pub(super) loads: Loads,
    pub(crate) moving: BTreeSet<GroupId>,
    /// The groups whose records have changed since this list was last taken.
    pub(crate) changed: Vec<GroupId>,
    pub(crate) reserved: BTreeMap<String, Reservation>,
    /// Like `changed`, for the reservations.
    pub(super) changed_names: Vec<String>,
    pub(crate) retirements: BTreeMap<String, Retirement>,
    /// Like `changed`, for the retirements.
    pub(super) changed_retirements: Vec<String>,
    /// The children of the last splits that their parents have given up. Only the copy of the
    /// engine has them, and no snapshot.
    pub(crate) aborted: BTreeSet<GroupId>,
}

impl Catalog {
    /// Returns the record of a group, unless the group is unknown or deleted.
    pub(crate) fn get(&self, id: GroupId) -> Option<&Arc<Record>> {
        self.records.get(&id).filter(|it| !it.is_deleted())
    }

    /// Returns the index of the last command.
    pub(crate) const fn index(&self) -> u64 {
        self.head.index
    }

    pub(crate) const fn is_paused(&self) -> bool {
        self.head.is_paused
    }

    /// Returns whether a group with this id was created, even if it is deleted now. The catalog
    /// issues ids in rising order.
    pub(crate) fn has_issued(&self, id: GroupId) -> bool {
        id <= placed_group(self.head.created)
    }

    /// Returns whether the cluster never had a placed group.
    pub(crate) const fn is_unused(&self) -> bool {
        self.head.created == 0
    }

    /// Returns whether the catalog already has sizes, loads or rooms.
    pub(crate) const fn uses_weights(&self) -> bool {
        self.head.balancing.is_some()
    }

    /// Returns the name of each member.
    pub(crate) fn members(&self) -> &SortedMap<HostId, String> {
        &self.head.member_list.names
    }

    /// Returns two maps for a backup. The first has the description of each group that is not being
    /// restored. The second has each group in an unfinished split, with the group whose leader
    /// drives this split: its parent, or else the group itself.
    pub(crate) fn listing(
        &self,
    ) -> (
        SortedMap<GroupId, Option<Description>>,
        SortedMap<GroupId, GroupId>,
    ) {
        let splitting = self
            .groups()
            .filter(|(_, record)| record.has_unfinished_split())
            .map(|(id, record)| (id, record.parent().unwrap_or(id)))
            .collect();
        let descriptions = self
            .groups()
            .filter(|(_, record)| !self.is_restore_unfinished(record))
            .map(|(id, record)| (id, Some(record.description.clone())))
            .collect();
        (descriptions, splitting)
    }

    /// Returns a copy for another thread. It shares the records, and lacks the index of the names
    /// and the reservations.
    pub(crate) fn shared(&self) -> Self {
        Self {
            head: self.head.clone(),
            records: self.records.clone(),
            loads: self.loads.clone(),
            ..Self::default()
        }
    }

    /// Returns a catalog with the same hosts, and only the group `id`.
    pub(crate) fn with_only(&self, id: GroupId) -> Self {
        let mut catalog = Self {
            head: self.head.clone(),
            ..Self::default()
        };
        catalog.set(id, self.get(id).cloned());
        catalog
    }

    /// Returns the records of all groups that are not deleted.
    pub(crate) fn groups(&self) -> impl Iterator<Item = (GroupId, &Record)> {
        let records = self.records.iter().map(|(&id, it)| (id, &**it));
        records.filter(|(_, record)| !record.is_deleted())
    }

    /// Replaces or removes the record of a group, and updates all that is derived from it: names,
    /// moves, loads and the list of changes.
    pub(crate) fn set(&mut self, id: GroupId, record: Option<Arc<Record>>) {
        if let Some(old) = self.records.remove(&id).filter(|it| !it.is_deleted()) {
            // In a snapshot, another group can have taken the name first.
            if self.names.get(&old.description.name) == Some(&id) {
                self.names.remove(&old.description.name);
            }
            self.moving.remove(&id);
            self.count(&old, -1);
        }
        if let Some(new) = record.as_ref().filter(|it| !it.is_deleted()) {
            self.names.insert(new.description.name.clone(), id);
            self.moving.extend(new.moving.is_some().then_some(id));
            self.count(new, 1);
        }
        self.records.extend(record.map(|it| (id, it)));
        self.changed.push(id);
    }

    /// Adds a group to the totals of its hosts if `sign` is 1, or subtracts it if `sign` is -1.
    fn count(&mut self, record: &Record, sign: isize) {
        self.loads
            .count(record.target(), record.leader, record.weight, sign);
        for &replica in &record.replicas {
            self.loads.0.entry(replica.host()).or_default().stored += sign;
        }
    }

    /// Applies a command. Returns the id of the group that it has created or changed, or 0. For
    /// `Abandon`, it returns the number of ended reservations. Returns `None` if the command is no
    /// longer valid.
    pub(crate) fn apply(&mut self, change: CatalogChange) -> Option<u64> {
        if self.awaits_retirement(&change) {
            return None;
        }
        let head = &mut self.head;

        match change {
            CatalogChange::MemberList(member_list) => {
                if !head.member_list.is_before(member_list.version) {
                    return None;
                }
                Arc::make_mut(&mut head.profiles)
                    .retain(|id, _| member_list.names.contains_key(id));
                head.member_list = Arc::new(member_list);
                head.raise_versions();
            }
            CatalogChange::Register(host, profile) => {
                head.member_list.names.get(&host)?;
                // A host reports its room only if all members know balancing by weights, so the
                // catalog uses that from now on.
                head.balancing = head.balancing.or(profile.room_bytes.map(|_| true));
                Arc::make_mut(&mut head.profiles).insert(host, profile);
                head.raise_versions();
            }
            CatalogChange::Amend(amendment) => self.amend(amendment),
            CatalogChange::AmendAndRetire(amendment) => self.amend_and_retire(amendment),
            CatalogChange::DeleteAndRetire(id, epoch) => {
                return self.delete_and_retire(id, epoch, false);
            }
            CatalogChange::DeleteAndOutlast(id, epoch) => {
                return self.delete_and_retire(id, epoch, true);
            }
            CatalogChange::Overdue(name, after, silent) => {
                self.prolong_retirement(name, after, &silent)?
            }
            CatalogChange::Retired(name, began_after) => self.end_retirement(name, began_after)?,
            CatalogChange::Reserve(names) => self.reserve(names)?,
            CatalogChange::Abandon => return Some(self.abandon()),
            CatalogChange::Pause(is_paused) => head.is_paused = is_paused,
            CatalogChange::Balance(is_on) => head.balancing = Some(is_on),
            CatalogChange::Weigh(weights) => self.weigh(weights),
            CatalogChange::Create(description, hosts, None) => {
                return self.create(description, &hosts).map(|id| id.0);
            }
            CatalogChange::Create(description, hosts, Some(token)) => {
                let founder = *hosts.first()?;
                return self.apply(CatalogChange::Restore(description, hosts, founder, token));
            }
            CatalogChange::Restore(description, hosts, founder, token) => {
                let created = self.create_from_backup(description, &hosts, founder, token);
                return created.map(|id| id.0);
            }
            CatalogChange::Adopt(description, id, adoption) => {
                return self.adopt(description, id, adoption).map(|id| id.0);
            }
            CatalogChange::Group(id, epoch, change) => {
                let record = self.get(id)?;
                let is_outdated = epoch.is_some_and(|epoch| epoch != record.epoch);
                planted!(PlacedOldPlan => let is_outdated = false);
                if is_outdated {
                    return None;
                }
                let changed = self.change_group(id, Record::clone(record), change);
                return changed.map(|id| id.0);
            }
        }
        Some(0)
    }

    /// Returns whether all these hosts are members that are not being removed. Only
    /// such hosts may receive replicas.
    fn all_stay(&self, hosts: &[HostId]) -> bool {
        hosts.iter().all(|&host| self.head.member_list.stays(host))
    }

    /// Adds an empty group with its first voters on `hosts`, and returns its id. Returns `None` if
    /// the catalog refuses the group, for example because its name is taken or a host is being
    /// removed.
    fn create(&mut self, description: Description, hosts: &[HostId]) -> Option<GroupId> {
        if !self.all_stay(hosts) {
            return None;
        }
        self.add(None, Record::new(description, hosts, false)?)
    }

    /// Creates a group whose backup is on the host `founder`. That host begins as the only voter,
    /// and a move spreads the group to `hosts`. `token` identifies the backup on `founder`. Returns
    /// the id of the group, or `None` if the catalog refuses it.
    fn create_from_backup(
        &mut self,
        description: Description,
        hosts: &[HostId],
        founder: HostId,
        token: BackupToken,
    ) -> Option<GroupId> {
        if !self.all_stay(hosts) || !self.all_stay(&[founder]) {
            return None;
        }
        let mut record = Record::new(description, &[founder], false)?;
        record.initial_source = Some(Box::new(InitialSource::Backup(token)));
        record.retarget(hosts, MoveReason::Operator)?;
        let id = self.add(None, record)?;
        self.set_least_voters(id);
        Some(id)
    }

    /// Records a group on all hosts as a placed group. It keeps its id and its voters, and then
    /// moves to its target. Returns `id`, or `None` if the catalog refuses the adoption.
    fn adopt(
        &mut self,
        description: Description,
        id: GroupId,
        adoption: Adoption,
    ) -> Option<GroupId> {
        if !self.all_stay(&adoption.voters) || !self.all_stay(&adoption.target) {
            return None;
        }
        let mut record = Record::new(description, &adoption.voters, true)?;
        record.founders = adoption.founders;
        record.retarget(&adoption.target, MoveReason::Operator)?;
        self.add(Some(id), record)
    }

    /// Stores the measured sizes and loads of groups. The first such command turns balancing on,
    /// unless an operator has turned it off.
    fn weigh(&mut self, weights: Vec<GroupWeight>) {
        self.head.balancing.get_or_insert(true);
        for GroupWeight {
            group: id,
            bytes,
            calls,
        } in weights
        {
            if let Some(mut record) = self.get(id).map(|it| Record::clone(it)) {
                record.weight = record.weight.with(bytes, calls);
                self.set(id, Some(Arc::new(record)));
            }
        }
    }

    /// Inserts a new group, with the next free id unless `id` is given. Returns `None` if the name
    /// or the id is not available.
    fn add(&mut self, id: Option<GroupId>, record: Record) -> Option<GroupId> {
        let next = Some(placed_group(self.head.created + 1)).filter(|it| RESERVED.contains(it));
        let id = id.or(next)?;
        if !self.may_take_name(&record.description) || self.records.contains_key(&id) {
            return None;
        }
        self.head.created += 1;
        // The lists of a clone have no unused room.
        self.set(id, Some(Arc::new(record.clone())));
        Some(id)
    }

    /// Creates the child of a split on the hosts of its parent, with the same leader. Returns
    /// `None` unless the parent is at rest and the name is free. `commands` has the command of the
    /// split for the parent, and then that for the child.
    fn add_child(
        &mut self,
        parent_id: GroupId,
        parent: &Record,
        name: String,
        commands: [Bytes; 2],
    ) -> Option<GroupId> {
        if !parent.is_at_rest() {
            return None;
        }
        let description = parent.description.of_child(name);
        let mut child = Record::new(description, &hosts_of(&parent.voters), false)?;
        child.leader = parent.leader;
        // Without an estimate, a large child could move for the numbers of replicas.
        child.weight.bytes = parent.weight.bytes / 2;
        child.initial_source = Some(Box::new(InitialSource::Split(Some(parent_id), commands)));
        self.add(None, child)
    }

    /// Applies a change to the record of a group, and raises its epoch. Returns the id of the
    /// group, or that of the child of a new split. Returns `None` if the change is refused.
    fn change_group(
        &mut self,
        id: GroupId,
        mut record: Record,
        change: GroupChange,
    ) -> Option<GroupId> {
        let mut result = id;
        let old_leader = record.leader;
        record.epoch += 1;
        match change {
            GroupChange::Retarget(hosts, reason) => {
                let is_allowed = |&host: &HostId| {
                    self.head.member_list.stays(host) || record.replica_on(host).is_some()
                };
                let is_paused = self.head.is_paused && reason != MoveReason::Operator
                    || !self.head.is_balancing() && reason.is_balancing();
                if !hosts.iter().all(is_allowed) || record.is_splitting() || is_paused {
                    return None;
                }
                record.retarget(&hosts, reason)?;
            }
            GroupChange::Confirm(replica, epoch) => record.confirm(replica, epoch)?,
            GroupChange::Lead(_) if self.head.is_paused => return None,
            GroupChange::Lead(host) => record.leader = host,
            GroupChange::Policy(policy) => {
                record.description.policy = policy;
                record.drop_spares();
            }
            GroupChange::Broken(replica, is_broken) => {
                record.broken.retain(|&it| it != replica);
                if is_broken && record.replicas.contains(&replica) {
                    record.broken.push(replica);
                }
            }
            GroupChange::Split(name, commands) => {
                result = self.add_child(id, &record, name, commands)?;
                record.child = Some(result);
            }
            GroupChange::SplitEnded(child, is_done) => {
                record.child.take_if(|it| *it == child)?;
                let mut begun = Record::clone(self.get(child)?);
                if let Some(InitialSource::Split(parent, _)) = begun.initial_source.as_deref_mut() {
                    *parent = None;
                }
                self.set(child, is_done.then(|| Arc::new(begun)));
            }
            // The child of a split needs the commands in its source until its parent has completed
            // the split.
            GroupChange::Began if record.parent().is_some() => return None,
            GroupChange::Began => record.initial_source = None,
            GroupChange::Recover(replica) => {
                record.recovered_from = Some(replica);
                record.is_adopting = false;
                record.found_on(&[replica.host()])?;
            }
            GroupChange::Recovered(term) => record.note_recovery(term)?,
            GroupChange::Activate => record.description.activate(),
            GroupChange::Delete => {
                // Only the log of a parent shows whether its child has begun.
                if record.child.is_some() {
                    return None;
                }
                // Deleting the child of a running split aborts that split, which removes the child.
                if let Some(parent) = record.parent() {
                    let abort =
                        CatalogChange::Group(parent, None, GroupChange::SplitEnded(id, false));
                    return self.apply(abort).map(|_| id);
                }
                record.replicas = Vec::new();
                record.is_adopting = false;
            }
        }
        // A new leader of an idle group may again move for the numbers of leaders.
        record.weight.was_busy &= record.leader == old_leader || record.weight.calls > 0;
        // A host that has missed an adoption needs the record to remove its data.
        let is_kept = !record.is_deleted() || !RESERVED.contains(&id);
        self.set(id, is_kept.then(|| Arc::new(record)));
        self.end_reservation_if_restored(id);
        Some(result)
    }
}
