//! A library for raft 0.7, which also names the types of `raft-proto` directly.

use raft::storage::MemStorage;
use raft::{Config, RawNode};
use raft_proto::eraftpb::Entry;

/// Commits a command on a single voter. Returns the node, and its committed entries.
pub fn commit(command: &[u8]) -> (RawNode<MemStorage>, Vec<Entry>) {
    let storage = MemStorage::new_with_conf_state((vec![1], vec![]));
    let logger = slog::Logger::root(slog::Discard, slog::o!());
    let mut node = RawNode::new(&Config::new(1), storage, &logger).unwrap();
    node.campaign().unwrap();
    node.propose(vec![], command.to_vec()).unwrap();
    let ready = node.ready();
    node.store().wl().append(ready.entries()).unwrap();
    let committed = node.advance(ready).take_committed_entries();
    (node, committed)
}
