//! The markers that a witness stores in place of data.
//!
//! Owns the markers by which the entries, snapshots and hard state of a witness are recognized.
//! `raft/witness.rs` decides which entries a leader sends to a witness.

use alloc::vec::Vec;

use bytes::Bytes;

use crate::entry::{Entries, Entry, Payload, Snapshot};
use crate::message::{Body, Message};
use crate::types::{HardState, LogIndex};

/// The marker that replaces data which a witness does not store. An entry without its payload has
/// this marker as its context. A snapshot without its content has this marker as its data.
const MARKER: &[u8] = b"almadia: witness";

/// The highest bit of a stored commit index. A witness sets this bit to mark its hard state. Real
/// indexes never contain the bit, because they are at most [`LogIndex::MAX`]. If all bits of a
/// stored index are set, this is not a marker: the index is damaged.
const WITNESS_BIT: u64 = !LogIndex::MAX.0;

/// Returns whether this payload and this context mark an entry whose payload was removed for a
/// witness.
#[inline]
pub(crate) fn is_marker(payload: &Payload, context: &Bytes) -> bool {
    // Most contexts have a different length.
    context.len() == MARKER.len() && has_marker(payload, context)
}

#[inline(never)]
fn has_marker(payload: &Payload, context: &Bytes) -> bool {
    matches!(payload, Payload::Data(data) if data.is_empty()) && *context == MARKER
}

impl Entry {
    /// Returns whether this entry had a payload that was removed for a witness.
    ///
    /// Only the log of a witness contains such entries. They contain nothing to apply.
    #[must_use]
    #[inline]
    pub fn is_payload_removed(&self) -> bool {
        is_marker(&self.payload, &self.context)
    }

    /// Returns whether this entry contains data that a witness does not store: a command or a
    /// context. Witnesses store membership changes, so the result for a change is `false`.
    fn has_data(&self) -> bool {
        match &self.payload {
            Payload::Data(data) if data.is_empty() && self.context.is_empty() => false,
            Payload::Data(_) => !self.is_payload_removed(),
            Payload::Change(_) => false,
        }
    }

    fn without_payload(&self) -> Self {
        if !self.has_data() {
            return self.clone();
        }
        Self {
            id: self.id,
            payload: Payload::Data(Bytes::new()),
            context: Bytes::from_static(MARKER),
        }
    }
}

impl Entries {
    /// Removes the commands and contexts of all entries, and marks the changed entries. Keeps
    /// membership changes. If there is nothing to remove, the run stays shared and is not copied.
    pub(crate) fn remove_payloads(&mut self) {
        if self.iter().any(Entry::has_data) {
            *self = self
                .iter()
                .map(Entry::without_payload)
                .collect::<Vec<_>>()
                .into();
        }
    }
}

impl Snapshot {
    /// Removes the content of the state machine from this snapshot, because a witness does not
    /// store it. Keeps the position and the membership.
    pub fn remove_data(&mut self) {
        self.data = Bytes::from_static(MARKER);
    }

    /// Returns whether the content of the state machine was removed from this snapshot. A witness
    /// stores only such snapshots.
    #[must_use]
    pub fn is_data_removed(&self) -> bool {
        self.data == MARKER
    }
}

impl Message {
    /// Removes all data that a witness does not store: the payloads of entries, and the content of
    /// snapshots.
    ///
    /// Call this method in the transport for each message to a peer that has identified itself as a
    /// witness. It only saves bandwidth, because a witness also removes the data itself. Do not
    /// call it for other peers: they reject such a message with
    /// [`StepError::PayloadMissing`](crate::StepError::PayloadMissing).
    pub fn remove_payloads(&mut self) {
        match &mut self.body {
            Body::AppendEntries(append) => append.entries.remove_payloads(),
            Body::InstallSnapshot(snapshot) => snapshot.remove_data(),
            Body::RequestVote(_)
            | Body::RequestVoteResponse(_)
            | Body::PreVote(_)
            | Body::PreVoteResponse(_)
            | Body::AppendEntriesResponse(_)
            | Body::Heartbeat(_)
            | Body::HeartbeatResponse(_)
            | Body::TimeoutNow
            | Body::Propose(_)
            | Body::ReadIndex(_)
            | Body::ReadIndexResponse(_)
            | Body::TransferLeader { .. } => {}
        }
    }
}

impl HardState {
    /// Returns whether this hard state was written by a witness.
    ///
    /// A witness sets the highest bit of the stored commit index. No valid index contains this bit.
    /// So a data node recognizes the log of a witness, and cannot start from it by mistake. Use
    /// [`committed`](Self::committed) to read the index without this bit.
    ///
    /// A witness refuses the log of a data node too, unless that log has no entries and no vote.
    #[must_use]
    pub const fn is_of_witness(self) -> bool {
        self.commit_index.0 & WITNESS_BIT != 0 && self.commit_index.0 != u64::MAX
    }

    /// Returns the commit index without the bit that marks the hard state of a witness.
    #[must_use]
    pub const fn committed(self) -> LogIndex {
        if self.is_of_witness() {
            LogIndex(self.commit_index.0 & !WITNESS_BIT)
        } else {
            self.commit_index
        }
    }

    /// Returns this hard state with the marker of a witness in its commit index.
    pub(crate) const fn marked_by_witness(mut self) -> Self {
        self.commit_index.0 |= WITNESS_BIT;
        self
    }

    /// Returns this hard state without the marker of a witness in its commit index.
    pub(crate) const fn without_marker(mut self) -> Self {
        self.commit_index = self.committed();
        self
    }
}
