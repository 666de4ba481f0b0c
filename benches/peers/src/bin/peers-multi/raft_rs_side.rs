//! raft-rs with raft-engine, in the manner of TiKV: asynchronous `Ready`s, and one thread that writes
//! the batches of all groups with one fsync.
//!
//! Where there is a choice, this side does the least work. A group that makes progress or has
//! nothing to do gets no ticks, and nothing watches for failed machines. The hard state is written
//! only with a new term or vote. The proposals that wait for a group enter it in one message.

use std::collections::VecDeque;
use std::mem::{replace, take};
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread;
use std::time::Duration;

use bytes::Bytes;
use protobuf::{CodedInputStream, CodedOutputStream, Message as _};
use raft::eraftpb::{ConfState, Entry, HardState, Message, MessageType, Snapshot};
use raft::{Config, GetEntriesContext, RaftState, RawNode, StateRole, Storage, StorageError};
use raft_engine::{Command, Engine, LogBatch, MessageExt, ReadableSize};
use rustc_hash::FxHashMap;

use crate::Result;
use crate::node::{Frames, Input, MACHINES, Place, Side, State, spawn};

/// As in TiKV, a node has a tick of one second, and is compacted when it has 50 needless entries.
const TICKS_PER_SECOND: u64 = 10;
const COMPACTION_ENTRIES: u64 = 50;
const PURGE_INTERVAL: Duration = Duration::from_secs(10);
/// The first elections have about the same pace as those of almadia.
const CAMPAIGNS_PER_TICK: usize = 333;

struct Indexed;

impl MessageExt for Indexed {
    type Entry = Entry;

    fn index(entry: &Entry) -> u64 {
        entry.index
    }
}

fn members() -> ConfState {
    ConfState::from((1..=MACHINES, []))
}

/// The log of a group. Its cache has each entry that is not applied, or that a follower lacks.
struct Store {
    engine: Arc<Engine>,
    group: u64,
    cache: VecDeque<Entry>,
    /// The index and the term of the last compacted entry, and of the one before the cache.
    compacted: (u64, u64),
    evicted: (u64, u64),
}

impl Store {
    fn append(&mut self, entries: Vec<Entry>) {
        if let Some(first) = entries.first() {
            (self.cache).truncate((first.index - self.evicted.0 - 1) as usize);
            self.cache.extend(entries);
        }
    }

    fn evict(&mut self, through: u64) {
        while self.evicted.0 < through {
            let Some(entry) = self.cache.pop_front() else {
                break;
            };
            self.evicted = (entry.index, entry.term);
        }
    }

    fn read(&self, index: u64) -> raft::Result<Entry> {
        let entry = self.engine.get_entry::<Indexed>(self.group, index);
        let entry = entry.map_err(|it| StorageError::Other(it.into()))?;
        Ok(entry.ok_or(StorageError::Compacted)?)
    }
}

impl Storage for Store {
    fn initial_state(&self) -> raft::Result<RaftState> {
        Ok(RaftState::new(HardState::default(), members()))
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        _: GetEntriesContext,
    ) -> raft::Result<Vec<Entry>> {
        let (first, mut entries) = (self.evicted.0 + 1, Vec::new());
        for index in low..high.min(first) {
            entries.push(self.read(index)?);
        }
        let at = |index: u64| index.saturating_sub(first) as usize;
        entries.extend(self.cache.range(at(low)..at(high)).cloned());
        raft::util::limit_size(&mut entries, max_size.into());
        Ok(entries)
    }

    fn term(&self, index: u64) -> raft::Result<u64> {
        match index.checked_sub(self.evicted.0 + 1) {
            Some(at) => Ok((self
                .cache
                .get(at as usize)
                .ok_or(StorageError::Unavailable)?)
            .term),
            None if index == self.evicted.0 => Ok(self.evicted.1),
            None if index == self.compacted.0 => Ok(self.compacted.1),
            None => Ok(self.read(index)?.term),
        }
    }

    fn first_index(&self) -> raft::Result<u64> {
        Ok(self.compacted.0 + 1)
    }

    fn last_index(&self) -> raft::Result<u64> {
        Ok(self.evicted.0 + self.cache.len() as u64)
    }

    fn snapshot(&self, _: u64, _: u64) -> raft::Result<Snapshot> {
        panic!("a replica of group {} is too far behind", self.group);
    }
}

/// One write of a worker, and what waits for it.
#[derive(Default)]
pub(crate) struct Batch {
    log: LogBatch,
    /// Groups, each with the number of a `Ready`.
    readies: Vec<(u64, u64)>,
    frames: Frames,
}

type Job = (Batch, Sender<Input<Batch>>);

fn write_batches(engine: &Engine, jobs: &Receiver<Job>) -> Result {
    while let Ok(mut first) = jobs.recv() {
        let mut others = Vec::from_iter(jobs.try_iter());
        for (batch, _) in &mut others {
            first.0.log.merge(&mut batch.log)?;
        }
        engine.write(&mut first.0.log, true)?;
        for (batch, inbox) in [first].into_iter().chain(others) {
            drop(inbox.send(Input::Written(batch)));
        }
    }
    Ok(())
}

fn encode(group: u64, messages: Vec<Message>, frames: &mut Frames) -> Result {
    for message in messages {
        let (frame, size) = (&mut frames[message.to as usize - 1], message.compute_size());
        frame.reserve(size as usize + 16);
        let mut output = CodedOutputStream::vec(frame);
        output.write_raw_varint64(group)?;
        output.write_raw_varint32(size)?;
        message.write_to_with_cached_sizes(&mut output)?;
        output.flush()?;
    }
    Ok(())
}

struct Replica {
    node: RawNode<Store>,
    proposals: Vec<Entry>,
    /// The index and the term of each write whose client waits.
    callers: VecDeque<(u64, u64)>,
    /// The stored term and vote.
    vote: (u64, u64),
    /// The number of its `Ready`s that wait for the log.
    writing: u32,
    is_touched: bool,
    is_awake: bool,
    /// Whether it has applied an entry since the last tick.
    has_progressed: bool,
}

impl Replica {
    fn is_leader(&self) -> bool {
        self.node.raft.state == StateRole::Leader
    }

    /// Returns the last entry that neither this replica nor one of its followers needs.
    fn needless(&self) -> u64 {
        let raft = &self.node.raft;
        match self.is_leader() {
            true => (raft.prs().iter()).fold(raft.raft_log.applied, |a, it| a.min(it.1.matched)),
            false => raft.raft_log.applied,
        }
    }

    fn propose(&mut self) -> Result {
        let (raft, mut message) = (&mut self.node.raft, Message::default());
        let (last, count) = (raft.raft_log.last_index(), self.proposals.len() as u64);
        (self.callers).extend((1..=count).map(|it| (last + it, raft.term)));
        (message.msg_type, message.from) = (MessageType::MsgPropose, raft.id);
        message.entries = take(&mut self.proposals).into();
        Ok(raft.step(message)?)
    }

    fn handle_ready(&mut self, batch: &mut Batch, state: &mut State, out: &mut Frames) -> Result {
        let (group, mut ready) = (self.node.store().group, self.node.ready());
        encode(group, ready.take_messages(), out)?;
        let committed = ready.take_committed_entries();
        for entry in committed.iter().filter(|it| !it.data.is_empty()) {
            let is_own = self.callers.front() == Some(&(entry.index, entry.term));
            if is_own {
                self.callers.pop_front();
            }
            state.apply(group, &entry.data, is_own);
        }
        batch.log.add_entries::<Indexed>(group, ready.entries())?;
        self.node.mut_store().append(ready.take_entries());
        if let Some(hard) = ready.hs().filter(|it| (it.term, it.vote) != self.vote) {
            self.vote = (hard.term, hard.vote);
            batch.log.put_message(group, b"h".into(), hard)?;
        }
        let (number, messages) = (ready.number(), ready.take_persisted_messages());
        let waits = ready.must_sync() || (self.writing > 0 && !messages.is_empty());
        self.node.advance_append_async(ready);
        encode(group, messages, if waits { &mut batch.frames } else { out })?;
        if waits {
            self.writing += 1;
            batch.readies.push((group, number));
        } else if self.writing == 0 {
            self.node.on_persist_ready(number);
        }
        if let Some(last) = committed.last() {
            self.node.advance_apply_to(last.index);
            self.has_progressed = true;
            let needless = self.needless();
            self.node.mut_store().evict(needless);
        }
        Ok(())
    }

    /// Compacts the log. Without progress, ticks the node or lets it hibernate. Returns whether
    /// it can have a `Ready`.
    fn tick(&mut self, log: &mut LogBatch) -> bool {
        let needless = self.needless();
        let store = self.node.mut_store();
        store.evict(needless);
        if store.evicted.0 >= store.compacted.0 + COMPACTION_ENTRIES {
            store.compacted = store.evicted;
            let index = store.compacted.0 + 1;
            log.add_command(store.group, Command::Compact { index });
        }
        if take(&mut self.has_progressed) {
            return false;
        }
        let raft = &mut self.node.raft;
        if raft.leader_id == 0 || needless < raft.raft_log.last_index() {
            return self.node.tick();
        }
        self.is_awake = false;
        raft.maybe_free_inflight_buffers();
        raft.raft_log.unstable.entries.shrink_to_fit();
        self.node.mut_store().cache.shrink_to_fit();
        self.callers.shrink_to_fit();
        // The followers learn the last commit index.
        self.node.ping();
        true
    }
}

pub(crate) struct RaftRs {
    replicas: FxHashMap<u64, Box<Replica>>,
    state: State,
    touched: Vec<u64>,
    awake: Vec<u64>,
    /// The groups in which this machine has yet to campaign.
    unelected: Vec<u64>,
    ticks: u64,
    batch: Batch,
    /// Batches that have returned. Their messages are still to be sent, or they are empty.
    durable: Vec<Batch>,
    spare: Vec<Batch>,
    jobs: Sender<Job>,
    inbox: Sender<Input<Batch>>,
}

impl RaftRs {
    /// Returns a replica, and makes the next `work` visit it.
    fn touch(&mut self, group: u64) -> &mut Replica {
        let replica = self.replicas.get_mut(&group).expect("all groups exist");
        if !replace(&mut replica.is_touched, true) {
            self.touched.push(group);
        }
        replica
    }
}

impl Side for RaftRs {
    type Log = (Arc<Engine>, Sender<Job>);
    type Written = Batch;

    fn open_log(directory: &Path) -> Result<Self::Log> {
        let engine = Arc::new(Engine::open(raft_engine::Config {
            dir: directory.to_string_lossy().into(),
            // almadia does not compress either.
            batch_compression_threshold: ReadableSize(0),
            ..Default::default()
        })?);
        let ((jobs, queue), writer, purger) = (channel(), engine.clone(), engine.clone());
        spawn("writer", move || write_batches(&writer, &queue))?;
        spawn("purger", move || {
            loop {
                thread::sleep(PURGE_INTERVAL);
                purger.purge_expired_files()?;
            }
        })?;
        Ok((engine, jobs))
    }

    fn open((engine, jobs): Self::Log, place: Place, inbox: Sender<Input<Batch>>) -> Result<Self> {
        let config = Config {
            id: place.machine,
            heartbeat_tick: 2,
            election_tick: 10,
            max_size_per_msg: 1 << 20,
            max_inflight_msgs: 256,
            check_quorum: true,
            pre_vote: true,
            skip_bcast_commit: true,
            batch_append: true,
            ..Config::default()
        };
        let logger = slog::Logger::root(slog::Discard, slog::o!());
        let mut replicas = FxHashMap::default();
        for group in place.groups() {
            let store = Store {
                engine: engine.clone(),
                group,
                cache: VecDeque::new(),
                compacted: (0, 0),
                evicted: (0, 0),
            };
            let replica = Replica {
                node: RawNode::new(&config, store, &logger)?,
                proposals: Vec::new(),
                callers: VecDeque::new(),
                vote: (0, 0),
                writing: 0,
                is_touched: false,
                is_awake: false,
                has_progressed: false,
            };
            replicas.insert(group, Box::new(replica));
        }
        let own = (place.groups()).filter(|it| it % MACHINES + 1 == place.machine);
        Ok(Self {
            replicas,
            state: State::new(place),
            touched: Vec::new(),
            awake: Vec::new(),
            unelected: own.collect(),
            ticks: 0,
            batch: Batch::default(),
            durable: Vec::new(),
            spare: Vec::new(),
            jobs,
            inbox,
        })
    }

    fn state(&mut self) -> &mut State {
        &mut self.state
    }

    fn leads(&self, group: u64) -> bool {
        self.replicas[&group].is_leader()
    }

    fn propose(&mut self, group: u64, data: Bytes) {
        self.touch(group).proposals.push(Entry {
            data,
            ..Entry::default()
        });
    }

    fn receive(&mut self, frame: Bytes) -> Result {
        // The entries share the memory of the frame.
        let mut input = CodedInputStream::from_carllerche_bytes(&frame);
        while !input.eof()? {
            let (group, mut message) = (input.read_raw_varint64()?, Message::default());
            input.merge_message(&mut message)?;
            self.touch(group).node.step(message)?;
        }
        Ok(())
    }

    fn written(&mut self, mut batch: Batch) -> Result {
        for (group, number) in batch.readies.drain(..) {
            let replica = self.touch(group);
            replica.writing -= 1;
            replica.node.on_persist_ready(number);
        }
        self.durable.push(batch);
        Ok(())
    }

    fn tick(&mut self) -> Result {
        let rest = self.unelected.len().saturating_sub(CAMPAIGNS_PER_TICK);
        for group in self.unelected.split_off(rest) {
            self.touch(group).node.campaign()?;
        }
        self.ticks += 1;
        // Each group has its turn once in a second, so the work is spread evenly.
        self.awake.retain(|group| {
            if (group + self.ticks) % TICKS_PER_SECOND != 0 {
                return true;
            }
            let replica = self.replicas.get_mut(group).expect("all groups exist");
            if replica.tick(&mut self.batch.log) && !replace(&mut replica.is_touched, true) {
                self.touched.push(*group);
            }
            replica.is_awake
        });
        Ok(())
    }

    fn work(&mut self, frames: &mut Frames) -> Result {
        for mut batch in self.durable.drain(..) {
            let pairs = frames.iter_mut().zip(&mut batch.frames);
            pairs.for_each(|(frame, messages)| frame.append(messages));
            self.spare.push(batch);
        }
        for group in self.touched.drain(..) {
            let replica = self.replicas.get_mut(&group).expect("all groups exist");
            replica.is_touched = false;
            if !replica.proposals.is_empty() {
                replica.propose()?;
            }
            if replica.node.has_ready() {
                replica.handle_ready(&mut self.batch, &mut self.state, frames)?;
            }
            if replica.writing > 0 && !replace(&mut replica.is_awake, true) {
                self.awake.push(group);
            }
        }
        if !self.batch.log.is_empty() || !self.batch.readies.is_empty() {
            let batch = replace(&mut self.batch, self.spare.pop().unwrap_or_default());
            let job = (batch, self.inbox.clone());
            self.jobs.send(job).map_err(|_| "the writer has ended")?;
        }
        Ok(())
    }
}
