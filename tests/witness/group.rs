//! What a group of two data nodes and a witness survives.

use almadia::{Payload, RoleKind};

use super::{restarted, witness};
use crate::common::nodes::*;

fn group() -> Network {
    let mut nodes = Network::new([super::data_node(1), super::data_node(2), witness(3)]);
    nodes.campaign(1);
    nodes
}

fn data_of(network: &Network, number: u64) -> Vec<&str> {
    let applied = network.applied[&number].iter();
    let data = applied.filter_map(|entry| match &entry.payload {
        Payload::Data(data) => std::str::from_utf8(data).ok(),
        Payload::Change(_) => None,
    });
    data.filter(|data| !data.is_empty()).collect()
}

#[test]
fn either_data_node_may_fail() {
    for failing in [1, 2] {
        let mut network = group();
        network.propose(1, "before");
        network.run();
        network.cut_off.insert(failing);
        network.tick_all(60);
        let other = 3 - failing;
        assert_eq!(network.node(other).role(), RoleKind::Leader);
        network.propose(other, "after");
        network.run();
        assert_eq!(data_of(&network, other), ["before", "after"]);
        assert!(network.node(other).basic_status().single_copy);
        network.cut_off.clear();
        network.tick_all(60);
        assert_eq!(data_of(&network, failing), ["before", "after"]);
        assert!(!network.node(other).basic_status().single_copy);
        assert_eq!(data_of(&network, 3), [""; 0]);
    }
}

/// The leader may fail at any moment, also between two of its messages: the other data node can
/// take over, because the witness never has an entry that this node lacks.
#[test]
fn the_leader_may_fail_at_any_moment() {
    let mut network = group();
    network.propose(1, "x");
    let first = settle(network.node(1));
    // Only what is sent to the witness arrives.
    for sent in first.to(3) {
        network.node(3).step(sent.clone()).unwrap();
        settle(network.node(3));
    }
    network.cut_off.insert(1);
    network.tick_all(60);
    assert_eq!(network.node(2).role(), RoleKind::Leader);
}

/// The price: what was committed with the witness alone is on a single disk.
#[test]
fn a_group_waits_for_its_only_copy() {
    let mut network = group();
    network.cut_off.insert(2);
    network.tick_all(20);
    network.propose(1, "only copy");
    network.run();
    assert_eq!(data_of(&network, 1), ["only copy"]);
    network.cut_off = [1].into();
    network.tick_all(100);
    assert_ne!(network.node(2).role(), RoleKind::Leader);
    assert_ne!(network.node(3).role(), RoleKind::Leader);
    network.cut_off.clear();
    network.tick_all(100);
    assert_eq!(data_of(&network, 2), ["only copy"]);
}

#[test]
fn a_group_goes_on_after_all_nodes_were_restarted() {
    let mut network = group();
    network.propose(1, "x");
    network.run();
    let last = network.node(1).last_log();
    let disks: Vec<_> = (1..=3)
        .map(|number| network.nodes.remove(&number).unwrap().into_storage())
        .collect();
    let [one, two, three] = disks.try_into().unwrap();
    let witness = open(settings(3).witness(true), three);
    assert_eq!(witness.last_log(), last);
    let mut network = Network::new([restarted(1, one), restarted(2, two), witness]);
    network.cut_off.insert(1);
    network.tick_all(60);
    assert_eq!(network.node(2).role(), RoleKind::Leader);
    assert_eq!(data_of(&network, 2), ["x"]);
}
