//! What [flow control](crate::flow) needs from the Raft node of a group.

use std::ops::Range;

use almadia::{NodeId, Payload, Progress, Ready};

use super::Group;
use crate::files::Files;
use crate::flow::Unapplied;
use crate::machine::command::write_id;
use crate::membership::{HostId, Liveness};
use crate::tuning::{ELECTION_TICKS, RECENT_TICKS};

/// A replica with a long apply lag leaves the elections to the others for this number of ticks.
const RESTRAINT_TICKS: u64 = 2 * ELECTION_TICKS;

/// What a replica knows about its own disk, and about that of its leader.
#[derive(Debug, Default)]
pub(in crate::group) struct DiskState {
    /// Whether the disk of this host is full. The log then has only its reserved space, for
    /// elections and for compaction.
    pub(super) is_full: bool,
    /// Whether the disk of the leader is full. Such a leader accepts no new commands, and
    /// replicates only entries that are already in its log. This node stores these entries even if
    /// its own disk is full too. For this, it uses a part of its reserved disk space.
    pub(super) is_leader_full: bool,
    /// Whether the disk finishes writes. A write that waits for long is then only in a queue.
    pub(in crate::group) is_working: bool,
}

impl<F: Files> Group<F> {
    /// Sets how many bytes of entries this leader may still send to `peer`. A peer without a budget
    /// counts as having `u64::MAX`.
    pub(crate) fn set_budget(&mut self, peer: NodeId, bytes: u64) {
        if self
            .node
            .progress(peer)
            .and_then(Progress::budget)
            .unwrap_or(u64::MAX)
            != bytes
        {
            self.node.set_budget(peer, Some(bytes));
        }
    }

    /// Returns the numbers from that of the oldest unfinished request of this host to that of the
    /// newest one.
    pub(crate) fn write_numbers(&self) -> Range<u64> {
        self.writing.writes.numbers()
    }

    pub(crate) const fn write_attempt(&self) -> u32 {
        self.writing.writes.attempt()
    }

    /// Returns whether `peer` is a voter, and the voters that answer and have caught up form no
    /// quorum. Its catch-up is then urgent.
    pub(crate) fn needs_for_quorum(&self, peer: NodeId) -> bool {
        let is_current = |id| {
            !self.peers.is_silent(id, self.now, RECENT_TICKS)
                && self
                    .node
                    .progress(id)
                    .is_some_and(|it| self.has_caught_up(it.match_index()))
        };
        let members = self.node.membership();
        members.is_voter(peer)
            && self.peers.are_known()
            && !members.has_quorum(|id| id == self.node.id() || is_current(id))
    }

    /// Returns whether this leader has heard `peer` within the last election timeout.
    pub(crate) fn hears(&self, peer: NodeId) -> bool {
        self.peers.is_there(peer, self.now, ELECTION_TICKS)
    }

    /// Returns whether `peer` is a learner that gets a vote when it has caught up.
    pub(crate) fn awaits_vote(&self, peer: NodeId) -> bool {
        self.node.membership().learners().contains(&peer) && !self.is_to_learn(peer)
    }

    /// Returns whether writes of this host still have to be appended, or forwarded to the current
    /// leader.
    pub(crate) fn has_unsent_writes(&self) -> bool {
        self.writing.writes.has_unsent()
    }

    /// Tracks which writes the new entries contain, so that a leader does not append their retries.
    /// A follower does this too, because it gets the retries if it is elected.
    pub(super) fn note_unapplied(&mut self, ready: &Ready) {
        if ready.snapshot.is_some() {
            self.writing.unapplied = Unapplied::Empty;
        }
        let Some(first) = ready.entries.iter().flatten().next() else {
            return;
        };
        self.writing.unapplied.trim(self.applied, first.id.index);
        for entry in ready.entries.iter().flatten() {
            if let Payload::Data(data) = &entry.payload {
                write_id(data).inspect(|id| {
                    self.writing
                        .unapplied
                        .add(id.origin, id.number, entry.id.index)
                });
            }
        }
    }

    /// Records at a tick whether the state machine has a long apply lag. While it has one, this
    /// counts the consecutive ticks without a leader, for `lets_others_campaign`.
    pub(crate) fn set_apply_lag(&mut self, is_long: bool) {
        self.eligibility.apply_lag_ticks = match self.eligibility.apply_lag_ticks {
            _ if !is_long => None,
            Some(ticks) if self.node.leader().is_none() => Some(ticks.saturating_add(1)),
            Some(_) | None => Some(0),
        };
    }

    /// Returns whether this replica postpones its own election, because its state machine has a
    /// long apply lag. It does so only for a limited time without a leader, and never as the only
    /// voter.
    pub(super) fn lets_others_campaign(&self) -> bool {
        self.eligibility
            .apply_lag_ticks
            .is_some_and(|it| u64::from(it) < RESTRAINT_TICKS)
            && self.node.leader() != Some(self.node.id())
            && self.node.membership().incoming().len() > 1
    }

    /// Records that the replica on another host has a long apply lag.
    pub(crate) fn note_apply_lag(&mut self, host: HostId) {
        self.peers.note_apply_lag(self.replica_on(host), self.now);
    }

    /// Passes the leadership to a voter whose disk is clearly faster. Nothing happens while the
    /// members change.
    pub(super) fn leave_slow_disk(&mut self, hosts: &Liveness) {
        if hosts.faster.is_empty() || !self.is_complete() {
            return;
        }
        let faster = hosts.faster.iter().map(|&it| self.replica_on(it));
        if let Some(successor) = self.choose_successor(faster, hosts) {
            self.try_hand_over(successor, "its disk is much slower than that of the peer");
        }
    }
}
