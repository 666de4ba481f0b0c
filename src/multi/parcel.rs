//! What the sets of two machines send to each other.
//!
//! Owns [`Parcel`] and its parts. `almadia-proto` converts a parcel to bytes and back.

use alloc::vec::Vec;

use super::ids::{GroupId, MachineId};
use crate::message::Message;
use crate::types::{LogIndex, NodeId, Term};

/// The messages of all groups from one set to that of another machine. A set sends one at each tick,
/// even without content, as the heartbeat of its machine.
///
/// Send the parcels for a machine in their order, on one connection. The transport may lose,
/// duplicate and reorder them, but each such fault costs a visit to the groups of this link. The set
/// limits the entries on their way, so drop parcels only while the connection is down.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Parcel {
    /// [`Settings::cluster`](super::Settings::cluster) of the sender.
    pub cluster: u64,
    /// The sender.
    pub from: MachineId,
    /// The receiver.
    pub to: MachineId,
    /// The [start](super::SharedLog::start) of the sender. It shows even a quick restart.
    pub start: u32,
    /// Counts the parcels to this receiver since that start, from 1. A gap shows a loss.
    pub number: u64,
    /// The size of all entries in these parcels, including this one.
    pub sent_bytes: u64,
    /// How far the sender has stored the parcels of the receiver.
    pub receipt: Receipt,
    /// The messages, each with its group.
    pub contents: Vec<(GroupId, Content)>,
}

/// The [`start`](Parcel::start) and the [`sent_bytes`](Parcel::sent_bytes) of an earlier parcel in
/// the other direction. Its entries are durable or lost.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Receipt {
    /// The start of that parcel's sender.
    pub start: u32,
    /// The size of its entries, and of all earlier ones.
    pub bytes: u64,
}

/// One message in a [`Parcel`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Content {
    /// A message of Raft.
    Message(Message),
    /// A message about the sleep or the life of a replica.
    Signal(Signal),
}

/// A message between two replicas that their sets handle.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Signal {
    /// The sender.
    pub from: NodeId,
    /// The receiver. [`SignalKind::Ask`] is for any replica on its machine.
    pub to: NodeId,
    /// The term of the leader that the signal concerns, or zero.
    pub term: Term,
    /// The meaning.
    pub kind: SignalKind,
}

/// The meaning of a [`Signal`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SignalKind {
    /// The last heartbeat of a leader. The follower relies on the heartbeats of the leader's machine
    /// from now on.
    Sleep {
        /// As in a [`Heartbeat`](crate::Heartbeat).
        leader_commit: LogIndex,
    },
    /// The sender does not lead the receiver in this term, or no longer.
    Resigned,
    /// The sender has not heard from a leader. With a term, it takes the receiver for that leader.
    Ask,
    /// The receiver is no longer a member, and a majority knows this.
    Removed,
    /// The sender still fetches the snapshot of the receiver.
    Fetching,
}

impl Content {
    /// Returns the sender and the receiver.
    pub(super) const fn ends(&self) -> (NodeId, NodeId) {
        match self {
            Self::Message(it) => (it.from, it.to),
            Self::Signal(it) => (it.from, it.to),
        }
    }
}
