//! The state of a node at one moment, for monitoring and debugging.
//!
//! Owns [`Status`], and [`BasicStatus`], which needs no allocation. Both contain copies of the
//! node's values, so a caller cannot change the node through them.

use alloc::vec::Vec;
use core::fmt;
use core::ops::Deref;

use crate::membership::Membership;
use crate::progress::Progress;
use crate::types::{LogId, LogIndex, NodeId, Term};

/// The role of a node (Raft 5.1).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum RoleKind {
    /// Answers leaders and candidates.
    Follower,
    /// Asks the voters whether an election could succeed (Thesis 9.6).
    PreCandidate,
    /// Asks the voters for their votes.
    Candidate,
    /// Accepts proposals and replicates them.
    Leader,
}

impl fmt::Display for RoleKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Follower => "follower",
            Self::PreCandidate => "pre-candidate",
            Self::Candidate => "candidate",
            Self::Leader => "leader",
        })
    }
}

/// The timers of a node, in ticks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct Timers {
    /// The time since this node heard from a leader, granted a vote or started an election. On a
    /// leader: the time since the last quorum check.
    pub election_elapsed_ticks: u32,
    /// The random value of `election_elapsed_ticks` at which this node starts an election.
    pub election_timeout_ticks: u32,
    /// The time since the last regular heartbeats. Zero if this node is not the leader.
    pub heartbeat_elapsed_ticks: u32,
}

/// The most important values of a node's state. Creating this struct needs no allocation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct BasicStatus {
    /// The id of the node.
    pub id: NodeId,
    /// The role of the node.
    pub role: RoleKind,
    /// The leader of the current term, if the node knows it.
    pub leader: Option<NodeId>,
    /// The current term (*currentTerm*).
    pub current_term: Term,
    /// The node that received this node's vote in the current term (*votedFor*).
    pub voted_for: Option<NodeId>,
    /// The highest index that is known to be committed (*commitIndex*).
    pub commit_index: LogIndex,
    /// The last index that was reported as applied (*lastApplied*).
    ///
    /// After a restart, this index can be higher than the commit index, until the leader sends a
    /// new commit index.
    pub last_applied: LogIndex,
    /// The last entry of the log, which may not be persisted yet.
    pub last_log: LogId,
    /// The index up to which the log is durable on this node.
    pub persisted_index: LogIndex,
    /// The node to which this leader is transferring its leadership, if there is one. Always `None`
    /// on other nodes.
    pub transferee: Option<NodeId>,
    /// Whether only one voter is known to have stored the data of the newest committed entry,
    /// although the group has several voters.
    ///
    /// Only the leader of a group with witnesses can report `true`. Witnesses are voters that store
    /// no data. If the voter with the only copy fails now, the group has no leader until it
    /// returns.
    pub single_copy: bool,
}

/// All values of a node's state at one moment. The values of [`BasicStatus`] are available through
/// `Deref`.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct Status {
    /// The most important values.
    pub basic: BasicStatus,
    /// The membership that this node has applied.
    pub membership: Membership,
    /// The progress of every other member, in ascending order of id. Empty if this node is not the
    /// leader.
    pub progress: Vec<(NodeId, Progress)>,
}

impl Deref for Status {
    type Target = BasicStatus;

    fn deref(&self) -> &BasicStatus {
        &self.basic
    }
}
