//! The error for a message that the node rejects. Its cause is a peer or the network.

use alloc::boxed::Box;

use thiserror::Error;

use super::{Halted, ProposeError, ReadError, TransferError};
use crate::membership::MembershipError;
use crate::message::{Message, MessageKind};
use crate::storage::StorageError;
use crate::types::{LogId, LogIndex, NodeId, Term};

/// The part of error messages that explains what to do if two nodes contradict each other.
const CHECK_NODES: &str = "check that no messages of other groups arrive here, and replace any node whose \
     disk was emptied, replaced or restored from a copy";

/// The reason why the node has rejected a message. The node is unchanged, unless the error is
/// [`Halted`] or [`CommitBeyondLog`](Self::CommitBeyondLog).
///
/// Log the error, and continue. If [`into_reply`](Self::into_reply) returns a message, send it.
///
/// Some variants show that two nodes contradict each other. Then check the transport: no message of
/// another group may arrive here. If it is correct, replace the node whose disk was emptied or
/// restored from a copy.
#[derive(Clone, Debug, Error, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum StepError {
    /// The node has stopped.
    #[error(transparent)]
    Halted(#[from] Halted),
    /// The message is for another node. Check the addresses in the transport.
    #[error("the message is for node {to}")]
    NotForThisNode {
        /// The receiver that the message names.
        to: NodeId,
    },
    /// The message names this node as its sender, but a node never sends messages to itself.
    #[error("the message names this node as its sender; check that each node has its own id")]
    FromThisNode,
    /// The sender is not a member of the group, and only members may send this kind of message.
    ///
    /// This is normal for a while after a node was removed, because the removed node may not know
    /// about its removal yet.
    #[error(
        "node {from} has sent {kind}, but is not a member of the group; if it was removed, stop it"
    )]
    NotAMember {
        /// The sender.
        from: NodeId,
        /// The kind of the message.
        kind: MessageKind,
    },
    /// The message has no term, but its kind requires one. Check the sender and the transport.
    #[error("{0} messages must have a term, but this one has none")]
    TermMissing(MessageKind),
    /// The message has a term, but its kind does not allow one. Check the sender and the transport.
    #[error("{0} messages must not have a term, but this one has one")]
    TermForbidden(MessageKind),
    /// A term or an index in the message is out of range, or a log entry has a later term than the
    /// message itself. Check the sender and the transport.
    #[error("the field {field} of the {kind} message is out of range")]
    OutOfRange {
        /// The kind of the message.
        kind: MessageKind,
        /// The name of the invalid field.
        field: &'static str,
    },
    /// The entries of the message cannot follow the entry `prev_log`: their indexes have a gap, or
    /// their terms decrease. Check the sender and the transport.
    #[error("the entries after {prev_log} are invalid: an index is missing, or a term decreases")]
    MalformedEntries {
        /// The entry that precedes the entries of the message.
        prev_log: LogId,
    },
    /// The leader has sent an entry that contradicts an entry that is committed on this node. A
    /// correct leader never does this. Either messages of two groups are mixed up, or a node has
    /// lost its log. In a group with nodes of raft-rs, it can also be a late message of a replaced
    /// leader. Check the transport and the disks.
    #[error(
        "entry {entry} contradicts an entry that this node has committed (commit index {commit_index}); \
         {CHECK_NODES}"
    )]
    ConflictsWithCommitted {
        /// The entry of the leader.
        entry: LogId,
        /// The commit index of this node.
        commit_index: LogIndex,
    },
    /// The leader has committed entries that are missing on this node, although this node has
    /// acknowledged them. So this node has lost the end of its log. Send `reply`, so that the
    /// leader sends the missing entries again.
    ///
    /// The node remembers this loss while it runs. Until it has the entries again, it does not
    /// campaign, and votes only for a log that has them. Still replace the node, because it may
    /// have lost more than the leader has shown.
    ///
    /// A message of another group can cause this error too. In that case, correct the transport,
    /// and restart this node, so that it votes again.
    #[error(
        "the leader has committed index {leader_commit}, but the log of this node ends at {last_log}: \
         its end was lost; send the reply in this error, and replace this node"
    )]
    CommitBeyondLog {
        /// The commit index that the leader reports.
        leader_commit: LogIndex,
        /// The last entry of this node's log.
        last_log: LogId,
        /// A rejection for the leader.
        reply: Box<Message>,
    },
    /// The membership in the snapshot is inconsistent. The value is the reason. Check the sender
    /// and the transport.
    #[error("the membership in the snapshot is inconsistent: {0}")]
    SnapshotMembership(MembershipError),
    /// The membership in the snapshot does not contain this node. Check the transport and the
    /// disks.
    #[error("the membership in the snapshot does not contain this node; {CHECK_NODES}")]
    SnapshotWithoutThisNode,
    /// A peer acknowledges an entry after the end of this leader's log. Check the transport and the
    /// disks.
    #[error(
        "a peer acknowledges index {index}, but the leader's log ends at {last_index}; {CHECK_NODES}"
    )]
    AcknowledgedBeyondLog {
        /// The acknowledged index.
        index: LogIndex,
        /// The last index of this node's log.
        last_index: LogIndex,
    },
    /// Another node claims to be the leader of a term that already has a leader. The known leader
    /// is this node, or a node from which this node has received messages. Check the transport and
    /// the disks.
    #[error("node {from} claims to lead term {term}, which has another leader; {CHECK_NODES}")]
    SecondLeader {
        /// The other node.
        from: NodeId,
        /// The term.
        term: Term,
    },
    /// The message should contain forwarded proposals, but contains none. Check the sender and the
    /// transport.
    #[error("the message must contain a proposal, but contains none")]
    NoProposals,
    /// This node has rejected the proposals that a peer has forwarded to it. This is normal during
    /// an election. If it lasts, see the contained error.
    #[error("this node has rejected the forwarded proposals: {0}")]
    Propose(ProposeError),
    /// This node has rejected a read that a peer has forwarded to it. This is normal during an
    /// election. If it lasts, see the contained error.
    #[error("this node has rejected the forwarded read: {0}")]
    Read(ReadError),
    /// This node has rejected a leader transfer that a peer has forwarded to it. This is normal
    /// during an election. If it lasts, see the contained error.
    #[error("this node has rejected the forwarded leader transfer: {0}")]
    Transfer(TransferError),
    /// A peer answers a heartbeat that this leader has never sent. Check the transport and the
    /// disks.
    #[error("node {from} answers a heartbeat that this leader has never sent; {CHECK_NODES}")]
    UnknownHeartbeat {
        /// The sender.
        from: NodeId,
    },
    /// The message contains an entry without its payload, or a snapshot without its data. Only
    /// witnesses accept such messages, and this node is not a witness. The sender's transport has
    /// called [`Message::remove_payloads`] by mistake.
    #[error(
        "the message contains {position} without its data, but this node is not a witness; call \
         Message::remove_payloads only for witnesses"
    )]
    PayloadMissing {
        /// The log id of the first entry whose payload is missing. If the data of a snapshot is
        /// missing, this is the log id of the last entry in the snapshot.
        position: LogId,
    },
}

impl From<StorageError> for StepError {
    fn from(error: StorageError) -> Self {
        Self::Halted(Halted { error })
    }
}

impl StepError {
    /// Returns whether this error is normal during elections and membership changes. For example, a
    /// follower forwards a read to a leader that has just stepped down. Such an error needs no
    /// reply, and no line in your log.
    #[must_use]
    pub const fn is_routine(&self) -> bool {
        matches!(
            self,
            Self::NotAMember { .. } | Self::Propose(_) | Self::Read(_) | Self::Transfer(_)
        )
    }

    /// Returns the answer that you must send to the peer in spite of the error, or `None` if there
    /// is none.
    #[must_use]
    pub fn into_reply(self) -> Option<Message> {
        if let Self::CommitBeyondLog { reply, .. } = self {
            Some(*reply)
        } else {
            None
        }
    }
}
