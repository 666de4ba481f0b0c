//! Calls and settings with which the embedder overrides decisions of a node.

use almadia::{
    AcknowledgeError, Body, ElectionKind, MemberChange, MembershipChange, MessageKind,
    ProposeError, RoleKind, Term, TransferError, TransferFailure, Transition,
};

use crate::common::nodes::*;

/// Three nodes with the safe settings, of which node 1 leads.
fn group() -> Network {
    let settings = |number| {
        settings(number)
            .pre_vote(true)
            .check_quorum(true)
            .lead_until_replaced(true)
    };
    let mut network = Network::new((1..=3).map(|it| open(settings(it), disk(3, &[]))));
    network.campaign(1);
    network
}

/// Returns the group after a transfer to node 3, which has just failed.
fn handed_over_in_vain() -> Network {
    let mut network = group();
    network.cut_off.insert(3);
    network.node(1).transfer_leader(id(3)).unwrap();
    network.run();
    network
}

#[test]
fn a_leader_outlasts_a_failed_successor() {
    let mut network = handed_over_in_vain();
    network.tick_all(9);
    assert_eq!(
        network.node(1).propose("", "x"),
        Err(ProposeError::Transferring)
    );
    network.tick_all(1);
    let entry = network.propose(1, "x");
    network.run();
    assert_eq!(network.applied_ids(2).last(), Some(&entry));
    assert_eq!(entry.term, Term(1));
}

#[test]
fn timeout_now_is_sent_once() {
    let mut network = handed_over_in_vain();
    let output = tell(network.node(1), 2, 1, accepted(1));
    assert_eq!(output.messages, []);
}

#[test]
fn a_cancelled_transfer_ends_at_once() {
    let mut network = handed_over_in_vain();
    let node = network.node(1);
    assert!(node.cancel_transfer());
    assert!(!node.cancel_transfer());
    propose(node, "x");
    assert_eq!(
        take(node).transfer_outcomes[0].result,
        Err(TransferFailure::Cancelled)
    );
}

#[test]
fn a_second_successor_needs_a_cancellation() {
    let mut network = handed_over_in_vain();
    let node = network.node(1);
    assert_eq!(
        node.transfer_leader(id(2)),
        Err(TransferError::TakingOver(id(3)))
    );
    node.cancel_transfer();
    node.transfer_leader(id(2)).unwrap();
    network.run();
    assert_eq!(network.node(1).leader(), Some(id(2)));
}

#[test]
fn a_leader_without_a_vote_does_not_stay() {
    let removal = MembershipChange::of([MemberChange::Remove(id(1))]);
    let mut network = handed_over_in_vain();
    network.node(1).force_unsafe_conf_change(&removal).unwrap();
    assert_eq!(network.node(1).role(), RoleKind::Follower);

    let mut node = leader(1, 3, &[1]);
    node.transfer_leader(id(3)).unwrap();
    node.force_unsafe_conf_change(&removal).unwrap();
    assert!(node.cancel_transfer());
    assert_eq!(node.propose("", "x"), Err(ProposeError::Removed));
}

#[test]
fn a_joint_configuration_is_left_after_a_cancelled_transfer() {
    let mut network = handed_over_in_vain();
    let mut change = MembershipChange::of([MemberChange::AddLearner(id(4))]);
    change.transition = Transition::Implicit;
    network.node(1).force_unsafe_conf_change(&change).unwrap();
    let node = network.node(1);
    assert!(!node.has_pending_conf_change());
    node.cancel_transfer();
    assert!(node.has_pending_conf_change());
}

#[test]
fn a_waiting_successor_gives_up_when_the_leader_appends_entries() {
    let mut node = follower(2, 3, &[]);
    let install = Body::InstallSnapshot(snapshot((1, 5), 3).into());
    for body in [install, Body::TimeoutNow, append((1, 5), &[1], 5)] {
        node.step(message(1, 2, 1, body)).unwrap();
    }
    settle(&mut node);
    assert_eq!(node.leader(), Some(id(1)));
}

#[test]
fn only_a_forced_election_replaces_a_leader_at_once() {
    for (kind, role) in [
        (ElectionKind::PreVote, RoleKind::PreCandidate),
        (ElectionKind::Vote, RoleKind::Candidate),
        (ElectionKind::Forced, RoleKind::Leader),
    ] {
        let mut network = group();
        network.cut_off.insert(1);
        network.node(2).campaign_as(kind).unwrap();
        network.run();
        assert_eq!(network.node(2).role(), role);
    }
}

#[test]
fn a_forced_election_needs_an_up_to_date_log() {
    let mut network = group();
    network.cut_off.insert(2);
    network.propose(1, "x");
    network.run();
    network.cut_off = [1].into();
    network.node(2).campaign_as(ElectionKind::Forced).unwrap();
    network.run();
    assert_eq!(network.node(2).role(), RoleKind::Candidate);
}

#[test]
fn the_rules_of_elections_change_at_run_time() {
    let mut network = group();
    network.cut_off.insert(1);
    network.node(2).set_pre_vote(false);
    network.node(3).set_check_quorum(false);
    network.campaign(2);
    assert_eq!(network.node(2).role(), RoleKind::Leader);
    assert!(
        !network
            .sent
            .iter()
            .any(|it| it.from == id(2) && it.body.kind() == MessageKind::PreVote)
    );
}

#[test]
fn a_delayed_node_votes_in_time() {
    let settings = settings(2).check_quorum(true).campaign_delay_ticks(50);
    let mut node = open(settings, disk(3, &[1]));
    assert!((60..70).contains(&node.timers().election_timeout_ticks));
    tell(&mut node, 1, 1, heartbeat(0));
    ticks(&mut node, 10);
    let output = tell(&mut node, 3, 2, request_vote((1, 1)));
    assert_eq!(output.messages[0].body, granted());
}

#[test]
fn the_clock_of_a_follower_is_set() {
    let mut node = follower(2, 3, &[]);
    assert!(node.set_election_clock(30, 33));
    ticks(&mut node, 2);
    assert_eq!(node.role(), RoleKind::Follower);
    ticks(&mut node, 1);
    assert_eq!(node.role(), RoleKind::Candidate);
    assert!(!leader(1, 3, &[]).set_election_clock(30, 33));
}

#[test]
fn a_probe_stays_within_the_log() {
    for (next_index, before) in [(0, 1), (3, 2), (99, 4)] {
        let mut node = leader(1, 3, &[1, 1, 1]);
        tell(&mut node, 2, 2, accepted(1));
        node.probe(id(2), index(next_index));
        assert_eq!(
            settle(&mut node).appends_to(2)[0].prev_log.index,
            index(before)
        );
    }
}

#[test]
fn more_committed_entries_do_not_count_as_applied() {
    let mut node = open(
        settings(2).max_committed_bytes_per_ready(1),
        disk(3, &[1, 1]),
    );
    node.step(message(1, 2, 1, heartbeat(2))).unwrap();
    assert_eq!(take(&mut node).applies_to(), Some(index(1)));
    assert!(!node.has_ready());
    node.allow_more_committed();
    assert_eq!(take(&mut node).applies_to(), Some(index(2)));
    assert_eq!(node.last_applied(), index(0));
}

#[test]
fn a_preview_shows_the_next_messages() {
    let mut node = leader(1, 3, &[1]);
    tell(&mut node, 2, 2, accepted(2));
    propose(&mut node, "x");
    let preview = node.preview(node.storage().clone()).unwrap().unwrap();
    assert!(has_append(&preview.messages));
    assert_eq!(preview.messages, take(&mut node).messages);
    assert!(matches!(
        node.advance(preview),
        Err(AcknowledgeError::ForeignReady { .. })
    ));
}
