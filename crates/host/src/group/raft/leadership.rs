//! Elections and transfers of leadership in a group.
//!
//! Decides when this replica tries to become the leader, and when it transfers leadership to
//! another replica.
//!
//! A hand-over is a transfer of leadership. A peer counts as running if the leader has heard it
//! within the last `RECENT_TICKS` ticks.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

use almadia::{CampaignError, Halted, LogIndex, NodeId, Progress, RoleKind, Term};

use super::Group;
use super::stalls::Stall;
use crate::clock::Tick;
use crate::event_log::LogLine;
use crate::log::Files;
use crate::membership::Liveness;
use crate::small::{LazyBox, SortedMap};
use crate::tuning::{INELIGIBLE_TICKS, RECENT_TICKS, TRANSFER_TICKS};

/// Why this replica or another one should not lead.
#[derive(Debug, Default)]
pub(in crate::group) struct Eligibility {
    /// Whether this replica cannot work, for example because its state machine fails.
    pub(super) is_ineligible: bool,
    /// Whether this host is about to stop, and therefore transfers leadership to other hosts.
    pub(super) is_leaving: bool,
    /// Whether the last campaign could not begin, possibly because entries had to be read first.
    pub(super) awaits_scan: bool,
    /// While the state machine has a long apply lag: the number of ticks without a leader.
    pub(in crate::group) apply_lag_ticks: Option<u8>,
    /// The last term in which a leader has asked this replica to take over.
    pub(super) transfer_term: Term,
    pub(super) stall: Option<Box<Stall>>,
    /// The replicas that must not become the leader, and the tick until which this is assumed.
    pub(super) ineligible_until: LazyBox<SortedMap<NodeId, Tick>>,
}

impl<F: Files> Group<F> {
    /// Starts an election immediately. Does nothing if this node must not become the leader now,
    /// for example because it is not a voter.
    pub(crate) fn campaign(&mut self) {
        if !self.abstains() {
            self.eligibility.awaits_scan =
                matches!(self.node.campaign(), Err(CampaignError::UnappliedChange));
        }
    }

    /// Requests that the replica `to` becomes the leader.
    ///
    /// The transfer can fail, or be impossible now. So repeat this call until `to` is the leader.
    pub(crate) fn transfer_leader(&mut self, to: NodeId) {
        self.try_hand_over(to, "a caller has requested it");
    }

    /// Wakes the group, and transfers leadership to `to` if that would probably succeed at once.
    /// `reason` is for the log message.
    pub(super) fn try_hand_over(&mut self, to: NodeId, reason: &'static str) {
        self.wake();
        if self.can_pass_leadership(to) {
            self.hand_over(to, reason);
        }
    }

    /// Logs and requests a transfer of leadership. A refusal is ignored, and a transfer that is
    /// under way goes on.
    pub(super) fn hand_over(&mut self, to: NodeId, reason: &'static str) {
        if self.delays_transfer(to, reason) {
            return;
        }
        self.log_hand_over(to, reason);
        drop(self.node.transfer_leader(to));
    }

    /// Logs the start of a transfer. Logs nothing if this node does not lead, is the successor
    /// itself, or is already transferring.
    pub(super) fn log_hand_over(&self, to: NodeId, reason: &'static str) {
        if self.node.role() == RoleKind::Leader
            && self.node.basic_status().transferee.is_none()
            && to != self.node.id()
        {
            self.log(
                LogLine::info("this leader hands over")
                    .peer(to)
                    .because(reason),
            );
        }
    }

    /// Advances the clock of the Raft node, and logs an election that its timeout starts.
    pub(super) fn tick_with_campaign(&mut self, ticks: u32) -> Result<(), Halted> {
        let role = self.node.role();
        let leader = self.node.leader();
        self.node.tick_many(ticks)?;
        if role == RoleKind::Follower && self.node.role() != role {
            self.log(
                LogLine::info("this replica starts an election")
                    .peer(leader)
                    .because("it has heard no leader for an election timeout"),
            );
        }
        Ok(())
    }

    /// Returns whether a transfer of leadership to the replica `to` would probably succeed
    /// immediately.
    ///
    /// During a transfer, a leader accepts no commands and no membership changes. So it starts a
    /// transfer only if `to` is running and has almost the whole log. Only the leader knows whether
    /// this is the case. On all other nodes, the result is always true.
    pub(super) fn can_pass_leadership(&self, to: NodeId) -> bool {
        if self.node.role() != RoleKind::Leader {
            return true;
        }
        let stored = self.node.progress(to).map(Progress::match_index);
        self.peers.is_there(to, self.now, RECENT_TICKS)
            && self.can_lead(to)
            && stored.is_some_and(|index| self.peers.has_caught_up(index))
    }

    /// Returns whether a replica with all entries up to `stored` lacks only those that were
    /// committed within the last few ticks.
    pub(crate) fn has_caught_up(&self, stored: LogIndex) -> bool {
        self.peers.has_caught_up(stored)
    }

    /// Makes this replica transfer its leadership to another replica, now or when it becomes the
    /// leader. Call this when the host is about to stop.
    pub(crate) fn leave(&mut self) {
        self.wake();
        self.eligibility.is_leaving = true;
    }

    /// Returns whether this host can stop without an election in this group. This is the case if
    /// another replica leads, if this replica was removed, or if there is no other voter.
    #[must_use]
    pub(crate) fn is_led_elsewhere(&self) -> bool {
        let is_other = |leader| leader != self.node.id();
        let is_alone = self.node.membership().voters().len() < 2;
        is_alone || self.roster.is_removed || self.node.leader().is_some_and(is_other)
    }

    /// Returns whether the hosts of all other voters have reported that they cannot lead, as when the
    /// whole cluster stops.
    pub(crate) fn lacks_successor(&self, hosts: &Liveness) -> bool {
        let is_unable = |id| hosts.unable_to_lead().any(|it| it == self.host_of(id));
        let mut voters = self.node.membership().voters().into_iter();
        voters.all(|id| id == self.node.id() || is_unable(id))
    }

    /// Returns whether a write to the log hangs: it is still unfinished after an election timeout,
    /// and the disk makes no progress.
    #[must_use]
    pub(crate) fn is_disk_hanging(&self) -> bool {
        let limit = self.node.config().election_timeout_ticks().into();
        let since = self.pipeline.waits_since();
        !self.disks.is_working && since.is_some_and(|since| self.now - since >= limit)
    }

    /// Returns whether the Raft node gets no messages and ticks until the disk answers, because its
    /// output would fill the memory.
    pub(super) fn awaits_disk(&self) -> bool {
        self.pipeline.is_clogged(self.now) && self.node.role() != RoleKind::Leader
    }

    /// Records whether this replica cannot work. Such a replica passes its leadership on.
    pub(crate) const fn set_ineligible(&mut self, is_ineligible: bool) {
        self.eligibility.is_ineligible = is_ineligible;
    }

    /// Returns whether this replica has a reason to pass its leadership on that concerns only this
    /// group.
    pub(crate) const fn declines_leadership(&self) -> bool {
        self.eligibility.is_ineligible || self.eligibility.is_leaving
    }

    /// Lets the Raft node continue as if the state machine had applied the entries up to `index`.
    /// Otherwise a node whose state machine is stuck before a membership change could not be
    /// elected, even if no other node can. Reads still wait for the state machine.
    pub(crate) fn follow_without_machine(&mut self, index: LogIndex) {
        drop(self.node.applied(index));
    }

    /// Records for some ticks that another replica is unhealthy or stopping, and so must not be
    /// chosen as a successor.
    pub(crate) fn note_ineligible(&mut self, replica: NodeId) {
        self.eligibility
            .ineligible_until
            .insert(replica, self.now + INELIGIBLE_TICKS);
    }

    /// Records the voters whose whole host cannot lead, until the next tick. Also drops the expired
    /// records, including those of `note_ineligible`.
    pub(super) fn note_ineligible_hosts(&mut self, hosts: &Liveness) {
        self.eligibility
            .ineligible_until
            .reduce(|all| all.retain(|_, until| *until > self.now));
        for host in hosts.unable_to_lead() {
            let replica = self.replica_on(host);
            self.eligibility
                .ineligible_until
                .entry(replica)
                .or_insert(self.now + 1);
        }
    }

    /// Returns whether a replica is eligible as a successor, because neither it nor its host was
    /// recently reported as unable to lead.
    pub(crate) fn can_lead(&self, replica: NodeId) -> bool {
        !self.eligibility.ineligible_until.contains_key(&replica)
    }

    /// Returns whether this replica should not lead: it is unhealthy or stopping, or its disk is
    /// full or hangs.
    pub(super) fn has_to_yield(&self) -> bool {
        self.declines_leadership() || self.disks.is_full || self.is_disk_hanging()
    }

    /// Transfers leadership to another replica if this one is about to stop or cannot work. With
    /// such a leader, callers would have to wait. They also wait during a transfer, so this cancels
    /// a transfer whose successor has become silent.
    pub(super) fn yield_leadership(&mut self, hosts: &Liveness) {
        let successor = self.node.basic_status().transferee;
        if successor.is_some_and(|it| self.peers.is_silent(it, self.now, RECENT_TICKS)) {
            self.node.cancel_transfer();
        }
        if !self.has_to_yield() {
            return;
        }
        let voters = self.node.membership().voters();
        if voters.len() > 1 {
            // An idle leader receives too few messages to know which replicas run.
            self.wake();
        }
        let there = voters.into_iter().filter(|&it| self.can_take_over(it));
        // Among equal replicas, the groups choose different ones. Otherwise one host would get all
        // leaders of this one.
        let hasher = BuildHasherDefault::<DefaultHasher>::default();
        let group = self.node.storage().id();
        let stored = |it| self.node.progress(it).map(Progress::match_index);
        let best = there.max_by_key(|&it| {
            (
                !hosts.is_held_back(it),
                !self.peers.has_apply_lag(it, self.now),
                stored(it),
                hasher.hash_one((group, it)),
            )
        });
        if let Some(best) = best {
            let reason = if self.eligibility.is_leaving {
                "its host stops"
            } else if self.disks.is_full {
                "its disk is full"
            } else if self.is_disk_hanging() {
                "its disk does not answer"
            } else {
                "it cannot store or apply entries"
            };
            self.hand_over(best, reason);
        }
    }

    /// Returns whether a replica is a voter that should get a leadership without need: it is
    /// healthy, is not held back, and reaches all replicas.
    fn is_good_successor(&self, id: NodeId, hosts: &Liveness) -> bool {
        self.node.membership().is_voter(id)
            && self.can_lead(id)
            && !hosts.is_held_back(id)
            && !self.peers.has_apply_lag(id, self.now)
            && self.unreachable_count(id, hosts) == 0
    }

    /// Returns the successor for a transfer that is not urgent, if one of the `candidates` is good
    /// and can take over now. The groups choose different ones.
    pub(super) fn choose_successor(
        &self,
        candidates: impl Iterator<Item = NodeId>,
        hosts: &Liveness,
    ) -> Option<NodeId> {
        let is_ready =
            |&id: &NodeId| self.is_good_successor(id, hosts) && self.can_pass_leadership(id);
        let ready = Vec::from_iter(candidates.filter(is_ready));
        let at = self.node.storage().id().0.checked_rem(ready.len() as u64)?;
        Some(ready[at as usize])
    }

    /// Returns the replicas that should lead instead of this one, because its host is on probation.
    ///
    /// A host that restarts quickly wins elections before it learns of its probation, and would so
    /// lead at each crash. A leadership from a transfer stays, because the last leader has had a
    /// reason for it. So no leadership moves in a circle.
    pub(crate) fn successors_for_probation(&self, hosts: &Liveness) -> Vec<NodeId> {
        let was_elected = self.node.current_term() != self.eligibility.transfer_term;
        if !hosts.probations.has_own() || !was_elected || !self.is_complete() {
            return Vec::new();
        }
        let mut voters = self.node.membership().voters();
        voters.retain(|&it| {
            it != self.node.id()
                && self.is_good_successor(it, hosts)
                && !hosts.is_slower(it)
                && !hosts.is_replica_lost(it)
        });
        voters
    }

    /// Passes the leadership to one of the [successors](Self::successors_for_probation).
    pub(super) fn leave_host_on_probation(&mut self, hosts: &Liveness) {
        let mut successors = self.successors_for_probation(hosts);
        successors.retain(|&it| !self.peers.is_silent(it, self.now, TRANSFER_TICKS));
        if !successors.is_empty() {
            // An idle leader receives too few messages to know which replicas run.
            self.wake();
        }
        if let Some(successor) = self.choose_successor(successors.into_iter(), hosts) {
            self.hand_over(successor, "its host has failed repeatedly");
        }
    }

    /// Returns whether another replica answers, and is healthy enough to lead.
    pub(super) fn can_take_over(&self, id: NodeId) -> bool {
        id != self.node.id() && self.can_lead(id) && self.peers.is_there(id, self.now, RECENT_TICKS)
    }
}
