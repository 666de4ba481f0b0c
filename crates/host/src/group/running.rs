//! One group that runs on this host: its Raft node, its callers, and the condition of its state
//! machine.
//!
//! A paused replica applies nothing, because it needs an upgrade or has diverged. A diverged one is
//! also sealed: its state must not reach a file or another host. A save makes the state durable, so
//! that the log can be compacted or a snapshot sent.

mod activity;
mod coalescing;
mod evaluations;
mod facts;
mod orders;
mod retention;
mod services;

use std::cell::Cell;
use std::collections::{BTreeMap, VecDeque};
use std::num::NonZeroU64;
use std::sync::Arc;

use almadia::{LogId, LogIndex, NoLeader, NodeId, RoleKind, Term};
use bytes::Bytes;
use parking_lot::Mutex;

use self::evaluations::EvaluationHealth;
use self::retention::Retention;
use self::services::{LeaderCommand, Verifying};
use super::raft::Group;
use crate::clock::Tick;
use crate::error::{ReadError, WriteError};
use crate::files::AnyFiles;
use crate::flow::ApplyLag;
use crate::jobs::reply;
use crate::log::GroupId;
use crate::machine::{Applier, Caller, Delivery, Reader, SaveReason, Waiter, answer};
use crate::membership::{CATALOG, PartialPartitions, ReplicaKey};
use crate::service::Checks;
use crate::situations::situation;
use crate::small::{LazyBox, SortedMap};
use crate::status::State;
use crate::status::problem::{Operation, Problem};
use crate::status::published::GroupStatus;
use crate::tuning::{
    APPLY_RETRY_TICKS, ELECTION_TICKS, HANGING_TICKS, LOADING_TICKS, MAX_SAVE_FAILURES,
    RECOVERY_FREEZE_TICKS, REFUSAL_TICKS,
};

pub(crate) use self::activity::{Activity, TickPause, WakeReason};
pub(crate) use self::evaluations::FailedEvaluation;
pub(crate) use self::orders::OwnCommand;
pub(crate) use self::services::Pause;

/// An operation of the state machine that has failed, and will be tried again.
pub(crate) struct MachineFailure {
    operation: Operation,
    error: String,
    count: u32,
    /// The tick of the next attempt.
    retry_at: Tick,
}

/// A save that has failed, with the strongest purpose of all attempts.
struct SaveFailure {
    failure: MachineFailure,
    purpose: SaveReason,
}

/// An error of reading the log, or a snapshot to send.
struct ReadFailure {
    error: String,
    at: Tick,
}

/// The period in which a follower has had no room for the entries of its leader.
struct RefusalPeriod {
    first: Tick,
    last: Tick,
}

/// A caller of a linearizable read.
struct WaitingReader {
    reader: Reader,
    since: Tick,
}

/// A caller that waits until the member with the name `to` is the leader.
struct LeaderTransfer {
    to: String,
    caller: Waiter,
    since: Tick,
}

/// A write that the group cannot accept yet, because too many earlier ones are unfinished.
struct DeferredWrite {
    command: Bytes,
    caller: Caller,
}

/// The indexes between which a replica has begun to differ from a majority.
#[derive(Clone, Copy)]
pub(crate) struct DivergedRange {
    pub(super) first: u64,
    pub(super) last: u64,
}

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

/// The numbers of the callers that wait for a group.
pub(super) struct CallerCounts {
    pub(super) writes: usize,
    pub(super) reads: usize,
}

/// Each tick reads the fields before `raft`, of thousands of groups. So they are small, and next to
/// each other.
#[repr(C)]
pub(crate) struct RunningGroup {
    /// The tick of the engine up to which the clock of the group has advanced.
    ticked: Tick,
    /// The last tick of the engine that the group has not had.
    last_skipped: Tick,
    /// The next tick of the engine that the group gets while it is [coalescing] its ticks.
    coalesces_until: Tick,
    /// The last entry in the log when the group has last had a tick, or has fallen asleep.
    ticked_with: LogIndex,
    /// Whether the state machine has tasks that get their job at the next tick.
    pub(super) has_late_tasks: bool,
    /// Whether the engine reads for other hosts. It needs the answers at once, so no other thread
    /// may send them.
    pub(crate) serves_remote_reads: bool,
    /// The applied entries and the reads since the busiest groups were last ranked.
    pub(super) recent_calls: u32,
    pub(super) activity: Activity,
    /// Whether the host has woken the group for a reason that only a tick notices.
    pub(super) needs_tick: bool,
    /// Whether `checks` needs ticks.
    pub(crate) is_checking: bool,
    pub(crate) is_service: bool,
    is_inert: bool,
    /// Whether the next timer of a service can be due. Until then, the scheduler has it.
    pub(super) has_near_timer: bool,
    /// The last entry that the state machine has received, and the last one that it has applied.
    pub(crate) handed: LogIndex,
    pub(crate) applied: LogIndex,
    pub(super) apply_lag: ApplyLag,
    /// The tick at which the state machine has last finished a task, or has had none.
    progressed: Tick,
    /// The [steps](Applier::steps) of the state machine when it was last behind.
    steps: u64,
    /// The tick at which the group has last served a caller of this host, or has had none.
    served: Tick,
    /// The tick since which the host has not let this replica lead.
    host_ineligible_since: Option<NonZeroU64>,
    apply_failure: Option<Box<MachineFailure>>,
    save_failure: Option<Box<SaveFailure>>,
    read_failure: Option<Box<ReadFailure>>,
    refusals: Option<Box<RefusalPeriod>>,
    evaluations: Option<Box<EvaluationHealth>>,
    pause: Option<Box<Pause>>,
    /// The tick since which the disk is full.
    full_since: Option<Tick>,
    /// By the numbers of their reads.
    readers: LazyBox<BTreeMap<u64, WaitingReader>>,
    transfers: LazyBox<Vec<LeaderTransfer>>,
    /// The number of unfinished jobs that answer the queries of other hosts.
    pub(crate) queries: u32,
    /// Whether the last snapshot file is missing or damaged, and must not be sent.
    pub(super) has_bad_snapshot: bool,
    /// Whether the group is in the queue of those that wait for room in the log.
    pub(super) is_queued: bool,
    /// Whether a service has applied commands since its last encoding, and whether that encoding
    /// has failed.
    pub(super) is_untried: bool,
    pub(super) is_unsavable: bool,
    pub(crate) diverged: Option<Box<DivergedRange>>,
    verifying: LazyBox<Vec<Verifying>>,
    encoding: Option<Box<services::Encoding>>,
    pub(crate) status: Arc<Mutex<GroupStatus>>,
    /// The term and the leader in the status.
    pub(super) shown: Cell<LeaderInTerm>,
    /// The role after the last Ready loop.
    pub(super) collected_as: RoleInTerm,
    pub(super) raft: Group<AnyFiles>,
    pub(crate) applier: Arc<Applier>,
    /// The voters with which the group was created.
    founders: Box<[NodeId]>,
    waiting: LazyBox<VecDeque<DeferredWrite>>,
    retentions: LazyBox<SortedMap<NodeId, Retention>>,
    pub(crate) checks: Option<Box<Checks>>,
    leader_command: Option<Box<LeaderCommand>>,
    /// The tick from which large results can be released again.
    next_release: u64,
    /// The time under which the scheduler has the group. The timer may have been postponed since.
    pub(super) planned_timer: Option<NonZeroU64>,
}

impl RunningGroup {
    pub(super) fn new(
        mut raft: Group<AnyFiles>,
        applier: Applier,
        status: Arc<Mutex<GroupStatus>>,
    ) -> Self {
        let applied = raft.node().last_applied();
        let ticked_with = raft.node().last_log().index;
        Self {
            founders: raft.take_founders(),
            raft,
            applier: Arc::new(applier),
            status,
            waiting: LazyBox::default(),
            readers: LazyBox::default(),
            serves_remote_reads: false,
            queries: 0,
            transfers: LazyBox::default(),
            full_since: None,
            handed: applied,
            apply_lag: ApplyLag::new(applied),
            applied,
            progressed: Tick::START,
            steps: 0,
            served: Tick::START,
            host_ineligible_since: None,
            apply_failure: None,
            save_failure: None,
            read_failure: None,
            refusals: None,
            evaluations: None,
            has_bad_snapshot: false,
            retentions: LazyBox::default(),
            is_queued: false,
            is_untried: false,
            is_unsavable: false,
            checks: None,
            shown: Cell::default(),
            collected_as: RoleInTerm::default(),
            ticked: Tick::START,
            last_skipped: Tick::START,
            coalesces_until: Tick::START,
            ticked_with,
            has_late_tasks: false,
            recent_calls: 0,
            activity: Activity::Asleep,
            needs_tick: false,
            is_checking: false,
            is_service: false,
            is_inert: false,
            has_near_timer: false,
            pause: None,
            diverged: None,
            leader_command: None,
            next_release: 0,
            planned_timer: None,
            verifying: LazyBox::default(),
            encoding: None,
        }
    }

    /// Returns the id of this run of the group. It changes when the group is opened again, so that
    /// late results are ignored.
    pub(crate) fn key(&self) -> ReplicaKey {
        self.applier.key
    }

    pub(crate) fn id(&self) -> GroupId {
        self.raft.node().storage().id()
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
        (is_alone || node.last_log().index <= node.commit_index().next()) && self.readers.is_empty()
    }

    /// Returns whether another host leads the group, and no caller of this host waits. The work of
    /// this replica is then not urgent.
    pub(crate) fn is_passive_follower(&self) -> bool {
        self.other_leader().is_some() && self.readers.is_empty() && !self.raft.has_writes()
    }

    pub(super) fn waiting_callers(&self) -> CallerCounts {
        let writes = if self.raft.has_writes() {
            self.applier.callers.count()
        } else {
            0
        };
        CallerCounts {
            writes: writes + self.waiting.len(),
            reads: self.readers.len(),
        }
    }

    /// Proposes the write of a caller, or refuses it if the replica is paused or its disk is full.
    /// A removed replica drops the caller.
    pub(crate) fn write(&mut self, command: Bytes, caller: Caller) {
        if self.raft.is_removed() {
            return;
        }
        if self.is_paused() {
            return reply(caller.result, Err(WriteError::Paused));
        }
        if self.raft.is_disk_full() {
            return reply(caller.result, Err(WriteError::DiskFull));
        }
        match self.raft.write_in(caller.guard.as_deref(), &command) {
            Some(number) => self.applier.callers.add(number, caller),
            // One unfinished write can block the numbers of many later ones that are finished.
            None => self.waiting.push_back(DeferredWrite { command, caller }),
        }
    }

    /// Starts a linearizable read. With `needs_majority`, a majority confirms the leader even if it
    /// has a lease.
    pub(crate) fn read(&mut self, needs_majority: bool, reader: Reader) {
        if self.raft.is_removed() {
            return;
        }
        if self.is_paused() {
            return reply(reader, Err(ReadError::PAUSED));
        }
        let number = if needs_majority {
            self.raft.read_confirmed()
        } else {
            self.raft.read()
        };
        let since = self.raft.current_tick();
        self.readers.insert(number, WaitingReader { reader, since });
    }

    /// Lets the callers of these read numbers proceed, because the state machine has reached their
    /// read index.
    pub(super) fn answer_reads(&mut self, reads: &[u64]) {
        let mut taken = Vec::with_capacity(reads.len());
        for WaitingReader { reader, .. } in
            reads.iter().filter_map(|read| self.readers.remove(read))
        {
            self.served = self.raft.current_tick();
            if self.serves_remote_reads {
                reply(reader, Ok(Delivery::default()))
            } else {
                taken.push((reader, None))
            }
        }
        // `answer` lets the first woken caller send the other results, which saves switches between
        // threads.
        answer(taken, |reader, delivery| reply(reader, Ok(delivery)));
    }

    /// Begins to transfer leadership to the member with this name.
    pub(crate) fn transfer(&mut self, to: String, caller: Waiter) {
        if !self.raft.is_removed() {
            let since = self.raft.current_tick();
            self.transfers.push(LeaderTransfer { to, caller, since });
            // The first attempt assumes no partial partition. `supervise` retries with the known
            // ones.
            self.continue_transfers(&PartialPartitions::default());
        }
    }

    /// Requests all unfinished transfers of leadership again, because the leader may have changed
    /// or given up. Answers the callers whose transfer has succeeded or has become impossible. No
    /// transfer is requested to a replica that this host cannot reach.
    fn continue_transfers(&mut self, partitions: &PartialPartitions) {
        for LeaderTransfer { to, caller, since } in self.transfers.take() {
            let voters: BTreeMap<String, u64> = self.raft.voters().collect();
            match voters.get(&to).copied().and_then(NodeId::new) {
                None => reply(caller, Err(WriteError::NoSuchMember)),
                Some(replica) if self.shows_leader() && self.leader() == Some(replica) => {
                    reply(caller, Ok(()))
                }
                Some(_) if caller.is_closed() => {}
                Some(replica) => {
                    // Across a partial partition, this host would never learn of its success, and
                    // the new leader would hand over again and again.
                    let own = self.raft.host_of(self.raft.node().id());
                    if partitions.misses(own, [self.raft.host_of(replica)]) == 0 {
                        self.raft.transfer_leader(replica);
                    }
                    self.transfers.push(LeaderTransfer { to, caller, since });
                }
            }
        }
    }

    /// Records that the disk has become full or has space again. The writes in `waiting` are then
    /// refused or proposed.
    pub(crate) fn set_disk_full(&mut self, is_full: bool) {
        if self.raft.is_disk_full() && !is_full {
            // A follower may have slept without all entries.
            self.raft.wake();
        }
        self.raft.set_disk_full(is_full);
        self.full_since = is_full.then(|| self.raft.current_tick());
        self.retry_waiting();
    }

    /// Passes the writes that the group could not accept to `write` again. Each is proposed,
    /// refused, or queued once more.
    fn retry_waiting(&mut self) {
        for DeferredWrite { command, caller } in self.waiting.take() {
            self.write(command, caller);
        }
    }

    /// Records that this replica is no longer a member of the group, and ends all calls.
    pub(crate) fn removed(&mut self) {
        self.raft.removed();
        self.applier.callers.fail(WriteError::Stopped);
        self.waiting.clear();
        self.readers.clear();
        self.transfers.clear();
        self.leader_command = None;
        self.verifying = LazyBox::default();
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

    /// Records that this follower has had room for the entries of its leader again.
    pub(super) fn note_acceptance(&mut self) {
        self.refusals = None;
    }

    /// Records that the state machine has applied all entries up to `index`. This clears an earlier
    /// failure, and retries the writes that have waited for earlier ones to finish.
    pub(crate) fn applied(&mut self, index: LogIndex) {
        self.applied = index;
        self.progressed = self.raft.current_tick();
        self.apply_failure = None;
        self.served = self.progressed;
        self.retry_waiting();
    }

    /// Records that a task of the state machine has failed, and plans its retry. An error counts as
    /// progress, because the task does not hang.
    pub(super) fn apply_failed(&mut self, operation: Operation, error: String) {
        self.progressed = self.raft.current_tick();
        let retry_at = self.raft.current_tick() + APPLY_RETRY_TICKS;
        self.apply_failure = Some(Box::new(MachineFailure {
            operation,
            error,
            count: 1,
            retry_at,
        }));
    }

    /// Returns true once when the retry of a failed task of the state machine is due. The caller
    /// must then start its job.
    pub(super) fn takes_retry(&mut self) -> bool {
        let Some(failure) = &mut self.apply_failure else {
            return false;
        };
        let is_due = self.raft.current_tick() >= failure.retry_at;
        if is_due {
            failure.retry_at = Tick::NEVER;
        }
        is_due
    }

    /// Clears the recorded failure to save after a successful save. `is_file` is true if this save
    /// has written a snapshot file, which also replaces a missing or damaged one.
    ///
    /// A save without a file only lets the log shrink. So it does not clear the failure of a save
    /// that had to produce a file for another host.
    pub(super) fn save_succeeded(&mut self, is_file: bool) {
        self.save_failure
            .take_if(|failed| is_file || failed.purpose == SaveReason::Log);
        self.has_bad_snapshot &= !is_file;
    }

    /// Records that a state was encoded, although no snapshot may replace its entries yet.
    pub(super) fn save_postponed(&mut self) {
        self.save_failure = None;
    }

    /// Records a failed save, and plans its retry with exponential backoff. If the purposes of the
    /// attempts differ, the need for a snapshot file wins over that for a shorter log.
    pub(super) fn save_failed(&mut self, purpose: SaveReason, operation: Operation, error: String) {
        let last = self.save_failure.as_deref();
        let count = last.map_or(0, |last| last.failure.count);
        let purpose = last.map_or(purpose, |last| purpose.max(last.purpose));
        // The first attempts follow at once, because the log grows meanwhile.
        let retry_at = self.raft.current_tick() + ((1 << count.min(9)) / 8);
        let failure = MachineFailure {
            operation,
            error,
            count: count + 1,
            retry_at,
        };
        self.save_failure = Some(Box::new(SaveFailure { failure, purpose }));
    }

    /// Returns whether the state may be saved now. This is false during the backoff after a failed
    /// save. It is also false if the replica has paused after a divergence, because its state must
    /// not spread.
    pub(super) fn may_save(&self) -> bool {
        let last = self.save_failure.as_deref();
        !self.is_sealed()
            && last.is_none_or(|last| self.raft.current_tick() >= last.failure.retry_at)
    }

    /// Returns the purpose for which an earlier attempt has left the state unsaved. A missing or
    /// damaged snapshot counts as the need for a file (`SaveReason::Host`), which outranks the need
    /// for a shorter log.
    pub(crate) fn unsaved(&self) -> Option<SaveReason> {
        let failed = self.save_failure.as_deref().map(|failed| failed.purpose);
        failed.max(self.has_bad_snapshot.then_some(SaveReason::Host))
    }

    /// Runs at each tick of the group. Ends the calls that cannot succeed, and tracks the progress
    /// of the state machine. Marks the replica as unable to lead if it cannot apply, read, save
    /// or evaluate, or if `may_lead` is false because of its host.
    pub(super) fn supervise(&mut self, may_lead: bool, partitions: &PartialPartitions) {
        let now = self.raft.current_tick();
        if self.readers.is_empty() && !self.raft.has_writes() || self.is_machine_stuck() {
            self.served = now;
        }
        self.drop_abandoned_calls();
        let is_long_full = self
            .full_since
            .is_some_and(|since| now - since >= ELECTION_TICKS);
        if is_long_full {
            // The remaining writes may have to wait for a long time.
            self.applier.callers.fail(WriteError::DiskHasFilled);
        }
        // A follower with a full disk stores no new entries, so its reads may never reach their
        // index.
        self.end_hopeless_reads(is_long_full && self.other_leader().is_some());
        if !self.transfers.is_empty() {
            self.continue_transfers(partitions);
        }
        if self.raft.is_asleep() && self.committed() > self.handed {
            // The Raft node needs ticks to read the committed entries again.
            self.raft.wake();
        }
        // The state machine does not hang if it has no work, or waits for the new group of a split.
        // Otherwise it must have made a step.
        if self.queries == 0 && (self.applied >= self.handed || self.awaits_child()) {
            self.progressed = now;
        } else if self.steps != self.applier.steps.get() {
            self.steps = self.applier.steps.get();
            self.progressed = now;
        }
        self.read_failure
            .take_if(|failure| now - failure.at > 2 * ELECTION_TICKS);
        self.refusals
            .take_if(|period| now - period.last > REFUSAL_TICKS);
        let is_unhealthy =
            self.is_machine_stuck() || self.read_failure.is_some() || self.cannot_save();
        self.raft
            .set_ineligible(is_unhealthy || self.is_suspect() || !may_lead);
        if may_lead {
            self.host_ineligible_since = None;
        } else if self.host_ineligible_since.is_none() {
            self.host_ineligible_since = NonZeroU64::new(now.since_start());
        }
        if self.is_machine_stuck() {
            // The Raft node treats these entries as applied, so that an unapplied membership change
            // does not prevent its election.
            self.raft.follow_without_machine(self.handed);
        }
    }

    /// Drops the reads whose callers have given up. If the replica `lacks_entries`, this also fails
    /// those that have waited for two election timeouts.
    fn end_hopeless_reads(&mut self, lacks_entries: bool) {
        let now = self.raft.current_tick();
        let is_hopeless = |read: &WaitingReader| {
            read.reader.is_closed() || lacks_entries && now - read.since >= 2 * ELECTION_TICKS
        };
        if self.readers.is_empty() || !self.readers.values().any(is_hopeless) {
            return;
        }
        let readers = self.readers.take().into_iter();
        let (hopeless, others) = readers.partition(|(_, read)| is_hopeless(read));
        *self.readers = others;
        for read in hopeless.into_values() {
            reply(read.reader, Err(ReadError::DISK_FULL));
        }
        self.raft
            .retain_reads(|number| self.readers.contains_key(&number));
    }

    /// Returns whether clearly more committed entries wait than the state machine has applied in
    /// the last election timeout.
    pub(super) fn has_long_apply_lag(&self) -> bool {
        planted!(ApplyLagIgnored => return false);
        self.apply_lag.is_long(self.applied, self.committed())
    }

    /// Returns whether `MAX_SAVE_FAILURES` saves have failed in a row. The replica then counts as
    /// unhealthy.
    pub(crate) fn cannot_save(&self) -> bool {
        let last = self.save_failure.as_deref();
        last.is_some_and(|last| last.failure.count >= MAX_SAVE_FAILURES)
    }

    /// Records an error of reading the log or a snapshot. The replica counts as unhealthy until
    /// `supervise` lets the record expire.
    pub(super) fn read_failed(&mut self, error: String) {
        let at = self.raft.current_tick();
        self.read_failure = Some(Box::new(ReadFailure { error, at }));
    }

    /// Returns whether the state machine applies nothing, because it has failed, is paused, or
    /// hangs.
    pub(crate) fn is_machine_stuck(&self) -> bool {
        self.apply_failure.is_some() || self.is_paused() || self.is_machine_hanging()
    }

    /// Records that the state machine has made progress without applying an entry, for example with
    /// a snapshot. It then does not count as hanging.
    pub(super) const fn note_progress(&mut self) {
        self.progressed = self.raft.current_tick();
    }

    /// Records that a job for the requests of other hosts has ended, which shows that the state
    /// machine does not hang.
    pub(crate) const fn note_query_job_ended(&mut self) {
        self.queries = self.queries.saturating_sub(1);
        self.note_progress();
    }

    /// Records that this follower has had no room for entries or for a snapshot of its leader.
    pub(super) fn note_refusal(&mut self) {
        let now = self.raft.current_tick();
        let new = || {
            Box::new(RefusalPeriod {
                first: now,
                last: now,
            })
        };
        self.refusals.get_or_insert_with(new).last = now;
    }

    /// Returns the ticks between the first and the last refusal since this follower has last had
    /// room for entries, or 0.
    fn refused_ticks(&self) -> u64 {
        self.refusals
            .as_deref()
            .map_or(0, |period| period.last - period.first)
    }

    /// Returns whether this replica stores and applies what its leader sends.
    pub(crate) fn makes_progress(&self) -> bool {
        self.refused_ticks() <= HANGING_TICKS
            && self.read_failure.is_none()
            && !self.is_machine_stuck()
    }

    /// Returns whether the state machine may have begun to hang.
    pub(crate) fn is_machine_slow(&self) -> bool {
        self.raft.current_tick() - self.progressed > ELECTION_TICKS
    }

    /// Returns whether the replica has a fault that only its replacement can repair, if it lasts. A
    /// replica that needs an upgrade is not broken. A restore and a full log get a longer timeout,
    /// because snapshots can be slow.
    pub(crate) fn is_broken(&self) -> bool {
        let is_restoring = self.applied.0 < self.raft.log_start();
        let hangs = self.is_machine_hanging()
            && (!is_restoring || self.raft.current_tick() - self.progressed > LOADING_TICKS);
        let has_failed =
            self.is_sealed() || self.apply_failure.is_some() || self.read_failure.is_some();
        // Such a learner gets no vote, so its move would never end. A full log refuses nothing
        // while the group is idle.
        let node = self.raft.node();
        let now = self.raft.current_tick();
        let is_host_ineligible = self.id() != CATALOG
            && self
                .host_ineligible_since
                .is_some_and(|since| now.since_start() - since.get() > LOADING_TICKS);
        let stays_learner =
            (self.cannot_save() || is_host_ineligible) && !node.membership().is_voter(node.id());
        situation(
            "a learner stays barred from leading",
            stays_learner && is_host_ineligible,
        );
        has_failed
            || hangs
            || stays_learner
            || !self.is_paused() && self.refused_ticks() > LOADING_TICKS
    }

    /// Returns whether the state machine has had work, but has shown no progress, for more than
    /// `HANGING_TICKS`.
    pub(super) fn is_machine_hanging(&self) -> bool {
        !self.is_paused() && self.raft.current_tick() - self.progressed > HANGING_TICKS
    }

    /// Returns the names of the other voters for which the callers of this host wait. For a leader,
    /// these are the voters that lag or are silent. For a candidate, they are those that have not
    /// granted their vote. A follower waits for its leader, or for all others if it knows none.
    fn awaited_members(&self) -> Vec<String> {
        let node = self.raft.node();
        let is_awaited = |&id: &NodeId| match (node.progress(id), node.why_no_leader()) {
            (Some(progress), _) => {
                progress.match_index() < node.last_log().index || !progress.recently_active()
            }
            (None, Some(NoLeader::AsksForPreVotes(votes) | NoLeader::AsksForVotes(votes))) => {
                !votes.granted.contains(&id)
            }
            (None, _) => id != node.id() && node.leader().is_none_or(|leader| leader == id),
        };
        let awaited = node.membership().voters().into_iter().filter(is_awaited);
        awaited.filter_map(|id| self.raft.name(id)).collect()
    }

    /// Returns the problems of this replica for the status: failures, divergence, and operations
    /// that have waited for too long.
    pub(crate) fn problems(&self) -> impl Iterator<Item = Problem> {
        let group = self.id().0;
        let now = self.raft.current_tick();
        let mut problems = self.problems_of_checks();
        let save_failure = self.save_failure.as_deref().map(|failed| &failed.failure);
        let failures = [self.apply_failure.as_deref(), save_failure];
        problems.extend(
            failures
                .into_iter()
                .flatten()
                .map(|failure| Problem::Machine {
                    group,
                    operation: failure.operation,
                    error: failure.error.clone(),
                    group_name: None,
                }),
        );
        problems.extend(self.problem_of_evaluations());
        if let Some(failure) = &self.read_failure {
            problems.push(Problem::Log {
                error: failure.error.clone(),
            });
        }
        let is_long = |since: Tick| now - since > 2 * ELECTION_TICKS;
        let slow = self
            .transfers
            .iter()
            .filter(|transfer| is_long(transfer.since));
        for to in slow.map(|transfer| transfer.to.clone()) {
            problems.push(Problem::LeadershipWaits {
                group,
                to,
                group_name: None,
            });
        }
        if self.raft.recovery_freeze_ticks() > RECOVERY_FREEZE_TICKS {
            problems.push(Problem::AwaitsRecovery {
                group,
                group_name: None,
            });
        }
        if self.is_machine_hanging() {
            problems.push(Problem::MachineHanging {
                group,
                group_name: None,
            });
        }
        // Otherwise the calls wait for this host.
        let is_ready = !self.is_queued && self.applied >= self.handed;
        let members = if is_long(self.served) && is_ready {
            self.awaited_members()
        } else {
            Vec::new()
        };
        if !members.is_empty() {
            problems.push(Problem::CallsWait {
                group,
                members,
                group_name: None,
            });
        }
        problems.into_iter()
    }
}
