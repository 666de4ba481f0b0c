//! The statistics of mixed clusters, which contain nodes of almadia and raft-rs.
//!
//! Owns the counters for each implementation. Must not know where events are counted.

use std::fmt;
use std::ops::AddAssign;

use crate::kind::Kind;

/// The number of events, counted separately for almadia and raft-rs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ByKind {
    /// Events on nodes of almadia.
    pub almadia: u64,
    /// Events on nodes of raft-rs.
    pub raft_rs: u64,
}

/// The number of interactions between a node of almadia and a node of raft-rs, by direction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Across {
    /// From raft-rs to almadia.
    pub to_almadia: u64,
    /// From almadia to raft-rs.
    pub to_raft_rs: u64,
}

/// The statistics of a run with nodes of both implementations.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MixedStats {
    /// Won elections.
    pub elections: ByKind,
    /// Membership changes that a leader has accepted.
    pub changes: ByKind,
    /// Nodes that have replaced a node of the other implementation.
    pub installed: ByKind,
    /// Snapshots that a leader of one implementation has sent, and a node of the other has
    /// installed.
    pub snapshots: Across,
    /// Messages in which a node has forwarded proposals to a leader of the other implementation.
    /// Counts a message only if the leader has accepted it.
    pub proposals: Across,
    /// Reads that a node has forwarded to a leader of the other implementation, and that this
    /// leader has answered. `to_almadia` counts the reads of almadia nodes, and `to_raft_rs` counts
    /// those of raft-rs nodes.
    pub reads: Across,
    /// Leadership transfers from a leader of one implementation to a node of the other. A transfer
    /// counts when this node has won its election.
    pub transfers: Across,
}

impl ByKind {
    pub(crate) const fn count(&mut self, kind: Kind) {
        match kind {
            Kind::Almadia => self.almadia += 1,
            Kind::RaftRs(_) => self.raft_rs += 1,
        }
    }
}

impl Across {
    /// Counts an interaction from a node of the first kind to a node of the second kind. Has no
    /// effect if both nodes have the same implementation.
    pub(crate) const fn count(&mut self, kinds: [Kind; 2]) {
        match kinds {
            [Kind::RaftRs(_), Kind::Almadia] => self.to_almadia += 1,
            [Kind::Almadia, Kind::RaftRs(_)] => self.to_raft_rs += 1,
            [Kind::Almadia, Kind::Almadia] | [Kind::RaftRs(_), Kind::RaftRs(_)] => {}
        }
    }
}

impl AddAssign for ByKind {
    fn add_assign(&mut self, other: Self) {
        self.almadia += other.almadia;
        self.raft_rs += other.raft_rs;
    }
}

impl AddAssign for Across {
    fn add_assign(&mut self, other: Self) {
        self.to_almadia += other.to_almadia;
        self.to_raft_rs += other.to_raft_rs;
    }
}

impl AddAssign for MixedStats {
    fn add_assign(&mut self, other: Self) {
        self.elections += other.elections;
        self.changes += other.changes;
        self.installed += other.installed;
        self.snapshots += other.snapshots;
        self.proposals += other.proposals;
        self.reads += other.reads;
        self.transfers += other.transfers;
    }
}

impl fmt::Display for ByKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} and {}", self.almadia, self.raft_rs)
    }
}

impl fmt::Display for Across {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} and {}", self.to_almadia, self.to_raft_rs)
    }
}

impl fmt::Display for MixedStats {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "by almadia and by raft-rs: {} elections won, {} membership changes accepted, {} nodes of \
             the other library replaced; from raft-rs to almadia and back: {} snapshots, {} forwarded \
             proposals, {} reads, {} leader transfers",
            self.elections,
            self.changes,
            self.installed,
            self.snapshots,
            self.proposals,
            self.reads,
            self.transfers,
        )
    }
}
