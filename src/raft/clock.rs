//! The clock of a node, which counts ticks.
//!
//! Owns this clock, and the time since the node heard from a leader (Raft 5.2). On an idle node, a
//! tick only advances the clock, so one call can advance it by many ticks. Each role decides what
//! happens when a timeout expires. Requests that wait for an answer count their own ticks.

use rand::rngs::Xoshiro256PlusPlus;
use rand::{Rng, SeedableRng};

use super::adaptive_timeout::AdaptiveTimeout;
use super::core::Core;
use super::pending_changes::CampaignRetry;
use super::{Next, Raft, Role};
use crate::config::Config;
use crate::error::{Halted, ReadDropped};
use crate::event::Event;
use crate::message::{AppendEntriesResponse, Body, Message};
use crate::storage::{Storage, StorageError};
use crate::types::Term;

/// Spreads the bits of a seed. It is odd, so different seeds stay different.
const SEED_FACTOR: u64 = 0x9e37_79b9_7f4a_7c15;

impl<S: Storage> Raft<S> {
    /// Advances the clock by one tick, and does the work that is due.
    pub(crate) fn tick(&mut self) -> Result<(), Halted> {
        self.core.check_running()?;
        self.core.tick();
        let is_paused = self.pause_clock(1);
        let next = match &mut self.role {
            // Even a timeout of zero has to wait.
            _ if is_paused => Ok(Next::Stay),
            Role::Follower(follower) => Ok(follower.tick(&mut self.core)),
            Role::PreCandidate(pre_candidate) => Ok(pre_candidate.tick(&mut self.core)),
            Role::Candidate(candidate) => Ok(candidate.tick(&mut self.core)),
            Role::Leader(leader) => leader.tick(&mut self.core),
        };
        let result = next.and_then(|next| self.transition(next));
        self.finish(result)
    }

    /// Advances the clock by `ticks`. Processes single ticks only when the node has work. Passes
    /// over the time in between in one step.
    pub(crate) fn tick_many(&mut self, ticks: u32) -> Result<(), Halted> {
        self.core.check_running()?;
        let mut left = ticks;
        while left > 0 {
            let idle = self.ticks_until_action().saturating_sub(1).min(left);
            self.skip(idle);
            left -= idle;
            if left > 0 {
                self.tick()?;
                left -= 1;
            }
        }
        Ok(())
    }

    /// Returns the number of ticks until this node next has work, or [`u32::MAX`] for never.
    pub(crate) fn ticks_until_action(&self) -> u32 {
        let of_role = match &self.role {
            Role::Follower(_) | Role::Candidate(_) if self.clock_is_paused() => u32::MAX,
            Role::Follower(_) | Role::Candidate(_) => self.ticks_until_election(),
            Role::PreCandidate(_) => self.core.ticks_until_pre_vote(),
            Role::Leader(leader) => leader.ticks_until_action(&self.core),
        };
        of_role.min(self.core.ticks_until_action())
    }

    pub(super) fn ticks_until_election(&self) -> u32 {
        self.core.ticks_until_election(self.retry_at())
    }

    /// Returns the value of the clock at which this node campaigns early after a split vote
    /// (Deviation D16).
    const fn retry_at(&self) -> Option<u32> {
        match &self.role {
            Role::Follower(follower) => follower.retry_at,
            Role::Candidate(candidate) => candidate.retry_at(),
            Role::PreCandidate(_) | Role::Leader(_) => None,
        }
    }

    /// Keeps the time of an early campaign, although `step_down` restarts the clock. The rivals of
    /// a candidate that has lost may have lost too.
    pub(super) fn keeping_retry(&mut self, step_down: fn(&mut Self)) {
        let elapsed = self.core.election_elapsed;
        let ticks_left = self.retry_at().map(|it| it.saturating_sub(elapsed));
        step_down(self);
        if let Role::Follower(follower) = &mut self.role {
            follower.retry_at = ticks_left;
        }
    }

    /// Returns `true` if a tick on an idle node does nothing except advance the clock. Returns
    /// `false`, for example, while a read waits, because each read counts the ticks until its
    /// timeout.
    pub(crate) fn only_the_clock_counts(&self) -> bool {
        let hands_over = matches!(&self.role, Role::Leader(leader) if leader.transfer.is_some());
        !hands_over && !self.core.counts_ticks() && !self.clock_is_paused()
    }

    /// Returns whether the clock stands still, because an election waits until the vote of this
    /// node is durable. Another election would not help, because it would wait for the same disk.
    fn clock_is_paused(&self) -> bool {
        let is_in_election = match &self.role {
            Role::Follower(follower) => follower.leader.is_none() && self.core.voted_for.is_some(),
            Role::Candidate(_) => true,
            Role::PreCandidate(_) | Role::Leader(_) => false,
        };
        is_in_election && !self.core.vote_is_durable()
    }

    /// Returns whether this node takes part in no further election, because the write of its vote
    /// is slow. Otherwise candidates could add writes faster than the disk completes them.
    pub(super) fn is_busy_voting(&self) -> bool {
        self.clock_is_paused() && self.core.adaptive_timeout.is_write_slow(&self.core.config)
    }

    /// Sets the clock and the election timeout, which then also holds after a split vote. Returns
    /// false if the node depends on the true time: a leader for its quorum check, and any node for
    /// leases.
    pub(crate) const fn set_election_clock(&mut self, elapsed: u32, timeout: u32) -> bool {
        let is_free = !self.core.config.lease_reads && !matches!(self.role, Role::Leader(_));
        if is_free {
            self.core.election_elapsed = elapsed;
            self.core.randomized_election_timeout = timeout;
            match &mut self.role {
                Role::Follower(follower) => follower.retry_at = None,
                Role::Candidate(candidate) => candidate.cancel_retry(),
                Role::PreCandidate(_) | Role::Leader(_) => {}
            }
        }
        is_free
    }

    /// Keeps the clock at zero during these ticks if the own vote is not durable yet. Returns
    /// whether it has done so.
    fn pause_clock(&mut self, ticks: u32) -> bool {
        let is_paused = self.clock_is_paused();
        if is_paused {
            self.core
                .adaptive_timeout
                .wait_for_disk(ticks, &self.core.config);
            self.core.restart_clock();
        }
        is_paused
    }

    /// Advances the clock by `ticks`. The caller has checked that the node has no work during this
    /// time.
    fn skip(&mut self, ticks: u32) {
        self.core.skip(ticks);
        self.pause_clock(ticks);
        if let Role::Leader(leader) = &mut self.role {
            leader.skip_transfer(ticks);
        }
    }
}

impl<S: Storage> Core<S> {
    /// Advances the clock by one tick, and does the work that does not depend on the role.
    pub(crate) fn tick(&mut self) {
        self.move_clock(1);
        self.log.ask_again();
        self.reads.skip(1);
        while let Some(context) = self.reads.take_timed_out() {
            self.end_read(context, Err(ReadDropped::TimedOut));
        }
        if let Some(index) = self.unapplied.skip(1) {
            self.emit(&Event::ChangeOverdue { index });
        }
        if self.unapplied.reads() > 0 {
            for read in self.unapplied.take_reads(|_, ticks_left| ticks_left == 0) {
                self.end_read(read.context, Err(ReadDropped::TimedOut));
            }
        }
        let outcome = self.transfers.tick();
        self.queue_transfer_outcome(outcome);
    }

    /// Returns the number of ticks until the next work that does not depend on the role.
    pub(crate) fn ticks_until_action(&self) -> u32 {
        let asks_again = self.log.waits_to_ask().then_some(1);
        [
            asks_again,
            self.reads.ticks_until_action(),
            self.transfers.ticks_until_action(),
            self.unapplied.ticks_until_action(),
        ]
        .into_iter()
        .flatten()
        .fold(u32::MAX, u32::min)
    }

    /// Returns whether a tick does more than advance the clock. This is the case if a request
    /// counts its own ticks until a timeout, or if the node must ask `Storage` again at every tick.
    fn counts_ticks(&self) -> bool {
        self.log.waits_to_ask()
            || self.reads.are_waiting()
            || self.transfers.are_awaited()
            || self.unapplied.ticks_until_action().is_some()
    }

    /// Advances the clock by `ticks`. The caller has checked that the node has no work during this
    /// time.
    fn skip(&mut self, ticks: u32) {
        self.move_clock(ticks);
        self.reads.skip(ticks);
        self.transfers.skip(ticks);
        self.unapplied.skip(ticks);
    }

    /// Advances the clock, without the other effects of a tick.
    pub(crate) const fn move_clock(&mut self, ticks: u32) {
        self.election_elapsed = self.election_elapsed.saturating_add(ticks);
    }

    /// Restarts the clock at zero. Returns the old value, so that the caller can correct the clock
    /// values that it has stored.
    pub(super) const fn restart_clock(&mut self) -> u32 {
        let passed = self.election_elapsed;
        self.priorities_count_until = self.priorities_count_until.saturating_sub(passed);
        self.election_elapsed = 0;
        passed
    }

    /// Returns the number of ticks for which this node still refuses its vote to candidates of
    /// lower priority, if it hears from no leader.
    pub(super) const fn priority_ticks_left(&self) -> u32 {
        self.priorities_count_until
            .saturating_sub(self.election_elapsed)
    }

    /// Returns the number of ticks for which this node must not vote, because it may have confirmed
    /// the lease of a leader. It may have done so even before a restart.
    pub(crate) const fn lease_ticks_left(&self) -> u32 {
        if self.config.lease_reads {
            let since_leader = priority_ticks(&self.config) - self.priority_ticks_left();
            self.config
                .election_timeout_ticks
                .saturating_sub(since_leader)
        } else {
            0
        }
    }

    /// Restarts the clock, and chooses a new random election timeout. The random part depends only
    /// on the seed, the node's id, the term and the number of failed elections. So a copy of a node
    /// has the same timeouts as the original.
    pub(crate) fn restart_election_clock(&mut self) {
        self.restart_clock();
        self.retry = CampaignRetry::AfterFetch;
        self.randomized_election_timeout =
            election_timeout(&self.config, self.current_term, self.failed_rounds);
    }

    pub(super) fn draw(&self, round: u64) -> u64 {
        draw(&self.config, self.current_term, round)
    }

    /// Returns the election timeout for slow disks. The extension has a random number of its own,
    /// because a narrow range of timeouts has too few values to end a series of split votes.
    #[cold]
    fn extended_timeout(&self) -> u32 {
        let extension = self
            .adaptive_timeout
            .extension(self.draw(u64::MAX), &self.config);
        self.randomized_election_timeout.saturating_add(extension)
    }

    /// `retry_at` can end the timeout early after a split vote, unless the disks are slow
    /// (Deviation D16).
    pub(super) fn ticks_until_election(&self, retry_at: Option<u32>) -> u32 {
        if self.retry == CampaignRetry::AtNextTick && self.vote_is_durable() {
            return 0;
        }
        let timeout = match (self.adaptive_timeout.has_evidence(), retry_at) {
            (true, _) => self.extended_timeout(),
            (false, Some(time)) => self.randomized_election_timeout.min(time),
            (false, None) => self.randomized_election_timeout,
        };
        timeout.saturating_sub(self.election_elapsed)
    }

    /// Returns the number of ticks until a pre-candidate asks again. This disturbs no election, and
    /// late pre-votes still count. So slow disks do not extend this time.
    pub(super) const fn ticks_until_pre_vote(&self) -> u32 {
        self.randomized_election_timeout
            .saturating_sub(self.election_elapsed)
    }

    /// Returns to the usual timeouts when the leader has committed an entry, so that a failover is
    /// fast.
    pub(super) fn reset_adaptive_timeout(&mut self) -> Result<(), StorageError> {
        if self.adaptive_timeout.has_evidence()
            && self.log.term(self.log.commit_index())? == Some(self.current_term)
        {
            self.adaptive_timeout = AdaptiveTimeout::default();
        }
        Ok(())
    }

    /// Looks for evidence of a slow disk in a valid message.
    pub(super) fn note_delay(&mut self, message: &Message) {
        let has_waited = matches!(message.body, Body::RequestVoteResponse(_))
            || matches!(
                message.body,
                Body::AppendEntriesResponse(AppendEntriesResponse::Accepted { match_index, .. })
                    if match_index > self.log.commit_index()
            );
        if has_waited {
            self.adaptive_timeout
                .note_answer(message.term, &self.config);
        }
        let is_recent =
            message.term == self.current_term || message.term.next() == self.current_term;
        if matches!(message.body, Body::RequestVote(_))
            && is_recent
            && self.voted_for == Some(self.id())
        {
            self.adaptive_timeout.note_rival();
        }
    }

    /// Notes that this node has heard from a leader.
    pub(crate) const fn heard_from_leader(&mut self) {
        self.priorities_count_until = priority_ticks(&self.config);
        self.election_elapsed = 0;
        self.failed_rounds = 0;
    }
}

/// Returns the number of ticks for which priorities influence votes after a node has heard from a
/// leader: three times the longest election timeout. If no node of high priority has won an
/// election during this time, probably none of them can win.
pub(super) const fn priority_ticks(config: &Config) -> u32 {
    const ROUNDS: u32 = 3;
    config.max_election_timeout_ticks.saturating_mul(ROUNDS)
}

/// Returns the random election timeout of a node in this term (Raft 5.2).
#[inline]
pub(super) fn election_timeout(config: &Config, term: Term, failed_rounds: u32) -> u32 {
    let low = config.election_timeout_ticks;
    let range = u64::from(config.max_election_timeout_ticks - low);
    let extra = draw(config, term, failed_rounds.into()) % range;
    low.saturating_add(u32::try_from(extra).unwrap_or(0))
        .saturating_add(config.campaign_delay_ticks)
}

#[inline]
fn draw(config: &Config, term: Term, round: u64) -> u64 {
    // Without this factor, a seed that contains the id would cancel it out.
    let seed = config.seed.wrapping_mul(SEED_FACTOR);
    [config.id.get(), term.0, round]
        .iter()
        .fold(seed, |seed, part| {
            Xoshiro256PlusPlus::seed_from_u64(seed ^ part).next_u64()
        })
}
