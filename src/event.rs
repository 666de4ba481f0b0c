//! Events that a node reports to one observer.
//!
//! Owns [`Event`], [`Observer`], and the type in which a node stores its observer. `event/slog.rs`
//! and `event/tracing.rs` contain loggers and their formats. The protocol does not depend on
//! events, so an observer is optional.

#[cfg(feature = "slog")]
mod slog;
#[cfg(feature = "tracing")]
mod tracing;

use alloc::boxed::Box;
use alloc::sync::Arc;
use core::fmt;
use core::hash::{Hash, Hasher};

#[cfg(feature = "slog")]
pub use self::slog::SlogObserver;
#[cfg(feature = "tracing")]
pub use self::tracing::TracingObserver;
use crate::error::{CampaignError, Halted, StepError, TransferOutcome};
use crate::membership::Membership;
use crate::message::MessageKind;
use crate::status::RoleKind;
use crate::types::{LogId, LogIndex, NodeId, Term};

/// An important event on a node, for example a change of its role. Your program can write each
/// event to its log file. A new entry in the Raft log is not an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Event<'a> {
    /// The node has a new role, or the same role in a new term.
    RoleChanged {
        /// The new role.
        role: RoleKind,
        /// The current term.
        term: Term,
    },
    /// The node has learned which node leads the current term.
    LeaderFound {
        /// The leader.
        leader: NodeId,
        /// The term of the leader.
        term: Term,
    },
    /// The election timeout has passed, but the node is not allowed to campaign. The value is the
    /// reason.
    CampaignRefused(&'a CampaignError),
    /// This leader has not heard from a quorum for an election timeout, and steps down.
    QuorumLost {
        /// The term of the leader.
        term: Term,
    },
    /// The node has removed uncommitted entries that differ from the log of its leader.
    LogTruncated {
        /// The last entry that was kept.
        kept: LogIndex,
    },
    /// A peer rejects an entry that it had acknowledged before.
    ///
    /// If the transport delivers messages in order, the disk of the peer has lost data. Remove the
    /// peer from the group, and add it again with an empty disk and a new id.
    ///
    /// This is necessary although the leader sends the lost entries again. The peer may have
    /// forgotten a vote, and the group may already have lost committed entries.
    ///
    /// If the transport can reorder messages, the rejection can also be a delayed message from a
    /// healthy peer.
    AcknowledgedEntryLost {
        /// The peer.
        peer: NodeId,
        /// The last entry that the peer has acknowledged.
        acknowledged: LogIndex,
    },
    /// This leader has sent a snapshot to a peer.
    SnapshotSent {
        /// The receiver.
        peer: NodeId,
        /// The last entry that the snapshot contains.
        last_included: LogId,
    },
    /// The node has accepted a snapshot from the leader. The snapshot will replace the node's log.
    SnapshotAccepted {
        /// The last entry that the snapshot contains.
        last_included: LogId,
    },
    /// The node uses a new membership, because it has applied a change or restored a snapshot.
    MembershipChanged(&'a Membership),
    /// A membership change was reported as applied an election timeout ago, but
    /// [`RawNode::apply_conf_change`](crate::RawNode::apply_conf_change) was not called for it.
    ///
    /// Until you call this method, the node uses an outdated membership. During this time, it
    /// proposes no further change and does not campaign. Call the method even if you want to reject
    /// the change.
    ChangeOverdue {
        /// The entry that contains the change.
        index: LogIndex,
    },
    /// A leader transfer that was requested on this node has ended.
    TransferEnded(&'a TransferOutcome),
    /// This leader has asked another node to take over. It has also stepped down, except with
    /// [`Config::lead_until_replaced`](crate::Config::lead_until_replaced).
    HandedOver {
        /// The other node.
        successor: NodeId,
    },
    /// The node has rejected a message.
    MessageRefused {
        /// The sender.
        from: NodeId,
        /// The kind of the message.
        kind: MessageKind,
        /// The reason.
        error: &'a StepError,
    },
    /// The node has stopped permanently.
    Halted(&'a Halted),
    /// A peer has received no entries for 50 election timeouts, although it answers. The leader
    /// sends it no entries, because a snapshot for this peer is still on its way.
    ///
    /// The transport may have lost the snapshot without a report. Call
    /// [`RawNode::report_snapshot`](crate::RawNode::report_snapshot) for each snapshot.
    SnapshotNotReported {
        /// The peer.
        peer: NodeId,
    },
}

/// A receiver for the events of a node. It must return quickly, because the node waits for it.
pub trait Observer: Send + Sync {
    /// Receives one event of the node with this id.
    fn on_event(&self, node: NodeId, event: &Event<'_>);
}

/// The observer of a node, if it has one. Clones of a node share the observer, and comparisons of
/// nodes ignore it.
#[derive(Clone, Default)]
pub(crate) struct ObserverHandle(Option<Box<Arc<dyn Observer>>>);

impl ObserverHandle {
    /// Stores this observer in a box. So a node without an observer is smaller: it reserves only
    /// one word for the box, instead of two words for the `Arc`.
    pub(crate) fn by(observer: Arc<dyn Observer>) -> Self {
        Self(Some(Box::new(observer)))
    }

    /// Passes the event to the observer, if there is one.
    #[inline]
    pub(crate) fn on_event(&self, node: NodeId, event: &Event<'_>) {
        if let Some(observer) = &self.0 {
            observer.on_event(node, event);
        }
    }
}

impl fmt::Debug for ObserverHandle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.0.is_some() {
            "observed"
        } else {
            "not observed"
        })
    }
}

impl PartialEq for ObserverHandle {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for ObserverHandle {}

impl Hash for ObserverHandle {
    fn hash<H: Hasher>(&self, _: &mut H) {}
}
