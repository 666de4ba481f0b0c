//! The status that a host reports.

pub(crate) mod notice;
mod output;
pub(crate) mod problem;
pub(crate) mod published;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{self, Write as _};
use std::time::Instant;

use serde::Serialize;

use crate::error::OUTDATED;
use crate::escape::Escaper;
use crate::status::notice::Notice;
use crate::status::problem::{Obstacle, Problem};

/// The status of a host, and of one group on it.
///
/// When a call returns, `term`, `leader` and `is_leader` are at least as recent as its result. The
/// other fields can be as old as [`updated`](Self::updated).
///
/// `Display` writes a few lines for people, and `Serialize` writes all fields. Both show names in
/// place of the ids of replicas.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Status {
    /// The id of this replica. It belongs to the directory, so a host with a new directory has a
    /// new id.
    pub replica: u64,
    /// The id of the cluster. `None` if the host belongs to no cluster yet.
    pub cluster: Option<u64>,
    /// Whether the host takes part in its cluster, or why it does not.
    pub state: State,
    /// The id of the replica that is the leader, or `None` if this host knows no leader.
    pub leader: Option<u64>,
    /// The reason why this host knows no leader. `None` if it knows one.
    pub no_leader: Option<String>,
    /// The ids of the replicas that vote, by the names of their members. While a new replica
    /// replaces a lost one, both can be voters with the same member name. In this case, the map
    /// contains only one of the two.
    pub members: BTreeMap<String, u64>,
    /// Whether this replica is the leader.
    pub is_leader: bool,
    /// The current Raft term of this replica.
    pub term: u64,
    /// The index of the last entry that the state machine of this host has applied.
    pub last_applied: u64,
    /// The index of the last entry that is known to be committed.
    pub committed: u64,
    /// The index of the last entry in the log of this host.
    pub last_entry: u64,
    /// The number of entries in the log of this host. This does not count the older entries that
    /// were removed from it.
    pub log_entries: u64,
    /// Whether the group is idle, because nothing has happened to it for a while. The hosts of an
    /// idle group send fewer messages, or none.
    pub is_idle: bool,
    /// Whether the disk has already needed longer than an election timeout for the current write or
    /// another operation.
    pub is_disk_hanging: bool,
    /// The time at which the host last updated this status. With the default election timeout, the
    /// host does this about every half second, or more often. If the last update is older, the disk
    /// or the processor of the host may be stuck.
    pub updated: Instant,
    /// All replicas of the group, by their ids, including those that do not vote yet.
    pub replicas: BTreeMap<u64, ReplicaStatus>,
    /// The current problems of this host and of all its groups. Empty on a healthy host.
    pub problems: Vec<Problem>,
    /// The names of the members that the cluster will have when all requested changes are complete.
    pub wanted_members: BTreeSet<String>,
    /// The names of the members that [do not vote](crate::Replicated::add_learner).
    pub learners: BTreeSet<String>,
    /// The changes of the members that are not complete in all groups yet. While a change is
    /// listed, some groups tolerate fewer failures.
    ///
    /// The replacement of a lost directory is listed only after `replace_after`. So first wait
    /// until the new host is [`State::Running`].
    pub pending_changes: Vec<PendingChange>,
    /// The snapshots that this host is sending or receiving, in any group.
    pub transfers: Vec<SnapshotTransfer>,
    /// The size of the log that all groups of this host share, in bytes.
    pub log_bytes: u64,
    /// The size above which the host compacts its log, in bytes.
    pub max_log_bytes: u64,
    /// The [version](crate::Service::VERSION) of the group. `None` unless its state machine is a
    /// [`Service`](crate::Service).
    pub version: Option<u32>,
    /// The version at which this host [pins](crate::HostBuilder::hold_version) all services, if it
    /// does.
    #[doc(alias = "pinned_version")]
    pub held_version: Option<u32>,
    /// The setting [`compatible_with`](crate::HostBuilder::compatible_with) of this host.
    pub compatible_with: Option<String>,
    /// Whether the cluster has begun the stored formats of this release, so that no host can be
    /// downgraded to an earlier one.
    pub has_ended_upgrade: bool,
    /// The current version of each kind of placed services that this host knows, by the name of the
    /// kind.
    pub kind_versions: BTreeMap<String, u32>,
    /// What an operator should know about an upgrade of the services on this host, or about a
    /// recovery.
    pub notices: Vec<Notice>,
    /// Up to five groups whose replicas on this host had the most calls in a recent period of ten
    /// seconds. The busiest one comes first.
    pub busiest_groups: Vec<BusyGroup>,
}

/// The load of one group on this host.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct BusyGroup {
    /// The id of the group.
    pub group: u64,
    /// Its name, if it is a placed group.
    pub name: Option<String>,
    /// The rate of the applied entries and of the linearizable reads.
    pub calls_per_second: u64,
}

/// The result of [`verify`](crate::Replicated::verify). It lists the names of all members except
/// this one. For a [placed group](crate::Placed::verify), it lists all, and "this host" is the
/// leader.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Verification {
    /// The index at which the states were compared.
    pub index: u64,
    /// The members whose state equals that of this host.
    pub same: Vec<String>,
    /// The members whose state differs from that of this host.
    pub different: Vec<String>,
    /// The members that were not compared, for example because they do not answer or are paused.
    pub unknown: Vec<String>,
    /// The CRC-32 of the [data to verify](crate::DiskStateMachine::data_to_verify) of each member
    /// that has read it, also of this one. Empty if the replicas compare their snapshots. If
    /// different data has the same CRC-32, all numbers come from another hash.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub checksums: BTreeMap<String, u32>,
    /// The error of each member that could not read that data, also of this one.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub failures: BTreeMap<String, String>,
}

impl fmt::Display for Verification {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let f = &mut Escaper(f);
        let same = &self.same;
        let different = &self.different;
        let unknown = &self.unknown;
        write!(
            f,
            "same on {same:?}, different on {different:?}, not compared on {unknown:?}"
        )?;
        self.failures
            .iter()
            .try_for_each(|(name, it)| write!(f, "; {name}: {it}"))
    }
}

impl Verification {
    /// Creates a result for the comparison at this log index, without any members yet.
    pub(crate) const fn at(index: u64) -> Self {
        Self {
            index,
            same: Vec::new(),
            different: Vec::new(),
            unknown: Vec::new(),
            checksums: BTreeMap::new(),
            failures: BTreeMap::new(),
        }
    }

    /// Returns whether all members were compared, and have the same state.
    #[must_use]
    pub fn is_confirmed(&self) -> bool {
        self.different.is_empty() && self.unknown.is_empty() && self.failures.is_empty()
    }
}

/// A requested change of the members that is not complete yet.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct PendingChange {
    /// The name of the member.
    pub name: String,
    /// Whether the member is added. If not, it is removed.
    pub is_addition: bool,
    /// What the change waits for.
    pub obstacle: Obstacle,
}

/// A snapshot on its way between this host and another one.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct SnapshotTransfer {
    /// The id of the group.
    pub group: u64,
    /// The id of the other replica.
    pub replica: u64,
    /// Whether this host sends the snapshot. If not, it receives the snapshot.
    pub is_sending: bool,
    /// The number of bytes that were transferred.
    pub done_bytes: u64,
    /// The size of the snapshot in bytes. It is 0 while the transfer waits for its turn, and for a
    /// [stream](crate::DiskStateMachine::streams_snapshots), whose size is unknown.
    pub size_bytes: u64,
}

/// The information that this host has about one replica of the group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct ReplicaStatus {
    /// The name of the member to which the replica belongs.
    pub name: String,
    /// The address at which other hosts reach the replica. Empty if this is not known.
    pub address: String,
    /// Whether the replica votes. A new replica first receives all data, and votes only after that.
    pub is_voter: bool,
    /// Whether this host has recently received something from the replica.
    pub is_reachable: bool,
    /// Whether another host answers, but reports that its disk is full or does not work, or that it
    /// has handed over its groups. Its own status names the cause. Always false for the replica of
    /// this host.
    #[doc(alias = "unhealthy")]
    pub is_sick: bool,
    /// The index of the last entry that the replica is known to have stored. `None` if this host is
    /// not the leader, because only the leader knows this.
    pub last_entry: Option<u64>,
    /// The reason why this host cannot connect to the replica, although its host is running. For
    /// example, that host refuses the certificate of this one. If a problem lasts for some seconds,
    /// the replica also counts as unreachable.
    pub problem: Option<String>,
}

/// Whether a host takes part in its cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(tag = "kind", content = "reason", rename_all = "snake_case")]
#[non_exhaustive]
pub enum State {
    /// The host does not take part in a cluster yet, for this reason. Follow the advice in the
    /// reason.
    Waiting(String),
    /// The host takes part in its cluster. No action is needed.
    Running,
    /// The host was removed from its cluster, or another replica has taken its place. To use the
    /// host again, start it with an empty directory. If
    /// [`pending_changes`](Status::pending_changes) lists closed groups, these may still need the
    /// directory.
    Removed,
    /// The directory of the host is an old copy, and lacks data on which the other hosts rely. Or
    /// it is the copy of a running host, or a recovery has fenced the host.
    ///
    /// To use the host again, start it with an empty directory, and with another name if the
    /// original runs. Keep the old directory, which can contain writes that the others lack.
    Outdated,
    /// The host has stopped, for this reason. Writes and reads return an error. Remove the cause,
    /// and start the host again.
    Failed(String),
    /// The group was closed or deleted, or the host was shut down. Writes and reads return an
    /// error. Open the group again, unless it is deleted.
    Closed,
    /// The replica applies no commands, for this reason: it [needs an
    /// upgrade](Problem::NeedsUpgrade), or has [diverged](Problem::Diverged). It still stores
    /// entries and votes, but passes on its leadership. Writes and reads return an error. Follow
    /// the remedy of that problem.
    Paused(String),
}

impl State {
    /// Returns whether a group has ended for good on this host.
    pub(crate) const fn has_ended(&self) -> bool {
        match self {
            Self::Waiting(_) | Self::Running | Self::Paused(_) => false,
            Self::Removed | Self::Outdated | Self::Failed(_) | Self::Closed => true,
        }
    }
}

impl fmt::Display for State {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let f = &mut Escaper(f);
        match self {
            Self::Waiting(reason) => write!(f, "waiting: {reason}"),
            Self::Running => f.write_str("running"),
            Self::Removed => f.write_str(
                "removed from its cluster. To use this host again, start it with an empty directory, and keep the old one",
            ),
            Self::Outdated => write!(f, "stopped: {OUTDATED}"),
            Self::Failed(reason) => write!(f, "stopped: {reason}"),
            Self::Paused(reason) => write!(f, "paused: {reason}"),
            Self::Closed => f.write_str("closed"),
        }
    }
}
