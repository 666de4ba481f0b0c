//! Whether the cluster is healthy, and whether this node is ready.
//!
//! *Healthy* means that the configured redundancy exists. `almadia-host` decides this, and this
//! module adds the state of the database files. *Ready* means that this node can serve.
//! `almadia-host` decides this too, and this module adds the files and the ranges of keys.

use std::time::Duration;

use almadia_host::{Finding, Problem, State, Status};
use serde::Serialize;

use super::Database;
use super::placed::CONTINUATION;
use super::requests::no_leader;
use crate::kv::{CLOSED, REPAIR};

/// If `almadia-host` has not updated its status for longer than this, this node reports that its
/// disk does not finish a write. Normally, the status is updated several times within this period.
const MAX_AGE: Duration = Duration::from_secs(2);
/// The timeout for the verdict of a host that is stuck.
const PROBE: Duration = Duration::from_secs(3);

const GAP: &str = "this node has not received all regions yet";
const REPLACEMENT: &str = "the cluster replaces this replica after `--repair-after`, if a majority works; otherwise use `cli recover`";

/// The result of `cluster.health`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct Health {
    /// Whether this node answers reads and writes.
    ready: bool,
    why_not_ready: Vec<String>,
    /// Whether all regions have a leader. A region can have a leader only while a majority of its
    /// nodes can reach each other.
    has_quorum: bool,
    /// Whether the disk of this node accepts writes.
    disk_works: bool,
    /// The free space on the disk of this node, in bytes.
    disk_free_bytes: u64,
    /// The problems that an operator has to solve. Empty if the cluster is healthy.
    problems: Vec<String>,
}

fn lacking_replicas(count: usize, names: &[String]) -> String {
    let more = if count > names.len() { ", ..." } else { "" };
    format!(
        "{count} regions lack working replicas ({}{more}); stop no further node; the repair begins after `--repair-after`, and needs a spare node with free space",
        names.join(", ")
    )
}

impl Database {
    pub(crate) async fn health(&self) -> Health {
        let (why_not_ready, status) = (self.why_not_ready().await, self.first.status());
        let problems = Some(self.problems()).filter(|it| !it.is_empty());
        Health {
            ready: why_not_ready.is_empty(),
            has_quorum: !self.routes().is_empty() && self.lacking_leaders(&status).is_empty(),
            disk_works: self.faults_of_disk(&status).is_empty(),
            disk_free_bytes: self.disk.free_bytes(),
            problems: problems.unwrap_or_else(|| why_not_ready.clone()),
            why_not_ready,
        }
    }

    /// Returns the problems that an operator has to solve.
    pub(crate) fn problems(&self) -> Vec<String> {
        let status = self.first.status();
        let mut problems = self.faults_of_host(&status);
        problems.extend(self.faults_of_files(&status));
        problems.extend(self.has_gap().then(|| match self.lacks_working_region() {
            true => GAP.to_owned(),
            false => {
                format!("{GAP}; if all nodes run, `cli recover` lists the keys without a region")
            }
        }));
        problems.extend(self.lacking_leaders(&status));
        let damaged = self.placing.files.damaged();
        problems.extend(damaged.values().map(|it| format!("{it}; {REPLACEMENT}")));
        problems.extend(self.file_errors.all());
        let mut health = self.admin.health();
        self.placing
            .report()
            .iter()
            .for_each(|it| health.add_report(it));
        let is_new = |it: &&Finding| !matches!(it, Finding::Problem(Problem::Machine { group, .. } | Problem::ReplicaFailed { group, .. }) if damaged.contains_key(group));
        problems.extend(
            health
                .findings
                .iter()
                .filter(is_new)
                .filter_map(|it| self.translate(it)),
        );
        problems
    }

    /// Returns why clients should ask another node.
    pub(crate) async fn why_not_ready(&self) -> Vec<String> {
        let status = self.first.status();
        let mut reasons = self.faults_of_files(&status);
        reasons.extend(self.lacks_working_region().then(|| GAP.to_owned()));
        if reasons.is_empty()
            && let Err(unready) = self.admin.with_timeout(PROBE).can_serve().await
        {
            reasons = self.faults_of_host(&status);
            let (all, led) = self.count_led();
            reasons.extend(unready.groups.iter().map(|it| {
                format!(
                    "{it}; this node knows the leaders of {led} of {all} regions; see `cli health`"
                )
            }));
        }
        reasons
    }

    /// Returns the number of regions, and the number of those with a leader.
    fn count_led(&self) -> (usize, usize) {
        let (routes, leaderless) = (self.routes(), self.placing.leaderless());
        let led = routes.values().filter(|route| match route.placed() {
            Some(group) => !leaderless.contains(group.name()),
            None => route.shared().is_some_and(|it| it.has_leader()),
        });
        let placed = self.placing.report().map_or(0, |it| it.groups.len());
        (routes.len().max(placed), led.count())
    }

    /// Returns whether this node lacks keys that other nodes can serve.
    fn lacks_working_region(&self) -> bool {
        let is_placed = self.state.is_vacated().unwrap_or(false);
        let unknown = self.placing.unknown.lock().as_ref().map(|it| it.len());
        self.has_gap() && (!is_placed || unknown != Some(0))
    }

    /// Returns why the disk does not accept writes.
    fn faults_of_disk(&self, status: &Status) -> Vec<String> {
        let routes = self.routes();
        // Groups without writes do not notice a hanging disk.
        let mut statuses = routes.values().filter_map(|route| self.status_of(route));
        let is_hanging = status.updated.elapsed() > MAX_AGE
            || status.is_disk_hanging
            || statuses.any(|it| it.is_disk_hanging);
        let mut faults = Vec::new();
        faults.extend(is_hanging.then(|| "the disk of this node does not finish a write".into()));
        faults.extend(self.state.is_closed().then(|| CLOSED.to_owned()));
        faults.extend(self.state.kv.damage().map(|it| format!("{it}; {REPAIR}")));
        let is_log_full = status.problems.contains(&Problem::DiskFull);
        faults.extend(
            self.disk
                .why_full()
                .or_else(|| is_log_full.then(|| self.disk.describe())),
        );
        let of_log = status
            .problems
            .iter()
            .filter(|it| matches!(it, Problem::Log { .. }));
        faults.extend(
            of_log.map(|it| format!("{it}; check the disk, and replace the node if it is broken")),
        );
        faults
    }

    /// Returns the faults of the database files, which `almadia-host` cannot judge.
    fn faults_of_files(&self, status: &Status) -> Vec<String> {
        let mut faults = self.faults_of_disk(status);
        for (id, error) in &*self.unopened.lock() {
            faults.push(format!("this node cannot open region {id}: {error}"));
        }
        faults
    }

    /// Describes the status of the host in the words of the database.
    fn faults_of_host(&self, status: &Status) -> Vec<String> {
        let mut faults = Vec::new();
        if status.state != State::Running {
            faults.push(format!(
                "this node is not working as a member: {}",
                status.state
            ));
        }
        let leader = status.leader.and_then(|it| status.replicas.get(&it));
        let cut_off = leader.and_then(|leader| Some((&leader.name, leader.problem.as_ref()?)));
        faults.extend(cut_off.map(|(name, problem)| {
            format!("this node cannot connect to node {name}, which is the leader: {problem}")
        }));
        for route in self.routes().values() {
            if let Some(State::Failed(reason)) = route.shared().map(|it| it.status().state) {
                faults.push(format!(
                    "region {} has stopped on this node: {reason}; restart the node",
                    route.id
                ));
            }
        }
        faults
    }

    /// Returns why groups cannot work on any node.
    fn lacking_leaders(&self, status: &Status) -> Vec<String> {
        let routes = self.routes();
        let is_leaderless =
            |status: Status| status.leader.is_none() && !matches!(status.state, State::Failed(_));
        let shared = routes
            .values()
            .filter(|it| it.shared().is_some_and(|it| is_leaderless(it.status())))
            .map(|it| no_leader(it));
        let placed = self.placing.leaderless().into_iter().map(|id| {
            format!(
                "region {id} has no leader; start its nodes, or use `cli recover` if they or their files are lost"
            )
        });
        let cluster = status
            .no_leader
            .as_ref()
            .filter(|_| self.has_placement())
            .map(|it| format!("the cluster has no leader: {it}"));
        shared.chain(placed).chain(cluster).collect()
    }

    /// Returns `None` for the findings that [`problems`](Self::problems) has already described with
    /// their regions or their disk.
    fn translate(&self, finding: &Finding) -> Option<String> {
        match finding {
            Finding::NotRunning(_) | Finding::Stuck | Finding::NoLeader(_) => None,
            Finding::Problem(problem) => self.describe(problem),
            Finding::SickMember(name) => Some(format!(
                "node {name} stores nothing, or is stopping; `cli health` on that node shows why"
            )),
            Finding::PendingChange(it) => {
                let change = if it.is_addition { "added" } else { "removed" };
                Some(format!(
                    "node {} is still being {change}; stop no other node until `cli member list` shows the result",
                    it.name
                ))
            }
            _ => Some(finding.to_string()),
        }
    }

    /// Describes a problem for an operator, who has `cli` instead of the calls that `almadia-host`
    /// recommends. Returns `None` for those among the faults of the [host](Self::faults_of_host)
    /// and of the [files](Self::faults_of_files).
    #[expect(clippy::wildcard_enum_match_arm, reason = "the other texts fit")]
    fn describe(&self, problem: &Problem) -> Option<String> {
        Some(match problem {
            Problem::DiskFull | Problem::DiskHanging | Problem::Log { .. } => return None,
            Problem::GroupFailed { group, .. } if self.first.groups().contains(group) => {
                return None;
            }
            Problem::ReplicaFailed { group, error, .. } => {
                format!("regions/{group}.redb: {error}; {REPLACEMENT}")
            }
            Problem::Isolated => {
                "this node hears no majority of the nodes; check the network, and use `cli recover` only if they are lost".to_owned()
            }
            Problem::RestoreUnfinished { .. } => format!("{problem}; {CONTINUATION}"),
            Problem::ReplicasMissing { count, names, .. } => lacking_replicas(*count, names),
            Problem::MajorityLost { name, .. } => format!(
                "region {name} has lost the majority of its replicas; start or repair its nodes, or use `cli recover` if they are lost"
            ),
            Problem::Unreachable { name, address, .. } => format!(
                "node {name} does not answer at {address}; start it, check the network, or use `cli member remove`"
            ),
            _ => format!("{problem}. {}", problem.remedy()),
        })
    }
}
