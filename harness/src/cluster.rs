//! A simulated cluster in one process, without threads or real clocks. Nothing happens by itself:
//! each event is a method call.
//!
//! Owns the API for scenario tests, and the hosts, network and checkers behind it.
//! `cluster/drive.rs` processes the output of nodes. `simulation.rs` uses this API for random runs.

mod ask;
mod compaction;
mod dead_ends;
mod discarded;
mod drive;
mod driven;
mod mistakes;
mod mixing;
mod omission;
mod partition;
mod perform;
mod playing;
mod recover;
mod replacement;
mod tracing;
mod witness;

use self::mixing::Mixing;
pub use self::partition::PARTITION_TICKS;
pub use self::recover::RECOVERY_TICKS;

use almadia::{
    ConfState, LogId, LogIndex, MembershipChange, Message, NodeId, ReadState, ReadyPool, RoleKind,
    SnapshotStatus, TransferOutcome,
};

use crate::checker::Checker;
use crate::digest::Digest;
use crate::disk::EmbedderFault;
use crate::embedder::{Embedder, Simulated};
use crate::host::{DiskMode, Host, MachineSetup};
use crate::network::Network;
use crate::node::Node;
use crate::recorder::{Options, Recorded};
use crate::scenario::Scenario;
use crate::spec::{NodeTrace, Translator};
use crate::state_machine::StateMachine;
use crate::stats::Stats;
use crate::trace::{TraceRecorder, What};
use crate::unreliable::Unreliable;
use crate::violation::{Violation, ViolationKind};

use crate::kind::Kind;
use crate::settings::{Checks, Settings};

/// A snapshot message whose delivery or loss the simulated transport will report to the sender
/// later.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PendingReport {
    pub(crate) due: u64,
    pub(crate) sender: NodeId,
    pub(crate) incarnation: u64,
    pub(crate) peer: NodeId,
    pub(crate) status: SnapshotStatus,
}

/// The results of reads and leadership transfers that users have requested on one node.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Outcomes {
    /// The node.
    pub node: NodeId,
    /// The results of reads, in order.
    pub reads: Vec<ReadState>,
    /// The results of leadership transfers, in order.
    pub transfers: Vec<TransferOutcome>,
}

/// A cluster of simulated nodes, with their disks and the network between them.
///
/// Node ids are numbers from 1. A call on a node also processes the node's output immediately:
///
/// * Messages enter the network, and wait there until they are delivered.
/// * Writes go to the disk, unless it is [stalled](Self::stall_disk).
/// * Committed entries go to the state machine.
///
/// The checkers run after every call. If a safety property of Raft is violated, the call panics
/// with a description.
///
/// ```
/// use almadia_harness::Cluster;
///
/// let mut cluster = Cluster::new(3, 42);
/// cluster.campaign(1);
/// cluster.deliver_all();
/// assert_eq!(cluster.leader(), Some(1));
///
/// // Node 3 receives none of these messages, and crashes.
/// cluster.isolate(3);
/// let id = cluster.propose(1, "hello").expect("node 1 leads");
/// cluster.deliver_all();
/// assert!(cluster.is_committed(id));
/// cluster.crash(3);
///
/// // It restarts, and the cluster brings it up to date.
/// cluster.heal();
/// cluster.restart(3);
/// cluster.settle();
/// assert_eq!(cluster.state_machine(3), cluster.state_machine(1));
/// ```
#[derive(Debug)]
pub struct Cluster<E: Embedder = Simulated> {
    pub(crate) hosts: Vec<Host<E>>,
    pub(crate) network: Network,
    pub(crate) checker: Checker,
    pub(crate) stats: Stats,
    pub(crate) reports: Vec<PendingReport>,
    /// The current time. Each step of a random run and each call of `tick_all` increases it by one.
    pub(crate) now: u64,
    /// The results of reads and transfers, or `None` if they are not collected.
    outcomes: Option<Vec<Outcomes>>,
    /// The number of commands that the cluster itself has proposed, to check that it makes
    /// progress.
    own_commands: u64,
    /// Whether each call on a node also completes all its writes and applies all its committed
    /// entries. This is false while a random run injects faults. During that time, separate actions
    /// of the run complete writes and apply entries.
    pub(crate) is_instant: bool,
    /// Whether a violation causes a panic.
    pub(crate) panics: bool,
    pub(crate) violation: Option<Violation>,
    /// Whether each message is encoded to bytes and decoded again. This is true if the cluster
    /// contains nodes of raft-rs.
    #[cfg(feature = "raft-rs")]
    talks_in_bytes: bool,
    mixing: Mixing,
    /// The number of simulated power failures that interrupted a write of `RawNode::drive`.
    driven_power_failures: u64,
    /// The memory that all nodes with `RawNode::drive` share, if they do.
    pool: Option<ReadyPool>,
    /// The memberships that leaders have proposed. Each has the log index of its membership change.
    proposed_configurations: Vec<(LogIndex, ConfState)>,
    /// Whether the nodes do not know yet which members are witnesses. In some runs, they learn this
    /// only after all faults have ended.
    hides_witnesses: bool,
    /// The recorder, if the run is recorded.
    recorder: Option<TraceRecorder>,
    /// The trace for the specification. If there is one, it replaces the checks of safety.
    pub(crate) translator: Option<Translator>,
    seed: u64,
}

impl Cluster {
    /// Creates a cluster of `voters` running nodes. None of them is the leader yet.
    #[must_use]
    pub fn new(voters: u64, seed: u64) -> Self {
        Self::with_settings(voters, 0, seed, Settings::default())
    }

    /// Creates a cluster of `voters` nodes. Also starts `others` additional nodes, which are not
    /// members yet.
    #[must_use]
    pub fn with_settings(voters: u64, others: u64, seed: u64, settings: Settings) -> Self {
        Self::of(voters, others, seed, settings)
    }
}

impl<E: Embedder> Cluster<E> {
    /// Creates a cluster like [`with_settings`](Cluster::with_settings), but with your own store
    /// and state machine.
    ///
    /// ```
    /// use almadia_harness::{Cluster, Settings, Simulated};
    ///
    /// // Replace `Simulated` by your own `Embedder`.
    /// let mut cluster = Cluster::<Simulated>::of(3, 0, 42, Settings::default());
    /// cluster.campaign(1);
    /// cluster.deliver_all();
    /// assert_eq!(cluster.leader(), Some(1));
    /// ```
    #[must_use]
    pub fn of(voters: u64, others: u64, seed: u64, settings: Settings) -> Self {
        let machine = MachineSetup {
            settings: Settings { seed, ..settings },
            kind: Kind::Almadia,
            mode: DiskMode::default(),
            fault: EmbedderFault::None,
        };
        let count = usize::try_from(voters + others).unwrap_or(0);
        let scenario = Scenario {
            seed,
            voters,
            learners: 0,
            machines: vec![machine; count],
            checks: Checks::default(),
            actions: Vec::new(),
        };
        let mut cluster = Self::of_machines(&scenario, None);
        cluster.outcomes = Some(Vec::new());
        cluster.start_all();
        cluster
    }

    /// Creates the cluster of a scenario, and records its nodes if `recording` is set. No node runs
    /// yet.
    pub(crate) fn of_machines(scenario: &Scenario, recording: Option<Options>) -> Self {
        let ids = |range: std::ops::RangeInclusive<u64>| range.filter_map(NodeId::new);
        let Scenario {
            voters, learners, ..
        } = *scenario;
        let conf_state = ConfState {
            learners: ids(voters + 1..=voters + learners).collect(),
            ..ConfState::of_voters(ids(1..=voters))
        };
        let all = ids(1..=scenario.machines.len() as u64);
        let hosts = all
            .zip(&scenario.machines)
            .map(|(id, machine)| Host::new(id, &conf_state, machine, recording));
        let hosts: Vec<Host<E>> = hosts.collect();
        Self {
            checker: Checker::new(hosts.len()),
            hosts,
            network: Network::default(),
            stats: Stats::default(),
            reports: Vec::new(),
            now: 0,
            outcomes: None,
            own_commands: 0,
            is_instant: true,
            panics: true,
            violation: None,
            #[cfg(feature = "raft-rs")]
            talks_in_bytes: scenario.is_mixed(),
            mixing: Mixing::default(),
            driven_power_failures: 0,
            pool: None,
            proposed_configurations: Vec::new(),
            hides_witnesses: false,
            recorder: None,
            translator: None,
            seed: scenario.seed,
        }
    }

    /// Starts all nodes for the first time.
    pub(crate) fn start_all(&mut self) {
        for at in 0..self.hosts.len() {
            self.start(at);
        }
    }

    // --- Nodes ---

    /// Advances the clock of the given node by one tick. Has no effect if the node is down.
    pub fn tick(&mut self, id: u64) {
        let at = self.position(id);
        self.tick_at(at);
    }

    /// Advances the clocks of all running nodes by one tick.
    pub fn tick_all(&mut self) {
        self.now += 1;
        self.send_due_reports();
        for at in 0..self.hosts.len() {
            self.tick_at(at);
        }
    }

    /// Makes the node start an election immediately. Returns false if no election started, for
    /// example because the node is not a voter.
    pub fn campaign(&mut self, id: u64) -> bool {
        let at = self.position(id);
        self.call(at, Node::campaign) == Some(true)
    }

    /// Proposes a command to the given node. Returns the command's position in the log, or `None`
    /// if the node rejected the command.
    pub fn propose(&mut self, id: u64, data: impl Into<Vec<u8>>) -> Option<LogId> {
        let at = self.position(id);
        let data = data.into();
        self.call(at, |node| node.propose("", data)).flatten()
    }

    /// Proposes a membership change to the given node. Returns the position of the change in the
    /// log, or `None` if the node rejected the change.
    pub fn propose_conf_change(&mut self, id: u64, change: MembershipChange) -> Option<LogId> {
        let at = self.position(id);
        self.call(at, |node| node.propose_conf_change(&change))
            .flatten()
    }

    /// Returns the results of reads and transfers that were reported since the last call of this
    /// method, in order. Request reads and transfers with [`perform`](Self::perform).
    pub fn take_outcomes(&mut self) -> Vec<Outcomes> {
        let outcomes = self.outcomes.as_mut().map(std::mem::take);
        outcomes.unwrap_or_default()
    }

    /// Reports to the node `id` that `peer` cannot be reached.
    pub fn report_unreachable(&mut self, id: u64, peer: u64) {
        let at = self.position(id);
        let peer = self.hosts[self.position(peer)].id;
        self.call(at, |node| node.report_unreachable(peer));
    }

    /// Returns the node for inspection.
    ///
    /// # Panics
    ///
    /// If the node is down, or if it runs raft-rs.
    #[must_use]
    pub fn node(&self, id: u64) -> &Recorded<Unreliable<E::Store>> {
        let node = self.running(id).as_almadia();
        node.unwrap_or_else(|| panic!("node {id} runs raft-rs instead of almadia"))
    }

    /// Returns the node, which can be a node of almadia or raft-rs. Panics if the node is down.
    pub(crate) fn running(&self, id: u64) -> &Node<E::Store> {
        let node = self.hosts[self.position(id)].node.as_ref();
        node.unwrap_or_else(|| panic!("node {id} is not running"))
    }

    /// Returns whether the node is up.
    #[must_use]
    pub fn is_up(&self, id: u64) -> bool {
        self.hosts[self.position(id)].node.is_some()
    }

    /// Returns the running node that is the leader. If several nodes consider themselves the
    /// leader, returns the node with the highest term.
    #[must_use]
    pub fn leader(&self) -> Option<u64> {
        let nodes = self.hosts.iter().filter_map(|host| host.node.as_ref());
        nodes
            .filter(|node| node.role() == RoleKind::Leader)
            .max_by_key(|node| node.current_term())
            .map(|node| node.id().get())
    }

    /// Returns the node's state machine. If the node is down, returns the state machine as it was
    /// when the node stopped.
    #[must_use]
    pub fn state_machine(&self, id: u64) -> &StateMachine<E::Machine> {
        &self.hosts[self.position(id)].machine
    }

    /// Returns the log and hard state that would remain after a crash.
    #[must_use]
    pub fn durable(&self, id: u64) -> &E::Store {
        &self.hosts[self.position(id)].disk.durable
    }

    /// Returns whether a leader has committed the given entry.
    #[must_use]
    pub fn is_committed(&self, id: LogId) -> bool {
        self.checker.is_committed(id)
    }

    // --- Crashes and disks ---

    /// Stops the node without warning. All its pending writes are lost. If its disk was stalled,
    /// the stall ends.
    pub fn crash(&mut self, id: u64) {
        let at = self.position(id);
        self.crash_at(at, 0, false);
    }

    /// Stops the node without warning. The first `kept` pending writes become durable, but the
    /// messages that wait for them are lost.
    pub fn crash_keeping(&mut self, id: u64, kept: usize) {
        let at = self.position(id);
        self.crash_at(at, kept, false);
    }

    /// Starts the node from its disk. Has no effect if the node is already up.
    pub fn restart(&mut self, id: u64) {
        let at = self.position(id);
        if self.hosts[at].node.is_none() {
            self.start(at);
        }
    }

    /// Sets whether the run loop of the given node waits for each write, or continues while writes
    /// are pending.
    pub fn set_disk_mode(&mut self, id: u64, mode: DiskMode) {
        let at = self.position(id);
        self.hosts[at].mode = mode;
    }

    /// Injects a fault into the run loop of the given node.
    pub fn set_fault(&mut self, id: u64, fault: EmbedderFault) {
        let at = self.position(id);
        self.hosts[at].disk.fault = fault;
    }

    /// Sets which of the optional checks are enabled.
    pub const fn set_checks(&mut self, checks: Checks) {
        self.checker.checks = checks;
    }

    /// Stalls the disk of the given node: writes stay pending from now on.
    pub fn stall_disk(&mut self, id: u64) {
        let at = self.position(id);
        self.hosts[at].disk.is_stalled = true;
        let text = "its disk is stalled".into();
        self.tell(at, || What::Paused { text });
    }

    /// Makes all pending writes durable, and ends the stall of the disk.
    pub fn complete_writes(&mut self, id: u64) {
        let at = self.position(id);
        if std::mem::take(&mut self.hosts[at].disk.is_stalled) {
            self.tell(at, || What::Resumed);
        }
        while self.complete_write(at) {}
        self.apply_all(at);
        self.pump(at);
    }

    /// Makes the first `count` pending writes durable. The disk stays stalled.
    pub fn complete_some_writes(&mut self, id: u64, count: usize) {
        let at = self.position(id);
        for _ in 0..count {
            self.complete_write(at);
        }
        self.apply_all(at);
        self.pump(at);
    }

    /// Returns the number of pending writes.
    #[must_use]
    pub fn pending_writes(&self, id: u64) -> usize {
        self.hosts[self.position(id)].disk.pending.len()
    }

    /// Saves a snapshot of the node's state machine, and compacts the log up to this snapshot.
    /// Returns the last compacted index, or `None` if there was nothing to compact.
    pub fn compact(&mut self, id: u64) -> Option<LogIndex> {
        let at = self.position(id);
        self.compact_at(at)
    }

    // --- Network ---

    /// Delivers all messages and their replies, oldest first, until the network is empty.
    ///
    /// # Panics
    ///
    /// If the network is not empty after 100,000 messages.
    pub fn deliver_all(&mut self) {
        const LIMIT: u64 = 100_000;
        for _ in 0..LIMIT {
            let hosts = &self.hosts;
            let next = self
                .network
                .take_first(|message| !is_busy(hosts, message.to));
            let Some(message) = next else { return };
            self.deliver(message);
        }
        panic!("the nodes still send messages after {LIMIT} deliveries");
    }

    /// Delivers the oldest message for which `wanted` returns true. Returns whether there was such
    /// a message.
    pub fn deliver_one(&mut self, wanted: impl Fn(&Message) -> bool) -> bool {
        let message = self.network.take_first(wanted);
        message.map(|message| self.deliver(message)).is_some()
    }

    /// Loses all messages for which `unwanted` returns true. Returns their number.
    pub fn drop_messages(&mut self, unwanted: impl Fn(&Message) -> bool) -> usize {
        let mut count = 0;
        while let Some(message) = self.network.take_first(&unwanted) {
            self.lose(&message);
            count += 1;
        }
        count
    }

    /// Returns the messages in the network, oldest first.
    #[must_use]
    pub fn messages(&self) -> &[Message] {
        self.network.messages()
    }

    /// Adds a message to the network, although no node has sent it.
    pub fn inject(&mut self, message: Message) {
        self.post(message);
    }

    /// Cuts all links of the given node, in both directions.
    pub fn isolate(&mut self, id: u64) {
        for other in 1..=self.hosts.len() as u64 {
            self.cut(id, other);
            self.cut(other, id);
        }
    }

    /// Cuts the link from one node to another. The opposite direction keeps working.
    pub fn cut(&mut self, from: u64, to: u64) {
        let at = self.position(from);
        let [from, to] = [from, to].map(|id| self.hosts[self.position(id)].id);
        if from != to && !self.network.is_cut(from, to) {
            self.tell(at, || What::Cut { to });
        }
        self.network.cut(from, to);
    }

    /// Repairs all links.
    pub fn heal(&mut self) {
        self.tell_healed();
        self.network.heal();
    }

    /// Advances the clocks and delivers all messages, until there is a leader and every running
    /// member has applied its whole log.
    ///
    /// # Panics
    ///
    /// If this takes more than [`Cluster::SETTLE_TICKS`] ticks.
    pub fn settle(&mut self) {
        for _ in 0..Self::SETTLE_TICKS {
            self.deliver_all();
            if self.unsettled().is_none() && self.without_end().is_none() {
                return;
            }
            self.tick_all();
        }
        let waits = |(node, what)| format!("node {node} waits for {what}");
        let missing = self.unsettled().or_else(|| self.without_end().map(waits));
        let missing = missing.unwrap_or_default();
        panic!(
            "seed {}: the cluster has not become stable: {missing}",
            self.seed
        );
    }

    /// The maximum number of ticks in [`settle`](Self::settle).
    pub const SETTLE_TICKS: u64 = 300;

    // --- The run ---

    /// Returns the first violation of a safety property, if there was one.
    #[must_use]
    pub const fn violation(&self) -> Option<&Violation> {
        self.violation.as_ref()
    }

    /// Returns the statistics of the run.
    #[must_use]
    pub fn stats(&self) -> Stats {
        self.checker.count(self.stats)
    }

    /// Returns the reason why the cluster is not settled, or `None` if it is settled. A settled
    /// cluster has a leader, and every running member has applied the whole log.
    pub(crate) fn unsettled(&self) -> Option<String> {
        let Some(leader) = self.leader() else {
            return Some("there is no leader".into());
        };
        let leader = self.running(leader);
        if !leader.membership().is_voter(leader.id()) {
            return Some(format!("node {} leads without a vote", leader.id()));
        }
        if leader.membership().is_joint() && leader.membership().auto_leave() {
            return Some("the joint configuration is not left".into());
        }
        let last = leader.last_log();
        let members = leader.membership().members();
        let mut hosts = self.hosts.iter();
        if let Some(host) = hosts.find(|host| members.contains(&host.id) && host.lacks_state()) {
            return Some(format!("node {} waits for a new state", host.id));
        }
        let behind = self.hosts.iter().find(|host| {
            members.contains(&host.id)
                && host.node.is_some()
                && host.machine.applied_index() < last.index
        });
        behind.map(|host| {
            let applied = host.machine.applied_index();
            format!(
                "node {} has applied only index {applied}, but the log ends with entry {last}",
                host.id
            )
        })
    }

    /// Returns a running node that has not reported the result of a read or transfer yet, with a
    /// description of the request.
    pub(crate) fn without_end(&self) -> Option<(NodeId, String)> {
        let mut running = (0..self.hosts.len()).filter(|&at| self.hosts[at].node.is_some());
        running.find_map(|at| Some((self.hosts[at].id, self.checker.without_end(at)?)))
    }

    fn position(&self, id: u64) -> usize {
        let position = usize::try_from(id).ok().and_then(|id| id.checked_sub(1));
        position
            .filter(|&position| position < self.hosts.len())
            .unwrap_or_else(|| panic!("the cluster has no node {id}"))
    }

    pub(crate) fn trace(&mut self, event: &impl std::hash::Hash) {
        self.stats.trace = Digest::fold(self.stats.trace, event);
    }

    /// Reports an event of a machine to the translator, if there is one.
    fn translate(&mut self, at: usize, report: impl FnOnce(&mut NodeTrace<'_>, &Host<E>)) {
        if let Some(translator) = &mut self.translator {
            report(&mut translator.of(self.hosts[at].id), &self.hosts[at]);
        }
    }

    pub(crate) fn check(&mut self, checked: Result<(), ViolationKind>) {
        let Err(kind) = checked else { return };
        let ends_run = self.translator.is_none()
            || matches!(
                kind,
                ViolationKind::Panicked(_)
                    | ViolationKind::CallFailed { .. }
                    | ViolationKind::NoProgress { .. }
            );
        if self.violation.is_some() || !ends_run {
            return;
        }
        let violation = Violation {
            seed: self.seed,
            step: self.stats.steps,
            kind,
        };
        self.tell_violation(&violation.kind);
        assert!(!self.panics, "{violation}");
        self.violation = Some(violation);
    }
}

/// Returns whether the node is waiting for its disk. A waiting node accepts no messages.
pub(crate) fn is_busy<E: Embedder>(hosts: &[Host<E>], id: NodeId) -> bool {
    hosts
        .iter()
        .any(|host| host.id == id && host.busy.is_some())
}
