//! The clock of a leader, by the rules of raft 0.7.
//!
//! The application can change this clock, and can say which members are active. So this module
//! checks the majority in place of the `almadia` node.
//!
//! In raft 0.7, even the answer to a heartbeat waits for the earlier writes of the follower. So a
//! leader waits longer for its majority if it has evidence of slow disks: a slow write of its own,
//! or a late answer. Silence is no evidence (Deviation D14).

use almadia::{RawNode, RoleKind};

use super::Raft;
use crate::basics::INVALID_ID;
use crate::eraftpb::{Message, MessageType};
use crate::storage::Storage;

/// The longest write for which a leader allows, in election timeouts.
const MAX_TIMEOUTS: usize = 16;

/// Evidence expires after the time of this number of writes.
const WRITES: usize = 8;

/// The evidence of slow disks.
#[derive(Default)]
pub(super) struct SlowDisks {
    /// The estimated duration of a write, or 0 without evidence.
    write_ticks: usize,
    ticks_left: usize,
    /// The last term in which this node has lost its majority, and the time at which the silence
    /// began.
    lost: Option<(u64, usize)>,
}

impl SlowDisks {
    pub(super) const fn tick(&mut self) {
        self.ticks_left = self.ticks_left.saturating_sub(1);
        if self.ticks_left == 0 {
            self.write_ticks = 0;
        }
    }
}

/// What ends with the leadership.
#[derive(Default)]
pub(super) struct Lead {
    /// The ticks since the last check, or since the beginning of a transfer.
    pub(super) elapsed: usize,
    /// The value that the application, or a dropped membership change, has given to
    /// `pending_conf_index`.
    pub(super) changes_from: u64,
    /// The ticks between the last successful check and the last check.
    silent_ticks: usize,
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

    /// Makes this leader step down, and returns false, if no majority has been active since the
    /// last such check.
    pub(crate) fn keeps_quorum(&mut self) -> bool {
        self.discard_views();
        let is_active = |id: u64| id == self.id || self.activity.has(self.term, id);
        let members = self.raft_log.node.membership();
        let has_quorum = members.has_quorum(|it| is_active(it.get()));
        if has_quorum {
            let silent_ticks = std::mem::take(&mut self.lead.silent_ticks);
            self.note_delay(silent_ticks);
        } else if self.waits_for_disks() {
            return true;
        }
        self.activity.restart(self.term, self.id);
        if !has_quorum {
            let since = self.now.wrapping_sub(self.lead.silent_ticks);
            self.slow_disks.lost = Some((self.term, since));
            self.become_follower(self.term, INVALID_ID);
        }
        has_quorum
    }

    /// Notes a check without a majority. Returns whether slow disks can explain it. An answer can
    /// wait for two writes.
    fn waits_for_disks(&mut self) -> bool {
        self.note_slow_write();
        self.lead.silent_ticks = self.lead.silent_ticks.saturating_add(self.election_tick);
        self.lead.silent_ticks <= self.slow_disks.write_ticks.saturating_mul(2)
    }

    pub(super) fn note_slow_write(&mut self) {
        self.note_delay(self.write_ticks().unwrap_or(0));
    }

    /// Learns about the disks from a message to a node that does not lead.
    #[inline]
    pub(crate) fn note_answer(&mut self, answer: &Message) {
        let kind = answer.get_msg_type();
        if answer.reject {
            return;
        }
        if kind == MessageType::MsgRequestVoteResponse
            && answer.term == self.term
            && self.raft_log.node.role() == RoleKind::Candidate
        {
            self.note_delay(self.election_elapsed);
            self.count_own_vote();
        } else if kind == MessageType::MsgAppendResponse {
            if let Some((_, since)) = self.slow_disks.lost.take_if(|it| it.0 == answer.term) {
                self.note_delay(self.now.wrapping_sub(since));
            }
        }
    }

    fn note_delay(&mut self, ticks: usize) {
        if ticks > self.election_tick / 2 {
            let ticks = ticks.min(self.election_tick.saturating_mul(MAX_TIMEOUTS));
            let slow = &mut self.slow_disks;
            slow.write_ticks = slow.write_ticks.max(ticks);
            slow.ticks_left = slow.ticks_left.max(ticks.saturating_mul(WRITES));
        }
    }
}
