//! One group that runs on this host: its Raft node, its callers, and the condition of its state
//! machine.
//!
//! `activity` and `coalescing` decide which ticks it needs, `calls` has its callers, and `faults`
//! and `evaluations` what does not work. `services` has what only a service needs, and `retention`
//! the entries for replicas that catch up. Other parts use `facts` and `orders`.

mod activity;
mod calls;
mod coalescing;
mod evaluations;
mod facts;
mod faults;
mod orders;
mod retention;
mod services;

use std::cell::Cell;
use std::sync::Arc;

use almadia::{Entries, LogId, LogIndex, NodeId, RoleKind, Term};
use parking_lot::Mutex;

use self::activity::TickState;
use self::calls::WaitingCalls;
use self::evaluations::EvaluationHealth;
use self::faults::Faults;
use self::retention::Retention;
use self::services::LeaderCommand;
use super::raft::Group;
use crate::clock::Tick;
use crate::error::WriteError;
use crate::files::AnyFiles;
use crate::flow::ApplyLag;
use crate::log::GroupId;
use crate::machine::Applier;
use crate::membership::ReplicaKey;
use crate::service::Checks;
use crate::small::{LazyBox, SortedMap};
use crate::status::State;
use crate::status::published::GroupStatus;

pub(crate) use self::activity::{Activity, TickPause, WakeReason};
pub(crate) use self::evaluations::FailedEvaluation;
pub(crate) use self::faults::DivergedRange;
pub(crate) use self::orders::OwnCommand;
pub(crate) use self::services::Pause;

#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct LeaderInTerm {
    pub(super) term: Term,
    pub(super) leader: Option<NodeId>,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct RoleInTerm {
    pub(super) term: Term,
    pub(super) is_leader: bool,
}

/// How the state machine keeps up with the entries that it has received.
pub(super) struct MachinePace {
    /// Committed entries that go to the state machine at the next tick.
    pub(super) late_entries: Vec<Entries>,
    pub(super) apply_lag: ApplyLag,
    /// The tick at which the state machine has last finished a task, or has had none.
    progressed: Tick,
    /// The [steps](Applier::steps) of the state machine when it was last behind.
    steps: u64,
}

/// What compaction has noted about the saved state.
#[derive(Default)]
pub(super) struct SaveMarks {
    /// Whether the last snapshot file is missing or damaged, and must not be sent.
    pub(super) has_bad_snapshot: bool,
    /// Whether a service has applied commands since its last encoding, and whether that encoding
    /// has failed.
    pub(super) is_untried: bool,
    pub(super) is_unsavable: bool,
    /// Whether commands were applied since the last comparison of the states, whether the next one
    /// is planned, and whether one waits for its turn among the sleeping groups.
    pub(super) is_uncompared: bool,
    pub(super) awaits_comparison: bool,
    pub(super) awaits_waking: bool,
}

/// Each tick and each write read the fields before `raft`, of thousands of groups. So they are
/// small, and next to each other.
#[repr(C)]
pub(crate) struct RunningGroup {
    pub(super) ticks: TickState,
    key: ReplicaKey,
    /// The last entry that the state machine has received, and the last one that it has applied.
    pub(crate) handed: LogIndex,
    pub(crate) applied: LogIndex,
    pub(super) machine: MachinePace,
    calls: WaitingCalls,
    faults: LazyBox<Faults>,
    evaluations: Option<Box<EvaluationHealth>>,
    /// The applied entries and the reads since the busiest groups were last ranked.
    pub(super) recent_calls: u32,
    /// The number of unfinished jobs that answer the queries of other hosts.
    pub(crate) queries: u32,
    /// Whether the engine reads for other hosts. It needs the answers at once, so no other thread
    /// may send them.
    pub(crate) serves_remote_reads: bool,
    /// Whether the group is in the queue of those that wait for room in the log.
    pub(super) is_queued: bool,
    /// Whether `checks` needs ticks.
    pub(crate) is_checking: bool,
    pub(crate) is_service: bool,
    /// Whether the state machine stores its own state.
    pub(crate) has_disk: bool,
    is_inert: bool,
    pub(super) saving: SaveMarks,
    /// The term and the leader in the status.
    pub(super) shown: Cell<LeaderInTerm>,
    /// The role after the last Ready loop.
    pub(super) collected_as: RoleInTerm,
    pub(crate) applier: Arc<Applier>,
    pub(crate) checks: Option<Box<Checks>>,
    pub(crate) status: Arc<Mutex<GroupStatus>>,
    leader_command: Option<Box<LeaderCommand>>,
    pub(super) raft: Group<AnyFiles>,
    /// The voters with which the group was created.
    founders: Box<[NodeId]>,
    retentions: LazyBox<SortedMap<NodeId, Retention>>,
    encoding: Option<Box<services::Encoding>>,
    /// The tick from which large results can be released again.
    next_release: u64,
}

impl RunningGroup {
    pub(super) fn new(
        mut raft: Group<AnyFiles>,
        applier: Applier,
        status: Arc<Mutex<GroupStatus>>,
    ) -> Self {
        let applied = raft.node().last_applied();
        Self {
            ticks: TickState::new(raft.node().last_log().index),
            key: applier.key,
            has_disk: applier.replica.has_disk(),
            handed: applied,
            applied,
            machine: MachinePace {
                late_entries: Vec::new(),
                apply_lag: ApplyLag::new(applied),
                progressed: Tick::START,
                steps: 0,
            },
            calls: WaitingCalls::default(),
            faults: LazyBox::default(),
            evaluations: None,
            recent_calls: 0,
            queries: 0,
            serves_remote_reads: false,
            is_queued: false,
            is_checking: false,
            is_service: false,
            is_inert: false,
            saving: SaveMarks::default(),
            shown: Cell::default(),
            collected_as: RoleInTerm::default(),
            applier: Arc::new(applier),
            checks: None,
            status,
            leader_command: None,
            founders: raft.take_founders(),
            raft,
            retentions: LazyBox::default(),
            encoding: None,
            next_release: 0,
        }
    }

    /// Returns the id of this run of the group. It changes when the group is opened again, so that
    /// late results are ignored.
    pub(crate) const fn key(&self) -> ReplicaKey {
        self.key
    }

    pub(crate) const fn id(&self) -> GroupId {
        self.key.group
    }

    /// Returns whether the group has a leader, and this replica has applied an entry of the current
    /// term.
    pub(crate) fn is_current(&self) -> bool {
        self.leader().is_some() && self.term_at(self.applied) == Some(self.term())
    }

    pub(crate) fn is_leader(&self) -> bool {
        self.raft.node().role() == RoleKind::Leader
    }

    /// Returns the new group of an unfinished split, while this group is frozen as its parent.
    pub(crate) fn child(&self) -> Option<GroupId> {
        let frozen = self.raft.frozen();
        frozen
            .map(|split| split.child)
            .filter(|&child| child != self.id())
    }

    /// Returns whether the state machine waits for the permission to drop the data that the current
    /// split gives to its new group.
    ///
    /// The job of the state machine can be ahead of its reports, and already wait at a later split.
    /// The result is then false, because the engine does not know that split yet, and cannot give
    /// the permission.
    pub(crate) fn awaits_child(&self) -> bool {
        self.child()
            .is_some_and(|child| self.applier.awaits_child(child))
    }

    /// Returns whether this is the new group of a split that its parent may still give up.
    pub(crate) fn is_tentative_child(&self) -> bool {
        self.split()
            .is_some_and(|split| split.is_frozen_for(self.id()))
    }

    /// Returns whether the status has the current term and leader.
    pub(crate) fn shows_leader(&self) -> bool {
        self.shown.get()
            == LeaderInTerm {
                term: self.term(),
                leader: self.leader(),
            }
    }

    pub(super) fn role_in_term(&self) -> RoleInTerm {
        RoleInTerm {
            term: self.term(),
            is_leader: self.is_leader(),
        }
    }

    /// Returns false only if a Ready loop would find no output, no new role, and no command that a
    /// service has to add by itself.
    pub(super) fn may_have_output(&self) -> bool {
        self.raft.may_have_output()
            || !self.shows_leader()
            || self.collected_as != self.role_in_term()
            || self.needs_timestamp()
    }

    /// Returns the last entry in the snapshot to which the log refers.
    pub(crate) fn last_snapshot(&self) -> Option<LogId> {
        let snapshot = self.raft.node().storage().last_snapshot().ok()??;
        Some(snapshot.last_included)
    }

    /// Returns the leader, if it is another replica.
    pub(crate) fn other_leader(&self) -> Option<NodeId> {
        if self.is_leader() {
            None
        } else {
            self.leader()
        }
    }

    /// Returns whether no read waits, and only the entries of the next write wait for their commit.
    /// The engine then has little to do during that write, and may perform it on its own thread.
    pub(crate) fn has_single_batch(&self) -> bool {
        let node = self.raft.node();
        let is_alone = self.is_leader() && node.persisted_index() <= node.commit_index();
        (is_alone || node.last_log().index <= node.commit_index().next())
            && self.calls.readers.is_empty()
    }

    /// Returns whether another host leads the group, and no caller of this host waits. The work of
    /// this replica is then not urgent.
    pub(crate) fn is_passive_follower(&self) -> bool {
        self.other_leader().is_some() && self.calls.readers.is_empty() && !self.raft.has_writes()
    }

    /// Stops the group on this host, and ends all calls. Returns the applier, which still has the
    /// state machine.
    pub(crate) fn end(self, state: State) -> Arc<Applier> {
        self.applier.stop();
        self.status.lock().end(state);
        self.applier.replica.changes().notify_waiters();
        self.applier.callers.fail(WriteError::Stopped);
        self.applier
    }

    /// Records that the state machine has applied all entries up to `index`. This clears an earlier
    /// failure, and retries the writes that have waited for earlier ones to finish.
    pub(crate) fn applied(&mut self, index: LogIndex) {
        self.applied = index;
        self.machine.progressed = self.raft.current_tick();
        self.faults.reduce(|faults| faults.apply_failure = None);
        self.calls.served = self.machine.progressed;
        self.retry_waiting();
    }

    /// Returns whether clearly more committed entries wait than the state machine has applied in
    /// the last election timeout.
    pub(super) fn has_long_apply_lag(&self) -> bool {
        planted!(ApplyLagIgnored => return false);
        self.machine
            .apply_lag
            .is_long(self.applied, self.committed())
    }

    /// Records that the state machine has made progress without applying an entry, for example with
    /// a snapshot. It then does not count as hanging.
    pub(super) const fn note_progress(&mut self) {
        self.machine.progressed = self.raft.current_tick();
    }

    /// Records that a job for the requests of other hosts has ended, which shows that the state
    /// machine does not hang.
    pub(crate) const fn note_query_job_ended(&mut self) {
        self.queries = self.queries.saturating_sub(1);
        self.note_progress();
    }
}
