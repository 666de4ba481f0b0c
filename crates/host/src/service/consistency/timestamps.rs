//! The time that the leader of a service gives to its commands, and the timers that become due.
//!
//! All times are milliseconds, since 1970 or of the uptime.
//!
//! A leader takes its own clock, but stays within `max_clock_offset` of the latest time that a
//! majority has reached. It proposes the command of a due timer. Replicas apply this command only
//! if the timer is still due, so a duplicate has no effect.

use almadia::Membership;
use bytes::Bytes;

use super::versions::LeaderProgress;
use super::{Checks, ClockSample, Clocks};
use crate::clock::Tick;
use crate::machine::{ServiceSchedule, Timestamp};
use crate::tuning::OVERDUE_TICKS;

/// A command that a leader has to add by itself.
pub(crate) struct InternalCommand {
    pub(crate) command: Bytes,
    /// The time of a timer that was due before the last command.
    pub(crate) overdue: Option<u64>,
}

/// A timer that is still due after commands.
pub(super) struct Overdue {
    time: u64,
    /// The ticks of the first and of the last of these commands.
    first: Tick,
    last: Tick,
}

impl Checks {
    /// Returns the time, the version and the next timer of the service, as `set_schedule` has last
    /// stored them. Before that, all are empty.
    pub(crate) fn schedule(&self) -> &ServiceSchedule {
        static EMPTY: ServiceSchedule = ServiceSchedule {
            time: 0,
            version: 0,
            passed: 0,
            timer: None,
            uptime_timer: None,
            first_state: None,
        };
        self.service.as_ref().map_or(&EMPTY, |it| &it.schedule)
    }

    /// Stores the time, the version and the next timer of a service after applied commands. Tracks
    /// how long the same timer stays due, so that `timer_fault` can report it.
    pub(crate) fn set_schedule(&mut self, schedule: ServiceSchedule, tick: Tick) {
        if !self.is_service() {
            return;
        }
        let time = schedule.timer.as_ref().map(|&(time, _)| time);
        let uptime = schedule.uptime_timer.as_ref().map(|it| it.0);
        let due = time.filter(|&time| time <= schedule.time);
        let due = due.or(uptime.filter(|&it| it <= schedule.passed));
        let service = self.service.get_or_insert_default();
        let same_timer = service
            .overdue
            .as_ref()
            .filter(|overdue| Some(overdue.time) == due);
        let first = same_timer.map_or(tick, |overdue| overdue.first);
        service.overdue = due.map(|time| {
            Box::new(Overdue {
                time,
                first,
                last: tick,
            })
        });
        service.schedule = schedule;
    }

    /// Suspends or resumes the timers of a service. They are suspended while the group is inert.
    pub(crate) fn suspend_timers(&mut self, suspends: bool) {
        if self.is_service() && suspends != self.are_timers_suspended() {
            let service = self.service.get_or_insert_default();
            service.are_timers_suspended = suspends;
            service.overdue = None;
        }
    }

    pub(super) fn are_timers_suspended(&self) -> bool {
        self.service
            .as_ref()
            .is_some_and(|it| it.are_timers_suspended)
    }

    /// Returns the time and the command of the next timer, unless timers are suspended.
    fn active_timer(&self) -> Option<&(u64, Result<Bytes, String>)> {
        if self.are_timers_suspended() {
            return None;
        }
        self.schedule().timer.as_ref()
    }

    /// Returns what is wrong with the next timer: its command cannot be encoded, or it has stayed
    /// due for more than `OVERDUE_TICKS` despite applied commands.
    pub(crate) fn timer_fault(&self) -> Option<String> {
        let service = self
            .service
            .as_ref()
            .filter(|it| !it.are_timers_suspended)?;
        let schedule = &service.schedule;
        let mut timers = schedule
            .timer
            .iter()
            .chain(schedule.uptime_timer.as_deref());
        let error = timers.find_map(|it| it.1.as_ref().err());
        match (error, service.overdue.as_deref()) {
            (Some(error), _) => Some(format!("the command of its timer is {error}")),
            (_, Some(it)) if it.last - it.first > OVERDUE_TICKS => {
                Some("its timer stays due, although the command was applied. That command must remove or postpone the timer".to_owned())
            }
            _ => None,
        }
    }

    /// Returns the time of the next timer in milliseconds since 1970, or `None` if there is none or
    /// timers are suspended. Returns 0 if the timer is already due or its command cannot be
    /// encoded, so that the host handles it at once.
    fn timer_time(&self) -> Option<u64> {
        let (time, command) = self.active_timer()?;
        let needs_attention = command.is_err() || *time <= self.schedule().time;
        Some(if needs_attention { 0 } else { *time })
    }

    /// Returns when a leader has to append the commands of the two timers, on the clocks of
    /// [`Clocks::horizons`].
    pub(crate) fn timer_times(&self) -> [Option<u64>; 2] {
        [self.timer_time(), self.next_checkpoint()]
    }

    /// Returns whether the last call of `next_timestamp` has failed, because keepalives have not
    /// brought the clocks of a majority.
    pub(super) fn lacks_clocks(&self) -> bool {
        self.service.as_ref().is_some_and(|it| it.lacks_clocks)
    }

    /// Returns whether a leader has work even without a caller. It may still wait for the clocks of
    /// a majority, have to store the initial state, or be able to raise the version.
    pub(crate) fn has_leader_work(&self) -> bool {
        self.lacks_clocks() || self.first_state().is_some() || self.may_rise()
    }

    /// Stops waiting for the clocks of the other hosts, because this replica no longer leads.
    pub(crate) fn stop_timestamping(&mut self) {
        if let Some(service) = &mut self.service {
            service.lacks_clocks = false;
        }
    }

    /// Returns the timestamp for the next entries of this leader, or `None` if they have to wait
    /// for the clocks or the reports of others. Records whether clocks are missing, so that the
    /// reports ask for them. Pass `own` only while the program has a higher version than the group,
    /// which may then rise.
    pub(crate) fn next_timestamp(
        &mut self,
        members: &Membership,
        (clocks, now, tick): (&Clocks, ClockSample, Tick),
        own: Option<LeaderProgress>,
    ) -> Option<Timestamp> {
        let time = clocks.time(members, self.me, now);
        self.service.get_or_insert_default().lacks_clocks = time.is_none();
        let time = time?;
        let version = match own {
            Some(own) => self.next_version(members, own, clocks, tick)?,
            None => self.schedule().version,
        };
        Some(Timestamp {
            time,
            version,
            ..Timestamp::default()
        })
    }

    /// Returns the encoded initial state of the service, until the log contains it. It has to
    /// precede any command.
    pub(crate) fn first_state(&self) -> Option<&Bytes> {
        self.schedule().first_state.as_ref()
    }

    /// Returns the command that a leader with this timestamp has to append: a timer that is due, a
    /// checkpoint, or one that only carries the timestamp. The latter has no effect of its own, and
    /// is needed to raise the version or to store the initial state.
    pub(crate) fn due_command(
        &self,
        timestamp: Timestamp,
        clocks: &Clocks,
    ) -> Option<InternalCommand> {
        let schedule = self.schedule();
        let needs_checkpoint = self
            .next_checkpoint()
            .is_some_and(|it| it <= clocks.ticks());
        let (command, overdue) = match (self.active_timer(), schedule.uptime_timer.as_deref()) {
            (Some((time, Ok(command))), _) if *time <= timestamp.time.max(schedule.time) => {
                (command, (*time < schedule.time).then_some(*time))
            }
            (_, Some((time, Ok(command)))) if needs_checkpoint => {
                (command, (*time < schedule.passed).then_some(*time))
            }
            _ if timestamp.version > schedule.version || self.first_state().is_some() => {
                (&self.hooks.as_ref()?.noop_command, None)
            }
            _ => return None,
        };
        let command = command.clone();
        Some(InternalCommand { command, overdue })
    }
}
