//! The process of a host: its start, its engine and its jobs, and its end.

use std::cell::Cell;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use almadia_host::host_engine::{
    self, AnyFiles, Effect, Engine, Environment, Event, Job, JobContext, Mailbox, NetEvent,
    Process, Queue, Settings, SharedReplica, Started,
};
use almadia_host::{Divergence, Host, OpenError, Placed, Replicated};

use super::clients::{Call, Pending};
use super::operator::Presence;
use super::{FIRST, Handle, Happening, World, name};
use crate::service::disk::Unreliable;
use crate::service::network::{MILLISECOND, ProcessId, SECOND, Time};
use crate::service::observed::{Crashing, Observed};
use crate::service::typed::Program;
use crate::storage::{Place, SimDisk};

/// Jobs that run in their order. Each background job has a queue of its own, with a number.
pub(super) type JobQueue = (Queue, u64);

/// The system adds this time to each sleep.
const SLEEP_DELAY: Time = 50;
/// The time for which a rival keeps the processor.
const TIME_SLICE: Time = 4 * MILLISECOND;

/// What an engine has done.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Activity {
    /// The number of waits in which it has polled.
    pub(super) polls: u64,
    /// The number of pauses for further events.
    pub(super) pauses: u64,
    pub(super) log_jobs: u64,
}

impl<const DISK: bool> Running<DISK> {
    pub(super) fn is_copying(&self) -> bool {
        self.jobs.contains_key(&(Queue::Copy, 0))
    }
}

/// A running host. The fields are dropped in this order, so that the state machines go last.
pub(super) struct Running<const DISK: bool> {
    pub(super) id: ProcessId,
    pub(super) calls: Vec<Pending<DISK>>,
    jobs: BTreeMap<JobQueue, VecDeque<Job>>,
    mailbox: Mailbox,
    pub(super) engine: Engine,
    /// The handles of placed groups, by their ids.
    pub(super) placed: BTreeMap<u64, Placed<Observed<DISK>>>,
    pub(super) first: Handle<DISK>,
    first_replica: Arc<SharedReplica<Observed<DISK>>>,
    pub(super) groups: BTreeMap<u64, Presence<DISK>>,
    /// Calls of `group` that no caller polls, with their groups. Each look of the operator may drop one.
    pub(super) neglected: Vec<(u64, Call<DISK>)>,
    /// The time of the next [`Happening::Wake`].
    wakes_at: Time,
    /// The queue of the job for which the engine waits, and the latest end of this wait.
    brief_job: Option<(JobQueue, Time)>,
    /// The end of the pause in which the engine waits for further events before its next round.
    gathers_until: Time,
    pub(super) activity: Activity,
    pub(super) started: Time,
    /// Whether the host was asked to shut down.
    pub(super) is_leaving: bool,
    pub(super) has_kept_files: bool,
    /// The size of the log after the start, which may have copied the last write.
    pub(super) first_log_bytes: u64,
}

/// The surroundings of a job. The clock advances between its calls, as if the job took some time.
struct Context<'a>(Cell<Instant>, Duration, &'a Mailbox);

impl JobContext for Context<'_> {
    fn now(&self) -> Instant {
        self.0.replace(self.0.get() + self.1)
    }

    fn send(&self, event: Event) {
        drop(self.2.sender.send(event));
    }
}

/// Runs the steps before the start of a host, while the rest of the world continues.
pub(super) struct Tool<'w, 'a, const DISK: bool>(
    pub(super) &'w mut World<'a, DISK>,
    pub(super) usize,
);

impl<const DISK: bool> Environment for Tool<'_, '_, DISK> {
    fn now(&self) -> Instant {
        self.0.clock(self.1)
    }

    fn run(&mut self, process: &mut dyn Process) -> Result<(), OpenError> {
        let Self(world, machine) = self;
        let id = ProcessId {
            machine: *machine,
            run: world.next_number(),
        };
        let (limit, mut events) = (world.now + 100 * SECOND, Vec::new());
        loop {
            assert!(
                world.now < limit,
                "the preparation of a directory never ends"
            );
            let now = world.clock(id.machine);
            events
                .into_iter()
                .for_each(|event| process.handle(now, Event::Net(event)));
            while let Some(Effect::Net(effect)) = process.poll(now) {
                world.carry_out(id, effect);
            }
            if process.is_finished() {
                world.network.close_all(world.now, id, false);
                return Ok(());
            }
            world.tool = Some((id, Vec::new()));
            world.settle_network();
            let deadline = world.time_of(id.machine, process.next_deadline());
            while world.tool.as_ref().is_some_and(|it| it.1.is_empty()) && world.step(deadline) {}
            events = world.tool.take().map(|it| it.1).unwrap_or_default();
        }
    }
}

impl<const DISK: bool> World<'_, DISK> {
    /// Returns the settings that the shipped builder creates for a machine.
    pub(super) fn settings(&mut self, at: usize) -> Settings {
        let machine = &self.machines[at];
        let listed = if machine.may_form {
            self.climate.listed
        } else {
            self.machines.len()
        };
        let mut builder = Host::builder(name(at))
            .name(name(at))
            .advertise(self.address(at))
            .cluster((0..listed).map(|it| self.address(it)))
            .replace_after(Duration::from_secs(2))
            .snapshot_bytes_per_second(200 << 10)
            .max_log_bytes(0);
        if !machine.may_form {
            builder = builder.join();
        }
        if self.climate.has_leases {
            builder = builder.lease_reads();
        }
        if self.service.is_compared && self.service.programs.is_none() {
            builder = builder.on_divergence(Divergence::Stop);
        }
        let mut settings = (machine.adjust)(self.placing.adjust(at, builder))
            .settings()
            .expect("the settings are valid");
        (settings.limits, settings.has_tls) = (self.climate.limits, self.climate.is_cramped);
        settings.clock = self.wall_clock(at);
        settings.max_log_bytes = self.climate.max_log_bytes.unwrap_or(settings.max_log_bytes);
        settings.features = machine.features;
        settings.seed = self.dice.below(u64::MAX);
        if settings.seed % 2 == 0 {
            // So the few groups of a run also wait for each other.
            settings.limits.turns = 1;
        }
        settings
    }

    /// Opens the state machine of a group on a machine.
    pub(super) fn state_machine(&mut self, at: usize, group: u64) -> Observed<DISK> {
        if let Some(workshop) = self.workshop(at) {
            return workshop.machine(group, false);
        }
        let (machine, next) = (&self.machines[at], self.machine_disks.len() as u64);
        let disk = *self
            .machine_disks
            .entry((machine.directory, group))
            .or_insert(next);
        let (padding, breakdown) = (
            self.climate.snapshot_padding,
            Arc::clone(&machine.breakdown),
        );
        Observed::new(
            self.program(at)
                .map_or_else(|| (self.service.new)(disk), Program::open),
            group,
            padding,
            self.history.clone(),
            breakdown,
        )
    }

    pub(super) fn files(&self, at: usize) -> AnyFiles {
        let machine = &self.machines[at];
        AnyFiles::new(Unreliable(machine.disk.clone(), machine.breakdown.clone()))
    }

    /// Starts the host of a machine with its directory.
    pub(super) fn start(&mut self, at: usize) {
        let (settings, machine) = (self.settings(at), self.state_machine(at, FIRST));
        match host_engine::open(settings, self.files(at), machine, self.clock(at)) {
            Ok(started) => self.launch(at, started),
            Err(error) => self.cannot_open(at, &error),
        }
    }

    pub(super) fn launch(&mut self, at: usize, mut started: Started<Observed<DISK>>) {
        if let Some(workshop) = self.workshop(at) {
            started.0.set_kinds(workshop.kinds::<DISK>());
        }
        let id = ProcessId {
            machine: at,
            run: self.next_number(),
        };
        let first_replica = Arc::clone(&started.1);
        let (first, engine, mailbox) = Replicated::of_engine(started);
        self.note(format_args!(
            "{} starts as replica {}",
            name(at),
            first.status().replica
        ));
        self.network.listeners[at] = Some(id);
        self.machines[at].running = Some(Running {
            id,
            calls: Vec::new(),
            jobs: BTreeMap::new(),
            mailbox,
            engine,
            first,
            first_replica,
            groups: BTreeMap::new(),
            neglected: Vec::new(),
            placed: BTreeMap::new(),
            wakes_at: Time::MAX,
            brief_job: None,
            gathers_until: 0,
            activity: Activity::default(),
            started: self.now,
            is_leaving: false,
            has_kept_files: false,
            first_log_bytes: self.log_bytes(at),
        });
        self.wake_at(id, self.now);
    }

    pub(super) fn process(&mut self, id: ProcessId) -> Option<&mut Running<DISK>> {
        self.machines[id.machine]
            .running
            .as_mut()
            .filter(|it| it.id == id)
    }

    pub(super) fn wake_at(&mut self, id: ProcessId, time: Time) {
        let now = self.now;
        if let Some(running) = self.process(id).filter(|it| time < it.wakes_at) {
            running.wakes_at = time.max(now);
            self.schedule(time, Happening::Wake(id));
        }
    }

    pub(super) fn receive(&mut self, id: ProcessId, event: NetEvent) {
        if let Some(running) = self.process(id) {
            drop(running.mailbox.sender.send(Event::Net(event)));
            self.wake_at(id, self.now);
        }
    }

    /// Passes the waiting events to an engine, and carries out its effects.
    pub(super) fn wake(&mut self, id: ProcessId) {
        let (now, clock, paused_until) = (
            self.now,
            self.clock(id.machine),
            self.machines[id.machine].paused_until,
        );
        let Some(running) = self.process(id).filter(|it| it.wakes_at <= now) else {
            return;
        };
        running.wakes_at = Time::MAX;
        // The end of a brief job wakes the engine earlier.
        let blocked_until = paused_until.max(running.brief_job.map_or(0, |it| it.1));
        if now < blocked_until {
            return self.wake_at(id, blocked_until);
        }
        if let Some(end) = self.pass_events(id) {
            self.poll_calls(id);
            return self.wake_at(id, end);
        }
        while let Some(effect) = self.process(id).and_then(|it| it.engine.poll(clock)) {
            match effect {
                Effect::Net(effect) => self.carry_out(id, effect),
                Effect::Run(job) => self.add_job(id, job),
            }
        }
        let has_placement = self.placing.is_on();
        self.poll_calls(id);
        let Some(running) = self.process(id) else {
            return;
        };
        if has_placement && !running.mailbox.events.is_empty() {
            // A call has taken its next step.
            self.wake_at(id, now + 1);
        } else if !running.engine.is_finished() {
            let awake_until = running.engine.awake_until();
            running.activity.polls += u64::from(awake_until.is_some());
            let deadline = awake_until.unwrap_or_else(|| running.engine.next_deadline());
            self.wake_at(id, self.time_of(id.machine, deadline));
            let machine = &mut self.machines[id.machine];
            if machine.has_rival && awake_until.is_some() {
                machine.paused_until = now + TIME_SLICE;
            }
        } else if running.jobs.is_empty() {
            self.note(format_args!("{} has stopped", name(id.machine)));
            self.end_process(id.machine, false);
        }
    }

    /// Returns the end of the pause that the engine makes after its events, if it makes one.
    fn pass_events(&mut self, id: ProcessId) -> Option<Time> {
        let (now, clock) = (self.now, self.clock(id.machine));
        let running = self.process(id)?;
        let pause = Some(running.gathers_until).filter(|&it| now < it);
        let is_asleep = pause.is_some() && running.engine.awake_until().is_none();
        if is_asleep || running.mailbox.events.is_empty() {
            return pause;
        }
        while let Ok(event) = running.mailbox.events.try_recv() {
            running.engine.handle(clock, event);
        }
        running.gathers_until = 0;
        let sleep = running.engine.pause()?.as_micros() as Time + SLEEP_DELAY;
        let polling = running.engine.awake_until().map(|it| it - clock);
        running.gathers_until = now + polling.map_or(sleep, |it| it.as_micros() as Time);
        running.activity.pauses += 1;
        Some(running.gathers_until)
    }

    fn add_job(&mut self, id: ProcessId, job: Job) {
        if let Queue::Apply(group) = job.queue {
            self.check_replica_on(id.machine, group);
        }
        let (queue, pause) = match job.queue {
            Queue::Log | Queue::Copy | Queue::Apply(_) => ((job.queue, 0), 0),
            Queue::Background => ((Queue::Background, self.next_number()), 0),
            Queue::After(pause) => {
                self.totals.snapshot_pauses += 1;
                (
                    (Queue::Background, self.next_number()),
                    pause.as_micros() as Time,
                )
            }
        };
        let latest = self.now + Job::MAX_DELAY.as_micros() as Time;
        let Some(running) = self.process(id) else {
            return;
        };
        running.activity.log_jobs += u64::from(queue.0 == Queue::Log);
        let jobs = running.jobs.entry(queue).or_default();
        if job.is_brief && jobs.is_empty() {
            running.brief_job.get_or_insert((queue, latest));
        }
        jobs.push_back(job);
        if jobs.len() == 1 {
            self.schedule_job(id, queue, pause);
        }
    }

    fn schedule_job(&mut self, id: ProcessId, queue: JobQueue, pause: Time) {
        let is_slow = self.now < self.machines[id.machine].slow_until
            && matches!(queue.0, Queue::Apply(_) | Queue::Background);
        let longest = match queue.0 {
            _ if is_slow => SECOND,
            // Further commands are applied while a snapshot is written.
            Queue::Background if self.dice.chance(100) => 200 * MILLISECOND,
            // The log changes while its entries are copied.
            Queue::Copy if self.is_stormy && self.dice.chance(300) => SECOND,
            Queue::Log | Queue::Copy | Queue::Apply(_) | Queue::Background | Queue::After(_) => {
                self.climate.job_time
            }
        };
        let end = self.now + pause + 1 + self.dice.below(longest);
        self.schedule(end, Happening::Job(id, queue));
    }

    pub(super) fn run_job(&mut self, id: ProcessId, queue: JobQueue) {
        let (machine, is_apply) = (
            &self.machines[id.machine],
            matches!(queue.0, Queue::Apply(_)),
        );
        let blocked_until =
            machine
                .paused_until
                .max(if is_apply { 0 } else { machine.hangs_until });
        let hangs = queue.0 == Queue::Background && machine.hanging_jobs.contains(&queue.1)
            || queue.0 == Queue::Copy && machine.has_hanging_copies;
        let blocked_until = if hangs { Time::MAX } else { blocked_until };
        if self.now < blocked_until {
            // The fault may end earlier.
            return self.schedule(
                blocked_until.min(self.now + 200 * MILLISECOND),
                Happening::Job(id, queue),
            );
        }
        let chance = if matches!(queue.0, Queue::Background | Queue::Copy) {
            4
        } else {
            1
        };
        let crashes =
            self.is_stormy && !is_apply && !machine.is_old_copy && self.dice.chance(chance);
        let crashing = crashes.then(|| (Arc::clone(&machine.breakdown), machine.disk.clone()));
        let transactions = self.now % 4;
        let (clock, took) = (
            self.clock(id.machine),
            Duration::from_micros(self.dice.below(self.climate.job_time)),
        );
        let restores = self.history.lock().restores;
        let Some(running) = self.process(id) else {
            return;
        };
        running.brief_job.take_if(|it| it.0 == queue);
        let mut jobs = running.jobs.remove(&queue).unwrap_or_default();
        if let Some((breakdown, disk)) = &crashing {
            disk.begin();
            *breakdown.crashing() = Some(Crashing {
                disk: disk.clone(),
                transactions,
            });
        }
        if let Some(job) = jobs.pop_front() {
            (job.run)(&Context(Cell::new(clock), took, &running.mailbox));
        }
        if !jobs.is_empty() {
            running.jobs.insert(queue, jobs);
            self.schedule_job(id, queue, 0);
        }
        self.check_workshop();
        self.check_history();
        self.totals.snapshots += if is_apply {
            self.history.lock().restores - restores
        } else {
            0
        };
        if let Some((breakdown, _)) = crashing {
            *breakdown.crashing() = None;
            return self.crash_within_action(id.machine);
        }
        // The engine may see the changed files before it receives the result.
        let delay = self.dice.below(300);
        self.wake_at(id, self.now + delay);
        if is_apply {
            self.poll_calls(id);
        }
    }

    pub(super) fn check_history(&self) {
        let violation = self.history.lock().violation.take();
        if let Some(violation) = violation {
            panic!("{violation}");
        }
    }

    /// Crashes a machine between two jobs.
    pub(super) fn crash(&mut self, at: usize) {
        self.machines[at].disk.begin();
        self.crash_within_action(at);
    }

    /// Crashes a machine at a random point since the last call of `begin` of its disk.
    fn crash_within_action(&mut self, at: usize) {
        if self.machines[at].running.is_none() {
            return;
        }
        let disk = &self.machines[at].disk;
        let crash = disk
            .crash(self.dice.position(disk.crashes(&[])), &[])
            .expect("the crash exists");
        self.note(format_args!("{} crashes: {}", name(at), crash.what));
        self.totals.restarts += 1;
        // After a power failure, the other hosts get no sign.
        let is_silent = self.dice.chance(500);
        self.end_process(at, is_silent);
        self.machines[at].disk = crash.place;
        let pause = self.dice.below(SECOND);
        let starts_at = &mut self.machines[at].starts_at;
        *starts_at = starts_at.map(|it| it.max(self.now + pause));
    }

    /// Ends the process of a machine at once. Its callers end with it.
    pub(super) fn end_process(&mut self, at: usize, is_silent: bool) {
        if let Some(running) = self.machines[at].running.take() {
            self.totals.repeated += running.first_replica.repeated_writes();
            self.network.listeners[at] = None;
            self.network.close_all(self.now, running.id, is_silent);
        }
    }

    /// Deletes the directory of a machine. Its host starts again soon, if the operator still wants it.
    pub(super) fn wipe(&mut self, at: usize) {
        self.note(format_args!("{} loses its directory", name(at)));
        self.end_process(at, false);
        let directory = self.next_number();
        let machine = &mut self.machines[at];
        (machine.disk, machine.directory) = (SimDisk::default(), directory);
        (machine.is_damaged, machine.is_old_copy) = (false, false);
        machine.may_form &= self.cluster.is_none();
        (self.whole_since, self.old_copy) = (None, None);
    }

    /// Adds the numbers of the hosts that still run to the totals.
    pub(in crate::service) fn finish(&mut self) {
        (0..self.machines.len()).for_each(|at| self.end_process(at, false));
        self.totals.bytes = self.network.delivered_bytes;
        self.totals.timers = self.history.lock().duties;
    }
}
