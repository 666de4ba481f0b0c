//! The state machine of a simulated node. It wraps the embedder's state machine, and adds the state
//! that the simulator needs.
//!
//! Owns the last applied entry, the membership and a rolling hash, and the format of these values
//! in a snapshot. Must not know nodes, disks or the network.

use almadia::{Applied, ConfState, Entry, LogId, LogIndex, Payload, Snapshot};

use crate::digest::Digest;
use crate::embedder::{Machine, Registers};

/// The embedder's state machine, with a rolling hash over all applied entries.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StateMachine<M = Registers> {
    machine: M,
    position: Applied,
    hash: u64,
    count: u64,
}

impl<M: Machine> StateMachine<M> {
    /// Creates an empty state machine in a cluster with this membership.
    #[must_use]
    pub fn new(conf_state: ConfState) -> Self {
        Self {
            machine: M::default(),
            position: Applied::empty(conf_state),
            hash: Digest::EMPTY,
            count: 0,
        }
    }

    /// Returns the embedder's state machine.
    #[must_use]
    pub const fn machine(&self) -> &M {
        &self.machine
    }

    /// Returns the last applied entry.
    #[must_use]
    pub const fn applied(&self) -> LogId {
        self.position.id()
    }

    /// Returns the last applied entry together with the membership, for the next start.
    #[must_use]
    pub fn position(&self) -> Applied {
        self.position.clone()
    }

    /// Returns the index of the last applied entry.
    #[must_use]
    pub const fn applied_index(&self) -> LogIndex {
        self.position.index()
    }

    /// Returns a hash of all applied entries and of the current state.
    #[must_use]
    pub fn hash(&self) -> u64 {
        Digest::fold(self.hash, &self.machine.digest())
    }

    /// Returns the number of applied entries. Entries in restored snapshots are included.
    #[must_use]
    pub const fn count(&self) -> u64 {
        self.count
    }

    /// Returns the membership after the last applied entry.
    #[must_use]
    pub fn conf_state(&self) -> &ConfState {
        self.position.conf_state()
    }

    /// Applies one entry. `conf_state` is the membership that the node has returned for it, if any.
    /// Without one, the membership follows from the entry.
    pub fn apply(&mut self, entry: &Entry, conf_state: Option<ConfState>) {
        // The checkers report a gap, and a node that returns another membership.
        if self.position.advance(entry).is_err() || conf_state.is_some() {
            let conf_state = conf_state.unwrap_or_else(|| self.conf_state().clone());
            self.position = Applied::from_parts_unchecked(entry.id, conf_state);
        }
        self.hash = Digest::fold(self.hash, entry);
        self.count += 1;
        match &entry.payload {
            // This is the empty entry that a leader appends at the beginning of its term.
            Payload::Data(data) if data.is_empty() && entry.context.is_empty() => {}
            // A witness does not apply commands.
            Payload::Data(_) if entry.is_payload_removed() => {}
            Payload::Data(data) => self.machine.apply(entry.id, &entry.context, data),
            Payload::Change(_) => {}
        }
    }

    /// Deletes the state. Only the position remains, so that the simulator can follow the node.
    pub(crate) fn discard(&mut self) {
        (self.machine, self.hash, self.count) = (M::default(), Digest::EMPTY, 0);
    }

    /// Returns the state as a snapshot.
    #[must_use]
    pub fn snapshot(&self) -> Snapshot {
        let mut data = Vec::from(self.hash.to_be_bytes());
        data.extend(self.count.to_be_bytes());
        data.extend(self.machine.save());
        self.position.snapshot(data)
    }

    /// Restores a snapshot. Returns `None` if the snapshot does not contain a state machine of type
    /// `M`.
    #[must_use]
    pub fn restored(snapshot: &Snapshot) -> Option<Self> {
        if snapshot.is_data_removed() {
            return Some(Self {
                position: snapshot.applied(),
                ..Self::new(ConfState::default())
            });
        }
        let (hash, rest) = snapshot.data.split_first_chunk()?;
        let (count, saved) = rest.split_first_chunk()?;
        Some(Self {
            machine: M::restore(saved)?,
            position: snapshot.applied(),
            hash: u64::from_be_bytes(*hash),
            count: u64::from_be_bytes(*count),
        })
    }
}
