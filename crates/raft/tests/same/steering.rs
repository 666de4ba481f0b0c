//! Small programs for raft 0.7 that override decisions of a node, or act on its public fields.

#[allow(
    unused_imports,
    reason = "prost needs it for nothing that is used here"
)]
use super::Codec as _;
use super::items::{acknowledge, change, leader};
use super::raft::prelude::*;
use super::raft::storage::MemStorage;
use super::raft::{CAMPAIGN_ELECTION, CAMPAIGN_PRE_ELECTION, CAMPAIGN_TRANSFER, StateRole};
use super::rows::{config, entry, follower, message, name, settle, single_voter, start, write};

type Node = RawNode<MemStorage>;

fn guarded() -> Config {
    Config {
        check_quorum: true,
        pre_vote: true,
        ..config(1)
    }
}

/// Returns the kinds of the messages that the node now sends to the node `to`.
fn sent_to(node: &mut Node, to: u64) -> Vec<MessageType> {
    let messages = settle(node).0.into_iter().filter(|it| it.to == to);
    messages.map(|it| it.get_msg_type()).collect()
}

fn snapshot_message(index: u64) -> Message {
    let mut install = message(MessageType::MsgSnapshot, 2, 1);
    let metadata = install.mut_snapshot().mut_metadata();
    (metadata.index, metadata.term) = (index, 1);
    metadata.mut_conf_state().voters = vec![1, 2, 3];
    install
}

fn store_snapshot(node: &mut Node) -> Ready {
    let ready = node.ready();
    node.store()
        .wl()
        .apply_snapshot(ready.snapshot().clone())
        .unwrap();
    write(node, &ready);
    ready
}

pub(crate) fn large_commands_do_not_count_as_applied() -> String {
    let config = Config {
        max_committed_size_per_ready: 16 << 20,
        ..config(1)
    };
    let mut node = start(&config, MemStorage::new_with_conf_state((vec![1], vec![]))).unwrap();
    node.campaign().unwrap();
    node.raft.set_max_committed_size_per_ready(u64::MAX);
    let mut committed = 0;
    for _ in 0..4 {
        node.propose(vec![], vec![0; 33 << 20]).unwrap();
        committed += super::rows::count_committed(&mut node);
    }
    format!("{committed} committed, {} applied", node.status().applied)
}

pub(crate) fn a_stored_snapshot_does_not_count_as_applied() -> String {
    let mut node = follower(&config(1));
    let look = |node: &Node| {
        (
            node.snap().map(|it| it.get_metadata().index),
            node.raft.raft_log.applied,
        )
    };
    node.step(snapshot_message(5)).unwrap();
    let mut seen = vec![look(&node)];
    let ready = store_snapshot(&mut node);
    seen.push(look(&node));
    node.advance_append(ready);
    seen.push(look(&node));
    node.advance_apply();
    seen.push(look(&node));
    format!("{seen:?}")
}

pub(crate) fn the_commit_index_is_reported_as_applied() -> String {
    let config = Config {
        max_committed_size_per_ready: 0,
        ..config(1)
    };
    let storage = MemStorage::new_with_conf_state((vec![1], vec![]));
    storage
        .wl()
        .append(&[1, 2, 3].map(|index| entry(index, 1)))
        .unwrap();
    storage.wl().commit_to(3).unwrap();
    let mut node = start(&config, storage).unwrap();
    let next = node.raft.raft_log.next_entries(None).map(|it| it.len());
    node.advance_apply_to(3);
    let log = &node.raft.raft_log;
    let seen = format!("{next:?} {} {}", log.applied, log.has_next_entries());
    format!(
        "{seen}, {} entries",
        super::rows::count_committed(&mut node)
    )
}

pub(crate) fn the_argument_chooses_the_election() -> String {
    let kinds = [CAMPAIGN_PRE_ELECTION, CAMPAIGN_ELECTION, CAMPAIGN_TRANSFER].map(|kind| {
        let mut node = follower(&Config {
            pre_vote: kind != CAMPAIGN_PRE_ELECTION,
            ..config(1)
        });
        node.raft.campaign(kind);
        let request = settle(&mut node).0.remove(0);
        (
            request.get_msg_type(),
            request.get_context() == CAMPAIGN_TRANSFER,
        )
    });
    format!("{kinds:?}")
}

pub(crate) fn an_election_is_forced_before_a_change_is_applied() -> String {
    let mut node = follower(&guarded());
    let change = change(ConfChangeType::AddLearnerNode, 4);
    let mut entry = entry(1, 1);
    entry.set_entry_type(EntryType::EntryConfChange);
    entry.set_data(change.write_to_bytes().unwrap().into());
    let mut append = message(MessageType::MsgAppend, 2, 1);
    append.mut_entries().push(entry);
    append.set_commit(1);
    node.step(append).unwrap();
    super::rows::count_committed(&mut node);
    node.raft.campaign(CAMPAIGN_TRANSFER);
    node.raft
        .apply_conf_change(&Box::new(ConfChangeV2 {
            changes: vec![ConfChangeSingle {
                change_type: change.change_type,
                node_id: 4,
                ..Default::default()
            }]
            .into(),
            ..Default::default()
        }))
        .unwrap();
    format!("{:?}", sent_to(&mut node, 3))
}

pub(crate) fn a_node_campaigns_before_its_snapshot_is_stored() -> String {
    let mut node = follower(&config(1));
    node.step(snapshot_message(5)).unwrap();
    node.campaign().unwrap();
    let ready = store_snapshot(&mut node);
    node.advance(ready);
    format!("{:?} in {}", node.raft.state, node.raft.term)
}

pub(crate) fn a_node_that_never_campaigns_still_votes() -> String {
    let (min_election_tick, max_election_tick) = (usize::MAX - 1, usize::MAX);
    let mut node = follower(&Config {
        min_election_tick,
        max_election_tick,
        ..guarded()
    });
    (0..20).for_each(|_| _ = node.raft.tick());
    node.step(message(MessageType::MsgRequestVote, 3, 2))
        .unwrap();
    format!("votes for {}", node.raft.vote)
}

pub(crate) fn fields_end_the_protection_of_a_leader() -> String {
    let changes: [fn(&mut Node); 6] = [
        |_| {},
        |it| it.raft.election_elapsed = 20,
        |it| it.raft.leader_id = 0,
        |it| it.raft.check_quorum = false,
        |it| it.raft.set_check_quorum(false),
        |it| (it.raft.leader_id, it.raft.priority) = (0, 1),
    ];
    let votes = changes.map(|change| {
        let mut node = follower(&guarded());
        change(&mut node);
        node.ping();
        node.step(message(MessageType::MsgRequestVote, 3, 2))
            .unwrap();
        node.raft.vote
    });
    format!("{votes:?}")
}

pub(crate) fn a_timeout_is_drawn_again() -> String {
    let mut node = follower(&Config {
        min_election_tick: 30,
        max_election_tick: 33,
        ..guarded()
    });
    let mut draw = || {
        node.raft.reset_randomized_election_timeout();
        node.raft.randomized_election_timeout()
    };
    let timeouts: std::collections::BTreeSet<_> = (0..200).map(|_| draw()).collect();
    node.raft.pre_vote = false;
    (0..33).for_each(|_| _ = node.tick());
    format!("{timeouts:?} {:?}", node.raft.state)
}

pub(crate) fn a_transfer_is_cancelled() -> String {
    let ends: [fn(&mut Node); 6] = [
        |_| {},
        |it| it.transfer_leader(9),
        |it| it.transfer_leader(1),
        |it| it.raft.abort_leader_transfer(),
        |it| it.raft.lead_transferee = None,
        |it| (0..20).for_each(|_| _ = it.tick()),
    ];
    let results = ends.map(|end| {
        let mut node = leader(&config(1));
        node.transfer_leader(2);
        assert_eq!(sent_to(&mut node, 2), [MessageType::MsgTimeoutNow]);
        end(&mut node);
        assert_eq!(node.raft.state, StateRole::Leader);
        (
            node.propose(vec![], b"a".to_vec()).is_ok(),
            node.raft.lead_transferee,
        )
    });
    format!("{results:?}")
}

pub(crate) fn a_transfer_is_redirected() -> String {
    let mut node = leader(&config(1));
    acknowledge(&mut node, 3, 1);
    node.transfer_leader(2);
    node.step(message(MessageType::MsgTransferLeader, 3, 1))
        .unwrap();
    node.raft.send_timeout_now(3);
    format!(
        "{:?} {:?}",
        sent_to(&mut node, 3),
        node.raft.lead_transferee
    )
}

pub(crate) fn a_follower_forwards_requests() -> String {
    let mut node = follower(&config(1));
    node.transfer_leader(2);
    let mut read = message(MessageType::MsgReadIndex, 3, 0);
    read.mut_entries().push(entry(0, 0));
    node.step(read).unwrap();
    let messages = settle(&mut node).0.into_iter();
    format!(
        "{:?}",
        messages
            .map(|it| (it.get_msg_type(), it.from, it.to))
            .collect::<Vec<_>>()
    )
}

/// Answers the last heartbeat for node 2.
fn answer_heartbeat(node: &mut Node) {
    let heartbeat = settle(node).0.into_iter().rfind(|it| it.to == 2).unwrap();
    let mut answer = message(MessageType::MsgHeartbeatResponse, 2, 1);
    (answer.context, answer.commit) = (heartbeat.context, heartbeat.commit);
    node.step(answer).unwrap();
}

pub(crate) fn reads_wait_as_long_as_the_leader() -> String {
    let mut node = leader(&config(1));
    node.read_index(b"own".to_vec());
    let mut read = message(MessageType::MsgReadIndex, 9, 0);
    read.mut_entries().push(Entry {
        data: "of a stranger".into(),
        ..Default::default()
    });
    node.step(read).unwrap();
    for _ in 0..300 {
        settle(&mut node);
        node.tick();
        assert_eq!(node.raft.pending_read_count(), 2);
    }
    answer_heartbeat(&mut node);
    let own: Vec<_> = node
        .raft
        .read_states
        .drain(..)
        .map(|it| (it.index, it.request_ctx))
        .collect();
    let answer = settle(&mut node).0.pop().unwrap();
    format!(
        "{own:?}, {} for {} {}",
        answer.index,
        answer.to,
        answer.entries[0].data.len()
    )
}

pub(crate) fn a_single_voter_reads_at_once() -> String {
    let mut node = single_voter();
    node.campaign().unwrap();
    settle(&mut node);
    node.read_index(b"a".to_vec());
    format!(
        "{} {}",
        node.raft.read_states.len(),
        node.ready().read_states().len()
    )
}

pub(crate) fn the_application_checks_the_quorum() -> String {
    let mut node = leader(&config(1));
    (0..50).for_each(|_| _ = node.tick());
    let seen = [0, 1].map(|_| {
        let active = [1, 2, 3].map(|id| node.raft.prs().get(id).unwrap().recent_active);
        node.raft
            .step(message(MessageType::MsgCheckQuorum, 0, 0))
            .unwrap();
        (active, node.raft.state)
    });
    format!("{seen:?}")
}

pub(crate) fn a_paused_peer_is_resumed() -> String {
    let changes: [fn(&mut Progress); 4] = [
        |_| {},
        Progress::become_probe,
        Progress::become_replicate,
        Progress::resume,
    ];
    let is_served = changes.map(|change| {
        let mut node = leader(&config(1));
        change(node.raft.mut_prs().get_mut(3).unwrap());
        node.propose(vec![], b"a".to_vec()).unwrap();
        !sent_to(&mut node, 3).is_empty()
    });
    format!("{is_served:?}")
}

pub(crate) fn a_removed_member_learns_the_commit_index() -> String {
    let mut node = leader(&Config {
        skip_bcast_commit: true,
        ..config(1)
    });
    node.propose_conf_change(vec![], change(ConfChangeType::RemoveNode, 2))
        .unwrap();
    let commits = [2, 3].map(|index| {
        settle(&mut node);
        let mut stored = message(MessageType::MsgAppendResponse, 2, 1);
        stored.set_index(index);
        node.step(stored).unwrap();
        let commit = settle(&mut node).0.pop().map(|it| it.commit);
        node.propose(vec![], b"a".to_vec()).unwrap();
        commit
    });
    format!("{commits:?}")
}

pub(crate) fn messages_are_counted_taken_and_added() -> String {
    let mut node = leader(&config(1));
    node.propose(vec![], b"a".to_vec()).unwrap();
    let count = node.raft.msgs.len();
    let taken = std::mem::take(&mut node.raft.msgs);
    node.raft
        .msgs
        .push(message(MessageType::MsgTimeoutNow, 1, 1));
    let ready = node.ready();
    let kinds: Vec<_> = ready.messages().iter().map(Message::get_msg_type).collect();
    format!(
        "{count} {}, {kinds:?}, {} entries",
        taken[0].entries.len(),
        ready.entries().len()
    )
}

pub(crate) fn messages_of_a_follower_wait_for_the_disk() -> String {
    let mut node = follower(&config(1));
    node.step(message(MessageType::MsgRequestVote, 3, 2))
        .unwrap();
    node.raft.msgs.retain(|it| it.to == 3);
    node.step(message(MessageType::MsgHeartbeat, 3, 2)).unwrap();
    let ready = node.ready();
    format!(
        "{} {}",
        ready.messages().len(),
        ready.persisted_messages().len()
    )
}

pub(crate) fn a_requested_snapshot_is_shown() -> String {
    let mut node = follower(&config(1));
    let mut append = message(MessageType::MsgAppend, 2, 1);
    append.mut_entries().push(entry(1, 1));
    node.step(append).unwrap();
    let before = node.raft.pending_request_snapshot;
    node.request_snapshot().unwrap();
    format!("{before} {}", node.raft.pending_request_snapshot)
}

pub(crate) fn messages_are_made_by_hand() -> String {
    let mut node = leader(&config(1));
    let results = [
        message(MessageType::MsgHeartbeatResponse, 3, 0),
        message(MessageType::MsgHeartbeat, 1, 1),
        message(MessageType::MsgHeartbeatResponse, 1, 5),
        message(MessageType::MsgHeartbeat, 2, 0),
    ];
    let results = results.map(|it| (name(node.step(it)), node.raft.term, node.raft.leader_id));
    format!("{results:?}")
}

pub(crate) fn two_reads_have_the_same_context() -> String {
    let mut node = leader(&config(1));
    (0..2).for_each(|_| node.read_index(b"a".to_vec()));
    answer_heartbeat(&mut node);
    format!("{} answers", node.raft.ready_read_count())
}

pub(crate) fn a_candidate_stores_nothing() -> String {
    let mut node = follower(&config(1));
    (0..100).for_each(|_| _ = node.tick());
    format!("campaigns again: {}", node.raft.term > 2)
}

pub(crate) fn a_learner_campaigns() -> String {
    let mut node = start(
        &config(1),
        MemStorage::new_with_conf_state((vec![2], vec![1])),
    )
    .unwrap();
    node.campaign().unwrap();
    format!("{:?}", node.raft.state)
}
