//! The simulated machines, with their clocks, their logs and their network.
//!
//! Owns the order of all steps. `random.rs` chooses the faults, and `rest.rs` checks the end.

use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::rc::Rc;

use almadia::Bytes;
use almadia::multi::{
    Change, Content, Failure, GroupId, MachineId, Parcel, Phase, Settings, SharedLog, Writes,
};
use almadia_proto::{Decode, Encode};

use super::engine::{Caller, Ranges, Store};
use super::judge::Judge;
use super::keys::{KEYS, Part};
use super::log::MemLog;
use super::process::{Io, Outcome, Process, Request, Set, StandardLoop};
use super::report::{Call, Event, Situation};

/// The units of time in one tick.
pub(super) const TICK: u64 = 10;

/// The rates of the faults, in permille.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Faults {
    pub(super) loss: u64,
    /// A copy of a parcel arrives later, or the parcel itself.
    pub(super) duplicate: u64,
    pub(super) delay: u64,
    /// A machine crashes around the write of a record, or starts with a failing engine.
    pub(super) crash: u64,
}

pub(super) struct Machine<P> {
    pub(super) process: Option<P>,
    pub(super) log: MemLog,
    pub(super) store: Rc<RefCell<Store>>,
    /// The batches that have not returned, and how many of them are stored.
    pub(super) batches: (VecDeque<Writes>, usize),
    /// The log stores nothing before this time.
    pub(super) busy_until: u64,
    /// The process gets no ticks before this time.
    pub(super) paused_until: u64,
    /// Some parcels that have arrived, of which a copy can arrive after a restart.
    pub(super) old_parcels: Vec<Bytes>,
}

/// One direction between two machines.
#[derive(Clone, Copy, Default)]
pub(super) struct Link {
    pub(super) is_cut: bool,
    /// No parcel arrives in its order before this time.
    pub(super) busy_until: u64,
}

pub(super) enum Step {
    Arrive(Bytes),
    Tick,
    /// These belong to the start with this number.
    Idle(u32),
    Store(u32),
    Return(u32),
}

/// Machines that you control step by step, with all checks. They are numbered from 1. A parcel and
/// a write each take a part of a tick.
///
/// A method panics if it gets the number of no machine, or a key that is not below [`KEYS`].
pub struct World<P = StandardLoop> {
    pub(super) seed: u64,
    pub(super) settings: Settings,
    pub(super) judge: Rc<RefCell<Judge>>,
    pub(super) machines: Vec<Machine<P>>,
    pub(super) links: BTreeMap<(u32, u32), Link>,
    pub(super) faults: Faults,
    /// The steps of the current time, and of each later one.
    steps: VecDeque<VecDeque<(u32, Step)>>,
    founded: Vec<(GroupId, Vec<MachineId>, Bytes)>,
    /// The parcels with content since the last `take_sent`.
    sent: Vec<Bytes>,
    io: Io,
}

impl<P> std::fmt::Debug for World<P> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "World of seed {}", self.seed)
    }
}

pub(super) fn id(machine: u32) -> MachineId {
    MachineId::new(machine).expect("machines are numbered from 1")
}

impl<P: Process> World<P> {
    /// Starts machines without groups. `adjust` changes the default settings of all of them.
    pub fn new(seed: u64, machines: u32, adjust: impl FnOnce(&mut Settings)) -> Self {
        let mut settings = Settings::new(1, id(1));
        settings.machines = (1..=machines).map(id).collect();
        adjust(&mut settings);
        let machine = |_| Machine {
            process: None,
            log: MemLog::new(),
            store: Rc::default(),
            batches: (VecDeque::new(), 0),
            busy_until: 0,
            paused_until: 0,
            old_parcels: Vec::new(),
        };
        let mut world = Self {
            seed,
            settings,
            judge: Rc::new(RefCell::new(Judge::new(seed))),
            machines: (0..machines).map(machine).collect(),
            links: BTreeMap::new(),
            faults: Faults::default(),
            steps: VecDeque::new(),
            founded: Vec::new(),
            sent: Vec::new(),
            io: Io::default(),
        };
        for machine in 1..=machines {
            world.start(machine);
            world.plan(world.below(TICK), machine, Step::Tick);
        }
        world
    }

    /// Creates a group with these keys on these machines.
    pub fn create(&mut self, group: GroupId, keys: Range<usize>, machines: &[u32]) {
        let part = Part {
            keys: keys.map(|it| 1 << it).sum(),
            values: [0; KEYS],
        };
        let ids = Vec::from_iter(machines.iter().copied().map(id));
        self.founded.push((group, ids.clone(), part.encode()));
        for &machine in machines {
            let request = Request::Create(group, ids.clone(), part.encode());
            self.input(machine, |it, io| it.request(request, io));
        }
    }

    /// Makes a call on a machine. Returns its number, for [`result`](Self::result).
    pub fn call(&mut self, machine: u32, group: GroupId, call: Call) -> usize {
        let key = match call {
            Call::Write(key, _) | Call::Read(key) | Call::Split(key) => key,
            Call::Move(..) | Call::Add(_) | Call::Remove(_) | Call::Transfer(_) => 0,
        };
        let command = self.judge.borrow_mut().begin(id(machine), key);
        self.note(machine, Event::Call(command.call, group, call));
        let caller = Caller(command);
        let request = match call {
            Call::Write(_, size) => Request::Propose(group, command.encode(size), caller),
            Call::Read(_) => Request::Read(group, caller),
            Call::Split(_) => Request::Split(group, command.encode(0), caller),
            Call::Move(from, to) => Request::Move(group, id(from), id(to), caller),
            Call::Add(to) => Request::Add(group, id(to), caller),
            Call::Remove(from) => Request::Remove(group, id(from), caller),
            Call::Transfer(to) => Request::Transfer(group, id(to), caller),
        };
        if self.set(machine).is_none() {
            let mut judge = self.judge.borrow_mut();
            judge.end(command.call, Err(Failure::NoReplica));
        }
        self.input(machine, |it, io| it.request(request, io));
        command.call
    }

    /// Returns how a call has ended, or `None` while it waits.
    #[must_use]
    pub fn result(&self, call: usize) -> Option<Result<(), Failure>> {
        self.judge.borrow().calls.get(call)?.result.clone()
    }

    /// Returns all groups, including those that splits have created.
    #[must_use]
    pub fn groups(&self) -> Vec<GroupId> {
        self.judge.borrow().latest.keys().copied().collect()
    }

    /// Returns the set of a machine, unless that is down.
    pub fn set(&mut self, machine: u32) -> Option<&Set> {
        Some(self.machine(machine).process.as_mut()?.set())
    }

    /// Returns the running machine that leads a group in the highest term.
    pub fn leader(&mut self, group: GroupId) -> Option<u32> {
        let leaders = self.numbers().filter_map(|machine| {
            let node = self.set(machine)?.node(group)?;
            (node.leader() == Some(node.id())).then(|| (node.current_term(), machine))
        });
        leaders.max().map(|it| it.1)
    }

    /// Returns the parcels with content that were sent since the last call.
    pub fn take_sent(&mut self) -> Vec<Parcel> {
        self.sent.drain(..).flat_map(Parcel::decode).collect()
    }

    /// Lets the network lose all parcels in one direction, or ends this.
    pub fn cut(&mut self, from: u32, to: u32, is_cut: bool) {
        let link = self.links.entry((from, to)).or_default();
        if std::mem::replace(&mut link.is_cut, is_cut) != is_cut {
            self.note(from, Event::Text(format!("link to {to} is cut: {is_cut}")));
        }
    }

    /// Lets the engine of a machine fail for one group, until its next crash.
    pub fn fail(&mut self, machine: u32, group: GroupId) {
        self.machine(machine).store.borrow_mut().failing = Some(group);
    }

    /// Lets the log of a machine store nothing for this number of ticks.
    pub fn stall(&mut self, machine: u32, ticks: u64) {
        self.machine(machine).busy_until = self.now() + ticks * TICK;
    }

    /// Lets the log of a machine ask for the compaction of all but the last `kept` entries of a group.
    pub fn crowd(&mut self, machine: u32, group: GroupId, kept: u64) {
        self.machine(machine).log.crowd(group, kept);
    }

    /// Stops a machine. It loses some of the latest batches, and of the engine's unflushed calls.
    pub fn crash(&mut self, machine: u32) {
        if self.machine(machine).process.take().is_none() {
            return;
        }
        let (batches, stored) = &self.machine(machine).batches;
        let unstored = (batches.len() - stored) as u64;
        for _ in 0..self.below(unstored + 1) * self.below(2) {
            self.store(machine);
        }
        self.note(machine, Event::Text("crashes".into()));
        self.machine(machine).batches = (VecDeque::new(), 0);
        let (store, mut judge) = (self.machine(machine).store.clone(), self.judge.borrow_mut());
        store.borrow_mut().crash(&mut judge.dice);
        judge.count_if(true, Situation::Crash);
        for call in judge
            .calls
            .iter_mut()
            .filter(|it| it.machine == id(machine))
        {
            call.result.get_or_insert(Err(Failure::Unknown));
        }
    }

    /// Starts a machine, unless it runs.
    pub fn start(&mut self, machine: u32) {
        if self.set(machine).is_some() {
            return;
        }
        self.note(machine, Event::Text("starts".into()));
        self.count_interrupted(machine);
        let (mut settings, judge) = (self.settings.clone(), self.judge.clone());
        settings.machine = id(machine);
        let own = self.machine(machine);
        (own.log, own.busy_until) = (own.log.reopened(), 0);
        let engine = Ranges {
            machine: id(machine),
            store: own.store.clone(),
            judge: judge.clone(),
        };
        match P::start(settings, engine, own.log.clone()) {
            Ok(process) => own.process = Some(process),
            Err(error) => judge.borrow_mut().fail(format!("no start: {error}")),
        }
        self.input(machine, |_, _| Ok(()));
        for (group, machines, data) in self.founded.clone() {
            let request = Request::Create(group, machines, data);
            self.input(machine, |it, io| it.request(request, io));
        }
    }

    fn count_interrupted(&mut self, machine: u32) {
        let own = &self.machines[machine as usize - 1];
        let (ranges, mut judge) = (&own.store.borrow().state.ranges, self.judge.borrow_mut());
        for group in Vec::from_iter(judge.latest.keys().copied()) {
            let index = ranges.get(&group).map(|it| it.0.index());
            let (occurs, situation) = match own.log.replica(group).map(|it| it.0.phase) {
                None | Some(Phase::Empty) => (index.is_some(), Situation::InterruptedFirstState),
                Some(Phase::Removed) => (index.is_some(), Situation::InterruptedRemoval),
                Some(Phase::Restoring(it)) => {
                    let lacks = index < Some(it.last_included.index);
                    (lacks, Situation::InterruptedRestore)
                }
                Some(Phase::Running) => continue,
            };
            judge.count_if(occurs, situation);
        }
    }

    /// Lets a unit of time pass.
    pub(super) fn advance(&mut self) {
        while let Some((machine, step)) = self.steps.front_mut().and_then(VecDeque::pop_front) {
            self.step(machine, step);
        }
        self.steps.rotate_left(self.steps.len().min(1));
        self.judge.borrow_mut().now += 1;
    }

    fn step(&mut self, machine: u32, step: Step) {
        let (start, now) = (self.machine(machine).log.start(), self.now());
        let is_up = self.set(machine).is_some();
        match step {
            Step::Tick => {
                self.plan(TICK, machine, Step::Tick);
                if self.machine(machine).paused_until <= now {
                    self.input(machine, P::tick);
                }
            }
            Step::Arrive(bytes) if is_up => self.arrive(machine, bytes),
            Step::Idle(own) if own == start => self.execute(machine, P::idle),
            Step::Store(own) if own == start && is_up => {
                let busy = self.machine(machine).busy_until.saturating_sub(now);
                if busy > 0 {
                    return self.plan(busy, machine, step);
                }
                if self.store(machine) && self.chance(self.faults.crash) {
                    return self.crash(machine);
                }
                self.plan(self.below(2), machine, Step::Return(own));
            }
            Step::Return(own) if own == start && is_up => {
                let (batches, stored) = &mut self.machine(machine).batches;
                *stored -= 1;
                if let Some(writes) = batches.pop_front() {
                    self.input(machine, |it, io| it.written(writes, io));
                }
            }
            Step::Arrive(_) | Step::Idle(_) | Step::Store(_) | Step::Return(_) => {}
        }
    }

    /// Stores the next batch. Returns whether it has a record.
    fn store(&mut self, machine: u32) -> bool {
        let (own, mut judge) = (
            &mut self.machines[machine as usize - 1],
            self.judge.borrow_mut(),
        );
        let changes = own.batches.0[own.batches.1].changes();
        own.batches.1 += 1;
        for (group, change) in changes {
            judge.note(id(machine), Event::Stored(*group, change.clone()));
        }
        if let Err(error) = own.log.store(changes) {
            judge.fail(format!("a batch does not continue the log: {error}"));
        }
        judge.check_stored(&own.log, changes);
        has_record(changes)
    }

    fn arrive(&mut self, machine: u32, bytes: Bytes) {
        let parcel = match Parcel::decode(bytes.clone()) {
            Ok(parcel) => parcel,
            Err(error) => return self.judge.borrow_mut().fail(error.to_string()),
        };
        if !parcel.contents.is_empty() {
            if self.chance(self.faults.duplicate) {
                self.machine(machine).old_parcels.push(bytes.clone());
            }
            self.note(machine, Event::Parcel(bytes));
        }
        for (group, content) in &parcel.contents {
            let Content::Message(message) = content else {
                continue;
            };
            let store = self.machines[machine as usize - 1].store.borrow();
            let mut judge = self.judge.borrow_mut();
            let is_late = judge.removed.get(&(*group, parcel.to)) >= Some(&message.to);
            judge.count_if(is_late, Situation::LateMessage);
            if !is_late && !store.state.ranges.contains_key(group) {
                let keys = judge.latest.get(group).map_or(0, |it| it.part.keys);
                let has_parent = store.owner(keys, *group).is_some();
                judge.count_if(has_parent, Situation::MessageBeforeSplit);
            }
        }
        self.input(machine, |it, io| it.parcel(parcel, io));
    }

    /// Gives an input to a process. Further inputs can come before it is idle.
    fn input(&mut self, machine: u32, call: impl FnOnce(&mut P, &mut Io) -> Outcome) {
        if self.chance(250) {
            self.execute(machine, call);
            let start = self.machine(machine).log.start();
            self.plan(self.below(2), machine, Step::Idle(start));
        } else {
            self.execute(machine, |it, io| call(it, io).and_then(|()| it.idle(io)));
        }
    }

    fn execute(&mut self, machine: u32, call: impl FnOnce(&mut P, &mut Io) -> Outcome) {
        let Some(process) = &mut self.machines[machine as usize - 1].process else {
            return;
        };
        let mut io = std::mem::take(&mut self.io);
        if let Err(error) = call(process, &mut io) {
            let what = format!("machine {machine} fails: {error}");
            self.judge.borrow_mut().fail(what);
        }
        let set = process.set();
        let nodes = set.ids().filter_map(|it| Some((it, set.node(it)?)));
        self.judge.borrow_mut().check_nodes(nodes);
        io.parcels.drain(..).for_each(|it| self.send(machine, &it));
        let mut is_delicate = false;
        for writes in io.batches.drain(..) {
            is_delicate |= has_record(writes.changes());
            self.machine(machine).batches.0.push_back(writes);
            let start = self.machine(machine).log.start();
            self.plan(1 + self.below(3), machine, Step::Store(start));
        }
        self.io = io;
        if is_delicate && self.chance(self.faults.crash) {
            self.crash(machine);
        }
    }

    fn send(&mut self, from: u32, parcel: &Parcel) {
        let (to, bytes, now) = (parcel.to.get(), parcel.encode(), self.now());
        self.judge.borrow_mut().check_sent(parcel);
        if !parcel.contents.is_empty() {
            self.sent.push(bytes.clone());
        }
        let (faults, earliest) = (self.faults, now + 1 + self.below(3));
        let link = self.links.entry((from, to)).or_default();
        link.busy_until = link.busy_until.max(earliest);
        let mut delay = link.busy_until - now;
        if link.is_cut || self.chance(faults.loss) {
            return;
        }
        if self.chance(faults.duplicate) {
            self.plan(self.below(30 * TICK), to, Step::Arrive(bytes.clone()));
        }
        if self.chance(faults.delay) {
            delay += self.below(3 * TICK);
        }
        self.plan(delay, to, Step::Arrive(bytes));
    }

    pub(super) fn plan(&mut self, delay: u64, machine: u32, step: Step) {
        let at = delay as usize;
        if self.steps.len() <= at {
            self.steps.resize_with(at + 1, VecDeque::new);
        }
        self.steps[at].push_back((machine, step));
    }

    pub(super) fn machine(&mut self, machine: u32) -> &mut Machine<P> {
        &mut self.machines[machine as usize - 1]
    }

    pub(super) fn numbers(&self) -> Range<u32> {
        1..self.machines.len() as u32 + 1
    }

    pub(super) fn note(&self, machine: u32, event: Event) {
        self.judge.borrow_mut().note(id(machine), event);
    }

    pub(super) fn now(&self) -> u64 {
        self.judge.borrow().now
    }

    pub(super) fn below(&self, limit: u64) -> u64 {
        self.judge.borrow_mut().dice.below(limit)
    }

    pub(super) fn chance(&self, permille: u64) -> bool {
        self.judge.borrow_mut().dice.chance(permille)
    }
}

fn has_record(changes: &[(GroupId, Change)]) -> bool {
    changes.iter().any(|it| matches!(it.1, Change::Record(_)))
}
