//! What the simulator sees of the Raft nodes and the catalog of an engine.

use almadia::Term;

use super::Engine;
use crate::files::AnyFiles;
use crate::log::{GroupId, GroupLog};
use crate::membership::CATALOG;

/// A replica of any sort of group.
#[derive(Debug)]
pub struct AwakeReplica {
    /// The ids of the cluster and of its last recovery.
    pub cluster_and_fence: [u64; 2],
    /// The id of the Raft node.
    pub id: u64,
    /// Its term, if it leads.
    pub led_term: Option<Term>,
    /// What it has made durable.
    pub log: GroupLog<AnyFiles>,
}

/// A placed group in one host's copy of the catalog.
#[derive(Debug)]
pub struct ListedGroup {
    /// The number of replicas in its policy.
    pub replicas: usize,
    /// The term of its last recovery, or 0.
    pub recovery_term: Term,
    /// The names of the members that have its voters after the current move.
    pub target: Vec<String>,
    /// The number of the replicas that this move drops.
    pub leaving: usize,
    /// The names of the members that can never get a new replica.
    pub barred: Vec<String>,
    /// Whether it is the old or the new group of a running split.
    pub is_splitting: bool,
    /// Whether it runs no timers and no effects until it is activated.
    pub is_inert: bool,
}

impl Engine {
    /// Returns what this host's copy of the catalog has about a group.
    #[must_use]
    pub fn listed_group(&self, group: u64) -> Option<ListedGroup> {
        let catalog = &self.placement.catalog;
        let record = catalog.record(GroupId(group))?;
        let members = catalog.catalog().members();
        let names = record.target().iter().map(|it| members.get(&it.host()));
        let barred = members
            .iter()
            .filter(|(host, _)| record.next_incarnation(**host).is_none());
        Some(ListedGroup {
            replicas: record.description.policy.replicas,
            recovery_term: Term(record.recovery_term()),
            target: names.flatten().cloned().collect(),
            leaving: record.replicas.len() - record.target().len(),
            barred: barred.map(|(_, name)| name.clone()).collect(),
            is_splitting: record.is_splitting(),
            is_inert: record.description.is_inert(),
        })
    }

    /// Returns whether the planner is paused, or `None` if this host does not lead the catalog.
    #[must_use]
    pub fn is_planner_paused(&self) -> Option<bool> {
        let leads = self.groups.get(CATALOG)?.is_leader();
        leads.then(|| self.placement.catalog.catalog().is_paused())
    }

    /// Returns the running replicas that are not at rest.
    pub fn awake_replicas(&self) -> impl Iterator<Item = AwakeReplica> {
        self.groups
            .all()
            .filter(|it| !it.is_asleep_and_applied())
            .map(|it| AwakeReplica {
                cluster_and_fence: [
                    self.storage.cluster(),
                    self.transport.fence().map_or(0, |it| it.id),
                ],
                id: it.replica().get(),
                led_term: it.is_leader().then(|| it.term()),
                log: self.storage.log(it.id()),
            })
    }
}
