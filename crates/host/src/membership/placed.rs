//! The ids of placed groups and of their replicas, and the data that such a group replicates about its moves and splits.
//!
//! The id of a replica consists of the id of its host (54 bits), and of the number of the *stay* of the group on this host. So a host that
//! returns to a group has a new id, and each id still shows where its messages go. Groups on all hosts have only stay 0.

use std::ops::Range;

use almadia::NodeId;
use serde::{Deserialize, Serialize};

use crate::log::GroupId;

pub(crate) const CATALOG: GroupId = GroupId(1 << 52);
/// The ids of the catalog, and of the groups that it creates.
pub(crate) const RESERVED: Range<u64> = CATALOG.0..CATALOG.0 + (1 << 32);

const HOST_BITS: u32 = 54;
/// No replica has this stay. It marks the writes that a host routes to a group.
pub(crate) const ROUTE: u16 = 1023;

pub(crate) const fn replica_id(host: u64, incarnation: u16) -> u64 {
    host | (incarnation as u64) << HOST_BITS
}

pub(crate) const fn host_of(replica: u64) -> u64 {
    replica % (1 << HOST_BITS)
}

pub(crate) const fn incarnation_of(replica: u64) -> u16 {
    (replica >> HOST_BITS) as u16
}

pub(crate) fn host_node(replica: NodeId) -> NodeId {
    NodeId::new(host_of(replica.get())).unwrap_or(replica)
}

/// Like [`host_node`], but also for a cluster that was founded with larger ids. Such a cluster has no placement.
pub(crate) fn known_host(replica: NodeId, is_host: impl FnOnce(&NodeId) -> bool) -> NodeId {
    let host = host_node(replica);
    if host == replica || is_host(&replica) {
        replica
    } else {
        host
    }
}

pub(crate) const fn is_route(origin: u64) -> bool {
    origin >> HOST_BITS == ROUTE as u64
}

/// A command that the leader of a placed group appends by itself. A repetition has no effect.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Directive {
    Assign(Target),
    /// Stops applying writes, so that the group with this id can begin with a copy of the state.
    Freeze(u64),
    /// Gives up the split that creates the group with this id.
    Abort(u64),
}

/// The voters that a group has to get.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Target {
    pub(crate) epoch: u64,
    pub(crate) voters: Vec<u64>,
}

/// The last split in which a group takes part, as the parent or as the child.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Split {
    pub(crate) child: u64,
    /// The index of the first state of the child.
    pub(crate) index: u64,
    pub(crate) stage: SplitStage,
}

impl Split {
    /// Returns the highest id that a child can have whose data the group has dropped.
    pub(crate) const fn last_child(self) -> u64 {
        match self.stage {
            SplitStage::Done => self.child,
            SplitStage::Frozen | SplitStage::Aborted => self.child.saturating_sub(1),
        }
    }

    pub(crate) fn is_frozen_for(self, child: u64) -> bool {
        self.stage == SplitStage::Frozen && self.child == child
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum SplitStage {
    Frozen,
    Done,
    Aborted,
}

/// The result of all directives in the log of a group.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Directed {
    /// The newest target, and the index of its entry.
    pub(crate) target: Option<(Target, u64)>,
    pub(crate) split: Option<Split>,
}

impl Directed {
    pub(crate) fn frozen(&self) -> Option<Split> {
        self.split.filter(|it| it.stage == SplitStage::Frozen)
    }

    pub(crate) fn is_older_than(&self, target: &Target) -> bool {
        self.target
            .as_ref()
            .is_none_or(|it| it.0.epoch < target.epoch)
    }

    pub(crate) fn apply(&mut self, directive: Directive, index: u64) {
        let (child, stage) = match directive {
            Directive::Assign(target) => {
                if self.is_older_than(&target) {
                    self.target = Some((target, index));
                }
                return;
            }
            Directive::Freeze(child) => (child, SplitStage::Frozen),
            Directive::Abort(child) => (child, SplitStage::Aborted),
        };
        let is_valid = match self.frozen() {
            Some(frozen) => frozen.child == child && stage == SplitStage::Aborted,
            // Later groups have higher ids.
            None => self.split.is_none_or(|it| it.child < child),
        };
        if is_valid {
            self.split = Some(Split {
                child,
                index,
                stage,
            });
        }
    }
}
