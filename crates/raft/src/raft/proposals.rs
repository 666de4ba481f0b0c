//! Proposals, by the rules of raft 0.7.
//!
//! A follower forwards proposals to its leader. A leader limits the size of its uncommitted
//! commands, and replaces a membership change by an empty entry while another change is in
//! progress.

use almadia::{Body, Entries, MembershipChange, NodeId, Payload, Proposal, RoleKind, Term};
use bytes::Bytes;

use super::Raft;
use crate::basics::StateRole;
use crate::config::Config;
use crate::convert;
use crate::errors::{Error, Result};
use crate::storage::Storage;
use crate::util::NO_LIMIT;

/// A context, and a command or a membership change.
pub(super) type Proposed = (Bytes, Payload);

pub(super) struct Proposals {
    /// Accepted proposals of a node that claims to lead, but has not won its election yet.
    pub(super) queue: Vec<Proposed>,
    max_bytes: u64,
    /// The size of the commands that this node has appended in `term`, and that the application has
    /// not received as committed.
    bytes: u64,
    term: Term,
    /// Whether a node that does not lead passes proposals to its leader.
    forwards: bool,
}

impl Proposals {
    pub(super) const fn new(config: &Config) -> Self {
        Self {
            queue: Vec::new(),
            max_bytes: config.max_uncommitted_size,
            forwards: config.forwards_proposals(),
            bytes: 0,
            term: Term::ZERO,
        }
    }

    pub(super) fn has_queued_change(&self) -> bool {
        self.queue
            .iter()
            .any(|(_, payload)| matches!(payload, Payload::Change(_)))
    }
}

fn size_bytes(payload: &Payload) -> u64 {
    match payload {
        Payload::Data(data) => data.len() as u64,
        Payload::Change(change) if change.changes.is_empty() => 0,
        Payload::Change(_) => change_bytes(payload),
    }
}

#[cold]
fn change_bytes(change: &Payload) -> u64 {
    let entry = almadia::Entry {
        id: almadia::LogId::ZERO,
        payload: change.clone(),
        context: Bytes::new(),
    };
    convert::entry(&entry).data.len() as u64
}

impl<T: Storage> Raft<T> {
    /// Does the same as [`propose`](Self::propose) for a command, but is faster on a leader without
    /// a limit.
    #[inline]
    pub(crate) fn propose_data(
        &mut self,
        context: impl Into<Bytes>,
        data: impl Into<Bytes>,
    ) -> Result<()> {
        if self.proposals.max_bytes != NO_LIMIT
            || self.raft_log.node.role() != RoleKind::Leader
            || self.lead_transferee.is_some()
            || self.shown.transferee.is_some()
        {
            return self.propose(context.into(), Payload::Data(data.into()));
        }
        let appended = self.peek(|node| node.propose_any(context.into(), data.into()).is_ok());
        if appended {
            Ok(())
        } else {
            Err(Error::ProposalDropped)
        }
    }

    pub(crate) fn propose(&mut self, context: Bytes, payload: Payload) -> Result<()> {
        if self.check_room(size_bytes(&payload)).is_err() && self.drops(&payload) {
            return Err(Error::ProposalDropped);
        }
        self.accept((context, payload))
    }

    /// Returns whether this leader drops a proposal for which it has no room.
    ///
    /// A membership change that becomes an empty entry needs no room. Any other one counts as
    /// pending, although it is dropped.
    #[cold]
    fn drops(&mut self, payload: &Payload) -> bool {
        let Payload::Change(change) = payload else {
            return true;
        };
        self.adopt_fields();
        if self.lead_transferee.is_some() {
            return true;
        }
        let is_accepted = self.accepts_change(change);
        if is_accepted {
            self.lead.changes_from = self.raft_log.last_index() + 1;
            self.refresh();
        }
        is_accepted
    }

    /// Accepts all of these proposals, or returns an error and accepts none of them.
    pub(crate) fn propose_all(&mut self, proposals: Vec<Proposed>) -> Result<()> {
        if proposals.is_empty() {
            return Err(Error::other(
                "the message must contain a proposal, but contains none",
            ));
        }
        self.check_room(proposals.iter().map(|it| size_bytes(&it.1)).sum())?;
        proposals.into_iter().try_for_each(|it| self.accept(it))
    }

    /// Returns the size of the data of the uncommitted commands of this leader, in bytes. Returns 0
    /// unless [`Config::max_uncommitted_size`](crate::Config::max_uncommitted_size) is set.
    #[must_use]
    pub fn uncommitted_size(&self) -> usize {
        let node = &self.raft_log.node;
        let is_current =
            node.role() == RoleKind::Leader && node.current_term() == self.proposals.term;
        if is_current {
            self.proposals.bytes as usize
        } else {
            0
        }
    }

    /// One proposal always fits, and so do proposals without data.
    #[inline]
    fn check_room(&self, bytes: u64) -> Result<()> {
        if self.proposals.max_bytes == NO_LIMIT {
            return Ok(());
        }
        let used = self.uncommitted_size() as u64;
        match bytes == 0 || used == 0 || used + bytes <= self.proposals.max_bytes {
            true => Ok(()),
            false => Err(Error::ProposalDropped),
        }
    }

    /// Makes room for further proposals, because the application receives these committed entries
    /// now.
    #[inline]
    pub(crate) fn note_committed(&mut self, runs: &[Entries]) {
        if self.proposals.bytes > 0 {
            let own = runs
                .iter()
                .flatten()
                .filter(|it| it.id.term == self.proposals.term);
            let bytes = own.map(|it| size_bytes(&it.payload)).sum();
            self.proposals.bytes = self.proposals.bytes.saturating_sub(bytes);
        }
    }

    #[inline]
    fn accept(&mut self, proposed: Proposed) -> Result<()> {
        self.adopt_fields();
        if self.raft_log.node.role() == RoleKind::Leader {
            return self.append(proposed);
        }
        if self.elections.has_claim || self.state == StateRole::Leader {
            // The application has checked a change against members that it is about to replace.
            let is_early = matches!(proposed.1, Payload::Change(_)) && self.has_unapplied_change();
            let empty = (Bytes::new(), Payload::Data(Bytes::new()));
            self.proposals
                .queue
                .push(if is_early { empty } else { proposed });
            self.continue_election();
            return Ok(());
        }
        let leader = NodeId::new(self.leader_id).filter(|it| it.get() != self.id);
        self.forward(leader.ok_or(Error::ProposalDropped)?, proposed)
    }

    /// Passes the queued proposals to the leader, if there is one now.
    pub(super) fn release_queue(&mut self) {
        let Some(leader) = self.raft_log.node.leader() else {
            return;
        };
        for proposed in std::mem::take(&mut self.proposals.queue) {
            // A new leader has no reason to refuse it. A node that may not forward it loses it,
            // like a replaced leader.
            drop(match leader.get() == self.id {
                true => self.append(proposed),
                false => self.forward(leader, proposed),
            });
        }
    }

    /// Appends a command or a membership change to the log. This node must be the leader.
    #[inline]
    fn append(&mut self, (context, payload): Proposed) -> Result<()> {
        let mut bytes = size_bytes(&payload);
        let appended = match payload {
            Payload::Data(data) => self.peek(|node| node.propose_any(context, data)),
            Payload::Change(change) => match self.accepts_change(&change) {
                true => self.call(|node| node.propose_conf_change(context, (*change).clone())),
                false => {
                    bytes = 0;
                    self.peek(|node| node.propose_any(Bytes::new(), Bytes::new()))
                }
            },
        };
        let term = appended.map_err(|_| Error::ProposalDropped)?.term;
        if self.proposals.max_bytes != NO_LIMIT {
            self.proposals.bytes = self.uncommitted_size() as u64 + bytes;
            self.proposals.term = term;
        }
        Ok(())
    }

    fn accepts_change(&mut self, change: &MembershipChange) -> bool {
        self.reject_late_changes();
        let node = &self.raft_log.node;
        !node.has_pending_conf_change()
            && self.lead.changes_from <= self.raft_log.applied
            && node.membership().is_joint() == change.changes.is_empty()
    }

    fn forward(&mut self, leader: NodeId, (context, payload): Proposed) -> Result<()> {
        if !self.proposals.forwards {
            return Err(Error::ProposalDropped);
        }
        let proposal = Proposal { payload, context };
        let message = almadia::Message {
            to: leader,
            from: self.raft_log.node.id(),
            term: Term::ZERO,
            body: Body::Propose(vec![proposal]),
        };
        self.send(convert::message(message));
        Ok(())
    }
}
