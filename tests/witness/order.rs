//! When a leader sends an entry to a witness: after the data voters, or without those that are
//! behind.

use almadia::{Body, MemberChange, MembershipChange, Paused, RoleKind};

use super::{data_node, witness};
use crate::common::nodes::*;

/// The last entry that was sent to this peer, if any was.
pub(super) fn last_sent(output: &Output, peer: u64) -> Option<u64> {
    let appends = output.appends_to(peer);
    let last = appends.iter().filter_map(|append| append.entries.last());
    last.map(|entry| entry.index().0).max()
}

/// Node 1 leads; nodes 2 and 3 have its first entry. Node 3 is a witness.
pub(super) fn leading() -> Node {
    let mut node = data_node(1);
    elect(&mut node);
    for peer in [2, 3] {
        tell(&mut node, peer, 1, accepted(1));
    }
    node
}

#[test]
fn a_witness_receives_an_entry_after_the_data_voters() {
    let mut node = leading();
    propose(&mut node, "x");
    let output = settle(&mut node);
    assert_eq!(
        (last_sent(&output, 2), last_sent(&output, 3)),
        (Some(2), None)
    );
    let stored = index(1);
    assert_eq!(
        node.why_paused(id(3)),
        Some(Paused::WaitsForDataVoters { stored })
    );
    let output = tell(&mut node, 2, 1, accepted(2));
    assert_eq!(last_sent(&output, 3), Some(2));
    assert_eq!(node.why_paused(id(3)), None);
    assert!(!node.basic_status().single_copy);
}

/// A leader that crashes must not leave the witness with an entry that no data node has.
#[test]
fn a_witness_receives_an_entry_after_the_leader_has_stored_it() {
    let mut node = leading();
    propose(&mut node, "x");
    let ready = take(&mut node);
    node.step(message(2, 1, 1, accepted(2))).unwrap();
    assert!(!node.has_ready());
    persist(&mut node, &ready);
    assert!(node.has_ready());
    let next = take(&mut node);
    assert_eq!(last_sent_in(&next.messages, 3), Some(2));
}

fn last_sent_in(messages: &[almadia::Message], peer: u64) -> Option<u64> {
    let output = Output {
        messages: messages.to_vec(),
        applied: Vec::new(),
    };
    last_sent(&output, peer)
}

#[test]
fn a_witness_does_not_wait_for_a_data_voter_that_is_silent_for_an_election_timeout() {
    let mut node = leading();
    // Node 2 has answered in this period.
    ticks(&mut node, 10);
    propose(&mut node, "x");
    let output = settle(&mut node);
    assert_eq!(last_sent(&output, 3), None);
    let output = ticks(&mut node, 9);
    assert_eq!(last_sent(&output, 3), None);
    let output = ticks(&mut node, 1);
    assert_eq!(last_sent(&output, 3), Some(2));
    tell(&mut node, 3, 1, accepted(2));
    assert_eq!(node.commit_index(), index(2));
    assert!(node.basic_status().single_copy);
    // From now on nothing waits.
    propose(&mut node, "y");
    let output = settle(&mut node);
    assert_eq!(last_sent(&output, 3), Some(3));
}

/// Heartbeats show that a node is there, not that it stores anything.
#[test]
fn a_witness_does_not_wait_for_a_data_voter_that_stores_nothing() {
    let mut node = leading();
    propose(&mut node, "x");
    let mut sent = last_sent(&settle(&mut node), 3);
    let mut passed = 0;
    while sent.is_none() {
        tell(&mut node, 2, 1, heartbeat_response(1));
        sent = last_sent(&ticks(&mut node, 1), 3);
        passed += 1;
    }
    assert!((11..=20).contains(&passed), "{passed} ticks");
}

#[test]
fn a_data_voter_that_has_caught_up_counts_again_at_once() {
    let mut node = leading();
    ticks(&mut node, 20);
    propose(&mut node, "x");
    settle(&mut node);
    tell(&mut node, 3, 1, accepted(2));
    assert!(node.basic_status().single_copy);
    tell(&mut node, 2, 1, accepted(2));
    assert!(!node.basic_status().single_copy);
    propose(&mut node, "y");
    let output = settle(&mut node);
    assert_eq!(last_sent(&output, 3), None);
}

/// Else writes would stop until the node has the whole log.
#[test]
fn a_witness_does_not_wait_for_a_new_data_voter_that_has_to_catch_up() {
    let mut node = leading();
    let addition = MembershipChange::of([MemberChange::AddVoter(id(4))]);
    node.propose_conf_change("", addition).unwrap();
    settle(&mut node);
    tell(&mut node, 2, 1, accepted(2));
    assert!(node.membership().is_voter(id(4)));
    // A check has taken place, so there is something to catch up with.
    for peer in [2, 3, 4] {
        tell(&mut node, peer, 1, heartbeat_response(2));
    }
    ticks(&mut node, 10);
    for peer in [2, 3, 4] {
        tell(&mut node, peer, 1, heartbeat_response(2));
    }
    propose(&mut node, "x");
    settle(&mut node);
    let output = tell(&mut node, 2, 1, accepted(3));
    assert_eq!(last_sent(&output, 3), Some(3));
}

/// Both halves of a joint membership count.
#[test]
fn a_witness_waits_for_outgoing_data_voters_too() {
    let mut node = leading();
    let replacement = MembershipChange {
        transition: almadia::Transition::Explicit,
        ..MembershipChange::of([MemberChange::Remove(id(2)), MemberChange::AddVoter(id(4))])
    };
    node.propose_conf_change("", replacement).unwrap();
    settle(&mut node);
    tell(&mut node, 2, 1, accepted(2));
    tell(&mut node, 4, 1, accepted(2));
    tell(&mut node, 3, 1, accepted(2));
    assert!(node.membership().is_joint());
    propose(&mut node, "x");
    settle(&mut node);
    let output = tell(&mut node, 4, 1, accepted(3));
    assert_eq!(last_sent(&output, 3), None);
    let output = tell(&mut node, 2, 1, accepted(3));
    assert_eq!(last_sent(&output, 3), Some(3));
}

/// A node that replaces a leader which it has not heard for an election timeout need not wait for
/// it again.
#[test]
fn a_new_leader_does_not_wait_for_the_one_that_it_replaces() {
    let mut node = data_node(1);
    tell(&mut node, 2, 1, append((0, 0), &[1], 0));
    ticks_until_campaign(&mut node);
    settle(&mut node);
    tell(&mut node, 3, 2, granted());
    let output = tell(&mut node, 3, 2, accepted(1));
    assert_eq!(last_sent(&output, 3), Some(2));
}

/// It has answered, though not as a leader.
#[test]
fn a_new_leader_waits_for_the_one_that_it_replaces_if_that_has_voted() {
    let mut node = data_node(1);
    tell(&mut node, 2, 1, append((0, 0), &[1], 0));
    ticks_until_campaign(&mut node);
    settle(&mut node);
    tell(&mut node, 2, 2, refused());
    tell(&mut node, 3, 2, granted());
    let output = tell(&mut node, 3, 2, accepted(1));
    assert_eq!(last_sent(&output, 3), None);
}

/// What waits for data voters causes no messages.
#[test]
fn a_witness_that_waits_is_sent_no_empty_appends() {
    let mut node = leading();
    propose(&mut node, "x");
    settle(&mut node);
    let output = tell(&mut node, 3, 1, heartbeat_response(1));
    assert_eq!(output.messages, []);
}

/// A quorum may commit what one data voter lacks. The witness waits for it all the same, and the
/// leader does not try again and again to announce the commit index.
#[test]
fn a_commit_index_beyond_the_end_for_witnesses_is_no_news_to_them() {
    let mut node = open(settings(1), disk(5, &[]));
    node.set_witness(id(5), true);
    elect(&mut node);
    for peer in [2, 3, 4, 5] {
        tell(&mut node, peer, 1, accepted(1));
    }
    propose(&mut node, "x");
    settle(&mut node);
    tell(&mut node, 2, 1, accepted(2));
    let output = tell(&mut node, 3, 1, accepted(2));
    assert_eq!(node.commit_index(), index(2));
    assert_eq!(output.appends_to(5), []);
    let output = tell(&mut node, 4, 1, accepted(2));
    assert_eq!(last_sent(&output, 5), Some(2));
}

/// Group commit counts copies, and a witness has none.
#[test]
fn a_witness_belongs_to_no_commit_group() {
    let mut node = leading();
    for (member, group) in [(1, 1), (2, 1), (3, 2)] {
        let group = std::num::NonZeroU64::new(group);
        node.assign_commit_group(id(member), group);
    }
    node.set_group_commit(true);
    propose(&mut node, "x");
    settle(&mut node);
    tell(&mut node, 2, 1, accepted(2));
    tell(&mut node, 3, 1, accepted(2));
    assert_eq!(node.is_commit_grouped(), Some(false));
}

/// Nothing of this depends on who the witness is told to be.
#[test]
fn without_a_report_a_witness_is_sent_entries_like_any_other_node() {
    let mut node = leader(1, 3, &[]);
    for peer in [2, 3] {
        tell(&mut node, peer, 1, accepted(1));
    }
    propose(&mut node, "x");
    let output = settle(&mut node);
    assert_eq!(last_sent(&output, 3), Some(2));
    assert!(!node.basic_status().single_copy);
    let mut witness = witness(3);
    for sent in output.to(3) {
        if matches!(sent.body, Body::AppendEntries(_)) {
            drop(witness.step(sent.clone()));
        }
    }
    node.set_witness(id(3), true);
    propose(&mut node, "y");
    let output = settle(&mut node);
    assert_eq!(last_sent(&output, 3), None);
}

/// A leader may learn of its first witness just after a quorum check, when no peer has answered
/// since.
#[test]
fn a_witness_that_becomes_known_waits_for_the_data_voters_at_once() {
    let mut node = leader(1, 3, &[]);
    for peer in [2, 3] {
        tell(&mut node, peer, 1, accepted(1));
    }
    ticks(&mut node, 10);
    node.set_witness(id(3), true);
    propose(&mut node, "x");
    let output = settle(&mut node);
    assert_eq!(last_sent(&output, 3), None);
    let output = tell(&mut node, 2, 1, accepted(2));
    assert_eq!(last_sent(&output, 3), Some(2));
}

/// A learner wins no vote, so it need not have the log of the witness.
#[test]
fn a_witness_does_not_wait_for_a_learner() {
    let mut node = leading();
    let addition = MembershipChange::of([MemberChange::AddLearner(id(4))]);
    node.propose_conf_change("", addition).unwrap();
    settle(&mut node);
    for peer in [2, 3, 4] {
        tell(&mut node, peer, 1, accepted(2));
    }
    propose(&mut node, "x");
    settle(&mut node);
    let output = tell(&mut node, 2, 1, accepted(3));
    assert_eq!(last_sent(&output, 3), Some(3));
}

/// Node 1 is removed while node 2 is down. If the witness alone confirmed that, the group would
/// consist of a witness and a node that cannot win its vote.
#[test]
fn the_last_copy_is_not_removed() {
    let mut node = leading();
    let mut sent = ticks(&mut node, 20);
    let removal = MembershipChange::of([MemberChange::Remove(id(1))]);
    node.propose_conf_change("", removal).unwrap();
    propose(&mut node, "x");
    let mut more = ticks(&mut node, 40);
    sent.messages.append(&mut more.messages);
    assert_eq!(last_sent(&sent, 3), None);
    assert_eq!(node.role(), RoleKind::Leader);
    // The removal is stored on node 2, and what follows it is not.
    tell(&mut node, 2, 1, rejected(1, (1, 1)));
    let output = tell(&mut node, 2, 1, accepted(2));
    assert_eq!(last_sent(&output, 3), Some(2));
}

/// The same for a leader that finds its removal in the log.
#[test]
fn the_last_copy_is_not_removed_by_an_earlier_leader() {
    let removal = MembershipChange::of([MemberChange::Remove(id(1))]);
    let entry = almadia::Entry {
        id: almadia::LogId::new(1, 1),
        payload: almadia::Payload::Change(removal.into()),
        context: almadia::Bytes::new(),
    };
    let append = almadia::AppendEntries {
        prev_log: almadia::LogId::ZERO,
        leader_commit: index(0),
        entries: vec![entry].into(),
    };
    let mut node = data_node(1);
    tell(&mut node, 2, 1, Body::AppendEntries(append));
    ticks_until_campaign(&mut node);
    settle(&mut node);
    tell(&mut node, 3, 2, granted());
    tell(&mut node, 3, 2, rejected(1, (0, 0)));
    tell(&mut node, 3, 2, accepted(0));
    let output = ticks(&mut node, 40);
    assert_eq!(last_sent(&output, 3), None);
    let output = tell(&mut node, 2, 2, accepted(2));
    assert_eq!(last_sent(&output, 3), Some(2));
}
