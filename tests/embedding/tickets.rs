//! What waits for a ticket, and which tickets a node rejects.

use almadia::{AcknowledgeError, Body, LogId, Message, Payload, PendingWrite, Ready, Ticket};

use super::drive::driven;
use crate::common::nodes::*;

pub(super) fn store(node: &mut Node, mut write: PendingWrite) -> Ticket {
    node.storage_mut().write(write.as_log_write()).unwrap();
    write.ticket
}

/// Like `settle`, but with tickets.
pub(super) fn settle_with_tickets(node: &mut Node) -> Output {
    let mut output = Output::default();
    while let Some(mut ready) = node.ready().unwrap() {
        let write = node.take_write(&mut ready).unwrap();
        output.messages.append(&mut ready.messages);
        if let Some(write) = write {
            let ticket = store(node, write);
            assert_eq!(node.written(ticket, &mut output.messages), Ok(None));
        }
        for entry in ready.committed_entries.iter().flatten() {
            if let Payload::Change(change) = &entry.payload {
                node.apply_conf_change(change).unwrap();
            }
            output.applied.push(entry.clone());
        }
        if let Some(last) = ready.applies_to() {
            node.applied(last).unwrap();
        }
        node.recycle(ready);
    }
    output
}

/// Delivers a message of node 2 in term 1, and separates the write from the next `Ready`.
fn receive(node: &mut Node, body: Body) -> (Box<Ready>, Option<PendingWrite>) {
    node.step(message(2, 1, 1, body)).unwrap();
    let mut ready = take(node);
    let write = node.take_write(&mut ready).unwrap();
    assert!(ready.messages_after_persist.is_empty() && ready.entries.is_empty());
    assert!(ready.snapshot.is_none() && ready.hard_state.is_none() && !ready.must_sync);
    (ready, write)
}

/// Returns the write of a message, all of whose answers must wait.
fn write_of(node: &mut Node, body: Body) -> PendingWrite {
    let (ready, write) = receive(node, body);
    assert_eq!(ready.messages, []);
    write.expect("the message needs a write")
}

/// Stores a write, and returns the messages that have waited for it.
fn finish(node: &mut Node, write: PendingWrite) -> Vec<Message> {
    let (ticket, mut messages) = (store(node, write), Vec::new());
    assert_eq!(node.written(ticket, &mut messages), Ok(None));
    messages
}

fn acknowledgement(match_index: u64) -> Message {
    message(1, 2, 1, accepted(match_index))
}

#[test]
fn each_ticket_releases_only_the_messages_of_its_own_write() {
    let mut node = follower(1, 3, &[1]);
    let first = write_of(&mut node, append((1, 1), &[1], 0));
    let second = write_of(&mut node, append((1, 2), &[1], 0));
    assert_eq!(finish(&mut node, first), [acknowledgement(2)]);
    assert!(!node.has_ready());
    assert_eq!(finish(&mut node, second), [acknowledgement(3)]);
    assert!(!node.has_ready());
}

#[test]
fn a_vote_waits_for_its_write() {
    let mut node = follower(1, 3, &[]);
    let write = write_of(&mut node, request_vote((0, 0)));
    assert_eq!(write.hard_state, Some(hard_state(1, Some(2), 0)));
    assert_eq!(finish(&mut node, write), [message(1, 2, 1, granted())]);
}

#[test]
fn a_leader_sends_at_once_and_counts_its_own_copy_after_the_ticket() {
    let mut node = leader(1, 3, &[]);
    tell(&mut node, 2, 1, accepted(1));
    let proposed = propose(&mut node, "x");
    let mut ready = take(&mut node);
    let write = node.take_write(&mut ready).unwrap().unwrap();
    assert!(has_append(&ready.messages));
    node.step(message(2, 1, 1, accepted(2))).unwrap();
    assert_eq!(node.commit_index(), index(1));
    assert_eq!(finish(&mut node, write), []);
    assert_eq!(settle_with_tickets(&mut node).applied_ids(), [proposed]);
}

#[test]
fn a_ready_without_a_write_needs_no_step() {
    let mut node = follower(1, 3, &[1]);
    for _ in 0..3 {
        let (ready, write) = receive(&mut node, append((1, 1), &[], 0));
        assert!(write.is_none());
        assert_eq!(ready.messages, [acknowledgement(1)]);
    }
    let write = write_of(&mut node, append((1, 1), &[1], 0));
    assert_eq!(finish(&mut node, write), [acknowledgement(2)]);
}

#[test]
fn the_answer_to_a_repeated_message_waits_for_the_earlier_write() {
    let mut node = follower(1, 3, &[1]);
    let first = write_of(&mut node, append((1, 1), &[1], 0));
    let (ready, write) = receive(&mut node, append((1, 1), &[1], 0));
    assert!(write.is_none() && ready.messages.is_empty());
    assert_eq!(finish(&mut node, first), [2, 2].map(acknowledgement));
}

#[test]
fn a_hanging_write_keeps_a_bounded_number_of_messages() {
    let mut node = follower(1, 3, &[1]);
    let write = write_of(&mut node, append((1, 1), &[1], 0));
    for _ in 0..3000 {
        assert!(receive(&mut node, append((1, 1), &[1], 0)).1.is_none());
    }
    assert_eq!(finish(&mut node, write).len(), 1024);
}

#[test]
fn the_restore_waits_for_the_ticket() {
    let (mut node, sent) = (follower(1, 3, &[1]), snapshot((1, 10), 3));
    let (ready, write) = receive(&mut node, Body::InstallSnapshot(Box::new(sent.clone())));
    assert_eq!(ready.messages, []);
    assert_eq!(ready.applies_to(), None, "it has nothing to apply now");
    let first = write.unwrap();
    assert_eq!(first.snapshot(), Some(&sent));
    let too_early = Err(AcknowledgeError::NotPersisted(index(10)));
    assert_eq!(node.applied(index(10)), too_early);

    let (ready, second) = receive(&mut node, append((1, 10), &[1], 11));
    assert!(ready.committed_entries.is_empty());
    let (ticket, mut messages) = (store(&mut node, first), Vec::new());
    let restored = node.written(ticket, &mut messages);
    assert_eq!(restored, Ok(Some(Box::new(sent))));
    assert_eq!(messages.len(), 1);
    node.applied(index(10)).unwrap();
    assert_eq!(finish(&mut node, second.unwrap()).len(), 1);
    let applied = settle_with_tickets(&mut node).applied_ids();
    assert_eq!(applied, [LogId::new(1, 11)]);
}

/// A follower that has applied entry 1, and has not stored this commit index.
fn with_a_deferred_commit(is_witness: bool) -> Node {
    let mut node = open(settings(1).witness(is_witness), disk(3, &[]));
    let write = write_of(&mut node, append((0, 0), &[1], 0));
    finish(&mut node, write);
    let (ready, write) = receive(&mut node, heartbeat(1));
    assert!(write.is_none());
    node.applied(ready.applies_to().unwrap()).unwrap();
    assert!(!node.has_ready());
    assert_eq!(node.storage().hard_state().committed(), index(0));
    assert_eq!(node.needed_log_start(), index(1));
    node
}

#[test]
fn a_deferred_commit_index_is_in_the_next_write_only() {
    for is_witness in [false, true] {
        let mut node = with_a_deferred_commit(is_witness);
        let write = write_of(&mut node, append((1, 1), &[1], 1));
        assert_eq!(write.hard_state.unwrap().committed(), index(1));
        finish(&mut node, write);
        assert_eq!(node.needed_log_start(), index(2));
        // The start checks the marker of a witness.
        let restarted = open(settings(1).witness(is_witness), node.storage().clone());
        assert_eq!(restarted.commit_index(), index(1));
        let later = write_of(&mut node, append((1, 2), &[1], 1));
        assert_eq!(later.hard_state, None);
    }
}

/// Otherwise the node would allow a compaction beyond the stored commit index.
#[test]
fn a_deferred_commit_index_reaches_the_write_of_another_loop() {
    let loops: [fn(&mut Node); 2] = [|it| drop(settle(it)), |it| drop(driven(it))];
    for work in loops {
        let mut node = with_a_deferred_commit(false);
        node.step(message(2, 1, 1, append((1, 1), &[1], 1)))
            .unwrap();
        work(&mut node);
        assert_eq!(node.needed_log_start(), index(2));
        assert_eq!(node.storage().hard_state().commit_index, index(1));
    }
}

#[test]
fn the_hard_state_for_a_compaction_covers_the_applied_entries_also_at_the_start() {
    let node = with_a_deferred_commit(false);
    let members = node.membership().to_conf_state();
    let applied = almadia::Applied::from_parts_unchecked(node.last_log(), members);
    let config = settings(1).applied(applied).build().unwrap();
    let restarted = Node::new(config, node.storage().clone()).unwrap();
    for node in [node, restarted] {
        assert_eq!(node.hard_state_for_compaction().commit_index, index(1));
    }
}

#[track_caller]
fn assert_rejects(node: &mut Node, ticket: Ticket, error: AcknowledgeError) {
    let (before, mut messages) = (node.clone(), vec![acknowledgement(9)]);
    assert_eq!(node.written(ticket, &mut messages), Err(error));
    assert_eq!(messages, [acknowledgement(9)]);
    assert_eq!(*node, before);
}

/// Both nodes have the same id, seed, log and number of the `Ready`.
#[test]
fn a_foreign_ticket_changes_nothing() {
    let [mut node, mut other] = [(); 2].map(|()| follower(1, 3, &[1]));
    let [own, foreign] = [&mut node, &mut other].map(|it| write_of(it, append((1, 1), &[1], 0)));
    assert_rejects(&mut node, foreign.ticket, AcknowledgeError::ForeignTicket);
    assert_eq!(finish(&mut node, own), [acknowledgement(2)]);
}

#[test]
fn a_ticket_from_before_a_restart_changes_nothing() {
    let mut node = follower(1, 3, &[1]);
    let late = write_of(&mut node, append((1, 1), &[1], 0));
    let mut node = open(settings(1), node.into_storage());
    let own = write_of(&mut node, append((1, 1), &[1], 0));
    assert_rejects(&mut node, late.ticket, AcknowledgeError::ForeignTicket);
    assert_eq!(finish(&mut node, own), [acknowledgement(2)]);
}

#[test]
fn a_ticket_that_skips_another_changes_nothing() {
    let mut node = follower(1, 3, &[1]);
    let first = write_of(&mut node, append((1, 1), &[1], 0));
    let second = write_of(&mut node, append((1, 2), &[1], 0));
    assert_rejects(&mut node, second.ticket, AcknowledgeError::TicketSkipped);
    assert_eq!(finish(&mut node, first), [acknowledgement(2)]);
}

#[test]
fn only_the_latest_ready_of_the_node_gives_a_write() {
    let [mut node, mut other] = [(); 2].map(|()| follower(1, 3, &[1]));
    let next = |node: &mut Node, last| {
        node.step(message(2, 1, 1, append((1, last), &[1], 0)))
            .unwrap();
        take(node)
    };
    let [earlier, _latest] = [1, 2].map(|last| next(&mut node, last));
    let [_, foreign] = [1, 2].map(|last| next(&mut other, last));
    for (mut ready, error) in [
        (earlier, AcknowledgeError::NotLatest),
        (foreign, AcknowledgeError::ForeignReady { number: 2 }),
    ] {
        let before = (node.clone(), format!("{ready:?}"));
        assert_eq!(node.take_write(&mut ready).err(), Some(error));
        assert_eq!((node.clone(), format!("{ready:?}")), before);
    }
}

#[test]
fn a_ticket_whose_write_the_storage_lacks_stops_the_node_and_releases_nothing() {
    let mut node = follower(1, 3, &[1]);
    let write = write_of(&mut node, append((1, 1), &[1], 0));
    let mut messages = Vec::new();
    let result = node.written(write.ticket, &mut messages);
    assert!(matches!(result, Err(AcknowledgeError::Halted(_))));
    assert_eq!(messages, []);
}
