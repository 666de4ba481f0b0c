//! Profiles for the trace check of the specification.
//!
//! Owns the choice of the profiles whose embedders do their duties.

use super::Profile;

impl Profile {
    /// Returns the profiles of correct almadia nodes in turn. A disk that loses commit indexes has
    /// no atomic writes, and the specification has no start behind a snapshot.
    pub(crate) fn specified(seed: u64) -> Self {
        let all = Self::named()
            .into_iter()
            .chain(Self::unrepaired())
            .chain(Self::steered())
            .chain(Self::with_witness())
            .chain(Self::replaying());
        let all = all
            .chain(Self::hurried())
            .chain(Self::directed())
            .chain([Self::anything(seed); 4]);
        let all: Vec<Self> = all
            .filter(|it| !it.loses_commits() && !it.starts_empty() && it.mistakes.is_empty())
            .collect();
        all[usize::try_from(seed % all.len() as u64).unwrap_or(0)]
    }
}
