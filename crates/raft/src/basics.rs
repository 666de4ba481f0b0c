//! The small public items that the other modules share.

/// The id 0, which no node can have. It stands for a node that is unknown or does not exist.
pub const INVALID_ID: u64 = 0;

/// The index 0, which no entry can have. It stands for an entry that does not exist.
pub const INVALID_INDEX: u64 = 0;

/// The role of a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum StateRole {
    /// The node follows a leader, or waits for one.
    #[default]
    Follower,
    /// The node asks for votes.
    Candidate,
    /// The node accepts proposals.
    Leader,
    /// The node asks whether it would receive votes.
    PreCandidate,
}

/// The part of the state that the application need not store.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SoftState {
    /// The id of the leader, or 0 if no leader is known.
    pub leader_id: u64,
    /// The role of this node.
    pub raft_state: StateRole,
}

/// The type of the fields `data` and `context` in the messages for `prost`.
#[cfg(all(
    feature = "prost-codec",
    not(any(feature = "raft-proto", feature = "protobuf-2"))
))]
pub(crate) type Data = bytes::Bytes;
#[cfg(not(any(
    feature = "raft-proto",
    feature = "protobuf-2",
    feature = "prost-codec"
)))]
pub(crate) type Data = Vec<u8>;

/// The type to which the master branch converts commands and contexts.
#[cfg(all(feature = "master", feature = "prost-codec"))]
pub(crate) type Data = Vec<u8>;
#[cfg(all(feature = "master", not(feature = "prost-codec")))]
pub(crate) type Data = bytes::Bytes;
