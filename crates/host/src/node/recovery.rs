//! The connections between the agent of recoveries and the other parts.

use super::Engine;
use crate::recovery::{Agent, Surroundings};

impl Engine {
    pub(super) fn with_agent(&mut self, act: impl FnOnce(&mut Agent, &mut Surroundings<'_>)) {
        let mut surroundings = Surroundings {
            groups: &mut self.groups,
            life_cycle: &mut self.life_cycle,
            compaction: &mut self.compaction,
            storage: &mut self.storage,
            transport: &mut self.transport,
            catalog: &mut self.placement.catalog,
            random: &mut self.random,
            reconciler: &self.placement.reconciler,
            hosts: &self.neighbors.hosts,
        };
        act(&mut self.agent, &mut surroundings);
    }
}
