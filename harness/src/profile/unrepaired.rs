//! Profiles for the phase with cut links at the end of a run. In this phase, a majority must make
//! progress before the links are repaired. The profiles differ in the number of voters, and in the
//! settings for pre-vote and check-quorum.
//!
//! Owns the combinations of these settings. Must not know how links are cut or disks are lost,
//! because `simulation.rs` does that.

use super::Profile;
use crate::settings::Settings;

impl Profile {
    /// Returns profiles for the phase with cut links at the end of a run. They cover combinations
    /// of voters, pre-vote and check-quorum that the [`named`](Self::named) profiles do not use.
    #[must_use]
    pub fn unrepaired() -> Vec<Self> {
        vec![
            Self::faulty("pre-vote-only", 3).electing(true, false),
            Self::faulty("five-pre-vote-only", 5).electing(true, false),
            Self::faulty("check-quorum-only", 3).electing(false, true),
            Self::faulty("five-check-quorum-only", 5).electing(false, true),
            Self::faulty("five-bare", 5).electing(false, false),
        ]
    }

    /// Returns the [`unrepaired`](Self::unrepaired) profile for a seed. Of every 40 consecutive
    /// seeds, the last three use such a profile. `round` is the seed divided by 40, rounded down.
    /// `position` is 0, 1 or 2 for these three seeds.
    pub(super) fn unrepaired_of(round: u64, position: u64) -> Self {
        let profiles = Self::unrepaired();
        profiles[usize::try_from(round * 3 + position).unwrap_or(0) % profiles.len()]
    }

    /// Enables or disables pre-vote and check-quorum.
    #[must_use]
    pub const fn electing(self, pre_vote: bool, check_quorum: bool) -> Self {
        Self {
            settings: Settings {
                pre_vote,
                check_quorum,
                ..self.settings
            },
            ..self
        }
    }
}
