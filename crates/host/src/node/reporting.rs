//! The status, the metrics and the log messages of a host.

use std::collections::BTreeMap;
use std::mem::discriminant;
use std::sync::Arc;

use almadia::NodeId;
use metrics::{counter, gauge};

use super::Engine;
use super::cluster::LIFE_TICKS;
use crate::api::problem::Problem;
use crate::api::status::published::{Contact, HostStatus, Leader, Replica};
use crate::api::status::{SnapshotTransfer, State};
use crate::group::running::RunningGroup;
use crate::membership::key::FIRST_GROUP;
use crate::membership::placed::host_of;
use crate::storage::log::GroupId;

/// A host counts as unreachable if it has sent nothing for this number of ticks.
const REACHABLE_TICKS: u64 = 3 * LIFE_TICKS;
/// The number of ticks between two updates of the details and of the metrics.
const DETAILS_TICKS: u64 = 10;
/// The maximum number of problems of single groups in a status.
const MAX_GROUP_PROBLEMS: usize = 64;

fn state_of(hosted: &RunningGroup) -> State {
    let (members, me) = (hosted.group.node().membership(), hosted.group.node().id());
    match (hosted.group.is_removed(), members.contains(me)) {
        (true, _) => State::Removed,
        (false, _) if hosted.is_paused() => State::Paused(
            hosted
                .worst_problem()
                .map(|it| format!("{it}. {}", it.remedy()))
                .unwrap_or_default(),
        ),
        (false, false) => State::Waiting("the host has asked its cluster to add it".to_owned()),
        (false, true) if hosted.group.takes_part(me) => State::Running,
        (false, true) => State::Waiting("the host is receiving the data of its cluster".to_owned()),
    }
}

/// Returns whether two problems have the same cause. Their texts can differ, for example because they contain the time.
fn is_same(first: &Problem, second: &Problem) -> bool {
    let place = |problem: &Problem| problem.to_string().split(": ").next().map(str::to_owned);
    let is_log_full = matches!(first, Problem::LogFull { .. });
    discriminant(first) == discriminant(second)
        && (is_log_full || first == second || place(first) == place(second))
}

impl Engine {
    pub(super) fn is_reachable(&self, id: NodeId) -> bool {
        id.get() == self.about.identity.replica.0
            || self.cluster.hosts.was_heard(id, REACHABLE_TICKS)
    }

    /// Shows why the host still waits for a cluster.
    pub(super) fn publish_waiting(&self, reason: String) {
        let (state, mut status) = (State::Waiting(reason), self.published.first.lock());
        if status.state != state {
            tracing::info!(%state, "this host is waiting for its cluster");
            status.state = state;
        }
    }

    /// Updates the status of a group, and logs its changes.
    pub(super) fn publish(&self, id: GroupId) {
        let Some(hosted) = self.groups.get(&id) else {
            return;
        };
        let (group, node) = (&hosted.group, hosted.group.node());
        let is_needed = || {
            planted!(RemovedEarly => return false);
            self.groups
                .values()
                .any(|it| !it.group.is_removed() && !it.group.is_placed())
        };
        let state = match id == FIRST_GROUP && group.is_removed() && is_needed() {
            true => State::Waiting(
                "the host is leaving its cluster, but some groups still need it".to_owned(),
            ),
            false => state_of(hosted),
        };
        let leader = node.leader().map(NodeId::get);
        let mut status = hosted.status.lock();
        let has_changed = !hosted.shows_leader();
        hosted.shown.set((node.current_term(), node.leader()));
        if has_changed && leader.is_some() {
            counter!("almadia_leader_changes").increment(1);
            let name = node
                .leader()
                .and_then(|it| group.name(it))
                .unwrap_or_default();
            tracing::info!(group = %id, leader = %name, term = node.current_term().0, "the group has a new leader");
        }
        let (members, membership) = (node.membership().members(), node.membership());
        let voters = members.iter().filter(|&&it| membership.is_voter(it));
        if !voters.map(|it| it.get()).eq(status.voters()) {
            let names: Vec<_> = group.voters().map(|it| it.0).collect();
            tracing::info!(group = %id, members = ?names, "the members have changed");
        }
        if status.state != state && id == FIRST_GROUP && state == State::Running {
            tracing::info!("this host takes part in its cluster now");
        } else if status.state != state && (id == FIRST_GROUP || status.term > 0) {
            tracing::info!(group = %id, %state, "the state of this host has changed");
        }
        status.state = state;
        status.leader = match node.why_no_leader() {
            Some(reason) => Leader::Unknown(Box::new(reason)),
            None => Leader::Known(leader.unwrap_or_default()),
        };
        status.version = hosted.service().map(|it| it.agenda().version);
        status.is_leader = hosted.is_leader();
        status.term = node.current_term().0;
        status.last_applied = hosted.applied.0;
        status.committed = node.commit_index().0;
        status.last_entry = node.last_log().index.0;
        status.log_entries = status.last_entry.saturating_sub(group.log_start());
        status.is_idle = group.is_idle() || group.is_asleep();
        status.is_disk_hanging = group.is_disk_hanging();
        status.updated = self.now;
        status.replicas.clear();
        status
            .replicas
            .extend(members.into_iter().map(|id| Replica {
                id: id.get(),
                is_voter: membership.is_voter(id),
                last_entry: node.progress(id).map(|it| it.match_index().0),
            }));
    }

    /// Updates what the statuses of all groups show about the hosts.
    pub(super) fn publish_hosts(&self) {
        let mut hosts = self.published.hosts.lock();
        let me = NodeId::new(self.about.identity.replica.0);
        for id in self.transport.addresses().map(|it| it.0).chain(me) {
            let (contact, address) = (hosts.contacts.entry(id.get()), self.transport.address(id));
            let contact: &mut Contact = contact.or_default();
            address.inspect(|&it| contact.address.clone_from(it));
            contact.is_reachable = self.is_reachable(id);
            let problem = address.and_then(|it| self.transport.problem(it));
            contact.problem = problem.map(Problem::to_string);
        }
        hosts.members = Arc::clone(&self.cluster.members);
        hosts.is_disk_hanging = self.storage.is_hanging();
        hosts.updated = self.now;
    }

    fn problems(&self) -> Vec<Problem> {
        let mut problems: Vec<Problem> = self.storage.problems().collect();
        problems.extend(self.compaction.problems(self.ticks));
        let of_groups = self
            .life_cycle
            .problems()
            .chain(self.placement_problems())
            .chain(self.awake_groups().flat_map(RunningGroup::problems));
        let mut has_clock = false;
        let of_groups = of_groups
            .filter(|it| *it != Problem::Clock || !std::mem::replace(&mut has_clock, true));
        problems.extend(of_groups.take(MAX_GROUP_PROBLEMS));
        problems.extend(self.transport.problems().chain(self.cluster.strangers()));
        let first = self
            .groups
            .get(&FIRST_GROUP)
            .filter(|it| it.group.is_member() && it.group.now() >= REACHABLE_TICKS);
        for id in self
            .member_ids()
            .into_iter()
            .filter(|&id| !self.is_reachable(id))
        {
            let address = self.transport.address(id).cloned().unwrap_or_default();
            // A host with a wrong certificate does not have to be started.
            let name = first
                .and_then(|it| it.group.name(id))
                .filter(|_| self.transport.problem(&address).is_none());
            problems.extend(name.map(|name| Problem::Unreachable { name, address }));
        }
        problems
    }

    pub(super) fn tick_status(&mut self) {
        if self.is_stopped {
            return;
        }
        self.publish_hosts();
        if self.ticks % DETAILS_TICKS == 1 {
            self.publish_host();
        }
        if self.ticks == 1 || self.is_time_for_all(DETAILS_TICKS) {
            self.record_leaders();
        }
    }

    /// Updates the part of the status that describes the whole host, and logs new and solved problems.
    pub(super) fn publish_host(&mut self) {
        if self.is_stopped {
            return;
        }
        let problems = self.problems();
        let logged = std::mem::replace(&mut self.cluster.logged, problems.clone());
        for problem in problems
            .iter()
            .filter(|it| !logged.iter().any(|old| is_same(it, old)))
        {
            match matches!(
                problem,
                Problem::DiskFull | Problem::NeedsUpgrade { .. } | Problem::Diverged { .. }
            ) {
                true => tracing::error!("{problem}. {}", problem.remedy()),
                false => tracing::warn!("{problem}. {}", problem.remedy()),
            }
        }
        for problem in logged
            .iter()
            .filter(|old| !problems.iter().any(|it| is_same(it, old)))
        {
            tracing::info!(%problem, "a problem has ended");
        }
        let status = HostStatus {
            problems,
            wanted_members: self
                .cluster
                .members
                .wanted
                .iter()
                .filter(|it| self.cluster.stays(it))
                .cloned()
                .collect(),
            learners: self.cluster.roles().learners.clone(),
            pending_changes: self.pending_changes(),
            transfers: self
                .transport
                .transfers()
                .map(|it| SnapshotTransfer {
                    replica: if self.placement.is_enabled {
                        host_of(it.replica)
                    } else {
                        it.replica
                    },
                    ..it
                })
                .collect(),
            log_bytes: self.storage.state.size_bytes,
            max_log_bytes: self.storage.state.max_bytes,
        };
        self.record_metrics(&status);
        *self.published.host.lock() = status;
    }

    fn record_metrics(&self, status: &HostStatus) {
        let (mut apply_lag, mut writes, mut reads) = (0, 0, 0);
        for hosted in self.awake_groups() {
            let (node, waiting) = (hosted.group.node(), hosted.waiting_callers());
            apply_lag += node.commit_index().0.saturating_sub(hosted.applied.0);
            (writes, reads) = (writes + waiting.0, reads + waiting.1);
        }
        gauge!("almadia_groups").set(self.groups.len() as f64);
        gauge!("almadia_apply_lag_entries").set(apply_lag as f64);
        gauge!("almadia_waiting_writes").set(writes as f64);
        gauge!("almadia_waiting_reads").set(reads as f64);
        gauge!("almadia_log_size_bytes").set(status.log_bytes as f64);
        gauge!("almadia_log_limit_bytes").set(status.max_log_bytes as f64);
        gauge!("almadia_snapshot_transfers").set(status.transfers.len() as f64);
        gauge!("almadia_problems").set(status.problems.len() as f64);
    }

    /// Records the metrics for which sleeping groups count too.
    fn record_leaders(&self) {
        let mut led = 0_u32;
        let mut lags: BTreeMap<NodeId, u64> =
            self.member_ids().into_iter().map(|id| (id, 0)).collect();
        for hosted in self.groups.values().filter(|it| it.is_leader()) {
            let node = hosted.group.node();
            led += 1;
            for (&id, lag) in &mut lags {
                *lag += node.progress(hosted.group.replica_on(id)).map_or(0, |it| {
                    node.last_log().index.0.saturating_sub(it.match_index().0)
                });
            }
        }
        gauge!("almadia_groups_led").set(led);
        let first = self.groups.get(&FIRST_GROUP).map(|it| &it.group);
        for (id, lag) in lags {
            if let Some(name) = first
                .filter(|it| it.node().id() != id)
                .and_then(|it| it.name(id))
            {
                gauge!("almadia_peer_lag_entries", "peer" => name).set(lag as f64);
            }
        }
    }
}
