//! Profiles of clusters with a witness.
//!
//! Owns the faults in these clusters. Must not know how a machine becomes a witness, because
//! `cluster/witness.rs` does that.

use super::{Membership, Profile};

/// The prefix of the name of every profile in which the last voter is a witness.
const PREFIX: &str = "witness";

impl Profile {
    /// Returns the profiles of clusters in which the last initial voter is a witness.
    #[must_use]
    pub fn with_witness() -> Vec<Self> {
        vec![
            Self::faulty("witness", 3),
            Self::faulty("witness-asynchronous", 3).asynchronous(),
            Self::faulty("witness-crashing", 3)
                .asynchronous()
                .crashing(),
            Self::faulty("witness-compacting", 3).compacting(),
            Self::faulty("witness-changes", 3)
                .changing(Membership::Joint)
                .crashing(),
            Self::faulty("witness-one-step-changes", 3).changing(Membership::OneStep),
            Self::faulty("witness-bare", 3).bare().crashing(),
            Self::faulty("witness-transfers", 3).transferring(),
            Self::faulty("witness-reads", 3).reading(),
            Self::faulty("witness-leases", 3).leasing(),
            Self::faulty("witness-of-four", 4).compacting(),
            Self::faulty("witness-of-five", 5).crashing(),
        ]
    }

    /// Returns the [`with_witness`](Self::with_witness) profile for a seed. One of every 40
    /// consecutive seeds uses such a profile. `round` is the seed divided by 40, rounded down.
    pub(super) fn with_witness_of(round: u64) -> Self {
        let profiles = Self::with_witness();
        profiles[usize::try_from(round).unwrap_or(0) % profiles.len()]
    }

    /// Returns whether the last initial voter is a witness.
    pub(crate) fn has_witness(&self) -> bool {
        self.name.starts_with(PREFIX)
    }
}
