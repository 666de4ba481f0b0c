//! What the simulator sees of the Raft nodes of an engine.

use almadia::Term;

use super::Engine;
use crate::files::AnyFiles;
use crate::log::{GroupId, GroupLog};

/// A replica of any sort of group.
#[derive(Debug)]
pub struct AwakeReplica {
    /// The ids of the cluster and of its last recovery.
    pub era: [u64; 2],
    /// The id of the Raft node.
    pub id: u64,
    /// Its term, if it leads.
    pub led_term: Option<Term>,
    /// What it has made durable.
    pub log: GroupLog<AnyFiles>,
}

impl Engine {
    /// Returns whether the planner has given up a voter of a placed group without a replacement, in a move that also drops another replica.
    #[must_use]
    pub fn gives_up_voter(&self, group: u64) -> bool {
        let record = self.placement.catalog.record(GroupId(group));
        record.is_some_and(|it| {
            it.target().len() < it.about.policy.replicas && it.replicas.len() > it.voters.len()
        })
    }

    /// Returns the running replicas that are not at rest.
    pub fn awake_replicas(&self) -> impl Iterator<Item = AwakeReplica> {
        self.groups
            .all()
            .filter(|it| !it.is_at_rest())
            .map(|it| AwakeReplica {
                era: [
                    self.storage.cluster(),
                    self.transport.fence().map_or(0, |it| it.id),
                ],
                id: it.replica().get(),
                led_term: it.is_leader().then(|| it.term()),
                log: self.storage.log(it.id()),
            })
    }
}
