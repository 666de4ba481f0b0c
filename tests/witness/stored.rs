//! Logs without payloads: what a witness stores, and that no data node ever takes it.

use almadia::{
    AppendEntries, Body, Bytes, Config, Entry, LogId, MemStorage, MemberChange, MembershipChange,
    Message, Payload, Proposal, ProposeError, RawNode, RoleKind, StartError, StepError, Storage,
    StorageError,
};

use super::{data_node, witness};
use crate::common::nodes::*;

/// An append of the entry that opens the term, a command, a command without data but with a
/// context, and a membership change.
fn all_kinds() -> Message {
    let payloads = [
        (Payload::Data(Bytes::new()), ""),
        (Payload::Data("secret".into()), "request 1"),
        (Payload::Data(Bytes::new()), "request 2"),
        (Payload::Change(add_learner().into()), "request 3"),
    ];
    let entries = payloads.into_iter().zip(1..);
    let entries = entries.map(|((payload, context), index)| Entry {
        id: LogId::new(1, index),
        payload,
        context: context.into(),
    });
    let append = AppendEntries {
        prev_log: LogId::ZERO,
        leader_commit: index(4),
        entries: entries.collect(),
    };
    message(1, 3, 1, Body::AppendEntries(append))
}

fn add_learner() -> MembershipChange {
    MembershipChange::of([MemberChange::AddLearner(id(4))])
}

fn stored(node: &Node) -> Vec<Entry> {
    let storage = node.storage();
    let last = storage.last_index().unwrap();
    let request = almadia::EntriesRequest::new(index(1), last, u64::MAX, almadia::Purpose::Scan);
    storage.entries(&request).unwrap().to_vec()
}

#[test]
fn a_witness_stores_terms_indexes_and_membership_changes_only() {
    let mut node = witness(3);
    node.step(all_kinds()).unwrap();
    let applied = settle(&mut node).applied;
    let log = stored(&node);
    assert_eq!(applied, log);
    let Body::AppendEntries(AppendEntries { entries, .. }) = all_kinds().body else {
        unreachable!()
    };
    assert_eq!(log.len(), 4);
    for (stored, sent) in log.iter().zip(&*entries) {
        assert_eq!(stored.id, sent.id);
    }
    let removed: Vec<_> = log.iter().map(Entry::is_payload_removed).collect();
    assert_eq!(removed, [false, true, true, false]);
    assert_eq!([&log[0], &log[3]], [&entries[0], &entries[3]]);
    assert_eq!(log[1].payload, Payload::Data(Bytes::new()));
    assert_eq!(node.membership().learners(), [id(4)]);
}

/// A transport that removes payloads saves bandwidth, and changes nothing else.
#[test]
fn it_makes_no_difference_where_payloads_are_removed() {
    let (mut one, mut other) = (witness(3), witness(3));
    let mut message = all_kinds();
    one.step(message.clone()).unwrap();
    message.remove_payloads();
    assert_ne!(message, all_kinds());
    other.step(message).unwrap();
    assert_eq!(settle(&mut one).messages, settle(&mut other).messages);
    assert_eq!(stored(&one), stored(&other));
}

#[test]
fn a_data_node_takes_no_entry_without_its_payload() {
    let mut node = data_node(2);
    let before = node.clone();
    let mut append = all_kinds();
    append.to = id(2);
    append.remove_payloads();
    let position = LogId::new(1, 2);
    let refusal = Err(StepError::PayloadMissing { position });
    assert_eq!(node.step(append), refusal);
    assert!(node == before);
}

#[test]
fn a_data_node_takes_no_snapshot_without_its_data() {
    let mut node = data_node(2);
    let before = node.clone();
    let snapshot = Body::InstallSnapshot(Box::new(snapshot((1, 5), 3)));
    let mut message = message(1, 2, 1, snapshot);
    message.remove_payloads();
    let position = LogId::new(1, 5);
    let refusal = Err(StepError::PayloadMissing { position });
    assert_eq!(node.step(message), refusal);
    assert!(node == before);
}

#[test]
fn no_proposal_looks_like_an_entry_without_its_payload() {
    let mut witness = witness(3);
    witness.step(all_kinds()).unwrap();
    settle(&mut witness);
    let Entry {
        payload, context, ..
    } = stored(&witness)[1].clone();
    let mut leader = leader(1, 3, &[]);
    let refusal = leader.propose(context.clone(), "");
    assert_eq!(refusal, Err(ProposeError::EmptyCommand));
    let forwarded = Body::Propose(vec![Proposal {
        payload,
        context: context.clone(),
    }]);
    let refusal = leader.step(message(2, 1, 0, forwarded));
    let expected = StepError::Propose(ProposeError::ReservedContext);
    assert_eq!(refusal, Err(expected));
    // With data it is an ordinary command.
    assert!(leader.propose(context, "data").is_ok());
}

/// The marks of a witness's disk do not depend on its log, which may be compacted.
#[test]
fn no_data_node_starts_from_the_disk_of_a_witness() {
    let start = |storage: MemStorage| {
        let config = Config::new(id(3));
        RawNode::new(config, storage).map(|node| node.id())
    };
    let mut node = witness(3);
    assert_eq!(start(node.storage().clone()), Ok(id(3)), "it is empty");
    tell(&mut node, 1, 1, heartbeat(0));
    assert_eq!(start(node.storage().clone()), Err(StartError::LogOfWitness));
    node.step(all_kinds()).unwrap();
    settle(&mut node);
    assert_eq!(start(node.storage().clone()), Err(StartError::LogOfWitness));
    let install = Body::InstallSnapshot(Box::new(snapshot((1, 9), 3)));
    tell(&mut node, 1, 1, install);
    let storage = node.into_storage();
    assert!(storage.first_index().unwrap() > storage.last_index().unwrap());
    assert_eq!(start(storage.clone()), Err(StartError::LogOfWitness));
    let restarted = open(settings(3).witness(true), storage);
    assert_eq!(restarted.commit_index(), index(9));
    assert_eq!(restarted.hard_state().committed(), index(9));
}

/// The group may have no other copy of what is in this log.
#[test]
fn no_witness_starts_from_the_disk_of_a_data_node() {
    let config = settings(3).witness(true).build().unwrap();
    let refusal = RawNode::new(config.clone(), disk(3, &[1]));
    assert_eq!(refusal.unwrap_err(), StartError::LogOfDataNode);
    // The log was compacted completely, but this node has voted.
    let mut storage = MemStorage::with_snapshot(snapshot((1, 5), 3));
    storage.set_hard_state(hard_state(1, Some(3), 5));
    let refusal = RawNode::new(config, storage);
    assert_eq!(refusal.unwrap_err(), StartError::LogOfDataNode);
}

/// A node whose log was compacted completely may become a witness in the same term.
#[test]
fn a_witness_marks_its_disk_before_its_first_entry() {
    let storage = MemStorage::with_snapshot(snapshot((1, 5), 3));
    let mut node = open(settings(3).witness(true), storage);
    let ready = take(&mut node);
    assert!(ready.must_sync && ready.entries.is_empty());
    assert!(ready.hard_state.unwrap().is_of_witness());
}

/// A storage may raise the commit index to the end of a snapshot that it installs. It cannot do
/// that where the index is marked.
#[test]
fn a_witness_survives_a_crash_between_a_snapshot_and_its_hard_state() {
    let mut node = witness(3);
    tell(&mut node, 1, 1, append((0, 0), &[1], 1));
    let mut storage = node.into_storage();
    storage.install_snapshot(snapshot((1, 9), 3)).unwrap();
    let node = open(settings(3).witness(true), storage);
    assert_eq!(node.commit_index(), index(9));
}

/// Whoever copies a log without its hard state.
#[test]
fn a_data_node_stops_when_its_log_lacks_a_payload() {
    let mut node = witness(2);
    let mut append = all_kinds();
    append.to = id(2);
    node.step(append).unwrap();
    settle(&mut node);
    let mut storage = node.into_storage();
    storage.set_hard_state(hard_state(1, None, 0));
    let mut node = open(settings(2), storage);
    let error = node.campaign().map(|()| settle(&mut node));
    let applied = tell_commit(&mut node);
    assert!(error.is_err() || applied.is_err(), "{applied:?}");
    assert!(matches!(
        node.halted().map(|halted| &halted.error),
        Some(StorageError::Contract(_))
    ));
    assert_ne!(node.role(), RoleKind::Leader);
}

fn tell_commit(node: &mut Node) -> Result<(), almadia::Halted> {
    let commit = message(1, 2, 5, heartbeat(4));
    drop(node.step(commit));
    node.ready().map(drop)
}

/// Entries that continue the log of a follower take a shorter way than others.
#[test]
fn it_makes_no_difference_whether_a_message_continues_the_log() {
    for follower in [2, 3] {
        let mut node = if follower == 3 {
            witness(3)
        } else {
            data_node(2)
        };
        tell(&mut node, 1, 1, append((0, 0), &[1], 0));
        let mut message = message(1, follower, 1, append((1, 1), &[1], 0));
        if follower == 2 {
            message.remove_payloads();
            let position = LogId::new(1, 2);
            assert_eq!(
                node.step(message),
                Err(StepError::PayloadMissing { position })
            );
        } else {
            node.step(message).unwrap();
            settle(&mut node);
            assert!(stored(&node).iter().all(Entry::is_payload_removed));
        }
    }
}
