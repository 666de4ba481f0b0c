//! The result of a call, in the short form that a recording contains.
//!
//! Owns [`Outcome`], and the choice of the fields of a [`Ready`] that are hashed. Must not know
//! where the result is recorded.

use std::error::Error;
use std::fmt;
use std::hash::{Hash, Hasher};

use almadia::{
    AppendEntries, Applied, Body, ConfState, Entries, Halted, LogId, Message, Payload, Ready,
    Snapshot,
};

use super::coding::{coded_enum, coded_struct};
use crate::digest::Digest;

/// The result of a call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The call succeeded, and has no return value.
    Done,
    /// The call returned this `bool`.
    Answered(bool),
    /// The call appended an entry at this position in the log.
    Placed(LogId),
    /// The call changed the membership to this value.
    InForce(ConfState),
    /// The call of `ready` returned no [`Ready`].
    Idle,
    /// The call of `ready` returned a [`Ready`] with this summary.
    Ready(ReadyOutline),
    /// The call returned an error, or the node has halted.
    Refused {
        /// The error message.
        error: String,
        /// A hash of the error. It distinguishes errors with the same message.
        digest: u64,
    },
    /// The call applied a membership change, and returned this value.
    Applied(Applied),
}

/// A summary of a [`Ready`]: its counts and a hash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadyOutline {
    /// The number of the `Ready`.
    pub number: u64,
    /// The number of messages that may be sent immediately.
    pub messages: usize,
    /// The number of messages that may be sent after the write is durable.
    pub messages_after_persist: usize,
    /// The number of entries to persist.
    pub entries: usize,
    /// The number of entries to apply.
    pub committed_entries: usize,
    /// A hash of the whole content.
    pub digest: u64,
}

coded_struct!(ReadyOutline {
    number,
    messages,
    messages_after_persist,
    entries,
    committed_entries,
    digest,
});

coded_enum!(Outcome {
    0 Done,
    1 Answered(answer),
    2 Placed(id),
    3 InForce(conf_state),
    4 Idle,
    5 Ready(outline),
    6 Refused { error, digest },
    7 Applied(applied),
});

impl Outcome {
    pub(super) fn refused(error: &(impl Error + Hash)) -> Self {
        Self::Refused {
            error: error.to_string(),
            digest: Digest::of(error),
        }
    }

    /// Returns whether both results are equal. For errors, compares only the hashes of the error
    /// values. The error messages can differ between versions of the library.
    pub(super) fn agrees_with(&self, other: &Self) -> bool {
        if let (Self::Refused { digest: one, .. }, Self::Refused { digest, .. }) = (self, other) {
            return one == digest;
        }
        self == other
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Done => f.write_str("done"),
            Self::Answered(answer) => write!(f, "{answer}"),
            Self::Placed(id) => write!(f, "placed at {id}"),
            Self::InForce(conf_state) => write!(f, "membership: {conf_state:?}"),
            Self::Applied(applied) => {
                write!(
                    f,
                    "membership at {}: {:?}",
                    applied.id(),
                    applied.conf_state()
                )
            }
            Self::Idle => f.write_str("no ready"),
            Self::Ready(outline) => write!(f, "{outline}"),
            Self::Refused { error, digest } => write!(f, "error: {error} (digest {digest:016x})"),
        }
    }
}

impl fmt::Display for ReadyOutline {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            number,
            messages,
            messages_after_persist: after,
            entries,
            committed_entries: committed,
            digest,
        } = self;
        write!(
            f,
            "ready {number} with {messages} messages, {after} messages to send after the write, \
             {entries} entries to persist, {committed} entries to apply (digest {digest:016x})"
        )
    }
}

/// A type that a method of the node returns.
pub(super) trait Output: fmt::Debug + Sized {
    fn outcome(&self) -> Outcome;

    /// Returns the `Ready` if the result contains one. The replay needs it for a later call of
    /// `advance`.
    fn into_ready(self) -> Option<Box<Ready>> {
        None
    }
}

impl Output for () {
    fn outcome(&self) -> Outcome {
        Outcome::Done
    }
}

impl Output for bool {
    fn outcome(&self) -> Outcome {
        Outcome::Answered(*self)
    }
}

impl<E: Error + Hash + From<Halted>> Output for Result<(), E> {
    fn outcome(&self) -> Outcome {
        match self {
            Ok(()) => Outcome::Done,
            Err(error) => Outcome::refused(error),
        }
    }
}

impl<E: Error + Hash + From<Halted>> Output for Result<LogId, E> {
    fn outcome(&self) -> Outcome {
        match self {
            Ok(id) => Outcome::Placed(*id),
            Err(error) => Outcome::refused(error),
        }
    }
}

impl<E: Error + Hash + From<Halted>> Output for Result<Applied, E> {
    fn outcome(&self) -> Outcome {
        match self {
            Ok(applied) => Outcome::Applied(applied.clone()),
            Err(error) => Outcome::refused(error),
        }
    }
}

impl<E: Error + Hash + From<Halted>> Output for Result<ConfState, E> {
    fn outcome(&self) -> Outcome {
        match self {
            Ok(conf_state) => Outcome::InForce(conf_state.clone()),
            Err(error) => Outcome::refused(error),
        }
    }
}

impl Output for Result<Option<Box<Ready>>, Halted> {
    fn outcome(&self) -> Outcome {
        match self {
            Ok(None) => Outcome::Idle,
            Ok(Some(ready)) => Outcome::Ready(outline(ready)),
            Err(halted) => Outcome::refused(halted),
        }
    }

    fn into_ready(self) -> Option<Box<Ready>> {
        self.ok().flatten()
    }
}

pub(super) fn outline(ready: &Ready) -> ReadyOutline {
    let length = |runs: &[almadia::Entries]| runs.iter().map(|run| run.len()).sum();
    ReadyOutline {
        number: ready.number,
        messages: ready.messages.len(),
        messages_after_persist: ready.messages_after_persist.len(),
        entries: length(&ready.entries),
        committed_entries: length(&ready.committed_entries),
        digest: Digest::of(&Said(ready)),
    }
}

/// A `Ready` whose hash covers all its fields. Entries that must be persisted are hashed with their
/// content, and all other entries only with their ids.
struct Said<'a>(&'a Ready);

impl Hash for Said<'_> {
    fn hash<H: Hasher>(&self, state: &mut H) {
        let ready = self.0;
        ready.number.hash(state);
        hash_messages(&ready.messages, state);
        if let Some(snapshot) = &ready.snapshot {
            hash_snapshot(snapshot, state);
        }
        hash_entries(&ready.entries, state);
        ready.hard_state.hash(state);
        ready.must_sync.hash(state);
        hash_messages(&ready.messages_after_persist, state);
        ready
            .committed_entries
            .iter()
            .for_each(|run| hash_ids(run, state));
        ready.read_states.hash(state);
        ready.transfer_outcomes.hash(state);
        // Include this field only if it is set. So old recordings without this field keep their
        // hashes.
        if let Some(index) = ready.snapshot_wanted {
            index.hash(state);
        }
        ready.applies_to().hash(state);
    }
}

pub(super) fn hash_messages(messages: &[Message], state: &mut impl Hasher) {
    messages.len().hash(state);
    for message in messages {
        let Message {
            to,
            from,
            term,
            body,
        } = message;
        (to, from, term, body.kind()).hash(state);
        match body {
            Body::AppendEntries(append) => {
                let AppendEntries {
                    prev_log,
                    leader_commit,
                    entries,
                } = append;
                (prev_log, leader_commit).hash(state);
                hash_ids(entries, state);
            }
            Body::InstallSnapshot(snapshot) => hash_snapshot(snapshot, state),
            Body::RequestVote(_)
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
            | Body::TransferLeader { .. } => body.hash(state),
        }
    }
}

/// Hashes entries that must be persisted, with their content.
pub(super) fn hash_entries(runs: &[Entries], state: &mut impl Hasher) {
    for entry in runs.iter().flatten() {
        entry.id.hash(state);
        match &entry.payload {
            Payload::Data(data) => hash_bytes(data, state),
            Payload::Change(change) => change.hash(state),
        }
        hash_bytes(&entry.context, state);
    }
}

fn hash_ids(entries: &Entries, state: &mut impl Hasher) {
    entries.len().hash(state);
    entries.iter().for_each(|entry| entry.id.hash(state));
}

pub(super) fn hash_snapshot(snapshot: &Snapshot, state: &mut impl Hasher) {
    let Snapshot {
        last_included,
        conf_state,
        data,
    } = snapshot;
    (last_included, conf_state).hash(state);
    hash_bytes(data, state);
}

/// Hashes a long byte string. Uses a function that is fast for long input.
fn hash_bytes(bytes: &[u8], state: &mut impl Hasher) {
    (bytes.len(), crc32fast::hash(bytes)).hash(state);
}
