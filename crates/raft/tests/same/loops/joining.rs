//! Nodes that join with an empty storage, although no entry adds the first members.
use super::*;

fn join(group: &mut Group, id: u64) {
    group.start(id, Disk::default());
    group.change(b"", &[(AddNode, id)]);
    group.tick(3);
}

/// With raft 0.7.0, each of these requests makes node 4 a second leader.
#[test]
fn a_node_that_knows_only_itself_does_not_lead_beside_its_leader() {
    let requests: [fn(&mut Group); 4] = [
        |group| group.at(4).raw.campaign().unwrap(),
        |group| group.at(4).raw.raft.become_candidate(),
        |group| group.at(1).raw.transfer_leader(4),
        |group| (0..10_002).for_each(|_| _ = group.at(4).raw.tick()),
    ];
    for request in requests {
        let mut group = Group::new(3);
        join(&mut group, 4);
        assert_eq!(group.at(4).voters(), [4]);
        request(&mut group);
        group.settle();
        assert!(!group.at(4).leads());
        group.tick(11);
        group.put(1, "a");
        assert_eq!(group.at(4).disk().commands, "a");
    }
}

#[test]
fn a_new_node_leads_alone_after_the_removal_of_its_leader() {
    let mut group = Group::new(1);
    join(&mut group, 2);
    group.change(b"", &[(RemoveNode, 1)]);
    group.apart = vec![2];
    group.campaign(2);
    assert!(group.at(2).leads());
}

#[test]
fn a_new_node_remembers_an_earlier_leader_that_no_change_names() {
    let mut group = Group::new(3);
    join(&mut group, 4);
    group.at(1).raw.transfer_leader(2);
    group.tick(3);
    group.at(2).change(b"", &[(RemoveNode, 2)]);
    group.settle();
    group.apart = vec![4];
    assert_eq!(group.at(4).voters(), [4]);
    group.at(4).raw.campaign().unwrap();
    group.settle();
    assert!(!group.at(4).leads());
}

#[test]
fn two_new_nodes_replace_their_founder() {
    let mut group = Group::new(1);
    join(&mut group, 2);
    join(&mut group, 3);
    group.apart = vec![1];
    group.campaign(2);
    assert!(group.at(2).leads());
}

#[test]
fn a_new_node_leads_after_a_snapshot_has_supplied_the_members() {
    let mut group = Group::new(3);
    join(&mut group, 4);
    group.at(4).raw.request_snapshot().unwrap();
    group.at(1).compact();
    group.tick(5);
    assert_eq!(group.at(4).voters(), [1, 2, 3, 4]);
    group.campaign(4);
    assert!(group.at(4).leads());
}
