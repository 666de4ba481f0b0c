//! One machine: a node, its disk and its state machine.
//!
//! Owns the run loop, and the checks that involve only one machine. Must not know other machines,
//! the network or the bounds. So the effect of an input depends only on the machine and the input,
//! and can be computed once and stored.

mod run;
mod watch;

use std::collections::VecDeque;

use almadia::{
    Entries, Entry, HardState, LogId, LogIndex, MemStorage, Membership, Message, NodeId, RawNode,
    RoleKind, Storage, Term,
};

pub(super) use self::run::{Outcome, run};
use crate::digest::Digest;
use crate::disk::Write;
use crate::state_machine::StateMachine;

/// An event on a machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum Input {
    /// The message with this number arrives.
    Receive(u32),
    /// The message with this number is lost.
    Lose(u32),
    /// An election timeout ends.
    Campaign,
    /// A heartbeat timeout ends.
    Ping,
    /// The clock advances by one tick.
    Tick,
    /// The command with this number is proposed.
    Propose(u8),
    /// The preset's membership change with this number is proposed.
    ProposeChange(u8),
    /// The linearizable read with this number is requested.
    Read(u8),
    /// A read is requested that the leader can answer with its lease.
    LeaseRead,
    /// A leadership transfer to this node is requested.
    Transfer(NodeId),
    /// The disk completes the next write, but the node does not receive a report yet.
    Write,
    /// The disk reports to the node that the given number of writes, oldest first, are durable.
    Acknowledge(u8),
    /// The state machine applies the next batch of committed entries.
    Apply,
    /// The process crashes. `kept` is the number of incomplete writes that become durable anyway.
    /// If `unsynced_kept` is true, data that was written without an fsync also becomes durable.
    Crash { kept: u8, unsynced_kept: bool },
    /// The process starts.
    Start,
}

/// An effect of an input on one machine. The checks that involve several machines need these
/// effects.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum Effect {
    /// The node became leader of this term.
    Leads(Term),
    /// The node committed entries up to this index, as the leader of this term and with a quorum of
    /// this membership.
    Commits(Term, LogIndex, Membership),
    /// The read with this number was requested.
    Asks(u8),
    /// The read with this number received this read index.
    Answers(u8, LogIndex),
    /// A lease read received this read index immediately, in the same call.
    AnswersAtOnce(LogIndex),
    /// The read with this number ended without an answer.
    Drops(u8),
    /// All pending reads of this machine are lost, because it crashed.
    Forgets,
}

/// An entry of a log: its id, and a hash of its content.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Place {
    pub(super) id: LogId,
    pub(super) digest: u64,
    is_change: bool,
}

impl Place {
    fn of(entry: &Entry) -> Self {
        Self {
            id: entry.id,
            digest: Digest::of(entry),
            is_change: matches!(entry.payload, almadia::Payload::Change(_)),
        }
    }
}

/// An acknowledgement that a follower sends to a leader. It means that the follower's disk contains
/// the leader's log up to the entry `held`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Claim {
    pub(super) to: NodeId,
    pub(super) term: Term,
    /// The entry on the follower's disk at the acknowledged index.
    pub(super) held: LogId,
}

/// A machine, up or down.
#[derive(Clone, Debug)]
pub(super) struct Machine {
    pub(super) id: NodeId,
    pub(super) is_witness: bool,
    /// The number of starts. It is `None` if the preset has no reads, because only reads depend on
    /// this number.
    incarnation: Option<u32>,
    pub(super) life: Life,
    pub(super) state_machine: StateMachine,
    /// The log, reconstructed from the node's `Ready`s. The last entries may not be durable yet.
    pub(super) log: Vec<Place>,
}

/// Whether the process is running.
#[derive(Clone, Debug)]
pub(super) enum Life {
    Up(Box<Process>),
    /// The process is down. Only the content of the disk remains.
    Down(Box<MemStorage>),
}

/// A running process. The storage of the node is the disk itself, so it contains only completed
/// writes.
#[derive(Clone, Debug)]
pub(super) struct Process {
    pub(super) node: RawNode<MemStorage>,
    /// The writes that have not been reported as durable yet, oldest first.
    writes: VecDeque<Write>,
    /// The number of writes in `writes` that the disk has already completed.
    written: usize,
    /// The newest hard state, if it was written without an fsync. Only its commit index is new. It
    /// was written after everything in `writes`. So a crash that loses one of these writes also
    /// loses this hard state. A crash that keeps all of them may keep or lose it. The next write
    /// that is added to `writes` includes this hard state, and this field becomes `None`.
    unsynced: Option<HardState>,
    /// Committed entries that the state machine has not applied yet.
    to_apply: VecDeque<Entries>,
}

impl Machine {
    pub(super) const fn node(&self) -> Option<&RawNode<MemStorage>> {
        match &self.life {
            Life::Up(process) => Some(&process.node),
            Life::Down(_) => None,
        }
    }

    /// Returns the data that would remain after a crash.
    pub(super) fn disk(&self) -> &MemStorage {
        match &self.life {
            Life::Up(process) => process.node.storage(),
            Life::Down(disk) => disk,
        }
    }

    /// Returns whether the given entry is durable on this machine.
    pub(super) fn has_durable(&self, id: LogId) -> bool {
        self.disk().term(id.index) == Ok(id.term)
    }

    /// Returns the first durable entry of this witness that is not durable on the other machine.
    pub(super) fn first_ahead_of(&self, other: &Self) -> Option<LogId> {
        let entries = self.log.iter().map(|place| place.id);
        let mut durable = entries.filter(|&id| self.has_durable(id));
        durable.find(|&id| !other.has_durable(id))
    }

    /// Returns the entry at the given index.
    pub(super) fn log_at(&self, index: LogIndex) -> Option<Place> {
        let position = usize::try_from(index.0.checked_sub(1)?).ok()?;
        self.log.get(position).copied()
    }

    /// Returns the commit index of the machine.
    pub(super) fn commit_index(&self) -> LogIndex {
        self.node().map_or(LogIndex::ZERO, RawNode::commit_index)
    }

    /// Returns the role and the term of the node, and the durable term.
    pub(super) fn standing(&self) -> (Option<(RoleKind, Term)>, Term) {
        let role = self.node().map(|node| (node.role(), node.current_term()));
        (role, self.disk().hard_state().current_term)
    }

    /// Returns the number of incomplete writes, and the number of completed writes that were not
    /// reported yet.
    pub(super) fn writes(&self) -> (usize, usize) {
        match &self.life {
            Life::Up(process) => (process.writes.len() - process.written, process.written),
            Life::Down(_) => (0, 0),
        }
    }

    /// Returns whether the state machine has entries to apply.
    pub(super) fn has_to_apply(&self) -> bool {
        matches!(&self.life, Life::Up(process) if !process.to_apply.is_empty())
    }

    /// Returns whether the machine has data that was written without an fsync. A crash can keep or
    /// lose this data.
    pub(super) fn has_unsynced(&self) -> bool {
        let commit = self.disk().hard_state().committed();
        self.state_machine.applied_index() > LogIndex::ZERO || self.commit_index() > commit
    }

    /// Returns the match index of each peer, if this machine is the leader. Omits match indexes of
    /// zero.
    pub(super) fn matches(&self) -> Vec<(NodeId, LogIndex)> {
        let Some(node) = self.node().filter(|_| self.leads()) else {
            return Vec::new();
        };
        let members = node.membership().members().into_iter();
        let matches = members.filter_map(|id| Some((id, node.progress(id)?.match_index())));
        matches
            .filter(|&(_, index)| index > LogIndex::ZERO)
            .collect()
    }

    pub(super) fn leads(&self) -> bool {
        self.node()
            .is_some_and(|node| node.role() == RoleKind::Leader)
    }
}

/// Returns the log on a disk.
fn log_of(disk: &MemStorage) -> Vec<Place> {
    let last = disk.last_index().unwrap_or_default();
    let request =
        almadia::EntriesRequest::new(LogIndex(1), last, u64::MAX, almadia::Purpose::Apply);
    let entries: Entries = disk.entries(&request).unwrap_or_default();
    entries.iter().map(Place::of).collect()
}

/// Describes a message for the list of steps.
pub(super) fn describe(message: &Message) -> String {
    format!(
        "{:?} from {} in term {}",
        message.body, message.from, message.term
    )
}

/// Returns whether the nodes for which `is_among` returns true are a majority of the voters. In a
/// joint membership, they must be a majority in both configurations. Does not use the core's own
/// function, because that function is also tested here.
pub(super) fn has_quorum(membership: &Membership, is_among: impl Fn(NodeId) -> bool) -> bool {
    let is_majority = |voters: &[NodeId]| {
        let count = voters.iter().filter(|&&voter| is_among(voter)).count();
        voters.is_empty() || count * 2 > voters.len()
    };
    is_majority(membership.incoming()) && is_majority(membership.outgoing())
}
