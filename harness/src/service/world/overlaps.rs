//! Finds the operations that are under way, and counts the faults that they meet.

use super::World;
use crate::service::code::Sort;
use crate::service::faults::Fault;
use crate::service::operator::Rollout;
use crate::service::pairs::{Home, Pairs};
use crate::service::units::FIRST;

impl World<'_> {
    /// Returns the kind and the group of each current call and procedure.
    fn operations(&self) -> Vec<(&'static str, u64)> {
        let (cluster, operator) = (&self.cluster, &self.operator);
        let has_old = operator
            .members
            .iter()
            .any(|&at| !cluster.machines[at].is_new);
        let rollouts = match operator.rollout {
            _ if !has_old => &[][..],
            Rollout::Trial(_, true) => &["upgrade", "rollback"],
            Rollout::Back(_) => &["rollback"],
            Rollout::Trial(..) | Rollout::Gradual | Rollout::Forward | Rollout::Manual => {
                &["upgrade"]
            }
        };
        let procedures = rollouts.iter().copied().chain(operator.procedure());
        let calls = cluster
            .running()
            .flat_map(|it| &it.1.calls)
            .map(|it| it.what);
        let mut operations = Vec::from_iter(calls.chain(procedures.map(|it| (it, 0))));
        operations.sort_unstable();
        operations.dedup();
        operations
    }

    pub(super) fn is_under_way(&self, operation: &str) -> bool {
        self.operations().iter().any(|it| it.0 == operation)
    }

    /// An operation without a known group concerns all groups, also those that are still to be
    /// restored.
    fn concerned(&self, group: u64) -> Vec<(Home, Sort)> {
        let (operator, placed) = (&self.operator, &self.operator.placed.known);
        let describe = |&id: &u64| {
            let home = match id {
                FIRST => Home::First,
                _ if placed.contains_key(&id) => Home::Placed,
                _ => Home::AllHosts,
            };
            Some((home, operator.sort_of(id)?))
        };
        if let Some(group) = describe(&group) {
            return vec![group];
        }
        let all = operator.groups.keys().chain(placed.keys()).chain([&FIRST]);
        all.filter_map(describe)
            .chain(operator.groups_to_restore())
            .collect()
    }

    /// Returns the pairs of a fault that begins now.
    pub(super) fn overlaps_with(&self, fault: Fault) -> Pairs {
        let mut pairs = Pairs::default();
        for (kind, group) in self.operations() {
            self.concerned(group)
                .into_iter()
                .for_each(|it| pairs.record(fault, kind, it));
        }
        pairs
    }

    /// Records the overlaps of the current faults with all current operations.
    pub(super) fn count_pairs(&mut self) {
        if self.faults.active(self.now()).next().is_some() {
            for (kind, group) in self.operations() {
                self.count_pairs_of(kind, group);
            }
        }
    }

    pub(super) fn count_pairs_of(&mut self, kind: &'static str, group: u64) {
        if self.faults.active(self.now()).next().is_none() {
            return;
        }
        for group in self.concerned(group) {
            for fault in self.faults.active(self.cluster.now) {
                self.pairs.record(fault, kind, group);
            }
        }
    }
}
