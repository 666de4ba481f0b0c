//! The memberships that a node has had since its start.
//!
//! Owns this record. A leader uses it to notice a snapshot that combines a state with the
//! membership of another position. Its receiver would count quorums among the wrong nodes.

use alloc::boxed::Box;
use alloc::collections::VecDeque;

use crate::membership::Membership;
use crate::types::LogIndex;

/// A snapshot is rarely older than this number of changes.
const MAX_CHANGES: usize = 16;

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct PastMembers {
    /// The memberships after this index are known. At the index itself, the embedder may have forced
    /// a change before the start.
    known_after: LogIndex,
    /// The index of each later change, and the membership before it.
    #[expect(clippy::box_collection, reason = "most nodes have no changes")]
    changes: Option<Box<VecDeque<(LogIndex, Membership)>>>,
}

impl PastMembers {
    /// The record after the embedder has set a membership that no entry explains.
    pub(super) const UNKNOWN: Self = Self::since(LogIndex::MAX);

    /// Begins a record at the position of the current membership.
    pub(super) const fn since(known_after: LogIndex) -> Self {
        Self {
            known_after,
            changes: None,
        }
    }

    /// Notes that the change at `index` has replaced the membership `before`.
    pub(super) fn note_change(&mut self, index: LogIndex, before: &Membership) {
        if index <= self.known_after {
            return;
        }
        let changes = self.changes.get_or_insert_default();
        changes.push_back((index, before.clone()));
        if changes.len() > MAX_CHANGES {
            self.known_after = changes.pop_front().map_or(index, |(oldest, _)| oldest);
        }
    }

    /// Returns the membership after the entry at `index`, if it is known. `current` is the
    /// membership after the last noted change.
    pub(super) fn at<'a>(
        &'a self,
        index: LogIndex,
        current: &'a Membership,
    ) -> Option<&'a Membership> {
        let mut changes = self.changes.iter().flat_map(|it| it.iter());
        let next = changes.find(|&&(changed_at, _)| changed_at > index);
        (index > self.known_after).then(|| next.map_or(current, |(_, before)| before))
    }
}
