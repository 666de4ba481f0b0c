//! The callers that wait for a proposal or for a read.
//!
//! Owns the rule that decides how a proposal has ended. Does not know the node.

use alloc::collections::VecDeque;
use core::mem::{replace, take};

use bytes::Bytes;

use crate::buffer::{give_back_all, make_room_behind};
use crate::types::LogId;

/// How a proposal has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Outcome {
    /// This entry contains the proposal. Reply with its result.
    Applied,
    /// The proposal will never be applied, so the caller can safely repeat it.
    Dropped,
    /// The proposal may have been applied, or may still be. This node will not learn it.
    Unknown,
}

/// A table from the proposals and the reads of one node to your values, such as the channels of
/// callers. Each value leaves the table exactly once.
///
/// ```
/// use almadia::{LogId, Outcome, Replies};
///
/// let mut replies = Replies::<&str>::new();
/// // These are results of `propose`. The node has lost its office between them.
/// replies.add_proposal(LogId::new(1, 7), "first");
/// replies.add_proposal(LogId::new(3, 7), "second");
/// let ended = Vec::from_iter(replies.applied(LogId::new(3, 7)));
/// assert_eq!(ended, [("first", Outcome::Dropped), ("second", Outcome::Applied)]);
/// ```
#[derive(Clone, Debug)]
pub struct Replies<P, R = P> {
    /// Sorted by term, and then by index. In this order, the ids of committed entries only grow.
    proposals: VecDeque<(LogId, P)>,
    /// Sorted by their numbers.
    reads: VecDeque<(u64, R)>,
    next_read: u64,
    /// The last entry that was applied or restored.
    last: LogId,
}

impl<P, R> Default for Replies<P, R> {
    fn default() -> Self {
        Self::new()
    }
}

impl<P, R> Replies<P, R> {
    /// Creates an empty table.
    #[must_use]
    pub const fn new() -> Self {
        Self {
            proposals: VecDeque::new(),
            reads: VecDeque::new(),
            next_read: 0,
            last: LogId::ZERO,
        }
    }

    /// Returns whether no value waits.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.proposals.is_empty() && self.reads.is_empty()
    }

    /// Adds the value for the id that [`propose`](crate::RawNode::propose) has returned.
    pub fn add_proposal(&mut self, id: LogId, value: P) {
        make_room_behind(&mut self.proposals);
        if self.proposals.back().is_none_or(|last| last.0 < id) {
            return self.proposals.push_back((id, value));
        }
        let at = self.proposals.partition_point(|it| it.0 < id);
        self.proposals.insert(at, (id, value));
    }

    /// Removes the proposals that a committed entry decides. Call this for each entry that you
    /// apply, also for those without a command: the first entry of a new leader drops the proposals
    /// that it has replaced.
    #[must_use = "these callers wait for their replies"]
    pub fn applied(&mut self, entry: LogId) -> impl Iterator<Item = (P, Outcome)> {
        self.decided_by(entry, Outcome::Applied)
    }

    /// Removes the proposals that a restored snapshot with this last entry decides. It does not
    /// show which proposals it contains, so most outcomes are unknown.
    #[must_use = "these callers wait for their replies"]
    pub fn restored(&mut self, last_included: LogId) -> impl Iterator<Item = (P, Outcome)> {
        self.decided_by(last_included, Outcome::Unknown)
    }

    fn decided_by(&mut self, entry: LogId, own: Outcome) -> impl Iterator<Item = (P, Outcome)> {
        let count = self.proposals.iter().take_while(|it| it.0 <= entry).count();
        let before = replace(&mut self.last, entry);
        self.proposals.drain(..count).map(move |(id, value)| {
            // Terms never fall within a log. Nothing is known about an index between the two entries.
            let is_replaced = id.index >= entry.index || id > before && id.index <= before.index;
            let outcome = match (id == entry, is_replaced) {
                (true, _) => own,
                (false, true) => Outcome::Dropped,
                (false, false) => Outcome::Unknown,
            };
            (value, outcome)
        })
    }

    /// Requests a read with a new context, and adds its value. Usually, `request` passes the
    /// context to [`read_index`](crate::RawNode::read_index).
    ///
    /// # Errors
    ///
    /// Returns the value with the error of `request`.
    pub fn add_read<E>(
        &mut self,
        value: R,
        request: impl FnOnce(Bytes) -> Result<(), E>,
    ) -> Result<(), (R, E)> {
        if let Err(error) = request(Bytes::copy_from_slice(&self.next_read.to_be_bytes())) {
            return Err((value, error));
        }
        self.reads.push_back((self.next_read, value));
        self.next_read += 1;
        Ok(())
    }

    /// Removes the value for the context of a [`ReadState`](crate::ReadState).
    pub fn take_read(&mut self, context: &[u8]) -> Option<R> {
        let number = u64::from_be_bytes(context.try_into().ok()?);
        let at = self.reads.binary_search_by_key(&number, |it| it.0).ok()?;
        self.reads.remove(at).map(|(_, value)| value)
    }

    /// Removes all proposals and all reads, because the node has stopped or was removed. The
    /// outcomes of the proposals are unknown.
    #[must_use = "these callers wait for their replies"]
    pub fn close(
        &mut self,
    ) -> (
        impl Iterator<Item = P> + use<P, R>,
        impl Iterator<Item = R> + use<P, R>,
    ) {
        let proposals = take(&mut self.proposals).into_iter().map(|it| it.1);
        (proposals, take(&mut self.reads).into_iter().map(|it| it.1))
    }

    /// Keeps only the proposals and the reads for which these functions return true. Use this for
    /// callers that have left, because a node that is cut off decides no proposal.
    pub fn retain(
        &mut self,
        mut proposal: impl FnMut(&mut P) -> bool,
        mut read: impl FnMut(&mut R) -> bool,
    ) {
        self.proposals.retain_mut(|it| proposal(&mut it.1));
        self.reads.retain_mut(|it| read(&mut it.1));
    }

    /// Frees the memory of an empty table.
    pub fn shrink_to_fit(&mut self) {
        give_back_all(&mut self.proposals);
        give_back_all(&mut self.reads);
    }

    /// Returns the number of reads that were ever added.
    pub(crate) const fn added_reads(&self) -> u64 {
        self.next_read
    }

    /// Returns whether one of the first `count` reads still waits.
    pub(crate) fn awaits_read_among(&self, count: u64) -> bool {
        self.reads.front().is_some_and(|it| it.0 < count)
    }
}
