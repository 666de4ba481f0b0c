//! The Raft node of a group during a recovery.
//!
//! The recovery freezes each remaining replica: it raises its term to that of the recovery. Such a
//! replica ignores all earlier terms, and starts no election until it has the members from the
//! [`Reset`]. The recovery then acts as the leader of this term.
//!
//! A recovery replaces the voters of a group that has lost its quorum. Its term is a multiple of a
//! large constant, so each later term shows the last recovery.

use almadia::{AppendEntries, Body, ChangeError, Halted, LogId, LogIndex, Message, Term};

use super::Group;
use crate::log::Files;
use crate::membership::{ROUTE, ReplicaId, Reset, recovery_term_of};

impl<F: Files> Group<F> {
    /// Returns the term of the last recovery that this replica knows, or 0.
    pub(crate) fn recovery_term(&self) -> u64 {
        recovery_term_of(self.node.current_term().0)
    }

    /// Returns whether the Raft node still has the members from before the last recovery.
    pub(crate) fn is_frozen_by_recovery(&self) -> bool {
        planted!(FrozenCampaigns => return false);
        self.roster.members_term.0 < self.recovery_term()
    }

    /// Returns the number of ticks for which this replica has been frozen by a recovery without a
    /// leader.
    pub(crate) fn recovery_freeze_ticks(&self) -> u64 {
        if self.is_frozen_by_recovery() && self.node.leader().is_none() {
            self.now - self.sleep.led_since
        } else {
            0
        }
    }

    /// Returns the last entry of a snapshot whose members the Raft node has, even before the state
    /// machine gets it.
    pub(crate) fn restored(&self) -> LogIndex {
        self.pipeline.snapshot_index().unwrap_or_default()
    }

    /// Makes this replica wait for the recovery with this term, unless it has reached the term
    /// already.
    pub(crate) fn freeze_for_recovery(&mut self, term: Term) {
        if self.node.current_term() < term {
            self.wake();
            self.node.step_down(term);
            self.sleep.led_since = self.now;
        }
    }

    /// Passes the entries and the commit index of a recovery to the Raft node, as if a leader of
    /// the current term had sent them. The node then forgets this pretended leader.
    pub(crate) fn append_recovered(&mut self, entries: AppendEntries) -> Result<(), Halted> {
        let to = self.node.id();
        let term = self.node.current_term();
        // No replica has this id, and the transport drops the answer.
        let own_host = ReplicaId::of(to).host();
        // A cluster without placement can have been founded with the first of these ids.
        let mut senders = [ROUTE, ROUTE - 1]
            .into_iter()
            .filter_map(|it| own_host.replica(it).node());
        let from = senders.find(|&it| it != to).unwrap_or(to);
        let body = Body::AppendEntries(entries);
        self.wake();
        // The caller checks the log afterwards.
        drop(self.node.step(Message {
            from,
            to,
            term,
            body,
        }));
        self.node.step_down(term);
        self.halted()
    }

    /// Returns whether to drop a message because of a recovery: it has an earlier term, comes from
    /// a non-member without a term, or would start an election too early. An answer would tell a
    /// lost replica the new term.
    pub(super) fn is_from_before_recovery(&self, message: &Message) -> bool {
        match (self.recovery_term(), message.term.0) {
            (0, _) => false,
            (_, 0) => !self.node.membership().contains(message.from),
            (recovery_term, term) => {
                let is_older = term < recovery_term;
                planted!(OldEra => let is_older = false);
                is_older || self.is_frozen_by_recovery() && matches!(message.body, Body::TimeoutNow)
            }
        }
    }

    /// Advances the clock of the Raft node, but never to the end of its election timeout. Just
    /// before the timeout, the node steps down in its own term instead, which forgets the leader
    /// and restarts the timer.
    pub(super) fn tick_without_campaign(&mut self) -> Result<(), Halted> {
        if self.node.ticks_until_action() <= 1 {
            self.node.step_down(self.node.current_term());
        }
        self.node.tick_many(1)
    }

    /// Lets the only voter after a recovery campaign, as soon as its reset is durable. No other
    /// replica can lead, so it has nothing to wait for. The node itself waits for any lease.
    pub(super) fn lead_after_recovery(&mut self) {
        let term = self.node.current_term().0;
        let is_reset = term > 0 && term == self.recovery_term() && self.pipeline.is_empty();
        if is_reset && self.node.membership().voters() == [self.node.id()] {
            self.campaign();
        }
    }

    /// Replaces the members with those in the committed entry of a recovery. This replica may then
    /// start elections again.
    pub(super) fn apply_reset(&mut self, reset: &Reset, entry: LogId) -> Result<(), Halted> {
        for change in reset.changes(self.node.membership()) {
            if let Err(ChangeError::Halted(halted)) = self.node.force_unsafe_conf_change(&change) {
                return Err(halted);
            }
        }
        self.roster.members_term = self.roster.members_term.max(entry.term);
        Ok(())
    }
}
