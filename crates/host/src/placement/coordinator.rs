//! What each host reports to the catalog, and the work of its leader: it copies the members, runs the planner, and ends drains.
//!
//! A silent member has not been heard for an election timeout, and a lost one for the time after which its replicas are repaired. A drain
//! moves the replicas away from a removed member.

use std::collections::BTreeSet;
use std::sync::Arc;

use metrics::{counter, gauge};

use super::catalog::{CatalogChange, GroupChange, MemberList, MemberListVersion, Profile};
use super::copy::{CatalogCopy, Proposer};
use super::drains::Drains;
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
use crate::membership::{CATALOG, ClusterChange, FIRST_GROUP, Features, HostId, Liveness};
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

#[derive(Default)]
pub(crate) struct Coordinator {
    /// `None` until the disk is measured.
    is_nearly_full: Option<bool>,
    /// `None` if the free space is unknown.
    room_bytes: Option<u64>,
    next_measurement: Tick,
    is_planning: bool,
    /// The input of the last plan: the index of the catalog, the health of the hosts, and its scope.
    planned: Option<(u64, PlacementHealth, BalanceScope)>,
    /// The ticks since which all plans have found uneven sizes, and uneven loads.
    uneven_since: [Option<Tick>; 2],
    /// The tick from which the planner may balance.
    stable_from: Tick,
    observations: Observations,
    drains: Drains,
    /// The groups that lack replicas, and some of those that the planner cannot repair.
    problems: Vec<Problem>,
    /// What they follow from while no group moves: the index of the catalog, the health of the hosts, and whether this one is isolated.
    recorded: Option<(u64, PlacementHealth, bool)>,
    /// The members that worked when the problems were recorded. Empty if a changed group has become the first one that lacks a replica.
    working: Vec<HostId>,
    pub(crate) jobs: Jobs<CoordinatorDone>,
}

/// Collects the members that are silent, lost or unable to lead now, and the partial partitions. `Observations::judge` adds the rest.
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
    ineligible.extend((!groups.is_host_eligible(storage)).then_some(storage.me()));
    ineligible.retain(|it| member_list.names.contains_key(it));
    PlacementHealth {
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
    let known = Some(&view.catalog.head.member_list).filter(|it| it.is_before(version))?;
    let members = groups.member_ids().into_iter();
    let named = members.filter_map(|id| Some((id, first.host_name(id)?)));
    let mut names: SortedMap<HostId, String> = named
        // A host can have placed replicas only if its id fits into the id of a replica.
        .filter(|(id, name)| wanted.members.wanted.contains(name) && id.masked() == *id)
        .collect();
    // The first group can drop the successor of a lost directory, and add it again. Its placed replicas work meanwhile.
    let PlacementHealth { silent, lost, .. } = &view.health;
    for (id, name) in known.names.iter().filter(|it| !silent.contains(it.0)) {
        if !names.contains_key(id) && names.iter().any(|it| it.1 == name && lost.contains(it.0)) {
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

impl Coordinator {
    /// Judges the health of the hosts, reports the profile of this host, and updates its problems. On the leader of the catalog, it also
    /// copies the members and starts the planner. Returns the commands for the first group that end drains.
    pub(crate) fn tick(
        &mut self,
        catalog: &mut CatalogCopy,
        reconciler: &Reconciler,
        (hosts, transport): (&Liveness, &Transport),
        groups: &GroupsView,
        storage: &Storage,
    ) -> Vec<ClusterChange> {
        let (now, settings) = (groups.now(), &groups.settings);
        // A job measures the free disk space, and its result schedules the next measurement.
        if now >= self.next_measurement {
            self.next_measurement = Tick::NEVER;
            let snapshots = Arc::clone(&storage.snapshots);
            self.jobs.push(TypedJob::background(move || {
                Some(CoordinatorDone::Space(snapshots.space()))
            }));
        }
        self.recorded.take_if(|_| !catalog.is_usable());
        if now % PLAN_TICKS != 0 || !catalog.is_usable() {
            return Vec::new();
        }
        let view = &mut catalog.view;
        let mut health = health(&view.catalog.head.member_list, hosts, groups, storage);
        let members = view.catalog.members().keys();
        let starts = members
            .map(|&it| (it, transport.starts.count(it)))
            .collect();
        self.observations.note_starts(&starts, &mut health, now);
        view.health = self
            .observations
            .judge(health, &view.catalog, settings.repair_ticks(), now);
        let features = [
            Features::VERSIONS,
            Features::FAILING_KINDS,
            Features::BALANCE,
        ];
        let own = (
            reconciler,
            features.map(|it| groups.all_members_have(it, transport)),
        );
        self.register(catalog, own, &settings.zone, storage.me());
        let view = &catalog.view;
        let leads = groups
            .get(CATALOG)
            .is_some_and(|it| it.is_leader() && it.is_current());
        // Balancing waits while a host is silent but not yet lost, or has not reported its profile.
        if !leads || view.health.silent != view.health.lost || !view.has_profiles() {
            self.stable_from = now + BALANCE_DELAY_TICKS;
        }
        let records = view.catalog.records.len();
        // Many groups are examined seldom. But an operator who sees no problem stops the next host, so bad news cannot wait.
        let has_news = now % ELECTION_TICKS == 0 && !view.working_hosts().eq(&self.working);
        if has_news && !planted!(PlacedLateNews)
            || settings.limits.is_time_for(records, ELECTION_TICKS, now)
        {
            self.working = view.working_hosts().copied().collect();
            let me = storage.me();
            let is_heard = |id| id == me || hosts.is_alive(id);
            let voters = groups.first().map(|it| it.members());
            self.record_placement(
                view,
                groups,
                voters.is_some_and(|it| !it.has_quorum(|id| is_heard(HostId::of_member(id)))),
            );
        }
        if !leads {
            (self.drains, self.uneven_since) = Default::default();
            return Vec::new();
        }
        if let Some(member_list) = new_member_list(view, groups, storage) {
            catalog.propose(
                Proposer::Planner,
                vec![CatalogChange::MemberList(member_list)],
            );
        }
        // The interval between plans grows with the number of groups.
        if settings.limits.is_time_for(records, PLAN_TICKS, now) {
            self.start_plan(catalog, settings, now);
        }
        self.drains.tick(catalog, groups)
    }

    /// Notes the replicas that a changed record reports as broken. If no problem is known yet and the group lacks a replica, it makes
    /// `tick` update the problems early.
    pub(crate) fn record_changed(&mut self, id: GroupId, catalog: &CatalogCopy, now: Tick) {
        if let Some(record) = catalog.record(id).filter(|_| catalog.is_usable()) {
            self.observations.record_changed(id, record, now);
            if self.problems.is_empty() && catalog.view.missing(record, &[]) > 0 {
                self.working.clear();
            }
        }
    }

    /// Proposes the profile of this host (zone, kinds, free space), if the catalog has another one. The flags say whether all members can
    /// read its newer fields: versions of kinds, failing kinds, and free room.
    fn register(
        &self,
        catalog: &mut CatalogCopy,
        (reconciler, [may_report, may_warn, may_weigh]): (&Reconciler, [bool; 3]),
        zone: &str,
        me: HostId,
    ) {
        let (head, Some(is_nearly_full)) = (&catalog.view.catalog.head, self.is_nearly_full) else {
            return;
        };
        let (zone, kinds) = (
            zone.to_owned(),
            reconciler.kinds.0.keys().cloned().collect(),
        );
        let programs = (may_report || head.has_versions()).then(|| reconciler.programs().clone());
        let needs_room = may_weigh && is_nearly_full || catalog.catalog().uses_weights();
        let profile = Profile {
            zone,
            kinds,
            is_nearly_full,
            programs: programs.unwrap_or_default(),
            failing: reconciler.failing_kinds().filter(|_| may_warn).collect(),
            room_bytes: self.room_bytes.filter(|_| needs_room),
        };
        if head.member_list.names.contains_key(&me) && head.profiles.get(&me) != Some(&profile) {
            catalog.propose(
                Proposer::Profile,
                vec![CatalogChange::Register(me, profile)],
            );
        }
    }

    /// Starts the planner in a background job, unless its input is unchanged, or the last plan is still being computed or committed.
    fn start_plan(&mut self, catalog: &CatalogCopy, settings: &Settings, now: Tick) {
        let (patience, max_moves) = (
            UNEVEN_PERIODS * settings.limits.meter_ticks,
            settings.max_moves,
        );
        // An imbalance counts only when it has lasted for several periods of the meter.
        let [sizes, loads] = self
            .uneven_since
            .map(|it| it.is_some_and(|since| now - since >= patience));
        let scope = BalanceScope {
            is_stable: now >= self.stable_from,
            lasting: Imbalance { sizes, loads },
        };
        let (view, head) = (&catalog.view, &catalog.view.catalog.head);
        let input = Some((head.index, view.health.clone(), scope));
        let is_busy = self.is_planning || catalog.proposers.contains(&Proposer::Planner);
        // A paused planner still ends the moves that have begun.
        let has_work = !head.is_paused || !view.catalog.moving.is_empty();
        if !is_busy && has_work && self.planned != input {
            (self.is_planning, self.planned) = (true, input);
            let view = view.for_job();
            self.jobs.push(TypedJob::background(move || {
                Some(CoordinatorDone::Planned(plan(view, max_moves, scope)))
            }));
        }
    }

    /// Takes the result of a job: stores the measured disk space, or proposes the planned changes to the catalog.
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
                (self.is_nearly_full, self.next_measurement) =
                    (Some(is_nearly_full), now + SPACE_TICKS);
            }
            CoordinatorDone::Planned((changes, Imbalance { sizes, loads })) => {
                for (since, is_uneven) in self.uneven_since.iter_mut().zip([sizes, loads]) {
                    *since = is_uneven.then(|| since.unwrap_or(now));
                }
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

    /// Updates the problems and the metrics about groups that lack replicas or a majority. A host that hears no majority of the cluster
    /// (`is_isolated`) may be the one that is cut off, so it reports no such problem.
    fn record_placement(&mut self, view: &ClusterView, groups: &GroupsView, is_isolated: bool) {
        let input = (view.catalog.head.index, view.health.clone(), is_isolated);
        let input = view.catalog.moving.is_empty().then_some(input);
        if input.is_some() && self.recorded == input {
            return;
        }
        self.recorded = input;
        // During a move, the local replica can show that the voters which the move has added do not work.
        let own = |id, record: &Record| record.moving.as_ref().and_then(|_| groups.get(id));
        let stranded = view
            .catalog
            .groups()
            // A restore replaces its unfinished groups.
            .filter(|it| {
                view.catalog
                    .reserved
                    .get(&it.1.description.name)
                    .is_none_or(|it| it.is_kept)
            })
            .filter(|it| !is_isolated && view.has_lost_majority(it.1, own(it.0, it.1)));
        let stranded = stranded.map(|(group, it)| Problem::MajorityLost {
            group: group.0,
            name: it.description.name.clone(),
            have_all_failed: it.voters.len() > 1
                && it.voters.iter().all(|id| it.broken.contains(id)),
        });
        self.problems = stranded.take(MAX_NAMED).collect();
        let mut lacking = view.catalog.groups().filter(|&(id, record)| {
            let stuck = view.stuck_in_move(record, own(id, record));
            view.missing(record, stuck.as_slice()) > 0
                && !view.catalog.is_restore_unfinished(record)
        });
        let names = lacking.by_ref().take(MAX_NAMED);
        let names = Vec::from_iter(names.map(|it| it.1.description.name.clone()));
        let count = names.len() + lacking.count();
        self.problems.extend(
            (count > 0 && !is_isolated).then_some(Problem::ReplicasMissing { count, names }),
        );
        gauge!("almadia_placed_groups").set(view.catalog.names.len() as f64);
        gauge!("almadia_placed_groups_lacking").set(count as f64);
        gauge!("almadia_moves").set(view.catalog.moving.len() as f64);
    }

    pub(crate) fn problems(&self) -> impl Iterator<Item = Problem> {
        let full = (self.is_nearly_full == Some(true)).then_some(Problem::DiskNearlyFull);
        full.into_iter().chain(self.problems.iter().cloned())
    }
}
