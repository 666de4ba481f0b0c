//! This host in its cluster.
//!
//! The first group records the wanted members by their names. Calls change only this list, and the
//! leader of each group follows it by itself. So a change survives the loss of its caller, and of
//! any leader.
//!
//! The life of a host:
//!
//! 1. `start` prepares the directory, also from a backup. Where it has to, it asks the listed hosts
//!    through `discovery`.
//! 2. `bootstrap` forms a new cluster, or finds the existing one. After a restart,
//!    `inherited_lease` protects the leases that rely on the last process.
//! 3. While the host runs, `neighbors` exchanges keepalives, `report` publishes the problems, and
//!    `upgrade` decides when newer formats may begin. Other parts ask several hosts at once through
//!    `scatter_gather`.
//! 4. `hand_over` passes the leadership to other hosts before this one stops.
//!
//! The way of a new member: a call of `members` adds its name to the wanted members in the first
//! group. The new host greets the listed hosts, and so asks for its `admission`. The leader of each
//! group then adds the replica by itself, and the call ends when all groups have done so.

pub(crate) mod admission;
pub(crate) mod bootstrap;
pub(crate) mod discovery;
pub(crate) mod growth;
mod hand_over;
mod members;
mod neighbors;

mod inherited_lease;
pub(crate) mod report;
pub(crate) mod scatter_gather;
pub(crate) mod start;
pub(crate) mod upgrade;

pub(crate) use self::bootstrap::Bootstrap;
pub(crate) use self::discovery::{Conversation, Network};
pub(crate) use self::hand_over::HandOver;
pub(crate) use self::members::{MemberChanges, OwnRequest, PlacedGroups};
pub(crate) use self::neighbors::Neighbors;

pub(crate) use self::inherited_lease::InheritedLease;
pub(crate) use self::report::Reporter;
pub(crate) use self::start::{find_cluster, has_changes};
