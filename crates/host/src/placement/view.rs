//! What one host knows when it makes a decision: its copy of the catalog, and the condition of the
//! other hosts.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::catalog::{Catalog, Loads, Profile};
use super::health::PlacementHealth;
use super::record::Record;
use crate::group::RunningGroup;
use crate::log::GroupId;
use crate::membership::{HostId, ReplicaId};
use crate::settings::zone_key;
use crate::situations::situation;
use crate::small::SortedMap;
use crate::storage::LogExtent;

#[derive(Clone, Default)]
pub(crate) struct ClusterView {
    pub(crate) catalog: Catalog,
    pub(crate) health: PlacementHealth,
    /// The decisions of this host that the catalog does not contain yet.
    pub(super) planned: Loads,
    /// Whether all members can store retirements in the catalog, because the upgrade has ended.
    pub(crate) records_retirements: bool,
    /// The same for the commands of 0.2.
    pub(crate) has_safe_defaults: bool,
    /// The names of the wanted members that the catalog does not list yet.
    pub(super) joining: Vec<String>,
}

impl ClusterView {
    /// Returns a copy for a background job, which shares the records.
    pub(super) fn for_job(&self) -> Self {
        Self {
            catalog: self.catalog.shared(),
            health: self.health.clone(),
            joining: self.joining.clone(),
            planned: self.planned.clone(),
            ..*self
        }
    }

    /// Returns a view with all hosts, but with only the record of this group and no planned
    /// changes.
    pub(super) fn with_only(&self, group: GroupId) -> Self {
        Self {
            catalog: self.catalog.with_only(group),
            health: self.health.clone(),
            joining: self.joining.clone(),
            planned: Loads::default(),
            ..*self
        }
    }

    /// Returns whether a host is a member, and has not been silent for an election timeout.
    pub(crate) fn is_running(&self, host: HostId) -> bool {
        self.is_member(host) && !self.health.silent.contains(&host)
    }

    pub(super) fn working_hosts(&self) -> impl Iterator<Item = &HostId> {
        let members = self.catalog.head.member_list.names.keys();
        members.filter(|&it| self.is_running(*it) && !self.health.unhealthy.contains(it))
    }

    pub(super) fn is_member(&self, host: HostId) -> bool {
        self.catalog.head.member_list.names.contains_key(&host)
    }

    /// Returns whether a host is no member, or has been silent for so long that its replicas are
    /// replaced.
    pub(super) fn is_lost(&self, host: HostId) -> bool {
        !self.is_member(host) || self.health.lost.contains(&host)
    }

    /// Returns whether a host answers, and has no known fault such as a failing disk or repeated
    /// restarts.
    pub(super) fn is_eligible(&self, host: HostId) -> bool {
        self.is_running(host) && !self.health.ineligible.contains(&host)
    }

    pub(super) fn profile(&self, host: HostId) -> Option<&Profile> {
        self.catalog.head.profiles.get(&host)
    }

    /// Returns whether a host has a kind, with a program that is new enough.
    fn has_kind(&self, profile: &Profile, kind: &str) -> bool {
        profile
            .program(kind)
            .is_some_and(|it| it.version >= self.catalog.head.version_of(kind))
    }

    /// Returns whether a host is known to lack a kind or its current version. A host that has not
    /// reported yet does not count.
    pub(super) fn lacks_kind(&self, host: HostId, kind: &str) -> bool {
        self.profile(host)
            .is_some_and(|it| !self.has_kind(it, kind))
    }

    /// Returns whether a new replica of a kind may well fail on a host. This is so if a replica has
    /// failed there recently, or if the host itself reports the kind as failing.
    pub(super) fn is_avoided(&self, host: HostId, kind: &str) -> bool {
        self.health.avoided.contains(&host)
            || self
                .profile(host)
                .is_some_and(|it| it.failing.contains(kind))
    }

    pub(super) fn zone(&self, host: HostId) -> &str {
        self.profile(host).map_or("", |it| &it.zone)
    }

    /// Returns whether a host is in this zone. The case of letters and surrounding spaces make no
    /// difference.
    pub(super) fn is_in_zone(&self, host: HostId, zone: &str) -> bool {
        let own = self.zone(host);
        own == zone || zone_key(own).eq(zone_key(zone))
    }

    pub(super) fn has_zone(&self, zone: &str) -> bool {
        let mut hosts = self.catalog.head.profiles.keys();
        hosts.any(|&it| self.is_in_zone(it, zone))
    }

    /// Returns the number of replicas that a host will have after the running and the planned
    /// moves.
    pub(super) fn replicas(&self, host: HostId) -> isize {
        self.catalog.loads.of(host).replicas + self.planned.of(host).replicas
    }

    /// Returns the number of groups that a host should lead, including the planned changes.
    pub(super) fn leaders(&self, host: HostId) -> isize {
        self.catalog.loads.of(host).leaders + self.planned.of(host).leaders
    }

    /// Returns the total size of the replicas that a host will have after the running and the
    /// planned moves.
    pub(super) fn bytes(&self, host: HostId) -> i64 {
        self.catalog.loads.of(host).bytes + self.planned.of(host).bytes
    }

    /// Returns the writes and reads per second of the groups that a host should lead, including the
    /// planned changes.
    pub(super) fn calls(&self, host: HostId) -> i64 {
        self.catalog.loads.of(host).calls + self.planned.of(host).calls
    }

    /// Returns whether balancing may add this many bytes to a host. A host that reports no limit
    /// has room.
    pub(super) fn has_room_for(&self, host: HostId, bytes: u64) -> bool {
        let room = self.profile(host).and_then(|it| it.room_bytes);
        room.is_none_or(|it| it > bytes)
    }

    /// Returns whether a host should give replicas away, because its disk is nearly full.
    /// It reports `room_bytes` only when all members support such moves.
    pub(super) fn needs_space(&self, host: HostId) -> bool {
        self.profile(host)
            .is_some_and(|it| it.is_nearly_full && it.room_bytes.is_some())
    }

    /// Orders the hosts for a replica of this size. The best one has the lowest value. A host with
    /// room wins, then the one that stores fewer bytes (unless `bytes` is 0), and then the one with
    /// fewer replicas.
    pub(super) fn fill_level(&self, host: HostId, bytes: u64) -> (bool, Option<i64>, isize) {
        let stored = (bytes > 0).then(|| self.bytes(host));
        (!self.has_room_for(host, bytes), stored, self.replicas(host))
    }

    pub(crate) fn name(&self, host: HostId) -> String {
        let name = self.catalog.head.member_list.names.get(&host).cloned();
        name.unwrap_or_else(|| format!("former host {host}"))
    }

    /// Returns whether all eligible members, and at least one member, have reported their zones and
    /// their kinds. The second condition matters right after `enable`: a short stall of its disk
    /// can make the only host ineligible, so that the first condition holds without any profile.
    pub(crate) fn has_profiles(&self) -> bool {
        let head = &self.catalog.head;
        let is_known = |&host: &HostId| !self.is_eligible(host) || self.profile(host).is_some();
        !head.profiles.is_empty() && head.member_list.names.keys().all(is_known)
    }

    /// Returns whether a replica can take part in a move. The disk of a host keeps room for this
    /// even if it is full.
    fn can_vote(&self, record: &Record, replica: ReplicaId) -> bool {
        self.is_running(replica.host()) && !record.broken.contains(&replica)
    }

    /// Returns whether a replica is not reported as broken, and its host answers and has no lasting
    /// fault.
    pub(super) fn works(&self, record: &Record, replica: ReplicaId) -> bool {
        self.can_vote(record, replica) && !self.health.unhealthy.contains(&replica.host())
    }

    /// Returns whether a replica has not worked for the time after which it is repaired.
    pub(super) fn is_gone(&self, record: &Record, replica: ReplicaId) -> bool {
        self.is_lost(replica.host()) || record.broken.contains(&replica)
    }

    /// Returns the number of working voters that a group lacks for its policy. The catalog does not
    /// know yet that the `stalled` ones fail.
    pub(crate) fn missing(&self, record: &Record, stalled: &[ReplicaId]) -> usize {
        let works = |&&it: &&ReplicaId| self.works(record, it) && !stalled.contains(&it);
        let wanted = record.description.policy.replicas;
        let voters = record.voters.len();
        // Surplus voters raise the majority. The group still has to bear as many failures as its
        // policy promises.
        let needed = wanted.max(voters / 2 + 1 + wanted.saturating_sub(1) / 2);
        needed.saturating_sub(record.voters.iter().filter(works).count())
    }

    /// Returns whether most voters of a group are on running hosts, and are not reported as broken.
    pub(super) fn has_majority(&self, record: &Record) -> bool {
        let voters = record.voters.iter();
        voters.filter(|&&it| self.can_vote(record, it)).count() > record.voters.len() / 2
    }

    /// Returns whether a group needs an operator, because no majority is left that could repair it.
    /// `group` is the local replica, if there is one. During a move, it knows the voters better
    /// than the record.
    pub(super) fn has_lost_majority(&self, record: &Record, group: Option<&RunningGroup>) -> bool {
        let remains = |replica| !self.is_gone(record, replica);
        record.voters.iter().filter(|&&it| remains(it)).count() <= record.voters.len() / 2
            || Self::replica_without_quorum(record, group, remains).is_some()
    }

    /// Returns the replica of a moving group on this host, if it has no leader and the voters for
    /// which `counts` is true are not a quorum. In the middle of a move, only the replicas know
    /// their voters.
    fn replica_without_quorum(
        record: &Record,
        group: Option<&RunningGroup>,
        counts: impl Fn(ReplicaId) -> bool,
    ) -> Option<ReplicaId> {
        let group = record.moving.as_ref().and(group)?;
        let own = group.replica();
        let members = group.members();
        let is_waiting = group.leader().is_none() && members.is_voter(own);
        (is_waiting && !members.has_quorum(|it| counts(ReplicaId::of(it))))
            .then_some(ReplicaId::of(own))
    }

    /// Returns the replica on this host, if it waits for voters that a move has added and that do
    /// not work.
    pub(super) fn stuck_in_move(
        &self,
        record: &Record,
        group: Option<&RunningGroup>,
    ) -> Option<ReplicaId> {
        Self::replica_without_quorum(record, group, |it| self.works(record, it))
    }

    /// Returns whether the member `name` cannot be removed, because a group would have too few
    /// hosts of its kind. `remaining` has the names of the members that would stay.
    ///
    /// A group counts only if it has a replica on `name`, or could place one there. That can be a
    /// replica that it still lacks, or one that has to leave another member.
    pub(crate) fn needs(&self, name: &str, remaining: &BTreeSet<&String>) -> bool {
        let names = &self.catalog.head.member_list.names;
        self.catalog.groups().any(|(_, record)| {
            let is_unable = |&(&host, name): &(&HostId, &String)| {
                remaining.contains(name) && self.lacks_kind(host, &record.description.kind)
            };
            let is_here = |&it: &ReplicaId| names.get(&it.host()).is_some_and(|it| it == name);
            // Each remaining member that lacks the kind raises the number of members that the
            // policy needs.
            let needed = || {
                record.description.policy.replicas_among(remaining.len())
                    + names.iter().filter(is_unable).count()
            };
            let is_leaving = |&it: &ReplicaId| {
                names
                    .get(&it.host())
                    .is_some_and(|it| !remaining.contains(it))
            };
            // The replica on a host that is drained needs a receiver.
            let can_receive = || {
                names.iter().any(|(&host, it)| {
                    it == name && !self.lacks_kind(host, &record.description.kind)
                })
            };
            let target = record.target();
            let is_short = || needed() > remaining.len();
            // So does a replica that the group still lacks, for example after its policy was
            // raised.
            let awaits_replica = || {
                target.len() < record.description.policy.replicas
                    && self
                        .usable(&record.description.kind)
                        .any(|it| self.is_running(it) && self.name(it) == name)
            };
            if target.iter().any(is_here) || awaits_replica() {
                return is_short();
            }
            let is_last_receiver = target.iter().any(is_leaving) && can_receive() && is_short();
            situation("a drain needs its last receiver", is_last_receiver);
            is_last_receiver
        })
    }

    /// Returns the hosts that may receive a replica of a kind. Some of them may be down for the
    /// moment.
    pub(super) fn usable(&self, kind: &str) -> impl Iterator<Item = HostId> {
        self.suitable(kind).filter(|&it| !self.is_lost(it))
    }

    /// Like [`usable`](Self::usable), but includes lost members. These hosts have the kind in its
    /// current version, are not nearly full, and are not being removed.
    pub(super) fn suitable(&self, kind: &str) -> impl Iterator<Item = HostId> {
        let head = &self.catalog.head;
        let is_able = move |it: &Profile| !it.is_nearly_full && self.has_kind(it, kind);
        let able = head.profiles.iter().filter(move |(_, it)| is_able(it));
        able.map(|(&host, _)| host)
            .filter(|&it| head.member_list.stays(it))
    }
}

/// The merged answers of the hosts to a status request.
#[derive(Default)]
pub(crate) struct CollectedStatus {
    pub(super) summaries: Vec<ReplicaSummary>,
    /// The replicas of each group that make no progress.
    pub(super) stalled: SortedMap<GroupId, Vec<ReplicaId>>,
}

/// What a running replica reports about its group.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ReplicaSummary {
    pub(crate) group: GroupId,
    pub(crate) replica: ReplicaId,
    pub(crate) term: u64,
    /// Part of the wire format, although nothing reads it.
    pub(crate) has_leader: bool,
    /// The voters, and the former voters during a joint change.
    pub(crate) voters: [Vec<ReplicaId>; 2],
    /// How much of the data each learner has, in percent.
    pub(crate) learners: Vec<(ReplicaId, u8)>,
    pub(crate) size_bytes: Option<u64>,
    /// Part of the wire format, and always `None`.
    #[serde(rename = "reach")]
    pub(crate) extent: Option<LogExtent>,
}
