//! Schedules that combine membership changes with crashes and delayed messages.
//!
//! Owns the group in which they run. A step that a correct node refuses is skipped, so that the
//! same schedule shows the damage if a rule is missing. `rules.rs` tests the rules themselves.

mod pending_changes;
mod rules;
mod schedules;

use std::collections::BTreeMap;
use std::mem::take;

use almadia::{
    Applied, Body, ConfState, Config, ConfigBuilder, LogId, LogIndex, MemStorage, MemberChange,
    MembershipChange, Message, NodeId, Payload, RawNode, RoleKind, StepError, Term,
};

use crate::common::nodes::{Node, id};

/// After this time, every election timeout has passed.
const LONG: usize = 40;

fn among(message: &Message, nodes: &[u64]) -> bool {
    nodes.contains(&message.from.get()) && nodes.contains(&message.to.get())
}

fn is_append(message: &Message) -> bool {
    matches!(message.body, Body::AppendEntries(_))
}

fn add(nodes: &[u64]) -> MembershipChange {
    MembershipChange::of(nodes.iter().map(|&n| MemberChange::AddVoter(id(n))))
}

fn remove(nodes: &[u64]) -> MembershipChange {
    MembershipChange::of(nodes.iter().map(|&n| MemberChange::Remove(id(n))))
}

struct Member {
    node: Node,
    settings: ConfigBuilder,
    /// The log after the last fsync.
    synced: MemStorage,
    /// The state machine: its last entry, and the membership there.
    state: Applied,
    /// The member writes in the background, and no write ends before its next crash.
    disk_hangs: bool,
}

#[derive(Default)]
struct Group {
    members: Vec<Member>,
    first_members: ConfState,
    sent: Vec<Message>,
    leaders: BTreeMap<Term, Vec<NodeId>>,
    applied: BTreeMap<LogIndex, Vec<(NodeId, Term)>>,
    errors: Vec<StepError>,
}

impl Group {
    /// Starts a group with the default settings and the leader 1.
    fn new(voters: &[u64], learners: &[u64]) -> Self {
        Self::with(voters, learners, |n| Config::builder(id(n)))
    }

    fn with(voters: &[u64], learners: &[u64], settings: fn(u64) -> ConfigBuilder) -> Self {
        let mut group = Self::default();
        group.first_members.voters = voters.iter().copied().map(id).collect();
        group.first_members.learners = learners.iter().copied().map(id).collect();
        let mut log = MemStorage::new();
        log.set_first_members(group.first_members.clone());
        for &n in voters.iter().chain(learners) {
            group.members.push(Member {
                node: RawNode::new(settings(n).build().unwrap(), log.clone()).unwrap(),
                settings: settings(n),
                synced: log.clone(),
                state: Applied::empty(group.first_members.clone()),
                disk_hangs: false,
            });
        }
        group.time_out(1);
        group.deliver(|_, _| true);
        group
    }

    fn member(&mut self, n: u64) -> &mut Member {
        &mut self.members[n as usize - 1]
    }

    fn node(&mut self, n: u64) -> &mut Node {
        &mut self.member(n).node
    }

    /// The run loop. Records who leads, and what is applied.
    fn work(&mut self, n: u64) {
        let member = &mut self.members[n as usize - 1];
        let node = &mut member.node;
        while let Some(mut ready) = node.ready().unwrap() {
            self.sent.append(&mut ready.messages);
            if !member.disk_hangs {
                for run in take(&mut ready.entries) {
                    node.storage_mut().append(run).unwrap();
                }
                if let Some(hard_state) = ready.hard_state {
                    node.storage_mut().set_hard_state(hard_state);
                }
                if ready.must_sync {
                    member.synced = node.storage().clone();
                }
                self.sent.append(&mut ready.messages_after_persist);
                node.persisted(ready.number).unwrap();
            }
            for entry in ready.committed_entries.iter().flatten() {
                if let Payload::Change(change) = &entry.payload {
                    node.apply_conf_change(change).unwrap();
                }
                member.state.advance(entry).unwrap();
                let others = self.applied.entry(entry.id.index).or_default();
                others.push((id(n), entry.id.term));
            }
            if let Some(index) = ready.applies_to() {
                node.applied(index).unwrap();
            }
        }
        if node.role() == RoleKind::Leader {
            let leaders = self.leaders.entry(node.current_term()).or_default();
            leaders.push(id(n));
            leaders.dedup();
        }
    }

    /// Delivers the messages that pass, and returns the others. `passes` also sees the receiver.
    fn deliver(&mut self, passes: impl Fn(&Message, &Node) -> bool) -> Vec<Message> {
        let mut rest = Vec::new();
        for _ in 0..100 {
            for message in take(&mut self.sent) {
                let to = message.to.get();
                if passes(&message, self.node(to)) {
                    let result = self.node(to).step(message);
                    self.errors.extend(result.err());
                    self.work(to);
                } else {
                    rest.push(message);
                }
            }
        }
        rest
    }

    /// Delivers delayed messages to `n`. Its answers are lost.
    fn deliver_late(&mut self, n: u64, messages: Vec<Message>) {
        self.sent.extend(messages);
        self.deliver(|it, _| it.to == id(n));
    }

    fn tick(&mut self, n: u64) {
        self.node(n).tick().unwrap();
        self.work(n);
    }

    /// Lets time pass on `n` until it asks for pre-votes.
    fn time_out(&mut self, n: u64) {
        for _ in 0..LONG {
            self.sent.clear();
            self.tick(n);
            if self
                .sent
                .iter()
                .any(|it| matches!(it.body, Body::PreVote(_)))
            {
                return;
            }
        }
    }

    /// These nodes hear nothing until they have no leader.
    fn isolate(&mut self, nodes: &[u64]) {
        nodes.iter().for_each(|&n| self.time_out(n));
        self.sent.clear();
    }

    /// Lets `n` campaign among these nodes. Returns its first appends, and does not deliver them.
    fn elect(&mut self, n: u64, nodes: &[u64]) -> Vec<Message> {
        self.isolate(nodes);
        for _ in 0..3 {
            self.time_out(n);
            let rest = self.deliver(|it, _| among(it, nodes) && !is_append(it));
            if self.node(n).role() == RoleKind::Leader {
                return rest.into_iter().filter(is_append).collect();
            }
        }
        Vec::new()
    }

    fn replicate(&mut self, leader: u64, nodes: &[u64]) {
        self.tick(leader);
        self.deliver(|it, _| among(it, nodes));
    }

    /// Replicates to `n` until its log has this entry. Returns the later messages.
    fn replicate_until(&mut self, leader: u64, n: u64, last: LogId) -> Vec<Message> {
        self.tick(leader);
        self.deliver(|it, to| among(it, &[leader, n]) && (it.to != id(n) || to.last_log() != last))
    }

    /// Proposes a command that fills a whole message.
    fn write(&mut self, n: u64) -> LogId {
        let size = self.node(n).config().max_message_bytes() as usize;
        let entry = self.node(n).propose("", vec![0; size]);
        self.work(n);
        entry.unwrap_or_default()
    }

    fn change(&mut self, n: u64, change: MembershipChange) -> LogId {
        let entry = self.node(n).propose_conf_change("", change);
        self.work(n);
        entry.unwrap_or_default()
    }

    /// Restarts `n` from its synced log and its state machine.
    fn crash(&mut self, n: u64) {
        let member = self.member(n);
        let log = member.synced.clone();
        let config = member.settings.clone().applied(member.state.clone());
        member.node = RawNode::new(config.build().unwrap(), log).unwrap();
        member.disk_hangs = false;
        self.work(n);
    }

    /// Restarts a member whose state machine is only in memory.
    fn crash_and_replay(&mut self, n: u64) {
        self.member(n).state = Applied::empty(self.first_members.clone());
        self.crash(n);
    }

    /// Restarts such a member from a log that has lost its commit index.
    fn lose_commit(&mut self, n: u64) {
        let log = &mut self.member(n).synced;
        log.set_hard_state(almadia::HardState {
            commit_index: LogIndex::ZERO,
            ..log.hard_state()
        });
        self.crash_and_replay(n);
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

    fn assert_elects_a_leader(&mut self, nodes: &[u64]) {
        for &n in nodes.iter().cycle().take(100 * LONG) {
            self.replicate(n, nodes);
            if self.node(n).role() == RoleKind::Leader {
                return;
            }
        }
        panic!("{nodes:?} elect no leader");
    }
}
