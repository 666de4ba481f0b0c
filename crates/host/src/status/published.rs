//! The parts from which a handle puts a [`Status`] together.
//!
//! The part of a group is small, and contains nothing about other hosts. So the engine need not
//! look at it while the group sleeps.
//!
//! The engine writes these parts, and the handles of the public API read them.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU64;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use almadia::{NoLeader, NodeId};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::{BusyGroup, PendingChange, ReplicaStatus, SnapshotTransfer, State, Status};
use crate::clock::WallClock;
use crate::event_log::HostEventLog;
use crate::log::GroupId;
use crate::membership::{HostId, Members, ReplicaId};
use crate::small::SortedMap;
use crate::status::notice::Notice;
use crate::status::problem::Problem;

/// The fields of [`Status`] that belong to one group.
#[derive(Clone, Debug)]
pub(crate) struct GroupStatus {
    pub(crate) state: State,
    pub(crate) leader: Leader,
    pub(crate) is_leader: bool,
    pub(crate) term: u64,
    pub(crate) last_applied: u64,
    pub(crate) committed: u64,
    pub(crate) last_entry: u64,
    pub(crate) log_entries: u64,
    pub(crate) is_idle: bool,
    pub(crate) is_disk_hanging: bool,
    pub(crate) replicas: Vec<PublishedReplica>,
    pub(crate) version: Option<u32>,
    /// The members for which the next version waits.
    pub(crate) awaited: Box<[String]>,
    /// The time of the last update. It counts only after the group has ended.
    pub(crate) updated: Instant,
}

/// The leader of a group, or the reason why none is known.
#[derive(Clone, Debug)]
pub(crate) enum Leader {
    Known(ReplicaId),
    Unknown(Box<NoLeader>),
    /// The Raft node does not run.
    NotAsked(&'static str),
}

impl Leader {
    pub(crate) const fn id(&self) -> Option<ReplicaId> {
        match *self {
            Self::Known(id) => Some(id),
            Self::Unknown(_) | Self::NotAsked(_) => None,
        }
    }
}

/// How long each group keeps idempotency keys, and how much memory they may use.
#[derive(Clone, Copy, Debug)]
pub(crate) struct KeySettings {
    pub(crate) lifetime: Duration,
    pub(crate) max_bytes: u64,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct PublishedReplica {
    pub(crate) id: ReplicaId,
    pub(crate) is_voter: bool,
    /// The index after its last entry. Only a leader knows it.
    pub(crate) next_entry: Option<NonZeroU64>,
}

/// The facts about this host and the other ones that can change at any tick.
#[derive(Clone, Debug)]
pub(crate) struct HostFacts {
    pub(crate) replica: HostId,
    pub(crate) cluster: Option<u64>,
    pub(crate) members: Arc<Members>,
    pub(crate) contacts: SortedMap<HostId, Contact>,
    pub(crate) is_disk_hanging: bool,
    pub(crate) updated: Instant,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Contact {
    pub(crate) address: String,
    pub(crate) is_reachable: bool,
    pub(crate) is_sick: bool,
    pub(crate) problem: Option<String>,
}

/// The other fields of [`Status`] that are the same for all groups of a host.
#[derive(Clone, Debug, Default)]
pub(crate) struct HostStatus {
    pub(crate) problems: Vec<Problem>,
    pub(crate) notices: Vec<Notice>,
    pub(crate) held_version: Option<u32>,
    pub(crate) compatible_with: Option<String>,
    pub(crate) has_ended_upgrade: bool,
    pub(crate) kind_versions: BTreeMap<String, u32>,
    pub(crate) wanted_members: BTreeSet<String>,
    pub(crate) learners: BTreeSet<String>,
    pub(crate) pending_changes: Vec<PendingChange>,
    pub(crate) transfers: Vec<SnapshotTransfer>,
    pub(crate) busiest_groups: Vec<BusyGroup>,
    pub(crate) log_bytes: u64,
    pub(crate) max_log_bytes: u64,
}

impl HostFacts {
    pub(crate) fn new(replica: HostId, updated: Instant) -> Self {
        Self {
            replica,
            cluster: None,
            members: Arc::default(),
            contacts: SortedMap::new(),
            is_disk_hanging: false,
            updated,
        }
    }

    /// Returns the name of a member, or `None` if the host is not a known one.
    pub(crate) fn name(&self, host: HostId) -> Option<String> {
        let member = self.members.known.get(&host)?;
        Some(member.name.clone())
    }

    /// Explains why a group has no leader. For a running election, names the voters by their
    /// answers.
    fn explain(&self, reason: &NoLeader) -> String {
        let (NoLeader::AsksForPreVotes(votes) | NoLeader::AsksForVotes(votes)) = reason else {
            return reason.to_string();
        };
        let name = |&id: &NodeId| {
            // The id is either that of a host, or that of a placed replica, whose lower bits are
            // the id of its host.
            let known = self
                .name(HostId::of_member(id))
                .or_else(|| self.name(ReplicaId::of(id).host()));
            known.unwrap_or_else(|| id.to_string())
        };
        let [yes, no, silent] = [&votes.granted, &votes.refused, &votes.silent]
            .map(|it| Vec::from_iter(it.iter().map(name)).join(", "));
        let sort = if matches!(reason, NoLeader::AsksForVotes(_)) {
            "votes"
        } else {
            "pre-votes"
        };
        format!("asks for {sort}: yes [{yes}], no [{no}], silent [{silent}]")
    }

    /// Returns the id and the status of a replica, with the name and the reachability of its host.
    /// The id of the replica must be that of its host: see `with_host_ids`.
    fn describe(&self, replica: &PublishedReplica) -> (u64, ReplicaStatus) {
        let contact = self
            .contacts
            .get(&replica.id.member_host())
            .cloned()
            .unwrap_or_default();
        let status = ReplicaStatus {
            name: self.name(replica.id.member_host()).unwrap_or_default(),
            address: contact.address,
            is_voter: replica.is_voter,
            is_reachable: contact.is_reachable,
            is_sick: contact.is_sick,
            last_entry: replica.next_entry.map(|it| it.get() - 1),
            problem: contact.problem,
        };
        (replica.id.0, status)
    }
}

impl GroupStatus {
    /// Returns the status that the first group has when the host starts.
    pub(crate) fn new(updated: Instant) -> Self {
        Self {
            state: State::Waiting("the host has just started".to_owned()),
            leader: Leader::NotAsked("this host does not take part in a cluster yet"),
            is_leader: false,
            term: 0,
            last_applied: 0,
            committed: 0,
            last_entry: 0,
            log_entries: 0,
            is_idle: false,
            is_disk_hanging: false,
            replicas: Vec::new(),
            version: None,
            awaited: Box::default(),
            updated,
        }
    }

    /// Returns the first status of another group on the same host. The group has no leader and no
    /// entries yet. It begins with the same replicas as this group.
    pub(crate) fn of_new_group(&self, now: Instant) -> Self {
        let reason = "the group was just opened";
        Self {
            state: State::Waiting(reason.to_owned()),
            leader: Leader::NotAsked(reason),
            replicas: self.replicas.clone(),
            ..Self::new(now)
        }
    }

    /// Records that the group no longer runs on this host.
    pub(crate) fn end(&mut self, state: State) {
        self.state = state;
        // The group no longer learns which replica leads it.
        self.leader = Leader::NotAsked("the group does not run on this host");
        self.is_leader = false;
    }

    /// Replaces the ids of placed replicas by those of their hosts. Such an id also contains an
    /// incarnation number, with which the lookup of the host in `HostFacts` would fail.
    pub(crate) fn with_host_ids(mut self) -> Self {
        self.replicas
            .iter_mut()
            .for_each(|it| it.id = it.id.host().member());
        if let Leader::Known(id) = &mut self.leader {
            *id = id.host().member();
        }
        self
    }

    pub(crate) fn voters(&self) -> impl Iterator<Item = ReplicaId> {
        let voters = self.replicas.iter().filter(|it| it.is_voter);
        voters.map(|it| it.id)
    }

    /// Combines the status of this group with the facts about the hosts into the public `Status`.
    pub(crate) fn complete(self, hosts: &HostFacts, host: HostStatus) -> Status {
        let (leader, no_leader) = match &self.leader {
            Leader::Known(id) => (Some(id.0), None),
            Leader::Unknown(reason) => (None, Some(hosts.explain(reason))),
            Leader::NotAsked(reason) => (None, Some((*reason).to_owned())),
        };
        // The status of a sleeping group is not rewritten, but stays valid. So a group that has not
        // ended is as fresh as the host.
        let updated = match self.state {
            State::Waiting(_) | State::Running | State::Paused(_) => hosts.updated,
            State::Removed | State::Outdated | State::Failed(_) | State::Closed => self.updated,
        };
        let named = |id: ReplicaId| Some((hosts.name(id.member_host())?, id.0));
        let waits = (!self.awaited.is_empty()).then(|| Notice::VersionWaits {
            of_kind: None,
            members: self.awaited.to_vec(),
        });
        Status {
            replica: hosts.replica.0,
            cluster: hosts.cluster,
            leader,
            no_leader,
            members: self.voters().filter_map(named).collect(),
            is_leader: self.is_leader,
            term: self.term,
            last_applied: self.last_applied,
            committed: self.committed,
            last_entry: self.last_entry,
            log_entries: self.log_entries,
            is_idle: self.is_idle,
            is_disk_hanging: self.is_disk_hanging || hosts.is_disk_hanging,
            updated: updated.max(self.updated),
            replicas: self.replicas.iter().map(|it| hosts.describe(it)).collect(),
            problems: host.problems,
            notices: waits.into_iter().chain(host.notices).collect(),
            wanted_members: host.wanted_members,
            learners: host.learners,
            pending_changes: host.pending_changes,
            transfers: host.transfers,
            busiest_groups: host.busiest_groups,
            log_bytes: host.log_bytes,
            max_log_bytes: host.max_log_bytes,
            version: self.version,
            held_version: host.held_version,
            compatible_with: host.compatible_with,
            has_ended_upgrade: host.has_ended_upgrade,
            kind_versions: host.kind_versions,
            state: self.state,
        }
    }
}

/// What the engine publishes for the handles.
pub(crate) struct Published {
    /// The status of the first group.
    pub(crate) first: Arc<Mutex<GroupStatus>>,
    pub(crate) hosts: Mutex<HostFacts>,
    pub(crate) host: Mutex<HostStatus>,
    /// The groups in the directory or in the list of the cluster, without the first one.
    pub(crate) groups: Mutex<BTreeSet<GroupId>>,
    /// Wakes the callers that wait for a status, at each tick and at the end.
    pub(crate) ticked: Notify,
    pub(crate) event_log: HostEventLog,
    pub(crate) key_limits: KeySettings,
    clock: WallClock,
    /// Whether placement is enabled. Then `groups` contains the catalog, which users do not see.
    has_placement: AtomicBool,
    /// Whether calls with idempotency keys may have bounds.
    pub(crate) has_bounds: AtomicBool,
    /// Whether the upgrade to 0.2 is finalized, so that the replicas know its kinds of calls.
    pub(crate) has_safe_defaults: AtomicBool,
    /// Identifies the cluster and its last recovery, for the histories of cursors.
    pub(crate) era: AtomicU64,
}

impl Published {
    pub(crate) fn new(
        replica: HostId,
        key_limits: KeySettings,
        event_log: HostEventLog,
        clock: WallClock,
        now: Instant,
    ) -> Self {
        Self {
            first: Arc::new(Mutex::new(GroupStatus::new(now))),
            hosts: Mutex::new(HostFacts::new(replica, now)),
            host: Mutex::default(),
            groups: Mutex::default(),
            ticked: Notify::new(),
            event_log,
            key_limits,
            clock,
            has_placement: AtomicBool::new(false),
            has_bounds: AtomicBool::new(false),
            has_safe_defaults: AtomicBool::new(false),
            era: AtomicU64::new(0),
        }
    }

    /// Returns the wall-clock time in milliseconds since 1970. A simulated clock derives it from
    /// the last tick.
    pub(crate) fn unix_millis(&self) -> u64 {
        (self.clock.0)(self.hosts.lock().updated)
    }

    pub(crate) fn has_placement(&self) -> bool {
        self.has_placement.load(Ordering::Relaxed)
    }

    /// Lets the handles see that placement is enabled. It is never disabled again.
    pub(crate) fn enable_placement(&self) {
        self.has_placement.store(true, Ordering::Relaxed);
    }

    /// Adds the current facts about the hosts to the status of a group.
    pub(crate) fn complete(&self, group: GroupStatus) -> Status {
        let host = self.host.lock().clone();
        group.complete(&self.hosts.lock(), host)
    }
}
