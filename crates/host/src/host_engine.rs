//! The engine: it owns the parts of a host, passes events to them, and orders their work.
//!
//! **This module is not part of the API.** It is public only for the simulator, which needs the
//! items in `exports`.
//!
//! The engine is a [`Process`]: it receives [`Event`]s and the time, and returns [`Action`]s. It
//! has no threads, sockets or clock. Work that can block is a job, whose result returns as an
//! event. The parts make the decisions, and none of them knows the engine.
//!
//! [`Process::handle`] passes each event to the part that it concerns. [`Process::poll`] then runs
//! a round (`Engine::round`), which collects the output of all parts. So the writes of all groups
//! share one fsync, and their messages share the connections.
//!
//! # The way of a write
//!
//! In a group on all hosts:
//!
//! ```text
//! 1. submit   WritePath::write       api/writing.rs          reserves memory (backpressure)
//! 2. admit    Engine::admit          host_engine/flow.rs     sends, queues or sheds the write
//! 3. number   RunningGroup::write    group/running.rs        assigns the id that detects retries
//! 4. round    Engine::process_group  host_engine/round.rs    finds out how much room the log has
//! 5. ready    Group::ready_loop      group/raft/output.rs    runs step 6, fills the WAL batch
//! 6. propose  Group::send_writes     group/raft/requests.rs  proposes, or forwards to the leader
//! 7. fsync    LogWriter::write       storage/writer.rs       a job: one fsync for all groups
//! 8. durable  Engine::written        host_engine/results.rs  leads to RawNode::persisted
//! 9. apply    Applier::run           machine/applier.rs      a job: applies, answers the caller
//! ```
//!
//! A leader takes forwarded writes and Raft's messages in `Engine::receive`
//! (`host_engine/frames.rs`), and continues with step 4. Each replica runs step 9 when it learns of
//! the commit. Only the replica on the caller's host answers.
//!
//! A placed group may have no replica on the caller's host. After steps 1 and 2, its write
//! continues here:
//!
//! ```text
//! 3. number  Router::write            placement/router.rs  assigns the id that detects retries
//! 4. route   Router::send             placement/router.rs  sends it to the host of the leader
//! 5. serve   Server::serve            placement/server.rs  passes it to steps 4 to 9 above
//! 6. return  send_results             placement/server.rs  sends the result back
//! 7. match   Router::receive          placement/router.rs  finds the waiting caller
//! 8. answer  Router::deliver_results  placement/router.rs  answers the caller
//! ```
//!
//! `Engine::handle_relay` (`host_engine/placement.rs`) calls steps 5 and 7, even if the leader is
//! on the caller's host.
//!
//! # The way of a read
//!
//! A linearizable read in a group on all hosts:
//!
//! ```text
//! 1. submit  Replicated::read            api/replicated.rs     sends the request, and waits
//! 2. pass    Engine::call                host_engine/calls.rs  schedules the group for the round
//! 3. number  RunningGroup::read          group/running.rs      remembers the caller
//! 4. index   Group::ready_loop           group/raft/output.rs  gets the read index from the leader
//! 5. grant   RunningGroup::answer_reads  group/running.rs      answers once that index is applied
//! 6. read    Replicated::read            api/replicated.rs     runs the closure on the local state
//! ```
//!
//! A query of a placed group:
//!
//! ```text
//! 1. submit  Placed::query    api/placed.rs        encodes the query
//! 2. queue   Router::ask      placement/router.rs  remembers the caller
//! 3. route   Router::send     placement/router.rs  sends it to the host of the leader
//! 4. serve   Server::serve    placement/server.rs  begins steps 3 to 5 above
//! 5. read    Server::answer   placement/server.rs  starts the job that runs the query
//! 6. return  Server::done     placement/server.rs  sends the answer back
//! 7. answer  Router::receive  placement/router.rs  answers the caller
//! ```

mod admission;
mod calls;
pub(crate) mod event;
mod exports;
mod flow;
mod frames;
mod health;
pub(crate) mod inspection;
pub(crate) mod launch;
mod linger;
mod members;
mod placement;
mod polling;
mod recovery;
mod reports;
mod results;
mod round;
mod status;
mod ticks;

use std::collections::VecDeque;
use std::mem;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::oneshot::Sender;

use self::event::{CallerRequest, JobOutcome};
pub use self::exports::*;
use self::flow::FlowParts;
use self::linger::Linger;
use self::placement::PlacementParts;
use self::polling::Polling;
use crate::clock::{Clock, SuspendDetector, Tick};
use crate::cluster::{
    Bootstrap, HandOver, InheritedLease, MemberChanges, Neighbors, Reporter, upgrade,
};
use crate::error::OpenError;
use crate::event_log::HostEventLog;
use crate::group::{Compaction, Groups, LifeCycle, Scrubber};
use crate::health::HealthChecks;
use crate::machine::AnyReplica;
use crate::membership::{ClusterId, Plan};
use crate::recovery::Agent;
use crate::status::State;
use crate::status::published::{HostStatus, Published};
use crate::storage::{HostDirectory, LogJob, Random, Storage};
use crate::transport::Transport;
use crate::tuning::{LINGER_GAP, MAX_TRANSPORT_TICK};

/// The state of one host. It makes all decisions of the host, and does no I/O.
pub struct Engine {
    settings: Arc<Settings>,
    random: Random,
    clock: Clock,
    /// Connections have their own clock if the ticks of Raft are too rare for them.
    transport_clock: Option<Clock>,
    suspend_detector: SuspendDetector,
    storage: Storage,
    transport: Transport,
    groups: Groups,
    life_cycle: LifeCycle,
    compaction: Compaction,
    scrubber: Scrubber,
    /// `None` as soon as this host belongs to a cluster.
    bootstrap: Option<Bootstrap>,
    /// The calls that wait until the first group runs. `None` afterwards.
    early_calls: Option<Vec<CallerRequest>>,
    neighbors: Neighbors,
    members: MemberChanges,
    /// Before this tick, the catalog probably has to follow a change of the members.
    expects_members_until: Tick,
    hand_over: HandOver,
    inherited_lease: InheritedLease,
    upgrade: upgrade::UpgradeRecord,
    /// The calls that wait until their changes of [`HostMetadata`](crate::storage::HostMetadata)
    /// are durable.
    metadata_waiters: Vec<Sender<()>>,
    reporter: Reporter,
    placement: PlacementParts,
    health: HealthChecks,
    flow: FlowParts,
    agent: Agent,
    linger: Linger,
    polling: Polling,
    actions: VecDeque<Action>,
    needs_round: bool,
    is_stopped: bool,
}

impl Engine {
    /// Creates all parts from the settings and the opened directory. No group runs before `begin`.
    fn new(
        mut settings: Settings,
        directory: HostDirectory,
        first_replica: Arc<dyn AnyReplica>,
        now: Instant,
    ) -> Self {
        // Clones of an event log share their log lines, so this engine gets its own.
        settings.event_log = HostEventLog::default();
        let transport = Transport::new(&settings, &directory);
        let tick = settings.tick();
        let log = directory.log;
        let snapshots = directory.snapshots;
        let metadata = directory.metadata;
        let storage = Storage::new(log, snapshots, metadata, &settings);
        let published = Arc::new(Published::new(
            storage.me(),
            settings.key_limits,
            settings.event_log.clone(),
            settings.clock.clone(),
            now,
        ));
        let settings = Arc::new(settings);
        let shown = Arc::clone(&published);
        let life_cycle = LifeCycle::new(settings.clone(), shown, first_replica, &storage);
        Self {
            random: directory.random,
            clock: Clock::new(now, tick, settings.has_leases),
            transport_clock: (tick > MAX_TRANSPORT_TICK)
                .then(|| Clock::new(now, MAX_TRANSPORT_TICK, false)),
            suspend_detector: SuspendDetector::default(),
            transport,
            groups: Groups::new(settings.clone(), &storage, now),
            scrubber: Scrubber::new(&settings, &storage, life_cycle.group_file()),
            life_cycle,
            compaction: Compaction::new(settings.clone()),
            bootstrap: None,
            early_calls: None,
            neighbors: Neighbors::new(settings.clone(), storage.me()),
            members: MemberChanges::new(),
            expects_members_until: Tick::START,
            hand_over: HandOver::default(),
            inherited_lease: InheritedLease::new(&settings, &storage, now),
            upgrade: upgrade::UpgradeRecord::default(),
            metadata_waiters: Vec::new(),
            placement: PlacementParts::new(&storage, Arc::clone(&published)),
            reporter: Reporter::new(published),
            health: HealthChecks::new(storage.start()),
            flow: FlowParts::new(&settings),
            agent: Agent::new(storage.start()),
            linger: Linger::default(),
            polling: Polling::new(settings.may_poll),
            actions: VecDeque::new(),
            needs_round: true,
            is_stopped: false,
            storage,
            settings,
        }
    }

    /// Opens the first group if this host already belongs to a cluster. Otherwise begins to look
    /// for one.
    fn begin(&mut self) -> Result<(), OpenError> {
        self.transport.review_own_settings(&self.settings);
        if !self.storage.metadata.identity.has_started {
            let cluster = ClusterId(self.random.id());
            let only_joins = self.settings.only_joins;
            self.bootstrap = Some(Bootstrap::new(cluster, only_joins, &mut self.transport));
            self.early_calls = Some(Vec::new());
            return Ok(());
        }
        if self.placement.catalog.is_enabled() {
            let reconciler = &mut self.placement.reconciler;
            // The log can already contain replicas of placed groups.
            reconciler.resume(&mut self.life_cycle, &self.storage);
        }
        let plan = self.use_stored_cluster().ok_or(OpenError::Identity)?;
        let (life_cycle, random) = (&mut self.life_cycle, &mut self.random);
        life_cycle.open_first_now(&plan, &mut self.groups, &mut self.storage, random)?;
        self.follow_up();
        Ok(())
    }

    /// Passes the id of the stored cluster to the transport and the status. Returns the stored plan
    /// (the id and the first members), if there is one.
    fn use_stored_cluster(&mut self) -> Option<Plan> {
        let plan = self.storage.metadata.identity.plan.clone()?;
        self.transport.cluster = Some(plan.cluster);
        self.transport.review_own_settings(&self.settings);
        self.reporter.published.hosts.lock().cluster = Some(plan.cluster.0);
        Some(plan)
    }

    /// Takes the next step of the bootstrap, if it still runs. Opens the first group once the
    /// cluster is agreed. Otherwise publishes why this host waits.
    fn advance_bootstrap(&mut self) {
        let bootstrap = self.bootstrap.as_mut();
        match bootstrap.map(|it| it.advance(&mut self.storage, &self.transport)) {
            Some(Ok(true)) => {
                self.bootstrap = None;
                if let Some(plan) = self.use_stored_cluster() {
                    let life_cycle = &mut self.life_cycle;
                    let now = self.groups.instant;
                    life_cycle.open_first(&plan, now, &self.storage, &mut self.random);
                }
            }
            Some(Err(mut reason)) => {
                if self.settings.listening.is_none() && self.settings.advertised.is_none() {
                    reason += ". No host can reach this one until you set `listen`";
                }
                // The own name of a machine often has a loopback address.
                if let (Some(name), Some(socket)) =
                    (&self.settings.listening_name, self.settings.listening)
                {
                    reason +=
                        &format!(". The name {name} in `listen` has bound this host to {socket}");
                }
                self.reporter.publish_waiting(reason);
            }
            Some(Ok(false)) | None => {}
        }
    }

    pub(crate) fn apply_threads(&self) -> Option<usize> {
        self.settings.apply_threads
    }

    pub(crate) fn published(&self) -> Arc<Published> {
        Arc::clone(&self.reporter.published)
    }

    /// Ends all calls and all work. The last job makes the remaining changes durable.
    fn stop(&mut self) {
        self.is_stopped = true;
        self.groups.answer_callers();
        self.flush_event_log();
        // The waiting jobs can own state machines or their readers, which they then drop.
        let mut jobs = Vec::new();
        self.take_jobs(&mut jobs);
        // The last known writes of the peers detect their old directories, and are otherwise stored
        // only now and then.
        if self.transport.starts.is_behind_by(1) {
            self.storage.store_last_starts(&self.transport.starts);
        }
        jobs.push(Job::of(self.storage.job(LogJob::Close), JobOutcome::Log));
        self.actions.extend(jobs.into_iter().map(Action::Run));
        // Replacing these parts drops their waiting calls, whose callers so learn that the host has
        // stopped.
        self.placement = PlacementParts::new(&self.storage, self.published());
        self.health = HealthChecks::new(self.storage.start());
        self.flow = FlowParts::new(&self.settings);
        self.agent = Agent::new(self.storage.start());
        self.life_cycle.is_suspended = false;
        self.life_cycle.end_all(&State::Closed, &mut self.groups);
        *self.reporter.published.host.lock() = HostStatus::default();
    }

    /// Checks the invariants of all parts. The time grows with the number of groups.
    ///
    /// # Panics
    ///
    /// Panics if an invariant does not hold.
    pub fn check_invariants(&self) {
        self.storage.check_invariants();
        self.transport.check_invariants();
        self.groups.check_invariants();
        self.flow.admission.control.check_invariants();
        self.life_cycle.check_invariants(&self.groups);
        self.compaction.check_invariants(&self.groups);
        self.members.check_invariants(self.groups.wanted());
        self.placement.catalog.check_invariants();
        self.placement.reconciler.check_invariants(&self.groups);
        self.placement.router.check_invariants();
        self.agent.check_invariants(&self.life_cycle);
    }

    /// Returns the ids of all groups that have data in the log.
    #[must_use]
    pub fn logged_groups(&self) -> Vec<u64> {
        self.storage.logged_groups().iter().map(|it| it.0).collect()
    }
}

impl Process for Engine {
    fn handle(&mut self, now: Instant, event: Event) {
        self.polling.event_arrived(now);
        self.advance_time(now);
        if self.is_stopped {
            return;
        }
        self.needs_round = true;
        // The most frequent events leave nothing for other parts.
        let is_data = matches!(
            event,
            Event::Call(Call(CallerRequest::Read(..) | CallerRequest::Write(..)))
        );
        match event {
            Event::Call(Call(request)) => self.call(request),
            Event::Net(event) => {
                self.transport.handle(event);
                self.handle_transport_events();
            }
            Event::Done(Done(outcome)) => {
                self.job_done(outcome);
                self.handle_transport_events();
            }
        }
        if !is_data {
            self.follow_up();
        }
        // The next round waits for further writes, so the thread spins for them.
        if self.pause().is_some() {
            self.polling.expects(now, LINGER_GAP);
        }
    }

    fn poll(&mut self, now: Instant) -> Option<Action> {
        // The thread runs again, so any spinning for events is over.
        self.polling.end(now);
        if self.actions.is_empty() {
            self.advance_time(now);
            // Groups can postpone the application of entries, and only a round starts those jobs.
            self.needs_round |= self.groups.has_due_tasks();
            self.needs_round |= self.groups.start_due_timers(self.clock.tick);
            let parts = &mut self.placement;
            self.needs_round |=
                (parts.transactions).announce_slow_jobs(&self.groups, &mut parts.outbox);
            while self.actions.is_empty() && mem::take(&mut self.needs_round) && !self.is_stopped {
                self.round();
            }
        }
        // With several busy groups, other threads of the host need the processor.
        if self.actions.is_empty() && self.groups.only_busy().is_some() {
            self.polling.waits(now);
        }
        self.actions.pop_front()
    }

    fn next_deadline(&self) -> Instant {
        let transport_tick = self.transport_clock.as_ref().map(|it| it.next);
        let others = transport_tick.into_iter().chain(self.groups.deadline());
        let others = others.chain(self.groups.timer_deadline(self.clock.tick));
        let others = others.chain(self.placement.transactions.deadline());
        others.fold(self.clock.next, Instant::min)
    }

    fn pause(&self) -> Option<Duration> {
        // The time of a stopped engine does not advance, so its pause would never end.
        if self.is_stopped {
            return None;
        }
        self.linger.pause(self.groups.instant)
    }

    fn awake_until(&self) -> Option<Instant> {
        self.polling.until
    }

    fn is_finished(&self) -> bool {
        self.is_stopped && self.actions.is_empty()
    }
}

impl Drop for Engine {
    fn drop(&mut self) {
        if !self.is_stopped {
            let state = State::Failed("the engine of the host has ended unexpectedly".to_owned());
            self.life_cycle.end_all(&state, &mut self.groups);
        }
        // Callers that wait for a status would get no further tick.
        self.reporter.published.ticked.notify_waiters();
        // Handles can still exist, but the user must be able to open the data of the state machines
        // again.
        self.life_cycle.release_all();
    }
}
