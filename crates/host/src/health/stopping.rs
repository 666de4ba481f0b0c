//! Whether some hosts can be stopped now.
//!
//! In a scatter-gather, each host lists its running replicas, and each leader adds which of its
//! voters have its log. A voter counts only if both agree: its own host knows whether it works, and
//! its leader whether it has caught up.

use std::collections::BTreeSet;
use std::fmt;

use almadia::NodeId;
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot::Sender;

use super::{HealthOutbox, Message};
use crate::cluster::scatter_gather::{RpcId, ScatterGather};
use crate::error::WriteError;
use crate::group::{GroupsView, RunningGroup};
use crate::jobs::reply;
use crate::log::GroupId;
use crate::membership::{HostId, Liveness, PartialPartitions, ReplicaId, known_host};
use crate::placement::Catalog;
use crate::small::SortedMap;
use crate::status::problem::Label;
use crate::transport::in_parts;
use crate::tuning::MAX_NAMED;

/// The result of [`can_stop`](crate::Replicated::can_stop). `Display` writes it for people.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct StopCheck {
    /// The groups that would have no working majority without these members.
    pub groups: Vec<GroupAtRisk>,
}

/// One group in a [`StopCheck`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct GroupAtRisk {
    /// The id of the group.
    pub group: u64,
    /// The name of the group, if it is placed.
    pub group_name: Option<String>,
    /// The members that vote in the group. Empty if no leader has answered.
    pub voters: Vec<String>,
    /// Those that would remain, work, and have caught up.
    pub remaining: Vec<String>,
}

impl StopCheck {
    /// Returns whether each group keeps a working majority.
    #[must_use]
    pub fn is_safe(&self) -> bool {
        self.groups.is_empty()
    }
}

impl fmt::Display for StopCheck {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_safe() {
            return f.write_str("safe: each group keeps a working majority");
        }
        f.write_str(
            "not safe. Check the other hosts of these groups. One or two voters can spare none:",
        )?;
        for it in self.groups.iter().take(MAX_NAMED) {
            let label = Label(it.group, &it.group_name);
            let voters = &it.voters;
            if voters.is_empty() {
                write!(f, "\n{label} has no leader that answers")?;
            } else {
                write!(
                    f,
                    "\n{label} would keep only {:?} of {voters:?}",
                    it.remaining
                )?;
            }
        }
        match self.groups.len().saturating_sub(MAX_NAMED) {
            0 => Ok(()),
            more => write!(f, "\nand {more} more"),
        }
    }
}

/// What a host reports about one of its replicas.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct ReplicaReport {
    group: GroupId,
    replica: ReplicaId,
    works: bool,
    lead: Option<Box<LeaderReport>>,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct LeaderReport {
    term: u64,
    /// The voters, and the former voters during a joint change.
    voters: [Vec<ReplicaId>; 2],
    caught_up: Vec<ReplicaId>,
}

/// The replicas that the hosts have reported, and the names for their ids.
#[derive(Default)]
pub(crate) struct ClusterReplicas {
    answers: SortedMap<HostId, Vec<ReplicaReport>>,
    /// The name of each host.
    members: SortedMap<HostId, String>,
    catalog: Catalog,
    partitions: PartialPartitions,
}

type ReplicasSender = Sender<Result<ClusterReplicas, WriteError>>;

pub(crate) struct StopChecks {
    requests: ScatterGather<(), Vec<ReplicaReport>, (ClusterReplicas, ReplicasSender)>,
}

/// Describes whether a replica works, which it never does on an unhealthy host. A leader adds its
/// voters, and those of them that answer and lack at most the latest commits.
fn replica_report(group: &RunningGroup, hosts: &Liveness, is_host_healthy: bool) -> ReplicaReport {
    let members = group.members();
    let has_caught_up = |&id: &NodeId| {
        id == group.replica() || !hosts.is_replica_lost(id) && group.has_caught_up(id)
    };
    let lead = || LeaderReport {
        term: group.term().0,
        voters: group.voter_sets(),
        caught_up: Vec::from_iter(
            (members.voters().into_iter().filter(has_caught_up)).map(ReplicaId::of),
        ),
    };
    ReplicaReport {
        group: group.id(),
        replica: group.replica_id(),
        works: is_host_healthy
            && group.makes_progress()
            && !group.is_machine_slow()
            && !group.awaits_recovery(),
        lead: group.is_leader().then(|| Box::new(lead())),
    }
}

/// Describes each running replica of this host for a stop check.
fn replica_reports(
    groups: &GroupsView,
    hosts: &Liveness,
    is_host_healthy: bool,
) -> Vec<ReplicaReport> {
    let members = groups.all().filter(|it| !it.is_removed());
    members
        .map(|it| replica_report(it, hosts, is_host_healthy))
        .collect()
}

/// Returns the messages that list the replicas of this host for the stop check of another one.
pub(crate) fn answer(
    to: HostId,
    rpc_id: RpcId,
    groups: &GroupsView,
    hosts: &Liveness,
    is_host_healthy: bool,
) -> HealthOutbox {
    let voters = |it: &ReplicaReport| it.lead.as_ref().map_or(0, |it| it.voters[0].len());
    let all = replica_reports(groups, hosts, is_host_healthy);
    let max_bytes = groups.settings.max_message_bytes();
    // Each part fits into a frame, by an estimate of 32 bytes for each report and each voter. A
    // host without replicas sends one empty part.
    let mut parts = Vec::from_iter(in_parts(all, max_bytes, |it| 32 * (1 + voters(it))));
    parts.resize_with(parts.len().max(1), Vec::new);
    let count = parts.len();
    let message = |part| (to, Message::Replicas(rpc_id, part, count));
    parts.into_iter().map(message).collect()
}

impl StopChecks {
    pub(super) fn new(start: u32) -> Self {
        Self {
            requests: ScatterGather::new(start),
        }
    }

    /// Starts a stop check, and returns the requests that ask the reachable members for their
    /// replicas.
    pub(crate) fn begin(
        &mut self,
        caller: ReplicasSender,
        me: HostId,
        groups: &GroupsView,
        catalog: Catalog,
        hosts: &Liveness,
        is_host_healthy: bool,
    ) -> HealthOutbox {
        let known = &groups.wanted().members.known;
        let members = groups.member_ids();
        let replicas = ClusterReplicas {
            answers: [(me, replica_reports(groups, hosts, is_host_healthy))].into(),
            members: known
                .iter()
                .map(|(&host, it)| (host, it.name.clone()))
                .collect(),
            catalog,
            partitions: hosts.partitions().clone(),
        };
        let others = members.into_iter().filter(|&it| it != me);
        let asked = others.filter(|&it| !hosts.is_lost(it));
        self.requests
            .begin(asked.map(|host| (host, ())), (replicas, caller));
        self.follow_up()
    }

    /// Adds one of the `parts` of the answer of a host, and answers the caller if all hosts have
    /// answered.
    pub(crate) fn receive(
        &mut self,
        rpc_id: RpcId,
        part: Vec<ReplicaReport>,
        parts: usize,
    ) -> HealthOutbox {
        self.requests
            .receive(rpc_id, part, |arrived| arrived >= parts);
        self.follow_up()
    }

    /// Retries the unanswered requests when that is due, and answers the callers whose checks have
    /// timed out. Returns the requests to send.
    pub(crate) fn tick(&mut self) -> HealthOutbox {
        self.requests.tick();
        self.follow_up()
    }

    /// Answers the callers whose stop checks have ended, and returns the requests that have to be
    /// sent to other hosts. A host whose answer lacks a part counts as not having answered.
    fn follow_up(&mut self) -> HealthOutbox {
        while let Some(((mut replicas, caller), responses)) = self.requests.next_result() {
            for it in responses.into_iter().filter(|it| it.is_complete) {
                replicas
                    .answers
                    .insert(it.host, it.parts.into_iter().flatten().collect());
            }
            reply(caller, Ok(replicas));
        }
        let requests = std::iter::from_fn(|| self.requests.next_request());
        requests
            .filter_map(|(to, rpc_id, ())| Some((to.non_zero()?, Message::ListReplicas(rpc_id))))
            .collect()
    }
}

/// The answers about one group.
#[derive(Default)]
struct GroupAnswers<'a> {
    lead: Option<&'a LeaderReport>,
    working: Vec<ReplicaId>,
    /// Whether a host that is to stop has a running replica.
    is_concerned: bool,
}

impl ClusterReplicas {
    fn host_of(&self, replica: ReplicaId) -> HostId {
        known_host(replica, |it| self.members.contains_key(it))
    }

    /// Returns the name of the member that has a replica.
    fn name(&self, replica: ReplicaId) -> Option<&String> {
        self.members.get(&self.host_of(replica))
    }

    fn names(&self, replicas: impl Iterator<Item = ReplicaId>) -> Vec<String> {
        let names: BTreeSet<_> = replicas.filter_map(|it| self.name(it)).collect();
        names.into_iter().cloned().collect()
    }

    /// Returns the groups that would have no working majority without the members `stopping`. A
    /// group without a known leader counts if one of these members may have a replica of it. Fails
    /// if a name is unknown.
    pub(crate) fn judge(&self, stopping: &BTreeSet<String>) -> Result<StopCheck, WriteError> {
        let is_known = |name| self.members.values().any(|it| it == name);
        if !stopping.iter().all(is_known) {
            return Err(WriteError::NoSuchMember);
        }
        let stops = |replica: ReplicaId| self.name(replica).is_some_and(|it| stopping.contains(it));
        let placed = self
            .catalog
            .groups()
            .map(|(id, _)| (id, GroupAnswers::default()));
        let mut groups: SortedMap<GroupId, GroupAnswers<'_>> = placed.collect();
        for it in self.answers.values().flatten() {
            let group = groups.entry(it.group).or_default();
            let leads = group.lead.into_iter().chain(it.lead.as_deref());
            group.lead = leads.max_by_key(|it| it.term);
            group.is_concerned |= stops(it.replica);
            if it.works && !stops(it.replica) {
                group.working.push(it.replica);
            }
        }
        // A silent host may still run, and vote in a part of the cluster that this host does not
        // reach.
        let answering = self.names(self.answers.keys().map(|it| it.member()));
        let silent = Vec::from_iter(stopping.iter().filter(|it| !answering.contains(it)));
        let is_silent =
            |&replica: &ReplicaId| self.name(replica).is_some_and(|it| silent.contains(&it));
        let at_risk = |(group, it): (GroupId, GroupAnswers<'_>)| {
            let record = self.catalog.get(group);
            let voters = || it.lead.iter().flat_map(|it| it.voters.iter().flatten());
            let remains = |id: &&ReplicaId| {
                it.working.contains(id) && it.lead.is_some_and(|it| it.caught_up.contains(id))
            };
            // `half` is one voter set of a joint configuration. It fails if no remaining voter
            // reaches a majority across the partial partitions.
            let lacks_majority = |half: &Vec<ReplicaId>| {
                let remaining = || half.iter().filter(remains).map(|&it| self.host_of(it));
                let reached = |it| remaining().count() - self.partitions.misses(it, remaining());
                !half.is_empty() && remaining().all(|it| reached(it) <= half.len() / 2)
            };
            // Only a placed group has a record in the catalog. Any other group is on all hosts.
            let is_at_risk = match (it.lead, record) {
                (Some(lead), _) => {
                    voters().any(|&it| stops(it)) && lead.voters.iter().any(lacks_majority)
                }
                (None, Some(record)) => it.is_concerned || record.replicas.iter().any(is_silent),
                (None, None) => it.is_concerned || !silent.is_empty(),
            };
            is_at_risk.then(|| GroupAtRisk {
                group: group.0,
                group_name: record.map(|it| it.description.name.clone()),
                voters: self.names(voters().copied()),
                remaining: self.names(voters().filter(remains).copied()),
            })
        };
        let groups = groups.into_iter().filter_map(at_risk).collect();
        Ok(StopCheck { groups })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lead(term: u64, voters: [&[u64]; 2], caught_up: &[u64]) -> Option<Box<LeaderReport>> {
        let ids = |it: &[u64]| Vec::from_iter(it.iter().copied().map(ReplicaId));
        let (voters, caught_up) = (voters.map(ids), ids(caught_up));
        Some(Box::new(LeaderReport {
            term,
            voters,
            caught_up,
        }))
    }

    /// Returns those of the hosts 1 to 4 that can be stopped. Each answer has a host, and whether
    /// its replica works.
    fn stoppable<const N: usize>(answers: [(u64, bool, Option<Box<LeaderReport>>); N]) -> Vec<u64> {
        let answer = |(replica, works, lead)| {
            let report = ReplicaReport {
                group: GroupId(1),
                replica: ReplicaId(replica),
                works,
                lead,
            };
            (HostId(replica), vec![report])
        };
        let replicas = ClusterReplicas {
            answers: answers.map(answer).into(),
            members: (1..=4).map(|it| (HostId(it), it.to_string())).collect(),
            ..ClusterReplicas::default()
        };
        assert_eq!(
            replicas.judge(&["5".to_owned()].into()),
            Err(WriteError::NoSuchMember)
        );
        let is_safe = |it: &u64| replicas.judge(&[it.to_string()].into()).unwrap().is_safe();
        (1..=4).filter(is_safe).collect()
    }

    #[test]
    fn a_voter_counts_only_if_it_answers_works_and_has_caught_up() {
        let leader = |caught_up| (1, true, lead(1, [&[1, 2, 3], &[]], caught_up));
        let [second, third] = [2, 3].map(|it| move |works| (it, works, None));
        let all = [leader(&[1, 2, 3]), second(true), third(true)];
        assert_eq!(stoppable(all), [1, 2, 3, 4]);
        assert_eq!(stoppable([leader(&[1, 2, 3]), second(true)]), [3, 4]);
        let unhealthy = [leader(&[1, 2, 3]), second(true), third(false)];
        assert_eq!(stoppable(unhealthy), [3, 4]);
        let behind = [leader(&[1, 2]), second(true), third(true)];
        assert_eq!(stoppable(behind), [3, 4]);
    }

    #[test]
    fn the_latest_leader_and_both_halves_of_a_change_count() {
        let former = (2, true, lead(1, [&[1, 2, 3], &[]], &[1, 2, 3]));
        let leader = (1, true, lead(2, [&[1, 2, 3], &[1, 2, 4]], &[1, 2, 3]));
        assert_eq!(stoppable([leader, former, (3, true, None)]), [3, 4]);
    }

    #[test]
    fn an_isolated_host_allows_nothing() {
        assert_eq!(stoppable([(1, true, None)]), [0; 0]);
    }
}
