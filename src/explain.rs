//! The reasons why a node makes no progress: there is no leader, an entry is not committed, or a
//! peer receives no entries.
//!
//! Owns the types of these reasons, and their texts. `raft/explain.rs` finds the reasons.

use alloc::vec::Vec;
use core::fmt;

use crate::error::CampaignError;
use crate::types::{LogIndex, NodeId};

/// The reason why this node knows no leader. Returned by
/// [`RawNode::why_no_leader`](crate::RawNode::why_no_leader).
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum NoLeader {
    /// The node has not heard from a leader, and will campaign when its election timeout has
    /// passed.
    WaitsForTimeout {
        /// The number of ticks until the node campaigns.
        ticks: u32,
    },
    /// The node has not heard from a leader, and is not allowed to campaign itself. The value is
    /// the reason.
    MayNotCampaign(CampaignError),
    /// The node is asking for pre-votes (Thesis 9.6). The value contains the answers.
    AsksForPreVotes(Votes),
    /// The node is asking for votes (Raft 5.2). The value contains the answers.
    AsksForVotes(Votes),
    /// The node must persist its own vote before it can ask for other votes, or lead.
    OwnVoteUnpersisted,
}

/// The votes or pre-votes in the current election of a node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Votes {
    /// The voters that have granted their vote, ascending.
    pub granted: Vec<NodeId>,
    /// The voters that have refused their vote, ascending.
    pub refused: Vec<NodeId>,
    /// The voters that have not answered, ascending.
    pub silent: Vec<NodeId>,
}

/// The reason why an entry is not committed. Returned by
/// [`RawNode::why_not_committing`](crate::RawNode::why_not_committing).
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum NotCommitting {
    /// The index is after the end of the log.
    BeyondLog {
        /// The last index of the log.
        last_index: LogIndex,
    },
    /// This node is not the leader, and only the leader knows the reason.
    NotLeader {
        /// The leader, if this node knows it.
        leader: Option<NodeId>,
    },
    /// Too few voters have persisted the entry. The list contains the voters that have not
    /// persisted it, ascending.
    QuorumLacks(Vec<Behind>),
    /// The entry is from an earlier term. The leader can commit it only together with the first
    /// entry of its own term (Raft 5.4.2).
    EarlierTerm {
        /// The first entry of the current term.
        term_start: LogIndex,
        /// The voters that have not persisted this first entry, ascending.
        behind: Vec<Behind>,
    },
    /// A majority has persisted the entry, but only in one commit group, for example in one zone.
    /// Group commit also requires a voter from a second commit group: see
    /// [`RawNode::set_group_commit`](crate::RawNode::set_group_commit).
    OneGroupOnly,
}

/// A voter that has not persisted a certain entry yet.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Behind {
    /// The voter.
    pub voter: NodeId,
    /// The last entry that the voter has acknowledged.
    pub acknowledged: LogIndex,
    /// Whether the voter has answered since the last quorum check. Always true for the leader
    /// itself.
    pub recently_active: bool,
    /// The reason why the leader sends no entries to this voter now, or `None` if it can send
    /// entries.
    pub paused: Option<Paused>,
}

/// The reason why the leader sends no entries to a peer now. Returned by
/// [`RawNode::why_paused`](crate::RawNode::why_paused).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Paused {
    /// The leader waits for the answer to a probe. The probe finds the last entry that both logs
    /// have in common.
    Probing,
    /// Too many messages are unacknowledged. The leader sends the next entries when the peer has
    /// acknowledged some of them.
    WindowFull {
        /// The number of messages that are not acknowledged.
        messages: usize,
        /// The size of their entries, in bytes.
        bytes: u64,
    },
    /// A snapshot is on its way to the peer. The leader sends no entries until the snapshot has
    /// arrived or failed.
    Snapshot {
        /// The last index that the snapshot contains.
        pending: LogIndex,
    },
    /// The peer needs entries or a snapshot that the [`Storage`](crate::Storage) cannot return yet.
    /// Also returned if the peer needs a snapshot, but has not answered recently. The leader sends
    /// no snapshot to such a peer, because the snapshot would probably not arrive.
    Fetching,
    /// The peer is a witness, a voter that stores no data. It receives an entry only after the
    /// voters that store data have stored the entry. So the leader does not send the entries after
    /// `stored` yet.
    WaitsForDataVoters {
        /// The last entry that the peer can receive now. All voters that store data have stored it,
        /// except voters that are far behind.
        stored: LogIndex,
    },
    /// A second snapshot is on its way to the peer, because the first one was useless. While the
    /// first snapshot was on its way, the leader removed the log entries that follow it.
    ///
    /// To prevent this, remove only log entries before
    /// [`RawNode::needed_log_start`](crate::RawNode::needed_log_start).
    SnapshotAgain {
        /// The last index that the snapshot contains.
        pending: LogIndex,
        /// The last index that the first snapshot contained.
        overtaken: LogIndex,
    },
    /// The leader has used up the [budget](crate::RawNode::set_budget) for this peer.
    NoBudget,
}

impl fmt::Display for Paused {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Probing => f.write_str("a probe is on its way"),
            Self::WindowFull { messages, bytes } => {
                write!(
                    f,
                    "{messages} messages with {bytes} bytes are unacknowledged"
                )
            }
            Self::Snapshot { pending } => {
                write!(f, "a snapshot up to index {pending} is on its way")
            }
            Self::SnapshotAgain { pending, overtaken } => write!(
                f,
                "a second snapshot up to index {pending} is on its way, because the leader has removed \
                 the entries after {overtaken}; keep the log from RawNode::needed_log_start on"
            ),
            Self::NoBudget => f.write_str("its budget is used up"),
            Self::Fetching => f.write_str("the entries or the snapshot are being fetched"),
            Self::WaitsForDataVoters { stored } => write!(
                f,
                "as a witness, it waits until other voters have stored the entries after {stored}"
            ),
        }
    }
}

impl fmt::Display for Behind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "node {} has {}", self.voter, self.acknowledged)?;
        if !self.recently_active {
            f.write_str(", does not answer")?;
        }
        match &self.paused {
            Some(paused) => write!(f, ", {paused}"),
            None => Ok(()),
        }
    }
}

impl fmt::Display for Votes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            granted,
            refused,
            silent,
        } = self;
        write!(f, "yes {granted:?}, no {refused:?}, silent {silent:?}")
    }
}

impl fmt::Display for NoLeader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::WaitsForTimeout { ticks } => write!(f, "campaigns in {ticks} ticks"),
            Self::MayNotCampaign(reason) => write!(f, "may not campaign: {reason}"),
            Self::AsksForPreVotes(votes) => write!(f, "asks for pre-votes: {votes}"),
            Self::AsksForVotes(votes) => write!(f, "asks for votes: {votes}"),
            Self::OwnVoteUnpersisted => f.write_str("campaigns, but its own vote is not persisted"),
        }
    }
}

impl fmt::Display for NotCommitting {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let list = |f: &mut fmt::Formatter<'_>, behind: &[Behind]| {
            behind.iter().try_for_each(|one| write!(f, "; {one}"))
        };
        match self {
            Self::BeyondLog { last_index } => write!(f, "the log ends at index {last_index}"),
            Self::NotLeader { leader: None } => f.write_str("no leader is known"),
            Self::NotLeader { leader: Some(id) } => write!(f, "ask node {id}, which is the leader"),
            Self::QuorumLacks(behind) => {
                f.write_str("too few voters have it on disk")?;
                list(f, behind)
            }
            Self::EarlierTerm { term_start, behind } => {
                write!(
                    f,
                    "it will be committed together with entry {term_start} of the current term"
                )?;
                list(f, behind)
            }
            Self::OneGroupOnly => f.write_str("only one commit group has persisted it"),
        }
    }
}
