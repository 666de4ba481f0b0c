//! The inputs of the engine that concern placement.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::oneshot::Sender;

use super::inbox::Inbox;
use super::orders::Order;
use super::record::{BackupToken, Description};
use super::relay::ReadRequest;
use super::report::PlacementReport;
use super::view::{ClusterView, CollectedStatus};
use super::{GroupInfo, PlacementError};
use crate::flow::Deadline;
use crate::log::GroupId;
use crate::machine::{AnyReplica, Backup, Reader};
use crate::membership::HostId;
use crate::status::published::GroupStatus;

/// Receives the id of the group that an order has created or changed. `None` if the order has to be
/// given again.
pub(crate) type OrderSender = Sender<Result<Option<u64>, PlacementError>>;

/// Runs at once and then at each tick, until it returns true.
pub(crate) type Watcher = Box<dyn FnMut(&WatchContext<'_>) -> bool + Send>;

/// A replica on this host, and whether it leads.
pub(crate) type LocalParts = (
    GroupInfo,
    bool,
    Option<Arc<dyn AnyReplica>>,
    Arc<Mutex<GroupStatus>>,
);

/// What a [`Watcher`] sees.
pub(crate) struct WatchContext<'a> {
    pub(crate) view: &'a ClusterView,
    /// The version of each kind of services, as far as this host knows it.
    pub(crate) versions: &'a BTreeMap<String, u32>,
    pub(crate) is_enabled: bool,
    /// Whether this host knows the leader of the catalog.
    pub(crate) has_leader: bool,
    /// The number of ticks since the watcher has begun.
    pub(crate) waited: u64,
}

pub(crate) enum PlacementRequest {
    Enable(Sender<Result<(), PlacementError>>),
    /// Answer when the copy of the catalog is recent enough for a linearizable read.
    Read(Reader),
    Watch(Watcher),
    Order(Order, OrderSender),
    /// Answer when these hosts no longer use the replicas of a group that a deletion or a recovery
    /// has dropped.
    Retire(GroupId, Vec<HostId>, Sender<()>),
    /// Runs in a job, because it reads a backup.
    Run(Box<dyn FnOnce() + Send>),
    /// The function gets this host and the token of the backup. The first sender receives the
    /// reason if the backup cannot be restored.
    Restore(
        Box<dyn FnOnce(HostId, BackupToken) -> Order + Send>,
        Backup,
        Sender<String>,
        OrderSender,
    ),
    Adopt(Description, GroupId, OrderSender),
    /// These two concern one placed group, or all for the catalog. The flag is true if the copy of
    /// the catalog is current.
    Status(GroupId, Sender<CollectedStatus>),
    Report((GroupId, CollectedStatus, bool), Sender<PlacementReport>),
    Locals(Sender<Vec<LocalParts>>),
    /// Returns a number that no other call receives.
    Number(Sender<u64>),
    /// A request of a procedure of the host, which needs no admission.
    Ask(GroupId, ReadRequest, AnswerSender),
    /// A query or a watch of a user.
    Query(GroupId, ReadRequest, Deadline, AnswerSender),
    /// A caller of this group has given up.
    Cancel(GroupId),
    /// Adds a runner for the effects of a kind.
    Announce((String, Weak<Inbox>)),
}

/// A running replica of a placed group, for the checks of the simulator.
#[derive(Clone, Debug)]
#[expect(missing_docs, reason = "the names are those of Raft")]
pub struct PlacedReplica {
    pub group: u64,
    pub replica: u64,
    pub host: u64,
    pub is_leader: bool,
    pub members: almadia::ConfState,
    /// The index up to which `members` includes all changes.
    pub handed: u64,
    /// These two are durable.
    pub hard_state: almadia::HardState,
    pub last_index: u64,
}

/// Receives `None` if the group is deleted.
pub(crate) type AnswerSender = Sender<Option<Result<Bytes, String>>>;
