//! Three nodes in one thread, as a user of raft 0.7 writes them.

use super::raft::prelude::*;
use super::raft::storage::MemStorage;

/// The log is made smaller after this number of entries.
const KEPT: u64 = 1000;

struct Node {
    node: RawNode<MemStorage>,
    storage: MemStorage,
    applied: u64,
    /// Up to here, entries were removed from the log.
    removed: u64,
    inbox: Vec<Message>,
}

/// A cluster whose first node leads.
pub(crate) struct Group {
    nodes: [Node; 3],
}

impl Group {
    pub(crate) fn new() -> Self {
        let nodes = [1, 2, 3].map(|id| {
            let config = Config {
                id,
                max_size_per_msg: 1024 * 1024,
                ..Default::default()
            };
            let storage = MemStorage::new_with_conf_state((vec![1, 2, 3], vec![]));
            let logger = slog::Logger::root(slog::Discard, slog::o!());
            Node {
                node: RawNode::new(&config, storage.clone(), &logger).unwrap(),
                storage,
                applied: 0,
                removed: 0,
                inbox: Vec::new(),
            }
        });
        let mut group = Self { nodes };
        group.nodes[0].node.campaign().unwrap();
        group.run();
        group
    }

    /// Proposes commands, and runs until all nodes have applied them.
    pub(crate) fn round(&mut self, commands: usize, bytes: usize) {
        let leader = &mut self.nodes[0];
        let expected = leader.node.raft.raft_log.last_index() + commands as u64;
        for _ in 0..commands {
            leader.node.propose(vec![], vec![7; bytes]).unwrap();
        }
        self.run();
        assert!(self.nodes.iter().all(|node| node.applied == expected));
    }

    fn run(&mut self) {
        loop {
            let mut is_idle = true;
            for at in 0..self.nodes.len() {
                let messages = self.nodes[at].work();
                is_idle &= messages.is_empty();
                for message in messages {
                    self.nodes[message.to as usize - 1].inbox.push(message);
                }
            }
            if is_idle && self.nodes.iter().all(|node| node.inbox.is_empty()) {
                return;
            }
        }
    }
}

impl Node {
    fn work(&mut self) -> Vec<Message> {
        for message in std::mem::take(&mut self.inbox) {
            self.node.step(message).unwrap();
        }
        if !self.node.has_ready() {
            return Vec::new();
        }
        let mut ready = self.node.ready();
        let mut messages = ready.take_messages();
        self.apply(&ready.take_committed_entries());
        let mut storage = self.storage.wl();
        storage.append(ready.entries()).unwrap();
        if let Some(hard_state) = ready.hs() {
            storage.set_hardstate(hard_state.clone());
        }
        drop(storage);
        messages.append(&mut ready.take_persisted_messages());
        let mut light = self.node.advance(ready);
        if let Some(commit) = light.commit_index() {
            self.storage.wl().mut_hard_state().set_commit(commit);
        }
        messages.append(&mut light.take_messages());
        self.apply(&light.take_committed_entries());
        self.node.advance_apply();
        if self.applied - self.removed > KEPT {
            self.removed = self.applied;
            self.storage.wl().compact(self.applied).unwrap();
        }
        messages
    }

    fn apply(&mut self, entries: &[Entry]) {
        if let Some(last) = entries.last() {
            self.applied = last.index;
        }
    }
}
