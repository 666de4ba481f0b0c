//! The run loop. It owns the Raft node and the state, and waits for neither a write nor a peer.

mod requests;

use std::collections::{HashMap, VecDeque};
use std::mem::take;
use std::sync::Arc;
use std::time::Duration;

use almadia::{
    Applied, ChangeError, Config, Entry, Event, LogIndex, Message, NodeId, Observer, Payload,
    RawNode, Ready, Snapshot, SnapshotStatus, StepError,
};
use anyhow::{Context, Result, ensure};
use prost::Message as _;
use tokio::sync::mpsc;
use tokio::time::MissedTickBehavior;

use crate::log::{Log, Write};
use crate::rpc::{Operation, Outcome, Reply};
use crate::server::{Identity, node_id};
use crate::state::State;
use crate::transport::Transport;
use crate::waiting::{Caller, Waiting};
use crate::writer::{self, Writes};

const TICK: Duration = Duration::from_millis(100);
/// A node stops if no write ends in this number of ticks. Otherwise its queues would grow without
/// a limit, and as a leader it would block its group.
const MAX_WRITE_TICKS: u32 = 600;
/// The least size of the entries between two regular snapshots.
const MIN_LOG_BYTES: u64 = 1 << 20;

pub enum Input {
    /// A message, and the address of its sender.
    Message(Message, String),
    Request(Operation, Caller),
    SnapshotSent(NodeId, SnapshotStatus),
}

pub struct Node {
    raft: RawNode<Arc<Log>>,
    state: State,
    /// The last entry that `state` contains, and the members after it.
    applied: Applied,
    waiting: Waiting,
    transport: Transport,
    /// The addresses that peers have sent with their messages.
    senders: HashMap<NodeId, String>,
    writes: Writes,
    written: mpsc::UnboundedReceiver<Result<u64>>,
    /// The `Ready`s that wait for their own write or for an earlier one, oldest first.
    unfinished: VecDeque<Box<Ready>>,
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
        Ok(Self {
            raft,
            state: State::decode(&*snapshot.data)?,
            applied: snapshot.applied(),
            snapshot_index: snapshot.last_included.index,
            snapshot_bytes: snapshot.data.len() as u64,
            log_bytes: 0,
            waiting: Waiting::default(),
            transport: Transport::new(identity.clone(), inputs),
            senders: HashMap::new(),
            writes,
            written,
            unfinished: VecDeque::new(),
        })
    }

    pub async fn run(mut self, mut queue: mpsc::Receiver<Input>) -> Result<()> {
        let mut ticks = tokio::time::interval(TICK);
        // After a pause, a burst of ticks would start a needless election. With leases, drop none.
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let (mut inputs, mut durable, mut write_ticks) = (Vec::new(), 0, 0);
        loop {
            tokio::select! {
                // Inputs that arrive together share one `Ready`.
                _ = queue.recv_many(&mut inputs, 256) => {
                    inputs.drain(..).try_for_each(|input| self.handle(input))?;
                }
                result = self.written.recv() => {
                    durable = result.context("the writer has ended")??;
                    write_ticks = 0;
                }
                _ = ticks.tick() => {
                    self.raft.tick()?;
                    self.waiting.forget_abandoned();
                    write_ticks += u32::from(self.unfinished.iter().any(|it| it.must_sync));
                    ensure!(write_ticks < MAX_WRITE_TICKS, "the disk does not respond");
                }
            }
            self.finish_readies(durable)?;
            self.begin_readies()?;
        }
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

    /// Takes the new work, and does all of it that need not wait for a write.
    fn begin_readies(&mut self) -> Result<()> {
        while let Some(mut ready) = self.raft.ready()? {
            self.send(ready.messages.drain(..));
            if ready.must_sync || ready.hard_state.is_some() {
                let write = Write::Ready {
                    snapshot: ready.snapshot.as_deref().cloned(),
                    entries: take(&mut ready.entries),
                    hard_state: ready.hard_state,
                    must_sync: ready.must_sync,
                };
                self.write(ready.number, write);
            }
            for entry in take(&mut ready.committed_entries).iter().flatten() {
                self.apply(entry)?;
            }
            for read in &ready.read_states {
                self.waiting.answer_read(read, &self.state);
            }
            self.snapshot_if_due(&ready);
            // This program requests no transfers, so `transfer_outcomes` is empty.
            self.unfinished.push_back(ready);
        }
        Ok(())
    }

    /// Does the work that has waited for the writes up to the `Ready` with the number `durable`.
    fn finish_readies(&mut self, durable: u64) -> Result<()> {
        // A `Ready` without `must_sync` waits only for those before it.
        let is_finished = |ready: &Ready| ready.number <= durable || !ready.must_sync;
        while self.unfinished.front().is_some_and(|it| is_finished(it))
            && let Some(mut ready) = self.unfinished.pop_front()
        {
            self.raft.persisted(ready.number)?;
            self.send(ready.messages_after_persist.drain(..));
            if let Some(snapshot) = &ready.snapshot {
                self.restore(snapshot)?;
            }
            self.raft.recycle(ready);
        }
        Ok(())
    }

    fn write(&self, number: u64, write: Write) {
        // If the writer has ended, `run` receives the reason.
        drop(self.writes.send((number, write)));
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
            Payload::Data(data) => self.state.apply(data)?,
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
        self.waiting.entry_applied(entry.id, &reply);
        Ok(self.raft.applied(entry.index())?)
    }

    fn restore(&mut self, snapshot: &Snapshot) -> Result<()> {
        self.state = State::decode(&*snapshot.data)?;
        self.applied = snapshot.applied();
        self.note_snapshot(snapshot);
        self.waiting.snapshot_restored(self.applied.id());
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
            self.write(ready.number, Write::Compact(self.snapshot_index));
            self.note_snapshot(&snapshot);
            self.write(ready.number, Write::Snapshot(snapshot));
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
