//! Short descriptions of messages and entries.
//!
//! Owns the wording of the descriptions, and their maximum length. Must not interpret the content.

use almadia::{
    AppendEntriesResponse, Body, Entries, Entry, LogId, MemberChange, Message, Payload, Snapshot,
    Token, VoteResponse,
};

/// The maximum length of a command in a description, in characters.
const MAX_COMMAND: usize = 24;

/// The maximum number of commands in the description of one message or write.
const MAX_COMMANDS: usize = 3;

/// Describes the content of a message, without its kind and term.
pub(super) fn message(message: &Message) -> String {
    match &message.body {
        Body::RequestVote(request) | Body::PreVote(request) => {
            let mut text = format!(
                "last log {}, commit {}",
                position(request.last_log),
                position(request.commit)
            );
            if request.priority != 0 {
                text += &format!(", priority {}", request.priority);
            }
            if request.leadership_transfer {
                text += ", requested by the leader";
            }
            text
        }
        Body::RequestVoteResponse(response) | Body::PreVoteResponse(response) => match response {
            VoteResponse::Granted => "granted".into(),
            VoteResponse::Refused { commit } => format!("rejected, commit {}", position(*commit)),
        },
        Body::AppendEntries(append) => format!(
            "{} after {}, commit {}",
            runs([&append.entries]).unwrap_or_else(|| "no entries".into()),
            position(append.prev_log),
            append.leader_commit,
        ),
        Body::AppendEntriesResponse(response) => append_response(response),
        Body::Heartbeat(heartbeat) => format!(
            "commit {}{}",
            heartbeat.leader_commit,
            token(&heartbeat.token)
        ),
        Body::HeartbeatResponse(response) => {
            format!("commit {}{}", response.commit_index, token(&response.token))
        }
        Body::InstallSnapshot(covering) => snapshot(covering),
        Body::TimeoutNow => "campaign immediately".into(),
        Body::Propose(proposals) => {
            let payloads = proposals.iter().map(|proposal| payload(&proposal.payload));
            format!("{} to propose: {}", proposals.len(), list(payloads))
        }
        Body::ReadIndex(asked) => format!("read request{}", token(asked)),
        Body::ReadIndexResponse(response) => {
            format!(
                "read at index {}{}",
                response.read_index,
                token(&response.token)
            )
        }
        Body::TransferLeader { transferee } => format!("transfer leadership to node {transferee}"),
    }
}

fn append_response(response: &AppendEntriesResponse) -> String {
    match *response {
        AppendEntriesResponse::Accepted {
            match_index,
            commit_index,
        } => format!("accepted up to {match_index}, commit {commit_index}"),
        AppendEntriesResponse::Rejected {
            prev_index,
            hint,
            commit_index,
        } => format!(
            "rejected after {prev_index}, the logs can match up to {}, commit {commit_index}",
            position(hint)
        ),
        AppendEntriesResponse::SnapshotRequested {
            last_log,
            commit_index,
            request_index,
        } => format!(
            "requests a snapshot up to {request_index} or later; last log {}, commit {commit_index}",
            position(last_log)
        ),
        AppendEntriesResponse::TermOutdated => "the term is outdated".into(),
    }
}

/// Describes runs of entries with the first and last position, and some of the commands. Returns
/// `None` if there are no entries.
pub(super) fn runs<'a>(runs: impl IntoIterator<Item = &'a Entries>) -> Option<String> {
    let entries: Vec<&Entry> = runs.into_iter().flatten().collect();
    let (first, last) = (entries.first()?, entries.last()?);
    let what = if entries.len() == 1 {
        format!("entry {}", first.id)
    } else {
        format!("entries {} to {}", first.id, last.id)
    };
    let payloads = entries.iter().map(|entry| payload(&entry.payload));
    Some(format!("{what} ({})", list(payloads)))
}

/// Describes a snapshot.
pub(super) fn snapshot(snapshot: &Snapshot) -> String {
    format!(
        "snapshot up to {} ({} bytes, voters {:?})",
        position(snapshot.last_included),
        snapshot.data.len(),
        snapshot.conf_state.voters,
    )
}

/// Formats a position in the log as term and index, or as `0` for the position before the log.
fn position(id: LogId) -> String {
    if id == LogId::ZERO {
        "0".into()
    } else {
        id.to_string()
    }
}

fn token(token: &Token) -> String {
    match token {
        Token::None => String::new(),
        Token::Number(number) => format!(", token {number}"),
        Token::Bytes(bytes) => format!(", token {}", data(bytes)),
    }
}

fn payload(payload: &Payload) -> String {
    match payload {
        Payload::Data(bytes) => data(bytes),
        Payload::Change(change) if change.is_leave_joint() => {
            "leave the joint configuration".into()
        }
        Payload::Change(change) => {
            let changes = change.changes.iter().map(|change| match change {
                MemberChange::AddVoter(id) => format!("add voter {id}"),
                MemberChange::AddLearner(id) => format!("add learner {id}"),
                MemberChange::Remove(id) => format!("remove {id}"),
                MemberChange::Nothing => "no change".to_owned(),
            });
            changes.collect::<Vec<_>>().join(" + ")
        }
    }
}

/// Formats a command as text. If the command is binary data, formats its first bytes as a number.
pub(super) fn data(bytes: &[u8]) -> String {
    let text = std::str::from_utf8(bytes).ok();
    let text = text.filter(|text| !text.is_empty() && !text.contains(char::is_control));
    match text {
        None if bytes.is_empty() => "empty".into(),
        None => {
            let head = bytes.iter().take(8);
            let number = head.fold(0_u64, |number, &byte| (number << 8) | u64::from(byte));
            let more = if bytes.len() > 8 { "…" } else { "" };
            format!("{number:#x}{more}")
        }
        Some(text) if text.chars().count() <= MAX_COMMAND => format!("\"{text}\""),
        Some(text) => {
            let head: String = text.chars().take(MAX_COMMAND).collect();
            format!("\"{head}…\"")
        }
    }
}

/// Joins the descriptions of the first items, and adds the number of the remaining items.
fn list(items: impl ExactSizeIterator<Item = String>) -> String {
    let more = items.len().saturating_sub(MAX_COMMANDS);
    let mut shown: Vec<String> = items.take(MAX_COMMANDS).collect();
    if more > 0 {
        shown.push(format!("{more} more"));
    }
    shown.join(", ")
}
