//! One request that changes replicas, from its arrival until all its steps are durable.
//!
//! A *fence* makes this host refuse the hosts that the recovery has declared lost. A *hold* is the stored freeze of a replica: it enters
//! the term of the recovery, and ignores earlier ones. `storage.report` has the current batch of the log written, and reports it when it
//! is durable.

use std::mem;

use almadia::{LogId, Term};

use super::{AgentDone, AgentJobResult, LocalReplicas};
use crate::clock::Tick;
use crate::jobs::{Jobs, TypedJob};
use crate::log::{Batch, GroupId};
use crate::membership::{CATALOG, HostFence, HostId, Liveness, RESERVED};
use crate::recovery::protocol::{Failure, Outcome, RecoveryAction, RecoveryStep, Reply, failed};
use crate::storage::{RequestNumber, Written, write_diverged, write_fence};
use crate::transport::Transport;
use crate::tuning::REQUEST_TICKS;

pub(super) struct ReplicaChanges {
    pending: Vec<RecoveryStep>,
    /// The steps for replicas that were closed before the last write began.
    closed: Vec<RecoveryStep>,
    /// The entries that open replicas have received, and must have stored after that write.
    expected: Vec<(GroupId, LogId)>,
    changes_logs: bool,
    needs_write: bool,
    is_waiting: bool,
    since: Tick,
    /// The other steps continue after a failure.
    failure: Option<Failure>,
}

impl LocalReplicas<'_> {
    /// Returns whether a host has joined since the survey. The fence would exclude it.
    fn has_member_beyond(&self, fence: &HostFence, hosts: &Liveness) -> bool {
        let (members, mut running) = (self.groups.member_ids(), hosts.running());
        let is_known = |id: &HostId| fence.remaining.contains(id) || fence.lost.contains(id);
        running.any(|it| members.contains(&it) && !is_known(&it))
    }

    /// Installs the fence of a recovery, so that this host refuses the lost hosts, and queues it for the log.
    /// Fails with `Superseded` if another recovery has come first, or if a member has joined since the survey.
    pub(super) fn accept(
        &mut self,
        fence: HostFence,
        hosts: &Liveness,
        transport: &mut Transport,
    ) -> Result<(), Failure> {
        if transport.fence() != Some(&fence) {
            if !fence.follows(transport.fence()) || self.has_member_beyond(&fence, hosts) {
                return Err(Failure::Superseded);
            }
            tracing::warn!(lost = ?fence.lost, "a recovery excludes the lost hosts");
            write_fence(self.storage.report(Written::Nothing), Some(&fence));
            transport.set_fence(fence);
        }
        Ok(())
    }

    /// Returns whether a replica is gone, so that a step would only leave garbage.
    /// It is gone if its data is being removed. So is a placed group without a stored identity (mark) on this host.
    fn lacks(&self, id: GroupId) -> bool {
        // `RESERVED` contains the ids of the catalog and of the groups that it creates.
        let is_placed = id != CATALOG && self.life_cycle.has_placement() && RESERVED.contains(&id);
        self.is_leaving(id) || is_placed && self.reconciler.metadata_of(id).is_none()
    }
}

impl ReplicaChanges {
    /// Starts to track a request of a recovery to change local replicas; `advance` then carries out its `steps`.
    /// Even a request without steps waits for one write of the log, which makes its fence durable. `now` starts the timeout.
    pub(super) fn new(steps: Vec<RecoveryStep>, now: Tick) -> Self {
        Self {
            changes_logs: steps.iter().any(RecoveryStep::changes_log),
            pending: steps,
            closed: Vec::new(),
            expected: Vec::new(),
            needs_write: true,
            is_waiting: false,
            since: now,
            failure: None,
        }
    }

    /// Returns whether the host must open no group during this request, because a step changes the entries of a log.
    pub(super) const fn needs_closed_groups(&self) -> bool {
        self.changes_logs
    }

    pub(super) fn is_late(&self, now: Tick) -> bool {
        now - self.since > REQUEST_TICKS
    }

    /// Notes that the awaited write of the log is durable, so that `advance` can continue.
    pub(super) const fn written(&mut self) {
        self.is_waiting = false;
    }

    /// Returns the value of a successful step. Keeps the first failure as the outcome of the whole request.
    fn note<T>(&mut self, result: Result<T, Failure>) -> Option<T> {
        result.map_err(|it| self.failure.get_or_insert(it)).ok()
    }

    /// Continues the request as far as possible: checks the last write, starts a job for the closed replicas, or takes the pending steps.
    /// Returns the outcome at the end, and `None` while it waits for the log, for that job, or for a replica that is opening.
    pub(super) fn advance(
        &mut self,
        number: RequestNumber,
        host: &mut LocalReplicas<'_>,
        jobs: &mut Jobs<AgentDone>,
    ) -> Option<Outcome> {
        if self.is_waiting {
            return None;
        }
        // A Raft node can ignore entries silently. So the log must now contain them, unless it was compacted or the replica is gone.
        for (id, last) in mem::take(&mut self.expected) {
            let log = host.storage.log(id);
            if log.term(last.index) != Ok(last.term) && log.begins_after() < last && !host.lacks(id)
            {
                self.note::<()>(Err(failed(format_args!(
                    "group {id} has not stored its entries"
                ))));
            }
        }
        if !self.closed.is_empty() {
            let (disk, steps) = (host.disk(), mem::take(&mut self.closed).into_iter());
            let steps = Vec::from_iter(steps.map(|it| (host.storage.recovery_freeze(it.id()), it)));
            jobs.push(TypedJob::background(move || {
                let batches = steps
                    .into_iter()
                    .map(|(freeze, step)| (disk.change(&step, freeze), step));
                Some(AgentDone(
                    number,
                    AgentJobResult::Prepared(batches.map(|(batch, step)| (step, batch)).collect()),
                ))
            }));
            self.is_waiting = true;
            return None;
        }
        for step in mem::take(&mut self.pending)
            .into_iter()
            .filter(|it| !host.lacks(it.id()))
            .collect::<Vec<_>>()
        {
            let result = self.take(step, host);
            self.note(result);
        }
        if mem::take(&mut self.needs_write) {
            host.storage.report(Written::Recovery(number));
            self.is_waiting = true;
            return None;
        }
        match self.pending.first() {
            Some(_) if !self.is_late(host.groups.now()) => None,
            Some(step) => Some(Err(failed(format_args!(
                "the state machine of group {} does not finish opening",
                step.group
            )))),
            None => Some(self.failure.take().map_or(Ok(Reply::Done), Err)),
        }
    }

    /// Carries out one step, through the Raft node if the replica is open. A step that changes the log of a closed replica is only
    /// queued: in `closed` for a job, or in `pending` while the replica is opening.
    fn take(&mut self, step: RecoveryStep, host: &mut LocalReplicas<'_>) -> Result<(), Failure> {
        let id = step.id();
        let open = host.groups.get(id).map(|it| (it.term(), it.last_entry()));
        // `Forget` removes a group without data. An open replica with an empty log is closed for this.
        if matches!(step.action, RecoveryAction::Forget)
            && open.is_none_or(|it| it.1 == LogId::ZERO)
        {
            host.life_cycle.close_at_once(id, host.groups);
        }
        let open = open.filter(|_| host.groups.contains(id));
        if open.is_none() && step.changes_log() {
            match host.life_cycle.is_opening(id) {
                true => self.pending.push(step),
                false => self.closed.push(step),
            }
            self.needs_write |= !self.closed.is_empty();
            return Ok(());
        }
        let (term, last) =
            open.unwrap_or((host.storage.log(id).hard_state().current_term, LogId::ZERO));
        let freeze = step.check(host.storage.recovery_freeze(id), term)?;
        // These two actions need a closed replica.
        if matches!(
            step.action,
            RecoveryAction::SetAside { .. } | RecoveryAction::Forget
        ) {
            return Err(failed(format_args!("group {id} has opened meanwhile")));
        }
        self.needs_write = true;
        freeze
            .into_iter()
            .for_each(|it| host.storage.store_recovery_freeze(id, it));
        if let Some(group) = host.groups.touch(id) {
            // The node steps down into the term of the recovery, unless it has reached that already.
            group.await_recovery(Term(step.term));
        }
        if let Some(entries) = step.entries(last)? {
            self.expected
                .extend(entries.entries.last_id().map(|it| (id, it)));
            host.groups.append_recovered(id, entries);
        }
        // The group continues with this state, so the stored flag that it differs from the other replicas is cleared.
        if matches!(step.action, RecoveryAction::Continue(_))
            && host.groups.get(id).is_some_and(|it| it.diverged.is_some())
        {
            write_diverged(&mut host.storage.batch, id, None);
        }
        Ok(())
    }

    /// Queues the batches that the job has prepared for closed replicas, except where another recovery has come first.
    /// If a step has emptied this host's copy of the catalog, returns the index from which that copy is usable again.
    pub(super) fn prepared(
        &mut self,
        number: RequestNumber,
        batches: Vec<(RecoveryStep, Result<Batch, Failure>)>,
        host: &mut LocalReplicas<'_>,
    ) -> Option<u64> {
        let mut emptied_catalog = None;
        for (step, batch) in batches
            .into_iter()
            .filter(|it| !host.lacks(it.0.id()))
            .collect::<Vec<_>>()
        {
            let term = host.storage.log(step.id()).hard_state().current_term;
            let batch = step
                .check(host.storage.recovery_freeze(step.id()), term)
                .and(batch);
            let Some(batch) = self.note(batch) else {
                continue;
            };
            host.storage.batch.append_batch(&batch);
            if matches!(step.action, RecoveryAction::Forget) {
                // The group also leaves this host's list of the groups that run on all hosts.
                host.life_cycle.listed().remove(&step.group);
            } else if let (RecoveryAction::SetAside { usable_from, .. }, CATALOG) =
                (&step.action, step.id())
            {
                emptied_catalog = Some(*usable_from);
            }
        }
        host.storage.report(Written::Recovery(number));
        emptied_catalog
    }
}
