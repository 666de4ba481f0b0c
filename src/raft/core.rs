//! The state and the rules that all roles share (Figure 2).
//!
//! Owns the term, the vote, the log, the membership and the outgoing messages. Owns the receiver's
//! side of AppendEntries, Heartbeat and InstallSnapshot (Raft 5.3, 7). Decides whether a message
//! waits for the disk. `votes.rs` handles votes, `clock.rs` handles ticks and timeouts, and only
//! `raft.rs` changes the role.

use ::core::mem::take;
use alloc::boxed::Box;
use alloc::vec::Vec;

use super::adaptive_timeout::AdaptiveTimeout;
use super::clock::{election_timeout, priority_ticks};
use super::durability::{Durability, Samples, Vote};
use super::past_members::PastMembers;
use super::pending_changes::{CampaignRetry, PendingChanges};
use super::read_index::Reads;
use super::start::first_membership;
use super::transfer::Transfers;
use super::unapplied::Unapplied;
use super::witness::{MemberAttributes, check_role};
use crate::applied::Applied;
use crate::buffer::push_made;
use crate::config::Config;
use crate::entry::{Entries, Snapshot};
use crate::error::{Halted, StartError};
use crate::event::{Event, ObserverHandle};
use crate::log::{ChangeSearch, Log};
use crate::membership::Membership;
use crate::message::{
    AppendEntries, AppendEntriesResponse, Body, Heartbeat, HeartbeatResponse, Message,
};
use crate::ready::{NextReady, Origin, Ready};
use crate::storage::{Storage, StorageError};
use crate::types::{HardState, LogId, LogIndex, NodeId, Term};

/// Whether this node wants a snapshot from the leader, and has asked for it. A node wants a
/// snapshot to join its group, or because the embedder has requested one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum SnapshotRequest {
    None,
    /// The node wants a snapshot, but has not asked the leader of the current term.
    Waiting,
    /// The node has asked the leader of the current term for a snapshot that contains at least this
    /// index. The log does not grow beyond this index before the snapshot arrives.
    Asked(LogIndex),
}

impl SnapshotRequest {
    /// Returns the index that the requested snapshot must contain, if the node has asked the
    /// current leader.
    const fn asked(self) -> Option<LogIndex> {
        match self {
            Self::None | Self::Waiting => None,
            Self::Asked(index) => Some(index),
        }
    }

    /// Makes the node ask for the snapshot again, because the leader of the new term has no request
    /// yet.
    pub(super) const fn ask_again(&mut self) {
        if let Self::Asked(_) = self {
            *self = Self::Waiting;
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Core<S> {
    pub(crate) config: Config,
    pub(crate) log: Log<S>,
    pub(crate) membership: Membership,
    pub(super) past_members: PastMembers,
    /// Further memberships that a candidate or a new leader must respect. Usually there are none.
    pub(super) pending_changes: Option<Box<PendingChanges>>,
    /// The progress of the search for uncommitted membership changes, until there is a leader.
    pub(super) change_search: Option<Box<ChangeSearch>>,
    pub(super) retry: CampaignRetry,
    /// The commit group of each member, and the known witnesses, if the embedder has reported any.
    pub(crate) attributes: Option<Box<MemberAttributes>>,
    /// Membership changes, snapshots and reads that wait until the embedder has applied entries or
    /// restored a snapshot.
    pub(crate) unapplied: Unapplied,
    pub(crate) current_term: Term,
    pub(crate) voted_for: Option<NodeId>,
    pub(crate) durability: Durability,
    pub(super) samples: Samples,
    /// The last hard state that the embedder has received to persist.
    pub(crate) handed_out: HardState,
    pub(crate) next_ready: NextReady,
    pub(crate) origin: Origin,
    /// Ticks since this node heard from a leader, granted a vote or started an election. On a
    /// leader: ticks since the last quorum check. This is the only clock of the node, and most
    /// deadlines are values of this clock. Only requests that wait for an answer count their own
    /// ticks.
    pub(crate) election_elapsed: u32,
    /// The value of `election_elapsed` at which the next election is due.
    pub(crate) randomized_election_timeout: u32,
    /// Elections that timed out since this node heard from a leader, and commit queries. Each
    /// one changes the next timeout.
    pub(crate) failed_rounds: u32,
    pub(super) adaptive_timeout: AdaptiveTimeout,
    /// After a message from a leader, this node refuses its vote to candidates of lower priority
    /// for some time. This period ends when `election_elapsed` reaches this value.
    pub(super) priorities_count_until: u32,
    pub(crate) reads: Reads,
    pub(crate) transfers: Transfers,
    pub(crate) snapshot_request: SnapshotRequest,
    /// A log that is at least as up-to-date as this position has the committed entries that this
    /// node has lost. Boxed, because a loss is rare.
    pub(super) lost_through: Option<Box<LogId>>,
    /// Whether the group is known to have a voter that the membership lacks. Only `almadia-raft`
    /// sets this.
    pub(crate) lacks_voter: bool,
    pub(crate) halted: Option<Box<Halted>>,
    /// Whether `drive` is running. If this is still `true` when the embedder calls the node again,
    /// a method of the embedder's `Duties` has panicked.
    pub(crate) is_driving: bool,
    pub(super) observer: ObserverHandle,
}

impl<S: Storage> Core<S> {
    /// Reads the state of a node, and starts its clock.
    #[inline(always)]
    pub(crate) fn open(
        mut config: Config,
        storage: S,
        observer: ObserverHandle,
    ) -> Result<Self, StartError> {
        let initial = storage.initial_state()?;
        let (hard_state, handed_out) = check_role(&config, initial.hard_state, &storage)?;
        if hard_state.current_term > Term::MAX {
            return Err(StorageError::Contract("the hard state's term is out of range").into());
        }
        let applied = config.applied.take().map(|it| *it);
        let position = applied.as_ref().map_or(LogId::ZERO, Applied::id);
        let may_apply_unpersisted = config.max_apply_unpersisted_entries > 0;
        let log = Log::open(
            storage,
            &hard_state,
            position,
            may_apply_unpersisted,
            config.witness,
        )?;
        let (stored, range) = (initial.conf_state, (log.last_applied(), log.last_index()));
        let membership = first_membership(&config, applied, stored, &hard_state, range)?;
        // A node without a membership joins the group through a snapshot, which contains the
        // membership.
        let snapshot_request = if membership.is_empty() && !config.membership_from_log {
            SnapshotRequest::Waiting
        } else {
            SnapshotRequest::None
        };
        let vote = (hard_state.current_term, hard_state.voted_for);
        let durability = Durability::at_start(log.last_index(), vote, handed_out.commit_index);
        let mut unapplied = Unapplied::default();
        if log.last_applied() > position.index {
            unapplied.await_snapshot_of_log();
        }
        let (current_term, voted_for) = vote;
        Ok(Self {
            randomized_election_timeout: election_timeout(&config, current_term, 0),
            // The node may have answered a leader just before it stopped.
            priorities_count_until: priority_ticks(&config),
            config,
            past_members: PastMembers::since(log.last_applied()),
            log,
            membership,
            pending_changes: None,
            change_search: None,
            retry: CampaignRetry::AfterFetch,
            attributes: None,
            unapplied,
            current_term,
            voted_for,
            durability,
            samples: Samples::AT_START,
            handed_out,
            next_ready: NextReady::default(),
            origin: Origin::new(),
            election_elapsed: 0,
            failed_rounds: 0,
            adaptive_timeout: AdaptiveTimeout::default(),
            reads: Reads::default(),
            transfers: Transfers::default(),
            snapshot_request,
            lost_through: None,
            lacks_voter: false,
            halted: None,
            is_driving: false,
            observer,
        })
    }

    pub(crate) const fn id(&self) -> NodeId {
        self.config.id
    }

    pub(crate) const fn hard_state(&self) -> HardState {
        HardState {
            current_term: self.current_term,
            voted_for: self.voted_for,
            commit_index: self.log.commit_index(),
        }
    }

    pub(crate) const fn vote(&self) -> Vote {
        (self.current_term, self.voted_for)
    }

    /// Returns whether the current term and the vote in it are durable.
    pub(crate) fn vote_is_durable(&self) -> bool {
        self.durability.vote() == self.vote()
    }

    /// Stops the node permanently. Returns the first error that stopped it.
    pub(crate) fn halt(&mut self, error: StorageError) -> Halted {
        if self.halted.is_none() {
            self.emit(&Event::Halted(&Halted {
                error: error.clone(),
            }));
        }
        let halted = self
            .halted
            .get_or_insert_with(|| Box::new(Halted { error }));
        Halted::clone(halted)
    }

    /// Passes an event to the observer, if there is one.
    pub(super) fn emit(&self, event: &Event<'_>) {
        self.observer.on_event(self.id(), event);
    }

    pub(crate) fn check_running(&self) -> Result<(), Halted> {
        match &self.halted {
            None => Ok(()),
            Some(halted) => Err(Halted::clone(halted)),
        }
    }

    /// Notes the leader of the current term, and sends the waiting reads to it. If this node was
    /// waiting for the result of a leadership transfer, reports this result.
    pub(super) fn leader_found(&mut self, leader: NodeId) {
        let term = self.current_term;
        self.change_search = None;
        self.retry = CampaignRetry::AfterFetch;
        if !self.adaptive_timeout.has_evidence() {
            self.adaptive_timeout = AdaptiveTimeout::default();
        }
        self.forget_lost_leader(|_| true);
        self.emit(&Event::LeaderFound { leader, term });
        self.settle_transfer(leader);
        self.forward_reads(leader);
    }

    // --- Sending ---

    pub(super) fn next_ready(&mut self) -> &mut Ready {
        self.next_ready.open(self.origin)
    }

    /// Queues a message that depends on no write, and so can be sent immediately. `body` creates
    /// the content directly in the queue, without a copy: see [`push_made`].
    pub(crate) fn send(&mut self, to: NodeId, body: impl FnOnce() -> Body) {
        let (from, term) = (self.id(), self.current_term);
        push_message(&mut self.next_ready().messages, to, from, term, body);
    }

    /// Queues a message of a kind that has no term.
    pub(super) fn send_without_term(&mut self, to: NodeId, body: impl FnOnce() -> Body) {
        let from = self.id();
        push_message(&mut self.next_ready().messages, to, from, Term::ZERO, body);
    }

    /// Queues a message that depends on the current term and vote, and on the log up to
    /// `log_through`. It is sent once all of these are durable.
    pub(super) fn send_once_durable(
        &mut self,
        to: NodeId,
        term: Term,
        body: impl FnOnce() -> Body,
        log_through: LogIndex,
    ) {
        let is_durable = self.vote_is_durable() && log_through <= self.durability.log();
        let from = self.id();
        let ready = self.next_ready();
        let queue = if is_durable {
            &mut ready.messages
        } else {
            &mut ready.messages_after_persist
        };
        push_message(queue, to, from, term, body);
    }

    // --- The receiver's side of replication ---

    /// Processes AppendEntries from the leader of the current term (Figure 2). `validation.rs` has
    /// checked that the entries are well-formed and do not contradict committed entries.
    pub(crate) fn on_append_entries(
        &mut self,
        leader: NodeId,
        append: &mut AppendEntries,
    ) -> Result<(), StorageError> {
        if self.must_join() {
            self.ask_for_snapshot(leader);
            return Ok(());
        }
        let AppendEntries {
            prev_log: mut prev,
            leader_commit,
            ref mut entries,
        } = *append;
        if self.config.witness {
            entries.remove_payloads();
        }
        if let Some(limit) = self.snapshot_request.asked() {
            let room = usize::try_from(limit.since(prev.index)).unwrap_or(usize::MAX);
            if entries.len() > room || prev.index > limit {
                // The leader has not received the request. Otherwise it would send no entries.
                self.ask_for_snapshot(leader);
            }
            entries.narrow(0, room);
        }
        let last_new = entries.last_id().unwrap_or(prev);
        let commit = self.log.commit_index();
        if prev.index < commit {
            if last_new.index <= commit {
                // This is an old message: all its entries are committed here. The leader has every
                // entry that is committed here (Deviation D3).
                self.accept(leader, commit);
                return Ok(());
            }
            // Committed entries are known to match, so the comparison begins after them.
            let committed = usize::try_from(commit.since(prev.index)).unwrap_or(usize::MAX);
            entries.narrow(committed, entries.len());
            prev = self.log.id_or_zero(commit)?;
        }
        if !self.log.holds(prev)? {
            let hint = self.log.latest_not_after(prev)?;
            let commit_index = self.log.commit_index();
            let prev_index = prev.index;
            let rejected = AppendEntriesResponse::Rejected {
                prev_index,
                hint,
                commit_index,
            };
            self.send(leader, || Body::AppendEntriesResponse(rejected));
            return Ok(());
        }
        self.take_entries(leader, entries, last_new, leader_commit)
    }

    /// Appends the leader's entries that this log does not contain yet, and acknowledges the log up
    /// to `last_new`. Commits the entries up to `leader_commit`, but at most up to `last_new`. The
    /// log must contain the entry before `entries`.
    pub(super) fn take_entries(
        &mut self,
        leader: NodeId,
        entries: &mut Entries,
        last_new: LogId,
        leader_commit: LogIndex,
    ) -> Result<(), StorageError> {
        if let Some(kept) = self.log.append_from_leader(entries)? {
            self.durability.truncated_to(kept);
            self.emit(&Event::LogTruncated { kept });
        }
        // Entries after `last_new` may differ from the leader's, so they are not committed
        // (Figure 2).
        self.log.commit_to(leader_commit.min(last_new.index));
        self.accept(leader, last_new.index);
        Ok(())
    }

    /// Processes Heartbeat from the leader of the current term. The leader knows that both logs are
    /// equal up to the commit index in the heartbeat, so this node can commit up to this index.
    /// `validation.rs` has checked that the log reaches this index.
    pub(crate) fn on_heartbeat(&mut self, leader: NodeId, heartbeat: &mut Heartbeat) {
        self.log.commit_to(heartbeat.leader_commit);
        let commit_index = self.log.commit_index();
        self.send(leader, || {
            Body::HeartbeatResponse(HeartbeatResponse {
                commit_index,
                token: take(&mut heartbeat.token),
            })
        });
    }

    /// Processes InstallSnapshot from the leader of the current term (Raft 7).
    pub(crate) fn on_install_snapshot(
        &mut self,
        leader: NodeId,
        snapshot: &Snapshot,
        membership: Membership,
    ) -> Result<(), StorageError> {
        let last = snapshot.last_included;
        let commit = self.log.commit_index();
        let is_requested = self
            .snapshot_request
            .asked()
            .is_some_and(|request_index| last.index >= request_index);
        if is_requested && last.index >= self.log.last_index() {
            self.install(leader, snapshot.clone(), membership);
        } else if last.index <= commit {
            self.accept(leader, commit);
        } else if self.log.holds(last)? {
            // The log already contains everything in the snapshot, and keeps the entries after it
            // (Raft 7).
            self.log.commit_to(last.index);
            self.accept(leader, last.index);
        } else {
            self.install(leader, snapshot.clone(), membership);
        }
        Ok(())
    }

    fn install(&mut self, leader: NodeId, mut snapshot: Snapshot, membership: Membership) {
        if self.config.witness {
            snapshot.remove_data();
        }
        let last = snapshot.last_included;
        self.snapshot_request = SnapshotRequest::None;
        self.durability.truncated_to(self.log.commit_index());
        self.log.restore(snapshot);
        let last_included = last;
        self.emit(&Event::SnapshotAccepted { last_included });
        self.unapplied.await_restored(last, membership);
        // The embedder need not report this index again. But the node may have started with other
        // members.
        if self.log.last_applied() == last.index {
            self.restored_through(last.index);
        }
        self.accept(leader, last.index);
    }

    /// Asks the leader for a snapshot, if this node wants one. After the request, the log does not
    /// grow until the snapshot arrives. So the snapshot contains every entry that this node has
    /// acknowledged.
    ///
    /// A node that joins the group asks at once. Any other node waits until the last entry in its
    /// log is from the current term. Then the leader has the same entries, and can commit all of
    /// them, including those from older terms (Raft 5.4.2). Otherwise the leader might never have a
    /// suitable snapshot, because a snapshot contains only committed entries.
    pub(super) fn ask_for_snapshot(&mut self, leader: NodeId) {
        match self.snapshot_request {
            SnapshotRequest::None => {}
            SnapshotRequest::Waiting => self.ask_for_snapshot_from(leader, self.log.last_index()),
            SnapshotRequest::Asked(index) => self.ask_for_snapshot_from(leader, index),
        }
    }

    fn ask_for_snapshot_from(&mut self, leader: NodeId, request_index: LogIndex) {
        let last_log = self.log.last();
        if last_log.term < self.current_term && !self.must_join() {
            return;
        }
        // The log cannot tell the writes of two snapshots with the same index apart.
        if self.log.is_installing_snapshot() {
            return;
        }
        let request_index = request_index.max(LogIndex::ZERO.next());
        self.snapshot_request = SnapshotRequest::Asked(request_index);
        let requested = AppendEntriesResponse::SnapshotRequested {
            last_log,
            commit_index: self.log.commit_index(),
            request_index,
        };
        self.send(leader, || Body::AppendEntriesResponse(requested));
        // Acknowledges the log again, because the first acknowledgement may be lost. A snapshot can
        // contain these entries only after the leader has committed them.
        if last_log != LogId::ZERO {
            self.accept(leader, last_log.index);
        }
    }

    /// Returns whether this node is new to its group: it has no membership and no log. It cannot
    /// apply membership changes, so it accepts no entries before it has a snapshot (Deviation D10).
    fn must_join(&self) -> bool {
        self.awaits_membership() && self.log.last() == LogId::ZERO
    }

    fn accept(&mut self, leader: NodeId, match_index: LogIndex) {
        let commit_index = self.log.commit_index();
        let accepted = AppendEntriesResponse::Accepted {
            match_index,
            commit_index,
        };
        let body = || Body::AppendEntriesResponse(accepted);
        self.send_once_durable(leader, self.current_term, body, match_index);
    }
}

/// Adds a message to the queue. Builds the message in its final place, which avoids a copy.
fn push_message(
    queue: &mut Vec<Message>,
    to: NodeId,
    from: NodeId,
    term: Term,
    body: impl FnOnce() -> Body,
) {
    push_made(queue, || Message {
        to,
        from,
        term,
        body: body(),
    });
}
