//! Small programs for raft 0.7 whose storage fetches old entries in another thread.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use super::raft::prelude::*;
use super::raft::storage::MemStorage;
use super::raft::{Error, GetEntriesContext, Result, StorageError};
use super::rows::{config, message, outcome, start};

/// A storage that has old entries only for a moment.
struct Fetching {
    storage: MemStorage,
    has_fetched: Rc<Cell<bool>>,
    wanted: Rc<RefCell<Vec<GetEntriesContext>>>,
}

impl Storage for Fetching {
    fn initial_state(&self) -> Result<RaftState> {
        self.storage.initial_state()
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        context: GetEntriesContext,
    ) -> Result<Vec<Entry>> {
        if context.can_async() && !self.has_fetched.get() {
            self.wanted.borrow_mut().push(context);
            return Err(Error::Store(StorageError::LogTemporarilyUnavailable));
        }
        self.storage.entries(low, high, max_size, context)
    }

    fn term(&self, idx: u64) -> Result<u64> {
        self.storage.term(idx)
    }

    fn first_index(&self) -> Result<u64> {
        self.storage.first_index()
    }

    fn last_index(&self) -> Result<u64> {
        self.storage.last_index()
    }

    fn snapshot(&self, request_index: u64, to: u64) -> Result<Snapshot> {
        self.storage.snapshot(request_index, to)
    }
}

/// Starts a node with three old entries, which it can read only when they are fetched.
fn start_fetching(voters: Vec<u64>, learners: Vec<u64>) -> RawNode<Fetching> {
    let storage = MemStorage::new_with_conf_state((voters, learners));
    let entries = [1, 2, 3].map(|index| Entry {
        index,
        term: 1,
        data: vec![7].into(),
        ..Default::default()
    });
    storage.wl().append(&entries).unwrap();
    storage.wl().mut_hard_state().set_term(1);
    let fetching = Fetching {
        storage,
        has_fetched: Rc::default(),
        wanted: Rc::default(),
    };
    let config = Config {
        max_size_per_msg: 1 << 20,
        ..config(1)
    };
    start(&config, fetching).unwrap()
}

/// Fetches what the node has wanted.
fn fetch(node: &mut RawNode<Fetching>) {
    let has_fetched = Rc::clone(&node.store().has_fetched);
    for context in node.store().wanted.take() {
        has_fetched.set(true);
        node.on_entries_fetched(context);
        has_fetched.set(false);
    }
}

/// Entries are fetched while another thread writes. A command that is proposed meanwhile is not
/// written by that.
pub(crate) fn a_write_counts_when_it_is_done() -> String {
    let mut node = start_fetching(vec![1], vec![2]);
    let mut lacks = message(MessageType::MsgAppendResponse, 2, 2);
    lacks.set_reject(true);
    lacks.set_index(3);
    node.campaign().unwrap();
    while node.has_ready() {
        let ready = node.ready();
        node.store().storage.wl().append(ready.entries()).unwrap();
        node.advance(ready);
    }
    node.step(lacks).unwrap();
    node.propose(vec![], b"a".to_vec()).unwrap();
    let ready = node.ready();
    node.store().storage.wl().append(ready.entries()).unwrap();
    node.propose(vec![], b"b".to_vec()).unwrap();
    fetch(&mut node);
    outcome(|| {
        node.advance(ready);
        let log = &node.raft.raft_log;
        format!("{} of {}", log.committed, log.last_index())
    })
}

pub(crate) fn entries_are_read_when_they_are_fetched() -> String {
    let mut node = start_fetching(vec![1, 2, 3], vec![]);
    let storage = node.store().storage.clone();
    let mut sent = 0;
    let mut work = |node: &mut RawNode<Fetching>| {
        while node.has_ready() {
            let mut ready = node.ready();
            storage.wl().append(ready.entries()).unwrap();
            let mut messages = ready.take_messages();
            messages.extend(ready.take_persisted_messages());
            messages.extend(node.advance(ready).take_messages());
            let to_2 = messages.iter().filter(|it| it.to == 2);
            let old = to_2
                .flat_map(|it| it.get_entries())
                .filter(|it| it.index < 4);
            sent += old.count();
        }
    };
    node.campaign().unwrap();
    work(&mut node);
    node.step(message(MessageType::MsgRequestVoteResponse, 2, 2))
        .unwrap();
    work(&mut node);
    let mut lacks = message(MessageType::MsgAppendResponse, 2, 2);
    lacks.set_reject(true);
    lacks.set_index(3);
    node.step(lacks).unwrap();
    work(&mut node);
    fetch(&mut node);
    work(&mut node);
    format!("{sent} entries")
}
