//! Logs with several membership changes beyond their commit index (Deviation D15).

use std::cell::Cell;
use std::ops::RangeInclusive;

use almadia::{
    CampaignError, Entries, EntriesRequest, Entry, InitialState, Purpose, Snapshot, Storage,
    StorageError,
};

use super::*;
use crate::common::nodes::{
    append, disk, entry, granted, message, open, request_vote, settings, settle, tell,
};

const ALL: [u64; 5] = [1, 2, 3, 4, 5];

fn grown_in_two_steps() -> Group {
    let mut group = Group::new(&[1, 2, 3], &[4, 5]);
    for n in [4, 5] {
        group.change(1, add(&[n]));
        group.replicate(1, &ALL);
    }
    group
}

#[test]
fn a_quorum_of_an_outdated_membership_elects_no_leader() {
    let mut group = grown_in_two_steps();
    group.write(1);
    group.replicate(1, &[1, 4, 5]);
    group.lose_commit(2);
    group.lose_commit(3);
    group.elect(3, &[2, 3]);
    assert_eq!(group.node(3).role(), RoleKind::PreCandidate);
}

#[test]
fn a_leader_commits_its_backlog_with_one_membership_after_the_other() {
    let mut group = grown_in_two_steps();
    ALL.into_iter().for_each(|n| group.lose_commit(n));
    group.sent = group.elect(3, &ALL);
    group.replicate(3, &[2, 3]);
    assert_eq!(
        group.node(3).commit_index(),
        LogIndex(2),
        "the first change"
    );
    group.replicate(3, &[2, 3, 4]);
    assert_eq!(group.node(3).commit_index(), LogIndex(4));
    assert_eq!(group.node(3).membership().voters().len(), 5);
    group.assert_all_apply_the_same();
}

#[test]
fn overlapping_changes_do_not_count_as_committed() {
    let mut group = Group::with(&[1, 2, 3], &[4, 5], |n| {
        Config::builder(id(n)).checks_conf_changes(false)
    });
    group.change(1, add(&[4]));
    assert_eq!(group.change(1, add(&[5])).index, LogIndex(3));
    group.crash(1);
    group.elect(1, &[1, 4, 5]);
    assert_eq!(group.node(1).commit_index(), LogIndex(1));
    group.elect(2, &[2, 3]);
    group.replicate(2, &ALL);
    assert_eq!(group.node(1).last_applied(), LogIndex(2));
    group.assert_all_apply_the_same();
}

#[test]
fn with_very_many_possible_memberships_all_voters_must_agree() {
    let all: Vec<u64> = (1..=13).collect();
    let mut group = Group::with(&all[..3], &all[3..], |n| {
        Config::builder(id(n)).checks_conf_changes(false)
    });
    for &n in &all[3..] {
        group.change(1, add(&[n]));
    }
    group.crash(1);
    assert!(group.elect(1, &all[..11]).is_empty());
    group.elect(1, &all[..12]);
    assert_eq!(group.node(1).role(), RoleKind::Leader);
}

#[test]
fn a_founder_applies_its_first_change_and_does_not_lead_without_the_others() {
    let mut group = Group::new(&[1], &[2, 3]);
    for n in [2, 3] {
        group.change(1, add(&[n]));
        group.replicate(1, &[1, 2, 3]);
    }
    group.lose_commit(1);
    group.node(1).campaign().unwrap();
    group.elect(1, &[1]);
    assert_eq!(group.node(1).role(), RoleKind::PreCandidate);
    assert_eq!(group.node(1).membership().voters(), [id(1), id(2)]);
}

/// A storage that reads in the background, and has only one entry at a time.
struct OneEntry {
    disk: MemStorage,
    wanted: Cell<LogIndex>,
    fetched: LogIndex,
}

impl Storage for OneEntry {
    fn initial_state(&self) -> Result<InitialState, StorageError> {
        self.disk.initial_state()
    }

    fn entries(&self, request: &EntriesRequest) -> Result<Entries, StorageError> {
        self.wanted.set(request.first);
        match request.first == self.fetched {
            true => Ok(self.disk.entries(request)?.slice(0, 1)),
            false => Err(StorageError::TemporarilyUnavailable),
        }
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

    fn snapshot(&self, at_least: LogIndex, to: NodeId) -> Result<Snapshot, StorageError> {
        self.disk.snapshot(at_least, to)
    }
}

#[test]
fn the_search_for_changes_continues_after_each_fetch() {
    for is_reported in [true, false] {
        let storage = OneEntry {
            disk: disk(3, &[1; 5]),
            wanted: Cell::default(),
            fetched: LogIndex::ZERO,
        };
        let mut node = crate::common::nodes::try_open(settings(1), storage).unwrap();
        for _ in 0..5 {
            assert_eq!(node.campaign(), Err(CampaignError::UnappliedChange));
            node.storage_mut().fetched = node.storage().wanted.get();
            match is_reported {
                true => node.on_entries_fetched(Purpose::Scan),
                false => node.tick_many(20).unwrap(),
            }
        }
        node.tick().unwrap();
        assert_eq!(node.role(), RoleKind::Candidate);
        assert_eq!(node.commit_index(), LogIndex::ZERO);
    }
}

#[test]
fn a_granted_vote_cancels_the_campaign_that_waits_for_a_fetch() {
    let storage = OneEntry {
        disk: disk(3, &[1; 5]),
        wanted: Cell::default(),
        fetched: LogIndex::ZERO,
    };
    let mut node = crate::common::nodes::try_open(settings(1), storage).unwrap();
    assert_eq!(node.campaign(), Err(CampaignError::UnappliedChange));
    node.step(message(2, 1, 2, request_vote((1, 5)))).unwrap();
    for _ in 0..5 {
        node.storage_mut().fetched = node.storage().wanted.get();
        node.on_entries_fetched(Purpose::Scan);
    }
    node.tick().unwrap();
    assert_eq!(node.role(), RoleKind::Follower);
    let ready = node.ready().unwrap().unwrap();
    node.storage_mut()
        .disk
        .set_hard_state(ready.hard_state.unwrap());
    node.advance(ready).unwrap();
    node.tick_many(9).unwrap();
    assert_eq!(node.role(), RoleKind::Follower);
    assert_eq!(node.campaign(), Ok(()));
}

/// Returns a candidate among the voters 1 to 3, with an uncommitted change for each of these nodes.
fn candidate_with(change: fn(NodeId) -> MemberChange, nodes: RangeInclusive<u64>) -> Node {
    let mut log = disk(3, &[1]);
    let changes = nodes.zip(2..).map(|(n, index)| Entry {
        payload: Payload::Change(MembershipChange::of([change(id(n))]).into()),
        ..entry(1, index)
    });
    log.append(Vec::from_iter(changes)).unwrap();
    let mut node = open(settings(1), log);
    node.campaign().unwrap();
    settle(&mut node);
    node
}

#[test]
fn the_vote_of_a_node_counts_that_only_a_pending_change_adds() {
    let mut node = candidate_with(MemberChange::AddVoter, 4..=5);
    tell(&mut node, 2, 2, granted());
    assert_eq!(node.role(), RoleKind::Candidate);
    tell(&mut node, 4, 2, granted());
    assert_eq!(node.role(), RoleKind::Leader);
}

#[test]
fn overwritten_changes_no_longer_count_in_an_election() {
    let mut node = candidate_with(MemberChange::AddVoter, 4..=5);
    tell(&mut node, 2, 3, append((1, 1), &[3, 3], 0));
    node.campaign().unwrap();
    settle(&mut node);
    tell(&mut node, 2, 4, granted());
    assert_eq!(node.role(), RoleKind::Leader);
}

#[test]
fn a_campaign_with_pending_changes_ends_only_if_its_voters_change() {
    let learner = MembershipChange::of([MemberChange::AddLearner(id(6))]);
    for (change, role) in [
        (learner, RoleKind::Candidate),
        (add(&[6]), RoleKind::Follower),
    ] {
        let mut node = candidate_with(MemberChange::AddVoter, 4..=5);
        node.force_unsafe_conf_change(&change).unwrap();
        assert_eq!(node.role(), role);
    }
}

#[test]
fn changes_of_learners_do_not_affect_a_campaign() {
    let candidate = || candidate_with(MemberChange::AddLearner, 4..=15);
    let mut node = candidate();
    tell(&mut node, 2, 2, granted());
    assert_eq!(node.role(), RoleKind::Leader);
    let mut node = candidate();
    node.force_unsafe_conf_change(&add(&[16])).unwrap();
    assert_eq!(node.role(), RoleKind::Candidate);
}

#[test]
fn quorums_suffice_in_256_possible_memberships() {
    let mut node = candidate_with(MemberChange::AddVoter, 4..=12);
    for voter in 2..=9 {
        assert_eq!(node.role(), RoleKind::Candidate);
        tell(&mut node, voter, 2, granted());
    }
    assert_eq!(node.role(), RoleKind::Leader);
}
