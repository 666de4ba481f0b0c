//! The parts of a `Ready` that need not wait for its write: what this gains, and why it is safe.

use std::collections::{BTreeMap, VecDeque};
use std::mem::take as take_all;

use almadia::{AcknowledgeError, Body, LogId, LogIndex, Message, RawNode, Ready, StartError};

use crate::common::nodes::*;

/// The duration of an fsync, in steps. A message takes one step.
const FSYNC: u64 = 10;

/// A node that writes in the background, and its clients.
struct Machine {
    node: Node,
    applies_at_once: bool,
    waiting: VecDeque<Box<Ready>>,
    /// The step at which the running fsync ends, and the last `Ready` that it covers.
    syncing: Option<(u64, u64)>,
    /// The steps at which the open writes and the confirmed reads began, by their indexes.
    writes: BTreeMap<LogIndex, u64>,
    reads: Vec<(LogIndex, u64)>,
    /// The latencies of the finished writes and reads.
    latencies: [Vec<u64>; 2],
}

impl Machine {
    fn apply(&mut self, ready: &mut Ready, now: u64) {
        for entry in take_all(&mut ready.committed_entries).iter().flatten() {
            self.node.applied(entry.index()).unwrap();
            let began = self.writes.remove(&entry.index());
            self.latencies[0].extend(began.map(|it| now - it));
        }
        for read in ready.read_states.drain(..) {
            let began = u64::from_be_bytes(read.context[..].try_into().unwrap());
            self.reads.push((read.outcome.unwrap(), began));
        }
        let applied = self.node.last_applied();
        let due = self.reads.iter().filter(|it| it.0 <= applied);
        self.latencies[1].extend(due.map(|it| now - it.1));
        self.reads.retain(|it| it.0 > applied);
    }

    fn work(&mut self, now: u64, wire: &mut Vec<Message>) {
        let durable = self.syncing.take_if(|it| it.0 <= now).map_or(0, |it| it.1);
        loop {
            let is_finished = |it: &Ready| it.number <= durable || !it.must_sync;
            while self.waiting.front().is_some_and(|it| is_finished(it)) {
                let mut ready = self.waiting.pop_front().unwrap();
                persist(&mut self.node, &ready);
                wire.append(&mut ready.messages_after_persist);
                self.apply(&mut ready, now);
            }
            let Some(mut ready) = self.node.ready().unwrap() else {
                break;
            };
            wire.append(&mut ready.messages);
            if self.applies_at_once {
                self.apply(&mut ready, now);
            }
            self.waiting.push_back(ready);
        }
        let next = self.waiting.back().map(|it| (now + FSYNC, it.number));
        self.syncing = self.syncing.or(next);
    }
}

/// Returns the mean latencies of writes and reads, if the leader gets one of each in every step.
fn latencies(applies_at_once: bool) -> [u64; 2] {
    let mut machines = [1, 2, 3].map(|number| Machine {
        node: follower(number, 3, &[]),
        applies_at_once,
        waiting: VecDeque::new(),
        syncing: None,
        writes: BTreeMap::new(),
        reads: Vec::new(),
        latencies: Default::default(),
    });
    machines[0].node.campaign().unwrap();
    let mut wire = Vec::<Message>::new();
    for now in 0..1100_u64 {
        for message in take_all(&mut wire) {
            let to = &mut machines[message.to.get() as usize - 1];
            to.node.step(message).unwrap();
        }
        if now >= 100 {
            let Machine { node, writes, .. } = &mut machines[0];
            writes.insert(propose(node, "x").index, now);
            node.read_index(now.to_be_bytes().to_vec()).unwrap();
        }
        machines.iter_mut().for_each(|it| it.work(now, &mut wire));
    }
    take_all(&mut machines[0].latencies).map(|all| {
        assert!(all.len() > 900, "{} requests have ended", all.len());
        all.iter().sum::<u64>() / all.len() as u64
    })
}

#[test]
fn the_quickest_order_saves_each_request_at_least_one_fsync() {
    let ([write, read], [late_write, late_read]) = (latencies(true), latencies(false));
    assert!(write < 2 * FSYNC, "{write}");
    assert_eq!(read, 2, "one round trip");
    assert!(late_write >= write + FSYNC, "{late_write} and {write}");
    assert!(late_read >= read + FSYNC, "{late_read} and {read}");
}

/// A follower that has applied the entries 1 and 2, but has not written their `Ready`.
fn ahead_of_its_write(unpersisted: u64, stored: &[u64]) -> Node {
    let config = settings(1).max_apply_unpersisted_entries(unpersisted);
    let mut node = open(config, disk(3, stored));
    node.step(message(2, 1, 1, append((0, 0), &[1, 1, 1], 2)))
        .unwrap();
    let ready = take(&mut node);
    assert!(ready.must_sync);
    assert_eq!(ready.applies_to(), Some(index(2)));
    node.applied(index(2)).unwrap();
    node
}

fn restart(node: &Node, unpersisted: u64) -> Result<Node, StartError> {
    let config = settings(1)
        .applied(state_at(LogId::new(1, 2)))
        .max_apply_unpersisted_entries(unpersisted);
    RawNode::new(config.build().unwrap(), node.storage().clone())
}

#[test]
fn a_crash_can_lose_the_write_of_a_ready_whose_entries_are_applied() {
    let node = ahead_of_its_write(0, &[1, 1]);
    assert_eq!(node.storage().hard_state().commit_index, index(0));
    let mut node = restart(&node, 0).unwrap();
    assert_eq!(node.commit_index(), index(2));
    let output = tell(&mut node, 2, 1, append((1, 2), &[1], 3));
    assert_eq!(output.applied_ids(), [LogId::new(1, 3)]);
}

#[test]
fn unpersisted_entries_need_their_setting_after_such_a_crash() {
    let node = ahead_of_its_write(5, &[]);
    let refused = restart(&node, 0);
    assert!(matches!(refused, Err(StartError::AppliedBeyondLog { .. })));
    let mut node = restart(&node, 5).unwrap();
    let output = tell(&mut node, 2, 1, append((0, 0), &[1, 1, 1], 3));
    assert_eq!(output.applied_ids(), [LogId::new(1, 3)]);
}

#[test]
fn a_compaction_must_wait_for_the_commit_index() {
    let mut node = ahead_of_its_write(0, &[1, 1]);
    assert_eq!(node.needed_log_start(), index(1));
    let storage = node.storage_mut();
    storage.save_snapshot(snapshot((1, 2), 3)).unwrap();
    assert!(restart(&node, 0).is_ok(), "the snapshot need not wait");
    // `MemStorage` would raise the commit index itself.
    let stored = node.storage().hard_state();
    node.storage_mut().compact(index(2)).unwrap();
    node.storage_mut().set_hard_state(stored);
    let refused = restart(&node, 0);
    assert!(matches!(refused, Err(StartError::CommitOutOfRange { .. })));
}

#[test]
fn no_entry_overtakes_a_snapshot_that_waits_for_its_write() {
    let config = settings(1).max_apply_unpersisted_entries(u64::MAX);
    let mut node = open(config, disk(3, &[1]));
    let received = Body::InstallSnapshot(Box::new(snapshot((1, 10), 3)));
    for body in [received, append((1, 10), &[1], 11)] {
        node.step(message(2, 1, 1, body)).unwrap();
    }
    let ready = take(&mut node);
    assert!(ready.snapshot.is_some() && ready.committed_entries.is_empty());
    let too_early = Err(AcknowledgeError::NotPersisted(index(10)));
    assert_eq!(node.applied(index(10)), too_early);
    persist(&mut node, &ready);
    assert!(node.ready().unwrap().is_none());
    node.applied(index(10)).unwrap();
    assert_eq!(take(&mut node).applies_to(), Some(index(11)));
}

#[test]
fn a_ready_without_a_write_can_have_to_wait_for_an_earlier_one() {
    let mut node = follower(1, 3, &[1]);
    node.expect_persisted();
    let [first, repeated] = [(); 2].map(|()| {
        node.step(message(2, 1, 1, append((1, 1), &[1], 0)))
            .unwrap();
        take(&mut node)
    });
    assert!(first.must_sync && !repeated.must_sync);
    assert!(repeated.messages.is_empty());
    assert_eq!(repeated.messages_after_persist.len(), 1);
}
