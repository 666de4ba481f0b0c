//! What does not work in a replica, what follows from it, and the problems that it reports.
//!
//! A paused replica applies nothing, because it needs an upgrade or has diverged. A diverged one is
//! also sealed: its state must not reach a file or another host. A save makes the state durable, so
//! that the log can be compacted or a snapshot sent.

use std::num::NonZeroU64;

use super::{Pause, RunningGroup};
use crate::clock::Tick;
use crate::error::WriteError;
use crate::machine::SaveReason;
use crate::membership::{CATALOG, PartialPartitions};
use crate::situations::situation;
use crate::small::Collection;
use crate::status::problem::{Operation, Problem};
use crate::tuning::{
    APPLY_RETRY_TICKS, ELECTION_TICKS, HANGING_TICKS, LOADING_TICKS, MAX_SAVE_FAILURES,
    RECOVERY_FREEZE_TICKS, REFUSAL_TICKS,
};

/// An operation of the state machine that has failed, and will be tried again.
pub(super) struct MachineFailure {
    operation: Operation,
    error: String,
    count: u32,
    /// The tick of the next attempt.
    retry_at: Tick,
}

/// A save that has failed, with the strongest purpose of all attempts.
pub(super) struct SaveFailure {
    failure: MachineFailure,
    purpose: SaveReason,
}

/// An error of reading the log, or a snapshot to send.
pub(super) struct ReadFailure {
    error: String,
    at: Tick,
}

/// The period in which a follower has had no room for the entries of its leader.
pub(super) struct RefusalPeriod {
    first: Tick,
    last: Tick,
}

/// The indexes between which a replica has begun to differ from a majority.
#[derive(Clone, Copy)]
pub(crate) struct DivergedRange {
    pub(in crate::group) first: u64,
    pub(in crate::group) last: u64,
}

/// A healthy replica has none of these, and needs no memory for them.
#[derive(Default)]
pub(super) struct Faults {
    pub(super) apply_failure: Option<Box<MachineFailure>>,
    pub(super) save_failure: Option<Box<SaveFailure>>,
    pub(super) read_failure: Option<Box<ReadFailure>>,
    pub(super) refusals: Option<Box<RefusalPeriod>>,
    pub(super) pause: Option<Box<Pause>>,
    pub(super) diverged: Option<Box<DivergedRange>>,
    /// Whether the replica differs from its leader, and no majority agrees with it.
    pub(super) is_disputed: bool,
    /// The tick since which the disk is full.
    pub(super) full_since: Option<Tick>,
    /// The tick since which the host has not let this replica lead.
    pub(super) host_ineligible_since: Option<NonZeroU64>,
}

impl Faults {
    /// Forgets the faults that have not recurred, and that of the host if it `may_lead` again.
    fn expire(&mut self, now: Tick, may_lead: bool) {
        self.read_failure
            .take_if(|failure| now - failure.at > 2 * ELECTION_TICKS);
        self.refusals
            .take_if(|period| now - period.last > REFUSAL_TICKS);
        self.host_ineligible_since.take_if(|_| may_lead);
    }
}

impl Collection for Faults {
    const EMPTY: &'static Self = &Self {
        apply_failure: None,
        save_failure: None,
        read_failure: None,
        refusals: None,
        pause: None,
        diverged: None,
        is_disputed: false,
        full_since: None,
        host_ineligible_since: None,
    };

    fn is_unused(&self) -> bool {
        self.apply_failure.is_none()
            && self.save_failure.is_none()
            && !self.is_disputed
            && self.read_failure.is_none()
            && self.refusals.is_none()
            && self.pause.is_none()
            && self.diverged.is_none()
            && self.full_since.is_none()
            && self.host_ineligible_since.is_none()
    }
}

impl RunningGroup {
    /// Records that the disk has become full or has space again. The deferred writes are then
    /// refused or proposed.
    pub(crate) fn set_disk_full(&mut self, is_full: bool) {
        if self.raft.is_disk_full() && !is_full {
            // A follower may have slept without all entries.
            self.raft.wake();
        }
        self.raft.set_disk_full(is_full);
        if is_full {
            self.faults.full_since = Some(self.raft.current_tick());
        } else {
            self.faults.reduce(|faults| faults.full_since = None);
        }
        self.retry_waiting();
    }

    /// Records that this follower has had room for the entries of its leader again.
    pub(in crate::group) fn note_acceptance(&mut self) {
        self.faults.reduce(|faults| faults.refusals = None);
    }

    /// Records that a task of the state machine has failed, and plans its retry. An error counts as
    /// progress, because the task does not hang.
    pub(in crate::group) fn apply_failed(&mut self, operation: Operation, error: String) {
        self.machine.progressed = self.raft.current_tick();
        let retry_at = self.raft.current_tick() + APPLY_RETRY_TICKS;
        self.faults.apply_failure = Some(Box::new(MachineFailure {
            operation,
            error,
            count: 1,
            retry_at,
        }));
    }

    /// Returns true once when the retry of a failed task of the state machine is due. The caller
    /// must then start its job.
    pub(in crate::group) fn takes_retry(&mut self) -> bool {
        let faults = self.faults.get_if_used();
        let Some(failure) = faults.and_then(|it| it.apply_failure.as_mut()) else {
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
    pub(in crate::group) fn save_succeeded(&mut self, is_file: bool) {
        self.faults.reduce(|faults| {
            let failure = &mut faults.save_failure;
            failure.take_if(|failed| is_file || failed.purpose == SaveReason::Log);
        });
        self.saving.has_bad_snapshot &= !is_file;
    }

    /// Records that a state was encoded, although no snapshot may replace its entries yet.
    pub(in crate::group) fn save_postponed(&mut self) {
        self.faults.reduce(|faults| faults.save_failure = None);
    }

    /// Records a failed save, and plans its retry with exponential backoff. If the purposes of the
    /// attempts differ, the need for a snapshot file wins over that for a shorter log.
    pub(in crate::group) fn save_failed(
        &mut self,
        purpose: SaveReason,
        operation: Operation,
        error: String,
    ) {
        let last = self.faults.save_failure.as_deref();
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
        self.faults.save_failure = Some(Box::new(SaveFailure { failure, purpose }));
    }

    /// Returns whether the state may be saved now. This is false during the backoff after a failed
    /// save. It is also false if the replica has paused after a divergence, because its state must
    /// not spread.
    pub(in crate::group) fn may_save(&self) -> bool {
        let last = self.faults.save_failure.as_deref();
        !self.is_sealed()
            && last.is_none_or(|last| self.raft.current_tick() >= last.failure.retry_at)
    }

    /// Returns the purpose for which an earlier attempt has left the state unsaved. A missing or
    /// damaged snapshot counts as the need for a file (`SaveReason::Host`), which outranks the need
    /// for a shorter log.
    pub(crate) fn unsaved(&self) -> Option<SaveReason> {
        let failed = self
            .faults
            .save_failure
            .as_deref()
            .map(|failed| failed.purpose);
        failed.max(self.saving.has_bad_snapshot.then_some(SaveReason::Host))
    }

    /// Runs at each tick of the group. Ends the calls that cannot succeed, and tracks the progress
    /// of the state machine. Marks the replica as unable to lead if it cannot apply, read, save
    /// or evaluate, or if `may_lead` is false because of its host.
    pub(in crate::group) fn supervise(&mut self, may_lead: bool, partitions: &PartialPartitions) {
        let now = self.raft.current_tick();
        if self.calls.readers.is_empty() && !self.raft.has_writes() || self.is_machine_stuck() {
            self.calls.served = now;
        }
        self.drop_abandoned_calls();
        let is_long_full = self
            .faults
            .full_since
            .is_some_and(|since| now - since >= ELECTION_TICKS);
        if is_long_full {
            // The remaining writes may have to wait for a long time.
            self.applier.callers.fail(WriteError::DiskHasFilled);
        }
        // A follower with a full disk stores no new entries, so its reads may never reach their
        // index.
        self.end_hopeless_reads(is_long_full && self.other_leader().is_some());
        if !self.calls.transfers.is_empty() {
            self.continue_transfers(partitions);
        }
        if self.raft.is_asleep() && self.committed() > self.handed {
            // The Raft node needs ticks to read the committed entries again.
            self.raft.wake();
        }
        // The state machine does not hang if it has no work, or waits for the new group of a split.
        // Otherwise it must have made a step.
        if self.queries == 0 && (self.applied >= self.handed || self.awaits_child()) {
            self.machine.progressed = now;
        } else if self.machine.steps != self.applier.steps.get() {
            self.machine.steps = self.applier.steps.get();
            self.machine.progressed = now;
        }
        self.faults.reduce(|faults| faults.expire(now, may_lead));
        let is_unhealthy =
            self.is_machine_stuck() || self.faults.read_failure.is_some() || self.cannot_save();
        self.raft
            .set_ineligible(is_unhealthy || self.is_suspect() || !may_lead);
        if !may_lead && self.faults.host_ineligible_since.is_none() {
            self.faults.host_ineligible_since = NonZeroU64::new(now.since_start());
        }
        if self.is_machine_stuck() {
            // The Raft node treats these entries as applied, so that an unapplied membership change
            // does not prevent its election.
            self.raft.follow_without_machine(self.handed);
        }
    }

    /// Returns whether `MAX_SAVE_FAILURES` saves have failed in a row. The replica then counts as
    /// unhealthy.
    pub(crate) fn cannot_save(&self) -> bool {
        let last = self.faults.save_failure.as_deref();
        last.is_some_and(|last| last.failure.count >= MAX_SAVE_FAILURES)
    }

    /// Records an error of reading the log or a snapshot. The replica counts as unhealthy until
    /// `supervise` lets the record expire.
    pub(in crate::group) fn read_failed(&mut self, error: String) {
        let at = self.raft.current_tick();
        self.faults.read_failure = Some(Box::new(ReadFailure { error, at }));
    }

    /// Returns whether the state machine applies nothing, because it has failed, is paused, or
    /// hangs.
    pub(crate) fn is_machine_stuck(&self) -> bool {
        self.faults.apply_failure.is_some() || self.is_paused() || self.is_machine_hanging()
    }

    /// Records that this follower has had no room for entries or for a snapshot of its leader.
    pub(in crate::group) fn note_refusal(&mut self) {
        let now = self.raft.current_tick();
        let new = || {
            Box::new(RefusalPeriod {
                first: now,
                last: now,
            })
        };
        self.faults.refusals.get_or_insert_with(new).last = now;
    }

    /// Returns the ticks between the first and the last refusal since this follower has last had
    /// room for entries, or 0.
    fn refused_ticks(&self) -> u64 {
        self.faults
            .refusals
            .as_deref()
            .map_or(0, |period| period.last - period.first)
    }

    /// Returns whether this replica stores and applies what its leader sends.
    pub(crate) fn makes_progress(&self) -> bool {
        self.refused_ticks() <= HANGING_TICKS
            && self.faults.read_failure.is_none()
            && !self.is_machine_stuck()
    }

    /// Returns whether the state machine may have begun to hang.
    pub(crate) fn is_machine_slow(&self) -> bool {
        self.raft.current_tick() - self.machine.progressed > ELECTION_TICKS
    }

    /// Returns whether the replica has a fault that only its replacement can repair, if it lasts. A
    /// replica that needs an upgrade is not broken. A restore and a full log get a longer timeout,
    /// because snapshots can be slow.
    pub(crate) fn is_broken(&self) -> bool {
        let is_restoring = self.applied.0 < self.raft.log_start();
        let hangs = self.is_machine_hanging()
            && (!is_restoring
                || self.raft.current_tick() - self.machine.progressed > LOADING_TICKS);
        let has_failed = self.is_sealed()
            || self.faults.apply_failure.is_some()
            || self.faults.read_failure.is_some();
        // Such a learner gets no vote, so its move would never end. A full log refuses nothing
        // while the group is idle.
        let node = self.raft.node();
        let now = self.raft.current_tick();
        let is_host_ineligible = self.id() != CATALOG
            && self
                .faults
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
    pub(in crate::group) fn is_machine_hanging(&self) -> bool {
        !self.is_paused() && self.raft.current_tick() - self.machine.progressed > HANGING_TICKS
    }

    /// Returns the problems of this replica for the status: failures, divergence, and operations
    /// that have waited for too long.
    pub(crate) fn problems(&self) -> impl Iterator<Item = Problem> {
        let group = self.id().0;
        let now = self.raft.current_tick();
        let mut problems = self.problems_of_checks();
        let save_failure = self
            .faults
            .save_failure
            .as_deref()
            .map(|failed| &failed.failure);
        let failures = [self.faults.apply_failure.as_deref(), save_failure];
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
        if let Some(failure) = &self.faults.read_failure {
            problems.push(Problem::Log {
                error: failure.error.clone(),
            });
        }
        let is_long = |since: Tick| now - since > 2 * ELECTION_TICKS;
        let slow = self
            .calls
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
        let members = if is_long(self.calls.served) && is_ready {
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

    /// Returns whether this replica differs from a majority that runs the same program.
    pub(crate) fn has_diverged(&self) -> bool {
        self.faults.diverged.is_some()
    }

    pub(in crate::group) fn set_disputed(&mut self, is_disputed: bool) {
        if self.faults.is_disputed != is_disputed {
            self.faults.is_disputed = is_disputed;
        }
    }

    /// Returns whether callers must use another replica, because this one has paused or may be wrong.
    pub(super) fn refuses_callers(&self) -> bool {
        self.is_paused() || self.faults.is_disputed && !self.is_leader()
    }

    pub(in crate::group) fn note_divergence(&mut self, range: DivergedRange) {
        self.faults.diverged = Some(Box::new(range));
    }
}
