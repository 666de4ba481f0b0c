//! One node on its thread: its run loop, and what it is told.
//!
//! Owns the inputs and the clock of a `RawNode`. What the node has done for it is in `duties.rs`. Shares
//! nothing with other threads: all that comes in is an [`Input`], and all that goes out a message or an
//! [`Event`]. Read first: `single_mem_node.rs`.

use std::collections::BTreeMap;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender};
use std::time::{Duration, Instant};

use almadia::{
    Config, LogIndex, MemStorage, Message, NodeId, ProposeError, RawNode, RoleKind, StepError, Term,
};
use almadia_harness::What;

use crate::duties::NodeDuties;
use crate::mail::{AnyError, Event, Input, Report, Request};
use crate::tracer::Tracer;

/// The length of a tick.
const TICK: Duration = Duration::from_millis(5);

/// The most inputs taken before the node is asked what it wants done.
const MAX_INPUTS_AT_ONCE: usize = 8;

/// The client numbers its commands from 1, so a command with this number has no effect.
const NO_SEQUENCE: u64 = 0;

/// Everything that a node has in memory. All of it but the storage is lost when it stops.
pub(crate) struct Node {
    raft: RawNode<MemStorage>,
    duties: NodeDuties,
    inbox: Receiver<Input>,
    /// The term whose leadership has been announced.
    announced: Option<Term>,
}

impl Node {
    /// Starts a node from its disk: the state machine is the last snapshot, and the log goes on
    /// from there. `incarnation` is a number that no earlier start of this node has had.
    pub(crate) fn start(
        id: NodeId,
        incarnation: u32,
        storage: MemStorage,
        inbox: Receiver<Input>,
        peers: BTreeMap<NodeId, Sender<Input>>,
        events: Sender<Event>,
        tracer: Tracer,
    ) -> Result<Self, AnyError> {
        let duties = NodeDuties::new(id, &storage, peers, events, tracer)?;
        let config = Config::builder(id)
            .heartbeat_interval_ticks(2)
            .election_timeout_ticks(20)
            .max_election_timeout_ticks(40)
            .applied(duties.applied.clone())
            .incarnation(incarnation)
            .seed(42)
            .build()?;
        let raft = match duties.tracer.observer() {
            None => RawNode::new(config, storage)?,
            Some(observer) => RawNode::with_observer(config, storage, observer)?,
        };
        duties.tracer.started(&raft);
        Ok(Self {
            raft,
            duties,
            inbox,
            announced: None,
        })
    }

    /// Runs until told to stop, and returns the disk. What was not written by then is lost.
    pub(crate) fn run(mut self) -> Result<MemStorage, AnyError> {
        let mut next_tick = Instant::now() + TICK;
        while self.take_inputs(next_tick)? {
            if Instant::now() >= next_tick {
                self.raft.tick()?;
                // A thread that was kept from running does not make up for lost ticks.
                next_tick = Instant::now() + TICK;
            }
            self.raft.drive(&mut self.duties)?;
            self.report_transport();
            self.duties.tracer.observe(&self.raft);
            self.tell_client();
        }
        Ok(self.raft.into_storage())
    }

    /// Waits for inputs until `deadline`, and takes those that are there. Returns whether to go on.
    fn take_inputs(&mut self, deadline: Instant) -> Result<bool, AnyError> {
        let timeout = deadline.saturating_duration_since(Instant::now());
        let first = match self.inbox.recv_timeout(timeout) {
            Ok(input) => input,
            Err(RecvTimeoutError::Timeout) => return Ok(true),
            Err(RecvTimeoutError::Disconnected) => return Ok(false),
        };
        if !self.take_input(first)? {
            return Ok(false);
        }
        for _ in 1..MAX_INPUTS_AT_ONCE {
            let Ok(input) = self.inbox.try_recv() else {
                break;
            };
            if !self.take_input(input)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn take_input(&mut self, input: Input) -> Result<bool, AnyError> {
        match input {
            Input::Message(message) => self.step(message)?,
            Input::Propose(requests) => self.propose(requests),
            // If one of these is refused, whoever wanted it sees nothing come of it.
            Input::ProposeNothing => drop(
                self.raft
                    .propose(NO_SEQUENCE.to_be_bytes().to_vec(), "get nothing"),
            ),
            Input::ChangeMembership(change) => drop(self.raft.propose_conf_change("", change)),
            Input::Read => drop(self.raft.read_index("")),
            Input::TransferLeader { transferee } => self.transfer_leader(transferee),
            Input::Connect { peer, inbox } => {
                self.duties.connect(peer, inbox);
            }
            Input::Compact => self.compact()?,
            Input::Report { with_state } => self.report(with_state),
            Input::Stop => return Ok(false),
        }
        Ok(true)
    }

    /// Hands a peer's message to the node. A bad message is worth a line, and nothing more.
    fn step(&mut self, message: Message) -> Result<(), AnyError> {
        self.duties.tracer.delivered(&message);
        match self.raft.step(message) {
            Ok(()) => Ok(()),
            Err(StepError::Halted(halted)) => Err(halted.into()),
            // The last words of a node that was removed.
            Err(StepError::NotAMember { .. }) => Ok(()),
            Err(error) => {
                eprintln!("node {} rejected a message: {error}", self.raft.id());
                if let Some(reply) = error.into_reply() {
                    self.duties.send_one(reply);
                }
                Ok(())
            }
        }
    }

    /// Puts the client's commands into the log, up to the first that is not taken: because another
    /// node leads, because leadership is being transferred, or because too much is uncommitted.
    fn propose(&mut self, requests: Vec<Request>) {
        for Request { sequence, command } in requests {
            let context = sequence.to_be_bytes().to_vec();
            if let Err(error) = self.raft.propose(context, command) {
                let leader = if let ProposeError::NotLeader { leader } = error {
                    leader.map(|leader| (leader, self.raft.current_term()))
                } else {
                    None
                };
                let node = self.raft.id();
                self.duties.tell(Event::Refused { node, leader });
                return;
            }
        }
    }

    /// Begins to hand leadership over. `NodeDuties::end_transfer` receives the result.
    fn transfer_leader(&mut self, transferee: NodeId) {
        if let Err(error) = self.raft.transfer_leader(transferee) {
            let reason = error.to_string();
            self.duties.tell(Event::TransferRefused { reason });
        }
    }

    /// Reports to the node which messages were lost, and which snapshots have arrived.
    fn report_transport(&mut self) {
        let reports = self.duties.take_reports();
        for peer in reports.unreachable {
            self.raft.report_unreachable(peer);
        }
        for (peer, status) in reports.snapshots {
            self.raft.report_snapshot(peer, status);
        }
    }

    /// Saves a snapshot, then forgets the log that it covers.
    fn compact(&mut self) -> Result<(), AnyError> {
        let applied = &self.duties.applied;
        let through = applied.index();
        if through > LogIndex::ZERO {
            let snapshot = applied.snapshot(self.duties.machine.to_snapshot());
            let storage = self.raft.storage_mut();
            storage.save_snapshot(snapshot)?;
            storage.compact(through)?;
        }
        let node = self.raft.id();
        self.duties.tracer.record(node, What::Compacted { through });
        self.duties.tell(Event::Compacted { node, through });
        Ok(())
    }

    fn report(&self, with_state: bool) {
        self.duties.tell(Event::Report(Report {
            node: self.raft.id(),
            role: self.raft.role(),
            term: self.raft.current_term(),
            commit_index: self.raft.commit_index(),
            applied: self.duties.applied.index(),
            state: with_state.then(|| self.duties.machine.clone()),
        }));
    }

    /// Announces a new leadership first, so that the client knows whom the answers come from.
    fn tell_client(&mut self) {
        let term = self.raft.current_term();
        if self.raft.role() == RoleKind::Leader && self.announced != Some(term) {
            self.announced = Some(term);
            let node = self.raft.id();
            self.duties.tell(Event::Leading { node, term });
        }
        // Only the leader answers. If it stops before that, the client asks the next leader.
        let answers = self.duties.take_answers();
        if self.raft.role() == RoleKind::Leader && !answers.is_empty() {
            let node = self.raft.id();
            self.duties.tell(Event::Answers { node, answers });
        }
    }
}
