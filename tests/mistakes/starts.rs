//! Starts with a state machine or a disk that does not fit.

use std::mem::take;

use almadia::MemberChange::{AddLearner, AddVoter, Remove};
use almadia::{
    Applied, CampaignError, ConfState, Config, LogId, MemStorage, MembershipChange, RawNode,
    RoleKind, StartError, StepError,
};

use super::group::*;

#[test]
fn a_state_machine_behind_its_log_skips_no_entry() {
    for uses_drive in [false, true] {
        let mut group = Group::new(3);
        let before = group.at(3).machine.clone();
        group.write_among(&[1, 2], "ab");
        group.at(1).compact();
        group.run(&ALL, 5);
        let log = group.at(3).log();
        group.start(3, log, before);
        group.at(3).uses_drive = uses_drive;
        group.write_among(&ALL, "c");
        assert_eq!(group.text(3), if uses_drive { "abc" } else { "" });
        if !uses_drive {
            group.at(3).assert_stopped("restore its snapshot");
        }
    }
}

#[test]
fn a_used_log_needs_the_position_of_the_state_machine() {
    let mut node = single();
    node.write("ab");
    // The settings of the last start would have an outdated position.
    for config in [Config::new(id(1)), node.raw.config().clone()] {
        let refused = RawNode::new(config, node.log());
        assert_eq!(refused.err(), Some(StartError::AppliedMissing));
    }
    for machine in [node.machine.clone(), Machine::empty(1)] {
        let mut restarted = Node::start(1, node.log(), machine).unwrap();
        restarted.work();
        assert_eq!(restarted.machine.text, "ab");
    }
}

#[test]
fn an_empty_state_needs_the_first_members_of_its_log() {
    for log in [first_log(3), Group::new(3).at(1).log()] {
        let refused = Node::start(1, log, Machine::empty(1)).err();
        let applied = LogId::ZERO;
        assert_eq!(refused, Some(StartError::MembersDiffer { applied }));
    }
}

#[test]
fn a_compaction_beyond_the_stored_commit_index_keeps_the_log_usable() {
    let mut node = single();
    node.write("a");
    let stored = node.log().hard_state();
    node.raw.storage_mut().set_hard_state(almadia::HardState {
        commit_index: almadia::LogIndex(1),
        ..stored
    });
    node.compact();
    assert!(Node::start(1, node.log(), node.machine).is_ok());
}

#[test]
fn a_leader_checks_its_snapshot_also_without_a_change_since_its_start() {
    let mut group = Group::new(3);
    let mut snapshot = group.at(1).machine.applied.snapshot("");
    snapshot.conf_state.voters.remove(1);
    group
        .at(1)
        .raw
        .storage_mut()
        .save_snapshot(snapshot)
        .unwrap();
    group.at(3).raw.request_snapshot().unwrap();
    group.run(&ALL, 3);
    group.at(1).assert_stopped("Applied::snapshot");
}

#[test]
fn a_restart_takes_the_members_from_the_state_machine() {
    for compacts in [false, true] {
        let mut group = Group::new(1);
        group.change(AddVoter(id(2)), 1);
        group.change(AddVoter(id(3)), 1);
        if compacts {
            group.at(1).compact();
        }
        let (log, machine) = (group.at(1).log(), group.at(1).machine.clone());
        group.start(1, log, machine);
        group.write_among(&[1], "x");
        group.write_among(&[2, 3], "y");
        assert_eq!([1, 2, 3].map(|it| group.text(it)), ["", "y", "y"]);
    }
}

/// Returns the log of node 1, and its state after each of several changes.
fn history() -> (MemStorage, Vec<Applied>) {
    let mut group = Group::new(3);
    let mut states = vec![group.at(1).machine.applied.clone()];
    for change in [
        AddLearner(id(4)),
        AddVoter(id(4)),
        Remove(id(2)),
        AddVoter(id(5)),
    ] {
        group.change(change, 3);
        states.push(group.at(1).machine.applied.clone());
    }
    (group.at(1).log(), states)
}

fn join(position: &Applied, members: &Applied, log: &MemStorage) -> Option<Applied> {
    match Applied::from_parts(position.id(), members.conf_state().clone(), log) {
        Ok(applied) => Some(applied),
        Err(error) => {
            let applied = position.id();
            assert_eq!(error, StartError::MembersDiffer { applied });
            None
        }
    }
}

#[test]
fn a_whole_log_accepts_only_the_members_of_the_position() {
    let (log, states) = history();
    for position in &states {
        let accepted = states.iter().filter_map(|it| join(position, it, &log));
        assert_eq!(Vec::from_iter(accepted), std::slice::from_ref(position));
    }
}

#[test]
fn older_members_are_refused_without_the_first_ones() {
    let (log, states) = history();
    let mut compacted = log.clone();
    compacted.save_snapshot(states[0].snapshot("")).unwrap();
    compacted.compact(states[0].index()).unwrap();
    for (at, position) in states.iter().enumerate() {
        for (claimed, members) in states[..=at].iter().enumerate() {
            // A storage that keeps the latest members.
            let mut overwritten = log.clone();
            overwritten.set_first_members(members.conf_state().clone());
            for log in [&compacted, &overwritten] {
                assert_eq!(join(position, members, log).is_some(), claimed == at);
            }
        }
    }
}

#[test]
fn the_members_of_a_joint_configuration_belong_only_to_it() {
    let mut group = Group::new(3);
    let before = group.at(1).machine.applied.clone();
    let change = MembershipChange::of([AddLearner(id(3)), AddLearner(id(4))]);
    let entered = group.at(1).raw.propose_conf_change("", change).unwrap();
    group.run(&ALL, 3);
    let (after, mut log) = (group.at(1).machine.applied.clone(), group.at(1).log());
    log.save_snapshot(before.snapshot("")).unwrap();
    log.compact(before.index()).unwrap();
    let joint = ConfState {
        voters_outgoing: voters(3).voters,
        learners: vec![id(4)],
        learners_next: vec![id(3)],
        auto_leave: true,
        ..voters(2)
    };
    let joint = Applied::from_parts(entered, joint, &log).unwrap();
    assert_eq!(join(&after, &after, &log), Some(after.clone()));
    for (position, members) in [(&before, &joint), (&after, &joint), (&joint, &after)] {
        assert_eq!(join(position, members, &log), None);
    }
}

/// With an apply thread, the members of the node are ahead of the state.
#[test]
fn a_leader_sends_no_snapshot_with_the_members_of_another_position() {
    for is_mixed in [false, true] {
        let mut group = Group::new(3);
        group.change(AddLearner(id(4)), 3);
        let mut snapshot = group.at(1).machine.applied.snapshot("");
        group.change(Remove(id(3)), 3);
        let leader = &mut group.at(1).raw;
        if is_mixed {
            snapshot.conf_state = leader.membership().to_conf_state();
        }
        leader.storage_mut().save_snapshot(snapshot).unwrap();
        group.start(4, MemStorage::new(), Machine::empty(0));
        group.at(1).raw.step_down(almadia::Term(9));
        group.at(2).raw.forget_leader();
        group.at(1).raw.campaign().unwrap();
        group.run(&[1, 2, 4], 5);
        assert_eq!(group.at(4).raw.membership().is_empty(), is_mixed);
        if is_mixed {
            group.at(1).assert_stopped("Applied::snapshot");
        }
    }
}

#[test]
fn a_node_that_knows_of_its_lost_entries_elects_no_leader_without_them() {
    let mut group = Group::new(3);
    group.write_among(&[1, 2], "a");
    group.start(2, first_log(3), Machine::empty(3));
    group.at(1).raw.ping();
    group.at(1).work();
    let mut sent = take(&mut group.at(1).machine.outbox).into_iter();
    let node = &mut group.at(2).raw;
    let refusal = node.step(sent.find(|it| it.to == id(2)).unwrap());
    assert!(matches!(refusal, Err(StepError::CommitBeyondLog { .. })));
    assert_eq!(node.campaign(), Err(CampaignError::LostEntries));
    group.write_among(&[2, 3], "b");
    assert_eq!([2, 3].map(|it| group.at(it).raw.leader()), [None, None]);

    // With the entries, it takes part again.
    group.write_among(&ALL, "c");
    group.write_among(&[2, 3], "d");
    assert_eq!([2, 3].map(|it| group.text(it)), ["acd", "acd"]);
}

#[test]
fn a_pre_vote_ends_when_the_node_learns_of_its_lost_entries() {
    use crate::common::nodes::{heartbeat, message};
    let mut group = Group::new(3);
    group.write_among(&[1, 2], "a");
    let log = group.at(3).log();
    group.start(2, log, Machine::empty(3));
    group.at(3).raw.forget_leader();
    let node = &mut group.at(2).raw;
    node.campaign().unwrap();
    assert!(node.step(message(1, 2, 1, heartbeat(2))).is_err());
    group.run(&[2, 3], 0);
    assert_eq!(group.at(2).raw.role(), RoleKind::Follower);
}

#[test]
fn a_node_that_finds_only_itself_in_the_log_does_not_lead_alone() {
    for uses_drive in [false, true] {
        let mut group = Group::new(3);
        group.start(4, MemStorage::new(), Machine::empty(0));
        let config = Config::builder(id(4)).membership_from_log(true);
        let node = group.at(4);
        node.raw = RawNode::new(config.build().unwrap(), MemStorage::new()).unwrap();
        node.uses_drive = uses_drive;
        group.change(AddVoter(id(4)), 0);
        group.at(4).assert_stopped("it would lead alone");
    }
}

#[test]
fn a_seed_that_contains_the_id_gives_different_timeouts() {
    let seeds: [fn(u64) -> u64; 4] = [|_| 0, |id| id, |id| 77 ^ id, |id| 77 << 32 | id];
    for seed in seeds {
        let timeout = |number| {
            let config = Config::builder(id(number)).seed(seed(number));
            let mut node = RawNode::new(config.build().unwrap(), first_log(9)).unwrap();
            (1..).find(|_| node.tick().is_ok() && node.role() != RoleKind::Follower)
        };
        let timeouts = std::collections::BTreeSet::from_iter((1..=9).map(timeout));
        assert!(timeouts.len() > 3, "{timeouts:?}");
    }
}
