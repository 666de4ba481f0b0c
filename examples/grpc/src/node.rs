//! The run loop. It owns the Raft node and the state, and waits for neither a write nor a peer.

mod ending;
mod requests;

use std::collections::HashMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use almadia::{
    Applied, ChangeError, Config, Entry, Event, LogIndex, Message, NodeId, Observer, Payload,
    RawNode, Ready, Replies, Snapshot, SnapshotStatus, StepError, Ticket,
};
use anyhow::{Context, Result};
use prost::Message as _;
use tokio::sync::{mpsc, oneshot};
use tokio::time::MissedTickBehavior;

use self::requests::answer;
use crate::log::{Log, Write};
use crate::rpc::{Operation, Outcome, Reply};
use crate::server::{Identity, Limits, node_id};
use crate::state::State;
use crate::transport::Transport;
use crate::writer::{self, Writes};

const TICK: Duration = Duration::from_millis(100);
/// The least size of the entries between two regular snapshots.
const MIN_LOG_BYTES: u64 = 1 << 20;

pub type Caller = oneshot::Sender<Reply>;

pub enum Input {
    /// A message, and the address of its sender.
    Message(Message, String),
    Request(Operation, Caller),
    SnapshotSent(NodeId, SnapshotStatus),
}

pub struct Node {
    raft: RawNode<Arc<Log>>,
    limits: Limits,
    state: State,
    state_bytes: u64,
    /// The last entry that `state` contains, and the members after it.
    applied: Applied,
    /// The callers of the proposals, and those of the reads with their keys.
    replies: Replies<Caller, (String, Caller)>,
    transport: Transport,
    /// The addresses that peers have sent with their messages.
    senders: HashMap<NodeId, String>,
    writes: Writes,
    written: mpsc::UnboundedReceiver<Result<Vec<Ticket>>>,
    /// The number of tickets that the writer has, and the time since it has last reported.
    unwritten: usize,
    disk_wait: Duration,
    /// The time since the request to shut down.
    shutdown_wait: Option<Duration>,
    /// The last index and the size of the latest snapshot, which may not be written yet.
    snapshot_index: LogIndex,
    snapshot_bytes: u64,
    /// The size of the entries that were applied after that snapshot.
    log_bytes: u64,
}

impl Node {
    pub fn start(
        log: Arc<Log>,
        identity: &Arc<Identity>,
        limits: Limits,
        inputs: mpsc::Sender<Input>,
    ) -> Result<Self> {
        // The stored snapshot can be one that the previous process has never restored.
        let snapshot = log.latest_snapshot()?;
        let config = Config::builder(node_id(identity.id)?)
            .applied(snapshot.applied())
            .incarnation(log.starts)
            .build()?;
        let raft = RawNode::with_observer(config, log.clone(), Arc::new(Printer))?;
        let (writes, written) = writer::start(log);
        let state = State::decode(&*snapshot.data)?;
        Ok(Self {
            raft,
            limits,
            state_bytes: state.bytes(),
            state,
            applied: snapshot.applied(),
            snapshot_index: snapshot.last_included.index,
            snapshot_bytes: snapshot.data.len() as u64,
            log_bytes: 0,
            replies: Replies::new(),
            transport: Transport::new(identity.clone(), inputs),
            senders: HashMap::new(),
            writes,
            written,
            unwritten: 0,
            disk_wait: Duration::ZERO,
            shutdown_wait: None,
        })
    }

    pub async fn run(
        mut self,
        mut queue: mpsc::Receiver<Input>,
        shutdown: impl Future<Output = ()>,
    ) -> Result<()> {
        let mut ticks = tokio::time::interval(TICK);
        // After a pause, a burst of ticks would start a needless election. With leases, drop none.
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let (mut inputs, mut shutdown) = (Vec::new(), pin!(shutdown));
        while !self.has_ended() {
            tokio::select! {
                // Inputs that arrive together share one `Ready`.
                _ = queue.recv_many(&mut inputs, 256) => {
                    inputs.drain(..).try_for_each(|input| self.handle(input))?;
                }
                result = self.written.recv() => {
                    self.finish_writes(result.context("the writer has ended")??)?;
                }
                _ = ticks.tick() => self.tick()?,
                () = &mut shutdown, if self.shutdown_wait.is_none() => {
                    self.shutdown_wait = Some(Duration::ZERO);
                }
            }
            self.handle_readies()?;
        }
        self.close(queue).await
    }

    fn tick(&mut self) -> Result<()> {
        self.raft.tick()?;
        // A node that is cut off would keep the callers that have left.
        self.replies
            .retain(|it| !it.is_closed(), |it| !it.1.is_closed());
        self.watch()
    }

    fn handle(&mut self, input: Input) -> Result<()> {
        match input {
            Input::Message(message, sender) => {
                self.senders.insert(message.from, sender);
                self.step(message)?;
            }
            Input::Request(operation, caller) => self.request(operation, caller),
            Input::SnapshotSent(peer, status) => self.raft.report_snapshot(peer, status),
        }
        Ok(())
    }

    fn step(&mut self, message: Message) -> Result<()> {
        match self.raft.step(message) {
            Ok(()) => {}
            Err(StepError::Halted(halted)) => return Err(halted.into()),
            Err(error) if error.is_routine() => {}
            Err(error) => {
                eprintln!("rejected a message: {error}");
                self.send(error.into_reply());
            }
        }
        Ok(())
    }

    /// Queues each write, and does all other work at once.
    fn handle_readies(&mut self) -> Result<()> {
        while let Some(mut ready) = self.raft.ready()? {
            if let Some(write) = self.raft.take_write(&mut ready)? {
                let data = Write::Ready {
                    snapshot: write.snapshot().cloned(),
                    entries: write.entries,
                    hard_state: write.hard_state,
                };
                self.write(data, Some(write.ticket));
            }
            self.send(ready.messages.drain(..));
            for entry in ready.committed_entries.iter().flatten() {
                self.apply(entry)?;
            }
            ready.read_states.iter().for_each(|it| self.answer_read(it));
            self.snapshot_if_due(&ready);
            // `watch` repeats a failed transfer, so it needs no `transfer_outcomes`.
            self.raft.recycle(ready);
        }
        Ok(())
    }

    /// Does the work that has waited for these writes.
    fn finish_writes(&mut self, tickets: Vec<Ticket>) -> Result<()> {
        self.unwritten -= tickets.len();
        self.disk_wait = Duration::ZERO;
        let mut messages = Vec::new();
        for ticket in tickets {
            if let Some(snapshot) = self.raft.written(ticket, &mut messages)? {
                self.restore(&snapshot)?;
            }
        }
        self.send(messages);
        Ok(())
    }

    fn write(&mut self, write: Write, ticket: Option<Ticket>) {
        self.unwritten += usize::from(ticket.is_some());
        // If the writer has ended, `run` receives the reason.
        drop(self.writes.send((write, ticket)));
    }

    fn address(&self, id: NodeId) -> Option<&String> {
        self.state
            .addresses
            .get(&id.get())
            .or(self.senders.get(&id))
    }

    fn send(&mut self, messages: impl IntoIterator<Item = Message>) {
        for message in messages {
            // A leader has the address of each member, so no snapshot is dropped here.
            let (peer, address) = (message.to, self.address(message.to).cloned());
            if !address.is_some_and(|address| self.transport.send(&address, message)) {
                self.raft.report_unreachable(peer);
            }
        }
    }

    fn apply(&mut self, entry: &Entry) -> Result<()> {
        self.applied.advance(entry)?;
        let mut reply = Reply::done(None);
        match &entry.payload {
            Payload::Data(data) if data.is_empty() => {} // The first entry of a new leader.
            Payload::Data(data) => self.state.apply(data, &mut self.state_bytes)?,
            Payload::Change(change) => match self.raft.apply_conf_change(change) {
                Ok(_) => {
                    self.state.change_members(change)?;
                    self.transport.close_streams();
                }
                // All nodes refuse this change, so the entry has no effect.
                Err(ChangeError::Membership(why)) => reply = Reply::failed(Outcome::Invalid, why),
                Err(error) => return Err(error.into()),
            },
        }
        self.log_bytes += entry.size_bytes();
        for (caller, outcome) in self.replies.applied(entry.id) {
            answer(caller, reply.if_applied(outcome));
        }
        Ok(self.raft.applied(entry.index())?)
    }

    fn restore(&mut self, snapshot: &Snapshot) -> Result<()> {
        self.state = State::decode(&*snapshot.data)?;
        self.state_bytes = self.state.bytes();
        self.applied = snapshot.applied();
        self.note_snapshot(snapshot);
        for (caller, outcome) in self.replies.restored(self.applied.id()) {
            answer(caller, Reply::default().if_applied(outcome));
        }
        eprintln!("restored a snapshot of {} bytes", snapshot.data.len());
        Ok(self.raft.applied(self.applied.index())?)
    }

    fn snapshot_if_due(&mut self, ready: &Ready) {
        // The node repeats its request until the snapshot is written.
        let new_indexes = self.snapshot_index.next()..=self.applied.index();
        let is_wanted = ready
            .snapshot_wanted
            .is_some_and(|it| new_indexes.contains(&it));
        // The interval grows with the state, so that snapshots write about as much as the log.
        if is_wanted || self.log_bytes > self.snapshot_bytes.max(MIN_LOG_BYTES) {
            let snapshot = self.applied.snapshot(self.state.encode_to_vec());
            // The entries after the previous snapshot stay, for peers that are a little behind.
            self.write(Write::Compact(self.snapshot_index), None);
            self.note_snapshot(&snapshot);
            self.write(Write::Snapshot(snapshot), None);
        }
    }

    fn note_snapshot(&mut self, snapshot: &Snapshot) {
        self.snapshot_index = snapshot.last_included.index;
        self.snapshot_bytes = snapshot.data.len() as u64;
        self.log_bytes = 0;
    }
}

struct Printer;

impl Observer for Printer {
    fn on_event(&self, node: NodeId, event: &Event<'_>) {
        // `Node::step` decides which of these matter.
        if !matches!(event, Event::MessageRefused { .. }) {
            eprintln!("node {node}: {event:?}");
        }
    }
}
