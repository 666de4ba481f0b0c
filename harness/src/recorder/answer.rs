//! The calls of a node to its storage, and their results.

use almadia::{
    Entries, EntriesRequest, InitialState, LogId, LogIndex, NodeId, Snapshot, StorageError, Term,
};

use super::tally::Tally;
use crate::digest::Digest;

/// A request of a node to its storage, or a callback of `RawNode::drive`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Question {
    InitialState,
    Entries(EntriesRequest),
    Term(LogIndex),
    FirstIndex,
    LastIndex,
    Snapshot {
        request_index: LogIndex,
        to: NodeId,
    },
    /// A call of `Storage::acknowledged`, which checks that the storage contains all data that was
    /// acknowledged as durable. The call is recorded only if it returns an error.
    Acknowledged {
        last_log: LogId,
        current_term: Term,
        voted_for: Option<NodeId>,
    },
    /// A callback of `RawNode::drive`, for example to write data. The number counts the callbacks
    /// during one call of `drive`, from 1. The callback is recorded only if it failed.
    Duty(u64),
    /// A summary of all callbacks in one call of `drive`.
    Duties(Tally),
}

/// A result of the storage.
#[derive(Clone, Debug)]
pub(super) enum Reply {
    InitialState(InitialState),
    Entries(Entries),
    /// References to entries that the node itself has returned since its start. In a replay, the
    /// node returns the same entries again, so the recording does not repeat their content here.
    Known(KnownEntries),
    Term(Term),
    Index(LogIndex),
    Snapshot(Snapshot),
    Done,
}

/// References to entries that the recording already contains.
#[derive(Clone, Debug)]
pub(super) struct KnownEntries {
    pub(super) ids: Vec<LogId>,
    /// A hash of the complete entries.
    pub(super) digest: u64,
}

impl KnownEntries {
    pub(super) fn of(entries: &Entries) -> Self {
        Self {
            ids: entries.iter().map(|entry| entry.id).collect(),
            digest: Digest::of(entries),
        }
    }
}

/// A request and its result.
#[derive(Clone, Debug)]
pub(super) struct Answer {
    pub(super) question: Question,
    pub(super) reply: Result<Reply, StorageError>,
}
