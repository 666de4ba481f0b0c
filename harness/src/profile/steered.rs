//! Profiles of clusters whose operator overrides decisions of the nodes.
//!
//! Owns the faults in these clusters. `simulation/steering.rs` chooses the calls.

use super::{Membership, Profile};

/// The prefix of the name of every such profile.
const PREFIX: &str = "steered";

impl Profile {
    /// Returns the profiles with forced elections, cancelled transfers and the other calls of
    /// [`Steering`](crate::Steering). Most nodes have `Config::lead_until_replaced`.
    #[must_use]
    pub fn steered() -> Vec<Self> {
        let of = Self::faulty;
        let profiles = [
            of("steered", 3).reading(),
            of("steered-crashes", 5)
                .asynchronous()
                .crashing()
                .compacting(),
            of("steered-changes", 3).changing(Membership::Joint),
            of("steered-leases", 3).leasing().slow(),
        ];
        profiles.map(Self::transferring).into()
    }

    pub(crate) fn is_steered(&self) -> bool {
        self.name.starts_with(PREFIX)
    }
}
