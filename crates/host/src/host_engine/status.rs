//! The status of the whole host, from the problems and the work of all parts.

use std::sync::Arc;

use metrics::Label;

use super::Engine;
use crate::cluster::report::{clock_offset_gauge, reachable_gauge};
use crate::cluster::{growth, upgrade};
use crate::group::RunningGroup;
use crate::log::GroupId;
use crate::membership::{Features, HostId, ReplicaId};
use crate::status::BusyGroup;
use crate::status::notice::Notice;
use crate::status::problem::{HostKey, Problem};
use crate::status::published::HostStatus;
use crate::tuning::{ELECTION_TICKS, MAX_GROUP_PROBLEMS};

impl Engine {
    /// Publishes the members and their reachability, which the statuses of all groups share.
    pub(super) fn publish_hosts(&self) {
        self.reporter.publish_hosts(
            &self.neighbors,
            &self.groups,
            &self.storage,
            &self.transport,
        );
    }

    /// Returns the name of a placed group, from the catalog or else from its local replica.
    fn group_name(&self, id: GroupId) -> Option<String> {
        let record = self.placement.catalog.record(id);
        let metadata = self.placement.reconciler.metadata_of(id);
        let name = record.map(|it| &it.description.name);
        name.or(metadata.map(|it| &it.name)).cloned()
    }

    /// Passes the recorded log lines to `tracing`, with the names of their groups and hosts. A
    /// stopped engine also flushes the summaries.
    pub(super) fn flush_event_log(&self) {
        let now = (!self.is_stopped).then_some(self.groups.instant);
        let host_name = |id| self.reporter.published.hosts.lock().name(id);
        self.settings
            .event_log
            .flush(now, &|id| self.group_name(id), &host_name);
    }

    /// Updates the metrics of each other member. The labels are the names of the members, so a
    /// replaced host continues its series.
    fn record_peers(&mut self) {
        let groups = &self.groups;
        let me = self.storage.me();
        let mut peers = Vec::new();
        for id in groups.member_ids().into_iter().filter(|&it| it != me) {
            let Some(name) = groups.first().and_then(|it| it.host_name(id)) else {
                continue;
            };
            let labels = [Label::new("peer", Arc::<str>::from(name))];
            self.transport.record_metrics(id, &labels);
            reachable_gauge(&labels).set(u8::from(self.neighbors.is_reachable(id)));
            if let Some(seconds) = groups.clocks.offset_seconds(id, groups.moment()) {
                clock_offset_gauge(&labels).set(seconds);
            }
            peers.extend(labels);
        }
        // The gauges of former members must not keep their last values.
        self.reporter.keep_peers(peers);
    }

    /// Returns false if the connector fails at an address that a member no longer needs. The list
    /// can keep the address of a host that has moved, or that was removed.
    fn matters(&self, problem: &Problem) -> bool {
        let Problem::Connector { address, .. } = problem else {
            return true;
        };
        let members = self.groups.member_ids();
        let is_there = |&id: &HostId| self.transport.address(id) == Some(address);
        !members.contains(&self.storage.me()) || members.iter().any(is_there)
    }

    /// Collects the problems of all parts for the status, and adds the names of their groups and
    /// members.
    fn problems(&self) -> Vec<Problem> {
        let placement = &self.placement;
        let now = self.groups.now();
        // A paused first group opens no catalog. Only its own problem has the right remedy.
        let is_paused = self.groups.first().is_some_and(RunningGroup::is_paused);
        let of_catalog = if is_paused {
            None
        } else {
            placement.catalog.problem()
        };
        let of_groups = (self.life_cycle.problems(now))
            .chain(of_catalog)
            .chain(placement.coordinator.problems())
            .chain(placement.reconciler.problems(&self.life_cycle))
            .chain(placement.router.problems(&placement.catalog, now))
            .chain(self.groups.awake().flat_map(RunningGroup::problems));
        let mut all: Vec<Problem> = (self.storage.problems())
            .chain(placement.catalog.restore_problem())
            .chain(self.scrubber.problems(now, &self.storage))
            .chain(self.compaction.problems(now))
            .chain(self.reporter.joining_problem(&self.groups, &self.transport))
            .chain(self.groups.clock_problems())
            .chain(upgrade::problem(&self.settings, &self.storage))
            .chain(growth::problems(
                &self.groups,
                &self.neighbors,
                &self.transport,
            ))
            .chain(of_groups.take(MAX_GROUP_PROBLEMS))
            .chain(self.transport.problems().filter(|it| self.matters(it)))
            .chain(self.neighbors.problems(&self.groups, &self.transport))
            .chain(self.health.voters.problem.clone())
            .chain(self.health.duplicate_names.problems())
            .chain(self.flow.bottlenecks.problems(|id| {
                self.groups
                    .first()
                    .and_then(|it| it.host_name(id))
                    .unwrap_or_else(|| id.to_string())
            }))
            .collect();
        let hosts = self.reporter.published.hosts.lock();
        let member_name = |host: HostKey<'_>| match host {
            HostKey::Id(id) => hosts.name(id),
            HostKey::Address(address) => {
                let mut ids = self.groups.member_ids().into_iter();
                let id = ids.find(|&id| self.transport.address(id).is_some_and(|it| it == address));
                hosts.name(id?).filter(|it| it != address)
            }
        };
        all.iter_mut()
            .for_each(|it| it.add_names(|id| self.group_name(id), member_name));
        all
    }

    /// Returns the notices that name the members that delay the end of an upgrade, and those whose
    /// settings differ.
    fn notices_about_members(&self) -> impl Iterator<Item = Notice> {
        // After a start, the others need time to connect.
        let first = self.groups.first().filter(|it| it.is_current());
        let names = |ids: Vec<HostId>| {
            let names = Vec::from_iter(ids.into_iter().filter_map(|it| first?.host_name(it)));
            (!names.is_empty()).then_some(names)
        };
        let awaited = upgrade::awaited(
            &self.groups,
            &self.neighbors.hosts,
            &self.storage,
            &self.transport,
        );
        let upgrade = names(awaited).map(|members| Notice::UpgradeWaits { members });
        let leases = names(self.transport.hosts_with_shorter_lease().collect())
            .map(|members| Notice::NoLeases { members });
        let mut differing = self.groups.member_ids();
        differing.retain(|&it| self.transport.has_other_election_timeout(it));
        let timeouts = names(differing).map(|members| Notice::ElectionTimeoutsDiffer { members });
        upgrade.into_iter().chain(leases).chain(timeouts)
    }

    /// Returns a notice for each member on probation, including this host.
    fn notices_about_probations(&self) -> impl Iterator<Item = Notice> {
        let hosts = &self.neighbors.hosts;
        let own = hosts.probations.own(hosts.now());
        let own = own.map(|it| (self.storage.me(), it));
        let all = own.into_iter().chain(hosts.probations.others(hosts.now()));
        all.filter_map(|(host, probation)| {
            let seconds = self.settings.tick().as_secs_f64() * probation.ticks_left as f64;
            Some(Notice::Probation {
                member: self.groups.first()?.host_name(host)?,
                failures: probation.failures,
                seconds_left: seconds.ceil() as u64,
            })
        })
    }

    /// Builds the status of this host from all parts, publishes it for the handles, and updates the
    /// metrics.
    pub(super) fn publish_host(&mut self) {
        // The periodic call comes one tick after each multiple of its period, so the remainder
        // is 1.
        if self.groups.now() % (2 * ELECTION_TICKS) == 1 {
            self.record_peers();
        }
        self.groups.rank_busiest();
        self.storage.record_metrics();
        let (groups, storage) = (&self.groups, &self.storage);
        let (life_cycle, neighbors) = (&self.life_cycle, &self.neighbors);
        let wanted = groups.wanted();
        let catalog = &self.placement.catalog;
        let mut transfers: Vec<_> = self.transport.transfers().collect();
        // The id of a placed replica also contains its incarnation, but the status names only
        // hosts.
        if catalog.is_enabled() {
            transfers
                .iter_mut()
                .for_each(|it| it.replica = ReplicaId(it.replica).host().0);
        }
        let (writes, reads) = self.placement.router.waiting_callers();
        let (unsent_writes, unsent_reads) = self.flow.admission.control.waiting_calls();
        groups.record_metrics(writes + unsent_writes, reads + unsent_reads);
        self.flow.bottlenecks.record_metrics();
        let status = HostStatus {
            problems: self.problems(),
            notices: self
                .placement
                .reconciler
                .notices(catalog)
                .chain(self.compaction.notices())
                .chain(self.notices_about_members())
                .chain(self.notices_about_probations())
                .chain(self.placement.reconciler.set_aside.iter().cloned())
                .map(|it| it.named(|id| self.group_name(id)))
                .collect(),
            wanted_members: wanted.staying().cloned().collect(),
            learners: wanted.roles().learners.clone(),
            pending_changes: self
                .members
                .pending(groups, life_cycle, storage, neighbors, catalog),
            transfers,
            // `u32::MAX` means that no version of the services is pinned.
            held_version: Some(groups.held_version).filter(|&it| it != u32::MAX),
            compatible_with: self.settings.compatible_with.clone(),
            has_ended_upgrade: storage.metadata.formats.has(Features::FORMATS),
            kind_versions: catalog.versions.clone(),
            busiest_groups: Vec::from_iter(groups.busiest().iter().map(|it| BusyGroup {
                name: self.group_name(GroupId(it.group)),
                ..*it
            })),
            log_bytes: storage.size_bytes(),
            max_log_bytes: storage.max_bytes(),
        };
        self.reporter.publish(status, &self.settings.event_log);
    }
}
