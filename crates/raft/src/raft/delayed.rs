//! Proposals that wait until the application has applied a membership change.
//!
//! The `almadia` node returns a change only when its commit index is durable (Deviation D12). raft 0.7 returns it earlier, and so
//! accepts the next change earlier. Some programs rely on this: a single voter adds one member in each pass of its run loop, and never
//! repeats a proposal. So a leader keeps a change that raft 0.7 could have accepted. All later proposals wait behind it, and get the
//! indexes that they would have in raft 0.7.

use std::collections::VecDeque;
use std::mem::take;

use almadia::{LogIndex, Payload, RoleKind};
use bytes::Bytes;

use super::Raft;
use super::proposals::Proposed;
use crate::storage::Storage;

/// The number of election timeouts for which proposals wait for one change. A program may never report that it has rejected it.
const MAX_TIMEOUTS: usize = 4;

#[derive(Default)]
pub(crate) struct Delayed {
    /// Empty, or a change with all later proposals.
    pub(super) queue: VecDeque<Proposed>,
    /// The term in which the queue was filled, and the time since which its first change waits.
    term: u64,
    since: usize,
    /// The entry after which the queue belongs. Programs recognize their commands by the indexes that `last_index` has shown.
    after: u64,
    /// The last entry that raft 0.7 would have returned as committed.
    pub(crate) offered: u64,
    /// The index of the last change that has waited here.
    released: Option<LogIndex>,
    /// The number of the last durable `Ready` when the last change was added.
    durable: u64,
}

const fn is_change(proposed: &Proposed) -> bool {
    matches!(proposed.1, Payload::Change(_))
}

impl<T: Storage> Raft<T> {
    /// Keeps a proposal to this leader for later. Returns the proposal if it need not wait.
    #[inline]
    pub(super) fn delay(&mut self, proposed: Proposed) -> Option<Proposed> {
        let is_first = self.delayed.queue.is_empty();
        if is_first && !is_change(&proposed) || self.lead_transferee.is_some() {
            return Some(proposed);
        }
        let proposed = if !is_change(&proposed) {
            proposed
        } else if self.is_behind_raft_0_7() {
            self.delayed.durable = self.writes.durable;
            proposed
        } else if is_first {
            return Some(proposed);
        } else {
            (Bytes::new(), Payload::Data(Bytes::new()))
        };
        if is_first {
            (self.delayed.term, self.delayed.since) = (self.term, self.now);
            self.delayed.after = self.raft_log.node.last_log().index.0;
        }
        self.delayed.queue.push_back(proposed);
        self.continue_election();
        None
    }

    /// Returns whether a change is in progress that raft 0.7 could have completed by now.
    fn is_behind_raft_0_7(&self) -> bool {
        let (node, delayed) = (&self.raft_log.node, &self.delayed);
        let pending = node.pending_change_index();
        if !node.has_pending_conf_change() {
            false
        } else if delayed.queue.is_empty()
            && pending.is_some_and(|it| it.0 <= delayed.offered)
            && self.withholds_change()
        {
            true
        } else {
            // A single voter of raft 0.7 needs one `Ready` for a change.
            (!delayed.queue.is_empty() || pending == delayed.released)
                && self.is_only_voter()
                && self.writes.durable > delayed.durable
        }
    }

    /// Appends the proposals that need not wait any longer. A node that no longer leads loses them.
    pub(super) fn release_delayed(&mut self) {
        let max_ticks = self.election_tick.saturating_mul(MAX_TIMEOUTS);
        self.append_delayed(self.now.wrapping_sub(self.delayed.since) < max_ticks);
    }

    /// Returns whether proposals wait, and the program has to expect their loss. Only a single voter never loses one.
    #[inline]
    pub(crate) fn may_end_delay(&self) -> bool {
        !self.delayed.queue.is_empty() && !self.is_only_voter()
    }

    /// Appends all proposals now. While a change is in progress, further ones become empty entries.
    pub(crate) fn end_delay(&mut self) {
        if !self.delayed.queue.is_empty() {
            self.append_delayed(false);
            self.continue_election();
        }
    }

    fn append_delayed(&mut self, may_wait: bool) {
        // The calls below must not find the queue, because they would change the order.
        let (mut queue, node) = (take(&mut self.delayed.queue), &self.raft_log.node);
        if node.role() != RoleKind::Leader || node.current_term().0 != self.delayed.term {
            return;
        }
        // The node appends the end of a joint configuration by itself. That entry replaces the first change, so that no command moves.
        if node.last_log().index.0 > self.delayed.after {
            queue.pop_front();
        }
        while let Some(proposed) = queue.pop_front() {
            let is_change = is_change(&proposed);
            if is_change && may_wait && self.raft_log.node.has_pending_conf_change() {
                queue.push_front(proposed);
                break;
            }
            // Only a leader that is about to step down refuses it.
            if self.append(proposed).is_ok() && is_change {
                self.delayed.released = self.raft_log.node.pending_change_index();
                self.delayed.since = self.now;
            }
        }
        self.delayed.after = self.raft_log.node.last_log().index.0;
        self.delayed.queue = queue;
    }
}
