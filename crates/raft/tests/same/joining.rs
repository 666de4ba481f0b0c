//! Small programs for raft 0.7 that process one `Ready` after each membership change, and never
//! repeat a proposal.

use super::items::{change, leader};
use super::node::apply_change;
use super::raft::prelude::*;
use super::raft::storage::MemStorage;
use super::rows::{config, message, settle, single_voter, write};

struct Program {
    node: RawNode<MemStorage>,
    /// One character for each applied entry: `+` for a change, `_` for an empty entry, or its
    /// command.
    applied: String,
    messages: Vec<Message>,
    /// Whether the program neither applies changes nor calls `advance_apply`.
    ignores_changes: bool,
}

impl Program {
    fn of(mut node: RawNode<MemStorage>) -> Self {
        node.campaign().unwrap();
        settle(&mut node);
        Self {
            node,
            applied: String::new(),
            messages: Vec::new(),
            ignores_changes: false,
        }
    }

    fn add(&mut self, id: u64) {
        let change = change(ConfChangeType::AddLearnerNode, id);
        self.node.propose_conf_change(vec![], change).unwrap();
    }

    fn apply(&mut self, entries: &[Entry]) {
        for entry in entries {
            let is_change = entry.get_entry_type() != EntryType::EntryNormal;
            if !self.ignores_changes {
                if let Some(members) = apply_change(&mut self.node, entry) {
                    self.node.store().wl().set_conf_state(members);
                }
            }
            let command = entry.data.first().map_or('_', |&it| char::from(it));
            self.applied.push(if is_change { '+' } else { command });
        }
    }

    fn pass(&mut self) {
        if self.node.has_ready() {
            let ready = self.node.ready();
            write(&mut self.node, &ready);
            self.messages.extend_from_slice(ready.messages());
            self.apply(ready.committed_entries());
            let light = self.node.advance(ready);
            if let Some(commit) = light.commit_index() {
                self.node.store().wl().mut_hard_state().commit = commit;
            }
            self.messages.extend_from_slice(light.messages());
            self.apply(light.committed_entries());
            if !self.ignores_changes {
                self.node.advance_apply();
            }
        }
    }

    fn end(mut self) -> String {
        (0..20).for_each(|_| self.pass());
        let learners = self.node.raft.prs().conf().learners().len();
        format!("{}, {learners} learners", self.applied)
    }
}

pub(crate) fn a_single_voter_adds_a_member_in_each_pass() -> String {
    let (mut program, mut indexes) = (Program::of(single_voter()), Vec::new());
    for id in 2..7 {
        program.node.propose(vec![], b"a".to_vec()).unwrap();
        program.add(id);
        indexes.push(program.node.raft.raft_log.last_index());
        program.pass();
    }
    format!("{indexes:?} {}", program.end())
}

pub(crate) fn the_second_change_of_a_pass_is_dropped() -> String {
    let mut program = Program::of(single_voter());
    for id in [2, 4, 6] {
        program.add(id);
        program.add(id + 1);
        program.node.propose(vec![], b"a".to_vec()).unwrap();
        program.pass();
    }
    program.end()
}

pub(crate) fn the_end_of_a_joint_configuration_moves_no_command() -> String {
    let (mut program, mut joint) = (Program::of(single_voter()), ConfChangeV2::default());
    let mut learner = ConfChangeSingle {
        node_id: 2,
        ..Default::default()
    };
    learner.set_change_type(ConfChangeType::AddLearnerNode);
    joint.mut_changes().push(learner);
    joint.set_transition(ConfChangeTransition::Implicit);
    program.node.propose_conf_change(vec![], joint).unwrap();
    program.pass();
    program.add(3);
    program.node.propose(vec![], b"a".to_vec()).unwrap();
    let index = program.node.raft.raft_log.last_index();
    (0..20).for_each(|_| program.pass());
    let entries = program.node.raft.raft_log.all_entries();
    let entry = entries.iter().find(|it| it.index == index).unwrap();
    let learners = program.node.raft.prs().conf().learners().len();
    format!("{:?}, {learners} learners", entry.get_data())
}

fn stored(index: u64) -> Message {
    Message {
        index,
        ..message(MessageType::MsgAppendResponse, 2, 1)
    }
}

/// Returns a leader of three voters, whose own write has just committed a change.
fn after_own_write() -> Program {
    let mut program = Program::of(leader(&config(1)));
    program.add(4);
    let ready = program.node.ready();
    write(&mut program.node, &ready);
    program.node.step(stored(2)).unwrap();
    let light = program.node.advance(ready);
    program.apply(light.committed_entries());
    program.node.advance_apply();
    program
}

pub(crate) fn a_ready_has_the_entries_around_an_early_change() -> String {
    let mut program = after_own_write();
    program.node.propose(vec![], b"a".to_vec()).unwrap();
    program.add(5);
    program.node.propose(vec![], b"b".to_vec()).unwrap();
    let indexes = Vec::from_iter(program.node.ready().entries().iter().map(|it| it.index));
    format!("{indexes:?} of {}", program.node.raft.raft_log.last_index())
}

pub(crate) fn the_write_of_the_leader_commits_a_change() -> String {
    let mut program = after_own_write();
    program.add(5);
    (0..2).for_each(|_| program.pass());
    program.node.step(stored(3)).unwrap();
    program.end()
}

pub(crate) fn an_ignored_change_blocks_no_command() -> String {
    let mut program = Program::of(single_voter());
    program.ignores_changes = true;
    for id in 2..4 {
        program.add(id);
        program.pass();
    }
    program.node.propose(vec![], b"a".to_vec()).unwrap();
    for _ in 0..100 {
        program.node.tick();
        program.pass();
    }
    format!("{}", program.applied.ends_with('a'))
}

pub(crate) fn a_transfer_loses_no_command_behind_a_change() -> String {
    let mut program = Program::of(single_voter());
    program
        .node
        .propose_conf_change(vec![], change(ConfChangeType::AddNode, 2))
        .unwrap();
    program.pass();
    program.add(3);
    program.node.propose(vec![], b"a".to_vec()).unwrap();
    program.node.transfer_leader(2);
    program.pass();
    let last = program.node.raft.raft_log.all_entries().pop().unwrap();
    format!("{} {:?}", last.index, last.get_data())
}

/// `MemStorage` gives a snapshot its commit index, and the members after the last applied change.
pub(crate) fn a_snapshot_has_the_changes_up_to_its_index() -> String {
    let mut program = Program::of(single_voter());
    program.add(2);
    (0..3).for_each(|_| program.pass());
    program.node.store().wl().compact(2).unwrap();
    program.add(3);
    program.pass();
    let probe = program
        .messages
        .iter()
        .find(|it| it.get_msg_type() == MessageType::MsgAppend);
    let refusal = Message {
        reject: true,
        index: probe.unwrap().index,
        ..message(MessageType::MsgAppendResponse, 2, 1)
    };
    program.node.step(refusal).unwrap();
    for _ in 0..4 {
        program.pass();
        program.node.tick();
        program
            .node
            .step(message(MessageType::MsgHeartbeatResponse, 2, 1))
            .unwrap();
    }
    let sent = program
        .messages
        .iter()
        .find(|it| it.get_msg_type() == MessageType::MsgSnapshot);
    let metadata = sent.unwrap().get_snapshot().get_metadata();
    format!(
        "{} learners at {}",
        metadata.get_conf_state().learners.len(),
        metadata.index
    )
}
