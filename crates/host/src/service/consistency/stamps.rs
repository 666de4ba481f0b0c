//! The time and the version that the leader of a service gives to its commands, and the timers that become due.

use almadia::{Membership, NodeId};
use bytes::Bytes;

use super::{Checks, Moment};
use crate::machine::{Agenda, Stamp};
use crate::node::tuning::{ELECTION_TICKS, FRESH_STANDING_TICKS, OVERDUE_TICKS};

/// The last agenda of a service. Other state machines need no memory for it.
#[derive(Default)]
pub(super) struct Schedule {
    agenda: Agenda,
    /// The time of a timer that is still due after commands, and the ticks of the first and the last of them.
    overdue: Option<(u64, u64, u64)>,
}

impl Checks {
    pub(crate) fn agenda(&self) -> &Agenda {
        static EMPTY: Agenda = Agenda {
            time: 0,
            version: 0,
            passed: 0,
            timer: None,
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
    pub(crate) fn stamp(&self, members: &Membership, now: Moment) -> Option<Stamp> {
        let agreed = self.agreed_time(members, now)?;
        let time = now.clock.clamp(
            agreed.saturating_sub(self.max_offset),
            agreed.saturating_add(self.max_offset),
        );
        let mut version = self.agenda().version;
        if version < self.version() {
            let of = |id: NodeId| match id == self.me {
                true => Some(self.version()),
                false => self.fresh(id, now.tick).map(|it| it.version),
            };
            match members.members().into_iter().map(of).min().flatten() {
                Some(_) if planted!(ServiceEarlyVersion) => version = self.version(),
                Some(lowest) => version = lowest.min(self.version()).max(version),
                // The first commands of a new group should have the version of its programs.
                None if now.tick < ELECTION_TICKS / 2 => return None,
                None => {}
            }
        }
        Some(Stamp {
            time,
            version,
            passed: 0,
        })
    }

    /// Returns the command that a leader with this stamp has to append: a timer that is due, or the rise of the version.
    pub(crate) fn duty(&self, stamp: Stamp) -> Option<&Bytes> {
        let now = stamp.time.max(self.agenda().time);
        match &self.agenda().timer {
            Some((time, Ok(command))) if *time <= now => Some(command),
            _ if stamp.version > self.agenda().version => Some(&self.rules.as_ref()?.stamp_command),
            Some(_) | None => None,
        }
    }
}
