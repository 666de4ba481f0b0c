//! The messages for `prost`.
//!
//! With the feature `prost-codec`, the types use `prost` 0.14, and their data is `Bytes`. With
//! `prost-0-11`, their data is `Vec<u8>`, and they also implement the traits of `protobuf` 2.

mod accessors;
mod encoding;

use prost::Enumeration;

use crate::basics::Data;

/// The kind of a log entry: a command, or one of the two forms of a membership change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Enumeration)]
#[repr(i32)]
#[allow(
    missing_docs,
    clippy::enum_variant_names,
    reason = "raft 0.7 has these names"
)]
pub enum EntryType {
    EntryNormal = 0,
    EntryConfChange = 1,
    EntryConfChangeV2 = 2,
}

/// The kind of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Enumeration)]
#[repr(i32)]
#[allow(
    missing_docs,
    clippy::enum_variant_names,
    reason = "raft 0.7 has these names"
)]
pub enum MessageType {
    MsgHup = 0,
    MsgBeat = 1,
    MsgPropose = 2,
    MsgAppend = 3,
    MsgAppendResponse = 4,
    MsgRequestVote = 5,
    MsgRequestVoteResponse = 6,
    MsgSnapshot = 7,
    MsgHeartbeat = 8,
    MsgHeartbeatResponse = 9,
    MsgUnreachable = 10,
    MsgSnapStatus = 11,
    MsgCheckQuorum = 12,
    MsgTransferLeader = 13,
    MsgTimeoutNow = 14,
    MsgReadIndex = 15,
    MsgReadIndexResp = 16,
    MsgRequestPreVote = 17,
    MsgRequestPreVoteResponse = 18,
}

/// Whether a membership change uses a joint configuration, and who ends it.
///
/// A joint configuration is an intermediate step, in which decisions need a majority of the old
/// voters and a majority of the new voters.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Enumeration)]
#[repr(i32)]
pub enum ConfChangeTransition {
    /// Uses a joint configuration only if several members change. The leader ends it automatically.
    Auto = 0,
    /// Always uses a joint configuration. The leader ends it automatically.
    Implicit = 1,
    /// Always uses a joint configuration. The application ends it with an empty [`ConfChangeV2`].
    Explicit = 2,
}

/// What a membership change does with a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Enumeration)]
#[repr(i32)]
#[allow(clippy::enum_variant_names, reason = "raft 0.7 has these names")]
pub enum ConfChangeType {
    /// The node becomes a voter.
    AddNode = 0,
    /// The node is removed from the cluster.
    RemoveNode = 1,
    /// The node becomes a learner: a member without a vote.
    AddLearnerNode = 2,
}

/// One entry of the log.
#[derive(Clone, PartialEq, prost::Message)]
#[allow(
    missing_docs,
    reason = "the schema in `almadia-proto` describes the fields"
)]
pub struct Entry {
    #[prost(enumeration = "EntryType", tag = "1")]
    pub entry_type: i32,
    #[prost(uint64, tag = "2")]
    pub term: u64,
    #[prost(uint64, tag = "3")]
    pub index: u64,
    #[cfg_attr(feature = "prost-codec", prost(bytes = "bytes", tag = "4"))]
    #[cfg_attr(not(feature = "prost-codec"), prost(bytes = "vec", tag = "4"))]
    pub data: Data,
    #[cfg_attr(feature = "prost-codec", prost(bytes = "bytes", tag = "6"))]
    #[cfg_attr(not(feature = "prost-codec"), prost(bytes = "vec", tag = "6"))]
    pub context: Data,
    #[prost(bool, tag = "5")]
    pub sync_log: bool,
}

/// The position of a snapshot in the log, and the members of the cluster at this position.
#[derive(Clone, PartialEq, prost::Message)]
#[allow(
    missing_docs,
    reason = "the schema in `almadia-proto` describes the fields"
)]
pub struct SnapshotMetadata {
    #[prost(message, optional, tag = "1")]
    pub conf_state: Option<ConfState>,
    #[prost(uint64, tag = "2")]
    pub index: u64,
    #[prost(uint64, tag = "3")]
    pub term: u64,
}

/// A snapshot of the state of the application. It replaces the log entries up to its position.
#[derive(Clone, PartialEq, prost::Message)]
#[allow(
    missing_docs,
    reason = "the schema in `almadia-proto` describes the fields"
)]
pub struct Snapshot {
    #[cfg_attr(feature = "prost-codec", prost(bytes = "bytes", tag = "1"))]
    #[cfg_attr(not(feature = "prost-codec"), prost(bytes = "vec", tag = "1"))]
    pub data: Data,
    #[prost(message, optional, tag = "2")]
    pub metadata: Option<SnapshotMetadata>,
}

/// A message from one node to another.
#[derive(Clone, PartialEq, prost::Message)]
#[allow(
    missing_docs,
    reason = "the schema in `almadia-proto` describes the fields"
)]
pub struct Message {
    #[prost(enumeration = "MessageType", tag = "1")]
    pub msg_type: i32,
    #[prost(uint64, tag = "2")]
    pub to: u64,
    #[prost(uint64, tag = "3")]
    pub from: u64,
    #[prost(uint64, tag = "4")]
    pub term: u64,
    #[prost(uint64, tag = "5")]
    pub log_term: u64,
    #[prost(uint64, tag = "6")]
    pub index: u64,
    #[prost(message, repeated, tag = "7")]
    pub entries: Vec<Entry>,
    #[prost(uint64, tag = "8")]
    pub commit: u64,
    #[prost(uint64, tag = "15")]
    pub commit_term: u64,
    #[prost(message, optional, tag = "9")]
    pub snapshot: Option<Snapshot>,
    #[prost(uint64, tag = "13")]
    pub request_snapshot: u64,
    #[prost(bool, tag = "10")]
    pub reject: bool,
    #[prost(uint64, tag = "11")]
    pub reject_hint: u64,
    #[cfg_attr(feature = "prost-codec", prost(bytes = "bytes", tag = "12"))]
    #[cfg_attr(not(feature = "prost-codec"), prost(bytes = "vec", tag = "12"))]
    pub context: Data,
    #[prost(uint64, tag = "14")]
    pub deprecated_priority: u64,
    #[prost(int64, tag = "16")]
    pub priority: i64,
}

/// The state that a node stores on its disk: its term, its vote and its commit index.
#[derive(Clone, PartialEq, prost::Message)]
#[allow(
    missing_docs,
    reason = "the schema in `almadia-proto` describes the fields"
)]
pub struct HardState {
    #[prost(uint64, tag = "1")]
    pub term: u64,
    #[prost(uint64, tag = "2")]
    pub vote: u64,
    #[prost(uint64, tag = "3")]
    pub commit: u64,
}

/// The members of a cluster.
#[derive(Clone, PartialEq, prost::Message)]
#[allow(
    missing_docs,
    reason = "the schema in `almadia-proto` describes the fields"
)]
pub struct ConfState {
    #[prost(uint64, repeated, tag = "1")]
    pub voters: Vec<u64>,
    #[prost(uint64, repeated, tag = "2")]
    pub learners: Vec<u64>,
    #[prost(uint64, repeated, tag = "3")]
    pub voters_outgoing: Vec<u64>,
    #[prost(uint64, repeated, tag = "4")]
    pub learners_next: Vec<u64>,
    #[prost(bool, tag = "5")]
    pub auto_leave: bool,
}

/// A change of one member. A [`ConfChangeV2`] can change several members.
#[derive(Clone, PartialEq, prost::Message)]
#[allow(
    missing_docs,
    reason = "the schema in `almadia-proto` describes the fields"
)]
pub struct ConfChange {
    #[prost(enumeration = "ConfChangeType", tag = "2")]
    pub change_type: i32,
    #[prost(uint64, tag = "3")]
    pub node_id: u64,
    #[cfg_attr(feature = "prost-codec", prost(bytes = "bytes", tag = "4"))]
    #[cfg_attr(not(feature = "prost-codec"), prost(bytes = "vec", tag = "4"))]
    pub context: Data,
    #[prost(uint64, tag = "1")]
    pub id: u64,
}

/// The change of one member in a [`ConfChangeV2`].
#[derive(Clone, PartialEq, prost::Message)]
#[allow(
    missing_docs,
    reason = "the schema in `almadia-proto` describes the fields"
)]
pub struct ConfChangeSingle {
    #[prost(enumeration = "ConfChangeType", tag = "1")]
    pub change_type: i32,
    #[prost(uint64, tag = "2")]
    pub node_id: u64,
}

/// A change of any number of members at once.
#[derive(Clone, PartialEq, prost::Message)]
#[allow(
    missing_docs,
    reason = "the schema in `almadia-proto` describes the fields"
)]
pub struct ConfChangeV2 {
    #[prost(enumeration = "ConfChangeTransition", tag = "1")]
    pub transition: i32,
    #[prost(message, repeated, tag = "2")]
    pub changes: Vec<ConfChangeSingle>,
    #[cfg_attr(feature = "prost-codec", prost(bytes = "bytes", tag = "3"))]
    #[cfg_attr(not(feature = "prost-codec"), prost(bytes = "vec", tag = "3"))]
    pub context: Data,
}
