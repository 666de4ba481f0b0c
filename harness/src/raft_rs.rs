//! A simulated node that runs raft-rs 0.7.0, with the code that raft-rs needs around it.
//!
//! Owns the node, and the work that almadia does itself but raft-rs leaves to the embedder. Must
//! not depend on almadia's own node: `node.rs` uses both kinds of nodes, and they exchange messages
//! as bytes.
//!
//! Some defects of raft-rs would break a cluster in which both kinds of nodes run. With
//! [`Embedding::Careful`], this file avoids these defects, and a comment at each place gives the
//! reason. Some of these workarounds compute a membership with almadia's [`Membership`]. All other
//! memberships come from raft-rs itself, and the checkers compare them with the memberships of the
//! other nodes.

mod adapter;
mod common;
mod wire;

use std::fmt;

use almadia::{
    Body, Bytes, ConfState, Entries, HardState, LogId, LogIndex, Membership, MembershipChange,
    Message, NodeId, Payload, Proposal, ReadState, RoleKind, Snapshot, SnapshotStatus, Term,
};
use raft::eraftpb;
use raft::{RawNode, ReadOnlyOption, StateRole};

use self::adapter::Adapter;
use self::common::{apply_change, from_raft_rs, start_node, to_raft_rs};
use self::wire::{change_to_raft_rs, conf_state_from_raft_rs, entries_from_raft_rs};
use crate::dice::Dice;
use crate::digest::Digest;
use crate::embedder::Store;
use crate::kind::Embedding;
use crate::output::{Batch, Refusal};
use crate::settings::Settings;
use crate::trace::Look;
use crate::unreliable::Unreliable;

/// The parameters for the start of a raft-rs node.
pub(crate) struct Start<'a> {
    pub(crate) id: NodeId,
    pub(crate) settings: &'a Settings,
    pub(crate) embedding: Embedding,
    pub(crate) applied: almadia::Applied,
    /// The number of earlier starts of the machine. The election timeouts depend on it, so they
    /// differ after each start.
    pub(crate) incarnation: u64,
}

/// A node that runs raft-rs 0.7.0.
pub(crate) struct RaftRs<S: Store> {
    node: RawNode<Adapter<S>>,
    id: NodeId,
    embedding: Embedding,
    membership: Membership,
    /// The seed of the node's random election timeouts.
    seed: u64,
    timeouts: std::ops::Range<u32>,
    /// The last index in a snapshot that the node has returned, if the state machine has not
    /// restored this snapshot yet.
    restoring: Option<LogIndex>,
}

fn configuration(start: &Start<'_>) -> raft::Config {
    let settings = start.settings;
    let ticks = |ticks: u32| usize::try_from(ticks).unwrap_or(usize::MAX);
    raft::Config {
        id: start.id.get(),
        election_tick: ticks(settings.election_timeout_ticks),
        heartbeat_tick: ticks(settings.heartbeat_interval_ticks),
        applied: start.applied.index().0,
        max_size_per_msg: settings.max_message_bytes,
        max_inflight_msgs: settings.max_inflight_messages,
        check_quorum: settings.check_quorum,
        pre_vote: settings.pre_vote,
        min_election_tick: ticks(settings.election_timeout_ticks),
        max_election_tick: ticks(settings.longest_timeout()),
        read_only_option: if settings.lease_reads {
            ReadOnlyOption::LeaseBased
        } else {
            ReadOnlyOption::Safe
        },
        skip_bcast_commit: settings.skip_commit_broadcast,
        batch_append: false,
        priority: settings.priority,
        // raft-rs does not start if this limit is lower than `max_size_per_msg`.
        max_uncommitted_size: settings
            .max_uncommitted_bytes
            .max(settings.max_message_bytes),
        max_committed_size_per_ready: settings.max_committed_bytes_per_ready,
    }
}

impl<S: Store> RaftRs<S> {
    /// Starts a node from its storage.
    pub(crate) fn start(start: &Start<'_>, storage: Unreliable<S>) -> Result<Self, String> {
        let adapter = Adapter::new(storage, start.applied.clone());
        let node = start_node(&configuration(start), adapter);
        let settings = start.settings;
        let mut node = Self {
            node: node.map_err(|error| error.to_string())?,
            id: start.id,
            embedding: start.embedding,
            membership: Membership::default(),
            seed: Digest::of(&(settings.seed, start.id, start.incarnation)),
            timeouts: settings.election_timeout_ticks..settings.longest_timeout(),
            restoring: None,
        };
        node.called();
        Ok(node)
    }

    /// Sets the next election timeout and updates the membership. Must be called after each call of
    /// the raft-rs node. With `Embedding::Careful`, also makes a leader step down if it is no
    /// longer a voter, because raft-rs does not do this.
    fn called(&mut self) {
        // raft-rs chooses its timeouts with a thread-local random generator, so a seed cannot
        // reproduce them. raft-rs reads the timeout only during a tick, so the embedder can replace
        // the timeout before the tick.
        let spread = u64::from(self.timeouts.end - self.timeouts.start).max(1);
        let drawn = Dice::new(Digest::of(&(self.seed, self.node.raft.term))).below(spread);
        let timeout = u64::from(self.timeouts.start) + drawn;
        let timeout = usize::try_from(timeout).unwrap_or(usize::MAX);
        self.node.raft.set_randomized_election_timeout(timeout);
        let conf_state = self.node.raft.prs().conf().to_conf_state();
        let conf_state = conf_state_from_raft_rs(&conf_state);
        if conf_state != self.membership.to_conf_state() {
            self.membership = Membership::try_from(&conf_state).unwrap_or_else(|error| {
                panic!("raft-rs has an invalid membership {conf_state:?}: {error}")
            });
        }
        if self.is_careful() {
            self.take_care();
        }
    }

    /// Makes a leader step down if it is no longer a voter. This avoids a known defect of raft-rs:
    /// such a leader remains the leader.
    fn take_care(&mut self) {
        let raft = &mut self.node.raft;
        // In raft-rs, a leader that is no longer a member remains the leader, and panics when the
        // next entry is acknowledged. A leader that has become a learner also remains the leader.
        if raft.state == StateRole::Leader && !self.membership.is_voter(self.id) {
            let term = raft.term;
            raft.become_follower(term, raft::INVALID_ID);
        }
    }

    const fn is_careful(&self) -> bool {
        matches!(self.embedding, Embedding::Careful)
    }

    // --- Inputs ---

    pub(crate) fn tick(&mut self) {
        if self.may_campaign() {
            self.node.tick();
            self.called();
        }
    }

    /// Returns whether the node may start an election. When an election starts, raft-rs reads all
    /// entries that it has not applied. It panics if a snapshot has replaced them. So with
    /// `Embedding::Careful`, the node first waits until the state machine has restored the
    /// snapshot.
    fn may_campaign(&self) -> bool {
        self.restoring.is_none() || !self.is_careful()
    }

    /// Returns whether raft-rs would panic on this message. Even a correct sender can send such a
    /// message.
    fn breaks(&self, message: &Message) -> bool {
        match &message.body {
            Body::TimeoutNow => !self.may_campaign(),
            // A node in term 0 panics if it has to reject a pre-vote because of the candidate's
            // lower priority (issue #511 of raft-rs).
            Body::PreVote(request) => {
                self.node.raft.term == 0 && request.priority < self.node.raft.priority
            }
            Body::RequestVote(_)
            | Body::RequestVoteResponse(_)
            | Body::PreVoteResponse(_)
            | Body::AppendEntries(_)
            | Body::AppendEntriesResponse(_)
            | Body::Heartbeat(_)
            | Body::HeartbeatResponse(_)
            | Body::InstallSnapshot(_)
            | Body::Propose(_)
            | Body::ReadIndex(_)
            | Body::ReadIndexResponse(_)
            | Body::TransferLeader { .. } => false,
        }
    }

    pub(crate) fn step(&mut self, message: &Message) -> Result<(), Refusal> {
        if self.is_careful() && self.breaks(message) {
            return Ok(());
        }
        let result = self.node.step(to_raft_rs(message));
        self.called();
        result.map_err(|error| Refusal {
            is_expected: matches!(
                error,
                raft::Error::StepPeerNotFound | raft::Error::ProposalDropped
            ),
            is_for_strangers: matches!(error, raft::Error::StepPeerNotFound),
            error: error.to_string(),
            is_relayed: false,
            lost_through: None,
            has_halted: false,
            reply: None,
        })
    }

    fn leads(&self) -> bool {
        self.node.raft.state == StateRole::Leader
    }

    /// Proposes a command, and returns its position in the log. Returns `None` if the node is not
    /// the leader. A follower would forward the proposal, and would not learn its position.
    pub(crate) fn propose(&mut self, context: &Bytes, data: &Bytes) -> Option<LogId> {
        if !self.leads() {
            return None;
        }
        let result = self.node.propose(context.to_vec(), data.to_vec());
        self.called();
        result.ok().map(|()| self.last_log())
    }

    /// Makes a follower forward proposals to its leader. Sends a separate message for each
    /// proposal.
    pub(crate) fn forward(&mut self, proposals: &[Proposal]) {
        for Proposal { payload, context } in proposals {
            if let Payload::Data(data) = payload {
                // The result shows only whether the node knows a leader, not whether the proposal
                // succeeds.
                drop(self.node.propose(context.to_vec(), data.to_vec()));
            }
        }
        self.called();
    }

    /// Proposes a membership change if the node is the leader. raft-rs also accepts changes that it
    /// cannot apply. So with `Embedding::Careful`, this method first checks whether the change is
    /// valid. If raft-rs rejects a change, it appends an empty entry instead.
    pub(crate) fn propose_conf_change(&mut self, change: &MembershipChange) -> Option<LogId> {
        if !self.leads() || (self.is_careful() && self.membership.changed(change).is_err()) {
            return None;
        }
        let entry = change_to_raft_rs(change);
        let mut message = eraftpb::Message::default();
        message.set_msg_type(eraftpb::MessageType::MsgPropose);
        message.set_entries(vec![entry].into());
        let result = self.node.raft.step(message);
        self.called();
        result.ok().map(|()| self.last_log())
    }

    /// Applies a membership change, and returns the new membership. With `Embedding::Careful`, does
    /// not pass the change to raft-rs if raft-rs has accepted a snapshot that contains it. In this
    /// case, raft-rs already uses the new membership.
    pub(crate) fn apply_conf_change(
        &mut self,
        change: &MembershipChange,
        index: LogIndex,
        before: &ConfState,
    ) -> Result<ConfState, String> {
        if self.is_careful() && index.0 < self.node.raft.raft_log.first_index() {
            let before = Membership::try_from(before);
            let after = before.and_then(|before| before.changed(change));
            return after
                .map(|after| after.to_conf_state())
                .map_err(|error| error.to_string());
        }
        let result = apply_change(&mut self.node, &change_to_raft_rs(change));
        self.called();
        result
            .map(|state| conf_state_from_raft_rs(&state))
            .map_err(|error| error.to_string())
    }

    /// Makes the node start an election. Returns whether the node accepted the call. In raft-rs, a
    /// learner would start an election, and a node without members would panic. So with
    /// `Embedding::Careful`, this method returns `false` if the node is not a voter.
    pub(crate) fn campaign(&mut self) -> bool {
        let may_campaign = self.may_campaign() && self.node.raft.promotable();
        if self.is_careful() && !may_campaign {
            return false;
        }
        let result = self.node.campaign();
        self.called();
        result.is_ok()
    }

    /// Requests a linearizable read. Returns `false` if there is no leader, because raft-rs would
    /// drop the read without an error.
    pub(crate) fn read_index(&mut self, context: &Bytes) -> bool {
        if self.leader().is_none() {
            return false;
        }
        self.node.read_index(context.to_vec());
        self.called();
        true
    }

    /// Requests a transfer of leadership. raft-rs never reports the result of a transfer. So this
    /// method always returns `false`, which means that the caller must not wait for a result.
    pub(crate) fn transfer_leader(&mut self, transferee: NodeId) -> bool {
        self.node.transfer_leader(transferee.get());
        self.called();
        false
    }

    pub(crate) fn ping(&mut self) {
        self.node.ping();
        self.called();
    }

    /// Requests a snapshot from the leader. With `Embedding::Careful`, does this only if the node's
    /// whole log is already committed. Otherwise, the leader and the node could wait for each other
    /// forever. The leader can create the snapshot only after the node's whole log is committed,
    /// because the snapshot must contain this log. The node acknowledges no entries until the
    /// snapshot arrives, but the leader may need these acknowledgements to commit the log.
    pub(crate) fn request_snapshot(&mut self) -> bool {
        if self.is_careful() && self.commit_index() < self.last_log().index {
            return false;
        }
        let result = self.node.request_snapshot();
        self.called();
        result.is_ok()
    }

    /// Reports to the node that entries are now available that the storage could not return
    /// earlier.
    pub(crate) fn on_entries_fetched(&mut self) {
        let fetched = std::mem::take(&mut *self.node.store().to_fetch.borrow_mut());
        for context in fetched {
            self.node.on_entries_fetched(context);
        }
        self.called();
    }

    pub(crate) fn set_group_commit(&mut self, in_force: bool) {
        self.node.raft.enable_group_commit(in_force);
        self.called();
    }

    pub(crate) fn assign_commit_group(
        &mut self,
        member: NodeId,
        group: Option<std::num::NonZeroU64>,
    ) {
        let raft = &mut self.node.raft;
        if let Some(group) = group {
            raft.assign_commit_groups(&[(member.get(), group.get())]);
        } else if let Some(progress) = raft.mut_prs().get_mut(member.get()) {
            // raft-rs has no method that removes a member from its group.
            progress.commit_group_id = 0;
        }
        self.called();
    }

    pub(crate) fn set_priority(&mut self, priority: i64) {
        self.node.set_priority(priority);
    }

    pub(crate) fn set_skip_commit_broadcast(&mut self, skip: bool) {
        self.node.skip_bcast_commit(skip);
    }

    pub(crate) fn report_unreachable(&mut self, peer: NodeId) {
        self.node.report_unreachable(peer.get());
        self.called();
    }

    pub(crate) fn report_snapshot(&mut self, peer: NodeId, status: SnapshotStatus) {
        let status = match status {
            SnapshotStatus::Delivered => raft::SnapshotStatus::Finish,
            SnapshotStatus::Failed => raft::SnapshotStatus::Failure,
        };
        self.node.report_snapshot(peer.get(), status);
        self.called();
    }

    // --- Output ---

    pub(crate) fn has_ready(&self) -> bool {
        self.node.has_ready()
    }

    /// Returns the output of the node, or `None` if there is none. Writes the entries to the node's
    /// storage immediately, because raft-rs reads them from there after this call. They count as
    /// durable only after a call of `persisted`.
    pub(crate) fn ready(&mut self) -> Result<Option<Batch>, String> {
        if !self.node.has_ready() {
            return Ok(None);
        }
        let mut ready = self.node.ready();
        let snapshot = ready.snapshot();
        let snapshot: Option<Snapshot> = (!snapshot.is_empty()).then(|| from_raft_rs(snapshot));
        let entries = entries_from_raft_rs(&ready.take_entries());
        let committed = entries_from_raft_rs(&ready.take_committed_entries());
        let hard_state: Option<HardState> = ready.hs().map(from_raft_rs);
        let restored = snapshot.as_ref().map(|it| it.last_included.index);
        let applies_to = committed.last_id().map(|last| last.index).or(restored);
        let runs = |run: Entries| if run.is_empty() { vec![] } else { vec![run] };
        let now = ready.take_messages();
        let messages_after_persist = ready.take_persisted_messages();
        let reads = ready.take_read_states();
        let batch = Batch {
            snapshot_wanted: None,
            number: ready.number(),
            messages: messages_from_raft_rs(&now),
            snapshot,
            entries: runs(entries),
            hard_state,
            must_sync: ready.must_sync(),
            messages_after_persist: messages_from_raft_rs(&messages_after_persist),
            committed_entries: runs(committed),
            read_states: reads.into_iter().map(read_state).collect(),
            applies_to,
            transfer_outcomes: Vec::new(),
            ready: None,
        };
        self.restoring = restored.or(self.restoring);
        self.keep(&batch)?;
        self.node.advance_append_async(ready);
        self.called();
        Ok(Some(batch))
    }

    fn keep(&mut self, batch: &Batch) -> Result<(), String> {
        let store = self.node.mut_store().store.inner_mut();
        if let Some(snapshot) = &batch.snapshot {
            let result = store.install_snapshot(snapshot.clone());
            result.map_err(|error| error.to_string())?;
        }
        for run in &batch.entries {
            store.append(run).map_err(|error| error.to_string())?;
        }
        if let Some(hard_state) = batch.hard_state {
            store.set_hard_state(hard_state);
        }
        Ok(())
    }

    pub(crate) fn persisted(&mut self, number: u64) {
        self.node.on_persist_ready(number);
        self.called();
    }

    pub(crate) fn applied(&mut self, index: LogIndex) {
        self.restoring = self.restoring.filter(|&restored| restored > index);
        self.node.advance_apply_to(index.0);
        self.called();
    }

    // --- Questions ---

    pub(crate) const fn id(&self) -> NodeId {
        self.id
    }

    pub(crate) fn role(&self) -> RoleKind {
        match self.node.raft.state {
            StateRole::Follower => RoleKind::Follower,
            StateRole::PreCandidate => RoleKind::PreCandidate,
            StateRole::Candidate => RoleKind::Candidate,
            StateRole::Leader => RoleKind::Leader,
        }
    }

    pub(crate) fn leader(&self) -> Option<NodeId> {
        NodeId::new(self.node.raft.leader_id)
    }

    pub(crate) fn current_term(&self) -> Term {
        Term(self.node.raft.term)
    }

    pub(crate) fn commit_index(&self) -> LogIndex {
        LogIndex(self.node.raft.raft_log.committed)
    }

    pub(crate) fn last_applied(&self) -> LogIndex {
        LogIndex(self.node.raft.raft_log.applied())
    }

    pub(crate) fn last_log(&self) -> LogId {
        let log = &self.node.raft.raft_log;
        LogId::new(log.last_term(), log.last_index())
    }

    pub(crate) const fn membership(&self) -> &Membership {
        &self.membership
    }

    pub(crate) fn look(&self) -> Look {
        Look {
            id: self.id,
            role: self.role(),
            leader: self.leader(),
            current_term: self.current_term(),
            voted_for: NodeId::new(self.node.raft.vote),
            commit_index: self.commit_index(),
            last_applied: self.last_applied(),
            last_log: self.last_log(),
        }
    }

    pub(crate) fn storage(&self) -> &Unreliable<S> {
        &self.node.store().store
    }

    pub(crate) fn storage_mut(&mut self) -> &mut Unreliable<S> {
        &mut self.node.mut_store().store
    }
}

/// Encodes and decodes an almadia message. Returns the message that a receiver in another process
/// would get.
pub(crate) fn carried(message: &Message) -> Message {
    wire::carried(message)
}

/// Converts a raft-rs message to an almadia message. Panics if the conversion loses a part of the
/// content.
fn message_from_raft_rs(message: &eraftpb::Message) -> Message {
    let read = from_raft_rs(message);
    let again: eraftpb::Message = to_raft_rs(&read);
    assert!(
        again == *message,
        "the conversion changed {message:?} to {again:?}"
    );
    read
}

fn messages_from_raft_rs(messages: &[eraftpb::Message]) -> Vec<Message> {
    messages.iter().map(message_from_raft_rs).collect()
}

fn read_state(state: raft::ReadState) -> ReadState {
    ReadState {
        context: state.request_ctx.into(),
        outcome: Ok(LogIndex(state.index)),
    }
}

impl<S: Store> fmt::Debug for RaftRs<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let progress = self.node.raft.prs().iter();
        let progress: Vec<_> = progress.collect();
        f.debug_struct("RaftRs")
            .field("look", &self.look())
            .field("membership", &self.membership)
            .field("progress", &progress)
            .finish_non_exhaustive()
    }
}
