//! The state of a node, and the calls of the underlying `almadia` node.
//!
//! During each call, the `almadia` node has the storage of the application. After the call, the
//! public fields are updated. The submodules contain the rules in which raft 0.7 differs from that
//! node:
//!
//! * `elections` lets a single voter lead at once, and forces elections.
//! * `leading` has the clock of a leader, and checks its majority.
//! * `proposals` limits, forwards and queues proposals.
//! * `changes` applies and rejects membership changes.
//! * `joining` keeps a node with incomplete members from leading alone.
//! * `transfers` starts, redirects and cancels transfers of the leadership.
//! * `reads` forwards and confirms reads.
//! * `outbox` shows the messages and the snapshot of the next `Ready`.
//! * `writes` tracks the writes in the background, and replaces missing reports.
//! * `fields` carries out changes of the public fields.
//! * `settings` and `queries` contain the remaining methods.

mod changes;
mod elections;
mod fields;
mod joining;
mod leading;
#[cfg(feature = "master")]
mod master;
mod outbox;
mod proposals;
mod queries;
mod reads;
mod settings;
mod transfers;
mod writes;

use std::sync::OnceLock;

use almadia::{LogId, NodeId, RoleKind};
use slog::Logger;

use self::changes::Changes;
use self::elections::Elections;
pub use self::elections::{
    CAMPAIGN_ELECTION, CAMPAIGN_PRE_ELECTION, CAMPAIGN_TRANSFER, vote_resp_msg_type,
};
use self::fields::Shown;
use self::joining::Joining;
use self::leading::{Lead, SlowDisks};
pub use self::outbox::Outbox;
use self::outbox::Outgoing;
use self::proposals::Proposals;
use self::reads::Reads;
pub(crate) use self::writes::Write;
use self::writes::Writes;
use crate::basics::{INVALID_ID, INVALID_INDEX, StateRole};
use crate::config::Config;
use crate::disk::Place;
use crate::held::{self, Held};
use crate::raft_log::RaftLog;
use crate::read_only::ReadState;
use crate::storage::Storage;
use crate::tracker::{Activity, Groups, ProgressTracker};

/// The state of a node. The public fields are copies, so changing one of them has no effect, unless
/// its description says so.
///
/// The field `msgs` of [`Outbox`] is also available as a field of this type.
pub struct Raft<T: Storage> {
    /// The id of the node.
    pub id: u64,
    /// The current term.
    pub term: u64,
    /// The id of the node for which this node has voted in the current term, or 0 if it has not
    /// voted.
    pub vote: u64,
    /// The role of the node.
    pub state: StateRole,
    /// The id of the leader, or 0 if no leader is known. Set it to 0 to make a follower forget its
    /// leader.
    pub leader_id: u64,
    /// The node to which this leader is transferring its leadership, if a transfer is in progress.
    /// Set it to `None` to cancel the transfer, or to a voter to begin one.
    pub lead_transferee: Option<u64>,
    /// The log.
    pub raft_log: RaftLog<T>,
    /// The index that this leader must have applied before it accepts a membership change. 0 on
    /// other nodes. You can raise it.
    pub pending_conf_index: u64,
    /// The number of ticks since this node has heard from a leader. On a leader: since it has last
    /// checked its majority.
    ///
    /// You can change this field.
    pub election_elapsed: usize,
    /// The value of [`Config::check_quorum`]. You can change this field.
    pub check_quorum: bool,
    /// The value of [`Config::pre_vote`]. You can change this field.
    pub pre_vote: bool,
    /// The value of [`Config::priority`]. You can change this field.
    pub priority: i64,
    /// The value of [`Config::max_inflight_msgs`].
    pub max_inflight: usize,
    /// The value of [`Config::max_size_per_msg`]. You can lower this field.
    pub max_msg_size: u64,
    /// The results of reads that the next `Ready` contains. You can add and remove results.
    pub read_states: Vec<ReadState>,
    /// The index that the [requested snapshot](Raft::request_snapshot) must contain, or 0 if this
    /// node waits for none.
    pub pending_request_snapshot: u64,
    /// The reads that wait for a majority.
    #[cfg(feature = "master")]
    pub read_only: crate::ReadOnly,
    logger: Logger,
    shown: Shown,
    lead: Lead,
    slow_disks: SlowDisks,
    pub(crate) writes: Writes,
    /// The number of ticks since the start. It wraps around.
    now: usize,
    pub(crate) outgoing: Outgoing,
    pub(crate) activity: Activity,
    reads: Reads,
    skips_commit: bool,
    pub(crate) held: Held,
    pub(crate) max_committed_size: u64,
    proposals: Proposals,
    elections: Elections,
    changes: Changes,
    joining: Option<Box<Joining>>,
    /// The index of the [skipped entry](crate::start::Start::skipped), while it is a membership
    /// change that is not applied.
    pub(crate) skipped_change: Option<u64>,
    /// The position of the [entries](crate::start::Start::missing) that were missing at the start.
    pub(crate) missing: LogId,
    groups: Groups,
    tracker: OnceLock<ProgressTracker>,
    election_tick: usize,
}

impl<T: Storage> Raft<T> {
    pub(crate) fn new(node: almadia::RawNode<Place<T>>, config: &Config, logger: &Logger) -> Self {
        let joining = node.membership().is_empty().then(Box::default);
        let mut raft = Self {
            id: node.id().get(),
            term: 0,
            vote: 0,
            state: StateRole::default(),
            leader_id: INVALID_ID,
            lead_transferee: None,
            raft_log: RaftLog::new(node),
            pending_conf_index: 0,
            election_elapsed: 0,
            check_quorum: config.check_quorum,
            pre_vote: config.pre_vote,
            priority: config.priority,
            max_inflight: config.max_inflight_msgs,
            max_msg_size: config.max_size_per_msg,
            read_states: Vec::new(),
            pending_request_snapshot: INVALID_INDEX,
            #[cfg(feature = "master")]
            read_only: crate::ReadOnly::default(),
            logger: logger.clone(),
            shown: Shown::default(),
            lead: Lead::default(),
            slow_disks: SlowDisks::default(),
            writes: Writes::default(),
            now: 0,
            outgoing: Outgoing::default(),
            activity: Activity::default(),
            reads: Reads::new(config.id),
            skips_commit: config.skip_bcast_commit,
            held: Held::default(),
            max_committed_size: config.max_committed_size_per_ready,
            proposals: Proposals::new(config),
            elections: Elections::default(),
            changes: Changes::default(),
            joining,
            skipped_change: None,
            missing: LogId::ZERO,
            groups: Groups::default(),
            tracker: OnceLock::new(),
            election_tick: config.election_tick,
        };
        raft.refresh();
        raft
    }

    /// Calls the `almadia` node, and then updates the public fields.
    #[inline(always)]
    pub(crate) fn call<R>(&mut self, call: impl FnOnce(&mut almadia::RawNode<Place<T>>) -> R) -> R {
        self.adopt_fields();
        let result = self.peek(call);
        let is_special =
            self.elections.is_special || self.raft_log.node.role() == RoleKind::Candidate;
        match is_special {
            true => self.continue_election(),
            false => self.refresh(),
        }
        if self.skips_commit {
            self.limit_skipping();
        }
        result
    }

    /// Like [`call`](Self::call), but does not update the public fields. Use it only for calls that
    /// do not change them.
    #[inline(always)]
    pub(crate) fn peek<R>(&mut self, call: impl FnOnce(&mut almadia::RawNode<Place<T>>) -> R) -> R {
        self.discard_views();
        let log = &mut self.raft_log;
        log.node.storage_mut().swap(&mut log.store);
        let result = call(&mut log.node);
        log.node.storage_mut().swap(&mut log.store);
        if let Some(halted) = log.node.halted() {
            stop(halted);
        }
        result
    }

    /// Drops the values that were computed on request, because the node is about to change.
    #[inline(always)]
    pub(crate) fn discard_views(&mut self) {
        if self.tracker.get_mut().is_some() || self.outgoing.view.get_mut().is_some() {
            self.discard_all_views();
        }
    }

    #[cold]
    fn discard_all_views(&mut self) {
        self.outgoing.view.take();
        if let Some(tracker) = self.tracker.take() {
            tracker.carry_out(&mut self.raft_log.node, &mut self.activity);
        }
    }

    /// Counts the committed entries that the storage has removed as applied. Some applications
    /// apply entries directly from their storage after a start, and compact it before the first
    /// `Ready`. raft 0.7 then continues with the first remaining entry.
    #[inline(always)]
    pub(crate) fn skip_compacted(&mut self) {
        if self.raft_log.node.applies_from_storage() {
            self.skip_to_first_entry();
        }
    }

    #[cold]
    fn skip_to_first_entry(&mut self) {
        let removed = almadia::LogIndex(self.raft_log.first_stored_index().saturating_sub(1));
        if let Some(index) = self.peek(|node| node.skip_committed(removed)) {
            // The node counts this index as returned, so it does not refuse it.
            drop(self.call(|node| node.applied(index)));
        }
    }

    /// Takes the output of the `almadia` node now, and keeps it for the next `Ready`.
    pub(crate) fn hold_output(&mut self) {
        self.skip_compacted();
        if let Some(mut next) = self.peek(held::next) {
            self.end_reads(&mut next.read_states);
            self.hold(next);
        }
    }

    /// Keeps this output for the next `Ready`.
    pub(crate) fn hold(&mut self, next: Box<almadia::Ready>) {
        if next.snapshot.is_some() {
            self.raft_log.taken_snapshot.clone_from(&next.snapshot);
        }
        self.held.add(next);
    }

    /// Copies the state of the `almadia` node into the public fields.
    #[inline]
    fn refresh(&mut self) {
        #[cfg(feature = "master")]
        let before = (self.state, self.term);
        if self.shown.transferee.is_some() {
            self.show_transfer();
        }
        if self.raft_log.node.may_complete_reads() {
            self.collect_reads();
        }
        let log = &mut self.raft_log;
        let node = &log.node;
        self.pending_request_snapshot = node.requested_snapshot().map_or(INVALID_INDEX, |it| it.0);
        self.term = node.current_term().0;
        self.vote = node.hard_state().voted_for.map_or(INVALID_ID, NodeId::get);
        self.leader_id = node.leader().map_or(INVALID_ID, NodeId::get);
        self.state = match node.role() {
            RoleKind::Follower => StateRole::Follower,
            RoleKind::PreCandidate => StateRole::PreCandidate,
            RoleKind::Candidate => StateRole::Candidate,
            RoleKind::Leader => StateRole::Leader,
        };
        log.committed = node.commit_index().0;
        log.persisted = node.persisted_index().0;
        if self.state != StateRole::Leader {
            self.lead = Lead::default();
        }
        let pending = node.pending_change_index().map_or(0, |it| it.0);
        self.pending_conf_index = pending.max(self.lead.changes_from);
        self.election_elapsed = match self.state {
            StateRole::Leader => self.lead.elapsed,
            StateRole::Follower | StateRole::PreCandidate | StateRole::Candidate => {
                node.timers().election_elapsed_ticks as usize
            }
        };
        #[cfg(feature = "master")]
        self.refresh_master(before);
        self.note_shown();
    }
}

#[cold]
fn stop(halted: &almadia::Halted) -> ! {
    panic!("{halted}");
}
