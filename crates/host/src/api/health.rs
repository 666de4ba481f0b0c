//! Whether a cluster is healthy, and whether a host needs a restart.

use std::fmt;
use std::time::Duration;

use super::Admin;
use crate::escape::Escaped;
use crate::placement::PlacementReport;
use crate::runtime::connector::Connector;
use crate::status::problem::Problem;
use crate::status::{PendingChange, State, Status};
use crate::tuning::MAX_NAMED;

/// A host updates its status 20 times in each election timeout.
const STALE_TIME: Duration = Duration::from_secs(30);

/// The result of [`Admin::health`]. `Display` writes a line for each finding.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Health {
    /// Everything that is wrong with this host and its cluster.
    pub findings: Vec<Finding>,
}

/// One reason why a cluster is not [healthy](Health).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Finding {
    /// This host takes no part in its cluster.
    NotRunning(State),
    /// This host has not updated its status for 30 seconds.
    Stuck,
    /// The first group has no leader, for this reason.
    NoLeader(String),
    /// A problem from the status.
    Problem(Problem),
    /// The member with this name answers, but stores nothing or is about to stop.
    #[doc(alias = "unhealthy")]
    SickMember(String),
    /// A change of the members is not complete, so some groups tolerate fewer failures.
    PendingChange(PendingChange),
}

impl Admin {
    /// Returns whether the configured redundancy exists, as far as this host knows. This asks no
    /// other host, so call it on each one.
    #[must_use]
    pub fn health(&self) -> Health {
        self.health_with(self.status())
    }

    /// Like [`health`](Self::health), for a caller that already has the status. This is not part of
    /// the API.
    #[doc(hidden)]
    #[must_use]
    pub fn health_with(&self, status: Status) -> Health {
        let own = if status.state == State::Running {
            self.is_stuck(&status).then_some(Finding::Stuck)
        } else {
            Some(Finding::NotRunning(status.state))
        };
        let unhealthy = status.replicas.into_values().filter(|it| it.is_sick);
        let findings = own
            .into_iter()
            .chain(status.no_leader.map(Finding::NoLeader))
            .chain(status.problems.into_iter().map(Finding::Problem))
            .chain(unhealthy.map(|it| Finding::SickMember(it.name)))
            .chain(
                status
                    .pending_changes
                    .into_iter()
                    .map(Finding::PendingChange),
            );
        Health {
            findings: findings.collect(),
        }
    }

    /// Returns false if only a restart can help this host, because it has stopped, is stuck, or has
    /// lost the runtime of its [connector](crate::HostBuilder::connect_with). Use this for a
    /// liveness probe.
    #[must_use]
    #[doc(alias = "liveness")]
    pub fn is_alive(&self) -> bool {
        let status = self.status();
        let connector = self.client.host.connector.as_ref();
        !status.state.has_ended()
            && !self.is_stuck(&status)
            && !connector.is_some_and(Connector::has_shut_down)
    }

    /// Returns whether the engine has not updated the status for `STALE_TIME`.
    /// A simulated host has neither a thread nor the real clock, so it never counts as stuck.
    fn is_stuck(&self, status: &Status) -> bool {
        self.client.host.thread.lock().is_some() && status.updated.elapsed() > STALE_TIME
    }
}

impl Health {
    /// Returns whether there is no finding.
    #[must_use]
    pub fn is_healthy(&self) -> bool {
        self.findings.is_empty()
    }

    /// Adds the replicas that have failed on other hosts. Without a report, only their own hosts
    /// show them before [`repair_after`](crate::HostBuilder::repair_after).
    pub fn add_report(&mut self, report: &PlacementReport) {
        let is_known =
            |it: &Finding| matches!(it, Finding::Problem(Problem::ReplicasMissing { .. }));
        let lacking = report.groups.iter().filter(|it| it.missing > 0);
        let names = Vec::from_iter(lacking.clone().take(MAX_NAMED).map(|it| it.name.clone()));
        if !names.is_empty() && !self.findings.iter().any(is_known) {
            let count = lacking.count();
            self.findings
                .push(Finding::Problem(Problem::ReplicasMissing { count, names }));
        }
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotRunning(state) => state.fmt(f),
            Self::Stuck => f.write_str("the host is stuck"),
            Self::NoLeader(reason) => write!(f, "no leader: {}", Escaped(reason)),
            Self::Problem(problem) => write!(f, "{problem}. {}", problem.remedy()),
            Self::SickMember(name) => write!(
                f,
                "the member {name:?} stores nothing, or is stopping. Its own health shows why"
            ),
            Self::PendingChange(it) => {
                write!(f, "the change of {:?} waits: {}", it.name, it.obstacle)
            }
        }
    }
}

impl fmt::Display for Health {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Some((first, others)) = self.findings.split_first() else {
            return f.write_str("healthy");
        };
        first.fmt(f)?;
        others.iter().try_for_each(|it| write!(f, "\n{it}"))
    }
}
