//! The messages that nodes send to each other. [`Message`] contains the sender, the receiver and
//! the term, and [`Body`] has one variant for each kind of message.
//!
//! Owns the messages of the protocol, with the field names of the Raft paper. `almadia-proto`
//! converts them to bytes, and the roles in `raft/` process them.
//!
//! A node learns of local events through methods of [`RawNode`](crate::RawNode), not through
//! messages, so no peer can trigger them. Examples are a request to campaign, and a report that a
//! peer is unreachable or that a snapshot has arrived.

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::fmt;

use bytes::Bytes;

use crate::entry::{Entries, Entry, Payload, Snapshot};
use crate::types::{LogId, LogIndex, NodeId, Term};

/// A message from one node to another.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Message {
    /// The receiver.
    pub to: NodeId,
    /// The sender.
    pub from: NodeId,
    /// The current term of the sender. There are three exceptions:
    ///
    /// * A pre-vote request contains the term of the planned election. The sender has not entered
    ///   this term yet.
    /// * An answer that grants a pre-vote contains the term of the request.
    /// * [`Body::Propose`] and [`Body::ReadIndex`] contain zero, because the term of their sender
    ///   does not matter.
    pub term: Term,
    /// The content.
    pub body: Body,
}

/// The content of a [`Message`]. The enum is exhaustive: if a later version adds a kind of message,
/// a `match` does not compile until it handles the new kind.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Body {
    /// A candidate asks for a vote (Raft 5.2).
    RequestVote(RequestVote),
    /// The answer to [`Body::RequestVote`].
    RequestVoteResponse(VoteResponse),
    /// A node asks whether it would receive a vote if it started an election (Thesis 9.6).
    PreVote(RequestVote),
    /// The answer to [`Body::PreVote`].
    PreVoteResponse(VoteResponse),
    /// The leader sends entries or a new commit index, or looks for the last entry that both logs
    /// have in common (Raft 5.3).
    AppendEntries(AppendEntries),
    /// The answer to [`Body::AppendEntries`] and [`Body::InstallSnapshot`].
    AppendEntriesResponse(AppendEntriesResponse),
    /// The leader shows that it is alive (Raft 5.2).
    Heartbeat(Heartbeat),
    /// The answer to [`Body::Heartbeat`].
    HeartbeatResponse(HeartbeatResponse),
    /// The leader sends a snapshot, because its log no longer contains the entries that the
    /// receiver needs (Raft 7).
    ///
    /// Boxed, so that this rare and large kind does not increase the size of every message.
    InstallSnapshot(Box<Snapshot>),
    /// The leader asks the receiver to campaign immediately (Thesis 3.10).
    TimeoutNow,
    /// Proposals that a node forwards to the leader. Contains at least one proposal.
    Propose(Vec<Proposal>),
    /// A read that a node forwards to the leader (Thesis 6.4). The leader's answer contains the
    /// same token, which identifies the read.
    ReadIndex(Token),
    /// The answer to [`Body::ReadIndex`].
    ReadIndexResponse(ReadIndexResponse),
    /// A leader transfer that a node forwards to the leader (Thesis 3.10).
    TransferLeader {
        /// The node that is to become the leader.
        transferee: NodeId,
    },
}

/// The content of RequestVote and PreVote (Figure 2; Thesis 9.6).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct RequestVote {
    /// The last entry of the candidate's log.
    pub last_log: LogId,
    /// The last entry that the candidate knows to be committed.
    pub commit: LogId,
    /// The election priority of the candidate.
    pub priority: i64,
    /// Whether the leader itself has requested this election, as a part of a leader transfer. If
    /// so, nodes can vote for the candidate although they have a live leader.
    pub leadership_transfer: bool,
}

/// The answer to a [`RequestVote`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum VoteResponse {
    /// The voter grants its vote (*voteGranted*).
    Granted,
    /// The voter refuses its vote.
    Refused {
        /// The last entry that the voter knows to be committed. [`LogId::ZERO`] if the message does
        /// not contain it.
        commit: LogId,
    },
}

/// The content of an AppendEntries message (Figure 2).
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct AppendEntries {
    /// The entry that precedes `entries` in the leader's log.
    pub prev_log: LogId,
    /// The commit index of the leader. It can be higher than the last entry of this message.
    pub leader_commit: LogIndex,
    /// The entries. Empty if the message only looks for a common entry, or only contains a new
    /// commit index.
    pub entries: Entries,
}

/// The answer to [`AppendEntries`] and to [`Body::InstallSnapshot`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum AppendEntriesResponse {
    /// The follower's log is durable and equal to the leader's log up to `match_index`.
    Accepted {
        /// The last index up to which both logs are known to be equal.
        match_index: LogIndex,
        /// The commit index of the follower. Zero if the message does not contain it.
        commit_index: LogIndex,
    },
    /// The log of the follower does not contain `prev_log`.
    Rejected {
        /// The index of the rejected `prev_log`.
        prev_index: LogIndex,
        /// The last entry in the follower's log that can also be in the leader's log. Neither its
        /// index nor its term is higher than that of `prev_log`. The leader starts at this entry
        /// and searches backward for the last common entry. [`LogId::ZERO`] if the follower has no
        /// such entry.
        hint: LogId,
        /// The commit index of the follower. Zero if the message does not contain it.
        commit_index: LogIndex,
    },
    /// The follower requests a snapshot, because its state may be lost or damaged, or because it
    /// has just joined the group.
    SnapshotRequested {
        /// The last entry of the follower's log.
        last_log: LogId,
        /// The commit index of the follower.
        commit_index: LogIndex,
        /// The index of an entry that the snapshot must contain. The snapshot can also end later.
        request_index: LogIndex,
    },
    /// The receiver rejects the message, because the receiver is already in a later term
    /// (Raft 5.1). [`Message::term`] contains the later term.
    TermOutdated,
}

/// A value in a request that the receiver returns unchanged in its answer, so that the sender
/// recognizes the answer. (raft-rs calls this value `context`.)
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub enum Token {
    /// No value.
    #[default]
    None,
    /// A number. The nodes of this crate send only numbers, which need no allocation.
    Number(u64),
    /// A sequence of bytes. Only other implementations, such as raft-rs, send tokens of this kind.
    Bytes(Bytes),
}

/// The content of a heartbeat. In the Raft paper, a heartbeat is an empty AppendEntries. Here, it
/// is a separate message that contains no log position (Deviation D2).
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Heartbeat {
    /// The commit index of the leader, but at most the last index that the receiver has
    /// acknowledged. Both logs are known to be equal only up to the acknowledged index.
    pub leader_commit: LogIndex,
    /// The token that the receiver returns in its answer. If a quorum returns the token, the leader
    /// knows that it was still the leader when it sent the heartbeat.
    pub token: Token,
}

/// The answer to a [`Heartbeat`].
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct HeartbeatResponse {
    /// The commit index of the follower.
    pub commit_index: LogIndex,
    /// The token of the heartbeat.
    pub token: Token,
}

/// A command or membership change that a node forwards to the leader. The leader assigns a term and
/// an index to it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Proposal {
    /// The payload of the new entry.
    pub payload: Payload,
    /// The context of the new entry: see [`Entry::context`](crate::Entry::context).
    pub context: Bytes,
}

impl Proposal {
    /// Returns the size of the entry that the leader creates from this proposal, in bytes. The
    /// limits in [`Config`](crate::Config) apply to this size.
    #[must_use]
    pub fn size_bytes(&self) -> u64 {
        Entry::size_bytes_of(&self.payload, &self.context)
    }
}

/// The answer to a forwarded read (Thesis 6.4).
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ReadIndexResponse {
    /// The index that a state machine must have applied before it serves the read.
    pub read_index: LogIndex,
    /// The token of the request.
    pub token: Token,
}

/// The name of a [`Body`] variant, for error messages and events.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[allow(
    missing_docs,
    reason = "each is documented at the variant of `Body` of the same name"
)]
pub enum MessageKind {
    RequestVote,
    RequestVoteResponse,
    PreVote,
    PreVoteResponse,
    AppendEntries,
    AppendEntriesResponse,
    Heartbeat,
    HeartbeatResponse,
    InstallSnapshot,
    TimeoutNow,
    Propose,
    ReadIndex,
    ReadIndexResponse,
    TransferLeader,
}

impl fmt::Display for MessageKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

impl Body {
    /// Returns the kind of this message.
    #[must_use]
    pub const fn kind(&self) -> MessageKind {
        match self {
            Self::RequestVote(_) => MessageKind::RequestVote,
            Self::RequestVoteResponse(_) => MessageKind::RequestVoteResponse,
            Self::PreVote(_) => MessageKind::PreVote,
            Self::PreVoteResponse(_) => MessageKind::PreVoteResponse,
            Self::AppendEntries(_) => MessageKind::AppendEntries,
            Self::AppendEntriesResponse(_) => MessageKind::AppendEntriesResponse,
            Self::Heartbeat(_) => MessageKind::Heartbeat,
            Self::HeartbeatResponse(_) => MessageKind::HeartbeatResponse,
            Self::InstallSnapshot(_) => MessageKind::InstallSnapshot,
            Self::TimeoutNow => MessageKind::TimeoutNow,
            Self::Propose(_) => MessageKind::Propose,
            Self::ReadIndex(_) => MessageKind::ReadIndex,
            Self::ReadIndexResponse(_) => MessageKind::ReadIndexResponse,
            Self::TransferLeader { .. } => MessageKind::TransferLeader,
        }
    }
}
