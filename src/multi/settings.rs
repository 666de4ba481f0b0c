//! The settings of a set of groups.
//!
//! Owns their defaults, and the [`Config`] that each node gets from them.

use alloc::boxed::Box;
use alloc::vec::Vec;

use super::ids::{GroupId, MachineId, mix};
use crate::applied::Applied;
use crate::config::Config;
use crate::types::NodeId;

/// The settings of [`Groups`](super::Groups).
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Settings {
    /// A number that all machines of this cluster have, and no other cluster.
    pub cluster: u64,
    /// This machine.
    pub machine: MachineId,
    /// The machines of the cluster at this start. The set exchanges heartbeats with them, and with
    /// the members of its groups. Default: none.
    ///
    /// List them all: a replica that has missed its removal stays until it reaches the leader, which
    /// can have moved to any machine. Of two machines, only one has to list the other.
    pub machines: Vec<MachineId>,
    /// The timeouts and the limits of each node. Use the same timeouts on all machines. The set
    /// replaces the id, the position and the incarnation, and mixes the seed with the group.
    ///
    /// Default: that of [`Config::new`], but `max_tail_bytes` is 1 MiB. If you assign your own
    /// `Config`, with any id, lower that limit there too: it applies to each group separately.
    pub node: Config,
    /// The size of the entries that all groups together may have on their way to the disk of one
    /// other machine. A link stays busy with 1.5 times the bytes that it carries in a round trip and
    /// an fsync. Default: 4 MiB.
    pub link_bytes: u64,
    /// The number of replicas that wake in one tick after a failure. More would delay each other's
    /// elections. Default: 1,000.
    pub wakes_per_tick: usize,
}

impl Settings {
    /// Returns the default settings.
    #[must_use]
    pub const fn new(cluster: u64, machine: MachineId) -> Self {
        let mut node = Config::new(NodeId::MIN);
        node.max_tail_bytes = 1 << 20;
        Self {
            cluster,
            machine,
            machines: Vec::new(),
            node,
            link_bytes: 4 << 20,
            wakes_per_tick: 1000,
        }
    }

    /// Returns the name of a setting with which the set cannot work.
    pub(super) fn unsupported(&self) -> Option<&'static str> {
        let node = &self.node;
        let refused = [
            // Leases need every tick.
            (node.lease_reads, "lease_reads"),
            // A replica that wakes must not depose a leader that sleeps.
            (!node.pre_vote, "pre_vote"),
            (!node.check_quorum, "check_quorum"),
            (node.witness, "witness"),
            // An empty replica gets its members from a snapshot.
            (node.membership_from_log, "membership_from_log"),
            // An engine that is ahead of its log shows a loss.
            (
                node.max_apply_unpersisted_entries > 0,
                "max_apply_unpersisted_entries",
            ),
            (self.link_bytes == 0, "link_bytes"),
            (self.wakes_per_tick == 0, "wakes_per_tick"),
        ];
        refused.into_iter().find(|it| it.0).map(|it| it.1)
    }

    /// Returns the settings of one node.
    pub(super) fn config(
        &self,
        group: GroupId,
        id: NodeId,
        applied: Applied,
        start: u32,
    ) -> Config {
        Config {
            id,
            applied: Some(Box::new(applied)),
            incarnation: Some(start),
            seed: self.node.seed ^ mix(group.0),
            skip_commit_broadcast: true,
            empty_repeated_probes: true,
            ..self.node.clone()
        }
    }

    pub(super) fn election_ticks(&self) -> u64 {
        self.node.election_timeout_ticks.into()
    }

    /// Returns the time after which the set looks again at something that should have ended. It is
    /// half of an election timeout.
    pub(super) fn period_ticks(&self) -> u64 {
        self.election_ticks().div_ceil(2)
    }
}
