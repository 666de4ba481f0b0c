//! The simulated clients of each node. They write and read values.
//!
//! Owns the matching of each result to its request. The requests and their results form a history.
//! Must not check whether this history is possible, because `history.rs` does that.
//!
//! A client sends its write to one node. The write ends when this node applies the entry. A read is
//! also sent to one node. The client reads the state machine as soon as the node returns the read.
//! Only with raft-rs, it first waits until the read index is applied. If the node stops, its
//! clients receive no more results.

use std::collections::BTreeMap;

use almadia::{Bytes, LogId, LogIndex, ReadState};

use super::history::{History, Moment};
use crate::embedder::{Machine, register_of};
use crate::output::Batch;
use crate::state_machine::StateMachine;
use crate::violation::Impossible;

/// A read that has received its read index, and waits until the node has applied that index.
#[derive(Clone, Copy, Debug)]
struct Indexed {
    read_index: LogIndex,
    register: usize,
    began: Moment,
}

/// A read that has not received its read index yet.
#[derive(Clone, Debug)]
struct Asked {
    context: Bytes,
    began: Moment,
    /// Whether this read was always the only waiting read with its context. Otherwise, a result
    /// with this context could belong to another read, so the checker ignores the result.
    is_alone: bool,
}

/// The clients of one node.
#[derive(Clone, Debug, Default)]
struct AtNode {
    writes: BTreeMap<LogId, u64>,
    /// Reads that have not received their read index yet, oldest first.
    asked: Vec<Asked>,
    indexed: Vec<Indexed>,
    is_silent: bool,
}

/// All clients, and the history of their reads and writes.
#[derive(Clone, Debug)]
pub(super) struct Clients {
    nodes: Vec<AtNode>,
    history: History,
}

impl Clients {
    pub(super) fn new(nodes: usize) -> Self {
        Self {
            nodes: vec![AtNode::default(); nodes],
            history: History::default(),
        }
    }

    pub(super) fn add_node(&mut self) {
        self.nodes.push(AtNode::default());
    }

    /// Forgets all clients of a node that was restarted. `is_silent` is true if the node now runs
    /// raft-rs. Such a node can drop a read without a report, so the client would wait forever. To
    /// prevent this, the next read with the same context replaces the waiting read, which counts as
    /// dropped.
    pub(super) fn forget(&mut self, at: usize, is_silent: bool) {
        self.nodes[at] = AtNode {
            is_silent,
            ..AtNode::default()
        };
    }

    pub(super) fn write_begins(&mut self, value: u64) {
        self.history.write_begins(value);
    }

    /// Notes that the node rejected the write of the given value.
    pub(super) fn write_refused(&mut self, value: u64) {
        self.history.write_refused(value);
    }

    /// Notes that the node accepted the write of `value`, and appended it to the log at position
    /// `id`.
    pub(super) fn write_taken(&mut self, at: usize, id: LogId, value: u64) {
        self.nodes[at].writes.insert(id, value);
    }

    /// Notes that the node has applied the given entry.
    pub(super) fn applied(&mut self, at: usize, id: LogId) {
        if let Some(value) = self.nodes[at].writes.remove(&id) {
            self.history.write_ends(value);
        }
    }

    pub(super) fn read_begins(&mut self, at: usize, context: Bytes) {
        let began = self.history.moment();
        let mut is_alone = true;
        if self.nodes[at].is_silent {
            self.nodes[at].asked.retain(|it| it.context != context);
        }
        for other in &mut self.nodes[at].asked {
            if other.context == context {
                other.is_alone = false;
                is_alone = false;
            }
        }
        self.nodes[at].asked.push(Asked {
            context,
            began,
            is_alone,
        });
    }

    /// Forgets the last requested read, because the node rejected it.
    pub(super) fn read_refused(&mut self, at: usize) {
        self.nodes[at].asked.pop();
    }

    /// Processes the read results in a batch.
    pub(super) fn on_ready(&mut self, at: usize, batch: &Batch) {
        for ReadState { context, outcome } in &batch.read_states {
            let node = &mut self.nodes[at];
            let is_asked = |asked: &Asked| asked.context == context;
            let Some(position) = node.asked.iter().position(is_asked) else {
                continue;
            };
            let Asked {
                began, is_alone, ..
            } = node.asked.remove(position);
            if !is_alone {
                continue;
            }
            let number = context
                .first_chunk()
                .map(|bytes| u64::from_be_bytes(*bytes));
            if let (Ok(read_index), Some(number)) = (*outcome, number) {
                node.indexed.push(Indexed {
                    read_index,
                    register: register_of(number),
                    began,
                });
            }
        }
    }

    /// Completes the returned reads. Those of raft-rs wait until their index is applied.
    pub(super) fn serve<M: Machine>(
        &mut self,
        at: usize,
        machine: &StateMachine<M>,
    ) -> Result<(), Impossible> {
        let applied = machine.applied_index();
        let node = &mut self.nodes[at];
        let waits = node.is_silent;
        let (due, waiting) = node
            .indexed
            .drain(..)
            .partition(|read| !waits || read.read_index <= applied);
        node.indexed = waiting;
        let due: Vec<Indexed> = due;
        due.iter().try_for_each(|read| {
            let Some(value) = machine.machine().register(read.register) else {
                return Ok(());
            };
            self.history.read(read.register, read.began, value)
        })
    }

    pub(super) fn check(&self) -> Result<(), Impossible> {
        self.history.check()
    }
}
