//! Longer timeouts for groups whose disks are slower than an election timeout (Raft 5.6,
//! Deviation D14).
//!
//! Owns the evidence of slow disks, and the additional time that follows from it. There are three
//! kinds of evidence: repeated slow writes of the own vote, an answer that arrives after the node
//! has stopped waiting, and a series of split votes. Silence is no evidence, so a partition does
//! not make the timeouts grow. Leases do not depend on this file.
//!
//! | evidence | estimated duration of a write |
//! |---|---|
//! | two writes of the own vote in a row each take more than half an election timeout | about the shorter time, up to `MAX_OF_WRITE` |
//! | a late answer to a vote request or a late acknowledgement; `SPLITS` split votes in a row | from the second time on: twice the last estimate, up to `MAX` |
//!
//! In the next `TIMEOUTS` elections, the timeout is longer by one to three estimates. A new leader
//! allows two estimates for its quorum check, unless its votes were prompt. A follower returns to
//! the usual timeouts when its leader has committed an entry.
//!
//! A vote for another node counts as one of these elections. Without `pre_vote`, two fast nodes
//! could then use up each other's evidence. With random timeouts, up to `MAX_FREE_VOTES` votes
//! after a late answer or after split votes therefore do not count.

use core::mem::take;

use crate::config::Config;
use crate::types::Term;

/// Evidence expires after this number of timeouts.
const TIMEOUTS: u8 = 4;

/// This number of split votes in a row shows that requests need longer than the random part of the
/// timeout.
const SPLITS: u8 = 6;

/// The most that slow writes of the own vote prove, in election timeouts.
const MAX_OF_WRITE: u32 = 8;

/// The longest estimate, in election timeouts.
const MAX: u32 = 128;

/// The most votes that leave the evidence as it is. With each of them, a candidate that cannot win
/// delays an election.
const MAX_FREE_VOTES: u32 = 16;

/// What a node has learned about slow disks since its group last worked.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct AdaptiveTimeout {
    /// The estimated duration of a write. It outlasts its evidence, so that the next late answer
    /// doubles it.
    write_ticks: u32,
    /// For how long the own vote has been on its way to the disk. On a leader: for how long no
    /// quorum has answered.
    waited_ticks: u32,
    /// The length of the wait before this one.
    previous_ticks: u32,
    /// The number of timeouts for which the estimate still applies.
    timeouts_left: u8,
    /// The number of further votes for other nodes that do not count like timeouts.
    free_votes: u8,
    /// The term of the last timeout. Answers up to this term are late. Zero after the first of
    /// them, so that a burst of delayed messages counts once.
    timed_out_in: Term,
    /// Whether another node has campaigned in the same term as this one, since the last timeout.
    has_rival: bool,
    /// The number of consecutive elections with a rival.
    splits: u8,
}

impl AdaptiveTimeout {
    #[inline]
    pub(super) const fn has_evidence(&self) -> bool {
        self.timeouts_left > 0
    }

    /// Notes that the node begins to write a vote.
    pub(super) const fn begin_wait(&mut self) {
        self.previous_ticks = self.waited_ticks;
        self.waited_ticks = 0;
    }

    /// Notes a vote for another node. It counts like a timeout. Otherwise a candidate that cannot
    /// win, and has shorter timeouts, could restart the clock of this node for ever.
    pub(super) const fn grant_vote(&mut self) {
        match self.free_votes.checked_sub(1) {
            Some(left) => self.free_votes = left,
            None => self.timeouts_left = self.timeouts_left.saturating_sub(1),
        }
        self.begin_wait();
    }

    /// Notes that a quorum has voted within these ticks. Prompt votes disprove the evidence.
    pub(super) fn begin_to_lead(&mut self, ticks: u32, config: &Config) {
        self.waited_ticks = 0;
        if ticks <= config.election_timeout_ticks / 2 {
            *self = Self::default();
        }
    }

    /// Notes that the own vote is still not durable after these further ticks.
    pub(super) fn wait_for_disk(&mut self, ticks: u32, config: &Config) {
        let timeout = config.election_timeout_ticks;
        self.waited_ticks = self.waited_ticks.saturating_add(ticks);
        // A disk can hang once, and be fast afterwards.
        if self.waited_ticks.min(self.previous_ticks) > timeout / 2 {
            let limit = self
                .previous_ticks
                .clamp(timeout, timeout.saturating_mul(MAX_OF_WRITE));
            let proved = self.waited_ticks.min(limit);
            self.write_ticks = self.write_ticks.max(proved);
            self.timeouts_left = TIMEOUTS;
        }
    }

    /// Returns whether the write of the vote is slow. After a very long time, the embedder has more
    /// likely omitted its report, and only a further `Ready` can reveal that.
    pub(super) const fn is_write_slow(&self, config: &Config) -> bool {
        let timeout = config.election_timeout_ticks;
        timeout / 2 < self.waited_ticks && self.waited_ticks <= timeout.saturating_mul(MAX_OF_WRITE)
    }

    /// Notes that the node has stopped waiting for a leader, for votes or for a quorum.
    pub(super) fn time_out(&mut self, term: Term, config: &Config) {
        self.timed_out_in = term;
        self.timeouts_left = self.timeouts_left.saturating_sub(1);
        self.splits = if take(&mut self.has_rival) {
            self.splits.saturating_add(1)
        } else {
            0
        };
        // Each series begins without an estimate, so that a long partition does not add them up.
        if self.splits == SPLITS && !self.has_evidence() {
            self.write_ticks = 0;
        }
        if self.splits >= SPLITS {
            self.double(config);
        }
    }

    /// Notes a vote request for this or the previous term of this candidate. A run loop that skips
    /// ticks during its writes provides no other evidence if all voters write at the same time.
    pub(super) const fn note_rival(&mut self) {
        // Elections that the embedder starts prove nothing.
        self.has_rival = self.timed_out_in.0 > 0 || self.write_ticks > 0;
    }

    /// Returns the time in which a rival can still win, and reach this node with its first append.
    /// This takes three steps: two messages, and a write of its voters, whose disks are probably
    /// like that of this node (Deviation D16).
    pub(super) fn wait_for_rival(&self, config: &Config) -> u32 {
        let step = (config.election_timeout_ticks / 10).max(1);
        // The first tick can come at once, which costs a fourth step.
        (4 * step)
            .saturating_add(self.waited_ticks)
            .saturating_add(config.campaign_delay_ticks)
    }

    /// Notes an answer of this term that has waited for the disk of a peer.
    pub(super) fn note_answer(&mut self, term: Term, config: &Config) {
        if term <= self.timed_out_in {
            self.double(config);
            self.timed_out_in = Term::ZERO;
        }
    }

    fn double(&mut self, config: &Config) {
        // The first time is only a suspicion: the end of a partition releases late messages too.
        if self.write_ticks == 0 {
            self.write_ticks = 1;
            return;
        }
        let timeout = config.election_timeout_ticks;
        let doubled = self.write_ticks.saturating_mul(2);
        self.write_ticks = doubled.clamp(timeout, timeout.saturating_mul(MAX));
        self.timeouts_left = TIMEOUTS;
        // Another fast node campaigns at each timeout, until it gets a late answer too. This
        // evidence has to last so long. Otherwise the two nodes take turns at disturbing each
        // other.
        if config.campaigns_at_random() {
            let votes = (self.write_ticks / timeout).min(MAX_FREE_VOTES);
            self.free_votes = u8::try_from(votes).unwrap_or(u8::MAX);
        }
    }

    /// Notes the result of a quorum check, and returns whether the leader continues. A peer that
    /// waits for its disk in `drive` answers no heartbeat, so the leader allows for two writes.
    pub(super) const fn keeps_leading(&mut self, has_quorum: bool, config: &Config) -> bool {
        if has_quorum {
            self.timeouts_left = match self.waited_ticks {
                0 => self.timeouts_left.saturating_sub(1),
                _ => TIMEOUTS,
            };
            self.waited_ticks = 0;
            return true;
        }
        let timeout = config.election_timeout_ticks;
        self.waited_ticks = self.waited_ticks.saturating_add(timeout);
        self.has_evidence() && self.waited_ticks <= self.write_ticks.saturating_mul(2)
    }

    /// Returns the additional time of an election: one to three writes. Without a random part of
    /// this size, all voters would campaign before the first vote request can leave.
    pub(super) fn extension(&self, draw: u64, config: &Config) -> u32 {
        if config.has_fixed_timeout() {
            return self.write_ticks;
        }
        let write = u64::from(self.write_ticks);
        let random = draw.checked_rem(2 * write).unwrap_or(0);
        u32::try_from(write + random).unwrap_or(u32::MAX)
    }
}
