//! The time that the leader of a service gives to its commands, and the timers that become due.

use almadia::{Membership, NodeId};
use bytes::Bytes;

use super::versions::{KindVersion, Progress, Rise};
use super::{Checks, Moment};
use crate::machine::{Agenda, Stamp};
use crate::node::tuning::{FRESH_STANDING_TICKS, OVERDUE_TICKS};

/// The last agenda of a service. Other state machines need no memory for it.
#[derive(Default)]
pub(super) struct Schedule {
    agenda: Agenda,
    /// The time of a timer that is still due after commands, and the ticks of the first and the last of them.
    overdue: Option<(u64, u64, u64)>,
    /// Only a placed group has this.
    pub(super) kind: Option<KindVersion>,
    pub(super) rise: Option<Rise>,
    /// The last tick at which a host may have run a newer program.
    pub(super) newer_seen: u64,
}

/// A command that a leader has to add by itself.
pub(crate) struct Due {
    pub(crate) command: Bytes,
    /// The time of a timer that was due before the last command.
    pub(crate) overdue: Option<u64>,
}

impl Checks {
    pub(crate) fn agenda(&self) -> &Agenda {
        static EMPTY: Agenda = Agenda {
            time: 0,
            version: 0,
            passed: 0,
            timer: None,
            first_state: None,
        };
        self.schedule.as_ref().map_or(&EMPTY, |it| &it.agenda)
    }

    pub(crate) fn set_agenda(&mut self, agenda: Agenda, tick: u64) {
        if !self.is_service() {
            return;
        }
        let time = agenda.timer.as_ref().map(|it| it.0);
        let due = time.filter(|&it| it <= agenda.time);
        let schedule = self.schedule.get_or_insert_default();
        let same = schedule.overdue.filter(|it| Some(it.0) == due);
        let since = same.map_or(tick, |it| it.1);
        (schedule.overdue, schedule.agenda) = (due.map(|time| (time, since, tick)), agenda);
    }

    /// Returns what is wrong with the next timer.
    pub(crate) fn timer_fault(&self) -> Option<String> {
        let schedule = self.schedule.as_ref()?;
        match (&schedule.agenda.timer, schedule.overdue) {
            (Some((_, Err(error))), _) => Some(format!("the command of its timer is {error}")),
            (_, Some((_, first, last))) if last - first > OVERDUE_TICKS => {
                Some("its timer stays due, although the command was applied. That command must remove or postpone the timer".to_owned())
            }
            _ => None,
        }
    }

    /// Returns the latest time that the clocks of a majority have reached.
    pub(super) fn agreed_time(&self, members: &Membership, now: Moment) -> Option<u64> {
        let clock = |id: NodeId| match id == self.me {
            true => Some(now.clock),
            false => self.fresh(id, now.tick).map(|it| {
                let passed = now.instant.saturating_duration_since(it.received);
                it.clock.saturating_add(passed.as_millis() as u64)
            }),
        };
        let replicas = self.peers.keys().chain([&self.me]);
        let is_reached = |&time: &u64| members.has_quorum(|id| clock(id) >= Some(time));
        replicas
            .filter_map(|&id| clock(id))
            .filter(is_reached)
            .max()
    }

    pub(crate) const fn has_wrong_clock(&self, tick: u64) -> bool {
        self.is_service() && tick - self.clock_agreed > FRESH_STANDING_TICKS
    }

    /// Returns the stamp for the next entries of this leader. `None` if they have to wait for the standings of other replicas.
    /// `own` is needed only while the program [is ahead](Self::is_ahead).
    pub(crate) fn stamp(
        &mut self,
        members: &Membership,
        now: Moment,
        own: Option<Progress>,
    ) -> Option<Stamp> {
        let agreed = self.agreed_time(members, now)?;
        let time = now.clock.clamp(
            agreed.saturating_sub(self.max_offset),
            agreed.saturating_add(self.max_offset),
        );
        let version = match own {
            Some(own) => self.next_version(members, own, now.tick)?,
            None => self.agenda().version,
        };
        Some(Stamp {
            time,
            version,
            passed: 0,
        })
    }

    /// Returns the state that the log has to contain before any command.
    pub(crate) fn first_state(&self) -> Option<&Bytes> {
        self.agenda()
            .first_state
            .as_ref()
            .filter(|_| self.knows_versions)
    }

    /// Returns the command that a leader with this stamp has to append: a timer that is due, or one that only carries the stamp.
    pub(crate) fn duty(&self, stamp: Stamp) -> Option<Due> {
        let agenda = self.agenda();
        let (command, overdue) = match &agenda.timer {
            Some((time, Ok(command))) if *time <= stamp.time.max(agenda.time) => {
                (command, Some(*time).filter(|&it| it < agenda.time))
            }
            _ if stamp.version > agenda.version || self.first_state().is_some() => {
                (&self.rules.as_ref()?.stamp_command, None)
            }
            Some(_) | None => return None,
        };
        let command = command.clone();
        Some(Due { command, overdue })
    }
}
