//! The entries that move the [uptime](crate::Uptime) of a service while one of its timers waits for
//! that clock.
//!
//! Each timestamp has the time that its leader has counted since the last one, and a failover loses
//! the rest. So an idle leader regularly appends the command of the timer as a checkpoint. The
//! replicas ignore it until the timer is due.
//!
//! **Invariant:** while such a timer is pending, a leader counts at most twice the longest interval
//! between its checkpoints, until it has applied a further entry. So the uptime also stands still
//! while a leader is suspended or cannot commit.

use std::time::Duration;

use almadia::Term;

use super::Checks;
use crate::tuning::{CHECKPOINT_SHARE, CHECKPOINT_TICKS};

/// When a leader appends its next checkpoint. All ticks are those of the host.
pub(super) struct CheckpointPlan {
    /// The uptime and the timer for which the plan was made.
    made_for: (u64, u64),
    term: Term,
    /// The first tick with a timer in this term.
    since: u64,
    due: u64,
    max_unapplied: Duration,
}

impl Checks {
    /// Plans the next checkpoint after `set_schedule`, unless the last plan is still valid.
    pub(crate) fn plan_checkpoint(&mut self, term: Term, now: u64, tick: Duration) {
        let Some(service) = &mut self.service else {
            return;
        };
        let Some(&(end, _)) = service.schedule.uptime_timer.as_deref() else {
            service.checkpoint = None;
            return;
        };
        let made_for = (service.schedule.passed, end);
        let last = service.checkpoint.as_ref().filter(|it| it.term == term);
        if last.is_some_and(|it| it.made_for == made_for) {
            return;
        }
        let since = last.map_or(now, |it| it.since);
        let remaining = Duration::from_millis(end.saturating_sub(service.schedule.passed));
        let remaining = remaining.div_duration_f64(tick).ceil() as u32;
        let longest = (remaining / CHECKPOINT_SHARE).max(CHECKPOINT_TICKS);
        // A new leader begins with short intervals, because the next election can come soon.
        let interval = (now - since).clamp(CHECKPOINT_TICKS.into(), longest.into());
        planted!(UptimeWithoutCheckpoints => let interval = u64::MAX);
        service.checkpoint = Some(Box::new(CheckpointPlan {
            made_for,
            term,
            since,
            due: now + interval.min(remaining.into()),
            max_unapplied: tick.saturating_mul(2 * longest),
        }));
    }

    fn checkpoint_plan(&self) -> Option<&CheckpointPlan> {
        self.service.as_ref()?.checkpoint.as_deref()
    }

    /// Returns the tick of the next checkpoint, unless the timers are suspended.
    pub(super) fn next_checkpoint(&self) -> Option<u64> {
        let plan = self.checkpoint_plan()?;
        (!self.are_timers_suspended()).then_some(plan.due)
    }

    /// Returns how much time a leader may count until it has applied a further entry. There is no
    /// limit without a timer, because an idle group then has no entries.
    pub(crate) fn max_unapplied_time(&self) -> Option<Duration> {
        planted!(UptimeInStalls => return None);
        Some(self.checkpoint_plan()?.max_unapplied)
    }
}
