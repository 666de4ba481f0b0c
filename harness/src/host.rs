//! One simulated machine: a node, its disk, its state machine, and the work that the state machine
//! still has to do.
//!
//! Owns the decision which data a crash loses, and which data a node reads when it starts. Must not
//! depend on the network or on other machines. The run loop is in `cluster/drive.rs`.

use std::collections::{BTreeMap, VecDeque};
use std::io::{self, Write};
use std::sync::{Arc, Mutex, PoisonError};

use almadia::{ConfState, ConfigBuilder, Term};
use almadia::{
    Config, Entries, LogIndex, Membership, MembershipChange, NodeId, RawNode, Snapshot, StartError,
};

use crate::cluster::{PowerFailure, Tap};
use crate::disk::Disk;
use crate::duty::Duty;
use crate::embedder::{Embedder, Simulated};
use crate::mistake::Mistakes;
#[cfg(feature = "raft-rs")]
use crate::node::Embedding;
use crate::node::{Batch, Kind, Node};
#[cfg(feature = "raft-rs")]
use crate::raft_rs::{RaftRs, Start};
use crate::recorder::{Options, Recorded, Tape, Witness};
use crate::scenario::MachineSetup;
use crate::state_machine::StateMachine;
use crate::unreliable::Unreliable;

/// Whether the run loop waits for each write to the disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum DiskMode {
    /// Processes one `Ready` at a time and then calls `advance`. While the disk writes, the run
    /// loop does not call the node.
    #[default]
    Synchronous,
    /// Processes the next `Ready` while earlier writes are still pending. Reports completed work
    /// with `persisted` and `applied`.
    Asynchronous,
}

/// Pending work of a state machine.
#[derive(Clone, Debug)]
pub(crate) enum ApplyJob {
    /// Apply all entries in `runs`, and then report to the node that the entries up to `through`
    /// are applied. Each element of `runs` is a sequence of consecutive entries.
    Entries {
        runs: Vec<Entries>,
        through: LogIndex,
    },
    /// Restore the state machine from the snapshot. This must wait until the write of the `Ready`
    /// with this number is durable.
    Restore { snapshot: Snapshot, number: u64 },
}

/// A simulated machine that runs one node of the cluster.
#[derive(Debug)]
pub(crate) struct Host<E: Embedder> {
    pub(crate) id: NodeId,
    /// The number of times that a node was started on this machine.
    pub(crate) incarnation: u64,
    /// The running node, or `None` while the machine is down.
    pub(crate) node: Option<Node<E::Store>>,
    /// The Raft implementation that the machine uses from its next start on: almadia or raft-rs.
    pub(crate) kind: Kind,
    pub(crate) disk: Disk<E>,
    pub(crate) machine: StateMachine<E::Machine>,
    pub(crate) mode: DiskMode,
    /// Whether the machine should run its node with `RawNode::drive`, the run loop of almadia.
    /// `can_drive` returns whether that is possible.
    pub(crate) prefers_drive: bool,
    /// Whether the machine runs its current node with `RawNode::drive`.
    pub(crate) is_driven: bool,
    /// A simulated power failure that will interrupt one of the next writes, if one is planned.
    pub(crate) power_failure: Option<PowerFailure>,
    /// The memberships that the node has used during the current call of `RawNode::drive`. In one
    /// call, the node can commit entries with one membership, and then apply a change to another
    /// membership. The checker runs only after the call. So it accepts a committed entry if a
    /// quorum of any of these memberships has stored the entry.
    pub(crate) earlier_memberships: Vec<Membership>,
    /// The `Ready` that the synchronous run loop is processing.
    pub(crate) busy: Option<Batch>,
    pub(crate) jobs: VecDeque<ApplyJob>,
    /// The number of the last `Ready` whose write is durable.
    pub(crate) persisted: u64,
    /// The number of ticks that have passed, but that the node has not received yet.
    pub(crate) owed_ticks: u32,
    pub(crate) settings: Settings,
    /// Whether the machine has lost its disk. Such a machine must never start again, because the
    /// node would not know its earlier votes. The simulator keeps the old data in `disk` for the
    /// checker. If an acknowledgement from before the loss reaches the leader later, the checker
    /// looks for the acknowledged entries there.
    pub(crate) is_lost: bool,
    /// Whether the machine started with an empty disk while the cluster was already running.
    pub(crate) has_joined: bool,
    /// The duty that the run loop omits on purpose, if there is one. The tests check that such an
    /// omission is detected.
    pub(crate) omits: Option<Duty>,
    /// The mistakes that the program of this machine makes on purpose.
    pub(crate) mistakes: Mistakes,
    /// The term in which the machine has discarded its state, until it has restored a snapshot.
    /// Meanwhile, `machine` has only a position.
    pub(crate) discarded_in: Option<Term>,
    /// The number of ticks without faults since then.
    pub(crate) ticks_without_state: u64,
    /// Whether the run loop does each part of a `Ready` as early as the contract allows.
    pub(crate) has_quickest_order: bool,
    /// Whether the machine is a witness.
    pub(crate) is_witness: bool,
    /// Whether the node builds its membership from the log.
    pub(crate) replays_members: bool,
    /// The settings of `Config` with these names.
    pub(crate) lead_until_replaced: bool,
    pub(crate) campaign_delay_ticks: u32,
    pub(crate) sync_commit_of_changes: bool,
    /// Membership changes that the state machine has applied, but that the node has not received
    /// yet. Only a run loop that omits `Duty::ApplyChangeFirst` delays these changes.
    pub(crate) late_changes: VecDeque<MembershipChange>,
    /// The commit groups that the run loop has reported to the current node.
    pub(crate) groups: Groups,
    /// Whether the node was allowed to apply unpersisted entries when it was last started.
    pub(crate) was_eager: bool,
    /// The observer that receives the events of the node.
    pub(crate) tap: Arc<Tap>,
    /// The options for recording the calls on the nodes of this machine, or `None` if they are not
    /// recorded.
    recording: Option<Options>,
    /// The recording of the current node.
    reel: Reel,
    /// The earlier nodes of this machine, with their recordings. Each start creates a new node.
    pub(crate) lives: Vec<Life<E>>,
}

/// The commit group of each member, and whether group commit is enabled.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Groups {
    pub(crate) in_force: bool,
    of: BTreeMap<NodeId, u64>,
    /// The witnesses that the node of this machine knows. Each key is a witness, and each value is
    /// the id of the node itself. The node counts a witness in the same commit group as itself, so
    /// `of(witness)` returns the group of the node.
    witnesses: BTreeMap<NodeId, NodeId>,
}

impl Groups {
    /// Assigns a member to a commit group. Group 0 removes the member from its group.
    pub(crate) fn assign(&mut self, member: NodeId, group: u64) {
        self.of.insert(member, group);
    }

    /// Records that the node `own` knows `witness` as a witness. The node then counts `witness` in
    /// the same commit group as itself.
    pub(crate) fn note_witness(&mut self, witness: NodeId, own: NodeId) {
        self.witnesses.insert(witness, own);
    }

    /// Returns the commit group of a member, or `None` if the member has no known group.
    pub(crate) fn of(&self, member: NodeId) -> Option<u64> {
        let member = self.witnesses.get(&member).unwrap_or(&member);
        self.of.get(member).copied().filter(|&group| group > 0)
    }
}

/// A recorded node, from its start to its stop or crash.
#[derive(Debug)]
pub struct Life<E: Embedder = Simulated> {
    /// The node at the end of the recording.
    pub node: RawNode<Witness<Unreliable<E::Store>>>,
    /// The recording. Read it with [`Recording::open`](crate::recorder::Recording::open).
    pub recording: Vec<u8>,
}

/// A file in memory that contains the recording of a node. All clones share the same content.
#[derive(Clone, Debug, Default)]
struct Reel(Arc<Mutex<Vec<u8>>>);

impl Reel {
    fn take(&self) -> Vec<u8> {
        std::mem::take(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

impl Write for Reel {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let mut reel = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        reel.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The settings of a simulated node. Each field corresponds to a setting of [`Config`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Settings {
    /// The seed of the random election timeouts. The default is 0.
    pub seed: u64,
    /// The number of ticks between two heartbeats of a leader. The default is 1.
    pub heartbeat_interval_ticks: u32,
    /// The minimum election timeout in ticks. The default is 10.
    pub election_timeout_ticks: u32,
    /// The exclusive upper bound of the election timeout in ticks. The default is `None`, which
    /// means twice the minimum.
    pub max_election_timeout_ticks: Option<u32>,
    /// Whether pre-vote is enabled. The default is `true`.
    pub pre_vote: bool,
    /// Whether check-quorum is enabled. The default is `true`.
    pub check_quorum: bool,
    /// The maximum size of the entries in one message, in bytes. The default is 1 MiB.
    pub max_message_bytes: u64,
    /// The maximum number of unacknowledged append messages to one peer. The default is 256.
    pub max_inflight_messages: usize,
    /// The maximum size of the unacknowledged entries to one peer, in bytes. The default is 16 MiB.
    pub max_inflight_bytes: u64,
    /// The maximum size of the uncommitted entries in a leader's log, in bytes. The default is 64
    /// MiB.
    pub max_uncommitted_bytes: u64,
    /// The maximum size of the committed entries in one `Ready`, in bytes. The default is 16 MiB.
    pub max_committed_bytes_per_ready: u64,
    /// The maximum size of the persisted entries that stay in memory, in bytes. The default is 16
    /// MiB.
    pub max_tail_bytes: u64,
    /// The priority of the node in elections, which is set at each start. The default is 0.
    pub priority: i64,
    /// Whether leaders may use leases to answer reads. The default is `false`.
    pub lease_reads: bool,
    /// The safety margin of a lease, in ticks. A lease lasts for the minimum election timeout minus
    /// this margin. The default is 2.
    pub lease_margin_ticks: u32,
    /// The maximum number of pending reads. The default is 4096.
    pub max_pending_reads: usize,
    /// The number of entries that may be applied before they are persisted. The default is 0.
    pub max_apply_unpersisted_entries: u64,
    /// Whether a leader sends a new commit index only together with the next entries or heartbeat.
    /// The default is `false`, which means that the leader sends a new commit index immediately.
    pub skip_commit_broadcast: bool,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            seed: 0,
            heartbeat_interval_ticks: 1,
            election_timeout_ticks: 10,
            max_election_timeout_ticks: None,
            pre_vote: true,
            check_quorum: true,
            max_message_bytes: 1 << 20,
            max_inflight_messages: 256,
            max_inflight_bytes: 16 << 20,
            max_uncommitted_bytes: 64 << 20,
            max_committed_bytes_per_ready: 16 << 20,
            max_tail_bytes: 16 << 20,
            priority: 0,
            lease_reads: false,
            lease_margin_ticks: 2,
            max_pending_reads: 4096,
            max_apply_unpersisted_entries: 0,
            skip_commit_broadcast: false,
        }
    }
}

impl Settings {
    /// Returns the exclusive upper bound of the election timeout.
    pub(crate) fn longest_timeout(&self) -> u32 {
        let double = self.election_timeout_ticks.saturating_mul(2);
        self.max_election_timeout_ticks.unwrap_or(double)
    }

    /// Combines two `Settings`: takes the timing and the election settings from `self`, and all
    /// other settings from `others`.
    pub(crate) fn with_limits_of(self, others: &Self) -> Self {
        Self {
            heartbeat_interval_ticks: self.heartbeat_interval_ticks,
            election_timeout_ticks: self.election_timeout_ticks,
            max_election_timeout_ticks: self.max_election_timeout_ticks,
            pre_vote: self.pre_vote,
            check_quorum: self.check_quorum,
            priority: self.priority,
            ..*others
        }
    }

    fn builder(&self, id: NodeId) -> ConfigBuilder {
        Config::builder(id)
            .seed(self.seed)
            .heartbeat_interval_ticks(self.heartbeat_interval_ticks)
            .election_timeout_ticks(self.election_timeout_ticks)
            .max_election_timeout_ticks(self.longest_timeout())
            .pre_vote(self.pre_vote)
            .check_quorum(self.check_quorum)
            .max_message_bytes(self.max_message_bytes)
            .max_inflight_messages(self.max_inflight_messages)
            .max_inflight_bytes(self.max_inflight_bytes)
            .max_uncommitted_bytes(self.max_uncommitted_bytes)
            .max_committed_bytes_per_ready(self.max_committed_bytes_per_ready)
            .max_tail_bytes(self.max_tail_bytes)
            .priority(self.priority)
            .lease_reads(self.lease_reads)
            .lease_margin_ticks(self.lease_margin_ticks)
            .max_pending_reads(self.max_pending_reads)
            .max_apply_unpersisted_entries(self.max_apply_unpersisted_entries)
            .skip_commit_broadcast(self.skip_commit_broadcast)
    }
}

impl<E: Embedder> Host<E> {
    /// Creates a machine that has never been started. `conf_state` contains the initial members of
    /// the cluster.
    pub(crate) fn new(
        id: NodeId,
        conf_state: &ConfState,
        machine: &MachineSetup,
        recording: Option<Options>,
    ) -> Self {
        let mut disk = Disk::new(conf_state);
        disk.fault = machine.fault;
        Self {
            id,
            incarnation: 0,
            node: None,
            kind: machine.kind,
            machine: disk.machine.clone(),
            disk,
            mode: machine.mode,
            prefers_drive: false,
            is_driven: false,
            power_failure: None,
            earlier_memberships: Vec::new(),
            busy: None,
            jobs: VecDeque::new(),
            persisted: 0,
            owed_ticks: 0,
            settings: machine.settings,
            is_lost: false,
            has_joined: false,
            omits: None,
            mistakes: Mistakes::default(),
            discarded_in: None,
            ticks_without_state: 0,
            has_quickest_order: false,
            is_witness: false,
            replays_members: false,
            lead_until_replaced: false,
            campaign_delay_ticks: 0,
            sync_commit_of_changes: true,
            late_changes: VecDeque::new(),
            groups: Groups::default(),
            was_eager: false,
            tap: Arc::default(),
            recording,
            reel: Reel::default(),
            lives: Vec::new(),
        }
    }

    /// Creates the machine that replaces this machine. It has a new id, an empty disk and the same
    /// settings.
    pub(crate) fn successor(&self, id: NodeId) -> Self {
        let machine = MachineSetup {
            kind: self.kind,
            settings: self.settings,
            mode: self.mode,
            fault: self.disk.fault,
        };
        Self {
            has_joined: true,
            replays_members: self.replays_members,
            prefers_drive: self.prefers_drive,
            has_quickest_order: self.has_quickest_order,
            ..Self::new(id, &ConfState::default(), &machine, self.recording)
        }
    }

    /// Returns a copy of a machine with almadia, which is not recorded. Its node reports to the
    /// same observer.
    pub(crate) fn copy(&self) -> Self {
        let mut node = self
            .node
            .as_ref()
            .and_then(Node::as_almadia)
            .map(Recorded::unrecorded_copy);
        // A `Ready` has no copy, so the run loop reports its write and its entries separately.
        if let (Some(node), Some(_), true) = (&mut node, &self.busy, self.jobs.is_empty()) {
            drop(node.applied(self.machine.applied_index()));
        }
        Self {
            node: node.map(|it| Node::Almadia(Box::new(it))),
            disk: self.disk.clone(),
            machine: self.machine.clone(),
            earlier_memberships: Vec::new(),
            busy: None,
            mode: if self.busy.is_some() {
                DiskMode::Asynchronous
            } else {
                self.mode
            },
            jobs: self.jobs.clone(),
            late_changes: self.late_changes.clone(),
            groups: self.groups.clone(),
            tap: Arc::clone(&self.tap),
            recording: None,
            reel: Reel::default(),
            lives: Vec::new(),
            ..*self
        }
    }

    /// Starts a node from the durable state of this machine. If `max_apply_unpersisted_entries` was
    /// not 0, the previous node may have applied entries that were then lost in a crash. A new node
    /// accepts this state only if its own setting is not 0. So if it refuses to start, this method
    /// changes the setting to 1 and tries again.
    pub(crate) fn start(&mut self) -> Result<(), String> {
        let result = match self.kind {
            Kind::Almadia => self.start_almadia().map_err(|error| error.to_string()),
            #[cfg(feature = "raft-rs")]
            Kind::RaftRs(embedding) => self.start_raft_rs(embedding),
            #[cfg(not(feature = "raft-rs"))]
            Kind::RaftRs(_) => {
                Err("this node requires the feature raft-rs of almadia-harness; enable it".into())
            }
        };
        result?;
        self.incarnation += 1;
        self.is_driven = self.can_drive();
        self.persisted = 0;
        self.was_eager = self.settings.max_apply_unpersisted_entries > 0;
        Ok(())
    }

    fn start_almadia(&mut self) -> Result<(), StartError> {
        match self.try_start() {
            Err(StartError::AppliedBeyondLog { .. } | StartError::AppliedDiffers { .. })
                if self.was_eager =>
            {
                self.settings.max_apply_unpersisted_entries = 1;
                self.try_start()
            }
            result => result,
        }
    }

    /// Returns a copy of the durable log for the next start. Resets the state machine to its
    /// durable state.
    fn storage(&mut self) -> Unreliable<E::Store> {
        self.machine = self.disk.machine.clone();
        let storage = Unreliable::new(self.disk.durable.clone());
        if self.mistakes.trusts_writes {
            storage.trust_writes();
        }
        storage
    }

    #[cfg(feature = "raft-rs")]
    fn start_raft_rs(&mut self, embedding: Embedding) -> Result<(), String> {
        let storage = self.storage();
        let start = Start {
            id: self.id,
            settings: &self.settings,
            embedding,
            applied: self.machine.position(),
            incarnation: self.incarnation,
        };
        let node = RaftRs::start(&start, storage)?;
        self.node = Some(Node::RaftRs(Box::new(node)));
        Ok(())
    }

    fn try_start(&mut self) -> Result<(), StartError> {
        let storage = self.storage();
        let mut builder = self.settings.builder(self.id);
        if !self.mistakes.omits_applied {
            builder = builder.applied(self.machine.position());
        }
        let config = builder
            .incarnation(u32::try_from(self.incarnation).unwrap_or(u32::MAX))
            .witness(self.is_witness)
            .membership_from_log(self.replays_members)
            .lead_until_replaced(self.lead_until_replaced)
            .campaign_delay_ticks(self.campaign_delay_ticks)
            .sync_commit_of_changes(self.sync_commit_of_changes)
            .build()
            .unwrap_or_else(|error| {
                panic!("the settings of node {} are invalid: {error}", self.id)
            });
        // Discard the recording of a start that the node rejected.
        self.reel.take();
        let tape = self.recording.map(|options| {
            // Writing to memory cannot fail.
            Tape::writer(self.reel.clone(), options).ok()
        });
        let tap = Arc::clone(&self.tap);
        let node = Recorded::with_observer(config, storage, tap, tape.flatten())?;
        self.node = Some(Node::Almadia(Box::new(node)));
        Ok(())
    }

    /// Returns whether the node has stopped permanently because its storage has failed.
    pub(crate) fn has_halted(&self) -> bool {
        self.node.as_ref().is_some_and(Node::has_halted)
    }

    /// Stops the node, and discards all data that is only in memory. If the node was recorded,
    /// keeps it with its recording.
    pub(crate) fn stop(&mut self) {
        self.disk.is_stalled = false;
        let node = self.node.take().and_then(Node::into_almadia);
        if let Some(node) = node.filter(|_| self.recording.is_some()) {
            let node = node.into_node();
            let recording = self.reel.take();
            self.lives.push(Life { node, recording });
        }
        self.busy = None;
        self.owed_ticks = 0;
        self.groups = Groups::default();
        self.jobs.clear();
        self.late_changes.clear();
        self.mistakes.awaits_refusal = false;
    }

    /// Deletes the state machine, also on the disk.
    pub(crate) fn discard_state(&mut self, term: Term) {
        self.machine.discard();
        self.disk.machine = self.disk.empty_machine();
        (self.discarded_in, self.ticks_without_state) = (Some(term), 0);
    }

    pub(crate) const fn lacks_state(&self) -> bool {
        self.discarded_in.is_some()
    }
}
