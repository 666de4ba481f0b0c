//! The backoff for flapping hosts.
//!
//! Each failure of a leader makes the callers of its groups wait for an election. So a host that
//! has failed repeatedly is on probation: no leader moves to it by itself until it has worked for a
//! time that doubles with each further failure. The first failure and planned restarts are free.
//!
//! Each host judges the others, because a host cannot see its own crashes and outages. It informs a
//! host on probation, whose keepalives then hold back all other leaders too. A probation only
//! postpones voluntary transfers, so neither safety nor elections depend on it.

use serde::{Deserialize, Serialize};

use super::ids::HostId;
use crate::clock::Tick;
use crate::small::SortedMap;
use crate::tuning::{FAILURE_MEMORY_TICKS, FIRST_PROBATION_TICKS};

/// What this host knows about another one at a tick.
#[derive(Clone, Copy)]
pub(crate) struct HostObservation {
    /// The number of its starts.
    pub(crate) starts: u32,
    /// The number of ticks since its last message.
    pub(crate) silence: u64,
    pub(crate) is_lost: bool,
    /// Whether it reports that it cannot lead, because it stops or its disk does not work.
    pub(crate) is_unable: bool,
    /// Whether it reports a full disk.
    pub(crate) is_full: bool,
    /// Whether the observer hears no majority, and so may be the one that has failed.
    pub(crate) is_observer_isolated: bool,
}

/// A probation that has not ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Probation {
    pub(crate) failures: u32,
    pub(crate) ticks_left: u64,
}

/// A time in which a host is silent, restarts, or cannot lead.
#[derive(Clone, Copy, Debug)]
struct Outage {
    /// The last tick with a sign of it.
    last_seen: Tick,
    /// Whether it has begun with a report of the host itself.
    is_announced: bool,
    has_restarted: bool,
    was_observer_isolated: bool,
}

impl Outage {
    /// A planned restart is announced too, but only a restart ends it.
    const fn is_failure(self) -> bool {
        let is_planned = self.is_announced && self.has_restarted;
        !is_planned && !self.was_observer_isolated
    }
}

#[derive(Clone, Debug, Default)]
struct TrackRecord {
    starts: u32,
    outage: Option<Outage>,
    failures: u32,
    /// The tick at which the last failure has ended.
    recovered: Tick,
    /// The end of a probation that is running.
    probation_end: Option<Tick>,
}

/// The recent failures of the other members, and the probation of this host.
#[derive(Clone, Debug, Default)]
pub(crate) struct Probations {
    others: SortedMap<HostId, TrackRecord>,
    /// The failures that another host has counted for this one, and the end of that probation.
    own: Option<(u32, Tick)>,
}

/// Returns the length of the probation after this number of failures, without the upper limit.
fn probation_ticks(failures: u32) -> Option<u64> {
    let doublings = failures.checked_sub(2)?;
    Some(FIRST_PROBATION_TICKS.saturating_mul(2u64.saturating_pow(doublings)))
}

impl TrackRecord {
    /// Follows the current outage, and returns it when it has ended.
    fn follow_outage(&mut self, seen: HostObservation, now: Tick) -> Option<Outage> {
        let has_restarted = seen.starts != self.starts;
        self.starts = seen.starts;
        if !has_restarted && !seen.is_lost && !seen.is_unable {
            // The handshake of a restarted host can come long before its first message.
            return self.outage.take_if(|it| seen.silence <= now - it.last_seen);
        }
        let outage = self.outage.get_or_insert(Outage {
            last_seen: now,
            is_announced: seen.is_unable,
            has_restarted: false,
            was_observer_isolated: false,
        });
        outage.last_seen = now;
        outage.has_restarted |= has_restarted;
        // A restart with a full disk is a symptom, and not a plan.
        outage.is_announced &= !seen.is_full;
        outage.was_observer_isolated |= seen.is_lost && seen.is_observer_isolated;
        None
    }
}

impl Probations {
    /// Judges another member. Call this at each tick. `max_ticks` limits the length of a probation.
    /// Returns whether the host may have leaders again from now on.
    pub(crate) fn observe(
        &mut self,
        host: HostId,
        seen: HostObservation,
        max_ticks: u64,
        now: Tick,
    ) -> bool {
        // A host that has not worked since the start of this one has not failed either.
        let was_heard = seen.silence < now.since_start() && !seen.is_lost;
        if !self.others.contains_key(&host) && (!was_heard || seen.is_unable) {
            return false;
        }
        let was_held_back = self.holds_back(host);
        let record = self.others.entry(host).or_insert(TrackRecord {
            starts: seen.starts,
            ..TrackRecord::default()
        });
        let ended = record.follow_outage(seen, now);
        if ended.is_some_and(Outage::is_failure) {
            record.failures = record.failures.saturating_add(1);
            record.recovered = now;
            let ticks = probation_ticks(record.failures);
            record.probation_end = ticks.map(|it| now + it.min(max_ticks));
        }
        record.probation_end.take_if(|end| now >= *end);
        if record.outage.is_none() && now - record.recovered >= FAILURE_MEMORY_TICKS {
            record.failures = 0;
        }
        was_held_back && !self.holds_back(host)
    }

    /// Forgets the hosts that are no longer members, and the own probation if it is over.
    pub(crate) fn expire(&mut self, members: &[HostId], now: Tick) {
        self.others.retain(|host, _| members.contains(host));
        self.own.take_if(|(_, end)| now >= *end);
    }

    /// Returns whether no leader may move to another host. A further failure counts before it has
    /// ended, because a leader could otherwise act on the first message of the host.
    pub(crate) fn holds_back(&self, host: HostId) -> bool {
        self.others.get(&host).is_some_and(|record| {
            let fails_again = record.failures > 0 && record.outage.is_some_and(Outage::is_failure);
            fails_again || record.probation_end.is_some()
        })
    }

    /// Returns the other hosts that work, and are on probation.
    pub(crate) fn others(&self, now: Tick) -> impl Iterator<Item = (HostId, Probation)> {
        self.others.iter().filter_map(move |(&host, record)| {
            let end = record.probation_end.filter(|_| record.outage.is_none())?;
            let probation = Probation {
                failures: record.failures,
                ticks_left: end.saturating_since(now),
            };
            Some((host, probation))
        })
    }

    /// Records that another host has put this one on probation. The latest end counts.
    pub(crate) fn note_own(&mut self, probation: Probation, max_ticks: u64, now: Tick) {
        let end = now + probation.ticks_left.min(max_ticks);
        if self.own.is_none_or(|(_, known)| known < end) {
            self.own = Some((probation.failures, end));
        }
    }

    pub(crate) fn own(&self, now: Tick) -> Option<Probation> {
        self.own.map(|(failures, end)| Probation {
            failures,
            ticks_left: end.saturating_since(now),
        })
    }

    pub(crate) const fn has_own(&self) -> bool {
        self.own.is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOST: HostId = HostId(7);
    const MAX_TICKS: u64 = 4 * FIRST_PROBATION_TICKS;
    const WORKING: HostObservation = HostObservation {
        starts: 0,
        silence: 1,
        is_lost: false,
        is_unable: false,
        is_full: false,
        is_observer_isolated: false,
    };
    const LOST: HostObservation = HostObservation {
        silence: 20,
        is_lost: true,
        ..WORKING
    };
    const UNABLE: HostObservation = HostObservation {
        is_unable: true,
        ..WORKING
    };

    #[derive(Default)]
    struct Observer {
        probations: Probations,
        now: Tick,
        starts: u32,
    }

    impl Observer {
        fn see(&mut self, mut seen: HostObservation, ticks: u64) {
            seen.starts = self.starts;
            for _ in 0..ticks {
                self.now += 1;
                self.probations.observe(HOST, seen, MAX_TICKS, self.now);
            }
        }

        /// Returns the length of the probation that follows an outage.
        fn after(&mut self, outage: impl Fn(&mut Self)) -> u64 {
            self.see(WORKING, 5);
            outage(self);
            self.see(WORKING, 1);
            let probation = self.probations.others(self.now).next();
            probation.map_or(0, |(_, it)| it.ticks_left / FIRST_PROBATION_TICKS)
        }

        fn restart(&mut self) {
            self.starts += 1;
            self.see(WORKING, 1);
        }
    }

    #[test]
    fn each_kind_of_failure_doubles_the_probation_up_to_a_limit() {
        let failures: [fn(&mut Observer); 5] = [
            |it| {
                let full = HostObservation {
                    is_full: true,
                    ..UNABLE
                };
                it.see(full, 3);
                it.restart();
            },
            |it| it.see(LOST, 30),
            |it| it.see(UNABLE, 30),
            Observer::restart,
            |it| {
                it.see(LOST, 30);
                it.restart();
            },
        ];
        for failure in failures {
            let mut observer = Observer::default();
            assert_eq!([(); 5].map(|()| observer.after(failure)), [0, 1, 2, 4, 4]);
            observer.see(WORKING, FAILURE_MEMORY_TICKS);
            assert_eq!(observer.after(failure), 0);
        }
    }

    #[test]
    fn planned_restarts_and_the_outages_of_the_observer_are_no_failures() {
        let outages: [fn(&mut Observer); 2] = [
            |it| {
                it.see(UNABLE, 3);
                it.see(LOST, 30);
                it.restart();
            },
            |it| {
                let isolated = HostObservation {
                    is_observer_isolated: true,
                    ..LOST
                };
                it.see(LOST, 3);
                it.see(isolated, 30);
            },
        ];
        for outage in outages {
            let mut observer = Observer::default();
            assert_eq!([(); 5].map(|()| observer.after(outage)), [0; 5]);
        }
    }
}
