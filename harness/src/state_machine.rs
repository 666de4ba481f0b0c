//! The state machine of a simulated node. It wraps the embedder's state machine, and adds the state
//! that the simulator needs.
//!
//! Owns the last applied entry, the membership and a rolling hash, and the format of these values
//! in a snapshot. Must not know nodes, disks or the network.

use almadia::{Applied, Bytes, ConfState, Entry, LogId, LogIndex, Payload, Snapshot};

use crate::digest::Digest;
use crate::embedder::{Machine, Registers};

/// The embedder's state machine, with a rolling hash over all applied entries.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StateMachine<M = Registers> {
    machine: M,
    applied: LogId,
    hash: u64,
    count: u64,
    conf_state: ConfState,
}

impl<M: Machine> StateMachine<M> {
    /// Creates an empty state machine in a cluster with this membership.
    #[must_use]
    pub fn new(conf_state: ConfState) -> Self {
        Self {
            machine: M::default(),
            applied: LogId::ZERO,
            hash: Digest::EMPTY,
            count: 0,
            conf_state,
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
        self.applied
    }

    /// Returns the last applied entry together with the membership, for the next start.
    #[must_use]
    pub fn position(&self) -> Applied {
        Applied::from_parts_unchecked(self.applied, self.conf_state.clone())
    }

    /// Returns the index of the last applied entry.
    #[must_use]
    pub const fn applied_index(&self) -> LogIndex {
        self.applied.index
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
    pub const fn conf_state(&self) -> &ConfState {
        &self.conf_state
    }

    /// Applies one entry. `conf_state` is the new membership if the entry changes the membership.
    pub fn apply(&mut self, entry: &Entry, conf_state: Option<ConfState>) {
        self.applied = entry.id;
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
        if let Some(conf_state) = conf_state {
            self.conf_state = conf_state;
        }
    }

    /// Returns the state as a snapshot.
    #[must_use]
    pub fn snapshot(&self) -> Snapshot {
        let mut data = Vec::from(self.hash.to_be_bytes());
        data.extend(self.count.to_be_bytes());
        data.extend(self.machine.save());
        Snapshot {
            last_included: self.applied,
            conf_state: self.conf_state.clone(),
            data: Bytes::from(data),
        }
    }

    /// Restores a snapshot. Returns `None` if the snapshot does not contain a state machine of type
    /// `M`.
    #[must_use]
    pub fn restored(snapshot: &Snapshot) -> Option<Self> {
        if snapshot.is_data_removed() {
            return Some(Self {
                applied: snapshot.last_included,
                ..Self::new(snapshot.conf_state.clone())
            });
        }
        let (hash, rest) = snapshot.data.split_first_chunk()?;
        let (count, saved) = rest.split_first_chunk()?;
        Some(Self {
            machine: M::restore(saved)?,
            applied: snapshot.last_included,
            hash: u64::from_be_bytes(*hash),
            count: u64::from_be_bytes(*count),
            conf_state: snapshot.conf_state.clone(),
        })
    }
}
