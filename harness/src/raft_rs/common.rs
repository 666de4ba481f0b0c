//! What every program around a raft-rs node needs: its start, its values as bytes, and membership
//! changes.
//!
//! Owns only these helpers. The tests of the harness include this file too, so it must not depend
//! on other modules. If a value cannot be converted, one of the two codecs has an error. Then the
//! conversion panics, so that the run reports the error.

use almadia_proto::{Decode, Encode};
use protobuf_of_raft_rs::Message;
use raft::eraftpb::{ConfChange, ConfChangeV2, ConfState, Entry, EntryType};
use raft::{Config, RawNode, Storage};

/// Starts a node that logs nothing.
pub(crate) fn start_node<S: Storage>(config: &Config, store: S) -> raft::Result<RawNode<S>> {
    RawNode::new(
        config,
        store,
        &slog::Logger::root(slog::Discard, slog::o!()),
    )
}

/// Applies the membership change in an entry, in the form in which it was proposed.
pub(crate) fn apply_change<S: Storage>(
    node: &mut RawNode<S>,
    entry: &Entry,
) -> raft::Result<ConfState> {
    match entry.get_entry_type() {
        EntryType::EntryConfChange => node.apply_conf_change(&read::<ConfChange>(entry.get_data())),
        EntryType::EntryNormal | EntryType::EntryConfChangeV2 => {
            node.apply_conf_change(&read::<ConfChangeV2>(entry.get_data()))
        }
    }
}

/// Decodes a raft-rs value from the given bytes.
pub(crate) fn read<T: Message>(bytes: &[u8]) -> T {
    let read = T::parse_from_bytes(bytes);
    read.unwrap_or_else(|error| panic!("raft-rs cannot read {bytes:02x?}: {error}"))
}

/// Encodes a raft-rs value.
pub(crate) fn bytes_of(value: &impl Message) -> Vec<u8> {
    let bytes = value.write_to_bytes();
    bytes.unwrap_or_else(|error| panic!("raft-rs cannot write {value:?}: {error}"))
}

/// Converts an almadia value to the raft-rs value with the same encoding.
pub(crate) fn to_raft_rs<T: Message>(value: &impl Encode) -> T {
    read(&value.encode())
}

/// Converts a raft-rs value to the almadia value with the same encoding.
pub(crate) fn from_raft_rs<T: Decode>(value: &impl Message) -> T {
    let read = T::decode(bytes_of(value).into());
    read.unwrap_or_else(|error| panic!("almadia cannot read {value:?}: {error}"))
}
