//! The ticks of the groups.

use super::Groups;
use super::applying::start_tasks_of_tick;
use super::scheduler::{Conditions, HostHealth, TickScheduler};
use super::waking::WakeLoad;
use crate::event_log::LogLine;

use crate::group::running::{Activity, RunningGroup, WakeReason};
use crate::log::GroupId;
use crate::machine::SaveReason;
use crate::membership::{FIRST_GROUP, HostId, Liveness};
use crate::service::ClockSample;
use crate::storage::Storage;
use crate::transport::{Frame, SleepPoint, Transport};
use crate::tuning::DECLINE_TICKS;

/// What has to happen after a group has had its tick.
pub(crate) struct Ticked {
    /// The purpose for which an earlier attempt has left the state unsaved.
    pub(crate) unsaved: Option<SaveReason>,
    /// The position at which a leader has fallen asleep. Its output has to be collected before
    /// [`Groups::announce_sleep`].
    pub(crate) sleep_point: Option<SleepPoint>,
    has_work: bool,
    /// Whether the status of the group has to be published again.
    needs_publishing: bool,
}

impl Groups {
    /// Returns the groups that get every tick. Only these have problems.
    pub(crate) fn awake(&self) -> impl Iterator<Item = &RunningGroup> {
        self.scheduler.awake.iter().filter_map(|&id| self.get(id))
    }

    /// Returns the groups on all hosts that may have other members than the first group has.
    pub(crate) fn with_unsettled_members(&self) -> impl Iterator<Item = &RunningGroup> {
        let all = self
            .scheduler
            .with_unsettled_members
            .iter()
            .filter_map(|&it| self.get(it));
        all.filter(|it| !it.raft.is_placed())
    }

    /// Returns the hosts on whose keepalives sleeping groups rely.
    pub(crate) fn watched_hosts(&self) -> &[HostId] {
        &self.scheduler.conditions.hosts
    }

    /// Gives a group every tick from now on, because it has a problem.
    pub(in crate::group) fn wake(&mut self, id: GroupId) {
        if let Some(group) = self.view.running.get_mut(&id) {
            self.scheduler.wake(group);
        }
    }

    /// Queues a group to be woken. Only a limited number of groups wake at a time.
    pub(crate) fn queue_to_wake(&mut self, id: GroupId) {
        if let Some(group) = self.view.running.get_mut(&id) {
            self.scheduler.queue_to_wake(group, WakeReason::Host);
        }
    }

    /// Moves a group that waits to be woken into the more urgent queue, because a caller needs it.
    /// It may need its first election.
    pub(crate) fn prioritize_wake(&mut self, id: GroupId) {
        let group = self.view.running.get_mut(&id);
        if let Some(group) =
            group.filter(|it| it.ticks.activity == Activity::QueuedToWake(WakeReason::Host))
        {
            self.scheduler.queue_to_wake(group, WakeReason::Callers);
        }
    }

    /// Queues all groups to be woken, after a change that concerns the whole host.
    pub(super) fn wake_all(&mut self) {
        for group in self.view.running.values_mut() {
            self.scheduler.update_unsettled(group);
            self.scheduler.queue_to_wake(group, WakeReason::Host);
        }
    }

    /// Returns the number of awake groups, relative to `limits.turns`: the number of groups that
    /// may wake at a time.
    fn load(&self) -> WakeLoad {
        self.scheduler.load(self.view.settings.limits.turns)
    }

    /// Returns whether this host wakes many groups for single requests.
    pub(super) fn is_busy(&self) -> bool {
        self.load().is_many(self.scheduler.served)
    }

    /// Returns whether many groups wait to be woken without a caller, as after a restart.
    pub(crate) fn is_behind(&self) -> bool {
        self.scheduler.waking.waiting(WakeReason::Host) > 4 * self.view.settings.limits.turns
    }

    /// Returns whether `wake_queued` can wake a queued group now.
    pub(crate) fn can_wake_queued(&self) -> bool {
        self.scheduler.waking.is_due(self.load())
    }

    /// Wakes as many queued groups as the limit allows, and touches them so that their output is
    /// collected.
    pub(crate) fn wake_queued(&mut self) {
        let load = self.load();
        let TickScheduler { waking, awake, .. } = &mut self.scheduler;
        waking.begin(load, self.view.now, |id| {
            let waiting = self.view.running.get_mut(&id);
            let Some(group) =
                waiting.filter(|it| matches!(it.ticks.activity, Activity::QueuedToWake(_)))
            else {
                return false;
            };
            group.ticks.activity = Activity::Awake;
            awake.insert(id);
            self.touched.insert(id);
            true
        });
    }

    /// Advances the clock, and returns the groups that get this tick. Wakes all groups if the
    /// conditions of the host or the cluster have changed.
    pub(crate) fn begin_tick(&mut self, health: HostHealth, has_placement: bool) -> Vec<GroupId> {
        self.view.now += 1;
        self.budgets.tick(self.view.now);
        self.has_late_machine = false;
        // `served` counts the groups that have gone idle right after their work. Halving keeps it a
        // measure of the recent load.
        self.scheduler.served /= 2;
        // The members are complete if the first group has no change left to do. The last result is
        // valid while nothing has changed.
        let own = self.first().filter(|it| it.is_member());
        let last = &self.scheduler.conditions;
        let still_complete = if last.member_changes == self.member_changes {
            last.members.as_ref()
        } else {
            None
        };
        let complete = own.filter(|it| still_complete == Some(it.members()) || it.is_complete());
        // Sleeping groups rely on the keepalives of the watched hosts. Without placement, no group
        // sleeps while the members change.
        let watched = if has_placement { own } else { complete };
        let hosts = watched.map(|_| self.member_ids());
        let conditions = Conditions {
            is_removed: self.first().is_some_and(RunningGroup::is_removed),
            health,
            member_changes: self.member_changes,
            members: complete.map(|it| it.members().clone()),
            can_sleep: hosts.is_some(),
            hosts: hosts.unwrap_or_default(),
        };
        if conditions != self.scheduler.conditions {
            self.scheduler.conditions = conditions;
            self.wake_all();
        }
        self.tick_clocks();
        self.scheduler.waking.tick(self.view.now);
        let mut due = self
            .scheduler
            .idle
            .remove(&self.view.now)
            .unwrap_or_default();
        let is_planned = |group: &RunningGroup| {
            matches!(
                group.ticks.activity,
                Activity::Idle | Activity::AsleepUntilCheck
            ) && group.ticks.planned_tick == self.view.now
        };
        due.retain(|&id| self.get(id).is_some_and(is_planned));
        due.extend(&self.scheduler.awake);
        due
    }

    /// Passes `ticks` to a group, runs its periodic work, and lets an idle leader fall asleep. Call
    /// `end_tick` with the result. Returns `None` if the group skips this tick, has had it already,
    /// does not run, or has failed.
    pub(crate) fn tick(
        &mut self,
        id: GroupId,
        (ticks, may_lead): (u32, bool),
        hosts: &Liveness,
        storage: &mut Storage,
        transport: &mut Transport,
    ) -> Option<Ticked> {
        let load = self.load();
        let is_busy = self.is_busy() && self.scheduler.may_sleep(id);
        let mut group = self.view.running.get_mut(&id)?;
        if group.skips_tick(self.view.now, is_busy) || !group.begin_tick(self.view.now) {
            return None;
        }
        let is_removed = self.scheduler.conditions.is_removed;
        if is_removed && !group.raft.was_member() && !group.raft.is_placed() {
            // A group that has never added this replica would not report its removal.
            group.removed();
        }
        group.supervise(may_lead, hosts.partitions());
        self.has_late_machine |= tick_flow(group, storage, transport);
        self.scheduler.update_unsettled(group);
        if !self.scheduler.may_sleep(id) && group.raft.is_asleep() {
            group.raft.wake();
        }
        let has_work = match group.raft.tick(ticks, hosts) {
            Ok(has_work) => has_work,
            Err(error) => return self.check(id, Err(error)),
        };
        group.review_tick_coalescing(load.is_many(load.awake) && self.scheduler.may_sleep(id));
        start_tasks_of_tick(group, &mut self.jobs);
        // A replica that cannot lead, or is leaving, regularly reminds its leader of this.
        // A suspect one has just handed over, and its successor could otherwise hand back first.
        let is_due = self.view.now % DECLINE_TICKS == 0 || group.is_suspect();
        let declines = is_due && group.raft.declines_leadership();
        if declines {
            if let Some(leader) = group.other_leader() {
                transport.send_to_replica(leader, Frame::Ineligible(id));
            }
        }
        let needs_publishing = has_work || group.ticks.activity == Activity::Awake;
        if group.is_checking {
            self.tick_checks(id, hosts, storage, transport);
            group = self.view.running.get_mut(&id)?;
        } else if group.ticks.has_near_timer && group.has_leader_work() {
            // The leader of a service may have to propose the command of a timer.
            self.touched.insert(id);
        }
        let may_sleep = has_work && !group.coalesces_ticks();
        let sleep_point = if may_sleep {
            self.scheduler.try_sleep(group, hosts)
        } else {
            None
        };
        Some(Ticked {
            unsaved: group.unsaved(),
            sleep_point,
            has_work: has_work && sleep_point.is_none(),
            needs_publishing,
        })
    }

    /// Passes a tick to the consistency checks of a group, and acts on the outcome.
    pub(super) fn tick_checks(
        &mut self,
        id: GroupId,
        hosts: &Liveness,
        storage: &mut Storage,
        transport: &mut Transport,
    ) {
        let Some(group) = self.view.running.get_mut(&id) else {
            return;
        };
        let clock = ClockSample::of(&self.view.settings, self.view.instant).clock;
        group.tick_checks(clock, id != FIRST_GROUP, hosts);
        // During a pause between its digests, a follower gathers results, and offers them
        // afterwards.
        let pause = group
            .checks
            .as_ref()
            .and_then(|checks| checks.pause_end(group.raft.current_tick()));
        if pause.is_some() {
            self.offer_results(id, transport);
        }
        self.act_on_checks(id, storage, transport);
    }

    /// Plans the next tick of a group after `tick`, and publishes its status if necessary.
    ///
    /// Returns true if the group is idle but has output. The caller must then collect this output
    /// at once, while the group is in the cache of the processor. The output of an awake group
    /// waits for the next round.
    pub(crate) fn end_tick(&mut self, id: GroupId, ticked: &Ticked, hosts: &Liveness) -> bool {
        let is_idle = self.plan_next_tick(id, hosts);
        if ticked.needs_publishing {
            self.publish(id);
        }
        if ticked.has_work && !is_idle {
            self.touched.insert(id);
        }
        ticked.has_work && is_idle
    }

    /// Lets a group that has finished its work go idle without waiting for its next tick, because
    /// it is in the cache of the processor now.
    pub(super) fn pause_ticks_at_once(&mut self, id: GroupId, hosts: &Liveness) {
        self.scheduler.served += 1;
        self.publish(id);
        self.plan_next_tick(id, hosts);
    }

    /// Schedules the next tick of a group. Returns true if the group is idle, and so skips at least
    /// the following tick or sleeps.
    pub(super) fn plan_next_tick(&mut self, id: GroupId, hosts: &Liveness) -> bool {
        let group = self.view.running.get_mut(&id);
        group.is_some_and(|it| self.scheduler.plan(it, hosts, self.view.now))
    }
}

/// Updates what a group knows about its disk, its leader and its apply lag. Returns whether its
/// state machine works, but is late.
fn tick_flow(group: &mut RunningGroup, storage: &Storage, transport: &mut Transport) -> bool {
    group.machine.apply_lag.tick(group.applied, group.handed);
    // The leader learns of a long apply lag at once, and is reminded regularly.
    let is_news =
        group.raft.eligibility.apply_lag_ticks.is_none() || group.machine.apply_lag.is_due();
    group.raft.set_apply_lag(group.has_long_apply_lag());
    group.raft.disks.is_working = storage.makes_progress();
    planted!(BusyDiskHangs => group.raft.disks.is_working = false);
    if let Some(leader) = group.other_leader() {
        // On a reliable connection, each loss is reported, so forwarded writes need no early retry.
        group.raft.writing.has_reliable_leader =
            group.raft.has_writes() && transport.is_reliable(transport.host_of(leader));
        if group.raft.eligibility.apply_lag_ticks.is_some() && is_news {
            transport.send_to_replica(leader, Frame::ApplyLag(group.id()));
        }
    }
    // A state machine that waits for the new group of a split is not at fault.
    if group.machine.apply_lag.has_become_late() && !group.awaits_child() {
        let waiting = group.committed().0.saturating_sub(group.applied.0);
        storage.event_log.record_with(
            LogLine::info("the state machine is slow").group(group.id()),
            &format_args!("{waiting} entries wait"),
        );
    }
    group.machine.apply_lag.is_late()
        && !group.is_machine_slow()
        && !group.is_machine_stuck()
        && !group.awaits_child()
}
