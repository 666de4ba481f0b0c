//! The groups that run on this host.
//!
//! An event touches the groups that it concerns, and a round of the engine runs the Ready loop only
//! for these. So idle groups cost nothing. The steps for one group:
//!
//! 1. [`Groups::step`] passes a message to its Raft node, or [`Groups::tick`] a tick. `scheduler`
//!    knows which groups need ticks. `sleep` wakes groups after failures, and `waking` limits how
//!    many wake at once.
//! 2. [`Groups::run_ready_loop`] in `output` adds its new entries to the batch of the log, and
//!    sends its messages within the `budgets` of the links. `fetching` reads older entries from the
//!    disk.
//! 3. `applying` passes the committed entries to the state machine in a job, and [`Groups::done`]
//!    takes the results.
//! 4. `consistency` compares these results with those of the other replicas, and `status` publishes
//!    the new status.
//!
//! Other parts read the groups through a [`GroupsView`].

mod applying;
mod budgets;
mod consistency;
mod fetching;
mod messages;
mod output;
mod scheduler;
mod sleep;
mod status;
mod ticks;
mod usage;
mod view;
mod waking;

use std::collections::{BTreeSet, VecDeque};
use std::mem;
use std::ops::Deref;
use std::sync::Arc;
use std::time::{Duration, Instant};

use almadia::{AppendEntries, Entries, EntriesRequest, LogId, StorageError, Term};

use self::applying::Applying;
use self::budgets::Budgets;
use self::consistency::held_version;
use self::fetching::Fetching;
use self::output::OutputBuffers;
use self::scheduler::TickScheduler;
use self::usage::Usage;
use crate::clock::Tick;

use super::running::{Activity, RunningGroup, WakeReason};

use crate::jobs::Jobs;
use crate::log::GroupId;
use crate::machine::{Items, MachineReport, StateSummary};
use crate::membership::{CATALOG, CallTarget, FIRST_GROUP, ReplicaKey, Wanted};
use crate::service::{CheckResult, Checksum, Clocks, ClusterEra};
use crate::settings::Settings;
use crate::small::{IdMap, SortedMap};
use crate::status::problem::Problem;
use crate::storage::{Storage, Written, read_on_disk, write_on_disk};
use crate::tuning::RECENT_TICKS;

pub(crate) use self::applying::FinishedTask;
pub(crate) use self::output::GroupOutput;
pub(crate) use self::scheduler::HostHealth;
pub(crate) use self::view::GroupsView;

const OTHER_HISTORY: &str = "its state machine contains commands that the recovered group lacks. Keep its data, and let the host begin \
without it";

/// The jobs of this host that read data to verify, for any leader.
#[derive(Default)]
pub(super) struct ChecksumJobs {
    pub(super) running: usize,
    /// The time of those that have ended since the last tick.
    pub(super) took: Duration,
}

/// The result of a job of a running group.
pub(crate) enum GroupDone {
    Machine(ReplicaKey, MachineReport),
    Checked(ReplicaKey, CheckResult),
    /// The state at this index was read for a comparison, or could not be read.
    State(ReplicaKey, u64, Option<Items>),
    Checksum(ReplicaKey, u64, Checksum, Duration),
    Fetched(ReplicaKey, EntriesRequest, Result<Entries, StorageError>),
}

pub(crate) struct Groups {
    view: GroupsView,
    touched: BTreeSet<GroupId>,
    scheduler: TickScheduler,
    /// The metrics of all groups except the first one, until one of them has output.
    further_leaders: Option<status::Leaders>,
    pub(crate) clocks: Clocks,
    pub(crate) era: ClusterEra,
    /// Whether this host has opened a service, and so needs a correct clock.
    has_services: bool,
    /// No service has a later time than this. While it is ahead of the clocks, `ahead` has the
    /// problems of such services.
    latest_time: u64,
    ahead: Vec<Problem>,
    /// The last group that has had requests or entries, and the tick from which it counts as the
    /// only such group.
    last_busy: GroupId,
    only_busy_from: Tick,
    buffers: OutputBuffers,
    applying: Applying,
    fetching: Fetching,
    budgets: Budgets,
    /// How often the wanted members have changed.
    member_changes: u64,
    /// While the disk is full: the size of the commands that the catalog may still store, so that
    /// groups can be deleted and moved.
    catalog_room: Option<u64>,
    /// The group of each job that uses a state machine or its files, outside of the queue of the
    /// group.
    pins: Vec<GroupId>,
    /// The groups that have lost a pin after their end.
    pub(super) unpinned: Vec<GroupId>,
    /// The groups that cannot continue, with the reasons. The engine ends them.
    pub(crate) failed: SortedMap<GroupId, String>,
    /// Whether a replica has paused or diverged. The engine publishes this at once.
    pub(crate) has_new_problem: bool,
    /// Whether entries have waited for a working state machine at this tick.
    pub(crate) has_late_machine: bool,
    /// The groups that have applied commands since their last trial, and the services whose states
    /// lack something new.
    pub(super) untried: VecDeque<GroupId>,
    pub(super) checksum_jobs: ChecksumJobs,
    pub(super) with_losses: Vec<GroupId>,
    /// The number of entries that all groups have applied since the last tick.
    pub(super) applied_entries: u64,
    usage: Usage,
    /// What the cluster has advised this new host, and at which tick.
    pub(crate) advice: Option<(String, Tick)>,
    pub(crate) jobs: Jobs<GroupDone>,
}

/// There is no `DerefMut`, so that only this module changes the view.
impl Deref for Groups {
    type Target = GroupsView;

    fn deref(&self) -> &GroupsView {
        &self.view
    }
}

impl Groups {
    pub(crate) fn new(settings: Arc<Settings>, storage: &Storage, instant: Instant) -> Self {
        Self {
            clocks: Clocks::new(settings.max_clock_offset),
            era: ClusterEra::default(),
            has_services: false,
            latest_time: 0,
            ahead: Vec::new(),
            last_busy: FIRST_GROUP,
            only_busy_from: Tick::START,
            view: GroupsView {
                held_version: held_version(&settings, storage),
                settings,
                now: Tick::START,
                instant,
                running: IdMap::new(),
                wanted: Wanted::default(),
                is_leaving: false,
            },
            touched: BTreeSet::new(),
            scheduler: TickScheduler::default(),
            further_leaders: None,
            buffers: OutputBuffers::default(),
            applying: Applying::default(),
            fetching: Fetching::default(),
            budgets: Budgets::default(),
            member_changes: 0,
            catalog_room: None,
            pins: Vec::new(),
            unpinned: Vec::new(),
            failed: SortedMap::new(),
            has_new_problem: false,
            has_late_machine: false,
            untried: VecDeque::new(),
            checksum_jobs: ChecksumJobs::default(),
            with_losses: Vec::new(),
            applied_entries: 0,
            usage: Usage::default(),
            advice: None,
            jobs: Jobs::new(),
        }
    }

    pub(crate) const fn set_instant(&mut self, instant: Instant) {
        self.view.instant = instant;
    }

    /// Returns a group whose clock is up to date. Its output is not collected.
    pub(crate) fn get_mut(&mut self, id: GroupId) -> Option<&mut RunningGroup> {
        current(&mut self.view.running, id, self.view.now)
    }

    /// Returns the group that has recently been busy, unless others have been so too.
    pub(crate) fn only_busy(&self) -> Option<&RunningGroup> {
        if self.has_several_busy() {
            return None;
        }
        self.get(self.last_busy)
    }

    fn has_several_busy(&self) -> bool {
        self.view.now < self.only_busy_from
    }

    /// Records activity of a group. After a change of the active group, `only_busy` returns none
    /// for a short time.
    fn note_busy(&mut self, id: GroupId) {
        if self.last_busy != id {
            self.last_busy = id;
            self.only_busy_from = self.view.now + RECENT_TICKS;
        }
    }

    /// Returns a group, and records that the next round collects its output.
    pub(crate) fn touch(&mut self, id: GroupId) -> Option<&mut RunningGroup> {
        let group = current(&mut self.view.running, id, self.view.now)?;
        self.touched.insert(id);
        Some(group)
    }

    /// Records that the state machine of a group gets a job for the requests of other hosts. A
    /// sleeping group wakes, because only its ticks notice that the job hangs.
    pub(crate) fn begin_query_job(&mut self, id: GroupId) -> Option<&mut RunningGroup> {
        let group = current(&mut self.view.running, id, self.view.now)?;
        group.queries += 1;
        if group.raft.is_asleep() {
            self.touched.insert(id);
        }
        Some(group)
    }

    /// Like `touch`, but returns `None` if the group was reopened since `key` was issued. So late
    /// results of jobs are ignored.
    pub(super) fn touch_run(&mut self, key: ReplicaKey) -> Option<&mut RunningGroup> {
        self.touch(key.group).filter(|it| it.key() == key)
    }

    /// Returns the group of a caller. If it sleeps, it is queued to wake, and its output is
    /// collected then.
    pub(crate) fn touch_target(&mut self, target: CallTarget) -> Option<&mut RunningGroup> {
        // `None` means the first group. A key matches only the run of the group for which it was
        // issued.
        let id = target.map_or(FIRST_GROUP, |it| it.group);
        let group = current(&mut self.view.running, id, self.view.now)
            .filter(|it| target.is_none_or(|key| it.key() == key))?;
        match group.ticks.activity {
            // An idle group only skips ticks. The others sleep, and the scheduler wakes only a
            // limited number of them at a time.
            Activity::Awake | Activity::Idle => drop(self.touched.insert(id)),
            // After the restart of a host, nearly all groups are `AsleepUntilCheck`.
            Activity::AsleepUntilCheck | Activity::Asleep | Activity::QueuedToWake(_) => {
                self.scheduler.queue_to_wake(group, WakeReason::Callers)
            }
        }
        Some(group)
    }

    pub(crate) fn next_touched(&mut self) -> Option<GroupId> {
        self.touched.pop_first()
    }

    /// Adds a group that was just opened. It gets the current state of the host, and what its state
    /// machine has reported in `summary`. The first group wakes at once, and any other one is
    /// queued to be woken.
    pub(super) fn insert(
        &mut self,
        mut group: Box<RunningGroup>,
        summary: &mut StateSummary,
        storage: &mut Storage,
    ) {
        let key = group.key();
        let id = group.id();
        group.begin_at(self.view.now);
        self.has_services |= group.is_service;
        if self.view.now == Tick::START {
            // The group can need a timestamp before the first tick.
            let first = self
                .view
                .running
                .get(&FIRST_GROUP)
                .unwrap_or(&group)
                .raft
                .node();
            self.clocks
                .set_members(Some((first.membership(), first.id())));
        }
        group
            .checks
            .iter_mut()
            .for_each(|it| it.held_version = self.view.held_version);
        group.raft.set_wanted(&self.view.wanted);
        self.prepare_recovery(&mut group, summary.last_applied, storage);
        if let Some(directed) = summary.directed.take() {
            group.raft.set_directed(directed);
        }
        if self.view.is_leaving {
            group.raft.leave();
        }
        self.scheduler.update_unsettled(&group);
        match id {
            FIRST_GROUP => self.scheduler.wake(&mut group),
            _ => self.scheduler.queue_to_wake(&mut group, WakeReason::Host),
        }
        self.note_disk(&mut group, storage);
        self.view.running.insert(id, group);
        self.update_checks(key, summary, storage);
        match id {
            FIRST_GROUP => self.touched.insert(id),
            // Its output waits until it is woken.
            _ => self.touched.remove(&id),
        };
    }

    /// Prepares a newly opened group for unsafe recoveries. `applied` is the last entry that its
    /// state machine has applied.
    ///
    /// The group waits for a recovery that has begun while it was closed. It fails if it leads
    /// already, or if it has applied an entry that the log chosen by the recovery lacks. For a
    /// state machine with its own disk, this also records the position and the members, which a
    /// later recovery needs.
    fn prepare_recovery(
        &mut self,
        group: &mut RunningGroup,
        applied: LogId,
        storage: &mut Storage,
    ) {
        let id = group.id();
        let freeze = storage.recovery_freeze(group.id()).unwrap_or_default();
        if group.is_leader() && group.raft.recovery_term() < freeze.term {
            self.fail(
                id,
                &"a recovery has begun while the group was opened. Open it again",
            );
        } else if applied.term.0 < freeze.term && freeze.chosen.is_some_and(|it| it.lacks(applied))
        {
            self.fail(id, &OTHER_HISTORY);
        }
        // A node with a lower term steps down, and waits for that recovery.
        group.raft.freeze_for_recovery(Term(freeze.term));
        // The log records once that the state machine has its own disk, with its position and its
        // members.
        let is_unknown = || read_on_disk(&storage.log(id)).is_none() && !storage.is_disk_full();
        if group.has_disk && is_unknown() {
            let members = group.raft.node().membership().to_conf_state();
            write_on_disk(storage.report(Written::Nothing), id, applied, &members);
        }
    }

    /// Passes the entries of a recovery to a group that it has frozen.
    pub(crate) fn append_recovered(&mut self, id: GroupId, entries: AppendEntries) {
        if let Some(appended) = self.touch(id).map(|it| it.raft.append_recovered(entries)) {
            self.check(id, appended);
        }
    }

    /// Takes a group out of the running ones and out of the scheduler, and invalidates the cached
    /// metrics of the leaders.
    pub(super) fn remove(&mut self, id: GroupId) -> Option<Box<RunningGroup>> {
        let group = self.view.running.remove(&id)?;
        self.scheduler.forget(&group);
        self.invalidate_leader_metrics(id);
        Some(group)
    }

    /// Returns the value in `result`, which comes from an operation of the group `id`. After an
    /// error, this marks the group as failed, so that the engine ends it, and returns `None`.
    pub(super) fn check<T>(&mut self, id: GroupId, result: Result<T, impl ToString>) -> Option<T> {
        result.map_err(|error| self.fail(id, &error)).ok()
    }

    /// Marks a group for the engine to end it. Only its first error is kept.
    pub(super) fn fail(&mut self, id: GroupId, error: &impl ToString) {
        self.failed.entry(id).or_insert_with(|| error.to_string());
    }

    /// Keeps the state machine and the files of a group until [`unpin`](Self::unpin), even if the
    /// group ends.
    pub(crate) fn pin(&mut self, id: GroupId) {
        self.pins.push(id);
    }

    /// Releases one `pin`. If the group has ended meanwhile, its life cycle can then continue to
    /// close it.
    pub(crate) fn unpin(&mut self, id: GroupId) {
        if let Some(position) = self.pins.iter().position(|&it| it == id) {
            self.pins.swap_remove(position);
        }
        if !self.contains(id) {
            self.unpinned.push(id);
        }
    }

    pub(super) fn is_pinned(&self, id: GroupId) -> bool {
        self.pins.contains(&id)
    }

    /// Changes each group, after its clock has counted the ticks that it has skipped.
    fn for_each(&mut self, mut change: impl FnMut(&mut RunningGroup)) {
        for group in self.view.running.values_mut() {
            group.catch_up(self.view.now);
            change(group);
        }
    }

    /// Passes the wanted members and their roles from the first group to all groups. The changed
    /// counter wakes them at the next tick.
    pub(crate) fn set_wanted(&mut self, wanted: Wanted) {
        self.for_each(|it| it.raft.set_wanted(&wanted));
        self.view.wanted = wanted;
        self.member_changes += 1;
    }

    /// Call this when the disk has become full, or has room again.
    pub(crate) fn set_disk_full(&mut self, storage: &Storage) {
        let mut running = mem::take(&mut self.view.running);
        running
            .values_mut()
            .for_each(|it| self.note_disk(it, storage));
        self.view.running = running;
        self.wake_all();
    }

    /// Passes on to a group whether the disk is full. The catalog instead gets a reserve, so that
    /// groups can still be deleted and moved.
    fn note_disk(&mut self, group: &mut RunningGroup, storage: &Storage) {
        let is_catalog = storage.is_catalog(group.id());
        if is_catalog {
            self.catalog_room = storage
                .is_disk_full()
                .then(|| storage.catalog_reserve_bytes());
        }
        group.set_disk_full(storage.is_disk_full() && !is_catalog);
    }

    /// Subtracts `bytes` that the catalog has just written from its reserve on a full disk. When
    /// the reserve is used up, the catalog refuses writes like all other groups. Does nothing for
    /// another group, or while the disk has room.
    fn charge_catalog_reserve(&mut self, id: GroupId, bytes: u64) {
        if id != CATALOG {
            return;
        }
        let Some(room) = self.catalog_room else {
            return;
        };
        if bytes < room {
            self.catalog_room = Some(room - bytes);
            return;
        }
        self.catalog_room = None;
        if let Some(catalog) = self.view.running.get_mut(&id) {
            catalog.set_disk_full(true);
        }
    }

    /// Makes all groups pass their leadership to other hosts, also those that are opened later.
    pub(crate) fn leave(&mut self) {
        self.view.is_leaving = true;
        self.for_each(|it| it.raft.leave());
        self.wake_all();
    }

    /// Asserts that each group gets the ticks that it needs, and that no state machine is ahead of
    /// its log.
    pub(crate) fn check_invariants(&self) {
        let all_run = self.awake().count() == self.scheduler.awake.len();
        assert!(all_run, "a group that has ended gets ticks");
        // All groups then wake up at the next tick.
        let has_new_members = self.scheduler.conditions.member_changes != self.member_changes;
        for (id, group) in self.view.running.iter() {
            let is_due = has_new_members || self.touched.contains(id);
            let is_planned =
                self.scheduler.is_planned(group) && (is_due || group.may_stay_asleep());
            let ticks = &group.ticks;
            assert!(is_planned, "group {id} lacks its ticks: {ticks:?}");
            let is_committed = group.handed <= group.committed();
            assert!(is_committed, "group {id} applies uncommitted entries");
            group.applier.callers.check_invariants();
            group.checks.iter().for_each(|it| it.check_invariants());
        }
    }
}

/// Returns a group whose clock has counted the ticks that it has skipped.
fn current(
    running: &mut IdMap<GroupId, Box<RunningGroup>>,
    id: GroupId,
    now: Tick,
) -> Option<&mut RunningGroup> {
    let group = running.get_mut(&id)?;
    group.catch_up(now);
    Some(group)
}
