//! The engine: the state of a whole host, and the order of its work.
//!
//! [`Engine::handle`] passes an event to the part that it concerns, and marks the groups that it has touched.
//! [`Engine::poll`] then runs one round: it collects the output of these groups, and turns it into effects. The submodules
//! contain the decisions:
//!
//! * `cluster` forms the cluster, keeps track of the other hosts, and stops the host.
//! * `members` serves the calls that change the members.
//! * `life_cycle` opens, closes and deletes groups.
//! * `routing` passes messages, tasks and results between a group and the other parts. `applying` starts the tasks.
//! * `linger` lets writes that arrive at almost the same time share a round. `polling` keeps a busy engine awake.
//! * `ticks` passes the ticks to the groups that need them. `sleep` wakes groups after failures, and `turns` limits how many wake at once.
//! * `compaction` decides which groups save their state, and which writes wait.
//! * `services` stamps the time, fires timers, and compares the replicas.
//! * `placement` follows the catalog, keeps the placed replicas, and routes calls to them.
//! * `reporting` publishes the status and the metrics.

mod applying;
mod cluster;
mod compaction;
pub(crate) mod event;
pub(crate) mod launch;
mod life_cycle;
mod linger;
mod members;
mod placement;
mod polling;
mod reporting;
mod routing;
mod services;
mod sleep;
mod ticks;
pub(crate) mod tuning;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::Notify;

use self::applying::Collected;
use self::cluster::Cluster;
use self::compaction::Compaction;
use self::event::{Call, Done, Effect, Event, Job, JobContext, Outcome, Process, Request, Target};
use self::life_cycle::LifeCycle;
use self::linger::Linger;
use self::members::Changes;
use self::placement::Placement;
use self::polling::Polling;
use self::ticks::Timetable;
use crate::api::error::WriteError;
use crate::api::settings::Settings;
use crate::api::status::State;
use crate::api::status::published::{GroupStatus, HostStatus, Hosts, Published};
use crate::clock::Clock;
use crate::group::running::{Activity, Line, RunningGroup};
use crate::jobs::{Queue, reply};
use crate::machine::CheckKind;
use crate::machine::group_file::GroupFile;
use crate::machine::shared::AnyReplica;
use crate::membership::key::{FIRST_GROUP, ReplicaKey};
use crate::storage::files::AnyFiles;
use crate::storage::host::{About, HostDirectory, Random, write_others};
use crate::storage::log::{GroupId, GroupLog};
use crate::storage::snapshots::Snapshots;
use crate::storage::writer::LogJob;
use crate::storage::{Consequence, Storage, Written};
use crate::transport::{MAX_TRANSPORT_TICK, Report, Transport};

/// The state of one host. It makes all decisions of the host, and does no I/O except for reading the log.
pub struct Engine {
    settings: Settings,
    about: About,
    random: Random,
    /// The time of the current event or round.
    now: Instant,
    clock: Clock,
    /// Connections have their own clock if the ticks of Raft are too rare for them.
    link_clock: Option<Clock>,
    /// The number of ticks since the start.
    ticks: u64,
    log: GroupLog<AnyFiles>,
    snapshots: Arc<Snapshots<AnyFiles>>,
    storage: Storage,
    group_file: Arc<GroupFile>,
    transport: Transport,
    /// The running groups. With the boxes, the map itself stays in the cache of the processor.
    groups: BTreeMap<GroupId, Box<RunningGroup>>,
    /// The groups that have received an event, and whose output was not collected yet.
    touched: BTreeSet<GroupId>,
    timetable: Timetable,
    linger: Linger,
    polling: Polling,
    collected: Collected,
    first_replica: Arc<dyn AnyReplica>,
    cluster: Cluster,
    changes: Changes,
    life_cycle: LifeCycle,
    compaction: Compaction,
    placement: Placement,
    published: Arc<Published>,
    /// The jobs of this round, except those of the log and of the links.
    jobs: Vec<Job>,
    effects: VecDeque<Effect>,
    needs_round: bool,
    is_stopped: bool,
}

impl Engine {
    pub(crate) fn new(
        settings: Settings,
        directory: HostDirectory,
        first_replica: Arc<dyn AnyReplica>,
        now: Instant,
    ) -> Self {
        let transport = Transport::new(&settings, &directory);
        let HostDirectory {
            log,
            snapshots,
            about,
            random,
            ..
        } = directory;
        let stored = log.groups().into_iter().filter(|&it| it > FIRST_GROUP);
        let stored = stored.filter(|_| !planted!(GroupsUnlisted));
        let published = Published {
            first: Arc::new(Mutex::new(GroupStatus::new(now))),
            hosts: Mutex::new(Hosts::new(about.identity.replica.0, now)),
            host: Mutex::default(),
            groups: Mutex::new(stored.map(|it| it.0).collect()),
            ticked: Notify::new(),
            key_limits: settings.key_limits,
            has_catalog: AtomicBool::new(false),
        };
        let tick = settings.tick();
        Self {
            clock: Clock::new(now, tick, settings.has_leases),
            link_clock: (tick > MAX_TRANSPORT_TICK)
                .then(|| Clock::new(now, MAX_TRANSPORT_TICK, false)),
            about,
            random,
            now,
            ticks: 0,
            polling: Polling::new(settings.may_poll),
            log: log.group(FIRST_GROUP),
            group_file: Arc::new(GroupFile::new(snapshots.files().clone())),
            storage: Storage::new(log, snapshots.clone(), settings.limits.kept_bytes),
            settings,
            snapshots: Arc::new(snapshots),
            transport,
            groups: BTreeMap::new(),
            touched: BTreeSet::new(),
            timetable: Timetable::default(),
            linger: Linger::default(),
            collected: Collected::default(),
            first_replica,
            cluster: Cluster::default(),
            changes: Changes::default(),
            life_cycle: LifeCycle::default(),
            compaction: Compaction::default(),
            placement: Placement::default(),
            published: Arc::new(published),
            jobs: Vec::new(),
            effects: VecDeque::new(),
            needs_round: true,
            is_stopped: false,
        }
    }

    pub(crate) fn published(&self) -> Arc<Published> {
        Arc::clone(&self.published)
    }

    /// Returns a running group, and marks it as touched.
    fn touch(&mut self, id: GroupId) -> Option<&mut RunningGroup> {
        let hosted = self.groups.get_mut(&id)?;
        hosted.catch_up(self.ticks);
        self.touched.insert(id);
        Some(hosted)
    }

    /// Like [`touch`](Self::touch), but only for this run of the group.
    fn touch_run(&mut self, key: ReplicaKey) -> Option<&mut RunningGroup> {
        self.touch(key.group).filter(|it| it.key() == key)
    }

    /// Returns the group of a caller, and makes sure that its output will be collected.
    fn touch_target(&mut self, target: Target) -> Option<&mut RunningGroup> {
        let id = target.map_or(FIRST_GROUP, |it| it.group);
        let hosted = self.groups.get_mut(&id);
        let hosted = hosted.filter(|it| target.is_none_or(|key| it.key() == key))?;
        hosted.catch_up(self.ticks);
        match hosted.activity {
            Activity::Awake | Activity::Resting | Activity::Dozing => drop(self.touched.insert(id)),
            Activity::Asleep | Activity::InLine(_) => {
                self.timetable.line_up(id, hosted, Line::Callers)
            }
        }
        Some(hosted)
    }

    /// Starts a job that has one result.
    fn run(&mut self, queue: Queue, work: impl FnOnce() -> Option<Outcome> + Send + 'static) {
        self.jobs.push(job(queue, |context| {
            work().into_iter().for_each(|it| context.send(it.into()))
        }));
    }

    fn log_job(&self, log_job: LogJob) -> Job {
        let writer = Arc::clone(&self.storage.writer);
        let is_copy = matches!(log_job, LogJob::Copy(_));
        let queue = if is_copy { Queue::Copy } else { Queue::Log };
        job(queue, move |context| {
            let start = context.now();
            if let Some(report) = writer.run(log_job) {
                context.send(Outcome::Log(Box::new(report), context.now() - start).into());
            }
        })
    }

    fn call(&mut self, request: Request) {
        let Some(request) = self.defer_until_formed(request) else {
            return;
        };
        match request {
            Request::Write(target, command, caller) => {
                self.linger.write_arrived();
                if let Some(hosted) = self.touch_target(target) {
                    hosted.write(command, caller);
                }
            }
            Request::Read(target, needs_majority, reader) => {
                if let Some(hosted) = self.touch_target(target) {
                    hosted.read(needs_majority, reader);
                }
            }
            Request::Transfer(target, to, caller) => {
                if let Some(hosted) = self.touch_target(target) {
                    hosted.transfer(to, caller);
                }
            }
            Request::Verify(target, caller) => self.verify(target, caller),
            Request::ChangeMembers(change, caller) => self.change_members(change, caller),
            Request::CallHost(address) => self.transport.call(address),
            Request::Open(request) => self.open(*request),
            Request::ChangeRole(change, caller) => self.change_role(change, caller),
            Request::Place(request) => self.place(*request),
            Request::Close(group, caller) | Request::Delete(group, caller)
                if self.placement.owns(group) =>
            {
                reply(caller, Err(WriteError::NoSuchGroup))
            }
            Request::Close(group, caller) => self.close(group, caller),
            Request::Abandon(key, caller) => self.abandon(key, caller),
            Request::Delete(group, caller) => self.delete(group, caller),
            Request::HandOver(caller) => self.hand_over(Some(caller)),
            Request::Stop(true) => self.hand_over(None),
            Request::Stop(false) => self.stop(),
        }
    }

    fn done(&mut self, outcome: Outcome) {
        match outcome {
            Outcome::Log(report, took) => {
                let was_full = self.storage.state.is_disk_full;
                let consequence = self.storage.finished(*report, took);
                let is_full = self.storage.state.is_disk_full;
                if is_full != was_full {
                    self.groups
                        .values_mut()
                        .for_each(|it| it.set_disk_full(is_full));
                }
                match consequence {
                    Consequence::Written(all) => all.into_iter().for_each(|it| self.written(it)),
                    Consequence::Cleaned(blocking, kept) => self.cleaned(&blocking, &kept),
                    Consequence::Lost(error) => self.fail_all(&State::Failed(error.to_string())),
                    Consequence::Nothing => {}
                }
            }
            Outcome::Machine(key, report) => self.machine_reported(key, *report),
            Outcome::Link(result) => self.transport.finished(*result),
            Outcome::Opened(key, opened) => self.opened(key, *opened),
            Outcome::Refused(groups) => self.refused(&groups),
            Outcome::Judged(key, result) => self.checked(key, result),
            Outcome::State(key, index, state) => {
                self.copy_was_read(key.group);
                self.add_evidence(key, CheckKind::States, state, index)
            }
            Outcome::Tidied(group) => self.copy_was_read(group),
            Outcome::Placement(outcome) => self.placement_finished(*outcome),
            Outcome::Missing(snapshots) => self.snapshots_missing(snapshots),
            Outcome::Removed(groups, are_removed) => self.snapshots_removed(groups, are_removed),
        }
    }

    fn written(&mut self, written: Written) {
        match written {
            Written::Ready(key, number) => {
                let written = self.touch_run(key).map(|it| it.group.written(number));
                self.check(key.group, written);
            }
            Written::Snapshot(group, last) => self.compacted(group, Some(last)),
            Written::Cut(group) => self.compacted(group, None),
            Written::Identity => self.identity_stored(),
            Written::Start(group, start) => self.find_voters(group, start),
            Written::Removal(group) => self.removed_from_log(group),
            Written::Incarnation(group) => self.stay_written(group),
            Written::Nothing => {}
        }
    }

    /// Stops a group if this result of a call of it is an error.
    fn check<E: ToString>(&mut self, group: GroupId, result: Option<Result<(), E>>) {
        if let Some(Err(error)) = result {
            self.fail(group, State::Failed(error.to_string()));
        }
    }

    fn take_link_reports(&mut self) {
        while let Some(report) = self
            .transport
            .next_report(&|id| self.groups.contains_key(&id))
        {
            match report {
                Report::Frame(from, frame) => self.receive(from, frame),
                Report::Greeted(address, greeting) => self.greeted(address, *greeting),
                Report::Candidate(replica, member) => self.asked(replica, &member),
                Report::OthersChanged => self.store_others(),
                Report::Outdated if planted!(OldCopy) => {}
                Report::Outdated => self.stop_outdated(),
                Report::Unreachable(node) => self
                    .groups
                    .values_mut()
                    .for_each(|it| it.group.unreachable(it.group.replica_on(node))),
                Report::Reachable(node) => self.reachable(node),
                Report::SnapshotSent(outcome) => self.snapshot_sent(outcome),
                Report::Fetched(_) => {}
            }
        }
    }

    fn store_others(&mut self) {
        write_others(
            &mut self.storage.batch,
            &self.transport.starts,
            &self.transport.features,
        );
        self.storage.report(Written::Nothing);
    }

    /// Lets the time pass. The lease of another host begins when that host sends a message, so this comes before each event. It
    /// also comes before each round, so that reads use only a lease that is valid now.
    fn advance(&mut self, now: Instant) {
        self.now = now;
        let ticks = self.clock.ticks(now);
        let link_tick = match &mut self.link_clock {
            Some(clock) => (clock.ticks(now) > 0).then_some(clock.tick),
            None => (ticks > 0).then_some(self.clock.tick),
        };
        if let Some(elapsed) = link_tick {
            self.transport
                .tick(elapsed, &|id| self.groups.contains_key(&id));
            self.take_link_reports();
            self.needs_round = true;
        }
        if ticks > 0 {
            self.ticks += 1;
            self.needs_round = true;
            let is_voter = self
                .groups
                .values()
                .any(|it| it.group.takes_part(it.group.node().id()));
            self.storage.tick(is_voter);
            self.tick_groups(ticks);
            self.tick_life_cycle();
            self.tick_placement();
            self.tick_changes();
            self.tick_compaction();
            self.tick_cluster();
            self.tick_status();
            self.published.ticked.notify_waiters();
        }
    }

    /// Collects the output of all parts, and orders the effects by their urgency.
    fn round(&mut self) {
        self.linger.round_begins();
        if self.placement.is_enabled {
            self.placement_round();
        }
        self.send_own_requests();
        self.start_openings();
        self.begin_turns();
        self.work_of_groups();
        self.start_collected();
        self.needs_round |= self.timetable.turns.is_due(self.settings.limits.turns);
        self.needs_round |= self.placement.has_work();
        self.start_saves();
        // A leader that polls during its write notices at once if its followers are faster.
        let stays_free = |it: &RunningGroup| {
            self.polling.is_worthwhile(self.now) && it.commits_without_own_disk()
        };
        // With several groups, the others would have to wait for the disk.
        let has_time = self.groups.len() == 1
            && self
                .groups
                .values()
                .all(|it| it.has_time() || it.has_single_batch() && !stays_free(it))
            && !self.snapshots.is_writing();
        let is_brief = has_time && self.storage.has_inline_write();
        let can_wait = self.groups.len() == 1 || self.storage.has_spare_room(0);
        let stuck = || self.compaction.stuck(self.ticks, can_wait);
        let log_jobs: Vec<LogJob> = self.storage.jobs(stuck).collect();
        // The way to the disks of the other hosts is the longest.
        self.effects
            .extend(self.transport.effects().map(Effect::Net));
        let is_brief = is_brief && log_jobs.len() == 1;
        for (at, log_job) in log_jobs.into_iter().enumerate() {
            // A brief job delays everything after it.
            let at = if is_brief { self.jobs.len() } else { at };
            self.jobs.insert(
                at,
                Job {
                    is_brief,
                    ..self.log_job(log_job)
                },
            );
        }
        for work in self.transport.jobs().collect::<Vec<_>>() {
            self.run(Queue::Background, || {
                work().map(|it| Outcome::Link(Box::new(it)))
            });
        }
        let count = self.jobs.len();
        for (number, mut job) in (1..).zip(self.jobs.drain(..)) {
            job.is_brief &= number == count && (is_brief || count == 1);
            self.effects.push_back(Effect::Run(job));
        }
    }

    /// Ends all calls and all work. The last job makes the remaining changes durable.
    fn stop(&mut self) {
        self.is_stopped = true;
        self.stop_placement();
        self.end_all_groups(&State::Closed);
        self.published.first.lock().end(State::Closed);
        *self.published.host.lock() = HostStatus::default();
        // The waiting jobs can own state machines or their readers, which they then drop.
        self.jobs.push(self.log_job(LogJob::Close));
        self.effects.extend(self.jobs.drain(..).map(Effect::Run));
    }
}

fn job(queue: Queue, run: impl FnOnce(&dyn JobContext) + Send + 'static) -> Job {
    Job {
        queue,
        run: Box::new(run),
        is_brief: false,
    }
}

impl Engine {
    /// Checks the invariants of all parts. The time grows with the number of groups.
    ///
    /// # Panics
    ///
    /// Panics if an invariant does not hold.
    pub fn check_invariants(&self) {
        assert!(
            self.groups.iter().all(|(id, it)| self.is_planned(id, it)),
            "a group lacks the ticks that it needs"
        );
    }
}

impl Process for Engine {
    fn handle(&mut self, now: Instant, event: Event) {
        self.polling.event_arrived(now);
        if !self.is_stopped {
            self.advance(now);
        }
        if self.is_stopped {
            return;
        }
        self.needs_round = true;
        match event {
            Event::Call(Call(request)) => self.call(request),
            Event::Net(event) => {
                self.transport.handle(event);
                self.take_link_reports();
            }
            Event::Done(Done(outcome)) => {
                self.done(outcome);
                self.take_link_reports();
            }
        }
        if self.pause().is_some() {
            self.polling.expects(now, linger::GAP);
        }
    }

    fn poll(&mut self, now: Instant) -> Option<Effect> {
        self.polling.end(now);
        if self.effects.is_empty() && !self.is_stopped {
            self.advance(now);
            self.needs_round |= self.collected.is_due(now);
            while self.effects.is_empty()
                && std::mem::take(&mut self.needs_round)
                && !self.is_stopped
            {
                self.round();
            }
        }
        // With several groups, other threads of the host need the processor.
        if self.effects.is_empty() && self.groups.len() == 1 {
            self.polling.waits(now);
        }
        self.effects.pop_front()
    }

    fn next_deadline(&self) -> Instant {
        let link_tick = self.link_clock.as_ref().map(|it| it.next);
        link_tick
            .into_iter()
            .chain(self.collected.deadline())
            .fold(self.clock.next, Instant::min)
    }

    fn pause(&self) -> Option<Duration> {
        // The time of a stopped engine does not advance.
        self.linger.pause(self.now).filter(|_| !self.is_stopped)
    }

    fn awake_until(&self) -> Option<Instant> {
        self.polling.until
    }

    fn is_finished(&self) -> bool {
        self.is_stopped && self.effects.is_empty()
    }
}

/// Drops all state machines, even if handles still exist. So the user can open their data again.
impl Drop for Engine {
    fn drop(&mut self) {
        if !self.is_stopped {
            let state = State::Failed("the engine of the host has ended unexpectedly".to_owned());
            self.end_all_groups(&state);
            self.published.first.lock().end(state);
        }
        self.published.ticked.notify_waiters();
        self.first_replica.release();
        self.life_cycle.release_all();
        self.cluster
            .take_openings(|_| true)
            .iter()
            .for_each(|it| it.replica.release());
    }
}
