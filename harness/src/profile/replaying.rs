//! Profiles of clusters whose nodes build their membership from the log.
//!
//! Owns the faults in these clusters. `simulation.rs` lets the first voter add itself and the
//! others.

use super::{Membership, Profile};

/// The prefix of the name of every such profile.
const PREFIX: &str = "replaying";

impl Profile {
    /// Returns the profiles of clusters that begin with one voter. The other nodes join with
    /// `Config::membership_from_log`.
    #[must_use]
    pub fn replaying() -> Vec<Self> {
        let of = |name, membership, compact| Self {
            others: 4,
            compact,
            ..Self::faulty(name, 1).changing(membership)
        };
        vec![
            of("replaying", Membership::OneStep, 0),
            of("replaying-joint", Membership::Joint, 0).asynchronous(),
            of("replaying-crashes", Membership::Joint, 0).crashing(),
            of("replaying-compactions", Membership::Joint, 10),
        ]
    }

    /// Returns whether the nodes that join build their membership from the log.
    pub(crate) fn replays_members(&self) -> bool {
        self.name.starts_with(PREFIX)
    }
}
