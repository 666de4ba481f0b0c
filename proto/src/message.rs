//! Encoding and decoding of messages. The schema has only one protobuf message, `Message`, for all
//! kinds of Raft messages.
//!
//! Owns the numbers of the kinds and of the fields. Each kind uses only some of the fields:
//! `message/write.rs` and `message/read.rs` both list them. `wire.rs` encodes and decodes the
//! single fields.

mod read;
mod write;

pub(crate) use self::read::decode;
pub(crate) use self::write::{put_head, put_log_entries};

/// The value of the field `context` in a vote request that belongs to a leadership transfer.
const CAMPAIGN_TRANSFER: &[u8] = b"CampaignTransfer";

/// The beginning and the length of the token with which a follower of `almadia-raft` recognizes the
/// answer to a read. It is in the field `context` of the entry. A decoded token consists of it and
/// of the data.
const READ_MARK: &[u8] = b"\0almadia";
const MARKED_BYTES: usize = 24;

/// The numbers of the kinds of messages in the protobuf enum `MessageType`. Omits the kinds that a
/// raft-rs node sends only to itself: MsgHup, MsgBeat, MsgUnreachable, MsgSnapStatus,
/// MsgCheckQuorum.
mod kinds {
    pub(super) const PROPOSE: u64 = 2;
    pub(super) const APPEND: u64 = 3;
    pub(super) const APPEND_RESPONSE: u64 = 4;
    pub(super) const REQUEST_VOTE: u64 = 5;
    pub(super) const REQUEST_VOTE_RESPONSE: u64 = 6;
    pub(super) const SNAPSHOT: u64 = 7;
    pub(super) const HEARTBEAT: u64 = 8;
    pub(super) const HEARTBEAT_RESPONSE: u64 = 9;
    pub(super) const TRANSFER_LEADER: u64 = 13;
    pub(super) const TIMEOUT_NOW: u64 = 14;
    pub(super) const READ_INDEX: u64 = 15;
    pub(super) const READ_INDEX_RESPONSE: u64 = 16;
    pub(super) const REQUEST_PRE_VOTE: u64 = 17;
    pub(super) const REQUEST_PRE_VOTE_RESPONSE: u64 = 18;
    pub(super) const LAST: u64 = REQUEST_PRE_VOTE_RESPONSE;
}

/// The numbers of the fields in the protobuf message `Message`.
mod fields {
    pub(super) const MSG_TYPE: u32 = 1;
    pub(super) const TO: u32 = 2;
    pub(super) const FROM: u32 = 3;
    pub(super) const TERM: u32 = 4;
    pub(super) const LOG_TERM: u32 = 5;
    pub(super) const INDEX: u32 = 6;
    pub(super) const ENTRIES: u32 = 7;
    pub(super) const COMMIT: u32 = 8;
    pub(super) const SNAPSHOT: u32 = 9;
    pub(super) const REJECT: u32 = 10;
    pub(super) const REJECT_HINT: u32 = 11;
    pub(super) const CONTEXT: u32 = 12;
    pub(super) const REQUEST_SNAPSHOT: u32 = 13;
    pub(super) const DEPRECATED_PRIORITY: u32 = 14;
    pub(super) const COMMIT_TERM: u32 = 15;
    pub(super) const PRIORITY: u32 = 16;
}
