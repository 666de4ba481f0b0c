//! The pause of a replica, the commands that its leader adds by itself, and its calls of `verify`.
//!
//! A program is ahead if it has a higher version of the service than the group uses.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

use std::sync::Arc;
use std::time::Instant;

use bytes::Buf;
use tokio::sync::oneshot::Sender;

use super::orders::OwnCommand;
use super::{DivergedRange, RunningGroup};
use crate::clock::Tick;
use crate::error::{ReadError, WriteError};
use crate::group::proposals::{WriteNumber, WriteResult};
use crate::group::watchdog::Watchdog;
use crate::jobs::reply;
use crate::machine::{CheckKind, EncodingMonitor, Items, LossSummary, Timestamp};
use crate::membership::Liveness;
use crate::service::{
    Checks, Checksum, ClockSample, Clocks, ClusterEra, History, InternalCommand, LeaderProgress,
    LocalStatus, StateComparison,
};
use crate::settings::{Divergence, Settings};
use crate::status::Verification;
use crate::status::problem::Problem;
use crate::tuning::MAX_TIMERS;

/// The reason why a replica applies nothing any more. It still stores entries, and votes.
pub(crate) enum Pause {
    NeedsUpgrade(String),
    Diverged,
}

/// The last command that the leader of a service has added by itself.
pub(super) struct LeaderCommand {
    due: InternalCommand,
    tick: Tick,
    /// The numbers of the commands that have followed each other without a break, and of the last
    /// ones with the same time.
    in_row: u64,
    equal: u64,
    /// The number of the write, until it has a result.
    number: Option<WriteNumber>,
}

/// A call of `verify`.
pub(crate) struct Verifying {
    pub(crate) number: WriteNumber,
    /// The index of the comparison, as soon as this replica has reached it.
    pub(crate) index: Option<u64>,
    pub(crate) caller: Sender<Result<Verification, WriteError>>,
}

/// The job that reads the state for a comparison.
pub(super) struct Encoding {
    index: u64,
    watchdog: Watchdog,
}

impl RunningGroup {
    /// Starts to watch the job that reads the state at `index` for `verify`, to notice if it hangs.
    pub(crate) fn begin_encoding(&mut self, index: u64, monitor: Arc<EncodingMonitor>) {
        let watchdog = Watchdog::new(monitor, self.raft.current_tick());
        self.encoding = Some(Box::new(Encoding { index, watchdog }));
    }

    /// Stops watching the job that reads the state at `index`. The watch of a job for another index
    /// stays.
    pub(crate) fn end_encoding(&mut self, index: u64) {
        self.encoding.take_if(|it| it.index == index);
    }

    /// Passes the checksum of the state at `index` from a finished job to the consistency checks.
    ///
    /// Several checksum jobs can run, but only one is watched for hanging. If no job is watched
    /// now, this begins to watch the latest one that still runs. The result only serves early
    /// returns.
    pub(crate) fn end_checksum(&mut self, index: u64, checksum: Checksum) -> Option<()> {
        self.end_encoding(index);
        let members = self.raft.node().membership();
        let (running, monitor) = self
            .checks
            .as_mut()?
            .end_checksum(index, checksum, members)?;
        if self.encoding.is_none() {
            self.begin_encoding(running, monitor);
        }
        Some(())
    }

    fn is_encoding_hanging(&self) -> bool {
        let encoding = self.encoding.as_ref();
        encoding.is_some_and(|it| it.watchdog.is_hanging(self.raft.current_tick()))
    }

    /// Returns the checks if the state machine is a service.
    pub(crate) fn service(&self) -> Option<&Checks> {
        if self.is_service {
            self.checks.as_deref()
        } else {
            None
        }
    }

    /// Returns which values the state of a service has lost during an upgrade, compared with its
    /// log.
    pub(crate) fn loss_summary(&self) -> Option<LossSummary> {
        Some(self.service()?.losses()?.summary())
    }

    /// Returns whether all replicas that this one has heard could give a complete copy of their
    /// state, which every allowed program reads. This is false while a state lacks values after an
    /// upgrade, or while a program is on trial and can still be rolled back.
    pub(crate) fn can_be_copied(&self) -> bool {
        let now = self.raft.current_tick();
        self.service()
            .is_none_or(|it| it.are_complete(now) && !it.can_any_program_roll_back(now))
    }

    /// Returns whether this program has shown that it can read the stored log: it has applied all
    /// entries that the replica had when it was opened, has dropped only declared fields, and has
    /// not paused.
    pub(crate) fn has_read(&self) -> bool {
        let opened_with = self.checks.as_ref().map_or(0, |it| it.opened_with);
        !self.is_paused()
            && self.applied.0 >= opened_with.min(self.last_entry().index.0)
            && self.service().and_then(Checks::undeclared_drop).is_none()
    }

    /// Pauses the replica if its new program drops a field without a declaration. `applied` is its
    /// last applied entry. Returns whether it has paused.
    pub(crate) fn pause_for_undeclared_drop(&mut self, applied: u64) -> bool {
        let tick = self.raft.current_tick();
        let checks = self
            .service()
            .filter(|it| !self.is_paused() && it.is_on_trial(applied, tick));
        let Some(lost) = checks.and_then(Checks::undeclared_drop) else {
            return false;
        };
        self.pause(Pause::NeedsUpgrade(format!(
            "a stored field: {lost}. If the field was renamed, add its `serde(alias)`. \
             If it was removed, list it in `Service::REMOVED_FIELDS`"
        )));
        true
    }

    /// Returns the names of the members for which the next version waits. The list is empty unless
    /// the program of this host is ahead.
    pub(crate) fn awaited_by_version(&self) -> Box<[String]> {
        let awaited = |it: &Checks| {
            it.awaited(
                self.raft.node().membership(),
                self.has_read(),
                self.raft.current_tick(),
            )
        };
        let ids = self.service().filter(|it| it.is_ahead()).map(awaited);
        ids.into_iter()
            .flatten()
            .filter_map(|id| self.raft.name(id))
            .collect()
    }

    /// Returns whether the group runs no timers and no effects.
    pub(crate) const fn is_inert(&self) -> bool {
        self.is_inert
    }

    /// Sets whether the group runs no timers and no effects, as a restored copy can.
    pub(crate) fn set_inert(&mut self, is_inert: bool) {
        self.is_inert = is_inert;
        self.checks
            .iter_mut()
            .for_each(|it| it.suspend_timers(is_inert));
    }

    /// Prepares the leader of a service for its next writes: sets their timestamp, and proposes its
    /// own due command, such as that of a timer. On a follower, it makes writes wait for a
    /// timestamp in case the replica is elected.
    pub(crate) fn prepare_service_writes(
        &mut self,
        settings: &Settings,
        (clocks, era): (&Clocks, ClusterEra),
        now: Instant,
    ) {
        if self.is_service && !self.is_leader() {
            if self.raft.stop_timestamping() {
                self.checks.iter_mut().for_each(|it| it.stop_timestamping());
            }
            return;
        }
        if !self.needs_timestamp() {
            return;
        }
        let is_ahead = self.service().is_some_and(Checks::is_ahead);
        let tick = self.raft.current_tick();
        let own = is_ahead.then(|| LeaderProgress {
            // An adopted group can shrink before its host has taken it over, and so before it
            // follows its kind.
            is_complete: !self.raft.is_placed() && self.raft.is_complete(),
            has_read: self.has_read(),
            applied: self.applied.0,
            last_entry: self.last_entry().index.0,
        });
        let Some(checks) = &mut self.checks else {
            return;
        };
        let time = (clocks, ClockSample::of(settings, now), tick);
        let timestamp = checks.next_timestamp(self.raft.node().membership(), time, own);
        let due = timestamp.and_then(|it| checks.due_command(it, clocks));
        let limit = checks.max_unapplied_time().map(|it| (it, self.applied));
        let first_state = checks.first_state().cloned();
        self.is_checking |= checks.has_leader_work();
        match due {
            Some(due) => self.propose_leader_command(due, settings.limits.equal_timers),
            None => drop(
                self.leader_command
                    .take_if(|it| it.number.is_none() && it.tick < tick),
            ),
        }
        // The lineage identifies the history, this leader and its term.
        let leadership = (settings.seed, self.id(), self.term());
        let leader = BuildHasherDefault::<DefaultHasher>::default().hash_one(leadership);
        let lineage = History::of(era, self.id(), self.term().0).lineage(leader);
        planted!(ServiceLineage => let lineage = 0);
        let timestamp = timestamp.map(|timestamp| Timestamp {
            lineage,
            ..timestamp
        });
        self.raft.set_timestamp(timestamp, first_state, now, limit);
    }

    /// Returns whether this replica leads a service, and has to look at the time: it has commands
    /// to append, or may have to add one or to raise the version.
    pub(super) fn needs_timestamp(&self) -> bool {
        let is_needed = |checks: &Checks| {
            self.raft.needs_timestamp()
                || self.leader_command.is_some()
                || checks.is_ahead()
                || self.has_leader_work()
        };
        self.is_leader() && self.service().is_some_and(is_needed)
    }

    /// Returns whether this replica leads a service, and may have to add a command by itself.
    pub(crate) fn has_leader_work(&self) -> bool {
        let is_open = |it: &Checks| self.ticks.has_near_timer || it.has_leader_work();
        self.is_leader() && self.service().is_some_and(is_open)
    }

    /// Advances the consistency checks, and records in `is_checking` whether they need further
    /// ticks. `may_be_quiet` permits them to omit the regular digest reports.
    pub(crate) fn tick_checks(&mut self, clock: u64, may_be_quiet: bool, hosts: &Liveness) {
        if let Some(encoding) = &mut self.encoding {
            encoding.watchdog.check_progress(self.raft.current_tick());
        }
        let own = LocalStatus {
            is_placed: self.is_placed(),
            is_idle: self.raft.is_idle() || self.coalesces_ticks(),
            is_paused: self.is_machine_stuck() || self.is_encoding_hanging(),
            is_verifying: !self.calls.verifying.is_empty(),
            may_be_quiet,
            has_read: self.has_read(),
        };
        let is_leader = self.is_leader();
        if self.raft.is_removed() {
            return;
        }
        if let Some(checks) = &mut self.checks {
            let members = self.raft.node().membership();
            let now = (clock, self.raft.current_tick());
            // A sleeping replica with a full disk gets no entries, so further digest reports would
            // bring nothing.
            let only_sleeps = self.raft.is_asleep() && !own.is_verifying;
            let is_absent = |id| {
                hosts.is_replica_lost(id)
                    || only_sleeps && (self.raft.is_disk_full() || hosts.is_full(id))
            };
            self.is_checking =
                checks.tick(members, now, own, &is_absent) || is_leader && checks.has_leader_work();
        }
    }

    /// Passes the results or the state up to the index `last` to the consistency checks, for the
    /// comparison with other replicas.
    pub(crate) fn add_to_checks(&mut self, kind: CheckKind, items: Option<Items>, last: u64) {
        if let Some(checks) = &mut self.checks {
            self.is_checking |= items.as_ref().is_some_and(|it| !it.list.is_empty());
            checks.add(kind, items, last, self.raft.current_tick());
        }
    }

    /// Returns whether this replica leads a group whose replicas compare their states.
    pub(crate) fn leads_comparisons(&self) -> bool {
        let is_compared = |it: &Checks| it.divergence != Divergence::Ignore;
        self.is_leader()
            && self.checks.as_deref().is_some_and(is_compared)
            && self.raft.node().membership().members().len() > 1
    }

    /// Returns whether this leader can compare the states in the background now.
    pub(crate) fn may_compare_states(&self) -> bool {
        let is_comparable = |it: &Checks| it.has_one_version(self.raft.current_tick());
        // A replica that is behind could not compare, and the entry would start its catch-up again.
        let node = self.raft.node();
        let members = node.membership().members();
        let is_behind = |id| {
            let stored = node.progress(id).map(|it| it.match_index());
            id != node.id() && !stored.is_some_and(|it| self.raft.has_caught_up(it))
        };
        !self.is_paused()
            && !self.raft.is_disk_full()
            && !members.into_iter().any(is_behind)
            && self.checks.as_deref().is_some_and(is_comparable)
    }

    /// Begins to compare the states of all replicas. The caller gets an error at once if the
    /// replica cannot compare now. A removed replica drops the caller.
    pub(crate) fn verify(&mut self, caller: Sender<Result<Verification, WriteError>>) {
        let error = match self.checks.as_ref().map(|it| it.divergence) {
            _ if self.raft.is_removed() => return,
            None | Some(Divergence::Ignore) => WriteError::NotCompared,
            Some(_) if self.is_paused() => WriteError::Paused,
            Some(Divergence::Report | Divergence::Stop) => {
                match self.raft.verify().map(WriteNumber) {
                    Some(number) => {
                        self.is_checking = true;
                        self.calls.verifying.push(Verifying {
                            number,
                            index: None,
                            caller,
                        });
                        return self.keep_checksums();
                    }
                    None => WriteError::Busy,
                }
            }
        };
        reply(caller, Err(error));
    }

    /// Answers the calls of `verify` that are complete.
    pub(crate) fn answer_verifications(&mut self) {
        for call in self.calls.verifying.take() {
            match call.index.and_then(|it| self.verification(it)) {
                Some(verification) => reply(call.caller, Ok(verification)),
                None if call.caller.is_closed() => {}
                None => self.calls.verifying.push(call),
            }
        }
        self.keep_checksums();
    }

    /// Makes the checks keep the checksums that waiting calls of `verify` can need. While a call
    /// does not know its index, they keep all, because other replicas can send theirs earlier.
    fn keep_checksums(&mut self) {
        let first = self
            .calls
            .verifying
            .iter()
            .map(|it| it.index.unwrap_or(0))
            .min();
        self.checks
            .iter_mut()
            .for_each(|it| it.keep_checksums(first, self.raft.node().membership()));
    }

    /// Returns the result of `verify` at this index, or `None` while the comparison continues. A
    /// replica that is paused or hangs does not wait, and reports the missing replicas as unknown.
    fn verification(&self, index: u64) -> Option<Verification> {
        let node = self.raft.node();
        let at_once =
            (self.is_paused() || self.is_encoding_hanging()).then_some(StateComparison::Unknown);
        let checks = self.checks.as_ref()?;
        let mut found = Verification::at(index);
        let name = |id| self.raft.name(id).unwrap_or_default();
        if checks.computes_checksum(index) {
            at_once?;
            let reason = "the replica hangs or has paused".to_owned();
            found.failures.insert(name(node.id()), reason);
        }
        for id in node.membership().members() {
            match checks.shown_checksum(id, index) {
                Some(Ok(checksum)) => drop(found.checksums.insert(name(id), checksum)),
                Some(Err(reason)) => drop(found.failures.insert(name(id), reason)),
                None => {}
            }
            if id != node.id() {
                let names = match checks
                    .compare_state(id, index, self.raft.current_tick())
                    .or(at_once)?
                {
                    StateComparison::Same => &mut found.same,
                    StateComparison::Different => &mut found.different,
                    StateComparison::Unknown => &mut found.unknown,
                };
                names.push(name(id));
            }
        }
        Some(found)
    }

    /// Stops sending the calls with an idempotency key whose callers have given up. Such a caller
    /// retries its call on another host. If this host still sent the call after a long outage, the
    /// group could have forgotten the key, and would apply the call twice.
    pub(super) fn drop_abandoned_calls(&mut self) {
        let Some(checks) = self.checks.as_ref().filter(|it| it.is_service()) else {
            return;
        };
        planted!(ServiceLateCall => return);
        if !self.raft.has_writes() {
            return;
        }
        let callers = &self.applier.callers;
        self.calls.deferred.reduce(|all| {
            all.retain(|write| !(write.caller.result.is_closed() && checks.has_key(&write.command)))
        });
        self.raft.drop_late_writes(|number, command| {
            checks.has_key(command) && callers.release_abandoned(number)
        });
        if !self.raft.has_writes() {
            self.retry_waiting();
        }
    }

    /// Stops applying entries until the host is started again, and ends all writes and reads.
    pub(crate) fn pause(&mut self, pause: Pause) {
        let has_diverged = matches!(pause, Pause::Diverged);
        planted!(ServiceDivergedReads => let has_diverged = false);
        if has_diverged {
            self.applier.replica.seal();
        }
        self.faults.pause = Some(Box::new(pause));
        self.leader_command = None;
        self.applier.pause();
        self.raft.give_up();
        self.applier.callers.fail(WriteError::HasPaused);
        // `write` now refuses these writes, because the replica is paused.
        self.retry_waiting();
        let readers = self.calls.readers.take().into_values();
        readers.for_each(|read| reply(read.reader, Err(ReadError::PAUSED)));
        // A call with an index can still end: it reports the replicas that differ.
        let calls = self.calls.verifying.take().into_iter();
        let (waiting, compared) = calls.partition(|it| it.index.is_none());
        *self.calls.verifying = compared;
        Vec::into_iter(waiting).for_each(|it| reply(it.caller, Err(WriteError::Paused)));
    }

    pub(crate) fn is_paused(&self) -> bool {
        self.faults.pause.is_some()
    }

    /// Returns whether the state of this replica must not reach a file or another host.
    pub(crate) fn is_sealed(&self) -> bool {
        matches!(self.faults.pause.as_deref(), Some(Pause::Diverged))
    }

    /// Proposes a command that the leader of a service creates itself, such as that of a due timer.
    /// Does nothing while an earlier one is unfinished, the replica is paused, or its disk is full.
    ///
    /// For overdue timers, this proposes the command several times, in growing batches, to catch
    /// up. That is safe, because a replica ignores a command that finds no due timer.
    ///
    /// A service may never remove its timer, and the commands would then flood the log. So after
    /// `max_equal` commands for the same overdue time, the same command is proposed at most once in
    /// a tick. This limit also applies to a command that is not overdue.
    fn propose_leader_command(&mut self, due: InternalCommand, max_equal: u64) {
        let tick = self.raft.current_tick();
        let last = self.leader_command.as_deref();
        let equal = last
            .filter(|it| it.due.overdue == due.overdue)
            .map_or(0, |it| it.equal);
        let is_fast = due.overdue.is_some() && equal < max_equal;
        let is_early = |it: &LeaderCommand| {
            it.number.is_some() || !is_fast && it.tick == tick && it.due.command == due.command
        };
        if self.is_paused() || self.raft.is_disk_full() || last.is_some_and(is_early) {
            return;
        }
        let in_row = if is_fast {
            last.map_or(0, |last| last.in_row)
        } else {
            0
        };
        let count = (1 + in_row / 2).min(MAX_TIMERS);
        let number = (0..count)
            .filter_map(|_| self.propose(OwnCommand::Write(&due.command)))
            .last();
        self.leader_command = Some(Box::new(LeaderCommand {
            due,
            tick,
            in_row: in_row + count,
            equal: equal + count,
            number,
        }));
    }

    /// Processes the results of the leader's own commands and of `verify`. The result of `verify`
    /// is the index at which the states are compared.
    pub(crate) fn take_internal_results(&mut self, results: &[WriteResult]) {
        let result = |number| results.iter().find(|it| it.number == number);
        if let Some(leader_command) = &mut self.leader_command {
            leader_command.number.take_if(|it| result(*it).is_some());
        }
        self.calls.verifying.reduce(|all| {
            all.retain_mut(|call| {
                let Some(WriteResult { result: index, .. }) = result(call.number) else {
                    return true;
                };
                call.index = index.as_deref().and_then(|mut it| it.try_get_u64_le().ok());
                call.index.is_some()
            })
        });
    }

    /// Returns the problem that has paused this replica, or the divergence that it only reports.
    pub(crate) fn worst_problem(&self) -> Option<Problem> {
        let group = self.id().0;
        match (
            self.faults.pause.as_deref(),
            self.faults.diverged.as_deref().copied(),
        ) {
            (Some(Pause::NeedsUpgrade(reason)), _) => Some(Problem::NeedsUpgrade {
                group,
                reason: reason.clone(),
                group_name: None,
            }),
            (Some(Pause::Diverged) | None, span) => {
                span.map(|DivergedRange { first, last }| Problem::Diverged {
                    group,
                    first,
                    last,
                    group_name: None,
                })
            }
        }
    }

    /// Returns the pause or the divergence of this replica, the members that differ from it, and a
    /// faulty timer. Other members are not blamed if this replica has diverged itself.
    pub(super) fn problems_of_checks(&self) -> Vec<Problem> {
        let group = self.id().0;
        let mut problems = Vec::from_iter(self.worst_problem());
        // A removed replica exchanges no notes, so its checks are outdated.
        if self.raft.is_removed() {
            return problems;
        }
        let Some(checks) = &self.checks else {
            return problems;
        };
        // The checks of an idle group can still know a former member.
        let counts =
            |id| self.faults.diverged.is_none() && self.raft.node().membership().contains(id);
        let members = self.raft.node().membership();
        let disputed = |id| Some((id, checks.disputed_checksum(id, members)?));
        let differences = checks
            .differences()
            .chain(self.other_leader().and_then(disputed));
        for (id, span) in differences.filter(|&(id, _)| counts(id)) {
            problems.push(Problem::MemberDiffers {
                group,
                name: self.raft.name(id).unwrap_or_default(),
                first: span.after + 1,
                last: span.last,
                group_name: None,
            });
        }
        if let Some(error) = checks.timer_fault() {
            problems.push(Problem::Timer { group, error });
        }
        problems
    }
}
