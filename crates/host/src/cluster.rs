//! This host in its cluster.
//!
//! * `start` prepares the directory before the engine runs, also from a backup. It talks to other hosts through `inquiry`.
//! * `bootstrap` forms a new cluster, or finds the existing one.
//! * `members` serves the calls that change the members, and sends the other commands of the engine to the first group.
//! * `admission` passes the request of a new replica to the leaders of all groups.
//! * `health` keeps track of the other hosts, and `hand_over` passes the leadership to them before this host stops.
//! * `roll_calls` asks several hosts at once, for the higher parts.
//! * `report` publishes and logs the problems of the host.
//!
//! The way of a new member: a call of `members` adds its name to the wanted members in the first group. The new host greets the
//! listed hosts, and so asks for its `admission`. The leader of each group then adds the replica by itself, and the call ends when all
//! groups have done so.

pub(crate) mod admission;
pub(crate) mod bootstrap;
mod hand_over;
mod health;
pub(crate) mod inquiry;
mod members;

mod promise;
pub(crate) mod report;
pub(crate) mod roll_calls;
pub(crate) mod start;
pub(crate) mod upgrade;

pub(crate) use self::bootstrap::Bootstrap;
pub(crate) use self::hand_over::HandOver;
pub(crate) use self::health::Neighbors;
pub(crate) use self::inquiry::{Conversation, Network};
pub(crate) use self::members::{MemberChanges, OwnRequest, PlacedGroups};

pub(crate) use self::promise::OldPromise;
pub(crate) use self::report::Reporter;
pub(crate) use self::start::{find_cluster, has_changes};
