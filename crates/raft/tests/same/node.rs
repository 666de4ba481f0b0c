//! A program for raft 0.7, as its users write it.

#[allow(
    unused_imports,
    reason = "prost needs it for nothing that is used here"
)]
use super::Codec as _;
use super::disk::Disk;
use super::raft::prelude::*;
use super::raft::storage::MemStorage;
use crate::{Change, List, Mail, Member, Start, Style};

/// Applies the membership change in an entry, and returns the new members. A command or an
/// impossible change changes nothing.
pub(crate) fn apply_change<S: Storage>(node: &mut RawNode<S>, entry: &Entry) -> Option<ConfState> {
    match entry.get_entry_type() {
        EntryType::EntryNormal => None,
        EntryType::EntryConfChange => {
            let mut change = ConfChange::default();
            change.merge_from_bytes(&entry.data).unwrap();
            node.apply_conf_change(&change).ok()
        }
        EntryType::EntryConfChangeV2 => {
            let mut change = ConfChangeV2::default();
            change.merge_from_bytes(&entry.data).unwrap();
            node.apply_conf_change(&change).ok()
        }
    }
}

/// Where a program keeps its log.
trait Log: Storage + Clone + 'static {
    fn write(&self, ready: &Ready);
    fn set_commit(&self, commit: u64);
    fn set_members(&self, members: ConfState);
    /// Removes the entries before this one.
    fn compact(&self, first: u64);
}

impl Log for MemStorage {
    fn write(&self, ready: &Ready) {
        let mut storage = self.wl();
        if !ready.snapshot().is_empty() {
            storage.apply_snapshot(ready.snapshot().clone()).unwrap();
        }
        storage.append(ready.entries()).unwrap();
        if let Some(hard_state) = ready.hs() {
            storage.set_hardstate(hard_state.clone());
        }
    }

    fn set_commit(&self, commit: u64) {
        self.wl().mut_hard_state().set_commit(commit);
    }

    fn set_members(&self, members: ConfState) {
        self.wl().set_conf_state(members);
    }

    fn compact(&self, first: u64) {
        self.wl().compact(first).unwrap();
    }
}

impl Log for Disk {
    fn write(&self, ready: &Ready) {
        self.write(ready);
    }

    fn set_commit(&self, commit: u64) {
        self.set_commit(commit);
    }

    fn set_members(&self, members: ConfState) {
        self.set_members(members);
    }

    fn compact(&self, first: u64) {
        self.compact(first);
    }
}

/// A node with its state machine.
struct Node<L: Log> {
    style: Style,
    storage: L,
    node: RawNode<L>,
    list: List,
    reads: Vec<String>,
    /// Entries for the thread that applies them.
    unapplied: Vec<Entry>,
    /// The last `Ready` that the thread of the disk has, and the messages that wait for it.
    unpersisted: Option<(u64, Vec<Message>)>,
}

fn config(id: u64, applied: u64) -> Config {
    Config {
        id,
        applied,
        max_size_per_msg: 1024 * 1024,
        check_quorum: true,
        pre_vote: true,
        ..Default::default()
    }
}

fn logger() -> slog::Logger {
    slog::Logger::root(slog::Discard, slog::o!())
}

/// Starts a node.
pub(crate) fn start(start: Start) -> Box<dyn Member> {
    if let Some(folder) = &start.folder {
        let file = folder.join(start.id.to_string());
        let storage = Disk::open(file, start.voters.clone());
        return Box::new(Node::new(start, storage));
    }
    let storage = MemStorage::new();
    if !start.voters.is_empty() {
        storage.initialize_with_conf_state((start.voters.clone(), vec![]));
    }
    Box::new(Node::new(start, storage))
}

impl<L: Log> Node<L> {
    fn new(start: Start, storage: L) -> Self {
        let config = config(start.id, start.list.applied);
        Self {
            style: start.style,
            storage: storage.clone(),
            node: RawNode::new(&config, storage, &logger()).unwrap(),
            list: start.list,
            reads: Vec::new(),
            unapplied: Vec::new(),
            unpersisted: None,
        }
    }

    fn apply(&mut self, entries: Vec<Entry>) {
        for entry in entries {
            self.list.applied = entry.index;
            if entry.get_entry_type() == EntryType::EntryNormal && !entry.data.is_empty() {
                let text = String::from_utf8(entry.data.to_vec()).unwrap();
                self.list.texts.push(text);
            }
            if let Some(members) = apply_change(&mut self.node, &entry) {
                self.storage.set_members(members);
            }
        }
    }

    fn apply_later(&mut self, entries: Vec<Entry>) {
        match self.style {
            Style::Plain | Style::AdvanceFirst => self.apply(entries),
            Style::ApplyLater | Style::PersistLater => self.unapplied.extend(entries),
        }
    }

    /// Another thread has applied something, or has stored something.
    fn hear_from_threads(&mut self) -> Vec<Message> {
        let messages = self.unpersisted.take().map(|(number, messages)| {
            self.node.on_persist_ready(number);
            messages
        });
        if !self.unapplied.is_empty() {
            let entries = std::mem::take(&mut self.unapplied);
            self.apply(entries);
            self.node.advance_apply_to(self.list.applied);
        }
        messages.unwrap_or_default()
    }

    fn write(&mut self, ready: &Ready) {
        self.storage.write(ready);
        if !ready.snapshot().is_empty() {
            self.list = List {
                applied: ready.snapshot().get_metadata().index,
                texts: vec!["snapshot".to_owned()],
            };
        }
    }

    fn process(&mut self, messages: &mut Vec<Message>) {
        let mut ready = self.node.ready();
        messages.extend(ready.take_messages());
        for read in ready.take_read_states() {
            self.reads
                .push(String::from_utf8(read.request_ctx).unwrap());
        }
        self.write(&ready);
        let persisted_messages = ready.take_persisted_messages();
        let committed = ready.take_committed_entries();
        let (number, has_snapshot) = (ready.number(), !ready.snapshot().is_empty());
        let mut light = match self.style {
            Style::Plain => {
                self.apply(committed);
                messages.extend(persisted_messages);
                self.node.advance(ready)
            }
            Style::AdvanceFirst => {
                messages.extend(persisted_messages);
                let light = self.node.advance(ready);
                self.apply(committed);
                light
            }
            Style::ApplyLater => {
                messages.extend(persisted_messages);
                let light = self.node.advance_append(ready);
                self.apply_later(committed);
                if has_snapshot {
                    self.node.advance_apply_to(self.list.applied);
                }
                light
            }
            Style::PersistLater => {
                self.node.advance_append_async(ready);
                self.apply_later(committed);
                let waiting = &mut self.unpersisted.get_or_insert_default();
                waiting.0 = number;
                waiting.1.extend(persisted_messages);
                if has_snapshot {
                    messages.extend(self.hear_from_threads());
                    self.node.advance_apply_to(self.list.applied);
                }
                return;
            }
        };
        messages.extend(light.take_messages());
        if let Some(commit) = light.commit_index() {
            self.storage.set_commit(commit);
        }
        self.apply_later(light.take_committed_entries());
        if matches!(self.style, Style::Plain | Style::AdvanceFirst) {
            self.node.advance_apply();
        }
    }
}

impl<L: Log> Member for Node<L> {
    fn tick(&mut self) {
        self.node.tick();
    }

    fn campaign(&mut self) {
        self.node.campaign().unwrap();
    }

    fn propose(&mut self, data: &str) -> Result<(), String> {
        let proposed = self.node.propose(vec![], data.as_bytes().to_vec());
        proposed.map_err(|error| format!("{error:?}"))
    }

    fn change(&mut self, from: Change) -> Result<(), String> {
        let kinds = [
            (ConfChangeType::AddNode, from.voters),
            (ConfChangeType::AddLearnerNode, from.learners),
            (ConfChangeType::RemoveNode, from.removed),
        ];
        let mut change = ConfChangeV2::default();
        if from.is_explicit {
            change.set_transition(ConfChangeTransition::Explicit);
        }
        for (kind, ids) in kinds {
            for id in ids {
                let mut single = ConfChangeSingle::default();
                single.set_change_type(kind);
                single.set_node_id(id);
                change.mut_changes().push(single);
            }
        }
        let proposed = self.node.propose_conf_change(vec![], change);
        proposed.map_err(|error| format!("{error:?}"))
    }

    fn read(&mut self, context: &str) {
        self.node.read_index(context.as_bytes().to_vec());
    }

    fn transfer(&mut self, to: u64) {
        self.node.transfer_leader(to);
    }

    fn step(&mut self, bytes: &[u8]) -> Result<(), String> {
        let mut message = Message::default();
        message.merge_from_bytes(bytes).unwrap();
        self.node
            .step(message)
            .map_err(|error| format!("{error:?}"))
    }

    fn snapshot_arrived(&mut self, at: u64) {
        self.node.report_snapshot(at, SnapshotStatus::Finish);
    }

    fn compact(&mut self) {
        self.storage.compact(self.list.applied);
    }

    fn list(&self) -> &List {
        &self.list
    }

    fn work(&mut self) -> Vec<Mail> {
        let mut messages = self.hear_from_threads();
        while self.node.has_ready() {
            self.process(&mut messages);
            messages.extend(self.hear_from_threads());
        }
        let mails = messages.into_iter().map(|message| Mail {
            from: message.from,
            to: message.to,
            has_snapshot: message.get_msg_type() == MessageType::MsgSnapshot,
            bytes: message.write_to_bytes().unwrap(),
        });
        mails.collect()
    }

    fn state(&self) -> String {
        let raft = &self.node.raft;
        let mut voters: Vec<u64> = raft.prs().conf().voters().ids().iter().collect();
        voters.sort_unstable();
        let mut learners: Vec<u64> = raft.prs().conf().learners().iter().copied().collect();
        learners.sort_unstable();
        format!(
            "{} is {:?} of {}, voters {voters:?}, learners {learners:?}, committed {}, applied {}, log {} {}",
            raft.id,
            raft.state,
            raft.leader_id,
            raft.raft_log.committed,
            raft.raft_log.applied,
            raft.raft_log.last_index(),
            raft.raft_log.term(raft.raft_log.last_index()).unwrap(),
        )
    }

    fn applied(&self) -> String {
        format!("{:?}, reads {:?}", self.list.texts, self.reads)
    }
}
