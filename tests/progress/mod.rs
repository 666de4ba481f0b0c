//! Schedules for the parts of the core that the proof does not cover.
//!
//! Owns their group, whose nodes run `drive`.

mod dead_ends;
mod fast_path;
mod starts;
mod witnesses;

use std::cell::Cell;
use std::collections::BTreeMap;
use std::mem::take;
use std::num::NonZeroU64;

use almadia::*;

use crate::common::nodes::id;

/// Fifty of the longest election timeouts.
const LONG: usize = 1000;

fn members(voters: &[u64], learners: &[u64]) -> ConfState {
    let mut state = ConfState::of_voters(voters.iter().copied().map(id));
    state.learners = learners.iter().copied().map(id).collect();
    state
}

fn log_with(members: ConfState) -> MemStorage {
    let mut log = MemStorage::new();
    log.set_first_members(members);
    log
}

fn among(message: &Message, nodes: &[u64]) -> bool {
    nodes.contains(&message.from.get()) && nodes.contains(&message.to.get())
}

/// A log that can read in the background. It then keeps one page of entries for scans.
#[derive(Clone, Default)]
struct Disk {
    log: MemStorage,
    page_entries: Option<u64>,
    loaded: Cell<Option<u64>>,
    loading: Cell<Option<u64>>,
}

impl Storage for Disk {
    fn initial_state(&self) -> Result<InitialState, StorageError> {
        self.log.initial_state()
    }
    fn entries(&self, request: &EntriesRequest) -> Result<Entries, StorageError> {
        let mut request = *request;
        if let (Some(size), Purpose::Scan) = (self.page_entries, request.purpose) {
            let page = request.first.0 / size;
            if self.loaded.get() != Some(page) {
                self.loading.set(Some(page));
                return Err(StorageError::TemporarilyUnavailable);
            }
            request.last = request.last.min(LogIndex((page + 1) * size - 1));
        }
        self.log.entries(&request)
    }
    fn term(&self, index: LogIndex) -> Result<Term, StorageError> {
        self.log.term(index)
    }
    fn first_index(&self) -> Result<LogIndex, StorageError> {
        self.log.first_index()
    }
    fn last_index(&self) -> Result<LogIndex, StorageError> {
        self.log.last_index()
    }
    fn snapshot(&self, index: LogIndex, to: NodeId) -> Result<Snapshot, StorageError> {
        self.log.snapshot(index, to)
    }
}

/// The duties of `examples/single_mem_node.rs`. The state is the text of all commands.
#[derive(Default)]
struct Machine {
    text: String,
    /// `None` before the first start, and after the state was reset.
    applied: Option<Applied>,
    sent: Vec<Message>,
    fails_to_restore: bool,
}

impl Duties<Disk> for Machine {
    fn send(&mut self, messages: &mut Vec<Message>) {
        self.sent.append(messages);
    }
    fn persist(&mut self, disk: &mut Disk, write: LogWrite<'_>) -> Result<(), StorageError> {
        disk.log.write(write)
    }
    fn restore(&mut self, _: &mut Disk, snapshot: &Snapshot) -> Result<(), StorageError> {
        if take(&mut self.fails_to_restore) {
            return Err(StorageError::other(std::io::Error::other("no power")));
        }
        self.text = String::from_utf8_lossy(&snapshot.data).into();
        self.applied = Some(snapshot.applied());
        Ok(())
    }
    fn apply(
        &mut self,
        _: &mut Disk,
        committed: &Committed<'_>,
        _: Option<&ConfState>,
    ) -> Result<(), StorageError> {
        self.text.extend(
            committed
                .commands()
                .map(|it| String::from_utf8_lossy(it.data)),
        );
        self.applied.as_mut().unwrap().advance_all(committed)
    }
    fn answer_read(&mut self, _: ReadState) {}
    fn create_snapshot(&mut self, disk: &mut Disk, mut snapshot: Snapshot) {
        snapshot.data = self.text.clone().into();
        disk.log.save_snapshot(snapshot).unwrap();
    }
}

#[derive(Default)]
struct Group {
    nodes: BTreeMap<u64, RawNode<Disk>>,
    machines: BTreeMap<u64, Machine>,
    witnesses: Vec<u64>,
    sent: Vec<Message>,
}

impl Group {
    /// Starts a group with the default settings and the leader 1.
    fn new(voters: &[u64], learners: &[u64], witnesses: &[u64]) -> Self {
        let mut group = Self {
            witnesses: witnesses.to_vec(),
            ..Self::default()
        };
        let all = [voters, learners].concat();
        all.iter()
            .for_each(|&n| group.start(n, log_with(members(voters, learners))));
        group.node(1).campaign().unwrap();
        group.run(&all, 3);
        group
    }

    fn node(&mut self, n: u64) -> &mut RawNode<Disk> {
        self.nodes.get_mut(&n).unwrap()
    }

    fn machine(&mut self, n: u64) -> &mut Machine {
        self.machines.entry(n).or_default()
    }

    fn start(&mut self, n: u64, log: MemStorage) {
        self.try_start(
            n,
            Disk {
                log,
                ..Disk::default()
            },
        )
        .unwrap();
    }

    fn try_start(&mut self, n: u64, disk: Disk) -> Result<(), StartError> {
        let settings = Config::builder(id(n)).witness(self.witnesses.contains(&n));
        let empty = Applied::empty(disk.initial_state()?.conf_state);
        let applied = self.machine(n).applied.get_or_insert(empty).clone();
        let mut node = RawNode::new(settings.applied(applied).build().unwrap(), disk)?;
        self.witnesses
            .iter()
            .for_each(|&it| node.set_witness(id(it), true));
        self.nodes.insert(n, node);
        Ok(())
    }

    fn restart(&mut self, n: u64) -> Result<(), StartError> {
        let disk = self.node(n).storage().clone();
        self.try_start(n, disk)
    }

    fn work(&mut self, n: u64) {
        let (node, machine) = (
            self.nodes.get_mut(&n).unwrap(),
            self.machines.get_mut(&n).unwrap(),
        );
        let _ = node.drive(machine);
        self.sent.append(&mut machine.sent);
    }

    /// Delivers the messages that pass. The others are lost.
    fn deliver(&mut self, passes: impl Fn(&Message) -> bool) {
        while !self.sent.is_empty() {
            for message in take(&mut self.sent) {
                let (from, to, arrives) = (message.from.get(), message.to.get(), passes(&message));
                if matches!(message.body, Body::InstallSnapshot(_)) {
                    let status = if arrives {
                        SnapshotStatus::Delivered
                    } else {
                        SnapshotStatus::Failed
                    };
                    self.node(from).report_snapshot(id(to), status);
                }
                if arrives {
                    let _ = self.node(to).step(message);
                    self.work(to);
                }
            }
        }
    }

    /// Only these nodes run, and they lose no messages.
    fn run(&mut self, nodes: &[u64], ticks: usize) {
        for _ in 0..ticks {
            for &n in nodes {
                let node = self.node(n);
                if let Some(page) = node.storage().loading.take() {
                    node.storage().loaded.set(Some(page));
                    node.on_entries_fetched(Purpose::Scan);
                }
                let _ = node.tick();
                self.work(n);
                self.deliver(|it| among(it, nodes));
            }
        }
    }

    fn write(&mut self, n: u64, text: &'static str) -> LogId {
        let entry = self.node(n).propose("", text).unwrap();
        self.work(n);
        entry
    }

    fn change(&mut self, n: u64, change: MembershipChange) -> LogId {
        let entry = self.node(n).propose_conf_change("", change).unwrap();
        self.work(n);
        entry
    }

    fn leader(&self, nodes: &[u64]) -> Option<u64> {
        nodes
            .iter()
            .copied()
            .find(|n| self.nodes[n].role() == RoleKind::Leader)
    }

    /// Lets these nodes elect a leader and commit a command. Returns the reasons if they cannot.
    fn commits(&mut self, nodes: &[u64], text: &'static str) -> Result<(), String> {
        self.run(nodes, LONG);
        let Some(leader) = self.leader(nodes) else {
            let reason = |n| {
                format!(
                    "node {n} with {}: {:?}; ",
                    self.nodes[n].membership(),
                    self.nodes[n].why_no_leader()
                )
            };
            return Err(nodes.iter().map(reason).collect());
        };
        let entry = self
            .node(leader)
            .propose("", text)
            .map_err(|it| format!("node {leader} leads: {it:?}"))?;
        self.run(nodes, LONG);
        self.node(leader)
            .why_not_committing(entry.index)
            .map_or(Ok(()), |it| Err(format!("{it:?}")))
    }
}

fn add(n: u64) -> MembershipChange {
    MembershipChange::of([MemberChange::AddVoter(id(n))])
}

/// Returns whether this message of a leader says that the entry is committed.
fn tells_commit(message: &Message, entry: LogId) -> bool {
    matches!(message.body, Body::AppendEntries(AppendEntries { leader_commit, .. }) | Body::Heartbeat(Heartbeat { leader_commit, .. }) if leader_commit >= entry.index)
}
