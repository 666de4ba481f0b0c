//! One running node: either the core of almadia or raft-rs 0.7.
//!
//! Owns the common interface of both implementations. If raft-rs does not support a call, the call
//! has no effect or returns a neutral result. Must not know the purpose of the calls. The run loop
//! is in `cluster/drive.rs`.

use std::num::NonZeroU64;

use almadia::{
    Bytes, ConfState, Duties, LogId, LogIndex, Membership, MembershipChange, Message, NodeId,
    Proposal, Purpose, RoleKind, SnapshotStatus, StorageError, Term, Window,
};

use crate::action::Steering;
use crate::disk::Write;
use crate::embedder::Store;
use crate::output::{Batch, Refusal};
#[cfg(feature = "raft-rs")]
use crate::raft_rs::RaftRs;
use crate::recorder::Recorded;
use crate::trace::Look;
use crate::unreliable::Unreliable;

/// A node of either implementation.
#[derive(Debug)]
pub(crate) enum Node<S: Store> {
    Almadia(Box<Recorded<Unreliable<S>>>),
    #[cfg(feature = "raft-rs")]
    RaftRs(Box<RaftRs<S>>),
}

/// Makes the same call on a node of either implementation.
macro_rules! on {
    ($self:expr, $node:ident => $call:expr) => {
        on!($self, $node => $call, $node => $call)
    };
    ($self:expr, $almadia:ident => $call:expr, $raft_rs:ident => $other:expr) => {
        match $self {
            Node::Almadia($almadia) => $call,
            #[cfg(feature = "raft-rs")]
            Node::RaftRs($raft_rs) => $other,
        }
    };
}

fn text<T>(result: Result<T, impl ToString>) -> Result<T, String> {
    result.map_err(|error| error.to_string())
}

// --- Inputs ---

impl<S: Store> Node<S> {
    pub(crate) fn tick(&mut self) -> Result<(), String> {
        on!(self, node => text(node.tick()), node => {
            node.tick();
            Ok(())
        })
    }

    /// Advances the clock by `ticks` in one call. Returns the result of the call, and whether
    /// `ticks` separate calls of `tick` would have the same effect. To find this out, first makes
    /// the separate calls on a clone of the node. The clone reports its events to the observer of
    /// the real node. So this method then calls `forget`, which must discard these events.
    pub(crate) fn tick_many(
        &mut self,
        ticks: u32,
        forget: impl FnOnce(),
    ) -> (Result<(), String>, bool) {
        match self {
            Self::Almadia(node) => {
                let mut twin = (***node).clone();
                let twin_result = (0..ticks).try_for_each(|_| twin.tick_in_full());
                forget();
                let result = node.tick_many(ticks);
                let is_same = ***node == twin && result == twin_result;
                (text(result), is_same)
            }
            // raft-rs does not have this call, and its nodes cannot be cloned.
            #[cfg(feature = "raft-rs")]
            Self::RaftRs(node) => {
                (0..ticks).for_each(|_| node.tick());
                (Ok(()), true)
            }
        }
    }

    pub(crate) fn step(&mut self, message: Message) -> Result<(), Refusal> {
        let (kind, from) = (message.body.kind(), message.from);
        let result = on!(
            self,
            node => node.step(message).map_err(|error| Refusal::of(kind, error)),
            node => node.step(&message)
        );
        result.map_err(|refusal| {
            let is_stranger = !self.membership().contains(from);
            let is_expected = refusal.is_expected && (is_stranger || !refusal.is_for_strangers);
            Refusal {
                is_expected,
                ..refusal
            }
        })
    }

    pub(crate) fn propose(
        &mut self,
        context: impl Into<Bytes>,
        data: impl Into<Bytes>,
    ) -> Option<LogId> {
        on!(self, node => node.propose(context, data).ok(), node => {
            node.propose(&context.into(), &data.into())
        })
    }

    /// Returns whether the implementation itself forwards proposals from a follower to its leader.
    /// This is true for raft-rs. With almadia, the embedder forwards them.
    pub(crate) const fn forwards(&self) -> bool {
        on!(self, _node => false, _node => true)
    }

    /// Makes a follower of raft-rs forward proposals to its leader. Has no effect on almadia.
    pub(crate) fn forward(&mut self, proposals: &[Proposal]) {
        let _ = proposals;
        on!(self, _node => {}, node => node.forward(proposals));
    }

    pub(crate) fn propose_conf_change(&mut self, change: &MembershipChange) -> Option<LogId> {
        on!(
            self,
            node => node.propose_conf_change("", change.clone()).ok(),
            node => node.propose_conf_change(change)
        )
    }

    /// Applies the membership change at `index` of the log. `before` is the membership before this
    /// change.
    pub(crate) fn apply_conf_change(
        &mut self,
        change: &MembershipChange,
        index: LogIndex,
        before: &ConfState,
    ) -> Result<ConfState, String> {
        let _ = (index, before);
        on!(
            self,
            node => text(node.apply_conf_change(change)).map(|it| it.conf_state().clone()),
            node => node.apply_conf_change(change, index, before)
        )
    }

    pub(crate) fn campaign(&mut self) -> bool {
        on!(self, node => node.campaign().is_ok(), node => node.campaign())
    }

    pub(crate) fn read_index(&mut self, context: Bytes) -> bool {
        on!(self, node => node.read_index(context).is_ok(), node => node.read_index(&context))
    }

    /// Requests a read that a lease may answer. In raft-rs, the configuration determines for all
    /// reads whether leases are used.
    pub(crate) fn lease_read(&mut self, context: Bytes) -> bool {
        on!(self, node => node.lease_read(context).is_ok(), node => node.read_index(&context))
    }

    pub(crate) fn transfer_leader(&mut self, transferee: NodeId) -> bool {
        on!(
            self,
            node => node.transfer_leader(transferee).is_ok(),
            node => node.transfer_leader(transferee)
        )
    }

    /// Overrides a decision of the node. Has no effect on raft-rs.
    pub(crate) fn steer(&mut self, steering: Steering) {
        on!(
            self,
            node => match steering {
                Steering::CampaignAs(kind) => drop(node.campaign_as(kind)),
                Steering::CancelTransfer => drop(node.cancel_transfer()),
                Steering::SetElectionClock(elapsed, timeout) => {
                    node.set_election_clock(elapsed, timeout);
                }
                Steering::SetElectionRules { pre_vote, check_quorum } => {
                    node.set_pre_vote(pre_vote);
                    node.set_check_quorum(check_quorum);
                }
                Steering::Probe(peer, next_index) => {
                    if let Some(peer) = NodeId::new(peer) {
                        node.probe(peer, LogIndex(next_index));
                    }
                }
                Steering::AllowMoreCommitted => node.allow_more_committed(),
            },
            _node => {}
        );
    }

    pub(crate) fn step_down(&mut self, terms: u64) {
        let term = Term(self.current_term().0 + terms);
        on!(self, node => node.step_down(term), _node => {});
    }

    /// Makes the node forget its leader. Has no effect on raft-rs, which does not have this call.
    pub(crate) fn forget_leader(&mut self) {
        on!(self, node => drop(node.forget_leader()), _node => {});
    }

    pub(crate) fn ping(&mut self) {
        on!(self, node => node.ping());
    }

    /// Requests a snapshot. A node of raft-rs always keeps its state meanwhile.
    pub(crate) fn request_snapshot(&mut self, keeps_state: bool) -> bool {
        on!(
            self,
            node => match keeps_state {
                true => node.request_snapshot_keeping_state().is_ok(),
                false => node.request_snapshot().is_ok(),
            },
            node => node.request_snapshot()
        )
    }

    pub(crate) fn on_entries_fetched(&mut self, purpose: Purpose) {
        on!(self, node => node.on_entries_fetched(purpose), node => node.on_entries_fetched());
    }

    /// Sets the window for a peer. Has no effect on raft-rs: it limits only the number of messages,
    /// and panics if the new limit is below the number of unacknowledged messages.
    pub(crate) fn set_window(&mut self, peer: NodeId, window: Option<Window>) {
        on!(self, node => drop(node.set_window(peer, window)), _node => {});
    }

    pub(crate) fn set_group_commit(&mut self, in_force: bool) {
        on!(self, node => node.set_group_commit(in_force));
    }

    pub(crate) fn assign_commit_group(&mut self, member: NodeId, group: Option<NonZeroU64>) {
        on!(self, node => node.assign_commit_group(member, group));
    }

    /// Marks a member as a witness. Has no effect on raft-rs, which does not support witnesses.
    pub(crate) fn set_witness(&mut self, witness: NodeId) {
        on!(self, node => node.set_witness(witness, true), _node => {});
    }

    pub(crate) fn set_priority(&mut self, priority: i64) {
        on!(self, node => node.set_priority(priority));
    }

    pub(crate) fn set_skip_commit_broadcast(&mut self, skip: bool) {
        on!(self, node => node.set_skip_commit_broadcast(skip));
    }

    pub(crate) fn report_unreachable(&mut self, peer: NodeId) {
        on!(self, node => node.report_unreachable(peer));
    }

    pub(crate) fn report_snapshot(&mut self, peer: NodeId, status: SnapshotStatus) {
        on!(self, node => node.report_snapshot(peer, status));
    }
}

// --- Output ---

impl<S: Store> Node<S> {
    pub(crate) fn has_ready(&self) -> bool {
        on!(self, node => node.has_ready())
    }

    pub(crate) fn ready(&mut self) -> Result<Option<Batch>, String> {
        on!(self, node => text(node.ready()).map(|ready| ready.map(Batch::from)), node => node.ready())
    }

    /// Does all pending work of the node. raft-rs does not have this call.
    pub(crate) fn drive(&mut self, duties: &mut impl Duties<Unreliable<S>>) -> Result<(), String> {
        let _ = &duties;
        on!(self, node => text(node.drive(duties)), _node => Ok(()))
    }

    /// Makes a durable write readable in the node's storage. Has no effect on raft-rs: there, the
    /// storage already contains the write, because it must be readable as soon as the node has
    /// returned it.
    pub(crate) fn make_readable(&mut self, write: &Write) -> Result<(), String> {
        on!(self, node => {
            let store = node.storage_mut().inner_mut();
            let result = write.write_log(store);
            if let Some(hard_state) = write.hard_state {
                store.set_hard_state(hard_state);
            }
            text(result)
        }, _node => Ok(()))
    }

    pub(crate) fn advance(&mut self, batch: Batch) -> Result<(), String> {
        on!(
            self,
            node => batch.ready.map_or(Ok(()), |ready| text(node.advance(ready))),
            node => {
                node.persisted(batch.number);
                batch.applies_to.into_iter().for_each(|index| node.applied(index));
                Ok(())
            }
        )
    }

    pub(crate) fn persisted(&mut self, number: u64) -> Result<(), String> {
        on!(self, node => text(node.persisted(number)), node => {
            node.persisted(number);
            Ok(())
        })
    }

    pub(crate) fn applied(&mut self, index: LogIndex) -> Result<(), String> {
        on!(self, node => text(node.applied(index)), node => {
            node.applied(index);
            Ok(())
        })
    }
}

// --- Questions ---

impl<S: Store> Node<S> {
    /// Returns the node, or `None` if it is a node of raft-rs.
    pub(crate) fn as_almadia(&self) -> Option<&Recorded<Unreliable<S>>> {
        on!(self, node => Some(&**node), _node => None)
    }

    /// Returns a mutable reference to the node, or `None` if it is a node of raft-rs.
    pub(crate) fn as_almadia_mut(&mut self) -> Option<&mut Recorded<Unreliable<S>>> {
        on!(self, node => Some(&mut **node), _node => None)
    }

    /// Returns the node by value, or `None` if it is a node of raft-rs.
    pub(crate) fn into_almadia(self) -> Option<Recorded<Unreliable<S>>> {
        on!(self, node => Some(*node), _node => None)
    }

    pub(crate) fn id(&self) -> NodeId {
        on!(self, node => node.id())
    }

    pub(crate) fn role(&self) -> RoleKind {
        on!(self, node => node.role())
    }

    pub(crate) fn leader(&self) -> Option<NodeId> {
        on!(self, node => node.leader())
    }

    pub(crate) fn current_term(&self) -> Term {
        on!(self, node => node.current_term())
    }

    pub(crate) fn commit_index(&self) -> LogIndex {
        on!(self, node => node.commit_index())
    }

    pub(crate) fn last_applied(&self) -> LogIndex {
        on!(self, node => node.last_applied())
    }

    pub(crate) fn last_log(&self) -> LogId {
        on!(self, node => node.last_log())
    }

    pub(crate) fn membership(&self) -> &Membership {
        on!(self, node => node.membership())
    }

    /// Returns the part of the node's state that a trace shows.
    pub(crate) fn look(&self) -> Look {
        on!(self, node => Look::from(&node.basic_status()), node => node.look())
    }

    /// Returns the complete state as text.
    pub(crate) fn description(&self) -> String {
        on!(self, node => format!("{:?}", node.status()), node => format!("{node:?}"))
    }

    /// Returns the number of transfers that have ended, but whose results the node has not reported
    /// yet. Returns 0 for raft-rs, which never reports such results.
    pub(crate) fn untold_transfers(&self) -> usize {
        on!(self, node => {
            let untold = (***node).clone().ready().ok().flatten();
            untold.map_or(0, |ready| ready.transfer_outcomes.len())
        }, _node => 0)
    }

    /// Returns whether the node has halted because its storage could not be read.
    pub(crate) fn has_halted(&self) -> bool {
        let halted = on!(self, node => node.halted(), _node => None);
        halted.is_some_and(|halted| matches!(halted.error, StorageError::Other(_)))
    }

    /// Returns whether the node has halted because of a mistake of its run loop.
    pub(crate) fn blames_run_loop(&self) -> bool {
        let halted = self.as_almadia().and_then(|node| node.halted());
        halted.is_some_and(|halted| matches!(halted.error, StorageError::RunLoop(_)))
    }

    /// Returns the last index up to which the log may be compacted. An almadia node sets no limit.
    /// A raft-rs node needs all entries that it considers unapplied, because it reads them again
    /// before it becomes a candidate.
    pub(crate) fn compacts_to(&self) -> LogIndex {
        on!(self, _node => LogIndex::MAX, node => node.last_applied())
    }

    pub(crate) fn storage(&self) -> &Unreliable<S> {
        on!(self, node => node.storage())
    }

    pub(crate) fn store_mut(&mut self) -> &mut S {
        on!(self, node => node.storage_mut().inner_mut())
    }
}
