//! A run as data: the initial cluster and all actions.
//!
//! Owns the setup of a cluster and the replay of actions on it. `simulation.rs` creates random
//! scenarios, and `shrink.rs` shortens them.

use crate::action::Action;
use crate::host::MachineSetup;
use crate::settings::Checks;

/// The initial cluster of a run, and all actions. Equal scenarios produce equal runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Scenario {
    /// The seed of the run. It determines all random decisions that are not stored in `actions`.
    pub seed: u64,
    /// The number of voters at the start. The voters have the lowest ids.
    pub voters: u64,
    /// The number of learners at the start. Their ids follow the ids of the voters.
    pub learners: u64,
    /// The machines of all nodes, in the order of their ids: first the voters, then the learners.
    /// All further nodes are not members at the start.
    pub machines: Vec<MachineSetup>,
    /// The enabled checks.
    pub checks: Checks,
    /// The actions, in order.
    pub actions: Vec<Action>,
}

impl Scenario {
    /// Returns whether any machine runs raft-rs at the start.
    #[cfg(feature = "raft-rs")]
    pub(crate) fn is_mixed(&self) -> bool {
        let mut machines = self.machines.iter();
        machines.any(|machine| machine.kind != crate::kind::Kind::Almadia)
    }
}
