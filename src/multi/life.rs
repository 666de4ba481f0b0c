//! The life of a replica: its creation, its first state, and its removal.
//!
//! Owns the replicas without a node, and the order of the writes of the engine and of the log.
//!
//! | step | first durable | then | a start between the two |
//! |---|---|---|---|
//! | first state, from a split or `create` | the engine | the log | writes the log |
//! | snapshot | the log | the engine | restores it again |
//! | removal | the tombstone | the engine | removes the state |
//!
//! Invariant: a replica never forgets its term and its vote. A first state keeps them, and only a
//! tombstone deletes them, after which no message reaches this id.

use alloc::boxed::Box;
use alloc::vec::Vec;

use bytes::Bytes;

use super::engine::{Admission, Engine, Split};
use super::ids::{GroupId, MachineId};
use super::input::deny_leading;
use super::log::{Change, Phase, SharedLog};
use super::open::OpenError;
use super::parcel::{Content, Signal, SignalKind};
use super::replica::{Replica, halt};
use super::sleep::SEARCH_PERIODS;
use super::snapshots::WithSnapshot;
use super::{Groups, ReplicaOf};
use crate::applied::Applied;
use crate::entry::{Entry, Payload};
use crate::error::Halted;
use crate::membership::ConfState;
use crate::message::Body;
use crate::raw_node::RawNode;
use crate::storage::StorageError;
use crate::types::{HardState, LogId, LogIndex, NodeId};

/// The context of the entry of a split.
pub(super) const SPLIT: &[u8] = b"split";
/// The position at which a created group begins. Its log is then never complete, so a later replica
/// gets the first state in a snapshot.
pub(super) const CREATED: LogId = LogId::new(1, 1);
/// The number of messages that wait for a replica. Raft tolerates the loss of the others.
const MAX_WAITING: usize = 16;

pub(super) fn is_split(entry: &Entry) -> bool {
    entry.context == SPLIT
}

/// A replica that has no node now.
pub(super) struct Absent {
    id: NodeId,
    reason: Reason,
    waiting: Vec<Content>,
}

enum Reason {
    /// Only messages have named it. At this tick it becomes an empty replica, unless a split has
    /// created it by then. That saves the snapshot which an empty replica would request.
    Unknown(u64),
    /// The batch with this number begins its log. The flag says whether it campaigns at once.
    Beginning(u64, Applied, bool),
    /// The batch with this number has its tombstone.
    Leaving(u64),
    Halted,
}

impl<E: Engine, L: SharedLog> Groups<E, L> {
    /// Creates the replica of a new group on this machine. `data` is its first state, as
    /// [`Engine::restore`] reads it.
    ///
    /// Call this with the same arguments on all `machines`. You can do so at each start: it does
    /// nothing if this machine has or had the group, or is not among them.
    ///
    /// # Errors
    ///
    /// If the id is 2^63 or higher, because splits use these. Also if the group belongs to another
    /// thread, if its state is [not admitted](OpenError::NotAdmitted) now, or if the engine fails.
    pub fn create(
        &mut self,
        group: GroupId,
        machines: &[MachineId],
        data: impl Into<Bytes>,
    ) -> Result<(), OpenError> {
        if group.is_child() || !self.log.owns(group) {
            return Err(OpenError::GroupId(group));
        }
        let machine = self.shared.settings.machine;
        let mut voters =
            Vec::from_iter(machines.iter().filter_map(|it| it.replica(LogIndex::ZERO)));
        voters.sort_unstable();
        voters.dedup();
        let own = voters
            .iter()
            .copied()
            .find(|&it| MachineId::of(it) == machine);
        let Some(id) = own.filter(|&id| self.may_begin(group, id)) else {
            return Ok(());
        };
        let applied = Applied::from_parts_unchecked(CREATED, ConfState::of_voters(voters));
        let (snapshot, shared) = (applied.snapshot(data), &mut self.shared);
        if !shared.transfers.may_admit(false)
            || shared.engine.admit(group, &snapshot, machine) != Admission::Accept
        {
            return Err(OpenError::NotAdmitted(group));
        }
        shared.engine.restore(group, &snapshot)?;
        self.begin(group, id, applied, false);
        Ok(())
    }

    /// Returns whether the replica `id` can get its first state: it has neither a later one nor a
    /// successor, and was not removed.
    fn may_begin(&self, group: GroupId, id: NodeId) -> bool {
        // A log begins with a first state or with a snapshot, also if that is not restored yet.
        let is_empty = |it: &Replica<_, _>| it.node.id() == id && it.node.last_log() == LogId::ZERO;
        let is_unknown = |it: &Absent| it.id == id && matches!(it.reason, Reason::Unknown(_));
        !self.is_buried(group, id)
            && self.running.get(&group).is_none_or(|it| is_empty(it))
            && self.absent.get(&group).is_none_or(is_unknown)
    }

    fn is_buried(&self, group: GroupId, id: NodeId) -> bool {
        self.tombstones.get(&group).is_some_and(|&last| id <= last)
    }

    /// Begins the log of a replica whose first state the engine has just got.
    fn begin(&mut self, group: GroupId, id: NodeId, applied: Applied, campaigns: bool) {
        // An empty replica can have voted.
        let voted = self.take_running(group).map(|it| it.node.hard_state());
        self.begin_with(group, id, (applied, voted.unwrap_or_default()), campaigns);
    }

    /// Like `begin`, for a replica without a node, which has had this hard state.
    pub(super) fn begin_with(
        &mut self,
        group: GroupId,
        id: NodeId,
        (applied, voted): (Applied, HardState),
        campaigns: bool,
    ) {
        let first = applied.id();
        let hard_state = HardState {
            current_term: voted.current_term.max(first.term),
            voted_for: voted.voted_for.filter(|_| voted.current_term >= first.term),
            commit_index: first.index,
        };
        let shared = &mut self.shared;
        shared.needs_flush = true;
        shared.writes.add(group, Change::BeginAfter(first));
        shared.writes.add(group, Change::HardState(hard_state));
        shared.writes.record(group, id, Phase::Running);
        shared.writes.absent.push(group);
        let reason = Reason::Beginning(shared.writes.number, applied, campaigns);
        let waiting = self
            .absent
            .remove(&group)
            .map(|it| it.waiting)
            .unwrap_or_default();
        self.absent.insert(
            group,
            Absent {
                id,
                reason,
                waiting,
            },
        );
    }

    /// Applies an entry, which can be a split.
    pub(super) fn apply_any(&mut self, parent: GroupId, entry: &Entry) -> Result<(), Halted> {
        let child = parent.child(entry.index());
        // The replicas of the child have the ids of those of the parent.
        let own = self.running.get(&parent).map(|it| &it.node);
        let own = own
            .filter(|it| it.membership().contains(it.id()))
            .map(RawNode::id);
        let created = own.filter(|&id| self.may_begin(child, id));
        let Some(replica) = self.running.get_mut(&parent) else {
            return Ok(());
        };
        let (true, Payload::Data(command)) = (is_split(entry), &entry.payload) else {
            return replica.apply(entry, &mut self.shared);
        };
        let engine = &mut self.shared.engine;
        let caller = replica.advance(entry, engine)?;
        let (applied, is_leader) = (replica.applied.clone(), replica.is_leader());
        let split = Split {
            parent,
            child,
            command,
            applied: &applied,
            creates_child: created.is_some(),
        };
        if let (true, Some(id)) = (engine.split(&split, caller).map_err(halt)?, created) {
            self.begin(child, id, applied, is_leader);
        }
        Ok(())
    }

    /// Starts the node of a replica from the log. An error stops only this replica.
    pub(super) fn start(&mut self, group: GroupId, id: NodeId, mut applied: Applied) {
        let shared = &mut self.shared;
        if let Some(last) = &shared.started {
            applied.share_members(last);
        }
        shared.started = Some(applied.clone());
        let config = shared
            .settings
            .config(group, id, applied.clone(), shared.links.start());
        match RawNode::new(config, WithSnapshot::new(self.log.storage(group))) {
            Ok(node) => {
                let mut replica = Box::new(Replica::new(group, node, applied));
                replica.watch_members(shared);
                replica.queue(shared);
                self.running.insert(group, replica);
            }
            Err(error) => self.note_halted(group, id, &halt(StorageError::other(error))),
        }
    }

    /// Stops a replica until the next start.
    pub(super) fn stop(&mut self, group: GroupId, reason: Halted) {
        let is_restoring = self.shared.transfers.is_restoring(group);
        if let Some(replica) = self.take_running(group) {
            if is_restoring && !replica.has_state() {
                self.shared.transfers.unrestored.insert(group);
            }
            self.note_halted(group, replica.node.id(), &reason);
        }
    }

    pub(super) fn note_halted(&mut self, group: GroupId, id: NodeId, halted: &Halted) {
        let (reason, waiting) = (Reason::Halted, Vec::new());
        self.absent.insert(
            group,
            Absent {
                id,
                reason,
                waiting,
            },
        );
        self.shared.engine.halted(group, halted);
    }

    /// Removes the node of a replica, and ends all that waits for it.
    fn take_running(&mut self, group: GroupId) -> Option<Box<ReplicaOf<E, L>>> {
        let mut replica = self.running.remove(&group)?;
        replica.resign(&mut self.shared);
        replica.end_move(&mut self.shared);
        replica.give_up_calls(&mut self.shared);
        self.shared.transfers.forget(group);
        Some(replica)
    }

    /// Replaces a replica that has left its group with a tombstone.
    pub(super) fn remove(&mut self, group: GroupId) {
        let running = self.take_running(group).map(|it| it.node.id());
        let Some(id) = running.or(self.absent.get(&group).map(|it| it.id)) else {
            return;
        };
        self.shared.transfers.unrestored.remove(&group);
        let writes = &mut self.shared.writes;
        writes.add(group, Change::Clear);
        writes.record(group, id, Phase::Removed);
        writes.absent.push(group);
        self.tombstones.insert(group, id);
        let (reason, waiting) = (Reason::Leaving(writes.number), Vec::new());
        self.absent.insert(
            group,
            Absent {
                id,
                reason,
                waiting,
            },
        );
    }

    /// Continues the life of a replica whose batch has returned.
    pub(super) fn end_absence(&mut self, group: GroupId) {
        let written = self.shared.written;
        let is_due = |it: &Absent| matches!(it.reason, Reason::Beginning(batch, ..) | Reason::Leaving(batch) if batch <= written);
        if !self.absent.get(&group).is_some_and(is_due) {
            return;
        }
        let shared = &mut self.shared;
        if let Some(Absent {
            id,
            reason: Reason::Beginning(_, applied, campaigns),
            waiting,
        }) = self.absent.remove(&group)
        {
            self.start(group, id, applied);
            if let Some(replica) = self.running.get_mut(&group).filter(|_| campaigns) {
                replica.wake(&mut self.shared);
                drop(replica.node.campaign());
            }
            return self.deliver_all(group, waiting);
        }
        // The record of a later replica would hide a state that a crash has brought back.
        shared.needs_flush = true;
        if let Err(error) = shared.engine.remove(group) {
            shared.halted = Some(halt(error));
        }
    }

    fn deliver_all(&mut self, group: GroupId, waiting: Vec<Content>) {
        waiting.into_iter().for_each(|it| self.deliver(group, it));
        self.process(group, None);
    }

    /// Handles a message for a group that has no node here.
    pub(super) fn deliver_to_absent(&mut self, group: GroupId, content: Content) {
        let (to, shared) = (content.ends().1, &mut self.shared);
        let kind = match &content {
            Content::Signal(
                ask @ Signal {
                    kind: SignalKind::Ask,
                    ..
                },
            ) => return deny_leading(group, *ask, shared),
            Content::Signal(signal) => Some(signal.kind),
            Content::Message(_) => None,
        };
        if self.is_buried(group, to) {
            return;
        }
        let shared = &mut self.shared;
        let Some(absent) = self.absent.get_mut(&group) else {
            if creates_replica(&content) && shared.engine.may_create(group) {
                let reason =
                    Reason::Unknown(shared.now + shared.settings.period_ticks().div_ceil(2));
                let waiting = Vec::from([content]);
                self.absent.insert(
                    group,
                    Absent {
                        id: to,
                        reason,
                        waiting,
                    },
                );
            }
            return;
        };
        match absent.reason {
            Reason::Leaving(_) => {}
            _ if to < absent.id => {}
            _ if to > absent.id || kind == Some(SignalKind::Removed) => self.remove(group),
            Reason::Unknown(_) | Reason::Beginning(..) if absent.waiting.len() < MAX_WAITING => {
                absent.waiting.push(content);
            }
            Reason::Unknown(_) | Reason::Beginning(..) | Reason::Halted => {}
        }
    }

    /// Creates the empty replicas that are due. A stopped replica asks whether it was removed.
    pub(super) fn tick_absent(&mut self) {
        let shared = &mut self.shared;
        let asks = shared.now % (SEARCH_PERIODS * shared.settings.period_ticks()) == 0;
        let mut due = Vec::new();
        for (&group, absent) in &self.absent {
            match absent.reason {
                Reason::Unknown(tick) if tick <= shared.now => due.push(group),
                Reason::Halted if asks => shared.ask_all(group, absent.id),
                Reason::Unknown(_)
                | Reason::Beginning(..)
                | Reason::Leaving(_)
                | Reason::Halted => {}
            }
        }
        for group in due {
            if let Some(Absent { id, waiting, .. }) = self.absent.remove(&group) {
                self.shared.writes.record(group, id, Phase::Empty);
                self.start(group, id, Applied::empty(ConfState::default()));
                self.deliver_all(group, waiting);
            }
        }
    }
}

/// Returns whether only a node that takes the receiver for a member sends this.
const fn creates_replica(content: &Content) -> bool {
    match content {
        Content::Message(message) => matches!(
            message.body,
            Body::PreVote(_) | Body::RequestVote(_) | Body::Heartbeat(_) | Body::AppendEntries(_)
        ),
        Content::Signal(_) => false,
    }
}
