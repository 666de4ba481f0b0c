//! The check of a node that knows that it has lost committed entries: it must not help to elect a
//! leader without them.
//!
//! Owns what each running node knows of its loss. Must not know how the entries were lost.

use almadia::{Body, LogId, Message, NodeId, Term, VoteResponse};

use super::rules::broken;
use super::{Checked, Checker};
use crate::embedder::Embedder;
use crate::host::Host;
use crate::node::Node;

#[derive(Clone, Debug, Default)]
pub(super) struct Loss {
    /// A log that is at least as up-to-date as this position has the lost entries.
    through: LogId,
    /// The candidates without these entries that have asked for a vote since, with their terms.
    ineligible: Vec<(NodeId, Term)>,
}

impl Loss {
    #[allow(
        clippy::wildcard_enum_match_arm,
        reason = "other messages elect no leader"
    )]
    pub(super) fn on_send(&self, message: &Message) -> Checked {
        let what = match &message.body {
            Body::RequestVoteResponse(VoteResponse::Granted)
                if self.ineligible.contains(&(message.to, message.term)) =>
            {
                format!("voted for node {}", message.to)
            }
            Body::RequestVote(request)
                if message.term > self.through.term && request.last_log < self.through =>
            {
                "campaigned".into()
            }
            _ => return Ok(()),
        };
        let what = format!("{what} without the lost entries up to {}", self.through);
        broken(message.from, what)
    }
}

impl Checker {
    /// Notes that a node has rejected a message with `StepError::CommitBeyondLog`.
    pub(crate) fn on_loss(&mut self, at: usize, through: LogId) {
        let loss = &mut self.losses[at];
        loss.through = loss.through.max(through);
    }

    /// Notes a request for a vote that the node must refuse.
    pub(crate) fn before_step<E: Embedder>(
        &mut self,
        host: &Host<E>,
        at: usize,
        message: &Message,
    ) {
        let loss = &mut self.losses[at];
        if !matches!(&message.body, Body::RequestVote(it) if it.last_log < loss.through) {
            return;
        }
        // A vote from before the node knew of its loss can still wait for its write.
        let node = host.node.as_ref().and_then(Node::as_almadia);
        if node.is_some_and(|it| {
            it.current_term() < message.term
                || it.hard_state().voted_for.is_none() && it.current_term() == message.term
        }) {
            loss.ineligible.push((message.from, message.term));
        }
    }
}
