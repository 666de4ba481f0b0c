//! A quorum runs, and only one node knows that the last change is committed.

use super::*;

/// The leader 1 adds the voter 3 and fails. Node 3 has applied the change. Node 2 has one more
/// entry, but does not know of the commit.
fn leader_fails_after_it_has_added_a_voter(was_learner: bool) -> Group {
    let mut group = Group::new(&[1, 2], if was_learner { &[3] } else { &[] }, &[]);
    if !was_learner {
        group.start(3, MemStorage::new());
    }
    let change = group.change(1, add(3));
    let write = group.write(1, "x");
    let passes = |it: &Message| match (&it.body, it.to.get()) {
        (Body::AppendEntriesResponse(AppendEntriesResponse::Accepted { match_index, .. }), _) => {
            *match_index < write.index
        }
        (Body::AppendEntries(append), 3) => append.entries.last_id() != Some(write),
        (_, to) => to != 2 || !tells_commit(it, change),
    };
    for _ in 0..3 {
        group.deliver(passes);
        group.node(1).tick().unwrap();
        group.work(1);
    }
    assert_eq!(group.node(3).membership().voters(), [1, 2, 3].map(id));
    group
}

#[test]
fn two_of_three_voters_elect_although_only_the_new_voter_knows_of_its_addition() {
    assert_eq!(
        leader_fails_after_it_has_added_a_voter(false).commits(&[2, 3], "y"),
        Ok(())
    );
}

#[test]
fn two_of_three_voters_elect_if_the_new_voter_was_a_learner() {
    assert_eq!(
        leader_fails_after_it_has_added_a_voter(true).commits(&[2, 3], "y"),
        Ok(())
    );
}

/// The leader 1 promotes the learner 2, which has the whole log, and fails. Only node 3 knows of
/// the commit.
fn leader_fails_after_a_promotion(witnesses: &[u64]) -> Group {
    let mut group = Group::new(&[1, 3], &[2], witnesses);
    let change = group.change(1, add(2));
    group.deliver(|it| it.to != id(2) || !tells_commit(it, change));
    assert_eq!(group.node(3).membership().voters(), [1, 2, 3].map(id));
    assert_eq!(group.node(2).last_log(), change);
    group
}

#[test]
fn a_promoted_data_node_leads_although_only_the_witness_knows_of_the_promotion() {
    assert_eq!(
        leader_fails_after_a_promotion(&[3]).commits(&[2, 3], "y"),
        Ok(())
    );
}

#[test]
fn a_promotion_that_only_a_data_node_knows_of() {
    assert_eq!(
        leader_fails_after_a_promotion(&[]).commits(&[2, 3], "y"),
        Ok(())
    );
}

#[test]
fn a_node_learns_of_its_promotion_from_a_learner() {
    let mut group = Group::new(&[1, 4], &[2, 3], &[]);
    let change = group.change(1, add(2));
    group.deliver(|it| it.to == id(3) || !tells_commit(it, change));
    group.run(&[2, 3], 40);
    assert!(group.node(2).membership().is_voter(id(2)));
}

/// Node 2 wins with the old voters. Node 1 then fails.
#[test]
fn a_leader_without_check_quorum_steps_down_to_learn_of_a_commit() {
    for was_learner in [false, true] {
        let mut group = leader_fails_after_it_has_added_a_voter(was_learner);
        group.node(2).set_check_quorum(false);
        group.node(2).campaign_as(ElectionKind::Forced).unwrap();
        group.work(2);
        group.deliver(|it| matches!(it.body, Body::RequestVote(_) | Body::RequestVoteResponse(_)));
        assert_eq!(group.leader(&[2]), Some(2));
        assert_eq!(group.commits(&[2, 3], "y"), Ok(()));
    }
}
