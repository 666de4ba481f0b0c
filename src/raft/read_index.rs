//! Linearizable reads without log entries (Thesis 6.4): ReadIndex, and leases (Thesis 6.4.1).
//!
//! Owns the reads that were requested on this node, and the leader's lease. Also owns the rounds of
//! heartbeats with which a leader confirms that it is still the leader. Does not know which data is
//! read.
//!
//! A leader may answer a read with its commit index under two conditions:
//!
//! * It has committed an entry of its own term. Otherwise it may not know all entries that earlier
//!   leaders have committed.
//! * A quorum has answered a heartbeat that the leader sent after the read arrived. Otherwise there
//!   may be a newer leader.
//!
//! All reads that arrive between two `Ready`s share one round of heartbeats. Each round has a
//! number, which the heartbeats and the answers to them contain. So an answer to an earlier
//! heartbeat does not confirm a later read.

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::vec::Vec;

use bytes::Bytes;

use super::core::Core;
use super::leader::Leader;
use crate::buffer::{give_back, give_back_all, make_room_behind, pop_front_if};
use crate::config::Config;
use crate::error::{ReadError, StepError};
use crate::message::{Body, ReadIndexResponse, Token};
use crate::storage::{Storage, StorageError};
use crate::types::{LogId, LogIndex, NodeId};

// --- The node that requests a read ---

/// The reads that were requested on this node, in any role.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Reads {
    /// The reads without a result, oldest first. All reads have the same timeout, so the oldest
    /// read times out first.
    waiting: VecDeque<OwnRead>,
    /// The number of reads that the node has accepted since its start.
    accepted: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct OwnRead {
    /// The first read of the node has the number 1.
    number: u64,
    context: Bytes,
    ticks_left: u32,
}

/// Returns the token with which the read with this number is forwarded to the leader.
///
/// The contexts of the callers need not be unique. Each token contains `Config::incarnation`, so
/// the node never uses a token from before a restart again. A leader that runs raft-rs also requires
/// different tokens from different nodes. For short tokens, `almadia-proto` ensures this.
fn token_of(config: &Config, number: u64) -> Token {
    let incarnation = config.incarnation.unwrap_or(0);
    match u32::try_from(number) {
        Ok(number) => Token::Number(u64::from(incarnation) << u32::BITS | u64::from(number)),
        // After about four billion reads, the number needs more space.
        Err(_) => {
            let node = config.id.get().to_be_bytes();
            let token = [&node[..], &incarnation.to_be_bytes(), &number.to_be_bytes()].concat();
            Token::Bytes(token.into())
        }
    }
}

impl Reads {
    pub(super) fn len(&self) -> usize {
        self.waiting.len()
    }

    /// Removes the read with this token, and returns its context.
    fn take(&mut self, config: &Config, token: &Token) -> Option<Bytes> {
        let number = match token {
            Token::None => return None,
            Token::Number(token) => token & u64::from(u32::MAX),
            Token::Bytes(token) => u64::from_be_bytes(*token.last_chunk()?),
        };
        if token_of(config, number) != *token {
            return None;
        }
        let position = self
            .waiting
            .binary_search_by_key(&number, |read| read.number);
        let read = self.waiting.remove(position.ok()?)?;
        give_back(&mut self.waiting);
        Some(read.context)
    }

    /// Removes the oldest read if it has timed out, and returns its context.
    pub(super) fn take_timed_out(&mut self) -> Option<Bytes> {
        let read = pop_front_if(&mut self.waiting, |read| read.ticks_left == 0)?;
        give_back(&mut self.waiting);
        Some(read.context)
    }

    /// Frees unused buffer memory.
    pub(super) fn give_back_buffers(&mut self) {
        give_back_all(&mut self.waiting);
    }

    /// Returns the number of the newest waiting read, or zero if no read waits.
    #[inline]
    fn newest(&self) -> u64 {
        self.waiting.back().map_or(0, |read| read.number)
    }

    /// Returns the number of ticks until the next read times out, if there is one.
    pub(super) fn ticks_until_action(&self) -> Option<u32> {
        self.waiting.front().map(|read| read.ticks_left)
    }

    pub(super) fn are_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Advances the clock by `ticks`. A read that times out stays until `take_timed_out` removes
    /// it.
    pub(super) fn skip(&mut self, ticks: u32) {
        for read in &mut self.waiting {
            read.ticks_left = read.ticks_left.saturating_sub(ticks);
        }
    }
}

impl<S: Storage> Core<S> {
    /// Returns the number of ticks after which a read times out: twice the longest election
    /// timeout. During this time, a group can lose its leader and elect another one. The limit
    /// applies to the confirmation of a read. If the node then waits until the index of the read is
    /// applied, the same limit applies again.
    pub(super) const fn max_read_ticks(&self) -> u32 {
        self.config.max_election_timeout_ticks.saturating_mul(2)
    }

    /// Adds a read to the waiting reads of this node, and returns the number of the read.
    pub(super) fn accept_read(&mut self, context: Bytes) -> Result<u64, ReadError> {
        if self.reads.waiting.len() + self.unapplied.reads() >= self.config.max_pending_reads {
            return Err(ReadError::TooManyPending);
        }
        let number = self.reads.accepted.checked_add(1);
        let number = number.ok_or(ReadError::NoTokenLeft)?;
        self.reads.accepted = number;
        let ticks_left = self.max_read_ticks();
        make_room_behind(&mut self.reads.waiting);
        self.reads.waiting.push_back(OwnRead {
            number,
            context,
            ticks_left,
        });
        Ok(number)
    }

    /// Answers all waiting reads of this node whose number is at most `number`.
    fn answer_reads_through(&mut self, number: u64, read_index: LogIndex) {
        while let Some(OwnRead { context, .. }) =
            pop_front_if(&mut self.reads.waiting, |read| read.number <= number)
        {
            self.end_read(context, Ok(read_index));
        }
        give_back(&mut self.reads.waiting);
    }

    /// Sends the read with this number to the leader. Does nothing if the embedder has not set
    /// `Config::incarnation`. Without it, the node could mistake an answer from before a restart
    /// for the answer to this read.
    pub(super) fn forward_read(&mut self, leader: NodeId, number: u64) {
        if self.config.incarnation.is_some() {
            let token = token_of(&self.config, number);
            self.send_without_term(leader, || Body::ReadIndex(token));
        }
    }

    /// Sends all unanswered reads to a new leader.
    pub(super) fn forward_reads(&mut self, leader: NodeId) {
        let waiting = self.reads.waiting.iter();
        let numbers: Vec<u64> = waiting.map(|read| read.number).collect();
        for number in numbers {
            self.forward_read(leader, number);
        }
    }

    /// Processes the leader's answer to a read that this node has forwarded. The answer contains
    /// the leader's commit index. A leader answers reads only after it has committed an entry of
    /// its own term. So its entry at the commit index is from the current term. If this node's
    /// entry at that index is from the current term too, both entries are equal. Then this node
    /// also commits up to that index.
    pub(super) fn on_read_index_response(
        &mut self,
        response: &ReadIndexResponse,
    ) -> Result<(), StorageError> {
        let read_index = response.read_index;
        let committed = LogId {
            term: self.current_term,
            index: read_index,
        };
        if self.log.holds(committed)? {
            self.log.commit_to(read_index);
        }
        // Without an incarnation, the node forwards no reads. So the answer is for an earlier
        // start.
        if self.config.incarnation.is_none() {
            return Ok(());
        }
        if let Some(context) = self.reads.take(&self.config, &response.token) {
            self.end_read(context, Ok(read_index));
        }
        Ok(())
    }
}

// --- The leader ---

/// The reads that a leader must confirm with rounds of heartbeats: the reads of its peers, and its
/// own reads.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Rounds {
    /// Reads of peers for which the leader has not sent heartbeats yet.
    waiting: Vec<Request>,
    /// The number of the newest read that was requested on this node, and for which the leader has
    /// sent heartbeats. Later reads of this node have higher numbers, and still wait for a round of
    /// heartbeats.
    own_asked: u64,
    /// The rounds of heartbeats that no quorum has answered yet, oldest first.
    asked: VecDeque<Round>,
    requests_asked: usize,
    /// The number of the newest round.
    last: u64,
    /// The lease of this leader. `None` if leases are disabled or given up. Boxed to save memory in
    /// this case.
    lease: Option<Box<Lease>>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Request {
    from: NodeId,
    token: Token,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Round {
    number: u64,
    read_index: LogIndex,
    /// The number of the newest read of this node that this round confirms.
    own_through: u64,
    requests: Vec<Request>,
}

/// A period during which no other node can become the leader. A quorum has recently heard from this
/// leader, and therefore votes for no other node. Exists only if leases are enabled.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Lease {
    /// The number of ticks from the election of this leader to the last restart of the node's
    /// clock. The clock restarts at zero at each quorum check. So the sum of `before` and the clock
    /// is the time since the election.
    before: u64,
    /// The rounds that have not extended the lease yet, oldest first.
    sent: VecDeque<SentRound>,
    /// The time at which the leader sent the newest round of heartbeats that a quorum has answered.
    /// The lease starts at this time.
    acknowledged: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct SentRound {
    number: u64,
    /// In ticks since the election of this leader.
    sent_at: u64,
}

impl Lease {
    /// The maximum number of rounds in `sent`. If there are more, the leader drops the oldest ones.
    /// The answers to a dropped round do not extend the lease.
    const MAX_SENT: usize = 256;

    /// Returns the number of ticks since the election of this leader.
    fn now<S: Storage>(&self, core: &Core<S>) -> u64 {
        self.before + u64::from(core.election_elapsed)
    }
}

impl Rounds {
    /// Frees unused buffer memory.
    pub(super) fn give_back_buffers(&mut self) {
        self.waiting.shrink_to_fit();
        give_back_all(&mut self.asked);
        if let Some(lease) = &mut self.lease {
            give_back_all(&mut lease.sent);
        }
    }

    pub(super) fn new(config: &Config) -> Self {
        Self {
            lease: config.lease_reads.then(Box::default),
            ..Self::default()
        }
    }

    /// Ends the lease for the rest of the term, because the leader has sent TimeoutNow. No answer
    /// can prove that this message will never arrive.
    pub(super) fn give_up_lease(&mut self) {
        self.lease = None;
    }

    /// Notes that the clock of the node has restarted at zero after `passed` ticks.
    pub(super) fn clock_restarted(&mut self, passed: u32) {
        if let Some(lease) = &mut self.lease {
            lease.before += u64::from(passed);
        }
    }

    /// Returns the number of reads of peers that this leader has not answered.
    pub(super) fn requests(&self) -> usize {
        self.waiting.len() + self.requests_asked
    }

    /// Returns whether a read of a peer waits for its round.
    #[inline]
    pub(super) fn are_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Returns whether no read of a peer waits, and a quorum has answered every round.
    pub(super) fn are_settled(&self) -> bool {
        self.waiting.is_empty() && self.asked.is_empty()
    }
}

impl Leader {
    pub(super) fn take_read<S: Storage>(
        &mut self,
        core: &Core<S>,
        from: NodeId,
        token: Token,
    ) -> Result<(), ReadError> {
        let rounds = &mut self.rounds;
        if rounds.requests() >= core.config.max_pending_reads {
            return Err(ReadError::TooManyPending);
        }
        rounds.waiting.push(Request { from, token });
        Ok(())
    }

    /// Returns whether the leader has committed an entry of its own term. Only then does it know
    /// all entries that earlier leaders have committed (Thesis 6.4).
    pub(super) fn has_committed_in_term<S: Storage>(&self, core: &Core<S>) -> bool {
        core.log.commit_index() >= self.term_start
    }

    pub(super) fn reads_are_due<S: Storage>(&self, core: &Core<S>) -> bool {
        let rounds = &self.rounds;
        let has_waiting_read = !rounds.waiting.is_empty() || core.reads.newest() > rounds.own_asked;
        has_waiting_read && self.has_committed_in_term(core)
    }

    /// Starts a round of heartbeats for all waiting reads. Returns the number of the round, which
    /// the next heartbeats must contain. Returns `None` if no round is necessary.
    pub(super) fn start_round<S: Storage>(&mut self, core: &Core<S>) -> Option<u64> {
        if !self.reads_are_due(core) {
            return None;
        }
        let requests = core::mem::take(&mut self.rounds.waiting);
        self.rounds.requests_asked += requests.len();
        let own_through = core.reads.newest();
        self.rounds.own_asked = own_through;
        let number = self.next_round(core);
        make_room_behind(&mut self.rounds.asked);
        self.rounds.asked.push_back(Round {
            number,
            read_index: core.log.commit_index(),
            own_through,
            requests,
        });
        Some(number)
    }

    fn next_round<S: Storage>(&mut self, core: &Core<S>) -> u64 {
        let Rounds { last, lease, .. } = &mut self.rounds;
        *last += 1;
        if let Some(lease) = lease {
            lease.sent.push_back(SentRound {
                number: *last,
                sent_at: lease.now(core),
            });
            if lease.sent.len() > Lease::MAX_SENT {
                lease.sent.pop_front();
            }
        }
        *last
    }

    /// Returns the token for heartbeats that are sent without a new read:
    ///
    /// * With leases, starts a new round, which can extend the lease, and returns its number.
    /// * Without leases, returns [`Token::None`] if a quorum has answered all rounds.
    /// * Otherwise, returns the number of the newest round again. So this round can succeed even if
    ///   its first heartbeats are lost.
    pub(super) fn heartbeat_token<S: Storage>(&mut self, core: &Core<S>) -> Token {
        if self.rounds.lease.is_some() {
            Token::Number(self.next_round(core))
        } else if self.rounds.asked.is_empty() {
            Token::None
        } else {
            Token::Number(self.rounds.last)
        }
    }

    /// Checks that this leader has sent the token that a peer's answer contains.
    pub(super) fn check_round(&self, from: NodeId, token: &Token) -> Result<(), StepError> {
        match token {
            Token::None => Ok(()),
            Token::Number(number) if *number <= self.rounds.last => Ok(()),
            Token::Number(_) | Token::Bytes(_) => Err(StepError::UnknownHeartbeat { from }),
        }
    }

    /// Ends all rounds of heartbeats that a quorum has answered. Answers the reads that belong to
    /// these rounds, and extends the lease.
    pub(super) fn confirm_rounds<S: Storage>(&mut self, core: &mut Core<S>) {
        if !self.rounds.asked.is_empty() || self.rounds.lease.is_some() {
            self.confirm_asked(core);
        }
    }

    fn confirm_asked<S: Storage>(&mut self, core: &mut Core<S>) {
        while let Some(round) = self.rounds.asked.front() {
            if !self.is_confirmed(core, round.number) {
                break;
            }
            let Some(round) = self.rounds.asked.pop_front() else {
                break;
            };
            self.rounds.requests_asked -= round.requests.len();
            let read_index = round.read_index;
            core.answer_reads_through(round.own_through, read_index);
            for Request { from, token } in round.requests {
                match token {
                    // `read_index_for` has started this read.
                    Token::Bytes(context) if from == core.id() => {
                        core.end_read(context, Ok(read_index));
                    }
                    Token::None | Token::Number(_) | Token::Bytes(_) => {
                        let response = ReadIndexResponse { read_index, token };
                        core.send(from, || Body::ReadIndexResponse(response));
                    }
                }
            }
        }
        give_back(&mut self.rounds.asked);
        self.extend_lease(core);
    }

    /// Lets the lease start at the time at which the leader sent the newest round that a quorum has
    /// answered (Thesis 6.4.1). The time of the answers would be too late: a voter's promise not to
    /// vote begins when it receives the heartbeat.
    fn extend_lease<S: Storage>(&mut self, core: &Core<S>) {
        // A leader that was elected with several uncommitted membership changes in its log may be
        // several memberships behind its group (Deviation D15). Its quorums then need not overlap
        // those that can elect another leader.
        if core.pending_changes.is_some() {
            return;
        }
        // The lease leaves `self` during the loop, because `is_confirmed` borrows all of `self`.
        let Some(mut lease) = self.rounds.lease.take() else {
            return;
        };
        let is_answered = |round: &SentRound| self.is_confirmed(core, round.number);
        while let Some(round) = pop_front_if(&mut lease.sent, is_answered) {
            lease.acknowledged = Some(round.sent_at);
        }
        self.rounds.lease = Some(lease);
    }

    /// Returns whether a quorum has answered the round with this number, or a later one.
    fn is_confirmed<S: Storage>(&self, core: &Core<S>, number: u64) -> bool {
        core.membership.has_quorum(|voter| {
            voter == core.id()
                || self
                    .progress(voter)
                    .is_some_and(|progress| progress.round_answered >= number)
        })
    }

    /// Returns whether this leader has a valid lease. While the lease is valid, no other node can
    /// become the leader, if the clocks are accurate enough. During a transfer, the lease is not
    /// valid, because the other nodes vote for the successor without waiting until the lease
    /// expires.
    pub(super) fn holds_lease<S: Storage>(&self, core: &Core<S>) -> bool {
        let Some(lease) = &self.rounds.lease else {
            return false;
        };
        let Config {
            election_timeout_ticks,
            lease_margin_ticks,
            ..
        } = core.config;
        let duration = election_timeout_ticks.saturating_sub(lease_margin_ticks);
        let is_in_force = lease
            .acknowledged
            .is_some_and(|sent| lease.now(core) - sent < u64::from(duration));
        self.transfer.is_none() && self.has_committed_in_term(core) && is_in_force
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A busy node can accept more than 2³² reads within days.
    #[test]
    fn each_token_finds_its_own_read() {
        let node = NodeId::from(core::num::NonZeroU64::MIN);
        let config = |start| Config {
            incarnation: start,
            ..Config::new(node)
        };
        let (now, mut reads) = (config(Some(7)), Reads::default());
        let numbers = [1, u64::from(u32::MAX), 1 << u32::BITS, (1 << u32::BITS) + 1];
        reads.waiting = numbers
            .map(|number| OwnRead {
                number,
                context: Bytes::copy_from_slice(&number.to_le_bytes()),
                ticks_left: 1,
            })
            .into();
        for start in [None, Some(6), Some(8)] {
            let before = config(start);
            assert!(
                numbers
                    .iter()
                    .all(|&it| reads.take(&now, &token_of(&before, it)).is_none())
            );
        }
        for number in numbers {
            let token = token_of(&now, number);
            assert_eq!(
                reads.take(&now, &token).as_deref(),
                Some(&number.to_le_bytes()[..])
            );
            assert_eq!(reads.take(&now, &token), None);
        }
    }
}
