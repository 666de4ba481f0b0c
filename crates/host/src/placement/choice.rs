//! Which hosts are best for a group. Zones come first, and then what the hosts already store and
//! lead.

use std::cmp::Reverse;

use super::Policy;
use super::view::ClusterView;
use super::weight::Weight;
use crate::membership::HostId;
use crate::small::sort_by_key;

/// Returns a number that orders equally good hosts differently for each group. Otherwise the same
/// hosts would always share groups, and the replicas of a lost host would all come from two others.
const fn shuffle(group: u64, host: HostId) -> u64 {
    let mixed =
        (group.wrapping_mul(0x9E37_79B9_7F4A_7C15) ^ host.0).wrapping_mul(0xBF58_476D_1CE4_E5B9);
    (mixed ^ mixed >> 31).wrapping_mul(0x94D0_49BB_1331_11EB)
}

pub(super) struct HostChooser<'a> {
    pub(super) view: &'a ClusterView,
    pub(super) policy: &'a Policy,
    pub(super) weight: Weight,
    /// A number that differs between groups.
    pub(super) salt: u64,
}

/// How a replica on a host would break the zone rules, with the worst violation first. The default
/// breaks none.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ZonePenalty {
    /// The number of the other hosts of the group in its zone.
    neighbors: usize,
    /// Whether the zone of the leader stays empty.
    lacks_leader: bool,
}

/// What speaks against a host as the leader, with the worst reason first.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct LeaderPenalty {
    /// The number of the other hosts of the group that it cannot reach.
    misses: usize,
    is_in_wrong_zone: bool,
}

impl HostChooser<'_> {
    /// Returns whether a host is in the zone that the policy wants for the leader. Without such a
    /// zone, each host qualifies.
    fn is_for_leader(&self, host: HostId) -> bool {
        let zone = self.policy.leader_zone.as_ref();
        zone.is_none_or(|it| self.view.is_in_zone(host, it))
    }

    /// Rates how badly a replica on `host` would meet the zone rules, if the group also has
    /// replicas on `hosts`. Lower is better.
    pub(super) fn zone_penalty(&self, host: HostId, hosts: &[HostId]) -> ZonePenalty {
        let zone = self.view.zone(host);
        let is_neighbor = |&&it: &&HostId| it != host && self.view.is_in_zone(it, zone);
        let mut all = hosts.iter().chain([&host]);
        let lacks_leader = !all.any(|&it| self.is_for_leader(it));
        ZonePenalty {
            neighbors: hosts.iter().filter(is_neighbor).count(),
            lacks_leader,
        }
    }

    /// Returns the best of the `candidates` for a further replica of a group on `hosts`, or `None`
    /// if no candidate is left. Eligibility counts most, then the absence of partial partitions,
    /// and then the zones. The lowest `cost` decides between hosts that fit equally well.
    pub(super) fn best<C: Ord>(
        &self,
        hosts: &[HostId],
        candidates: &[HostId],
        cost: impl Fn(HostId) -> C,
    ) -> Option<HostId> {
        let others = candidates.iter().copied().filter(|it| !hosts.contains(it));
        others.min_by_key(|&it| {
            let is_ineligible = !self.view.is_eligible(it);
            let zone_penalty = self.zone_penalty(it, hosts);
            let is_partitioned = self
                .view
                .health
                .partitions
                .misses(it, hosts.iter().copied())
                > 0;
            (
                is_ineligible,
                is_partitioned,
                zone_penalty,
                cost(it),
                shuffle(self.salt, it),
            )
        })
    }

    /// Adds or removes hosts until their number is that of the policy, as far as there are
    /// candidates.
    pub(super) fn resize<C: Ord>(
        &self,
        hosts: &mut Vec<HostId>,
        candidates: &[HostId],
        cost: impl Fn(HostId) -> C,
    ) {
        while hosts.len() < self.policy.replicas {
            let Some(next) = self.best(hosts, candidates, &cost) else {
                break;
            };
            hosts.push(next);
        }
        while hosts.len() > self.policy.replicas {
            let view = self.view;
            let worst = hosts.iter().copied().max_by_key(|&it| {
                (
                    !view.is_eligible(it),
                    view.health.partitions.misses(it, hosts.iter().copied()),
                    self.zone_penalty(it, hosts),
                    !self.is_for_leader(it),
                    view.fill_level(it, self.weight.bytes),
                )
            });
            hosts.retain(|&it| Some(it) != worst);
        }
    }

    /// Returns the hosts of a new group, with its leader first. Nothing repairs a group that never
    /// starts. So a majority has to be on hosts that open its kind, even if the zones suffer.
    /// `first` is a host that must be included, and that then leads.
    pub(super) fn founders(
        &self,
        kind: &str,
        first: Option<HostId>,
        candidates: &[HostId],
    ) -> Vec<HostId> {
        let view = self.view;
        let is_doubtful = |it| view.is_avoided(it, kind);
        let cost = |it| (is_doubtful(it), view.fill_level(it, 0));
        let works = |&&it: &&HostId| view.is_eligible(it) && !is_doubtful(it);
        let working = Vec::from_iter(candidates.iter().filter(works).copied());
        let mut hosts = Vec::from_iter(first);
        while hosts.iter().filter(works).count() <= self.policy.replicas / 2
            && hosts.len() < self.policy.replicas
        {
            let Some(next) = self.best(&hosts, &working, cost) else {
                break;
            };
            hosts.push(next);
        }
        self.resize(&mut hosts, candidates, cost);
        if first.is_none() {
            self.put_leader_first(&mut hosts, None);
            sort_by_key(&mut hosts, |&it| (!view.is_eligible(it), is_doubtful(it)));
        }
        hosts
    }

    /// Rates a host as the leader of a group on `hosts`. Lower is better.
    pub(super) fn leader_penalty(&self, host: HostId, hosts: &[HostId]) -> LeaderPenalty {
        let misses = self
            .view
            .health
            .partitions
            .misses(host, hosts.iter().copied());
        LeaderPenalty {
            misses,
            is_in_wrong_zone: !self.is_for_leader(host),
        }
    }

    /// Puts the best leader first. The `current` one stays unless another one is clearly better.
    pub(super) fn put_leader_first(&self, hosts: &mut [HostId], current: Option<HostId>) {
        let all = hosts.to_vec();
        // The number of led groups does not move a leader that has had load, nor any leader while
        // balancing is off.
        let ignores_numbers = self.weight.was_busy || !self.view.catalog.head.is_balancing();
        sort_by_key(hosts, |&it| {
            let is_current = Some(it) == current;
            // The current leader is replaced only when its host is lost, but a new one must be
            // eligible.
            let is_away = if is_current {
                self.view.is_lost(it)
            } else {
                !self.view.is_eligible(it)
            };
            (
                is_away,
                self.leader_penalty(it, &all),
                Reverse(is_current && ignores_numbers),
                (self.weight.calls > 0).then(|| self.view.calls(it)),
                self.view.leaders(it) - isize::from(is_current),
                Reverse(is_current),
            )
        });
    }
}
