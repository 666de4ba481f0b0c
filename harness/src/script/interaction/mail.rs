//! The undelivered messages in an interaction script: messages between nodes, and internal messages
//! of a node.
//!
//! Owns the kinds of messages, and their text. `node/input.rs` defines their effects.
//!
//! In etcd/raft, a node exchanges internal messages with itself and with its storage threads.
//! Almadia has no such messages. Instead, the embedder calls `persisted` and `applied`. But the
//! scripts show the internal messages, and decide when they arrive. So this module simulates them.
//! When an internal message arrives, `node/input.rs` calls `persisted` or `applied`.

use almadia::{
    AppendEntriesResponse, Body, Entry, HardState, LogId, LogIndex, Message, NodeId, Proposal,
    Snapshot, Term, VoteResponse,
};

use super::describe::{self, Letter, Party, current_term};

/// A message that is on its way to a node.
#[derive(Clone, Debug)]
pub(super) enum Mail {
    /// A message from another node.
    Message(Message),
    /// A response of a node to itself. It is sent when the data that the response depends on is
    /// durable.
    Own(OwnAnswer),
    /// A message from the append thread: entries or a snapshot are durable.
    Appended(Appended),
    /// A message from the apply thread: entries are applied.
    Applied {
        node: NodeId,
        entries: Vec<Entry>,
        /// The index of the last applied entry.
        through: LogIndex,
    },
}

/// A candidate's vote for itself, or a leader's acknowledgement of its own entries.
#[derive(Clone, Copy, Debug)]
pub(super) struct OwnAnswer {
    pub(super) node: NodeId,
    pub(super) kind: &'static str,
    pub(super) term: Term,
    pub(super) index: LogIndex,
    /// The number of the `Ready` that counts as durable when this message arrives.
    pub(super) number: u64,
}

/// The report of the append thread that entries or a snapshot are durable.
#[derive(Clone, Debug)]
pub(super) struct Appended {
    pub(super) node: NodeId,
    pub(super) term: Term,
    /// The last entry in the log when the write was requested. It is zero if there is no entry to
    /// report, for example because the write contains only a snapshot.
    pub(super) last: LogId,
    pub(super) snapshot: Option<Snapshot>,
    /// The number of the `Ready` that counts as durable when this message arrives.
    pub(super) number: u64,
}

/// Data that the append thread has to write.
#[derive(Clone, Debug)]
pub(super) struct AppendWork {
    pub(super) hard_state: Option<HardState>,
    pub(super) entries: Vec<Entry>,
    pub(super) snapshot: Option<Snapshot>,
    pub(super) responses: Vec<Mail>,
}

/// Committed entries that the apply thread has to apply.
#[derive(Clone, Debug)]
pub(super) struct ApplyWork {
    pub(super) entries: Vec<Entry>,
    pub(super) through: LogIndex,
}

impl Mail {
    pub(super) const fn to(&self) -> NodeId {
        match self {
            Self::Message(message) => message.to,
            Self::Own(answer) => answer.node,
            Self::Appended(appended) => appended.node,
            Self::Applied { node, .. } => *node,
        }
    }

    /// Returns whether the message stays within its node. A script cannot drop such a message.
    pub(super) const fn is_local(&self) -> bool {
        !matches!(self, Self::Message(_))
    }

    pub(super) fn kind(&self) -> &'static str {
        self.letter().kind
    }

    pub(super) fn describe(&self) -> String {
        self.letter().describe("")
    }

    fn letter(&self) -> Letter {
        match self {
            Self::Message(message) => of_message(message),
            Self::Own(answer) => {
                let node = Party::Node(answer.node);
                Letter {
                    log: at(answer.index),
                    ..Letter::new(node, node, answer.kind, current_term(answer.term))
                }
            }
            Self::Appended(appended) => Letter {
                log: appended.last,
                snapshot: appended.snapshot.as_ref().map(describe::snapshot),
                ..Letter::new(
                    Party::AppendThread,
                    Party::Node(appended.node),
                    "MsgStorageAppendResp",
                    current_term(appended.term),
                )
            },
            Self::Applied { node, entries, .. } => Letter {
                entries: describe::entries(entries),
                ..Letter::new(
                    Party::ApplyThread,
                    Party::Node(*node),
                    "MsgStorageApplyResp",
                    0,
                )
            },
        }
    }
}

impl AppendWork {
    /// Returns the text of the message that requests this write from the append thread of `node`.
    pub(super) fn describe(&self, node: NodeId, with_responses: bool) -> String {
        let hard_state = self.hard_state.unwrap_or_default();
        let responses = self.responses.iter().map(Mail::letter);
        let letter = Letter {
            commit: hard_state.commit_index,
            vote: hard_state.voted_for,
            entries: describe::entries(&self.entries),
            snapshot: self.snapshot.as_ref().map(describe::snapshot),
            responses: responses.filter(|_| with_responses).collect(),
            ..Letter::new(
                Party::Node(node),
                Party::AppendThread,
                "MsgStorageAppend",
                current_term(hard_state.current_term),
            )
        };
        letter.describe("")
    }
}

impl ApplyWork {
    /// Returns the message that `node`'s apply thread sends after it has applied the entries of
    /// this `ApplyWork`.
    pub(super) fn response(&self, node: NodeId) -> Mail {
        Mail::Applied {
            node,
            entries: self.entries.clone(),
            through: self.through,
        }
    }

    /// Returns the text of the message with which `node` sends this `ApplyWork` to its apply
    /// thread.
    pub(super) fn describe(&self, node: NodeId, with_responses: bool) -> String {
        let response = self.response(node);
        let responses = with_responses.then(|| response.letter());
        let letter = Letter {
            entries: describe::entries(&self.entries),
            responses: responses.into_iter().collect(),
            ..Letter::new(Party::Node(node), Party::ApplyThread, "MsgStorageApply", 0)
        };
        letter.describe("")
    }
}

/// Returns whether a node of etcd/raft delays messages of this kind until all earlier writes are
/// durable.
pub(super) const fn waits_for_disk(body: &Body) -> bool {
    matches!(
        body,
        Body::AppendEntriesResponse(_) | Body::RequestVoteResponse(_) | Body::PreVoteResponse(_)
    )
}

const fn at(index: LogIndex) -> LogId {
    LogId {
        term: Term::ZERO,
        index,
    }
}

/// Returns the fields that etcd/raft would show for this message. In etcd/raft, vote requests and
/// all kinds of responses have no commit index, so this function leaves it out.
fn of_message(message: &Message) -> Letter {
    let letter = |kind| {
        Letter::new(
            Party::Node(message.from),
            Party::Node(message.to),
            kind,
            current_term(message.term),
        )
    };
    match &message.body {
        Body::RequestVote(request) => Letter {
            log: request.last_log,
            ..letter("MsgVote")
        },
        Body::PreVote(request) => Letter {
            log: request.last_log,
            ..letter("MsgPreVote")
        },
        Body::RequestVoteResponse(response) => Letter {
            rejected: refusal(response),
            ..letter("MsgVoteResp")
        },
        Body::PreVoteResponse(response) => Letter {
            rejected: refusal(response),
            ..letter("MsgPreVoteResp")
        },
        Body::AppendEntries(append) => Letter {
            log: append.prev_log,
            commit: append.leader_commit,
            entries: describe::entries(&append.entries),
            ..letter("MsgApp")
        },
        Body::AppendEntriesResponse(response) => {
            let (log, rejected) = of_append_response(response);
            Letter {
                log,
                rejected,
                ..letter("MsgAppResp")
            }
        }
        Body::Heartbeat(heartbeat) => Letter {
            commit: heartbeat.leader_commit,
            ..letter("MsgHeartbeat")
        },
        Body::HeartbeatResponse(_) => letter("MsgHeartbeatResp"),
        Body::InstallSnapshot(snapshot) => Letter {
            snapshot: Some(describe::snapshot(snapshot)),
            ..letter("MsgSnap")
        },
        Body::TimeoutNow => letter("MsgTimeoutNow"),
        Body::Propose(proposals) => Letter {
            entries: proposals.iter().map(proposed).collect(),
            ..letter("MsgProp")
        },
        Body::ReadIndex(_) => letter("MsgReadIndex"),
        Body::ReadIndexResponse(response) => Letter {
            log: at(response.read_index),
            ..letter("MsgReadIndexResp")
        },
        // In etcd/raft, the field `from` of this message contains the node that is to become the
        // leader.
        Body::TransferLeader { transferee } => Letter {
            from: Party::Node(*transferee),
            ..letter("MsgTransferLeader")
        },
    }
}

/// Returns the text of a proposal. A proposal has no position in the log yet, so the text shows it
/// as an entry at position 0/0.
fn proposed(proposal: &Proposal) -> String {
    describe::entry(&Entry {
        id: LogId::ZERO,
        payload: proposal.payload.clone(),
        context: proposal.context.clone(),
    })
}

fn refusal(response: &VoteResponse) -> Option<LogIndex> {
    match response {
        VoteResponse::Granted => None,
        VoteResponse::Refused { .. } => Some(LogIndex::ZERO),
    }
}

/// Returns two values that etcd/raft would show for a response to AppendEntries: the log position,
/// and the hint. Only a rejection has a hint. It is the index where the leader continues its search
/// for the last common entry.
fn of_append_response(response: &AppendEntriesResponse) -> (LogId, Option<LogIndex>) {
    match *response {
        AppendEntriesResponse::Accepted { match_index, .. } => (at(match_index), None),
        AppendEntriesResponse::Rejected {
            prev_index, hint, ..
        } => {
            let log = LogId {
                term: hint.term,
                index: prev_index,
            };
            (log, Some(hint.index))
        }
        // No script of etcd/raft uses this response.
        AppendEntriesResponse::SnapshotRequested { last_log, .. } => {
            (last_log, Some(LogIndex::ZERO))
        }
        AppendEntriesResponse::TermOutdated => (LogId::ZERO, None),
    }
}
