//! What each host reports to the catalog, and the work of its leader: it copies the members, runs
//! the planner, and ends drains.

use std::collections::BTreeSet;
use std::sync::Arc;

use metrics::{counter, gauge};

use super::catalog::{CatalogChange, GroupChange, MemberList, MemberListVersion, Profile};
use super::copy::{CatalogCopy, Proposer};
use super::drains::{Drains, releases};
use super::health::{Observations, PlacementHealth};
use super::planner::{BalanceScope, Imbalance, plan};
use super::reconciler::Reconciler;
use super::record::Record;
use super::view::ClusterView;
use super::weight::room;
use crate::clock::Tick;
use crate::group::GroupsView;
use crate::jobs::{Jobs, TypedJob};
use crate::log::GroupId;
use crate::membership::{CATALOG, ClusterChange, FIRST_GROUP, HostId, Liveness};
use crate::settings::Settings;
use crate::small::SortedMap;
use crate::snapshots::DiskSpace;
use crate::status::problem::Problem;
use crate::storage::Storage;
use crate::transport::Transport;
use crate::tuning::{
    BALANCE_DELAY_TICKS, ELECTION_TICKS, MAX_NAMED, PLAN_TICKS, SPACE_TICKS, UNEVEN_PERIODS,
};

/// The result of a job.
pub(crate) enum CoordinatorDone {
    Space(Option<DiskSpace>),
    Planned((Vec<CatalogChange>, Imbalance)),
}

/// All that a plan depends on. An equal input needs no new plan.
#[derive(PartialEq)]
struct PlanInput {
    catalog_index: u64,
    health: PlacementHealth,
    scope: BalanceScope,
}

/// All that the problems depend on while no group moves.
#[derive(PartialEq)]
struct ProblemInput {
    catalog_index: u64,
    health: PlacementHealth,
    is_isolated: bool,
}

#[derive(Default)]
pub(crate) struct Coordinator {
    /// `None` until the disk is measured.
    is_nearly_full: Option<bool>,
    /// `None` if the free space is unknown.
    room_bytes: Option<u64>,
    next_measurement: Tick,
    is_planning: bool,
    /// The input of the last plan.
    planned: Option<PlanInput>,
    /// The ticks since which all plans have found uneven sizes, and uneven loads.
    sizes_uneven_since: Option<Tick>,
    loads_uneven_since: Option<Tick>,
    /// The tick from which the planner may balance.
    stable_from: Tick,
    observations: Observations,
    drains: Drains,
    /// The groups that lack replicas, and some of those that the planner cannot repair.
    problems: Vec<Problem>,
    /// The input from which `problems` was computed.
    recorded: Option<ProblemInput>,
    /// The members that worked when the problems were recorded. Empty if a changed group has become
    /// the first one that lacks a replica.
    working: Vec<HostId>,
    pub(crate) jobs: Jobs<CoordinatorDone>,
}

/// Collects the members that are silent, lost or unable to lead now, and the partial partitions.
/// `Observations::judge` adds the rest.
fn health(
    member_list: &MemberList,
    hosts: &Liveness,
    groups: &GroupsView,
    storage: &Storage,
) -> PlacementHealth {
    let silent_for = |ticks| {
        let is_silent = |it: HostId| {
            it.non_zero()
                .is_some_and(|it| !hosts.is_alive(it) && hosts.silence(it) >= ticks)
        };
        let members = member_list.names.keys().copied();
        members
            .filter(|&it| it != storage.me() && is_silent(it))
            .collect()
    };
    let mut ineligible: BTreeSet<HostId> = hosts.unable_to_lead().collect();
    if !groups.is_host_eligible(storage) {
        ineligible.insert(storage.me());
    }
    ineligible.retain(|it| member_list.names.contains_key(it));
    let is_judged = |&it: &HostId| {
        it == storage.me() || hosts.is_lost(it) || hosts.was_host_heard(it, ELECTION_TICKS)
    };
    let members = member_list.names.keys().copied();
    PlacementHealth {
        judged: members.filter(is_judged).collect(),
        silent: silent_for(ELECTION_TICKS),
        lost: silent_for(groups.settings.repair_ticks()),
        ineligible,
        partitions: hosts.partitions().clone(),
        ..PlacementHealth::default()
    }
}

/// Returns the members of the first group, if they differ from the copy in the catalog.
fn new_member_list(
    view: &ClusterView,
    groups: &GroupsView,
    storage: &Storage,
) -> Option<MemberList> {
    // Otherwise the Raft node and the state would describe different times.
    let first = groups
        .get(FIRST_GROUP)
        .filter(|it| it.applied == it.committed())?;
    let version = MemberListVersion {
        cluster: storage.cluster(),
        index: first.applied.0,
    };
    let wanted = groups.wanted();
    let known = &view.catalog.head.member_list;
    if !known.is_before(version) {
        return None;
    }
    let members = groups.member_ids().into_iter();
    let named = members.filter_map(|id| Some((id, first.host_name(id)?)));
    let mut names: SortedMap<HostId, String> = named
        // A host can have placed replicas only if its id fits into the id of a replica.
        .filter(|(id, name)| wanted.members.wanted.contains(name) && id.masked() == *id)
        .collect();
    // The first group can drop the successor of a lost directory, and add it again. Its placed
    // replicas work meanwhile.
    let PlacementHealth { silent, lost, .. } = &view.health;
    for (id, name) in known.names.iter().filter(|(id, _)| !silent.contains(id)) {
        let has_lost_namesake = names
            .iter()
            .any(|(other, other_name)| other_name == name && lost.contains(other));
        if !names.contains_key(id) && has_lost_namesake {
            names.insert(*id, name.clone());
        }
    }
    let draining = wanted.roles().draining.clone();
    ((&names, &draining) != (&known.names, &known.draining)).then_some(MemberList {
        version,
        names,
        draining,
    })
}

/// Proposes the members of the first group to the catalog, unless it has them.
fn copy_members(catalog: &mut CatalogCopy, groups: &GroupsView, storage: &Storage) {
    if let Some(member_list) = new_member_list(&catalog.view, groups, storage) {
        let change = CatalogChange::MemberList(member_list);
        catalog.propose(Proposer::Planner, vec![change]);
    }
}

fn leads_catalog(groups: &GroupsView) -> bool {
    let replica = groups.get(CATALOG);
    replica.is_some_and(|it| it.is_leader() && it.is_current())
}

impl Coordinator {
    /// Takes the steps of [`tick`](Self::tick) for which a change of the members waits. The health
    /// of the hosts is that of the last tick.
    pub(crate) fn follow_members(
        &mut self,
        catalog: &mut CatalogCopy,
        reconciler: &Reconciler,
        groups: &GroupsView,
        storage: &Storage,
    ) -> Vec<ClusterChange> {
        self.measure_disk(storage, groups.now());
        if !catalog.is_usable() {
            return Vec::new();
        }
        self.report_profile(catalog, reconciler, groups, storage.me());
        if !leads_catalog(groups) {
            return Vec::new();
        }
        copy_members(catalog, groups, storage);
        let view = &catalog.view;
        let is_judged = view
            .catalog
            .members()
            .keys()
            .all(|it| view.health.judged.contains(it));
        let is_draining = !view.catalog.head.member_list.draining.is_empty();
        if is_judged && is_draining {
            self.start_plan(catalog, &groups.settings, groups.now());
        }
        releases(catalog, groups.wanted())
    }

    /// Judges the health of the hosts, reports the profile of this host, and updates its problems.
    /// On the leader of the catalog, it also copies the members and starts the planner. Returns the
    /// commands for the first group that end drains.
    pub(crate) fn tick(
        &mut self,
        catalog: &mut CatalogCopy,
        reconciler: &Reconciler,
        (hosts, transport): (&Liveness, &Transport),
        groups: &GroupsView,
        storage: &Storage,
    ) -> Vec<ClusterChange> {
        let now = groups.now();
        let settings = &groups.settings;
        self.measure_disk(storage, now);
        if !catalog.is_usable() {
            self.recorded = None;
            return Vec::new();
        }
        if now % PLAN_TICKS != 0 {
            return Vec::new();
        }
        self.update_health(&mut catalog.view, hosts, transport, groups, storage);
        self.report_profile(catalog, reconciler, groups, storage.me());
        let view = &catalog.view;
        let leads = leads_catalog(groups);
        // Balancing waits while a host is silent but not yet lost, or has not reported its profile.
        if !leads || view.health.silent != view.health.lost || !view.has_profiles() {
            self.stable_from = now + BALANCE_DELAY_TICKS;
        }
        let records = view.catalog.records.len();
        // Many groups are examined seldom. But an operator who sees no problem stops the next host,
        // so bad news cannot wait.
        let has_news = now % ELECTION_TICKS == 0 && !view.working_hosts().eq(&self.working);
        planted!(PlacedLateNews => let has_news = false);
        if has_news || settings.limits.is_time_for(records, ELECTION_TICKS, now) {
            self.working = view.working_hosts().copied().collect();
            let is_heard = |id| id == storage.me() || hosts.is_alive(id);
            let members = groups.first().map(|first| first.members());
            let is_isolated =
                members.is_some_and(|it| !it.has_quorum(|id| is_heard(HostId::of_member(id))));
            self.update_problems(view, groups, is_isolated);
        }
        if !leads {
            self.drains = Drains::default();
            self.sizes_uneven_since = None;
            self.loads_uneven_since = None;
            return Vec::new();
        }
        copy_members(catalog, groups, storage);
        // The interval between plans grows with the number of groups.
        if settings.limits.is_time_for(records, PLAN_TICKS, now) {
            self.start_plan(catalog, settings, now);
        }
        self.drains.tick(catalog, groups)
    }

    /// Starts the job that measures the free space, if it is due.
    fn measure_disk(&mut self, storage: &Storage, now: Tick) {
        if now >= self.next_measurement {
            // The result of the job schedules the next measurement.
            self.next_measurement = Tick::NEVER;
            let snapshots = Arc::clone(&storage.snapshots);
            self.jobs.push(TypedJob::background(move || {
                Some(CoordinatorDone::Space(snapshots.space()))
            }));
        }
    }

    /// Judges the hosts by their keepalives, their restarts and their failed replicas, and stores
    /// the result in `view`.
    fn update_health(
        &mut self,
        view: &mut ClusterView,
        hosts: &Liveness,
        transport: &Transport,
        groups: &GroupsView,
        storage: &Storage,
    ) {
        let now = groups.now();
        let mut health = health(&view.catalog.head.member_list, hosts, groups, storage);
        let members = view.catalog.members().keys();
        let starts = members
            .map(|&host| (host, transport.starts.count(host)))
            .collect();
        self.observations.note_starts(&starts, &mut health, now);
        let repair_ticks = groups.settings.repair_ticks();
        view.health = self
            .observations
            .judge(health, &view.catalog, repair_ticks, now);
    }

    /// Notes the replicas that a changed record reports as broken. If no problem is known yet and
    /// the group lacks a replica, it makes `tick` update the problems early.
    pub(crate) fn record_changed(&mut self, id: GroupId, catalog: &CatalogCopy, now: Tick) {
        if !catalog.is_usable() {
            return;
        }
        if let Some(record) = catalog.record(id) {
            self.observations.record_changed(id, record, now);
            if self.problems.is_empty() && catalog.view.missing(record, &[]) > 0 {
                self.working.clear();
            }
        }
    }

    /// Proposes the profile of this host (zone, kinds, free space), if the catalog has another one.
    fn report_profile(
        &self,
        catalog: &mut CatalogCopy,
        reconciler: &Reconciler,
        groups: &GroupsView,
        me: HostId,
    ) {
        let Some(is_nearly_full) = self.is_nearly_full else {
            return;
        };
        let head = &catalog.view.catalog.head;
        let mut profile = Profile {
            zone: groups.settings.zone.clone(),
            kinds: reconciler.kinds.0.keys().cloned().collect(),
            is_nearly_full,
            programs: reconciler.programs(groups.held_version),
            failing: reconciler.failing_kinds().collect(),
            ..Profile::default()
        };
        if groups.settings.limits.has_weights && is_nearly_full || catalog.catalog().uses_weights()
        {
            profile.room_bytes = self.room_bytes;
        }
        if head.member_list.names.contains_key(&me) && head.profiles.get(&me) != Some(&profile) {
            catalog.propose(
                Proposer::Profile,
                vec![CatalogChange::Register(me, profile)],
            );
        }
    }

    /// Starts the planner in a background job, unless its input is unchanged, or the last plan is
    /// still being computed or committed.
    fn start_plan(&mut self, catalog: &CatalogCopy, settings: &Settings, now: Tick) {
        // The hosts report at different times, so an imbalance counts only when it has lasted for
        // several periods of the meter.
        let least_ticks = UNEVEN_PERIODS * settings.limits.meter_ticks;
        let has_lasted =
            |since: Option<Tick>| since.is_some_and(|since| now - since >= least_ticks);
        let scope = BalanceScope {
            is_stable: now >= self.stable_from,
            lasting: Imbalance {
                sizes: has_lasted(self.sizes_uneven_since),
                loads: has_lasted(self.loads_uneven_since),
            },
        };
        let view = &catalog.view;
        let head = &view.catalog.head;
        let input = Some(PlanInput {
            catalog_index: head.index,
            health: view.health.clone(),
            scope,
        });
        let is_busy = self.is_planning || catalog.proposers.contains(&Proposer::Planner);
        // A paused planner still ends the moves that have begun.
        let has_work = !head.is_paused || !view.catalog.moving.is_empty();
        if !is_busy && has_work && self.planned != input {
            self.is_planning = true;
            self.planned = input;
            let max_moves = settings.max_moves;
            let view = view.for_job();
            self.jobs.push(TypedJob::background(move || {
                Some(CoordinatorDone::Planned(plan(view, max_moves, scope)))
            }));
        }
    }

    /// Takes the result of a job: stores the measured disk space, or proposes the planned changes
    /// to the catalog.
    pub(crate) fn done(
        &mut self,
        done: CoordinatorDone,
        catalog: &mut CatalogCopy,
        settings: &Settings,
        now: Tick,
    ) {
        match done {
            CoordinatorDone::Space(space) => {
                let is_nearly_full = space.is_some_and(|it| {
                    let least = settings.min_free_bytes(it.size_bytes);
                    // Otherwise the same replica would come and go.
                    let margin = u64::from(self.is_nearly_full == Some(true)) * (least / 4);
                    it.free_bytes < least.saturating_add(margin)
                });
                // The room is the space that balancing may fill. It changes only in coarse steps.
                self.room_bytes = space.map(|it| {
                    room(
                        self.room_bytes,
                        it.free_bytes,
                        settings.min_free_bytes(it.size_bytes),
                    )
                });
                self.is_nearly_full = Some(is_nearly_full);
                self.next_measurement = now + SPACE_TICKS;
            }
            CoordinatorDone::Planned((changes, Imbalance { sizes, loads })) => {
                self.sizes_uneven_since = sizes.then(|| self.sizes_uneven_since.unwrap_or(now));
                self.loads_uneven_since = loads.then(|| self.loads_uneven_since.unwrap_or(now));
                self.is_planning = false;
                for change in &changes {
                    if let CatalogChange::Group(.., GroupChange::Retarget(_, reason)) = change {
                        counter!("almadia_moves_planned", "reason" => reason.to_string())
                            .increment(1);
                    }
                }
                catalog.propose(Proposer::Planner, changes);
            }
        }
    }

    /// Updates the problems and the metrics about groups that lack replicas or a majority. A host
    /// that hears no majority of the cluster (`is_isolated`) may be the one that is cut off, so it
    /// reports no such problem.
    fn update_problems(&mut self, view: &ClusterView, groups: &GroupsView, is_isolated: bool) {
        let input = ProblemInput {
            catalog_index: view.catalog.head.index,
            health: view.health.clone(),
            is_isolated,
        };
        let input = view.catalog.moving.is_empty().then_some(input);
        if input.is_some() && self.recorded == input {
            return;
        }
        self.recorded = input;
        // During a move, the local replica can show that the voters which the move has added do not
        // work.
        let own = |id, record: &Record| record.moving.as_ref().and_then(|_| groups.get(id));
        let without_majority = view.catalog.groups().filter(|&(id, record)| {
            // A restore replaces its unfinished groups, so they need no operator.
            let reservation = view.catalog.reserved.get(&record.description.name);
            let is_replaceable = reservation.is_some_and(|it| !it.is_kept);
            !is_replaceable && !is_isolated && view.has_lost_majority(record, own(id, record))
        });
        let problems = without_majority.map(|(group, it)| Problem::MajorityLost {
            group: group.0,
            name: it.description.name.clone(),
            have_all_failed: it.voters.len() > 1
                && it.voters.iter().all(|id| it.broken.contains(id)),
        });
        self.problems = problems.take(MAX_NAMED).collect();
        let mut lacking = view.catalog.groups().filter(|&(id, record)| {
            let stuck = view.stuck_in_move(record, own(id, record));
            view.missing(record, stuck.as_slice()) > 0
                && !view.catalog.is_restore_unfinished(record)
        });
        let names = lacking.by_ref().take(MAX_NAMED);
        let names = Vec::from_iter(names.map(|(_, record)| record.description.name.clone()));
        let count = names.len() + lacking.count();
        if count > 0 && !is_isolated {
            self.problems
                .push(Problem::ReplicasMissing { count, names });
        }
        gauge!("almadia_placed_groups").set(view.catalog.names.len() as f64);
        gauge!("almadia_placed_groups_lacking").set(count as f64);
        gauge!("almadia_moves").set(view.catalog.moving.len() as f64);
    }

    pub(crate) fn problems(&self) -> impl Iterator<Item = Problem> {
        let full = (self.is_nearly_full == Some(true)).then_some(Problem::DiskNearlyFull);
        full.into_iter().chain(self.problems.iter().cloned())
    }
}
