//! Crashes between the steps in which a program for raft 0.7 stores a `Ready`.
//!
//! A schedule skips each step that the node refuses.

mod background;

use std::collections::BTreeMap;
use std::mem::take;

use raft::prelude::*;
use raft::storage::MemStorage;
use raft::{CAMPAIGN_ELECTION, CAMPAIGN_PRE_ELECTION, StateRole};

use crate::ours::node::apply_change;

type Node = RawNode<MemStorage>;

const MESSAGE_BYTES: usize = 1024;

/// The steps of the run loop, in their order.
#[derive(Clone, Copy, PartialEq)]
enum Step {
    StoreSnapshot,
    StoreEntries,
    StoreHardState,
    Acknowledge,
}

fn among(message: &Message, nodes: &[u64]) -> bool {
    nodes.contains(&message.from) && nodes.contains(&message.to)
}

fn is_append(message: &Message) -> bool {
    message.get_msg_type() == MessageType::MsgAppend
}

fn last_index(node: &Node) -> u64 {
    node.raft.raft_log.last_index()
}

/// The state machine is in memory, so a node applies its log again after each start.
fn start(id: u64, log: MemStorage) -> raft::Result<Node> {
    let logger = slog::Logger::root(slog::Discard, slog::o!());
    let config = Config {
        max_size_per_msg: MESSAGE_BYTES as u64,
        ..Config::new(id)
    };
    RawNode::new(&config, log, &logger)
}

#[derive(Default)]
struct Group {
    nodes: Vec<Node>,
    sent: Vec<Message>,
    /// Whether the program does not store `LightReady::commit_index`.
    skips_light_commit: bool,
    leaders: BTreeMap<u64, Vec<u64>>,
    applied: BTreeMap<u64, Vec<(u64, u64)>>,
}

impl Group {
    fn new(voters: &[u64], learners: &[u64]) -> Self {
        let log = || MemStorage::new_with_conf_state((voters.to_vec(), learners.to_vec()));
        let nodes = voters
            .iter()
            .chain(learners)
            .map(|&n| start(n, log()).unwrap());
        Self {
            nodes: nodes.collect(),
            ..Self::default()
        }
    }

    fn node(&mut self, n: u64) -> &mut Node {
        &mut self.nodes[n as usize - 1]
    }

    /// Processes one `Ready`, but stops before the step `crash`.
    fn process(&mut self, n: u64, crash: Option<Step>) -> Option<()> {
        let reach = |step| (crash != Some(step)).then_some(());
        let log = self.node(n).store().clone();
        let mut ready = self.node(n).ready();
        self.sent.extend(ready.take_messages());
        reach(Step::StoreSnapshot)?;
        if !ready.snapshot().is_empty() {
            log.wl().apply_snapshot(ready.snapshot().clone()).unwrap();
        }
        reach(Step::StoreEntries)?;
        log.wl().append(ready.entries()).unwrap();
        reach(Step::StoreHardState)?;
        if let Some(hard_state) = ready.hs() {
            log.wl().set_hardstate(hard_state.clone());
        }
        reach(Step::Acknowledge)?;
        self.sent.extend(ready.take_persisted_messages());
        self.apply(n, ready.take_committed_entries());
        let mut light = self.node(n).advance(ready);
        if let Some(index) = light.commit_index().filter(|_| !self.skips_light_commit) {
            log.wl().mut_hard_state().commit = index;
        }
        self.sent.extend(light.take_messages());
        self.apply(n, light.take_committed_entries());
        self.node(n).advance_apply();
        Some(())
    }

    fn apply(&mut self, n: u64, entries: Vec<Entry>) {
        for entry in entries {
            self.applied
                .entry(entry.index)
                .or_default()
                .push((n, entry.term));
            apply_change(self.node(n), &entry);
        }
    }

    fn work(&mut self, n: u64) {
        while self.node(n).has_ready() {
            self.process(n, None);
        }
        if self.node(n).raft.state == StateRole::Leader {
            let term = self.node(n).raft.term;
            let leaders = self.leaders.entry(term).or_default();
            leaders.push(n);
            leaders.dedup();
        }
    }

    fn restart(&mut self, n: u64) -> raft::Result<()> {
        *self.node(n) = start(n, self.node(n).store().clone())?;
        Ok(())
    }

    /// `n` receives these messages together, and crashes before this step of its next `Ready`.
    fn crash(&mut self, n: u64, messages: Vec<Message>, before: Step) -> raft::Result<()> {
        for message in messages.into_iter().filter(|it| it.to == n) {
            drop(self.node(n).step(message));
        }
        self.process(n, Some(before));
        self.restart(n)?;
        self.work(n);
        Ok(())
    }

    /// Delivers the messages that pass, and returns the others. `passes` also sees the receiver.
    fn deliver(&mut self, passes: impl Fn(&Message, &Node) -> bool) -> Vec<Message> {
        let mut rest = Vec::new();
        for _ in 0..100 {
            for message in take(&mut self.sent) {
                let to = message.to;
                if passes(&message, self.node(to)) {
                    drop(self.node(to).step(message));
                    self.work(to);
                } else {
                    rest.push(message);
                }
            }
        }
        rest
    }

    fn campaign(&mut self, n: u64) {
        drop(self.node(n).campaign());
        self.work(n);
    }

    /// Lets `n` campaign among these nodes, and replicate to them. Returns the other messages.
    fn elect(&mut self, n: u64, nodes: &[u64]) -> Vec<Message> {
        let mut rest = Vec::new();
        for _ in 0..3 {
            self.ping(n);
            self.campaign(n);
            rest.extend(self.deliver(|it, _| among(it, nodes)));
        }
        rest
    }

    fn ping(&mut self, n: u64) {
        self.node(n).ping();
        self.work(n);
    }

    /// Proposes a command that fills a whole message.
    fn write(&mut self, n: u64) {
        drop(self.node(n).propose(Vec::new(), vec![0; MESSAGE_BYTES]));
        self.work(n);
    }

    /// 1 proposes to promote these learners. With none, it leaves the joint configuration.
    fn promote(&mut self, learners: &[u64]) -> u64 {
        let mut change = ConfChangeV2::default();
        for &n in learners {
            let mut single = ConfChangeSingle::default();
            single.set_change_type(ConfChangeType::AddNode);
            single.node_id = n;
            change.mut_changes().push(single);
        }
        if learners.len() > 1 {
            change.set_transition(ConfChangeTransition::Explicit);
        }
        drop(self.node(1).propose_conf_change(Vec::new(), change));
        self.work(1);
        last_index(self.node(1))
    }

    fn assert_one_leader_in_each_term(&self) {
        for (term, leaders) in &self.leaders {
            assert!(leaders.len() == 1, "{leaders:?} have led term {term}");
        }
    }

    fn assert_all_apply_the_same(&self) {
        let mut differences = self.applied.clone();
        differences.retain(|_, all| all.iter().any(|it| it.1 != all[0].1));
        assert!(
            differences.is_empty(),
            "index: [(node, term)] = {differences:?}"
        );
    }
}

// --- The log has two changes, but the stored commit index covers neither ---

/// 1 commits a command with the new voters. Then 3 campaigns with an old voter.
fn split(mut group: Group) -> Group {
    group.write(1);
    group.deliver(|it, _| among(it, &[1, 4, 5]));
    group.elect(3, &[2, 3]);
    group
}

#[test]
fn a_crash_between_entries_and_hard_state_does_not_split_the_group() {
    let mut group = Group::new(&[1, 2, 3], &[4, 5]);
    group.elect(1, &[1, 2, 3, 4, 5]);

    // 3 receives the beginning and the end of a joint configuration together.
    group.promote(&[4, 5]);
    let mut late = group.deliver(|it, _| it.to != 3);
    group.promote(&[]);
    late.extend(group.deliver(|it, _| it.to != 3));
    group.crash(3, late, Step::StoreHardState).unwrap();
    split(group).assert_all_apply_the_same();
}

/// 3 crashes during a `Ready` with a snapshot, two single changes and a hard state.
fn crash_while_catching_up(before: Step) -> Group {
    let mut group = Group::new(&[1, 2, 3], &[4, 5]);
    group.elect(1, &[1, 2, 3, 4, 5]);
    (0..3).for_each(|_| group.write(1));
    group.deliver(|it, _| it.to != 3);
    let last = last_index(group.node(1));
    group.node(1).store().wl().compact(last).unwrap();

    // The snapshot waits in a queue of 3 until the next append arrives.
    group.ping(1);
    let mut late = group.deliver(|it, _| it.get_msg_type() != MessageType::MsgSnapshot);
    for n in [4, 5] {
        group.promote(&[n]);
        group.deliver(|it, _| it.to != 3);
    }
    group.node(1).report_snapshot(3, SnapshotStatus::Finish);
    group.ping(1);
    late.extend(group.deliver(|it, _| it.to != 3 || !is_append(it)));
    group.crash(3, late, before).unwrap();
    split(group)
}

#[test]
fn crashes_at_any_other_step_do_not_split_the_group() {
    for step in [Step::StoreSnapshot, Step::StoreEntries, Step::Acknowledge] {
        crash_while_catching_up(step).assert_all_apply_the_same();
    }
}

/// No write is torn here: only a `LightReady` reports the commit of the first change.
#[test]
fn a_founder_does_not_lead_alone_again() {
    let mut group = Group::new(&[1], &[2, 3]);
    group.skips_light_commit = true;
    group.elect(1, &[1, 2, 3]);
    group.promote(&[2]);
    group.deliver(|_, _| true);

    // 1 commits the second change and tells the others, but crashes before the next write.
    group.promote(&[3]);
    let acknowledgements = group.deliver(|it, _| it.to != 1);
    group
        .crash(1, acknowledgements, Step::StoreSnapshot)
        .unwrap();
    group.deliver(|it, _| it.to != 1);

    group.campaign(2);
    group.sent.clear();
    group.elect(2, &[2, 3]);
    group.elect(1, &[1]);
    group.assert_all_apply_the_same();
}

// --- A `LightReady` contains vote requests whose term is not stored ---

#[test]
fn votes_for_a_deferred_campaign_elect_no_second_leader() {
    let mut group = Group::new(&[1, 2, 3], &[4, 5]);
    group.elect(1, &[1, 2, 3, 4, 5]);

    // Only 1 and 4 learn that the joint change is committed, and store its end.
    let joint = group.promote(&[4, 5]);
    group.deliver(|it, to| [1, 4].contains(&it.to) || last_index(to) < joint);
    group.promote(&[]);
    group.write(1);
    let last = last_index(group.node(1));
    group.deliver(|it, _| among(it, &[1, 4]));

    // 4 campaigns directly after a start, and crashes after one complete `Ready`.
    group.restart(4).unwrap();
    group.node(4).raft.campaign(CAMPAIGN_ELECTION);
    group.process(4, None);
    let votes = group.deliver(|it, _| [1, 5].contains(&it.to));
    group.restart(4).unwrap();
    group.work(4);

    // 3 wins term 2 with the old voters. 1 wins term 3, and commits the end.
    group.campaign(3);
    group.deliver(|it, _| among(it, &[2, 3]) && !is_append(it));
    group.elect(1, &[1, 2, 5]);

    // A pre-vote request of 3 gives 4 this commit index, but no new term.
    group.ping(1);
    group.deliver(|it, to| among(it, &[1, 3]) && (it.to == 1 || to.raft.raft_log.committed < last));
    group.node(3).raft.campaign(CAMPAIGN_PRE_ELECTION);
    group.work(3);
    group.deliver(|it, _| it.to == 4);

    group.campaign(4);
    group.sent = votes;
    group.deliver(|it, _| it.to == 4);
    group.assert_one_leader_in_each_term();
}

// --- A crash before the first hard state looks like a damaged disk ---

#[test]
fn a_node_starts_after_a_crash_before_its_first_hard_state() {
    let mut group = Group::new(&[1, 2, 3], &[]);

    // The first election fails. The first message that reaches 3 is an append of term 2.
    group.campaign(1);
    group.sent.clear();
    let mut late = group.elect(1, &[1, 2]);
    late.retain(is_append);
    assert_eq!(group.crash(3, late, Step::StoreHardState), Ok(()));
}

#[test]
fn a_crash_between_a_snapshot_with_entries_and_the_hard_state_does_not_split_the_group() {
    crash_while_catching_up(Step::StoreHardState).assert_all_apply_the_same();
}

// --- The stored hard state does not fit the log ---

fn entry(index: u64, term: u64) -> Entry {
    Entry {
        index,
        term,
        ..Entry::default()
    }
}

/// Returns the log of one of three voters, whose entries have these terms.
fn log_with(terms: &[u64], term: u64, commit: u64) -> MemStorage {
    let log = MemStorage::new_with_conf_state((vec![1, 2, 3], vec![]));
    let entries = (1..).zip(terms).map(|(index, &term)| entry(index, term));
    log.wl().append(&entries.collect::<Vec<_>>()).unwrap();
    log.wl().mut_hard_state().term = term;
    log.wl().mut_hard_state().commit = commit;
    log
}

fn from_2(kind: MessageType, term: u64) -> Message {
    let mut message = Message::default();
    message.set_msg_type(kind);
    (message.from, message.to, message.term) = (2, 1, term);
    message
}

#[test]
fn the_first_ready_stores_a_repaired_hard_state() {
    for (stored, repaired) in [((0, 0), (2, 0)), ((1, 1), (2, 1)), ((1, 5), (2, 5))] {
        let mut node = start(1, log_with(&[1, 2], stored.0, stored.1)).unwrap();
        assert!(node.has_ready());
        drop(node.ready());
        node.step(from_2(MessageType::MsgHeartbeat, repaired.0))
            .unwrap();
        let ready = node.ready();
        assert_eq!(ready.hs().map(|it| (it.term, it.commit)), Some(repaired));
        assert!(ready.must_sync() && ready.messages().is_empty());
        node.advance(ready);
        assert!(!node.has_ready());
    }
}

#[test]
fn a_node_commits_only_entries_of_the_stored_term_if_its_log_ends_before_the_commit_index() {
    for (term, committed) in [(2, 2), (3, 0)] {
        let node = start(1, log_with(&[1, 2], term, 5)).unwrap();
        assert_eq!(node.raft.raft_log.committed, committed);
    }
}

#[test]
fn a_node_with_applied_entries_needs_a_hard_state() {
    let logger = slog::Logger::root(slog::Discard, slog::o!());
    let config = Config {
        applied: 1,
        ..Config::new(1)
    };
    assert!(RawNode::new(&config, log_with(&[2], 0, 0), &logger).is_err());
}

#[test]
fn a_start_commits_applied_entries_only_in_a_log_of_the_stored_term() {
    let logger = slog::Logger::root(slog::Discard, slog::o!());
    let config = Config {
        applied: 2,
        ..Config::new(1)
    };
    let start = |terms, commit| {
        RawNode::new(&config, log_with(terms, 2, commit), &logger)
            .map(|it| it.raft.raft_log.committed)
    };
    assert_eq!(start(&[1, 1, 2], 1), Ok(2));
    assert_eq!(start(&[1, 1, 1], 2), Ok(2));
    for commit in [1, 9] {
        let error = start(&[1, 1, 1], commit).unwrap_err().to_string();
        assert!(error.contains("finish storing the snapshot"), "{error}");
    }
}

#[test]
fn a_hard_state_does_not_commit_the_entries_that_its_ready_replaces() {
    let mut append = from_2(MessageType::MsgAppend, 2);
    (append.index, append.log_term, append.commit) = (1, 1, 2);
    append.mut_entries().push(entry(2, 2));
    let mut install = from_2(MessageType::MsgSnapshot, 2);
    let metadata = install.mut_snapshot().mut_metadata();
    (metadata.index, metadata.term) = (2, 2);
    metadata.mut_conf_state().voters = vec![1, 2, 3];

    for (message, skips_light_commit) in [
        (&append, true),
        (&append, false),
        (&install, true),
        (&install, false),
    ] {
        let log = log_with(&[1, 1, 1], 1, 1);
        let mut group = Group {
            skips_light_commit,
            ..Group::default()
        };
        group.nodes.push(start(1, log.clone()).unwrap());
        group.node(1).step(message.clone()).unwrap();
        group.process(1, None);
        assert_eq!(
            log.rl().hard_state().commit,
            if skips_light_commit { 1 } else { 2 }
        );
        assert_eq!(log.term(2), Ok(2));
        assert_eq!(group.node(1).raft.raft_log.applied, 2);
        group.work(1);
        assert_eq!(log.rl().hard_state().commit, 2);
        assert_eq!(group.node(1).raft.raft_log.applied, 2);
    }
}

#[test]
fn a_ready_repeats_no_hard_state() {
    let log = log_with(&[1], 1, 1);
    let mut node = start(1, log.clone()).unwrap();
    let writes = [(1, 1, true), (2, 2, false), (2, 2, true)].map(|(index, commit, has_entry)| {
        let mut append = from_2(MessageType::MsgAppend, 1);
        (append.index, append.log_term, append.commit) = (index, 1, commit);
        if has_entry {
            append.mut_entries().push(entry(index + 1, 1));
        }
        node.step(append).unwrap();
        let ready = node.ready();
        log.wl().append(ready.entries()).unwrap();
        let write = (ready.hs().map(|it| it.commit), ready.must_sync());
        node.advance_append_async(ready);
        write
    });
    assert_eq!(writes, [(None, true), (Some(2), false), (None, true)]);
}

#[test]
fn a_peer_whose_term_is_behind_its_log_causes_no_error() {
    let mut node = start(1, log_with(&[3], 3, 1)).unwrap();
    let mut request = from_2(MessageType::MsgRequestVote, 2);
    (request.index, request.log_term) = (1, 3);
    assert_eq!(node.step(request), Ok(()));
}

/// raft 0.7 writes such a log if the program skips the commit index of a `LightReady`.
#[test]
fn a_founder_with_two_uncommitted_changes_leads_only_with_its_peers() {
    let mut group = Group::new(&[1], &[2, 3]);
    group.elect(1, &[1, 2, 3]);
    for n in [2, 3] {
        group.promote(&[n]);
        group.deliver(|_, _| true);
    }
    group.node(1).store().wl().mut_hard_state().commit = 0;
    group.restart(1).unwrap();
    group.campaign(1);
    group.write(1);
    assert_eq!(group.node(1).raft.state, StateRole::Candidate);
    group.deliver(|_, _| true);
    assert_eq!(group.applied[&5].len(), 3);
}
