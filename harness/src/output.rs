//! What a node of either library returns to its run loop.

use almadia::{
    Entries, HardState, LogIndex, Message, MessageKind, ReadState, Ready, Snapshot, StepError,
    TransferOutcome,
};

/// The output of a node: the public fields of a [`Ready`]. Only the core can create a `Ready`, so
/// raft-rs nodes need this type.
#[derive(Debug, Default)]
pub(crate) struct Batch {
    pub(crate) number: u64,
    pub(crate) messages: Vec<Message>,
    pub(crate) snapshot: Option<Snapshot>,
    pub(crate) entries: Vec<Entries>,
    pub(crate) hard_state: Option<HardState>,
    pub(crate) must_sync: bool,
    pub(crate) messages_after_persist: Vec<Message>,
    pub(crate) committed_entries: Vec<Entries>,
    pub(crate) read_states: Vec<ReadState>,
    pub(crate) transfer_outcomes: Vec<TransferOutcome>,
    pub(crate) applies_to: Option<LogIndex>,
    /// Set if a peer needs a snapshot. The snapshot must include the entry at this index.
    pub(crate) snapshot_wanted: Option<LogIndex>,
    /// The original `Ready`, which almadia needs for `advance`.
    pub(crate) ready: Option<Box<Ready>>,
}

impl From<Box<Ready>> for Batch {
    fn from(mut ready: Box<Ready>) -> Self {
        use std::mem::take;
        Self {
            number: ready.number,
            messages: take(&mut ready.messages),
            snapshot: ready.snapshot.take().map(|snapshot| *snapshot),
            entries: take(&mut ready.entries),
            hard_state: ready.hard_state,
            must_sync: ready.must_sync,
            messages_after_persist: take(&mut ready.messages_after_persist),
            committed_entries: take(&mut ready.committed_entries),
            read_states: take(&mut ready.read_states),
            transfer_outcomes: take(&mut ready.transfer_outcomes),
            applies_to: ready.applies_to(),
            snapshot_wanted: ready.snapshot_wanted,
            ready: Some(ready),
        }
    }
}

/// The reason why a node rejected a message.
#[derive(Debug)]
pub(crate) struct Refusal {
    pub(crate) error: String,
    /// Whether a node in a correct cluster may reject messages for this reason.
    pub(crate) is_expected: bool,
    /// Whether the node rejected the message with the reason that the sender is not a member. If
    /// the node's membership contains the sender, this reason is wrong, and the rejection is not
    /// expected.
    pub(crate) is_for_strangers: bool,
    /// Whether the rejected message is a forwarded request that has returned to its original
    /// sender.
    pub(crate) is_relayed: bool,
    /// The index of a committed entry that the node has found missing in its log.
    pub(crate) lost_through: Option<LogIndex>,
    /// Whether the node has halted.
    pub(crate) has_halted: bool,
    /// The reply that the node wants to send to the sender.
    pub(crate) reply: Option<Box<Message>>,
}

impl Refusal {
    pub(crate) fn of(kind: MessageKind, error: StepError) -> Self {
        let is_question = matches!(
            kind,
            MessageKind::Propose | MessageKind::ReadIndex | MessageKind::TransferLeader
        );
        let is_expected = matches!(
            error,
            StepError::NotAMember { .. }
                | StepError::Propose(_)
                | StepError::Read(_)
                | StepError::Transfer(_)
                // The transport has treated this data node as a witness.
                | StepError::PayloadMissing { .. }
        );
        let is_for_strangers = matches!(error, StepError::NotAMember { .. });
        let has_halted = matches!(error, StepError::Halted(_));
        Self {
            error: if let StepError::Halted(halted) = &error {
                halted.to_string()
            } else {
                error.to_string()
            },
            is_expected,
            is_for_strangers,
            is_relayed: is_question && error == StepError::FromThisNode,
            lost_through: if let StepError::CommitBeyondLog { leader_commit, .. } = error {
                Some(leader_commit)
            } else {
                None
            },
            has_halted,
            reply: error.into_reply().map(Box::new),
        }
    }
}
