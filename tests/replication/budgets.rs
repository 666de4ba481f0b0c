//! What a leader sends to a peer whose budget is spent.

use crate::common::nodes::*;

/// Returns a leader that has sent entry 2 to node 3, and has no budget to send entry 3.
fn leader_without_budget(skips_commits: bool) -> Node {
    let mut node = leader(1, 3, &[]);
    node.set_skip_commit_broadcast(skips_commits);
    for peer in [2, 3] {
        tell(&mut node, peer, 1, accepted(1));
    }
    propose(&mut node, "sent");
    settle(&mut node);
    assert!(node.set_budget(id(3), Some(0)));
    propose(&mut node, "kept");
    assert!(settle(&mut node).appends_to(3).is_empty());
    node
}

#[test]
fn a_peer_without_a_budget_learns_the_commit_of_what_it_was_sent() {
    for (skips_commits, expected) in [(false, &[(0, index(2))][..]), (true, &[])] {
        let mut node = leader_without_budget(skips_commits);
        let appends = tell(&mut node, 2, 1, accepted(2)).appends_to(3);
        let sent = appends
            .iter()
            .map(|it| (it.entries.len(), it.leader_commit));
        assert_eq!(Vec::from_iter(sent), expected);
    }
}

#[test]
fn a_peer_without_a_budget_is_asked_only_about_unacknowledged_entries() {
    let mut node = leader_without_budget(true);
    let asked = |node: &mut Node| tell(node, 3, 1, heartbeat_response(1)).appends_to(3).len();
    assert_eq!(asked(&mut node), 1);
    tell(&mut node, 3, 1, accepted(2));
    assert_eq!(asked(&mut node), 0);
}
