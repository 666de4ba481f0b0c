//! The ids of placed groups, and the data that such a group replicates about its moves and splits.
//!
//! In a split, a parent group freezes, so that
//! a new child group can begin with a copy of its state.

use std::ops::Range;

use serde::{Deserialize, Serialize};

use super::ids::ReplicaId;
use crate::log::GroupId;

pub(crate) const CATALOG: GroupId = GroupId(1 << 52);
/// The ids of the catalog, and of the groups that it creates.
pub(crate) const RESERVED: Range<GroupId> = CATALOG..placed_group(1 << 32);

/// Returns the id of the group that the catalog creates with this number, counted from 1.
pub(crate) const fn placed_group(number: u64) -> GroupId {
    GroupId(CATALOG.0 + number)
}

/// A command that the leader of a placed group appends by itself. A duplicate has no effect.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Directive {
    Assign(Target),
    /// Stops applying writes, so that the group with this id can begin with a copy of the state.
    Freeze(GroupId),
    /// Gives up the split that creates the group with this id.
    Abort(GroupId),
}

/// The voters that a group has to get.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Target {
    pub(crate) epoch: u64,
    pub(crate) voters: Vec<ReplicaId>,
}

/// The last split in which a group takes part, as the parent or as the child.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Split {
    pub(crate) child: GroupId,
    /// The index of the first state of the child.
    pub(crate) index: u64,
    pub(crate) stage: SplitStage,
}

impl Split {
    /// Returns the highest id that a child can have whose data the group has dropped. Later
    /// children have higher ids, so the id before an incomplete split covers all earlier ones.
    pub(crate) const fn last_child(self) -> GroupId {
        match self.stage {
            SplitStage::Done => self.child,
            SplitStage::Frozen | SplitStage::Aborted => GroupId(self.child.0.saturating_sub(1)),
        }
    }

    pub(crate) fn is_frozen_for(self, child: GroupId) -> bool {
        self.stage == SplitStage::Frozen && self.child == child
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum SplitStage {
    Frozen,
    Done,
    Aborted,
}

/// The result of all directives in the log of a group.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Directed {
    /// The newest target, and the index of its entry.
    pub(crate) target: Option<(Target, u64)>,
    pub(crate) split: Option<Split>,
}

impl Directed {
    /// Returns the split for which the group has stopped applying writes, if there is one.
    pub(crate) fn frozen(&self) -> Option<Split> {
        self.split.filter(|it| it.stage == SplitStage::Frozen)
    }

    /// Returns whether `target` is newer than the recorded set of wanted voters, or none is
    /// recorded.
    pub(crate) fn is_older_than(&self, target: &Target) -> bool {
        self.target
            .as_ref()
            .is_none_or(|(recorded, _)| recorded.epoch < target.epoch)
    }

    /// Applies the directive in the entry at `index`. Ignores duplicates and stale ones. While a
    /// split is frozen, no other split can begin or be aborted.
    pub(crate) fn apply(&mut self, directive: Directive, index: u64) {
        let (child, stage) = match directive {
            Directive::Assign(target) => {
                if self.is_older_than(&target) {
                    self.target = Some((target, index));
                }
                return;
            }
            Directive::Freeze(child) => (child, SplitStage::Frozen),
            Directive::Abort(child) => (child, SplitStage::Aborted),
        };
        let is_valid = match self.frozen() {
            Some(frozen) => frozen.child == child && stage == SplitStage::Aborted,
            // Later groups have higher ids.
            None => self.split.is_none_or(|it| it.child < child),
        };
        if is_valid {
            self.split = Some(Split {
                child,
                index,
                stage,
            });
        }
    }
}
