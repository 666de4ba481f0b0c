//! The ids of hosts and of replicas, and all conversions between them and the ids of Raft nodes.
//!
//! The id of a replica consists of the id of its host (54 bits), and of the number of the
//! incarnation of the group on this host. So a host that returns to a group has a new id, and each
//! id still shows where its messages go.
//!
//! A group on all hosts has only incarnation 0, so its replicas have the numbers of their hosts. A
//! cluster without placement can have been founded with larger numbers. The conversions for members
//! therefore keep all 64 bits, and the others keep only the bits of the host.
//!
//! A [`NodeId`] always names a replica. It is the form that the core uses, and it cannot be 0.
//!
//! Each sort of id has its own type, so that the compiler rejects a swap. The formats contain plain
//! numbers. Choose a conversion by the sort of the group:
//!
//! | group | conversions |
//! |---|---|
//! | placed | `ReplicaId::host`, `HostId::of_node` |
//! | on all hosts | `HostId::of_member`, `HostId::member`, `ReplicaId::member_host` |
//! | either | `known_host` |

use std::fmt;

use almadia::NodeId;
use serde::{Deserialize, Serialize};

const HOST_BITS: u32 = 54;
/// No replica has this incarnation. It marks the writes that a host routes to a group.
pub(crate) const ROUTE: u16 = 1023;

/// The id of a host with its data directory, from 1 to 2^53. Usually, the id is a random number
/// that is created together with the directory. The API calls this id that of a replica.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct HostId(pub u64);

/// The id of the replica of one group on one host.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct ReplicaId(pub(crate) u64);

impl HostId {
    /// Stands for no host in the formats.
    pub(crate) const NONE: Self = Self(0);

    /// Returns the host of a replica of any group. Keeps the whole id if its bits for the host
    /// are 0.
    pub(crate) fn of_node(replica: NodeId) -> Self {
        let host = ReplicaId::of(replica).host();
        host.non_zero().unwrap_or(Self::of_member(replica))
    }

    /// Returns the host of a replica of a group on all hosts.
    pub(crate) const fn of_member(replica: NodeId) -> Self {
        Self(replica.get())
    }

    /// Returns the replica of this host in the groups on all hosts.
    pub(crate) const fn member(self) -> ReplicaId {
        ReplicaId(self.0)
    }

    /// Like [`member`](Self::member), for the core. Returns `None` for [`NONE`](Self::NONE).
    pub(crate) const fn member_node(self) -> Option<NodeId> {
        self.member().node()
    }

    /// Returns the replica of this host in a placed group.
    pub(crate) const fn replica(self, incarnation: u16) -> ReplicaId {
        ReplicaId(self.0 | (incarnation as u64) << HOST_BITS)
    }

    /// Returns the part of this id that the id of a placed replica can contain.
    pub(crate) const fn masked(self) -> Self {
        self.member().host()
    }

    /// Returns `None` for [`NONE`](Self::NONE).
    pub(crate) fn non_zero(self) -> Option<Self> {
        (self != Self::NONE).then_some(self)
    }
}

impl ReplicaId {
    /// Stands for no replica in the formats.
    pub(crate) const NONE: Self = Self(0);

    pub(crate) const fn of(node: NodeId) -> Self {
        Self(node.get())
    }

    /// Returns `None` for [`NONE`](Self::NONE).
    pub(crate) const fn node(self) -> Option<NodeId> {
        NodeId::new(self.0)
    }

    /// Returns the host of a placed replica, by dropping the bits of the incarnation.
    pub(crate) const fn host(self) -> HostId {
        HostId(self.0 % (1 << HOST_BITS))
    }

    /// Returns the host, if this is a replica of a group on all hosts.
    pub(crate) const fn member_host(self) -> HostId {
        HostId(self.0)
    }

    pub(crate) const fn incarnation(self) -> u16 {
        (self.0 >> HOST_BITS) as u16
    }

    /// Returns whether this id names no real replica, but the router of a host as the origin of
    /// writes.
    pub(crate) const fn is_route(self) -> bool {
        self.incarnation() == ROUTE
    }
}

/// Like [`ReplicaId::host`], but also for a cluster that was founded with larger ids. Such a
/// cluster has no placement. Keeps the whole id if `is_host` knows it as a host, or if its bits for
/// the host are 0.
pub(crate) fn known_host(replica: ReplicaId, is_host: impl FnOnce(&HostId) -> bool) -> HostId {
    let whole = replica.member_host();
    match replica.host().non_zero() {
        Some(host) if host != whole && !is_host(&whole) => host,
        Some(_) | None => whole,
    }
}

/// Logs and errors show an id as a plain number.
macro_rules! format_as_number {
    ($($format:ident for $id:ident),*) => {$(
        impl fmt::$format for $id {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::$format::fmt(&self.0, f)
            }
        }
    )*};
}

format_as_number!(Debug for HostId, Display for HostId, Debug for ReplicaId, Display for ReplicaId);
