//! The conversion of messages, entries and membership changes between the types of raft 0.7 and the
//! types of `almadia`.
//!
//! Frequent messages and entries with commands are converted field by field, without a copy of
//! their data. All other values are encoded to bytes in the format of `almadia-proto`, and then
//! decoded as the other type.
//!
//! `#[inline]` marks the functions that are called for each message or entry. Without this
//! attribute, the benchmark of this crate takes 2 percent longer to commit the same commands.

#![allow(
    clippy::needless_update,
    clippy::useless_conversion,
    reason = "the fields of the messages depend on the features"
)]

use std::sync::Arc;

use almadia::{
    AppendEntries, AppendEntriesResponse, Body, ChangeForm, Entries, Heartbeat, HeartbeatResponse,
    LogId, LogIndex, MembershipChange, NodeId, Payload, ReadIndexResponse, Term, Token,
};
use almadia_proto::{Decode, Encode, decode_conf_change, decode_conf_change_v2};
use bytes::Bytes;

use crate::codec::{ConfChangeI, Encoded, from_bytes, to_bytes};
use crate::eraftpb::{
    ConfState, Entry, EntryType, HardState, Message, MessageType, Snapshot, SnapshotMetadata,
};
use crate::errors::{Error, Result};

/// Converts a value by encoding it to bytes and decoding them as the other type. Used for values
/// without a faster conversion.
fn parse<T: Encoded + Default>(value: &impl Encode) -> T {
    from_bytes(&value.encode()).expect("both crates use the same format")
}

/// The data of an entry that ends a joint membership change.
///
/// The same change could also be encoded as an empty byte string, because all its fields have their
/// default values. But many applications skip every entry without data, so they would never end the
/// change.
const END: &[u8] = &[8, 0];
/// Marks a membership change whose entry has no data.
///
/// Nodes of raft 0.7 end a joint configuration with such an entry, and their applications receive
/// it without data. With this crate, applications must receive the same entry. So this crate does
/// not add the data [`END`] to a change with this mark. It adds [`END`] to all other changes
/// without data.
const END_WITHOUT_DATA: ChangeForm = ChangeForm::V1 { id: 0 };

/// Begins a token that contains the entries of the request for a read.
const ENTRIES_OF_READ: &[u8] = b"\0entries";

// --- To the `almadia` node ---

/// Moves the entries of the request for a read into a token. The answer with this token contains
/// them again.
pub(crate) fn token_of_request(request: &mut Message) -> Result<Bytes> {
    let mut entries = Message::default();
    entries.set_entries(request.take_entries());
    Ok([ENTRIES_OF_READ, &to_bytes(&entries)?].concat().into())
}

/// Returns the term that the `almadia` node uses for the entry at this index. Some applications
/// create their first snapshot or their first entries with the term 0, which no entry can have.
#[inline]
pub(crate) fn term_to_native(term: u64, index: u64) -> u64 {
    term.max(index.min(1))
}

#[inline]
fn log_id(term: u64, index: u64) -> LogId {
    LogId::new(term_to_native(term, index), index)
}

/// Completes a rare message. Some transports carry only the fields that older versions of the crate
/// `raft` had.
#[cold]
fn complete(message: &mut Message) {
    use MessageType::{
        MsgRequestPreVote, MsgRequestPreVoteResponse, MsgRequestVote, MsgRequestVoteResponse,
    };

    let kind = message.get_msg_type();
    if [MsgRequestVote, MsgRequestPreVote].contains(&kind) {
        message.log_term = term_to_native(message.log_term, message.index);
    }
    let is_of_election = [
        MsgRequestVote,
        MsgRequestPreVote,
        MsgRequestVoteResponse,
        MsgRequestPreVoteResponse,
    ]
    .contains(&kind);
    if is_of_election && message.commit_term == 0 {
        message.commit = 0;
    }
    if message.request_snapshot > 0 && message.reject_hint == 0 && message.log_term > 0 {
        message.reject_hint = message.request_snapshot;
    }
}

pub(crate) fn entry_to_native(mut entry: Entry) -> Result<almadia::Entry> {
    Ok(almadia::Entry {
        id: log_id(entry.term, entry.index),
        payload: payload_to_native(&mut entry)?,
        context: entry.take_context().into(),
    })
}

/// Moves the content out of entries.
#[inline(always)]
fn entries_to_native(entries: &mut [Entry]) -> Result<Entries> {
    let command = |entry: &mut Entry| almadia::Entry {
        id: log_id(entry.term, entry.index),
        payload: Payload::Data(std::mem::take(&mut entry.data).into()),
        context: std::mem::take(&mut entry.context).into(),
    };
    let are_commands = entries
        .iter()
        .all(|it| it.get_entry_type() == EntryType::EntryNormal);
    match entries {
        [] => Ok(Entries::empty()),
        // A single entry needs no list.
        [only] if are_commands => Ok([command(only)].into()),
        _ if are_commands => Ok(entries.iter_mut().map(command).collect()),
        _ => entries
            .iter_mut()
            .map(std::mem::take)
            .map(entry_to_native)
            .collect(),
    }
}

/// Returns the context and the content of a proposed entry.
pub(crate) fn proposal_to_native(mut entry: Entry) -> Result<(Bytes, Payload)> {
    Ok((entry.take_context().into(), payload_to_native(&mut entry)?))
}

/// Moves the content out of an entry: a command or a membership change.
fn payload_to_native(entry: &mut Entry) -> Result<Payload> {
    let data = Bytes::from(entry.take_data());
    match entry.get_entry_type() {
        EntryType::EntryNormal => Ok(Payload::Data(data)),
        kind @ (EntryType::EntryConfChange | EntryType::EntryConfChangeV2) => {
            change_payload(kind, &data)
        }
    }
}

#[cold]
fn change_payload(kind: EntryType, data: &Bytes) -> Result<Payload> {
    let change = match kind == EntryType::EntryConfChange {
        true => decode_conf_change(data),
        false => decode_conf_change_v2(data),
    };
    let mut change = change.map_err(Error::other)?;
    if data.is_empty() {
        change.form = END_WITHOUT_DATA;
    }
    Ok(Payload::Change(Arc::new(change)))
}

pub(crate) fn change_to_native(change: &impl ConfChangeI) -> Result<MembershipChange> {
    let change = match change.as_v1() {
        Some(change) => decode_conf_change(&to_bytes(change)?.into()),
        None => decode_conf_change_v2(&to_bytes(&*change.as_v2())?.into()),
    };
    change.map_err(Error::other)
}

pub(crate) fn hard_state_to_native(state: &HardState) -> almadia::HardState {
    almadia::HardState {
        current_term: Term(state.term),
        voted_for: NodeId::new(state.vote),
        commit_index: LogIndex(state.commit),
    }
}

pub(crate) fn conf_state_to_native(state: &ConfState) -> almadia::ConfState {
    let ids = |ids: &[u64]| ids.iter().copied().filter_map(NodeId::new).collect();
    almadia::ConfState {
        voters: ids(&state.voters),
        learners: ids(&state.learners),
        voters_outgoing: ids(&state.voters_outgoing),
        learners_next: ids(&state.learners_next),
        auto_leave: state.auto_leave,
    }
}

pub(crate) fn snapshot_to_native(mut snapshot: Snapshot) -> almadia::Snapshot {
    let data = snapshot.take_data().into();
    let metadata = snapshot.get_metadata();
    almadia::Snapshot {
        last_included: log_id(metadata.term, metadata.index),
        conf_state: conf_state_to_native(metadata.get_conf_state()),
        data,
    }
}

/// Converts a message that this node has received. `to` is the id of this node. Moves the data out
/// of `message`.
#[inline]
pub(crate) fn message_to_native(message: &mut Message, to: NodeId) -> Result<almadia::Message> {
    message.to = to.get();
    let Some(from) = NodeId::new(message.from) else {
        return Err(Error::StepPeerNotFound);
    };
    let commit = LogIndex(message.commit);
    let body = match message.get_msg_type() {
        MessageType::MsgAppend => {
            let entries = entries_to_native(message.mut_entries())?;
            Body::AppendEntries(AppendEntries {
                prev_log: log_id(message.log_term, message.index),
                leader_commit: commit,
                entries,
            })
        }
        MessageType::MsgAppendResponse if !message.reject => {
            Body::AppendEntriesResponse(AppendEntriesResponse::Accepted {
                match_index: LogIndex(message.index),
                commit_index: commit,
            })
        }
        MessageType::MsgHeartbeat if message.context.is_empty() => Body::Heartbeat(Heartbeat {
            leader_commit: commit,
            token: Token::None,
        }),
        MessageType::MsgHeartbeatResponse if message.context.is_empty() => {
            Body::HeartbeatResponse(HeartbeatResponse {
                commit_index: commit,
                token: Token::None,
            })
        }
        MessageType::MsgSnapshot => {
            Body::InstallSnapshot(Box::new(snapshot_to_native(message.take_snapshot())))
        }
        // Rare messages, and those that only the node itself creates.
        MessageType::MsgHup
        | MessageType::MsgBeat
        | MessageType::MsgPropose
        | MessageType::MsgAppendResponse
        | MessageType::MsgRequestVote
        | MessageType::MsgRequestVoteResponse
        | MessageType::MsgHeartbeat
        | MessageType::MsgHeartbeatResponse
        | MessageType::MsgUnreachable
        | MessageType::MsgSnapStatus
        | MessageType::MsgCheckQuorum
        | MessageType::MsgTransferLeader
        | MessageType::MsgTimeoutNow
        | MessageType::MsgReadIndex
        | MessageType::MsgReadIndexResp
        | MessageType::MsgRequestPreVote
        | MessageType::MsgRequestPreVoteResponse => {
            complete(message);
            return almadia::Message::decode(to_bytes(message)?.into()).map_err(Error::other);
        }
    };
    Ok(almadia::Message {
        to,
        from,
        term: Term(message.term),
        body,
    })
}

// --- From the `almadia` node ---

#[cold]
fn change_entry(entry: &almadia::Entry, change: &MembershipChange) -> Entry {
    let mut converted: Entry = parse(entry);
    if converted.data.is_empty() && change.form != END_WITHOUT_DATA {
        converted.set_data(END.into());
    }
    converted
}

#[inline(always)]
pub(crate) fn entry(entry: &almadia::Entry) -> Entry {
    let data = match &entry.payload {
        Payload::Data(data) => data,
        Payload::Change(change) => return change_entry(entry, change),
    };
    Entry {
        term: entry.id.term.0,
        index: entry.id.index.0,
        data: data.clone().into(),
        context: match entry.context.is_empty() {
            true => Default::default(),
            false => entry.context.clone().into(),
        },
        ..Entry::default()
    }
}

#[inline]
pub(crate) fn entries(runs: &[Entries]) -> Vec<Entry> {
    if runs.is_empty() {
        return Vec::new();
    }
    let mut converted = Vec::with_capacity(runs.iter().map(Entries::len).sum());
    for run in runs {
        // With a known length, each entry is created where it stays.
        converted.extend(run[..].iter().map(entry));
    }
    converted
}

pub(crate) fn hard_state(state: almadia::HardState) -> HardState {
    HardState {
        term: state.current_term.0,
        vote: state.voted_for.map_or(0, NodeId::get),
        commit: state.commit_index.0,
        ..HardState::default()
    }
}

pub(crate) fn conf_state(state: &almadia::ConfState) -> ConfState {
    let ids = |ids: &[NodeId]| ids.iter().map(|id| id.get()).collect();
    ConfState {
        voters: ids(&state.voters),
        learners: ids(&state.learners),
        voters_outgoing: ids(&state.voters_outgoing),
        learners_next: ids(&state.learners_next),
        auto_leave: state.auto_leave,
        ..ConfState::default()
    }
}

pub(crate) fn snapshot(from: almadia::Snapshot) -> Snapshot {
    let LogId { term, index } = from.last_included;
    let mut metadata = SnapshotMetadata {
        index: index.0,
        term: term.0,
        ..SnapshotMetadata::default()
    };
    metadata.set_conf_state(conf_state(&from.conf_state));
    let mut snapshot = Snapshot {
        data: from.data.into(),
        ..Snapshot::default()
    };
    snapshot.set_metadata(metadata);
    snapshot
}

pub(crate) fn message(from: almadia::Message) -> Message {
    let mut message = Message::default();
    fill(&mut message, from);
    message
}

#[inline]
pub(crate) fn messages(from: &mut Vec<almadia::Message>) -> Vec<Message> {
    if from.is_empty() {
        return Vec::new();
    }
    // With room for further messages, the allocator would need its slow path.
    let mut messages = Vec::with_capacity(from.len());
    // Messages are large, so they are created where they stay.
    messages.resize_with(from.len(), Message::default);
    for (message, from) in messages.iter_mut().zip(from.drain(..)) {
        fill(message, from);
    }
    messages
}

/// Converts the message `from` of the `almadia` node, and writes the result into `message`, which
/// must be empty.
#[inline]
fn fill(message: &mut Message, from: almadia::Message) {
    message.to = from.to.get();
    message.from = from.from.get();
    message.term = from.term.0;
    let kind = match from.body {
        Body::AppendEntries(append) => {
            message.log_term = append.prev_log.term.0;
            message.index = append.prev_log.index.0;
            message.commit = append.leader_commit.0;
            if !append.entries.is_empty() {
                message.entries = entries(std::slice::from_ref(&append.entries)).into();
            }
            MessageType::MsgAppend
        }
        Body::AppendEntriesResponse(AppendEntriesResponse::Accepted {
            match_index,
            commit_index,
        }) => {
            message.index = match_index.0;
            message.commit = commit_index.0;
            MessageType::MsgAppendResponse
        }
        Body::Heartbeat(Heartbeat {
            leader_commit,
            token: Token::None,
        }) => {
            message.commit = leader_commit.0;
            MessageType::MsgHeartbeat
        }
        Body::HeartbeatResponse(HeartbeatResponse {
            commit_index,
            token: Token::None,
        }) => {
            message.commit = commit_index.0;
            MessageType::MsgHeartbeatResponse
        }
        Body::InstallSnapshot(content) => {
            message.set_snapshot(snapshot(*content));
            MessageType::MsgSnapshot
        }
        Body::ReadIndexResponse(ReadIndexResponse {
            read_index,
            token: Token::Bytes(token),
        }) if token.starts_with(ENTRIES_OF_READ) => {
            let request = from_bytes::<Message>(&token[ENTRIES_OF_READ.len()..]);
            message.entries = request.unwrap_or_default().entries;
            message.index = read_index.0;
            MessageType::MsgReadIndexResp
        }
        body @ (Body::RequestVote(_)
        | Body::RequestVoteResponse(_)
        | Body::PreVote(_)
        | Body::PreVoteResponse(_)
        | Body::AppendEntriesResponse(_)
        | Body::Heartbeat(_)
        | Body::HeartbeatResponse(_)
        | Body::TimeoutNow
        | Body::Propose(_)
        | Body::ReadIndex(_)
        | Body::ReadIndexResponse(_)
        | Body::TransferLeader { .. }) => {
            *message = parse(&almadia::Message { body, ..from });
            return;
        }
    };
    message.set_msg_type(kind);
}
