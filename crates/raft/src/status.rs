//! A description of the state of a node, for users and metrics.

use crate::basics::{SoftState, StateRole};
use crate::eraftpb::HardState;
use crate::raft::Raft;
use crate::storage::Storage;
use crate::tracker::ProgressTracker;

/// A description of the state of a node at the time of the call.
#[derive(Default)]
pub struct Status<'a> {
    /// The id of the node.
    pub id: u64,
    /// The term, the vote and the commit index.
    pub hs: HardState,
    /// The leader, and the role of this node.
    pub ss: SoftState,
    /// The index of the last entry that the application has reported as applied.
    pub applied: u64,
    /// The replication progress of all members. `None` if this node is not the leader.
    pub progress: Option<&'a ProgressTracker>,
}

impl<'a> Status<'a> {
    /// Returns the state of this node.
    #[must_use]
    pub fn new<T: Storage>(raft: &'a Raft<T>) -> Self {
        Self {
            id: raft.id,
            hs: raft.hard_state(),
            ss: raft.soft_state(),
            applied: raft.raft_log.applied,
            progress: (raft.state == StateRole::Leader).then(|| raft.prs()),
        }
    }
}
