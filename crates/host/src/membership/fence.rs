//! Which hosts still belong to a cluster after a recovery.
//!
//! The lost hosts may have added members that no remaining host knows. So a fence lists the hosts
//! that remain, and excludes all others. A new directory takes over the fence of the first host
//! that connects to it.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::ids::HostId;

/// The decision of one recovery about the hosts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct HostFence {
    /// A random number.
    pub(crate) id: u64,
    /// The ids of all fences that a remaining host had when this recovery began.
    pub(crate) earlier: BTreeSet<u64>,
    pub(crate) remaining: BTreeSet<HostId>,
    /// The members that this recovery or an earlier one has declared lost.
    pub(crate) lost: BTreeSet<HostId>,
}

/// What a host tells about itself when it connects.
#[derive(Clone, Copy)]
pub(crate) struct FenceStatus<'a> {
    pub(crate) host: HostId,
    pub(crate) fence: Option<&'a HostFence>,
    /// Whether no host has ever sent data to this directory.
    pub(crate) has_no_history: bool,
}

impl HostFence {
    /// Returns whether this fence may replace `own`, the current fence of a host. That holds if the
    /// host has no fence, or if `own` is among the predecessors of this fence. Of two concurrent
    /// recoveries, neither follows the other one.
    pub(crate) fn follows(&self, own: Option<&Self>) -> bool {
        own.is_none_or(|it| self.earlier.contains(&it.id))
    }

    /// Returns whether a host may have data from the history that this recovery has ended. That is
    /// any host, unless it is listed as remaining, has this fence or a later one, or has no history
    /// and was not declared lost.
    pub(crate) fn excludes(&self, other: FenceStatus<'_>) -> bool {
        let knows_this = |it: &Self| it.id == self.id || it.follows(Some(self));
        let is_new = other.has_no_history && !self.lost.contains(&other.host);
        !(self.remaining.contains(&other.host) || other.fence.is_some_and(knows_this) || is_new)
    }
}

impl FenceStatus<'_> {
    /// Returns whether this host knows an unsafe recovery that has fenced the other host.
    pub(crate) fn excludes(self, other: Self) -> bool {
        self.fence.is_some_and(|it| it.excludes(other))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fence(id: u64, earlier: &[u64], remaining: &[u64], lost: &[u64]) -> HostFence {
        let hosts = |it: &[u64]| it.iter().copied().map(HostId).collect();
        HostFence {
            id,
            earlier: earlier.iter().copied().collect(),
            remaining: hosts(remaining),
            lost: hosts(lost),
        }
    }

    #[test]
    fn a_fence_excludes_lost_and_unknown_hosts_but_not_new_ones() {
        let (first, second) = (
            fence(7, &[], &[1, 2], &[3]),
            fence(8, &[7], &[1, 4], &[2, 3]),
        );
        let excludes = |own: &HostFence, host, fence, has_no_history| {
            own.excludes(FenceStatus {
                host,
                fence,
                has_no_history,
            })
        };
        assert!(
            !excludes(&first, HostId(2), None, false),
            "it has not stored the fence yet"
        );
        assert!(excludes(&first, HostId(3), None, true));
        assert!(
            excludes(&first, HostId(9), None, false),
            "only the lost hosts knew it"
        );
        assert!(!excludes(&first, HostId(4), None, true));
        assert!(!excludes(&first, HostId(4), Some(&first), false));
        assert!(!excludes(&first, HostId(4), Some(&second), false));
        assert!(excludes(&second, HostId(2), Some(&first), false));
    }

    #[test]
    fn only_one_of_two_concurrent_fences_is_taken() {
        let (one, other) = (fence(7, &[], &[1], &[]), fence(8, &[], &[1], &[]));
        assert!(one.follows(None) && !other.follows(Some(&one)));
        assert!(fence(9, &[7, 8], &[1], &[]).follows(Some(&other)));
    }
}
