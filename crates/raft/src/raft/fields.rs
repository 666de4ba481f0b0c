//! Changes of the public fields of [`Raft`].
//!
//! The fields are copies of values of the `almadia` node. So this module detects a change before
//! the next call, and passes it on.

use almadia::{LogIndex, NodeId, RoleKind};

use super::Raft;
use crate::basics::{INVALID_ID, StateRole};
use crate::config::ticks;
use crate::eraftpb::{Message, MessageType};
use crate::storage::Storage;
use crate::util::fitting;

/// The values of the public fields after the last call.
#[derive(Default)]
pub(super) struct Shown {
    election_elapsed: usize,
    leader_id: u64,
    pending_conf_index: u64,
    pub(super) transferee: Option<u64>,
}

impl<T: Storage> Raft<T> {
    #[inline(always)]
    pub(super) const fn note_shown(&mut self) {
        self.shown.election_elapsed = self.election_elapsed;
        self.shown.leader_id = self.leader_id;
        self.shown.pending_conf_index = self.pending_conf_index;
    }

    /// Carries out the changes of the fields that the next call overwrites.
    #[inline(always)]
    pub(crate) fn adopt_fields(&mut self) {
        #[cfg(feature = "master")]
        self.adopt_apply_limit();
        let shown = &self.shown;
        if shown.election_elapsed != self.election_elapsed
            || shown.leader_id != self.leader_id
            || shown.pending_conf_index != self.pending_conf_index
            || shown.transferee != self.lead_transferee
            || self.is_commit_raised()
        {
            self.adopt_changed_fields();
        }
    }

    #[cold]
    fn adopt_changed_fields(&mut self) {
        if self.election_elapsed != self.shown.election_elapsed {
            self.lead.elapsed = self.election_elapsed;
            let elapsed = ticks(self.election_elapsed);
            self.peek(|node| {
                node.set_election_clock(elapsed, node.timers().election_timeout_ticks)
            });
        }
        if self.leader_id == INVALID_ID && self.shown.leader_id != INVALID_ID {
            self.peek(almadia::RawNode::forget_leader);
        }
        if self.pending_conf_index != self.shown.pending_conf_index {
            self.lead.changes_from = self.pending_conf_index;
        }
        if self.lead_transferee != self.shown.transferee {
            let transferee = self
                .lead_transferee
                .and_then(NodeId::new)
                .filter(|_| self.state == StateRole::Leader);
            self.lead_transferee = self.shown.transferee;
            self.note_shown();
            self.peek(|node| {
                node.cancel_transfer();
                transferee.map(|it| node.transfer_leader(it))
            });
            self.show_transfer();
        }
        if self.is_commit_raised() {
            self.adopt_commit();
        }
        self.note_shown();
    }

    /// Returns whether the application has raised `raft_log.committed` since the last call.
    #[inline(always)]
    pub(crate) fn is_commit_raised(&self) -> bool {
        self.raft_log.committed > self.raft_log.node.commit_index().0
    }

    /// Returns whether the raised `raft_log.committed` commits any entry.
    pub(crate) fn accepts_raised_commit(&self) -> bool {
        let node = &self.raft_log.node;
        node.role() == RoleKind::Leader && node.persisted_index() > node.commit_index()
    }

    /// Lets a leader commit its durable entries without a majority. Applications recover from the
    /// loss of a majority in this way.
    fn adopt_commit(&mut self) {
        let (requested, is_accepted) = (self.raft_log.committed, self.accepts_raised_commit());
        self.peek(|node| node.commit_without_quorum(LogIndex(requested)));
        let committed = self.raft_log.node.commit_index().0;
        self.raft_log.committed = committed;
        let outcome = match is_accepted {
            true => "the leader commits entries that a majority may lack",
            false => "this has no effect, because only a leader can commit its durable entries",
        };
        slog::warn!(
            self.logger, "the application has raised raft_log.committed: {}", outcome;
            "id" => self.id, "requested" => requested, "committed" => committed,
        );
    }

    /// Carries out the changes of the fields with settings. They matter only in ticks, campaigns
    /// and votes.
    pub(crate) fn adopt_settings(&mut self) {
        let (check_quorum, pre_vote, priority) = (self.check_quorum, self.pre_vote, self.priority);
        if (check_quorum, pre_vote, priority) != self.native_settings() {
            self.peek(|node| {
                node.set_check_quorum(check_quorum);
                node.set_pre_vote(pre_vote);
                node.set_priority(priority);
            });
        }
    }

    /// Splits the messages that are too large, because the application has lowered `max_msg_size`.
    #[inline(always)]
    pub(crate) fn limit_sizes(&self, messages: Vec<Message>) -> Vec<Message> {
        match self.max_msg_size < self.raft_log.node.config().max_message_bytes() {
            true => split_appends(messages, self.max_msg_size),
            false => messages,
        }
    }

    /// Updates the fields that only change on request, after a call that may have made any request.
    pub(crate) fn show_requests(&mut self) {
        (self.check_quorum, self.pre_vote, self.priority) = self.native_settings();
        self.show_transfer();
    }

    fn native_settings(&self) -> (bool, bool, i64) {
        let config = self.raft_log.node.config();
        (config.check_quorum(), config.pre_vote(), config.priority())
    }
}

#[cold]
fn split_appends(whole: Vec<Message>, max_bytes: u64) -> Vec<Message> {
    let mut messages = Vec::new();
    for mut message in whole {
        if message.get_msg_type() != MessageType::MsgAppend || message.entries.len() < 2 {
            messages.push(message);
            continue;
        }
        let all = message.take_entries();
        let mut rest = all.as_slice();
        while !rest.is_empty() {
            let part = rest[..fitting(rest, max_bytes)].to_vec();
            rest = &rest[part.len()..];
            let last = part.last().map_or((0, 0), |it| (it.index, it.term));
            let mut piece = message.clone();
            part.into_iter().for_each(|it| piece.entries.push(it));
            messages.push(piece);
            (message.index, message.log_term) = last;
        }
    }
    messages
}
