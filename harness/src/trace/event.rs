//! The events of a trace.
//!
//! Owns the list of events, and the conversion from the core's [`Event`]s. Must not know how events
//! are collected or stored.

use almadia::{
    Entries, Event, HardState, LogId, LogIndex, NodeId, ReadState, RoleKind, Snapshot, Term,
};
use serde::{Deserialize, Serialize};

use super::{describe, number};

/// One event of a run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TraceEvent {
    /// The step of the run, or zero if the run has no steps. To see this event again, repeat the
    /// run up to this step.
    pub step: u64,
    /// The time, in the unit of the trace.
    pub time: u64,
    /// The node, or `None` if the event concerns all nodes.
    #[serde(with = "number::optional")]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<NodeId>,
    /// The kind and the details of the event.
    #[serde(flatten)]
    pub what: What,
}

/// The kind and the details of an event. In a file, the field `kind` contains the name of the kind
/// in snake case.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
#[non_exhaustive]
pub enum What {
    /// The node started from its disk.
    Started {
        /// The term of the node.
        #[serde(with = "number")]
        term: Term,
        /// The vote of the node in that term.
        #[serde(with = "number::optional")]
        #[serde(default, skip_serializing_if = "Option::is_none")]
        vote: Option<NodeId>,
        /// The last entry in the log of the node.
        #[serde(with = "number::log_id")]
        last_log: LogId,
        /// The commit index of the node.
        #[serde(with = "number")]
        commit: LogIndex,
        /// The last index that the state machine has applied.
        #[serde(with = "number")]
        applied: LogIndex,
        /// The membership of the node.
        members: String,
    },
    /// The node stopped and lost everything in its memory.
    Crashed {
        /// The cause and the lost data.
        text: String,
    },
    /// The node or its disk is paused.
    Paused {
        /// The reason.
        text: String,
    },
    /// The node or its disk continues.
    Resumed,
    /// The role or the term of the node changed.
    Role {
        /// The role.
        #[serde(with = "role")]
        role: RoleKind,
        /// The current term.
        #[serde(with = "number")]
        term: Term,
    },
    /// The node found a leader.
    Leader {
        /// The leader.
        #[serde(with = "number")]
        leader: NodeId,
        /// The term of the leader.
        #[serde(with = "number")]
        term: Term,
    },
    /// The node sent a message.
    Sent {
        /// The number of the message. It is unique in the trace.
        #[serde(with = "number")]
        message: u64,
        /// The receiver.
        #[serde(with = "number")]
        to: NodeId,
        /// The kind of message.
        name: String,
        /// The term of the message.
        #[serde(with = "number")]
        term: Term,
        /// A description of the content.
        text: String,
    },
    /// The node received a message.
    Delivered {
        /// The number of the message.
        #[serde(with = "number")]
        message: u64,
        /// The sender.
        #[serde(with = "number")]
        from: NodeId,
        /// The kind of message.
        name: String,
    },
    /// The node received a message that it had received before.
    Duplicated {
        /// The number of the message.
        #[serde(with = "number")]
        message: u64,
        /// The sender.
        #[serde(with = "number")]
        from: NodeId,
        /// The kind of message.
        name: String,
    },
    /// A message to the node was lost.
    Lost {
        /// The number of the message.
        #[serde(with = "number")]
        message: u64,
        /// The sender.
        #[serde(with = "number")]
        from: NodeId,
        /// The kind of message.
        name: String,
        /// The reason.
        text: String,
    },
    /// The node received a message, but rejected it.
    Refused {
        /// The number of the message, if it is known.
        #[serde(with = "number::optional")]
        #[serde(default, skip_serializing_if = "Option::is_none")]
        message: Option<u64>,
        /// The sender.
        #[serde(with = "number")]
        from: NodeId,
        /// The kind of message.
        name: String,
        /// The reason.
        text: String,
    },
    /// A write became durable.
    Persisted {
        /// The number of the write. If a [`Ready`](almadia::Ready) caused the write, this is the
        /// number of that `Ready`.
        #[serde(with = "number")]
        write: u64,
        /// The term, if the write contains a hard state.
        #[serde(with = "number::optional")]
        #[serde(default, skip_serializing_if = "Option::is_none")]
        term: Option<Term>,
        /// The vote, if the hard state contains one.
        #[serde(with = "number::optional")]
        #[serde(default, skip_serializing_if = "Option::is_none")]
        vote: Option<NodeId>,
        /// The last written entry. If the write contains only a snapshot, this is the last entry in
        /// the snapshot.
        #[serde(with = "number::optional_log_id")]
        #[serde(default, skip_serializing_if = "Option::is_none")]
        last_log: Option<LogId>,
        /// A description of the written data.
        text: String,
    },
    /// The commit index of the node increased.
    Committed {
        /// The commit index.
        #[serde(with = "number")]
        index: LogIndex,
    },
    /// The state machine of the node applied entries.
    Applied {
        /// The last applied index.
        #[serde(with = "number")]
        index: LogIndex,
    },
    /// A leader appended new entries to its own log.
    Proposed {
        /// The first of the new entries.
        #[serde(with = "number::log_id")]
        first: LogId,
        /// The last of the new entries.
        #[serde(with = "number::log_id")]
        last: LogId,
    },
    /// A snapshot reached a new stage.
    Snapshot {
        /// The stage.
        stage: SnapshotStage,
        /// The last entry in the snapshot.
        #[serde(with = "number::log_id")]
        last_included: LogId,
        /// The receiver, if the snapshot is sent to another node.
        #[serde(with = "number::optional")]
        #[serde(default, skip_serializing_if = "Option::is_none")]
        peer: Option<NodeId>,
    },
    /// The node compacted its log.
    Compacted {
        /// The last removed index.
        #[serde(with = "number")]
        through: LogIndex,
    },
    /// The node began to use a new membership.
    Membership {
        /// The members.
        text: String,
    },
    /// The link from this node to another node was cut.
    Cut {
        /// The other node.
        #[serde(with = "number")]
        to: NodeId,
    },
    /// The link from this node to another node was repaired. If `to` is missing, all links of all
    /// nodes were repaired.
    Healed {
        /// The other node, or `None` for all links.
        #[serde(with = "number::optional")]
        #[serde(default, skip_serializing_if = "Option::is_none")]
        to: Option<NodeId>,
    },
    /// A read was requested, answered or dropped.
    Read {
        /// The description.
        text: String,
    },
    /// Any other event.
    Note {
        /// The description.
        text: String,
    },
    /// A property of Raft was violated.
    Violated {
        /// The description.
        text: String,
    },
    /// Old events were removed at this point, because there were too many events. The trace still
    /// contains the old events that describe the state of the nodes at this point. An example is
    /// the last change of a node's role.
    Omitted {
        /// The number of removed events.
        events: u64,
        /// The kinds of removed events.
        text: String,
    },
}

/// The stage of a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum SnapshotStage {
    /// The leader sent the snapshot.
    Sent,
    /// The receiver accepted the snapshot as a replacement for its log.
    Accepted,
    /// The state machine restored the snapshot.
    Restored,
}

impl What {
    /// Converts an event that an [`Observer`](almadia::Observer) has received.
    #[must_use]
    pub fn told(event: &Event<'_>) -> Self {
        let note = |text: String| Self::Note { text };
        match *event {
            Event::RoleChanged { role, term } => Self::Role { role, term },
            Event::LeaderFound { leader, term } => Self::Leader { leader, term },
            Event::CampaignRefused(reason) => note(format!("does not campaign: {reason}")),
            Event::QuorumLost { term } => {
                note(format!("has lost contact with a quorum in term {term}"))
            }
            Event::LogTruncated { kept } => {
                note(format!("removed all log entries after index {kept}"))
            }
            Event::SnapshotSent {
                peer,
                last_included,
            } => Self::Snapshot {
                stage: SnapshotStage::Sent,
                last_included,
                peer: Some(peer),
            },
            Event::SnapshotAccepted { last_included } => Self::Snapshot {
                stage: SnapshotStage::Accepted,
                last_included,
                peer: None,
            },
            Event::MembershipChanged(membership) => Self::Membership {
                text: membership.to_string(),
            },
            Event::TransferEnded(outcome) => note(match &outcome.result {
                Ok(()) => format!("transferred leadership to node {}", outcome.transferee),
                Err(failure) => format!(
                    "did not transfer leadership to node {}: {failure}",
                    outcome.transferee
                ),
            }),
            Event::HandedOver { successor } => {
                note(format!("handed leadership over to node {successor}"))
            }
            Event::MessageRefused { from, kind, error } => Self::Refused {
                message: None,
                from,
                name: kind.to_string(),
                text: error.to_string(),
            },
            Event::Halted(halted) => note(halted.to_string()),
            Event::AcknowledgedEntryLost { peer, acknowledged } => note(format!(
                "node {peer} has lost entry {acknowledged}, which it had acknowledged"
            )),
            Event::ChangeOverdue { index } => note(format!(
                "apply_conf_change was not called for the applied entry {index}"
            )),
            Event::SnapshotNotReported { peer } => note(format!(
                "report_snapshot was not called for the snapshot to node {peer}"
            )),
            _ => note(format!("{event:?}")),
        }
    }

    /// Returns the event of a durable write, or `None` if the write is empty.
    pub(crate) fn persisted(
        write: u64,
        snapshot: Option<&Snapshot>,
        entries: &[Entries],
        hard_state: Option<HardState>,
    ) -> Option<Self> {
        let covered = snapshot.map(|snapshot| snapshot.last_included);
        let parts = [
            hard_state.map(|hard_state| {
                let vote = hard_state.voted_for;
                let vote = vote.map_or_else(String::new, |vote| format!(", vote for {vote}"));
                let (term, commit) = (hard_state.current_term, hard_state.committed());
                format!("term {term}{vote}, commit {commit}")
            }),
            snapshot.map(describe::snapshot),
            describe::runs(entries),
        ];
        let parts: Vec<String> = parts.into_iter().flatten().collect();
        (!parts.is_empty()).then(|| Self::Persisted {
            write,
            term: hard_state.map(|hard_state| hard_state.current_term),
            vote: hard_state.and_then(|hard_state| hard_state.voted_for),
            last_log: entries
                .iter()
                .filter_map(Entries::last_id)
                .next_back()
                .or(covered),
            text: parts.join("; "),
        })
    }

    /// Returns the event of a requested read.
    pub(crate) fn read_asked(context: &[u8], by_lease: bool) -> Self {
        let context = describe::data(context);
        let how = if by_lease { " with a lease" } else { "" };
        Self::Read {
            text: format!("requests the read {context}{how}"),
        }
    }

    /// Returns the event of a completed read.
    pub(crate) fn read_ended(read: &ReadState) -> Self {
        let context = describe::data(&read.context);
        let text = match &read.outcome {
            Ok(index) => format!("can answer the read {context} at index {index}"),
            Err(reason) => format!("drops the read {context}: {reason}"),
        };
        Self::Read { text }
    }

    /// Returns the other node that the event names, or `None` if it names no other node.
    pub(super) fn other_node(&self) -> Option<NodeId> {
        match self {
            Self::Leader { leader, .. } => Some(*leader),
            Self::Sent { to, .. } | Self::Cut { to } => Some(*to),
            Self::Delivered { from, .. }
            | Self::Duplicated { from, .. }
            | Self::Lost { from, .. }
            | Self::Refused { from, .. } => Some(*from),
            Self::Snapshot { peer, .. } => *peer,
            Self::Healed { to } => *to,
            Self::Started { .. }
            | Self::Crashed { .. }
            | Self::Paused { .. }
            | Self::Resumed
            | Self::Role { .. }
            | Self::Persisted { .. }
            | Self::Committed { .. }
            | Self::Applied { .. }
            | Self::Proposed { .. }
            | Self::Compacted { .. }
            | Self::Membership { .. }
            | Self::Read { .. }
            | Self::Note { .. }
            | Self::Violated { .. }
            | Self::Omitted { .. } => None,
        }
    }
}

/// Serialization of a role as its display name.
mod role {
    use almadia::RoleKind;
    use serde::de::{Deserialize, Deserializer, Error};
    use serde::ser::Serializer;

    const ALL: [RoleKind; 4] = [
        RoleKind::Follower,
        RoleKind::PreCandidate,
        RoleKind::Candidate,
        RoleKind::Leader,
    ];

    pub(super) fn serialize<S: Serializer>(role: &RoleKind, to: S) -> Result<S::Ok, S::Error> {
        to.collect_str(role)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<RoleKind, D::Error> {
        let name = String::deserialize(from)?;
        let role = ALL.into_iter().find(|role| role.to_string() == name);
        role.ok_or_else(|| D::Error::custom(format!("unknown role `{name}`")))
    }
}
