//! Situations from public bug reports, and further ones that hold.
use super::*;

/// nexi-lab/nexus#4215. raft 0.7.0 panics here.
#[test]
fn a_node_starts_with_a_snapshot_whose_hard_state_is_missing() {
    let mut group = with_outdated_entries(3);
    group.at(3).compact();
    group.apart.clear();
    let snapshot = wait_for_snapshot(&mut group, 1);
    let mut disk = group.at(1).disk().clone();
    disk.restore_state_machine(&snapshot);
    disk.replace_log(&snapshot);
    group.start(1, disk);
    group.at(3).raw.report_snapshot(1, SnapshotStatus::Finish);
    group.put(3, "d");
    group.tick(5);
    assert_eq!(group.at(1).disk().commands, "abcd");
}

/// etcd-io/etcd#9498 and #10589.
#[test]
fn the_learner_of_a_single_voter_joins_by_a_snapshot_and_reads() {
    let mut group = Group::new(1);
    group.change(b"", &[(AddLearnerNode, 2)]);
    group.put(1, "a");
    group.at(1).compact();
    group.start(2, Disk::default());
    group.tick(5);
    group.at(2).raw.read_index(b"r".to_vec());
    group.settle();
    assert_eq!(group.at(2).disk().commands, "a");
    assert_eq!(
        group.at(2).reads,
        [ReadState {
            index: 3,
            request_ctx: b"r".to_vec()
        }]
    );
}

/// tikv/tikv#3819.
#[test]
fn a_transfer_to_a_node_that_stores_a_snapshot_blocks_the_group_for_one_timeout() {
    let mut group = Group::new(3);
    group.apart = vec![3];
    group.put(1, "a");
    group.at(1).compact();
    group.apart.clear();
    wait_for_snapshot(&mut group, 3);
    (group.at(3).writes, group.at(3).is_manual) = (Some(vec![]), false);
    group.at(1).raw.transfer_leader(3);
    group.tick(10);
    group.put(1, "b");
    group.at(3).fsync();
    group.tick(5);
    assert!(group.at(1).leads());
    assert_eq!(group.at(3).disk().commands, "ab");
}

/// tikv/raft-rs#410.
#[test]
fn entries_after_a_snapshot_that_shortens_the_log_wait_for_their_write() {
    let mut group = with_outdated_entries(3);
    group.at(3).compact();
    group.apart.clear();
    wait_for_snapshot(&mut group, 1);
    (group.at(1).writes, group.at(1).is_manual) = (Some(vec![]), false);
    group.at(3).raw.report_snapshot(1, SnapshotStatus::Finish);
    group.put(3, "d");
    let entries = group.at(3).disk().log.clone().into();
    let msg_type = MessageType::MsgAppend;
    let append = Message {
        msg_type,
        from: 3,
        to: 1,
        term: 2,
        index: 5,
        log_term: 2,
        commit: 6,
        entries,
        ..Default::default()
    };
    group.at(1).raw.step(append).unwrap();
    group.tick(5);
    assert_eq!(
        (
            group.at(1).raw.raft.raft_log.committed,
            &*group.at(1).disk().commands
        ),
        (6, "abc")
    );
    group.at(1).fsync();
    group.tick(5);
    assert_eq!(group.at(1).disk().commands, "abcd");
}

#[test]
fn forced_commits_remove_three_lost_voters_with_writes_in_the_background() {
    let mut group = Group::new(5);
    group.apart = vec![1, 2];
    for id in [3, 4, 5] {
        group.at(1).put("a");
        group.at(1).change(b"", &[(RemoveNode, id)]);
        for _ in 0..4 {
            group.at(1).writes = Some(vec![]);
            group.settle();
            group.at(1).fsync();
            let log = &mut group.at(1).raw.raft.raft_log;
            log.committed = log.committed.max(log.persisted);
        }
    }
    group.put(1, "b");
    assert_eq!(
        (group.at(2).voters(), &*group.at(2).disk().commands),
        (vec![1, 2], "aaab")
    );
}

#[test]
fn the_commands_of_a_single_voter_have_their_keys() {
    // Each number is a sequence of five actions.
    for mut number in 0..5_u32.pow(5) {
        let (mut group, mut keys) = (Group::new(1), vec![]);
        for id in 2..7 {
            let node = group.at(1);
            match number % 5 {
                0 => node.change(b"", &[(AddLearnerNode, id)]),
                1 => node.change(INVALID, &[(AddLearnerNode, id)]),
                2 => node.change(b"", &[(AddLearnerNode, id), (AddLearnerNode, id + 10)]),
                3 => node.change(b"", &[]),
                _ => _ = node.raw.tick(),
            }
            keys.push(node.next_key());
            node.put("a");
            node.pass();
            number /= 5;
        }
        group.settle();
        let found: Vec<_> = group
            .at(1)
            .applied
            .iter()
            .filter(|it| it.data == "a")
            .map(|it| (it.index, it.term))
            .collect();
        assert_eq!(found, keys);
    }
}
