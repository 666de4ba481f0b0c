//! Which hosts and replicas belong to a cluster and to its groups.

pub(crate) mod features;
pub(crate) mod identity;
mod key;
pub(crate) mod liveness;
pub(crate) mod members;
mod moves;
mod placed;
mod roles;
pub(crate) mod starts;
pub(crate) mod steps;

pub(crate) use self::features::Features;
pub(crate) use self::identity::{ClusterId, Greeting, Identity, Member, Plan, ReplicaId};
pub(crate) use self::key::{CallTarget, FIRST_GROUP, ReplicaKey};
pub(crate) use self::liveness::{ALIVE_TICKS, Liveness};
pub(crate) use self::members::{Members, NamesChange};
pub(crate) use self::moves::Mover;
pub(crate) use self::placed::{
    CATALOG, Directed, Directive, RESERVED, ROUTE, Split, SplitStage, Target, host_node, host_of,
    is_route, known_host, replica_id,
};
pub(crate) use self::roles::{ClusterChange, NO_ROLES, RoleChange, Roles, Wanted};
pub(crate) use self::starts::{Start, Starts, Verdict};
pub(crate) use self::steps::{Step, View, naming};
