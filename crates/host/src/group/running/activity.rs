//! Which ticks a group needs.

use std::collections::VecDeque;
use std::num::NonZeroU64;

use almadia::LogIndex;

use super::RunningGroup;
use crate::clock::Tick;
use crate::membership::Liveness;
use crate::service::Checks;
use crate::tuning::WOKEN_TICKS;

/// The place of a group in the tick scheduler of the engine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Activity {
    /// The group gets every tick.
    Awake,
    /// The group gets some of the ticks.
    Idle,
    /// The Raft node sleeps. The group gets a tick only when it has to compare its results, which
    /// can take long.
    AsleepUntilCheck,
    /// The group gets no ticks.
    Asleep,
    /// The group gets no ticks until it has a slot to wake.
    QueuedToWake(WakeReason),
}

/// The reason why a group has to wake up. The first one is more urgent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum WakeReason {
    /// A caller waits.
    Callers,
    /// The group was opened, or a host has changed.
    Host,
}

/// The time for which a group needs no tick.
#[derive(Clone, Copy)]
pub(crate) enum TickPause {
    Ticks(u64),
    Sleep,
}

/// Which ticks of the engine a group has had, and which ones it gets.
#[derive(Debug)]
pub(in crate::group) struct TickState {
    /// The tick of the engine up to which the clock of the group has advanced.
    pub(super) ticked: Tick,
    /// The last tick of the engine that the group has not had.
    pub(super) last_skipped: Tick,
    /// The next tick of the engine that the group gets while it is [coalescing](super::coalescing)
    /// its ticks.
    pub(super) coalesces_until: Tick,
    /// The last entry in the log when the group has last had a tick, or has fallen asleep.
    pub(super) ticked_with: LogIndex,
    /// The tick for which the scheduler has last planned the group.
    pub(in crate::group) planned_tick: Tick,
    /// The times under which the scheduler has the group. The timers may have been postponed since.
    pub(in crate::group) planned_timers: [Option<NonZeroU64>; 2],
    pub(in crate::group) activity: Activity,
    /// Whether the host has woken the group for a reason that only a tick notices.
    pub(in crate::group) needs_tick: bool,
    /// Whether the next timer of a service can be due. Until then, the scheduler has it.
    pub(in crate::group) has_near_timer: bool,
}

impl TickState {
    /// Creates the state of a group that gets no ticks yet. `last` is the end of its log.
    pub(super) const fn new(last: LogIndex) -> Self {
        Self {
            ticked: Tick::START,
            last_skipped: Tick::START,
            coalesces_until: Tick::START,
            ticked_with: last,
            planned_tick: Tick::START,
            planned_timers: [None; 2],
            activity: Activity::Asleep,
            needs_tick: false,
            has_near_timer: false,
        }
    }
}

impl RunningGroup {
    /// Returns for how long the group needs no tick, or `None` if it needs the next one.
    pub(crate) fn tick_pause(&self, hosts: &Liveness) -> Option<TickPause> {
        let pause = if self.raft.is_asleep() {
            match self.checks.as_deref() {
                Some(checks) if self.is_checking => TickPause::Ticks(self.until_checks(checks)),
                Some(_) | None => TickPause::Sleep,
            }
        } else if self.ticks.activity == Activity::Idle || self.raft.is_member() {
            // The members cannot change while the group is idle, so they are checked only before.
            TickPause::Ticks(self.raft.tick_pause(hosts)?)
        } else {
            return None;
        };
        self.needs_nothing().then_some(pause)
    }

    /// Returns the number of ticks until the consistency checks of a sleeping group have work.
    fn until_checks(&self, checks: &Checks) -> u64 {
        let now = self.raft.current_tick();
        // A follower gathers results during a pause, and has to offer them for comparison at its
        // end.
        match checks.pause_end(now) {
            Some(end) if !self.is_leader() => end.saturating_since(now).max(1),
            Some(_) | None => checks.until_due(now),
        }
    }

    /// Returns whether the group is comparing its results by the single exchange of digests that
    /// follows falling asleep.
    pub(crate) fn is_settling(&self) -> bool {
        self.checks
            .as_ref()
            .is_some_and(|it| it.is_settling(self.raft.current_tick()))
    }

    /// Returns whether the next tick of this group would only let it go idle or sleep.
    pub(crate) fn is_done(&self) -> bool {
        self.ticks.activity == Activity::Awake
            && !self.ticks.needs_tick
            && self.is_asleep_and_applied()
            && self.needs_nothing()
            && (!self.is_checking || self.is_settling() && !self.has_leader_work())
    }

    /// Returns whether the group can remain in its current activity. Returns false only for a
    /// sleeping group that needs ticks again, for example because it has a caller or a problem. For
    /// a group that does not sleep, the result is true.
    pub(crate) fn may_stay_asleep(&self) -> bool {
        let can_sleep = || self.raft.is_asleep() && self.needs_nothing();
        match self.ticks.activity {
            Activity::Asleep => !self.is_checking && can_sleep(),
            Activity::AsleepUntilCheck => can_sleep(),
            Activity::Awake | Activity::Idle | Activity::QueuedToWake(_) => true,
        }
    }

    /// Returns whether the group sleeps, and has applied its whole log.
    pub(crate) fn is_asleep_and_applied(&self) -> bool {
        self.raft.is_asleep() && self.applied >= self.last_entry().index
    }

    /// Returns whether the group has no callers and no problems, and its state machine has no work.
    fn needs_nothing(&self) -> bool {
        self.applied >= self.handed.max(self.committed()) && self.is_trouble_free()
    }

    /// Returns whether the group has no problems, and no callers except those of writes.
    pub(super) fn is_trouble_free(&self) -> bool {
        let has_callers = !(self.calls.readers.is_empty()
            && self.calls.transfers.is_empty()
            && self.calls.verifying.is_empty());
        let has_failed = self.faults.save_failure.is_some()
            || self.faults.read_failure.is_some()
            || self.faults.refusals.is_some()
            || self.evaluation_error().is_some()
            || self.saving.has_bad_snapshot;
        let has_timer = |it: &Checks| self.is_leader() || it.timer_fault().is_some();
        let differs = |it: &Checks| it.differences().next().is_some();
        let is_alert = self.ticks.has_near_timer && self.checks.as_deref().is_some_and(has_timer)
            || self.is_checking && self.checks.as_deref().is_some_and(differs);
        let is_settled = !self.raft.is_removed() && !self.raft.declines_leadership();
        is_settled
            && !self.is_machine_stuck()
            && self.queries == 0
            && !(has_callers || has_failed || is_alert)
            && self.faults.diverged.is_none()
    }

    /// Returns whether the group has skipped ticks a moment ago, and so probably gets no further
    /// work soon.
    pub(crate) fn has_just_woken(&self) -> bool {
        self.ticks.ticked - self.ticks.last_skipped <= WOKEN_TICKS
    }

    /// Frees the unused capacity of the queues and buffers. No waiting call is lost.
    pub(crate) fn free_buffers(&mut self) {
        self.raft.shrink_to_fit();
        self.calls.deferred.reduce(VecDeque::shrink_to_fit);
        self.applier.callers.shrink_to_fit();
    }

    /// Frees the memory that a sleeping group does not need. This includes the state of the checks,
    /// if they have compared everything.
    pub(crate) fn fall_asleep(&mut self) {
        self.fall_asleep_keeping_checks();
        if let Some(checks) = &mut self.checks {
            checks.forget_if_done();
        }
    }

    /// Like `fall_asleep`, but keeps the state of the consistency checks. A group that is used
    /// again and again also keeps its buffers until its results are compared.
    pub(crate) fn fall_asleep_keeping_checks(&mut self) {
        // Only later entries can make the group coalesce its ticks again.
        self.ticks.coalesces_until = Tick::START;
        self.ticks.ticked_with = self.last_entry().index;
        let checks = self.checks.as_ref();
        let now = self.raft.current_tick();
        if !(self.is_checking && checks.is_some_and(|it| it.is_gathering(now))) {
            self.free_buffers();
            self.calls.readers.clear();
        }
    }

    /// Starts the clock of a group at this tick of the engine.
    pub(crate) const fn begin_at(&mut self, tick: Tick) {
        self.ticks.ticked = tick;
        self.ticks.last_skipped = tick;
    }

    /// Counts the ticks that the group has skipped, up to this tick of the engine. The Raft node
    /// does not get these ticks. They also do not count as time in which callers have waited or the
    /// state machine has hung.
    pub(crate) fn catch_up(&mut self, tick: Tick) {
        if tick > self.ticks.ticked {
            self.raft.skip(tick - self.ticks.ticked);
            self.ticks.last_skipped = tick;
            self.ticks.ticked = tick;
            self.calls.served = self.raft.current_tick();
            self.machine.progressed = self.raft.current_tick();
        }
    }

    /// Catches up with the skipped ticks, and begins this tick of the engine. Returns false if the
    /// group has had it already.
    pub(crate) fn begin_tick(&mut self, tick: Tick) -> bool {
        self.catch_up(tick.earlier_by(1));
        self.ticks.needs_tick = false;
        std::mem::replace(&mut self.ticks.ticked, tick) < tick
    }
}
