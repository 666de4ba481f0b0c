//! Nodes whose log lacks committed entries. raft 0.7.0 panics in these tests.
use super::*;

/// Returns the disk of a node with a state machine in memory, whose log ends at this index.
fn truncated(node: &mut Node, last: usize) -> Disk {
    let mut disk = node.disk().clone();
    disk.log.truncate(last);
    (disk.applied, disk.commands) = (0, String::new());
    disk
}

fn restart(group: &mut Group, id: u64) {
    let disk = truncated(group.at(id), usize::MAX);
    group.start(id, disk);
}

/// Only the nodes 1 and 2 have the committed commands, and node 1 is cut off.
fn with_commands_on_1_and_2() -> Group {
    let mut group = Group::new(3);
    group.apart = vec![3];
    group.put(1, "ab");
    group.apart = vec![1];
    group
}

fn assert_no_leader_without_1(group: &mut Group) {
    for id in [2, 3, 3, 2] {
        group.campaign(id);
        assert!(!group.at(id).leads(), "node {id} leads");
    }
}

fn assert_recovery(mut group: Group, commands: &str) {
    group.apart.clear();
    group.tick(3);
    group.campaign(1);
    group.tick(5);
    group.apart = vec![1];
    group.campaign(2);
    group.put(2, "z");
    assert_eq!(group.at(3).disk().commands, format!("{commands}z"));
}

#[test]
fn a_log_that_ends_before_its_commit_index_elects_no_leader_without_these_entries() {
    let mut group = with_commands_on_1_and_2();
    let disk = truncated(group.at(2), 1);
    group.start(2, disk);
    for _ in 0..3 {
        assert_no_leader_without_1(&mut group);
        assert_eq!(group.at(2).disk().hard.commit, 3);
        restart(&mut group, 2);
    }
    assert_recovery(group, "ab");
}

#[test]
fn a_part_of_the_missing_entries_does_not_lower_the_stored_commit_index() {
    let mut group = with_commands_on_1_and_2();
    let entry = group.at(2).disk().log[1].clone();
    let disk = truncated(group.at(2), 1);
    group.start(2, disk);
    let append = Message {
        msg_type: MessageType::MsgAppend,
        from: 1,
        to: 2,
        term: 1,
        index: 1,
        log_term: 1,
        entries: vec![entry].into(),
        commit: 3,
        ..Message::default()
    };
    group.at(2).raw.step(append).unwrap();
    group.settle();
    assert_eq!(group.at(2).disk().commands, "a");
    assert_eq!(group.at(2).disk().hard.commit, 3);
}

/// Node 3 has a later term than the rest of the damaged log, or more entries than were committed.
#[test]
fn an_outdated_log_does_not_replace_the_missing_entries() {
    for outdated in ["", "xxxxxx"] {
        let mut group = Group::new(3);
        group.campaign(3);
        group.apart = vec![3];
        group.put(3, outdated);
        group.campaign(1);
        group.put(1, "ab");
        group.apart = vec![1];
        let disk = truncated(group.at(2), 1);
        group.start(2, disk);
        restart(&mut group, 3);
        assert_no_leader_without_1(&mut group);
        assert_recovery(group, "ab");
    }
}

/// Node 2 has stored a later term than any log has.
#[test]
fn a_node_with_missing_entries_votes_for_a_node_that_has_committed_them() {
    let mut group = with_commands_on_1_and_2();
    let mut disk = truncated(group.at(2), 1);
    (disk.hard.term, disk.hard.vote) = (2, 0);
    group.start(2, disk);
    restart(&mut group, 1);
    group.apart = vec![3];
    group.campaign(1);
    assert!(group.at(1).leads());
    assert_eq!(group.at(2).disk().commands, "ab");
}

#[test]
fn a_node_that_learns_of_lost_entries_from_a_heartbeat_elects_no_leader_without_them() {
    let mut group = with_commands_on_1_and_2();
    let disk = Disk {
        members: ConfState::from((1..=3, [])),
        ..Disk::default()
    };
    group.start(2, disk);
    group.at(1).raw.ping();
    group.at(1).pass();
    let heartbeat = group.at(1).sent.drain(..).find(|it| it.to == 2).unwrap();
    let error = group.at(2).raw.step(heartbeat).unwrap_err().to_string();
    assert!(error.contains("replace this node"), "{error}");
    assert_no_leader_without_1(&mut group);
    assert_recovery(group, "ab");
}

#[test]
fn the_only_voter_does_not_start_without_its_committed_entries() {
    let mut group = Group::new(1);
    group.change(b"", &[(AddLearnerNode, 2)]);
    group.put(1, "ab");
    let mut disk = truncated(group.at(1), 3);
    let error = Node::start(1, disk.clone()).err().unwrap().to_string();
    assert!(error.contains("store 3 as the commit index"), "{error}");
    disk.hard.commit = 3;
    group.start(1, disk);
    group.settle();
    group.campaign(1);
    group.put(1, "c");
    assert_eq!(group.at(1).disk().commands, "ac");
}

/// The program builds its members again at each start.
#[test]
fn a_founder_whose_log_adds_a_voter_gets_its_missing_entries() {
    let mut group = Group::new(1);
    let founder = ConfState::from(([1], []));
    let empty = Disk {
        members: founder.clone(),
        ..Disk::default()
    };
    group.start(2, empty);
    group.change(b"", &[(AddNode, 2)]);
    group.put(1, "ab");
    let mut disk = truncated(group.at(1), 2);
    disk.members = founder;
    let applied = Disk {
        applied: 2,
        ..disk.clone()
    };
    assert_eq!(Node::start(1, applied).err(), None);
    group.start(1, disk);
    group.campaign(2);
    assert_eq!(group.at(1).disk().commands, "ab");
}
