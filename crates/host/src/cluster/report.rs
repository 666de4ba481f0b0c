//! The part of the status that describes the whole host, and the log messages about its problems.

use std::collections::BTreeMap;
use std::mem;
use std::sync::Arc;

use metrics::{Gauge, Label, gauge};

use super::neighbors::Neighbors;
use crate::event_log::{HostEventLog, LogLine};
use crate::group::GroupsView;
use crate::status::State;
use crate::status::problem::Problem;
use crate::status::published::{HostStatus, Published};
use crate::storage::Storage;
use crate::transport::Transport;
use crate::tuning::JOINING_TICKS;

pub(crate) struct Reporter {
    pub(crate) published: Arc<Published>,
    /// The problems that were last written to the log of the program.
    logged: Vec<Problem>,
    /// The number of the problems of each kind that has ever occurred. A gauge cannot be removed.
    kinds: BTreeMap<String, u32>,
    /// The names of the peers whose gauges were last set.
    peers: Vec<Label>,
}

/// Formats a problem for the log, without the data of users.
fn log_text(problem: &Problem) -> String {
    let mut problem = problem.clone();
    if let Problem::NeedsUpgrade { reason, .. } = &mut problem {
        // The details can quote keys and values of the state, so only the status shows them.
        reason.truncate(reason.find(": ").unwrap_or(reason.len()));
    }
    problem.to_string()
}

/// Returns whether two problems have the same cause, so that the log reports it only once. Their
/// details can differ, for example because they contain the time. So this compares only their
/// kinds, and their texts before the first colon. All `LogFull` problems count as the same.
fn is_same(first: &Problem, second: &Problem) -> bool {
    let place = |problem: &Problem| problem.to_string().split(": ").next().map(str::to_owned);
    let is_log_full = matches!(first, Problem::LogFull { .. });
    mem::discriminant(first) == mem::discriminant(second)
        && (is_log_full || first == second || place(first) == place(second))
}

pub(crate) fn reachable_gauge(peer: &[Label]) -> Gauge {
    gauge!("almadia_peer_reachable", peer.iter())
}

pub(crate) fn clock_offset_gauge(peer: &[Label]) -> Gauge {
    gauge!("almadia_peer_clock_offset_seconds", peer.iter())
}

impl Reporter {
    pub(crate) const fn new(published: Arc<Published>) -> Self {
        Self {
            published,
            logged: Vec::new(),
            kinds: BTreeMap::new(),
            peers: Vec::new(),
        }
    }

    /// Shows why the host still waits for a cluster.
    pub(crate) fn publish_waiting(&self, reason: String) {
        let state = State::Waiting(reason);
        let mut status = self.published.first.lock();
        if status.state != state {
            tracing::info!(%state, "this host is waiting for its cluster");
            status.state = state;
        }
    }

    /// Returns the problem of a host whose cluster does not form, or does not add it.
    pub(crate) fn joining_problem(
        &self,
        groups: &GroupsView,
        transport: &Transport,
    ) -> Option<Problem> {
        let first = groups.first();
        if groups.now().since_start() < JOINING_TICKS || first.is_some_and(|it| it.was_member()) {
            return None;
        }
        let State::Waiting(mut reason) = self.published.first.lock().state.clone() else {
            return None;
        };
        if first.is_some_and(|it| transport.address(it.member_host()).is_none()) {
            "it does not know the address at which the members can reach it. Set `advertise`, or add this address to its list of the cluster"
                .clone_into(&mut reason);
        }
        Some(Problem::NotJoined { reason })
    }

    /// Updates the shared part of all statuses: the members, the contact with each host, and
    /// whether the own disk hangs.
    pub(crate) fn publish_hosts(
        &self,
        neighbors: &Neighbors,
        groups: &GroupsView,
        storage: &Storage,
        transport: &Transport,
    ) {
        let mut hosts = self.published.hosts.lock();
        neighbors.describe(&mut hosts.contacts, transport);
        hosts.members = Arc::clone(&groups.wanted().members);
        hosts.is_disk_hanging = storage.is_hanging();
        hosts.updated = groups.instant;
    }

    /// Logs the new and the solved problems, and counts all by their kinds.
    fn follow_problems(&mut self, new: &[Problem], event_log: &HostEventLog) {
        let old = mem::replace(&mut self.logged, new.to_vec());
        let lacks = |list: &[Problem], problem| !list.iter().any(|it| is_same(it, problem));
        for problem in new.iter().filter(|it| lacks(&old, it)) {
            let is_severe = matches!(
                problem,
                Problem::DiskFull | Problem::NeedsUpgrade { .. } | Problem::Diverged { .. }
            );
            // The event log limits the rate of lines with the same remedy, and counts the excess
            // for this summary line.
            let level = if is_severe {
                LogLine::error
            } else {
                LogLine::warn
            };
            let summary = level("further problems have the same remedy");
            if !event_log.admits(summary.because(problem.remedy())) {
                tracing::debug!("{}", log_text(problem));
            } else if is_severe {
                tracing::error!("{}. {}", log_text(problem), problem.remedy());
            } else {
                tracing::warn!("{}. {}", log_text(problem), problem.remedy());
            }
        }
        for problem in old.iter().filter(|it| lacks(new, it)) {
            let summary = LogLine::info("further problems with this remedy have ended");
            if event_log.admits(summary.because(problem.remedy())) {
                tracing::info!(problem = %log_text(problem), "a problem has ended");
            } else {
                tracing::debug!(problem = %log_text(problem), "a problem has ended");
            }
        }
        self.kinds.values_mut().for_each(|it| *it = 0);
        for problem in new {
            let fields = serde_json::to_value(problem).unwrap_or_default();
            *self
                .kinds
                .entry(fields["kind"].as_str().unwrap_or_default().to_owned())
                .or_default() += 1;
        }
        for (kind, &count) in &self.kinds {
            gauge!("almadia_problems_by_kind", "kind" => kind.clone()).set(count);
        }
    }

    /// Remembers the labels of the current peers. Sets the gauges of former members to NaN, because
    /// a gauge cannot be removed.
    pub(crate) fn keep_peers(&mut self, peers: Vec<Label>) {
        let old = mem::replace(&mut self.peers, peers);
        for peer in old.into_iter().filter(|it| !self.peers.contains(it)) {
            let labels = [peer];
            reachable_gauge(&labels).set(f64::NAN);
            clock_offset_gauge(&labels).set(f64::NAN);
            Transport::queue_gauge(&labels).set(f64::NAN);
        }
    }

    /// Publishes a status, and records its metrics.
    pub(crate) fn publish(&mut self, status: HostStatus, event_log: &HostEventLog) {
        if status.problems != self.logged {
            self.follow_problems(&status.problems, event_log);
        }
        gauge!("almadia_log_size_bytes").set(status.log_bytes as f64);
        gauge!("almadia_log_limit_bytes").set(status.max_log_bytes as f64);
        gauge!("almadia_snapshot_transfers").set(status.transfers.len() as f64);
        gauge!("almadia_problems").set(status.problems.len() as f64);
        *self.published.host.lock() = status;
    }
}

#[cfg(test)]
#[test]
fn the_log_quotes_no_key_of_a_state() {
    let line = log_text(&Problem::NeedsUpgrade {
        group: 2,
        reason: "the snapshot: unknown field or value `blocked` at `users.alice`".to_owned(),
        group_name: None,
    });
    assert!(line.ends_with("cannot use the snapshot"), "{line}");
}
