//! A minority of nodes fails at a bad moment, and the others still elect a leader.

use almadia::{Config, Entry, MemberChange, MembershipChange, Message, Payload, RoleKind};

use crate::common::nodes::*;

/// A group of so many voters, the last of which is a witness if `has_witness` holds. Node 1 leads.
fn group(voters: u64, has_witness: bool) -> Network {
    let nodes = (1..=voters).map(|number| {
        let is_witness = has_witness && number == voters;
        let settings = Config::builder(id(number))
            .incarnation(0)
            .witness(is_witness);
        let mut node = open(settings, disk(voters, &[]));
        node.set_witness(id(voters), has_witness);
        node
    });
    let mut network = Network::new(nodes);
    network.campaign(1);
    assert_eq!(network.node(1).role(), RoleKind::Leader);
    network
}

fn leader_of(network: &Network) -> Option<u64> {
    let mut running = network.nodes.iter();
    let leader = running.find(|&(number, node)| {
        node.role() == RoleKind::Leader && !network.cut_off.contains(number)
    });
    leader.map(|(&number, _)| number)
}

/// Delivers what one node has to say to another, and nothing else. Returns the answers.
fn deliver(network: &mut Network, messages: &[Message], to: u64) -> Vec<Message> {
    for message in messages.iter().filter(|message| message.to == id(to)) {
        network.node(to).step(message.clone()).unwrap();
    }
    settle(network.node(to)).messages
}

/// The witness votes for node 2, which then exchanges messages with the witness alone, and fails.
fn lead_and_fail(network: &mut Network, requests: &[Message]) {
    let vote = deliver(network, requests, 3);
    let mut appends = deliver(network, &vote, 2);
    assert_eq!(network.node(2).role(), RoleKind::Leader);
    for _ in 0..2 {
        let answers = deliver(network, &appends, 3);
        appends = deliver(network, &answers, 2);
    }
    network.cut_off.insert(2);
}

fn leader_after_the_transferee_fails(network: &mut Network) -> Option<u64> {
    network.node(1).transfer_leader(id(2)).unwrap();
    let first_messages = settle(network.node(1)).messages;
    let requests = deliver(network, &first_messages, 2);
    lead_and_fail(network, &requests);
    network.tick_all(200);
    leader_of(network)
}

#[test]
fn a_transferee_may_fail() {
    let mut network = group(3, true);
    network.tick_all(30);
    assert_eq!(leader_after_the_transferee_fails(&mut network), Some(1));
}

/// A new leader does not wait for the one that it has lost. Node 2 once lost node 1, but has heard
/// it since.
#[test]
fn a_transferee_may_fail_that_had_lost_its_leader_before() {
    let mut network = group(3, true);
    network.cut_off.insert(2);
    ticks(network.node(2), 25);
    network.cut_off.clear();
    network.tick_all(30);
    assert_eq!(leader_of(&network), Some(1));
    assert_eq!(leader_after_the_transferee_fails(&mut network), Some(1));
}

/// The old leader answers the pre-vote of node 2, so it is not lost.
#[test]
fn a_new_leader_may_fail_after_the_old_one_was_restarted() {
    let mut network = group(3, true);
    network.tick_all(30);
    let storage = network.nodes.remove(&1).unwrap().into_storage();
    let settings = Config::builder(id(1)).incarnation(1);
    network.nodes.insert(1, open(settings, storage));
    network.node(1).set_witness(id(3), true);
    // The witness does not answer while it hears a leader.
    ticks(network.node(3), 10);
    let pre_votes = ticks(network.node(2), 20).messages;
    let mut answers = deliver(&mut network, &pre_votes, 1);
    answers.extend(deliver(&mut network, &pre_votes, 3));
    let requests = deliver(&mut network, &answers, 2);
    assert_eq!(network.node(2).role(), RoleKind::Candidate);
    lead_and_fail(&mut network, &requests);
    network.tick_all(200);
    assert_eq!(leader_of(&network), Some(1));
}

/// The last voter stores an entry that is slow to reach the others. Then so many nodes fail, the
/// leader among them.
fn has_leader_after_failures(voters: u64, failures: u64, has_witness: bool) -> bool {
    let mut network = group(voters, has_witness);
    network.tick_all(30);
    network.propose(1, "large");
    for _ in 0..25 {
        network.node(1).tick().unwrap();
        let sent = settle(network.node(1)).messages;
        for message in sent {
            let to = message.to.get();
            let is_large = |entry: &Entry| entry.payload == Payload::Data("large".into());
            let append = message.body.as_append();
            let is_slow = append.is_some_and(|it| it.entries.iter().any(is_large));
            if !is_slow || to == voters {
                let answers = deliver(&mut network, &[message], to);
                deliver(&mut network, &answers, 1);
            }
        }
    }
    assert_eq!(leader_of(&network), Some(1));
    network.cut_off.extend(1..=failures);
    network.tick_all(200);
    leader_of(&network).is_some()
}

#[test]
fn a_minority_may_fail_while_an_entry_is_slow() {
    for (voters, failures) in [(4, 1), (5, 2)] {
        for has_witness in [false, true] {
            assert!(
                has_leader_after_failures(voters, failures, has_witness),
                "{voters} voters, {has_witness}"
            );
        }
    }
}

/// Nodes 1 and 2 commit the removal of node 1, and node 2 is cut off. Only now node 1 learns that
/// node 3 is a witness. The entry behind the removal must not reach the witness before node 2 has
/// it.
#[test]
fn a_leader_may_leave_before_a_witness_is_known() {
    let mut network = group(3, true);
    network.node(1).set_witness(id(3), false);
    network.tick_all(30);
    let change = MembershipChange::of([MemberChange::Remove(id(1))]);
    network.node(1).propose_conf_change("", change).unwrap();
    let appends = settle(network.node(1)).messages;
    let answers = deliver(&mut network, &appends, 2);
    network.propose(1, "behind the removal");
    drop(settle(network.node(1)));
    for answer in answers {
        network.node(1).step(answer).unwrap();
    }
    let ready = take_change(network.node(1));
    assert_eq!(ready.committed_entries.iter().flatten().count(), 1);
    persist(network.node(1), &ready);
    network.node(1).set_witness(id(3), true);
    // The removal is committed, and takes some time to apply.
    for _ in 0..25 {
        network.node(1).tick().unwrap();
        while let Some(mut ready) = network.node(1).ready().unwrap() {
            persist(network.node(1), &ready);
            ready.messages.append(&mut ready.messages_after_persist);
            for answer in deliver(&mut network, &ready.messages, 3) {
                network.node(1).step(answer).unwrap();
            }
        }
    }
    network.nodes.remove(&1);
    network.tick_all(200);
    assert_eq!(leader_of(&network), Some(2));
}
