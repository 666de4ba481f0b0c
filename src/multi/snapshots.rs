//! The way of a snapshot from the engine of a leader to that of another machine.
//!
//! Owns the snapshots that wait for the engine's decision, and the timeouts of their senders.
//!
//! Invariant: between the admission of a snapshot and its restore, the engine admits no other one.
//! So it has to compare a range only with those that it stores. If a replica stops before it has
//! restored its first state, only the replicas that have a state get snapshots: they gain no keys.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::mem::take;

use super::engine::{Admission, Engine, Failure};
use super::ids::{GroupId, MachineId};
use super::log::{Phase, SharedLog};
use super::output::refused;
use super::parcel::SignalKind;
use super::replica::{Replica, halt};
use super::{Groups, Shared};
use crate::entry::{Entries, Snapshot};
use crate::error::Halted;
use crate::membership::ConfState;
use crate::message::{Body, Message};
use crate::progress::ProgressState;
use crate::raw_node::SnapshotStatus;
use crate::replies::Outcome;
use crate::storage::{Acknowledged, EntriesRequest, InitialState, Storage, StorageError};
use crate::types::{LogIndex, NodeId, Term};

/// The [`Storage`] of a node in a set: its log, and the snapshot that it is about to send.
#[derive(Debug)]
pub struct WithSnapshot<S> {
    log: S,
    pub(super) snapshot: Option<Box<Snapshot>>,
}

impl<S> WithSnapshot<S> {
    pub(super) const fn new(log: S) -> Self {
        Self {
            log,
            snapshot: None,
        }
    }
}

impl<S: Storage> Storage for WithSnapshot<S> {
    fn initial_state(&self) -> Result<InitialState, StorageError> {
        Ok(InitialState {
            // The engine has the members.
            conf_state: ConfState::default(),
            ..self.log.initial_state()?
        })
    }

    fn entries(&self, request: &EntriesRequest) -> Result<Entries, StorageError> {
        self.log.entries(request)
    }

    fn term(&self, index: LogIndex) -> Result<Term, StorageError> {
        self.log.term(index)
    }

    fn first_index(&self) -> Result<LogIndex, StorageError> {
        self.log.first_index()
    }

    fn last_index(&self) -> Result<LogIndex, StorageError> {
        self.log.last_index()
    }

    fn snapshot(&self, request_index: LogIndex, _: NodeId) -> Result<Snapshot, StorageError> {
        let snapshot = self
            .snapshot
            .as_deref()
            .filter(|it| it.last_included.index >= request_index);
        snapshot
            .cloned()
            .ok_or(StorageError::TemporarilyUnavailable)
    }

    fn acknowledged(&self, acknowledged: &Acknowledged) -> Result<(), StorageError> {
        self.log.acknowledged(acknowledged)
    }
}

/// The snapshots on their way to and from this set.
#[derive(Default)]
pub(super) struct Transfers {
    /// The latest snapshot for each replica that the engine has not accepted yet.
    offers: BTreeMap<GroupId, Message>,
    /// The group whose accepted snapshot is not restored yet.
    restoring: Option<GroupId>,
    /// The stopped replicas without a state whose logs begin with a snapshot. The next start has
    /// to restore it, but the engine does not know its range.
    pub(super) unrestored: BTreeSet<GroupId>,
    /// Whether an offer has waited for a restore.
    has_blocked: bool,
    /// The tick of the last sign that a peer deals with the snapshot of a leader here.
    sent: BTreeMap<(GroupId, NodeId), u64>,
}

impl Transfers {
    /// Returns whether the engine can decide about a snapshot for a replica now.
    pub(super) fn may_admit(&self, has_state: bool) -> bool {
        self.restoring.is_none() && (has_state || self.unrestored.is_empty())
    }

    pub(super) fn is_restoring(&self, group: GroupId) -> bool {
        self.restoring == Some(group)
    }

    pub(super) const fn begin_restore(&mut self, group: GroupId) {
        self.restoring = Some(group);
    }

    /// Drops the snapshots for a replica whose node is gone.
    pub(super) fn forget(&mut self, group: GroupId) {
        self.offers.remove(&group);
        self.restoring.take_if(|it| *it == group);
    }

    pub(super) fn note_sent(&mut self, group: GroupId, peer: NodeId, now: u64) {
        self.sent.insert((group, peer), now);
    }

    pub(super) fn note_fetching(&mut self, group: GroupId, peer: NodeId, now: u64) {
        self.sent.entry((group, peer)).and_modify(|it| *it = now);
    }
}

impl<E: Engine> Shared<E> {
    /// Drops the snapshot from the record of a replica, as soon as its restore is durable.
    pub(super) fn note_restored(&mut self, group: GroupId, id: NodeId) {
        self.needs_flush = true;
        self.writes.record(group, id, Phase::Running);
        self.transfers.restoring = None;
    }
}

impl<E: Engine, L: SharedLog> Groups<E, L> {
    /// Passes a message with a snapshot to its node, as soon as the engine accepts it.
    pub(super) fn offer(&mut self, group: GroupId, message: Message) {
        // The entries before it can split the group.
        self.process(group, None);
        let shared = &mut self.shared;
        let (Some(replica), Body::InstallSnapshot(snapshot)) =
            (self.running.get_mut(&group), &message.body)
        else {
            return;
        };
        let (node, last) = (&replica.node, snapshot.last_included);
        let is_needless = message.term < node.current_term()
            || last.index <= node.commit_index()
            || node.term(last.index) == Ok(Some(last.term));
        let may_admit = shared.transfers.may_admit(replica.has_state());
        let admission = match (is_needless, may_admit) {
            (true, _) => Admission::Accept,
            (false, true) => shared
                .engine
                .admit(group, snapshot, MachineId::of(message.from)),
            (false, false) => {
                shared.transfers.has_blocked = true;
                Admission::Later
            }
        };
        shared.transfers.offers.remove(&group);
        match admission {
            Admission::Accept => {
                replica.step(message, shared);
                self.process(group, None);
            }
            Admission::Later => drop(shared.transfers.offers.insert(group, message)),
            Admission::Refuse => {}
        }
    }

    /// Offers the waiting snapshots again, at a tick or after the restore that has blocked them.
    pub(super) fn retry_offers(&mut self, is_tick: bool) {
        let transfers = &mut self.shared.transfers;
        if is_tick || transfers.restoring.is_none() && take(&mut transfers.has_blocked) {
            for (group, message) in take(&mut transfers.offers) {
                self.offer(group, message);
            }
        }
    }

    /// Tells the senders of waiting snapshots to be patient. Lets a leader send a new snapshot if its
    /// peer says nothing, because that has lost or refused the last one.
    pub(super) fn tick_transfers(&mut self) {
        self.retry_offers(true);
        let shared = &mut self.shared;
        let offers = shared.transfers.offers.iter();
        for (group, to) in Vec::from_iter(offers.map(|(&group, it)| (group, it.from))) {
            if let Some(replica) = self.running.get(&group) {
                replica.signal(to, Term::ZERO, SignalKind::Fetching, shared);
            }
        }
        let (now, patience) = (shared.now, 2 * shared.settings.election_ticks());
        shared.transfers.sent.retain(|&(group, peer), heard_at| {
            let Some(node) = self.running.get_mut(&group).map(|it| &mut it.node) else {
                return false;
            };
            if now - *heard_at > patience {
                node.report_snapshot(peer, SnapshotStatus::Failed);
            }
            let state = node.progress(peer).map(|it| it.state());
            matches!(state, Some(ProgressState::Snapshot { .. }))
        });
    }
}

impl<C, S: Storage> Replica<C, S> {
    /// Lets the engine create a snapshot that contains the entry at `wanted`, if it can.
    pub(super) fn create_snapshot<E: Engine>(
        &mut self,
        wanted: LogIndex,
        shared: &mut Shared<E>,
    ) -> Result<(), Halted> {
        if self.is_leader() && self.applied.index() >= wanted {
            let data = shared.engine.snapshot(self.group).map_err(halt)?;
            self.node.storage_mut().snapshot = Some(Box::new(self.applied.snapshot(data)));
            // The node asks its storage again when the peer answers.
            self.node.ping();
            self.wake(shared);
        }
        Ok(())
    }

    /// Restores a snapshot that the log has stored.
    pub(super) fn restore<E: Engine<Caller = C>>(
        &mut self,
        snapshot: &Snapshot,
        shared: &mut Shared<E>,
    ) -> Result<(), Halted> {
        shared.engine.restore(self.group, snapshot).map_err(halt)?;
        shared.note_restored(self.group, self.node.id());
        self.applied = snapshot.applied();
        self.changed_at = self.applied.index();
        for (caller, outcome) in self.replies.restored(snapshot.last_included) {
            let failure = if outcome == Outcome::Dropped {
                Failure::Dropped
            } else {
                Failure::Unknown
            };
            shared.engine.finish(caller, Err(failure));
        }
        self.node.applied(self.applied.index()).map_err(refused)?;
        self.watch_members(shared);
        Ok(())
    }
}
