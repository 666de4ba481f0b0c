//! Profiles for the trace check of the specification.
//!
//! Owns the list of the features that the specification does not describe.

use super::Profile;

impl Profile {
    /// Returns the profiles of correct almadia nodes in turn, without snapshots, reads, early applying and commit
    /// groups. Leaves out those with witnesses, or with members from the log.
    pub(crate) fn specified(seed: u64) -> Self {
        let all = Self::named()
            .into_iter()
            .chain(Self::unrepaired())
            .chain(Self::steered());
        let all = all.chain(Self::hurried()).chain([Self::anything(seed); 4]);
        let all: Vec<Self> = all
            .filter(|it| !it.loses_commits() && !it.has_witness())
            .collect();
        let mut profile = all[usize::try_from(seed % all.len() as u64).unwrap_or(0)];
        profile.compact = 0;
        profile.calls.request_snapshot = 0;
        profile.calls.read = 0;
        profile.calls.lease_read = 0;
        profile.calls.group_commit = 0;
        profile.settings.max_apply_unpersisted_entries = 0;
        profile
    }
}
