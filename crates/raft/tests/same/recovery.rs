//! Small programs for raft 0.7 that catch up after a crash without their node, or recover from the
//! loss of a majority.

use std::sync::{Arc, Mutex};

use super::items::{change, leader};
use super::raft::prelude::*;
use super::raft::storage::MemStorage;
use super::rows::{config, entry, follower, message, outcome, settle, start};

type Node = RawNode<MemStorage>;

/// Returns a storage with 6 entries, of which the first ones are committed.
fn log(voters: &[u64], commit: u64) -> MemStorage {
    let storage = MemStorage::new_with_conf_state((voters.to_vec(), vec![]));
    let entries = Vec::from_iter((1..=6).map(|index| entry(index, 1)));
    storage.wl().append(&entries).unwrap();
    storage.wl().mut_hard_state().set_term(1);
    storage.wl().mut_hard_state().set_commit(commit);
    storage
}

fn start_after(applied: u64, storage: MemStorage) -> Node {
    let config = Config {
        applied,
        ..config(1)
    };
    start(&config, storage).unwrap()
}

fn committed(node: &mut Node) -> Vec<u64> {
    settle(node).1.iter().map(|it| it.index).collect()
}

pub(crate) fn the_log_is_compacted_before_the_first_ready() -> String {
    let all = [2, 3, 5, 6].map(|first| {
        let mut node = start_after(1, log(&[1, 2, 3], 6));
        node.store().wl().compact(first).unwrap();
        committed(&mut node)
    });
    format!("{all:?}")
}

pub(crate) fn the_log_is_compacted_beyond_the_commit_index() -> String {
    let mut node = start_after(1, log(&[1, 2, 3], 3));
    node.store().wl().compact(6).unwrap();
    let before = committed(&mut node);
    let mut heartbeat = message(MessageType::MsgHeartbeat, 2, 1);
    heartbeat.commit = 6;
    node.step(heartbeat).unwrap();
    format!("{before:?} {:?}", committed(&mut node))
}

pub(crate) fn a_node_leads_after_it_has_applied_and_removed_a_change() -> String {
    let storage = log(&[1, 2], 6);
    let mut entries = Vec::from_iter((3..=6).map(|index| entry(index, 1)));
    let removal = change(ConfChangeType::RemoveNode, 2);
    entries[0].set_entry_type(EntryType::EntryConfChange);
    // The encoded removal of node 2.
    entries[0].data = vec![16, 1, 24, 2].into();
    storage.wl().append(&entries).unwrap();
    let mut node = start_after(1, storage);
    node.apply_conf_change(&removal).unwrap();
    node.store().wl().compact(6).unwrap();
    let before = committed(&mut node);
    node.campaign().unwrap();
    format!(
        "{before:?} {:?} {:?}",
        committed(&mut node),
        node.raft.state
    )
}

pub(crate) fn more_is_applied_than_stored() -> String {
    let config = Config {
        applied: 8,
        ..config(1)
    };
    outcome(|| super::rows::name(start(&config, log(&[1, 2, 3], 6))))
}

pub(crate) fn a_leader_commits_without_its_majority() -> String {
    let mut node = leader(&config(1));
    (0..2).for_each(|_| node.propose(vec![], vec![1]).unwrap());
    let before = committed(&mut node);
    node.raft.raft_log.committed = 3;
    let has_ready = node.has_ready();
    let (after, stored) = (committed(&mut node), node.store().rl().hard_state().commit);
    format!("{before:?} {has_ready} {after:?} {stored}")
}

pub(crate) fn a_leader_commits_entries_that_it_has_not_stored() -> String {
    let mut node = leader(&config(1));
    node.propose(vec![], vec![1]).unwrap();
    settle(&mut node);
    node.propose(vec![], vec![1]).unwrap();
    node.raft.raft_log.committed = 3;
    format!("{:?}", committed(&mut node))
}

pub(crate) fn a_follower_commits_without_its_leader() -> String {
    let mut node = follower(&config(1));
    let mut append = message(MessageType::MsgAppend, 2, 1);
    append.mut_entries().push(entry(1, 1));
    node.step(append).unwrap();
    settle(&mut node);
    node.raft.raft_log.committed = 1;
    node.tick();
    format!(
        "{:?} {}",
        committed(&mut node),
        node.raft.raft_log.committed
    )
}

struct Warnings(Arc<Mutex<Vec<String>>>);

impl slog::Drain for Warnings {
    type Ok = ();
    type Err = slog::Never;

    fn log(&self, record: &slog::Record<'_>, _: &slog::OwnedKVList) -> Result<(), slog::Never> {
        if record.level() == slog::Level::Warning {
            self.0.lock().unwrap().push(record.msg().to_string());
        }
        Ok(())
    }
}

pub(crate) fn a_raised_commit_index_is_logged() -> String {
    let warnings = Arc::new(Mutex::new(Vec::new()));
    let logger = slog::Logger::root(Warnings(Arc::clone(&warnings)), slog::o!());
    let mut node = RawNode::new(&config(1), log(&[1, 2, 3], 0), &logger).unwrap();
    node.campaign().unwrap();
    settle(&mut node);
    node.step(message(MessageType::MsgRequestVoteResponse, 2, 2))
        .unwrap();
    settle(&mut node);
    node.raft.raft_log.committed = 7;
    assert_eq!(committed(&mut node).len(), 7);
    warnings.lock().unwrap().concat()
}
