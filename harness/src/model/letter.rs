//! An undelivered message, and the rule that decides whether its receiver will always ignore it.
//!
//! Owns this rule. The search removes messages that have no effect, so that there are fewer
//! different states. Must not know the other messages.

use almadia::{Body, LogId, Message, RoleKind, VoteResponse};

use super::machine::Machine;

/// A message that a node has sent in any of the explored states.
#[derive(Debug)]
pub(super) struct Letter {
    pub(super) message: Message,
    /// The position of the receiver in the list of machines.
    pub(super) to: usize,
    waits_for: Waiting,
}

/// The role that the receiver must have to process a message. In any other role, it ignores the
/// message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Waiting {
    /// Any role, because every node must react to some messages, such as a vote request. The
    /// rejection of a vote request also belongs here if it contains a commit index, which is useful
    /// in any role and term.
    Always,
    /// A pre-candidate whose term is one lower than the term of the message.
    BeforeTerm,
    /// A candidate in the term of the message.
    Candidate,
    /// A candidate or leader in the term of the message.
    Leader,
}

impl Letter {
    pub(super) fn new(message: Message, to: usize) -> Self {
        let waits_for = waits_for(&message.body);
        Self {
            message,
            to,
            waits_for,
        }
    }

    /// Returns whether the receiver will always ignore the message. For example, a granted vote in
    /// term 5 is useful only to a candidate in term 5. If the receiver's durable term is lower, it
    /// can still become this candidate, so the result is false. If the durable term is 5, the
    /// result is true, unless the receiver already is this candidate. If the durable term is
    /// higher, the result is true. Other messages need another role, but the rule is the same. The
    /// caller checks whether the node really ignores the message.
    pub(super) fn is_idle(&self, receiver: &Machine) -> bool {
        if self.waits_for == Waiting::Always {
            return false;
        }
        let Message { term, .. } = self.message;
        let durable = receiver.disk().hard_state().current_term;
        if durable != term {
            return durable > term;
        }
        let role = receiver
            .node()
            .filter(|node| node.current_term() == term)
            .map(almadia::RawNode::role);
        match self.waits_for {
            Waiting::Always => false,
            Waiting::BeforeTerm => true,
            Waiting::Candidate => role != Some(RoleKind::Candidate),
            Waiting::Leader => role != Some(RoleKind::Candidate) && role != Some(RoleKind::Leader),
        }
    }
}

fn waits_for(body: &Body) -> Waiting {
    match body {
        Body::RequestVoteResponse(VoteResponse::Granted) => Waiting::Candidate,
        Body::PreVoteResponse(VoteResponse::Granted) => Waiting::BeforeTerm,
        // A rejection contains a commit index, which is useful in any term.
        Body::RequestVoteResponse(VoteResponse::Refused { commit }) if *commit == LogId::ZERO => {
            Waiting::Candidate
        }
        Body::AppendEntriesResponse(_) | Body::HeartbeatResponse(_) => Waiting::Leader,
        Body::RequestVoteResponse(VoteResponse::Refused { .. })
        | Body::PreVoteResponse(VoteResponse::Refused { .. })
        | Body::RequestVote(_)
        | Body::PreVote(_)
        | Body::AppendEntries(_)
        | Body::Heartbeat(_)
        | Body::InstallSnapshot(_)
        | Body::TimeoutNow
        | Body::Propose(_)
        | Body::ReadIndex(_)
        | Body::ReadIndexResponse(_)
        | Body::TransferLeader { .. } => Waiting::Always,
    }
}
