//! A leader that cannot reach a running replica passes its leadership to a voter that can.
//! In a partial partition, two hosts run, but one cannot reach the other.

use almadia::NodeId;

use super::Group;
use crate::log::Files;
use crate::membership::Liveness;

impl<F: Files> Group<F> {
    /// Returns the number of replicas that `leader` could not reach because of partial partitions.
    /// Replicas that are leaving do not count.
    pub(super) fn unreachable_count(&self, leader: NodeId, hosts: &Liveness) -> usize {
        if hosts.partitions().is_empty() {
            return 0;
        }
        let members = self.node.membership().members().into_iter();
        let staying = members.filter(|&it| self.stays(it));
        hosts
            .partitions()
            .misses(self.host_of(leader), staying.map(|it| self.host_of(it)))
    }

    /// Returns whether a replica belongs to the wanted members, and so is not about to be removed.
    fn stays(&self, id: NodeId) -> bool {
        if self.is_placed() {
            self.is_in_target(id)
        } else {
            self.name(id)
                .is_some_and(|it| self.roster.members.wanted.contains(&it))
        }
    }

    /// Returns the running voters that reach more replicas than this one, each with the number that
    /// it cannot reach. A voter that has to leave would pass the leadership back.
    pub(super) fn better_leaders(&self, hosts: &Liveness) -> impl Iterator<Item = (usize, NodeId)> {
        let own = self.unreachable_count(self.node.id(), hosts);
        let is_able = move |&id: &NodeId| {
            own > 0 && self.stays(id) && !self.is_to_learn(id) && !hosts.is_replica_lost(id)
        };
        let voters = self.node.membership().incoming().iter().copied();
        let rated = voters
            .filter(is_able)
            .map(|it| (self.unreachable_count(it, hosts), it));
        rated.filter(move |&(misses, _)| misses < own)
    }

    /// Transfers leadership to the healthy voter that reaches the most replicas, if it reaches more
    /// than this leader.
    pub(super) fn avoid_partial_partitions(&mut self, hosts: &Liveness) {
        self.postpone_worse_leader(hosts);
        let best = self
            .better_leaders(hosts)
            .filter(|&(_, id)| self.can_lead(id))
            .min();
        if let Some((_, better)) = best {
            self.try_hand_over(better, "the peer reaches more replicas");
        }
    }
}
