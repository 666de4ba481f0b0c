//! The conversion between the values of almadia and raft-rs. One library encodes a value, and the
//! other library decodes the bytes, as if the nodes ran in two processes.
//!
//! Owns the conversions. Must not depend on how the values are used. If a value cannot be
//! converted, one of the two codecs has an error. Then the conversion panics, so that the run
//! reports the error.

use std::fmt::Debug;

use almadia::{ConfState, Entries, Entry, MembershipChange, Payload};
use almadia_proto::{Decode, Encode};
use raft::eraftpb;

use super::common::{from_raft_rs, to_raft_rs};

/// Encodes an almadia value, and returns the value that almadia decodes from these bytes.
pub(super) fn carried<T: Encode + Decode + Debug>(value: &T) -> T {
    let read = T::decode(value.encode());
    read.unwrap_or_else(|error| panic!("almadia cannot read its own {value:?}: {error}"))
}

pub(super) fn entries_from_raft_rs(entries: &[eraftpb::Entry]) -> Entries {
    entries.iter().map(from_raft_rs::<Entry>).collect()
}

/// Converts a membership. Sorts its members, because raft-rs returns them in any order.
pub(super) fn conf_state_from_raft_rs(state: &eraftpb::ConfState) -> ConfState {
    let mut state: ConfState = from_raft_rs(state);
    let ConfState {
        voters,
        learners,
        voters_outgoing,
        learners_next,
        auto_leave: _,
    } = &mut state;
    for members in [voters, learners, voters_outgoing, learners_next] {
        members.sort_unstable();
    }
    state
}

/// Converts a membership change to a raft-rs entry. The caller uses only the type and the data of
/// this entry.
pub(super) fn change_to_raft_rs(change: &MembershipChange) -> eraftpb::Entry {
    let entry = Entry {
        id: almadia::LogId::new(1, 1),
        payload: Payload::Change(change.clone().into()),
        context: almadia::Bytes::new(),
    };
    to_raft_rs(&entry)
}
