//! Coalesced ticks. On a host with many awake groups, a group that keeps committing new entries
//! does its periodic work less often.
//!
//! Such a group can have fewer writes than ticks. Its ticks, heartbeats and short sleeps would then
//! cost more than its writes, which show just as well that the replicas work. Each tick that the
//! group gets decides again, so a fault is noticed only a few ticks later.

use std::mem;

use almadia::{Body, Message, Token};

use super::{Activity, RunningGroup};
use crate::clock::Tick;

/// A replica that coalesces its ticks gets one of this number of ticks. After its last write, it
/// has all ticks again within two such periods. A leader can be silent for so long, which must stay
/// well below an election timeout.
const LEADER_PERIOD: u64 = 4;
const FOLLOWER_PERIOD: u64 = 8;
/// A job with this number of entries would gain little from further ones.
const FULL_JOB: u64 = 16;

impl RunningGroup {
    /// Decides at a tick whether the group coalesces its next ticks. It must have new entries, and
    /// must have committed those that it had at its last tick. `is_allowed` is true if the host has
    /// many awake groups, and this group is permitted to sleep.
    pub(crate) fn review_tick_coalescing(&mut self, is_allowed: bool) {
        let node = self.raft.node();
        let earlier = mem::replace(&mut self.ticks.ticked_with, node.last_log().index);
        let coalesces = is_allowed
            && earlier < self.ticks.ticked_with
            && earlier <= node.commit_index()
            && self.raft.can_skip_ticks()
            && self.is_trouble_free()
            // A follower reports its apply lag at ticks. With fewer ticks, its leader would forget
            // the report.
            && !self.has_long_apply_lag();
        self.ticks.coalesces_until = if !coalesces {
            Tick::START
        } else if self.is_leader() {
            self.ticks.ticked + LEADER_PERIOD
        } else {
            self.ticks.ticked + FOLLOWER_PERIOD
        };
    }

    /// Returns whether the group gets only some of the ticks although it is busy. This ends early
    /// if the group goes idle, or the host requests a tick.
    pub(crate) fn coalesces_ticks(&self) -> bool {
        self.ticks.ticked < self.ticks.coalesces_until
            && self.ticks.activity == Activity::Awake
            && !self.ticks.needs_tick
            && !self.raft.is_asleep()
    }

    /// Returns whether the group has woken since the last tick, and needs nothing from this one. It
    /// probably sleeps again after a single write.
    fn is_between_sleeps(&self, tick: Tick) -> bool {
        self.ticks.last_skipped.next() == tick
            && self.ticks.ticked == self.ticks.last_skipped
            && self.ticks.activity == Activity::Awake
            && !self.ticks.needs_tick
            && !self.raft.is_asleep()
            && self.raft.can_skip_ticks()
            && self.is_trouble_free()
    }

    /// Returns whether the group does without this tick of the engine. Only its clock advances
    /// then. `is_busy` means that the host wakes many groups for single requests. Each of these
    /// then skips its first tick, but not the second one.
    pub(crate) fn skips_tick(&mut self, tick: Tick, is_busy: bool) -> bool {
        let skips = tick < self.ticks.coalesces_until && self.coalesces_ticks()
            || is_busy && self.is_between_sleeps(tick);
        if skips {
            self.raft.skip(tick - self.ticks.ticked);
            self.ticks.ticked = tick;
        }
        skips
    }

    /// Returns whether the tasks for which no caller waits can begin at the next tick of this
    /// group.
    pub(crate) fn can_apply_late(&self) -> bool {
        self.coalesces_ticks() && self.handed.0 < self.applied.0 + FULL_JOB
    }

    /// Returns whether this is a heartbeat for which no read waits, to a follower that keeps up
    /// with a leader that coalesces its ticks. Such a heartbeat is not sent.
    pub(crate) fn omits(&self, message: &Message) -> bool {
        let committed = self.committed();
        matches!(&message.body, Body::Heartbeat(it) if it.token == Token::None && it.leader_commit == committed)
            && self.coalesces_ticks()
    }
}
