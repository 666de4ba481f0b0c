//! Run loops for raft 0.7 that act on the values that their node shows. `almadia-raft-master` runs
//! these tests too.

mod elections;
mod group;
mod joining;
mod losses;
mod mistakes;
mod overtaken;
mod reports;
mod starts;
use ConfChangeType::{AddLearnerNode, AddNode, RemoveNode};
use group::*;
use raft::prelude::*;

// --- Calls of `apply_conf_change` after a snapshot ---

/// Node 3 misses a command, and gets a snapshot.
fn send_snapshot_to_3(group: &mut Group) {
    group.apart = vec![3];
    group.put(1, "s");
    group.at(1).compact();
    group.apart.clear();
    group.tick(3);
}

/// Node 3 applies in the background. A snapshot replaces two waiting changes, which the operator
/// repeats later.
fn repeat_changes_after_a_snapshot(reports_at_once: bool) {
    let mut group = Group::new(3);
    group.at(3).queue = Some(vec![]);
    group.change(INVALID, &[(AddNode, 4)]);
    group.change(INVALID, &[(AddNode, 5)]);
    send_snapshot_to_3(&mut group);
    if reports_at_once {
        group.at(3).report_applied();
    }
    group.change(b"", &[(AddNode, 4)]);
    group.change(b"", &[(AddNode, 5)]);
    group.at(3).report_applied();
    group.at(3).apply_queue();
    group.at(1).compact();
    group.start(4, Disk::default());
    group.start(5, Disk::default());
    group.tick(5);

    group.apart = vec![2, 3];
    group.campaign(3);
    _ = group.at(3).raw.propose(vec![], b"x".to_vec());
    group.put(1, "y");
    let (majority, minority) = (
        group.at(1).disk().commands.clone(),
        group.at(3).disk().commands.clone(),
    );
    assert!(
        majority.starts_with(&minority),
        "two histories: {majority} and {minority}; voters {:?}",
        group.at(3).voters()
    );
}

#[test]
fn repeated_changes_after_a_snapshot_leave_one_history() {
    repeat_changes_after_a_snapshot(true);
    repeat_changes_after_a_snapshot(false);
}

/// The loop is synchronous. A snapshot arrives before the program has received a committed change.
fn change_behind_a_rejected_one(limit: u64) {
    let mut group = Group::new(3);
    group.at(3).raw.raft.set_max_committed_size_per_ready(limit);
    group.apart = vec![3];
    (0..6).for_each(|_| group.at(1).put(&"b".repeat(800)));
    group.change(INVALID, &[(AddNode, 4)]);
    group.apart.clear();
    group.at(3).is_manual = true;
    while group.at(3).disk().commands.is_empty() {
        group.tick(1);
        group.at(3).pass();
    }
    group.settle();
    group.apart = vec![3];
    group.put(1, "s");
    group.at(1).compact();
    group.at(1).raw.report_unreachable(3);
    group.apart.clear();
    while group.at(3).disk().base() == 0 {
        group.tick(1);
        group.at(3).pass();
    }
    group.settle();
    group.change(INVALID, &[(AddNode, 5)]);
    group.change(b"", &[(AddNode, 4)]);
    group.at(3).is_manual = false;
    group.tick(50);
    assert_eq!(group.at(3).voters(), [1, 2, 3, 4]);
}

#[test]
fn a_change_behind_a_rejected_one_takes_effect() {
    change_behind_a_rejected_one(raft::NO_LIMIT);
    change_behind_a_rejected_one(1000);
}

#[test]
fn asking_for_the_members_with_an_empty_change_completes_no_other_change() {
    let mut group = Group::new(3);
    group.at(3).queue = Some(vec![]);
    for id in [4, 5] {
        group.change(b"", &[(AddNode, id)]);
        group
            .at(3)
            .raw
            .apply_conf_change(&ConfChange::default())
            .unwrap();
    }
    group.apart = vec![2, 3];
    group.campaign(3);
    assert!(
        !group.at(3).leads(),
        "two of five voters have elected a leader"
    );
}

/// raft 0.7.0 adds the learner again.
#[test]
fn a_call_before_the_write_of_a_snapshot_keeps_its_members() {
    let mut group = Group::new(3);
    group.at(3).queue = Some(vec![]);
    group.change(b"", &[(AddLearnerNode, 4)]);
    group.apart = vec![3];
    group.change(b"", &[(RemoveNode, 4)]);
    group.at(1).compact();
    group.apart.clear();
    wait_for_snapshot(&mut group, 3);
    group.at(3).apply_queue();
    assert_eq!(group.at(3).disk().members.learners, [4]);
    group.at(3).pass();
    assert!(group.at(3).raw.raft.prs().get(4).is_none());
}

#[test]
fn a_call_without_an_entry_takes_effect_after_a_snapshot() {
    let mut group = Group::new(3);
    group.at(3).queue = Some(vec![]);
    group.change(INVALID, &[(AddNode, 5)]);
    send_snapshot_to_3(&mut group);
    for node_id in [4, 5] {
        group
            .at(3)
            .raw
            .apply_conf_change(&ConfChange {
                node_id,
                ..Default::default()
            })
            .unwrap();
    }
    assert_eq!(group.at(3).voters(), [1, 2, 3, 4, 5]);
}

// --- The members in a snapshot ---

/// Restate asserts this before it stores a snapshot.
#[test]
fn a_node_shows_the_members_of_the_snapshot_in_its_ready() {
    let mut group = Group::new(1);
    group.change(b"", &[(AddNode, 2)]);
    group.at(1).compact();
    group.start(2, Disk::default());
    wait_for_snapshot(&mut group, 2);
    assert!(!group.at(2).raw.ready().snapshot().is_empty());
    assert_eq!(group.at(2).voters(), [1, 2]);
}

/// Runs the group until the next `Ready` of this node has a snapshot.
fn wait_for_snapshot(group: &mut Group, id: u64) -> Snapshot {
    group.at(id).is_manual = true;
    for _ in 0..50 {
        group.tick(1);
        if let Some(snapshot) = group.at(id).raw.snap() {
            return snapshot.clone();
        }
        group.at(id).pass();
    }
    panic!("no snapshot arrives");
}

/// Node 4 has joined with an empty storage, and so lacks the first members. Its operator repairs
/// this with a snapshot.
fn request_members(later_commands: &str) {
    let mut group = Group::new(3);
    group.start(4, Disk::default());
    group.change(b"", &[(AddNode, 4)]);
    group.tick(5);
    group.at(4).raw.request_snapshot().unwrap();
    group.put(1, later_commands);
    group.at(1).compact();
    group.tick(5);
    assert_eq!(
        sorted(group.at(4).disk().members.voters.clone()),
        [1, 2, 3, 4]
    );
    group.apart = vec![4];
    group.campaign(4);
    assert!(
        !group.at(4).leads(),
        "node 4 leads alone, with the voters {:?}",
        group.at(4).voters()
    );
}

#[test]
fn a_requested_snapshot_repairs_the_members_in_an_idle_group() {
    request_members("a");
    request_members("");
}

/// Only the API of the master branch starts with a state machine that is ahead of the log.
#[test]
fn a_snapshot_that_is_repeated_after_a_crash_sets_the_members() {
    let mut group = Group::new(3);
    group.apart = vec![3];
    group.change(b"", &[(AddNode, 4)]);
    group.at(1).compact();
    let mut disk = group.at(3).disk().clone();
    disk.restore_state_machine(&group.at(1).disk().snapshot);
    let Ok(Ok(node)) = std::panic::catch_unwind(|| Node::start(3, disk)) else {
        return;
    };
    group.nodes.insert(3, node);
    // The program reports no applied entries before it has stored the snapshot.
    group.at(3).queue = Some(vec![]);
    group.apart.clear();
    group.tick(5);
    group.at(3).apply_queue();
    assert_eq!(
        sorted(group.at(3).disk().members.voters.clone()),
        [1, 2, 3, 4]
    );
    assert_eq!(group.at(3).voters(), [1, 2, 3, 4]);
}

// --- A state machine that is ahead of an outdated log ---

/// Nodes 1 and 2 have entries that were never committed. The others have committed `abc` at these
/// indexes.
fn with_outdated_entries(count: u64) -> Group {
    let mut group = Group::new(count);
    group.apart = (1..=count / 2).collect();
    group.at(1).change(b"", &[(AddLearnerNode, 9)]);
    group.put(1, "XXXXXX");
    group.campaign(3);
    group.put(3, "abc");
    group
}

/// Node 1 crashes after it has restored its state machine from a snapshot. Returns nothing if it
/// then refuses to start.
fn crash_in_a_snapshot(count: u64, replaces_log: bool) -> Option<Group> {
    let mut group = with_outdated_entries(count);
    group.at(3).compact();
    group.apart.remove(0);
    let snapshot = wait_for_snapshot(&mut group, 1);
    let ready = group.at(1).raw.ready();
    let mut disk = group.at(1).disk().clone();
    disk.restore_state_machine(&snapshot);
    if replaces_log {
        disk.replace_log(&snapshot);
        disk.hard = ready.hs().unwrap().clone();
    }
    group.nodes.insert(
        1,
        std::panic::catch_unwind(|| Node::start(1, disk))
            .ok()?
            .ok()?,
    );
    group.at(3).raw.report_snapshot(1, SnapshotStatus::Failure);
    Some(group)
}

fn campaign_after_the_crash(replaces_log: bool) {
    let Some(mut group) = crash_in_a_snapshot(5, replaces_log) else {
        return;
    };
    group.apart = vec![1, 2];
    group.campaign(1);
    let commands = &group.at(2).disk().commands;
    assert!(
        "abc".starts_with(commands),
        "node 2 has applied {commands}, but the group has committed abc"
    );
}

#[test]
fn a_crash_in_a_snapshot_commits_no_outdated_entries_on_another_node() {
    campaign_after_the_crash(true);
    campaign_after_the_crash(false);
}

#[test]
fn a_node_that_starts_after_a_crash_in_a_snapshot_catches_up() {
    let Some(mut group) = crash_in_a_snapshot(3, false) else {
        return;
    };
    group.tick(5);
    group.put(3, "d");
    group.tick(50);
    assert_eq!(group.at(1).disk().commands, "abcd");
}

// --- The commit index after a complete pass of a synchronous loop ---

/// The program stores the results of each pass atomically. So its commit index is also its applied
/// index.
fn restart_at_the_commit_index(group: &mut Group) {
    let disk = group.at(1).disk().clone();
    group.start(
        1,
        Disk {
            applied: disk.hard.commit,
            ..disk
        },
    );
}

fn restart_after_one_pass(has_change: bool) {
    let mut group = Group::new(1);
    if has_change {
        group.at(1).change(b"", &[(AddLearnerNode, 2)]);
    }
    group.at(1).put("a");
    group.at(1).pass();
    restart_at_the_commit_index(&mut group);
    group.campaign(1);
    group.put(1, "b");
    let disk = group.at(1).disk();
    assert_eq!(
        (&*disk.commands, disk.members.learners.len()),
        ("ab", has_change.into())
    );
}

#[test]
fn a_restart_at_the_stored_commit_index_loses_nothing() {
    restart_after_one_pass(false);
    restart_after_one_pass(true);
}

#[test]
fn a_snapshot_at_the_stored_commit_index_has_all_commands() {
    let mut group = Group::new(1);
    group.change(b"", &[(AddLearnerNode, 2)]);
    group.at(1).change(b"", &[(AddLearnerNode, 3)]);
    group.at(1).put("a");
    group.at(1).pass();
    let commit = group.at(1).disk().hard.commit;
    group.at(1).disk().compact(commit);
    group.start(2, Disk::default());
    group.put(1, "b");
    group.tick(5);
    assert_eq!(
        [1, 2].map(|id| group.at(id).disk().commands.clone()),
        ["ab", "ab"]
    );
}

#[test]
fn one_pass_returns_the_stored_entries_and_the_new_ones() {
    let mut group = Group::new(1);
    group.put(1, "a");
    let mut disk = Disk {
        applied: 0,
        commands: String::new(),
        ..group.at(1).disk().clone()
    };
    disk.hard.commit = 0;
    group.start(1, disk);
    group.at(1).raw.campaign().unwrap();
    group.at(1).put("b");
    group.at(1).pass();
    assert_eq!(group.at(1).disk().commands, "ab");
}

/// raft 0.7 cannot start from such a storage.
#[test]
fn a_complete_pass_leaves_no_commit_index_before_the_snapshot() {
    let mut group = with_outdated_entries(3);
    group.at(3).compact();
    group.apart.clear();
    wait_for_snapshot(&mut group, 1);
    group.at(1).pass();
    let disk = group.at(1).disk();
    assert!(
        disk.hard.commit >= disk.base(),
        "commit {}, snapshot {}",
        disk.hard.commit,
        disk.base()
    );
}

// --- Proposals that depend on the shown values ---

/// The program checks each request against the current voters, as it must never remove the last
/// one.
fn remove_both_voters(is_slow: bool) {
    let mut group = Group::new(2);
    for id in [2, 1] {
        if group.at(1).voters().len() > 1 {
            group.at(1).change(b"", &[(RemoveNode, id)]);
        }
        group.at(1).pass();
        if is_slow {
            group.at(1).writes.get_or_insert_default();
        }
        group.settle();
    }
    if is_slow {
        group.at(1).fsync();
    }
    group.tick(5);
    assert_eq!(group.at(1).voters(), [1]);
}

#[test]
fn a_change_applies_to_the_members_that_the_program_has_checked() {
    remove_both_voters(false);
    remove_both_voters(true);
}

#[test]
fn the_callback_of_a_dropped_change_finds_no_other_change() {
    let mut group = Group::new(1);
    group
        .at(1)
        .change(b"", &[(AddLearnerNode, 2), (AddLearnerNode, 3)]);
    group.at(1).pass();
    let key = group.at(1).next_key();
    group.change(b"mine", &[(AddLearnerNode, 4)]);
    let entry = group
        .at(1)
        .applied
        .iter()
        .find(|it| (it.index, it.term) == key)
        .unwrap()
        .clone();
    let is_success = entry.entry_type != EntryType::EntryNormal;
    assert_eq!(
        is_success,
        group.at(1).disk().members.learners.contains(&4),
        "{entry:?}"
    );
}

/// A single voter replays its log after a restart, and leads at once.
fn key_after_a_restart(has_change: bool) {
    let mut group = Group::new(1);
    if has_change {
        group.change(b"", &[(AddLearnerNode, 2)]);
    }
    let disk = group.at(1).disk().clone();
    group.start(1, Disk { applied: 0, ..disk });
    group.at(1).raw.raft.become_candidate();
    group.at(1).raw.raft.become_leader();
    assert!(group.at(1).leads());
    let key = group.at(1).next_key();
    group.put(1, "a");
    let entry = group
        .at(1)
        .applied
        .iter()
        .find(|it| it.data == "a")
        .unwrap();
    assert_eq!((entry.index, entry.term), key);
}

#[test]
fn a_command_gets_the_index_and_the_term_that_the_leader_has_shown() {
    key_after_a_restart(false);
    key_after_a_restart(true);
}

// --- Requests while the commit of a change is stored ---

fn transfer_after_a_change(is_slow: bool) {
    let mut group = Group::new(3);
    group.at(1).is_manual = true;
    group.at(1).change(b"", &[(AddLearnerNode, 4)]);
    group.at(1).pass();
    group.settle();
    group.at(1).is_manual = false;
    group.at(2).writes = is_slow.then(Vec::new);
    group.settle();
    group.at(1).raw.transfer_leader(2);
    group.settle();
    if is_slow {
        group.at(2).fsync();
    }
    group.tick(30);
    assert!(group.at(2).leads());
}

#[test]
fn a_transfer_after_a_change_succeeds_if_the_successor_still_writes() {
    transfer_after_a_change(false);
    transfer_after_a_change(true);
}

// --- Reads ---

/// The program on the leader parses each context, and answers from a lease of its own. The contexts
/// are unique.
fn answer_from_a_lease(moves_entries: bool) {
    let mut group = Group::new(3);
    group.at(2).raw.read_index(b"key 7, read 1".to_vec());
    while group.at(2).pass() {
        for mut request in std::mem::take(&mut group.at(2).sent) {
            assert_eq!(request.entries[0].data, "key 7, read 1");
            let (term, index) = (
                group.at(1).raw.raft.term,
                group.at(1).raw.raft.raft_log.committed,
            );
            let entries = match moves_entries {
                true => request.take_entries(),
                false => vec![Entry {
                    data: request.entries[0].data.clone(),
                    ..Default::default()
                }]
                .into(),
            };
            let msg_type = MessageType::MsgReadIndexResp;
            group
                .at(2)
                .raw
                .step(Message {
                    msg_type,
                    from: 1,
                    to: 2,
                    term,
                    index,
                    entries,
                    ..Default::default()
                })
                .unwrap();
        }
    }
    assert_eq!(group.at(2).reads.len(), 1);
}

#[test]
fn a_leader_that_creates_its_answers_always_sees_the_context() {
    answer_from_a_lease(true);
    answer_from_a_lease(false);
}

/// The program sends the request itself. Its context is the id of the node and a counter.
fn own_request(context: Vec<u8>) {
    let mut group = Group::new(3);
    let entries = vec![Entry {
        data: context.into(),
        ..Default::default()
    }]
    .into();
    group.at(2).sent.push(Message {
        msg_type: MessageType::MsgReadIndex,
        from: 2,
        to: 1,
        entries,
        ..Default::default()
    });
    group.tick(3);
    assert_eq!(group.at(2).reads.len(), 1);
}

#[test]
fn a_context_may_begin_with_the_id_of_the_node() {
    own_request([2, 1].map(u64::to_le_bytes).concat());
    own_request([2, 1].map(u64::to_be_bytes).concat());
}

#[test]
fn a_follower_forwards_the_contexts_of_a_request() {
    let mut group = Group::new(3);
    let entries = vec![Entry {
        data: "a".into(),
        context: "b".into(),
        ..Default::default()
    }]
    .into();
    let request = Message {
        msg_type: MessageType::MsgReadIndex,
        context: "c".into(),
        entries,
        ..Default::default()
    };
    group.at(2).raw.step(request.clone()).unwrap();
    group.at(2).pass();
    assert_eq!(
        group.at(2).sent,
        [Message {
            from: 2,
            to: 1,
            ..request
        }]
    );
    group.settle();
    assert_eq!(group.at(2).reads.len(), 1);
}
