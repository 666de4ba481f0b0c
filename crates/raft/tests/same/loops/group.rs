//! A small program for raft 0.7, and a group of its nodes. Nodes campaign only on request.
use protobuf::Message as _;
use raft::{GetEntriesContext, StateRole, StorageError, prelude::*};
use std::collections::{BTreeMap, VecDeque};

/// Every node rejects a change with this context, by omitting `apply_conf_change`.
pub(super) const INVALID: &[u8] = b"invalid";

#[derive(Clone, Default)]
pub(super) struct Disk {
    pub(super) hard: HardState,
    pub(super) members: ConfState,
    pub(super) snapshot: Snapshot,
    pub(super) log: Vec<Entry>,
    /// The state machine: the last applied index, and the first byte of each command.
    pub(super) applied: u64,
    pub(super) commands: String,
    /// Whether each append has one entry, as with `Config::default()`.
    pub(super) has_small_messages: bool,
    /// Whether the program stores a commit index only as part of `Ready::hs`.
    pub(super) skips_light_commit: bool,
}

impl Disk {
    pub(super) fn base(&self) -> u64 {
        self.snapshot.get_metadata().index
    }

    pub(super) fn restore_state_machine(&mut self, snapshot: &Snapshot) {
        self.applied = snapshot.get_metadata().index;
        self.commands = String::from_utf8(snapshot.data.to_vec()).unwrap();
    }

    pub(super) fn replace_log(&mut self, snapshot: &Snapshot) {
        self.members = snapshot.get_metadata().get_conf_state().clone();
        (self.snapshot, self.log) = (snapshot.clone(), vec![]);
    }

    /// Saves the state machine under this index, and removes the entries up to it.
    pub(super) fn compact(&mut self, index: u64) {
        let term = self.term(index).unwrap();
        self.log.retain(|it| it.index > index);
        self.snapshot.data = self.commands.clone().into();
        let about = self.snapshot.mut_metadata();
        (about.index, about.term) = (index, term);
        about.set_conf_state(self.members.clone());
    }
}

impl Storage for Disk {
    fn initial_state(&self) -> raft::Result<RaftState> {
        Ok(RaftState::new(self.hard.clone(), self.members.clone()))
    }
    fn entries(
        &self,
        low: u64,
        high: u64,
        max: impl Into<Option<u64>>,
        _: GetEntriesContext,
    ) -> raft::Result<Vec<Entry>> {
        if low <= self.base() {
            return Err(StorageError::Compacted.into());
        }
        let mut entries = self
            .log
            .iter()
            .filter(|it| (low..high).contains(&it.index))
            .cloned()
            .collect();
        raft::util::limit_size(&mut entries, max.into());
        Ok(entries)
    }
    fn term(&self, index: u64) -> raft::Result<u64> {
        match index.checked_sub(self.base()) {
            None => Err(StorageError::Compacted.into()),
            Some(0) => Ok(self.snapshot.get_metadata().term),
            Some(n) => Ok(self
                .log
                .get(n as usize - 1)
                .ok_or(StorageError::Unavailable)?
                .term),
        }
    }
    fn first_index(&self) -> raft::Result<u64> {
        Ok(self.base() + 1)
    }
    fn last_index(&self) -> raft::Result<u64> {
        Ok(self.base() + self.log.len() as u64)
    }
    fn snapshot(&self, index: u64, _: u64) -> raft::Result<Snapshot> {
        match self.base() >= index.max(1) {
            true => Ok(self.snapshot.clone()),
            false => Err(StorageError::SnapshotTemporarilyUnavailable.into()),
        }
    }
}

pub(super) struct Node {
    pub(super) raw: RawNode<Disk>,
    pub(super) sent: Vec<Message>,
    pub(super) reads: Vec<ReadState>,
    pub(super) applied: Vec<Entry>,
    /// If present, committed entries wait here for `apply_queue`. A snapshot replaces them.
    pub(super) queue: Option<Vec<Entry>>,
    /// If present, writes wait here for `fsync`, with their messages.
    pub(super) writes: Option<Vec<(u64, Vec<Message>)>>,
    /// Whether `Group::settle` leaves the `Ready`s of this node to the test.
    pub(super) is_manual: bool,
}

impl Node {
    pub(super) fn start(id: u64, disk: Disk) -> raft::Result<Self> {
        let config = Config {
            id,
            applied: disk.applied,
            heartbeat_tick: 1,
            election_tick: 10,
            min_election_tick: 10_000,
            max_election_tick: 10_001,
            max_size_per_msg: if disk.has_small_messages { 0 } else { 1 << 20 },
            ..Config::default()
        };
        let raw = RawNode::new(
            &config,
            disk,
            &slog::Logger::root(slog::Discard, slog::o!()),
        )?;
        Ok(Self {
            raw,
            sent: vec![],
            reads: vec![],
            applied: vec![],
            queue: None,
            writes: None,
            is_manual: false,
        })
    }

    pub(super) fn disk(&mut self) -> &mut Disk {
        self.raw.mut_store()
    }

    pub(super) fn leads(&self) -> bool {
        self.raw.raft.state == StateRole::Leader
    }

    pub(super) fn voters(&self) -> Vec<u64> {
        sorted(self.raw.raft.prs().conf().voters().ids().iter().collect())
    }

    /// The index and the term under which a program files the callback of its next proposal.
    pub(super) fn next_key(&self) -> (u64, u64) {
        (self.raw.raft.raft_log.last_index() + 1, self.raw.raft.term)
    }

    pub(super) fn put(&mut self, command: &str) {
        self.raw
            .propose(vec![], command.as_bytes().to_vec())
            .unwrap();
    }

    pub(super) fn change(&mut self, context: &[u8], changes: &[(ConfChangeType, u64)]) {
        let mut change = ConfChangeV2::default();
        for &(change_type, node_id) in changes {
            change.changes.push(ConfChangeSingle {
                change_type,
                node_id,
                ..Default::default()
            });
        }
        self.raw
            .propose_conf_change(context.to_vec(), change)
            .unwrap();
    }

    pub(super) fn compact(&mut self) {
        let applied = self.disk().applied;
        self.disk().compact(applied);
    }

    /// One pass of the run loop: at most one `Ready`, with its `LightReady`.
    pub(super) fn pass(&mut self) -> bool {
        if !self.raw.has_ready() {
            return false;
        }
        let mut ready = self.raw.ready();
        self.sent.extend(ready.take_messages());
        self.reads.extend(ready.take_read_states());
        if !ready.snapshot().is_empty() {
            self.queue.iter_mut().for_each(Vec::clear);
            self.disk().restore_state_machine(ready.snapshot());
            self.disk().replace_log(ready.snapshot());
        }
        for entry in ready.entries() {
            self.disk().log.retain(|it| it.index < entry.index);
            self.disk().log.push(entry.clone());
        }
        if let Some(hard) = ready.hs() {
            self.disk().hard = hard.clone();
        }
        self.receive(ready.take_committed_entries());
        if let Some(writes) = &mut self.writes {
            writes.push((ready.number(), ready.take_persisted_messages()));
            self.raw.advance_append_async(ready);
        } else {
            self.sent.extend(ready.take_persisted_messages());
            let mut light = if self.queue.is_some() {
                self.raw.advance_append(ready)
            } else {
                self.raw.advance(ready)
            };
            let is_stored = !self.disk().skips_light_commit;
            if let Some(commit) = light.commit_index().filter(|_| is_stored) {
                self.disk().hard.commit = commit;
            }
            self.sent.extend(light.take_messages());
            self.receive(light.take_committed_entries());
        }
        if self.queue.is_none() {
            self.report_applied();
        }
        true
    }

    pub(super) fn report_applied(&mut self) {
        let applied = self.disk().applied.min(self.raw.raft.raft_log.persisted);
        self.raw.advance_apply_to(applied);
    }

    /// Completes the writes in the background. Later ones are synchronous.
    pub(super) fn fsync(&mut self) {
        for (number, messages) in self.writes.take().unwrap() {
            self.raw.on_persist_ready(number);
            self.sent.extend(messages);
        }
    }

    /// Applies the waiting entries. Later ones are applied at once.
    pub(super) fn apply_queue(&mut self) {
        let entries = self.queue.take().unwrap();
        self.receive(entries);
        self.report_applied();
    }

    fn receive(&mut self, entries: Vec<Entry>) {
        if let Some(queue) = &mut self.queue {
            return queue.extend(entries);
        }
        for entry in entries {
            if entry.entry_type == EntryType::EntryNormal {
                self.disk()
                    .commands
                    .extend(entry.data.first().map(|&it| it as char));
            } else if entry.context != INVALID {
                let change = ConfChangeV2::parse_from_bytes(&entry.data).unwrap();
                self.disk().members = self.raw.apply_conf_change(&change).unwrap();
            }
            self.disk().applied = entry.index;
            self.applied.push(entry);
        }
    }
}

pub(super) fn sorted(mut ids: Vec<u64>) -> Vec<u64> {
    ids.sort();
    ids
}

pub(super) struct Group {
    pub(super) nodes: BTreeMap<u64, Node>,
    /// These nodes reach only each other.
    pub(super) apart: Vec<u64>,
}

impl Group {
    /// Starts the voters from 1 to `count`. Node 1 leads.
    pub(super) fn new(count: u64) -> Self {
        Self::with(count, &Disk::default())
    }

    /// Like [`new`](Self::new), with the settings of this disk.
    pub(super) fn with(count: u64, disk: &Disk) -> Self {
        let mut group = Self {
            nodes: BTreeMap::new(),
            apart: vec![],
        };
        for id in 1..=count {
            group.start(
                id,
                Disk {
                    members: ConfState::from((1..=count, [])),
                    ..disk.clone()
                },
            );
        }
        group.campaign(1);
        group
    }

    pub(super) fn start(&mut self, id: u64, disk: Disk) {
        self.nodes.insert(id, Node::start(id, disk).unwrap());
    }

    pub(super) fn at(&mut self, id: u64) -> &mut Node {
        self.nodes.get_mut(&id).unwrap()
    }

    pub(super) fn campaign(&mut self, id: u64) {
        self.at(id).raw.campaign().unwrap();
        self.settle();
    }

    pub(super) fn put(&mut self, id: u64, commands: &str) {
        commands
            .chars()
            .for_each(|it| self.at(id).put(&it.to_string()));
        self.settle();
    }

    pub(super) fn change(&mut self, context: &[u8], changes: &[(ConfChangeType, u64)]) {
        self.at(1).change(context, changes);
        self.settle();
    }

    pub(super) fn tick(&mut self, ticks: usize) {
        for _ in 0..ticks {
            self.nodes.values_mut().for_each(|it| _ = it.raw.tick());
            self.settle();
        }
    }

    /// Runs the nodes and delivers their messages, until nothing is left, or for 200 rounds.
    pub(super) fn settle(&mut self) {
        for _ in 0..200 {
            let mut wire = VecDeque::new();
            for (&id, node) in &mut self.nodes {
                while !node.is_manual && node.pass() {}
                wire.extend(node.sent.drain(..).map(|it| (id, it)));
            }
            if wire.is_empty() {
                return;
            }
            for (from, message) in wire {
                let to = message.to;
                if self.nodes.contains_key(&to)
                    && self.apart.contains(&from) == self.apart.contains(&to)
                {
                    _ = self.at(to).raw.step(message);
                } else if message.has_snapshot() {
                    self.at(from)
                        .raw
                        .report_snapshot(to, SnapshotStatus::Failure);
                }
            }
        }
    }
}
