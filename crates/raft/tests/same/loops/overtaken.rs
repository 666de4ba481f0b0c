//! Programs that still have entries to apply when a snapshot replaces them.
use super::*;
use raft::{Error, GetEntriesContext, StorageError};

/// Node 3 has two removals in its queue, and has just received a snapshot with both voters.
fn snapshot_overtakes_two_removals() -> (Group, Snapshot) {
    let mut group = Group::new(5);
    group.at(3).queue = Some(vec![]);
    group.change(b"", &[(RemoveNode, 4)]);
    group.change(b"", &[(RemoveNode, 5)]);
    group.apart = vec![3];
    group.change(b"", &[(AddNode, 4)]);
    group.change(b"", &[(AddNode, 5)]);
    group.at(1).compact();
    group.apart.clear();
    let snapshot = wait_for_snapshot(&mut group, 3);
    (group, snapshot)
}

fn skip_replaced_changes(stores_first: bool, reports_first: bool) {
    let (mut group, _) = snapshot_overtakes_two_removals();
    let node = group.at(3);
    let queue = node.queue.replace(vec![]).unwrap();
    assert_eq!(queue.len(), 2);
    if stores_first {
        node.pass();
    }
    for (entry, node_id) in queue.iter().zip([4, 5]) {
        if reports_first {
            node.raw.advance_apply_to(entry.index);
        }
        if entry.index >= node.raw.raft.raft_log.first_index() {
            let mut change = ConfChange::default();
            (change.change_type, change.node_id) = (RemoveNode, node_id);
            node.raw.apply_conf_change(&change).unwrap();
        }
        node.raw.advance_apply_to(entry.index);
    }
    (node.queue, node.is_manual) = (None, false);
    group.tick(3);
    assert_eq!(group.at(3).voters(), [1, 2, 3, 4, 5]);
    group.apart = vec![2, 3];
    group.campaign(3);
    assert!(!group.at(3).leads(), "two of five voters elect a leader");
}

#[test]
fn a_program_that_skips_changes_before_the_first_index_keeps_the_members_of_its_snapshot() {
    for stores_first in [false, true] {
        skip_replaced_changes(stores_first, true);
        skip_replaced_changes(stores_first, false);
    }
}

/// raft 0.7.0 removes both voters again.
#[test]
fn late_changes_keep_the_members_of_a_stored_snapshot() {
    let (mut group, _) = snapshot_overtakes_two_removals();
    let node = group.at(3);
    let queue = node.queue.take();
    node.queue = Some(vec![]);
    node.pass();
    (node.queue, node.is_manual) = (queue, false);
    apply_late(node);
    assert_eq!(node.voters(), [1, 2, 3, 4, 5]);
    assert_eq!(sorted(node.disk().members.voters.clone()), node.voters());
    group.apart = vec![2, 3];
    group.campaign(3);
    assert!(!group.at(3).leads(), "two of five voters elect a leader");

    // The same change has an effect when it comes again.
    group.apart.clear();
    group.tick(3);
    group.campaign(1);
    group.change(b"", &[(RemoveNode, 4)]);
    assert_eq!(group.at(3).voters(), [1, 2, 3, 5]);
}

/// Applies the queue, whose first entries can be in the stored snapshot.
fn apply_late(node: &mut Node) {
    node.apply_queue();
    node.disk().applied = node.disk().applied.max(node.disk().base());
    node.report_applied();
}

/// The end of each joint configuration has the same content.
#[test]
fn a_late_joint_change_is_not_confused_with_one_after_the_snapshot() {
    let mut group = Group::new(3);
    group.at(3).queue = Some(vec![]);
    group.change(b"", &[(AddLearnerNode, 4), (AddLearnerNode, 5)]);
    let late = group.at(3).queue.replace(vec![]).unwrap();
    assert_eq!(late.len(), 2);
    group.apart = vec![3];
    group.change(b"", &[(RemoveNode, 4)]);
    send_snapshot_to_3(&mut group);
    group.change(b"", &[(AddLearnerNode, 6), (AddLearnerNode, 7)]);
    let node = group.at(3);
    node.queue.as_mut().unwrap().splice(..0, late);
    apply_late(node);
    let learners = node.disk().members.learners.clone();
    assert_eq!(sorted(learners), [5, 6, 7]);
    assert_eq!(node.disk().members.voters_outgoing, []);
}

fn assert_log_begins_after(node: &Node, snapshot: &Snapshot) {
    let (log, about) = (&node.raw.raft.raft_log, snapshot.get_metadata());
    assert_eq!(log.first_index(), about.index + 1);
    assert_eq!(
        (log.term(1), log.term(about.index)),
        (Ok(0), Ok(about.term))
    );
    assert_eq!(
        log.slice(1, 2, None, GetEntriesContext::empty(false)),
        Err(Error::Store(StorageError::Compacted))
    );
    assert_eq!(log.all_entries(), []);
    assert!(!log.has_next_entries());
    assert_eq!(log.snapshot(0, 1).as_ref(), Ok(snapshot));
}

#[test]
fn a_snapshot_replaces_the_log_from_its_arrival_on() {
    let (mut group, snapshot) = snapshot_overtakes_two_removals();
    let node = group.at(3);
    assert_log_begins_after(node, &snapshot);
    // This takes the output out of the `almadia` node.
    node.raw.raft.msgs.clear();
    assert_log_begins_after(node, &snapshot);
    let ready = node.raw.ready();
    assert_log_begins_after(node, &snapshot);
    node.disk().replace_log(&snapshot);
    node.raw.advance_append(ready);
    assert_log_begins_after(node, &snapshot);
    assert!(node.raw.snap().is_none());
}
