//! The value in the log with which a recovery freezes a replica.

use serde::{Deserialize, Serialize};

use super::extent::LogExtent;
use super::group::RECOVERY_FREEZE;
use crate::log::{Batch, Files, GroupId, GroupLog};

/// What a recovery has decided about a replica. The replica may have been closed at that time.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct RecoveryFreeze {
    /// The term of the recovery.
    pub(crate) term: u64,
    /// The log with which the group continues. A state machine on a disk may have applied other
    /// entries.
    pub(crate) chosen: Option<LogExtent>,
    /// Whether the disk of the state machine may have the latest state of the group, and so must
    /// not be cleared.
    pub(crate) keeps_data: bool,
}

pub(crate) fn write_recovery_freeze(batch: &mut Batch, group: GroupId, freeze: &RecoveryFreeze) {
    let bytes = rmp_serde::to_vec(freeze).expect("all lengths are known");
    batch.put(group, RECOVERY_FREEZE, &bytes);
}

/// Returns the durable freeze of a replica, or `None` if it has none or the value cannot be
/// decoded.
pub(crate) fn read_recovery_freeze<F: Files>(log: &GroupLog<F>) -> Option<RecoveryFreeze> {
    rmp_serde::from_slice(&log.value(RECOVERY_FREEZE)?).ok()
}

#[cfg(test)]
#[test]
fn the_released_bytes_stay() {
    use crate::testing::samples;
    samples::pin_msgpack::<RecoveryFreeze>("hold");
}
