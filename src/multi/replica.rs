//! One running replica.
//!
//! Owns its data, and how it applies entries and ends calls.

use alloc::vec::Vec;

use super::Shared;
use super::engine::{Engine, Failure};
use super::ids::{GroupId, MachineId};
use super::parcel::{Signal, SignalKind};
use super::sleep::Sleep;
use super::snapshots::WithSnapshot;
use crate::applied::Applied;
use crate::entry::{Entry, Payload};
use crate::error::{ChangeError, Halted};
use crate::membership::MembershipChange;
use crate::raw_node::RawNode;
use crate::replies::{Outcome, Replies};
use crate::storage::{Storage, StorageError};
use crate::types::{LogIndex, NodeId, Term};

pub(super) struct Replica<C, S> {
    pub(super) group: GroupId,
    /// The position of the engine. It is zero while the replica is empty.
    pub(super) applied: Applied,
    pub(super) replies: Replies<C>,
    pub(super) sleep: Sleep,
    /// The term in which the node has led at the end of its last work, or zero.
    pub(super) led_term: Term,
    /// No applied membership change is after this index.
    pub(super) changed_at: LogIndex,
    /// Whether it is in `Shared::touched`.
    pub(super) is_touched: bool,
    pub(super) node: RawNode<WithSnapshot<S>>,
}

/// Turns an error of the engine into the reason why a replica stops.
pub(super) fn halt(error: StorageError) -> Halted {
    Halted { error }
}

impl<C, S: Storage> Replica<C, S> {
    pub(super) fn new(group: GroupId, node: RawNode<WithSnapshot<S>>, applied: Applied) -> Self {
        Self {
            group,
            changed_at: applied.index(),
            applied,
            replies: Replies::new(),
            sleep: Sleep::new(node.current_term()),
            led_term: Term::ZERO,
            is_touched: false,
            node,
        }
    }

    pub(super) fn has_state(&self) -> bool {
        self.applied.index() > LogIndex::ZERO
    }

    pub(super) fn is_leader(&self) -> bool {
        self.node.leader() == Some(self.node.id())
    }

    /// Returns the other members.
    pub(super) fn peers(&self) -> Vec<NodeId> {
        let mut members = self.node.membership().members();
        members.retain(|&it| it != self.node.id());
        members
    }

    /// Returns the member on a machine.
    pub(super) fn member_on(&self, machine: MachineId) -> Option<NodeId> {
        self.node
            .membership()
            .iter()
            .find(|&it| MachineId::of(it) == machine)
    }

    /// Returns the machine of the leader, unless that is down.
    pub(super) fn live_leader<E: Engine>(&self, shared: &Shared<E>) -> Option<MachineId> {
        let leader = self.node.leader().map(MachineId::of);
        leader.filter(|&it| shared.links.is_up(it))
    }

    pub(super) fn signal<E: Engine>(
        &self,
        to: NodeId,
        term: Term,
        kind: SignalKind,
        shared: &mut Shared<E>,
    ) {
        let from = self.node.id();
        shared.links.signal(
            self.group,
            Signal {
                from,
                to,
                term,
                kind,
            },
        );
    }

    /// Watches the machines of all members.
    pub(super) fn watch_members<E: Engine>(&self, shared: &mut Shared<E>) {
        self.node
            .membership()
            .iter()
            .for_each(|it| shared.links.watch(it));
    }

    /// Moves the position to the next entry. Returns the caller that has proposed it, and ends the
    /// proposals that it has replaced.
    pub(super) fn advance<E: Engine<Caller = C>>(
        &mut self,
        entry: &Entry,
        engine: &mut E,
    ) -> Result<Option<C>, Halted> {
        self.applied.advance(entry).map_err(halt)?;
        let mut own = None;
        for (caller, outcome) in self.replies.applied(entry.id) {
            match outcome {
                Outcome::Applied => own = Some(caller),
                Outcome::Dropped => engine.finish(caller, Err(Failure::Dropped)),
                Outcome::Unknown => engine.finish(caller, Err(Failure::Unknown)),
            }
        }
        Ok(own)
    }

    /// Applies an entry that is no split.
    pub(super) fn apply<E: Engine<Caller = C>>(
        &mut self,
        entry: &Entry,
        shared: &mut Shared<E>,
    ) -> Result<(), Halted> {
        let command = match &entry.payload {
            Payload::Data(data) => Some(data).filter(|it| !it.is_empty()),
            Payload::Change(change) => {
                self.change_members(entry.index(), change, shared)?;
                None
            }
        };
        let caller = self.advance(entry, &mut shared.engine)?;
        let applied = shared
            .engine
            .apply(self.group, command, &self.applied, caller);
        applied.map_err(halt)
    }

    fn change_members<E: Engine<Caller = C>>(
        &mut self,
        index: LogIndex,
        change: &MembershipChange,
        shared: &mut Shared<E>,
    ) -> Result<(), Halted> {
        let before = self.peers();
        // After any other error, the change is impossible on all nodes, and has no effect.
        if let Err(ChangeError::Halted(halted)) = self.node.apply_conf_change(change) {
            return Err(halted);
        }
        self.changed_at = index;
        self.watch_members(shared);
        if self.led_term > Term::ZERO {
            // A removed follower would sleep forever, because its leader has not failed.
            for removed in before
                .into_iter()
                .filter(|&it| !self.node.membership().contains(it))
            {
                self.signal(removed, self.led_term, SignalKind::Resigned, shared);
            }
            self.wake(shared);
        }
        Ok(())
    }

    /// Ends all calls, because this replica will not learn their outcomes.
    pub(super) fn give_up_calls<E: Engine<Caller = C>>(&mut self, shared: &mut Shared<E>) {
        let (proposals, reads) = self.replies.close();
        proposals.for_each(|it| shared.engine.finish(it, Err(Failure::Unknown)));
        reads.for_each(|it| shared.engine.finish(it, Err(Failure::Dropped)));
    }

    /// Tells the followers that this node no longer leads, because they may sleep.
    pub(super) fn resign<E: Engine<Caller = C>>(&mut self, shared: &mut Shared<E>) {
        let term = core::mem::take(&mut self.led_term);
        if term > Term::ZERO {
            for peer in self.peers() {
                self.signal(peer, term, SignalKind::Resigned, shared);
            }
            self.node.storage_mut().snapshot = None;
            self.end_move(shared);
        }
    }
}
