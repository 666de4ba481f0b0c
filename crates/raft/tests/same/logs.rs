//! Small programs for raft 0.7 whose storage does only what raft 0.7 needs.

#[allow(
    unused_imports,
    reason = "prost needs it for nothing that is used here"
)]
use super::Codec as _;
use super::raft::prelude::*;
use super::raft::storage::MemStorage;
use super::raft::{Error, GetEntriesContext, Result, StorageError};
use super::rows::{entry, message, name, outcome, start};

/// A log in memory. It has only one snapshot, and answers no questions about entries that were
/// removed.
struct Simple {
    log: MemStorage,
    first: u64,
    /// Whether the log begins after its snapshot.
    is_restored: bool,
    snapshot: Snapshot,
}

impl Simple {
    /// Creates the log of a node of three, from `first` to `last`. All entries are committed.
    fn new(first: u64, last: u64) -> Self {
        let log = MemStorage::new_with_conf_state((vec![1, 2, 3], vec![]));
        let entries: Vec<Entry> = (1..=last).map(|index| entry(index, 1)).collect();
        log.wl().append(&entries).unwrap();
        log.wl().mut_hard_state().set_term(1);
        log.wl().mut_hard_state().set_commit(last);
        let mut snapshot = Snapshot::default();
        snapshot.mut_metadata().set_index(1);
        snapshot.mut_metadata().set_term(1);
        let members = log.initial_state().unwrap().conf_state;
        snapshot.mut_metadata().set_conf_state(members);
        Self {
            log,
            first,
            is_restored: false,
            snapshot,
        }
    }
}

impl Storage for Simple {
    fn initial_state(&self) -> Result<RaftState> {
        self.log.initial_state()
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        context: GetEntriesContext,
    ) -> Result<Vec<Entry>> {
        match low < self.first {
            true => Err(Error::Store(StorageError::Unavailable)),
            false => self.log.entries(low, high, max_size, context),
        }
    }

    fn term(&self, idx: u64) -> Result<u64> {
        match idx {
            idx if self.is_restored && idx + 1 == self.first => {
                Ok(self.snapshot.get_metadata().term)
            }
            // As the storage in memory of raft 0.7 does.
            idx if idx + 1 == self.first && idx > 0 => Err(Error::Store(StorageError::Compacted)),
            idx if idx < self.first && idx > 0 => Err(Error::Store(StorageError::Unavailable)),
            idx => self.log.term(idx),
        }
    }

    fn first_index(&self) -> Result<u64> {
        Ok(self.first)
    }

    fn last_index(&self) -> Result<u64> {
        self.log.last_index()
    }

    fn snapshot(&self, _: u64, _: u64) -> Result<Snapshot> {
        Ok(self.snapshot.clone())
    }
}

/// Starts a node that has applied everything up to `applied`.
fn open(log: Simple, applied: u64) -> Result<RawNode<Simple>> {
    let config = Config {
        id: 1,
        applied,
        ..Default::default()
    };
    start(&config, log)
}

/// Does everything that the node wants, and reports only what it has applied. Returns the messages,
/// and the committed entries.
fn settle(node: &mut RawNode<Simple>) -> (Vec<Message>, Vec<Entry>) {
    let (mut messages, mut committed) = (Vec::new(), Vec::new());
    while node.has_ready() {
        let mut ready = node.ready();
        let mut log = node.store().log.wl();
        if !ready.snapshot().is_empty() {
            log.apply_snapshot(ready.snapshot().clone()).unwrap();
        }
        log.append(ready.entries()).unwrap();
        if let Some(hard_state) = ready.hs() {
            log.set_hardstate(hard_state.clone());
        }
        drop(log);
        if !ready.snapshot().is_empty() {
            let store = node.mut_store();
            store.first = ready.snapshot().get_metadata().index + 1;
            store.is_restored = true;
        }
        messages.extend(ready.take_messages());
        messages.extend(ready.take_persisted_messages());
        let mut entries = ready.take_committed_entries();
        let mut light = node.advance_append(ready);
        messages.extend(light.take_messages());
        entries.extend(light.take_committed_entries());
        if let Some(last) = entries.last() {
            node.advance_apply_to(last.index);
        }
        committed.extend(entries);
    }
    (messages, committed)
}

/// A follower asks for a later snapshot than there is.
pub(crate) fn a_storage_has_only_an_old_snapshot() -> String {
    outcome(|| {
        let mut node = open(Simple::new(1, 5), 5).unwrap();
        node.campaign().unwrap();
        settle(&mut node);
        node.step(message(MessageType::MsgRequestVoteResponse, 2, 2))
            .unwrap();
        settle(&mut node);
        let mut request = message(MessageType::MsgAppendResponse, 3, 2);
        request.set_reject(true);
        request.set_index(5);
        request.set_request_snapshot(5);
        node.step(request).unwrap();
        settle(&mut node);
        for _ in 0..5 {
            node.tick();
            settle(&mut node);
        }
        format!("{:?}", node.raft.state)
    })
}

/// An old message of the leader arrives once more.
pub(crate) fn a_late_append_names_a_removed_entry() -> String {
    outcome(|| {
        let mut node = open(Simple::new(1, 5), 5).unwrap();
        settle(&mut node);
        node.mut_store().first = 5;
        let mut append = message(MessageType::MsgAppend, 2, 1);
        append.set_index(1);
        append.set_log_term(1);
        append.mut_entries().push(entry(2, 1));
        append.set_commit(2);
        let stepped = name(node.step(append));
        let (messages, _) = settle(&mut node);
        let answer = &messages[0];
        format!("{stepped}, {} {}", answer.index, answer.reject)
    })
}

/// The application restores a snapshot, and reports only the entries behind it.
pub(crate) fn a_restored_snapshot_is_not_reported() -> String {
    outcome(|| {
        let mut node = open(Simple::new(1, 0), 0).unwrap();
        let mut snapshot = node.store().snapshot.clone();
        snapshot.mut_metadata().set_index(5);
        let mut install = message(MessageType::MsgSnapshot, 2, 1);
        install.set_snapshot(snapshot);
        node.step(install).unwrap();
        settle(&mut node);
        let mut append = message(MessageType::MsgAppend, 2, 1);
        append.set_index(5);
        append.set_log_term(1);
        append.mut_entries().push(entry(6, 1));
        append.set_commit(6);
        node.step(append).unwrap();
        let (_, committed) = settle(&mut node);
        format!("{} entries", committed.len())
    })
}

/// The storage does not know the term before its first entry any more.
pub(crate) fn a_removed_term_is_unknown() -> String {
    outcome(|| name(open(Simple::new(4, 5), 5)))
}

pub(crate) fn a_removed_term_and_the_applied_index_are_unknown() -> String {
    outcome(|| name(open(Simple::new(4, 5), 0)))
}

pub(crate) fn the_application_creates_a_local_message() -> String {
    let mut node = open(Simple::new(1, 5), 5).unwrap();
    let stepped = name(node.raft.step(message(MessageType::MsgHup, 1, 0)));
    format!("{stepped}, {:?}", node.raft.state)
}
