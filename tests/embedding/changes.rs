//! Membership changes that the run loop applies late, or never.

use almadia::{
    Body, Bytes, Config, Entry, LogId, MemStorage, MemberChange, MembershipChange, Payload,
    ProposeError, RoleKind, Term, Transition,
};

use crate::common::nodes::{Node, append, id, index, message, open, settle, snapshot, take, write};
use crate::embedding::world::observed;

fn alone() -> MemStorage {
    MemStorage::with_voters([id(1)])
}

fn learners() -> MembershipChange {
    MembershipChange::of([2, 3].map(|number| MemberChange::AddLearner(id(number))))
}

/// Hands out everything, and returns the changes, which are reported as applied but not in effect.
fn forget_changes(node: &mut Node) -> Vec<MembershipChange> {
    let mut changes = Vec::new();
    while let Some(ready) = node.ready().unwrap() {
        write(node, &ready);
        for entry in ready.committed_entries.iter().flatten() {
            if let Payload::Change(change) = &entry.payload {
                changes.push((**change).clone());
            }
        }
        node.advance(ready).unwrap();
    }
    changes
}

/// The call may come after `advance`, also if the group is idle from then on.
#[test]
fn a_joint_configuration_is_left_though_the_change_is_applied_after_advance() {
    let mut node = open(Config::builder(id(1)), alone());
    node.campaign().unwrap();
    settle(&mut node);
    node.propose_conf_change("", learners()).unwrap();
    for _ in 0..2 {
        let changes = forget_changes(&mut node);
        assert_eq!(changes.len(), 1);
        for change in &changes {
            node.apply_conf_change(change).unwrap();
        }
    }
    assert!(!node.membership().is_joint());
    assert_eq!(node.membership().learners(), [id(2), id(3)]);
    assert_eq!(node.last_applied(), node.last_log().index);
}

/// Until the call, the entry counts as not applied.
#[test]
fn a_change_that_is_not_in_effect_blocks_further_changes_and_campaigns() {
    let mut node = open(Config::builder(id(1)).pre_vote(false), alone());
    node.campaign().unwrap();
    settle(&mut node);
    let add = |number| MembershipChange::of([MemberChange::AddVoter(id(number))]);
    let proposed = node.propose_conf_change("", add(2)).unwrap();
    node.propose("", "behind the change").unwrap();
    assert_eq!(forget_changes(&mut node), [add(2)]);
    assert_eq!(node.commit_index(), proposed.index.next());
    assert_eq!(node.last_applied(), proposed.index.previous());
    assert!(node.has_pending_conf_change());
    let refused = node.propose_conf_change("", add(3));
    assert_eq!(refused, Err(ProposeError::ChangePending));

    let mut restarted = open(
        Config::builder(id(1)).pre_vote(false),
        node.clone().into_storage(),
    );
    assert_eq!(forget_changes(&mut restarted), [add(2)]);
    restarted.campaign().expect_err("a change is not in effect");
    restarted.apply_conf_change(&add(2)).unwrap();
    restarted.campaign().unwrap();

    node.apply_conf_change(&add(2)).unwrap();
    assert_eq!(node.last_applied(), proposed.index.next());
    assert!(!node.has_pending_conf_change());
    assert_eq!(node.role(), RoleKind::Leader);
}

/// An impossible change has no effect, so nothing waits for its call. A change that the embedder
/// rejects is replaced by one of nothing.
#[test]
fn changes_without_an_effect_do_not_block_what_follows() {
    let settings = Config::builder(id(1)).checks_conf_changes(false);
    let mut node = open(settings, alone());
    node.campaign().unwrap();
    settle(&mut node);
    let remove = MembershipChange::of([MemberChange::Remove(id(1))]);
    node.propose_conf_change("", remove.clone()).unwrap();
    node.propose_conf_change("", learners()).unwrap();
    assert_eq!(forget_changes(&mut node), [remove.clone(), learners()]);
    let before = node.clone();
    node.apply_conf_change(&remove)
        .expect_err("a group needs a voter");
    assert_eq!(node, before);
    assert_eq!(node.last_applied(), node.commit_index().previous());

    let nothing = MembershipChange::of([MemberChange::Nothing]);
    node.apply_conf_change(&nothing).unwrap();
    assert!(!node.has_pending_conf_change());
    assert_eq!(node.last_applied(), node.commit_index());
    assert_eq!(node.membership().members(), [id(1)]);
}

#[test]
fn the_end_of_a_joint_configuration_can_be_rejected() {
    let mut node = open(Config::builder(id(1)), alone());
    node.campaign().unwrap();
    settle(&mut node);
    let joint = MembershipChange {
        transition: Transition::Explicit,
        ..learners()
    };
    node.propose_conf_change("", joint).unwrap();
    settle(&mut node);
    let end = MembershipChange::leave_joint();
    node.propose_conf_change("", end.clone()).unwrap();
    assert_eq!(forget_changes(&mut node), std::slice::from_ref(&end));
    assert!(node.has_pending_conf_change());
    let nothing = MembershipChange::of([MemberChange::Nothing]);
    node.apply_conf_change(&nothing).unwrap();
    assert!(!node.has_pending_conf_change());
    assert!(node.membership().is_joint());
    assert_eq!(node.last_applied(), node.commit_index());
    // It can be proposed again.
    node.propose_conf_change("", end).unwrap();
    settle(&mut node);
    assert!(!node.membership().is_joint());
}

/// A missing call is reported once, an election timeout after the entry was reported as applied.
#[test]
fn a_missing_call_is_reported() {
    for at_once in [true, false] {
        let (mut node, records) = observed(Config::builder(id(1)), alone());
        node.campaign().unwrap();
        settle(&mut node);
        let proposed = node.propose_conf_change("", learners()).unwrap();
        let mut late = forget_changes(&mut node);
        let mut wait = |ticks| {
            if at_once {
                node.tick_many(ticks).unwrap();
            } else {
                (0..ticks).for_each(|_| node.tick().unwrap());
            }
            records.of("ChangeOverdue")
        };
        assert!(wait(9).is_empty());
        let expected = format!("ChangeOverdue {{ index: {} }}", proposed.index);
        assert_eq!(wait(1), [&*expected]);
        assert_eq!(wait(100), [&*expected]);
        node.apply_conf_change(&late.remove(0)).unwrap();
        settle(&mut node);
        node.tick_many(100).unwrap();
        assert_eq!(records.of("ChangeOverdue"), [expected]);
    }
}

/// Commits a change on a follower, which reports it as applied without the call.
fn receive_change(node: &mut Node, previous: (u64, u64), change: &MembershipChange) {
    let entry = Entry {
        id: LogId::new(1, previous.1 + 1),
        payload: Payload::Change(change.clone().into()),
        context: Bytes::new(),
    };
    let Body::AppendEntries(mut entries) = append(previous, &[], previous.1 + 1) else {
        unreachable!("it is an append")
    };
    entries.entries = [entry].into_iter().collect();
    node.step(message(2, 1, 1, Body::AppendEntries(entries)))
        .unwrap();
    assert_eq!(forget_changes(node).len(), 1);
    assert_eq!(node.last_applied(), index(previous.1));
}

fn demotion() -> MembershipChange {
    MembershipChange::of([MemberChange::AddLearner(id(3))])
}

/// Returns a node that lacks the call for a demotion, and has restored a snapshot in which that
/// member votes again.
fn restored_before_the_call() -> Node {
    let mut node = open(
        Config::builder(id(1)),
        MemStorage::with_voters([1, 2, 3].map(id)),
    );
    receive_change(&mut node, (0, 0), &demotion());
    let snapshot = Body::InstallSnapshot(Box::new(snapshot((1, 5), 3)));
    node.step(message(2, 1, 1, snapshot)).unwrap();
    let ready = take(&mut node);
    write(&mut node, &ready);
    node.advance(ready).unwrap();
    node
}

/// A snapshot contains the changes before it. They wait for no call any more.
#[test]
fn a_restored_snapshot_ends_the_wait_for_earlier_changes() {
    let node = restored_before_the_call();
    assert_eq!(node.current_term(), Term(1));
    assert_eq!(node.last_applied(), index(5));
    assert!(!node.has_pending_conf_change() && !node.has_ready());
}

#[test]
fn a_late_call_does_not_undo_a_snapshot() {
    let members = restored_before_the_call().apply_conf_change(&demotion());
    assert_eq!(members.unwrap().conf_state().voters, [1, 2, 3].map(id));
}

#[test]
fn the_next_change_takes_effect_with_and_without_the_late_call() {
    let addition = MembershipChange::of([MemberChange::AddVoter(id(4))]);
    for (next, voters) in [(demotion(), 2), (addition, 4)] {
        for calls_late in [false, true] {
            let mut node = restored_before_the_call();
            receive_change(&mut node, (1, 5), &next);
            if calls_late {
                node.apply_conf_change(&demotion()).unwrap();
            }
            assert_eq!(
                node.apply_conf_change(&next)
                    .unwrap()
                    .conf_state()
                    .voters
                    .len(),
                voters
            );
            assert_eq!(node.last_applied(), index(6));
        }
    }
}

/// A leader without validation can put a change into the log that is impossible. It waits for no
/// call, and does not take the place of the one behind it.
#[test]
fn an_impossible_change_does_not_keep_a_later_one_waiting() {
    let learner = MembershipChange::of([MemberChange::AddLearner(id(2))]);
    let impossible = MembershipChange::leave_joint();
    let nothing = MembershipChange::of([MemberChange::Nothing]);
    for first_call in [&impossible, &nothing] {
        let settings = Config::builder(id(1)).checks_conf_changes(false);
        let mut node = open(settings, alone());
        node.campaign().unwrap();
        settle(&mut node);
        node.propose_conf_change("", impossible.clone()).unwrap();
        node.propose_conf_change("", learner.clone()).unwrap();
        let mut calls = [first_call, &learner].into_iter();
        while let Some(ready) = node.ready().unwrap() {
            write(&mut node, &ready);
            for entry in ready.committed_entries.iter().flatten() {
                if let Payload::Change(_) = &entry.payload {
                    let call = calls.next().unwrap();
                    let result = node.apply_conf_change(call);
                    assert_eq!(result.is_ok(), call != &impossible);
                }
            }
            node.advance(ready).unwrap();
        }
        assert_eq!(calls.next(), None);
        assert_eq!(node.last_applied(), node.commit_index());
        assert!(!node.has_pending_conf_change());
    }
}
