//! Transfers of leadership (Thesis 3.10): on request, or because the leader has lost its vote
//! (Thesis 4.2.2) or its state.
//!
//! Decides when the successor can take over and when a transfer has failed, and reports the result.
//! Does not know how a node wins an election.
//!
//! A leader steps down when it sends TimeoutNow, for two reasons. First, TimeoutNow can arrive
//! late. If the leader continued to lead until then, the successor would interrupt it with an
//! election. Second, the leader must give up its lease, because the other nodes ignore leases when
//! they vote for the successor.
//!
//! With `Config::lead_until_replaced`, a leader that still has its vote continues to lead instead.
//! It accepts the risk of an interruption, and gives up its lease for the rest of its term.

use alloc::boxed::Box;

use super::Next;
use super::core::Core;
use super::leader::Leader;
use super::replication::send_heartbeat;
use crate::error::{TransferError, TransferFailure, TransferOutcome};
use crate::event::Event;
use crate::message::{Body, Token};
use crate::progress::Progress;
use crate::storage::{Storage, StorageError};
use crate::types::{NodeId, Term};

/// The leader's side of a transfer. The leader rejects proposals until the transfer ends.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Transfer {
    pub(super) target: Target,
    elapsed: u32,
    /// Whether the leader has sent TimeoutNow to the target.
    is_handed_over: bool,
    /// Whether an earlier search for a successor in this term has timed out.
    is_repeated: bool,
}

impl Transfer {
    fn to(target: Target) -> Box<Self> {
        Box::new(Self {
            target,
            elapsed: 0,
            is_handed_over: false,
            is_repeated: false,
        })
    }
}

/// The node that a leader has chosen as its successor.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Target {
    /// The voter that was requested as the next leader.
    Node(NodeId),
    /// A voter that has the whole log. The leader looks for such a voter when it has lost
    /// its own vote or its state.
    MostCaughtUp,
}

/// The transfer that was requested on this node, if its result is not known yet. The role of the
/// node may have changed since the request.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Transfers {
    /// Boxed, because a node rarely has one.
    awaited: Option<Box<Awaited>>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Awaited {
    transferee: NodeId,
    /// The term in which the transfer was requested. The transfer ends when a later term has a
    /// leader.
    term: Term,
    ticks_left: u32,
}

impl Transfers {
    /// Notes a new transfer. If it replaces an earlier transfer, returns the result of the earlier
    /// one.
    fn expect(
        &mut self,
        transferee: NodeId,
        term: Term,
        ticks_left: u32,
    ) -> Option<TransferOutcome> {
        let earlier = self.awaited.as_ref();
        if earlier.is_some_and(|it| it.transferee == transferee && it.term == term) {
            return None;
        }
        let earlier = self.awaited.replace(Box::new(Awaited {
            transferee,
            term,
            ticks_left,
        }));
        earlier.map(|earlier| TransferOutcome {
            transferee: earlier.transferee,
            result: Err(TransferFailure::Superseded),
        })
    }

    /// Notes that the transfer to `transferee` has ended. Returns its result if the transfer was
    /// requested on this node.
    fn end(
        &mut self,
        transferee: NodeId,
        result: Result<(), TransferFailure>,
    ) -> Option<TransferOutcome> {
        self.awaited
            .take_if(|awaited| awaited.transferee == transferee)?;
        Some(TransferOutcome { transferee, result })
    }

    /// Notes that `leader` leads in `term`. If this ends a transfer that was requested on this
    /// node, returns its result.
    fn leader_found(&mut self, leader: NodeId, term: Term) -> Option<TransferOutcome> {
        let awaited = self.awaited.take_if(|awaited| term > awaited.term)?;
        let transferee = awaited.transferee;
        let result = if leader == transferee {
            Ok(())
        } else {
            Err(TransferFailure::OtherLeader(leader))
        };
        Some(TransferOutcome { transferee, result })
    }

    /// Advances the clock by one tick. Returns the result of a transfer that has timed out.
    pub(super) fn tick(&mut self) -> Option<TransferOutcome> {
        let awaited = self.awaited.as_mut()?;
        awaited.ticks_left = awaited.ticks_left.saturating_sub(1);
        let timed_out = self.awaited.take_if(|awaited| awaited.ticks_left == 0)?;
        Some(TransferOutcome {
            transferee: timed_out.transferee,
            result: Err(TransferFailure::TimedOut),
        })
    }

    /// Returns the number of ticks until the transfer times out, if there is one.
    pub(super) fn ticks_until_action(&self) -> Option<u32> {
        self.awaited.as_ref().map(|awaited| awaited.ticks_left)
    }

    pub(super) const fn are_awaited(&self) -> bool {
        self.awaited.is_some()
    }

    /// Advances the clock by `ticks`. The node must have no work during this time.
    pub(super) fn skip(&mut self, ticks: u32) {
        if let Some(awaited) = &mut self.awaited {
            awaited.ticks_left -= ticks;
        }
    }
}

impl<S: Storage> Core<S> {
    /// Returns whether this node can lead for longer than it takes to find a successor.
    fn is_fit_to_lead(&self) -> bool {
        self.membership.is_voter(self.id()) && !self.unapplied.awaits_new_state()
    }

    /// Notes a transfer that was requested on this node. The node must report its result.
    ///
    /// The result is known when the group has a new leader. The old leader can take up to one
    /// election timeout to hand over the leadership. If the successor then does not win the
    /// election, another node becomes the leader after one or two more election timeouts. So this
    /// node waits for three times the longest election timeout before it reports a failure.
    pub(super) fn await_transfer(&mut self, transferee: NodeId) {
        let ticks = self.config.max_election_timeout_ticks.saturating_mul(3);
        let outcome = self.transfers.expect(transferee, self.current_term, ticks);
        self.queue_transfer_outcome(outcome);
    }

    /// Notes the leader of the current term. If this ends a transfer, reports the result.
    pub(super) fn settle_transfer(&mut self, leader: NodeId) {
        let outcome = self.transfers.leader_found(leader, self.current_term);
        self.queue_transfer_outcome(outcome);
    }

    /// Reports the result of a transfer, if it was requested on this node.
    fn end_transfer(&mut self, transferee: NodeId, result: Result<(), TransferFailure>) {
        let outcome = self.transfers.end(transferee, result);
        self.queue_transfer_outcome(outcome);
    }

    pub(super) fn queue_transfer_outcome(&mut self, outcome: Option<TransferOutcome>) {
        if let Some(outcome) = outcome {
            self.next_ready().transfer_outcomes.push(outcome);
        }
    }
}

impl Leader {
    pub(super) fn transferee(&self) -> Option<NodeId> {
        match self.transfer.as_ref()?.target {
            Target::Node(transferee) => Some(transferee),
            Target::MostCaughtUp => None,
        }
    }

    fn is_handed_over(&self) -> bool {
        self.transfer.as_ref().is_some_and(|it| it.is_handed_over)
    }

    pub(super) fn start_transfer<S: Storage>(
        &mut self,
        core: &mut Core<S>,
        transferee: NodeId,
    ) -> Result<(), TransferError> {
        if transferee == core.id() {
            return Err(TransferError::AlreadyLeader(transferee));
        }
        if !core.membership.is_voter(transferee) {
            return Err(TransferError::NotAVoter(transferee));
        }
        if core.is_witness(transferee) {
            return Err(TransferError::Witness(transferee));
        }
        match self.transfer.as_ref().map(|transfer| transfer.target) {
            Some(Target::MostCaughtUp) => return Err(TransferError::Removed),
            Some(Target::Node(earlier)) if earlier == transferee => return Ok(()),
            Some(Target::Node(earlier)) if self.is_handed_over() => {
                return Err(TransferError::TakingOver(earlier));
            }
            Some(Target::Node(earlier)) => {
                let superseded = Err(TransferFailure::Superseded);
                core.end_transfer(earlier, superseded);
            }
            None => {}
        }
        self.transfer = Some(Transfer::to(Target::Node(transferee)));
        Ok(())
    }

    /// Ends a requested transfer. Returns whether there was one. A leader without a vote then looks
    /// for any successor.
    pub(super) fn cancel_transfer<S: Storage>(&mut self, core: &mut Core<S>) -> bool {
        let Some(transferee) = self.transferee() else {
            return false;
        };
        self.transfer = None;
        core.end_transfer(transferee, Err(TransferFailure::Cancelled));
        self.adapt_transfer(core);
        self.leave_joint_if_due(core);
        true
    }

    /// Adapts the transfer to a new membership. If the successor can no longer lead, ends the
    /// transfer. If this leader has lost its vote or its state, starts to look for a successor.
    pub(super) fn adapt_transfer<S: Storage>(&mut self, core: &mut Core<S>) {
        if let Some(Target::Node(transferee)) = self.transfer.as_ref().map(|it| it.target) {
            if !core.membership.is_voter(transferee) || core.is_witness(transferee) {
                self.transfer = None;
                let failure = Err(TransferFailure::NotAVoter);
                core.end_transfer(transferee, failure);
            }
        }
        if !core.is_fit_to_lead() && self.transfer.is_none() {
            self.transfer = Some(Transfer::to(Target::MostCaughtUp));
        }
    }

    /// Hands the leadership over if the successor has the whole log (Thesis 3.10). First sends all
    /// messages that are due, and then TimeoutNow.
    ///
    /// The successor must know the current commit index, because a committed membership change may
    /// have removed the vote of this leader. A successor that does not know that the change is
    /// committed would wait for this vote. So the leader sends a heartbeat with the commit index
    /// before TimeoutNow, unless an earlier message has contained this index.
    pub(super) fn hand_over_if_ready<S: Storage>(
        &mut self,
        core: &mut Core<S>,
    ) -> Result<Next, StorageError> {
        let Some(target) = self.transfer.as_ref().map(|transfer| transfer.target) else {
            return Ok(Next::Stay);
        };
        let stays = core.config.lead_until_replaced && core.is_fit_to_lead();
        if self.is_handed_over() {
            return Ok(if stays { Next::Stay } else { Next::StepDown });
        }
        // A successor may not reach a quorum. If this node then wins again and hands over at once,
        // the other voters never get its log. So it first tries to commit its own entry.
        let is_first_search = self.transfer.as_ref().is_some_and(|it| !it.is_repeated);
        if core.unapplied.awaits_new_state() && is_first_search && !self.has_committed_in_term(core)
        {
            return Ok(Next::Stay);
        }
        let last_index = core.log.last_index();
        let mut successors = self
            .peers
            .iter()
            .filter(|(_, progress)| progress.match_index == last_index)
            .map(|&(peer, _)| peer)
            .filter(|&peer| match target {
                Target::Node(transferee) => peer == transferee,
                Target::MostCaughtUp => core.membership.is_voter(peer) && !core.is_witness(peer),
            });
        let successor = match core.unapplied.awaits_new_state() {
            // This node can lead again, and must then not repeat a choice that has failed.
            true => successors.max_by_key(|peer| core.draw(peer.get())),
            false => successors.next(),
        };
        let Some(successor) = successor else {
            return Ok(Next::Stay);
        };
        self.replicate(core)?;
        let lacks_commit = |it: &&Progress| it.commit_sent < core.log.commit_index();
        if let Some(progress) = self.progress(successor).filter(lacks_commit) {
            send_heartbeat(core, successor, progress, &Token::None);
        }
        core.send(successor, || Body::TimeoutNow);
        core.emit(&Event::HandedOver { successor });
        if let Some(transfer) = self.transfer.as_mut().filter(|_| stays) {
            transfer.is_handed_over = true;
            self.rounds.give_up_lease();
            return Ok(Next::Stay);
        }
        Ok(Next::StepDown)
    }

    /// Ends a transfer that has not succeeded within an election timeout (Thesis 3.10). If the
    /// leader has also lost its own vote, it steps down without a successor.
    pub(super) fn tick_transfer<S: Storage>(
        &mut self,
        core: &mut Core<S>,
    ) -> Result<Next, StorageError> {
        let Some(transfer) = &mut self.transfer else {
            return Ok(Next::Stay);
        };
        transfer.elapsed += 1;
        if transfer.elapsed < core.config.election_timeout_ticks {
            return Ok(Next::Stay);
        }
        let target = transfer.target;
        self.transfer = None;
        if let Target::Node(transferee) = target {
            let timed_out = Err(TransferFailure::TimedOut);
            core.end_transfer(transferee, timed_out);
        }
        if !core.membership.is_voter(core.id()) {
            return Ok(Next::StepDown);
        }
        // A leader without a state may have the only electable log, so it looks again.
        if core.unapplied.awaits_new_state() {
            let search = self.transfer.insert(Transfer::to(Target::MostCaughtUp));
            search.is_repeated = true;
            return self.hand_over_if_ready(core);
        }
        self.leave_joint_if_due(core);
        Ok(Next::Stay)
    }

    /// Returns the number of ticks until the leader gives up the transfer, if there is one.
    pub(super) fn ticks_until_transfer_fails<S: Storage>(&self, core: &Core<S>) -> Option<u32> {
        let transfer = self.transfer.as_ref()?;
        Some(core.config.election_timeout_ticks - transfer.elapsed)
    }

    pub(super) fn skip_transfer(&mut self, ticks: u32) {
        if let Some(transfer) = &mut self.transfer {
            transfer.elapsed += ticks;
        }
    }
}
