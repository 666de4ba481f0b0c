//! The simulated cluster: machines with disks and clocks, the network between them, and the
//! processes of their hosts.
//!
//! The cluster takes the place of the runtime of `almadia-host`. It runs the shipped engine and the
//! shipped handles, carries out their actions, and runs their jobs at random times. It makes no
//! calls, and breaks nothing by itself except for crashes within jobs.
//!
//! * `machine` contains the state of a machine and the settings of a run. `network` and `disk`
//!   carry and store bytes.
//! * `process` starts and ends hosts, and `jobs` drives them. `handle` hides the type of a state
//!   machine.
//! * `console` is the only way in which the operator and the clients reach the cluster.
//!
//! Results of calls and other observations leave the cluster as [`Signal`]s, which the world passes
//! on in their order.

mod console;
mod disk;
mod handle;
mod jobs;
mod machine;
mod network;
mod process;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use std::sync::atomic::{AtomicI64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use almadia_host::host_engine::{ListedGroup, NetAction, NetEvent, WallClock};

pub(crate) use self::console::{Application, Call, Console, OfflineTask, Presence, Signal};
pub(crate) use self::handle::{Either, Handle, PlacedHandle, backup_reader, either, wrapped};
pub(crate) use self::machine::{ClusterConfig, Machine, SCRUB_RATE, SMALL_LOG_BYTES};
pub(crate) use self::network::ProcessId;
use self::network::{Direction, Network};
use self::process::JobQueue;
pub(crate) use self::process::{Activity, Running};
use super::code::{Code, Disks, FASTEST_CLOCK, PlacedProgram, Program, Upgrade};
use super::history::History;
use super::totals::Totals;
use super::units::{MILLISECOND, SECOND, Time, name};
use crate::Dice;

/// The limit of the timers with the same time that fire at once. With the default, a timer that
/// stays due would take much time.
pub(crate) const EQUAL_TIMERS: u64 = 100;
/// The true time at the beginning of a run, in milliseconds since 1970.
const BEGINNING: i64 = 1_800_000_000_000;

/// Something that happens at a given time.
enum ScheduledEvent {
    /// A process has events, or has reached its deadline.
    Wake(ProcessId),
    /// The next job of a queue ends.
    Job(ProcessId, JobQueue),
    Deliver(Direction),
    Resolve(ProcessId, String),
}

pub(crate) struct Cluster<'a> {
    pub(crate) code: Code<'a>,
    dice: Dice,
    pub(crate) config: ClusterConfig,
    pub(crate) history: History,
    /// The instant that stands for the time 0.
    epoch: Instant,
    pub(crate) now: Time,
    /// The time at which the cluster has formed, or has last healed. Earlier faults explain no
    /// error.
    pub(crate) healed_at: Time,
    /// The milliseconds by which the true time has jumped.
    jumps: Arc<AtomicI64>,
    event_queue: BTreeMap<(Time, u64), ScheduledEvent>,
    /// The source of the numbers of events, runs, directories and writes.
    pub(crate) counter: u64,
    pub(crate) machines: Vec<Machine>,
    pub(crate) network: Network,
    /// The time until which DNS is slow, and whether its lookups then fail.
    pub(crate) dns_fault: (Time, bool),
    /// The lookups that have not ended yet.
    lookups: BTreeSet<(ProcessId, String)>,
    /// The events for a process that is no host, while there is one.
    pub(crate) tool: Option<(ProcessId, Vec<NetEvent>)>,
    /// The disks of the simulator's own state machines.
    pub(crate) disks: Arc<Disks>,
    /// The number of each disk of a user's state machine, by its directory and its group.
    machine_disks: BTreeMap<(u64, u64), u64>,
    /// Whether the times of jobs vary widely, and whether processes crash in the middle of jobs.
    pub(crate) is_in_fault_phase: bool,
    pub(crate) crashes_in_jobs: bool,
    pub(crate) largest_command: u64,
    pub(crate) signals: VecDeque<Signal>,
    pub(crate) events: Vec<String>,
    pub(crate) totals: Totals,
}

impl<'a> Cluster<'a> {
    /// Creates machines, of which those in the list of the configuration are about to form a
    /// cluster.
    pub(crate) fn new(dice: Dice, config: ClusterConfig, machines: usize, code: Code<'a>) -> Self {
        let mut cluster = Self {
            code,
            dice,
            history: History::default(),
            epoch: Instant::now(),
            now: 0,
            healed_at: 0,
            jumps: Arc::default(),
            event_queue: BTreeMap::new(),
            counter: 0,
            machines: Vec::new(),
            network: Network::new(0, config.latency),
            dns_fault: (0, false),
            lookups: BTreeSet::new(),
            tool: None,
            disks: Arc::default(),
            machine_disks: BTreeMap::new(),
            is_in_fault_phase: false,
            crashes_in_jobs: false,
            largest_command: 0,
            signals: VecDeque::new(),
            events: Vec::new(),
            totals: Totals {
                lease_runs: config.has_leases.into(),
                ..Totals::default()
            },
            config,
        };
        cluster.set_machines(machines);
        let has_versions = cluster.config.upgrade == Upgrade::Declared;
        let rules = cluster.program_of(true).open().rules();
        cluster.history.lock().comparison = rules.map(|it| (it.is_same, has_versions));
        cluster.history.lock().has_undeclared_upgrade =
            cluster.config.upgrade == Upgrade::Undeclared;
        cluster
    }

    /// Replaces the machines before anything has happened.
    pub(crate) fn set_machines(&mut self, count: usize) {
        let new = |at| Machine::new(at, &self.config, 980 + self.dice.below(41));
        self.machines = (0..count).map(new).collect();
        self.network = Network::new(count, self.network.latency);
        self.counter = count as u64 + 1;
    }

    pub(crate) const fn next_number(&mut self) -> u64 {
        self.counter += 1;
        self.counter
    }

    /// Records an event for the report of a failed run.
    pub(crate) fn note(&mut self, event: impl std::fmt::Display) {
        tracing::info!(parent: None, millis = self.now / 1000, "simulator: {event}");
        self.events.push(format!(
            "{:8.3} s  {event}",
            self.now as f64 / SECOND as f64
        ));
    }

    /// Returns the old or the new program of the services.
    pub(crate) fn program_of(&self, is_new: bool) -> &'a dyn Program {
        match self.code {
            Code::Service(programs) => programs[usize::from(is_new)],
            Code::Placed(programs) => programs[usize::from(is_new)].program(),
            Code::Own | Code::Costly(_) | Code::Machine(..) | Code::Engine(_) => {
                self.config.upgrade.program(is_new)
            }
        }
    }

    fn placed_program_of(&self, is_new: bool) -> Option<&'a Arc<dyn PlacedProgram>> {
        match self.code {
            Code::Placed(programs) => Some(&programs[usize::from(is_new)]),
            Code::Own
            | Code::Costly(_)
            | Code::Machine(..)
            | Code::Engine(_)
            | Code::Service(_) => None,
        }
    }

    /// Returns the number of the errors that the disks of state machines have returned by
    /// themselves.
    pub(crate) fn disk_errors(&self) -> u64 {
        let count = |it: &Machine| it.injector.disk_errors.load(Relaxed);
        self.machines.iter().map(count).sum()
    }

    pub(crate) fn program(&self, at: usize) -> &'a dyn Program {
        self.program_of(self.machines[at].is_new)
    }

    /// Returns the handle of a group on a machine, if the group is open there.
    pub(crate) fn handle(&self, at: usize, group: u64) -> Option<&Handle> {
        self.machines[at]
            .running
            .as_ref()?
            .application
            .handle(group)
    }

    pub(crate) fn running(&self) -> impl Iterator<Item = (usize, &Running)> {
        let all = self.machines.iter().enumerate();
        all.filter_map(|(at, it)| Some((at, it.running.as_ref()?)))
    }

    /// Returns whether a call of this kind waits on any machine.
    pub(crate) fn is_calling(&self, kind: &str) -> bool {
        self.running().any(|it| it.1.is_calling(kind))
    }

    /// Returns a placed group as the catalog of each running host has it.
    pub(crate) fn listings(&self, group: u64) -> impl Iterator<Item = ListedGroup> {
        let hosts = self.running();
        hosts.filter_map(move |(_, it)| it.engine.listed_group(group))
    }

    /// Returns the machine that leads the first group, if there is one.
    pub(crate) fn leader(&self) -> Option<usize> {
        let leaders = self
            .running()
            .filter(|it| it.1.application.first.is_leader());
        leaders
            .max_by_key(|it| it.1.application.first.status().term)
            .map(|it| it.0)
    }

    /// Returns the address under which the other hosts know a machine.
    pub(crate) fn address(&self, machine: usize) -> String {
        match self.config.has_names {
            true => format!("{}.invalid:7000", name(machine)),
            false => self.machines[machine].socket.to_string(),
        }
    }

    /// Returns what the monotonic clock of a machine shows.
    pub(crate) fn clock(&self, machine: usize) -> Instant {
        self.epoch + Duration::from_micros(self.now * self.machines[machine].clock_speed / 1000)
    }

    /// Returns the first time at which the clock of a machine shows at least `instant`.
    pub(crate) fn time_of(&self, machine: usize, instant: Instant) -> Time {
        let shown = instant.duration_since(self.epoch).as_nanos().div_ceil(1000) as u64;
        (shown * 1000).div_ceil(self.machines[machine].clock_speed)
    }

    /// Returns the milliseconds since 1970.
    pub(crate) fn true_time(&self) -> u64 {
        (BEGINNING + (self.now / MILLISECOND) as i64 + self.jumps.load(Relaxed)) as u64
    }

    /// Unlike its monotonic clock, this clock of a machine does not drift.
    fn wall_clock(&self, at: usize) -> WallClock {
        let (epoch, speed) = (self.epoch, self.machines[at].clock_speed);
        let offsets = [&self.jumps, &self.machines[at].clock_error].map(Arc::clone);
        WallClock(Arc::new(move |now| {
            let passed = (now - epoch).as_micros() as u64 / speed;
            (BEGINNING + passed as i64 + offsets.iter().map(|it| it.load(Relaxed)).sum::<i64>())
                as u64
        }))
    }

    pub(crate) fn jump(&mut self, time: Time) {
        self.note(format_args!(
            "all clocks jump ahead by {} ms",
            time / MILLISECOND
        ));
        self.jumps.fetch_add((time / MILLISECOND) as i64, Relaxed);
    }

    pub(crate) fn correct_clocks(&self) {
        self.machines
            .iter()
            .for_each(|it| it.clock_error.store(0, Relaxed));
    }

    /// Ends the faults of the machines whose time is over.
    pub(crate) fn repair(&self) {
        self.machines.iter().for_each(|it| it.repair(self.now));
    }

    fn schedule(&mut self, time: Time, event: ScheduledEvent) {
        let number = self.next_number();
        self.event_queue.insert((time.max(self.now), number), event);
    }

    /// Lets the next thing happen, unless this is after the time `end`. Returns false if the
    /// cluster has reached `end`.
    pub(crate) fn step(&mut self, end: Time) -> bool {
        let Some(next) = self
            .event_queue
            .first_entry()
            .filter(|it| it.key().0 <= end)
        else {
            self.set_time(self.now.max(end));
            return false;
        };
        let ((time, _), event) = next.remove_entry();
        self.set_time(time);
        match event {
            ScheduledEvent::Wake(process) => self.wake(process),
            ScheduledEvent::Job(process, queue) => self.run_job(process, queue),
            ScheduledEvent::Deliver(direction) => {
                self.network.deliver(self.now, direction, &mut self.dice)
            }
            ScheduledEvent::Resolve(process, address) => self.resolve(process, address),
        }
        true
    }

    fn set_time(&mut self, now: Time) {
        self.now = now;
        let fastest = self.machines.iter().map(|it| it.clock_speed).max();
        FASTEST_CLOCK.set(now * fastest.unwrap_or(1000) / 1000);
    }

    fn resolve(&mut self, process: ProcessId, address: String) {
        self.lookups.remove(&(process, address.clone()));
        let at = (0..self.machines.len()).find(|&at| self.address(at) == address);
        let found = at.filter(|_| self.now >= self.dns_fault.0 || !self.dns_fault.1);
        let sockets = found
            .map(|at| vec![self.machines[at].socket])
            .ok_or("no such name".to_owned());
        self.network
            .events
            .push((process, NetEvent::Resolved(address, sockets)));
    }

    /// Schedules the new deliveries of the network, and passes its events to the processes.
    pub(crate) fn settle_network(&mut self) {
        while let Some((time, direction)) = self.network.due.pop() {
            self.schedule(time, ScheduledEvent::Deliver(direction));
        }
        for (process, event) in std::mem::take(&mut self.network.events) {
            match &mut self.tool {
                Some((tool, events)) if *tool == process => events.push(event),
                Some(_) | None => self.receive(process, event),
            }
        }
    }

    pub(crate) fn carry_out(&mut self, process: ProcessId, action: NetAction) {
        let is_expired = self.now < self.machines[process.machine].expired_until;
        let expired = is_expired.then(|| "the certificate has expired".to_owned());
        match action {
            NetAction::Resolve(address) => {
                assert!(
                    self.lookups.insert((process, address.clone())),
                    "a host collects lookups of {address}"
                );
                let delay = if self.now < self.dns_fault.0 {
                    5 * SECOND
                } else {
                    MILLISECOND
                };
                self.schedule(self.now + delay, ScheduledEvent::Resolve(process, address));
            }
            NetAction::Connect(id, ..) if expired.is_some() => {
                let event = NetEvent::Closed(id, expired);
                self.network.events.push((process, event));
            }
            NetAction::Connect(id, _, sockets) => {
                // An address that no machine has swallows the connection.
                if let Some(to) = self
                    .machines
                    .iter()
                    .position(|it| sockets.first() == Some(&it.socket))
                {
                    self.network.connect(self.now, process, id, to);
                }
            }
            NetAction::Send(id, bytes, receipt) => {
                self.network.send(self.now, (process, id), bytes, receipt)
            }
            NetAction::Read(id, is_reading) => self.network.set_reading((process, id), is_reading),
            NetAction::Close(id) => self.network.close(self.now, (process, id), false),
            NetAction::ReloadCertificates => self
                .network
                .events
                .push((process, NetEvent::Certificates(expired.map_or(Ok(()), Err)))),
        }
    }

    /// Ends all processes, and returns the numbers of the run.
    pub(crate) fn finish(&mut self) -> Totals {
        (0..self.machines.len()).for_each(|at| self.end_process(at, false));
        self.totals.bytes = self.network.delivered_bytes;
        let disks = self
            .machines
            .iter()
            .map(|it| it.injector.fingerprint.load(Relaxed));
        self.totals.fingerprint = (self.network.fingerprint + disks.sum::<u64>()) % (1 << 32);
        self.totals_with_facts()
    }

    /// Returns the totals, with those that the programs and the clients have recorded.
    pub(crate) fn totals_with_facts(&self) -> Totals {
        let (mut totals, facts) = (self.totals, self.history.lock());
        (totals.timers, totals.links) = (facts.timers_fired, facts.links);
        (totals.answers, totals.effects) = (facts.answers, facts.effects.len() as u64);
        (totals.events, totals.ended_feeds) = (facts.events, facts.ended_feeds);
        totals
    }
}
