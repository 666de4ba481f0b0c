//! What a host knows about the clocks of the others. All its services share this, so an idle one
//! needs no messages.
//!
//! A clock arrives with each keepalive, and in the reports of services.
//!
//! The time of a group never goes back, so a clock that is ahead does lasting harm. The voters of a
//! group can be a small part of the cluster. So their time is also limited by the clocks of all
//! members that this host hears.
//!
//! Two cases remain. Late clocks on the only running majority, or on half of the members that are
//! heard, delay the time. It later jumps ahead, so timers from this period fire early. And hosts
//! with wrong clocks that hear too few others can still move the time of their groups ahead. The
//! status reports both.

use std::time::{Duration, Instant};

use almadia::{Membership, NodeId};
use litemap::LiteMap;

use crate::membership::{HostId, ReplicaId, known_host};
use crate::settings::Settings;
use crate::tuning::{AHEAD_MILLISECONDS, FIRST_CLOCKS_TICKS, FRESH_REPORT_TICKS};

struct ClockReading {
    /// The milliseconds since 1970.
    clock: u64,
    received: Instant,
    age_ticks: u64,
}

impl ClockReading {
    /// Estimates the time on the other host's clock at `now`, in milliseconds since 1970.
    fn at(&self, now: Instant) -> u64 {
        let passed = now.saturating_duration_since(self.received);
        self.clock.saturating_add(passed.as_millis() as u64)
    }
}

/// The clocks of this host at one moment.
#[derive(Clone, Copy)]
pub(crate) struct ClockSample {
    pub(crate) instant: Instant,
    /// The milliseconds since 1970.
    pub(crate) clock: u64,
}

impl ClockSample {
    pub(crate) fn of(settings: &Settings, instant: Instant) -> Self {
        let clock = (settings.clock.0)(instant);
        Self { instant, clock }
    }
}

pub(crate) struct Clocks {
    others: LiteMap<HostId, ClockReading>,
    /// The other members of the cluster, including the learners.
    members: Vec<HostId>,
    /// The latest time that most of the heard members, including this one, had reached at the last
    /// tick. `None` if it hears no other.
    common: Option<ClockReading>,
    ticks: u64,
    /// In milliseconds.
    max_offset: u64,
    /// The number of ticks for which the own clock has differed from those of a majority.
    wrong_ticks: u64,
    /// No leader on this host gives its commands a later time than this, until the next tick.
    horizon: u64,
}

impl Clocks {
    pub(crate) fn new(max_offset: Duration) -> Self {
        Self {
            others: LiteMap::new(),
            max_offset: max_offset.as_millis().try_into().unwrap_or(u64::MAX),
            members: Vec::new(),
            common: None,
            ticks: 0,
            wrong_ticks: 0,
            horizon: 0,
        }
    }

    /// Records the wall clock that a host has sent, in milliseconds since 1970.
    pub(crate) fn note(&mut self, host: HostId, clock: u64, received: Instant) {
        let reading = ClockReading {
            clock,
            received,
            age_ticks: 0,
        };
        self.others.insert(host, reading);
    }

    fn reading(&self, replica: NodeId) -> Option<&ClockReading> {
        self.reading_of(ReplicaId::of(replica))
    }

    /// Returns the last clock reading of the host of a replica.
    fn reading_of(&self, replica: ReplicaId) -> Option<&ClockReading> {
        // The id of a replica contains that of its host. In a cluster that was founded with larger
        // ids, the whole id names the host.
        let host = known_host(replica, |it| self.others.contains_key(it));
        self.others.get(&host)
    }

    /// Returns by how many seconds the clock of a host is ahead of the own one, or `None` without a
    /// recent reading. The network delay lowers the result.
    pub(crate) fn offset_seconds(&self, host: HostId, now: ClockSample) -> Option<f64> {
        Some((self.reading_of(host.member())?.at(now.instant) as f64 - now.clock as f64) / 1000.0)
    }

    /// Returns whether the host of a replica has recently sent its clock.
    pub(super) fn knows(&self, replica: NodeId) -> bool {
        self.reading(replica).is_some()
    }

    /// Returns the latest time that the clocks of a majority have reached.
    fn agreed_time(&self, members: &Membership, me: NodeId, now: ClockSample) -> Option<u64> {
        let clock = |id: NodeId| {
            if id == me {
                Some(now.clock)
            } else {
                self.reading(id).map(|reading| reading.at(now.instant))
            }
        };
        let voters = members.incoming().iter().chain(members.outgoing());
        let is_reached = |&time: &u64| members.has_quorum(|id| clock(id) >= Some(time));
        voters.filter_map(|&id| clock(id)).filter(is_reached).max()
    }

    /// Returns the time for the commands of the leader `me`. `None` if it knows too few clocks.
    /// This is the time of the voters, but at most `max_offset` ahead of the time that most hosts
    /// of the cluster have reached.
    pub(super) fn time(&self, members: &Membership, me: NodeId, now: ClockSample) -> Option<u64> {
        let time = self.time_of_voters(members, me, now)?;
        planted!(ServiceGroupClocks => return Some(time));
        let reached = if self.ticks < FIRST_CLOCKS_TICKS {
            // The other members may run, although they were not heard yet.
            self.reached_by(|_| self.members.len().div_ceil(2) + 1, now)?
        } else {
            self.common
                .as_ref()
                .map_or(time, |common| common.at(now.instant))
        };
        Some(time.min(reached.saturating_add(self.max_offset)))
    }

    /// Returns the latest time that a certain number of hosts have reached on their clocks, in
    /// milliseconds since 1970. `needed` receives the number of known clocks, including the own
    /// one, and returns that number of hosts. Returns `None` if fewer clocks are known.
    fn reached_by(&self, needed: impl Fn(usize) -> usize, now: ClockSample) -> Option<u64> {
        let heard = self.members.iter().filter_map(|it| self.others.get(it));
        let mut clocks = Vec::from_iter(heard.map(|it| it.at(now.instant)).chain([now.clock]));
        clocks.sort_unstable();
        clocks.iter().copied().nth_back(needed(clocks.len()) - 1)
    }

    /// Returns the own clock, limited to within `max_offset` of the latest time that a majority of
    /// the voters has reached. Returns `None` if the clocks of a majority are unknown.
    fn time_of_voters(&self, members: &Membership, me: NodeId, now: ClockSample) -> Option<u64> {
        let is_close =
            |it: &ClockReading| it.at(now.instant).abs_diff(now.clock) <= self.max_offset;
        if members.has_quorum(|id| id == me || self.reading(id).is_some_and(is_close)) {
            // Majorities overlap, so the agreed time is close too.
            return Some(now.clock);
        }
        let agreed = self.agreed_time(members, me, now)?;
        Some(now.clock.clamp(
            agreed.saturating_sub(self.max_offset),
            agreed.saturating_add(self.max_offset),
        ))
    }

    /// Replaces the list of the other members. `cluster` contains the membership of the first
    /// group, and the id of this host.
    pub(crate) fn set_members(&mut self, cluster: Option<(&Membership, NodeId)>) {
        self.members.clear();
        if let Some((members, me)) = cluster {
            self.members.extend(
                members
                    .members()
                    .into_iter()
                    .filter(|&it| it != me)
                    .map(HostId::of_member),
            );
        }
    }

    /// Drops old readings. Then computes the time that most members have reached, whether the own
    /// clock is wrong, and the horizon for timers. `cluster` is as in `set_members`.
    pub(crate) fn tick(&mut self, cluster: Option<(&Membership, NodeId)>, now: ClockSample) {
        for (_, reading) in self.others.iter_mut() {
            reading.age_ticks += 1;
        }
        self.others
            .retain(|_, it| it.age_ticks <= FRESH_REPORT_TICKS);
        self.ticks += 1;
        self.set_members(cluster);
        let hears_others = self.members.iter().any(|it| self.others.contains_key(it));
        let common = if hears_others {
            self.reached_by(|known| known / 2 + 1, now)
        } else {
            None
        };
        self.common = common.map(|clock| ClockReading {
            clock,
            received: now.instant,
            age_ticks: 0,
        });
        let time = cluster.and_then(|(members, me)| self.time(members, me, now));
        let is_own_corrected = time.is_some_and(|time| time != now.clock);
        self.wrong_ticks = if is_own_corrected {
            self.wrong_ticks + 1
        } else {
            0
        };
        // A majority that is ahead of this host has at least two other hosts.
        let mut others = Vec::from_iter(self.others.values().map(|it| it.at(now.instant)));
        others.sort_unstable();
        let second = others.iter().nth_back(1);
        self.horizon = second.map_or(now.clock, |it| {
            it.saturating_sub(self.max_offset).max(now.clock)
        });
    }

    /// Lets the horizon follow the own clock between two ticks.
    pub(crate) fn advance_horizon(&mut self, now: ClockSample) {
        self.horizon = self.horizon.max(now.clock);
    }

    /// Returns whether the clock of this host has been too far from those of a majority for more
    /// than `FRESH_REPORT_TICKS`.
    pub(crate) const fn is_own_wrong(&self) -> bool {
        self.wrong_ticks > FRESH_REPORT_TICKS
    }

    /// Returns by how many milliseconds `time`, the time of a group, is ahead of `horizon`, the
    /// latest time that a leader on this host would assign. Returns `None` if the allowed offsets
    /// between clocks can explain the lead. Also returns `None` while the own clock differs from
    /// those of a majority, because it is then no reference.
    pub(crate) fn lead_of(&self, time: u64) -> Option<u64> {
        let tolerance = self
            .max_offset
            .saturating_mul(2)
            .saturating_add(AHEAD_MILLISECONDS);
        time.checked_sub(self.horizon)
            .filter(|&it| it > tolerance && self.wrong_ticks == 0)
    }

    /// Returns the time up to which timers can be due.
    pub(crate) const fn horizon(&self) -> u64 {
        self.horizon
    }

    /// Returns the number of the ticks since the start of this host.
    pub(crate) const fn ticks(&self) -> u64 {
        self.ticks
    }

    /// The position of the wall clock among the [`horizons`](Self::horizons).
    pub(crate) const WALL: usize = 0;

    /// Returns the readings of the two clocks on which the commands of timers are planned: the wall
    /// clock, and the ticks.
    pub(crate) const fn horizons(&self) -> [u64; 2] {
        [self.horizon, self.ticks]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timers_come_near_with_a_majority_but_not_with_one_wrong_clock() {
        let (mut clocks, instant) = (Clocks::new(Duration::from_millis(10)), Instant::now());
        for (host, horizon) in [(2, 100), (3, 990)] {
            clocks.note(HostId(host), 1000, instant);
            clocks.tick(
                None,
                ClockSample {
                    instant,
                    clock: 100,
                },
            );
            assert_eq!(clocks.horizon(), horizon);
        }
    }
}
