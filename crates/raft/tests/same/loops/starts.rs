//! Starts after a crash between two writes of a program for raft 0.7. A refusal to start is right
//! too.
use super::group::*;
use ConfChangeType::{AddNode, RemoveNode};
use raft::prelude::*;

fn restart(group: &mut Group, id: u64, disk: Disk) -> bool {
    let Ok(Ok(node)) = std::panic::catch_unwind(|| Node::start(id, disk)) else {
        return false;
    };
    group.nodes.insert(id, node);
    true
}

/// The program stores the hard state first, and crashes before it has replaced outdated entries.
/// raft 0.7.0 fails here.
#[test]
fn a_hard_state_without_its_entries_commits_no_outdated_ones() {
    let mut group = Group::new(3);
    group.apart = vec![1];
    group.put(1, "XXXXXX");
    group.campaign(3);
    group.put(3, "abc");
    group.apart.clear();
    group.at(1).is_manual = true;
    loop {
        group.tick(1);
        if group.at(1).raw.raft.raft_log.committed > 1 {
            break;
        }
        group.at(1).pass();
    }
    let hard = group.at(1).raw.ready().hs().unwrap().clone();
    let disk = Disk {
        hard,
        ..group.at(1).disk().clone()
    };
    if restart(&mut group, 1, disk) {
        group.settle();
        let commands = &group.at(1).disk().commands;
        assert!("abc".starts_with(commands), "node 1 has applied {commands}");
    }
}

fn append(from: u64, term: u64, previous: (u64, u64), terms: &[u64], commit: u64) -> Message {
    let (index, log_term) = previous;
    let entries = terms
        .iter()
        .zip(index + 1..)
        .map(|(&term, index)| Entry {
            term,
            index,
            ..Default::default()
        })
        .collect();
    Message {
        msg_type: MessageType::MsgAppend,
        from,
        to: 5,
        term,
        index,
        log_term,
        entries,
        commit,
        ..Default::default()
    }
}

/// Node 5 applies what a `Ready` returns, and crashes before it stores term 3. Then an append of
/// term 2 arrives.
fn late_append(program_raises_commit: bool) {
    let mut group = Group::new(5);
    let node = group.at(5);
    node.raw.step(append(1, 1, (1, 1), &[1], 1)).unwrap();
    while node.pass() {}
    node.raw.step(append(1, 3, (2, 1), &[3], 3)).unwrap();
    let applied = node
        .raw
        .ready()
        .committed_entries()
        .last()
        .map_or(1, |it| it.index);
    let mut disk = Disk {
        applied,
        ..node.disk().clone()
    };
    if program_raises_commit {
        disk.hard.commit = applied;
    }
    if restart(&mut group, 5, disk) {
        assert_eq!(group.at(5).raw.step(append(2, 2, (1, 1), &[2], 1)), Ok(()));
    }
}

#[test]
fn a_late_append_after_a_lost_term_is_no_error() {
    late_append(false);
}

/// The manual of raft 0.7 suggests this start.
#[test]
fn a_late_append_is_no_error_if_the_program_raises_its_commit_index_to_its_applied_index() {
    late_append(true);
}

/// Node 1 has outdated entries, and crashes after it has restored its state machine from a snapshot
/// with two more voters. The leader still has its log, and sends that.
fn members_after_a_crash_in_a_snapshot(stores_members: bool) {
    let mut group = Group::new(3);
    group.apart = vec![1];
    group.put(1, "XXXXXX");
    group.campaign(3);
    for id in [4, 5] {
        group.start(
            id,
            Disk {
                members: ConfState::from((1..=3, [])),
                ..Disk::default()
            },
        );
        group.at(3).change(b"", &[(AddNode, id)]);
        group.tick(3);
    }
    let mut source = group.at(2).disk().clone();
    source.compact(source.applied);
    let mut disk = group.at(1).disk().clone();
    disk.restore_state_machine(&source.snapshot);
    if stores_members {
        disk.members = source.members;
    }
    if !restart(&mut group, 1, disk) {
        return;
    }
    group.apart.clear();
    group.tick(5);
    group.apart = vec![1, 2];
    group.campaign(1);
    _ = group.at(1).raw.propose(vec![], b"x".to_vec());
    group.put(3, "y");
    assert_eq!(
        [2, 3].map(|id| group.at(id).disk().commands.clone()),
        ["", "y"],
        "voters {:?}",
        group.at(1).voters()
    );
}

#[test]
fn a_crash_in_a_snapshot_skips_no_changes() {
    members_after_a_crash_in_a_snapshot(true);
    members_after_a_crash_in_a_snapshot(false);
}

/// The leader of two voters applies its own removal, and crashes before it stores or sends the
/// commit index. Both nodes run again. raft 0.7.0 panics here, before the crash.
#[test]
fn a_group_has_a_leader_after_an_applied_removal_has_lost_its_commit_index() {
    let mut group = Group::new(2);
    group.at(1).is_manual = true;
    group.at(1).change(b"", &[(RemoveNode, 1)]);
    group.at(1).put("a");
    group.at(1).pass();
    group.settle();
    group.apart = vec![1];
    group.at(1).put("b");
    let hard = group.at(1).disk().hard.clone();
    while group.at(1).pass() {}
    let disk = Disk {
        hard,
        ..group.at(1).disk().clone()
    };
    if restart(&mut group, 1, disk) {
        group.apart.clear();
        for _ in 0..8 {
            group.campaign(2);
            group.tick(20);
        }
        assert!(group.at(2).leads());
    }
}

/// Node 1 has outdated entries, and catches up with a leader that is two terms ahead. It stops
/// after any pass of its loop. With a snapshot, the later entries can arrive in the same `Ready`.
fn stop_while_catching_up(settings: &Disk, compacts: bool, rounds_per_pass: usize) {
    let mut group = Group::with(3, settings);
    group.apart = vec![1];
    group.put(1, "abcdef");
    group.campaign(2);
    group.put(2, "w");
    if compacts {
        group.at(3).compact();
    }
    group.put(2, "xyz");
    group.campaign(3);
    group.apart.clear();
    group.at(1).is_manual = true;
    for _ in 0..20 {
        group.tick(rounds_per_pass);
        while group.at(1).pass() {
            let disk = group.at(1).disk().clone();
            assert_eq!(group.at(1).raw.raft.raft_log.committed, disk.applied);
            assert_eq!(Node::start(1, disk).err(), None);
        }
    }
    assert_eq!(group.at(1).disk().commands, "wxyz");
}

#[test]
fn a_follower_that_replaces_entries_starts_after_each_complete_pass() {
    for number in 0..16 {
        let [has_small_messages, skips_light_commit, compacts, is_slow] =
            [1, 2, 4, 8].map(|bit| number & bit != 0);
        let settings = Disk {
            has_small_messages,
            skips_light_commit,
            ..Disk::default()
        };
        stop_while_catching_up(&settings, compacts, if is_slow { 3 } else { 1 });
    }
}

/// Node 3 stores the hard state of a new leader, and crashes before it has stored the entries. It
/// cannot tell this from a crash in a snapshot. raft 0.7.0 panics here.
#[test]
fn the_remedy_for_a_refused_start_lets_the_node_catch_up() {
    let mut group = Group::new(3);
    group.put(1, "a");
    group.apart = vec![3];
    group.campaign(2);
    group.put(2, "b");
    let mut disk = group.at(3).disk().clone();
    group.apart.clear();
    group.tick(3);
    disk.hard = group.at(3).disk().hard.clone();
    let error = Node::start(3, disk.clone()).err().unwrap();
    assert!(error.to_string().contains("may be outdated"), "{error}");
    disk.hard.commit = disk.applied;
    group.start(3, disk);
    // A new leader forgets the acknowledgements that this node would not have sent.
    group.campaign(1);
    group.tick(3);
    assert_eq!(group.at(3).disk().commands, "ab");
}

/// Node 3 replaces its log by a snapshot, and crashes before it has restored its state machine.
#[test]
fn a_state_machine_behind_its_log_starts_only_with_the_snapshot() {
    let mut group = Group::new(3);
    group.apart = vec![3];
    group.put(1, "a");
    group.at(1).compact();
    group.apart.clear();
    let snapshot = group.at(1).disk().snapshot.clone();
    let mut disk = group.at(3).disk().clone();
    disk.replace_log(&snapshot);
    let error = Node::start(3, disk.clone()).err().unwrap().to_string();
    assert!(error.contains("restore the stored snapshot"), "{error}");
    disk.restore_state_machine(&snapshot);
    group.start(3, disk);
    group.put(1, "b");
    group.tick(3);
    assert_eq!(group.at(3).disk().commands, "ab");
}
