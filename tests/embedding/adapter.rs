//! The hidden calls on which `almadia-raft` builds the API of raft-rs.

use almadia::{Body, CampaignError, LogId};

use crate::common::nodes::*;

/// A follower with the stored entries 1 to 4, of which 3 are committed and none is applied.
fn restarted() -> Node {
    let mut log = disk(3, &[1; 4]);
    log.set_hard_state(hard_state(1, None, 3));
    open(settings(1), log)
}

#[test]
fn the_next_snapshot_is_visible_until_a_ready_has_it() {
    let mut node = follower(1, 3, &[]);
    assert_eq!(node.next_snapshot(), None);
    let sent = snapshot((1, 10), 3);
    let body = Body::InstallSnapshot(Box::new(sent.clone()));
    node.step(message(2, 1, 1, body)).unwrap();
    assert_eq!(node.next_snapshot(), Some(&sent));
    assert!(take(&mut node).snapshot.is_some());
    assert_eq!(node.next_snapshot(), None);
}

#[test]
fn only_committed_entries_that_are_not_in_memory_come_from_the_storage() {
    let mut node = restarted();
    assert!(node.applies_from_storage());
    settle(&mut node);
    assert!(!node.applies_from_storage(), "entry 4 is not committed");
    tell(&mut node, 2, 1, heartbeat(4));
    node.step(message(2, 1, 1, append((1, 4), &[1], 5)))
        .unwrap();
    assert!(!node.applies_from_storage(), "entry 5 is in memory");
}

#[test]
fn skipped_entries_are_not_returned_and_end_at_the_commit_index() {
    let mut node = restarted();
    assert_eq!(node.skip_committed(index(2)), Some(index(2)));
    assert_eq!(node.skip_committed(index(2)), None);
    assert_eq!(node.skip_committed(index(1)), None);
    node.applied(index(2)).unwrap();
    assert_eq!(settle(&mut node).applied_ids(), [LogId::new(1, 3)]);
    assert_eq!(restarted().skip_committed(index(4)), Some(index(3)));
}

#[test]
fn a_node_that_lacks_a_voter_does_not_lead_alone() {
    for (voters, outcome) in [(1, Err(CampaignError::NotAVoter)), (3, Ok(()))] {
        let mut node = follower(1, voters, &[]);
        node.set_lacks_voter(true);
        assert_eq!(node.campaign(), outcome);
    }
}

#[test]
fn a_read_for_the_leader_is_its_own_result_and_one_for_another_node_is_a_message() {
    let mut node = leader(1, 1, &[]);
    assert!(!node.may_complete_reads());
    node.read_index_for(id(1), "own".into()).unwrap();
    node.read_index_for(id(2), "other".into()).unwrap();
    assert!(node.may_complete_reads());
    let reads = node.take_completed_reads();
    assert_eq!(Vec::from_iter(reads.iter().map(|it| &it.context)), ["own"]);
    let sent = settle(&mut node).messages;
    assert_eq!(Vec::from_iter(sent.iter().map(|it| it.to)), [id(2)]);
}
