//! This host in its cluster.
//!
//! * `start` prepares the directory before the engine runs, also from a backup. It talks to other hosts through `discovery`.
//! * `bootstrap` forms a new cluster, or finds the existing one.
//! * `members` serves the calls that change the members, and sends the other commands of the engine to the first group.
//! * `admission` passes the request of a new replica to the leaders of all groups.
//! * `neighbors` keeps track of the other hosts, and `hand_over` passes the leadership to them before this host stops.
//! * `scatter_gather` asks several hosts at once, for the higher parts.
//! * `report` publishes and logs the problems of the host.
//!
//! The way of a new member: a call of `members` adds its name to the wanted members in the first group. The new host greets the
//! listed hosts, and so asks for its `admission`. The leader of each group then adds the replica by itself, and the call ends when all
//! groups have done so.

pub(crate) mod admission;
pub(crate) mod bootstrap;
pub(crate) mod discovery;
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
