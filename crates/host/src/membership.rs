//! Which hosts and replicas belong to a cluster and to its groups. All other parts use these types, and they use no other part.
//!
//! * `ids`, `identity`, `key` and `placed` define the ids of clusters, hosts, groups and replicas.
//! * `members` and `roles` are the wanted members. `placed` contains the target of a placed group.
//! * `steps` leads a group to either of them. A group on all hosts is a group whose goal is "all members".
//! * `liveness`, `features` and `starts` are what a host knows about the other hosts.
//! * `fence` and `reset` are the decisions of a recovery about the hosts, and about the members of a group.

pub(crate) mod features;
mod fence;
pub(crate) mod identity;
pub(crate) mod ids;
mod key;
pub(crate) mod liveness;
pub(crate) mod members;
mod placed;
mod reset;
mod roles;
pub(crate) mod starts;
pub(crate) mod steps;

pub(crate) use self::features::Features;
pub(crate) use self::fence::{FenceStatus, HostFence};
pub(crate) use self::identity::{ClusterId, Greeting, Identity, Member, Plan};
pub(crate) use self::ids::{HostId, ROUTE, ReplicaId, known_host};
pub(crate) use self::key::{CallTarget, FIRST_GROUP, ReplicaKey};
pub(crate) use self::liveness::{ALIVE_TICKS, Liveness, PartialPartitions};
pub(crate) use self::members::{Members, NamesChange};
pub(crate) use self::placed::{
    CATALOG, Directed, Directive, RESERVED, Split, SplitStage, Target, placed_group,
};
pub(crate) use self::reset::{ClusterInventory, Reset, next_recovery_term, recovery_term_of};
pub(crate) use self::roles::{ClusterChange, Exchange, NO_ROLES, RoleChange, Roles, Wanted};
pub(crate) use self::starts::{Start, Starts, Verdict};
pub(crate) use self::steps::{Goal, LeaderView, Step, naming};
