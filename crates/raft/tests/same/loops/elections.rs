//! Elections beside membership changes.
use super::*;

/// The leader loses its vote, and asks for a transfer at each tick. No election timeout passes.
fn assert_successor(changes: &[(ConfChangeType, u64)], applies_later: bool) {
    let mut group = Group::new(3);
    if changes.len() > 1 {
        // The leader has a vote until the end of the joint configuration, which is the next change.
        group.at(1).queue = Some(vec![]);
        group.change(b"", changes);
    }
    for id in [2, 3].into_iter().filter(|_| applies_later) {
        group.at(id).queue = Some(vec![]);
    }
    match changes.len() {
        1 => group.change(b"", changes),
        _ => group.at(1).apply_queue(),
    }
    group.settle();
    for id in [2, 3].into_iter().filter(|_| applies_later) {
        group.at(id).apply_queue();
    }
    for _ in 0..9 {
        group.at(1).raw.transfer_leader(2);
        group.tick(1);
    }
    assert!(group.at(2).leads() || group.at(3).leads(), "{changes:?}");
}

#[test]
fn a_leader_that_loses_its_vote_hands_over() {
    for applies_later in [false, true] {
        assert_successor(&[(RemoveNode, 1)], applies_later);
        assert_successor(&[(AddLearnerNode, 1)], applies_later);
        assert_successor(&[(RemoveNode, 1), (AddLearnerNode, 4)], applies_later);
    }
}

/// A loss of power has undone the commits of two changes. Node 1 makes this call as a candidate.
fn is_elected_despite(change_type: ConfChangeType, node_id: u64) -> bool {
    let mut group = Group::new(4);
    group.change(b"", &[(RemoveNode, 4)]);
    group.change(b"", &[(AddLearnerNode, 4)]);
    for id in 1..=4 {
        let mut disk = group.at(id).disk().clone();
        (disk.hard.commit, disk.applied, disk.members) = (1, 0, ConfState::from((1..=4, [])));
        group.start(id, disk);
    }
    group.settle();
    group.at(1).raw.campaign().unwrap();
    let mut change = ConfChange::default();
    (change.change_type, change.node_id) = (change_type, node_id);
    group.at(1).raw.apply_conf_change(&change).unwrap();
    group.settle();
    group.at(1).leads()
}

#[test]
fn only_a_change_of_the_voters_ends_a_campaign_with_uncommitted_changes() {
    assert!(is_elected_despite(AddNode, 0));
    assert!(is_elected_despite(AddNode, 2));
    assert!(is_elected_despite(AddLearnerNode, 5));
    assert!(!is_elected_despite(RemoveNode, 3));
}
