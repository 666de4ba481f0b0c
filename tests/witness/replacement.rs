//! All data nodes are replaced by new ones, in one joint change.

use std::collections::VecDeque;

use almadia::{MemberChange, MembershipChange, Message, RoleKind, Transition};

use super::order::{last_sent, leading};
use super::{data_node, restarted, witness};
use crate::common::nodes::*;

/// Nodes 4 and 5 replace nodes 1 and 2. Node 3 is the witness.
fn replacement() -> MembershipChange {
    MembershipChange {
        transition: Transition::Implicit,
        ..MembershipChange::of([
            MemberChange::Remove(id(1)),
            MemberChange::Remove(id(2)),
            MemberChange::AddVoter(id(4)),
            MemberChange::AddVoter(id(5)),
        ])
    }
}

/// Node 2 cannot replace the leader, because it is removed too.
#[test]
fn a_copy_on_a_node_that_is_removed_too_does_not_let_the_leader_go() {
    let mut node = leading();
    node.propose_conf_change("", replacement()).unwrap();
    settle(&mut node);
    tell(&mut node, 2, 1, accepted(2));
    tell(&mut node, 3, 1, accepted(2));
    assert!(node.membership().is_joint());
    assert_eq!(node.last_log().index, index(3));
    let output = tell(&mut node, 2, 1, accepted(3));
    assert_eq!(last_sent(&output, 3), None);
    tell(&mut node, 4, 1, rejected(2, (0, 0)));
    let output = tell(&mut node, 4, 1, accepted(3));
    assert_eq!(last_sent(&output, 3), Some(3));
}

fn has_entries_behind(message: &Message, last: u64) -> bool {
    let append = message.body.as_append();
    let last_entry = append.and_then(|append| append.entries.last_id());
    last_entry.is_some_and(|entry| entry.index > index(last))
}

/// The new nodes store the end of the joint membership, but not the command behind it. Once all
/// members know that the old nodes have no vote, these are shut down. Then node 5 fails. Returns
/// whether the other two members elect a leader.
fn has_leader_after_replacement(third: Node, is_witness: bool) -> bool {
    // Each message contains a single entry.
    let mut one = open(settings(1).max_message_bytes(1), disk(3, &[]));
    one.set_witness(id(3), is_witness);
    let mut network = Network::new([one, data_node(2), third]);
    network.campaign(1);
    let new = [4, 5].map(|number| (number, restarted(number, disk(3, &[]))));
    network.nodes.extend(new);
    let leader = network.node(1);
    leader.propose_conf_change("", replacement()).unwrap();
    let mut queue = VecDeque::new();
    let mut is_proposed = false;
    let members = [3, 4, 5].map(id);
    while [3, 4, 5]
        .iter()
        .any(|&it| network.node(it).membership().voters() != members)
    {
        network.node(1).tick().unwrap();
        loop {
            for number in 1..=5 {
                queue.extend(settle(network.node(number)).messages);
            }
            if network.node(1).membership().is_joint() && !is_proposed {
                assert_eq!(network.propose(1, "x").index, index(4));
                is_proposed = true;
                continue;
            }
            let Some(message) = queue.pop_front() else {
                break;
            };
            if message.to < id(4) || !has_entries_behind(&message, 3) {
                // Node 2 has been removed, and may not know it yet.
                drop(network.node(message.to.get()).step(message));
            }
        }
    }
    assert_eq!(network.node(4).last_log().index, index(3));
    network.nodes.retain(|number, _| [3, 4].contains(number));
    for _ in 0..1000 {
        network.tick(3);
        network.tick(4);
    }
    let mut nodes = network.nodes.values();
    nodes.any(|node| node.role() == RoleKind::Leader)
}

#[test]
fn one_of_three_data_nodes_may_fail_after_two_were_replaced() {
    let third = open(settings(3), disk(3, &[]));
    assert!(has_leader_after_replacement(third, false));
}

#[test]
fn one_of_two_data_nodes_may_fail_after_both_were_replaced() {
    assert!(has_leader_after_replacement(witness(3), true));
}
