//! What a node of the master branch does in addition.

use almadia::RoleKind;

use super::Raft;
use crate::basics::StateRole;
use crate::master::WaitingReads;
use crate::storage::Storage;

impl<T: Storage> Raft<T> {
    /// Changes
    /// [`RaftLog::max_apply_unpersisted_log_limit`](crate::RaftLog::max_apply_unpersisted_log_limit).
    pub fn set_max_apply_unpersisted_log_limit(&mut self, limit: u64) {
        self.raft_log.max_apply_unpersisted_log_limit = limit;
        self.call(|_| ());
    }

    /// Passes the limit for entries that are not durable to the `almadia` node, if that node leads.
    #[inline]
    pub(crate) fn adopt_apply_limit(&mut self) {
        let log = &self.raft_log;
        let limit = match log.node.role() == RoleKind::Leader {
            true => log.max_apply_unpersisted_log_limit,
            false => 0,
        };
        if limit != log.node.config().max_apply_unpersisted_entries() {
            self.peek(|node| node.set_max_apply_unpersisted_entries(limit));
        }
    }

    /// Updates the fields of the master branch. `before` is the role and the term before the last
    /// call.
    #[inline]
    pub(crate) fn refresh_master(&mut self, before: (StateRole, u64)) {
        if self.state == StateRole::Follower && before != (self.state, self.term) {
            self.raft_log.max_apply_unpersisted_log_limit = 0;
        }
        self.adopt_apply_limit();
        let waiting = WaitingReads(self.pending_read_count());
        self.read_only.pending_read_index = waiting;
        self.read_only.read_index_queue = waiting;
    }
}
