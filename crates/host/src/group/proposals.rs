//! The commands that a part of the engine sends to a group, until they have their results.

use std::collections::VecDeque;

use bytes::Bytes;
use std::mem;

use crate::small::SortedMap;

pub(crate) struct Proposals<T> {
    unsent: VecDeque<T>,
    /// By the numbers of their writes.
    sent: SortedMap<WriteNumber, T>,
}

/// The number of a write of this host to one group, as in
/// [`RequestId`](crate::machine::results::RequestId).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct WriteNumber(pub(super) u64);

/// An applied write of this host.
pub(crate) struct WriteResult {
    pub(crate) number: WriteNumber,
    /// `None` if the group no longer has the result.
    pub(crate) result: Option<Bytes>,
}

impl<T> Proposals<T> {
    pub(crate) const fn new() -> Self {
        Self {
            unsent: VecDeque::new(),
            sent: SortedMap::new(),
        }
    }

    pub(crate) fn add(&mut self, proposal: T) {
        self.unsent.push_back(proposal);
    }

    pub(crate) fn len(&self) -> usize {
        self.unsent.len() + self.sent.len()
    }

    /// Passes proposals to `write`, until `limit` of them wait for their results. `write` returns
    /// the number of the write, or `None` if the group accepts none now.
    pub(crate) fn send(&mut self, limit: usize, mut write: impl FnMut(&T) -> Option<WriteNumber>) {
        while self.sent.len() < limit {
            let Some(proposal) = self.unsent.pop_front() else {
                return self.unsent.shrink_to_fit();
            };
            let Some(number) = write(&proposal) else {
                return self.unsent.push_front(proposal);
            };
            self.sent.insert(number, proposal);
        }
    }

    /// Removes and returns the sent proposal whose write has got its result. Returns `None` for the
    /// write of another part.
    pub(crate) fn finish(&mut self, number: WriteNumber) -> Option<T> {
        self.sent.remove(&number)
    }

    /// Removes all proposals, because this host no longer takes part in the group.
    pub(crate) fn give_up(&mut self) -> impl Iterator<Item = T> + use<T> {
        let sent = mem::take(&mut self.sent).into_values();
        mem::take(&mut self.unsent).into_iter().chain(sent)
    }
}
