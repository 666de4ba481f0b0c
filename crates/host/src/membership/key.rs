//! The names under which the parts of the engine refer to groups.

use crate::log::GroupId;

/// The id of the first group. Every cluster has this group, and its voters are the members of the
/// cluster.
pub(crate) const FIRST_GROUP: GroupId = GroupId(1);

/// Identifies one run of a group on this host. A group that is closed and opened again gets another
/// key, so late results of its earlier run are ignored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ReplicaKey {
    pub(crate) group: GroupId,
    /// The number of the start, as in [`Origin`](crate::machine::results::Origin).
    pub(crate) start: u32,
}

/// The run of a group to which a handle belongs. The first group has only one run.
pub(crate) type CallTarget = Option<ReplicaKey>;
