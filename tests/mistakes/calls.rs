//! Calls with an argument that would lose a command or split the group.

use almadia::MemberChange::{AddLearner, Nothing, Remove};
use almadia::{
    Applied, Body, Bytes, ChangeError, Entry, LogId, MembershipChange, Payload, ProposeError,
};

use super::group::*;
use crate::common::nodes::{self, heartbeat, message};

#[test]
fn an_empty_command_is_refused() {
    let refused = single().raw.propose("request 7", "");
    assert_eq!(refused, Err(ProposeError::EmptyCommand));
}

#[test]
fn a_change_that_is_not_committed_has_no_effect() {
    let mut group = Group::new(3);
    let (leader, change) = (&mut group.at(1).raw, MembershipChange::of([Remove(id(2))]));
    leader.propose_conf_change("", change.clone()).unwrap();
    let before = leader.clone();
    for change in [change, MembershipChange::of([Nothing])] {
        assert_eq!(leader.apply_conf_change(&change), Err(ChangeError::NotNext));
    }
    assert_eq!(*leader, before);
}

fn learner(number: u64) -> MembershipChange {
    MembershipChange::of([AddLearner(id(number))])
}

fn entry(index: u64, change: &MembershipChange) -> Entry {
    Entry {
        id: LogId::new(1, index),
        payload: Payload::Change(change.clone().into()),
        context: Bytes::new(),
    }
}

/// Returns a follower that has returned these changes as its first entries.
fn has_returned(changes: &[MembershipChange]) -> nodes::Node {
    let mut log = first_log(3);
    let entries = (1..).zip(changes).map(|(index, it)| entry(index, it));
    log.append(Vec::from_iter(entries)).unwrap();
    log.set_hard_state(nodes::hard_state(1, None, changes.len() as u64));
    let mut node = nodes::open(nodes::settings(2), log);
    let last = nodes::take(&mut node).applies_to().unwrap();
    node.applied(last).unwrap();
    node
}

#[test]
fn each_change_is_accepted_once_and_in_order() {
    let changes = [learner(4), learner(5)];
    let mut node = has_returned(&changes);
    let mut expected = Machine::empty(3).applied;
    let refusal = Err(ChangeError::NotNext);
    assert_eq!(node.apply_conf_change(&changes[1]), refusal);
    for (index, change) in (1..).zip(&changes) {
        assert_eq!(node.apply_conf_change(&learner(6)), refusal);
        expected.advance(&entry(index, change)).unwrap();
        assert_eq!(node.apply_conf_change(change).as_ref(), Ok(&expected));
        assert_eq!(node.apply_conf_change(change), refusal);
    }
}

#[test]
fn a_rejection_yields_the_position_with_the_old_members() {
    let mut node = has_returned(&[learner(4)]);
    let applied = node.apply_conf_change(&MembershipChange::of([Nothing]));
    let mut own = Machine::empty(3).applied;
    own.advance_rejected(&entry(1, &learner(4))).unwrap();
    assert_eq!(own, nodes::state_at(LogId::new(1, 1)));
    assert_eq!(applied, Ok(own));
}

#[test]
fn a_late_rejection_does_not_reject_a_later_change() {
    let mut node = has_returned(&[learner(4)]);
    let snapshot = nodes::snapshot((1, 5), 3);
    let body = Body::InstallSnapshot(Box::new(snapshot.clone()));
    nodes::tell(&mut node, 1, 1, body);
    let append = almadia::AppendEntries {
        prev_log: snapshot.last_included,
        leader_commit: nodes::index(5),
        entries: [entry(6, &learner(5))].into(),
    };
    nodes::tell(&mut node, 1, 1, Body::AppendEntries(append));
    node.step(message(1, 2, 1, heartbeat(6))).unwrap();
    drop(nodes::take_change(&mut node));

    let late = node.apply_conf_change(&MembershipChange::of([Nothing]));
    assert_eq!(late, Err(ChangeError::AmbiguousRejection));
    assert_eq!(node.apply_conf_change(&learner(4)), Ok(snapshot.applied()));
    node.apply_conf_change(&learner(5)).unwrap();
    assert_eq!(node.membership().learners(), [id(5)]);
}

#[test]
fn forced_changes_recover_a_group_without_a_majority() {
    let mut group = Group::new(3);
    group.write_among(&ALL, "a");
    let Node { raw, machine, .. } = group.at(1);
    for lost in [2, 3] {
        let change = MembershipChange::of([Remove(id(lost))]);
        let members = raw.force_unsafe_conf_change(&change).unwrap();
        machine.applied = Applied::from_parts_unchecked(machine.applied.id(), members);
    }
    group.write_among(&[1], "b");
    let (log, machine) = (group.at(1).log(), group.at(1).machine.clone());
    group.start(1, log, machine);
    group.write_among(&[1], "c");
    assert_eq!(group.text(1), "abc");
}
