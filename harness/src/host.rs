//! One simulated machine: a node, its disk, its state machine, and the work that the state machine
//! still has to do.
//!
//! Owns the decision which data a crash loses, and which data a node reads when it starts. Must not
//! depend on the network or on other machines. The run loop is in `cluster/drive.rs`.

use std::collections::{BTreeMap, VecDeque};
use std::io::{self, Write};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use almadia::{ConfState, Event, Observer, Term};
use almadia::{
    Entries, LogIndex, Membership, MembershipChange, NodeId, RawNode, Snapshot, StartError,
};

use crate::dice::Dice;
use crate::disk::{Disk, EmbedderFault};
use crate::duty::Duty;
use crate::embedder::{Embedder, Simulated};
#[cfg(feature = "raft-rs")]
use crate::kind::Embedding;
use crate::kind::Kind;
use crate::mistake::Mistakes;
use crate::node::Node;
use crate::output::Batch;
use crate::profile::{Mix, Profile};
#[cfg(feature = "raft-rs")]
use crate::raft_rs::{RaftRs, Start};
use crate::recorder::{Options, Recorded, Tape, Witness};
use crate::settings::Settings;
use crate::state_machine::StateMachine;
use crate::trace::What;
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
    pub(crate) fn take(&self) -> Vec<u8> {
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

/// The initial setup of one machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MachineSetup {
    /// The implementation that the machine runs.
    pub kind: Kind,
    /// The settings of the node.
    pub settings: Settings,
    /// The way in which the run loop writes to the disk.
    pub mode: DiskMode,
    /// The fault of the run loop or the disk.
    pub fault: EmbedderFault,
}

impl MachineSetup {
    /// Returns a random machine for the given profile.
    pub(crate) fn random(settings: Settings, profile: &Profile, dice: &mut Dice) -> Self {
        let mut settings = settings;
        if dice.chance(profile.priority) {
            settings.priority = i64::try_from(dice.below(3)).unwrap_or(0);
        }
        let mode = if dice.chance(profile.asynchronous) {
            DiskMode::Asynchronous
        } else {
            DiskMode::Synchronous
        };
        let Mix {
            raft_rs, embedding, ..
        } = profile.mix;
        let kind = if dice.chance(raft_rs) {
            Kind::RaftRs(embedding)
        } else {
            Kind::Almadia
        };
        Self {
            kind,
            settings,
            mode,
            fault: profile.fault,
        }
    }
}

/// A planned power failure during a write of a node that uses `drive`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PowerFailure {
    /// A countdown to the power failure. Each call of `drive` that writes data reduces it by one.
    /// When it is 0, the power fails during the next write.
    pub(crate) writes_left: u64,
    /// Whether the disk completes the write that the power failure interrupts. A completed write
    /// survives the crash if the node has requested an fsync for it. All other interrupted writes
    /// are lost.
    pub(crate) is_durable: bool,
}

impl PowerFailure {
    /// Loses the next write.
    pub(crate) const NEXT_WRITE: Self = Self {
        writes_left: 0,
        is_durable: false,
    };
}

/// Collects the events that a node reports during a call. The cluster records them after the call.
#[derive(Debug, Default)]
pub(crate) struct Tap {
    /// The collected events, or `None` if the run is not recorded.
    told: Mutex<Option<Vec<What>>>,
    /// The first collected event that reports a fault of the run loop.
    report: Mutex<Option<String>>,
    /// Whether `report` contains an event. This flag makes the check cheap.
    has_report: AtomicBool,
}

impl Tap {
    pub(crate) fn open(&self) {
        self.lock().get_or_insert_default();
    }

    pub(crate) fn close(&self) {
        *self.lock() = None;
    }

    pub(crate) fn take(&self) -> Vec<What> {
        self.lock().as_mut().map(std::mem::take).unwrap_or_default()
    }

    /// Discards the collected events. Call this after a trial on a clone, because a clone reports
    /// its events to the observer of the original node.
    pub(crate) fn forget(&self) {
        drop(self.take());
        drop(self.take_report());
    }

    /// Returns the first fault of the run loop that the node has reported since the last call of
    /// this method. Returns `None` if there was no report.
    pub(crate) fn take_report(&self) -> Option<String> {
        if !self.has_report.swap(false, Ordering::Relaxed) {
            return None;
        }
        let mut report = self.report.lock().unwrap_or_else(PoisonError::into_inner);
        report.take()
    }

    /// Locks the list of events. A panic of a node does not damage this list, so a poisoned lock
    /// can still be used.
    fn lock(&self) -> MutexGuard<'_, Option<Vec<What>>> {
        self.told.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Observer for Tap {
    fn on_event(&self, _: NodeId, event: &Event<'_>) {
        if let Event::ChangeOverdue { .. } = event {
            let mut report = self.report.lock().unwrap_or_else(PoisonError::into_inner);
            report.get_or_insert_with(|| format!("{event:?}"));
            self.has_report.store(true, Ordering::Relaxed);
        }
        if let Some(told) = &mut *self.lock() {
            told.push(What::told(event));
        }
    }
}
