//! Starts with a state machine that is behind its log, and what happens if the embedder omits a
//! duty there.

use super::*;

/// After `request_snapshot`, node 4 marks its state as empty, and crashes. Returns the states on
/// both sides of a partition.
fn crash_after_request_snapshot(resets_membership: bool) -> [String; 2] {
    use MemberChange::{AddLearner, AddVoter, Remove};
    let all = [1, 2, 3, 4, 5];
    let mut group = Group::new(&[1], &[2, 3, 4, 5], &[]);
    group.change(1, MembershipChange::of([AddVoter(id(2)), AddVoter(id(3))]));
    group.commits(&all, "a").unwrap();
    // The voters 1, 2, 3 are to become 1, 4, 5. The nodes 2 and 3 do not learn of the commit.
    let change = group.change(
        1,
        MembershipChange::of([
            AddLearner(id(2)),
            Remove(id(3)),
            AddVoter(id(4)),
            AddVoter(id(5)),
        ]),
    );
    group.deliver(|it| it.to.get() > 3 || !tells_commit(it, change));
    group.node(4).request_snapshot().unwrap();
    let latest = take(group.machine(4)).applied.unwrap().conf_state().clone();
    let log = &mut group.node(4).storage_mut().log;
    let applied = match resets_membership {
        true => Ok(Applied::empty(members(&[1], &[2, 3, 4, 5]))),
        false => {
            log.set_first_members(latest.clone());
            Applied::from_parts(LogId::ZERO, latest, log)
        }
    };
    assert_eq!(applied.is_ok(), resets_membership);
    if let Ok(applied) = applied {
        group.machine(4).applied = Some(applied);
        group.restart(4).unwrap();
        group.work(4);
        let _ = group.commits(&[4, 5], "b");
    }
    group.run(&[2, 3], 1);
    for _ in 0..LONG {
        if let Some(leader) = group.leader(&[2, 3]) {
            group.write(leader, "c");
            break;
        }
        for n in [2, 3] {
            group.node(n).tick().unwrap();
            group.work(n);
            group.deliver(|it| among(it, &[2, 3]) && !matches!(it.body, Body::AppendEntries(_)));
        }
    }
    group.run(&[2, 3], 5);
    [2, 5].map(|n| group.machine(n).text.clone())
}

#[test]
fn a_membership_that_outlasts_its_state_machine_is_refused() {
    assert_eq!(crash_after_request_snapshot(false), ["ac", "a"]);
}

#[test]
fn one_history_if_the_membership_is_reset_too() {
    assert_eq!(crash_after_request_snapshot(true), ["ac", "a"]);
}

/// Node 1 begins with existing data. The other nodes begin with these logs, and start first.
fn first_start_from_a_snapshot(others: MemStorage) -> [String; 3] {
    let mut group = Group::default();
    let last_included = LogId {
        term: Term(1),
        index: LogIndex(1),
    };
    group.start(
        1,
        MemStorage::with_snapshot(Snapshot {
            last_included,
            conf_state: members(&[1, 2, 3], &[]),
            data: "old ".into(),
        }),
    );
    group.start(2, others.clone());
    group.start(3, others);
    group.run(&[2, 3], 40);
    group.commits(&[1, 2, 3], "new").unwrap();
    [1, 2, 3].map(|n| group.machine(n).text.clone())
}

#[test]
fn different_states_if_only_one_first_voter_begins_with_a_snapshot() {
    assert_eq!(
        first_start_from_a_snapshot(MemStorage::with_voters([1, 2, 3].map(id))),
        ["old new", "new", "new"]
    );
}

#[test]
fn equal_states_if_the_other_voters_join() {
    assert_eq!(
        first_start_from_a_snapshot(MemStorage::new()),
        ["old new"; 3]
    );
}

/// A program that stores neither its state nor its membership depends on this after a compaction.
#[test]
fn drive_takes_the_membership_of_the_snapshot_that_it_restores_at_a_start() {
    let mut group = Group::new(&[1], &[], &[]);
    group.start(2, MemStorage::new());
    let change = group.change(1, add(2));
    group.run(&[1, 2], 5);
    let log = &mut group.node(1).storage_mut().log;
    log.compact(change.index).unwrap();
    *group.machine(1) = Machine::default();
    group.restart(1).unwrap();
    group.run(&[1], 60);
    assert_eq!(group.leader(&[1]), None);
}
