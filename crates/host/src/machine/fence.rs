//! The rule of fenced writes.
//!
//! **Invariant:** only entries of one leader, and no step of a split, lie between the state that a
//! fenced read has seen and a write that is applied with its fence.
//!
//! The log of a group consists of periods. Each term begins a new one, and so do the beginning and
//! the end of a split. A period never returns. So after one copy of a write was refused, all later
//! ones would be too. A refusal is stored like a result, and an earlier result comes first.

use almadia::Term;
use bytes::{Buf, Bytes};

use crate::membership::{Split, SplitStage};

/// The byte before the result of a fenced write that was applied. A refused one has an empty
/// result.
const APPLIED: u8 = 1;

/// A part of the log with one leader, and without a step of a split. A fenced write is applied only
/// in the period of its read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Period {
    pub(crate) term: u64,
    /// This number only rises, because later children have higher ids.
    split: u64,
}

/// What protects a write from the changes after its read.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Guard {
    /// The caller has read in this period.
    Fence(Period),
    /// The write is the request of a transaction. The leader reads, and adds the fence.
    Latches,
}

impl Period {
    pub(super) const BYTES: usize = 16;

    /// Returns the period for a term and the last split of the group. The field `split` is 0 if the
    /// group has had no split. Otherwise it is twice the id of the child, plus 1 after the split
    /// has ended. So both the beginning and the end of a split start a new period.
    pub(crate) fn new(term: Term, split: Option<Split>) -> Self {
        let number =
            |split: Split| split.child.0 << 1 | u64::from(split.stage != SplitStage::Frozen);
        Self {
            term: term.0,
            split: split.map_or(0, number),
        }
    }

    /// Returns whether an entry in this period may apply a write with this fence.
    pub(super) fn admits(self, fence: Self) -> bool {
        let is_same_term = self.term == fence.term;
        let is_same_split = self.split == fence.split;
        planted!(FenceTerm => let is_same_term = true);
        planted!(FenceSplit => let is_same_split = true);
        is_same_term && is_same_split
    }

    /// Returns whether a split is in progress.
    pub(crate) const fn is_frozen(self) -> bool {
        self.split > 0 && self.split % 2 == 0
    }

    pub(super) fn encode(self) -> [[u8; 8]; 2] {
        [self.term, self.split].map(u64::to_le_bytes)
    }

    pub(super) fn decode(mut bytes: &[u8]) -> Option<Self> {
        Some(Self {
            term: bytes.try_get_u64_le().ok()?,
            split: bytes.try_get_u64_le().ok()?,
        })
    }
}

/// Returns the result of a fenced write that was applied. The leading byte distinguishes an empty
/// output from a refusal.
pub(crate) fn applied_result(output: &[u8]) -> Bytes {
    [&[APPLIED], output].concat().into()
}

/// Returns the output of the state machine in the result of a fenced write, or `None` if the write
/// was refused.
pub(crate) fn fenced_output(mut result: Bytes) -> Option<Bytes> {
    result.try_get_u8().ok().map(|_| result)
}
