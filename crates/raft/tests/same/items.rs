//! Small programs for raft 0.7 that use its less common items, or that search the texts of its
//! errors.

use super::raft::prelude::*;
use super::raft::storage::MemStorage;
use super::raft::{Error, GetEntriesContext, ProgressState, StorageError};
use super::rows::{
    config, count_committed, follower, message, name, settle, single_voter, start, write,
};

/// Returns the leader of three, whose first entry node 2 has stored.
pub(super) fn leader(config: &Config) -> RawNode<MemStorage> {
    let mut node = start(
        config,
        MemStorage::new_with_conf_state((vec![1, 2, 3], vec![])),
    )
    .unwrap();
    node.campaign().unwrap();
    settle(&mut node);
    node.step(message(MessageType::MsgRequestVoteResponse, 2, 1))
        .unwrap();
    settle(&mut node);
    acknowledge(&mut node, 2, 1);
    node
}

pub(super) fn acknowledge(node: &mut RawNode<MemStorage>, from: u64, index: u64) {
    let mut stored = message(MessageType::MsgAppendResponse, from, 1);
    stored.set_index(index);
    node.step(stored).unwrap();
    settle(node);
}

pub(super) fn change(kind: ConfChangeType, id: u64) -> ConfChange {
    let mut change = ConfChange::default();
    change.set_change_type(kind);
    change.set_node_id(id);
    change
}

pub(crate) fn a_leader_campaigns_again() -> String {
    let mut node = single_voter();
    (0..3).for_each(|_| node.campaign().unwrap());
    let ready = node.ready();
    format!(
        "term {}, vote {}, {} entries",
        node.raft.term,
        ready.hs().unwrap().vote,
        ready.entries().len()
    )
}

/// With raft 0.7, a learner can receive entries of a term that the leader forgets in a crash.
pub(crate) fn a_single_voter_sends_before_its_vote_is_stored() -> String {
    let mut node = start(
        &config(1),
        MemStorage::new_with_conf_state((vec![1], vec![2])),
    )
    .unwrap();
    node.campaign().unwrap();
    let mut counts = Vec::new();
    for is_stored in [false, false, true] {
        if is_stored {
            node.on_persist_ready(1);
        }
        node.ping();
        let ready = node.ready();
        write(&mut node, &ready);
        counts.push(!ready.messages().is_empty());
        node.advance_append_async(ready);
    }
    format!("{counts:?}")
}

pub(crate) fn the_log_is_read_before_it_is_stored() -> String {
    let mut node = leader(&config(1));
    node.propose(vec![], b"a".to_vec()).unwrap();
    node.propose_conf_change(vec![], change(ConfChangeType::AddNode, 4))
        .unwrap();
    let log = &node.raft.raft_log;
    let read = |from, limit: Option<u64>| {
        let entries = log
            .entries(from, limit, GetEntriesContext::empty(false))
            .unwrap();
        entries.iter().map(|it| it.index).collect::<Vec<_>>()
    };
    let parts = [read(1, None), read(2, Some(0)), read(4, None)];
    format!(
        "{parts:?}, persisted {}, change {}, {:?}",
        log.persisted,
        node.raft.pending_conf_index,
        log.commit_info()
    )
}

pub(crate) fn votes_are_counted() -> String {
    let mut node = start(&config(1), MemStorage::new_with_conf_state((1..=5, vec![]))).unwrap();
    node.campaign().unwrap();
    settle(&mut node);
    let mut refusal = message(MessageType::MsgRequestVoteResponse, 3, 1);
    refusal.set_reject(true);
    node.step(refusal).unwrap();
    node.step(message(MessageType::MsgRequestVoteResponse, 2, 1))
        .unwrap();
    format!("{:?}", node.raft.prs().tally_votes())
}

pub(crate) fn the_election_timeout_is_chosen() -> String {
    let ticks = [20, 29, 39].map(|timeout| {
        let mut node = follower(&config(1));
        node.raft.set_randomized_election_timeout(timeout);
        (0..15).for_each(|_| _ = node.tick());
        node.step(message(MessageType::MsgHeartbeat, 2, 1)).unwrap();
        (1..).find(|_| {
            node.tick();
            node.raft.term > 1
        })
    });
    format!("{ticks:?}")
}

pub(crate) fn a_leader_counts_ticks_and_reads() -> String {
    let mut node = leader(&Config {
        heartbeat_tick: 5,
        ..config(1)
    });
    (0..7).for_each(|_| _ = node.tick());
    node.read_index(b"a".to_vec());
    let (messages, _) = settle(&mut node);
    let mut answer = message(MessageType::MsgHeartbeatResponse, 2, 1);
    answer.context = messages.last().unwrap().context.clone();
    node.step(answer).unwrap();
    let raft = &node.raft;
    format!(
        "{} {}, reads {} {}",
        raft.heartbeat_elapsed(),
        raft.election_elapsed,
        raft.pending_read_count(),
        raft.ready_read_count()
    )
}

pub(crate) fn a_follower_is_probed_again() -> String {
    let mut node = leader(&config(1));
    node.propose(vec![], b"a".to_vec()).unwrap();
    settle(&mut node);
    let has_buffers = node.raft.inflight_buffers_size() > 0;
    node.raft.mut_prs().get_mut(2).unwrap().become_probe();
    node.tick();
    let is_probed = node.raft.prs().get(2).unwrap().state == ProgressState::Probe;
    format!(
        "{has_buffers} {is_probed} {:?}",
        node.raft.mut_prs().maximal_committed_index()
    )
}

pub(crate) fn entries_are_committed_in_groups() -> String {
    let mut node = leader(&config(1));
    node.raft.enable_group_commit(true);
    node.raft.assign_commit_groups(&[(1, 1), (2, 1), (3, 2)]);
    node.propose(vec![], b"a".to_vec()).unwrap();
    settle(&mut node);
    let states = [2, 3].map(|from| {
        acknowledge(&mut node, from, 2);
        (
            node.raft.raft_log.committed,
            node.raft.check_group_commit_consistent(),
        )
    });
    format!("{} {states:?}", node.raft.group_commit())
}

pub(crate) fn a_leader_is_demoted() -> String {
    let mut node = leader(&config(1));
    node.raft.become_follower(5, 3);
    node.propose(vec![], b"a".to_vec()).unwrap();
    let (messages, _) = settle(&mut node);
    let stored = node.store().rl().hard_state().term;
    format!(
        "{:?} of {} in {stored}, proposes to {}",
        node.raft.state, node.raft.leader_id, messages[0].to
    )
}

pub(crate) fn only_data_counts_as_uncommitted() -> String {
    let mut node = leader(&Config {
        max_uncommitted_size: 4,
        ..config(1)
    });
    let mut results = ["ab", "cd", "", "e"]
        .map(|it| name(node.propose(vec![0; 99], it.into())))
        .to_vec();
    settle(&mut node);
    acknowledge(&mut node, 2, 2);
    results.push(name(node.propose(vec![], "fg".into())));
    format!("{results:?} {}", node.raft.uncommitted_size())
}

/// The program calls only `advance`, and ignores the first change.
pub(crate) fn a_change_follows_a_rejected_one() -> String {
    let mut node = leader(&config(1));
    let mut kinds = Vec::new();
    for index in [2, 3] {
        node.propose_conf_change(vec![], change(ConfChangeType::AddLearnerNode, 4))
            .unwrap();
        let ready = node.ready();
        write(&mut node, &ready);
        kinds.push(ready.entries()[0].get_entry_type());
        node.advance(ready);
        let mut stored = message(MessageType::MsgAppendResponse, 2, 1);
        stored.set_index(index);
        node.step(stored).unwrap();
        let ready = node.ready();
        node.advance(ready);
    }
    format!("{kinds:?}")
}

pub(crate) fn large_entries_come_though_nothing_is_reported() -> String {
    let config = Config {
        max_committed_size_per_ready: 1,
        ..config(1)
    };
    let mut node = start(&config, MemStorage::new_with_conf_state((vec![1], vec![]))).unwrap();
    node.campaign().unwrap();
    let mut committed = 0;
    for _ in 0..10 {
        node.propose(vec![], vec![0; 10 << 20]).unwrap();
        committed += count_committed(&mut node);
    }
    format!("{committed}")
}

/// The process has ended between the writes of the entries and of the hard state.
pub(crate) fn the_hard_state_is_one_write_behind() -> String {
    let storage = MemStorage::new_with_conf_state((vec![1], vec![]));
    storage.wl().append(&[super::rows::entry(1, 3)]).unwrap();
    storage.wl().mut_hard_state().set_term(2);
    let mut node = start(&config(1), storage).unwrap();
    node.campaign().unwrap();
    format!("{} entries", settle(&mut node).1.len())
}

/// Returns the texts of all kinds of errors.
pub(crate) fn error_texts() -> Vec<String> {
    let (id, set) = (1, "voters");
    let mut errors = vec![
        Error::StepLocalMsg,
        Error::StepPeerNotFound,
        Error::ProposalDropped,
        Error::RequestSnapshotDropped,
    ];
    errors.extend([Error::Exists { id, set }, Error::NotExists { id, set }]);
    let of_storage = [
        StorageError::Compacted,
        StorageError::Unavailable,
        StorageError::LogTemporarilyUnavailable,
        StorageError::SnapshotOutOfDate,
        StorageError::SnapshotTemporarilyUnavailable,
        StorageError::Other("it fails".into()),
    ];
    errors.extend(of_storage.map(Error::Store));
    let settings: [fn(&mut Config); 8] = [
        |it| it.id = 0,
        |it| it.heartbeat_tick = 0,
        |it| it.election_tick = 1,
        |it| it.min_election_tick = 3,
        |it| it.max_election_tick = 3,
        |it| it.max_inflight_msgs = 0,
        |it| it.read_only_option = ReadOnlyOption::LeaseBased,
        |it| (it.max_uncommitted_size, it.max_size_per_msg) = (1, 2),
    ];
    for spoil in settings {
        let mut config = config(1);
        spoil(&mut config);
        errors.extend(config.validate().err());
    }
    let (mut node, mut empty) = (
        single_voter(),
        start(&config(1), MemStorage::new()).unwrap(),
    );
    let joint = super::rows::joint_change(ConfChangeTransition::Explicit);
    errors.extend(empty.apply_conf_change(&joint).err());
    errors.extend(
        node.apply_conf_change(&change(ConfChangeType::RemoveNode, 1))
            .err(),
    );
    errors.extend(node.apply_conf_change(&ConfChangeV2::default()).err());
    (0..2).for_each(|_| errors.extend(node.apply_conf_change(&joint).err()));
    errors.extend(
        node.apply_conf_change(&change(ConfChangeType::AddNode, 5))
            .err(),
    );
    errors.iter().map(Error::to_string).collect()
}

fn first_snapshot(term: u64) -> Snapshot {
    let mut snapshot = Snapshot::default();
    let metadata = snapshot.mut_metadata();
    (metadata.index, metadata.term) = (1, term);
    metadata.mut_conf_state().voters.push(1);
    snapshot
}

fn commits(node: &mut RawNode<MemStorage>) -> String {
    node.campaign().unwrap();
    node.propose(vec![], b"a".to_vec()).unwrap();
    let (messages, committed) = settle(node);
    format!(
        "{:?}, {} messages",
        committed.iter().map(|it| it.index).collect::<Vec<_>>(),
        messages.len()
    )
}

pub(crate) fn the_first_snapshot_has_no_term() -> String {
    let storage = MemStorage::new();
    storage.wl().apply_snapshot(first_snapshot(0)).unwrap();
    commits(&mut start(&config(1), storage).unwrap())
}

pub(crate) fn a_node_sends_itself_its_first_snapshot() -> String {
    let mut node = start(&config(1), MemStorage::new()).unwrap();
    let mut install = message(MessageType::MsgSnapshot, 1, 1);
    install.set_snapshot(first_snapshot(1));
    node.step(install).unwrap();
    let ready = node.ready();
    node.store()
        .wl()
        .apply_snapshot(ready.snapshot().clone())
        .unwrap();
    write(&mut node, &ready);
    node.advance(ready);
    commits(&mut node)
}

pub(crate) fn a_node_tells_itself_to_campaign() -> String {
    let mut node = follower(&config(1));
    node.step(message(MessageType::MsgTimeoutNow, 1, 1))
        .unwrap();
    format!("{:?}", node.raft.state)
}

pub(crate) fn the_elapsed_time_is_changed() -> String {
    let terms = [0, 100].map(|elapsed| {
        let mut node = follower(&config(1));
        for _ in 0..if elapsed == 0 { 100 } else { 1 } {
            node.raft.election_elapsed = elapsed;
            node.tick();
        }
        node.raft.term
    });
    format!("{terms:?}")
}

/// The transport does not know the field `commit_term`.
pub(crate) fn a_vote_request_lacks_a_field() -> String {
    let mut node = follower(&config(1));
    let mut request = message(MessageType::MsgRequestVote, 3, 2);
    (request.index, request.log_term, request.commit) = (4, 1, 3);
    node.step(request).unwrap();
    format!("votes for {}", node.raft.vote)
}

/// The process has ended between the first entries of a new node and its first hard state.
pub(crate) fn a_joining_node_has_no_hard_state_yet() -> String {
    let storage = MemStorage::new();
    storage.wl().append(&[super::rows::entry(1, 3)]).unwrap();
    name(start(&config(1), storage))
}
