//! Random runs: several phases of faults, and a recovery after each phase.
//!
//! Owns the choice of actions. Must not know which properties are checked, because the cluster's
//! checkers decide that.

mod calls;
mod directed;
mod faults;
mod partition;
mod replacement;
mod steering;
mod time;

use std::panic::{self, AssertUnwindSafe};

use almadia::{MemberChange, MembershipChange, NodeId, RoleKind, Transition};

use self::time::Time;
use crate::action::{Action, MachineAction, Request};
use crate::cluster::Cluster;
use crate::dice::Dice;
use crate::duty::Duty;
use crate::embedder::{Embedder, Simulated};
use crate::host::MachineSetup;
use crate::kind::Embedding;
use crate::profile::{Membership, Mix, Profile};
use crate::scenario::Scenario;
use crate::settings::Settings;
use crate::spec::Translator;
use crate::stats::Stats;
use crate::violation::{Violation, caught};

/// Makes the random run of the given seed. In each phase of the run, there are faults for
/// [`Profile::steps`] steps. Then the cluster must recover: every member must apply a new proposal,
/// and all states must be equal.
///
/// # Errors
/// The first violation of a safety or progress property of Raft.
pub fn run(seed: u64, profile: &Profile) -> Result<Stats, Violation> {
    run_with::<Simulated>(seed, profile)
}

/// Makes the same run as [`run`], with your own store and state machine.
///
/// # Errors
///
/// The first violation of a safety or progress property of Raft.
pub fn run_with<E: Embedder>(seed: u64, profile: &Profile) -> Result<Stats, Violation> {
    record::<E>(seed, profile).1
}

/// Makes the same run as [`run_with`], and also returns its actions, so that you can repeat the
/// run.
pub fn record<E: Embedder>(seed: u64, profile: &Profile) -> (Scenario, Result<Stats, Violation>) {
    let (scenario, _, result) = simulate::<E>(seed, profile, false);
    (scenario, result)
}

/// Makes a run for the trace check of the specification.
pub(crate) fn translate(
    seed: u64,
    profile: &Profile,
) -> (Option<Translator>, Result<Stats, Violation>) {
    let (_, translator, result) = simulate::<Simulated>(seed, profile, true);
    (translator, result)
}

fn simulate<E: Embedder>(
    seed: u64,
    profile: &Profile,
    translates: bool,
) -> (Scenario, Option<Translator>, Result<Stats, Violation>) {
    let mut dice = Dice::new(seed ^ 0x5eed);
    let settings = varied(profile.settings, &mut dice);
    let scenario = opening(seed, profile, settings, &mut dice);
    let mut cluster = match caught(seed, || scenario.cluster::<E>(None)) {
        Ok(cluster) => cluster,
        Err(violation) => return (scenario, None, Err(violation)),
    };
    cluster.translator = translates.then(|| Translator::new(cluster.hosts[0].machine.conf_state()));
    let mut simulation = Simulation::new(cluster, scenario, settings, profile, dice);
    let outcome = panic::catch_unwind(AssertUnwindSafe(|| simulation.run()));
    let result = simulation.cluster.end(outcome);
    (simulation.scenario, simulation.cluster.translator, result)
}

/// Creates the scenario of a run, without actions.
fn opening(seed: u64, profile: &Profile, settings: Settings, dice: &mut Dice) -> Scenario {
    let machines = profile.voters + profile.learners + profile.others;
    let machines = (0..machines).map(|_| {
        // Leases need synchronized clocks. Without leases, nodes may have different settings.
        let is_own = !settings.lease_reads && dice.chance(300);
        let settings = match is_own {
            false => settings,
            true if profile.mix == Mix::default() => varied(profile.settings, dice),
            // A raft-rs node restarts its election timeout after each vote request that it rejects.
            // If this node always has the longer timeout, it never becomes a candidate, even if no
            // other node can win an election.
            true => settings.with_limits_of(&varied(profile.settings, dice)),
        };
        MachineSetup::random(settings, profile, dice)
    });
    let mut machines: Vec<_> = machines.collect();
    if profile.mix.is_of_both() {
        let voters = usize::try_from(profile.voters).unwrap_or(usize::MAX);
        mix(&mut machines[..voters], profile.mix.embedding, dice);
    }
    Scenario {
        seed,
        voters: profile.voters,
        learners: profile.learners,
        machines,
        checks: profile.checks,
        actions: Vec::new(),
    }
}

/// Ensures that at least one voter runs almadia, and at least one runs raft-rs.
fn mix(voters: &mut [MachineSetup], embedding: Embedding, dice: &mut Dice) {
    let [first, others @ ..] = &*voters else {
        return;
    };
    if others.iter().any(|other| other.kind != first.kind) {
        return;
    }
    let kind = first.kind.other(embedding);
    let at = dice.position(voters.len());
    voters[at].kind = kind;
}

/// The speed and the pauses of a machine. The whole machine is paused until `paused_until`, and its
/// disk until `stalled_until`.
struct Pace {
    /// The rate at which the disk completes pending writes.
    disk: u64,
    /// The rate of ticks, if the clocks of the nodes advance independently.
    clock: u64,
    stalled_until: u64,
    paused_until: u64,
}

impl Pace {
    fn random(profile: &Profile, dice: &mut Dice) -> Self {
        Self {
            disk: if dice.chance(250) {
                profile.disk / 8
            } else {
                profile.disk
            },
            clock: [400, 800, 800, 1000][dice.position(4)],
            stalled_until: 0,
            paused_until: 0,
        }
    }
}

struct Simulation<'a, E: Embedder> {
    cluster: Cluster<E>,
    /// The scenario of this run. It contains all actions that have happened until now.
    scenario: Scenario,
    profile: &'a Profile,
    dice: Dice,
    /// The speed of each machine.
    paces: Vec<Pace>,
    time: Time,
    next_command: u64,
    /// The number of times that a machine was changed from almadia to raft-rs, or back.
    replaced: u64,
    /// The number of the next read. The context of this read is derived from the number.
    next_read: u64,
    /// The number of different contexts for reads. If it is small, several reads have the same
    /// context.
    read_contexts: u64,
}

impl<'a, E: Embedder> Simulation<'a, E> {
    fn new(
        cluster: Cluster<E>,
        scenario: Scenario,
        settings: Settings,
        profile: &'a Profile,
        mut dice: Dice,
    ) -> Self {
        let nodes = cluster.hosts.len();
        let paces = (0..nodes).map(|_| Pace::random(profile, &mut dice));
        let paces = paces.collect();
        let time = Time::new(profile, &settings, nodes, &mut dice);
        let read_contexts = if dice.chance(1000 - profile.calls.shared_contexts) {
            u64::MAX
        } else {
            3
        };
        Self {
            cluster,
            scenario,
            profile,
            dice,
            paces,
            time,
            next_command: 0,
            replaced: 0,
            next_read: 0,
            read_contexts,
        }
    }

    fn run(&mut self) {
        self.cluster.start_all();
        if self.profile.has_witness() {
            self.act(MachineAction::BecomeWitness.at(self.profile.voters));
        }
        if self.profile.replays_members() {
            self.begin_with_log();
        }
        if self.profile.has_early_changes() {
            self.apply_changes_early();
        }
        if self.profile.has_late_calls() {
            for at in 0..self.cluster.hosts.len() {
                self.act(MachineAction::Omit(Duty::ApplyChangeFirst).at(self.id(at)));
            }
        }
        if self.profile.has_quickest_order(self.scenario.seed) {
            for at in 0..self.cluster.hosts.len() {
                self.act(MachineAction::UseQuickestOrder.at(self.id(at)));
            }
        }
        if self.profile.is_steered() {
            self.choose_succession();
        }
        for phase in 1..=self.profile.phases {
            for _ in 0..self.profile.steps {
                if self.cluster.violation.is_some() {
                    return;
                }
                self.step();
            }
            if self.profile.is_steered() {
                self.stop_steering();
            }
            // This phase comes last, so that it does not change the earlier actions.
            if phase == self.profile.phases {
                self.end_partitioned();
            }
            self.act(Action::Recover);
        }
        self.lose_disks();
    }

    /// Lets the only voter add itself in the log, so that the other nodes need no first membership.
    fn begin_with_log(&mut self) {
        for at in 1..self.cluster.hosts.len() {
            self.act(MachineAction::ForgetMembers.at(self.id(at)));
        }
        self.act(Action::Recover);
        let first = MemberChange::AddVoter(self.cluster.hosts[0].id);
        self.ask(0, Request::Change(MembershipChange::of([first])));
        self.act(Action::Recover);
    }

    /// Sends a request to a machine, if the machine is not paused.
    fn ask(&mut self, at: usize, request: Request) {
        if !self.is_paused(at) {
            self.act(request.of(self.id(at)));
        }
    }

    /// Adds an action to the scenario, and then carries it out.
    fn act(&mut self, action: Action) {
        // Note the action first. If it causes a panic, it is the last noted action.
        self.scenario.actions.push(action.clone());
        self.cluster.perform(&action);
    }

    fn id(&self, at: usize) -> u64 {
        self.cluster.hosts[at].id.get()
    }

    // --- The fault phase ---

    fn step(&mut self) {
        self.act(Action::Step);
        self.faults();
        self.tick();
        self.inputs();
        self.calls();
        for at in 0..self.cluster.hosts.len() {
            if !self.is_paused(at) {
                self.work(at);
            }
        }
        if self.profile.keeps_acknowledgements() {
            self.keep_acknowledgements();
        }
        if self.profile.hides_commits() {
            self.hide_commits();
        }
        self.try_quorum();
        self.deliver();
    }

    /// Returns whether the whole machine is paused. The clock of a paused machine stops, and it
    /// receives no messages.
    fn is_paused(&self, at: usize) -> bool {
        self.cluster.now < self.paces[at].paused_until
    }

    fn any_host(&mut self) -> usize {
        self.dice.position(self.cluster.hosts.len())
    }

    /// Returns the leader or a random node. `Profile::aim` is the rate at which the leader is
    /// chosen.
    fn likely_leader(&mut self) -> usize {
        self.leader_or_any(self.profile.aim)
    }

    /// Returns the leader with a probability of `aim` / 1000, if there is a leader. Otherwise
    /// returns a random node.
    fn leader_or_any(&mut self, aim: u64) -> usize {
        let leader = self.cluster.leader().filter(|_| self.dice.chance(aim));
        let position = leader.and_then(|id| usize::try_from(id - 1).ok());
        position.unwrap_or_else(|| self.any_host())
    }

    fn inputs(&mut self) {
        let profile = self.profile;
        if self.dice.chance(profile.campaign) && (!self.is_electing() || self.dice.chance(100)) {
            let at = self.any_host();
            self.ask(at, Request::Campaign);
        }
        if self.dice.chance(profile.propose) {
            let count = 1 + self.dice.below(4);
            (0..count).for_each(|_| self.propose());
        }
        if self.dice.chance(profile.change) {
            self.change();
        }
        if self.dice.chance(profile.compact) {
            let at = self.any_host();
            if !self.is_paused(at) {
                let action = match self.profile.compacts_unneeded() {
                    true => MachineAction::CompactUnneeded,
                    false => MachineAction::Compact,
                };
                self.act(action.at(self.id(at)));
            }
        }
    }

    /// Returns whether there is a candidate. If another node started an election now, the two
    /// candidates would usually prevent each other from winning.
    fn is_electing(&self) -> bool {
        let nodes = self
            .cluster
            .hosts
            .iter()
            .filter_map(|host| host.node.as_ref());
        let mut roles = nodes.map(|node| node.role());
        roles.any(|role| role == RoleKind::Candidate)
    }

    /// Proposes a different command on each node. Nodes that are not the leader reject their
    /// command. Sometimes a random node also forwards up to three additional commands to the
    /// leader.
    fn propose(&mut self) {
        let padding = self.dice.position(40);
        for at in 0..self.cluster.hosts.len() {
            let number = self.next_numbers(1);
            self.ask(at, Request::Propose { number, padding });
        }
        if self.dice.chance(self.profile.calls.forward) {
            let (at, count) = (self.any_host(), 1 + self.dice.below(3));
            let number = self.next_numbers(count);
            let forward = Request::Forward {
                number,
                count,
                padding,
            };
            self.ask(at, forward);
        }
    }

    /// Returns the first of `count` unused command numbers.
    fn next_numbers(&mut self, count: u64) -> u64 {
        let first = self.next_command + 1;
        self.next_command += count;
        first
    }

    fn change(&mut self) {
        let change = match self.profile.membership {
            Membership::Fixed => return,
            Membership::OneStep => MembershipChange::of([self.member_change()]),
            // Propose to leave a joint configuration only if the leader does not leave it
            // automatically.
            Membership::Joint if self.is_explicitly_joint() && self.dice.chance(500) => {
                MembershipChange::leave_joint()
            }
            Membership::Joint => {
                let count = 1 + self.dice.below(3);
                let transition = match self.dice.below(3) {
                    0 => Transition::Auto,
                    1 => Transition::Implicit,
                    _ => Transition::Explicit,
                };
                MembershipChange {
                    transition,
                    ..MembershipChange::of((0..count).map(|_| self.member_change()))
                }
            }
        };
        for at in 0..self.cluster.hosts.len() {
            self.ask(at, Request::Change(change.clone()));
        }
    }

    fn member_change(&mut self) -> MemberChange {
        let at = self.any_host();
        let id: NodeId = self.cluster.hosts[at].id;
        match self.dice.below(4) {
            0 => MemberChange::AddLearner(id),
            1 => MemberChange::Remove(id),
            _ => MemberChange::AddVoter(id),
        }
    }

    /// Lets a machine do its own work: the run loop, the disk and the state machine.
    fn work(&mut self, at: usize) {
        let id = self.id(at);
        if self.dice.chance(850) {
            self.act(MachineAction::Run.at(id));
        }
        let is_stalled = self.cluster.now < self.paces[at].stalled_until;
        let disk = if is_stalled { 0 } else { self.paces[at].disk };
        while !self.cluster.hosts[at].disk.pending.is_empty()
            && self.cluster.violation.is_none()
            && self.dice.chance(disk)
        {
            self.act(MachineAction::Write.at(id));
        }
        if self.dice.chance(self.paces[at].disk) {
            self.act(MachineAction::Apply.at(id));
        }
        if self.dice.chance(self.profile.save) {
            self.act(MachineAction::Save.at(id));
        }
    }

    fn deliver(&mut self) {
        /// The maximum number of messages in the network. If there are more, the oldest messages
        /// are lost.
        const CAPACITY: usize = 150;
        /// The maximum delay in steps. It is long enough for an election.
        const MAX_DELAY: u64 = 60;
        let profile = self.profile;
        let count = self.cluster.network.len().min(4 + self.dice.position(12));
        for _ in 0..count {
            let position = if self.dice.chance(profile.reorder) {
                self.dice.position(self.cluster.network.len())
            } else {
                0
            };
            let Some(place) = self.cluster.network.place(position) else {
                break;
            };
            let to = usize::try_from(place.to - 1).unwrap_or(0);
            if self.is_paused(to) {
                continue;
            }
            if self.dice.chance(profile.drop) {
                self.act(Action::Lose(place));
                continue;
            }
            let is_slow = self.cluster.network.is_slow(place.to) && self.dice.chance(900);
            let awaits_restart = profile.keeps_messages() && !self.cluster.is_up(place.to);
            if is_slow || awaits_restart || self.dice.chance(profile.delay) {
                let steps = 1 + self.dice.below(MAX_DELAY);
                self.act(Action::Delay(place, steps));
                continue;
            }
            if self.dice.chance(profile.duplicate) {
                self.act(Action::Duplicate(place));
            }
            self.act(Action::Deliver(place));
        }
        while self.cluster.network.len() > CAPACITY {
            if let Some(place) = self.cluster.network.place(0) {
                self.act(Action::Lose(place));
            }
        }
    }

    fn is_explicitly_joint(&self) -> bool {
        let leader = self
            .cluster
            .leader()
            .map(|leader| self.cluster.running(leader).membership());
        leader.is_some_and(|membership| membership.is_joint() && !membership.auto_leave())
    }
}

/// Returns random settings with small limits, so that short runs reach these limits.
fn varied(settings: Settings, dice: &mut Dice) -> Settings {
    let pick = |dice: &mut Dice, from: [u64; 3]| from[dice.position(3)];
    // Allow either a few unpersisted entries or any number.
    let unpersisted = pick(dice, [1, 3, u64::MAX]);
    let election_timeout_ticks = 4 + u32::try_from(dice.below(6)).unwrap_or(0);
    let spread = [3, election_timeout_ticks, 2 * election_timeout_ticks][dice.position(3)];
    // With a lower limit, the leader would reject most proposals.
    let max_uncommitted_bytes = if dice.chance(100) {
        1
    } else {
        pick(dice, [500, 2000, 64 << 20])
    };
    // Without pre-vote, only the lease prevents elections.
    let pre_vote = settings.pre_vote && !(settings.lease_reads && dice.chance(500));
    Settings {
        pre_vote,
        lease_margin_ticks: 1 + u32::from(dice.chance(700)),
        max_pending_reads: [1, 3, 4096][dice.position(3)],
        max_apply_unpersisted_entries: settings.max_apply_unpersisted_entries.min(unpersisted),
        skip_commit_broadcast: dice.chance(150),
        // The interval is shorter than the shortest timeout of any node, so that followers receive
        // heartbeats in time.
        heartbeat_interval_ticks: [1, 1, 2, 3][dice.position(4)],
        election_timeout_ticks,
        max_election_timeout_ticks: Some(election_timeout_ticks + spread),
        max_message_bytes: pick(dice, [1, 150, 1 << 20]),
        max_inflight_messages: 1 + dice.position(5),
        max_inflight_bytes: pick(dice, [150, 400, 16 << 20]),
        max_uncommitted_bytes,
        max_committed_bytes_per_ready: pick(dice, [1, 150, 1 << 20]),
        max_tail_bytes: pick(dice, [0, 300, 1 << 20]),
        ..settings
    }
}

/// Makes the random run of a seed, without the checks of the simulator. Returns its trace for the
/// program `check-trace` of the specification. The text can change in each release.
///
/// Without a profile, the seed chooses one whose nodes and embedders are correct.
#[must_use]
pub fn spec_trace(seed: u64, profile: Option<Profile>) -> String {
    let profile = profile.unwrap_or_else(|| Profile::specified(seed));
    let (translator, result) = translate(seed, &profile);
    let end = match result {
        Ok(_) => "end".into(),
        Err(violation) => format!("failed {}", violation.kind).replace('\n', " "),
    };
    let lines = translator.map(|it| it.text()).unwrap_or_default();
    format!("run {seed} {}\n{lines}{end}\n", profile.name)
}
