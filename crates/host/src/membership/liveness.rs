//! The detection of failed hosts.
//!
//! Each host regularly sends a keepalive message to the other hosts. Idle and sleeping groups rely
//! on these messages.

use std::collections::{BTreeMap, BTreeSet};

use almadia::NodeId;

use super::ids::{HostId, ReplicaId, known_host};
use super::probation::{HostObservation, Probations};
use super::starts::Starts;
use crate::clock::Tick;
use crate::small::SortedMap;
use crate::tuning::{ELECTION_TICKS, RELAY_TICKS, SILENCE_TICKS};

/// The number of ticks between two keepalive messages of a host with several groups.
pub(crate) const ALIVE_TICKS: u32 = 2;

/// The information of a host about the other hosts: when the last message from each host arrived,
/// and which disks are full.
#[derive(Clone, Debug, Default)]
pub(crate) struct Liveness {
    now: Tick,
    heard: BTreeMap<HostId, Tick>,
    /// The hosts whose disks are full.
    full: BTreeSet<HostId>,
    /// The hosts that must not become leaders, because they are about to stop or their log does not
    /// work.
    ineligible: BTreeSet<HostId>,
    /// The hosts that still have to bring many replicas up to date, or know that they are on
    /// probation.
    behind: BTreeSet<HostId>,
    pub(crate) probations: Probations,
    /// The hosts whose disks are clearly faster, and clearly slower, than that of this one.
    pub(crate) faster: Vec<HostId>,
    pub(crate) slower: Vec<HostId>,
    partitions: PartialPartitions,
    /// For each host that is cut off from this one, a host that reaches both.
    relays: SortedMap<HostId, HostId>,
}

/// The pairs of running hosts that cannot reach each other, in both orders.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct PartialPartitions(BTreeSet<(HostId, HostId)>);

impl PartialPartitions {
    pub(crate) fn new(pairs: impl IntoIterator<Item = (HostId, HostId)>) -> Self {
        let both_orders = |(first, second)| [(first, second), (second, first)];
        Self(pairs.into_iter().flat_map(both_orders).collect())
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns whether a host is at an end of any partial partition.
    pub(crate) fn touches(&self, host: HostId) -> bool {
        let mut own = self
            .0
            .range((host, HostId::NONE)..=(host, HostId(u64::MAX)));
        own.next().is_some()
    }

    /// Returns the number of the `others` that a host cannot reach.
    pub(crate) fn misses(&self, host: HostId, others: impl IntoIterator<Item = HostId>) -> usize {
        let is_cut_off = |&it: &HostId| self.0.contains(&(host, it));
        others.into_iter().filter(is_cut_off).count()
    }
}

impl Liveness {
    /// Records that a message from this host has arrived in the current tick.
    pub(crate) fn note_heard(&mut self, host: HostId) {
        self.heard.insert(host, self.now);
    }

    /// Advances the clock by one tick.
    pub(crate) const fn tick(&mut self) {
        self.now = self.now.next();
    }

    pub(crate) fn set_host_full(&mut self, host: HostId, is_full: bool) {
        if is_full {
            self.full.insert(host);
        } else {
            self.full.remove(&host);
        }
    }

    /// Records whether a host must not become a leader, because it is about to stop or its log does
    /// not work.
    pub(crate) fn set_ineligible(&mut self, host: HostId, is_ineligible: bool) {
        if is_ineligible {
            self.ineligible.insert(host);
        } else {
            self.ineligible.remove(&host);
        }
    }

    /// Records whether many replicas of a host still have to catch up. Returns whether the host has
    /// just caught up.
    pub(crate) fn set_behind(&mut self, host: HostId, is_behind: bool) -> bool {
        if is_behind {
            self.behind.insert(host);
            return false;
        }
        self.behind.remove(&host)
    }

    /// Returns whether the host of a replica should get no leaders yet, because many of its
    /// replicas have to catch up, or it is on probation.
    pub(crate) fn is_held_back(&self, replica: NodeId) -> bool {
        let host = self.host_of(replica);
        self.behind.contains(&host) || self.probations.holds_back(host)
    }

    /// Counts the failures of the `others`, which are all members except this host. Call this at
    /// each tick. Returns the hosts that may have leaders again.
    pub(crate) fn review_probations(
        &mut self,
        others: &[HostId],
        starts: &Starts,
        max_ticks: u64,
    ) -> Vec<HostId> {
        self.probations.expire(others, self.now);
        // The last keepalives before an outage of this host are out of phase, so the other hosts do
        // not all count as lost at the same tick.
        let is_silent = |it| self.is_lost(it) || self.silence(it) >= ELECTION_TICKS * 3 / 4;
        let lost = others.iter().filter(|&&it| is_silent(it)).count();
        let mut released = Vec::new();
        for &host in others {
            let seen = HostObservation {
                starts: starts.count(host),
                silence: self.silence(host),
                is_lost: self.is_lost(host),
                is_unable: self.unable_to_lead().any(|it| it == host),
                is_full: self.is_host_full(host),
                is_observer_isolated: 2 * lost > others.len(),
            };
            if self.probations.observe(host, seen, max_ticks, self.now) {
                released.push(host);
            }
        }
        released
    }

    pub(crate) const fn now(&self) -> Tick {
        self.now
    }

    /// Returns whether the host of a replica has a clearly slower disk than this one.
    pub(crate) fn is_slower(&self, replica: NodeId) -> bool {
        self.is_host_slower(self.host_of(replica))
    }

    pub(crate) fn is_host_slower(&self, host: HostId) -> bool {
        self.slower.contains(&self.resolve_host(host.member()))
    }

    /// Forgets which hosts have reported a full disk, that they must not lead, or that they are
    /// behind. A removed host calls this, because it gets no keepalives that would update these
    /// reports.
    pub(crate) fn forget_conditions(&mut self) {
        self.full.clear();
        self.ineligible.clear();
        self.behind.clear();
    }

    /// Returns the hosts that have reported something that keeps them from working as leaders.
    pub(crate) fn unable_to_lead(&self) -> impl Iterator<Item = HostId> {
        self.full.union(&self.ineligible).copied()
    }

    /// Returns the hosts that are not [lost](Self::is_lost).
    pub(crate) fn running(&self) -> impl Iterator<Item = HostId> {
        self.heard.keys().copied().filter(|&it| !self.is_lost(it))
    }

    pub(crate) const fn partitions(&self) -> &PartialPartitions {
        &self.partitions
    }

    /// Replaces the known partial partitions, and the hosts through which this one reaches those
    /// that it cannot reach directly.
    pub(crate) fn set_partitions(
        &mut self,
        partitions: PartialPartitions,
        relays: SortedMap<HostId, HostId>,
    ) {
        self.partitions = partitions;
        self.relays = relays;
    }

    /// Returns whether a host is heard, directly or through another one.
    pub(crate) fn is_alive(&self, host: HostId) -> bool {
        !self.is_lost(host) || self.relays.contains_key(&host)
    }

    /// Returns a host that may still reach a lost one. The running hosts take turns, because some
    /// of them may be cut off from it too. Prefers a known relay. Otherwise returns `None` if the
    /// host is not lost, or if no other host runs.
    pub(crate) fn relay_for(&self, host: HostId) -> Option<HostId> {
        if let Some(&known) = self.relays.get(&host) {
            return Some(known);
        }
        if !self.is_lost(host) {
            return None;
        }
        let count = self.running().count();
        let turn = (self.now.since_start() / RELAY_TICKS).checked_rem(count as u64)?;
        self.running().nth(turn as usize)
    }

    /// Returns whether a host has been silent for an election timeout, so that its groups need
    /// other leaders.
    pub(crate) fn is_lost(&self, host: HostId) -> bool {
        self.silence(host) >= ELECTION_TICKS
    }

    /// Returns whether the host of a replica is [lost](Self::is_lost).
    pub(crate) fn is_replica_lost(&self, replica: NodeId) -> bool {
        self.is_lost(self.host_of(replica))
    }

    /// Returns the number of ticks since the last message of a host, or since the start.
    pub(crate) fn silence(&self, host: HostId) -> u64 {
        self.now
            - self
                .heard
                .get(&self.resolve_host(host.member()))
                .unwrap_or(&Tick::START)
    }

    fn host_of(&self, replica: NodeId) -> HostId {
        self.resolve_host(ReplicaId::of(replica))
    }

    /// Returns the host of a replica. An id that was heard as a whole stays unchanged, because
    /// older clusters can have larger host ids.
    fn resolve_host(&self, replica: ReplicaId) -> HostId {
        known_host(replica, |it| self.heard.contains_key(it))
    }

    /// Returns whether the disk of a host is full.
    #[must_use]
    pub(crate) fn is_full(&self, host: NodeId) -> bool {
        self.is_host_full(HostId::of_member(host))
    }

    pub(crate) fn is_host_full(&self, host: HostId) -> bool {
        self.full.contains(&self.resolve_host(host.member()))
    }

    /// Returns whether a host may have failed, because no message from it has arrived for some
    /// time.
    #[must_use]
    pub(crate) fn is_silent(&self, host: NodeId) -> bool {
        !self.was_heard(host, SILENCE_TICKS)
    }

    /// Returns whether a message from this host has arrived within the last `ticks` ticks.
    #[must_use]
    pub(crate) fn was_heard(&self, host: NodeId, ticks: u64) -> bool {
        self.was_host_heard(HostId::of_member(host), ticks)
    }

    pub(crate) fn was_host_heard(&self, host: HostId, ticks: u64) -> bool {
        let heard = self.heard.get(&self.resolve_host(host.member()));
        heard.is_some_and(|heard| self.now - heard < ticks)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_silent_host_is_noticed() {
        let host = NodeId::new(1).expect("it is not zero");
        let mut liveness = Liveness::default();
        assert!(liveness.is_silent(host));
        liveness.note_heard(HostId::of_member(host));
        let ticks = (0..20).take_while(|_| {
            liveness.tick();
            !liveness.is_silent(host)
        });
        assert_eq!(ticks.count() as u64, SILENCE_TICKS - 1);
    }
}
