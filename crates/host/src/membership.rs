//! Which hosts and replicas belong to a cluster and to its groups. All other parts use these types,
//! and they use no other part.
//!
//! Operators name members, but Raft counts replicas. A member that loses its directory returns with
//! a new id, so the empty directory never takes over the votes of the lost one (`ids`, `identity`,
//! `key`).
//!
//! A change first records the wanted state: the members and their roles in the first group
//! (`members`, `roles`), or the target of a placed group (`placed`). The leader of each group
//! derives a [`Goal`] from it, and [`LeaderView::next_step`] returns one safe change at a time
//! (`steps`). Only a recovery bypasses these steps: it fences the lost hosts (`fence`), and
//! replaces the members of each group at once (`reset`).
//!
//! About each other host, a host knows whether it runs (`liveness`), whether it keeps failing
//! (`probation`), what its release supports (`features`), and whether its directory is an old copy
//! (`starts`).

pub(crate) mod features;
mod fence;
pub(crate) mod identity;
pub(crate) mod ids;
mod key;
pub(crate) mod liveness;
pub(crate) mod members;
mod placed;
mod probation;
mod reset;
mod roles;
pub(crate) mod starts;
pub(crate) mod steps;

pub(crate) use self::features::Features;
pub(crate) use self::fence::{FenceStatus, HostFence};
pub(crate) use self::identity::{ClusterId, Greeting, Identity, Member, Plan, is_unusable};
pub(crate) use self::ids::{HostId, ROUTE, ReplicaId, known_host};
pub(crate) use self::key::{CallTarget, FIRST_GROUP, ReplicaKey};
pub(crate) use self::liveness::{ALIVE_TICKS, Liveness, PartialPartitions};
pub(crate) use self::members::{Members, NamesChange};
pub(crate) use self::placed::{
    CATALOG, Directed, Directive, RESERVED, Split, SplitStage, Target, placed_group,
};
pub(crate) use self::probation::Probation;
pub(crate) use self::reset::{ClusterInventory, Reset, next_recovery_term, recovery_term_of};
pub(crate) use self::roles::{ClusterChange, Exchange, NO_ROLES, RoleChange, Roles, Wanted};
pub(crate) use self::starts::{Start, StartAttempt, Starts, Verdict};
pub(crate) use self::steps::{Goal, LeaderView, Step, naming};
