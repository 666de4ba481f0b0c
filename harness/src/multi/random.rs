//! The random runs.
//!
//! Owns the choice of the settings, the calls and the faults, and how the faults end.

use std::panic::{AssertUnwindSafe, catch_unwind};

use almadia::Config;
use almadia::multi::{GroupId, MachineId, Settings};

use super::keys::KEYS;
use super::process::{Process, StandardLoop};
use super::report::{Call, Counts, Event, Violation};
use super::rest::PATIENCE;
use super::world::{Faults, Step, TICK, World};
use crate::Dice;

/// The number of ticks with calls and faults.
const TICKS: u64 = 160;
/// No split is requested while there are this many groups.
const MAX_GROUPS: usize = 8;

/// Makes the random run of a seed, on three to five machines. Returns what it has reached.
///
/// # Errors
///
/// If a rule is broken, or if the code panics.
pub fn run(seed: u64) -> Result<Counts, Violation> {
    run_with::<StandardLoop>(seed)
}

/// Like [`run`], with your own run loop.
///
/// # Errors
///
/// If a rule is broken, or if the code panics.
pub fn run_with<P: Process>(seed: u64) -> Result<Counts, Violation> {
    let mut dice = Dice::new(!seed);
    let machines = 3 + dice.below(3) as u32;
    let mut world = World::<P>::new(seed, machines, |it| draw_settings(it, &mut dice));
    let outcome = catch_unwind(AssertUnwindSafe(|| {
        world.disturb()?;
        world.heal()?;
        match world.below(3) {
            0 => world.disturb_sleep()?,
            1 => world.depose()?,
            _ => return Ok(()),
        }
        world.heal()
    }));
    outcome.unwrap_or_else(|panic| {
        let text = panic.downcast_ref::<String>().map(String::as_str);
        let text = text.or(panic.downcast_ref::<&str>().copied());
        let what = format!("panic: {}", text.unwrap_or_default());
        world.judge.borrow_mut().fail(what);
        world.verdict()
    })?;
    Ok(world.judge.borrow().counts.clone())
}

fn draw_settings(settings: &mut Settings, dice: &mut Dice) {
    let mut pick = |values: &[u64]| values[dice.position(values.len())];
    settings.link_bytes = pick(&[1, 100, 400, 4 << 20]);
    settings.wakes_per_tick = pick(&[1, 2, 1000]) as usize;
    settings.node = Config::builder(settings.node.id())
        .election_timeout_ticks(pick(&[5, 6, 10]) as u32)
        .heartbeat_interval_ticks(pick(&[1, 2]) as u32)
        .max_message_bytes(pick(&[64, 1 << 20]))
        .max_committed_bytes_per_ready(pick(&[1, 1 << 20]))
        .max_inflight_messages(pick(&[2, 256]) as usize)
        .max_tail_bytes(pick(&[0, 200, 1 << 20]))
        .seed(pick(&[1, 2, 3, 4, 5, 6, 7]))
        .build()
        .expect("all these settings are valid");
}

impl<P: Process> World<P> {
    fn pick<T: Copy>(&self, values: &[T]) -> T {
        values[self.below(values.len() as u64) as usize]
    }

    fn any_machine(&self) -> u32 {
        1 + self.below(self.machines.len() as u64) as u32
    }

    /// Creates the groups, and runs them with calls and faults.
    fn disturb(&mut self) -> Result<(), Violation> {
        // Only with separate spaces can a child get a state while its parent still has its keys.
        let is_separate = self.chance(200);
        let hesitation = (self.pick(&[0, 500, 900]), self.pick(&[0, 200]));
        for machine in &self.machines {
            let mut store = machine.store.borrow_mut();
            (store.is_separate, store.hesitation) = (is_separate, hesitation);
        }
        let count = self.pick(&[1, 2]);
        for number in 0..count {
            let (first, all) = (self.any_machine(), self.machines.len() as u32);
            let machines = Vec::from_iter((0..3).map(|it| (first + it) % all + 1));
            let keys = number * KEYS / count..(number + 1) * KEYS / count;
            self.create(GroupId(number as u64), keys, &machines);
        }
        self.faults = Faults {
            loss: self.pick(&[0, 0, 10, 100]),
            duplicate: self.pick(&[0, 20]),
            delay: self.pick(&[0, 0, 30]),
            crash: self.pick(&[0, 20, 60]),
        };
        let (calls, faults) = (self.pick(&[60, 150, 300]), self.pick(&[5, 20, 40]));
        for _ in 0..TICKS * TICK {
            if self.chance(calls) {
                self.random_call();
            }
            if self.chance(faults) {
                self.random_fault();
            }
            if self.chance(60) {
                self.random_repair();
            }
            self.advance();
            self.verdict()?;
        }
        Ok(())
    }

    /// Lets a few calls and faults meet sleeping groups, so that no later one hides their effect.
    fn disturb_sleep(&mut self) -> Result<(), Violation> {
        self.faults.loss = self.pick(&[0, 500]);
        for _ in 0..=self.below(3) {
            self.random_call();
            self.run(self.below(2))?;
        }
        if self.chance(500) {
            self.random_fault();
        }
        self.run(self.below(2 * self.election_ticks()))
    }

    /// Lets the leader of a sleeping group fail for good. The others must replace it without a call.
    fn depose(&mut self) -> Result<(), Violation> {
        let group = self.pick(&self.groups());
        let latest = self.judge.borrow().latest[&group].clone();
        let has_spare = latest.applied.conf_state().voters.len() > 2;
        let Some(old) = self.leader(group).filter(|_| has_spare) else {
            return Ok(());
        };
        match self.below(4) {
            0 => self.crash(old),
            1 => self.numbers().for_each(|it| self.cut(it, old, true)),
            2 => self.numbers().for_each(|it| self.cut(old, it, true)),
            _ => {
                self.fail(old, group);
                self.call(old, group, Call::Write(0, 0));
            }
        }
        for _ in 0..PATIENCE * self.election_ticks() {
            self.run(1)?;
            if self.leader(group).is_some_and(|it| it != old) {
                return Ok(());
            }
        }
        let what = format!("group {group} does not replace its leader on machine {old}");
        self.judge.borrow_mut().fail(what);
        self.verdict()
    }

    fn random_call(&mut self) {
        let groups = self.groups();
        let group = self.pick(&groups);
        let latest = self.judge.borrow().latest[&group].clone();
        let keys = Vec::from_iter((0..KEYS).filter(|&it| latest.part.owns(it) || self.chance(30)));
        let members = Vec::from_iter(latest.members().map(|it| MachineId::of(it).get()));
        let (key, member, other) = (self.pick(&keys), self.pick(&members), self.any_machine());
        let leader = self.leader(group).filter(|_| self.chance(850));
        let mut machine = leader.unwrap_or(member);
        let call = match self.below(100) {
            0..8 if groups.len() < MAX_GROUPS => Call::Split(key),
            8..17 => Call::Move(member, other),
            17..21 => Call::Add(other),
            21..25 if members.len() > 3 || self.chance(400) => Call::Remove(member),
            25..29 => Call::Transfer(member),
            29..42 => return self.crowd(member, group, u64::from(other) - 1),
            42..62 => {
                machine = self.pick(&[machine, member, other]);
                Call::Read(key)
            }
            _ => Call::Write(key, self.pick(&[0, 0, 40, 300])),
        };
        self.call(machine, group, call);
    }

    fn random_fault(&mut self) {
        let (machine, other) = (self.any_machine(), self.any_machine());
        let until = self.now() + self.below(3 * self.election_ticks() * TICK);
        match self.below(12) {
            0 => self.crash(machine),
            1 => {
                self.crash(machine);
                self.restart(machine);
            }
            2..=5 => self.cut(other, machine, true),
            6 => self.numbers().for_each(|it| {
                self.cut(it, machine, true);
                self.cut(machine, it, other % 2 == 0);
            }),
            7 | 8 => {
                let link = self.links.entry((other, machine)).or_default();
                link.busy_until = link.busy_until.max(until);
                self.note(other, Event::Text(format!("link to {machine} stalls")));
            }
            9 => {
                self.machine(machine).busy_until = until;
                self.note(machine, Event::Text("log stalls".into()));
            }
            10 => {
                self.machine(machine).paused_until = until;
                self.note(machine, Event::Text("timer stalls".into()));
            }
            _ => self.fail(machine, self.pick(&self.groups())),
        }
    }

    fn random_repair(&mut self) {
        let machine = self.any_machine();
        if self.has_halted(machine) && self.chance(200) {
            self.crash(machine);
        }
        self.restart(machine);
        if self.chance(300) {
            self.numbers().for_each(|it| self.cut(it, machine, false));
        }
    }

    fn has_halted(&mut self, machine: u32) -> bool {
        !self.machine(machine).store.borrow().halted.is_empty()
    }

    /// Starts a machine that is down. It cannot know which parcels it has already seen.
    fn restart(&mut self, machine: u32) {
        if self.set(machine).is_none() {
            // The engine can still fail while the set completes its interrupted steps.
            if self.chance(self.faults.crash) {
                self.fail(machine, self.pick(&self.groups()));
            }
            self.start(machine);
            for bytes in std::mem::take(&mut self.machine(machine).old_parcels) {
                self.plan(0, machine, Step::Arrive(bytes));
            }
        }
    }

    /// Ends the faults. The machines must come to rest without calls, and then accept writes.
    fn heal(&mut self) -> Result<(), Violation> {
        self.faults = Faults::default();
        for machine in self.numbers() {
            self.numbers().for_each(|it| self.cut(it, machine, false));
            let mut store = self.machine(machine).store.borrow_mut();
            (store.failing, store.hesitation.1) = (None, 0);
            drop(store);
            if self.has_halted(machine) {
                self.crash(machine);
            }
            self.restart(machine);
        }
        self.settle()?;
        // A stall can outlast a rest, and would then cause elections during the writes.
        let stalls = self
            .machines
            .iter()
            .map(|it| it.busy_until.max(it.paused_until));
        if let Some(left) = stalls.max().and_then(|it| it.checked_sub(self.now())) {
            self.run(left.div_ceil(TICK))?;
            self.settle()?;
        }
        let latest = self.judge.borrow().latest.clone();
        let mut calls = Vec::new();
        for (group, position) in latest {
            let (leader, key) = (self.leader(group), position.part.keys.trailing_zeros());
            calls.push(self.call(leader.unwrap_or(1), group, Call::Write(key as usize, 0)));
        }
        self.settle()?;
        if let Some(call) = calls.iter().find(|&&it| self.result(it) != Some(Ok(()))) {
            let what = format!("call {call} fails on healthy machines");
            self.judge.borrow_mut().fail(what);
        }
        self.verdict()
    }
}
