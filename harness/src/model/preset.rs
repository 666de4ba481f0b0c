//! The definition of an exploration: a cluster, its initial steps, and the bounds of the events.
//!
//! Owns the definition. Must not know how the states are explored.

use std::fmt;

use almadia::{ConfState, Config, ConfigBuilder, MembershipChange, MessageKind, NodeId};

/// How soon the writes of a simulated disk become durable, and how soon the node learns of this.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum DiskKind {
    /// Each write becomes durable as soon as the node returns it. Before that, the machine sends
    /// only the messages that do not depend on the write.
    #[default]
    Immediate,
    /// Writes stay pending. They become durable later, in order, one or several at a time. The node
    /// receives a report as soon as a write is durable. A crash keeps any number of the oldest
    /// pending writes.
    Delayed,
    /// Like `Delayed`, but the node does not learn immediately that a write is durable. Before the
    /// node receives this report, the disk can complete further writes.
    LateWord,
}

/// The maximum number of events of each kind in one run. Zero means that such events never happen,
/// unless the description of the field says something else.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Bounds {
    /// The highest term. Events that lead to a higher term are not explored.
    pub max_term: u64,
    /// The maximum number of elections that start independently of the clocks. If
    /// [`ticks`](Self::ticks) is not zero, an election also starts when the clock of a node reaches
    /// its timeout. Such elections do not count.
    pub campaigns: u8,
    /// Commands that are proposed to leaders.
    pub proposals: u8,
    /// The maximum number of membership changes that are proposed to leaders. The changes
    /// themselves are listed in [`Preset::changes`], in order.
    pub changes: u8,
    /// Crashes. A stopped machine may restart at any time.
    pub crashes: u8,
    /// Read requests to any node.
    pub reads: u8,
    /// Requests for leadership transfers.
    pub transfers: u8,
    /// Messages that arrive twice.
    pub duplicates: u8,
    /// The maximum number of heartbeats that leaders send independently of the clocks. If
    /// [`ticks`](Self::ticks) is not zero, leaders also send heartbeats when their clock reaches
    /// the interval. Such heartbeats do not count.
    pub pings: u8,
    /// Ticks on each node. Clocks never differ by more than one tick.
    pub ticks: u8,
    /// The maximum number of undelivered messages, or zero for no limit. While there are more
    /// messages than this maximum, the only possible events are losses of messages.
    pub in_flight: u8,
}

impl fmt::Display for Bounds {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "terms to {}", self.max_term)?;
        let bounds = [
            (self.campaigns, "campaigns"),
            (self.proposals, "proposals"),
            (self.changes, "membership changes"),
            (self.crashes, "crashes"),
            (self.reads, "reads"),
            (self.transfers, "transfers"),
            (self.duplicates, "duplicates"),
            (self.pings, "pings"),
            (self.ticks, "ticks per node"),
            (self.in_flight, "messages in flight"),
        ];
        for (count, what) in bounds {
            if count > 0 {
                write!(f, ", {count} {what}")?;
            }
        }
        Ok(())
    }
}

/// An initial step of a cluster. Initial steps do not count toward the bounds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Opening {
    /// This node starts an election.
    Campaign(NodeId),
    /// The clock of the given node advances by the given number of ticks.
    Tick(NodeId, u8),
    /// This node starts an election. Messages about votes are delivered until the node is the
    /// leader.
    Elect(NodeId),
    /// The command with the given number is proposed to the given leader.
    Propose(NodeId, u8),
    /// The given machines complete all writes, apply all committed entries, and receive all
    /// messages from each other. Messages from and to other machines stay undelivered.
    Settle(Vec<NodeId>),
    /// The messages from one machine to another are delivered. Writes that are pending stay pending
    /// during this step.
    Deliver {
        /// The sender.
        from: NodeId,
        /// The receiver.
        to: NodeId,
    },
    /// All undelivered messages are lost.
    LoseMessages,
}

/// A cluster, its initial steps, and the events to explore.
#[derive(Clone, Debug)]
pub struct Preset {
    /// The name, for command lines and reports.
    pub name: &'static str,
    /// A short description.
    pub about: &'static str,
    /// The machines with their disks, in ascending order of ids. There are at most eight.
    pub machines: Vec<(NodeId, DiskKind)>,
    /// The initial membership.
    pub conf_state: ConfState,
    /// A function that changes the default settings of every node.
    pub configure: fn(ConfigBuilder) -> ConfigBuilder,
    /// The nodes whose state machines may apply entries later. All other nodes apply entries
    /// immediately.
    pub applies_later: Vec<NodeId>,
    /// The membership changes that may be proposed, in this order.
    pub changes: Vec<MembershipChange>,
    /// The initial steps, before the exploration.
    pub opening: Vec<Opening>,
    /// The limits of the explored events.
    pub bounds: Bounds,
    /// The kinds of messages that are always lost.
    pub loses: Vec<MessageKind>,
    /// The nodes that may start an election. An empty list stands for all nodes.
    pub campaigning: Vec<NodeId>,
    /// The nodes that may receive read requests. An empty list stands for all nodes.
    pub reading: Vec<NodeId>,
    /// The nodes that may crash. An empty list stands for all nodes.
    pub crashing: Vec<NodeId>,
    /// The machines that are interchangeable after the initial steps: they differ only in their
    /// ids. The search explores only runs in which the first events on these machines occur in the
    /// order of their ids. All other runs would be the same, except for the ids.
    pub alike: Vec<NodeId>,
}

impl Preset {
    /// Creates a preset of voters with the given disks. No events are possible yet.
    #[must_use]
    pub fn new(name: &'static str, about: &'static str, disks: &[DiskKind]) -> Self {
        let machines: Vec<(NodeId, DiskKind)> = (1..)
            .filter_map(NodeId::new)
            .zip(disks.iter().copied())
            .collect();
        let conf_state = ConfState::of_voters(machines.iter().map(|&(id, _)| id));
        Self {
            name,
            about,
            machines,
            conf_state,
            configure: |builder| builder,
            applies_later: Vec::new(),
            changes: Vec::new(),
            opening: Vec::new(),
            bounds: Bounds::default(),
            loses: Vec::new(),
            campaigning: Vec::new(),
            reading: Vec::new(),
            crashing: Vec::new(),
            alike: Vec::new(),
        }
    }

    /// Returns whether the given machine is a witness.
    pub(super) fn is_witness(&self, id: NodeId) -> bool {
        let config = (self.configure)(Config::builder(id)).build();
        config.is_ok_and(|config| config.witness())
    }

    /// Returns the kind of the given machine's disk.
    pub(super) fn disk(&self, id: NodeId) -> DiskKind {
        let mut machines = self.machines.iter();
        let found = machines.find(|&&(machine, _)| machine == id);
        found.map_or(DiskKind::Immediate, |&(_, disk)| disk)
    }
}
