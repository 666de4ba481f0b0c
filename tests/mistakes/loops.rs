//! Run loops that leave out a step, or continue after an error.

use std::mem::take;

use almadia::{AcknowledgeError, Body, ReadDropped, ReadError, ReadyPool, StorageError};

use super::group::*;
use crate::common::nodes::{self, append, follower, heartbeat, message, snapshot};

#[track_caller]
fn assert_faulty_loop(result: Result<(), AcknowledgeError>, words: &str) {
    let Err(AcknowledgeError::Halted(halted)) = result else {
        panic!("the node continues: {result:?}");
    };
    assert!(matches!(halted.error, StorageError::RunLoop(text) if text.contains(words)));
}

#[test]
fn no_entry_is_applied_after_a_dropped_one() {
    for uses_drive in [false, true] {
        let mut node = single();
        (node.uses_drive, node.machine.fails_once) = (uses_drive, true);
        node.write("a");
        node.assert_stopped("the database is busy");
        node.error = None;
        node.write("b");
        assert!(node.raw.halted().is_some());
        assert_eq!(node.machine.text, "");

        let mut node = Node::start(1, node.log(), node.machine).unwrap();
        node.raw.campaign().unwrap();
        node.work();
        assert_eq!(node.machine.text, if uses_drive { "a" } else { "ab" });
    }
}

/// The next `Ready` may contain only messages.
#[test]
fn a_dropped_write_stops_the_node() {
    for next in [heartbeat(0), append((1, 1), &[1], 0)] {
        let mut node = follower(2, 3, &[]);
        let first = append((0, 0), &[1], 0);
        node.step(message(1, 2, 1, first)).unwrap();
        drop(nodes::take(&mut node));
        node.step(message(1, 2, 1, next)).unwrap();
        let ready = nodes::take(&mut node);
        assert_faulty_loop(node.advance(ready), "was dropped");
    }
}

/// The leader repeats an append that has no answer. The loop would send the answer before `advance`.
#[test]
fn no_entry_of_a_dropped_write_is_acknowledged() {
    for is_dropped in [false, true] {
        let mut node = follower(2, 3, &[]);
        nodes::tell(&mut node, 1, 1, append((0, 0), &[1], 0));
        let [first, second] = [(); 2].map(|()| {
            node.step(message(1, 2, 1, append((1, 1), &[1], 0)))
                .unwrap();
            nodes::take(&mut node)
        });
        assert!(second.messages.is_empty() && second.messages_after_persist.is_empty());
        if is_dropped {
            assert_faulty_loop(node.advance(second), "was dropped");
            continue;
        }
        nodes::write(&mut node, &first);
        node.advance(first).unwrap();
        node.advance(second).unwrap();
        let expected = message(2, 1, 1, nodes::accepted(2));
        assert_eq!(nodes::settle(&mut node).messages, [expected]);
    }
}

/// The node does not know yet with which call this program reports its writes.
#[test]
fn no_entry_of_a_dropped_first_write_is_acknowledged() {
    let mut node = follower(2, 3, &[]);
    let [_, second] = [(); 2].map(|()| {
        node.step(message(1, 2, 1, append((0, 0), &[1], 0)))
            .unwrap();
        nodes::take(&mut node)
    });
    assert!(second.messages.is_empty() && second.messages_after_persist.is_empty());
    assert_faulty_loop(node.advance(second), "was dropped");
}

#[test]
fn a_write_that_hangs_keeps_only_the_latest_messages() {
    let mut node = follower(2, 3, &[]);
    let waiting = (0..5000).map(|_| {
        node.step(message(1, 2, 1, append((0, 0), &[1], 0)))
            .unwrap();
        nodes::take(&mut node)
    });
    for ready in Vec::from_iter(waiting) {
        nodes::write(&mut node, &ready);
        node.advance(ready).unwrap();
    }
    assert_eq!(nodes::settle(&mut node).messages.len(), 1024);
}

#[test]
fn a_loop_can_begin_to_pass_its_entries_to_a_thread() {
    let mut node = follower(2, 3, &[1, 1]);
    nodes::tell(&mut node, 1, 1, heartbeat(1));
    node.step(message(1, 2, 1, heartbeat(2))).unwrap();
    let ready = nodes::take(&mut node);
    nodes::persist(&mut node, &ready);
    node.recycle(ready);
    nodes::tell(&mut node, 1, 1, heartbeat(2));
    assert_eq!(node.applied(nodes::index(2)), Ok(()));
}

#[test]
fn a_vote_that_the_storage_lacks_elects_no_leader() {
    let mut node = follower(1, 1, &[]);
    node.campaign().unwrap();
    let ready = nodes::take(&mut node);
    assert_faulty_loop(node.advance(ready), "lacks its vote");
}

/// The node does not know yet with which call this program reports its entries.
#[test]
fn dropped_entries_of_the_first_ready_stop_the_node() {
    let mut node = follower(2, 3, &[1, 1]);
    node.step(message(1, 2, 1, heartbeat(1))).unwrap();
    drop(nodes::take(&mut node));
    node.step(message(1, 2, 1, heartbeat(2))).unwrap();
    let ready = nodes::take(&mut node);
    let mut applied = Machine::empty(3).applied;
    assert!(applied.advance(&ready.committed_entries[0][0]).is_err());
    assert_faulty_loop(node.advance(ready), "was dropped");
}

#[test]
fn several_readies_can_wait_for_advance() {
    let mut node = follower(2, 3, &[1]);
    nodes::tell(&mut node, 1, 1, heartbeat(1));
    let mut waiting = Vec::new();
    for last in 1..4 {
        let body = append((1, last), &[1], last);
        node.step(message(1, 2, 1, body)).unwrap();
        waiting.push(nodes::take(&mut node));
    }
    for ready in waiting {
        nodes::write(&mut node, &ready);
        node.advance(ready).unwrap();
    }
    nodes::settle(&mut node);
    assert_eq!(node.last_applied().0, 3);
}

#[test]
fn an_entry_that_the_storage_lacks_is_not_committed() {
    for uses_advance in [false, true] {
        let mut node = single().raw;
        let entry = node.propose("", "a").unwrap();
        let ready = nodes::take(&mut node);
        let result = match uses_advance {
            true => node.advance(ready),
            false => node.persisted(ready.number),
        };
        assert_faulty_loop(result, "the storage lacks it");
        assert!(node.commit_index() < entry.index);
    }
}

/// The steady state needs no read of the storage.
#[test]
fn only_the_first_writes_are_looked_up() {
    let mut node = follower(2, 3, &[1]);
    for last in 1..=32 {
        nodes::tell(&mut node, 1, 1, append((1, last), &[1], 0));
    }
    node.step(message(1, 2, 1, append((1, 33), &[1], 0)))
        .unwrap();
    let ready = nodes::take(&mut node);
    assert_eq!(node.advance(ready), Ok(()));
}

/// Snapshots are rare, so the first writes of a node do not show this mistake.
#[test]
fn a_snapshot_that_the_storage_lacks_stops_the_node() {
    let mut node = follower(2, 3, &[1]);
    for last in 1..100 {
        nodes::tell(&mut node, 1, 1, append((1, last), &[1], last));
    }
    let body = Body::InstallSnapshot(Box::new(snapshot((1, 200), 3)));
    node.step(message(1, 2, 1, body)).unwrap();
    let ready = nodes::take(&mut node);
    assert_faulty_loop(node.advance(ready), "the storage lacks it");
}

#[test]
fn a_state_that_has_missed_a_restore_accepts_no_entry() {
    let mut applied = nodes::state_at(almadia::LogId::new(1, 3));
    for index in [3, 11] {
        assert!(applied.advance(&nodes::entry(1, index)).is_err());
    }
    assert_eq!(applied, nodes::state_at(almadia::LogId::new(1, 3)));
}

fn is_append(message: &almadia::Message) -> bool {
    matches!(message.body, Body::AppendEntries(_))
}

/// Node 3 lacks an acknowledged write, and has a confirmed read.
fn group_with_an_early_read(uses_drive: bool) -> Group {
    let mut group = Group::new(3);
    group.at(3).uses_drive = uses_drive;
    group.at(1).write("a");
    group.run(&[1, 2], 0);
    group.at(3).raw.read_index("read").unwrap();
    group.deliver(&ALL, |it| !is_append(it));
    assert!(!group.at(3).raw.has_ready());
    group
}

#[test]
fn a_read_arrives_after_its_entries_are_applied() {
    for uses_drive in [false, true] {
        let mut group = group_with_an_early_read(uses_drive);
        group.run(&ALL, 3);
        assert_eq!(group.at(3).machine.answers, ["a"]);
    }
}

#[test]
fn a_read_whose_entries_never_arrive_times_out() {
    let mut group = group_with_an_early_read(false);
    let node = &mut group.at(3).raw;
    node.tick_many(40).unwrap();
    let outcomes = nodes::take(node)
        .read_states
        .into_iter()
        .map(|it| it.outcome);
    assert_eq!(Vec::from_iter(outcomes), [Err(ReadDropped::TimedOut)]);
}

#[test]
fn reads_that_wait_for_their_entries_count_towards_the_limit() {
    let mut group = group_with_an_early_read(false);
    let node = &mut group.at(3).raw;
    for _ in 1..node.config().max_pending_reads() {
        node.read_index("").unwrap();
    }
    assert_eq!(node.read_index(""), Err(ReadError::TooManyPending));
}

#[test]
fn a_pool_passes_no_entries_to_another_group() {
    for fails_to_persist in [false, true] {
        let (mut first, mut second, mut pool) = (single(), single(), ReadyPool::default());
        (first.uses_drive, second.uses_drive) = (true, true);
        match fails_to_persist {
            true => drop(take(first.raw.storage_mut())),
            false => first.machine.fails_once = true,
        }
        second.raw.shrink_to_fit();
        for (node, letters) in [(&mut first, "secret"), (&mut second, "b")] {
            node.raw.borrow_buffers(&mut pool);
            node.write(letters);
            node.raw.return_buffers(&mut pool);
        }
        assert!(first.raw.halted().is_some());
        assert_eq!((&*second.machine.text, second.error), ("b", None));
    }
}
