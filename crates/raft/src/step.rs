//! The processing of messages, which come from other nodes or from the application itself.
//!
//! Most messages are passed to the Raft node of the crate `almadia`. But some messages of raft 0.7
//! only tell the node to do something. For example, `MsgHup` starts an election. For such a
//! message, this module calls the method of the node that does the same.

use almadia::{MessageKind, NodeId, SnapshotStatus, StepError};

use crate::basics::{INVALID_ID, StateRole};
use crate::convert;
use crate::eraftpb::{Message, MessageType};
use crate::errors::{Error, Result};
use crate::hard_state::limit_commit;
use crate::raft::Raft;
use crate::storage::Storage;

/// Returns whether a message of this kind can only come from the node itself, and never from
/// another node.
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
    /// Processes a message of any kind. This includes the [local](crate::raw_node::is_local_msg)
    /// messages that an application creates itself.
    ///
    /// For messages from other nodes, use [`RawNode::step`](crate::RawNode::step), which rejects
    /// local messages.
    ///
    /// # Errors
    ///
    /// Returns an error if the node rejects the message. In this case, the node does not change,
    /// unless a heartbeat shows that it has lost committed entries. Until it has them again, it
    /// does not campaign, and votes only for a log that has them.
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
    /// Takes the parts out of the message one by one. This is faster than moving the whole message,
    /// because messages are large.
    pub(crate) fn receive(&mut self, message: &mut Message) -> Result<()> {
        let kind = message.get_msg_type();
        let is_answer = matches!(
            kind,
            MessageType::MsgAppendResponse | MessageType::MsgHeartbeatResponse
        );
        let is_frequent = (is_answer
            || matches!(kind, MessageType::MsgAppend | MessageType::MsgHeartbeat))
            && message.term != 0
            && message.from != INVALID_ID
            && message.from != self.id;
        if !is_frequent && self.step_rare(message)? {
            return Ok(());
        }
        if self.state != StateRole::Leader {
            self.note_answer(message);
        }
        if kind == MessageType::MsgAppend {
            limit_commit(message, &self.raft_log);
        }
        let (from, term) = (message.from, message.term);
        if !self.step_native(message)? {
            return Ok(());
        }
        if is_answer && term == self.term && self.state == StateRole::Leader {
            self.activity.note(term, from);
        } else if kind == MessageType::MsgAppend {
            self.note_leader();
        } else if kind == MessageType::MsgSnapshot {
            self.adopt_members_of_snapshot();
        }
        Ok(())
    }

    /// Passes a message to the `almadia` node. Returns false if the node drops it for a reason that
    /// raft 0.7 does not report.
    #[inline(always)]
    pub(crate) fn step_native(&mut self, message: &mut Message) -> Result<bool> {
        let message = convert::message_to_native(message, self.raft_log.node.id())?;
        // The error is large, so even a success would be slow to move.
        match self.call(|node| node.step(message).err().map(Box::new)) {
            Some(error) => self.refuse(*error).map(|()| false),
            None => Ok(true),
        }
    }

    /// Processes a message that the `almadia` node would treat differently from raft 0.7. Returns
    /// false if that node has to process the message now.
    #[inline(never)]
    fn step_rare(&mut self, message: &mut Message) -> Result<bool> {
        use MessageType::{
            MsgPropose, MsgReadIndex, MsgRequestPreVote, MsgRequestPreVoteResponse, MsgRequestVote,
            MsgRequestVoteResponse, MsgTransferLeader,
        };

        let kind = message.get_msg_type();
        if kind == MsgPropose {
            return self.step_proposals(message).map(|()| true);
        }
        if kind == MsgTransferLeader {
            if !self.is_outdated(message) {
                self.transfer_leader(message.from);
            }
            return Ok(true);
        }
        if kind == MsgReadIndex {
            return self.step_read(message).map(|()| true);
        }
        if kind == MessageType::MsgReadIndexResp {
            return self.step_read_answer(message).map(|()| true);
        }
        if [INVALID_ID, self.id].contains(&message.from) {
            return self.step_own(message);
        }
        self.adopt_settings();
        // The `almadia` node would campaign after the change, when the leader may have given up the
        // transfer. But a leader that loses its vote has stepped down, and does not ask again.
        if kind == MessageType::MsgTimeoutNow
            && message.term <= self.term
            && self.has_unapplied_change()
            && self.stays_voter(message.from)
        {
            return Ok(true);
        }
        // A message that the application has created can lack the term. It then counts as current.
        if message.term == 0
            && ![MsgRequestVote, MsgRequestPreVote, MsgRequestPreVoteResponse].contains(&kind)
        {
            message.term = self.term.max(1);
        }
        if [MsgRequestVote, MsgRequestPreVote].contains(&kind) {
            self.credit_commit(message);
        }
        // After a crash between its writes, a node of raft 0.7 can have an earlier term than its
        // log. It soon learns the later term.
        let is_of_election = [
            MsgRequestVote,
            MsgRequestVoteResponse,
            MsgRequestPreVote,
            MsgRequestPreVoteResponse,
        ]
        .contains(&kind);
        Ok(is_of_election
            && message.term != 0
            && message.term < message.log_term.max(message.commit_term))
    }

    const fn is_outdated(&self, message: &Message) -> bool {
        message.term != 0 && message.term < self.term
    }

    /// Processes a message from this node itself, or without a sender. Usually, the application has
    /// created it in place of a call. Returns false if the message needs a sender, but has none.
    #[cold]
    fn step_own(&mut self, message: &mut Message) -> Result<bool> {
        let kind = message.get_msg_type();
        if kind == MessageType::MsgTimeoutNow {
            if !self.is_outdated(message) {
                self.take_over();
            }
        } else if kind == MessageType::MsgSnapshot {
            // The `almadia` node accepts snapshots only from a leader. This one does not exist, and
            // gets no answer.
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
        } else if message.from == INVALID_ID {
            return Ok(false);
        } else if message.term > self.term
            && ![
                MessageType::MsgRequestPreVote,
                MessageType::MsgRequestPreVoteResponse,
            ]
            .contains(&kind)
        {
            // A node learns nothing else from its own messages, which some transports deliver to
            // all nodes.
            self.become_follower(message.term, INVALID_ID);
        }
        Ok(true)
    }

    /// Processes a local message, which represents a method call.
    fn step_local(&mut self, kind: MessageType, message: &Message) {
        let about = NodeId::new(message.from);
        match (kind, about) {
            (MessageType::MsgHup, _) => self.campaign_as_usual(),
            (MessageType::MsgCheckQuorum, _) if self.state == StateRole::Leader => {
                self.keeps_quorum();
            }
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
            // The message names no node, or is for a leader.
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
        } else if matches!(error, StepError::MalformedEntries { .. }) {
            // With `batch_append`, a leader of raft 0.7 adds entries to an empty append for another
            // index. It sends them again.
            return Ok(());
        } else {
            Error::other(error.to_string())
        };
        if let Some(reply) = error.into_reply() {
            self.send(convert::message(reply));
        }
        Err(refusal)
    }

    fn step_proposals(&mut self, message: &mut Message) -> Result<()> {
        let entries = message.take_entries().into_iter();
        let proposals = entries.map(convert::proposal_to_native);
        self.propose_all(proposals.collect::<Result<_>>()?)
    }
}
