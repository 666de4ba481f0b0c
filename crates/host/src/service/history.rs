//! The histories of groups, and numbers that grow across them.
//!
//! **Invariant:** of two states with the same history, one follows from the other by commands.
//!
//! A group loses commands only in a restore or a recovery. A restore gives the cluster or the group
//! a new id. The recovery of a cluster has a random id, and that of a group begins a new range of
//! terms. So a history is a hash of these numbers, and needs no stored data.

use serde::{Deserialize, Serialize};
use twox_hash::XxHash64;

use super::{Context, milliseconds_of};
use crate::log::GroupId;
use crate::membership::recovery_term_of;

/// The number of the lower bits of a lineage, which differ between the leaders of one history.
const LEADER_BITS: u32 = 24;

/// Identifies an unbroken sequence of commands. A group begins a new history when it is created,
/// restored or recovered. Failovers, moves and restarts keep it.
///
/// A new history can use an [index](Context::index) again. [`Revisions`] has numbers that keep
/// growing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct History(pub(crate) u64);

/// Identifies a cluster, and its last recovery.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct ClusterEra(pub(crate) u64);

impl ClusterEra {
    /// Both ids are random.
    pub(crate) fn new(cluster: u64, recovery: Option<u64>) -> Self {
        planted!(HistoryOfAnyCluster => return Self(0));
        Self(cluster ^ recovery.unwrap_or(0))
    }
}

impl History {
    /// Returns the history of the entries of a group in this term. Users store it in cursors, so
    /// its algorithm must never change.
    pub(crate) fn of(era: ClusterEra, group: GroupId, term: u64) -> Self {
        let recovery = recovery_term_of(term);
        planted!(HistoryWithoutRecovery => let recovery = 0);
        let parts = [era.0, group.0, recovery].map(u64::to_le_bytes);
        Self(XxHash64::oneshot(0, parts.as_flattened()) >> LEADER_BITS)
    }

    /// Returns the [lineage](crate::machine::Timestamp::lineage) for the leader with this random
    /// number.
    pub(crate) const fn lineage(self, leader: u64) -> u64 {
        self.0 << LEADER_BITS | leader >> (u64::BITS - LEADER_BITS)
    }

    pub(super) const fn in_lineage(lineage: u64) -> Self {
        Self(lineage >> LEADER_BITS)
    }
}

/// Counts revisions or fencing tokens. Keep it in the state of a [`Service`](crate::Service).
///
/// The numbers also grow across a restore or a recovery, which can take the state back. In each new
/// [`History`], they continue at the current time in microseconds. So a number is not used again
/// unless the clocks were set back, or the group has counted more than a million in each second.
/// JavaScript reads such numbers exactly.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[doc(alias = "fencing_token")]
pub struct Revisions {
    history: History,
    last: u64,
}

impl Revisions {
    /// Returns a number that is higher than all earlier ones.
    pub fn next(&mut self, context: &Context) -> u64 {
        if std::mem::replace(&mut self.history, context.history) != context.history {
            let microseconds = milliseconds_of(context.time).saturating_mul(1000);
            self.last = self.last.max(microseconds);
        }
        self.last += 1;
        self.last
    }

    /// Returns the last number, or 0 before the first one.
    #[must_use]
    pub const fn last(&self) -> u64 {
        self.last
    }
}

#[cfg(test)]
mod tests {
    use almadia::LogIndex;

    use super::*;
    use crate::membership::next_recovery_term;
    use crate::service::time_of;

    #[test]
    fn only_a_recovery_changes_the_history_of_a_group() {
        let of = |term| History::of(ClusterEra::new(1, Some(2)), GroupId(3), term);
        assert_eq!([of(1), of(99)], [History(807_718_830_391); 2]);
        assert_ne!(of(next_recovery_term(99)), of(99));
        assert_eq!(History::in_lineage(of(1).lineage(u64::MAX)), of(1));
    }

    #[test]
    fn revisions_continue_after_the_lost_ones() {
        let at = |history, time| Context {
            history: History(history),
            ..Context::new(LogIndex(1), time_of(time), 1)
        };
        let mut revisions = Revisions::default();
        assert_eq!(revisions.next(&at(1, 5)), 5001);
        let mut backup = revisions;
        assert_eq!(revisions.next(&at(1, 6)), 5002);
        assert_eq!(backup.next(&at(2, 7)), 7001);
    }
}
