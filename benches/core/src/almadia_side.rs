//! almadia: how its nodes are made, fed and asked.
//!
//! Owns the loop of an embedder around one node.

use std::hint::black_box;
use std::marker::PhantomData;

use almadia::{
    Applied, Committed, ConfState, Config, Duties, Entry, HardState, LogId, LogIndex, LogWrite,
    MemStorage, Message, NodeId, RawNode, ReadState, RoleKind, Snapshot, Storage, StorageError,
};

use crate::library::{Library, Settings};
use crate::{MAX_MESSAGE_BYTES, pass_on};

/// One node.
pub type Node = RawNode<MemStorage>;

/// almadia, with one of its run loops.
pub struct With<L>(PhantomData<L>);

/// almadia, as its users drive it with a disk that answers at once.
pub type Driven = With<ByDuties>;

/// almadia, with the loop for disks that write in the background.
pub type Almadia = With<ByReady>;

/// How everything that is due on a node is done.
pub trait RunLoop: 'static {
    /// Its name in tables.
    const NAME: &'static str;

    /// Does everything. Returns how many reads were answered.
    fn work(node: &mut Node, mail: &mut Vec<Message>) -> usize;
}

/// [`RawNode::ready`] and [`RawNode::advance`].
pub struct ByReady;

/// [`RawNode::drive`].
pub struct ByDuties;

/// What [`RawNode::drive`] works through.
struct Work<'a> {
    mail: &'a mut Vec<Message>,
    reads: usize,
}

impl Duties<MemStorage> for Work<'_> {
    #[inline]
    fn send(&mut self, messages: &mut Vec<Message>) {
        self.mail.append(messages);
    }

    #[inline]
    fn persist(&mut self, disk: &mut MemStorage, write: LogWrite<'_>) -> Result<(), StorageError> {
        disk.write(write)
    }

    fn restore(&mut self, _: &mut MemStorage, _: &Snapshot) -> Result<(), StorageError> {
        Ok(())
    }

    #[inline]
    fn apply(
        &mut self,
        _: &mut MemStorage,
        committed: &Committed<'_>,
        _: Option<&ConfState>,
    ) -> Result<(), StorageError> {
        for command in committed.commands() {
            black_box(command);
        }
        Ok(())
    }

    fn answer_read(&mut self, read: ReadState) {
        self.reads += usize::from(read.outcome.is_ok());
    }

    fn create_snapshot(&mut self, _: &mut MemStorage, _: Snapshot) {}
}

impl RunLoop for ByDuties {
    const NAME: &'static str = "almadia, driven";

    fn work(node: &mut Node, mail: &mut Vec<Message>) -> usize {
        let mut work = Work { mail, reads: 0 };
        node.drive(&mut work).expect("memory does not fail");
        work.reads
    }
}

impl RunLoop for ByReady {
    const NAME: &'static str = "almadia";

    fn work(node: &mut Node, mail: &mut Vec<Message>) -> usize {
        let mut reads = 0;
        while let Some(mut ready) = node.ready().expect("memory does not fail") {
            pass_on(&mut ready.messages, mail);
            // They are moved, so that the store shares them with the node alone.
            for run in &mut ready.entries {
                let appended = node.storage_mut().append(std::mem::take(run));
                appended.expect("entries continue the log");
            }
            if let Some(hard_state) = ready.hard_state {
                node.storage_mut().set_hard_state(hard_state);
            }
            pass_on(&mut ready.messages_after_persist, mail);
            for entry in ready.committed_entries.iter().flatten() {
                black_box(entry);
            }
            reads += ready.read_states.len();
            node.advance(ready).expect("the ready is this node's");
        }
        reads
    }
}

/// The ids from 1.
#[must_use]
pub fn ids(size: u64) -> Vec<NodeId> {
    (1..=size).filter_map(NodeId::new).collect()
}

// These functions do not depend on the run loop. So they are compiled in this crate, like those of
// the other libraries, and share their code with the run loops.

fn campaign(node: &mut Node) {
    node.campaign().expect("a voter may campaign");
}

fn propose(node: &mut Node, command: Vec<u8>) {
    node.propose("", command).expect("it leads");
}

fn read_index(node: &mut Node, context: Vec<u8>) {
    node.read_index(context).expect("it leads");
}

fn step(node: &mut Node, message: Message) {
    node.step(message).expect("peers are correct");
}

// What is no more than a call may be inlined where it is timed.
impl<L: RunLoop> Library for With<L> {
    const NAME: &'static str = L::NAME;
    type Node = Node;
    type Store = MemStorage;
    type Entry = Entry;
    type Message = Message;

    fn store(voters: u64) -> MemStorage {
        MemStorage::with_voters(ids(voters).iter().copied())
    }

    fn filled(voters: u64, log: &[Entry], at_once: usize) -> MemStorage {
        let mut store = Self::store(voters);
        for batch in log.chunks(at_once) {
            store.append(batch).expect("the entries are a log");
        }
        let last = log.last().map_or(LogId::ZERO, |last| last.id);
        store.set_hard_state(HardState {
            current_term: last.term,
            voted_for: None,
            commit_index: last.index,
        });
        store
    }

    fn node(id: u64, settings: &Settings, store: MemStorage) -> Node {
        let index = store.hard_state().commit_index;
        let term = store.term(index).expect("what is committed is there");
        let members = store.initial_state().expect("it is in memory").conf_state;
        let applied = Applied::from_parts_unchecked(LogId { term, index }, members);
        let config = Config::builder(NodeId::new(id).expect("ids begin at 1"))
            .applied(applied)
            .max_message_bytes(MAX_MESSAGE_BYTES)
            .max_inflight_messages(settings.max_inflight)
            .heartbeat_interval_ticks(settings.heartbeat)
            .election_timeout_ticks(settings.election)
            .max_election_timeout_ticks(2 * settings.election)
            .build();
        let config = config.expect("the values go together");
        Node::new(config, store).expect("the log is a good start")
    }

    fn entry(entry: &Entry) -> Entry {
        entry.clone()
    }

    fn message(message: &Message) -> Message {
        message.clone()
    }

    fn campaign(node: &mut Node) {
        campaign(node);
    }

    fn leads(node: &Node) -> bool {
        node.role() == RoleKind::Leader
    }

    fn propose(node: &mut Node, command: Vec<u8>) {
        propose(node, command);
    }

    fn read_index(node: &mut Node, context: Vec<u8>) {
        read_index(node, context);
    }

    fn step(node: &mut Node, message: Message) {
        step(node, message);
    }

    #[inline]
    fn to(message: &Message) -> u64 {
        message.to.get()
    }

    #[inline]
    fn tick(node: &mut Node) {
        node.tick().expect("memory does not fail");
    }

    #[inline]
    fn has_ready(node: &Node) -> bool {
        node.has_ready()
    }

    #[inline]
    fn work(node: &mut Node, mail: &mut Vec<Message>) -> usize {
        L::work(node, mail)
    }

    fn term(node: &Node) -> u64 {
        node.current_term().0
    }

    fn last_index(node: &Node) -> u64 {
        node.last_log().index.0
    }

    fn committed(node: &Node) -> u64 {
        node.commit_index().0
    }

    fn cut(node: &mut Node, most: u64, kept: u64) {
        let applied = node.last_applied();
        let first = node.storage().first_index().expect("memory does not fail");
        if applied.since(first) < most {
            return;
        }
        let index = LogIndex(applied.0 - kept);
        let term = node.storage().term(index).expect("applied is in the log");
        let snapshot = Snapshot {
            last_included: LogId { term, index },
            conf_state: ConfState::of_voters(node.membership().voters()),
            data: almadia::Bytes::new(),
        };
        let store = node.storage_mut();
        let saved = store.save_snapshot(snapshot);
        saved.expect("applied is in the log");
        store.compact(index).expect("the snapshot covers it");
    }
}
