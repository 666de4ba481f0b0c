//! Which hosts and moves make progress, and where replicas have failed. The planner, the report and
//! the status share this judgement.
//!
//! Each host judges for itself, from the keepalives of the others and from its copy of the catalog.
//! The result can be wrong, so safety never depends on it. A single replica is judged by its own
//! host, which [reports](super::catalog::GroupChange::Broken) it to the catalog.

use std::collections::BTreeSet;

use super::catalog::Catalog;
use super::record::Record;
use crate::clock::Tick;
use crate::log::GroupId;
use crate::membership::{HostId, PartialPartitions, ReplicaId};
use crate::small::SortedMap;
use crate::tuning::{ELECTION_TICKS, MAX_BACKOFF_DOUBLINGS, MAX_RESTARTS, STABLE_RUN_TICKS};

#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct PlacementHealth {
    /// The members of which this host knows whether they run. After its start, that takes a message
    /// from each one, or an election timeout.
    pub(super) judged: BTreeSet<HostId>,
    /// The members that have been silent for an election timeout, and for the time after which they
    /// are repaired.
    pub(crate) silent: BTreeSet<HostId>,
    pub(crate) lost: BTreeSet<HostId>,
    /// The members that store nothing, do not follow the catalog, keep restarting, or are about to
    /// stop.
    pub(crate) ineligible: BTreeSet<HostId>,
    pub(crate) partitions: PartialPartitions,
    /// The ineligible members that have been so for an election timeout, and for the time after
    /// which they are repaired.
    pub(super) unhealthy: BTreeSet<HostId>,
    pub(super) given_up: BTreeSet<HostId>,
    /// The groups whose moves have already taken the time after which replicas are repaired.
    pub(super) overdue: BTreeSet<GroupId>,
    /// The hosts on which a replica has failed recently. They receive replicas only if no other
    /// host can.
    pub(super) avoided: BTreeSet<HostId>,
    /// The groups that have failed repeatedly on one of these hosts, each with that host.
    pub(super) barred: BTreeSet<(GroupId, HostId)>,
    /// The groups in which a replica was just reported. If the program is at fault, the reports of
    /// the others follow.
    pub(super) suspect: BTreeSet<GroupId>,
}

impl PlacementHealth {
    /// Returns whether each host either works or is replaced.
    pub(crate) fn is_settled(&self) -> bool {
        let is_replaced = |it| self.lost.contains(it) || self.given_up.contains(it);
        self.silent == self.lost && self.ineligible.iter().all(is_replaced)
    }
}

/// The failures of one group on one host.
#[derive(Default)]
struct FailureHistory {
    /// The last replica that has failed, and the tick at which this host has learned of it.
    replica: ReplicaId,
    tick: Tick,
    count: u32,
}

/// The restarts of a host since it has last run for a while without one.
struct Restarts {
    starts: u32,
    in_row: u32,
    /// The tick since which the host has neither restarted nor been silent.
    stable_since: Tick,
}

/// What a host has to remember to judge the [`PlacementHealth`].
#[derive(Default)]
pub(super) struct Observations {
    restarts: SortedMap<HostId, Restarts>,
    ineligible_since: SortedMap<HostId, Tick>,
    moving_since: SortedMap<GroupId, Tick>,
    /// By the group and the host.
    failures: SortedMap<(GroupId, HostId), FailureHistory>,
}

/// Keeps the tick since which each key has been among the `current` ones.
fn track_since<K: Ord + Copy>(since: &mut SortedMap<K, Tick>, current: &BTreeSet<K>, now: Tick) {
    since.retain(|key, _| current.contains(key));
    for &key in current {
        since.entry(key).or_insert(now);
    }
}

/// Returns the keys that have been there for at least this number of ticks.
fn lasting<K: Ord + Copy>(since: &SortedMap<K, Tick>, ticks: u64, now: Tick) -> BTreeSet<K> {
    let mut keys = BTreeSet::new();
    for (&key, &first_tick) in since {
        if now - first_tick >= ticks {
            keys.insert(key);
        }
    }
    keys
}

impl Observations {
    /// Counts each newly broken replica as a failure of its group on its host, so that the planner
    /// avoids this host for a while.
    pub(super) fn record_changed(&mut self, id: GroupId, record: &Record, now: Tick) {
        for &replica in &record.broken {
            let last = self.failures.entry((id, replica.host())).or_default();
            if last.replica != replica {
                last.replica = replica;
                last.tick = now;
                last.count = (last.count + 1).min(MAX_BACKOFF_DOUBLINGS);
            }
        }
    }

    /// Adds the hosts that keep restarting to the ineligible ones, because they are never silent
    /// for long. `starts` has the number of the known starts of each member, or 0 if none is known.
    pub(super) fn note_starts(
        &mut self,
        starts: &SortedMap<HostId, u32>,
        health: &mut PlacementHealth,
        now: Tick,
    ) {
        self.restarts.retain(|host, _| starts.contains_key(host));
        for (&host, &starts) in starts {
            let last = self.restarts.entry(host).or_insert(Restarts {
                starts,
                in_row: 0,
                stable_since: now,
            });
            if starts != last.starts || health.silent.contains(&host) {
                // A count of 0 means that the host was unknown, so its first reported start is no
                // restart.
                last.in_row += u32::from(starts != last.starts && last.starts > 0);
                last.starts = starts;
                last.stable_since = now;
            } else if now - last.stable_since > STABLE_RUN_TICKS {
                last.in_row = 0;
            }
            if last.in_row > MAX_RESTARTS {
                health.ineligible.insert(host);
            }
        }
    }

    /// Completes `health` with all that depends on time: lasting faults of hosts, overdue moves,
    /// and hosts with recently failed replicas. The backoff for such a host doubles with each
    /// failure of the same group.
    pub(super) fn judge(
        &mut self,
        mut health: PlacementHealth,
        catalog: &Catalog,
        repair_ticks: u64,
        now: Tick,
    ) -> PlacementHealth {
        track_since(&mut self.ineligible_since, &health.ineligible, now);
        track_since(&mut self.moving_since, &catalog.moving, now);

        health.unhealthy = lasting(&self.ineligible_since, ELECTION_TICKS, now);
        health.given_up = lasting(&self.ineligible_since, repair_ticks, now);
        health.overdue = lasting(&self.moving_since, repair_ticks, now);
        self.failures.retain(|&(group, host), failure| {
            let age = now - failure.tick;
            let backoff = repair_ticks.saturating_mul(1 << failure.count);
            if age < ELECTION_TICKS {
                health.suspect.insert(group);
            }
            if age < backoff {
                health.avoided.insert(host);
                // A new replica on the same host often helps, for example against a damaged file.
                // So one failure does not bar the host.
                if failure.count > 1 {
                    health.barred.insert((group, host));
                }
            }
            // A failure is remembered for four times its backoff, so that a further one can double
            // it.
            age / 4 < backoff
        });
        health
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Policy;

    use crate::placement::Description;

    const REPAIR: u64 = 100;

    #[test]
    fn an_unfit_host_is_given_up_only_if_it_stays_so() {
        let mut seen = Observations::default();
        let mut judge = |is_ineligible: bool, now| {
            let health = PlacementHealth {
                ineligible: is_ineligible.then_some(HostId(7)).into_iter().collect(),
                ..PlacementHealth::default()
            };
            let health = seen.judge(health, &Catalog::default(), REPAIR, Tick::after_start(now));
            (health.unhealthy.len(), health.given_up.len())
        };
        assert_eq!(judge(true, 0), (0, 0));
        assert_eq!(judge(true, REPAIR - 1), (1, 0));
        assert_eq!(judge(false, REPAIR), (0, 0));
        assert_eq!(judge(true, REPAIR + 1), (0, 0));
        assert_eq!(judge(true, 2 * REPAIR + 1), (1, 1));
    }

    #[test]
    fn the_pauses_after_failures_grow_up_to_a_limit() {
        let description = Description {
            name: "group".to_owned(),
            kind: "kind".to_owned(),
            policy: Policy::replicas(1),
            origin: None,
        };
        let mut record = Record::new(description, &[HostId(7)], false).unwrap();
        let (mut seen, mut now) = (Observations::default(), 0);
        for (incarnation, pause) in (1..).zip([2, 4, 8, 16, 16]) {
            record.broken = vec![HostId(7).replica(incarnation)];
            (0..2).for_each(|_| seen.record_changed(GroupId(1), &record, Tick::after_start(now)));
            let mut judge = |now| {
                let health = seen.judge(
                    PlacementHealth::default(),
                    &Catalog::default(),
                    REPAIR,
                    Tick::after_start(now),
                );
                (
                    health.avoided.contains(&HostId(7)),
                    health.barred.contains(&(GroupId(1), HostId(7))),
                )
            };
            now += pause * REPAIR;
            assert_eq!(judge(now - 1), (true, incarnation > 1));
            assert_eq!(judge(now), (false, false));
        }
        seen.judge(
            PlacementHealth::default(),
            &Catalog::default(),
            REPAIR,
            Tick::after_start(3 * now),
        );
        assert!(seen.failures.is_empty());
    }
}
