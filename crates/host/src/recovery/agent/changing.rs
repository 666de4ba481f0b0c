//! One request that changes replicas, from its arrival until all its steps are durable.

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
    /// The steps that have not begun, or that wait until their replicas have opened.
    pending: Vec<RecoveryStep>,
    /// The steps for replicas that were closed before the last write began.
    closed: Vec<RecoveryStep>,
    /// The entries that open replicas have received, and must have stored after that write.
    expected: Vec<(GroupId, LogId)>,
    changes_logs: bool,
    /// Whether the request must wait for a further write of the log.
    needs_write: bool,
    /// Whether a write of the log or a job is running for this request.
    is_waiting: bool,
    since: Tick,
    /// The other steps continue after a failure.
    failure: Option<Failure>,
}

impl LocalReplicas<'_> {
    /// Returns whether a host has joined since the recovery has collected the inventories. The
    /// fence would exclude it.
    fn has_member_unknown_to(&self, fence: &HostFence, hosts: &Liveness) -> bool {
        let members = self.groups.member_ids();
        let mut running = hosts.running();
        let is_known = |id: &HostId| fence.remaining.contains(id) || fence.lost.contains(id);
        running.any(|it| members.contains(&it) && !is_known(&it))
    }

    /// Installs the fence of a recovery, so that this host refuses the lost hosts, and queues it
    /// for the log. Fails with `Superseded` if another recovery has come first, or if a member has
    /// joined since the recovery has collected the inventories.
    pub(super) fn accept(
        &mut self,
        fence: HostFence,
        hosts: &Liveness,
        transport: &mut Transport,
    ) -> Result<(), Failure> {
        if transport.fence() != Some(&fence) {
            if !fence.follows(transport.fence()) || self.has_member_unknown_to(&fence, hosts) {
                return Err(Failure::Superseded);
            }
            tracing::warn!(lost = ?fence.lost, "a recovery excludes the lost hosts");
            write_fence(self.storage.report(Written::Nothing), Some(&fence));
            transport.set_fence(fence);
        }
        Ok(())
    }

    /// Returns whether a replica is gone, so that a step would only leave garbage. It is gone if
    /// its data is being removed. So is a placed group without replica metadata on this host.
    fn is_gone(&self, id: GroupId) -> bool {
        // `RESERVED` contains the ids of the catalog and of the groups that it creates.
        let is_placed = id != CATALOG && self.life_cycle.has_placement() && RESERVED.contains(&id);
        self.is_leaving(id) || is_placed && self.reconciler.metadata_of(id).is_none()
    }
}

impl ReplicaChanges {
    /// Starts to track a request of a recovery to change local replicas; `advance` then carries out
    /// its `steps`. Even a request without steps waits for one write of the log, which makes its
    /// fence durable. `now` starts the timeout.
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

    /// Returns whether the host must open no group during this request, because a step changes the
    /// entries of a log.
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

    /// Returns the value of a successful step. Keeps the first failure as the outcome of the whole
    /// request.
    fn keep_first_failure<T>(&mut self, result: Result<T, Failure>) -> Option<T> {
        result.map_err(|it| self.failure.get_or_insert(it)).ok()
    }

    /// Continues the request as far as possible: checks the last write, starts a job for the closed
    /// replicas, or takes the pending steps. Returns the outcome at the end, and `None` while it
    /// waits for the log, for that job, or for a replica that is opening.
    pub(super) fn advance(
        &mut self,
        number: RequestNumber,
        host: &mut LocalReplicas<'_>,
        jobs: &mut Jobs<AgentDone>,
    ) -> Option<Outcome> {
        if self.is_waiting {
            return None;
        }
        // A Raft node can ignore entries silently. So the log must now contain them, unless it was
        // compacted or the replica is gone.
        for (id, last) in mem::take(&mut self.expected) {
            let log = host.storage.log(id);
            if log.term(last.index) != Ok(last.term)
                && log.begins_after() < last
                && !host.is_gone(id)
            {
                self.keep_first_failure::<()>(Err(failed(format_args!(
                    "group {id} has not stored its entries"
                ))));
            }
        }
        if !self.closed.is_empty() {
            jobs.push(self.prepare_closed_replicas(number, host));
            self.is_waiting = true;
            return None;
        }
        let mut steps = mem::take(&mut self.pending);
        steps.retain(|step| !host.is_gone(step.id()));
        for step in steps {
            let result = self.take_step(step, host);
            self.keep_first_failure(result);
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

    /// Returns the job that turns the steps in `closed` into batches for the log. It has to read
    /// the files of their replicas.
    fn prepare_closed_replicas(
        &mut self,
        number: RequestNumber,
        host: &LocalReplicas<'_>,
    ) -> TypedJob<AgentDone> {
        let disk = host.disk();
        let steps = mem::take(&mut self.closed).into_iter();
        let steps =
            Vec::from_iter(steps.map(|step| (host.storage.recovery_freeze(step.id()), step)));
        TypedJob::background(move || {
            let batches = steps.into_iter().map(|(freeze, step)| {
                let batch = disk.change(&step, freeze);
                (step, batch)
            });
            let result = AgentJobResult::Prepared(batches.collect());
            Some(AgentDone { number, result })
        })
    }

    /// Carries out one step, or queues it if it changes the entries of a replica that is not open.
    fn take_step(
        &mut self,
        step: RecoveryStep,
        host: &mut LocalReplicas<'_>,
    ) -> Result<(), Failure> {
        let id = step.id();
        // `Forget` removes a group of which no host has data. Only a closed replica can be removed,
        // and one with entries must stay.
        let has_entries = host
            .groups
            .get(id)
            .is_some_and(|group| group.last_entry() != LogId::ZERO);
        if matches!(step.action, RecoveryAction::Forget) && !has_entries {
            host.life_cycle.close_at_once(id, host.groups);
        }
        if host.groups.contains(id) || !step.changes_log() {
            return self.apply_step(&step, host);
        }
        if host.life_cycle.is_opening(id) {
            // The opening job reads the log, so the step has to wait for its end.
            self.pending.push(step);
        } else {
            self.closed.push(step);
        }
        // Earlier writes of a closed replica must be durable before a job reads its log.
        self.needs_write |= !self.closed.is_empty();
        Ok(())
    }

    /// Applies a step to an open replica, or stores only the freeze of a closed one. The changes
    /// are durable after the next write of the log. Fails with `Superseded` if another recovery has
    /// come first.
    fn apply_step(
        &mut self,
        step: &RecoveryStep,
        host: &mut LocalReplicas<'_>,
    ) -> Result<(), Failure> {
        let id = step.id();
        let (term, last_entry) = match host.groups.get(id) {
            Some(group) => (group.term(), group.last_entry()),
            // No step that appends entries gets here for a closed replica, so its last entry is not
            // needed.
            None => (host.storage.log(id).hard_state().current_term, LogId::ZERO),
        };
        let new_freeze = step.check(host.storage.recovery_freeze(id), term)?;
        // These two actions remove the log, which a running Raft node still needs.
        if matches!(
            step.action,
            RecoveryAction::SetAside { .. } | RecoveryAction::Forget
        ) {
            return Err(failed(format_args!("group {id} has opened meanwhile")));
        }
        self.needs_write = true;
        if let Some(freeze) = new_freeze {
            host.storage.store_recovery_freeze(id, freeze);
        }
        if let Some(group) = host.groups.touch(id) {
            // In the term of the recovery, the node rejects the entries of all earlier leaders.
            group.await_recovery(Term(step.term));
        }
        if let Some(append) = step.entries(last_entry)? {
            self.expected
                .extend(append.entries.last_id().map(|last| (id, last)));
            host.groups.append_recovered(id, append);
        }
        // `Continue` makes this replica the only voter, so no majority is left from which its state
        // could differ.
        let has_diverged = host
            .groups
            .get(id)
            .is_some_and(|group| group.has_diverged());
        if matches!(step.action, RecoveryAction::Continue(_)) && has_diverged {
            write_diverged(&mut host.storage.batch, id, None);
        }
        Ok(())
    }

    /// Queues the batches that the job has prepared for closed replicas, except where another
    /// recovery has come first. If a step has emptied this host's copy of the catalog, returns the
    /// index from which that copy is usable again.
    pub(super) fn prepared(
        &mut self,
        number: RequestNumber,
        mut batches: Vec<(RecoveryStep, Result<Batch, Failure>)>,
        host: &mut LocalReplicas<'_>,
    ) -> Option<u64> {
        let mut emptied_catalog = None;
        batches.retain(|(step, _)| !host.is_gone(step.id()));
        for (step, batch) in batches {
            let term = host.storage.log(step.id()).hard_state().current_term;
            let batch = step
                .check(host.storage.recovery_freeze(step.id()), term)
                .and(batch);
            let Some(batch) = self.keep_first_failure(batch) else {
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
