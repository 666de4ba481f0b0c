//! What each host reports to the catalog, and the work of its leader: it copies the members, runs the planner, and releases drained hosts.

use std::collections::{BTreeMap, BTreeSet};

use almadia::NodeId;
use metrics::{counter, gauge};

use super::following::Author;
use crate::api::problem::Problem;
use crate::jobs::Queue;
use crate::membership::key::FIRST_GROUP;
use crate::membership::placed::{CATALOG, host_of};
use crate::membership::roles::ClusterChange;
use crate::node::Engine;
use crate::node::tuning::ELECTION_TICKS;
use crate::placement::catalog::{Catalog, Change, GroupChange, Profile, Roster};
use crate::placement::planner::plan;
use crate::placement::request::PlacementOutcome;
use crate::placement::view::{ClusterView, Health};

/// The number of ticks between two looks at the hosts, and between two plans for a small catalog.
const STEER_TICKS: u64 = 2;
/// Balancing waits for this number of ticks after a host has come or gone, because further ones often follow.
const CALM_TICKS: u64 = 2 * ELECTION_TICKS;
const MAX_STRANDED: usize = 16;
const SPACE_TICKS: u64 = 2 * ELECTION_TICKS;
/// By default, a disk is nearly full with less than a tenth of its size, but never with more than this number of free bytes.
const AMPLE_BYTES: u64 = 10 << 30;

#[derive(Default)]
pub(super) struct Coordinator {
    /// `None` until the disk is measured.
    is_nearly_full: Option<bool>,
    next_measurement: u64,
    is_planning: bool,
    /// The input of the last plan: the index of the catalog, the health of the hosts, and whether it has balanced.
    planned: Option<(u64, Health, bool)>,
    /// The tick from which the planner may balance.
    calm_from: u64,
    /// Some of the groups that the planner cannot repair.
    stranded: Vec<Problem>,
}

impl Coordinator {
    pub(super) fn problems(&self) -> impl Iterator<Item = Problem> {
        let full = (self.is_nearly_full == Some(true)).then_some(Problem::DiskNearlyFull);
        full.into_iter().chain(self.stranded.iter().cloned())
    }
}

impl Engine {
    pub(super) fn tick_steering(&mut self) {
        if self.ticks >= self.placement.coordinator.next_measurement {
            self.placement.coordinator.next_measurement = u64::MAX;
            let snapshots = self.snapshots.clone();
            self.run(Queue::Background, move || {
                Some(PlacementOutcome::Space(snapshots.space_bytes()).into())
            });
        }
        if self.ticks % STEER_TICKS != 0 || !self.has_catalog() {
            return;
        }
        self.placement.view.health = self.health();
        self.register();
        let catalog = &self.groups[&CATALOG];
        let node = catalog.group.node();
        let leads = catalog.is_leader()
            && node
                .term(catalog.applied)
                .is_ok_and(|it| it == Some(node.current_term()));
        if !leads || !self.is_calm() {
            self.placement.coordinator.calm_from = self.ticks + CALM_TICKS;
        }
        if leads {
            self.copy_members();
            self.release_drained();
            self.start_plan();
        }
        if self.is_time_for_catalog(ELECTION_TICKS) {
            self.record_placement();
        }
    }

    fn is_time_for_catalog(&self, period: u64) -> bool {
        self.settings.limits.is_time_for(
            self.placement.view.catalog.records.len(),
            period,
            self.ticks,
        )
    }

    fn health(&self) -> Health {
        let (hosts, names) = (
            &self.cluster.hosts,
            &self.placement.view.catalog.head.roster.names,
        );
        let silent_for = |ticks| {
            let others = names.keys().copied().filter(|&it| it != self.me());
            others
                .filter(|&it| NodeId::new(it).is_some_and(|it| hosts.silence(it) >= ticks))
                .collect()
        };
        let mut unfit: BTreeSet<u64> = hosts.unable_to_lead().map(NodeId::get).collect();
        unfit.extend(
            (self.cluster.is_leaving || self.storage.state.is_disk_full).then_some(self.me()),
        );
        unfit.retain(|it| names.contains_key(it));
        Health {
            silent: silent_for(ELECTION_TICKS),
            lost: silent_for(self.settings.repair_ticks()),
            unfit,
        }
    }

    fn is_calm(&self) -> bool {
        let view = &self.placement.view;
        view.health.silent == view.health.lost && view.has_profiles()
    }

    pub(super) fn space_measured(&mut self, space: Option<(u64, u64)>) {
        let coordinator = &mut self.placement.coordinator;
        let is_nearly_full = space.is_some_and(|(free, size)| {
            let least = self
                .settings
                .min_free_bytes
                .unwrap_or(AMPLE_BYTES.min(size / 10));
            // Otherwise the same replica would come and go.
            free < least.saturating_add(if coordinator.is_nearly_full == Some(true) {
                least / 4
            } else {
                0
            })
        });
        (coordinator.is_nearly_full, coordinator.next_measurement) =
            (Some(is_nearly_full), self.ticks + SPACE_TICKS);
    }

    fn register(&mut self) {
        let (head, kinds, zone) = (
            &self.placement.view.catalog.head,
            &self.placement.kinds.0,
            &self.settings.zone,
        );
        let Some(is_nearly_full) = self.placement.coordinator.is_nearly_full else {
            return;
        };
        let is_current = |it: &Profile| {
            it.zone == *zone
                && it.is_nearly_full == is_nearly_full
                && it.kinds.iter().eq(kinds.keys())
        };
        if head.roster.names.contains_key(&self.me())
            && !head.profiles.get(&self.me()).is_some_and(is_current)
        {
            let profile = Profile {
                zone: zone.clone(),
                kinds: kinds.keys().cloned().collect(),
                is_nearly_full,
            };
            self.propose(Author::Profile, vec![Change::Register(self.me(), profile)]);
        }
    }

    fn copy_members(&mut self) {
        // Otherwise the Raft node and the state would describe different times.
        let Some(first) = self
            .groups
            .get(&FIRST_GROUP)
            .filter(|it| it.applied == it.group.node().commit_index())
        else {
            return;
        };
        let version = (self.transport.cluster.map_or(0, |it| it.0), first.applied.0);
        let known = &self.placement.view.catalog.head.roster;
        if !known.is_before(version) {
            return;
        }
        let named = self
            .member_ids()
            .into_iter()
            .filter_map(|id| Some((id.get(), first.group.name(id)?)));
        let mut names: BTreeMap<u64, String> = named
            .filter(|(id, name)| self.cluster.members.wanted.contains(name) && host_of(*id) == *id)
            .collect();
        // The first group can drop the successor of a lost directory, and add it again. Its placed replicas work meanwhile.
        let silent = &self.placement.view.health.silent;
        for (id, name) in known.names.iter().filter(|it| !silent.contains(it.0)) {
            if !names.contains_key(id)
                && names
                    .iter()
                    .any(|it| it.1 == name && self.placement.view.health.lost.contains(it.0))
            {
                names.insert(*id, name.clone());
            }
        }
        let roster = Roster {
            version,
            names,
            draining: self.cluster.roles().draining.clone(),
        };
        if (&roster.names, &roster.draining) != (&known.names, &known.draining) {
            self.propose(Author::Planner, vec![Change::Roster(roster)]);
        }
    }

    /// Returns the number of placed groups that may need the member with this name, in any of its directories.
    pub(crate) fn replicas_of(&self, name: &str) -> usize {
        let catalog = &self.placement.view.catalog;
        let hosts = self
            .cluster
            .members
            .known
            .iter()
            .filter(|it| it.1.name == name);
        let stored: isize = hosts.map(|(id, _)| catalog.loads.of(id.0).stored).sum();
        planted!(PlacedUndrained => return self.adoptions());
        stored.unsigned_abs().max(self.adoptions())
    }

    fn adoptions(&self) -> usize {
        let catalog = &self.placement.view.catalog;
        catalog
            .moving
            .iter()
            .filter(|id| catalog.records[id].is_adopting)
            .count()
    }

    /// The catalog gives no replicas to a host that it knows as draining. So a host that has none now stays without any.
    fn release_drained(&mut self) {
        for (name, index) in self.placement.view.catalog.head.roster.draining.clone() {
            if self.cluster.roles().draining.get(&name) == Some(&index)
                && self.replicas_of(&name) == 0
            {
                self.request_once(ClusterChange::Release(name, index));
            }
        }
    }

    /// Returns a copy for a job. It shares the records, and lacks the index of the names.
    pub(super) fn copy_view(&self) -> ClusterView {
        let ClusterView {
            catalog,
            health,
            planned,
        } = &self.placement.view;
        let catalog = Catalog {
            head: catalog.head.clone(),
            records: catalog.records.clone(),
            loads: catalog.loads.clone(),
            ..Catalog::default()
        };
        ClusterView {
            catalog,
            health: health.clone(),
            planned: planned.clone(),
        }
    }

    fn start_plan(&mut self) {
        let (view, coordinator) = (&self.placement.view, &self.placement.coordinator);
        let may_balance = self.ticks >= coordinator.calm_from;
        let input = Some((view.catalog.head.index, view.health.clone(), may_balance));
        let is_busy =
            coordinator.is_planning || self.placement.following.authors.contains(&Author::Planner);
        if is_busy
            || view.catalog.head.is_paused
            || coordinator.planned == input
            || !self.is_time_for_catalog(STEER_TICKS)
        {
            return;
        }
        (
            self.placement.coordinator.is_planning,
            self.placement.coordinator.planned,
        ) = (true, input);
        let (view, max_moves) = (self.copy_view(), self.settings.max_moves);
        self.run(Queue::Background, move || {
            Some(PlacementOutcome::Planned(plan(view, max_moves, may_balance)).into())
        });
    }

    pub(super) fn planned(&mut self, changes: Vec<Change>) {
        self.placement.coordinator.is_planning = false;
        for change in &changes {
            if let Change::Group(group, _, GroupChange::Retarget(hosts, reason)) = change {
                let hosts: Vec<_> = hosts
                    .iter()
                    .map(|&it| self.placement.view.name(it))
                    .collect();
                tracing::info!(group, ?hosts, %reason, "the planner moves a group");
                counter!("almadia_moves_planned", "reason" => reason.to_string()).increment(1);
            }
        }
        self.propose(Author::Planner, changes);
    }

    fn record_placement(&mut self) {
        let view = &self.placement.view;
        let stranded = view
            .catalog
            .groups()
            .filter(|it| view.is_stranded(it.1))
            .take(MAX_STRANDED);
        self.placement.coordinator.stranded = stranded
            .map(|(group, it)| Problem::MajorityLost {
                group,
                name: it.about.name.clone(),
            })
            .collect();
        gauge!("almadia_placed_groups").set(view.catalog.names.len() as f64);
        gauge!("almadia_placed_groups_lacking").set(
            view.catalog
                .groups()
                .filter(|it| view.missing(it.1) > 0)
                .count() as f64,
        );
        gauge!("almadia_placed_replicas").set(self.placement.stays.all.len() as f64);
        gauge!("almadia_moves").set(view.catalog.moving.len() as f64);
    }
}
