//! Transfers of the leadership, by the rules of raft 0.7.
//!
//! A leader leads until it learns of a later term. A request for another voter replaces a transfer
//! at any time, and a request for the leader itself cancels it. A follower forwards every request.

use almadia::{NodeId, TransferError};

use super::Raft;
use crate::basics::StateRole;
use crate::eraftpb::{Message, MessageType};
use crate::storage::Storage;

impl<T: Storage> Raft<T> {
    pub(crate) fn transfer_leader(&mut self, transferee: u64) {
        let Some(id) = NodeId::new(transferee) else {
            return;
        };
        if self.state != StateRole::Leader {
            let mut request = self.message(MessageType::MsgTransferLeader);
            request.from = transferee;
            return self.send_to_leader(request);
        }
        self.adopt_fields();
        let earlier = self.lead_transferee;
        self.call(|node| {
            let result = node.transfer_leader(id);
            if matches!(
                result,
                Err(TransferError::AlreadyLeader(_) | TransferError::TakingOver(_))
            ) {
                node.cancel_transfer();
                drop(node.transfer_leader(id));
            }
            // The answer to a heartbeat shows which entries the successor has missed.
            let lacks_entries = node
                .progress(id)
                .is_some_and(|it| it.match_index() < node.last_log().index);
            if lacks_entries {
                node.ping();
            }
        });
        self.show_transfer();
        if self.lead_transferee.is_some() && self.lead_transferee != earlier {
            (self.lead.elapsed, self.election_elapsed) = (0, 0);
            self.note_shown();
        }
    }

    /// Cancels the transfer of this leader, which then accepts proposals again. A successor that
    /// was already asked to take over can still do so.
    pub fn abort_leader_transfer(&mut self) {
        self.call(almadia::RawNode::cancel_transfer);
    }

    /// Asks the node `to` to force an election. Unlike a transfer, this does not wait until that
    /// node has the whole log.
    pub fn send_timeout_now(&mut self, to: u64) {
        let mut request = self.message(MessageType::MsgTimeoutNow);
        request.to = to;
        self.send(request);
    }

    #[cold]
    pub(super) fn show_transfer(&mut self) {
        self.lead_transferee = self
            .raft_log
            .node
            .basic_status()
            .transferee
            .map(NodeId::get);
        self.shown.transferee = self.lead_transferee;
    }

    /// Returns a message of this node in the current term, without a receiver.
    pub(super) fn message(&self, kind: MessageType) -> Message {
        let mut message = Message::default();
        message.set_msg_type(kind);
        (message.from, message.term) = (self.id, self.term);
        message
    }
}
