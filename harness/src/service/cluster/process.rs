//! The process of a host: its start, its callers, and its end.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use almadia_host::host_engine::{self, AnyFiles, Engine, Features, Mailbox, Replica, Settings};
use almadia_host::host_engine::{Event, Job, Queue};
use almadia_host::{Divergence, Host, OpenError, ReplicaError, Replicated};

use super::console::{Application, Call, Signal};
use super::disk::Unreliable;
use super::handle::{Either, either, wrapped};
use super::network::ProcessId;
use super::{Cluster, EQUAL_TIMERS, SCRUB_RATE};
use crate::service::code::{
    Code, Costly, Hook, Observed, ProgramBug, Sort, StateMachineFactory, Upgrade, Wrapped,
};
use crate::service::history::Point;
use crate::service::record::Record;
use crate::service::units::{FIRST, SECOND, Time, name};
use crate::storage::{Place, SimDisk};

type Started = Either<host_engine::Started<Wrapped<false>>, host_engine::Started<Wrapped<true>>>;

struct Woken(AtomicBool);

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Relaxed);
    }
}

/// A call that has not returned yet.
pub(crate) struct Pending {
    /// Its kind and its group.
    pub(crate) what: (&'static str, u64),
    pub(crate) since: Time,
    /// The time at which the caller drops the call.
    limit: Time,
    future: Call,
    woken: Arc<Woken>,
}

/// A running host. The fields are dropped in this order, so that the state machines go last.
pub(crate) struct Running {
    pub(crate) id: ProcessId,
    pub(crate) calls: Vec<Pending>,
    pub(super) jobs: BTreeMap<JobQueue, VecDeque<Work>>,
    pub(super) mailbox: Mailbox,
    pub(crate) engine: Engine,
    pub(crate) application: Application,
    repeated_writes: Box<dyn Fn() -> u64>,
    /// The time at which the engine is woken next.
    pub(super) wakes_at: Time,
    /// The queue of the inline job for which the engine waits, and the latest end of this wait.
    pub(super) inline_job: Option<(JobQueue, Time)>,
    /// The end of the pause in which the engine waits for further events before its next round.
    pub(super) lingers_until: Time,
    /// The times at which the slow work of the jobs ends.
    pub(super) processor_busy_until: Time,
    pub(super) disk_busy_until: Time,
    pub(crate) activity: Activity,
    pub(crate) started: Time,
    /// The size of the log after the start, which may have copied the last write.
    pub(crate) first_log_bytes: u64,
}

impl Running {
    /// Returns whether a call of this kind waits.
    pub(crate) fn is_calling(&self, kind: &str) -> bool {
        self.calls.iter().any(|it| it.what.0 == kind)
    }
}

impl Cluster<'_> {
    /// Returns the settings that the shipped builder creates for a machine.
    pub(crate) fn settings(&mut self, at: usize) -> Settings {
        let (machine, config) = (&self.machines[at], &self.config);
        let listed = if machine.may_form {
            config.listed
        } else {
            self.machines.len()
        };
        let mut builder = Host::builder(name(at))
            .name(name(machine.copy_of.unwrap_or(at)))
            .advertise(self.address(at))
            .cluster((0..listed).map(|it| self.address(it)))
            .replace_after(Duration::from_secs(2))
            .snapshot_bytes_per_second(200 << 10)
            .scrub_bytes_per_second(SCRUB_RATE)
            .max_log_bytes(0);
        if !machine.may_form {
            builder = builder.join();
        }
        if machine.is_holding && self.lacks_kinds(at) && config.upgrade != Upgrade::None {
            builder = builder.hold_version(self.program_of(false).version());
        }
        if machine.is_compatible && machine.is_new {
            builder = builder.compatible_with("0.1.4");
        }
        if config.may_poll {
            builder = builder.polling(true);
        }
        if config.has_leases {
            builder = builder.lease_reads();
        }
        // Other machines than services stop for different states only with this setting.
        if config.is_compared && config.first != Sort::Service {
            builder = builder.on_divergence(Divergence::Stop);
        }
        if config.has_kinds {
            let repair_after = Duration::from_micros(config.repair_after);
            builder = builder
                .zone(config.zone(at))
                .repair_after(repair_after)
                .max_moves(config.max_moves);
        }
        let mut settings = (machine.adjust)(builder)
            .settings()
            .expect("the settings are valid");
        (settings.limits, settings.has_tls) = (config.limits, config.has_low_limits);
        settings.limits.equal_timers = EQUAL_TIMERS;
        settings.clock = self.wall_clock(at);
        settings.max_log_bytes = config.max_log_bytes.unwrap_or(settings.max_log_bytes);
        settings.may_log_grow = config.may_log_grow;
        settings.limits.has_weights = config.has_weights;
        if config.has_old_release && !machine.is_new {
            settings.features = Features::OF_0_1_4;
        }
        settings.seed = self.dice.below(u64::MAX);
        if settings.seed % 2 == 0 && !config.is_loaded {
            // So the few groups of a run also wait for each other.
            settings.limits.turns = 1;
        }
        settings
    }

    fn lacks_kinds(&self, at: usize) -> bool {
        self.config.without_kinds == Some(at) && !self.machines[at].is_new
    }

    fn factory(&self, at: usize) -> StateMachineFactory {
        let machine = &self.machines[at];
        machine
            .injector
            .has_sizes
            .store(self.config.has_sizes, Relaxed);
        StateMachineFactory {
            disks: Arc::clone(&self.disks),
            engine: self.code.engine().cloned(),
            directory: machine.directory,
            volume: machine.volume,
            padding: self.config.snapshot_padding,
            program: (self.config.upgrade, machine.is_new),
            placed: self.placed_program_of(machine.is_new).cloned(),
            first_sum: self.counter,
            has_outbox: self.config.has_background_clients,
            is_database: self.config.is_database,
            has_checksums: self.config.is_database,
            history: self.history.clone(),
            injector: Arc::clone(&machine.injector),
        }
    }

    fn open_in(&mut self, factory: &StateMachineFactory, group: u64, sort: Sort) -> Observed {
        let subject = match self.code {
            Code::Own | Code::Placed(_) | Code::Engine(_) => return factory.open(group, sort),
            Code::Service(programs) => {
                return factory.open_service(programs[usize::from(factory.program.1)], group);
            }
            Code::Costly(times) => Costly::first(times, &factory.injector),
            Code::Machine(open, _) => {
                let next = self.machine_disks.len() as u64;
                open(
                    *self
                        .machine_disks
                        .entry((factory.directory, group))
                        .or_insert(next),
                )
            }
        };
        factory.observe(subject, group, sort)
    }

    /// Opens the state machine of a group on a machine.
    pub(crate) fn state_machine(&mut self, at: usize, group: u64, sort: Sort) -> Observed {
        self.open_in(&self.factory(at), group, sort)
    }

    /// Returns a state machine with the new program, whose disk no other one uses.
    pub(crate) fn spare_machine(
        &mut self,
        group: u64,
        sort: Sort,
        injector: Option<usize>,
    ) -> Observed {
        let factory = StateMachineFactory {
            directory: self.next_number(),
            volume: self.next_number(),
            program: (self.config.upgrade, true),
            placed: self.placed_program_of(true).cloned(),
            injector: injector
                .map(|at| Arc::clone(&self.machines[at].injector))
                .unwrap_or_default(),
            ..self.factory(0)
        };
        // A backup can contain entries, which need the program of the hosts.
        let program_bug = *self.machines[0].injector.program_bug();
        if matches!(program_bug.0, ProgramBug::StuckTimer(..)) {
            *factory.injector.program_bug() = program_bug;
        }
        self.open_in(&factory, group, sort)
    }

    pub(super) fn test_backup(
        &mut self,
        group: u64,
        sort: Sort,
        content: &[u8],
    ) -> Result<Point, ReplicaError> {
        let copy = wrapped!(self.spare_machine(group, sort, None), machine => {
            let mut copy = Replica::new(machine);
            copy.restore_backup(content).map(|()| copy)
        })?;
        Ok(either!(copy, it => it.machine().0.point))
    }

    /// Returns what each way to start a host needs: its settings, its files, and the state machine
    /// of its first group.
    pub(crate) fn start_arguments(&mut self, at: usize) -> (Settings, AnyFiles, Observed) {
        let machine = &self.machines[at];
        let files = AnyFiles::new(Unreliable(machine.disk.clone(), machine.injector.clone()));
        (
            self.settings(at),
            files,
            self.state_machine(at, FIRST, self.config.first),
        )
    }

    /// Opens the directory of a machine.
    pub(crate) fn open(&mut self, at: usize) -> Result<Started, OpenError> {
        let ((settings, files, machine), now) = (self.start_arguments(at), self.clock(at));
        wrapped!(machine, it => host_engine::open(settings, files, it, now))
    }

    pub(crate) fn launch(&mut self, at: usize, mut started: Started) {
        let lacks_kinds = self.lacks_kinds(at);
        if std::mem::replace(&mut self.machines[at].has_lacked_kinds, lacks_kinds) {
            self.signals
                .push_back(Signal::Record(Record::RanWithoutKinds(at)));
        }
        if self.config.has_kinds && !lacks_kinds {
            let kinds = if let Code::Costly(times) = self.code {
                Costly::kinds(times, &self.machines[at].injector)
            } else {
                self.factory(at).kinds()
            };
            either!(&mut started, it => it.0.set_kinds(kinds));
        }
        let repeated_writes = either!(&started, (_, replica) => {
            let replica = Arc::clone(replica);
            Box::new(move || replica.repeated_writes()) as Box<dyn Fn() -> u64>
        });
        let (first, engine, mailbox) = match started {
            Either::Memory(it) => {
                let (first, engine, mailbox) = Replicated::of_engine(it);
                (Either::Memory(first), engine, mailbox)
            }
            Either::Disk(it) => {
                let (first, engine, mailbox) = Replicated::of_engine(it);
                (Either::Disk(first), engine, mailbox)
            }
        };
        let application = Application::new(first);
        let replica = application.first.status().replica;
        self.note(format_args!("{} starts as replica {replica}", name(at)));
        let id = ProcessId {
            machine: at,
            run: self.next_number(),
        };
        self.network.listeners[at] = Some(id);
        self.machines[at].running = Some(Running {
            id,
            calls: Vec::new(),
            jobs: BTreeMap::new(),
            mailbox,
            engine,
            application,
            repeated_writes,
            wakes_at: Time::MAX,
            inline_job: None,
            lingers_until: 0,
            processor_busy_until: 0,
            disk_busy_until: 0,
            activity: Activity::default(),
            started: self.now,
            first_log_bytes: self.machines[at].log_bytes(),
        });
        self.wake_now(at);
    }

    pub(super) fn process(&mut self, id: ProcessId) -> Option<&mut Running> {
        self.machines[id.machine]
            .running
            .as_mut()
            .filter(|it| it.id == id)
    }

    /// Begins a call on a machine. `what` contains the kind of the call and its group.
    pub(crate) fn call(
        &mut self,
        at: usize,
        what: (&'static str, u64),
        future: impl Future<Output = Signal> + 'static,
    ) {
        self.call_until(Time::MAX, at, what, future);
    }

    /// Like [`call`](Self::call), but drops the call if it still waits at the time `limit`.
    /// `with_timeout` does this with a real timer.
    pub(super) fn call_until(
        &mut self,
        limit: Time,
        at: usize,
        what: (&'static str, u64),
        future: impl Future<Output = Signal> + 'static,
    ) {
        if let Some(running) = &mut self.machines[at].running {
            // The world may run inside a task of Tokio, whose budget must not stop these futures.
            let future = Box::pin(tokio::task::unconstrained(future));
            let woken = Arc::new(Woken(true.into()));
            running.calls.push(Pending {
                what,
                since: self.now,
                limit,
                future,
                woken,
            });
            let id = running.id;
            self.signals
                .push_back(Signal::Record(Record::Called(what.0, what.1)));
            self.poll_calls(id);
            self.wake_now(at);
        }
    }

    pub(super) fn poll_calls(&mut self, id: ProcessId) {
        let machine = &mut self.machines[id.machine];
        let is_paused = self.now < machine.paused_until;
        let Some(running) = machine
            .running
            .as_mut()
            .filter(|it| it.id == id && !is_paused)
        else {
            return;
        };
        running.calls.retain_mut(|call| {
            let has_time = self.now < call.limit;
            if !call.woken.0.swap(false, Relaxed) {
                return has_time;
            }
            let waker = Waker::from(Arc::clone(&call.woken));
            let Poll::Ready(signal) = call.future.as_mut().poll(&mut Context::from_waker(&waker))
            else {
                return has_time;
            };
            self.signals.push_back(signal);
            false
        });
    }

    /// Calls `shutdown` on a machine, whose host then starts again at the time `until`. Returns
    /// false if this is not possible.
    pub(crate) fn shut_down(&mut self, at: usize, until: Time) -> bool {
        let machine = &mut self.machines[at];
        let Some(application) = machine
            .running
            .as_mut()
            .map(|it| &mut it.application)
            .filter(|it| !it.is_leaving)
        else {
            return false;
        };
        application.is_leaving = true;
        machine.starts_at = machine.starts_at.map(|it| it.max(until));
        let handle = application.first.clone();
        self.call(at, ("shutdown", 0), async move {
            handle.shutdown().await;
            Signal::Nothing
        });
        true
    }

    /// Crashes a machine between two jobs.
    pub(crate) fn crash(&mut self, at: usize) {
        self.machines[at].disk.begin();
        self.crash_within_action(at);
    }

    /// Crashes a machine at a random point since the last call of `begin` of its disk.
    pub(super) fn crash_within_action(&mut self, at: usize) {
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
        let (machine, pause) = (&mut self.machines[at], self.dice.below(SECOND));
        machine.disk = crash.place;
        machine.starts_at = machine.starts_at.map(|it| it.max(self.now + pause));
    }

    /// Ends the process of a machine at once. Its callers end with it.
    pub(crate) fn end_process(&mut self, at: usize, is_silent: bool) {
        if let Some(running) = self.machines[at].running.take() {
            self.machines[at].ended = self.now;
            self.totals.repeated += (running.repeated_writes)();
            self.network.listeners[at] = None;
            self.network.close_all(self.now, running.id, is_silent);
        }
    }

    /// Deletes the directory of a machine. Its host starts again soon, if the operator still wants
    /// it.
    pub(crate) fn wipe(&mut self, at: usize) {
        self.note(format_args!("{} loses its directory", name(at)));
        self.end_process(at, false);
        let directory = self.next_number();
        // The first host of a grown cluster comes back with the settings that it has had.
        let is_member = |it: &Running| {
            it.application
                .first
                .status()
                .members
                .contains_key(&name(at))
        };
        let keeps_settings = self.config.listed == 1 && self.running().any(|it| is_member(it.1));
        let machine = &mut self.machines[at];
        (machine.disk, machine.directory) = (SimDisk::default(), directory);
        (
            machine.is_damaged,
            machine.is_old_copy,
            machine.has_recovered,
        ) = (false, false, false);
        (machine.has_damaged_file, machine.copy_of) = (false, None);
        machine.may_form &= keeps_settings || !self.config.has_formed;
        // A restored cluster gives the ids to other groups.
        machine.injector.effects().clear();
        self.signals.push_back(Signal::Record(Record::Wiped));
    }

    /// Takes a machine out of service.
    pub(crate) fn retire(&mut self, at: usize) {
        self.wipe(at);
        self.machines[at].starts_at = None;
        self.machines[at].may_form &= !self.config.has_formed;
    }
}

/// Jobs that run in their order. Each background job has a queue of its own, with a number.
pub(super) type JobQueue = (Queue, u64);

pub(super) enum Work {
    Job(Job),
    /// The rest of a job that hangs in this call of this group: the events that it has not sent
    /// yet.
    Hung((Hook, u64), Vec<Event>),
    /// The rest of a job on a machine with a finite speed: its next event or its end, and the time
    /// of that.
    Slow(Time, Option<Event>),
}

/// What an engine has done.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Activity {
    /// The number of waits in which it has polled.
    pub(crate) polls: u64,
    /// The number of pauses for further events.
    pub(crate) pauses: u64,
    pub(crate) log_jobs: u64,
}

impl Running {
    /// Returns the number of queues that have a job, and so need a thread.
    pub(crate) fn job_count(&self) -> usize {
        self.jobs.len()
    }

    pub(crate) fn is_copying(&self) -> bool {
        self.jobs.contains_key(&(Queue::Copy, 0))
    }
}
