//! What only the replicas know: which of them lead, how far their learners are, and where their
//! logs end. Asking wakes no group.
//!
//! The collector gathers this status from the hosts. `begin` and `receive` run on the asking host,
//! and `describe` and `answer` on the asked ones. In place of a group, `CATALOG` means all placed
//! groups.

use std::sync::Arc;

use almadia::NodeId;
use parking_lot::Mutex;
use tokio::sync::oneshot::Sender;

use super::copy::CatalogCopy;
use super::reconciler::{Reconciler, ReplicaMetadata};
use super::relay::{Outgoing, Relay, RelayOutbox, RpcId};
use super::report::PlacementReport;
use super::request::{LocalParts, PlacedReplica};
use super::sizes::{Measured, Sizes};
use super::view::{CollectedStatus, ReplicaSummary};
use crate::cluster::scatter_gather::ScatterGather;
use crate::group::{GroupsView, RunningGroup};
use crate::jobs::{Jobs, Queue, TypedJob, reply};
use crate::log::GroupId;
use crate::membership::{CATALOG, HostId, Liveness, ReplicaId};
use crate::small::SortedMap;
use crate::status::State;
use crate::status::published::GroupStatus;
use crate::storage::Storage;
use crate::transport::Transport;

/// A part of the answer of a host.
pub(crate) enum ResponsePart {
    /// Groups with their replicas that make no progress.
    Stalled(Vec<(GroupId, ReplicaId)>),
    /// The last part.
    Summaries(Vec<ReplicaSummary>),
}

/// The answer for a host, without the sizes.
struct StatusResponse {
    to: HostId,
    rpc_id: RpcId,
    summaries: Vec<ReplicaSummary>,
}

impl StatusResponse {
    /// Adds the measured sizes, and returns the message for the asking host.
    fn with(self, sizes: &SortedMap<GroupId, u64>) -> Outgoing {
        let Self {
            to,
            rpc_id,
            mut summaries,
        } = self;
        for summary in &mut summaries {
            summary.size_bytes = sizes.get(&summary.group).copied();
        }
        (to, CATALOG, Relay::Summaries(rpc_id, summaries))
    }
}

/// The result of a job.
pub(crate) enum CollectorDone {
    Answered(Outgoing),
    Measured(Measured),
}

pub(crate) struct StatusCollector {
    /// A request names one placed group, or the catalog for all.
    calls: ScatterGather<GroupId, ResponsePart, Sender<CollectedStatus>>,
    sizes: Sizes<StatusResponse>,
    pub(crate) jobs: Jobs<CollectorDone>,
}

/// What a host knows about the other replicas of its groups.
type KnownReplicas<'a> = (&'a Liveness, &'a Transport, &'a CatalogCopy);

/// Returns `done` as a percentage of `all`. For a stream, `all` is 0 because its size is unknown.
/// The result then refers to `estimate`, and stays below 100.
fn percent_of(done: u64, all: u64, estimate: u64) -> u8 {
    let (done, all) = match all {
        0 => (done.min(estimate / 100 * 99), estimate),
        _ => (done, all),
    };
    (100.0 * done as f64 / all.max(1) as f64) as u8
}

/// Describes a running replica: its term, its voters, and how far each learner has caught up.
fn summarize(
    group: &RunningGroup,
    (hosts, transport, catalog): KnownReplicas<'_>,
) -> ReplicaSummary {
    // During the transfer of a snapshot, its bytes count. Otherwise the learner's share of the log
    // does.
    let percent = |&learner: &NodeId| {
        let name = (group.id().0, learner.get());
        let transfer = transport
            .transfers()
            .find(|it| (it.group, it.replica) == name);
        let stored = group.stored_by(learner).map_or(0, |it| it.0);
        let estimate = catalog.record(group.id()).map_or(0, |it| it.weight.bytes);
        let percent = match transfer {
            Some(it) => percent_of(it.done_bytes, it.size_bytes, estimate),
            None => percent_of(stored, group.last_entry().index.0, 0),
        };
        (ReplicaId::of(learner), percent)
    };
    // A leader on a lost host does not count.
    let is_there = |leader| group.is_leader() || !hosts.is_replica_lost(leader);
    ReplicaSummary {
        group: group.id(),
        replica: group.replica_id(),
        term: group.term().0,
        has_leader: group.leader().is_some_and(is_there),
        voters: group.voter_sets(),
        learners: group.members().learners().iter().map(percent).collect(),
        size_bytes: None,
        extent: None,
    }
}

impl StatusCollector {
    pub(crate) fn new(start: u32) -> Self {
        Self {
            calls: ScatterGather::new(start),
            sizes: Sizes::new(),
            jobs: Jobs::new(),
        }
    }

    /// Starts to collect the status of the group `of` for `caller`, from the hosts of this group.
    /// If `of` has no record, asks all running hosts about all groups.
    pub(crate) fn begin(
        &mut self,
        of: GroupId,
        caller: Sender<CollectedStatus>,
        catalog: &CatalogCopy,
        outbox: &mut RelayOutbox,
    ) {
        let record = catalog.record(of);
        let of = if record.is_some() { of } else { CATALOG };
        let is_asked = |&host: &HostId| {
            catalog.view.is_running(host) && record.is_none_or(|it| it.replica_on(host).is_some())
        };
        let members = catalog.view.catalog.head.member_list.names.keys().copied();
        let requests = members.filter(is_asked).map(|host| (host, of));
        self.calls.begin(requests, caller);
        self.follow_up(outbox);
    }

    /// Adds a part of the answer of a host to its collection, and answers the caller if that is
    /// complete.
    pub(crate) fn receive(&mut self, rpc_id: RpcId, part: ResponsePart, outbox: &mut RelayOutbox) {
        let is_last = matches!(part, ResponsePart::Summaries(_));
        // Only the leader describes a single group. After its answer, the collector waits only
        // briefly for the other hosts.
        if matches!(&part, ResponsePart::Summaries(it) if !it.is_empty()) {
            self.calls.shorten_timeout(rpc_id, |&of| of != CATALOG);
        }
        self.calls.receive(rpc_id, part, |_| is_last);
        self.follow_up(outbox);
    }

    /// Sends the requests that are due. Passes the merged answers of each complete or expired
    /// collection to its caller.
    fn follow_up(&mut self, outbox: &mut RelayOutbox) {
        while let Some((host, rpc_id, of)) = self.calls.next_request() {
            let request = match of {
                CATALOG => Relay::Status(rpc_id),
                _ => Relay::Describe(rpc_id),
            };
            outbox.push_back((host, of, request));
        }
        while let Some((caller, responses)) = self.calls.next_result() {
            let mut status = CollectedStatus::default();
            for part in responses.into_iter().flat_map(|it| it.parts) {
                match part {
                    ResponsePart::Summaries(summaries) => status.summaries.extend(summaries),
                    ResponsePart::Stalled(replicas) => {
                        for (group, replica) in replicas {
                            status.stalled.entry(group).or_default().push(replica);
                        }
                    }
                }
            }
            reply(caller, status);
        }
    }

    /// Retries or ends the requests of this host. If the job that measures sizes hangs, sends the
    /// answers that wait for it without sizes. Then starts the next such job, if one is due.
    pub(crate) fn tick(
        &mut self,
        reconciler: &Reconciler,
        groups: &GroupsView,
        outbox: &mut RelayOutbox,
    ) {
        self.calls.tick();
        self.follow_up(outbox);
        let answers = self.sizes.tick(groups.now()).into_iter();
        outbox.extend(answers.map(|it| it.with(&SortedMap::new())));
        self.measure(reconciler, groups);
    }

    /// Answers `Relay::Describe`, with which the host `from` asks about one group. The answer is
    /// empty unless the local replica leads. A job adds the size of the state, unless the state
    /// machine is slow or stuck and would delay the answer.
    pub(crate) fn describe(
        &mut self,
        (from, rpc_id, id): (HostId, RpcId, GroupId),
        reconciler: &Reconciler,
        groups: &GroupsView,
        others: KnownReplicas<'_>,
        outbox: &mut RelayOutbox,
    ) {
        let leader = reconciler
            .running(id, groups)
            .find(|(_, it)| it.is_leader());
        let summaries = leader.map(|(_, group)| summarize(group, others));
        let answer = StatusResponse {
            to: from,
            rpc_id,
            summaries: summaries.into_iter().collect(),
        };
        let working = leader.filter(|(_, it)| !it.is_machine_slow() && !it.is_machine_stuck());
        let Some((kind, group)) =
            working.and_then(|(metadata, group)| Some((reconciler.kind_of(metadata)?, group)))
        else {
            return outbox.push_back(answer.with(&SortedMap::new()));
        };
        let replica = Arc::clone(&group.applier.replica);
        self.jobs
            .push(TypedJob::new(Queue::Apply(id.0), move |worker| {
                let size = kind.size_bytes(&*replica).map(|it| (id, it));
                (worker.report)(CollectorDone::Answered(
                    answer.with(&size.into_iter().collect()),
                ));
            }));
    }

    /// Answers `Relay::Status` of the host `to`. Describes all placed groups that this host leads,
    /// with their sizes.
    pub(crate) fn answer(
        &mut self,
        (to, rpc_id): (HostId, RpcId),
        reconciler: &Reconciler,
        groups: &GroupsView,
        others: KnownReplicas<'_>,
    ) {
        let led = reconciler
            .running(CATALOG, groups)
            .filter(|(_, group)| group.is_leader());
        let summaries = Vec::from_iter(led.map(|(_, group)| summarize(group, others)));
        self.sizes.waiting.push(StatusResponse {
            to,
            rpc_id,
            summaries,
        });
        self.measure(reconciler, groups);
    }

    /// Starts a job that measures the groups that this host leads, if answers wait for sizes and no
    /// such job is running.
    fn measure(&mut self, reconciler: &Reconciler, groups: &GroupsView) {
        if self.sizes.waiting.is_empty() {
            return;
        }
        let running = reconciler.running(CATALOG, groups);
        let leaders = running.filter(|(_, it)| it.is_leader() && !it.is_machine_stuck());
        let subjects = leaders.filter_map(|(metadata, group)| {
            let replica = Arc::clone(&group.applier.replica);
            Some((group.id(), reconciler.kind_of(metadata)?, replica))
        });
        self.jobs.extend(
            self.sizes
                .start(subjects, groups.now(), CollectorDone::Measured),
        );
    }

    /// Sends the answer that a job has completed, or all answers that have waited for its sizes. In
    /// the latter case, starts the next measurement.
    pub(crate) fn done(
        &mut self,
        done: CollectorDone,
        reconciler: &Reconciler,
        groups: &GroupsView,
        outbox: &mut RelayOutbox,
    ) {
        match done {
            CollectorDone::Answered(answer) => outbox.push_back(answer),
            CollectorDone::Measured(Measured { job, sizes }) => {
                let answers = self.sizes.finish(job).into_iter();
                outbox.extend(answers.map(|it| it.with(&sizes)));
                self.measure(reconciler, groups);
            }
        }
    }

    /// Runs the work of a caller that reads a file.
    pub(crate) fn run(&mut self, work: Box<dyn FnOnce() + Send>) {
        self.jobs.push(TypedJob::background(|| {
            work();
            None
        }));
    }

    /// Builds the report from the collected status in a job, for the group `of`, or for all groups
    /// if that is the catalog. `is_current` means that the leader of the catalog has confirmed the
    /// local copy.
    pub(crate) fn report(
        &mut self,
        (of, status, is_current): (GroupId, CollectedStatus, bool),
        caller: Sender<PlacementReport>,
        catalog: &CatalogCopy,
    ) {
        let view = match of {
            CATALOG => catalog.view.for_job(),
            _ => catalog.view.with_only(of),
        };
        self.jobs.push(TypedJob::background(move || {
            reply(caller, view.report(status, is_current));
            None
        }));
    }
}

/// Returns the placed replicas that run on this host, and those that have failed. Each comes with
/// its description, whether it leads, its state machine, and its status. A failed one has no state
/// machine.
pub(crate) fn local_replicas(reconciler: &Reconciler, groups: &GroupsView) -> Vec<LocalParts> {
    let describe = |(metadata, it): (&ReplicaMetadata, &RunningGroup)| {
        let replica = Arc::clone(&it.applier.replica);
        let status = Arc::clone(&it.status);
        (
            metadata.info(it.id()),
            it.is_leader(),
            Some(replica),
            status,
        )
    };
    let failed = reconciler.failed(groups).map(|(group, error)| {
        let mut status = GroupStatus::new(groups.instant);
        status.end(State::Failed(error.clone()));
        (group, false, None, Arc::new(Mutex::new(status)))
    });
    let running = reconciler.running(CATALOG, groups).map(describe);
    running.chain(failed).collect()
}

/// Describes the running replica of a placed group for the simulator, or those of all groups.
pub(crate) fn placed_replicas<'a>(
    of: Option<GroupId>,
    reconciler: &'a Reconciler,
    groups: &'a GroupsView,
    storage: &'a Storage,
) -> impl Iterator<Item = PlacedReplica> {
    let running = reconciler.running(of.unwrap_or(CATALOG), groups);
    running.map(|(metadata, group)| PlacedReplica {
        group: group.id().0,
        replica: metadata.replica.0,
        host: storage.me().0,
        is_leader: group.is_leader(),
        members: group.members().to_conf_state(),
        handed: group.handed.0,
        hard_state: storage.log(group.id()).hard_state(),
        last_index: storage.log(group.id()).last_index().0,
    })
}

#[cfg(test)]
mod tests {
    use super::percent_of;

    #[test]
    fn a_stream_never_looks_complete() {
        assert_eq!(percent_of(500, 500, 9000), 100);
        assert_eq!([500, 3000].map(|it| percent_of(it, 0, 1000)), [50, 99]);
        assert_eq!(percent_of(500, 0, 0), 0);
    }
}
