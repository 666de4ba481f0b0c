//! A leader that is removed: another data voter stores the removal before the witness does, however
//! the removal came into the log.

use almadia::{
    Entries, EntriesRequest, InitialState, LogIndex, MemStorage, MemberChange, MembershipChange,
    Message, NodeId, RawNode, RoleKind, Snapshot, Storage, StorageError, Term, Transition,
};

use super::order::{last_sent, leading};
use crate::common::nodes::*;

fn removal() -> MembershipChange {
    MembershipChange::of([MemberChange::Remove(id(1))])
}

/// A learner cannot replace the leader.
#[test]
fn a_copy_on_a_learner_does_not_let_the_leader_go() {
    let mut node = leading();
    let addition = MembershipChange::of([MemberChange::AddLearner(id(4))]);
    node.propose_conf_change("", addition).unwrap();
    settle(&mut node);
    for peer in [2, 3, 4] {
        tell(&mut node, peer, 1, accepted(2));
    }
    // Node 2 is down from here on.
    ticks(&mut node, 20);
    node.propose_conf_change("", removal()).unwrap();
    settle(&mut node);
    let output = tell(&mut node, 4, 1, accepted(3));
    assert_eq!(last_sent(&output, 3), None);
    let output = ticks(&mut node, 40);
    assert_eq!(last_sent(&output, 3), None);
    let output = tell(&mut node, 2, 1, accepted(3));
    assert_eq!(last_sent(&output, 3), Some(3));
}

/// The leader keeps its vote until the joint membership ends. It proposes that end itself.
#[test]
fn the_last_copy_is_not_removed_by_the_end_of_a_joint_membership() {
    let mut node = leading();
    ticks(&mut node, 20);
    let change = MembershipChange {
        transition: Transition::Implicit,
        ..removal()
    };
    node.propose_conf_change("", change).unwrap();
    let output = settle(&mut node);
    assert_eq!(last_sent(&output, 3), Some(2));
    let output = tell(&mut node, 3, 1, accepted(2));
    assert!(node.membership().is_joint());
    assert_eq!(node.last_log().index, index(3));
    assert_eq!(last_sent(&output, 3), None);
    let output = ticks(&mut node, 40);
    assert_eq!(last_sent(&output, 3), None);
    tell(&mut node, 2, 1, rejected(1, (1, 1)));
    let output = tell(&mut node, 2, 1, accepted(3));
    assert_eq!(last_sent(&output, 3), Some(3));
}

/// The removal was proposed before the transport knew the role of node 3.
#[test]
fn the_last_copy_is_not_removed_when_a_witness_becomes_known_late() {
    let mut node = leader(1, 3, &[]);
    for peer in [2, 3] {
        tell(&mut node, peer, 1, accepted(1));
    }
    node.propose_conf_change("", removal()).unwrap();
    node.set_witness(id(3), true);
    let output = ticks(&mut node, 40);
    assert_eq!(last_sent(&output, 3), None);
    let output = tell(&mut node, 2, 1, accepted(2));
    assert_eq!(last_sent(&output, 3), Some(2));
}

/// A storage that cannot give entries at once while it is slow.
struct Slow {
    disk: MemStorage,
    is_slow: bool,
}

impl Storage for Slow {
    fn initial_state(&self) -> Result<InitialState, StorageError> {
        self.disk.initial_state()
    }

    fn entries(&self, request: &EntriesRequest) -> Result<Entries, StorageError> {
        if self.is_slow {
            return Err(StorageError::TemporarilyUnavailable);
        }
        self.disk.entries(request)
    }

    fn term(&self, index: LogIndex) -> Result<Term, StorageError> {
        self.disk.term(index)
    }

    fn first_index(&self) -> Result<LogIndex, StorageError> {
        self.disk.first_index()
    }

    fn last_index(&self) -> Result<LogIndex, StorageError> {
        self.disk.last_index()
    }

    fn snapshot(&self, request_index: LogIndex, to: NodeId) -> Result<Snapshot, StorageError> {
        self.disk.snapshot(request_index, to)
    }
}

/// Delivers an answer, lets time pass, and returns what the node sends.
fn hear_and_wait(node: &mut RawNode<Slow>, answer: Message, ticks: u32) -> Output {
    let mut output = Output::default();
    node.step(answer).unwrap();
    for _ in 0..=ticks {
        while let Some(mut ready) = node.ready().unwrap() {
            output.messages.append(&mut ready.messages);
            for run in &ready.entries {
                node.storage_mut().disk.append(run).unwrap();
            }
            if let Some(hard_state) = ready.hard_state {
                node.storage_mut().disk.set_hard_state(hard_state);
            }
            output.messages.append(&mut ready.messages_after_persist);
            node.advance(ready).unwrap();
        }
        node.tick().unwrap();
    }
    output
}

/// Returns a leader that could not read its log, and has sent no entries to the witness.
fn leader_that_has_waited_for_its_storage() -> RawNode<Slow> {
    let storage = Slow {
        disk: disk(3, &[1]),
        is_slow: true,
    };
    let mut node = crate::common::nodes::try_open(settings(1), storage).unwrap();
    node.set_witness(id(3), true);
    node.campaign().unwrap();
    hear_and_wait(&mut node, message(2, 1, 1, heartbeat_response(0)), 0);
    hear_and_wait(&mut node, message(3, 1, 2, granted()), 0);
    assert_eq!(node.role(), RoleKind::Leader);
    let output = hear_and_wait(&mut node, message(3, 1, 2, accepted(0)), 25);
    assert_eq!(last_sent(&output, 3), None);
    node
}

/// Each entry that the storage cannot give may be the removal. Once it can give them, there is
/// none, and writes go on without node 2.
#[test]
fn a_leader_looks_again_for_its_removal_when_its_storage_was_slow() {
    let mut node = leader_that_has_waited_for_its_storage();
    node.storage_mut().is_slow = false;
    let output = hear_and_wait(&mut node, message(3, 1, 2, heartbeat_response(0)), 25);
    assert_eq!(last_sent(&output, 3), Some(2));
}

/// The first entry that the storage could not give is committed, and was not the removal. The
/// removal is the last entry.
#[test]
fn a_leader_finds_its_removal_behind_other_entries_after_its_storage_was_slow() {
    let storage = Slow {
        disk: disk(3, &[]),
        is_slow: false,
    };
    let config = settings(1).max_tail_bytes(0).build().unwrap();
    let mut node = RawNode::new(config, storage).unwrap();
    node.campaign().unwrap();
    hear_and_wait(&mut node, message(2, 1, 1, granted()), 0);
    for peer in [2, 3] {
        hear_and_wait(&mut node, message(peer, 1, 1, accepted(1)), 0);
    }
    for data in ["x", "y"] {
        node.propose("", data).unwrap();
    }
    node.propose_conf_change("", removal()).unwrap();
    node.storage_mut().is_slow = true;
    hear_and_wait(&mut node, message(3, 1, 1, heartbeat_response(0)), 0);
    node.set_witness(id(3), true);
    node.storage_mut().is_slow = false;
    hear_and_wait(&mut node, message(2, 1, 1, accepted(2)), 0);
    assert_eq!(node.commit_index(), index(2));
    // Node 2 is silent from here on.
    hear_and_wait(&mut node, message(3, 1, 1, heartbeat_response(0)), 40);
    hear_and_wait(&mut node, message(3, 1, 1, rejected(4, (1, 1))), 0);
    let output = hear_and_wait(&mut node, message(3, 1, 1, accepted(1)), 40);
    assert_eq!(last_sent(&output, 3), Some(3));
}

#[test]
fn a_fetch_lets_a_leader_look_for_its_removal_at_once() {
    let mut node = leader_that_has_waited_for_its_storage();
    node.storage_mut().is_slow = false;
    node.on_entries_fetched(almadia::Purpose::Scan);
    let output = hear_and_wait(&mut node, message(3, 1, 2, heartbeat_response(0)), 0);
    assert_eq!(last_sent(&output, 3), Some(2));
}
