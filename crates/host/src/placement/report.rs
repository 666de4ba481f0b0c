//! The report that shows where the groups live, and what is moving.

use std::fmt;

use bytesize::ByteSize;
use serde::Serialize;

use super::planner::{BalanceScope, plan};
use super::record::Record;
use super::view::{ClusterView, CollectedStatus, ReplicaSummary};
use super::{MoveReason, Policy};
use crate::escape::Escaped;
use crate::log::GroupId;
use crate::membership::{HostId, ReplicaId};
use crate::small::{SortedMap, sort_by, sort_by_key};

/// The result of [`Placement::report`](crate::Placement::report). `Display` writes the hosts, and
/// the groups that move or have a problem.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct PlacementReport {
    /// The members, ordered by name.
    pub hosts: Vec<HostReport>,
    /// The placed groups, ordered by name.
    pub groups: Vec<GroupReport>,
    /// Whether the planner is [paused](crate::Placement::pause).
    pub is_paused: bool,
    /// Whether each group has a leader, nothing moves, no host is away for the moment, and the
    /// planner has nothing to do. Groups can still [lack replicas](GroupReport::missing).
    pub is_at_rest: bool,
    /// Whether the leader of the catalog has confirmed this data. If not, it is from the copy on
    /// this host.
    pub is_current: bool,
    /// The names of the groups that a [restore](crate::Admin::restore) has not completed, in
    /// ascending order. `groups` lists those that have begun.
    pub restoring: Vec<String>,
    /// Whether [balancing](crate::Placement::set_balancing) is on.
    pub is_balancing: bool,
}

/// One member in a [`PlacementReport`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct HostReport {
    /// The name of the member.
    pub name: String,
    /// The zone. Empty if the host has none.
    pub zone: String,
    /// The number of placed replicas, including those that arrive or leave.
    pub replicas: usize,
    /// The number of placed groups that the host leads.
    pub leaders: usize,
    /// Whether the host was heard within the last election timeout.
    pub is_reachable: bool,
    /// Whether the member is being removed.
    pub is_draining: bool,
    /// Whether the host has too little [free space](crate::HostBuilder::min_free_bytes) for further
    /// replicas.
    pub is_nearly_full: bool,
    /// Whether the host answers, but its replicas count as missing: it has stored nothing for an
    /// election timeout, cannot follow the catalog, keeps restarting, or has handed over its
    /// groups. Its own status names the cause.
    #[doc(alias = "unhealthy")]
    pub is_sick: bool,
    /// The size of its replicas after the current moves, as the planner sees it. This is coarse,
    /// and omits groups below 1 MiB.
    pub size_bytes: u64,
    /// The sum of [`GroupReport::calls_per_second`] for the groups that the host should lead.
    pub calls_per_second: u64,
    /// About how many bytes balancing may still add. `None` until the cluster has had a size, a
    /// load or a nearly full host.
    pub room_bytes: Option<u64>,
}

/// One group in a [`PlacementReport`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct GroupReport {
    /// The id under which problems and log messages name the group.
    pub id: u64,
    /// The name of the group.
    pub name: String,
    /// The kind of its state machine.
    pub kind: String,
    /// Its policy.
    pub policy: Policy,
    /// The members with a replica, in alphabetical order. During a move, these are the old ones.
    pub replicas: Vec<String>,
    /// The member that leads. `None` if no leader has answered.
    pub leader: Option<String>,
    /// The number of working replicas that the group lacks for its policy. A replica works while it
    /// is open, and stores and applies what its leader sends. A surplus voter that does not work
    /// also counts, if the group therefore bears fewer failures.
    pub missing: usize,
    /// The [size](crate::Placeable::size_bytes) of the state on the leader.
    pub size_bytes: Option<u64>,
    /// Whether the group takes part in an unfinished split.
    pub is_splitting: bool,
    /// The current move.
    pub moving: Option<MoveReport>,
    /// Whether the group is a copy that [runs no timers and no effects](crate::Restore::inert).
    pub is_inert: bool,
    /// The writes and reads of its leader, as a coarse mean over about 64 election timeouts. 0 for
    /// fewer than four in a second.
    pub calls_per_second: u64,
}

/// A move in a [`PlacementReport`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct MoveReport {
    /// The reason for the move.
    pub reason: MoveReason,
    /// The members that lose their replicas.
    pub from: Vec<String>,
    /// The members that receive replicas.
    pub to: Vec<String>,
    /// How much of the snapshot or of the log the slowest new replica has, in percent. For a
    /// stream, this is an estimate from [`size_bytes`](crate::Placeable::size_bytes), or 0 without
    /// one.
    pub percent: u8,
    /// The remaining members that have not confirmed the end of the move. The old replicas stay
    /// until all have.
    pub waits_for: Vec<String>,
    /// The member that leads afterwards. If `from` and `to` are empty, only the leader moves.
    pub leader: String,
}

impl ClusterView {
    /// Builds the report from the catalog and from the answers of the hosts. If two replicas claim
    /// to lead, the higher term counts. `is_current` says whether the leader of the catalog has
    /// confirmed this copy.
    pub(crate) fn report(mut self, status: CollectedStatus, is_current: bool) -> PlacementReport {
        let CollectedStatus {
            mut summaries,
            stalled,
        } = status;
        summaries.retain(|it| {
            let record = self.catalog.get(it.group);
            record.is_some_and(|record| record.replicas.contains(&it.replica))
        });
        sort_by_key(&mut summaries, |it| it.term);
        let leaders: SortedMap<GroupId, &ReplicaSummary> =
            summaries.iter().map(|it| (it.group, it)).collect();
        let describe = |(id, record)| {
            let stalled = stalled.get(&id).map_or(&[][..], Vec::as_slice);
            self.describe(id, record, leaders.get(&id).copied(), stalled)
        };
        let mut groups = Vec::from_iter(self.catalog.groups().map(describe));
        sort_by(&mut groups, |first, second| first.name.cmp(&second.name));
        let head = &self.catalog.head;
        let leading = |host| {
            leaders
                .values()
                .filter(|it| it.replica.host() == host)
                .count()
        };
        let describe = |&host| self.describe_host(host, leading(host));
        let mut hosts: Vec<_> = head.member_list.names.keys().map(describe).collect();
        sort_by(&mut hosts, |first, second| first.name.cmp(&second.name));
        // A group is stable if its record is at rest and it has a leader. That must be the planned
        // leader, unless the planned one is ineligible. While the planner is paused, a partial
        // partition of the planned leader is an excuse too.
        let is_stable = |(id, it): (GroupId, &Record)| {
            let is_led = leaders.get(&id).is_some_and(|leader| {
                leader.replica.host() == it.leader
                    || !self.is_eligible(it.leader)
                    || head.is_paused && self.health.partitions.touches(it.leader)
            });
            it.is_at_rest() && is_led
        };
        let is_paused = head.is_paused;
        let is_balancing = head.is_balancing();
        let is_stable = self.has_profiles() && self.catalog.groups().all(is_stable);
        // Recent failures and partial partitions only postpone moves. The trial run of the planner
        // ignores them, and must find no change.
        self.health.avoided.clear();
        self.health.barred.clear();
        self.health.suspect.clear();
        self.health.partitions = Default::default();
        let is_at_rest = is_stable
            && (is_paused
                || self.health.is_settled() && plan(self, 1, BalanceScope::ALL).0.is_empty());
        PlacementReport {
            hosts,
            groups,
            is_paused,
            is_at_rest,
            is_current,
            restoring: Vec::new(),
            is_balancing,
        }
    }

    /// Builds the report of one member from the catalog. `leaders` is the number of groups that it
    /// leads according to its own answer.
    fn describe_host(&self, host: HostId, leaders: usize) -> HostReport {
        HostReport {
            name: self.name(host),
            zone: self.zone(host).to_owned(),
            replicas: self.catalog.loads.of(host).stored.unsigned_abs(),
            leaders,
            is_reachable: self.is_running(host),
            is_draining: !self.catalog.head.member_list.stays(host),
            is_nearly_full: self.profile(host).is_some_and(|it| it.is_nearly_full),
            is_sick: self.is_running(host) && self.health.unhealthy.contains(&host),
            size_bytes: self.bytes(host).unsigned_abs(),
            calls_per_second: self.calls(host).unsigned_abs(),
            room_bytes: self.profile(host).and_then(|it| it.room_bytes),
        }
    }

    /// Returns the names of the hosts of those `replicas` that are not among the `others`.
    fn names_without(&self, replicas: &[ReplicaId], others: &[ReplicaId]) -> Vec<String> {
        let replicas = replicas.iter().filter(|it| !others.contains(it));
        let mut names = Vec::from_iter(replicas.map(|&it| self.name(it.host())));
        names.sort();
        names
    }

    /// Builds the report of one group from its record, the answer of its leader, and its replicas
    /// that make no progress.
    fn describe(
        &self,
        id: GroupId,
        record: &Record,
        leader: Option<&ReplicaSummary>,
        stalled: &[ReplicaId],
    ) -> GroupReport {
        // A learner has the progress that the leader reports, and a current voter is complete. Any
        // other replica counts as 0.
        let percent = |replica: &ReplicaId| {
            let learner = leader?.learners.iter().find(|(id, _)| id == replica);
            let as_voter = leader?.voters[0].contains(replica).then_some(100);
            learner.map(|&(_, percent)| percent).or(as_voter)
        };
        let voters = &record.voters;
        let target = record.target();
        GroupReport {
            id: id.0,
            name: record.description.name.clone(),
            kind: record.description.kind.clone(),
            policy: record.description.policy.clone(),
            replicas: self.names_without(voters, &[]),
            leader: leader.map(|it| self.name(it.replica.host())),
            missing: self.missing(record, stalled),
            size_bytes: leader.and_then(|it| it.size_bytes),
            calls_per_second: record.weight.calls.into(),
            is_inert: record.description.is_inert(),
            is_splitting: record.is_splitting(),
            moving: record.moving.as_ref().map(|it| MoveReport {
                reason: it.reason,
                from: self.names_without(voters, target),
                to: self.names_without(target, voters),
                percent: target.iter().map(percent).min().flatten().unwrap_or(0),
                waits_for: self.names_without(target, &it.confirmed),
                leader: self.name(record.leader),
            }),
        }
    }
}

/// Joins the texts whose flags are true, each after a comma.
fn remarks<const N: usize>(all: [(bool, &str); N]) -> String {
    let remarks = all.iter().filter(|&&(applies, _)| applies);
    remarks.flat_map(|&(_, text)| [", ", text]).collect()
}

impl fmt::Display for PlacementReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let state = [
            (self.is_at_rest, "at rest"),
            (self.is_paused, "the planner is paused"),
            (!self.is_balancing, "balancing is off"),
            (!self.restoring.is_empty(), "a restore is unfinished"),
            (!self.is_current, "the catalog does not answer"),
        ];
        write!(f, "{} groups{}", self.groups.len(), remarks(state))?;
        for it in &self.hosts {
            let zone = format!("zone {}", Escaped(&it.zone));
            let size = ByteSize(it.size_bytes).to_string();
            let load = format!("{} calls/s", it.calls_per_second);
            let state = [
                (!it.zone.is_empty(), &*zone),
                (!it.is_reachable, "does not answer"),
                (it.is_sick, "makes no progress"),
                (it.is_draining, "being drained"),
                (it.is_nearly_full, "nearly full"),
                (
                    it.room_bytes == Some(0) && !it.is_nearly_full,
                    "no room for balancing",
                ),
                (it.size_bytes > 0, &size),
                (it.calls_per_second > 0, &load),
            ];
            let (name, replicas, leaders) = (Escaped(&it.name), it.replicas, it.leaders);
            write!(f, "\nhost {name}: {replicas} replicas, {leaders} leaders")?;
            f.write_str(&remarks(state))?;
        }
        for it in &self.groups {
            let missing = format!("lacks {} of {} replicas", it.missing, it.policy.replicas);
            let moving = it.moving.as_ref().map(|it| {
                let (from, to, reason, percent) = (&it.from, &it.to, it.reason, it.percent);
                if from.is_empty() && to.is_empty() {
                    format!("its leader moves to {:?} ({reason})", it.leader)
                } else {
                    format!("moves from {from:?} to {to:?} ({reason}, {percent} %)")
                }
            });
            let state = remarks([
                (it.leader.is_none(), "no leader"),
                (it.missing > 0, &missing),
                (it.is_splitting, "splits"),
                (it.is_inert, "inert"),
                (moving.is_some(), &moving.unwrap_or_default()),
            ]);
            if !state.is_empty() {
                write!(f, "\ngroup {:?}: on {:?}{state}", it.name, it.replicas)?;
            }
        }
        Ok(())
    }
}
