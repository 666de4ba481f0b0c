//! The clock of a leader, by the rules of raft 0.7.
//!
//! The application can change this clock, and can say which members are active. So this module checks the majority in place of the
//! `almadia` node.

use almadia::RawNode;

use super::{INVALID_ID, Raft};
use crate::storage::Storage;

/// What ends with the leadership.
#[derive(Default)]
pub(super) struct Lead {
    /// The ticks since the last check, or since the beginning of a transfer.
    pub(super) elapsed: usize,
    /// The value that the application, or a dropped membership change, has given to `pending_conf_index`.
    pub(super) changes_from: u64,
}

impl<T: Storage> Raft<T> {
    /// Advances the clock of a leader by one tick.
    pub(super) fn tick_leader(&mut self) {
        self.lead.elapsed = self.lead.elapsed.saturating_add(1);
        if self.lead.elapsed >= self.election_tick {
            self.lead.elapsed = 0;
            if self.check_quorum && !self.keeps_quorum() {
                return;
            }
            if self.shown.transferee.is_some() {
                self.abort_leader_transfer();
            }
        }
        let check_quorum = self.check_quorum;
        self.call(|node| {
            node.set_check_quorum(false);
            // An error can only mean that the node has halted, and that panics.
            drop(RawNode::tick(node));
            node.set_check_quorum(check_quorum);
        });
    }

    /// Makes this leader step down, and returns false, if no majority has been active since the last such check.
    pub(crate) fn keeps_quorum(&mut self) -> bool {
        self.discard_views();
        let is_active = |id: u64| id == self.id || self.activity.has(self.term, id);
        let members = self.raft_log.node.membership();
        let has_quorum = members.has_quorum(|it| is_active(it.get()));
        self.activity.restart(self.term, self.id);
        if !has_quorum {
            self.become_follower(self.term, INVALID_ID);
        }
        has_quorum
    }
}
