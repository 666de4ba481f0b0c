//! The errors of this crate, grouped by cause: a peer or the network, a call of the embedder, or
//! the embedder's `Storage`.
//!
//! Owns the error types of the public API, except those that belong to a single module
//! ([`ConfigError`](crate::ConfigError), [`StorageError`], [`MembershipError`]). A bug in this
//! crate causes no error, but a failed assertion (see `raft/invariants.rs`).
//!
//! Every error except [`Halted`] and [`StepError::CommitBeyondLog`] leaves the node unchanged.
//! Add a new variant at the end of its enum, because recordings contain the hashes of errors.

mod step;

use core::fmt;

use thiserror::Error;

pub use self::step::StepError;
use crate::membership::MembershipError;
use crate::storage::StorageError;
use crate::types::{LogId, LogIndex, NodeId, Term};

/// The node has stopped permanently, because its [`Storage`](crate::Storage) or one of its
/// [`Duties`](crate::Duties) has failed or has violated its contract, or because the run loop has
/// left out a step.
///
/// The node does no more work, and calls such as [`tick`](crate::RawNode::tick) return this error.
/// The votes and acknowledgements that the node has sent remain valid, so never delete its data.
/// Repair the storage, and start a new node from it.
#[derive(Clone, Debug, Error, PartialEq, Eq, Hash)]
#[error("the node has stopped: {error}")]
pub struct Halted {
    /// The error of the storage or of the duty.
    #[source]
    pub error: StorageError,
}

/// The part of error messages that explains what to do with a node that has lost data.
///
/// A node that starts with an empty disk and its old id has forgotten its votes and the entries
/// that it acknowledged. It could elect a second leader, or a leader that lacks committed entries.
const REPLACE_NODE: &str = "remove this node from its group, and add a new node with an empty disk and a \
     new id; never start with an empty disk and the old id, because the group could lose committed entries";

/// The reason why a node cannot start from the data in its [`Storage`](crate::Storage).
///
/// Most of these errors mean that the disk has lost data. Never delete the data and start again
/// under the same id. The node would have forgotten its votes and its acknowledgements, and the
/// group could lose committed entries. Instead, remove the node from its group, and add it again
/// with an empty disk and a new id.
#[derive(Clone, Debug, Error, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum StartError {
    /// The storage could not be read. Repair it, and start the node again.
    #[error("the storage cannot be read: {0}")]
    Storage(#[from] StorageError),
    /// The stored membership is inconsistent. The value is the reason.
    #[error("the stored membership is inconsistent: {0}; correct it, or {REPLACE_NODE}")]
    Membership(#[from] MembershipError),
    /// The stored commit index is outside the log. Either the log has lost its end, or the hard
    /// state belongs to another log. Replace the node.
    #[error(
        "the commit index {commit_index} is outside the log ({snapshot_index} to {last_index}), so the \
         log or the hard state has lost data; {REPLACE_NODE}"
    )]
    CommitOutOfRange {
        /// The commit index of the hard state.
        commit_index: LogIndex,
        /// The index before the first entry of the log.
        snapshot_index: LogIndex,
        /// The last index of the log.
        last_index: LogIndex,
    },
    /// The state machine has applied more entries than the log contains.
    ///
    /// Usually this means that the log has lost entries, because a node persists entries before it
    /// applies them. But this order is not guaranteed if
    /// [`Config::max_apply_unpersisted_entries`](crate::Config::max_apply_unpersisted_entries) was
    /// above 0. In this case, start the node with a value above 0 again.
    #[error(
        "the state machine has applied entry {applied}, but the log ends at {last_index}; if this node \
         ran with max_apply_unpersisted_entries above 0, start it with such a value again; otherwise the \
         log has lost entries: {REPLACE_NODE}"
    )]
    AppliedBeyondLog {
        /// The position of [`Config::applied`](crate::Config::applied).
        applied: LogId,
        /// The last index of the log.
        last_index: LogIndex,
    },
    /// The last entry in the state machine is not the entry that the log contains at the same
    /// index.
    ///
    /// Either the state machine belongs to another log, or this log has lost the applied entries:
    /// see [`AppliedBeyondLog`](Self::AppliedBeyondLog).
    #[error(
        "the state machine has applied entry {applied}, but the log contains {found} at this index; if \
         this node ran with max_apply_unpersisted_entries above 0, start it with such a value again; \
         otherwise the log and the state machine do not belong together: {REPLACE_NODE}"
    )]
    AppliedDiffers {
        /// The position of [`Config::applied`](crate::Config::applied).
        applied: LogId,
        /// The entry that the log contains at that index.
        found: LogId,
    },
    /// The term of the last log entry is higher than the term of the hard state. So a newer hard
    /// state was lost, together with its vote. The node could vote a second time in the same term.
    /// Replace the node.
    #[error(
        "the log ends with entry {last_log}, but the hard state has only term {current_term}, so this \
         node may have lost its vote; {REPLACE_NODE}"
    )]
    TermBehindLog {
        /// The term of the hard state.
        current_term: Term,
        /// The last entry of the log.
        last_log: LogId,
    },
    /// This log was written by a witness, so it contains no data. But
    /// [`Config::witness`](crate::Config::witness) is not set.
    #[error(
        "this log was written by a witness and contains no data; start the node as a witness, or remove it \
         from its group and add a data node with an empty disk and a new id"
    )]
    LogOfWitness,
    /// [`Config::witness`](crate::Config::witness) is set, but the log may contain data, which a
    /// witness does not use. The node does not start, because this data could be the group's only
    /// copy of a committed entry.
    #[error(
        "this log was not written by a witness; start the node without the setting `witness`, or remove it \
         from its group and add a witness with an empty disk and a new id"
    )]
    LogOfDataNode,
    /// The log has been used, but [`Config::applied`](crate::Config::applied) is not set. The node
    /// cannot know which entries the state machine contains.
    #[error(
        "the log has been used, so the start needs Config::applied; pass the value that was stored with \
         the state machine, or Applied::empty with the first members if the state machine is empty"
    )]
    AppliedMissing,
    /// The log contradicts the membership of an [`Applied`](crate::Applied). With the wrong
    /// members, the node could become a second leader.
    #[error(
        "the log shows other members after entry {applied} than the state machine; pass the members that \
         belong to this entry, or start with an empty state machine and the first members of this node"
    )]
    MembersDiffer {
        /// The position of the state machine.
        applied: LogId,
    },
}

/// The part of an error message that names the current leader, or reports that no leader is known.
struct KnownLeader(Option<NodeId>);

impl fmt::Display for KnownLeader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            Some(leader) => write!(f, "the leader is node {leader}"),
            None => f.write_str("no leader is known"),
        }
    }
}

/// The reason why the node has rejected a proposal. The proposal is not in the log, so you can
/// safely propose it again.
#[derive(Clone, Debug, Error, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ProposeError {
    /// The node has stopped.
    #[error(transparent)]
    Halted(#[from] Halted),
    /// This node is not the leader. Send the proposal to the leader.
    #[error("this node is not the leader; {}", KnownLeader(*leader))]
    NotLeader {
        /// The leader, if this node knows it.
        leader: Option<NodeId>,
    },
    /// A leader transfer is in progress, and the leader accepts no proposals until it has ended.
    /// Try again later.
    #[error("a leader transfer is in progress; try again when it has ended")]
    Transferring,
    /// A membership change has removed the vote of this leader. So the leader accepts no more
    /// proposals, and hands over to another node. Try again on the new leader.
    #[error("this leader has lost its vote and will step down; try again on the next leader")]
    Removed,
    /// The uncommitted entries would exceed
    /// [`Config::max_uncommitted_bytes`](crate::Config::max_uncommitted_bytes). Try again when some
    /// of them have been committed.
    #[error("the uncommitted entries would exceed max_uncommitted_bytes; try again later")]
    TooManyUncommitted,
    /// An earlier membership change is not applied on the leader yet. Try again later.
    #[error("the leader has not applied an earlier membership change yet; try again later")]
    ChangePending,
    /// The change cannot be applied to the current membership. See the contained error.
    #[error("the membership change is impossible: {0}")]
    Membership(#[from] MembershipError),
    /// The log index has reached its maximum.
    #[error("the log index has reached its maximum; start a new group with the data of this group")]
    NoIndexLeft,
    /// A forwarded proposal has no data, and its context has a reserved value. This value marks
    /// entries whose payload was removed for a witness.
    #[error("this context marks entries without data; use another context, or add data")]
    ReservedContext,
    /// After this membership change, all voters would be witnesses. So no node could become the
    /// leader.
    #[error("all remaining voters would be witnesses; keep a voter that stores data")]
    OnlyWitnesses,
    /// The command has no bytes. It would look like the empty entry of a new leader, which state
    /// machines skip. Protobuf encodes a message in this way if all its fields have their defaults.
    #[error("the command is empty, so no state machine would apply it; add at least one byte")]
    EmptyCommand,
}

/// The reason why the node does not campaign.
///
/// A voter without a leader campaigns by itself, so you need not retry the call.
#[derive(Clone, Debug, Error, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum CampaignError {
    /// The node has stopped.
    #[error(transparent)]
    Halted(#[from] Halted),
    /// The node is already the leader. No action is needed.
    #[error("this node is already the leader")]
    AlreadyLeader,
    /// The node has no vote, or does not belong to a group yet. Choose another node.
    #[error("this node is not a voter")]
    NotAVoter,
    /// The node is installing a snapshot. Call `drive`, or process the next `Ready`.
    #[error("this node is installing a snapshot")]
    InstallingSnapshot,
    /// The node has not applied a committed membership change yet, so it may not know the current
    /// voters. Entries that the storage cannot return now count as such a change. Call `drive`, or
    /// process the next `Ready`.
    #[error("this node has not applied a committed membership change yet")]
    UnappliedChange,
    /// A leader may still have a valid lease, so this node must not start an election yet. Occurs
    /// only with [`Config::lease_reads`](crate::Config::lease_reads). Wait for `ticks` ticks.
    #[error("the lease of a leader may be valid for {ticks} more ticks")]
    BoundByLease {
        /// The number of ticks until the lease has ended.
        ticks: u32,
    },
    /// The term or the log index has reached its maximum, so this node cannot start a new term.
    #[error(
        "the term or the log index has reached its maximum; start a new group with the data of this group"
    )]
    NothingLeft,
    /// The node is a witness, which stores no data and never leads. Choose another node.
    #[error("this node is a witness, which never leads")]
    Witness,
    /// A [forced](crate::ElectionKind::Forced) election could elect a leader during the lease of
    /// another one.
    #[error("an election cannot be forced with lease_reads; use campaign or transfer_leader")]
    ForcedWithLeases,
    /// The node has lost committed entries: see [`StepError::CommitBeyondLog`]. Let another node
    /// lead.
    #[error("this node has lost committed entries, and waits until a leader has sent them again")]
    LostEntries,
}

/// The reason why the node has not started a leader transfer.
#[derive(Clone, Debug, Error, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum TransferError {
    /// The node has stopped.
    #[error(transparent)]
    Halted(#[from] Halted),
    /// This node is not the leader, and knows no leader. Try again later.
    #[error("no leader is known")]
    NoLeader,
    /// A peer has forwarded the request to this node, which is not the leader. Send the request to
    /// the leader.
    #[error("this node is not the leader; {}", KnownLeader(*leader))]
    NotLeader {
        /// The leader, if this node knows it.
        leader: Option<NodeId>,
    },
    /// The requested node is already the leader. No action is needed.
    #[error("node {0} is already the leader")]
    AlreadyLeader(NodeId),
    /// The requested node is not a voter, so it cannot become the leader. Choose another node.
    #[error("node {0} is not a voter")]
    NotAVoter(NodeId),
    /// This leader has lost its vote, or has [discarded its
    /// state](crate::RawNode::request_snapshot). So it is already handing over to another voter.
    /// Wait for the next leader.
    #[error(
        "this leader has lost its vote or its state, and is already transferring the leadership"
    )]
    Removed,
    /// The requested node is a witness, which never leads. Choose another node.
    #[error("node {0} is a witness, which never leads")]
    Witness(NodeId),
    /// The leader has already asked this other node to take over. Two successors could split the
    /// votes.
    #[error("node {0} is already taking over; wait for the result, or cancel that transfer")]
    TakingOver(NodeId),
}

/// The result of a leader transfer that was requested on this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct TransferOutcome {
    /// The node that was to become the leader.
    pub transferee: NodeId,
    /// `Ok` if the transferee has become the leader, otherwise the reason why it has not.
    pub result: Result<(), TransferFailure>,
}

/// The reason why a leader transfer failed.
#[derive(Clone, Copy, Debug, Error, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum TransferFailure {
    /// The transfer took too long: this node has not heard from a new leader in time. The old
    /// leader may still lead, or there may be a new leader that this node does not know yet. Try
    /// again, or choose another node.
    #[error("the transfer took too long")]
    TimedOut,
    /// Another node became the leader. Try again if necessary.
    #[error("node {0} has become the leader")]
    OtherLeader(NodeId),
    /// During the transfer, the requested node has lost its vote, or was reported as a witness.
    /// Choose another node.
    #[error("the chosen node is no longer a voter that can lead")]
    NotAVoter,
    /// Another transfer was requested before this one had ended, and has replaced it. No action is
    /// needed.
    #[error("a later transfer has replaced this one")]
    Superseded,
    /// The transfer was [cancelled](crate::RawNode::cancel_transfer). No action is needed.
    #[error("the transfer was cancelled")]
    Cancelled,
}

/// The reason why the node has rejected a read.
#[derive(Clone, Debug, Error, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ReadError {
    /// The node has stopped.
    #[error(transparent)]
    Halted(#[from] Halted),
    /// This node is not the leader, and knows no leader. Try again later.
    #[error("no leader is known")]
    NoLeader,
    /// A peer has forwarded the read to this node, which is not the leader. The peer forwards the
    /// read again when it hears from a new leader. No action is needed.
    #[error("this node is not the leader; {}", KnownLeader(*leader))]
    NotLeader {
        /// The leader, if this node knows it.
        leader: Option<NodeId>,
    },
    /// This node is not the leader. It cannot forward the read to the leader, because
    /// [`Config::incarnation`](crate::Config::incarnation) is not set.
    #[error("this follower cannot forward reads to the leader; set Config::incarnation")]
    NoIncarnation,
    /// [`Config::max_pending_reads`](crate::Config::max_pending_reads) reads are already waiting.
    /// Try again later.
    #[error("the number of waiting reads has reached max_pending_reads; try again later")]
    TooManyPending,
    /// Each read needs a different number, and this node has used all 2⁶⁴ numbers since its start.
    /// Start the node again.
    #[error("this node cannot number further reads; restart it with a new Config::incarnation")]
    NoTokenLeft,
    /// This node is a witness, which stores no data.
    #[error("this node is a witness and stores no data; read from another node")]
    Witness,
    /// This node has [discarded its state](crate::RawNode::request_snapshot), and has not restored
    /// a snapshot yet.
    #[error("this node waits for a snapshot that replaces its state; read from another node")]
    StateDiscarded,
}

/// The reason why the node has dropped a read that it had accepted.
#[derive(Clone, Copy, Debug, Error, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ReadDropped {
    /// No leader has confirmed the read in time, or the state machine has not applied its index in
    /// time. You can request the read again.
    #[error("the read was not answered in time; try again")]
    TimedOut,
}

/// The reason why [`RawNode::request_snapshot`](crate::RawNode::request_snapshot) has not requested
/// a snapshot.
#[derive(Clone, Debug, Error, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum RequestSnapshotError {
    /// The node has stopped.
    #[error(transparent)]
    Halted(#[from] Halted),
    /// This node cannot ask a leader: it is the leader itself, or knows no leader. Only
    /// `almadia-raft` gets this error.
    #[error("this node leads or knows no leader; wait for another leader")]
    NoLeader,
    /// The node is already installing a snapshot. Only `almadia-raft` gets this error. Try again
    /// later.
    #[error("this node is already installing a snapshot")]
    InstallingSnapshot,
}

/// The reason why the node has rejected a report that work is done, for example by
/// [`RawNode::persisted`](crate::RawNode::persisted).
#[derive(Clone, Debug, Error, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum AcknowledgeError {
    /// The node has stopped.
    #[error(transparent)]
    Halted(#[from] Halted),
    /// The node has not returned a `Ready` with this number.
    #[error("this node has made no Ready with the number {0}; pass Ready::number")]
    NoSuchReady(u64),
    /// You have reported that the state machine contains a snapshot, but the snapshot at this index
    /// is not persisted yet. Persist the snapshot in the log before you restore the state machine
    /// from it.
    ///
    /// If you restore it earlier, the state machine can be ahead of the log after a crash. Usually,
    /// the node then does not start: see [`StartError::AppliedBeyondLog`].
    #[error("the snapshot at index {0} is not persisted yet; call `persisted` before `applied`")]
    NotPersisted(LogIndex),
    /// You have reported an index as applied, but the node has not returned the entry at this index
    /// yet.
    #[error(
        "index {index} cannot be applied yet, because this node has returned entries only up to \
         {handed_out}; pass Ready::applies_to"
    )]
    NotHandedOut {
        /// The reported index.
        index: LogIndex,
        /// The last index that the node has returned to be applied.
        handed_out: LogIndex,
    },
    /// The `Ready` was made by another node. This can be a node of another group, or the same node
    /// before a restart. Return each `Ready` to the node that made it.
    #[error("Ready {number} was made by another node; return it to the node that made it")]
    ForeignReady {
        /// The number of the `Ready`.
        number: u64,
    },
    /// The node has returned a later `Ready` since this one.
    #[error("the node has made a later Ready; call take_write directly after each call of ready")]
    NotLatest,
    /// The write was made by another node, or before a restart. Drop it. This is normal for a write
    /// that ends after you have replaced its node.
    #[error("this write was made by another node, or before a restart; drop it")]
    ForeignTicket,
    /// An earlier write has not returned yet. This report is lost, so start the node again.
    #[error("an earlier write has not returned; store and return all writes in their order")]
    TicketSkipped,
}

/// The reason why [`RawNode::drive`](crate::RawNode::drive) has failed.
#[derive(Clone, Debug, Error, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum DriveError {
    /// The node has stopped.
    #[error(transparent)]
    Halted(#[from] Halted),
    /// An earlier `Ready` is not acknowledged yet, so its writes may still be in progress. Pass
    /// this `Ready` to [`RawNode::advance`](crate::RawNode::advance) first.
    #[error("an earlier Ready is not acknowledged; pass it to `advance` before you call `drive`")]
    ReadyOutstanding,
    /// You have reported a membership change from a `Ready` as applied, but not passed it to
    /// [`RawNode::apply_conf_change`](crate::RawNode::apply_conf_change). Call that method before
    /// you call `drive` again.
    #[error(
        "a membership change is not applied yet; call `apply_conf_change` for it before you call `drive`"
    )]
    ChangeOutstanding,
}

/// The reason why the node has not applied a membership change. The membership is unchanged.
#[derive(Clone, Debug, Error, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ChangeError {
    /// The node has stopped.
    #[error(transparent)]
    Halted(#[from] Halted),
    /// The node does not know the first members of its group, so it cannot apply a membership
    /// change. Start it with the first voters of the group, or from a snapshot.
    ///
    /// If the node applied a change without knowing the members, the group would seem to consist
    /// only of the members in this change. For example, a voter that the change adds could then
    /// elect itself.
    #[error(
        "this node does not know the members of its group; start it with the first voters of the group, \
         or from a snapshot"
    )]
    NoMembership,
    /// The change cannot be applied to the current membership, for the contained reason. Every node
    /// rejects it in the same way. Continue with the next entry.
    #[error("the membership change is impossible: {0}")]
    Membership(#[from] MembershipError),
    /// The change is not the next one that the node has returned in
    /// [`Ready::committed_entries`](crate::Ready::committed_entries).
    #[error(
        "this is not the next committed membership change; pass each change of \
         Ready::committed_entries once, in their order"
    )]
    NotNext,
    /// The rejection could be for the next change, or for one that a restored snapshot contains.
    /// Pass the changes of those earlier entries as they are, or start the node again.
    #[error(
        "the rejection could be for an entry before the restored snapshot; first pass the changes of \
         these entries as they are, which has no effect, or start the node again"
    )]
    AmbiguousRejection,
}
