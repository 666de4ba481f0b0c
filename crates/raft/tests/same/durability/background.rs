//! Programs with slow disks, and programs that do not report each write.

use std::collections::VecDeque;
use std::mem::take;

use raft::StateRole;
use raft::prelude::*;
use raft::storage::MemStorage;

use super::{Node, apply_change};

#[derive(Clone, Copy, Debug, PartialEq)]
enum Program {
    ReportsAll,
    ReportsEntries,
    /// It reports entries and new terms, but no commit index.
    ReportsTerms,
    /// It receives no messages and no ticks during an fsync.
    Blocks,
}

struct Write {
    done_at: usize,
    report: Option<u64>,
    last_index: u64,
    messages: Vec<Message>,
}

struct Member {
    node: Node,
    inbox: Vec<Message>,
    writes: VecDeque<Write>,
    durable_index: u64,
    sync_ticks: usize,
    program: Program,
}

impl Member {
    fn work(&mut self, now: usize, sent: &mut Vec<Message>) {
        while self.writes.front().is_some_and(|it| it.done_at <= now) {
            let write = self.writes.pop_front().unwrap();
            self.durable_index = self.durable_index.max(write.last_index);
            sent.extend(write.messages);
            if let Some(number) = write.report {
                self.node.on_persist_ready(number);
            }
        }
        if self.is_blocked() {
            return;
        }
        for message in take(&mut self.inbox) {
            self.node.step(message).unwrap();
        }
        if !self.node.has_ready() {
            return;
        }
        let (mut ready, log) = (self.node.ready(), self.node.store().clone());
        let has_term = log.rl().hard_state().term != self.node.raft.term;
        log.wl().append(ready.entries()).unwrap();
        if let Some(hard_state) = ready.hs() {
            log.wl().set_hardstate(hard_state.clone());
        }
        let reports = match self.program {
            Program::ReportsAll | Program::Blocks => true,
            Program::ReportsEntries => !ready.entries().is_empty(),
            Program::ReportsTerms => !ready.entries().is_empty() || has_term,
        };
        sent.extend(ready.take_messages());
        self.writes.push_back(Write {
            done_at: now + self.sync_ticks * usize::from(ready.must_sync()),
            report: reports.then(|| ready.number()),
            last_index: log.last_index().unwrap(),
            messages: ready.take_persisted_messages(),
        });
        let committed = ready.take_committed_entries();
        self.node.advance_append_async(ready);
        for entry in committed {
            if apply_change(&mut self.node, &entry).is_some() {
                assert!(entry.index <= self.durable_index);
            }
        }
        self.node.advance_apply();
    }

    fn is_blocked(&self) -> bool {
        self.program == Program::Blocks && !self.writes.is_empty()
    }
}

struct Group {
    members: Vec<Member>,
    now: usize,
    isolated: u64,
}

impl Group {
    fn new(program: Program, sync_ticks: &[usize], pre_vote: bool, check_quorum: bool) -> Self {
        let logger = slog::Logger::root(slog::Discard, slog::o!());
        let voters = Vec::from_iter(1..=sync_ticks.len() as u64);
        let start = |(&id, &sync_ticks)| {
            let config = Config {
                election_tick: 10,
                pre_vote,
                check_quorum,
                ..Config::new(id)
            };
            let log = MemStorage::new_with_conf_state((voters.clone(), vec![]));
            Member {
                node: RawNode::new(&config, log, &logger).unwrap(),
                inbox: Vec::new(),
                writes: VecDeque::new(),
                durable_index: 0,
                sync_ticks,
                program,
            }
        };
        let members = voters.iter().zip(sync_ticks).map(start).collect();
        Self {
            members,
            now: 0,
            isolated: 0,
        }
    }

    fn round(&mut self) {
        let mut sent = Vec::new();
        for member in &mut self.members {
            member.work(self.now, &mut sent);
        }
        sent.retain(|it| ![it.from, it.to].contains(&self.isolated));
        for message in sent {
            if let Some(member) = self.members.get_mut(message.to as usize - 1) {
                member.inbox.push(message);
            }
        }
    }

    fn tick(&mut self) {
        self.now += 1;
        for member in &mut self.members {
            if !member.is_blocked() {
                member.node.tick();
            }
        }
        (0..8).for_each(|_| self.round());
    }

    fn leader(&mut self) -> Option<&mut Node> {
        let mut nodes = self.members.iter_mut().map(|it| &mut it.node);
        nodes.find(|it| it.raft.state == StateRole::Leader && it.raft.id != self.isolated)
    }

    fn count_with(&self, learner: u64) -> usize {
        self.members
            .iter()
            .filter(|it| it.node.raft.prs().get(learner).is_some())
            .count()
    }

    /// Returns whether a leader adds this learner in time.
    fn adds(&mut self, learner: u64, ticks: usize) -> bool {
        let mut change = ConfChange::default();
        change.set_change_type(ConfChangeType::AddLearnerNode);
        change.node_id = learner;
        (0..ticks).any(|_| {
            self.tick();
            self.leader().is_some_and(|leader| {
                let is_added = leader.raft.prs().get(learner).is_some();
                if !is_added && !leader.raft.has_pending_conf() {
                    leader.propose_conf_change(vec![], change.clone()).unwrap();
                }
                is_added
            })
        })
    }
}

#[test]
fn groups_with_slow_disks_commit() {
    for program in [
        Program::ReportsAll,
        Program::ReportsEntries,
        Program::Blocks,
    ] {
        for disks in [[12; 3], [25; 3], [60; 3], [0, 40, 40]] {
            for (pre_vote, check_quorum) in [(false, false), (false, true), (true, true)] {
                let mut group = Group::new(program, &disks, pre_vote, check_quorum);
                let is_added = group.adds(4, 30_000);
                assert!(is_added, "{program:?} {disks:?} {pre_vote} {check_quorum}");
            }
        }
    }
}

#[test]
fn a_leader_stays_when_all_disks_become_slow() {
    let mut group = Group::new(Program::ReportsAll, &[0; 3], true, true);
    assert!(group.adds(4, 1000));
    let term = group.leader().unwrap().raft.term;
    group.members.iter_mut().for_each(|it| it.sync_ticks = 60);
    assert!(group.adds(5, 300));
    assert_eq!(group.leader().unwrap().raft.term, term);
}

#[test]
fn an_isolated_leader_with_a_fast_disk_steps_down_in_time() {
    let mut group = Group::new(Program::ReportsAll, &[0; 3], true, true);
    assert!(group.adds(4, 1000));
    group.isolated = group.leader().unwrap().raft.id;
    (0..20).for_each(|_| group.tick());
    let old = &group.members[group.isolated as usize - 1].node;
    assert_ne!(old.raft.state, StateRole::Leader);
}

#[test]
fn missing_reports_block_no_voter_and_no_change() {
    for program in [Program::ReportsEntries, Program::ReportsTerms] {
        assert!(Group::new(program, &[0], false, false).adds(4, 1000));

        // The candidate fails after both peers have voted for it.
        let mut group = Group::new(program, &[0; 3], false, false);
        group.members[0].node.campaign().unwrap();
        (0..3).for_each(|_| group.round());
        assert!(group.members.iter().all(|it| it.node.raft.vote == 1));
        group.isolated = 1;
        assert!(group.adds(4, 3000), "{program:?}");
    }
}

/// `Member::work` checks that the change is on the disk.
#[test]
fn a_change_needs_one_write_and_no_further_entry() {
    for program in [
        Program::ReportsAll,
        Program::ReportsEntries,
        Program::ReportsTerms,
    ] {
        for size in [1, 2, 3] {
            let mut group = Group::new(program, &vec![0; size], false, false);
            assert!(group.adds(4, 1000));
            let last = group.leader().unwrap().raft.raft_log.last_index();
            group.members.iter_mut().for_each(|it| it.sync_ticks = 500);
            assert!(group.adds(5, 505), "{program:?} {size}");
            assert_eq!(group.count_with(5), size);
            (0..100).for_each(|_| group.tick());
            assert_eq!(group.leader().unwrap().raft.raft_log.last_index(), last + 1);
        }
    }
}
