//! The methods that change the settings of a running node, or that ask it to send messages.

use std::num::NonZeroU64;

use almadia::{NodeId, Window};

use super::Raft;
use crate::errors::{Error, Result};
use crate::storage::Storage;

impl<T: Storage> Raft<T> {
    /// Sends heartbeats now, if this node is the leader.
    pub fn ping(&mut self) {
        self.call(almadia::RawNode::ping);
    }

    /// Does the same as [`ping`](Self::ping).
    pub fn bcast_heartbeat(&mut self) {
        self.ping();
    }

    /// Does the same as [`ping`](Self::ping). The leader sends new entries by itself, and the
    /// answers to the heartbeats show which entries it has to send again.
    pub fn bcast_append(&mut self) {
        self.ping();
    }

    /// Does the same as [`bcast_append`](Self::bcast_append).
    pub fn send_append(&mut self, _to: u64) {
        self.ping();
    }

    /// Does the same as [`RawNode::request_snapshot`](crate::RawNode::request_snapshot).
    ///
    /// # Errors
    ///
    /// Returns the same errors as that method.
    pub fn request_snapshot(&mut self) -> Result<()> {
        let requested = self.call(almadia::RawNode::request_snapshot_keeping_state);
        requested.map_err(|_| Error::RequestSnapshotDropped)
    }

    /// Changes [`Config::priority`](crate::Config::priority).
    pub fn set_priority(&mut self, priority: i64) {
        self.priority = priority;
        self.adopt_settings();
    }

    /// Changes [`Config::check_quorum`](crate::Config::check_quorum).
    pub fn set_check_quorum(&mut self, check_quorum: bool) {
        self.check_quorum = check_quorum;
        self.adopt_settings();
    }

    /// Changes [`Config::skip_bcast_commit`](crate::Config::skip_bcast_commit).
    pub fn skip_bcast_commit(&mut self, skip: bool) {
        self.skips_commit = skip;
        self.call(|node| node.set_skip_commit_broadcast(skip));
    }

    /// Makes a leader send its commit index during a membership change. Otherwise a removed member
    /// would never learn of its removal.
    #[inline(never)]
    pub(super) fn limit_skipping(&mut self) {
        let skip = !self.should_bcast_commit();
        if skip != self.raft_log.node.config().skip_commit_broadcast() {
            self.peek(|node| node.set_skip_commit_broadcast(skip));
        }
    }

    /// Has no effect, like [`Config::batch_append`](crate::Config::batch_append).
    pub const fn set_batch_append(&mut self, _: bool) {}

    /// Changes
    /// [`Config::max_committed_size_per_ready`](crate::Config::max_committed_size_per_ready).
    pub const fn set_max_committed_size_per_ready(&mut self, size: u64) {
        self.max_committed_size = size;
    }

    /// Changes the number of unacknowledged messages that this leader sends to the member `target`.
    /// The leader can always send one message. The limit ends when the node stops leading.
    pub fn adjust_max_inflight_msgs(&mut self, target: u64, cap: usize) {
        if let Some(target) = NodeId::new(target) {
            self.call(|node| {
                let bytes = node.config().max_inflight_bytes();
                node.set_window(
                    target,
                    Some(Window {
                        messages: cap,
                        bytes,
                    }),
                )
            });
        }
    }

    /// Has no effect, because an idle node frees these buffers by itself.
    pub const fn maybe_free_inflight_buffers(&mut self) {}

    /// Sets whether an entry is committed only when voters of at least two groups have stored it.
    pub fn enable_group_commit(&mut self, enable: bool) {
        self.groups.is_enabled = enable;
        self.call(|node| node.set_group_commit(enable));
    }

    /// Returns whether [group commit](Self::enable_group_commit) is enabled.
    #[must_use]
    pub const fn group_commit(&self) -> bool {
        self.groups.is_enabled
    }

    /// Assigns members to groups. Each item contains the id of a member, and its group. The group 0
    /// means no group.
    pub fn assign_commit_groups(&mut self, ids: &[(u64, u64)]) {
        for &(id, group) in ids {
            if let Some(id) = NodeId::new(id) {
                self.groups.of.insert(id, NonZeroU64::new(group));
                self.call(|node| node.assign_commit_group(id, NonZeroU64::new(group)));
            }
        }
    }

    /// Removes all members from their groups.
    pub fn clear_commit_group(&mut self) {
        for id in std::mem::take(&mut self.groups.of).into_keys() {
            self.call(|node| node.assign_commit_group(id, None));
        }
    }

    /// Returns whether voters of at least two groups have stored all committed entries. Returns
    /// `None` if this node is not the leader, or has not applied an entry of its term yet.
    pub fn check_group_commit_consistent(&mut self) -> Option<bool> {
        let is_known = self.state == super::StateRole::Leader && self.apply_to_current_term();
        is_known.then(|| self.raft_log.node.is_commit_grouped() == Some(true))
    }
}
