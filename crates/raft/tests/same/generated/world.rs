//! A cluster of generated programs, its network, and the operations of its users.

mod crashes;
mod snapshots;
mod steering;
pub(super) mod twins;

use std::collections::{BTreeMap, BTreeSet};
use std::panic::{AssertUnwindSafe, catch_unwind};

pub(crate) use self::crashes::Crash;
pub(crate) use self::steering::{Election, Steering};
use self::twins::Twins;
use super::choices::{Changes, Choices, Dice, First, HUGE_BYTES, Joiner, Weather};
use super::shown::{Shown, Trace};
use crate::{Change, Mail, ours, theirs};

/// The number of operations in a run.
const OPERATIONS: u8 = 24;
/// The number of rounds after which a cluster counts as stuck: after one operation, and at the end.
const CALM_ROUNDS: usize = 120;
const HEALING_ROUNDS: usize = 2000;
/// The command that shows that the cluster still makes progress.
const LAST: u8 = u8::MAX;
const NO_PROGRESS: &str = "the cluster makes no progress";
pub(super) const OUTDATED_QUORUM: &str = "has won with an outdated quorum";

/// What the world does with a program, whichever crate it uses.
pub(crate) trait Process {
    fn tick(&mut self);
    fn lead(&mut self, may_force: bool);
    fn propose(&mut self, command: u8) -> bool;
    fn propose_change(&mut self, change: &Change, is_rejected: bool);
    fn change(&mut self, change: &Change) {
        self.propose_change(change, false);
    }
    fn transfer(&mut self, to: u64);
    fn steer(&mut self, steering: Steering);
    /// Returns the other members without `recent_active`.
    fn inactive(&self) -> Vec<u64>;
    /// Returns the number and the index of each read that was answered since the last call.
    fn take_reads(&mut self) -> Vec<(u8, u64)>;
    fn step(&mut self, message: &[u8]);
    fn report_snapshot(&mut self, to: u64, has_arrived: bool);
    fn compact(&mut self);
    fn restart(&mut self);
    fn plan_crash(&mut self, crash: Option<Crash>);
    /// Runs the run loop once, and returns its messages.
    fn work(&mut self) -> Vec<Mail>;
    /// Returns the index and the term of each entry that was applied since the last call.
    fn take_applied(&mut self) -> Vec<(u64, u64)>;
    fn view(&self) -> View<'_>;
    fn members(&self) -> Members;
    fn trace(&mut self) -> &mut Trace;
    fn show(&mut self) -> Shown;
    /// Returns the stored hard state, and the index of the stored snapshot.
    fn disk(&self) -> [u64; 4];
}

#[derive(Debug)]
pub(crate) struct View<'a> {
    /// The term in which the node leads.
    pub(crate) leads: Option<u64>,
    pub(crate) term: u64,
    pub(crate) leader: u64,
    pub(crate) last_index: u64,
    pub(crate) applied: u64,
    pub(crate) commands: &'a [u8],
    pub(crate) is_busy: bool,
    /// Whether a restart has undone a membership change, which the node has not applied again.
    pub(crate) has_lost_change: bool,
    pub(crate) will_crash: bool,
    /// Whether the node has ever won an election only among members that may be two changes old.
    pub(crate) has_outdated_quorum: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Members {
    pub(crate) voters: BTreeSet<u64>,
    pub(crate) learners: BTreeSet<u64>,
    pub(crate) outgoing: BTreeSet<u64>,
}

impl Members {
    fn all(&self) -> Vec<u64> {
        (&(&self.voters | &self.learners) | &self.outgoing)
            .into_iter()
            .collect()
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Crates {
    Theirs,
    /// Like `Theirs`, but an outdated quorum ends the run even if it does no harm.
    TheirsStrictly,
    Ours,
    /// Like `Ours`, but each node is compared with a twin of raft 0.7.0 after each call.
    Twins,
    Both,
}

#[derive(Debug)]
pub(super) enum Failure {
    TheirPanic(#[expect(dead_code, reason = "it helps to debug")] String),
    /// A leader and a voter of raft 0.7 ignore each other forever.
    TheirStall,
    /// The group stands still, because a loss of power has undone the commit of a change. Both
    /// crates have this fault.
    LostChange,
    Other(String),
}

/// The commands that all members have applied, the members that each of them knows, and the
/// observations of the operator.
pub(super) type End = (Vec<u8>, BTreeMap<u64, Members>, Vec<String>);

struct World {
    choices: Choices,
    /// The nodes that use raft 0.7.0, as bits.
    theirs: u64,
    is_strict: bool,
    has_twins: bool,
    /// The node that was called last.
    called: Option<u64>,
    nodes: BTreeMap<u64, Box<dyn Process>>,
    mails: Vec<Mail>,
    /// The random numbers for faults. Operations have their own, so they are the same in all runs
    /// of a seed.
    dice: Dice,
    has_faults: bool,
    isolated: u64,
    /// The node whose clock runs while there are no elections.
    pacemaker: u64,
    /// The nodes that any leader has had as members.
    known: BTreeSet<u64>,
    /// The longest list of commands that any node has applied.
    history: Vec<u8>,
    /// The term of the entry that was first applied at each index.
    terms: BTreeMap<u64, u64>,
    /// For each unanswered read, the last index that was applied before it.
    reads: BTreeMap<u8, u64>,
    notes: Vec<String>,
}

pub(super) fn run(seed: u64, choices: Choices, crates: Crates) -> Result<End, Failure> {
    run_steps(seed, choices, crates, |world| {
        world.run(&mut Dice::new(seed ^ 1 << 63))
    })
}

/// A single voter with a compacted log adds a second one, and loses its power before that one has
/// any data.
pub(super) fn lose_addition(choices: Choices, crates: Crates) -> Result<End, Failure> {
    run_steps(0, choices, crates, |world| {
        world.start(1, &[1], true);
        world.node(1).lead(true);
        world.come_to_rest();
        world.node(1).compact();
        world.isolated = 2;
        world.add(1, 1, 0);
        world.pass(5);
        world.node(1).restart();
        world.heal()
    })
}

fn run_steps(
    seed: u64,
    choices: Choices,
    crates: Crates,
    steps: impl FnOnce(&mut World) -> Result<End, String>,
) -> Result<End, Failure> {
    let theirs = match crates {
        Crates::Theirs | Crates::TheirsStrictly => u64::MAX,
        Crates::Ours | Crates::Twins => 0,
        Crates::Both => 0x5555_5555 << (seed / 7 % 2),
    };
    let mut world = World {
        choices,
        theirs,
        is_strict: matches!(crates, Crates::TheirsStrictly),
        // To read such commands after each call would take minutes.
        has_twins: matches!(crates, Crates::Twins) && choices.command_bytes != HUGE_BYTES,
        called: None,
        nodes: BTreeMap::new(),
        mails: Vec::new(),
        dice: Dice::new(!seed),
        has_faults: false,
        isolated: 0,
        pacemaker: 1,
        known: BTreeSet::new(),
        history: Vec::new(),
        terms: BTreeMap::new(),
        reads: BTreeMap::new(),
        notes: Vec::new(),
    };
    let result = catch_unwind(AssertUnwindSafe(|| steps(&mut world)));
    let panic = match result {
        Ok(Err(_)) if world.has_their_stall() => return Err(Failure::TheirStall),
        Ok(Err(text)) if text == NO_PROGRESS && world.waits_for_lost_change() => {
            return Err(Failure::LostChange);
        }
        Ok(end) => {
            return end.map_err(|text| Failure::Other(format!("{text}\n{}", world.describe())));
        }
        Err(panic) => panic,
    };
    let text = panic
        .downcast_ref::<String>()
        .map(String::as_str)
        .or(panic.downcast_ref().copied());
    let text = format!(
        "node {:?} panics: {}",
        world.called,
        text.unwrap_or_default()
    );
    match world.called.is_some_and(|id| world.is_theirs(id)) {
        true => Err(Failure::TheirPanic(text)),
        false => Err(Failure::Other(text)),
    }
}

impl World {
    fn run(&mut self, dice: &mut Dice) -> Result<End, String> {
        let founders: Vec<u64> = (1..=self.choices.founders).collect();
        founders
            .iter()
            .for_each(|&id| self.start(id, &founders, true));
        self.node(1).lead(true);
        if self.choices.first == First::Proposed {
            self.node(1).change(&Change {
                voters: vec![1],
                ..Change::default()
            });
        }
        self.come_to_rest();
        self.has_faults = self.choices.weather != Weather::Calm;
        for command in 0..OPERATIONS {
            let numbers = [125, 720, 100].map(|end| dice.below(end));
            self.operate(command, numbers);
            match self.choices.weather {
                // Without other nodes, it does not depend on the crate what has happened after a
                // round.
                Weather::Calm if self.is_alone() && self.choices.is_exact() => self.round(),
                Weather::Calm => self.come_to_rest(),
                Weather::Lossy | Weather::Stormy => (0..numbers[2] % 16).for_each(|_| self.round()),
            }
            if std::env::var_os("ALMADIA_RAFT_TRACE").is_some() {
                println!("operation {command} {numbers:?}\n{}", self.describe());
            }
            self.check_history()?;
        }
        self.heal()
    }

    fn start(&mut self, id: u64, voters: &[u64], is_founder: bool) {
        self.called = Some(id);
        let start = if self.is_theirs(id) {
            theirs::program::start
        } else {
            ours::program::start
        };
        let mut node = start(id, self.choices, voters, is_founder);
        if self.has_twins {
            let twin = theirs::program::start(id, self.choices, voters, is_founder);
            node = Box::new(Twins::new(self.choices, [node, twin]));
        }
        self.nodes.insert(id, node);
    }

    const fn is_theirs(&self, id: u64) -> bool {
        self.theirs >> id & 1 == 1
    }

    fn node(&mut self, id: u64) -> &mut dyn Process {
        self.called = Some(id);
        &mut **self.nodes.get_mut(&id).expect("it was started")
    }

    fn leader(&self) -> Option<u64> {
        let terms = self
            .nodes
            .iter()
            .filter_map(|(&id, it)| Some((it.view().leads?, id)));
        terms.max().map(|it| it.1)
    }

    fn is_alone(&self) -> bool {
        self.leader()
            .is_some_and(|id| self.nodes[&id].members().all() == [id])
            && self.nodes.len() == 1
    }

    /// Carries out the operation that these random numbers select.
    fn operate(&mut self, command: u8, [kind, target, variant]: [usize; 3]) {
        let (weather, is_stormy) = (
            self.choices.weather,
            self.choices.weather == Weather::Stormy,
        );
        let Some(leader) = self.leader() else {
            self.isolated = 0;
            return;
        };
        let members = self.nodes[&leader].members();
        let all = members.all();
        let id = all
            .get(target % all.len().max(1))
            .copied()
            .unwrap_or(leader);
        self.known.extend(&all);
        match kind {
            0..4 => self.change_nothing(leader, id, variant),
            4..9 if weather != Weather::Calm && self.choices.compacts => {
                self.interrupt_by_snapshot(command, leader, id, variant)
            }
            4..35 => (0..if variant < 15 { 3 } else { 1 })
                .for_each(|_| _ = self.node(id).propose(command)),
            35..50 => self.add(leader, id, variant),
            // The removal of the last voter fails now, but would succeed when it is repeated.
            50..58
                if id == leader && members.voters.len() == 1 && self.choices.repeats_changes() => {}
            50..58 if id != leader || is_stormy && variant < 20 => {
                let mut change = Change::default();
                match self.choices.changes != Changes::Voters && variant % 2 == 0 {
                    true if members.learners.contains(&id) => change.voters.push(id),
                    true => change.learners.push(id),
                    false => change.removed.push(id),
                }
                self.node(leader).change(&change);
            }
            58..68 if self.choices.compacts && variant < 50 => self.node(id).compact(),
            58..68 if self.choices.compacts => all.iter().for_each(|&id| self.node(id).compact()),
            68..77 if is_stormy || weather == Weather::Calm && self.can_lead(id, leader) => {
                self.node(leader).transfer(id);
                self.pacemaker = id;
                // The leader still leads, so the cluster would seem to be at rest.
                (0..if is_stormy { 0 } else { 8 }).for_each(|_| self.round());
            }
            77..90 if variant < 70 && self.may_crash(id, leader) => {
                self.crash(command, id, leader, variant)
            }
            77..90 if id != leader || is_stormy => self.node(id).restart(),
            77..90
                if members.voters.len() == 1
                    && members.outgoing.is_empty()
                    && weather == Weather::Calm =>
            {
                self.come_to_rest();
                self.node(id).restart();
                self.node(id).lead(true);
                self.node(id).propose(command);
                self.come_to_rest();
            }
            90..93 => self.node(leader).lead(false),
            93..100 if is_stormy => self.isolated = [leader, id, 0][variant % 3],
            100.. => self.steer(command, leader, id, [kind - 100, variant]),
            _ => {}
        }
    }

    /// Proposes a change that all nodes reject, that is empty, or that repeats the addition of a
    /// voter.
    fn change_nothing(&mut self, leader: u64, id: u64, variant: usize) {
        let mut change = Change::default();
        match variant % 3 {
            0 => change.removed.push(id),
            1 => change.voters.push(0),
            _ => change.voters.push(leader),
        }
        self.node(leader).propose_change(&change, variant % 3 == 0);
    }

    fn can_lead(&self, id: u64, leader: u64) -> bool {
        let is_voter = |at: u64| self.nodes[&at].members().voters.contains(&id);
        // Only raft 0.7 lets such a node lead, beside the voters that it does not know.
        let is_lone = id != leader && self.nodes[&id].members().voters == [id].into();
        is_voter(id) && is_voter(leader) && !is_lone && self.is_at_rest()
    }

    /// Starts a node, and adds it. A joint change also removes the node `old`.
    fn add(&mut self, leader: u64, old: u64, variant: usize) {
        let (members, id) = (self.nodes[&leader].members(), self.nodes.len() as u64 + 1);
        if members.all().len() >= 5 || self.choices.command_bytes == HUGE_BYTES {
            return;
        }
        let voters: Vec<u64> = match self.choices.joiner {
            Joiner::Empty => Vec::new(),
            Joiner::FirstMembers => (1..=self.choices.founders).collect(),
            Joiner::CurrentMembers => members.voters.iter().copied().chain([id]).collect(),
        };
        self.start(id, &voters, false);
        let mut change = Change::default();
        match self.choices.changes {
            Changes::Learners | Changes::Joint if variant < 40 => change.learners.push(id),
            Changes::Joint if old != leader => {
                (change.voters, change.removed) = (vec![id], vec![old])
            }
            Changes::Voters | Changes::Learners | Changes::Joint => change.voters.push(id),
        }
        self.node(leader).change(&change);
    }

    /// Advances the clocks, runs each run loop once, and delivers the messages.
    fn round(&mut self) {
        let is_stormy = self.choices.weather == Weather::Stormy;
        let removed = if is_stormy && !self.has_faults {
            self.removed()
        } else {
            BTreeSet::new()
        };
        for id in 1..=self.nodes.len() as u64 {
            let ticks = match is_stormy {
                true => self.dice.chance(60) && !removed.contains(&id),
                false => self.nodes[&id].view().leads.is_some(),
            };
            if ticks {
                self.node(id).tick();
            } else if removed.contains(&id) && self.nodes[&id].view().leads.is_none() {
                // Its clock stands still, so it would refuse votes forever.
                self.node(id).steer(Steering::ExpireLease);
            }
            let mails = self.node(id).work();
            self.mails.extend(mails);
        }
        for mail in std::mem::take(&mut self.mails) {
            if self.has_faults && self.dice.chance(10) {
                self.mails.push(mail);
                continue;
            }
            let is_lost = self.has_faults && self.dice.chance(8)
                || [mail.from, mail.to].contains(&self.isolated);
            if !is_lost && self.nodes.contains_key(&mail.to) {
                self.node(mail.to).step(&mail.bytes);
            }
            if mail.has_snapshot {
                self.node(mail.from).report_snapshot(mail.to, !is_lost);
            }
        }
    }

    /// Returns the nodes that are not members any more. They still vote, but the operator keeps
    /// them from campaigning.
    fn removed(&self) -> BTreeSet<u64> {
        let latest = self.nodes.values().max_by_key(|it| it.view().applied);
        let members = latest.map(|it| it.members().all()).unwrap_or_default();
        self.known
            .iter()
            .copied()
            .filter(|it| !members.contains(it))
            .collect()
    }

    fn is_at_rest(&self) -> bool {
        self.leader().is_some_and(|leader| {
            let (members, last) = (
                self.nodes[&leader].members(),
                self.nodes[&leader].view().last_index,
            );
            let has_all = |id: &u64| {
                let view = self.nodes[id].view();
                view.applied == last && view.leader == leader
            };
            // If its program applies entries after `advance`, a leader of raft 0.7 can miss the end
            // of a joint change.
            let may_stay_joint = self.is_theirs(leader)
                && self.theirs != u64::MAX
                && self.choices.weather != Weather::Calm;
            (members.outgoing.is_empty() || may_stay_joint)
                && members.all().iter().chain([&leader]).all(has_all)
        })
    }

    fn come_to_rest(&mut self) {
        let mut quiet = 0;
        for round in 0..CALM_ROUNDS {
            if self.leader().is_none() && round % 20 == 19 {
                // The first campaign had to wait for membership changes.
                self.node(self.pacemaker).lead(false);
            }
            self.round();
            quiet = if self.is_at_rest() { quiet + 1 } else { 0 };
            // Programs with threads need some rounds for a step. Without `advance_apply`, raft 0.7
            // needs the `Ready` of a heartbeat.
            let is_idle = self.nodes.values().all(|it| !it.view().is_busy);
            if quiet > 4 || quiet > 1 && is_idle && self.choices.reports_applied {
                return;
            }
        }
    }

    fn check_history(&mut self) -> Result<(), String> {
        for (id, node) in &mut self.nodes {
            if node.view().has_outdated_quorum && (self.is_strict || self.theirs >> id & 1 == 0) {
                return Err(format!("node {id} {OUTDATED_QUORUM}"));
            }
            for (index, term) in node.take_applied() {
                if *self.terms.entry(index).or_insert(term) != term {
                    return Err(format!(
                        "node {id} has applied another entry at index {index}"
                    ));
                }
            }
            for (number, index) in node.take_reads() {
                let needed = self.reads.remove(&number).unwrap_or(0);
                // A lease of raft 0.7 can outlast its leader.
                if index < needed && !(self.choices.settings.has_leases && self.theirs != 0) {
                    return Err(format!("read {number} of node {id} has an outdated index"));
                }
            }
            let commands = node.view().commands;
            if commands.starts_with(&self.history) {
                self.history = commands.to_vec();
            } else if !self.history.starts_with(commands) {
                return Err(format!(
                    "node {id} has other commands than {:?}",
                    self.history
                ));
            }
        }
        Ok(())
    }

    /// Ends the faults, and waits until all members have applied a new command.
    fn heal(&mut self) -> Result<End, String> {
        (self.has_faults, self.isolated) = (false, 0);
        self.nodes.values_mut().for_each(|it| it.plan_crash(None));
        // With priorities, a node of raft 0.7 can block all elections.
        (1..=self.nodes.len() as u64).for_each(|id| self.node(id).steer(Steering::DropPriority));
        let mut proposed_in = None;
        for round in 0..HEALING_ROUNDS {
            self.round();
            let Some(leader) = self.leader() else {
                if round % 200 == 199 {
                    self.wake_slow_nodes();
                }
                continue;
            };
            let (members, term) = (
                self.nodes[&leader].members().all(),
                self.nodes[&leader].view().leads,
            );
            self.known.extend(&members);
            if proposed_in != term && self.node(leader).propose(LAST) {
                proposed_in = term;
            }
            if self.choices.compacts && round % 20 == 19 {
                members.iter().for_each(|&id| self.node(id).compact());
            }
            if self.is_at_rest() && self.nodes[&leader].view().commands.contains(&LAST) {
                self.check_history()?;
                let has_all = |id: &u64| self.nodes[id].view().commands == self.history;
                let known = members.iter().map(|&id| (id, self.nodes[&id].members()));
                let end = members
                    .iter()
                    .all(has_all)
                    .then(|| (self.history.clone(), known.collect(), self.notes.clone()));
                return end.ok_or_else(|| "a member lacks commands".to_owned());
            }
        }
        self.check_history()?;
        Err(NO_PROGRESS.to_owned())
    }

    fn waits_for_lost_change(&self) -> bool {
        self.choices.is_unrepaired
            && match self.leader().map(|id| &self.nodes[&id]) {
                None => self.nodes.values().any(|it| it.view().has_lost_change),
                // The new voter needs a snapshot with its addition, which the leader cannot commit
                // again without it.
                Some(leader) => {
                    leader.view().has_lost_change
                        && self.choices.stores_members
                        && self.choices.compacts
                        && leader
                            .members()
                            .voters
                            .iter()
                            .any(|id| self.nodes[id].view().last_index == 0)
                }
            }
    }

    /// Returns whether the leader needs a voter of raft 0.7 that has a later term, and does not
    /// know the leader as a member.
    ///
    /// Without `check_quorum` and `pre_vote`, that voter answers no message of an earlier term.
    fn has_their_stall(&self) -> bool {
        let settings = self.choices.settings;
        let leader = self.leader().filter(|&id| self.is_theirs(id));
        let is_stalled = |leader: u64| {
            let term = self.nodes[&leader].view().term;
            self.nodes[&leader].members().voters.iter().any(|&id| {
                let voter = &self.nodes[&id];
                self.is_theirs(id)
                    && voter.view().term > term
                    && !voter.members().voters.contains(&leader)
            })
        };
        !self.has_faults
            && !settings.check_quorum
            && !settings.pre_vote
            && leader.is_some_and(is_stalled)
    }

    /// A node of raft 0.7 restarts its clock whenever it refuses a vote in a new term. With a long
    /// timeout, it then never campaigns.
    fn wake_slow_nodes(&mut self) {
        let settings = self.choices.settings;
        let is_slow = !settings.pre_vote && settings.delay_ticks >= settings.election_tick;
        let mut slow = Vec::from_iter(self.nodes.keys().copied());
        slow.retain(|&id| is_slow && id % 2 == 1 && self.is_theirs(id));
        slow.retain(|id| self.nodes[id].members().voters.contains(id));
        if let Some(id) = slow
            .into_iter()
            .max_by_key(|id| self.nodes[id].view().last_index)
        {
            self.node(id).steer(Steering::Campaign(Election::Forced));
        }
    }

    fn describe(&self) -> String {
        let lines = self
            .nodes
            .iter()
            .map(|(id, it)| format!("{id}: {:?} {:?}", it.view(), it.members()));
        lines.collect::<Vec<_>>().join("\n")
    }
}
