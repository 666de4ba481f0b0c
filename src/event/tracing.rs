//! Events as records of the `tracing` crate.
//!
//! Owns the levels, texts and fields of these records. Does not know why an event happens.

use tracing::{error, info, warn};

use super::{Event, Observer};
use crate::types::NodeId;

/// An observer that passes every [`Event`] to the current subscriber of the `tracing` crate.
/// (Feature `tracing`.)
///
/// | level | events |
/// |---|---|
/// | `ERROR` | the node has stopped, or the run loop has skipped a `Ready` |
/// | `WARN` | a message was rejected, a leader has lost its quorum, a peer has lost an entry, the state machine is behind the log, or a required call is missing |
/// | `INFO` | all others |
///
/// The target of each record is `almadia`, so you can filter the records with `almadia=warn`. Each
/// record has the field `node`. Some records also have fields such as `term` or `peer`.
///
/// ```
/// use std::sync::Arc;
///
/// use almadia::{Config, MemStorage, NodeId, RawNode, TracingObserver};
///
/// # fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let id = NodeId::new(1).ok_or("node ids start at 1")?;
/// let storage = MemStorage::with_voters([id]);
/// let node = RawNode::with_observer(Config::new(id), storage, Arc::new(TracingObserver::new()))?;
/// # drop(node);
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Copy, Debug, Default)]
#[non_exhaustive]
pub struct TracingObserver;

impl TracingObserver {
    /// Creates an observer. It has no settings.
    #[must_use]
    pub const fn new() -> Self {
        Self
    }
}

impl Observer for TracingObserver {
    fn on_event(&self, node: NodeId, event: &Event<'_>) {
        /// Creates a record with the target `almadia` and the field `node`, which all records have.
        macro_rules! record {
            ($level:ident, $($rest:tt)+) => {
                $level!(target: "almadia", node = node.get(), $($rest)+)
            };
        }
        match *event {
            Event::RoleChanged { role, term } => record!(info, term = term.0, "became {role}"),
            Event::LeaderFound { leader, term } => {
                record!(info, term = term.0, peer = leader.get(), "found a leader");
            }
            Event::CampaignRefused(reason) => record!(info, "did not campaign: {reason}"),
            Event::QuorumLost { term } => {
                record!(warn, term = term.0, "lost contact with a quorum");
            }
            Event::LogTruncated { kept } => {
                record!(info, last_index = kept.0, "truncated the log");
            }
            Event::SnapshotSent {
                peer,
                last_included,
            } => record!(info, peer = peer.get(), snapshot = %last_included, "sent a snapshot"),
            Event::SnapshotAccepted { last_included } => {
                record!(info, snapshot = %last_included, "accepted a snapshot");
            }
            Event::MembershipChanged(membership) => {
                record!(info, "changed the membership: {membership}");
            }
            Event::ChangeOverdue { index } => {
                let index = index.0;
                record!(
                    warn,
                    index,
                    "apply_conf_change was not called for an applied entry"
                );
            }
            Event::AcknowledgedEntryLost { peer, acknowledged } => {
                let (peer, index) = (peer.get(), acknowledged.0);
                let text = "a peer rejects an entry that it had acknowledged; check its disk";
                record!(warn, peer, index, "{text}");
            }
            Event::TransferEnded(outcome) => {
                let peer = outcome.transferee.get();
                match &outcome.result {
                    Ok(()) => record!(info, peer, "transferred leadership"),
                    Err(failure) => record!(info, peer, "did not transfer leadership: {failure}"),
                }
            }
            Event::HandedOver { successor } => {
                record!(info, peer = successor.get(), "handed leadership over");
            }
            Event::MessageRefused { from, kind, error } => {
                record!(warn, peer = from.get(), "rejected {kind}: {error}");
            }
            Event::Halted(halted) => record!(error, "stopped: {halted}"),
            Event::SnapshotNotReported { peer } => {
                let text = "report_snapshot was not called for a snapshot";
                record!(warn, peer = peer.get(), "{text}");
            }
        }
    }
}
