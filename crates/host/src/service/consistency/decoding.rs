//! The job that compares items as decoded values, after their bytes have differed.

use std::panic::{AssertUnwindSafe, catch_unwind};

use almadia::NodeId;

use super::stream::{DifferingItems, ItemPair};
use crate::machine::{CheckKind, IsSame};

/// Items whose bytes differ. A job decodes them, because this runs code of the user.
pub(crate) struct DecodedCheck {
    pub(super) subject: CheckSubject,
    pub(super) differing: DifferingItems,
    pub(super) is_same: Option<IsSame>,
    pub(super) is_other_version: bool,
}

#[derive(Clone, Copy)]
pub(super) struct CheckSubject {
    pub(super) peer: NodeId,
    pub(super) start: u32,
    pub(super) kind: CheckKind,
}

/// The result of a [`DecodedCheck`].
pub(crate) struct CheckResult {
    pub(super) subject: CheckSubject,
    pub(super) last: u64,
    pub(super) difference: Option<u64>,
    pub(super) is_compared: bool,
}

impl DecodedCheck {
    /// Decodes the items whose bytes differ, and finds the first one whose value differs too.
    /// Without a service, different bytes are already a difference.
    pub(crate) fn run(self) -> CheckResult {
        let mut is_compared = true;
        let differs = |ItemPair { own, other, .. }: &&ItemPair| {
            self.is_same.as_ref().is_none_or(|is_same| {
                let compare = || is_same(self.subject.kind, own, other, self.is_other_version);
                // A comparison that panics proves nothing.
                let is_same = catch_unwind(AssertUnwindSafe(compare)).ok().flatten();
                is_compared &= is_same.is_some();
                is_same == Some(false)
            })
        };
        let difference = self
            .differing
            .pairs
            .iter()
            .find(differs)
            .map(|pair| pair.index);
        CheckResult {
            subject: self.subject,
            last: self.differing.last,
            difference,
            is_compared,
        }
    }
}
