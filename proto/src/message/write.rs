//! Encoding of messages.
//!
//! Owns the code that selects the fields for each kind of message when it is encoded. `read.rs`
//! contains the same selection for decoding. The tests in `proto/tests/wire/` compare both with
//! each other and with other codecs.

use almadia::{
    AppendEntriesResponse, Body, Entries, Message, NodeId, ReadIndexResponse, RequestVote, Term,
    Token, VoteResponse,
};

use super::{CAMPAIGN_TRANSFER, fields, kinds};
use crate::entry;
use crate::wire::{Fields, Sink};

/// Adds the entries or the snapshot after all other fields. `Encoder` relies on this order. It
/// encodes the same entries only once for several followers, and appends them to the other fields
/// of each message.
impl Fields for Message {
    fn put(&self, sink: &mut impl Sink) {
        put_head(self, sink);
        put_entries(self, sink);
    }
}

/// Adds all fields of a message to `sink`, except its entries.
pub(crate) fn put_head(message: &Message, sink: &mut impl Sink) {
    let Message {
        to,
        from,
        term,
        ref body,
    } = *message;
    let envelope = |kind: u64, from: NodeId, sink: &mut _| {
        put_envelope(sink, kind, to, from, term);
    };
    match body {
        Body::RequestVote(request) => {
            envelope(kinds::REQUEST_VOTE, from, sink);
            put_request(request, sink);
        }
        Body::PreVote(request) => {
            envelope(kinds::REQUEST_PRE_VOTE, from, sink);
            put_request(request, sink);
        }
        Body::RequestVoteResponse(vote) => {
            envelope(kinds::REQUEST_VOTE_RESPONSE, from, sink);
            put_vote(*vote, sink);
        }
        Body::PreVoteResponse(vote) => {
            envelope(kinds::REQUEST_PRE_VOTE_RESPONSE, from, sink);
            put_vote(*vote, sink);
        }
        Body::AppendEntries(append) => {
            envelope(kinds::APPEND, from, sink);
            sink.uint(fields::LOG_TERM, append.prev_log.term.0);
            sink.uint(fields::INDEX, append.prev_log.index.0);
            sink.uint(fields::COMMIT, append.leader_commit.0);
        }
        Body::AppendEntriesResponse(response) => {
            envelope(kinds::APPEND_RESPONSE, from, sink);
            put_append_response(*response, sink);
        }
        Body::Heartbeat(heartbeat) => {
            envelope(kinds::HEARTBEAT, from, sink);
            sink.uint(fields::COMMIT, heartbeat.leader_commit.0);
            put_token(fields::CONTEXT, &heartbeat.token, sink);
        }
        Body::HeartbeatResponse(response) => {
            envelope(kinds::HEARTBEAT_RESPONSE, from, sink);
            sink.uint(fields::COMMIT, response.commit_index.0);
            put_token(fields::CONTEXT, &response.token, sink);
        }
        Body::InstallSnapshot(snapshot) => {
            envelope(kinds::SNAPSHOT, from, sink);
            sink.message(fields::SNAPSHOT, &**snapshot);
        }
        Body::TimeoutNow => envelope(kinds::TIMEOUT_NOW, from, sink),
        Body::Propose(_) => envelope(kinds::PROPOSE, from, sink),
        Body::ReadIndex(_) => envelope(kinds::READ_INDEX, from, sink),
        Body::ReadIndexResponse(response) => {
            envelope(kinds::READ_INDEX_RESPONSE, from, sink);
            sink.uint(fields::INDEX, response.read_index.0);
        }
        Body::TransferLeader { transferee } => envelope(kinds::TRANSFER_LEADER, *transferee, sink),
    }
}

/// Adds the entries of an AppendEntries to `sink`.
pub(crate) fn put_log_entries(entries: &Entries, sink: &mut impl Sink) {
    for entry in entries {
        sink.message(fields::ENTRIES, entry);
    }
}

/// Adds the field `entries` to `sink`. Depending on the kind of the message, the field contains log
/// entries, forwarded proposals, or the token that identifies a read.
fn put_entries(message: &Message, sink: &mut impl Sink) {
    match &message.body {
        Body::AppendEntries(append) => put_log_entries(&append.entries, sink),
        Body::Propose(proposals) => {
            for proposal in proposals {
                sink.message(fields::ENTRIES, proposal);
            }
        }
        Body::ReadIndex(token) => {
            let asks = message.from;
            sink.message(fields::ENTRIES, &EntryOfToken { asks, token });
        }
        Body::ReadIndexResponse(ReadIndexResponse { token, .. }) => {
            let asks = message.to;
            sink.message(fields::ENTRIES, &EntryOfToken { asks, token });
        }
        Body::RequestVote(_)
        | Body::RequestVoteResponse(_)
        | Body::PreVote(_)
        | Body::PreVoteResponse(_)
        | Body::AppendEntriesResponse(_)
        | Body::Heartbeat(_)
        | Body::HeartbeatResponse(_)
        | Body::InstallSnapshot(_)
        | Body::TimeoutNow
        | Body::TransferLeader { .. } => {}
    }
}

#[inline(always)]
fn put_envelope(sink: &mut impl Sink, kind: u64, to: NodeId, from: NodeId, term: Term) {
    sink.uint(fields::MSG_TYPE, kind);
    sink.uint(fields::TO, to.get());
    sink.uint(fields::FROM, from.get());
    sink.uint(fields::TERM, term.0);
}

fn put_request(request: &RequestVote, sink: &mut impl Sink) {
    sink.uint(fields::LOG_TERM, request.last_log.term.0);
    sink.uint(fields::INDEX, request.last_log.index.0);
    sink.uint(fields::COMMIT, request.commit.index.0);
    if request.leadership_transfer {
        sink.bytes(fields::CONTEXT, CAMPAIGN_TRANSFER);
    }
    // Nodes that do not know the newer field `priority` read this field. It cannot be negative.
    let not_negative = u64::try_from(request.priority).unwrap_or_default();
    sink.uint(fields::DEPRECATED_PRIORITY, not_negative);
    sink.uint(fields::COMMIT_TERM, request.commit.term.0);
    sink.uint(fields::PRIORITY, request.priority as u64);
}

fn put_vote(vote: VoteResponse, sink: &mut impl Sink) {
    match vote {
        VoteResponse::Granted => {}
        VoteResponse::Refused { commit } => {
            sink.uint(fields::COMMIT, commit.index.0);
            sink.uint(fields::REJECT, 1);
            sink.uint(fields::COMMIT_TERM, commit.term.0);
        }
    }
}

fn put_append_response(response: AppendEntriesResponse, sink: &mut impl Sink) {
    match response {
        AppendEntriesResponse::Accepted {
            match_index,
            commit_index,
        } => {
            sink.uint(fields::INDEX, match_index.0);
            sink.uint(fields::COMMIT, commit_index.0);
        }
        AppendEntriesResponse::Rejected {
            prev_index,
            hint,
            commit_index,
        } => {
            sink.uint(fields::LOG_TERM, hint.term.0);
            sink.uint(fields::INDEX, prev_index.0);
            sink.uint(fields::COMMIT, commit_index.0);
            sink.uint(fields::REJECT, 1);
            sink.uint(fields::REJECT_HINT, hint.index.0);
        }
        AppendEntriesResponse::SnapshotRequested {
            last_log,
            commit_index,
            request_index,
        } => {
            sink.uint(fields::LOG_TERM, last_log.term.0);
            sink.uint(fields::INDEX, commit_index.0);
            sink.uint(fields::REJECT, 1);
            sink.uint(fields::REJECT_HINT, last_log.index.0);
            sink.uint(fields::REQUEST_SNAPSHOT, request_index.0);
        }
        AppendEntriesResponse::TermOutdated => {}
    }
}

fn put_token(number: u32, token: &Token, sink: &mut impl Sink) {
    match token {
        Token::None => {}
        Token::Number(mark) => sink.bytes(number, &mark.to_be_bytes()),
        Token::Bytes(mark) => sink.bytes(number, mark),
    }
}

/// The entry in the messages of a read. Its data is the token that identifies the read, and its
/// other fields are empty.
///
/// If the token is a number, the id of the requesting node precedes it, so that two nodes never
/// send the same token. This is necessary because a raft-rs leader identifies a read only by its
/// token. If two reads had the same token, the leader would drop one of them. It would also count a
/// heartbeat response for one read as a response for the other read.
struct EntryOfToken<'a> {
    asks: NodeId,
    token: &'a Token,
}

impl Fields for EntryOfToken<'_> {
    fn put(&self, sink: &mut impl Sink) {
        match self.token {
            Token::Number(mark) => {
                sink.bytes(entry::DATA, &own_token(self.asks, *mark).to_be_bytes());
            }
            Token::Bytes(token)
                if token.len() >= super::MARKED_BYTES && token.starts_with(super::READ_MARK) =>
            {
                let (context, data) = token.split_at(super::MARKED_BYTES);
                sink.bytes(entry::DATA, data);
                sink.bytes(entry::CONTEXT, context);
            }
            Token::None | Token::Bytes(_) => put_token(entry::DATA, self.token, sink),
        }
    }
}

fn own_token(asks: NodeId, mark: u64) -> u128 {
    u128::from(asks.get()) << u64::BITS | u128::from(mark)
}
