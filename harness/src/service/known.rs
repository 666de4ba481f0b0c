//! The known faults of `almadia-host`, and the combinations that are turned off because of them.
//!
//! This is the only place that keeps a run from finding a fault. Delete an entry together with its fault.

use std::fmt;

use super::faults::Fault;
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
        failure: "in rare cases, a repair does not end",
        turn_off: |plan| {
            let is_placed = plan.is_placed();
            plan.drop_permanent(|it| is_placed && it.is_sickness());
        },
    },
    KnownFault {
        id: "B4",
        combination: "placed groups and two hosts that never reach each other",
        failure: "a move waits forever for its new replica",
        turn_off: |plan| {
            let is_placed = plan.is_placed();
            plan.drop_permanent(|it| is_placed && it == Fault::PartialPartition);
        },
    },
];
