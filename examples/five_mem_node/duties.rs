//! What a node has done for it: sending, the disk, the state machine, answers and snapshots.
//!
//! Owns everything that `RawNode::drive` works through. Cannot call the node: what the transport has to
//! report is kept here until `node.rs` passes it on.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;
use std::sync::mpsc::{SendError, Sender};

use almadia::{
    Applied, Body, Command as Entry, Committed, ConfState, Duties, LogWrite, MemStorage, Message,
    NodeId, ReadState, Snapshot, SnapshotStatus, Storage, StorageError, TransferOutcome,
};
use almadia_harness::{SnapshotStage, What};

use crate::command::Command;
use crate::machine::{Outcome, StateMachine};
use crate::mail::{Answer, AnyError, Event, Input};
use crate::tracer::Tracer;

/// The state machine of a node, and its connections.
pub(crate) struct NodeDuties {
    id: NodeId,
    pub(crate) machine: StateMachine,
    /// The last entry that the state machine contains, and the members after it.
    pub(crate) applied: Applied,
    peers: BTreeMap<NodeId, Sender<Input>>,
    events: Sender<Event>,
    pub(crate) tracer: Tracer,
    /// The answers to applied commands since they were last taken.
    answers: Vec<Answer>,
    unreachable: BTreeSet<NodeId>,
    sent_snapshots: Vec<(NodeId, SnapshotStatus)>,
}

/// What the transport has to report to the node.
pub(crate) struct TransportReports {
    /// Peers that do not run.
    pub(crate) unreachable: BTreeSet<NodeId>,
    /// The receivers of snapshots, and whether they have them.
    pub(crate) snapshots: Vec<(NodeId, SnapshotStatus)>,
}

impl NodeDuties {
    /// Starts with the state machine of the last snapshot, or an empty one.
    pub(crate) fn new(
        id: NodeId,
        storage: &MemStorage,
        peers: BTreeMap<NodeId, Sender<Input>>,
        events: Sender<Event>,
        tracer: Tracer,
    ) -> Result<Self, AnyError> {
        let (machine, applied) = match storage.saved_snapshot() {
            Some(snapshot) => (
                StateMachine::from_snapshot(&snapshot.data)?,
                snapshot.applied(),
            ),
            None => {
                let first_members = storage.initial_state()?.conf_state;
                (StateMachine::default(), Applied::empty(first_members))
            }
        };
        Ok(Self {
            id,
            machine,
            applied,
            peers,
            events,
            tracer,
            answers: Vec::new(),
            unreachable: BTreeSet::new(),
            sent_snapshots: Vec::new(),
        })
    }

    pub(crate) fn connect(&mut self, peer: NodeId, inbox: Sender<Input>) {
        self.peers.insert(peer, inbox);
    }

    /// Sends a message. A peer that has stopped has dropped its end of the channel.
    pub(crate) fn send_one(&mut self, message: Message) {
        let to = message.to;
        let is_snapshot = matches!(message.body, Body::InstallSnapshot(_));
        self.tracer.sent(&message);
        let unsent = match self.peers.get(&to) {
            Some(inbox) => inbox.send(Input::Message(message)).err(),
            None => Some(SendError(Input::Message(message))),
        };
        let mut status = SnapshotStatus::Delivered;
        if let Some(SendError(Input::Message(message))) = unsent {
            self.tracer.lost(&message);
            self.peers.remove(&to);
            self.unreachable.insert(to);
            status = SnapshotStatus::Failed;
        }
        if is_snapshot {
            self.sent_snapshots.push((to, status));
        }
    }

    /// Takes what the transport has to report to the node.
    pub(crate) fn take_reports(&mut self) -> TransportReports {
        TransportReports {
            unreachable: take(&mut self.unreachable),
            snapshots: take(&mut self.sent_snapshots),
        }
    }

    /// Takes the answers to the commands that were applied since the last call.
    pub(crate) fn take_answers(&mut self) -> Vec<Answer> {
        take(&mut self.answers)
    }

    /// Sends an event to the main thread.
    pub(crate) fn tell(&self, event: Event) {
        // If the main thread has ended, no thread needs the event.
        let _ = self.events.send(event);
    }

    fn execute(&mut self, entry: &Entry<'_>) -> Result<(), AnyError> {
        let sequence = u64::from_be_bytes(entry.context.as_ref().try_into()?);
        let command = Command::parse(std::str::from_utf8(entry.data)?)?;
        if let Outcome::Done { answer } = self.machine.apply(sequence, command) {
            self.answers.push(Answer {
                sequence,
                text: answer,
            });
        }
        Ok(())
    }
}

fn failed(error: AnyError) -> StorageError {
    StorageError::Other(error.into())
}

impl Duties<MemStorage> for NodeDuties {
    fn send(&mut self, messages: &mut Vec<Message>) {
        for message in messages.drain(..) {
            self.send_one(message);
        }
    }

    fn persist(&mut self, log: &mut MemStorage, write: LogWrite<'_>) -> Result<(), StorageError> {
        self.tracer.persisted(self.id, &write);
        log.write(write)
    }

    /// Replaces the state machine by the leader's snapshot.
    fn restore(&mut self, _: &mut MemStorage, snapshot: &Snapshot) -> Result<(), StorageError> {
        self.machine = StateMachine::from_snapshot(&snapshot.data).map_err(failed)?;
        self.applied = snapshot.applied();
        let restored = What::Snapshot {
            stage: SnapshotStage::Restored,
            last_included: self.applied.id(),
            peer: None,
        };
        self.tracer.record(self.id, restored);
        self.tell(Event::SnapshotInstalled {
            node: self.id,
            index: self.applied.index(),
            members: snapshot.conf_state.clone(),
        });
        Ok(())
    }

    /// Applies commands. The state machine is in memory, so a restart continues from the last snapshot.
    fn apply(
        &mut self,
        _: &mut MemStorage,
        committed: &Committed<'_>,
        membership: Option<&ConfState>,
    ) -> Result<(), StorageError> {
        self.applied.advance_all(committed)?;
        for entry in committed.commands() {
            self.execute(&entry).map_err(failed)?;
        }
        if let Some(members) = membership {
            self.tell(Event::MembershipChanged {
                node: self.id,
                index: self.applied.index(),
                members: members.clone(),
            });
        }
        Ok(())
    }

    /// Answers a linearizable read from the state machine (Thesis 6.4). The client repeats a read that
    /// was dropped.
    fn answer_read(&mut self, read: ReadState) {
        if read.outcome.is_ok() {
            let commands = self.machine.last_sequence();
            self.tell(Event::ReadAnswered { commands });
        }
    }

    /// Saves a snapshot for a peer that needs entries from before the log's start.
    fn create_snapshot(&mut self, log: &mut MemStorage, mut snapshot: Snapshot) {
        snapshot.data = self.machine.to_snapshot().into();
        if let Err(error) = log.save_snapshot(snapshot) {
            eprintln!("node {} cannot save a snapshot: {error}", self.id);
        }
    }

    fn end_transfer(&mut self, outcome: TransferOutcome) {
        self.tell(Event::TransferEnded(outcome));
    }
}
