//! Changes of the public fields of [`Raft`].
//!
//! The fields are copies of values of the `almadia` node. So this module detects a change before the next call, and passes it on.

use super::{INVALID_ID, Raft};
use crate::config::ticks;
use crate::storage::Storage;

/// The values of the public fields after the last call.
#[derive(Default)]
pub(super) struct Shown {
    election_elapsed: usize,
    leader_id: u64,
    pub(super) is_transferring: bool,
}

impl<T: Storage> Raft<T> {
    #[inline(always)]
    pub(super) const fn note_shown(&mut self) {
        self.shown.election_elapsed = self.election_elapsed;
        self.shown.leader_id = self.leader_id;
    }

    /// Carries out the changes of the fields that the next call overwrites.
    #[inline(always)]
    pub(super) fn adopt_fields(&mut self) {
        let shown = &self.shown;
        if shown.election_elapsed != self.election_elapsed
            || shown.leader_id != self.leader_id
            || shown.is_transferring
        {
            self.adopt_changed_fields();
        }
    }

    #[cold]
    fn adopt_changed_fields(&mut self) {
        if self.election_elapsed != self.shown.election_elapsed {
            let elapsed = ticks(self.election_elapsed);
            self.peek(|node| {
                node.set_election_clock(elapsed, node.timers().election_timeout_ticks)
            });
        }
        if self.leader_id == INVALID_ID && self.shown.leader_id != INVALID_ID {
            self.peek(almadia::RawNode::forget_leader);
        }
        if self.shown.is_transferring && self.lead_transferee.is_none() {
            self.shown.is_transferring = false;
            self.peek(almadia::RawNode::cancel_transfer);
        }
        self.note_shown();
    }

    /// Carries out the changes of the fields with settings. They matter only in ticks, campaigns and votes.
    pub(crate) fn adopt_settings(&mut self) {
        let (check_quorum, pre_vote, priority) = (self.check_quorum, self.pre_vote, self.priority);
        if (check_quorum, pre_vote, priority) != self.native_settings() {
            self.peek(|node| {
                node.set_check_quorum(check_quorum);
                node.set_pre_vote(pre_vote);
                node.set_priority(priority);
            });
        }
    }

    /// Updates the fields that only change on request, after a call that may have made any request.
    pub(crate) fn show_requests(&mut self) {
        (self.check_quorum, self.pre_vote, self.priority) = self.native_settings();
        self.show_transfer();
    }

    fn native_settings(&self) -> (bool, bool, i64) {
        let config = self.raft_log.node.config();
        (config.check_quorum(), config.pre_vote(), config.priority())
    }
}
