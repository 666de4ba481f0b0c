//! A node that has discarded its state, and waits for a snapshot.

use almadia::MemberChange::AddLearner;
use almadia::{
    AcknowledgeError, Body, MemStorage, MembershipChange, ProposeError, RawNode, ReadError, Ready,
    RoleKind,
};

use super::group::*;
use crate::common::nodes;

fn group_with_writes(uses_drive: bool) -> Group {
    let mut group = Group::new(3);
    group.at(2).uses_drive = uses_drive;
    group.write_among(&ALL, "ab");
    group
}

fn discard(node: &mut Node) {
    node.machine = Machine::empty(3);
    node.raw.request_snapshot().unwrap();
}

#[test]
fn it_answers_no_read_before_the_restore() {
    for uses_drive in [false, true] {
        let mut group = group_with_writes(uses_drive);
        group.at(2).raw.read_index("before the request").unwrap();
        group.at(2).work();
        let sent = group.at(2).machine.outbox.clone();
        discard(group.at(2));
        group.at(2).machine.outbox = sent;
        let node = &mut group.at(2).raw;
        assert_eq!(node.read_index(""), Err(ReadError::StateDiscarded));
        assert_eq!(node.lease_read(""), Err(ReadError::StateDiscarded));
        group.deliver(&ALL, |it| !is_snapshot(it));
        assert!(group.at(2).machine.answers.is_empty());

        group.run(&ALL, 5);
        group.at(2).raw.read_index("after the restore").unwrap();
        group.run(&ALL, 0);
        assert_eq!(group.at(2).machine.answers, ["ab", "ab"]);
    }
}

#[test]
fn it_takes_back_a_read_that_was_already_due() {
    let mut group = group_with_writes(false);
    group.at(2).raw.read_index("").unwrap();
    let answer = std::cell::RefCell::new(None);
    group.deliver(&ALL, |it| {
        let is_answer = matches!(it.body, Body::ReadIndexResponse(_));
        !is_answer || answer.replace(Some(it.clone())).is_some()
    });
    group.at(2).raw.step(answer.take().unwrap()).unwrap();
    discard(group.at(2));
    group.run(&ALL, 5);
    assert_eq!(group.at(2).machine.answers, ["ab"]);
}

#[test]
fn it_gets_no_entries_and_survives_a_crash() {
    for uses_drive in [false, true] {
        let mut group = group_with_writes(uses_drive);
        group.at(1).write("c");
        group.deliver(&[1, 2], |it| it.to == id(2));
        discard(group.at(2));
        group.deliver(&ALL, |it| !is_snapshot(it));
        group.at(1).raw.ping();
        group.deliver(&ALL, |it| !is_snapshot(it));
        let node = group.at(2);
        assert_eq!(node.raw.commit_index(), node.raw.last_log().index);
        assert_eq!((&*node.machine.text, &node.error), ("", &None));

        let (log, machine) = (node.log(), node.machine.clone());
        group.start(2, log, machine);
        group.write_among(&ALL, "d");
        assert_eq!(group.text(2), "abcd");
    }
}

#[test]
fn with_the_only_electable_log_it_leads_until_a_peer_has_caught_up() {
    for uses_drive in [false, true] {
        let mut group = group_with_writes(uses_drive);
        group.write_among(&[1, 2], "c");
        discard(group.at(2));
        group.at(3).raw.forget_leader();
        group.at(2).raw.campaign().unwrap();
        // For longer than a transfer may take, only the heartbeats arrive.
        for _ in 0..30 {
            group.deliver(&[2, 3], |it| !matches!(it.body, Body::AppendEntries(_)));
            group.at(2).raw.tick().unwrap();
        }
        let node = &mut group.at(2).raw;
        assert_eq!(node.role(), RoleKind::Leader);
        assert_eq!(node.propose("", "x"), Err(ProposeError::Transferring));
        let change = MembershipChange::of([AddLearner(id(4))]);
        assert!(node.propose_conf_change("", change).is_err());

        group.write_among(&[2, 3], "d");
        assert_eq!(group.at(3).raw.role(), RoleKind::Leader);
        assert_eq!([2, 3].map(|it| group.text(it)), ["abcd", "abcd"]);
    }
}

#[test]
fn as_a_leader_it_neither_wants_nor_sends_a_snapshot() {
    let mut group = group_with_writes(false);
    group.write_among(&[1, 2], "c");
    group.at(2).compact();
    discard(group.at(2));
    let log = group.at(2).raw.storage_mut();
    let mut damaged = log.saved_snapshot().unwrap().clone();
    damaged.data = "damaged".into();
    log.save_snapshot(damaged).unwrap();
    group.run(&[2, 3], 100);
    assert_eq!(group.at(2).raw.role(), RoleKind::Leader);
    assert_eq!(
        (group.text(3).to_owned(), &group.at(2).error),
        ("ab".into(), &None)
    );

    group.write_among(&ALL, "d");
    assert_eq!(ALL.map(|it| group.text(it)), ["abcd"; 3]);
}

#[test]
fn a_leader_that_discards_its_state_hands_over() {
    let mut group = group_with_writes(false);
    discard(group.at(1));
    let node = &mut group.at(1).raw;
    assert_eq!(node.read_index(""), Err(ReadError::StateDiscarded));
    assert!(node.propose("", "x").is_err());
    group.write_among(&ALL, "c");
    assert_eq!(ALL.map(|it| group.text(it)), ["abc"; 3]);
}

/// A state machine on a disk needs no snapshot in its log.
#[test]
fn it_can_start_from_a_compacted_log_and_ask_again() {
    for uses_drive in [false, true] {
        let mut group = group_with_writes(false);
        group.at(2).compact();
        let log = group.at(2).log();
        group.start(2, log, Machine::empty(3));
        let node = group.at(2);
        node.uses_drive = uses_drive;
        node.raw.campaign().unwrap();
        node.raw.request_snapshot().unwrap();
        group.run(&[2], 50);
        let node = group.at(2);
        assert_eq!(
            (node.raw.role(), &*node.machine.text),
            (RoleKind::Follower, "")
        );
        group.write_among(&ALL, "c");
        assert_eq!(group.text(2), "abc");
    }
}

/// The snapshot ends with the last of two batches that a thread still has to report.
#[test]
fn a_late_report_of_entries_does_not_count_as_the_restore() {
    let mut node = nodes::follower(2, 3, &[1, 1]);
    for commit in [1, 2] {
        node.step(nodes::message(1, 2, 1, nodes::heartbeat(commit)))
            .unwrap();
        let ready = nodes::take(&mut node);
        nodes::persist(&mut node, &ready);
    }
    node.request_snapshot().unwrap();
    let body = Body::InstallSnapshot(Box::new(nodes::snapshot((1, 2), 3)));
    node.step(nodes::message(1, 2, 1, body)).unwrap();
    let ready = nodes::take(&mut node);
    nodes::persist(&mut node, &ready);
    node.applied(nodes::index(2)).unwrap();
    assert_eq!(node.read_index(""), Err(ReadError::StateDiscarded));

    // That report may also have covered the restore, so the node waits for no second one.
    assert_eq!(node.requested_snapshot(), Some(nodes::index(2)));
    let body = Body::InstallSnapshot(Box::new(nodes::snapshot((1, 2), 3)));
    nodes::tell(&mut node, 1, 1, body);
    assert_eq!(node.read_index(""), Ok(()));
}

#[test]
fn a_snapshot_whose_restore_has_failed_is_requested_again() {
    let snapshot = || Body::InstallSnapshot(Box::new(nodes::snapshot((1, 5), 3)));
    let mut node = nodes::follower(2, 3, &[1]);
    node.step(nodes::message(1, 2, 1, snapshot())).unwrap();
    let ready = nodes::take(&mut node);
    nodes::write(&mut node, &ready);
    node.request_snapshot().unwrap();
    node.advance(ready).unwrap();
    assert_eq!(node.read_index(""), Err(ReadError::StateDiscarded));

    nodes::tell(&mut node, 1, 1, nodes::heartbeat(5));
    assert_eq!(node.requested_snapshot(), Some(nodes::index(5)));
    nodes::tell(&mut node, 1, 1, snapshot());
    assert_eq!(node.read_index(""), Ok(()));
}

/// Passes a snapshot that ends at `index` to the node, and takes its `Ready`.
fn receive_snapshot(node: &mut RawNode<MemStorage>, index: u64) -> Box<Ready> {
    let body = Body::InstallSnapshot(Box::new(nodes::snapshot((1, index), 3)));
    node.step(nodes::message(1, 2, 1, body)).unwrap();
    nodes::take(node)
}

#[test]
fn a_late_report_of_an_earlier_snapshot_does_not_count_as_the_restore() {
    let mut node = nodes::follower(2, 3, &[1]);
    let first = receive_snapshot(&mut node, 5);
    nodes::persist(&mut node, &first);
    node.request_snapshot().unwrap();
    for expected in [Err(ReadError::StateDiscarded), Ok(())] {
        let next = receive_snapshot(&mut node, 5);
        nodes::persist(&mut node, &next);
        node.applied(nodes::index(5)).unwrap();
        assert_eq!(node.read_index(""), expected);
    }
}

#[test]
fn a_restore_is_refused_before_its_write() {
    let mut node = nodes::follower(2, 3, &[1, 1]);
    nodes::tell(&mut node, 1, 1, nodes::heartbeat(2));
    node.request_snapshot().unwrap();
    let (ready, index) = (receive_snapshot(&mut node, 2), nodes::index(2));
    assert_eq!(
        node.applied(index),
        Err(AcknowledgeError::NotPersisted(index))
    );
    nodes::persist(&mut node, &ready);
    node.applied(index).unwrap();
    assert_eq!(node.read_index(""), Ok(()));
}

#[test]
fn a_snapshot_that_has_already_arrived_replaces_the_state() {
    let mut node = nodes::follower(2, 3, &[1]);
    let body = Body::InstallSnapshot(Box::new(nodes::snapshot((1, 5), 3)));
    node.step(nodes::message(1, 2, 1, body)).unwrap();
    node.request_snapshot().unwrap();
    assert_eq!(node.read_index(""), Err(ReadError::StateDiscarded));
    nodes::settle(&mut node);
    assert_eq!(
        (node.read_index(""), node.requested_snapshot()),
        (Ok(()), None)
    );
}
