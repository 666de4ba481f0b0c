//! Which ticks a group needs.

use std::collections::VecDeque;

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

impl RunningGroup {
    /// Returns for how long the group needs no tick, or `None` if it needs the next one.
    pub(crate) fn tick_pause(&self, hosts: &Liveness) -> Option<TickPause> {
        let pause = if self.raft.is_asleep() {
            match self.checks.as_deref() {
                Some(checks) if self.is_checking => TickPause::Ticks(self.until_checks(checks)),
                Some(_) | None => TickPause::Sleep,
            }
        } else if self.activity == Activity::Idle || self.raft.is_member() {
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
        self.activity == Activity::Awake
            && !self.needs_tick
            && self.is_asleep_and_applied()
            && self.needs_nothing()
            && (!self.is_checking || self.is_settling() && !self.has_leader_work())
    }

    /// Returns whether the group can remain in its current activity. Returns false only for a
    /// sleeping group that needs ticks again, for example because it has a caller or a problem. For
    /// a group that does not sleep, the result is true.
    pub(crate) fn may_stay_asleep(&self) -> bool {
        let can_sleep = || self.raft.is_asleep() && self.needs_nothing();
        match self.activity {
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
        let has_callers =
            !(self.readers.is_empty() && self.transfers.is_empty() && self.verifying.is_empty());
        let has_failed = self.save_failure.is_some()
            || self.read_failure.is_some()
            || self.refusals.is_some()
            || self.evaluation_error().is_some()
            || self.has_bad_snapshot;
        let has_timer = |it: &Checks| self.is_leader() || it.timer_fault().is_some();
        let differs = |it: &Checks| it.differences().next().is_some();
        let is_alert = self.has_near_timer && self.checks.as_deref().is_some_and(has_timer)
            || self.is_checking && self.checks.as_deref().is_some_and(differs);
        let is_settled = !self.raft.is_removed() && !self.raft.declines_leadership();
        is_settled
            && !self.is_machine_stuck()
            && self.queries == 0
            && !(has_callers || has_failed || is_alert)
            && self.diverged.is_none()
    }

    /// Returns whether the group has skipped ticks a moment ago, and so probably gets no further
    /// work soon.
    pub(crate) fn has_just_woken(&self) -> bool {
        self.ticked - self.last_skipped <= WOKEN_TICKS
    }

    /// Frees the unused capacity of the queues and buffers. No waiting call is lost.
    pub(crate) fn free_buffers(&mut self) {
        self.raft.shrink_to_fit();
        self.waiting.reduce(VecDeque::shrink_to_fit);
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
        self.coalesces_until = Tick::START;
        self.ticked_with = self.last_entry().index;
        let checks = self.checks.as_ref();
        let now = self.raft.current_tick();
        if !(self.is_checking && checks.is_some_and(|it| it.is_gathering(now))) {
            self.free_buffers();
            self.readers.clear();
        }
    }

    /// Starts the clock of a group at this tick of the engine.
    pub(crate) const fn begin_at(&mut self, tick: Tick) {
        self.ticked = tick;
        self.last_skipped = tick;
    }

    /// Counts the ticks that the group has skipped, up to this tick of the engine. The Raft node
    /// does not get these ticks. They also do not count as time in which callers have waited or the
    /// state machine has hung.
    pub(crate) fn catch_up(&mut self, tick: Tick) {
        if tick > self.ticked {
            self.raft.skip(tick - self.ticked);
            self.last_skipped = tick;
            self.ticked = tick;
            self.served = self.raft.current_tick();
            self.progressed = self.raft.current_tick();
        }
    }

    /// Catches up with the skipped ticks, and begins this tick of the engine. Returns false if the
    /// group has had it already.
    pub(crate) fn begin_tick(&mut self, tick: Tick) -> bool {
        self.catch_up(tick.earlier_by(1));
        self.needs_tick = false;
        std::mem::replace(&mut self.ticked, tick) < tick
    }
}
