//! Nodes whose state is the text of all their commands.

use std::collections::BTreeMap;
use std::error::Error;
use std::mem::take;

use almadia::{
    Applied, Body, Committed, ConfState, Config, Duties, Entries, LogWrite, MemStorage,
    MemberChange, MembershipChange, Message, Payload, RawNode, ReadState, Snapshot, SnapshotStatus,
    StartError, StepError, StorageError,
};

pub(super) use crate::common::nodes::id;

pub(super) const ALL: [u64; 3] = [1, 2, 3];

pub(super) fn voters(count: u64) -> ConfState {
    ConfState::of_voters((1..=count).map(id))
}

pub(super) fn first_log(count: u64) -> MemStorage {
    MemStorage::with_voters((1..=count).map(id))
}

#[derive(Clone)]
pub(super) struct Machine {
    pub(super) text: String,
    pub(super) applied: Applied,
    /// The state at each answered read.
    pub(super) answers: Vec<String>,
    pub(super) outbox: Vec<Message>,
    /// Whether the next call of `apply` fails.
    pub(super) fails_once: bool,
}

impl Machine {
    /// An empty state in a group that has begun with this number of voters.
    pub(super) fn empty(count: u64) -> Self {
        Self {
            text: String::new(),
            applied: Applied::empty(voters(count)),
            answers: Vec::new(),
            outbox: Vec::new(),
            fails_once: false,
        }
    }
}

impl Duties<MemStorage> for Machine {
    fn send(&mut self, messages: &mut Vec<Message>) {
        self.outbox.append(messages);
    }

    fn persist(&mut self, log: &mut MemStorage, write: LogWrite<'_>) -> Result<(), StorageError> {
        log.write(write)
    }

    fn restore(&mut self, _: &mut MemStorage, snapshot: &Snapshot) -> Result<(), StorageError> {
        self.text = String::from_utf8_lossy(&snapshot.data).into();
        self.applied = snapshot.applied();
        Ok(())
    }

    fn apply(
        &mut self,
        _: &mut MemStorage,
        committed: &Committed<'_>,
        _: Option<&ConfState>,
    ) -> Result<(), StorageError> {
        if take(&mut self.fails_once) {
            return Err(StorageError::other("the database is busy"));
        }
        // The commands come first, so that the tests see each entry that the node returns.
        let commands = committed.commands();
        self.text
            .extend(commands.map(|it| String::from_utf8_lossy(it.data)));
        self.applied.advance_all(committed)
    }

    fn answer_read(&mut self, read: ReadState) {
        self.answers
            .extend(read.outcome.ok().map(|_| self.text.clone()));
    }

    fn create_snapshot(&mut self, log: &mut MemStorage, _: Snapshot) {
        let snapshot = self.applied.snapshot(self.text.clone());
        log.save_snapshot(snapshot).unwrap();
    }
}

pub(super) struct Node {
    pub(super) raw: RawNode<MemStorage>,
    pub(super) machine: Machine,
    pub(super) uses_drive: bool,
    /// The error that has ended the loop.
    pub(super) error: Option<String>,
}

impl Node {
    pub(super) fn start(
        number: u64,
        log: MemStorage,
        machine: Machine,
    ) -> Result<Self, StartError> {
        let config = Config::builder(id(number)).applied(machine.applied.clone());
        Ok(Self {
            raw: RawNode::new(config.incarnation(1).build().unwrap(), log)?,
            machine,
            uses_drive: false,
            error: None,
        })
    }

    /// The loop of the README. It answers reads before it applies the entries of their `Ready`.
    fn handle_ready(&mut self) -> Result<(), Box<dyn Error>> {
        let Self { raw, machine, .. } = self;
        while let Some(mut ready) = raw.ready()? {
            machine.outbox.append(&mut ready.messages);
            raw.storage_mut().write(LogWrite {
                snapshot: ready.snapshot.as_deref(),
                entries: &mut ready.entries,
                hard_state: ready.hard_state,
                must_sync: ready.must_sync,
            })?;
            machine.outbox.append(&mut ready.messages_after_persist);
            for read in ready.read_states.drain(..) {
                machine.answer_read(read);
            }
            if let Some(snapshot) = &ready.snapshot {
                machine.restore(raw.storage_mut(), snapshot)?;
            }
            for entry in ready.committed_entries.iter().flatten() {
                let run = [Entries::from([entry.clone()])];
                machine.apply(raw.storage_mut(), &Committed::new(&run), None)?;
                if let Payload::Change(change) = &entry.payload {
                    assert_eq!(raw.apply_conf_change(change)?, machine.applied);
                }
            }
            if ready.snapshot_wanted.is_some() {
                machine.create_snapshot(raw.storage_mut(), machine.applied.snapshot(""));
            }
            raw.advance(ready)?;
        }
        Ok(())
    }

    pub(super) fn work(&mut self) {
        if self.error.is_none() {
            self.error = match self.uses_drive {
                true => self
                    .raw
                    .drive(&mut self.machine)
                    .err()
                    .map(|it| it.to_string()),
                false => self.handle_ready().err().map(|it| it.to_string()),
            };
        }
    }

    /// Proposes one command for each letter, if the node accepts them.
    pub(super) fn write(&mut self, letters: &str) {
        for letter in letters.chars() {
            drop(self.raw.propose("", letter.to_string()));
        }
        self.work();
    }

    pub(super) fn compact(&mut self) {
        let (log, machine) = (self.raw.storage_mut(), &mut self.machine);
        machine.create_snapshot(log, machine.applied.snapshot(""));
        log.compact(machine.applied.index()).unwrap();
    }

    pub(super) fn log(&self) -> MemStorage {
        self.raw.storage().clone()
    }

    #[track_caller]
    pub(super) fn assert_stopped(&self, words: &str) {
        let error = self.error.as_deref().expect("the loop has ended");
        assert!(error.contains(words), "{error}");
    }
}

/// Returns a single voter that leads.
pub(super) fn single() -> Node {
    Group::new(1).0.remove(&1).unwrap()
}

pub(super) struct Group(pub(super) BTreeMap<u64, Node>);

impl Group {
    /// Starts the voters from 1 to `count`. Node 1 leads.
    pub(super) fn new(count: u64) -> Self {
        let mut group = Self(BTreeMap::new());
        (1..=count).for_each(|it| group.start(it, first_log(count), Machine::empty(count)));
        group.at(1).raw.campaign().unwrap();
        group.run(&Vec::from_iter(1..=count), 1);
        group
    }

    pub(super) fn start(&mut self, number: u64, log: MemStorage, machine: Machine) {
        let node = Node::start(number, log, machine).unwrap();
        self.0.insert(number, node);
    }

    pub(super) fn at(&mut self, number: u64) -> &mut Node {
        self.0.get_mut(&number).unwrap()
    }

    pub(super) fn text(&self, number: u64) -> &str {
        &self.0[&number].machine.text
    }

    /// Delivers the messages among these nodes that pass. All others are lost.
    pub(super) fn deliver(&mut self, nodes: &[u64], passes: impl Fn(&Message) -> bool) {
        loop {
            let mut wire = Vec::new();
            for &number in nodes {
                self.at(number).work();
                wire.append(&mut self.at(number).machine.outbox);
            }
            if wire.is_empty() {
                return;
            }
            for message in wire {
                let (from, to) = (message.from.get(), message.to);
                let arrives = nodes.contains(&to.get()) && passes(&message);
                if is_snapshot(&message) {
                    let status = match arrives {
                        true => SnapshotStatus::Delivered,
                        false => SnapshotStatus::Failed,
                    };
                    self.at(from).raw.report_snapshot(to, status);
                }
                if arrives {
                    let node = self.at(to.get());
                    let reply = node.raw.step(message).err().and_then(StepError::into_reply);
                    node.machine.outbox.extend(reply);
                }
            }
        }
    }

    /// Only these nodes run, and they reach only each other.
    pub(super) fn run(&mut self, nodes: &[u64], ticks: u32) {
        self.deliver(nodes, |_| true);
        for _ in 0..ticks {
            nodes.iter().for_each(|&it| drop(self.at(it).raw.tick()));
            self.deliver(nodes, |_| true);
        }
    }

    /// Lets these nodes elect a leader if they can, and writes there.
    pub(super) fn write_among(&mut self, nodes: &[u64], letters: &str) {
        self.run(nodes, 100);
        nodes.iter().for_each(|&it| self.at(it).write(letters));
        self.run(nodes, 3);
    }

    /// Lets node 1 commit a change. A new member starts with the first log of `founders` voters.
    pub(super) fn change(&mut self, change: MemberChange, founders: u64) {
        let number = change.node().unwrap().get();
        if !self.0.contains_key(&number) {
            self.start(number, first_log(founders), Machine::empty(founders));
        }
        let change = MembershipChange::of([change]);
        self.at(1).raw.propose_conf_change("", change).unwrap();
        self.run(&Vec::from_iter(self.0.keys().copied()), 3);
    }
}

pub(super) fn is_snapshot(message: &Message) -> bool {
    matches!(message.body, Body::InstallSnapshot(_))
}
