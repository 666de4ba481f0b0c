//! What a witness does not do, and what is refused to it.

use almadia::{
    Body, CampaignError, MemberChange, MembershipChange, NoLeader, ProposeError, ReadError,
    RequestVote, RoleKind, TransferError, TransferFailure, Transition,
};

use super::{data_node, witness};
use crate::common::nodes::*;

#[test]
fn a_witness_votes_but_never_campaigns() {
    let mut node = witness(3);
    let output = tell(&mut node, 1, 1, request_vote((0, 0)));
    let answers: Vec<_> = output.to(1).iter().map(|it| it.body.clone()).collect();
    assert_eq!(answers, [granted()]);
    assert_eq!(node.campaign(), Err(CampaignError::Witness));
    let output = ticks(&mut node, 100);
    assert_eq!(output.messages, []);
    assert_eq!(node.role(), RoleKind::Follower);
    let reason = NoLeader::MayNotCampaign(CampaignError::Witness);
    assert_eq!(node.why_no_leader(), Some(reason));
}

#[test]
fn a_witness_ignores_the_request_to_take_over() {
    let mut node = witness(3);
    tell(&mut node, 1, 1, append((0, 0), &[1], 0));
    tell(&mut node, 1, 1, Body::TimeoutNow);
    assert_eq!(node.role(), RoleKind::Follower);
    assert_eq!(node.current_term().0, 1);
}

/// Else a witness could delay an election although no node of its priority can win it.
#[test]
fn a_witness_has_no_priority() {
    let mut node = open(settings(3).witness(true).priority(9), disk(3, &[]));
    let request = RequestVote {
        priority: -1,
        ..candidacy((0, 0))
    };
    let output = tell(&mut node, 1, 1, Body::RequestVote(request));
    assert_eq!(output.to(1)[0].body, granted());
}

#[test]
fn a_witness_answers_no_reads() {
    let mut node = witness(3);
    tell(&mut node, 1, 1, append((0, 0), &[1], 1));
    assert_eq!(node.read_index("read"), Err(ReadError::Witness));
    assert_eq!(node.lease_read("read"), Err(ReadError::Witness));
    assert!(!node.has_ready());
}

#[test]
fn no_leadership_is_transferred_to_a_witness() {
    let mut leader = data_node(1);
    elect(&mut leader);
    for peer in [2, 3] {
        tell(&mut leader, peer, 1, accepted(1));
    }
    let refusal = Err(TransferError::Witness(id(3)));
    assert_eq!(leader.transfer_leader(id(3)), refusal);
    assert_eq!(leader.role(), RoleKind::Leader);
    let mut follower = data_node(2);
    tell(&mut follower, 1, 1, append((0, 0), &[1], 1));
    assert_eq!(follower.transfer_leader(id(3)), refusal);
}

/// The transport may learn late that a node is a witness.
#[test]
fn a_transfer_ends_when_the_transferee_turns_out_to_be_a_witness() {
    let mut leader = leader(1, 3, &[]);
    leader.transfer_leader(id(3)).unwrap();
    leader.set_witness(id(3), true);
    let ready = leader.ready().unwrap().unwrap();
    let failures: Vec<_> = ready.transfer_outcomes.iter().map(|it| it.result).collect();
    assert_eq!(failures, [Err(TransferFailure::NotAVoter)]);
    assert_eq!(leader.basic_status().transferee, None);
}

/// A leader that has lost its vote looks for a successor by itself.
#[test]
fn a_removed_leader_hands_over_to_a_data_node_only() {
    let mut leader = data_node(1);
    elect(&mut leader);
    for peer in [2, 3] {
        tell(&mut leader, peer, 1, accepted(1));
    }
    let removal = MembershipChange::of([MemberChange::Remove(id(1))]);
    leader.propose_conf_change("", removal).unwrap();
    settle(&mut leader);
    tell(&mut leader, 2, 1, accepted(2));
    // The witness is the first to have the whole log of the leader that was removed.
    tell(&mut leader, 3, 1, accepted(2));
    let output = settle(&mut leader);
    assert_eq!(output.messages, []);
    let mut leader = data_node(1);
    elect(&mut leader);
    tell(&mut leader, 3, 1, accepted(1));
    leader
        .force_unsafe_conf_change(&MembershipChange::of([MemberChange::Remove(id(1))]))
        .unwrap();
    let output = settle(&mut leader);
    assert!(!output.messages.iter().any(|it| it.body == Body::TimeoutNow));
    assert_eq!(leader.role(), RoleKind::Leader);
    let output = tell(&mut leader, 2, 1, accepted(1));
    assert!(output.to(2).iter().any(|it| it.body == Body::TimeoutNow));
}

#[test]
fn a_membership_without_a_data_voter_is_refused() {
    let mut leader = data_node(1);
    elect(&mut leader);
    tell(&mut leader, 2, 1, accepted(1));
    let change = MembershipChange {
        transition: Transition::Explicit,
        ..MembershipChange::of([MemberChange::Remove(id(1)), MemberChange::Remove(id(2))])
    };
    let refusal = leader.propose_conf_change("", change);
    assert_eq!(refusal, Err(ProposeError::OnlyWitnesses));
}
