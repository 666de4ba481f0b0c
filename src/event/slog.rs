//! Events as log lines of the `slog` crate.
//!
//! Owns the levels and texts of these lines. Does not know why an event happens.

use slog::{Logger, error, info, o, warn};

use super::{Event, Observer};
use crate::types::NodeId;

/// An observer that writes every [`Event`] to a logger of the `slog` crate. (Feature `slog`.)
///
/// | level | events |
/// |---|---|
/// | `error` | the node has stopped, or the run loop has skipped a `Ready` |
/// | `warn` | a message was rejected, a leader has lost its quorum, a peer has lost an entry, the state machine is behind the log, or a required call is missing |
/// | `info` | all others |
///
/// Each line has the key `node`, and some lines have the key `term`.
#[derive(Clone, Debug)]
pub struct SlogObserver {
    logger: Logger,
}

impl SlogObserver {
    /// Creates an observer that writes to this logger.
    #[must_use]
    pub fn new(logger: &Logger) -> Self {
        Self {
            logger: logger.new(o!()),
        }
    }
}

impl Observer for SlogObserver {
    fn on_event(&self, node: NodeId, event: &Event<'_>) {
        let log = &self.logger;
        let node = node.get();
        match *event {
            Event::RoleChanged { role, term } => {
                info!(log, "became {}", role; "node" => node, "term" => term.0);
            }
            Event::LeaderFound { leader, term } => {
                info!(log, "node {} leads", leader; "node" => node, "term" => term.0);
            }
            Event::CampaignRefused(reason) => {
                info!(log, "does not campaign: {}", reason; "node" => node);
            }
            Event::QuorumLost { term } => {
                warn!(log, "has not heard from a quorum"; "node" => node, "term" => term.0);
            }
            Event::LogTruncated { kept } => {
                info!(log, "removed all log entries after index {}", kept; "node" => node);
            }
            Event::AcknowledgedEntryLost { peer, acknowledged } => {
                warn!(
                    log, "node {} rejects entry {}, which it had acknowledged; check its disk",
                    peer, acknowledged; "node" => node
                );
            }
            Event::SnapshotSent {
                peer,
                last_included,
            } => {
                info!(log, "snapshot {} sent to node {}", last_included, peer; "node" => node);
            }
            Event::SnapshotAccepted { last_included } => {
                info!(log, "snapshot {} accepted", last_included; "node" => node);
            }
            Event::MembershipChanged(membership) => {
                info!(log, "new membership: {}", membership; "node" => node);
            }
            Event::ChangeOverdue { index } => {
                warn!(log, "apply_conf_change was not called for the applied entry {}", index; "node" => node);
            }
            Event::TransferEnded(outcome) => match &outcome.result {
                Ok(()) => {
                    info!(log, "transferred leadership to node {}", outcome.transferee; "node" => node)
                }
                Err(failure) => {
                    let peer = outcome.transferee;
                    info!(log, "did not transfer leadership to node {}: {}", peer, failure; "node" => node);
                }
            },
            Event::HandedOver { successor } => {
                info!(log, "handed leadership over to node {}", successor; "node" => node);
            }
            Event::MessageRefused { from, kind, error } => {
                warn!(log, "refused {} of node {}: {}", kind, from, error; "node" => node);
            }
            Event::Halted(halted) => error!(log, "{}", halted; "node" => node),
            Event::SnapshotNotReported { peer } => {
                warn!(
                    log, "report_snapshot was not called for the snapshot to node {}", peer; "node" => node
                );
            }
        }
    }
}
