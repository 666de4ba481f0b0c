//! Clusters for raft 0.7 whose programs apply late, report little, or write to public fields.

use super::node::apply_change;
use super::raft::StateRole;
use super::raft::prelude::*;
use super::raft::storage::MemStorage;

/// How a program reports its applied entries.
#[derive(Clone, Copy, PartialEq)]
enum Report {
    Call,
    Field,
    /// The program applies nothing for now.
    Later,
}

struct Member {
    node: RawNode<MemStorage>,
    report: Report,
    committed: Vec<Entry>,
    commands: String,
}

struct Cluster {
    members: Vec<Member>,
    /// Decides which messages arrive.
    passes: fn(&Message) -> bool,
}

fn start(id: u64, storage: MemStorage) -> Member {
    let config = Config {
        id,
        check_quorum: true,
        pre_vote: true,
        max_size_per_msg: u64::MAX,
        ..Config::default()
    };
    let logger = slog::Logger::root(slog::Discard, slog::o!());
    Member {
        node: RawNode::new(&config, storage, &logger).unwrap(),
        report: Report::Call,
        committed: Vec::new(),
        commands: String::new(),
    }
}

impl Member {
    /// Stores a `Ready`, and reports this only if it has entries.
    fn work(&mut self, messages: &mut Vec<Message>) -> bool {
        let has_ready = self.node.has_ready();
        if has_ready {
            let (mut ready, storage) = (self.node.ready(), self.node.store().clone());
            storage.wl().append(ready.entries()).unwrap();
            if let Some(hard_state) = ready.hs() {
                storage.wl().set_hardstate(hard_state.clone());
            }
            messages.extend(ready.take_messages());
            messages.extend(ready.take_persisted_messages());
            self.committed.extend(ready.take_committed_entries());
            let number = (!ready.entries().is_empty()).then(|| ready.number());
            self.node.advance_append_async(ready);
            number
                .into_iter()
                .for_each(|it| self.node.on_persist_ready(it));
        }
        self.apply() || has_ready
    }

    fn apply(&mut self) -> bool {
        if self.report == Report::Later || self.committed.is_empty() {
            return false;
        }
        for entry in std::mem::take(&mut self.committed) {
            match apply_change(&mut self.node, &entry) {
                Some(members) => self.node.store().wl().set_conf_state(members),
                None => self
                    .commands
                    .extend(entry.data.first().map(|&it| char::from(it))),
            }
            let applied = entry.index.max(self.node.raft.raft_log.applied);
            match self.report {
                Report::Field => self.node.raft.raft_log.applied = applied,
                Report::Call | Report::Later => self.node.advance_apply_to(applied),
            }
        }
        true
    }
}

impl Cluster {
    /// Node 1 leads.
    fn new(voters: u64) -> Self {
        let storage = || MemStorage::new_with_conf_state((Vec::from_iter(1..=voters), vec![]));
        let mut cluster = Self {
            members: (1..=voters).map(|id| start(id, storage())).collect(),
            passes: |_| true,
        };
        cluster.first().campaign().unwrap();
        cluster.run();
        cluster
    }

    fn first(&mut self) -> &mut RawNode<MemStorage> {
        &mut self.members[0].node
    }

    fn run(&mut self) {
        let mut messages = Vec::new();
        while self
            .members
            .iter_mut()
            .map(|it| it.work(&mut messages))
            .max()
            == Some(true)
        {
            for message in messages.drain(..).filter(self.passes) {
                if let Some(member) = self.members.get_mut(message.to as usize - 1) {
                    member.node.step(message).unwrap();
                }
            }
        }
    }

    /// Lets ticks pass for node 1. `before` runs before each of them.
    fn tick(&mut self, ticks: usize, before: impl Fn(&mut RawNode<MemStorage>)) {
        for _ in 0..ticks {
            before(self.first());
            self.first().tick();
            self.run();
        }
    }

    fn add_learner(&mut self, id: u64) {
        let mut change = ConfChange::default();
        change.set_change_type(ConfChangeType::AddLearnerNode);
        change.node_id = id;
        self.first().propose_conf_change(vec![], change).unwrap();
        self.run();
    }

    /// Proposes a command on node 1, and describes the outcome.
    fn outcome(&mut self) -> String {
        let is_accepted = self.first().propose(vec![], b"z".to_vec()).is_ok();
        self.run();
        let leads = |it: &&Member| it.node.raft.state == StateRole::Leader;
        let leader = self.members.iter().find(leads).map(|it| it.node.raft.id);
        let learners = self.first().raft.prs().conf().learners().len();
        let commands = &self.members[self.members.len() - 1].commands;
        format!("{is_accepted}, leader {leader:?}, {learners} learners, commands {commands}")
    }
}

pub(crate) fn votes_need_no_report() -> String {
    Cluster::new(3).outcome()
}

pub(crate) fn a_successor_that_was_not_ready_does_not_take_over_later() -> String {
    let mut cluster = Cluster::new(3);
    cluster.members[2].report = Report::Later;
    cluster.add_learner(4);
    cluster.first().transfer_leader(3);
    cluster.tick(30, |_| {});
    cluster.members[2].report = Report::Call;
    cluster.members[2].apply();
    cluster.outcome()
}

/// Returns the outcome after 30 ticks in which node 1 hears what `passes` allows.
fn after_ticks(passes: fn(&Message) -> bool, before: impl Fn(&mut RawNode<MemStorage>)) -> String {
    let mut cluster = Cluster::new(3);
    cluster.passes = passes;
    cluster.tick(30, before);
    cluster.passes = |_| true;
    cluster.outcome()
}

fn set_active(node: &mut RawNode<MemStorage>, is_active: bool) {
    let members = node.raft.mut_prs().iter_mut();
    members.for_each(|(_, it)| it.recent_active = is_active);
}

pub(crate) fn members_that_are_called_active_keep_a_leader() -> String {
    after_ticks(|_| false, |node| set_active(node, true))
}

pub(crate) fn members_that_are_called_inactive_end_a_leadership() -> String {
    after_ticks(
        |it| it.get_msg_type() != MessageType::MsgRequestPreVote,
        |node| set_active(node, false),
    )
}

pub(crate) fn a_leader_whose_clock_is_reset_stays() -> String {
    after_ticks(|_| false, |node| node.raft.election_elapsed = 0)
}

pub(crate) fn the_clock_of_a_leader_ends_its_transfer() -> String {
    let mut cluster = Cluster::new(3);
    cluster.passes = |it| it.get_msg_type() != MessageType::MsgTimeoutNow;
    cluster.first().transfer_leader(3);
    cluster.tick(1, |node| node.raft.election_elapsed = 100);
    cluster.outcome()
}

pub(crate) fn the_field_of_the_transferee_begins_a_transfer() -> String {
    let mut cluster = Cluster::new(3);
    cluster.passes = |it| it.to != 3;
    cluster.outcome();
    cluster.first().raft.lead_transferee = Some(3);
    let during = cluster.outcome();
    cluster.passes = |_| true;
    cluster.tick(4, |_| {});
    format!("{during}; {:?}", cluster.members[2].node.raft.state)
}

pub(crate) fn the_field_of_the_applied_index_allows_further_changes() -> String {
    let mut cluster = Cluster::new(3);
    cluster.members[0].report = Report::Field;
    (4..6).for_each(|id| cluster.add_learner(id));
    cluster.outcome()
}

pub(crate) fn a_raised_pending_index_blocks_changes() -> String {
    let mut cluster = Cluster::new(3);
    cluster.first().raft.pending_conf_index = u64::MAX;
    cluster.add_learner(4);
    cluster.outcome()
}

pub(crate) fn a_lowered_size_limits_messages() -> String {
    let mut cluster = Cluster::new(3);
    cluster.passes = |it| it.entries.len() < 2;
    cluster.first().raft.max_msg_size = 500;
    (0..3).for_each(|_| cluster.first().propose(vec![], vec![b'x'; 400]).unwrap());
    cluster.run();
    cluster.outcome()
}

pub(crate) fn a_single_voter_leads_after_it_has_reported_old_changes() -> String {
    let mut cluster = Cluster::new(1);
    cluster.add_learner(2);
    let (storage, applied) = (
        cluster.first().store().clone(),
        cluster.first().raft.raft_log.applied,
    );
    cluster.members[0] = start(1, storage);
    cluster.first().advance_apply_to(applied);
    cluster.first().campaign().unwrap();
    cluster.outcome()
}
