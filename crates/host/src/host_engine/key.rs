//! The name under which events refer to a running replica.

use crate::log::GroupId;

/// Identifies one run of a group on this host. A group that is closed and opened again gets another key, so late results of its
/// earlier run are ignored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ReplicaKey {
    pub(crate) group: GroupId,
    /// The number of the start, as in [`Origin`](crate::parts::requests::Origin).
    pub(super) start: u32,
}
