//! The requests of recoveries and of backups, and their replies, as MessagePack.

use std::collections::{BTreeMap, BTreeSet};

use almadia::{AppendEntries, Body, LogId, Message};
use almadia_proto::Decode;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::error::recovery::RecoveryError;
use crate::log::GroupId;
use crate::membership::{HostFence, HostId, Member, ReplicaId};
use crate::placement::Amendment;
use crate::service::own_types::decode_own;
use crate::small::SortedMap;
use crate::storage::{EntryId, LogExtent};
use crate::transport::report_undecodable;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum RecoveryRequest {
    /// Asks for the [`Inventory`], with only this group or with all.
    #[serde(rename = "Survey")]
    Inventory(Option<GroupId>),
    /// Asks for the state of the catalog at the end of its log.
    Catalog,
    /// Asks for entries of a group after this index. The reply is [`Reply::Done`] if the log no
    /// longer has them.
    Entries(GroupId, u64),
    /// Asks for a chunk of a state: the session of the caller, the group, and the number of the
    /// chunk. Chunk 0 takes a new copy.
    State(SessionId, GroupId, u64),
    Positions(PauseRequest),
    /// Asks for the data of groups, with the session of the caller. The reply covers as many of
    /// them as fit into about one chunk.
    Copies(SessionId, Vec<CopyRequest>),
    /// Asks for a chunk of a file that was set aside, from this offset on.
    File(String, u64),
    /// Stores the fence, and takes the steps. The reply follows when all this is durable.
    Change(Option<HostFence>, Vec<RecoveryStep>),
}

/// A change of one replica.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct RecoveryStep {
    pub(super) group: GroupId,
    /// The term of the recovery. A replica accepts only one freeze for each term, and further steps
    /// only in the term of its freeze.
    pub(super) term: u64,
    pub(super) action: RecoveryAction,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum RecoveryAction {
    /// Moves the replica into the term of the recovery, in which it ignores all earlier leaders.
    #[serde(rename = "Hold")]
    Freeze,
    /// Adds the entries of a later log.
    Append(Bytes),
    /// Tells a closed replica with which log the group continues.
    Follow(LogExtent),
    /// Moves the files of an unreadable replica out of the way.
    SetAside {
        keeps_data: bool,
        /// For the catalog: the index from which the host may act on it again.
        usable_from: u64,
    },
    /// Removes a group on all hosts of which no host has data.
    Forget,
    /// Appends these commands, and commits the whole log.
    Continue(Vec<Bytes>),
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Reply {
    Inventory(Box<Inventory>),
    /// A chunk of data, which is empty at the end. For a state, the first bytes describe its
    /// position.
    Data(Bytes, Bytes),
    Positions(Positions),
    Copies(Vec<Copied>),
    Done,
}

/// What a request for positions does with the writes of a host. Each pause belongs to the session
/// of a caller.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) enum PauseRequest {
    /// Nothing, and the reply lists no replicas.
    OnlyMembers,
    No,
    /// The leaders append no further writes. The reply lists no replicas.
    Begin(SessionId),
    End(SessionId),
    /// Whether new splits wait. The reply lists no replicas.
    Splits(SessionId, bool),
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Positions {
    /// A random number.
    pub(crate) nonce: u64,
    pub(crate) cluster: u64,
    /// The names of the other members that run.
    pub(crate) members: SortedMap<HostId, String>,
    pub(crate) replicas: Vec<ReplicaPosition>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ReplicaPosition {
    pub(crate) group: GroupId,
    pub(crate) replica: ReplicaId,
    pub(crate) term: u64,
    pub(crate) lead: Option<LeaderPosition>,
}

/// What a leader knows after its first commit.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct LeaderPosition {
    /// The last committed entry.
    pub(crate) commit: EntryId,
    /// The voters, and the former voters during a joint change.
    pub(crate) voters: [Vec<ReplicaId>; 2],
    /// Whether the replica has led, and has appended no write, since the pause of the caller has
    /// begun.
    #[serde(rename = "is_steady")]
    pub(crate) led_throughout_pause: bool,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct CopyRequest {
    pub(crate) group: GroupId,
    /// `None` asks for the state.
    pub(crate) entries: Option<EntryRange>,
}

/// The entries after one entry, up to a committed index.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct EntryRange {
    pub(crate) after: EntryId,
    pub(crate) until: u64,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Copied {
    /// The last entry of a state, and its first chunk.
    State(EntryId, Bytes),
    /// Entries up to this one.
    Entries(EntryId, Bytes),
    /// The log no longer contains the entries.
    Gone,
    NotNow,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Failure {
    Silence,
    OldRelease,
    /// Another recovery has come first.
    Superseded,
    Error(String),
}

pub(crate) type Outcome = Result<Reply, Failure>;

/// Connects the requests of one backup or recovery, for which a host keeps a copy of a state or a
/// pause.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct SessionId(pub(crate) u64);

/// A request, and the host for it.
pub(crate) struct AddressedRequest {
    pub(crate) to: HostId,
    /// The host may have joined after the last entry that this one has.
    pub(crate) member: Option<Member>,
    pub(crate) request: RecoveryRequest,
}

/// How the procedure reaches the hosts, including its own.
pub(crate) trait HostClient {
    fn me(&self) -> HostId;

    /// Sends requests at the same time. Returns their outcomes in the same order.
    async fn ask(&mut self, requests: Vec<AddressedRequest>) -> Vec<Outcome>;

    async fn pause(&mut self, ticks: u64);

    /// Commits a command in a catalog that has a majority. Fails if another recovery has come first
    /// for one of its groups.
    async fn amend(&mut self, amendment: Amendment) -> Result<(), RecoveryError>;
}

/// What a host has stored.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Inventory {
    /// A random number.
    pub(super) nonce: u64,
    pub(super) fence: Option<HostFence>,
    /// All hosts whose names this host knows, including its own.
    pub(super) names: BTreeMap<HostId, Member>,
    /// The members in the catalog.
    #[serde(rename = "roster")]
    pub(super) catalog_members: BTreeSet<HostId>,
    /// The hosts that have sent something within the last election timeout.
    pub(super) heard: BTreeSet<HostId>,
    /// Always empty. A host with 0.1.4 expects the field.
    pub(super) outdated: BTreeSet<HostId>,
    pub(super) has_leases: bool,
    /// The highest index of the catalog on which the host has acted.
    #[serde(rename = "acted")]
    pub(super) acted_index: u64,
    pub(super) replicas: Vec<StoredReplica>,
    /// The names of the files that recoveries have set aside, with their sizes.
    pub(super) set_aside: Vec<(String, u64)>,
}

/// The members of a group at one position of its log.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct StoredMembership {
    pub(super) voters: Vec<ReplicaId>,
    /// The former voters during a joint change.
    pub(super) outgoing: Vec<ReplicaId>,
    pub(super) learners: Vec<ReplicaId>,
}

/// One replica in an inventory.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct StoredReplica {
    pub(super) host: HostId,
    pub(super) replica: ReplicaId,
    /// The name and the kind of a placed group.
    #[serde(rename = "mark")]
    pub(super) name_and_kind: Option<(String, String)>,
    pub(super) first_voters: Vec<ReplicaId>,
    #[serde(rename = "reach")]
    pub(super) extent: LogExtent,
    /// The entry before the first one in the log.
    pub(super) begins_after: EntryId,
    /// The term of the last recovery that has frozen the replica, or 0.
    #[serde(rename = "era")]
    pub(super) recovery_term: u64,
    /// The members at the commit index, and after each later change. Empty if only a closed state
    /// machine knows them.
    #[serde(rename = "lineups")]
    pub(super) memberships: Vec<StoredMembership>,
    /// The children of the splits whose commands the log contains, and the state does not.
    pub(super) children: Vec<GroupId>,
    /// Whether the entries, and the state before them, are undamaged.
    pub(super) has_log: bool,
    pub(super) has_state: bool,
    /// Whether the state has diverged, or may depend on a damaged snapshot.
    #[serde(rename = "is_doubtful")]
    pub(super) is_state_suspect: bool,
    pub(super) has_disk: bool,
    pub(super) is_running: bool,
    /// Whether the state machine applies commands.
    pub(super) is_working: bool,
    /// Whether another host can get the state. A closed state machine on a disk has no snapshot.
    pub(super) can_send: bool,
    pub(super) size_bytes: u64,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_inert: bool,
}

impl StoredMembership {
    pub(super) fn members(&self) -> impl Iterator<Item = ReplicaId> {
        self.voters
            .iter()
            .chain(&self.outgoing)
            .chain(&self.learners)
            .copied()
    }
}

impl StoredReplica {
    pub(super) const fn group(&self) -> GroupId {
        self.extent.group_id()
    }

    /// Returns whether both the entries and the state are undamaged.
    pub(super) const fn is_readable(&self) -> bool {
        self.has_log && self.has_state
    }

    /// Returns the id of the entry before the first one in the log.
    pub(super) fn start(&self) -> LogId {
        self.begins_after.log_id()
    }
}

pub(super) fn failed(error: impl ToString) -> Failure {
    Failure::Error(error.to_string())
}

pub(super) fn encode(value: &impl Serialize) -> Vec<u8> {
    rmp_serde::to_vec(value).expect("all lengths are known")
}

/// Decodes the reply of another host. A missing or undecodable reply becomes a `Failure`.
pub(super) fn decode_outcome(reply: Option<Bytes>) -> Outcome {
    decode_own(&reply.ok_or(Failure::Silence)?)
        .inspect_err(|_| report_undecodable("reply", None))
        .map_err(failed)?
}

pub(super) fn decode_entries(bytes: Bytes) -> Result<AppendEntries, Failure> {
    let Body::AppendEntries(entries) = Message::decode(bytes).map_err(failed)?.body else {
        return Err(failed(
            "it has received another message in place of entries",
        ));
    };
    Ok(entries)
}

#[cfg(test)]
#[test]
fn the_released_bytes_stay() {
    use crate::testing::samples;
    samples::pin::<RecoveryRequest>("recovery-request", encode, |it| decode_own(it).ok());
    samples::pin::<Outcome>("recovery-reply", encode, |it| decode_own(it).ok());
}
