//! Schedules in which a missing rule elects two leaders, or none, or commits two histories.

use super::*;

// --- Votes from before a crash count in another membership ---

/// 4 has asked for votes in term 2, and has forgotten this. 3 has won term 2, and 1 term 3.
struct LostTerm {
    group: Group,
    /// The delayed pre-votes and votes for 4.
    votes: Vec<Message>,
    /// The delayed appends from 3 to the learner 6.
    appends: Vec<Message>,
    /// The first entry that 6 lacks.
    missing: LogId,
    /// The last entry of term 1. It follows the end of the joint configuration.
    last: LogId,
}

impl LostTerm {
    fn new() -> Self {
        let mut group = Group::new(&[1, 2, 3], &[4, 5, 6]);
        let (first, missing) = (group.write(1), group.write(1));
        group.replicate(1, &[1, 2, 3, 4, 5]);

        // Only 1 and 4 learn that the joint change is committed, and store the entries after it.
        let joint = group.change(1, add(&[4, 5]));
        group.deliver(|it, to| {
            [1, 4].contains(&it.to.get()) || it.to != id(6) && to.last_log() < joint
        });
        let last = group.write(1);
        group.replicate(1, &[1, 4]);

        // The first pre-votes for 4 are delayed. Its next round succeeds, but it crashes before
        // it has stored term 2. The votes of 1 and 5 are delayed too.
        group.isolate(&[1, 2, 5]);
        group.time_out(4);
        let mut votes = group.deliver(|it, _| [1, 5].contains(&it.to.get()));
        group.time_out(4);
        group.member(4).disk_hangs = true;
        group.sent = group
            .deliver(|it, _| among(it, &[1, 2, 4]) && !matches!(it.body, Body::RequestVote(_)));
        votes.extend(group.deliver(|it, _| [1, 5].contains(&it.to.get())));
        group.crash(4);

        // 3 wins term 2 with the old voters. Its entries are never committed.
        group.elect(3, &[2, 3]);
        group.write(3);
        group.write(3);
        let appends = group.replicate_until(3, 6, first);

        // 1 wins term 3, and commits all its entries.
        group.elect(1, &[1, 2, 5]);
        group.replicate(1, &[1, 2, 5]);
        Self {
            group,
            votes,
            appends,
            missing,
            last,
        }
    }

    /// A pre-vote request of 3 gives 4 the new commit index, but no new term.
    fn learn_members_from_a_pre_vote(&mut self) {
        self.group.replicate_until(1, 3, self.last);
        self.group.time_out(3);
        self.group.deliver(|it, _| it.to == id(4));
    }

    fn campaign_with_the_old_votes(&mut self) {
        self.group.time_out(4);
        self.group.deliver_late(4, take(&mut self.votes));
    }
}

#[test]
fn old_votes_elect_no_second_leader_after_a_pre_vote() {
    let mut run = LostTerm::new();
    run.learn_members_from_a_pre_vote();
    run.campaign_with_the_old_votes();
    run.group.assert_one_leader_in_each_term();
}

#[test]
fn old_votes_do_not_replace_a_committed_command() {
    let mut run = LostTerm::new();
    run.learn_members_from_a_pre_vote();
    run.campaign_with_the_old_votes();

    // 6 acknowledges one entry to 4. Then it gets the entries of 3, and the commit index of 4.
    let mut group = run.group;
    group.isolate(&[6]);
    group.replicate_until(4, 6, run.missing);
    group.isolate(&[6]);
    group.deliver_late(6, run.appends);
    group.isolate(&[6]);
    group.replicate(4, &[4, 6]);
    group.assert_all_apply_the_same();
}

// --- A leader has applied a change that is beyond its commit index ---

fn applying_early() -> Group {
    Group::with(&[1, 2, 3], &[4, 5], |n| {
        Config::builder(id(n)).max_apply_unpersisted_entries(10)
    })
}

/// The new leader proposes the second change at once. 3 stores both changes, but learns of no
/// commit. Then the leader continues with 4 and 5, and 3 with the other old voter.
fn change_again_and_split(group: &mut Group, leader: u64, other: u64, change: MembershipChange) {
    group.change(leader, change);
    group.replicate(leader, &[leader, 3]);
    group.replicate(leader, &[leader, 4, 5]);
    group.write(leader);
    group.replicate(leader, &[leader, 4, 5]);

    // The other voter enters the current term, so that it refuses no request of 3.
    group.tick(leader);
    group.deliver(|it, _| it.to == id(other));
    group.elect(3, &[other, 3]);
    group.replicate(3, &[other, 3]);
}

#[test]
fn a_follower_that_applied_a_lost_change_does_not_split_the_group() {
    let mut group = applying_early();

    // 2 applies the change, but crashes before it has stored it.
    group.member(2).disk_hangs = true;
    let first = group.change(1, add(&[4]));
    let duplicates = group.sent.clone();
    group.deliver(|it, to| it.to != id(3) || to.last_log() < first);
    group.crash(2);

    // It gets the entry again, with the old commit index.
    group.deliver_late(2, duplicates);
    group.elect(2, &[2, 3, 4]);
    change_again_and_split(&mut group, 2, 1, add(&[5]));
    group.assert_all_apply_the_same();
}

// --- A crash undoes the commit of a removal ---
//
// As `MemberChange::Remove` says, a node is stopped when a remaining member has applied its
// removal.

#[test]
fn the_last_voter_leads_after_a_loss_of_power() {
    let mut group = Group::new(&[1, 2], &[]);
    group.change(1, remove(&[2]));
    group.replicate(1, &[1, 2]);
    group.crash_and_replay(1);
    group.assert_elects_a_leader(&[1]);
}

#[test]
fn the_last_voter_learns_of_the_removal_from_a_learner() {
    let settings: [fn(u64) -> ConfigBuilder; 2] = [
        |n| Config::builder(id(n)),
        |n| Config::builder(id(n)).pre_vote(false),
    ];
    for settings in settings {
        let mut group = Group::with(&[1, 2], &[3], settings);
        group.assert_elects_a_leader(&[1, 2, 3]);
        let leader = group.node(3).leader().unwrap().get();
        let other = 3 - leader;
        let removal = group.change(leader, remove(&[leader]));
        group.deliver(|it, to| it.to != id(other) || to.last_log() < removal);
        assert!(!group.node(3).membership().contains(id(leader)));
        assert!(group.node(other).commit_index() < removal.index);
        group.assert_elects_a_leader(&[other, 3]);
    }
}

#[test]
fn the_last_data_voter_learns_of_the_removal_from_a_witness() {
    let mut group = Group::with(&[1, 2, 3, 4], &[], |n| {
        Config::builder(id(n)).witness(n == 4)
    });
    let removal = group.change(1, remove(&[1]));
    group.deliver(|it, to| it.to != id(2) || to.last_log() < removal);
    assert!(!group.node(4).membership().contains(id(1)));
    assert!(group.node(2).commit_index() < removal.index);
    group.assert_elects_a_leader(&[2, 4]);
}

#[test]
fn refusals_of_the_inquiry_do_not_prevent_an_election() {
    let mut group = Group::new(&[1, 2, 3], &[4]);
    group.change(1, add(&[4]));
    group.deliver(|it, _| it.to != id(1));
    group.isolate(&[3, 2, 2]);
    let elected = (0..3).any(|_| {
        group.time_out(2);
        group.sent.reverse();
        group.deliver(|it, _| among(it, &[2, 3]));
        group.node(2).role() == RoleKind::Leader
    });
    assert!(elected);
}

// --- A correct leader is reported as damaged ---

#[test]
fn a_late_append_is_no_contradiction() {
    let mut group = Group::new(&[1, 2, 3, 4, 5], &[]);
    let entry = group.write(1);
    group.replicate(1, &[1, 2]);

    // 5 leads term 2 without the entry. 1 commits it in term 3.
    let late = group.elect(5, &[3, 4, 5]);
    group.elect(1, &[1, 3, 4]);
    group.replicate(1, &[1, 3, 4]);

    // 2 learns of the commit from a pre-vote request, so it still accepts term 2.
    group.replicate_until(1, 5, entry);
    group.time_out(5);
    group.deliver(|it, _| it.to == id(2));
    group.deliver_late(2, late);
    group
        .errors
        .retain(|it| matches!(it, StepError::ConflictsWithCommitted { .. }));
    assert!(group.errors.is_empty(), "{}", group.errors[0]);
}
