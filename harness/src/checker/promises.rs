//! The check of the durability rules: when a message leaves its sender, the data that the message
//! confirms must be on the sender's disk.
//!
//! Owns the list of the data that each kind of message depends on. Must not know how receivers use
//! a message.

use almadia::{AppendEntriesResponse, Body, HardState, Message, Storage, VoteResponse};

use super::{Checked, Checker, last_of, state};
use crate::embedder::{Embedder, Store};
use crate::host::Host;
use crate::node::Node;
use crate::violation::ViolationKind;

impl Checker {
    /// Checks a message at the moment when it leaves `sender`.
    pub(crate) fn on_send<E: Embedder>(
        &mut self,
        sender: &Host<E>,
        at: usize,
        message: &Message,
    ) -> Checked {
        if let Some(node) = sender.node.as_ref().and_then(Node::as_almadia) {
            self.windows[at].on_send(node, message)?;
            self.losses[at].on_send(message)?;
            state::check_sent(sender, message)?;
        }
        if let Body::RequestVoteResponse(VoteResponse::Granted) = &message.body {
            self.on_vote(message)?;
        }
        let durable = &sender.disk.durable;
        let is_kept = is_covered(durable, durable.hard_state(), message)
            && self.matches_leader(sender, message);
        if !self.checks.durability || is_kept {
            return Ok(());
        }
        Err(ViolationKind::PromisedTooEarly {
            from: message.from,
            to: message.to,
            term: message.term,
            what: format!("{:?}", message.body),
        })
    }

    /// Checks the acknowledgement of an entry by a follower. Returns whether the disk of the
    /// follower contains the same entry as the log of the leader, at the acknowledged index. Also
    /// returns true if the entries cannot be compared, for example because the leader has lost its
    /// leadership since then.
    fn matches_leader<E: Embedder>(&self, sender: &Host<E>, message: &Message) -> bool {
        let Body::AppendEntriesResponse(AppendEntriesResponse::Accepted { match_index, .. }) =
            message.body
        else {
            return true;
        };
        let durable = &sender.disk.durable;
        let leader = self
            .logs
            .get(usize::try_from(message.to.get()).map_or(0, |id| id - 1));
        let expected = leader
            .filter(|log| log.led == Some(message.term))
            .and_then(|log| log.at(match_index));
        let is_later = durable.hard_state().current_term > message.term;
        is_later || expected.is_none_or(|entry| sender.disk.holds(entry))
    }

    /// Checks that no node votes for two candidates in one term.
    fn on_vote(&mut self, message: &Message) -> Checked {
        let place = (message.term, message.from);
        let first = *self.votes.entry(place).or_insert(message.to);
        if first == message.to {
            Ok(())
        } else {
            Err(ViolationKind::VotedTwice {
                voter: message.from,
                term: message.term,
                first,
                second: message.to,
            })
        }
    }
}

/// Returns whether the sender's disk contains all data that the message depends on. `durable` is
/// the log on this disk, and `hard_state` is the hard state on this disk.
pub(crate) fn is_covered(durable: &impl Storage, hard_state: HardState, message: &Message) -> bool {
    let HardState {
        current_term,
        voted_for,
        ..
    } = hard_state;
    let is_later = current_term > message.term;
    match &message.body {
        Body::RequestVoteResponse(VoteResponse::Granted) => {
            is_later || (current_term == message.term && voted_for == Some(message.to))
        }
        // Only a leader sends these messages, and a node may lead only after its own vote is
        // durable.
        Body::AppendEntries(_) | Body::Heartbeat(_) | Body::InstallSnapshot(_) => {
            is_later || (current_term == message.term && voted_for == Some(message.from))
        }
        // If the sender already has a later term, a new leader may have correctly overwritten the
        // confirmed entries.
        Body::AppendEntriesResponse(AppendEntriesResponse::Accepted { match_index, .. }) => {
            is_later || (current_term == message.term && last_of(durable).index >= *match_index)
        }
        Body::RequestVoteResponse(VoteResponse::Refused { .. })
        | Body::PreVoteResponse(VoteResponse::Refused { .. }) => current_term >= message.term,
        // The sender must never campaign in this term again, nor lose the log that the message
        // names.
        Body::RequestVote(request) => {
            let has_voted = current_term == message.term && voted_for == Some(message.from);
            is_later || (has_voted && last_of(durable) >= request.last_log)
        }
        // A granted pre-vote is for a future term, and promises nothing.
        Body::PreVoteResponse(VoteResponse::Granted)
        | Body::PreVote(_)
        | Body::AppendEntriesResponse(
            AppendEntriesResponse::Rejected { .. }
            | AppendEntriesResponse::SnapshotRequested { .. }
            | AppendEntriesResponse::TermOutdated,
        )
        | Body::HeartbeatResponse(_)
        | Body::TimeoutNow
        | Body::Propose(_)
        | Body::ReadIndex(_)
        | Body::ReadIndexResponse(_)
        | Body::TransferLeader { .. } => true,
    }
}
