//! A witness that waits for nothing but the leader's own disk, in each kind of run loop.

use almadia::{
    Committed, ConfState, Duties, LogId, LogWrite, MemStorage, Message, ReadState, Snapshot,
    StorageError,
};

use crate::common::nodes::*;

/// Sends messages nowhere, and stores and applies everything at once.
#[derive(Default)]
struct Loop {
    sent: Vec<Message>,
    applied: Option<LogId>,
}

impl Duties<MemStorage> for Loop {
    fn send(&mut self, messages: &mut Vec<Message>) {
        self.sent.append(messages);
    }

    fn persist(&mut self, log: &mut MemStorage, write: LogWrite<'_>) -> Result<(), StorageError> {
        log.write(write)
    }

    fn restore(&mut self, _: &mut MemStorage, snapshot: &Snapshot) -> Result<(), StorageError> {
        self.applied = Some(snapshot.last_included);
        Ok(())
    }

    fn apply(
        &mut self,
        _: &mut MemStorage,
        committed: &Committed<'_>,
        _: Option<&ConfState>,
    ) -> Result<(), StorageError> {
        self.applied = Some(committed.last_id());
        Ok(())
    }

    fn answer_read(&mut self, _: ReadState) {}

    fn create_snapshot(&mut self, _: &mut MemStorage, _: Snapshot) {}
}

/// Node 1 leads a group of itself and the witness 2, which has its first entry.
fn leading() -> Node {
    let mut node = open(settings(1), disk(2, &[]));
    node.set_witness(id(2), true);
    elect(&mut node);
    tell(&mut node, 2, 1, accepted(0));
    tell(&mut node, 2, 1, accepted(1));
    assert_eq!(node.commit_index(), index(1));
    node
}

fn last_sent(messages: &[Message]) -> Option<LogId> {
    let appends = appends_to(messages, 2);
    appends.last().and_then(|append| append.entries.last_id())
}

#[test]
fn drive_sends_to_a_witness_after_its_write() {
    let mut node = leading();
    let proposed = propose(&mut node, "x");
    let mut duties = Loop::default();
    node.drive(&mut duties).unwrap();
    assert_eq!(last_sent(&duties.sent), Some(proposed));
    assert!(!node.has_ready());
    node.step(message(2, 1, 1, accepted(2))).unwrap();
    node.drive(&mut duties).unwrap();
    assert_eq!(duties.applied, Some(proposed));
}

#[test]
fn advance_leads_to_a_ready_for_a_witness() {
    let mut node = leading();
    let proposed = propose(&mut node, "x");
    let mut ready = take(&mut node);
    assert_eq!(last_sent(&ready.messages), None);
    ready.messages.clear();
    write(&mut node, &ready);
    node.advance(ready).unwrap();
    assert!(node.has_ready());
    assert_eq!(last_sent(&take(&mut node).messages), Some(proposed));
}
