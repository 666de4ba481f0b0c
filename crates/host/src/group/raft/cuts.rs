//! A leader that cannot reach a running replica passes its leadership to a voter that can.

use almadia::NodeId;

use super::Group;
use crate::log::Files;
use crate::membership::Liveness;

impl<F: Files> Group<F> {
    /// Returns the number of the replicas that stay, and that `leader` could not reach.
    pub(super) fn misses(&self, leader: NodeId, hosts: &Liveness) -> usize {
        if hosts.cuts().is_empty() {
            return 0;
        }
        let members = self.node.membership().members().into_iter();
        let staying = members.filter(|&it| self.stays(it));
        hosts.cuts().misses(leader.get(), staying.map(NodeId::get))
    }

    fn stays(&self, id: NodeId) -> bool {
        match self.is_placed() {
            true => self.is_in_target(id),
            false => self
                .name(id)
                .is_some_and(|it| self.members.wanted.contains(&it)),
        }
    }

    /// Returns a voter that reaches more replicas than this one. A voter that has to leave would pass the leadership back.
    pub(super) fn better_leader(&self, hosts: &Liveness) -> Option<NodeId> {
        let own = Some(self.misses(self.node.id(), hosts)).filter(|&it| it > 0)?;
        let is_able = |&id: &NodeId| {
            self.stays(id) && !self.is_to_learn(id) && self.can_lead(id) && !hosts.is_lost(id)
        };
        let voters = self.node.membership().incoming().iter().copied();
        let rated = voters
            .filter(is_able)
            .map(|it| (self.misses(it, hosts), it));
        rated.min().filter(|it| it.0 < own).map(|it| it.1)
    }

    pub(super) fn avoid_cuts(&mut self, hosts: &Liveness) {
        self.review_wanted_leader(hosts);
        if let Some(better) = self.better_leader(hosts) {
            self.transfer_leader(better);
        }
    }
}
