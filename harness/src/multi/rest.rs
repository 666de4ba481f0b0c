//! The passing of time, and the checks of progress.
//!
//! Owns what it means that the machines are at rest, and the report of a violation.

use almadia::multi::{GroupId, MachineId};

use super::judge::Position;
use super::process::Process;
use super::report::Violation;
use super::world::{TICK, World, id};

/// The number of election timeouts within which healthy machines must come to rest.
pub(super) const PATIENCE: u64 = 100;

impl<P: Process> World<P> {
    /// Lets time pass.
    ///
    /// # Errors
    ///
    /// If a rule is broken, also by an earlier call.
    pub fn run(&mut self, ticks: u64) -> Result<(), Violation> {
        for _ in 0..ticks * TICK {
            self.verdict()?;
            self.advance();
        }
        self.verdict()
    }

    /// Runs until the machines have been at rest for an election timeout. All must be up and
    /// connected. At rest:
    ///
    /// * Each caller has ended.
    /// * Each group has a leader that all members know, and these have applied all entries.
    /// * No other machine has a node or a state of the group.
    /// * All replicas sleep, and all parcels are empty.
    ///
    /// # Errors
    ///
    /// If a rule is broken, or if this takes more than 100 election timeouts.
    pub fn settle(&mut self) -> Result<(), Violation> {
        let (mut quiet_ticks, mut reason) = (0, String::new());
        for _ in 0..PATIENCE * self.election_ticks() {
            self.run(1)?;
            match self.unrest() {
                Some(found) => (quiet_ticks, reason) = (0, found),
                None if quiet_ticks == self.election_ticks() => return Ok(()),
                None => quiet_ticks += 1,
            }
        }
        self.judge.borrow_mut().fail(format!("no rest: {reason}"));
        self.verdict()
    }

    pub(super) fn election_ticks(&self) -> u64 {
        self.settings.node.election_timeout_ticks().into()
    }

    fn unrest(&mut self) -> Option<String> {
        let sent = self.take_sent();
        let latest = self.judge.borrow().latest.clone();
        let mut groups = latest.iter();
        if let Some(reason) = groups.find_map(|(&group, it)| self.unrest_of(group, it)) {
            return Some(reason);
        }
        let judge = self.judge.clone();
        if let Some(call) = judge
            .borrow()
            .calls
            .iter()
            .position(|it| it.result.is_none())
        {
            return Some(format!("call {call} has not ended"));
        }
        if let Some((group, content)) = sent.iter().find_map(|it| it.contents.first()) {
            return Some(format!("group {group} still sends {content:?}"));
        }
        let mut machines = self.numbers();
        let awake = machines.find(|&it| self.set(it).is_none_or(|it| it.awake() > 0));
        awake.map(|it| format!("machine {it} does not sleep"))
    }

    fn unrest_of(&mut self, group: GroupId, latest: &Position) -> Option<String> {
        let Some(leader) = self.leader(group) else {
            return Some(format!("group {group} has no leader"));
        };
        if !latest.applied.conf_state().voters_outgoing.is_empty() {
            return Some(format!("group {group} stays in a joint change"));
        }
        self.numbers().find_map(|machine| {
            let member = latest
                .members()
                .find(|&it| MachineId::of(it) == id(machine));
            let index = member.map(|_| latest.applied.index());
            let store = self.machine(machine).store.clone();
            let stored = store
                .borrow()
                .state
                .ranges
                .get(&group)
                .map(|it| it.0.index());
            let set = self.set(machine)?;
            let node = set.node(group);
            let problem = if member.is_none() && (node.is_some() || stored.is_some()) {
                "is not removed from"
            } else if node.map(|it| it.id()) != member || stored != index {
                "is behind on"
            } else if node.map(|it| it.last_log().index) != index {
                "has an uncommitted entry on"
            } else if member.is_some() && set.leader(group) != Some(id(leader)) {
                "does not know its leader on"
            } else {
                return None;
            };
            Some(format!("group {group} {problem} machine {machine}"))
        })
    }

    pub(super) fn verdict(&mut self) -> Result<(), Violation> {
        let Some(what) = self.judge.borrow().violation.clone() else {
            return Ok(());
        };
        let mut events = Vec::new();
        for (time, machine, event) in &self.judge.borrow().events {
            let (tick, part) = (time / TICK, time % TICK);
            let lines = event.lines().into_iter();
            events.extend(lines.map(|it| format!("{tick}.{part} m{machine} {it}")));
        }
        for machine in self.numbers() {
            let Some(set) = self.set(machine) else {
                continue;
            };
            for (group, node) in set.ids().filter_map(|it| Some((it, set.node(it)?))) {
                let (id, role, term) = (node.id(), node.role(), node.current_term());
                let (last, applied) = (node.last_log(), node.last_applied());
                let (leader, members) = (node.leader(), node.membership());
                events.push(format!(
                    "end m{machine} {group}: {id} is {role:?} in term {term}, leader {leader:?}, \
                     log to {last}, applied {applied}, {members:?}"
                ));
            }
        }
        let seed = self.seed;
        Err(Violation { seed, what, events })
    }
}
