//! The ids of clusters and replicas, and what a host tells other hosts about itself.

use core::net::SocketAddr;
use std::collections::{BTreeMap, BTreeSet};

use almadia::ConfState;
use serde::{Deserialize, Serialize};

use super::ids::HostId;
use super::starts::Start;

/// The id of a cluster: a random number below 2^53.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ClusterId(pub u64);

/// A member of a cluster, which is a host with a name. If the host loses its directory, it comes
/// back with the same name and a new [id](HostId).
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Member {
    /// The configured name of the host. If no name is configured, the name is the address at which
    /// other hosts could reach this host when it joined the cluster.
    pub name: String,
    /// The address of the host when it joined the cluster. The host may have another address now.
    pub address: String,
}

/// Returns whether no other host can use an address, because it is empty or a wildcard.
pub(crate) fn is_unusable(address: &str) -> bool {
    address.trim().is_empty()
        || address
            .parse::<SocketAddr>()
            .is_ok_and(|it| it.ip().is_unspecified())
}

/// The plan for a new cluster: its id and its first members.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Plan {
    /// The id of the new cluster.
    pub cluster: ClusterId,
    /// The first members, by the ids of their replicas.
    pub members: BTreeMap<HostId, Member>,
}

impl Plan {
    /// Returns the initial membership for the Raft groups of the cluster. All first members are
    /// voters.
    #[must_use]
    pub fn conf_state(&self) -> ConfState {
        ConfState::of_voters(self.members.keys().filter_map(|id| id.member_node()))
    }

    /// Returns whether this number of replicas is more than half of the first members.
    pub(crate) fn is_majority(&self, replicas: usize) -> bool {
        replicas > self.members.len() / 2
    }
}

/// The identity of a host, which is stored in its directory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    /// The id of the replica, which never changes.
    pub replica: HostId,
    /// The plan of the cluster that this replica forms or joins. `None` if the host does not know
    /// such a cluster yet. If the plan does not contain this replica, the replica asks the cluster
    /// to add it.
    pub plan: Option<Plan>,
    /// Whether the decision for the cluster in `plan` is final. Until then, the plan can change,
    /// and the Raft nodes of this replica must not start.
    pub has_started: bool,
}

impl Identity {
    /// Creates the identity of a new directory, which belongs to no cluster yet.
    #[must_use]
    pub const fn new(replica: HostId) -> Self {
        Self {
            replica,
            plan: None,
            has_started: false,
        }
    }
}

/// The message with which a host describes itself to other hosts. With these messages, hosts form a
/// new cluster, or find an existing one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Greeting {
    /// The identity that is stored in the directory of the sender.
    pub identity: Identity,
    /// The configured name of the sender, if there is one.
    pub name: Option<String>,
    /// The addresses of the cluster's hosts, as they are configured on the sender.
    pub listed: BTreeSet<String>,
    /// Whether the first Raft group on the sender has a leader. `None` if the Raft nodes of the
    /// sender have not started yet.
    #[serde(default)]
    pub has_leader: Option<bool>,
    /// The start of the sender, which distinguishes it from a copy of its directory. 0.1.4 sends none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub start: Option<Start>,
}

impl Greeting {
    /// Creates the greeting of a host without a name, whose Raft nodes have not started yet.
    pub fn new(identity: Identity, listed: impl IntoIterator<Item = String>) -> Self {
        Self {
            identity,
            name: None,
            listed: listed.into_iter().collect(),
            has_leader: None,
            start: None,
        }
    }
}
