//! Small programs for raft 0.7, one for each difference that could matter to its users.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

#[allow(
    unused_imports,
    reason = "prost needs it for nothing that is used here"
)]
use super::Codec as _;
use super::raft::prelude::*;
use super::raft::storage::MemStorage;
use super::raft::{Error, GetEntriesContext, Result, StorageError};

pub(super) fn config(id: u64) -> Config {
    Config {
        id,
        ..Default::default()
    }
}

pub(super) fn start<S: Storage>(config: &Config, storage: S) -> Result<RawNode<S>> {
    let logger = slog::Logger::root(slog::Discard, slog::o!());
    RawNode::new(config, storage, &logger)
}

pub(super) fn single_voter() -> RawNode<MemStorage> {
    let storage = MemStorage::new_with_conf_state((vec![1], vec![]));
    start(&config(1), storage).unwrap()
}

/// A node of three, of which node 2 leads.
pub(super) fn follower(config: &Config) -> RawNode<MemStorage> {
    let storage = MemStorage::new_with_conf_state((vec![1, 2, 3], vec![]));
    let mut node = start(config, storage).unwrap();
    node.step(message(MessageType::MsgHeartbeat, 2, 1)).unwrap();
    settle(&mut node);
    node
}

/// Handles all output without reporting anything as applied. Returns the number of committed
/// entries.
pub(super) fn count_committed(node: &mut RawNode<MemStorage>) -> usize {
    let mut committed = 0;
    while node.has_ready() {
        let ready = node.ready();
        write(node, &ready);
        committed += ready.committed_entries().len();
        committed += node.advance_append(ready).committed_entries().len();
    }
    committed
}

pub(super) fn entry(index: u64, term: u64) -> Entry {
    Entry {
        index,
        term,
        ..Default::default()
    }
}

pub(super) fn message(kind: MessageType, from: u64, term: u64) -> Message {
    let mut message = Message::default();
    message.set_msg_type(kind);
    message.set_from(from);
    message.set_to(1);
    message.set_term(term);
    message
}

pub(super) fn write(node: &mut RawNode<MemStorage>, ready: &Ready) {
    let mut storage = node.mut_store().wl();
    storage.append(ready.entries()).unwrap();
    if let Some(hard_state) = ready.hs() {
        storage.set_hardstate(hard_state.clone());
    }
}

/// Does everything that the node wants. Returns the messages, and the committed entries.
pub(super) fn settle(node: &mut RawNode<MemStorage>) -> (Vec<Message>, Vec<Entry>) {
    let (mut messages, mut committed) = (Vec::new(), Vec::new());
    while node.has_ready() {
        let mut ready = node.ready();
        write(node, &ready);
        messages.extend(ready.take_messages());
        messages.extend(ready.take_persisted_messages());
        committed.extend(ready.take_committed_entries());
        let mut light = node.advance(ready);
        messages.extend(light.take_messages());
        committed.extend(light.take_committed_entries());
        node.advance_apply();
    }
    (messages, committed)
}

/// Returns what the program returns, or that it panics.
pub(super) fn outcome(program: impl FnOnce() -> String) -> String {
    catch_unwind(AssertUnwindSafe(program)).unwrap_or_else(|_| "panics".to_owned())
}

/// The name of an error, without its content.
pub(super) fn name<T>(result: Result<T>) -> String {
    match result {
        Ok(_) => "Ok".to_owned(),
        Err(error) => format!("{error:?}").split('(').next().unwrap().to_owned(),
    }
}

pub(crate) fn a_single_voter_campaigns() -> String {
    let mut node = single_voter();
    node.campaign().unwrap();
    node.propose(vec![], b"a".to_vec()).unwrap();
    let raft = &node.raft;
    let seen = format!("{:?} {}", raft.state, raft.raft_log.last_index());
    let (_, committed) = settle(&mut node);
    format!("{seen}, then {}", committed.len())
}

pub(crate) fn what_follows_from_a_write_is_in_the_light_ready() -> String {
    let mut node = single_voter();
    node.campaign().unwrap();
    settle(&mut node);
    node.propose(vec![], b"a".to_vec()).unwrap();
    let ready = node.ready();
    write(&mut node, &ready);
    let light = node.advance(ready);
    let committed = light.committed_entries().len();
    format!("commit {:?}, {committed} entries", light.commit_index())
}

pub(crate) fn pre_vote_alone_does_not_protect_a_leader() -> String {
    let config = Config {
        pre_vote: true,
        ..config(1)
    };
    let mut node = follower(&config);
    node.step(message(MessageType::MsgRequestPreVote, 3, 2))
        .unwrap();
    let (messages, _) = settle(&mut node);
    format!("refused: {}", messages[0].reject)
}

pub(crate) fn a_ready_is_dropped() -> String {
    let mut node = single_voter();
    node.campaign().unwrap();
    settle(&mut node);
    node.propose(vec![], b"a".to_vec()).unwrap();
    drop(node.ready());
    node.propose(vec![], b"b".to_vec()).unwrap();
    let entries: Vec<u64> = node.ready().entries().iter().map(|it| it.index).collect();
    format!("{entries:?}")
}

pub(crate) fn a_committed_change_is_ignored() -> String {
    let mut node = single_voter();
    node.campaign().unwrap();
    settle(&mut node);
    let mut change = ConfChange::default();
    change.set_node_id(2);
    node.propose_conf_change(vec![], change.clone()).unwrap();
    let (_, committed) = settle(&mut node);
    // After the next `advance`, another one is taken.
    node.propose(vec![], b"a".to_vec()).unwrap();
    settle(&mut node);
    node.propose_conf_change(vec![], change).unwrap();
    let (_, next) = settle(&mut node);
    let kinds = [&committed[0], &next[0]].map(Entry::get_entry_type);
    format!("{kinds:?} {}", node.raft.prs().conf().voters().ids().len())
}

pub(crate) fn the_last_voter_is_removed() -> String {
    let mut node = single_voter();
    node.campaign().unwrap();
    settle(&mut node);
    let mut change = ConfChange::default();
    change.set_change_type(ConfChangeType::RemoveNode);
    change.set_node_id(1);
    let proposed = name(node.propose_conf_change(vec![], change.clone()));
    let (_, committed) = settle(&mut node);
    let is_change = committed[0].get_entry_type() != EntryType::EntryNormal;
    if is_change {
        assert!(node.apply_conf_change(&change).is_err());
    }
    format!(
        "{proposed}, {} voter",
        node.raft.prs().conf().voters().ids().len()
    )
}

pub(crate) fn a_refused_change_stops_nothing() -> String {
    let mut node = single_voter();
    node.campaign().unwrap();
    let mut removal = ConfChange::default();
    removal.set_change_type(ConfChangeType::RemoveNode);
    removal.set_node_id(1);
    node.propose_conf_change(vec![], removal).unwrap();
    node.propose(vec![], b"a".to_vec()).unwrap();
    let (_, committed) = settle(&mut node);
    let last = committed.last().unwrap();
    format!("{} {}", last.index, last.data.len())
}

/// The application rejects a change. Then the leader fails.
pub(crate) fn a_follower_campaigns_after_a_rejected_change() -> String {
    let mut node = follower(&config(1));
    let mut change = ConfChange::default();
    change.set_node_id(4);
    let mut entry = Entry {
        index: 1,
        term: 1,
        data: change.write_to_bytes().unwrap().into(),
        ..Default::default()
    };
    entry.set_entry_type(EntryType::EntryConfChange);
    let mut append = message(MessageType::MsgAppend, 2, 1);
    append.mut_entries().push(entry);
    append.set_commit(1);
    node.step(append).unwrap();
    while node.has_ready() {
        let ready = node.ready();
        write(&mut node, &ready);
        node.advance_append(ready);
    }
    node.advance_apply_to(1);
    node.campaign().unwrap();
    let (messages, _) = settle(&mut node);
    format!("{} vote requests", messages.len())
}

/// Adds two learners, in two steps.
pub(super) fn joint_change(transition: ConfChangeTransition) -> ConfChangeV2 {
    let mut change = ConfChangeV2::default();
    change.set_transition(transition);
    for id in [2, 3] {
        let mut single = ConfChangeSingle::default();
        single.set_change_type(ConfChangeType::AddLearnerNode);
        single.set_node_id(id);
        change.mut_changes().push(single);
    }
    change
}

/// Many applications look at the data of an entry before they look at its kind.
pub(crate) fn an_application_skips_entries_without_data() -> String {
    let mut node = single_voter();
    node.campaign().unwrap();
    settle(&mut node);
    node.propose_conf_change(vec![], joint_change(ConfChangeTransition::Auto))
        .unwrap();
    let mut is_joint = false;
    // raft 0.7 never comes to rest.
    for _ in 0..10 {
        let mut ready = node.ready();
        write(&mut node, &ready);
        let mut committed = ready.take_committed_entries();
        let mut light = node.advance(ready);
        committed.extend(light.take_committed_entries());
        for entry in committed.iter().filter(|it| !it.data.is_empty()) {
            let mut change = ConfChangeV2::default();
            change.merge_from_bytes(&entry.data).unwrap();
            let members = node.apply_conf_change(&change).unwrap();
            is_joint = !members.voters_outgoing.is_empty();
        }
        node.advance_apply();
    }
    format!("joint: {is_joint}")
}

pub(crate) fn every_ready_has_its_own_number() -> String {
    let mut node = follower(&config(1));
    let mut numbers = std::collections::BTreeSet::new();
    for _ in 0..4 {
        node.step(message(MessageType::MsgHeartbeat, 2, 1)).unwrap();
        let ready = node.ready();
        numbers.insert(ready.number());
        node.advance(ready);
    }
    format!("{} of 4", numbers.len())
}

pub(crate) fn committed_entries_come_though_nothing_is_reported() -> String {
    let config = Config {
        max_committed_size_per_ready: 1,
        ..config(1)
    };
    let storage = MemStorage::new_with_conf_state((vec![1], vec![]));
    let mut node = start(&config, storage).unwrap();
    node.campaign().unwrap();
    for _ in 0..3 {
        node.propose(vec![], b"a".to_vec()).unwrap();
    }
    count_committed(&mut node).to_string()
}

/// The application does not apply the entry that ends a change in two steps.
pub(crate) fn the_end_of_a_change_is_ignored() -> String {
    let mut node = single_voter();
    node.campaign().unwrap();
    settle(&mut node);
    let change = joint_change(ConfChangeTransition::Explicit);
    node.propose_conf_change(vec![], change.clone()).unwrap();
    settle(&mut node);
    node.apply_conf_change(&change).unwrap();
    node.propose_conf_change(vec![], ConfChangeV2::default())
        .unwrap();
    settle(&mut node);
    node.propose(vec![], b"a".to_vec()).unwrap();
    settle(&mut node);
    format!(
        "ended: {}",
        node.apply_conf_change(&ConfChangeV2::default()).is_err()
    )
}

pub(crate) fn the_hard_state_is_lost() -> String {
    let storage = MemStorage::new_with_conf_state((vec![1], vec![]));
    storage.wl().append(&[entry(1, 3)]).unwrap();
    name(start(&config(1), storage))
}

/// A disk that can fail.
struct Failing(MemStorage, Arc<AtomicBool>);

impl Failing {
    fn check(&self) -> Result<&MemStorage> {
        match self.1.load(Ordering::Relaxed) {
            true => Err(Error::Store(StorageError::Other("it fails".into()))),
            false => Ok(&self.0),
        }
    }
}

impl Storage for Failing {
    fn initial_state(&self) -> Result<RaftState> {
        self.check()?.initial_state()
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        context: GetEntriesContext,
    ) -> Result<Vec<Entry>> {
        self.check()?.entries(low, high, max_size, context)
    }

    fn term(&self, idx: u64) -> Result<u64> {
        self.check()?.term(idx)
    }

    fn first_index(&self) -> Result<u64> {
        self.check()?.first_index()
    }

    fn last_index(&self) -> Result<u64> {
        self.check()?.last_index()
    }

    fn snapshot(&self, request_index: u64, to: u64) -> Result<Snapshot> {
        self.check()?.snapshot(request_index, to)
    }
}

pub(crate) fn the_disk_fails() -> String {
    let storage = MemStorage::new_with_conf_state((vec![1, 2, 3], vec![]));
    let entries = [1, 2, 3].map(|index| entry(index, 1));
    storage.wl().append(&entries).unwrap();
    storage.wl().mut_hard_state().set_term(1);
    let fails = Arc::new(AtomicBool::new(false));
    let mut node = start(&config(1), Failing(storage, Arc::clone(&fails))).unwrap();
    fails.store(true, Ordering::Relaxed);
    let mut append = message(MessageType::MsgAppend, 2, 1);
    append.set_index(2);
    append.set_log_term(1);
    outcome(|| name(node.step(append)))
}

pub(crate) fn calls_are_refused() -> String {
    let mut node = follower(&config(1));
    let mut joining = start(&config(4), MemStorage::new()).unwrap();
    let local = message(MessageType::MsgHup, 1, 0);
    let invalid = Config {
        heartbeat_tick: 0,
        ..config(1)
    };
    [
        name(node.step(local)),
        name(node.step(message(MessageType::MsgAppendResponse, 9, 1))),
        name(joining.propose(vec![], b"a".to_vec())),
        name(start(&invalid, MemStorage::new())),
    ]
    .join(", ")
}

pub(crate) fn timeouts_are_as_configured() -> String {
    let config = Config {
        election_tick: 11,
        heartbeat_tick: 3,
        min_election_tick: 13,
        ..config(1)
    };
    let node = follower(&config);
    let (election, heartbeat) = (node.raft.election_timeout(), node.raft.heartbeat_timeout());
    format!("{election} {heartbeat}")
}

pub(crate) fn a_lease_read() -> String {
    let config = Config {
        check_quorum: true,
        read_only_option: ReadOnlyOption::LeaseBased,
        ..config(1)
    };
    let storage = MemStorage::new_with_conf_state((vec![1, 2, 3], vec![]));
    let mut node = start(&config, storage).unwrap();
    node.campaign().unwrap();
    settle(&mut node);
    node.step(message(MessageType::MsgRequestVoteResponse, 2, 1))
        .unwrap();
    settle(&mut node);
    let mut stored = message(MessageType::MsgAppendResponse, 2, 1);
    stored.set_index(1);
    node.step(stored).unwrap();
    settle(&mut node);
    node.read_index(b"a".to_vec());
    match node.has_ready() && !node.ready().read_states().is_empty() {
        true => "answered at once".to_owned(),
        false => "asks the others".to_owned(),
    }
}

/// Counts what is logged.
struct Counter(Arc<AtomicUsize>);

impl slog::Drain for Counter {
    type Ok = ();
    type Err = slog::Never;

    fn log(
        &self,
        _: &slog::Record<'_>,
        _: &slog::OwnedKVList,
    ) -> std::result::Result<(), slog::Never> {
        self.0.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }
}

pub(crate) fn an_election_is_logged() -> String {
    let count = Arc::new(AtomicUsize::new(0));
    let logger = slog::Logger::root(Counter(Arc::clone(&count)), slog::o!());
    let storage = MemStorage::new_with_conf_state((vec![1], vec![]));
    let mut node = RawNode::new(&config(1), storage, &logger).unwrap();
    node.campaign().unwrap();
    settle(&mut node);
    format!("{}", count.load(Ordering::Relaxed) > 0)
}

pub(crate) fn a_heartbeat_names_a_missing_entry() -> String {
    let mut node = follower(&config(1));
    let mut heartbeat = message(MessageType::MsgHeartbeat, 2, 1);
    heartbeat.set_commit(5);
    outcome(|| name(node.step(heartbeat)))
}

pub(crate) fn the_commit_index_is_below_what_is_applied() -> String {
    let storage = MemStorage::new_with_conf_state((vec![1], vec![]));
    storage.wl().append(&[entry(1, 1)]).unwrap();
    storage.wl().mut_hard_state().set_term(1);
    let config = Config {
        applied: 1,
        ..config(1)
    };
    outcome(|| name(start(&config, storage)))
}

pub(crate) fn a_message_proposes_nothing() -> String {
    let mut node = single_voter();
    node.campaign().unwrap();
    settle(&mut node);
    outcome(|| name(node.step(message(MessageType::MsgPropose, 1, 0))))
}
