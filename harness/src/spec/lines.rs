//! The values in a trace, as numbers with spaces between them. A list begins with its length, and a
//! variant with its number.
//!
//! Owns this encoding, which `spec/Almadia/Trace/Parse.lean` reads. Must not know the actions.

use almadia::{
    AppendEntries, AppendEntriesResponse, Body, ConfState, EntriesRequest, Entry, HardState, LogId,
    LogIndex, MemberChange, Message, NodeId, Payload, Purpose, Snapshot, Storage, Transition,
    VoteResponse,
};

use crate::digest::Digest;

pub(super) fn list(items: impl Iterator<Item = String>) -> String {
    let items: Vec<String> = items.collect();
    items
        .iter()
        .fold(items.len().to_string(), |text, item| text + " " + item)
}

pub(super) fn position(id: LogId) -> String {
    format!("{} {}", id.term, id.index)
}

pub(super) fn hard_state(state: HardState) -> String {
    let vote = state.voted_for.map_or(0, NodeId::get);
    format!("{} {vote} {}", state.current_term, state.committed())
}

pub(super) fn members(state: &ConfState) -> String {
    let sets = [
        &state.voters,
        &state.voters_outgoing,
        &state.learners,
        &state.learners_next,
    ];
    sets.map(|ids| list(ids.iter().map(NodeId::to_string)))
        .join(" ")
}

fn member_change(change: &MemberChange) -> String {
    match change {
        MemberChange::AddVoter(id) => format!("0 {id}"),
        MemberChange::AddLearner(id) => format!("1 {id}"),
        MemberChange::Remove(id) => format!("2 {id}"),
        MemberChange::Nothing => "3".into(),
    }
}

/// A command is a hash of its data and its context. 0 stands for an empty one, and 1 for a removed
/// one.
pub(super) fn payload(entry: &Entry) -> String {
    match &entry.payload {
        Payload::Data(data) if data.is_empty() && entry.context.is_empty() => "0 0".into(),
        Payload::Data(_) if entry.is_payload_removed() => "0 1".into(),
        Payload::Data(data) => format!("0 {}", 2 + (Digest::of(&(data, &entry.context)) >> 32)),
        Payload::Change(change) => match (&change.changes[..], change.transition) {
            ([], Transition::Auto) => "3".into(),
            ([single], Transition::Auto) => format!("1 {}", member_change(single)),
            (changes, _) => format!("2 {}", list(changes.iter().map(member_change))),
        },
    }
}

pub(super) fn entries<'a>(entries: impl Iterator<Item = &'a Entry>) -> String {
    list(entries.map(|it| format!("{} {}", it.id.term, payload(it))))
}

pub(super) fn snapshot(snapshot: &Snapshot) -> String {
    format!(
        "{} {}",
        position(snapshot.last_included),
        members(&snapshot.conf_state)
    )
}

/// Returns the position of the last compacted entry, and the later entries.
pub(super) fn stored_log(disk: &impl Storage) -> String {
    let compacted = disk.first_index().unwrap_or_default().previous();
    let term = disk.term(compacted).unwrap_or_default();
    let last = disk.last_index().unwrap_or_default();
    let read = |index| disk.entries(&EntriesRequest::new(index, index, u64::MAX, Purpose::Scan));
    let runs: Vec<_> = (compacted.0 + 1..=last.0)
        .map(LogIndex)
        .flat_map(read)
        .collect();
    format!("{term} {compacted} {}", entries(runs.iter().flatten()))
}

pub(super) fn append(append: &AppendEntries) -> String {
    format!(
        "{} {} {}",
        position(append.prev_log),
        entries(append.entries.iter()),
        append.leader_commit
    )
}

pub(super) fn promise(message: &Message) -> Option<String> {
    match (&message.body, message.to) {
        (Body::RequestVote(request), _) => Some(format!("0 {}", position(request.last_log))),
        (Body::RequestVoteResponse(VoteResponse::Granted), to) => Some(format!("1 {to}")),
        (Body::AppendEntriesResponse(AppendEntriesResponse::Accepted { match_index, .. }), _) => {
            Some(format!("2 {match_index}"))
        }
        (_, _) => None,
    }
}
