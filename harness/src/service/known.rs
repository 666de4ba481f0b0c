//! The known faults of `almadia-host`, and the combinations that are turned off because of them.
//!
//! This is the only place that keeps a run from finding a fault. Delete an entry together with its fault.

use std::fmt;

use super::code::{Hook, Mishap};
use super::faults::Fault;
use super::operator::Task;
use super::plan::Plan;

/// A fault of `almadia-host` that the simulated world finds. Runs avoid it, unless their [`Selection`](super::Selection) includes it.
#[derive(Clone, Copy, Debug)]
pub struct KnownFault {
    /// The short name for the option `--known-faults`.
    pub id: &'static str,
    /// The combination that is turned off.
    pub combination: &'static str,
    /// What goes wrong in this combination.
    pub failure: &'static str,
    pub(super) turn_off: fn(&mut Plan),
}

impl fmt::Display for KnownFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {} ({})", self.id, self.combination, self.failure)
    }
}

/// The faults of `almadia-host` that are known, and not corrected yet.
pub const KNOWN_FAULTS: &[KnownFault] = &[
    KnownFault {
        id: "B1",
        combination: "placed groups on a host whose disk or state machine is broken for good",
        failure: "its replicas are not replaced",
        turn_off: |plan| {
            let is_placed = plan.is_placed();
            plan.drop_permanent(|it| is_placed && it.is_sickness() && !stops_others(it));
        },
    },
    KnownFault {
        id: "B2",
        combination: "an operator who judges placed groups by `Status` without a report",
        failure: "it shows no missing replicas",
        turn_off: |plan| plan.trusts_status = false,
    },
    KnownFault {
        id: "B3",
        combination: "a call that never returns, and that opens, restores or removes a state machine or shares its thread",
        failure: "other groups stop too",
        turn_off: |plan| plan.drop_permanent(stops_others),
    },
    KnownFault {
        id: "B4",
        combination: "two removals at once, and two hosts that never reach each other",
        failure: "calls and moves wait forever",
        turn_off: |plan| {
            plan.drop_permanent(|it| it == Fault::PartialPartition);
            if plan.is_placed() {
                plan.drop_task(Task::RemoveTwo);
            }
        },
    },
    KnownFault {
        id: "B6",
        combination: "the rollback to a program without a kind",
        failure: "deleted data stays",
        turn_off: |plan| {
            if plan.climate.without_kinds.is_some() {
                plan.drop_task(Task::Rollback);
            }
        },
    },
];

const fn stops_others(fault: Fault) -> bool {
    matches!(
        fault,
        Fault::Code(Hook::Open | Hook::Restore | Hook::Remove, Mishap::Hangs)
    )
}
