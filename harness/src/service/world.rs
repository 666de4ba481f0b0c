//! The simulated world: machines with disks and clocks, and the network between them.
//!
//! The world takes the place of the runtime of `almadia-host`. It runs the shipped engine and the shipped handles, carries out
//! their effects, and runs their jobs at random times. The submodules contain the rest:
//!
//! * `process` starts, drives and ends the processes of hosts.
//! * `clients` makes calls, and checks their results.
//! * `faults` breaks things, and `losses` destroys data as far as the cluster can bear it.
//! * `operator` restarts hosts, opens groups and changes members. `disasters` recovers and restores whole clusters.
//! * `services` adds typed calls, clocks and upgrades.
//! * `placement` adds learners, zones and placed groups.
//! * `healing` checks that everything heals, and `scenarios` and `promises` contain runs with a fixed course.

mod clients;
mod disasters;
mod faults;
mod healing;
mod losses;
mod operator;
mod placement;
mod process;
mod promises;
mod scenarios;
mod services;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use almadia_host::host_engine::{Features, Limits, NetEffect, NetEvent};
use almadia_host::{HostBuilder, Replicated, Verification};

use self::disasters::Backups;
use self::operator::{Change, Group};
use self::placement::Placing;
use self::process::{JobQueue, Running};
use self::services::Services;
use super::history::History;
use super::network::{Direction, MACHINES, MILLISECOND, Network, ProcessId, SECOND, Time};
use super::observed::{Breakdown, Observed, Subject};
use super::totals::Totals;
use super::typed::Program;
use crate::Dice;
use crate::storage::SimDisk;

/// The id of the first group.
const FIRST: u64 = 1;
/// The limit of the logs in most runs, in bytes. The minimum of the builder would make runs much slower.
const SMALL_LOG_BYTES: u64 = 32 << 10;

type Handle<const DISK: bool> = Replicated<Observed<DISK>>;

/// The state machine under test, and its commands.
#[derive(Clone, Copy)]
pub(super) struct Service<'a> {
    /// Opens the state machine on the disk with this number. A state machine in memory starts empty.
    pub(super) new: &'a dyn Fn(u64) -> Box<dyn Subject>,
    /// Creates a random command.
    pub(super) command: &'a dyn Fn(&mut Dice) -> Vec<u8>,
    /// For a service: its old program if the run is an upgrade, and its new one.
    pub(super) programs: Option<(Option<&'a dyn Program>, &'a dyn Program)>,
    /// Whether the run calls `verify`, and a diverged replica has to stop.
    pub(super) is_compared: bool,
}

#[derive(Clone, Copy)]
pub(super) enum Course {
    Random,
    /// A random run that ends with the loss of a majority. So even a few seeds in a row contain recoveries.
    Recovery,
    /// A random run with low limits, TLS, panics of state machines, and callers that give up openings.
    Cramped,
    /// The fixed course for the promise with this number.
    Promise(usize),
    OfServices(usize),
    /// A random run with placed groups.
    Placement,
    OfPlacement(usize),
    /// The loss of a zone, with these numbers of hosts and groups.
    Large(usize, usize),
}

/// Something that happens at a given time.
enum Happening {
    /// A process has events, or has reached its deadline.
    Wake(ProcessId),
    /// The next job of a queue ends.
    Job(ProcessId, JobQueue),
    Deliver(Direction),
    Resolve(ProcessId, String),
}

/// A machine, which runs at most one host.
struct Machine<const DISK: bool> {
    disk: SimDisk,
    /// The number of the directory on the disk. It changes when the directory is deleted.
    directory: u64,
    running: Option<Running<DISK>>,
    /// The time at which the operator starts the host. `None` if the machine is not used.
    starts_at: Option<Time>,
    /// Whether the host may form the cluster with an empty directory. Otherwise it only joins.
    may_form: bool,
    /// Changes the usual settings of the host.
    adjust: fn(HostBuilder) -> HostBuilder,
    socket: SocketAddr,
    features: Features,
    /// The speed of the clock, in thousandths of the true speed.
    clock_speed: u64,
    /// The times until which the process is paused, the disk hangs, is full or fails, and state machines are slow or fail.
    paused_until: Time,
    hangs_until: Time,
    full_until: Time,
    fails_until: Time,
    slow_until: Time,
    broken_until: Time,
    /// The time until which the certificates are invalid.
    expired_until: Time,
    breakdown: Arc<Breakdown>,
    /// The numbers of the background jobs that do not end.
    hanging_jobs: Range<u64>,
    has_hanging_copies: bool,
    /// Whether another thread takes the processor whenever the engine polls.
    has_rival: bool,
    /// Whether the world has damaged the directory, so that the host may refuse it.
    is_damaged: bool,
    /// Whether the directory is an old copy.
    is_old_copy: bool,
}

/// The properties of one run.
struct Climate {
    /// The machines in the list of the cluster.
    listed: usize,
    has_names: bool,
    has_leases: bool,
    /// The limit of the logs, or `None` for the minimum of the builder.
    max_log_bytes: Option<u64>,
    snapshot_padding: u64,
    /// The longest usual time of a job.
    job_time: Time,
    /// Whether all hosts have always had the features of this release.
    is_upgraded: bool,
    limits: Limits,
    is_cramped: bool,
}

pub(super) struct World<'a, const DISK: bool> {
    service: Service<'a>,
    history: History,
    dice: Dice,
    climate: Climate,
    /// The instant that stands for the time 0.
    epoch: Instant,
    now: Time,
    agenda: BTreeMap<(Time, u64), Happening>,
    /// The source of the numbers of happenings, runs, directories and writes.
    counter: u64,
    machines: Vec<Machine<DISK>>,
    network: Network,
    /// The time until which DNS is slow, and whether its lookups then fail.
    dns_fault: (Time, bool),
    /// The lookups that have not ended yet.
    lookups: BTreeSet<(ProcessId, String)>,
    /// The events for the process that prepares a directory, while there is one.
    tool: Option<(ProcessId, Vec<NetEvent>)>,
    /// The number of each disk of a state machine, by its directory and its group.
    machine_disks: BTreeMap<(u64, u64), u64>,
    cluster: Option<u64>,
    /// The machines that the operator wants as members.
    members: BTreeSet<usize>,
    /// The members that do not vote.
    learners: BTreeSet<usize>,
    placing: Placing,
    change: Option<Change>,
    groups: BTreeMap<u64, Group>,
    deleted: BTreeSet<u64>,
    backups: Backups,
    /// The time since which all members have been voters in all groups.
    whole_since: Option<Time>,
    /// A machine, an earlier copy of its disk, and the number of the run before which the copy was taken.
    old_copy: Option<(usize, SimDisk, u64)>,
    /// The writes that have returned an error that promises that they are never applied, by their groups.
    refused: Vec<(u64, u64)>,
    largest_command: u64,
    /// Whether processes crash in the middle of jobs.
    is_stormy: bool,
    /// Whether closed groups stay closed for their whole time.
    is_patient: bool,
    next_look: Time,
    services: Services,
    last_verification: Option<Verification>,
    pub(super) events: Vec<String>,
    pub(super) totals: Totals,
}

impl<'a, const DISK: bool> World<'a, DISK> {
    /// Creates a world in which the first `members` machines are about to form a cluster.
    pub(super) fn new(seed: u64, members: usize, service: Service<'a>) -> Self {
        let mut dice = Dice::new(seed);
        let climate = Climate {
            listed: members,
            has_names: dice.chance(500),
            has_leases: dice.chance(250),
            max_log_bytes: (!dice.chance(10)).then_some(SMALL_LOG_BYTES),
            snapshot_padding: [0, 3 << 10, 40 << 10][dice.position(3)],
            job_time: [MILLISECOND, 5 * MILLISECOND, 30 * MILLISECOND][dice.position(3)],
            is_upgraded: true,
            limits: Limits::default(),
            is_cramped: false,
        };
        let machines = (0..MACHINES).map(|at| Machine::new(at, at < members, 980 + dice.below(41)));
        let machines = machines.collect();
        let latency = [100, 2 * MILLISECOND, 20 * MILLISECOND][dice.position(3)];
        let totals = Totals {
            lease_runs: climate.has_leases.into(),
            ..Totals::default()
        };
        let history = History::default();
        history.lock().comparison = service.programs.and_then(|(old, new)| {
            Some((
                new.open().rules()?.is_same,
                old.is_some_and(|it| it.version() != new.version()),
            ))
        });
        Self {
            service,
            history,
            dice,
            climate,
            epoch: Instant::now(),
            now: 0,
            agenda: BTreeMap::new(),
            counter: MACHINES as u64,
            machines,
            network: Network::new(MACHINES, latency),
            dns_fault: (0, false),
            lookups: BTreeSet::new(),
            tool: None,
            machine_disks: BTreeMap::new(),
            cluster: None,
            members: (0..members).collect(),
            learners: BTreeSet::new(),
            placing: Placing::default(),
            change: None,
            groups: BTreeMap::new(),
            deleted: BTreeSet::new(),
            backups: Backups::default(),
            whole_since: None,
            old_copy: None,
            refused: Vec::new(),
            largest_command: 0,
            is_stormy: false,
            is_patient: false,
            next_look: 0,
            services: Services::new(seed),
            last_verification: None,
            events: Vec::new(),
            totals,
        }
    }

    /// Makes a whole run: faults under load, and then a time without either. Sometimes the cluster is then lost and replaced.
    pub(super) fn run(&mut self, loses_majority: bool) {
        if self.dice.chance(150) && self.service.programs.is_none() {
            self.begin_with_older_release();
        }
        if self.service.programs.is_some_and(|it| it.0.is_some()) {
            self.upgrade_programs();
            self.storm(2 * SECOND);
        } else {
            if self.dice.chance(700) {
                self.begin_calmly();
            }
            self.storm(6 * SECOND);
        }
        self.heal();
        if self.service.is_compared && self.climate.is_upgraded {
            self.verify_at_the_end();
        }
        match self.dice.below(10) {
            _ if loses_majority => self.lose_majority(),
            0..3 => self.lose_majority(),
            3 => self.restore_backups(),
            4..9 => return self.lose_in_turn(),
            _ => return,
        }
        self.storm(2 * SECOND);
        self.heal();
    }

    pub(super) fn run_cramped(&mut self) {
        self.lower_limits();
        self.run(false);
    }

    fn lower_limits(&mut self) {
        self.climate.is_cramped = true;
        self.climate.limits = Limits {
            turns: 1,
            groups_for_period: 2,
            openings: 1,
            listed_groups: 0,
            allocation_bytes: 512,
            kept_bytes: 1,
            gain_bytes: 1,
            step_bytes: 2 << 10 << self.dice.below(4),
            queued_bytes: 4 << 10 << self.dice.below(4),
            large_bytes: 1 << 10,
            // Each other host needs two lanes.
            accepted: 3 * self.machines.len(),
            receiving: 1,
        };
    }

    /// Lets the cluster form without faults, and gives it some data. Losses and changes of the members are then possible at once.
    fn begin_calmly(&mut self) {
        (0..self.dice.below(3)).for_each(|_| self.create_group());
        for _ in 0..30 {
            self.pass(SECOND / 20);
            self.call_something();
        }
    }

    fn storm(&mut self, duration: Time) {
        (self.is_stormy, self.is_patient) = (true, true);
        let end = self.now + duration;
        // Few faults let the operator complete changes, and many faults overlap.
        let fault_chance = [25, 60, 150][self.dice.position(3)];
        while self.now < end {
            let pause = self.dice.below(100 * MILLISECOND);
            self.pass(pause);
            self.call_something();
            if self.dice.chance(fault_chance) {
                self.break_something();
            }
            if self.service.is_compared {
                self.disturb_services();
            }
            if self.dice.chance(40) {
                self.operate();
            }
            if self.whole_since.is_some() {
                match self.dice.below(20) {
                    0 | 1 => self.lose_something(),
                    2 => self.begin_random_change(),
                    _ => {}
                }
            }
        }
    }

    const fn next_number(&mut self) -> u64 {
        self.counter += 1;
        self.counter
    }

    /// Records an event for the report of a failed run.
    fn note(&mut self, event: impl std::fmt::Display) {
        self.events.push(format!(
            "{:8.3} s  {event}",
            self.now as f64 / SECOND as f64
        ));
    }

    fn schedule(&mut self, time: Time, happening: Happening) {
        let number = self.next_number();
        self.agenda.insert((time.max(self.now), number), happening);
    }

    /// Returns what the clock of a machine shows.
    fn clock(&self, machine: usize) -> Instant {
        self.epoch + Duration::from_micros(self.now * self.machines[machine].clock_speed / 1000)
    }

    /// Returns the first time at which the clock of a machine shows at least `instant`.
    fn time_of(&self, machine: usize, instant: Instant) -> Time {
        let shown = instant.duration_since(self.epoch).as_nanos().div_ceil(1000) as u64;
        (shown * 1000).div_ceil(self.machines[machine].clock_speed)
    }

    /// Lets this time pass.
    fn pass(&mut self, duration: Time) {
        let end = self.now + duration;
        while self.step(end) {}
    }

    /// Lets the next thing happen, unless this is after the time `end`. Returns false if the world has reached `end`.
    fn step(&mut self, end: Time) -> bool {
        let until = end.min(self.next_look);
        match self.agenda.first_entry().filter(|it| it.key().0 <= until) {
            Some(next) => {
                let ((time, _), happening) = next.remove_entry();
                self.now = time;
                self.happen(happening);
            }
            None if until == self.next_look => {
                self.now = self.now.max(until);
                self.next_look = self.now + 250 * MILLISECOND;
                self.look();
            }
            None => {
                self.now = self.now.max(end);
                return false;
            }
        }
        self.settle_network();
        true
    }

    fn happen(&mut self, happening: Happening) {
        match happening {
            Happening::Wake(process) => self.wake(process),
            Happening::Job(process, queue) => self.run_job(process, queue),
            Happening::Deliver(direction) => {
                self.network.deliver(self.now, direction, &mut self.dice)
            }
            Happening::Resolve(process, address) => {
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
        }
    }

    /// Schedules the new deliveries of the network, and passes its events to the processes.
    fn settle_network(&mut self) {
        while let Some((time, direction)) = self.network.due.pop() {
            self.schedule(time, Happening::Deliver(direction));
        }
        for (process, event) in std::mem::take(&mut self.network.events) {
            match &mut self.tool {
                Some((tool, events)) if *tool == process => events.push(event),
                Some(_) | None => self.receive(process, event),
            }
        }
    }

    fn carry_out(&mut self, process: ProcessId, effect: NetEffect) {
        let is_expired = self.now < self.machines[process.machine].expired_until;
        let expired = is_expired.then(|| "the certificate has expired".to_owned());
        match effect {
            NetEffect::Resolve(address) => {
                assert!(
                    self.lookups.insert((process, address.clone())),
                    "a host collects lookups of {address}"
                );
                let delay = if self.now < self.dns_fault.0 {
                    5 * SECOND
                } else {
                    MILLISECOND
                };
                self.schedule(self.now + delay, Happening::Resolve(process, address));
            }
            NetEffect::Connect(id, ..) if expired.is_some() => {
                let event = NetEvent::Closed(id, expired);
                self.network.events.push((process, event));
            }
            NetEffect::Connect(id, _, sockets) => {
                // An address that no machine has swallows the connection.
                if let Some(to) = self
                    .machines
                    .iter()
                    .position(|it| sockets.first() == Some(&it.socket))
                {
                    self.network.connect(self.now, process, id, to);
                }
            }
            NetEffect::Send(id, bytes, receipt) => {
                self.network.send(self.now, (process, id), bytes, receipt)
            }
            NetEffect::Read(id, is_reading) => self.network.set_reading((process, id), is_reading),
            NetEffect::Close(id) => self.network.close(self.now, (process, id), false),
            NetEffect::ReloadCertificates => self
                .network
                .events
                .push((process, NetEvent::Certificates(expired.map_or(Ok(()), Err)))),
        }
    }

    /// Returns the address under which the other hosts know a machine.
    fn address(&self, machine: usize) -> String {
        match self.climate.has_names {
            true => format!("{}.invalid:7000", name(machine)),
            false => self.machines[machine].socket.to_string(),
        }
    }
}

/// Returns the name of the member on a machine.
fn name(machine: usize) -> String {
    match machine {
        0..26 => char::from(b'a' + machine as u8).into(),
        _ => format!("z{machine}"),
    }
}

impl<const DISK: bool> Machine<DISK> {
    fn new(at: usize, is_member: bool, clock_speed: u64) -> Self {
        Self {
            disk: SimDisk::default(),
            directory: at as u64,
            running: None,
            starts_at: is_member.then_some(0),
            may_form: is_member,
            adjust: std::convert::identity,
            socket: SocketAddr::from(([127, 0, 0, at as u8 + 1], 7000)),
            features: Features::ALL,
            clock_speed,
            paused_until: 0,
            hangs_until: 0,
            full_until: 0,
            fails_until: 0,
            slow_until: 0,
            broken_until: 0,
            expired_until: 0,
            breakdown: Arc::new(Breakdown {
                machine: at,
                ..Breakdown::default()
            }),
            hanging_jobs: 0..0,
            has_hanging_copies: false,
            has_rival: false,
            is_damaged: false,
            is_old_copy: false,
        }
    }

    /// Returns the first time at which neither the disk nor a state machine returns errors.
    fn works_from(&self) -> Time {
        self.full_until.max(self.fails_until).max(self.broken_until)
    }
}
