//! Groups whose fsyncs take longer than the election timeout of 10 to 19 ticks (Deviation D14).

use std::collections::VecDeque;

use almadia::{Body, Config, ConfigBuilder, ElectionKind, Message, Ready, RoleKind, Term};

use crate::common::nodes::*;

/// The inverse of the factor with which a node spreads its seed. With it, a seed gives the same
/// random timeouts as in the runs from which the limits of these tests come.
const UNDO_SEED_FACTOR: u64 = 0xf1de_83e1_9937_733d;

/// What a run loop does during an fsync.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Loop {
    Continues,
    /// It waits, like `drive`, and its timer skips the missed ticks.
    Waits,
    /// It waits, and then reports the missed ticks.
    CatchesUp,
}

struct Machine {
    node: Node,
    sync_ticks: u32,
    /// Each write with the time at which it ends.
    writes: VecDeque<(u32, Box<Ready>)>,
    inbox: Vec<Message>,
    missed_ticks: u32,
}

impl Machine {
    fn work(&mut self, now: u32, run_loop: Loop, sent: &mut Vec<Message>) {
        loop {
            while self.writes.front().is_some_and(|it| it.0 <= now) {
                let (_, mut ready) = self.writes.pop_front().unwrap();
                write(&mut self.node, &ready);
                sent.append(&mut ready.messages_after_persist);
                self.node.advance(ready).unwrap();
            }
            if run_loop != Loop::Continues && !self.writes.is_empty() {
                self.missed_ticks *= u32::from(run_loop == Loop::CatchesUp);
                return;
            }
            self.node
                .tick_many(std::mem::take(&mut self.missed_ticks))
                .unwrap();
            self.inbox
                .drain(..)
                .for_each(|it| self.node.step(it).unwrap());
            let Some(mut ready) = self.node.ready().unwrap() else {
                return;
            };
            sent.append(&mut ready.messages);
            let begins = self.writes.back().map_or(now, |it| it.0);
            self.writes
                .push_back((begins + self.sync_ticks * u32::from(ready.must_sync), ready));
        }
    }
}

/// A new group. Each message takes a tick.
struct Group {
    machines: Vec<Machine>,
    run_loop: Loop,
    now: u32,
    /// For each node: its side of a partition.
    sides: Vec<u8>,
    /// The messages that the partition has stopped.
    stopped: Vec<Message>,
}

impl Group {
    fn new(disks: &[u32], run_loop: Loop, pre_vote: bool, max_timeout: u32, seed: u64) -> Self {
        let seed = seed.wrapping_mul(UNDO_SEED_FACTOR);
        let config = |n| Config::builder(id(n)).pre_vote(pre_vote).seed(seed);
        let machine = |(&sync_ticks, n)| Machine {
            node: open(
                config(n).max_election_timeout_ticks(max_timeout),
                disk(disks.len() as u64, &[]),
            ),
            sync_ticks,
            writes: VecDeque::new(),
            inbox: Vec::new(),
            missed_ticks: 0,
        };
        Self {
            machines: disks.iter().zip(1..).map(machine).collect(),
            run_loop,
            now: 0,
            sides: vec![0; disks.len()],
            stopped: Vec::new(),
        }
    }

    fn tick(&mut self) {
        let mut sent = Vec::new();
        for machine in &mut self.machines {
            machine.missed_ticks += 1;
            machine.work(self.now, self.run_loop, &mut sent);
        }
        self.send(sent);
        self.now += 1;
    }

    fn send(&mut self, messages: Vec<Message>) {
        for message in messages {
            let [from, to] = [message.from, message.to].map(|it| it.get() as usize - 1);
            match self.sides[from] == self.sides[to] {
                true => self.machines[to].inbox.push(message),
                false => self.stopped.push(message),
            }
        }
    }

    fn ticks_until_commit(&mut self, limit: u32) -> Option<u32> {
        let highest = |group: &Self| group.machines.iter().map(|it| it.node.commit_index()).max();
        let before = highest(self);
        (0..limit).find(|_| {
            self.tick();
            highest(self) > before
        })
    }
}

fn first_commit(disks: &[u32], run_loop: Loop, pre_vote: bool, seed: u64) -> Option<u32> {
    Group::new(disks, run_loop, pre_vote, 20, seed)
        .ticks_until_commit(100 * disks.iter().max().unwrap())
}

/// Returns the time from the end of a partition to the first commit. Its messages are lost, or
/// arrive late.
fn after_partition(
    sides: &[u8],
    is_lossy: bool,
    pre_vote: bool,
    max_timeout: u32,
    seed: u64,
) -> u32 {
    let mut group = Group::new(
        &vec![0; sides.len()],
        Loop::Continues,
        pre_vote,
        max_timeout,
        seed,
    );
    group.sides = sides.to_vec();
    assert_eq!(group.ticks_until_commit(500 + seed as u32), None);
    group.sides.fill(0);
    let stopped = std::mem::take(&mut group.stopped);
    if !is_lossy {
        group.send(stopped);
    }
    group.ticks_until_commit(10_000).unwrap()
}

/// Returns the time to the first commit, if the disks of both voters stall once, and their
/// candidate has failed.
fn after_stall(ticks: u32, pre_vote: bool, max_timeout: u32, seed: u64) -> u32 {
    let mut group = Group::new(
        &[0, ticks, ticks],
        Loop::Continues,
        pre_vote,
        max_timeout,
        seed,
    );
    group.machines[0]
        .node
        .campaign_as(ElectionKind::Vote)
        .unwrap();
    group.tick();
    group.sides[0] = 1;
    group.tick();
    group.machines.iter_mut().for_each(|it| it.sync_ticks = 0);
    (0..ticks).for_each(|_| group.tick());
    group.ticks_until_commit(10_000).unwrap()
}

/// Returns the time from the failure of a leader to the next commit.
fn failover(voters: usize, sync_ticks: u32, pre_vote: bool, max_timeout: u32, seed: u64) -> u32 {
    let disks = vec![0; voters];
    let mut group = Group::new(&disks, Loop::Continues, pre_vote, max_timeout, seed);
    let leader = &mut group.machines[0].node;
    leader.campaign_as(ElectionKind::Vote).unwrap();
    (0..8).for_each(|_| group.tick());
    for machine in &mut group.machines {
        assert_eq!(machine.node.commit_index(), index(1));
        machine.sync_ticks = sync_ticks;
    }
    group.sides[0] = 1;
    group.ticks_until_commit(10_000).unwrap()
}

#[test]
fn groups_with_slow_disks_commit() {
    let groups: [&[u32]; 10] = [
        &[0, 0, 200, 200, 200],
        &[9; 3],
        &[15; 3],
        &[60; 3],
        &[200; 3],
        &[60; 5],
        &[0, 60],
        &[0, 60, 60],
        &[0, 0, 60, 60, 60],
        &[0, 5, 25, 60, 100],
    ];
    let mut failures = Vec::new();
    for disks in groups {
        for run_loop in [Loop::Continues, Loop::Waits, Loop::CatchesUp] {
            for pre_vote in [true, false] {
                if (0..10).any(|seed| first_commit(disks, run_loop, pre_vote, seed).is_none()) {
                    failures.push((disks, run_loop, pre_vote));
                }
            }
        }
    }
    assert_eq!(failures, []);
}

#[test]
fn two_fast_nodes_do_not_take_turns_at_disturbing_slow_voters() {
    for seed in 0..60 {
        let mut group = Group::new(&[0, 0, 60, 60, 60], Loop::Continues, false, 20, seed);
        assert!(group.ticks_until_commit(30 * 60).is_some(), "seed {seed}");
    }
}

/// Checks the mean and the longest time of 300 seeds against those of commit 39292e2f, whose
/// timeouts never grow.
#[track_caller]
fn assert_as_fast((mean, longest): (u32, u32), run: impl Fn(u64) -> u32) {
    let times: Vec<u32> = (0..300).map(run).collect();
    assert!(times.iter().sum::<u32>() / 300 <= mean, "{times:?}");
    assert!(times.iter().all(|&it| it <= longest), "{times:?}");
}

#[test]
fn a_long_partition_does_not_delay_the_next_election() {
    for (pre_vote, max_timeout, lossy, delaying) in [
        (true, 20, (8, 29), (21, 43)),
        (true, 12, (8, 64), (42, 218)),
        (false, 20, (11, 36), (5, 35)),
        (false, 12, (26, 310), (45, 431)),
    ] {
        for (is_lossy, limits) in [(true, lossy), (false, delaying)] {
            assert_as_fast(limits, |seed| {
                after_partition(&[0, 0, 1, 1], is_lossy, pre_vote, max_timeout, seed)
            });
        }
    }
}

/// The limits are those without a stall.
#[test]
fn neither_one_stall_nor_split_votes_delay_a_failover() {
    for (pre_vote, max_timeout, limits) in [
        (true, 20, (23, 64)),
        (true, 12, (106, 428)),
        (false, 20, (20, 56)),
        (false, 12, (89, 360)),
    ] {
        for stall in [0, 8, 30] {
            assert_as_fast(limits, |seed| {
                after_stall(stall, pre_vote, max_timeout, seed)
            });
        }
    }
}

/// The times are those of commit 39292e2f, whose vote requests wait for no write: the sum and the
/// longest of 300 seeds.
#[test]
fn a_failover_takes_at_most_one_write_longer() {
    for (voters, sync_ticks, pre_vote, max_timeout, sum, longest) in [
        (3, 0, false, 20, 6580, 57),
        (3, 0, true, 20, 7436, 65),
        (3, 1, false, 20, 7180, 59),
        (3, 1, true, 20, 8036, 67),
        (5, 0, false, 20, 5434, 64),
        (5, 0, true, 20, 5693, 53),
        (5, 1, false, 20, 6073, 66),
        (3, 1, false, 12, 27758, 363),
        (3, 1, true, 12, 32766, 431),
    ] {
        let run = |seed| failover(voters, sync_ticks, pre_vote, max_timeout, seed);
        let times: Vec<u32> = (0..300).map(run).collect();
        let case = format!("{voters} voters, {sync_ticks}, {pre_vote}, {max_timeout}: {times:?}");
        assert!(
            times.iter().sum::<u32>() <= sum + 300 * sync_ticks,
            "{case}"
        );
        assert!(times.iter().all(|&it| it <= longest + sync_ticks), "{case}");
    }
}

/// Returns node 2 of five voters, as a candidate of term 1 that has received the requests of these
/// rivals.
fn candidate_with_rivals(config: ConfigBuilder, rivals: &[(u64, (u64, u64))]) -> Node {
    let mut node = open(config, disk(5, &[]));
    node.campaign_as(ElectionKind::Vote).unwrap();
    settle(&mut node);
    for &(rival, last_log) in rivals {
        tell(&mut node, rival, 1, request_vote(last_log));
    }
    node
}

#[test]
fn only_the_first_of_the_rivals_repeats_a_split_vote_early() {
    let config = || Config::builder(id(2)).pre_vote(false);
    let ticks = |config, rivals: &[_]| candidate_with_rivals(config, rivals).ticks_until_action();
    let (lower, higher, longer) = ((1, (0, 0)), (3, (0, 0)), (1, (1, 1)));
    let usual = ticks(config(), &[]);
    assert_eq!(ticks(config(), &[lower]), 4);
    assert_eq!(ticks(config().pre_vote(true), &[lower]), usual);
    assert_eq!(ticks(config().priority(1), &[lower, higher]), 4);
    assert_eq!(ticks(config().campaign_delay_ticks(3), &[lower]), 7);
    let slow = config()
        .election_timeout_ticks(50)
        .max_election_timeout_ticks(100);
    assert_eq!(ticks(slow, &[lower]), 20);
    assert_eq!(ticks(config(), &[lower, higher]), usual);
    assert_eq!(ticks(config(), &[higher, lower]), usual);
    assert_eq!(ticks(config().priority(1), &[longer]), usual);
    assert_eq!(ticks(config().max_election_timeout_ticks(11), &[lower]), 10);
}

#[test]
fn a_candidate_that_has_lost_retries_early_unless_it_hears_a_leader() {
    let lost = || {
        let mut node =
            candidate_with_rivals(Config::builder(id(2)).pre_vote(false), &[(1, (0, 0))]);
        node.tick().unwrap();
        for voter in [1, 3, 4] {
            tell(&mut node, voter, 1, refused());
        }
        assert_eq!(node.role(), RoleKind::Follower);
        node
    };
    assert_eq!(ticks_until_campaign(&mut lost()), 3);

    let mut node = lost();
    tell(&mut node, 1, 1, heartbeat(0));
    assert!(ticks_until_campaign(&mut node) >= 10);

    let mut node = lost();
    assert!(node.set_election_clock(0, 12));
    assert_eq!(ticks_until_campaign(&mut node), 12);
}

#[test]
fn a_voter_does_not_campaign_while_it_stores_its_vote() {
    let mut node = follower(2, 3, &[]);
    node.step(message(1, 2, 1, request_vote((0, 0)))).unwrap();
    let ready = take(&mut node);
    node.tick_many(100_000).unwrap();
    assert_eq!(
        (node.role(), node.current_term()),
        (RoleKind::Follower, Term(1))
    );
    persist(&mut node, &ready);
    assert!((10..20).contains(&node.ticks_until_action()));

    // Only a second slow write extends the timeout.
    node.step(message(1, 2, 2, request_vote((0, 0)))).unwrap();
    node.tick_many(10).unwrap();
    settle(&mut node);
    assert!((20..50).contains(&node.ticks_until_action()));

    // After the first commit, a failover takes the usual time.
    tell(&mut node, 1, 2, append((0, 0), &[2], 0));
    tell(&mut node, 1, 2, heartbeat(1));
    assert!(ticks_until_campaign(&mut node) < 20);
}

#[test]
fn a_voter_with_a_slow_write_ignores_candidates_for_a_limited_time() {
    for (waited, term) in [(5, 2), (6, 1), (80, 1), (81, 2)] {
        let mut node = follower(2, 3, &[]);
        node.step(message(1, 2, 1, request_vote((0, 0)))).unwrap();
        node.tick_many(waited).unwrap();
        node.step(message(3, 2, 2, request_vote((0, 0)))).unwrap();
        assert_eq!(node.current_term(), Term(term), "{waited}");
    }
}

#[test]
fn a_candidate_that_cannot_win_does_not_keep_a_voter_patient() {
    let mut node = follower(2, 3, &[]);
    for term in 1..=2 {
        settle(&mut node);
        node.step(message(1, 2, term, request_vote((0, 0))))
            .unwrap();
        node.tick_many(30).unwrap();
    }
    for term in 3..=6 {
        settle(&mut node);
        assert!(node.ticks_until_action() >= 20);
        tell(&mut node, 1, term, request_vote((0, 0)));
    }
    assert!(node.ticks_until_action() < 20);
}

/// Lets the current election time out. Returns its length.
fn next_election(node: &mut Node) -> u32 {
    let length = node.ticks_until_action();
    let sent = ticks(node, length).messages;
    assert!(matches!(sent[0].body, Body::RequestVote(_)));
    length
}

#[test]
fn silence_extends_no_timeout_and_late_votes_do_so_only_for_a_while() {
    let mut node = follower(1, 3, &[]);
    assert!((0..50).all(|_| next_election(&mut node) < 20));
    for term in 1..50 {
        tell(&mut node, 2, term, granted());
    }
    assert!(
        next_election(&mut node) < 20,
        "one burst can be the end of a partition"
    );
    tell(&mut node, 2, 50, granted());
    assert!((0..4).all(|_| (20..50).contains(&next_election(&mut node))));
    assert!((0..50).all(|_| next_election(&mut node) < 20));
}

/// The first election is the embedder's, so its rival proves nothing.
#[test]
fn seven_split_votes_in_a_row_extend_the_timeout() {
    for (terms_behind, usual_elections) in [(0, 8), (1, 8), (2, 20)] {
        let mut node = follower(1, 3, &[5]);
        node.campaign().unwrap();
        settle(&mut node);
        let lengths = (0..20).map(|_| {
            let term = node.current_term().0 - terms_behind;
            tell(&mut node, 3, term, request_vote((1, 9)));
            next_election(&mut node)
        });
        let count = lengths.take_while(|&it| it < 20).count();
        assert_eq!(count, usual_elections, "{terms_behind} terms behind");
    }
}

#[test]
fn only_a_vote_on_its_way_to_the_disk_stops_the_clock() {
    let mut node = follower(2, 3, &[1]);
    node.step(message(1, 2, 2, request_vote((0, 0)))).unwrap();
    let ready = take(&mut node);
    assert_eq!(ready.hard_state, Some(hard_state(2, None, 0)));
    assert!(ticks_until_campaign(&mut node) < 20);
}

#[test]
fn a_prompt_election_ends_the_extended_timeouts() {
    for (waited, is_extended) in [(5, false), (6, true)] {
        let mut node = follower(1, 3, &[]);
        for term in 1..=2 {
            node.step(message(2, 1, term, request_vote((0, 0))))
                .unwrap();
            node.tick_many(30).unwrap();
            settle(&mut node);
        }
        node.campaign().unwrap();
        settle(&mut node);
        ticks(&mut node, waited);
        tell(&mut node, 2, 3, granted());
        assert_eq!(node.role(), RoleKind::Leader);
        node.step_down(Term(4));
        settle(&mut node);
        assert_eq!(node.ticks_until_action() >= 20, is_extended, "{waited}");
    }
}
