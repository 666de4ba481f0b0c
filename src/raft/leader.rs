//! A leader accepts proposals, counts acknowledgements, commits entries, and checks that it still
//! has a quorum.
//!
//! Owns the state that only a leader has: the progress of every peer, and the total size of the
//! uncommitted entries. `replication.rs` creates the messages to peers, and `reconfigure.rs`
//! changes the membership. A node that steps down drops all of this state.

use ::core::cell::Cell;
use ::core::iter;
use ::core::mem::take;
use alloc::boxed::Box;
use alloc::vec::Vec;

use bytes::Bytes;

use super::Next;
use super::core::Core;
use super::read_index::Rounds;
use super::transfer::{Target, Transfer};
use super::witness::MemberAttributes;
use crate::entry::{Entry, Payload};
use crate::error::{ProposeError, StepError};
use crate::event::Event;
use crate::message::{AppendEntriesResponse, Body, HeartbeatResponse, Proposal, Token};
use crate::outstanding::Outstanding;
use crate::progress::Uncompared;
use crate::progress::{Progress, ProgressState};
use crate::quorum::{GroupedIndex, Tally};
use crate::storage::{Storage, StorageError};
use crate::types::{LogId, LogIndex, NodeId, Term};
use crate::witness::is_marker;

/// Up to this number of peers, a linear search by id is faster than a binary search. The processor
/// cannot predict the branches of a binary search.
const FEW: usize = 8;

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Leader {
    /// All members except this node, in ascending order of id.
    pub(crate) peers: Vec<(NodeId, Progress)>,
    /// How many ticks of a heartbeat interval had already passed when the clock last restarted at
    /// zero. The leader adds this number to the clock, so that the restart does not delay the next
    /// heartbeats.
    heartbeat_phase: u32,
    /// Whether the leader sends heartbeats with its next output.
    pub(super) heartbeat_due: bool,
    /// The index of this leader's first entry in its term. The leader cannot commit entries before
    /// this index by counting their acknowledgements (Raft 5.4.2).
    pub(super) term_start: LogIndex,
    /// The last index at which there may be a membership change in the log. The leader accepts a
    /// new change only when this index is committed and applied (Raft 6).
    pub(crate) pending_change: LogIndex,
    pub(super) transfer: Option<Box<Transfer>>,
    pub(super) rounds: Rounds,
    /// The index and size of each uncommitted proposal of this term. If there are uncommitted
    /// entries from earlier terms, they are combined into one record, which comes first.
    pub(super) uncommitted: Outstanding,
}

impl Leader {
    /// Creates the state of a new leader, and appends an entry of its own term. All older entries
    /// are committed together with this entry (Raft 8). The leader does not know the logs of its
    /// peers yet.
    ///
    /// Voters that have voted for this leader count as active in the first quorum check. Otherwise
    /// the leader could step down before its peers can answer, if a round trip takes as long as the
    /// election timeout.
    pub(super) fn start<S: Storage>(
        core: &mut Core<S>,
        votes: &Tally,
    ) -> Result<Self, StorageError> {
        let next_index = core.log.last_index().next();
        // If the storage cannot return these entries now, the leader assumes the maximum size.
        let found = core.log.uncommitted_bytes()?;
        let found = found.unwrap_or(core.config.max_uncommitted_bytes);
        let mut leader = Self {
            peers: Vec::new(),
            heartbeat_phase: 0,
            heartbeat_due: false,
            term_start: next_index,
            pending_change: core.log.last_index(),
            transfer: None,
            rounds: Rounds::new(&core.config),
            uncommitted: Outstanding::default(),
        };
        if found > 0 {
            leader.uncommitted.add(core.log.last_index(), found);
        }
        leader.sync_peers(core, |peer| votes.vote(peer) == Some(true));
        leader.begin_with_witnesses(core)?;
        if core.unapplied.awaits_new_state() {
            leader.adapt_transfer(core);
        }
        let opening = Payload::Data(Bytes::new());
        core.log
            .append_proposal(core.current_term, || (opening, Bytes::new()));
        Ok(leader)
    }

    /// Frees unused buffer memory.
    pub(super) fn give_back_buffers(&mut self) {
        self.rounds.give_back_buffers();
        self.uncommitted.give_back_buffers();
        for (_, progress) in &mut self.peers {
            progress.give_back_buffers();
        }
    }

    #[inline]
    pub(crate) fn progress(&self, peer: NodeId) -> Option<&Progress> {
        self.peers.get(self.position(peer)?).map(|(_, it)| it)
    }

    #[inline]
    pub(super) fn progress_mut(&mut self, peer: NodeId) -> Option<&mut Progress> {
        let position = self.position(peer)?;
        self.peers.get_mut(position).map(|(_, it)| it)
    }

    #[inline]
    fn position(&self, peer: NodeId) -> Option<usize> {
        if self.peers.len() <= FEW {
            self.peers.iter().position(|&(id, _)| id == peer)
        } else {
            self.peers.binary_search_by_key(&peer, |&(id, _)| id).ok()
        }
    }

    pub(super) fn tick<S: Storage>(&mut self, core: &mut Core<S>) -> Result<Next, StorageError> {
        if core.election_elapsed >= core.config.election_timeout_ticks {
            self.heartbeat_phase = self.ticks_since_heartbeat(core);
            let passed = core.restart_clock();
            self.rounds.clock_restarted(passed);
            self.find_peers_behind(core)?;
            for (peer, progress) in &mut self.peers {
                if progress.is_report_overdue() {
                    core.emit(&Event::SnapshotNotReported { peer: *peer });
                }
            }
            let has_quorum = self.check_quorum(core);
            let may_lead =
                has_quorum || !(core.config.check_quorum || self.has_outdated_members(core)?);
            if !core.adaptive_timeout.keeps_leading(may_lead, &core.config) {
                let term = core.current_term;
                core.adaptive_timeout.time_out(term, &core.config);
                core.emit(&Event::QuorumLost { term });
                return Ok(Next::StepDown);
            }
        }
        if self.tick_transfer(core)? == Next::StepDown {
            return Ok(Next::StepDown);
        }
        let is_due = self.ticks_since_heartbeat(core) == 0;
        self.heartbeat_due |= is_due && !self.peers.is_empty();
        Ok(Next::Stay)
    }

    /// Returns the number of ticks since the current heartbeat interval began. The intervals
    /// continue even while there are no peers.
    pub(crate) fn ticks_since_heartbeat<S: Storage>(&self, core: &Core<S>) -> u32 {
        let ticks = u64::from(self.heartbeat_phase) + u64::from(core.election_elapsed);
        let since = ticks % u64::from(core.config.heartbeat_interval_ticks);
        u32::try_from(since).unwrap_or(0)
    }

    /// Returns the number of ticks until the leader next has work to do.
    pub(super) fn ticks_until_action<S: Storage>(&self, core: &Core<S>) -> u32 {
        let heartbeat = if self.peers.is_empty() {
            u32::MAX
        } else {
            core.config.heartbeat_interval_ticks - self.ticks_since_heartbeat(core)
        };
        let quorum = core.config.election_timeout_ticks - core.election_elapsed;
        let transfer = self.ticks_until_transfer_fails(core).unwrap_or(u32::MAX);
        heartbeat.min(quorum).min(transfer)
    }

    /// Returns whether a quorum has answered since the last quorum check (Thesis 6.2). Also resets
    /// the record of answers for the next check.
    fn check_quorum<S: Storage>(&mut self, core: &Core<S>) -> bool {
        let active = core.membership.has_quorum(|voter| {
            voter == core.id() || self.progress(voter).is_some_and(Progress::recently_active)
        });
        for (_, progress) in &mut self.peers {
            progress.was_silent = Uncompared(!progress.recently_active);
            progress.recently_active = false;
        }
        active
    }

    /// Processes a message of the current term. Moves proposals and tokens out of the message.
    pub(super) fn step<S: Storage>(
        &mut self,
        core: &mut Core<S>,
        from: NodeId,
        body: &mut Body,
    ) -> Result<Next, StepError> {
        match body {
            Body::AppendEntriesResponse(response) => {
                self.on_append_entries_response(core, from, *response)?;
                return Ok(self.hand_over_if_ready(core)?);
            }
            Body::HeartbeatResponse(response) => {
                self.on_heartbeat_response(core, from, response)?;
            }
            // A term has only one leader (Election Safety, Raft 5.2).
            Body::AppendEntries(_) | Body::Heartbeat(_) | Body::InstallSnapshot(_) => {
                return Err(StepError::SecondLeader {
                    from,
                    term: core.current_term,
                });
            }
            Body::RequestVote(request) => {
                core.on_request_vote(from, request, Some(core.id()))?;
            }
            Body::PreVote(request) => {
                core.on_pre_vote(from, core.current_term, request, Some(core.id()))?;
            }
            Body::Propose(proposals) => {
                self.propose_all(core, take(proposals))
                    .map_err(StepError::Propose)?;
            }
            Body::ReadIndex(token) => {
                self.take_read(core, from, take(token))
                    .map_err(StepError::Read)?;
            }
            Body::TransferLeader { transferee } => {
                self.start_transfer(core, *transferee)
                    .map_err(StepError::Transfer)?;
                return Ok(self.hand_over_if_ready(core)?);
            }
            // Votes that are no longer needed, answers to requests from before this node led, and a
            // request to campaign, which this node has already done.
            Body::RequestVoteResponse(_)
            | Body::PreVoteResponse(_)
            | Body::ReadIndexResponse(_)
            | Body::TimeoutNow => {}
        }
        Ok(Next::Stay)
    }

    fn on_append_entries_response<S: Storage>(
        &mut self,
        core: &mut Core<S>,
        from: NodeId,
        response: AppendEntriesResponse,
    ) -> Result<(), StepError> {
        match response {
            AppendEntriesResponse::Accepted {
                match_index,
                commit_index,
            } => {
                check_ack(core, match_index.max(commit_index))?;
                let Some(progress) = self.progress_mut(from) else {
                    return Ok(());
                };
                // Checked only while the peer needs a snapshot, because the check may read from the
                // storage.
                let log_reaches = !matches!(progress.state, ProgressState::Snapshot { .. })
                    || core.log.goes_on_from(match_index)?;
                progress.heard_of_commit(commit_index);
                progress.accepted(match_index, log_reaches);
                // An acknowledgement of committed entries cannot commit anything new.
                if match_index > core.log.commit_index() {
                    self.commit(core);
                }
            }
            AppendEntriesResponse::Rejected {
                prev_index,
                hint,
                commit_index,
            } => {
                check_ack(core, prev_index.max(hint.index).max(commit_index))?;
                // The peer names the last entry up to which both logs can be equal. The comparison
                // with this log may find an earlier entry. If the peer has no such entry, its hint
                // contains no term.
                let agree_at_most = if hint.term == Term::ZERO {
                    hint.index
                } else {
                    core.log.latest_not_after(hint)?.index
                };
                let Some(progress) = self.progress_mut(from) else {
                    return Ok(());
                };
                progress.heard_of_commit(commit_index);
                let acknowledged = progress.match_index;
                if progress.rejected(prev_index, agree_at_most) {
                    core.emit(&Event::AcknowledgedEntryLost {
                        peer: from,
                        acknowledged,
                    });
                }
            }
            AppendEntriesResponse::SnapshotRequested {
                last_log,
                commit_index,
                request_index,
            } => {
                check_ack(core, commit_index.max(request_index))?;
                let Some(progress) = self.progress_mut(from) else {
                    return Ok(());
                };
                progress.heard_of_commit(commit_index);
                progress.snapshot_requested(last_log.index, request_index);
            }
            // Only a leader of an earlier term needs this answer.
            AppendEntriesResponse::TermOutdated => {}
        }
        Ok(())
    }

    fn on_heartbeat_response<S: Storage>(
        &mut self,
        core: &mut Core<S>,
        from: NodeId,
        response: &HeartbeatResponse,
    ) -> Result<(), StepError> {
        check_ack(core, response.commit_index)?;
        self.check_round(from, &response.token)?;
        let last_index = self.end_for(core, from);
        let Some(progress) = self.progress_mut(from) else {
            return Ok(());
        };
        progress.heard_of_commit(response.commit_index);
        progress.repeats_probe |= core.config.empty_repeated_probes
            && matches!(progress.state, ProgressState::Probe { awaiting: true });
        progress.heartbeat_answered(response.commit_index, last_index);
        if let Token::Number(round) = response.token {
            progress.round_answered = progress.round_answered.max(round);
            self.confirm_rounds(core);
        }
        Ok(())
    }

    /// Commits all entries up to the last one that is durable on a quorum (Raft 5.3). Commits
    /// nothing if this entry is from an earlier term (Raft 5.4.2). This node itself counts only for
    /// entries that are durable on its own disk.
    pub(super) fn commit<S: Storage>(&mut self, core: &mut Core<S>) {
        let index = self.quorum_index(core);
        if index < self.term_start {
            return;
        }
        let index = core.commit_limit().map_or(index, |limit| index.min(limit));
        core.log.commit_to(index);
        self.uncommitted.free_through(index);
    }

    /// Returns the index up to which a member's log is known to be durable.
    pub(super) fn acknowledged<S: Storage>(&self, core: &Core<S>, member: NodeId) -> LogIndex {
        if member == core.id() {
            core.durability.log()
        } else {
            self.progress(member)
                .map_or(LogIndex::ZERO, Progress::match_index)
        }
    }

    /// Returns the last index that is durable on a quorum.
    fn quorum_index<S: Storage>(&self, core: &Core<S>) -> LogIndex {
        // `acknowledged` is called for the voters in the order of the peers, so the next peer is
        // usually the requested voter.
        let next = Cell::new(0);
        let acknowledged = |voter| {
            let at = next.get();
            match self.peers.get(at) {
                Some((peer, progress)) if *peer == voter => {
                    next.set(at + 1);
                    progress.match_index
                }
                Some(_) | None => self.acknowledged(core, voter),
            }
        };
        match &core.attributes {
            Some(attributes) if attributes.groups.are_in_force => {
                self.grouped_index(core, attributes).index
            }
            Some(_) | None => core.membership.quorum_index(acknowledged),
        }
    }

    /// Returns the last index that the leader may commit according to the rules of group commit.
    fn grouped_index<S: Storage>(
        &self,
        core: &Core<S>,
        attributes: &MemberAttributes,
    ) -> GroupedIndex {
        let acknowledged = |voter| self.acknowledged(core, voter);
        let group = |voter| attributes.group(voter, core.id());
        core.membership.grouped_index(acknowledged, group)
    }

    /// Returns whether voters from at least two groups have persisted all committed entries.
    /// Returns `None` if group commit is disabled. Also returns `None` before the first commit in
    /// this term, because the leader does not know yet which entries its peers have stored.
    pub(super) fn is_commit_grouped<S: Storage>(&self, core: &Core<S>) -> Option<bool> {
        let attributes = core.attributes.as_ref();
        let attributes = attributes.filter(|it| it.groups.are_in_force)?;
        if !self.has_committed_in_term(core) {
            return None;
        }
        let grouped = self.grouped_index(core, attributes);
        Some(grouped.spans_groups && grouped.index >= core.log.commit_index())
    }

    /// Appends all of these proposals to the log (Figure 2). If one of them must be rejected,
    /// appends none.
    pub(super) fn propose_all<S: Storage>(
        &mut self,
        core: &mut Core<S>,
        proposals: Vec<Proposal>,
    ) -> Result<(), ProposeError> {
        if proposals
            .iter()
            .any(|it| is_marker(&it.payload, &it.context))
        {
            return Err(ProposeError::ReservedContext);
        }
        let sizes = proposals.iter().map(|it| (&it.payload, it.size_bytes()));
        self.check_proposals(core, sizes)?;
        for Proposal {
            mut payload,
            mut context,
        } in proposals
        {
            let bytes = Entry::size_bytes_of(&payload, &context);
            self.take_proposal(core, &mut payload, &mut context, bytes);
        }
        Ok(())
    }

    /// Appends a proposal to the log, and returns its log id. Moves the payload and the context out
    /// of the arguments.
    pub(super) fn propose<S: Storage>(
        &mut self,
        core: &mut Core<S>,
        payload: &mut Payload,
        context: &mut Bytes,
    ) -> Result<LogId, ProposeError> {
        if matches!(payload, Payload::Data(data) if data.is_empty()) {
            return Err(ProposeError::EmptyCommand);
        }
        let bytes = Entry::size_bytes_of(payload, context);
        self.check_proposals(core, iter::once((&*payload, bytes)))?;
        Ok(self.take_proposal(core, payload, context, bytes))
    }

    // Inlined, so that the entry is built directly from the proposal and not from a copy.
    #[inline(always)]
    fn take_proposal<S: Storage>(
        &mut self,
        core: &mut Core<S>,
        payload: &mut Payload,
        context: &mut Bytes,
        bytes: u64,
    ) -> LogId {
        let is_change = matches!(payload, Payload::Change(_));
        let is_removal = is_change && core.loses_vote_by(payload);
        let id = core
            .log
            .append_proposal(core.current_term, || (payload.take(), take(context)));
        self.uncommitted.add(id.index, bytes);
        if is_change {
            self.pending_change = id.index;
            core.note_removal(is_removal.then_some(id.index));
        }
        id
    }

    /// Checks whether the leader can accept all of these proposals. Each item is a payload and the
    /// size of its entry.
    fn check_proposals<'a, S: Storage>(
        &self,
        core: &Core<S>,
        proposals: impl ExactSizeIterator<Item = (&'a Payload, u64)>,
    ) -> Result<(), ProposeError> {
        let count = proposals.len();
        match self.transfer.as_ref().map(|transfer| transfer.target) {
            Some(Target::Node(_)) => return Err(ProposeError::Transferring),
            Some(Target::MostCaughtUp) if core.unapplied.awaits_new_state() => {
                return Err(ProposeError::Transferring);
            }
            Some(Target::MostCaughtUp) => return Err(ProposeError::Removed),
            None => {}
        }
        let mut total = self.uncommitted.bytes();
        let mut change_seen = false;
        for (payload, bytes) in proposals {
            if let Payload::Change(change) = payload {
                if change_seen {
                    return Err(ProposeError::ChangePending);
                }
                self.check_change(core, change)?;
                change_seen = true;
            }
            total = total.saturating_add(bytes);
        }
        if LogIndex::MAX.since(core.log.last_index()) < count as u64 {
            return Err(ProposeError::NoIndexLeft);
        }
        let is_alone = self.uncommitted.is_empty() && count == 1;
        if total > core.config.max_uncommitted_bytes && !is_alone {
            return Err(ProposeError::TooManyUncommitted);
        }
        Ok(())
    }
}

/// Returns an error if a peer acknowledges an index after the end of this leader's log.
fn check_ack<S: Storage>(core: &Core<S>, index: LogIndex) -> Result<(), StepError> {
    let last_index = core.log.last_index();
    if index > last_index {
        Err(StepError::AcknowledgedBeyondLog { index, last_index })
    } else {
        Ok(())
    }
}
