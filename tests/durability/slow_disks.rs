//! Groups whose fsyncs take longer than the election timeout of 10 to 19 ticks (Deviation D14).

use std::collections::VecDeque;

use almadia::{Body, Config, Message, Ready, RoleKind, Term};

use crate::common::nodes::*;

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

/// Returns the time of the first commit in a new group. Each message takes a tick.
fn first_commit(disks: &[u32], run_loop: Loop, pre_vote: bool, seed: u64) -> Option<u32> {
    let machine = |(&sync_ticks, n)| Machine {
        node: open(
            Config::builder(id(n)).pre_vote(pre_vote).seed(seed),
            disk(disks.len() as u64, &[]),
        ),
        sync_ticks,
        writes: VecDeque::new(),
        inbox: Vec::new(),
        missed_ticks: 0,
    };
    let mut machines: Vec<Machine> = disks.iter().zip(1..).map(machine).collect();
    (0..100 * disks.iter().max().unwrap()).find(|&now| {
        let mut sent = Vec::new();
        for machine in &mut machines {
            machine.missed_ticks += 1;
            machine.work(now, run_loop, &mut sent);
        }
        for message in sent {
            machines[message.to.get() as usize - 1].inbox.push(message);
        }
        machines.iter().any(|it| it.node.commit_index() > index(0))
    })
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
    assert!((20..50).contains(&node.ticks_until_action()));

    // After the first commit, a failover takes the usual time.
    tell(&mut node, 1, 1, append((0, 0), &[1], 0));
    tell(&mut node, 1, 1, heartbeat(1));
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
    node.step(message(1, 2, 1, request_vote((0, 0)))).unwrap();
    node.tick_many(30).unwrap();
    for term in 2..=5 {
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
