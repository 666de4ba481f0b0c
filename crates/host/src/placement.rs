//! Groups that live on a few hosts: the types for users, and the decisions about where the replicas
//! are.
//!
//! One replicated catalog says which hosts have the replicas of each group. Every host follows it,
//! and makes its own replicas match it. The decisions are pure functions of a `ClusterView`: the
//! local copy of the catalog, and the health of the hosts. A command of the catalog contains a
//! complete decision, and is refused if the record has changed since.
//!
//! The way of a move:
//!
//! 1. `planner::plan` finds a better host for a replica, or `ClusterView::decide` turns a call of a
//!    user into a change.
//! 2. `Catalog::apply` stores the new target in the record of the group. On the new host,
//!    `Reconciler::review` opens a replica.
//! 3. The leader of the group changes its members. Each remaining voter confirms this to the
//!    catalog in `Reconciler::drive_replica`.
//! 4. `Record::confirm` drops the old replica when all have, and the reconciler of its host
//!    destroys it.
//!
//! The way of a call:
//!
//! 1. `Router::write` or `Router::ask` queues it on the host of the caller, which keeps it until
//!    its result arrives.
//! 2. `Router::send` sends it to the leader as a `Relay` message, and sends it again if the leader
//!    changes.
//! 3. `Server::serve` proposes the writes, and starts one linearizable read for the queries. A
//!    transaction first passes `Transactions::add`, which latches its keys and evaluates it.
//! 4. `send_results` or `Server::done` replies, and `Router::receive` ends the call.

mod announcer;
mod catalog;
mod choice;
pub(crate) mod collector;
mod coordinator;
mod copy;
mod drains;
mod error;
pub(crate) mod feeds;
mod growth;
mod health;
mod inbox;
pub(crate) mod kinds;
mod leaderships;
mod local_reads;
pub(crate) mod machine;
mod meter;
mod orders;
mod planner;
mod reconciler;
mod record;
mod relay;
mod replies;
pub(crate) mod report;
pub(crate) mod request;
mod restoring;
mod retirements;
mod router;
mod server;
mod sizes;
mod steps;
mod trailing;
pub(crate) mod transactional;
mod transactions;
mod view;
mod weight;

use std::{fmt, io};

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

pub(crate) use self::announcer::Announcer;
pub(crate) use self::catalog::{Amendment, Orphan};
pub(crate) use self::catalog::{Catalog, CatalogChange, Reservation, ReservationPurpose};
pub(crate) use self::collector::{CollectorDone, StatusCollector, local_replicas};
pub(crate) use self::coordinator::{Coordinator, CoordinatorDone};
pub(crate) use self::copy::CatalogCopy;
pub use self::error::PlacementError;
pub(crate) use self::inbox::{EffectSource, Inbox};
pub(crate) use self::kinds::{Kinds, decode_answer, encode_query};
pub use self::leaderships::{LeadershipEvent, LeadershipEvents};
pub(crate) use self::leaderships::{Leaderships, Listener};
pub(crate) use self::local_reads::LocalRead;
pub(crate) use self::meter::Meter;
pub(crate) use self::orders::{GroupOrder, Order};
pub(crate) use self::reconciler::{
    Reconciler, ReconcilerContext, ReplicaMetadata, read_replica_metadata, write_replica_metadata,
};
pub(crate) use self::record::{BackupToken, Continuation, Description, Record, RestoreOrigin};
pub(crate) use self::relay::{ReadRequest, Relay, RelayOutbox};
pub(crate) use self::replies::{CallId, Replies, sender_of};
pub(crate) use self::report::PlacementReport;
pub(crate) use self::request::{
    AnswerSender, OrderSender, PlacedReplica, PlacementRequest, WatchContext,
};
pub(crate) use self::restoring::{NONE_UNFINISHED, NameUse, RestoreStep};
pub(crate) use self::retirements::Retirements;
pub(crate) use self::router::Router;
pub(crate) use self::server::{Answered, CallAddress, Server, decode_verification, send_results};
pub(crate) use self::sizes::Measured;
pub(crate) use self::transactions::{Evaluated, Transactions};
use crate::machine::OnDisk;
use crate::service::{Served, Service};

/// A state machine of a placed group. It answers typed queries, because a closure cannot travel to
/// another host.
///
/// Other groups can implement it too, for [`Replicated::query`](crate::Replicated::query) and
/// [`Replicated::watch`](crate::Replicated::watch).
///
/// Implement this in addition to [`Service`], [`StateMachine`](crate::StateMachine) or
/// [`DiskStateMachine`](crate::DiskStateMachine). Queries and answers have the [format and the
/// limits](Service#types) of the commands of a service. One that is not equal after its encoding
/// gives an error.
pub trait Placeable {
    /// The argument of [`Placed::query`](crate::Placed::query). Usually, this is an enum.
    #[doc(alias = "query")]
    type Question: Serialize + DeserializeOwned + PartialEq;
    /// The result of [`Placed::query`](crate::Placed::query).
    type Answer: Serialize + DeserializeOwned + PartialEq;

    /// Answers a query on the host of the leader. It should be short, because it shares a thread
    /// with the commands of several groups.
    fn answer(&self, question: Self::Question) -> Self::Answer;

    /// Returns the size of the state, by which the planner balances the replicas. Default: `None`,
    /// which balances them by number.
    ///
    /// The leader calls this every two election timeouts while the state changes, and for each
    /// [report](crate::Placement::report). Commands wait meanwhile, so return a counter or an
    /// estimate.
    fn size_bytes(&self) -> Option<u64> {
        None
    }
}

macro_rules! delegate {
    ($inner:ident) => {
        type Question = $inner::Question;
        type Answer = $inner::Answer;

        fn answer(&self, question: Self::Question) -> Self::Answer {
            $inner::answer(self, question)
        }

        fn size_bytes(&self) -> Option<u64> {
            $inner::size_bytes(self)
        }
    };
}

impl<S: Service + Placeable> Placeable for Served<S> {
    delegate!(S);
}

impl<M: Placeable> Placeable for OnDisk<M> {
    delegate!(M);
}

/// The placed group for which a host opens or removes a state machine.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct GroupInfo {
    /// The id of the group. The cluster never uses it again, so it is a good name for files.
    pub id: u64,
    /// The name of the group. It can contain any text, and can be used again after a deletion.
    pub name: String,
    /// The id of the replica, or 0 for data that belongs to none. This is not part of the API.
    #[doc(hidden)]
    pub replica: u64,
}

pub(crate) type Remove = dyn Fn(&GroupInfo) -> io::Result<()> + Send + Sync;

/// The rules for the replicas of a placed group. They always spread over as many
/// [zones](crate::HostBuilder::zone) as possible.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Policy {
    /// The number of replicas. With `max_replicas`, the cluster chooses it.
    pub replicas: usize,
    /// The zone in which the leader should be.
    pub leader_zone: Option<String>,
    /// The limit of a policy from [`up_to`](Self::up_to).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_replicas: Option<usize>,
}

impl Policy {
    /// Creates a policy with this number of replicas. Three tolerate the loss of one host, and five
    /// that of two.
    #[must_use]
    pub const fn replicas(replicas: usize) -> Self {
        Self {
            replicas,
            leader_zone: None,
            max_replicas: None,
        }
    }

    /// Creates a policy with a replica on each host, up to this number. The group starts on the
    /// hosts that exist, and grows when further ones join.
    ///
    /// It shrinks only when you remove members, so a lost host still counts as a missing replica.
    /// This policy needs a cluster whose upgrade is [finalized](crate::Status::has_ended_upgrade).
    #[must_use]
    pub const fn up_to(replicas: usize) -> Self {
        Self {
            replicas,
            leader_zone: None,
            max_replicas: Some(replicas),
        }
    }

    /// Keeps a replica and the leader in this zone, while it has a usable host.
    #[must_use]
    pub fn leader_zone(self, zone: impl Into<String>) -> Self {
        Self {
            leader_zone: Some(zone.into()),
            ..self
        }
    }

    /// Returns the number of replicas after a removal that leaves this number of members.
    fn replicas_among(&self, members: usize) -> usize {
        match self.max_replicas {
            Some(_) => self.replicas.min(members).max(1),
            None => self.replicas,
        }
    }
}

/// Why the replicas of a group move.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum MoveReason {
    /// A replica is lost, broken or missing.
    Repair,
    /// A member is being removed.
    Drain,
    /// The group has more replicas than its policy says.
    Policy,
    /// The replicas can spread over more zones, or the zone of the leader has none.
    Zones,
    /// One host has more replicas than another one.
    Balance,
    /// A call has moved a replica or the leader, or has restored or adopted the group.
    Operator,
    /// A host is [nearly full](crate::HostBuilder::min_free_bytes).
    Space,
    /// One host stores clearly more [bytes](Placeable::size_bytes) than another one.
    Size,
    /// The leaders on one host serve clearly more calls than those on another one. Only the leader
    /// moves.
    Load,
}

impl MoveReason {
    /// Returns whether the move only evens out the hosts, so that it is refused while balancing is
    /// off.
    const fn is_balancing(self) -> bool {
        matches!(self, Self::Balance | Self::Size | Self::Load)
    }
}

impl fmt::Display for MoveReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&format!("{self:?}").to_lowercase())
    }
}
