//! The work for groups whose replicas exchange notes: comparisons, versions, and the pause of a
//! replica.
//!
//! [`Checks`](crate::service::consistency::Checks) keeps the knowledge of each group. This module
//! passes notes and results to it, and acts on its conclusions.

use std::io::Read;
use std::mem;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::{GroupDone, Groups, current};
use crate::event_log::LogLine;
use crate::group::running::{Activity, DivergedRange, Pause, WakeReason};
use crate::jobs::{Queue, TypedJob};
use crate::log::GroupId;
use crate::machine::{CheckKind, ComparedCopy, Items, StateSummary};
use crate::membership::{FIRST_GROUP, HostId, Liveness, ReplicaKey};
use crate::service::{Checks, ClockSample, KindVersion};
use crate::settings::{Divergence, Settings};
use crate::situations::situation;
use crate::status::problem::Problem;
use crate::storage::{Storage, Written, read_version, write_diverged, write_version};
use crate::transport::{Frame, Transport};
use crate::tuning::{ELECTION_TICKS, MAX_NAMED};

/// Returns the version above which this host lets no service rise: the lower one of the configured
/// and the stored pin.
pub(super) fn held_version(settings: &Settings, storage: &Storage) -> u32 {
    let stored = storage.metadata.held_version;
    settings.held_version.min(stored.unwrap_or(u32::MAX))
}

impl Groups {
    /// Applies a change of the pinned version, and wakes the services whose program is newer than
    /// their group.
    pub(crate) fn hold_version(&mut self, storage: &Storage) {
        self.view.held_version = held_version(&self.view.settings, storage);
        for group in self.view.running.values_mut() {
            let Some(checks) = &mut group.checks else {
                continue;
            };
            let earlier = mem::replace(&mut checks.held_version, self.view.held_version);
            if earlier != self.view.held_version && checks.is_ahead() {
                group.is_checking = true;
                self.scheduler.queue_to_wake(group, WakeReason::Host);
            }
        }
    }

    /// Compares the clocks, and wakes the leaders whose timers have come near.
    pub(super) fn tick_clocks(&mut self) {
        let first = self.view.running.get(&FIRST_GROUP);
        let now = self.moment();
        let first = first.map(|it| &it.raft).filter(|it| !it.is_removed());
        let cluster = first.map(|it| (it.node().membership(), it.node().id()));
        self.clocks.tick(cluster, now);
        if self.is_time_for_all(ELECTION_TICKS) {
            self.find_times_ahead();
        }
        self.wake_for_timers();
    }

    /// Returns when the own clock reaches the first planned timer, unless a tick comes earlier.
    pub(crate) fn timer_deadline(&self, tick: Duration) -> Option<Instant> {
        let time = self.scheduler.next_timer()?;
        let is_near = Duration::from_millis(time.saturating_sub(self.clocks.horizon())) <= 2 * tick;
        let wait = || Duration::from_millis(time.saturating_sub(self.moment().clock));
        is_near.then(|| self.view.instant + wait())
    }

    /// Wakes the leaders whose timers have become due since the last tick. Returns whether any
    /// planned timer was due. The timestamp of the leader still decides whether one runs.
    pub(crate) fn start_due_timers(&mut self, tick: Duration) -> bool {
        let is_due = self.timer_deadline(tick) == Some(self.view.instant);
        if is_due {
            self.clocks.advance_horizon(self.moment());
            self.wake_for_timers();
        }
        is_due
    }

    fn wake_for_timers(&mut self) {
        // The horizon is the time up to which timers can be due. A timer may have been postponed
        // since it was planned, so it is planned again.
        while let Some((id, clock)) = self.scheduler.take_timer(&self.clocks) {
            if let Some(group) = self.view.running.get_mut(&id) {
                group.ticks.planned_timers[clock] = None;
                self.scheduler.set_timer(group, &self.clocks);
                if group.ticks.has_near_timer && group.is_leader() {
                    self.scheduler.queue_to_wake(group, WakeReason::Callers);
                    if group.ticks.activity == Activity::Awake {
                        self.touched.insert(id);
                    }
                }
            }
        }
    }

    /// Finds the services whose replicated time is ahead of the clocks. They usually sleep, so they
    /// cannot report this themselves.
    fn find_times_ahead(&mut self) {
        self.ahead.clear();
        if self.clocks.lead_of(self.latest_time).is_none() {
            return;
        }
        let times = || {
            self.view
                .running
                .iter()
                .filter_map(|(&id, it)| Some((id, it.service()?.schedule().time)))
        };
        self.latest_time = times().map(|(_, time)| time).max().unwrap_or(0);
        let problem = |(group, time): (GroupId, u64)| {
            Some(Problem::TimeAhead {
                group: group.0,
                group_name: None,
                seconds: self.clocks.lead_of(time)? / 1000,
            })
        };
        self.ahead
            .extend(times().filter_map(problem).take(MAX_NAMED));
    }

    /// Returns the problems with time: a wrong own clock, which matters only to services, and the
    /// services whose time is ahead.
    pub(crate) fn clock_problems(&self) -> impl Iterator<Item = Problem> {
        let own = (self.has_services && self.clocks.is_own_wrong()).then_some(Problem::Clock);
        own.into_iter().chain(self.ahead.iter().cloned())
    }

    /// Passes the version of its kind from the catalog to a placed service, and wakes a leader for
    /// which this is new. Returns `None` if the group does not run or has no checks.
    pub(crate) fn set_kind(&mut self, id: GroupId, kind: KindVersion) -> Option<()> {
        let group = current(&mut self.view.running, id, self.view.now)?;
        let is_news = group
            .checks
            .as_mut()?
            .set_kind(kind, group.raft.current_tick());
        if group.pause_for_undeclared_drop(group.applied.0) {
            self.scheduler.wake(group);
            self.publish(id);
            self.has_new_problem = true;
            return Some(());
        }
        if is_news && group.is_leader() {
            situation(
                "a kind rises before its leader sleeps",
                group.ticks.activity == Activity::Awake && !group.is_checking,
            );
            // A group that is awake is not queued to wake, and its next tick could otherwise let it
            // sleep.
            group.is_checking = true;
            self.scheduler.queue_to_wake(group, WakeReason::Host);
        }
        Some(())
    }

    /// Lets a group run its timers and its effects. Returns whether it was inert.
    pub(crate) fn activate(&mut self, id: GroupId) -> bool {
        let Some(group) =
            current(&mut self.view.running, id, self.view.now).filter(|it| it.is_inert())
        else {
            return false;
        };
        group.set_inert(false);
        self.scheduler.set_timer(group, &self.clocks);
        self.touched.insert(id);
        true
    }

    /// Asks the other replicas of a service which program they run, and which values their states
    /// have lost in an upgrade. A split needs this to know whether the states can be copied.
    ///
    /// Returns true when the replicas on running hosts have answered, or have had an election
    /// timeout to do so. Repeat the call until then. Also returns true if the group does not run,
    /// or is not a service.
    pub(crate) fn request_versions(&mut self, id: GroupId) -> bool {
        let service = current(&mut self.view.running, id, self.view.now).filter(|it| it.is_service);
        let Some(group) = service else {
            return true;
        };
        group.is_checking = true;
        self.scheduler.wake(group);
        let members = group.raft.node().membership();
        let tick = group.raft.current_tick();
        let mut checks = group.checks.iter_mut();
        checks.all(|it| it.request_versions(members, &self.clocks, tick))
    }

    /// Passes a message of the consistency checks, such as a digest report, to a group, and acts on
    /// the outcome. This can start a job that compares results, or change when an idle group gets
    /// its next tick.
    pub(crate) fn receive_note(
        &mut self,
        (id, host): (GroupId, HostId),
        note: &[u8],
        hosts: &Liveness,
        storage: &mut Storage,
        transport: &mut Transport,
    ) {
        // The host is busy if it wakes many groups for single requests.
        let is_busy = self.is_busy();
        let Some(group) = current(&mut self.view.running, id, self.view.now) else {
            return;
        };
        let tick = group.raft.current_tick();
        let from = group.raft.replica_on(host);
        let mut needs_plan = group.ticks.activity == Activity::Asleep;
        if let Some(checks) = &mut group.checks {
            let members = group.raft.node().membership();
            let due = checks.until_due(tick);
            // A peer has answered, so the backoff of the own reports is reset. The note can also
            // carry the clock of its sender.
            checks.reset_backoff();
            let note_clock = |clock| self.clocks.note(host, clock, self.view.instant);
            let members = (members, group.raft.is_placed());
            if let Some(check) = checks.receive((from, note), members, (tick, is_busy), note_clock)
            {
                let key = group.applier.key;
                self.jobs.push(TypedJob::background(move || {
                    Some(GroupDone::Checked(key, check.run()))
                }));
            }
            let is_calm = checks.has_nothing_to_report();
            let is_earlier = checks.until_due(tick) < due;
            group.is_checking = true;
            // Nothing is left to compare or to answer. A tick of the checks can then clear
            // `is_checking` at once.
            if is_calm {
                let clock = ClockSample::of(&self.view.settings, self.view.instant).clock;
                group.tick_checks(clock, id != FIRST_GROUP, hosts);
            }
            // Such a group gets a tick only when its checks are due, and that time may have
            // changed.
            needs_plan |= (is_earlier || !group.is_checking)
                && group.ticks.activity == Activity::AsleepUntilCheck;
        }
        if !group.is_checking && group.is_done() {
            self.pause_ticks_at_once(id, hosts);
        }
        self.act_on_checks(id, storage, transport);
        if needs_plan {
            self.plan_next_tick(id, hosts);
        }
    }

    /// Sends the digest of a state that a job has just read, and compares those that have arrived.
    pub(crate) fn report_state(
        &mut self,
        id: GroupId,
        hosts: &Liveness,
        storage: &mut Storage,
        transport: &mut Transport,
    ) {
        if current(&mut self.view.running, id, self.view.now).is_some() {
            self.tick_checks(id, hosts, storage, transport);
        }
        if let Some(group) = self.view.running.get_mut(&id) {
            // The next tick decides whether the group can sleep.
            group.is_checking = true;
        }
    }

    /// Lets a follower that has fallen asleep send the digest of its new results to its leader,
    /// which compares them with its own. Does nothing on any other replica. The result only serves
    /// early returns.
    pub(super) fn offer_results(&mut self, id: GroupId, transport: &mut Transport) -> Option<()> {
        let group = self.view.running.get_mut(&id);
        let group = group.filter(|it| it.is_checking && it.is_asleep_and_applied())?;
        let leader = group.other_leader()?;
        let checks = group.checks.as_mut()?;
        checks.offer_results(leader, group.raft.current_tick());
        send_notes(id, checks, transport);
        Some(())
    }

    /// Passes what a state machine reports after a task to the consistency checks: results, lost
    /// fields, its version and its next timer. Pauses the replica if it has met data that its
    /// program does not know. The result only serves early returns.
    pub(super) fn update_checks(
        &mut self,
        key: ReplicaKey,
        summary: &mut StateSummary,
        storage: &mut Storage,
    ) -> Option<()> {
        let findings = *summary.findings.take()?;
        let id = key.group;
        let group = self.view.running.get_mut(&id)?;
        let last = summary.last_applied.index.0;
        // Losses are fields that the service has ignored or dropped during an upgrade. Compaction
        // reports those of `with_losses`, and test-encodes the states in `untried`.
        if let Some(losses) = group.service().and_then(Checks::losses) {
            let has_news = losses.take_news();
            if has_news {
                self.with_losses.push(id);
            }
            group.is_checking |= has_news;
            group.ticks.needs_tick |= has_news;
        }
        if group.is_service || findings.has_chosen_data || findings.is_chosen {
            if !mem::replace(&mut group.saving.is_untried, true) {
                self.untried.push_back(id);
            }
            let is_changed = group.saving.is_uncompared || findings.has_results();
            group.saving.is_uncompared = findings.copy.is_none() && is_changed;
        }
        // Settling delays the regular reports, so that one digest from each follower can do the
        // comparison when the group falls asleep.
        if self.scheduler.may_sleep(id) {
            let tick = group.raft.current_tick();
            group
                .checks
                .iter_mut()
                .for_each(|it| it.begin_settling(tick));
        }
        // The results are not compared, or the task has restored a snapshot.
        if findings.results.is_none() {
            group.add_to_checks(CheckKind::States, None, last);
        }
        group.add_to_checks(CheckKind::Results, findings.results, last);
        if let Some(reason) = findings.unknown {
            group.pause(Pause::NeedsUpgrade(reason));
            self.publish(id);
            self.has_new_problem = true;
            return None;
        }
        let schedule = findings.schedule.map(|it| *it).unwrap_or_default();
        let term = group.term();
        let checks = group.checks.as_mut()?;
        let version = schedule.version;
        if version > checks.schedule().version && read_version(&storage.log(id)) < Some(version) {
            storage.event_log.record_with(
                LogLine::info("the group has a new version").group(id),
                &version,
            );
            store_version(id, version, storage);
        }

        self.latest_time = self.latest_time.max(schedule.time);
        checks.set_schedule(schedule, group.raft.current_tick());
        checks.plan_checkpoint(term, self.clocks.ticks(), self.view.settings.tick());
        self.scheduler.set_timer(group, &self.clocks);
        if group.pause_for_undeclared_drop(last) {
            self.publish(id);
            self.has_new_problem = true;
            return None;
        }
        self.read_for_comparison((key, last), findings.copy?, findings.is_chosen)
    }

    /// Starts the job that encodes or hashes a copy of the state at the index `last`, for `verify`.
    ///
    /// `is_chosen` means that the state machine has supplied its own data to verify. The job then
    /// computes a checksum, which goes to all replicas. The result only serves early returns.
    fn read_for_comparison(
        &mut self,
        (key, last): (ReplicaKey, u64),
        (copy, monitor): ComparedCopy,
        is_chosen: bool,
    ) -> Option<()> {
        let id = key.group;
        let group = self.view.running.get_mut(&id)?;
        // The state of a service is compared as its encoded bytes, and any other state by its
        // hashes.
        let is_decoded = group.is_service;
        if is_chosen {
            group
                .checks
                .as_mut()?
                .begin_checksum(last, Arc::clone(&monitor));
            self.checksum_jobs.running += 1;
        }
        // A watchdog follows the steps of the job through `monitor`, to notice if it hangs. The pin
        // keeps the state machine for the job.
        group.begin_encoding(last, Arc::clone(&monitor));
        let applier = Arc::clone(&group.applier);
        let event_log = self.settings.event_log.clone();
        let warn = move |error: &std::io::Error| {
            event_log.record_with(
                LogLine::warn("the state cannot be verified").group(id),
                error,
            )
        };
        self.pin(id);
        self.jobs
            .push(TypedJob::new(Queue::Background, move |worker| {
                let (steps, start) = (&monitor.steps, (worker.now)());
                if is_decoded && !is_chosen {
                    let mut bytes = Vec::new();
                    let read = copy.and_then(|mut it| it.read_to_end(&mut bytes));
                    let items = read.inspect_err(warn).map(|_| Items::single(last, bytes));
                    return (worker.report)(GroupDone::State(key, last, items.ok()));
                }
                let hashes = copy
                    .and_then(|it| applier.hash_copy(it, steps))
                    .inspect_err(warn);
                (worker.report)(if is_chosen {
                    let took = (worker.now)() - start;
                    GroupDone::Checksum(key, last, hashes.map_err(|it| it.to_string()), took)
                } else {
                    GroupDone::State(key, last, hashes.ok().map(|it| Items::hashed(last, it)))
                });
            }));
        Some(())
    }

    /// Acts on the outcome of the consistency checks of a group. Sends their pending messages,
    /// answers the calls of `verify` that are complete, and handles a difference from the majority:
    ///
    /// * If that majority runs the same program, this replica has diverged, and reports a problem.
    ///   With `Divergence::Stop`, it also pauses, and stores a flag that prevents its next opening.
    /// * If that majority runs another program, this replica only needs an upgrade. With
    ///   `Divergence::Stop`, it pauses. Otherwise nothing happens.
    /// * Without such a majority, a replica that differs from its leader serves no caller.
    ///
    /// Returns `Some` if it has found a new problem. The result only serves early returns.
    pub(super) fn act_on_checks(
        &mut self,
        id: GroupId,
        storage: &mut Storage,
        transport: &mut Transport,
    ) -> Option<()> {
        let group = self.view.running.get_mut(&id)?;
        if group.has_leader_work() {
            self.touched.insert(id);
        }
        send_notes(id, group.checks.as_mut()?, transport);
        group.answer_verifications();
        if group.has_diverged() {
            return None;
        }
        let checks = group.checks.as_ref()?;
        let members = group.raft.node().membership();
        let stops = checks.divergence == Divergence::Stop;
        let leader = group.other_leader().filter(|_| stops);
        let is_disputed = leader.is_some_and(|it| {
            checks.is_disputed_by(it, members) || checks.disputed_checksum(it, members).is_some()
        });
        group.set_disputed(is_disputed);
        let checks = group.checks.as_ref()?;
        let members = group.raft.node().membership();
        // With `true`, only peers with the same version of the program count. A difference from
        // other versions only needs an upgrade.
        let diverged = checks.diverged(members, true);
        let diverged = diverged.map(|(span, kind)| (span, checks.stops_for(kind)));
        let outvoted = || Some((checks.outvoted_checksum(members)?, stops));
        if let Some((span, stops)) = diverged.or_else(outvoted) {
            let range = DivergedRange {
                first: span.after + 1,
                last: span.last,
            };
            group.note_divergence(range);
            if stops {
                let stored = Some((range.first, range.last));
                planted!(ServiceDivergedStarts => let stored = None);
                write_diverged(storage.report(Written::Nothing), id, stored);
                group.pause(Pause::Diverged);
            }
        } else if !group.pause_for_undeclared_drop(group.applied.0) {
            let (checks, members) = (group.checks.as_ref()?, group.raft.node().membership());
            if !stops || group.is_paused() {
                return None;
            }
            // The stored data is right, and the program of the others builds their state from it.
            let (span, _) = checks
                .diverged(members, false)
                .filter(|it| checks.stops_for(it.1))?;
            let last = span.last;
            let reason = format!(
                "its own results: at index {last}, they differ from those of a majority with another program"
            );
            group.pause(Pause::NeedsUpgrade(reason));
        }
        self.scheduler.wake(group);
        self.publish(id);
        self.has_new_problem = true;
        Some(())
    }
}

/// Persists the version of a service, so that an older program refuses to open the group.
fn store_version(id: GroupId, version: u32, storage: &mut Storage) {
    planted!(ServiceOldStarts => return);
    write_version(storage.report(Written::Nothing), id, version);
}

/// Sends the messages that the consistency checks of a group have queued for other replicas.
fn send_notes(id: GroupId, checks: &mut Checks, transport: &mut Transport) {
    for (to, note) in mem::take(&mut checks.outbox) {
        transport.send_to_replica(to, Frame::Note(id, note));
    }
}
