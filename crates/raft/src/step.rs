//! The processing of messages, which come from other nodes or from the application itself.
//!
//! Most messages are passed to the Raft node of the crate `almadia`. But some messages of raft 0.7 only tell the node to do
//! something. For example, `MsgHup` starts an election. For such a message, this module calls the method of the node that does
//! the same.

use almadia::{MessageKind, NodeId, SnapshotStatus, StepError};

use crate::convert;
use crate::eraftpb::{Message, MessageType};
use crate::errors::{Error, Result};
use crate::raft::{CAMPAIGN_ELECTION, CAMPAIGN_TRANSFER, Raft};
use crate::storage::Storage;

/// Returns whether a message of this kind can only come from the node itself, and never from another node.
#[must_use]
pub const fn is_local_msg(t: MessageType) -> bool {
    matches!(
        t,
        MessageType::MsgHup
            | MessageType::MsgBeat
            | MessageType::MsgUnreachable
            | MessageType::MsgSnapStatus
            | MessageType::MsgCheckQuorum
    )
}

impl<T: Storage> Raft<T> {
    /// Processes a message of any kind. This includes the [local](crate::raw_node::is_local_msg) messages that an application
    /// creates itself.
    ///
    /// For messages from other nodes, use [`RawNode::step`](crate::RawNode::step), which rejects local messages.
    ///
    /// # Errors
    ///
    /// Returns an error if the node rejects the message. In this case, the node does not change.
    pub fn step(&mut self, mut message: Message) -> Result<()> {
        let kind = message.get_msg_type();
        if is_local_msg(kind) {
            self.step_local(kind, &message);
            return Ok(());
        }
        self.receive(&mut message)
    }

    /// Processes a message of any kind that is not [local](is_local_msg).
    ///
    /// Takes the parts out of the message one by one. This is faster than moving the whole message, because messages are large.
    pub(crate) fn receive(&mut self, message: &mut Message) -> Result<()> {
        let kind = message.get_msg_type();
        if kind == MessageType::MsgPropose {
            return self.step_proposals(message);
        }
        if kind == MessageType::MsgTransferLeader {
            self.transfer_leader(message.from);
            return Ok(());
        }
        if [0, self.id].contains(&message.from) && self.step_own(message)? {
            return Ok(());
        }
        let message = convert::message_to_native(message, self.raft_log.node.id())?;
        // The error is large, so even a success would be slow to move.
        let error = self.call(|node| node.step(message).err().map(Box::new));
        error.map_or(Ok(()), |error| self.refuse(*error))
    }

    /// Processes a message that the application has created in place of a call. Returns false for other kinds of messages.
    #[cold]
    fn step_own(&mut self, message: &mut Message) -> Result<bool> {
        let kind = message.get_msg_type();
        if kind == MessageType::MsgReadIndex {
            message
                .take_entries()
                .into_iter()
                .for_each(|it| self.read_index(it.get_data().to_vec()));
        } else if kind == MessageType::MsgTimeoutNow {
            self.campaign(CAMPAIGN_TRANSFER);
        } else if kind == MessageType::MsgSnapshot {
            // The `almadia` node accepts snapshots only from a leader. This one does not exist, and gets no answer.
            message.from = u64::MAX;
            message.term = self
                .term
                .max(message.get_snapshot().get_metadata().term)
                .max(1);
            self.receive(message)?;
            self.call(almadia::RawNode::forget_leader);
            self.hold_output();
            if let Some(ready) = &mut self.held.ready {
                ready.messages.retain(|it| it.to.get() != u64::MAX);
                ready
                    .messages_after_persist
                    .retain(|it| it.to.get() != u64::MAX);
            }
        } else {
            return Ok(false);
        }
        Ok(true)
    }

    /// Processes a local message, which represents a method call.
    fn step_local(&mut self, kind: MessageType, message: &Message) {
        let about = NodeId::new(message.from);
        match (kind, about) {
            (MessageType::MsgHup, _) => self.campaign(CAMPAIGN_ELECTION),
            (MessageType::MsgBeat, _) => self.ping(),
            (MessageType::MsgUnreachable, Some(id)) => {
                self.call(|node| node.report_unreachable(id));
            }
            (MessageType::MsgSnapStatus, Some(id)) => {
                let status = match message.reject {
                    true => SnapshotStatus::Failed,
                    false => SnapshotStatus::Delivered,
                };
                self.call(|node| node.report_snapshot(id, status));
            }
            // The leader checks its majority with each tick.
            _ => {}
        }
    }

    #[cold]
    fn refuse(&mut self, error: StepError) -> Result<()> {
        let is_response = |kind| {
            use MessageKind::{
                AppendEntriesResponse, HeartbeatResponse, PreVoteResponse, RequestVoteResponse,
            };
            matches!(
                kind,
                AppendEntriesResponse | HeartbeatResponse | PreVoteResponse | RequestVoteResponse
            )
        };
        let refusal = if matches!(error, StepError::NotAMember { kind, .. } if is_response(kind)) {
            Error::StepPeerNotFound
        } else if matches!(
            error,
            StepError::Read(_)
                | StepError::Transfer(_)
                | StepError::NotAMember { .. }
                | StepError::SnapshotWithoutThisNode
        ) {
            // raft 0.7 drops these messages without an error, and the sender tries again.
            return Ok(());
        } else {
            Error::other(error.to_string())
        };
        let reply = error.into_reply().map(convert::message);
        self.forwarded.extend(reply);
        Err(refusal)
    }

    fn step_proposals(&mut self, message: &mut Message) -> Result<()> {
        let entries = message.take_entries().into_iter();
        let proposals = entries.map(convert::proposal_to_native);
        self.propose_all(proposals.collect::<Result<_>>()?)
    }

    pub(crate) fn read_index(&mut self, rctx: Vec<u8>) {
        // If the read is refused, its caller tries again, as after a lost message.
        drop(self.call(|node| node.read_index(rctx)));
    }

    pub(crate) fn transfer_leader(&mut self, transferee: u64) {
        if let Some(id) = NodeId::new(transferee) {
            // If the transfer is impossible, this node goes on leading.
            self.lead_transferee = self.call(|node| {
                drop(node.transfer_leader(id));
                node.basic_status().transferee.map(NodeId::get)
            });
        }
    }
}
