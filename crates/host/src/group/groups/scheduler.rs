//! Which groups get a tick.
//!
//! The engine does not look at a group whose Raft node sleeps, unless the group has callers,
//! problems, a near timer or results to compare. An idle group that cannot sleep gets only some of
//! the ticks.
//!
//! A group that has to wake up first waits in a queue for a slot, which limits how many groups wake
//! at once. The timer of a service is the time at which its leader has to propose a command by
//! itself.

use std::collections::BTreeSet;
use std::mem;
use std::num::NonZeroU64;

use almadia::{Membership, NodeId};

use super::waking::{WakeLimiter, WakeLoad};
use crate::clock::Tick;
use crate::group::running::{Activity, RunningGroup, TickPause, WakeReason};
use crate::log::GroupId;
use crate::membership::{FIRST_GROUP, HostId, Liveness};
use crate::service::{Checks, Clocks};
use crate::small::SortedMap;
use crate::transport::SleepPoint;

#[derive(Default)]
pub(super) struct TickScheduler {
    pub(super) awake: BTreeSet<GroupId>,
    /// The groups that skip ticks, by their next tick. Some of them may have woken up, have ended,
    /// or have got another tick.
    pub(super) idle: SortedMap<Tick, Vec<GroupId>>,
    pub(super) waking: WakeLimiter,
    /// The number of the groups that have gone idle right after their work. Each tick halves it.
    pub(super) served: usize,
    /// The timers of services that are not near yet, by their times on each clock of
    /// [`Clocks::horizons`].
    timers: [BTreeSet<(u64, GroupId)>; 2],
    /// The groups whose members are not [`Conditions::members`], and the placed groups that move or
    /// rely on other hosts.
    pub(super) with_unsettled_members: BTreeSet<GroupId>,
    pub(super) conditions: Conditions,
}

/// Whether this host should lead. Each change wakes all groups, because a sleeping leader would not
/// notice it.
#[derive(Clone, Copy, Default, PartialEq)]
pub(crate) enum HostHealth {
    Good,
    /// The host has a problem that can end soon, or that only some groups have to act on.
    #[default]
    Troubled,
    /// The log takes no entries, so each leader hands over.
    Blocked,
}

/// The facts about this host and its cluster to which all groups react.
#[derive(Default, PartialEq)]
pub(super) struct Conditions {
    pub(super) is_removed: bool,
    pub(super) health: HostHealth,
    pub(super) member_changes: u64,
    /// The members that each group on all hosts should have. `None` while the members change.
    pub(super) members: Option<Membership>,
    /// The hosts whose keepalives are watched.
    pub(super) hosts: Vec<HostId>,
    /// Whether the members are settled enough for groups to sleep.
    pub(super) can_sleep: bool,
}

impl TickScheduler {
    /// Returns the number of groups that may wake at a time, together with the number of awake
    /// groups.
    pub(super) fn load(&self, slots: usize) -> WakeLoad {
        let awake = self.awake.len();
        WakeLoad { slots, awake }
    }

    /// Wakes a group at once, and keeps it awake at least until its next tick.
    pub(super) fn wake(&mut self, group: &mut RunningGroup) {
        group.ticks.needs_tick = true;
        self.wake_for_work(group);
    }

    /// Wakes a group without a slot. Unlike after `wake`, it may go idle again before its next
    /// tick.
    fn wake_for_work(&mut self, group: &mut RunningGroup) {
        if mem::replace(&mut group.ticks.activity, Activity::Awake) != Activity::Awake {
            self.awake.insert(group.id());
        }
    }

    /// Records whether a timer of a service is near, which means not after the horizon of its clock.
    /// A later timer is stored for `take_timer`, unless the group has an earlier entry there. Many
    /// services postpone their timer with each command, which then changes nothing here.
    pub(super) fn set_timer(&mut self, group: &mut RunningGroup, clocks: &Clocks) {
        let times = group.service().map(Checks::timer_times).unwrap_or_default();
        let id = group.id();
        group.ticks.has_near_timer = false;
        for (clock, horizon) in clocks.horizons().into_iter().enumerate() {
            let planned = &mut group.ticks.planned_timers[clock];
            match times[clock] {
                Some(time) if time <= horizon => group.ticks.has_near_timer = true,
                Some(time) if planned.is_none_or(|it| time < it.get()) => {
                    if let Some(later) = mem::replace(planned, NonZeroU64::new(time)) {
                        self.timers[clock].remove(&(later.get(), id));
                    }
                    self.timers[clock].insert((time, id));
                }
                Some(_) | None => {}
            }
        }
    }

    fn remove_timers(&mut self, group: &RunningGroup) {
        for (timers, planned) in self.timers.iter_mut().zip(group.ticks.planned_timers) {
            if let Some(time) = planned {
                timers.remove(&(time.get(), group.id()));
            }
        }
    }

    /// Returns the time of the first planned timer on the wall clock.
    pub(super) fn next_timer(&self) -> Option<u64> {
        self.timers[Clocks::WALL].first().map(|&(time, _)| time)
    }

    /// Returns the next group whose planned timer has come near, and the clock of that timer.
    pub(super) fn take_timer(&mut self, clocks: &Clocks) -> Option<(GroupId, usize)> {
        let is_near = |&clock: &usize| {
            let first = self.timers[clock].first();
            first.is_some_and(|it| it.0 <= clocks.horizons()[clock])
        };
        let clock = (0..self.timers.len()).find(is_near)?;
        self.timers[clock].pop_first().map(|(_, id)| (id, clock))
    }

    /// Removes a group that has ended, and frees its slot. Its entries among the idle and the
    /// waiting groups are skipped later.
    pub(super) fn forget(&mut self, group: &RunningGroup) {
        let id = group.id();
        self.remove_timers(group);
        self.awake.remove(&id);
        self.with_unsettled_members.remove(&id);
        self.waking.end(id);
    }

    /// Queues a group to be woken, unless it is awake. `reason` selects the queue. A group that
    /// waits already only moves to a more urgent one.
    pub(super) fn queue_to_wake(&mut self, group: &mut RunningGroup, reason: WakeReason) {
        // Only a tick notices a change of the host, so the group must not go idle before it has had
        // one.
        group.ticks.needs_tick |= reason == WakeReason::Host;
        match group.ticks.activity {
            Activity::Awake => {}
            Activity::QueuedToWake(earlier) if earlier <= reason => {}
            Activity::QueuedToWake(_)
            | Activity::Idle
            | Activity::AsleepUntilCheck
            | Activity::Asleep => {
                group.ticks.activity = Activity::QueuedToWake(reason);
                self.waking.add(reason, group.id());
            }
        }
    }

    /// Records whether the members of a group are unsettled, so that it must not sleep. A group on
    /// all hosts needs the final members of the cluster. A placed one is unsettled while its
    /// members change, or if this host does not watch the keepalives of a voter.
    pub(super) fn update_unsettled(&mut self, group: &RunningGroup) {
        let raft = &group.raft;
        let own = group.raft.node().membership();
        let is_watched = |&it: &NodeId| self.conditions.hosts.contains(&HostId::of_node(it));
        let is_settled = if raft.is_placed() {
            raft.is_member()
                && raft.is_complete()
                && !own.is_joint()
                && own.incoming().iter().all(is_watched)
        } else {
            Some(own) == self.conditions.members.as_ref()
        };
        if is_settled {
            self.with_unsettled_members.remove(&group.id())
        } else {
            self.with_unsettled_members.insert(group.id())
        };
    }

    /// Returns whether the cluster and the members of a group permit its sleep. The first group
    /// never sleeps.
    pub(super) fn may_sleep(&self, id: GroupId) -> bool {
        id != FIRST_GROUP && self.conditions.can_sleep && !self.with_unsettled_members.contains(&id)
    }

    /// Lets the Raft node of a leader sleep, if nothing needs its ticks. Returns the term and the
    /// last index to announce to its followers.
    pub(super) fn try_sleep(
        &self,
        group: &mut RunningGroup,
        hosts: &Liveness,
    ) -> Option<SleepPoint> {
        let id = group.id();
        // A retaining leader keeps entries for a follower that catches up from a snapshot, and
        // paces them at each tick.
        if !self.may_sleep(id) || group.is_retaining() {
            return None;
        }
        group.raft.sleep_as_leader(hosts)
    }

    /// Runs after the output of a group was collected. Wakes an idle group that has got work. Frees
    /// its slot for the next group, unless its Raft node has unfinished work or its members are
    /// unsettled.
    pub(super) fn update_after_work(
        &mut self,
        group: &mut RunningGroup,
        hosts: &Liveness,
        slots: usize,
    ) {
        let stays = match group.ticks.activity {
            Activity::Awake => true,
            Activity::AsleepUntilCheck | Activity::Asleep => group.may_stay_asleep(),
            Activity::Idle | Activity::QueuedToWake(_) => group.tick_pause(hosts).is_some(),
        };
        if !stays {
            self.wake_for_work(group);
        }
        if !group.raft.is_occupied() && !self.with_unsettled_members.contains(&group.id()) {
            self.waking.end(group.id());
            if self.takes_buffers(group, slots) {
                group.free_buffers();
            }
        }
    }

    /// Returns whether a group without work has to free its buffers. On an overloaded host, most
    /// groups that have just woken only wait until they can sleep again.
    fn takes_buffers(&self, group: &RunningGroup, slots: usize) -> bool {
        self.load(slots).is_overloaded() && group.has_just_woken() && !group.coalesces_ticks()
    }

    /// Returns whether a group needs a Ready loop even without output, because it may have to wake
    /// up, to fall asleep, or to give up its slot or its buffers.
    pub(super) fn awaits_end_of_work(&self, group: &RunningGroup, slots: usize) -> bool {
        if group.ticks.activity != Activity::Awake || group.raft.is_asleep() {
            return true;
        }
        !group.raft.is_occupied()
            && (group.raft.has_woken_briefly()
                || self.waking.has_slot(group.id())
                || self.takes_buffers(group, slots))
    }

    /// Plans the next tick of a group, and lets it go idle or sleep if it has no work. Returns true
    /// in this case, and false if the group stays awake and gets every tick.
    pub(super) fn plan(&mut self, group: &mut RunningGroup, hosts: &Liveness, now: Tick) -> bool {
        let activity = match group.tick_pause(hosts) {
            None => {
                self.wake_for_work(group);
                return false;
            }
            Some(TickPause::Ticks(ticks)) => {
                // A group that gathers results is planned for the same tick after each write.
                if mem::replace(&mut group.ticks.planned_tick, now + ticks) != now + ticks {
                    self.idle.entry(now + ticks).or_default().push(group.id());
                }
                if group.raft.is_asleep() && group.is_settling() {
                    // The replicas still compare their results, so this frees only buffers.
                    // `fall_asleep` also drops the state of a finished comparison.
                    group.fall_asleep_keeping_checks();
                }
                if group.raft.is_asleep() {
                    Activity::AsleepUntilCheck
                } else {
                    Activity::Idle
                }
            }
            Some(TickPause::Sleep) => {
                group.fall_asleep();
                Activity::Asleep
            }
        };
        if mem::replace(&mut group.ticks.activity, activity) == Activity::Awake {
            self.awake.remove(&group.id());
        }
        true
    }

    /// Returns whether this scheduler contains the timer and the ticks that a group expects. This
    /// serves the check of the invariants.
    pub(super) fn is_planned(&self, group: &RunningGroup) -> bool {
        let times = group.service().map(Checks::timer_times).unwrap_or_default();
        let is_missing = |clock: usize| {
            let planned = group.ticks.planned_timers[clock].map(NonZeroU64::get);
            let planned = planned.filter(|&it| self.timers[clock].contains(&(it, group.id())));
            times[clock].is_some_and(|time| planned.is_none_or(|it| it > time))
        };
        if !group.ticks.has_near_timer && (0..times.len()).any(is_missing) {
            return false;
        }
        match group.ticks.activity {
            Activity::Awake => self.awake.contains(&group.id()),
            Activity::Idle | Activity::AsleepUntilCheck => {
                let planned = self.idle.get(&group.ticks.planned_tick);
                planned.is_some_and(|it| it.contains(&group.id()))
            }
            Activity::Asleep | Activity::QueuedToWake(_) => true,
        }
    }
}
